//! Copies files from or to a container on this host. The image needs no programs.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use sys::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};
use vagga_run::session::CommandStartSettings;
use vagga_run::supervision::container_exec;

use super::archive::FileOwner;
use super::request::{first_error, CopyRequest};

/// Only a child process enters the container's user namespace. The host's files are accessed as the user.
pub fn copy(request: &CopyRequest<'_>, init_pid: i32, sets_owner: bool) -> io::Result<()> {
    let (reader, writer) = process::pipe()?;
    let (ours, theirs) = if request.is_upload {
        (writer, reader)
    } else {
        (reader, writer)
    };
    let (error_reader, error_writer) = process::pipe()?;
    let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty())? else {
        drop(ours);
        let result = copy_in_container(request, init_pid, sets_owner, theirs.into());
        if let Err(e) = &result {
            let _ = write!(File::from(error_writer), "{e}");
        }
        process::exit_now(result.is_err().into());
    };
    drop((theirs, error_writer));
    let host = if request.is_upload {
        request.send_from_host(request.source_name(), File::from(ours))
    } else {
        request.receive_on_host(File::from(ours))
    };
    let mut reason = String::new();
    File::from(error_reader).read_to_string(&mut reason)?;
    let container = match process::wait(Some(child.pid), ChildWaitOptions::default())? {
        Some((_, ChildWaitStatus::Exited(0))) => Ok(()),
        _ if reason.is_empty() => Err(io::Error::other("the copying process was killed")),
        _ => Err(io::Error::other(reason)),
    };
    first_error(host, container)
}

fn copy_in_container(
    request: &CopyRequest<'_>,
    init_pid: i32,
    sets_owner: bool,
    stream: File,
) -> io::Result<()> {
    let root = container_exec::enter_root(init_pid)?;
    if !request.is_upload {
        return request.pack(
            &root,
            &Path::new("/").join(request.source),
            request.source_name(),
            stream,
        );
    }
    let settings = sets_owner
        .then(|| CommandStartSettings::load(&root))
        .transpose()?;
    let owner = settings.map(|settings| FileOwner {
        uid: settings.uid,
        gid: settings.gid,
    });
    request.unpack(&root, &Path::new("/").join(request.destination), owner, stream)
}
