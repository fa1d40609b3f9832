//! Accompanies a deployment to a copy, in an SSH session on the copy's data node.
//!
//! | Module | Purpose |
//! |---|---|
//! | `capacity` | refuses a copy that does not fit into memory or onto the disk |
//! | `refill` | gives the copy the parent's latest backup, and the release of that backup |
//! | `pages` | selects pages from the parent's request log |
//! | `replay` | requests those pages from the copy before and after the release |
//! | `refusals` | observes the connections that the copy's containers are refused |

mod capacity;
pub mod pages;
mod refill;
mod refusals;
mod replay;

use std::io;
use std::os::fd::AsFd;

use common::cli::output::print_line;
use serde::de::DeserializeOwned;
use sys::fs::lock;
use sys::poll;
use verwalter_model::failure::CommandResult;
use verwalter_model::ssh::rehearsal::{RecentPages, RehearsalEvent, RehearsalReport};

use self::refusals::RefusalObserver;
use self::replay::PageReplay;
use crate::backups::state::runtime_file;
use crate::data_operations::session::DataSession;
use crate::host::data_directory::{self, io_error};

/// Speaks the protocol of [`verwalter_model::ssh::rehearsal`] on the standard streams.
pub fn serve(session: &DataSession, keeps_data: bool, unreachable: &[String]) -> CommandResult {
    let (directory, name) = (&session.directory, &session.directory.application);
    let copy = session.status()?.copy;
    let parent = copy
        .ok_or_else(|| format!("the leader does not know {name} as a copy yet; try again"))?
        .parent;
    let path = runtime_file(name, "rehearsal.lock")?;
    let _lock = lock(&path, true, false)
        .map_err(io_error("lock", &path))?
        .ok_or_else(|| {
            format!("another deployment to {name} is running; wait for its end, or create a second copy")
        })?;
    let pages = pages::select(receive::<RecentPages>()?);
    let mut replay = PageReplay::open(session, &parent)?;
    if !keeps_data {
        refill::run(session, &parent, unreachable)?;
    } else if !directory.has_copied_data()
        || directory.is_evicted()
        || !session
            .own_data()?
            .volumes
            .is_subset(&data_directory::volumes(&directory.path))
    {
        return Err(format!("{name} has no data to keep; deploy without --keep-data").into());
    }
    let working = replay.find_working(&pages, keeps_data)?;
    send(&RehearsalEvent::Ready);
    let is_deployed: bool = receive_while_observing(&mut replay.refusals)?;
    let mut report = RehearsalReport {
        backup: directory.copied_backup(),
        selected_count: pages.len(),
        ..RehearsalReport::default()
    };
    if is_deployed {
        replay.compare(&working, &mut report)?;
    }
    report.refused = replay.refusals.into_destinations();
    report.is_evicted = directory.is_evicted();
    send(&RehearsalEvent::Finished(report));
    Ok(())
}

fn send(event: &RehearsalEvent) {
    print_line(&serde_json::json!(event).to_string());
}

fn receive<T: DeserializeOwned>() -> Result<T, String> {
    let mut line = String::new();
    match io::stdin().read_line(&mut line) {
        Ok(1..) => serde_json::from_str(&line)
            .map_err(|e| format!("invalid request: {e}; use the same verwalter version as the nodes")),
        _ => Err("the deployment was interrupted".into()),
    }
}

/// The release's jobs and services run meanwhile, and their refusals would overflow the socket's buffer.
fn receive_while_observing<T: DeserializeOwned>(refusals: &mut RefusalObserver) -> Result<T, String> {
    loop {
        let ready = poll::wait(&[io::stdin().as_fd(), refusals.as_fd()], None);
        let has_input = ready.map_err(|e| format!("cannot wait for the workstation: {e}"))?[0];
        refusals.read();
        if has_input {
            return receive();
        }
    }
}
