//! Resolves the host paths of persistent volumes, following symlinks in the same way as container setup does.
//!
//! An unresponsive disk must not block configuration loading, so a helper process resolves the paths with a
//! timeout. Paths that are not resolved in time are used as configured.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::daemon::isolated::{self, Isolated};
use crate::lithos::config::{Container, Sandbox, Volume};
use crate::lithos::policy;
use crate::lithos::tree::lifecycle::{Place, Reading, Readings};
use crate::lithos::tree::HELPER;
use crate::sys::path::Root;
use crate::sys::poll;

/// The time allowed for resolving each path.
const PATIENCE: Duration = Duration::from_secs(1);

/// An unresolved volume path: a trusted base directory on the host and a path relative to it.
type Written = (PathBuf, PathBuf);

/// Collects the persistent volume paths of each `SANDBOX/PROCESS` entry and resolves them in one batch.
#[derive(Debug, Default)]
pub struct Places(BTreeMap<String, BTreeSet<Written>>);

impl Places {
    /// Records the persistent volumes of the entry `key`.
    pub fn note(&mut self, key: &str, sandbox: &Sandbox, container: &Container) {
        let volumes = container.volumes.values().filter_map(|volume| match volume {
            Volume::Persistent(volume) => policy::host_path(&volume.path, &[&sandbox.writable_paths]).ok(),
            _ => None,
        });
        let written = volumes.map(|place| (place.base, place.rest)).collect();
        self.0.insert(key.to_string(), written);
    }

    /// Resolves all recorded paths and stores the results in the instances of `readings`.
    pub fn tell(self, readings: &mut Readings) {
        let all: BTreeSet<Written> = self.0.values().flatten().cloned().collect();
        let found = look(&all);
        let Reading::Good(sandboxes) = readings else {
            return;
        };
        for (name, sandbox) in sandboxes {
            let Reading::Good(entries) = sandbox else { continue };
            for (process, entry) in entries {
                let (Reading::Good(entry), Some(written)) = (entry, self.0.get(&format!("{name}/{process}")))
                else {
                    continue;
                };
                let places: Vec<Place> = written.iter().map(|one| place(one, &found)).collect();
                for instance in entry.instances.iter_mut().chain(&mut entry.spares) {
                    instance.places = Some(places.clone());
                }
            }
        }
    }
}

fn place(written: &Written, found: &BTreeMap<Written, Place>) -> Place {
    found.get(written).cloned().unwrap_or_else(|| Place {
        path: written.0.join(&written.1),
        id: None,
    })
}

/// Resolves the paths in a helper process. Paths that fail or time out are missing from the result.
fn look(all: &BTreeSet<Written>) -> BTreeMap<Written, Place> {
    let mut found = BTreeMap::new();
    if all.is_empty() {
        return found;
    }
    let work = Isolated::start(HELPER, |output| {
        all.iter()
            .try_for_each(|one| isolated::say(output, &(one, resolve(&one.0, &one.1).ok())))
    });
    let Ok(mut work) = work else { return found };
    while !work.take() {
        let answers = poll::wait(&[work.fd()], Some(Instant::now() + PATIENCE));
        if !answers.is_ok_and(|ready| ready.contains(&true)) {
            break;
        }
    }
    let lines = work.text.split(|b| *b == b'\n');
    let read = lines.filter_map(|line| serde_json::from_slice::<(Written, Option<Place>)>(line).ok());
    found.extend(read.filter_map(|(one, place)| Some((one, place?))));
    work.end();
    found
}

/// Resolves `path` beneath `base`. The trailing components of `path` need not exist yet.
fn resolve(base: &Path, path: &Path) -> io::Result<Place> {
    let root = Root::open(base)?;
    let mut exists = path;
    loop {
        match root.open_dir(exists) {
            Ok(dir) => {
                let real = std::fs::read_link(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
                let rest = path.strip_prefix(exists).unwrap_or(Path::new(""));
                let is_whole = rest.as_os_str().is_empty();
                let about = Root::from_fd(dir.as_fd().try_clone_to_owned()?, real.clone()).stat("")?;
                return Ok(Place {
                    path: if is_whole { real } else { real.join(rest) },
                    id: is_whole.then_some((about.dev, about.ino)),
                });
            }
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            Err(e) => exists = exists.parent().ok_or(e)?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn directories_are_what_their_links_lead_to() {
        let t = crate::sys::fs::tests::Temp::new();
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
        let all: Vec<Written> = all.map(|(base, path)| (t.0.join(base), path.into())).into();
        let found = look(&all.iter().cloned().collect());
        let place = |n: usize| place(&all[n], &found);
        assert_eq!(place(0).path, real.join("srv/db"));
        assert!(place(0) == place(1) && place(0).id.is_some());
        assert_eq!((place(2).path, place(2).id), (real.join("srv/db/new/deep"), None));
        assert_eq!(place(3).path, t.0.join("none/x"));
    }
}
