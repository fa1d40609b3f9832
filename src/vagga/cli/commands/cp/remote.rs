//! Copies files from or to a deployed service. The image's `tar` runs through `verwalter app exec`, so a key gains
//! no access that it does not already have.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::{fs, io};

use common::application::command_line::ExecOptions;
use sys::fs::FileKind;
use vagga_deploy::verwalter::VerwalterInvocation;

use super::archive;
use super::request::{CopyRequest, first_error};

/// Prints the type of a file as one letter, followed by its path without symlinks. Prints nothing if it is missing.
const INSPECT_SCRIPT: &str =
    r#"[ -e "$0" ] || exit 0; t=o; [ -d "$0" ] && t=d; [ -f "$0" ] && t=f; printf $t; readlink -f "$0""#;

/// Unpacks the file `$1` in the directory `$0`, and renames it to `$2` once it is complete.
const REPLACE_SCRIPT: &str = r#"cd "$0" || exit
[ ! -d "./$2" ] || { echo "$0/$2 is a directory" >&2; exit 1; }
trap 'rm -f "$1"' EXIT
trap 'exit 1' HUP INT PIPE TERM
tar -xof - && mv -f "$1" "./$2""#;

struct RemoteService<'a> {
    verwalter: &'a VerwalterInvocation,
    application: &'a str,
    name: &'a str,
}

pub fn copy(request: &CopyRequest<'_>, verwalter: &VerwalterInvocation, application: &str) -> io::Result<()> {
    let service = RemoteService {
        verwalter,
        application,
        name: request.service,
    };
    if request.is_upload {
        service.upload(request)
    } else {
        service.download(request)
    }
}

impl RemoteService<'_> {
    fn exec(&self, program: &str, arguments: &[&str]) -> io::Result<Command> {
        let options = ExecOptions {
            overrides: Default::default(),
            service: self.name.into(),
            program: program.into(),
            arguments: arguments.iter().map(ToString::to_string).collect(),
        };
        let mut command = self
            .verwalter
            .app("exec", self.application, options)
            .map_err(io::Error::other)?;
        command.stdin(Stdio::null()).stderr(Stdio::inherit());
        Ok(command)
    }

    /// Returns `path` without symlinks, and its type if it exists.
    fn inspect(&self, path: PathBuf) -> io::Result<(PathBuf, Option<FileKind>)> {
        let output = self.exec("sh", &["-c", INSPECT_SCRIPT])?.arg(&path).output()?;
        check(output.status)?;
        match String::from_utf8_lossy(&output.stdout)
            .trim_end_matches('\n')
            .split_at_checked(1)
        {
            Some(("d", real)) => Ok((real.into(), Some(FileKind::Dir))),
            Some(("f", real)) => Ok((real.into(), Some(FileKind::File))),
            Some(_) => Err(io::Error::other(format!(
                "{path:?} is neither a file nor a directory"
            ))),
            None => Ok((path, None)),
        }
    }

    fn download(&self, request: &CopyRequest<'_>) -> io::Result<()> {
        let mut path = absolute(request.source);
        if request.follows_link {
            (path, _) = self.inspect(path)?;
        }
        let (dir, name) = match request.source_name() {
            name if name == "." => (path.as_path(), name),
            _ => split(&path),
        };
        let mut tar = self
            .exec("tar", &["-cf", "-", "-C"])?
            .arg(dir)
            .arg("--")
            .arg(name)
            .stdout(Stdio::piped())
            .spawn()?;
        let host = request.receive_on_host(tar.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);
        first_error(host, check(tar.wait()?))
    }

    fn upload(&self, request: &CopyRequest<'_>) -> io::Result<()> {
        let mut target = absolute(request.destination);
        let mut is_file = false;
        let (dir, mut name) = if request.reads_stdin() {
            (target.as_path(), OsStr::new("."))
        } else {
            let source = if request.follows_link {
                fs::metadata(request.source)?
            } else {
                fs::symlink_metadata(request.source)?
            };
            is_file = source.is_file();
            let (path, existing) = self.inspect(target)?;
            target = request.target(&path, existing, source.is_dir())?;
            if existing == Some(FileKind::Dir) && target == path {
                (target.as_path(), OsStr::new(archive::WITHOUT_TOP_ENTRY))
            } else {
                split(&target)
            }
        };
        let temporary = archive::temporary_name();
        let mut command = match is_file {
            true => self.exec("sh", &["-c", REPLACE_SCRIPT])?,
            false => self.exec("tar", &["-xof", "-", "-C"])?,
        };
        command.arg(dir);
        if is_file {
            command.arg(&temporary).arg(name);
            name = temporary.as_ref();
        }
        let mut tar = command.stdin(Stdio::piped()).spawn()?;
        let host = request.send_from_host(name, tar.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?);
        first_error(host, check(tar.wait()?))?;
        common::report!(
            "copied to one instance of {}; only files in a volume outlast its replacement by a release",
            self.name
        );
        Ok(())
    }
}

fn absolute(path: &str) -> PathBuf {
    Path::new("/").join(path).components().collect()
}

fn split(path: &Path) -> (&Path, &OsStr) {
    path.parent()
        .zip(path.file_name())
        .unwrap_or((path, ".".as_ref()))
}

fn check(status: ExitStatus) -> io::Result<()> {
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(
        "see the error above; cp runs the image's sh, readlink, mv, rm and tar as the service's user",
    ))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use sys::path::ConfinedRootDir;
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn only_a_complete_upload_replaces_the_file() {
        let dir = TestTempDir::new();
        let file = dir.0.join("file");
        fs::write(&file, "new").unwrap();
        let root = ConfinedRootDir::open(&dir.0).unwrap();
        let mut bytes = Vec::new();
        archive::pack(&root, "file".as_ref(), "partial".as_ref(), &mut bytes).unwrap();
        fs::write(&file, "old").unwrap();
        for (length, expected) in [(513, "old"), (bytes.len(), "new")] {
            let mut shell = Command::new("sh")
                .args(["-c", REPLACE_SCRIPT])
                .arg(&dir.0)
                .args(["partial", "file"])
                .stdin(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            shell.stdin.take().unwrap().write_all(&bytes[..length]).unwrap();
            assert_eq!(shell.wait().unwrap().success(), expected == "new");
            assert_eq!(fs::read_to_string(&file).unwrap(), expected);
            assert_eq!(fs::read_dir(&dir.0).unwrap().count(), 1);
        }
    }
}
