//! Manages the containers' state directories (`STATE_DIR/SANDBOX/PROCESS.NUMBER`). A state directory holds a
//! container's temporary files. It is recreated at every start and removed after the container exits.
//!
//! A container may have filled its state directory with symlinks, or passed it to another container that
//! still has it open. This module therefore never follows symlinks and never reuses a directory.
//!
//! A process that is root in its container can switch users, so an ACL grants write access to all users in
//! `uid-map`. Without a map, or with more than 1,000 users, the default mode is 0777 instead.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use sys::at;
use sys::fs::{acl, force_remove_at};
use sys::path::ConfinedRootDir;

use crate::config::LithosMasterConfig;
use crate::knot::planning::spec::{GeneratedContainerFile, VolumeDirectorySpec};
use crate::knot::setup::state_access;
use crate::log::umask;

/// Creates an empty state directory for the container `name` below `base`, writable only by root.
///
/// The state directories of one sandbox (application) share a parent directory. `lithos_tree` removes that
/// parent when it becomes empty, possibly during this call. In that case, creation is retried.
pub fn create(base: &Path, name: &str) -> io::Result<ConfinedRootDir> {
    const MAX_RETRIES: u32 = 1000;
    let (sandbox, instance) = split(name)?;
    let top = ConfinedRootDir::open(base)?;
    let mut tries = 0;
    let dir = loop {
        match create_instance_dir(&top, sandbox, instance.as_ref()) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && tries < MAX_RETRIES => tries += 1,
            result => break result?,
        }
    };
    at::chmod(dir.as_fd(), instance.as_ref(), 0o755)?;
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY;
    let fd = at::open(dir.as_fd(), instance.as_ref(), flags, 0)?;
    Ok(ConfinedRootDir::from_fd(fd, base.join(name)))
}

/// Creates an empty state directory for the container `instance`, and returns its parent, the directory of
/// `sandbox`. Fails with `NotFound` if the parent was removed concurrently.
fn create_instance_dir(top: &ConfinedRootDir, sandbox: &str, instance: &OsStr) -> io::Result<OwnedFd> {
    match top.mkdir(sandbox, 0o755) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        result => result?,
    }
    let dir = open_sandbox_dir(top, sandbox)?;
    force_remove_at(dir.as_fd(), instance, None)?;
    at::mkdir(dir.as_fd(), instance, 0o700)?;
    Ok(dir)
}

/// Removes the state directory of `name` recursively, and the sandbox's directory if it is then empty. A
/// missing directory is not an error.
pub fn remove(base: &Path, name: &str) -> io::Result<()> {
    let (sandbox, instance) = split(name)?;
    let ignore_not_found = |e: io::Error| match e.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(e),
    };
    let top = match ConfinedRootDir::open(base) {
        Err(e) => return ignore_not_found(e),
        Ok(top) => top,
    };
    match open_sandbox_dir(&top, sandbox) {
        Err(e) => return ignore_not_found(e),
        Ok(dir) => force_remove_at(dir.as_fd(), instance.as_ref(), None)?,
    }
    // Removing the sandbox's directory fails harmlessly while it still contains the state directories of
    // other containers.
    let _ = top.rmdir(sandbox);
    Ok(())
}

/// Creates the host's missing runtime and log directories, but not their parents.
///
/// An error is a single line that names the directory. A non-directory at the same path is an error.
pub fn create_base_dirs(master: &LithosMasterConfig) -> Result<(), String> {
    for dir in master.directories() {
        match std::fs::create_dir(&dir) {
            Err(_) if dir.is_dir() => {}
            result => result.map_err(|e| format!("cannot create directory {}: {e}", dir.display()))?,
        }
    }
    state_access::restrict(master)?;
    // Containers can run without logs. A program that cannot open its log reports that itself.
    for dir in master.log_directories() {
        let _ = umask::with_log_umask(|| std::fs::create_dir(dir));
    }
    Ok(())
}

fn split(name: &str) -> io::Result<(&str, &str)> {
    let is_component = |part: &str| !part.is_empty() && !part.contains('/') && part != "." && part != "..";
    match name.split_once('/') {
        Some((sandbox, instance)) if is_component(sandbox) && is_component(instance) => {
            Ok((sandbox, instance))
        }
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("invalid container name {name:?}; expected SANDBOX/PROCESS.NUMBER"),
        )),
    }
}

fn open_sandbox_dir(top: &ConfinedRootDir, sandbox: &str) -> io::Result<OwnedFd> {
    at::open(
        top.as_fd(),
        sandbox.as_ref(),
        OFlag::O_RDONLY | OFlag::O_DIRECTORY,
        0,
    )
}

/// Creates the missing parents of a volume. `root` is the volume's base directory.
pub fn create_volume_parents(root: &ConfinedRootDir, volume: &VolumeDirectorySpec) -> io::Result<()> {
    let parents = volume.path.parent().unwrap_or(&volume.path);
    if !volume.owns_parents {
        return root.mkdir_all(parents, 0o755);
    }
    let mut parent = VolumeDirectorySpec {
        path: PathBuf::new(),
        mode: 0o755,
        owns_parents: false,
        ..volume.clone()
    };
    parents.components().try_for_each(|name| {
        parent.path.push(name);
        create_volume_dir(&parent)
    })
}

/// Creates the host directory of a volume and sets its owner and mode.
pub fn create_volume_dir(directory: &VolumeDirectorySpec) -> io::Result<()> {
    let root = ConfinedRootDir::open(&directory.beneath)?;
    let path = directory.path.as_path();
    if !directory.reset_if_exists && root.stat(path).is_ok() {
        return Ok(());
    }
    create_volume_parents(&root, directory)?;
    let entry = root.resolve_parent(path)?;
    match at::mkdir(entry.dir(), entry.name, 0o700) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists && directory.reset_if_exists => {}
        // Another process has just created the directory, or the path is a dangling symlink.
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => return root.open_dir(path).map(drop),
        result => result?,
    }
    // Access the new directory only through a descriptor from here on. A container with write access to the
    // parent directory could replace it with a symlink or another directory.
    let fd = at::open_dir(entry.dir(), entry.name)?;
    if !directory.reset_if_exists && !at::list(fd.as_fd())?.is_empty() {
        return Err(io::Error::other(
            "another process replaced the directory while it was being created; check whether \
                 another container writes to its parent directory",
        ));
    }
    let here = OsStr::new(".");
    at::chown(fd.as_fd(), here, Some(directory.uid), Some(directory.gid))?;
    at::chmod(fd.as_fd(), here, directory.mode)?;
    let writers = &directory.writers;
    if writers.is_empty() || acl::grant_full_access(fd.as_fd(), directory.mode, writers).is_ok() {
        Ok(())
    } else {
        // The file system does not support ACLs. Grant write access through the mode, so that the container
        // still works.
        at::chmod(fd.as_fd(), here, directory.mode | 0o022)
    }
}

/// Writes a generated file, such as `hosts`, into a container's new state directory. Returns the file's
/// descriptor, so that the file can be mounted in the container.
///
/// Root owns the file. A container that has the state directory mounted can unlink the file there, but cannot
/// change the contents of the mounted file. The next start recreates the file.
pub fn write_file(state: &ConfinedRootDir, file: &GeneratedContainerFile) -> io::Result<OwnedFd> {
    let mut created = state.create_new(file.name, file.mode)?;
    created.write_all(&file.content)?;
    // The umask is 022 (see the `inherited` module), so write permission for the group and for others must be
    // set explicitly.
    if file.mode & 0o022 != 0 {
        let mode = nix::sys::stat::Mode::from_bits_truncate(file.mode & 0o777);
        nix::sys::stat::fchmod(&created, mode)?;
    }
    Ok(created.into())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn recreates_directory_and_removes_it_recursively() {
        let t = TestTempDir::new();
        create(&t.0, "app/web.0").unwrap();
        let dir = t.0.join("app/web.0");
        assert_eq!(fs::metadata(&dir).unwrap().mode() & 0o7777, 0o755);
        fs::write(t.0.join("victim"), "kept").unwrap();
        symlink(t.0.join("victim"), dir.join("hosts")).unwrap();
        symlink("/nowhere", dir.join("dangling")).unwrap();
        let state = create(&t.0, "app/web.0").unwrap();
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
        let file = GeneratedContainerFile {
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
    fn concurrent_removal_does_not_break_creation() {
        let t = TestTempDir::new();
        std::thread::scope(|scope| {
            for name in ["app/web.0", "app/web.1"] {
                let base = &t.0;
                scope.spawn(move || {
                    for _ in 0..1500 {
                        create(base, name).unwrap();
                        remove(base, name).unwrap();
                    }
                });
            }
        });
        assert!(!t.0.join("app").exists());
    }

    #[test]
    fn names_cannot_escape_base_directory() {
        let t = TestTempDir::new();
        for bad in ["web", "../x", "app/..", "a/b/c", "/x", "app/"] {
            assert!(create(&t.0, bad).is_err() && remove(&t.0, bad).is_err(), "{bad}");
        }
        symlink("/tmp", t.0.join("app")).unwrap();
        assert!(create(&t.0, "app/web.0").is_err());
    }

    #[test]
    fn volume_directories_stay_beneath_base_and_keep_existing_mode() {
        let (t, outside) = (TestTempDir::new(), TestTempDir::new());
        symlink(&outside.0, t.0.join("out")).unwrap();
        let make = |path: &str, mode, always| {
            create_volume_dir(&VolumeDirectorySpec {
                seed: None,
                checkout: None,
                owns_parents: false,
                beneath: t.0.clone(),
                path: path.into(),
                mode,
                uid: nix::unistd::getuid().as_raw(),
                gid: nix::unistd::getgid().as_raw(),
                reset_if_exists: always,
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
        // The symlink's absolute target is resolved beneath the base directory, not from the host's root, and
        // does not exist there.
        let result = make("/out/x", 0o700, false);
        let inside = t.0.join(outside.0.strip_prefix("/").unwrap()).join("x");
        assert!(result.is_err() || inside.exists(), "{result:?}");
        assert!(!outside.0.join("x").exists());
    }

    /// Simulates a process with write access to the parent directory that replaces the new directory with a
    /// symlink.
    #[test]
    fn symlink_race_does_not_change_other_directory() {
        let t = TestTempDir::new();
        fs::create_dir_all(t.0.join("own")).unwrap();
        fs::create_dir_all(t.0.join("other/secret")).unwrap();
        let (target, aside) = (t.0.join("own/x"), t.0.join("own/y"));
        let done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    if fs::rename(&target, &aside).is_ok() {
                        let _ = symlink("../other", &target);
                        let _ = fs::remove_dir(&aside);
                    }
                }
            });
            for _ in 0..3000 {
                let _ = create_volume_dir(&VolumeDirectorySpec {
                    seed: None,
                    checkout: None,
                    owns_parents: false,
                    beneath: t.0.clone(),
                    path: "/own/x".into(),
                    mode: 0o707,
                    uid: nix::unistd::getuid().as_raw(),
                    gid: nix::unistd::getgid().as_raw(),
                    reset_if_exists: false,
                    writers: Vec::new(),
                });
                let _ = fs::remove_file(&target);
            }
            done.store(true, std::sync::atomic::Ordering::Relaxed);
        });
        assert_eq!(fs::metadata(t.0.join("other")).unwrap().mode() & 0o777, 0o755);
    }
}
