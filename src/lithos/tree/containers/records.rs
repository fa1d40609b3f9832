//! On-disk records of running containers, stored in `RUNTIME/knots/SANDBOX/PROCESS.N.json`.
//!
//! A restarted `lithos_tree` uses the records to find containers that it did not start. A record may be
//! stale, so it is verified against the process that it names before use.
//!
//! | Path in `runtime-dir` | Content |
//! |---|---|
//! | `master.pid` | The supervisor's PID. The file is locked while the supervisor runs. |
//! | `knots/SANDBOX/PROCESS.N.json` | The record of a running container, with the PID of its init process |
//! | `knots/SANDBOX/PROCESS.N.exit` | The container's readiness and, later, its exit status |
//! | `last-good/entries.json` | The last valid configuration |

use std::io;
use std::path::{Path, PathBuf};

use lifecycle::RestartCounts;
use serde_derive::{Deserialize, Serialize};
use sys::cgroup::scope_name;
use sys::fs::replace;
use sys::proc;
use sys::time::MonotonicTime;

use crate::instance::origin::ContainerConfigFingerprints;
use crate::knot::message::RunningContainerStatusRecord;
use crate::tree::lifecycle::{ClaimedDirsAndAddress, RunningContainerRecordFields, split_name};

/// The on-disk record of a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerRecord {
    /// The instance name, `SANDBOX/PROCESS.N`.
    pub name: String,
    /// The instance's JSON configuration, as passed to `lithos_knot`.
    pub instance: String,
    /// The path of the `master.yaml` of the supervisor that owns the container.
    pub master: PathBuf,
    /// The PID of the container's init process.
    pub pid: i32,
    /// The start time of the init process (field 22 of `/proc/PID/stat`).
    pub start_time: u64,
    /// The content of `/proc/sys/kernel/random/boot_id` when the record was written.
    pub boot_id: String,
    /// The name of the container's cgroup, or an empty string if it has none.
    pub cgroup: String,
    /// The container's start time.
    pub started_at: MonotonicTime,
    #[serde(rename = "throttle")]
    pub counts: RestartCounts,
    /// Hashes of the configuration files from which the container was started, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<ContainerConfigFingerprints>,
    /// The persistent volume directories and the IP address that the container uses. `None` if they are unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<ClaimedDirsAndAddress>,
}

/// The directory that stores the records of running containers.
#[derive(Debug, Clone)]
pub struct ContainerRecordStore(PathBuf);

impl ContainerRecordStore {
    /// Creates a store for the `knots` subdirectory of the runtime directory.
    pub fn new(runtime: &Path) -> ContainerRecordStore {
        ContainerRecordStore(runtime.join("knots"))
    }

    fn path(&self, name: &str, extension: &str) -> io::Result<PathBuf> {
        let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains(['/', '\0']);
        match name.split_once('/') {
            Some((sandbox, rest)) if plain(sandbox) && plain(rest) => {
                Ok(self.0.join(sandbox).join(format!("{rest}.{extension}")))
            }
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Creates the parent directory of a container's record. `lithos_knot` also writes its status file there.
    pub fn prepare(&self, name: &str) -> io::Result<()> {
        match self.path(name, "json")?.parent() {
            Some(dir) => std::fs::create_dir_all(dir),
            None => Ok(()),
        }
    }

    /// Returns whether a record file exists for `name`, without validating it.
    pub fn has(&self, name: &str) -> bool {
        self.path(name, "json").is_ok_and(|path| path.exists())
    }

    /// Writes a record atomically.
    pub fn write(&self, record: &ContainerRecord) -> io::Result<()> {
        let text = serde_json::to_string(record)? + "\n";
        replace(&self.path(&record.name, "json")?, text.as_bytes(), 0o600)
    }

    /// Removes a container's record and the status file that its `lithos_knot` wrote.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        for extension in ["json", "exit"] {
            match std::fs::remove_file(self.path(name, extension)?) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads the state that a running container's `lithos_knot` process has written to disk. Returns `None`
    /// if there is none, for example on a full disk.
    pub fn knot_status(&self, name: &str) -> Option<RunningContainerStatusRecord> {
        RunningContainerStatusRecord::parse(&self.exit_text(name)?)
    }

    /// Reads the container's `.exit` file. `lithos_knot` stores two things there: the state of the container
    /// while it runs, and the exit status of the container's main process.
    pub fn exit_text(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.path(name, "exit").ok()?).ok()
    }

    /// Reads all records and collects an error message for each unreadable one.
    pub fn read_all(&self) -> LoadedContainerRecords {
        let mut found = LoadedContainerRecords::default();
        for dir in found.entries(&self.0) {
            for path in found.entries(&dir) {
                if path.extension().is_none_or(|extension| extension != "json") {
                    continue;
                }
                match read(&path) {
                    Ok(record) => found.records.push(record),
                    Err(e) => found.add_error("record", &path, &e),
                }
            }
        }
        found
    }
}

/// The result of reading all container records.
#[derive(Debug, Default)]
pub struct LoadedContainerRecords {
    /// The records that could be read.
    pub records: Vec<ContainerRecord>,
    /// One error message for each unreadable record or directory.
    pub errors: Vec<String>,
    /// The first permission error while reading the container records. If set, the list of records may be
    /// incomplete. Only root can read the records.
    pub permission_error: Option<String>,
}

impl LoadedContainerRecords {
    fn add_error(&mut self, kind: &str, path: &Path, error: &io::Error) {
        let message = format!("cannot read the container {kind} {}: {error}", path.display());
        if error.kind() == io::ErrorKind::PermissionDenied {
            self.permission_error.get_or_insert(message.clone());
        }
        self.errors.push(message);
    }

    fn entries(&mut self, dir: &Path) -> Vec<PathBuf> {
        let listed: io::Result<Vec<PathBuf>> =
            std::fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
        let mut paths = listed.unwrap_or_else(|e| {
            if !matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
                self.add_error("records", dir, &e);
            }
            Vec::new()
        });
        paths.sort();
        paths
    }
}

fn read(path: &Path) -> io::Result<ContainerRecord> {
    let record: ContainerRecord = serde_json::from_str(&std::fs::read_to_string(path)?)?;
    match split_name(&record.name) {
        Some(_) if record.pid > 1 => Ok(record),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the container record has no valid name and PID, so the file is damaged; delete it",
        )),
    }
}

impl ContainerRecord {
    /// Builds the record of a container that has just started.
    pub fn new(
        name: &str,
        pid: i32,
        alive: RunningContainerRecordFields<'_>,
        master: &Path,
        uses_cgroup: bool,
    ) -> ContainerRecord {
        let group = uses_cgroup.then(|| scope_name(name).unwrap_or_default());
        ContainerRecord {
            name: name.to_string(),
            instance: alive.json.to_string(),
            master: master.to_path_buf(),
            pid,
            start_time: proc::start_time(pid).unwrap_or_default(),
            boot_id: proc::boot_id(),
            cgroup: group.unwrap_or_default(),
            started_at: alive.started.unwrap_or_default(),
            counts: alive.counts,
            origin: None,
            claims: alive.claims.cloned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_written_read_and_removed() {
        let t = sys::testing::TestTempDir::new();
        let records = ContainerRecordStore::new(&t.0);
        let record = ContainerRecord {
            name: "app/web.0".into(),
            instance: "{}".into(),
            master: "/m".into(),
            pid: 77,
            start_time: 5,
            boot_id: "b".into(),
            cgroup: String::new(),
            started_at: MonotonicTime::from_millis(9),
            counts: RestartCounts {
                rapid_exits: 2,
                limited: 1,
                unhealthy: 0,
            },
            origin: None,
            claims: None,
        };
        records.prepare("app/web.0").unwrap();
        records.write(&record).unwrap();
        std::fs::write(t.0.join("knots/app/x.1.json"), "{").unwrap();
        let found = records.read_all();
        assert_eq!(
            (found.records, found.errors.len(), found.permission_error),
            (vec![record], 1, None)
        );
        assert!(records.has("app/web.0") && !records.has("app/web.1"));
        records.remove("app/web.0").unwrap();
        records.remove("app/web.0").unwrap();
        assert!(records.read_all().records.is_empty());
        for bad in ["../x.0", "app/..", "app", "/x.0"] {
            assert!(records.prepare(bad).is_err(), "{bad}");
        }
    }
}
