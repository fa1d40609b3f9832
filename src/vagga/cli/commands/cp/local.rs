//! Copies files from or to a container on this host. The image needs no programs.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use sys::path::ConfinedRootDir;
use sys::process::{self, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};
use vagga_base::failure::VaggaError;
use vagga_run::session::CommandStartSettings;
use vagga_run::stopped_service::StoppedServiceRoot;
use vagga_run::supervision::container_exec;

use super::archive::FileOwner;
use super::request::{CopyRequest, first_error};

pub enum Container {
    /// The PID of the init process.
    Running(i32),
    Stopped(Box<StoppedServiceRoot>),
}

/// Only a child process enters the container's user namespace. The host's files are accessed as the user.
pub fn copy(request: &CopyRequest<'_>, container: &Container, sets_owner: bool) -> io::Result<()> {
    let (reader, writer) = process::pipe()?;
    let (ours, theirs) = if request.is_upload {
        (writer, reader)
    } else {
        (reader, writer)
    };
    let (error_reader, error_writer) = process::pipe()?;
    let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty())? else {
        drop(ours);
        let error_writer = File::from(error_writer);
        let finish = |result: io::Result<()>| {
            if let Err(e) = &result {
                let _ = write!(&error_writer, "{e}");
            }
            u8::from(result.is_err())
        };
        let to_io = |failure: VaggaError| io::Error::other(failure.report());
        let code = match container {
            Container::Running(pid) => finish(container_exec::enter_root(*pid).and_then(|root| {
                let settings = (sets_owner && request.is_upload).then(|| CommandStartSettings::load(&root));
                let owner = settings.transpose()?.map(|settings| (settings.uid, settings.gid));
                copy_in_container(request, &root, owner, theirs.into())
            })),
            Container::Stopped(stopped) => {
                let owner = sets_owner.then(|| stopped.owner());
                let copy = |root| copy_in_container(request, &root, owner, theirs.into());
                let result = stopped.enter(|root| finish(root.map_err(to_io).and_then(copy)));
                result.unwrap_or_else(|failure| finish(Err(to_io(failure))))
            }
        };
        process::exit_now(code.into());
    };
    drop((theirs, error_writer));
    let host = if request.is_upload {
        request.send_from_host(request.source_name(), File::from(ours))
    } else {
        request.receive_on_host(File::from(ours))
    };
    let mut reason = String::new();
    File::from(error_reader).read_to_string(&mut reason)?;
    let container = match child.wait()? {
        ChildWaitStatus::Exited(0) => Ok(()),
        _ if reason.is_empty() => Err(io::Error::other("the copying process was killed")),
        _ => Err(io::Error::other(reason)),
    };
    first_error(host, container)
}

fn copy_in_container(
    request: &CopyRequest<'_>,
    root: &ConfinedRootDir,
    owner: Option<(u32, u32)>,
    stream: File,
) -> io::Result<()> {
    if !request.is_upload {
        return request.pack(
            root,
            &Path::new("/").join(request.source),
            request.source_name(),
            stream,
        );
    }
    let owner = owner.map(|(uid, gid)| FileOwner { uid, gid });
    request.unpack(root, &Path::new("/").join(request.destination), owner, stream)
}
