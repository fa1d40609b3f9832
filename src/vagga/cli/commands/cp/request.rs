//! The arguments of `vagga cp`, and Docker's rules for the path of the copy.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

use super::archive::{self, FileOwner};

/// The host path that stands for a tar stream on stdin or stdout.
const STREAM: &str = "-";

pub struct CopyRequest<'a> {
    pub service: &'a str,
    pub is_upload: bool,
    pub source: &'a str,
    pub destination: &'a str,
    pub follows_link: bool,
}

impl<'a> CopyRequest<'a> {
    pub fn parse(source: &'a str, destination: &'a str, follows_link: bool) -> Result<Self, &'static str> {
        let split = |text: &'a str| {
            text.split_once(':')
                .filter(|(service, _)| !service.starts_with(['.', '/']))
        };
        let (service, is_upload, source, destination) = match (split(source), split(destination)) {
            (Some((service, path)), None) => (service, false, path, destination),
            (None, Some((service, path))) => (service, true, source, path),
            _ => return Err("Write exactly one of the two paths as SERVICE:PATH"),
        };
        if [service, source, destination].contains(&"") {
            return Err("The service and the paths must not be empty");
        }
        if !is_upload && destination == STREAM && io::stdout().is_terminal() {
            return Err("Redirect the tar stream to a file or a pipe");
        }
        let follows_link = follows_link || source.ends_with('/') || source.ends_with("/.");
        Ok(CopyRequest {
            service,
            is_upload,
            source,
            destination,
            follows_link,
        })
    }

    pub fn reads_stdin(&self) -> bool {
        self.is_upload && self.source == STREAM
    }

    /// Returns `.` if the source stands for the contents of a directory.
    pub fn source_name(&self) -> &OsStr {
        match Path::new(self.source).file_name() {
            Some(name) if !self.source.ends_with("/.") => name,
            _ => ".".as_ref(),
        }
    }

    /// Returns the path of the copy. `existing` is the type of the file at `destination`.
    pub fn target(
        &self,
        destination: &Path,
        existing: Option<FileKind>,
        is_dir: bool,
    ) -> io::Result<PathBuf> {
        let needs_dir = self.destination.ends_with('/') || self.destination.ends_with("/.");
        match existing {
            Some(FileKind::Dir) => Ok(destination.join(self.source_name()).components().collect()),
            Some(FileKind::File) if !is_dir && !needs_dir => Ok(destination.into()),
            None if is_dir || !needs_dir => Ok(destination.into()),
            _ => Err(io::Error::other(
                "the destination is not a directory; create one, or choose another path",
            )),
        }
    }

    /// Writes the file or directory `path` of `root` as an archive whose top entry is `name`.
    pub fn pack(
        &self,
        root: &ConfinedRootDir,
        path: &Path,
        name: &OsStr,
        output: impl Write,
    ) -> io::Result<()> {
        if self.follows_link || path.file_name().is_none() {
            return archive::pack(root, &root.resolve_symlinks(path)?, name, output);
        }
        archive::pack(root, path, name, output)
    }

    pub fn unpack(
        &self,
        root: &ConfinedRootDir,
        path: &Path,
        owner: Option<FileOwner>,
        input: impl Read,
    ) -> io::Result<()> {
        if self.reads_stdin() {
            return archive::unpack_into(&root.subroot(path)?, owner, input);
        }
        let path = root.resolve_symlinks(path)?;
        let existing = root.stat(&path).ok().map(|stat| stat.kind());
        archive::unpack_as(root, |is_dir| self.target(&path, existing, is_dir), owner, input)
    }

    pub fn send_from_host(&self, name: &OsStr, mut output: impl Write) -> io::Result<()> {
        if self.reads_stdin() {
            return copy_stream(&mut io::stdin(), &mut output);
        }
        self.pack(
            &ConfinedRootDir::open("/")?,
            &std::path::absolute(self.source)?,
            name,
            output,
        )
    }

    pub fn receive_on_host(&self, mut input: impl Read) -> io::Result<()> {
        if self.destination == STREAM {
            return copy_stream(
                &mut input,
                &mut File::from(io::stdout().as_fd().try_clone_to_owned()?),
            );
        }
        // An earlier copy from a container may have left a link to any of the user's files here.
        if Path::new(self.destination).is_symlink() {
            return Err(io::Error::other(
                "the destination is a symlink; remove it, or name its target",
            ));
        }
        self.unpack(
            &ConfinedRootDir::open("/")?,
            &std::path::absolute(self.destination)?,
            None,
            input,
        )
    }
}

/// The trait objects prevent splice(2), which would lock a pipe while it waits for input.
fn copy_stream(input: &mut dyn Read, output: &mut dyn Write) -> io::Result<()> {
    io::copy(input, output).map(drop)
}

/// Returns the error of the side that failed first. The other side then only sees a closed stream.
pub fn first_error(host: io::Result<()>, container: io::Result<()>) -> io::Result<()> {
    match &host {
        Err(e) if matches!(e.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof) => {
            container.and(host)
        }
        _ => host.and(container),
    }
}
