//! Creates the network namespace that all `!RunAs` steps with `isolate-network` share. It has only a loopback
//! interface.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;

use crate::sys::loopback;
use crate::sys::process::{self, Fork, Namespaces, WaitOptions};
use crate::vagga::failure::{Failure, IoContext};

/// Creates the network namespace and returns a file descriptor that keeps it alive.
///
/// A child process creates the namespace and waits until the parent has opened its `/proc/PID/ns/net`. The
/// builder cannot do this itself, because it could not return to the host's network.
pub(super) fn isolated() -> Result<OwnedFd, Failure> {
    let (name, mut name_end) = process::pipe().map(|(r, w)| (File::from(r), File::from(w)))?;
    let (stay, stay_end) = process::pipe()?;
    match process::fork(Namespaces::NET)? {
        Fork::Child => {
            drop(stay_end);
            let up = loopback::up();
            // Read this process's PID from the mounted procfs, which may belong to an outer PID namespace.
            let id = fs::read_link("/proc/self").map(|p| p.to_string_lossy().into_owned());
            let text = match (up, id) {
                (Ok(()), Ok(id)) => id,
                (Err(e), _) | (_, Err(e)) => e.to_string(),
            };
            let _ = name_end.write_all(text.as_bytes());
            drop(name_end);
            let _ = File::from(stay).read(&mut [0]);
            process::exit_now(0)
        }
        Fork::Parent(child) => {
            drop((name_end, stay));
            let mut id = String::new();
            let mut name = name;
            name.read_to_string(&mut id)?;
            let opened = match id.parse::<u32>() {
                Ok(_) => {
                    let path = format!("/proc/{id}/ns/net");
                    File::open(&path).at("open", &path).map(OwnedFd::from)
                }
                Err(_) => Err(Failure::new(format!(
                    "cannot create an isolated network: {id}; run `vagga _doctor` to check this \
                     host's network support"
                ))),
            };
            drop(stay_end);
            process::wait(Some(child.pid), WaitOptions::default())?;
            opened
        }
    }
}
