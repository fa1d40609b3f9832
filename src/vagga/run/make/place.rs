//! Starts containers in existing namespaces, such as a shared network namespace and the user namespace that
//! owns it.
//!
//! Only file descriptors keep these namespaces alive. For each container, a short-lived *spawner* process
//! enters them, forks the init process as a child of the launcher, and exits. Containers can therefore start
//! and restart at any time without a long-running helper process.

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

/// An existing network that a single command joins instead of the host's network.
#[derive(Debug)]
pub struct Inside {
    pub place: Place,
    /// The name resolution files of the network. If `None`, the host's files are used.
    pub lookup: Option<Lookup>,
}

/// Starts `process` in the namespaces of `network`. Fails with exit code 121.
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
                // On failure, an init process that was already forked exits when its channel is closed.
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

/// Runs in the spawner process. Forks the init process, reports its PID, writes its ID maps and sends it the
/// start message.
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
