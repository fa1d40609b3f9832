//! The daemon on a clone. It only tells the original and `verwalter status` that this server is a clone.

use std::io;
use std::net::Ipv4Addr;
use std::process::Child;
use std::time::Duration;

use cluster::http::{HttpLimits, HttpResponse, HttpServer, HttpServerEvent};
use common::daemon::service_manager::{self, ServiceWatchdog};
use sys::poller::{EpollEventBuffer, EpollPoller};
use sys::time::MonotonicTime;

use super::SERVER_POLLER_ID;
use super::flags::VerwalterDaemonOptions;
use crate::mesh::{clones, own_command};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The address of an original that stays down may have passed to a stranger.
const MAX_MISSED_ANNOUNCEMENTS: u32 = 30;

/// Returns once `verwalter setup` has accepted this server as the node.
pub fn run(options: &VerwalterDaemonOptions, reason: &str) -> io::Result<()> {
    log::error!("{reason}");
    let (poller, mut events) = (EpollPoller::new()?, EpollEventBuffer::new());
    let mut server = HttpServer::new(&poller, SERVER_POLLER_ID, HttpLimits::default());
    server.listen((Ipv4Addr::LOCALHOST, options.address.port()).into())?;
    service_manager::notify_ready();
    let mut watchdog = ServiceWatchdog::from_environment();
    let (mut announcement, mut next_announcement_at, mut missed) = (None::<Child>, MonotonicTime::ZERO, 0);
    while clones::refusal(&options.storage).is_some() {
        let now = MonotonicTime::now();
        watchdog.ping_if_due(now);
        if let Some(status) = announcement
            .as_mut()
            .and_then(|child| child.try_wait().transpose())
        {
            (announcement, missed) = (None, if status?.success() { 0 } else { missed + 1 });
        }
        if announcement.is_none() && now >= next_announcement_at && missed < MAX_MISSED_ANNOUNCEMENTS {
            next_announcement_at = now + clones::ANNOUNCE_INTERVAL;
            announcement = Some(own_command(&["mesh", "announce-clone"], &options.storage).spawn()?);
        }
        poller.wait(&mut events, Some(now + POLL_INTERVAL))?;
        server.process_events(&events);
        while let Some((id, event)) = server.next_event() {
            if let HttpServerEvent::Request(_) = event {
                server.respond(id, HttpResponse::error(503, reason));
            }
        }
    }
    Ok(())
}
