//! Implements `isolate-network` for a `!Supervise` command, whose containers share one private network
//! namespace.
//!
//! The network namespace is owned by a user namespace that maps all IDs available to the user, so the ID maps
//! of every container fit inside it.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;

use crate::sys::loopback;
use crate::sys::process::{self, Fork, Namespaces, WaitOptions};
use crate::vagga::failure::Failure;
use crate::vagga::ids;
use crate::vagga::network::place::Place;

use crate::vagga::run::watch::link::{Link, Order, Report};

/// Creates a network namespace that has only a loopback interface, and brings that interface up.
pub fn network() -> Result<Place, Failure> {
    let maps = ids::maximal()?;
    let (ours, theirs) = Link::pair().map_err(error)?;
    match process::fork(Namespaces::USER | Namespaces::NET).map_err(error)? {
        Fork::Child => {
            drop(ours);
            if let Err(e) = prepare(&theirs) {
                crate::tell!(
                    "vagga: cannot set up the isolated network (isolate-network) and its loopback \
                     interface: {e}"
                );
            }
            process::exit_now(0)
        }
        Fork::Parent(maker) => {
            drop(theirs);
            let begun = maps
                .write(maker.pid)
                .and_then(|()| ours.order(Order::Begin).map_err(error));
            let opened = begun.and_then(|()| open_namespaces(maker.pid, &ours));
            // Closing the channel makes the helper process exit.
            drop(ours);
            process::wait(Some(maker.pid), WaitOptions::default()).map_err(error)?;
            let (user, net) = opened?;
            Ok(Place {
                user: Some(user),
                net,
                uts: None,
                outer: Some((maps.uid, maps.gid)),
            })
        }
    }
}

/// Configures the new namespaces from inside, then blocks until the launcher has opened them.
fn prepare(link: &Link) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    match link.next_order()? {
        Some(Order::Begin) => {}
        _ => return Err(io::ErrorKind::BrokenPipe.into()),
    }
    loopback::up()?;
    open_to_containers();
    link.report(Report::Ready)?;
    link.next_order().map(drop)
}

/// Allows unprivileged processes to bind low ports and to ping. The containers have their own user
/// namespaces, so their root user has no capabilities in this network namespace.
fn open_to_containers() {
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
fn open_namespaces(pid: i32, link: &Link) -> Result<(OwnedFd, OwnedFd), Failure> {
    match link.next_report().map_err(error)? {
        Some(Report::Ready) => {}
        _ => {
            return Err(Failure::new(
                "cannot create an isolated network; run `vagga _doctor` to check this host's network \
             support",
            ))
        }
    }
    let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}")).map_err(error);
    Ok((open("user")?.into(), open("net")?.into()))
}

fn error(e: io::Error) -> Failure {
    Failure::new(format!(
        "cannot create an isolated network: {e}; run `vagga _doctor` to check this host's network \
         support"
    ))
}
