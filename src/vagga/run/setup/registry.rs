//! The registry of a project's running commands and service groups. It is stored in the `.running` directory,
//! next to the volumes.
//!
//! | File | Purpose |
//! |---|---|
//! | `lock` | Held while a process reads the registry, checks for conflicts and registers itself. |
//! | `PID.json` | The record of one service group. The group's process keeps the file locked, so an unlocked file is stale and any reader removes it. |
//!
//! The control socket of a service group is in a directory that containers cannot see. The socket is named
//! after the device and inode of the group's registry file. Its path is not stored in that file, because
//! containers can write to the file and must not be able to redirect vagga into their namespaces.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use sys::fs::{FileLock, lock, lock_waiting, try_lock_file};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::storage::{ProjectStorage, migrate};

use crate::network::gateway::check_owner;
use crate::planning::conflicts::ServiceGroupRecord;

/// Maximum number of bytes read from a service group's file in the registry of running groups.
const MAX_RECORD_BYTES: u64 = 1 << 20;

/// The registry of running service groups, locked for exclusive access while this value exists.
#[derive(Debug)]
pub struct ServiceGroupRegistry {
    dir: PathBuf,
    lock: FileLock,
}

/// A running service group or command that was found in the registry.
#[derive(Debug)]
pub struct RegisteredServiceGroup {
    /// The contents of the service group's file in the registry of running groups.
    pub record: ServiceGroupRecord,
    file: PathBuf,
    socket: PathBuf,
}

/// The registry entry of a service group that this process runs. Dropping this value removes the group from
/// the registry of running groups.
#[derive(Debug)]
pub struct ServiceGroupRegistration {
    file: PathBuf,
    socket: PathBuf,
    /// The control socket to which other vagga commands connect, or `None` if it could not be created.
    pub listener: Option<UnixListener>,
    record: ServiceGroupRecord,
    lock: FileLock,
    /// Locks that prevent `vagga clean` from removing the service group's volumes.
    volume_locks: Vec<FileLock>,
}

impl ServiceGroupRegistry {
    /// Opens and locks the project's registry of running service groups.
    pub fn open(storage: &ProjectStorage) -> Result<ServiceGroupRegistry, VaggaError> {
        ServiceGroupRegistry::open_with_wait_callback(storage, &|path| {
            common::report!(
                "vagga: waiting for another vagga process to start or stop a service group ({path:?})"
            );
        })
    }

    /// Opens and locks the project's registry of running service groups. Calls `on_wait` if another process
    /// holds the lock.
    pub fn open_with_wait_callback(
        storage: &ProjectStorage,
        on_wait: &dyn Fn(&Path),
    ) -> Result<ServiceGroupRegistry, VaggaError> {
        let dir = storage.base.join(".running");
        for dir in [&dir, &storage.base.join(".volumes")] {
            storage.create_dir(dir)?;
        }
        let path = dir.join("lock");
        let lock = lock_waiting(&path, || on_wait(&path)).map_err(|e| {
            VaggaError::new(format!("cannot lock the list of running commands {path:?}: {e}"))
        })?;
        Ok(ServiceGroupRegistry { dir, lock })
    }

    /// Returns all running service groups and commands. Fails if one belongs to an unsupported version of vagga,
    /// because its volumes are unknown.
    pub fn list(&self) -> Result<Vec<RegisteredServiceGroup>, VaggaError> {
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.dir).with_path("list", &self.dir)? {
            let path = entry.with_path("list", &self.dir)?.path();
            if path.extension().is_some_and(|e| e == "json") {
                match read_or_remove_stale(&path) {
                    Ok(found) => all.extend(found),
                    Err(e) if e.kind() == io::ErrorKind::Unsupported => {
                        return Err(VaggaError::new(e.to_string()));
                    }
                    Err(e) => log::warn!(
                        "cannot read the record of a running command from {path:?}: {e}; that \
                         command is not affected, but `vagga ps` and `vagga stop` will not find \
                         it"
                    ),
                }
            }
        }
        Ok(all)
    }

    /// Registers a service group or command that this process runs. On failure, logs the error and returns
    /// `None`. Other vagga commands then cannot find the group.
    pub fn register(self, record: &ServiceGroupRecord) -> Option<ServiceGroupRegistration> {
        let entry = self.write(record);
        let name = &record.command;
        entry
            .inspect_err(|e| {
                let text = format!(
                    "cannot register {name:?} as running, so other vagga commands will not find it: \
                     {:?}: {e}",
                    self.dir
                );
                log::log!(failure_log_level(record), "{text}")
            })
            .ok()
    }

    fn write(&self, record: &ServiceGroupRecord) -> io::Result<ServiceGroupRegistration> {
        let (file, mut handle) = self.create_file(record.process)?;
        let socket = socket_path(&handle)?;
        serde_json::to_writer(&mut handle, record)?;
        handle.write_all(b"\n")?;
        let lock = try_lock_file(handle, true)?.ok_or(io::ErrorKind::WouldBlock)?;
        let listener = listen(&socket)
            .inspect_err(|e| {
                let handle = format!(
                    "other vagga commands will not be able to connect to {:?}: cannot listen on \
                     {socket:?}: {e}",
                    record.command
                );
                log::log!(failure_log_level(record), "{handle}")
            })
            .ok();
        Ok(ServiceGroupRegistration {
            file,
            socket,
            listener,
            record: record.clone(),
            lock,
            volume_locks: lock_volumes(
                &self.dir.with_file_name(".volumes"),
                record.children.values().flat_map(|child| &child.volumes),
            ),
        })
    }

    /// Creates the registry file `PID.json` for a service group. Adds a counter to the name if a process in
    /// another PID namespace has the same PID.
    fn create_file(&self, pid: u32) -> io::Result<(PathBuf, File)> {
        let mut n = 0;
        loop {
            let path = self.dir.join(match n {
                0 => format!("{pid}.json"),
                n => format!("{pid}.{n}.json"),
            });
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .mode(0o644)
                .open(&path);
            match file {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => n += 1,
                result => return result.map(|file| (path, file)),
            }
        }
    }
}

/// Locks volumes in the directory `volumes`, so that `vagga clean` treats them as in use.
pub fn lock_volumes<'a>(volumes: &Path, names: impl Iterator<Item = &'a String>) -> Vec<FileLock> {
    let names: BTreeSet<&String> = names.filter(|name| !name.contains('/')).collect();
    let locks = names.into_iter().map(|name| {
        let path = volumes.join(format!("{name}.lock"));
        lock(&path, false, false).ok().flatten()
    });
    locks.flatten().collect()
}

/// Exposes the file descriptor of the registry's lock. A forked process must keep it open until that process
/// has registered its service group.
impl AsFd for ServiceGroupRegistry {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.lock.as_fd()
    }
}

/// Returns the log level for a failure to register `record` as running. The failure matters more for a
/// service group than for a single command.
fn failure_log_level(record: &ServiceGroupRecord) -> log::Level {
    if record.single {
        log::Level::Info
    } else {
        log::Level::Warn
    }
}

/// Opens a service group's file in the registry of running groups. Returns `None` if the file has been
/// removed.
fn open_entry(path: &Path) -> io::Result<Option<File>> {
    let options = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    match OpenOptions::new().read(true).custom_flags(options).open(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads a service group's file in the registry of running groups. An unlocked file is stale, because its
/// process has exited. Such a file is removed, and `None` is returned.
fn read_or_remove_stale(path: &Path) -> io::Result<Option<RegisteredServiceGroup>> {
    let Some(file) = open_entry(path)? else {
        return Ok(None);
    };
    let socket = socket_path(&file)?;
    if try_lock_file(file.try_clone()?, false)?.is_some() {
        remove(path, &socket);
        return Ok(None);
    }
    let mut text = Vec::new();
    (&file).take(MAX_RECORD_BYTES).read_to_end(&mut text)?;
    let record =
        serde_json::from_slice(&text).map_err(|e| migrate::unsupported_group(&text).unwrap_or(e.into()))?;
    Ok(Some(RegisteredServiceGroup {
        record,
        file: path.into(),
        socket,
    }))
}

impl RegisteredServiceGroup {
    /// Reads `descriptor`, a link in `/proc/PID/fd`, if it is the registry file that belongs to `socket`.
    pub(crate) fn read_if_owner(descriptor: &Path, socket: &Path) -> Option<RegisteredServiceGroup> {
        descriptor
            .metadata()
            .ok()
            .filter(|file| file.is_file() && socket_of(file) == socket)?;
        let text = io::read_to_string(File::open(descriptor).ok()?.take(MAX_RECORD_BYTES)).ok()?;
        Some(RegisteredServiceGroup {
            record: serde_json::from_str(&text).ok()?,
            file: fs::read_link(descriptor).ok()?,
            socket: socket.into(),
        })
    }

    /// Returns whether the service group's process is still running, as shown by the lock that it holds on
    /// its registry file.
    pub fn is_running(&self) -> io::Result<bool> {
        match open_entry(&self.file)? {
            Some(file) if socket_path(&file)? == self.socket => Ok(try_lock_file(file, false)?.is_none()),
            _ => Ok(false),
        }
    }

    pub fn has_socket(&self) -> bool {
        self.socket.exists()
    }

    /// Connects to the group's control socket.
    pub fn connect(&self) -> io::Result<UnixStream> {
        check_owner(self.socket.parent().unwrap_or(Path::new("/")))?;
        UnixStream::connect(&self.socket)
    }
}

impl ServiceGroupRegistration {
    pub fn path(&self) -> &Path {
        &self.file
    }

    /// Changes the record in place, because the inode of its file identifies the control socket.
    pub fn update(&mut self, change: impl FnOnce(&mut ServiceGroupRecord)) -> io::Result<()> {
        let _registry = lock(&self.file.with_file_name("lock"), true, true)?;
        change(&mut self.record);
        let volumes = self
            .file
            .parent()
            .unwrap_or(&self.file)
            .with_file_name(".volumes");
        self.volume_locks = lock_volumes(
            &volumes,
            self.record.children.values().flat_map(|child| &child.volumes),
        );
        let text = serde_json::to_vec(&self.record)?;
        self.lock.file().write_all_at(&text, 0)?;
        self.lock.file().set_len(text.len() as u64)
    }
}

impl Drop for ServiceGroupRegistration {
    fn drop(&mut self) {
        remove(&self.file, &self.socket);
    }
}

/// Removes a service group's registry file and control socket. The file is removed first, so that no process
/// finds the group and then looks for the missing socket.
fn remove(file: &Path, socket: &Path) {
    let _ = fs::remove_file(file);
    let _ = fs::remove_file(socket);
    // Removing the socket directory fails, as intended, while it contains the sockets of other service
    // groups.
    let _ = socket.parent().map(fs::remove_dir);
}

/// Returns the path of the control socket for the service group whose registry file is `file`. The path does
/// not depend on environment variables, so it is the same in all terminals of a user.
fn socket_path(file: &File) -> io::Result<PathBuf> {
    Ok(socket_of(&file.metadata()?))
}

fn socket_of(file: &fs::Metadata) -> PathBuf {
    socket_dir().join(format!("run.{:x}.{:x}", file.dev(), file.ino()))
}

pub(crate) fn socket_dir() -> PathBuf {
    format!("/tmp/vagga-{}", nix::unistd::geteuid()).into()
}

/// Listens on `socket`, replacing any stale socket left by a killed process.
fn listen(socket: &Path) -> io::Result<UnixListener> {
    let dir = socket.parent().unwrap_or(Path::new("/"));
    let mut tries = 0;
    loop {
        match DirBuilder::new().mode(0o700).create(dir) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            result => result?,
        }
        let _ = fs::remove_file(socket);
        let listener = check_owner(dir).and_then(|()| UnixListener::bind(socket));
        tries += 1;
        match listener {
            // Another service group has just exited and removed the empty socket directory, so retry.
            Err(e) if e.kind() == io::ErrorKind::NotFound && tries < 10 => {}
            Err(e) => return Err(e),
            Ok(listener) => {
                listener.set_nonblocking(true)?;
                return Ok(listener);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;
    use vagga_project::config::VaggaSettings;
    use vagga_project::testing::project;

    use super::*;

    fn group(process: u32) -> ServiceGroupRecord {
        ServiceGroupRecord {
            command: "run".into(),
            process,
            ..ServiceGroupRecord::default()
        }
    }

    #[test]
    fn lists_running_groups_and_removes_stale_files() {
        let t = TestTempDir::new();
        let storage = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
        let open = || ServiceGroupRegistry::open(&storage).unwrap();
        let first = open().register(&group(1)).unwrap();
        let second = open().register(&group(1)).unwrap();
        let found = open().list().unwrap();
        assert_eq!(found.len(), 2);
        assert!(found.iter().all(|f| f.record.command == "run"));
        found[0].connect().unwrap();
        drop(first);
        assert_eq!(open().list().unwrap().len(), 1);
        // Simulate `kill -9`, which releases the lock but leaves the file.
        let path = second.file.clone();
        let text = fs::read(&path).unwrap();
        drop(second);
        fs::write(&path, text).unwrap();
        assert!(open().list().unwrap().is_empty() && !path.exists());
    }

    #[test]
    fn skips_invalid_file_and_refuses_unsupported_group() {
        let t = TestTempDir::new();
        let storage = ProjectStorage::open(&project(&t, VaggaSettings::default())).unwrap();
        let registry = ServiceGroupRegistry::open(&storage).unwrap();
        let path = registry.dir.join("5.json");
        fs::write(&path, "[").unwrap();
        let _held = try_lock_file(File::open(&path).unwrap(), true).unwrap().unwrap();
        std::os::unix::fs::symlink("/etc/passwd", registry.dir.join("6.json")).unwrap();
        assert!(registry.list().unwrap().is_empty() && path.exists());
        fs::write(&path, r#"{"command":"up","process":5,"children":{}}"#).unwrap();
        assert!(registry.list().unwrap_err().message.contains("`kill 5`"));
    }
}
