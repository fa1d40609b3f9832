//! Implements `isolate-network` for a `!Supervise` command, whose containers share one private network
//! namespace.
//!
//! The network namespace is owned by a user namespace that maps all UIDs and GIDs available to the user. The
//! user namespace of any container can therefore be nested inside it.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;

use sys::loopback;
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::VaggaError;
use vagga_base::ids;

use crate::network::namespaces::JoinableNetworkNamespaces;
use crate::supervision::init_channel::{InitProcessChannel, InitToLauncherMessage, LauncherToInitMessage};

/// Creates a network namespace that has only a loopback interface, and brings that interface up.
pub fn create() -> Result<JoinableNetworkNamespaces, VaggaError> {
    let maps = ids::maximal_maps()?;
    let (ours, theirs) = InitProcessChannel::pair().map_err(network_error)?;
    match process::fork(NamespaceFlags::USER | NamespaceFlags::NET).map_err(network_error)? {
        ForkParentOrChild::Child => {
            drop(ours);
            if let Err(e) = prepare(&theirs) {
                common::report!(
                    "vagga: cannot set up the isolated network (isolate-network) and its loopback \
                     interface: {e}; run `vagga doctor` to check this host"
                );
            }
            process::exit_now(0)
        }
        ForkParentOrChild::Parent(helper) => {
            drop(theirs);
            let started = maps
                .write(helper.pid)
                .and_then(|()| ours.message(LauncherToInitMessage::Begin).map_err(network_error));
            let opened = started.and_then(|()| open_namespaces(helper.pid, &ours));
            // Closing the channel makes the helper process exit.
            drop(ours);
            process::wait(Some(helper.pid), ChildWaitOptions::default()).map_err(network_error)?;
            let (user, net) = opened?;
            Ok(JoinableNetworkNamespaces {
                user: Some(user),
                net,
                uts: None,
                outer_id_maps: Some((maps.uid, maps.gid)),
            })
        }
    }
}

/// Configures the new user and network namespaces from inside, then blocks until the parent vagga process has
/// opened them.
fn prepare(channel: &InitProcessChannel) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    match channel.receive_from_launcher()? {
        Some(LauncherToInitMessage::Begin) => {}
        _ => return Err(io::ErrorKind::BrokenPipe.into()),
    }
    loopback::up()?;
    allow_low_ports_and_ping();
    channel.send_to_launcher(InitToLauncherMessage::Ready)?;
    channel.receive_from_launcher().map(drop)
}

/// Allows unprivileged processes in the shared network namespace to bind low ports and to ping. This is
/// needed because each container has its own user namespace, so even its root user has no capabilities in
/// this network namespace.
fn allow_low_ports_and_ping() {
    let map = fs::read_to_string("/proc/self/gid_map").unwrap_or_default();
    let last = map.lines().filter_map(|line| {
        let mut numbers = line.split_whitespace().map(|n| n.parse::<u64>().ok());
        let (first, count) = (numbers.next()??, numbers.nth(1)??);
        (first + count).checked_sub(1)
    });
    let groups = format!("0 {}", last.max().unwrap_or_default());
    for (name, value) in [("ip_unprivileged_port_start", "0"), ("ping_group_range", &groups)] {
        if let Err(e) = fs::write(format!("/proc/sys/net/ipv4/{name}"), value) {
            log::info!("cannot set {name} in the isolated network: {e}");
        }
    }
}

/// Waits until the helper process `pid` has configured its namespaces, then opens its user and network
/// namespaces.
fn open_namespaces(pid: i32, channel: &InitProcessChannel) -> Result<(OwnedFd, OwnedFd), VaggaError> {
    match channel.receive_from_init().map_err(network_error)? {
        Some(InitToLauncherMessage::Ready) => {}
        _ => {
            return Err(VaggaError::new(
                "cannot create an isolated network; run `vagga doctor` to check this host's network \
             support",
            ));
        }
    }
    let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}")).map_err(network_error);
    Ok((open("user")?.into(), open("net")?.into()))
}

fn network_error(e: io::Error) -> VaggaError {
    VaggaError::new(format!(
        "cannot create an isolated network: {e}; run `vagga doctor` to check this host's network \
         support"
    ))
}
