//! Resolves the host paths of persistent volumes, following symlinks in the same way as container setup does.
//!
//! An unresponsive disk must not block configuration loading, so a helper process resolves the paths with a
//! timeout. Paths that are not resolved in time are used as configured.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use common::daemon::worker::{self, ForkedWorkerProcess};
use sys::path::ConfinedRootDir;
use sys::poll;

use crate::config::{LithosContainerConfig, LithosVolumeConfig, SandboxConfig};
use crate::policy;
use crate::tree::HELPER_PROCESS_NAME;
use crate::tree::lifecycle::{ConfigReadResult, PersistentDirectory, SandboxConfigReadResults};

/// The time allowed for resolving each path.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// An unresolved volume path: a trusted base directory on the host and a path relative to it.
type ConfiguredVolumePath = (PathBuf, PathBuf);

/// Collects the host paths of the persistent volumes of each processes file entry, keyed by
/// `SANDBOX/PROCESS`. Then resolves the symlinks in all paths in one batch.
#[derive(Debug, Default)]
pub struct VolumePathResolver(BTreeMap<String, BTreeSet<ConfiguredVolumePath>>);

impl VolumePathResolver {
    /// Records the writable persistent volumes of the entry `key`.
    pub fn add_entry(&mut self, key: &str, sandbox: &SandboxConfig, container: &LithosContainerConfig) {
        let volumes = container.volumes.values().filter_map(|volume| match volume {
            LithosVolumeConfig::Persistent(volume) if !volume.read_only => {
                policy::host_path(&volume.path, &[&sandbox.writable_paths]).ok()
            }
            _ => None,
        });
        let configured = volumes
            .map(|host_path| (host_path.base, host_path.relative))
            .collect();
        self.0.insert(key.to_string(), configured);
    }

    /// Resolves the symlinks in all recorded volume paths, and stores the results in the container instances
    /// of the newly read configuration `readings`.
    pub fn resolve_into(self, readings: &mut SandboxConfigReadResults) {
        let all: BTreeSet<ConfiguredVolumePath> = self.0.values().flatten().cloned().collect();
        let resolved = resolve_with_timeout(&all);
        let ConfigReadResult::Good(sandboxes) = readings else {
            return;
        };
        for (name, sandbox) in sandboxes {
            let ConfigReadResult::Good(entries) = sandbox else {
                continue;
            };
            for (process, entry) in entries {
                let (ConfigReadResult::Good(entry), Some(configured)) =
                    (entry, self.0.get(&format!("{name}/{process}")))
                else {
                    continue;
                };
                let directories: Vec<PersistentDirectory> = configured
                    .iter()
                    .map(|volume_path| resolved_or_configured(volume_path, &resolved))
                    .collect();
                for instance in entry.instances.iter_mut().chain(&mut entry.surge_instances) {
                    instance.directories = Some(directories.clone());
                }
            }
        }
    }
}

fn resolved_or_configured(
    configured: &ConfiguredVolumePath,
    resolved: &BTreeMap<ConfiguredVolumePath, PersistentDirectory>,
) -> PersistentDirectory {
    resolved
        .get(configured)
        .cloned()
        .unwrap_or_else(|| PersistentDirectory {
            path: configured.0.join(&configured.1),
            id: None,
        })
}

/// Resolves the paths in a helper process. Paths that fail or time out are missing from the result.
fn resolve_with_timeout(
    all: &BTreeSet<ConfiguredVolumePath>,
) -> BTreeMap<ConfiguredVolumePath, PersistentDirectory> {
    let mut resolved = BTreeMap::new();
    if all.is_empty() {
        return resolved;
    }
    let helper = ForkedWorkerProcess::start(HELPER_PROCESS_NAME, |output| {
        all.iter().try_for_each(|volume_path| {
            worker::write_json_line(
                output,
                &(volume_path, resolve(&volume_path.0, &volume_path.1).ok()),
            )
        })
    });
    let Ok(mut helper) = helper else { return resolved };
    while !helper.read_output() {
        let poll_result = poll::wait(&[helper.fd()], Some(Instant::now() + RESOLVE_TIMEOUT));
        if !poll_result.is_ok_and(|ready| ready.contains(&true)) {
            break;
        }
    }
    let lines = helper.received.split(|b| *b == b'\n');
    let read = lines.filter_map(|line| {
        serde_json::from_slice::<(ConfiguredVolumePath, Option<PersistentDirectory>)>(line).ok()
    });
    resolved.extend(read.filter_map(|(volume_path, directory)| Some((volume_path, directory?))));
    helper.kill();
    resolved
}

/// Resolves `path` beneath `base`. The trailing components of `path` need not exist yet.
fn resolve(base: &Path, path: &Path) -> io::Result<PersistentDirectory> {
    let root = ConfinedRootDir::open(base)?;
    let mut existing_prefix = path;
    loop {
        match root.open_dir(existing_prefix) {
            Ok(dir) => {
                let real = std::fs::read_link(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
                let rest = path.strip_prefix(existing_prefix).unwrap_or(Path::new(""));
                let fully_exists = rest.as_os_str().is_empty();
                let stat =
                    ConfinedRootDir::from_fd(dir.as_fd().try_clone_to_owned()?, real.clone()).stat("")?;
                return Ok(PersistentDirectory {
                    path: if fully_exists { real } else { real.join(rest) },
                    id: fully_exists.then_some((stat.dev, stat.ino)),
                });
            }
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            Err(e) => existing_prefix = existing_prefix.parent().ok_or(e)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn resolves_symlinks_and_missing_directories() {
        let t = sys::testing::TestTempDir::new();
        let real = t.0.canonicalize().unwrap();
        std::fs::create_dir_all(t.0.join("srv/db")).unwrap();
        symlink("/db", t.0.join("srv/link")).unwrap();
        symlink("srv", t.0.join("data")).unwrap();
        let all = [
            ("srv", "db"),
            ("data", "link"),
            ("srv", "db/new/deep"),
            ("none", "x"),
        ];
        let all: Vec<ConfiguredVolumePath> = all.map(|(base, path)| (t.0.join(base), path.into())).into();
        let resolved = resolve_with_timeout(&all.iter().cloned().collect());
        let directory = |n: usize| resolved_or_configured(&all[n], &resolved);
        assert_eq!(directory(0).path, real.join("srv/db"));
        assert!(directory(0) == directory(1) && directory(0).id.is_some());
        assert_eq!(
            (directory(2).path, directory(2).id),
            (real.join("srv/db/new/deep"), None)
        );
        assert_eq!(directory(3).path, t.0.join("none/x"));
    }
}
