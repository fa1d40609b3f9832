//! Manages state directories (`STATE_DIR/SANDBOX/PROCESS.NUMBER`), which are recreated at every start and
//! removed after the container exits.
//!
//! A container may have filled its state directory with symlinks, or passed it to another container that
//! still has it open. This module therefore never follows symlinks and never reuses a directory.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use nix::fcntl::OFlag;

use crate::lithos::config::Master;
use crate::lithos::knot::decide::design::{Directory, Generated};
use crate::lithos::log::umask;
use crate::sys::at;
use crate::sys::fs::{access, take_away_at};
use crate::sys::path::Root;

/// Creates an empty state directory for the container `name` below `base`, writable only by root.
///
/// `lithos_tree` removes a sandbox's directory together with its last state directory, which can happen
/// concurrently. In that case, creation is retried.
pub fn make(base: &Path, name: &str) -> io::Result<Root> {
    const TRIES: u32 = 1000;
    let (sandbox, instance) = split(name)?;
    let top = Root::open(base)?;
    let mut tries = 0;
    let dir = loop {
        match make_below(&top, sandbox, instance.as_ref()) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && tries < TRIES => tries += 1,
            made => break made?,
        }
    };
    at::chmod(dir.as_fd(), instance.as_ref(), 0o755)?;
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
    let fd = at::open(dir.as_fd(), instance.as_ref(), flags, 0)?;
    Ok(Root::from_fd(fd, base.join(name)))
}

/// Creates an empty directory for `instance` and returns the enclosing sandbox directory. Fails with
/// `NotFound` if that directory was removed concurrently.
fn make_below(top: &Root, sandbox: &str, instance: &OsStr) -> io::Result<OwnedFd> {
    match top.mkdir(sandbox, 0o755) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        made => made?,
    }
    let dir = nofollow(top, sandbox)?;
    take_away_at(dir.as_fd(), instance, None)?;
    at::mkdir(dir.as_fd(), instance, 0o700)?;
    Ok(dir)
}

/// Removes the state directory of `name` recursively, and the sandbox's directory if it is then empty. A
/// missing directory is not an error.
pub fn remove(base: &Path, name: &str) -> io::Result<()> {
    let (sandbox, instance) = split(name)?;
    let gone = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(e),
    };
    let top = match Root::open(base) {
        Err(e) => return gone(e),
        Ok(top) => top,
    };
    match nofollow(&top, sandbox) {
        Err(e) => return gone(e),
        Ok(dir) => take_away_at(dir.as_fd(), instance.as_ref(), None)?,
    }
    // This fails while other instances still have state directories.
    let _ = top.rmdir(sandbox);
    Ok(())
}

/// Creates the host's missing runtime and log directories, but not their parents.
///
/// An error is a single line that names the directory. A non-directory at the same path is an error.
pub fn make_bases(master: &Master) -> Result<(), String> {
    for dir in master.directories() {
        match std::fs::create_dir(&dir) {
            Err(_) if dir.is_dir() => {}
            made => made.map_err(|e| format!("cannot create directory {}: {e}", dir.display()))?,
        }
    }
    // Containers can run without logs. A program that cannot open its log reports that itself.
    for dir in master.log_directories() {
        let _ = umask::with(|| std::fs::create_dir(dir));
    }
    Ok(())
}

fn split(name: &str) -> io::Result<(&str, &str)> {
    let plain = |part: &str| !part.is_empty() && !part.contains('/') && part != "." && part != "..";
    match name.split_once('/') {
        Some((sandbox, instance)) if plain(sandbox) && plain(instance) => Ok((sandbox, instance)),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("invalid container name {name:?}; expected SANDBOX/PROCESS.NUMBER"),
        )),
    }
}

fn nofollow(top: &Root, sandbox: &str) -> io::Result<OwnedFd> {
    at::open(
        top.as_fd(),
        sandbox.as_ref(),
        OFlag::O_RDONLY | OFlag::O_DIRECTORY,
        0,
    )
}

/// Creates the host directory of a volume and sets its owner and mode.
pub fn make_directory(directory: &Directory) -> io::Result<()> {
    let root = Root::open(&directory.beneath)?;
    let path = directory.path.as_path();
    if !directory.always && root.stat(path).is_ok() {
        return Ok(());
    }
    root.mkdir_all(path.parent().unwrap_or(path), 0o755)?;
    let place = root.place(path)?;
    match at::mkdir(place.dir(), place.name, 0o700) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && directory.always => {}
        // Another process has just created the directory, or the path is a dangling symlink.
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => return root.open_dir(path).map(drop),
        made => made?,
    }
    // Use a descriptor from here on. A container with write access to the parent directory may have replaced
    // the entry.
    let fd = at::open_dir(place.dir(), place.name)?;
    if !directory.always && !at::list(fd.as_fd())?.is_empty() {
        return Err(io::Error::other(
            "another process replaced the directory while it was being created; check whether \
                 another container writes to its parent directory",
        ));
    }
    let here = OsStr::new(".");
    at::chown(fd.as_fd(), here, Some(directory.uid), Some(directory.gid))?;
    at::chmod(fd.as_fd(), here, directory.mode)?;
    let writers = &directory.writers;
    match writers.is_empty() || access::permit(fd.as_fd(), directory.mode, writers).is_ok() {
        true => Ok(()),
        // The file system does not support ACLs. Grant write access through the mode, so that the container
        // still works.
        false => at::chmod(fd.as_fd(), here, directory.mode | 0o022),
    }
}

/// Writes a generated file into a new state directory and returns its descriptor for mounting.
///
/// Root owns the file. A container that has the directory mounted can unlink the file, but cannot change the
/// mounted contents. The next start recreates it.
pub fn write_file(state: &Root, file: &Generated) -> io::Result<OwnedFd> {
    let mut made = state.create_new(file.name, file.mode)?;
    made.write_all(&file.content)?;
    // The umask is 022 (see `inherited`), so group and other write permissions must be set explicitly.
    if file.mode & 0o022 != 0 {
        let mode = nix::sys::stat::Mode::from_bits_truncate(file.mode & 0o777);
        nix::sys::stat::fchmod(&made, mode)?;
    }
    Ok(made.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::fs;
    use std::os::unix::fs::{symlink, MetadataExt};

    #[test]
    fn directory_is_fresh_and_goes_with_what_is_in_it() {
        let t = Temp::new();
        make(&t.0, "app/web.0").unwrap();
        let dir = t.0.join("app/web.0");
        assert_eq!(fs::metadata(&dir).unwrap().mode() & 0o7777, 0o755);
        fs::write(t.0.join("victim"), "kept").unwrap();
        symlink(t.0.join("victim"), dir.join("hosts")).unwrap();
        symlink("/nowhere", dir.join("dangling")).unwrap();
        let state = make(&t.0, "app/web.0").unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
        let file = Generated {
            name: "hosts",
            target: None,
            mode: 0o644,
            content: b"x".to_vec(),
        };
        write_file(&state, &file).unwrap();
        assert_eq!(fs::read(t.0.join("victim")).unwrap(), b"kept");
        assert_eq!(fs::read(dir.join("hosts")).unwrap(), b"x");
        remove(&t.0, "app/web.0").unwrap();
        assert!(!t.0.join("app").exists());
        remove(&t.0, "app/web.0").unwrap();
    }

    #[test]
    fn the_end_of_one_container_does_not_disturb_the_start_of_another() {
        let t = Temp::new();
        std::thread::scope(|scope| {
            for name in ["app/web.0", "app/web.1"] {
                let base = &t.0;
                scope.spawn(move || {
                    for _ in 0..1500 {
                        make(base, name).unwrap();
                        remove(base, name).unwrap();
                    }
                });
            }
        });
        assert!(!t.0.join("app").exists());
    }

    #[test]
    fn names_cannot_lead_elsewhere() {
        let t = Temp::new();
        for bad in ["web", "../x", "app/..", "a/b/c", "/x", "app/"] {
            assert!(make(&t.0, bad).is_err() && remove(&t.0, bad).is_err(), "{bad}");
        }
        symlink("/tmp", t.0.join("app")).unwrap();
        assert!(make(&t.0, "app/web.0").is_err());
    }

    #[test]
    fn directories_of_volumes_stay_beneath_and_keep_their_owner() {
        let (t, outside) = (Temp::new(), Temp::new());
        symlink(&outside.0, t.0.join("out")).unwrap();
        let make = |path: &str, mode, always| {
            make_directory(&Directory {
                beneath: t.0.clone(),
                path: path.into(),
                mode,
                uid: nix::unistd::getuid().as_raw(),
                gid: nix::unistd::getgid().as_raw(),
                always,
                writers: Vec::new(),
            })
        };
        let mode = |path: &str| fs::metadata(t.0.join(path)).unwrap().mode() & 0o7777;
        make("/a/b", 0o1770, false).unwrap();
        assert_eq!(mode("a/b"), 0o1770);
        make("/a/b", 0o700, false).unwrap();
        assert_eq!(mode("a/b"), 0o1770, "one that exists stays as it is");
        make("/a/b", 0o700, true).unwrap();
        assert_eq!(mode("a/b"), 0o700);
        // The symlink resolves beneath the base directory, where its target does not exist.
        let result = make("/out/x", 0o700, false);
        let inside = t.0.join(outside.0.strip_prefix("/").unwrap()).join("x");
        assert!(result.is_err() || inside.exists(), "{result:?}");
        assert!(!outside.0.join("x").exists());
    }

    /// Simulates a process with write access to the parent directory that replaces the new directory with a
    /// symlink.
    #[test]
    fn directories_that_are_swapped_while_they_are_made_are_not_given_away() {
        let t = Temp::new();
        fs::create_dir_all(t.0.join("own")).unwrap();
        fs::create_dir_all(t.0.join("other/secret")).unwrap();
        let (made, aside) = (t.0.join("own/x"), t.0.join("own/y"));
        let done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    if fs::rename(&made, &aside).is_ok() {
                        let _ = symlink("../other", &made);
                        let _ = fs::remove_dir(&aside);
                    }
                }
            });
            for _ in 0..3000 {
                let _ = make_directory(&Directory {
                    beneath: t.0.clone(),
                    path: "/own/x".into(),
                    mode: 0o707,
                    uid: nix::unistd::getuid().as_raw(),
                    gid: nix::unistd::getgid().as_raw(),
                    always: false,
                    writers: Vec::new(),
                });
                let _ = fs::remove_file(&made);
            }
            done.store(true, std::sync::atomic::Ordering::Relaxed);
        });
        assert_eq!(fs::metadata(t.0.join("other")).unwrap().mode() & 0o777, 0o755);
    }
}
