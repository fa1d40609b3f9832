//! Creates the network namespace that all `!RunAs` steps with `isolate-network` share. It has only a loopback
//! interface.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;

use sys::loopback;
use sys::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::{IoErrorContextExt, VaggaError};

/// Creates the network namespace and returns a file descriptor that keeps it alive.
///
/// A child process creates the namespace and waits until the parent has opened its `/proc/PID/ns/net`. The
/// builder cannot do this itself, because it could not return to the host's network.
pub(super) fn create_isolated_namespace() -> Result<OwnedFd, VaggaError> {
    const ACTION: &str = "create an isolated network";
    let (pid_reader, mut pid_writer) = process::pipe()
        .map(|(r, w)| (File::from(r), File::from(w)))
        .with_action(ACTION)?;
    let (release_reader, release_writer) = process::pipe().with_action(ACTION)?;
    match process::fork(NamespaceFlags::NET).with_action(ACTION)? {
        ForkParentOrChild::Child => {
            drop(release_writer);
            let up = loopback::up();
            // Get this process's PID from the `/proc/self` link instead of getpid(2). The mounted `/proc` may
            // belong to an outer PID namespace, in which the PID is different.
            let id = fs::read_link("/proc/self").map(|p| p.to_string_lossy().into_owned());
            let text = match (up, id) {
                (Ok(()), Ok(id)) => id,
                (Err(e), _) | (_, Err(e)) => e.to_string(),
            };
            let _ = pid_writer.write_all(text.as_bytes());
            drop(pid_writer);
            let _ = File::from(release_reader).read(&mut [0]);
            process::exit_now(0)
        }
        ForkParentOrChild::Parent(child) => {
            drop((pid_writer, release_reader));
            let mut id = String::new();
            let mut pid_reader = pid_reader;
            pid_reader.read_to_string(&mut id).with_action(ACTION)?;
            let opened = match id.parse::<u32>() {
                Ok(_) => {
                    let path = format!("/proc/{id}/ns/net");
                    File::open(&path).with_path("open", &path).map(OwnedFd::from)
                }
                Err(_) => Err(VaggaError::new(format!(
                    "cannot create an isolated network: {id}; run `vagga doctor` to check this \
                     host's network support"
                ))),
            };
            drop(release_writer);
            process::wait(Some(child.pid), ChildWaitOptions::default()).with_action(ACTION)?;
            opened
        }
    }
}
