//! Namespaces that exist before the containers that live in them: a network, and what it belongs to.
//!
//! They are kept by descriptors only. Each container is forked by a *spawner* that enters them, makes the
//! first process a child of the launcher, and ends: containers may start at any time, again and again, and no
//! process waits for that.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use crate::sys::process::{self, Child, Fork, Namespaces, Status, WaitOptions};
use crate::sys::{namespace, pidfd};
use crate::vagga::failure::{exit, Failure};
use crate::vagga::ids::{method_inside, nested};
use crate::vagga::network::place::Place;

use crate::vagga::run::decide::spec::{Lookup, ProcessSpec};
use crate::vagga::run::watch::launcher::{Launcher, Running};
use crate::vagga::run::watch::link::{Link, Order};
use crate::vagga::run::watch::terminal::SIGNALS;

/// Where a single command is started instead of in the host's network.
#[derive(Debug)]
pub struct Inside {
    /// The namespaces.
    pub place: Place,
    /// How names are found there; `None`: as on the host.
    pub lookup: Option<Lookup>,
}

/// Starts a process in these namespaces. Errors: exit 121.
pub fn start(place: &Place, launcher: &Launcher, process: &ProcessSpec) -> Result<Running, Failure> {
    let (ours, theirs) = Link::pair().map_err(error)?;
    let (pid, report) = process::pipe().map_err(error)?;
    match process::fork(Namespaces::empty()).map_err(error)? {
        Fork::Child => {
            drop(pid);
            let result = spawn(place, launcher, process, (&ours, theirs), File::from(report));
            if let Err(e) = &result {
                crate::tell!(
                    "vagga: cannot start the container in the isolated or service group network: {e}"
                );
            }
            process::exit_now(if result.is_ok() { 0 } else { exit::LAUNCHER.into() })
        }
        Fork::Parent(spawner) => {
            drop((theirs, report));
            let mut number = [0; 4];
            let told = File::from(pid).read_exact(&mut number);
            let end = process::wait(Some(spawner.pid), WaitOptions::default()).map_err(error)?;
            match end {
                // Whatever was started dies with its link.
                Some((_, Status::Exited(0))) => told.map_err(error)?,
                _ => {
                    return Err(Failure::new(
                        "cannot start the container in the isolated or service group network; see the \
                     error above, and run `vagga _doctor`",
                    ))
                }
            }
            let pid = i32::from_ne_bytes(number);
            let pidfd = pidfd::open(pid).ok();
            Ok(Running::new(process, Child { pid, pidfd }, ours))
        }
    }
}

/// The spawner: forks the first process, tells its id, writes its maps and lets it begin.
fn spawn(
    place: &Place,
    launcher: &Launcher,
    process: &ProcessSpec,
    (ours, theirs): (&Link, Link),
    mut report: File,
) -> io::Result<()> {
    if let Some(user) = &place.user {
        namespace::setns(user.as_fd(), Namespaces::USER)?;
    }
    namespace::setns(place.net.as_fd(), Namespaces::NET)?;
    if let Some(uts) = &place.uts {
        namespace::setns(uts.as_fd(), Namespaces::UTS)?;
    }
    process::set_parent_death_signal(libc::SIGKILL)?;
    let mut namespaces = Namespaces::MOUNT | Namespaces::PID | Namespaces::IPC;
    if place.outer.is_some() {
        namespaces = namespaces | Namespaces::USER;
    }
    let options = process::Options {
        blocked: &SIGNALS,
        clone_parent: true,
        ..namespaces.into()
    };
    let Fork::Parent(Child { pid, .. }) = process::fork(options)? else {
        launcher.become_first(process, theirs);
    };
    report.write_all(&pid.to_ne_bytes())?;
    if let Some((uids, gids)) = &place.outer {
        let uid = nested(&process.maps.uid, uids)?;
        let gid = nested(&process.maps.gid, gids)?;
        namespace::write_maps(pid, &uid, &gid, &method_inside(&process.maps.method))?;
    }
    ours.order(Order::Begin)
}

fn error(e: io::Error) -> Failure {
    Failure::new(format!(
        "cannot start the container in the isolated or service group network: {e}; check the \
         process and open file limits (`ulimit -a`)"
    ))
}
