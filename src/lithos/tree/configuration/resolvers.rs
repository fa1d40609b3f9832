//! Gives running containers the host's current `resolv.conf`, whose name servers can arrive or change after their start.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use nix::fcntl::OFlag;
use sys::path::ConfinedRootDir;

use crate::config::SandboxConfig;
use crate::knot::planning::load::read_resolv_conf;

const FILE_NAME: &str = "resolv.conf";

/// The containers that have a copy of a host file, as `SANDBOX/PROCESS.N`.
#[derive(Debug, Default)]
pub struct ResolverUpdates {
    /// The wanted file and the containers, by the name of their sandbox.
    sandboxes: BTreeMap<String, (Option<Vec<u8>>, Vec<String>)>,
}

impl ResolverUpdates {
    pub fn add<'a>(
        &mut self,
        name: &str,
        sandbox: &SandboxConfig,
        containers: impl Iterator<Item = &'a String>,
    ) {
        // The start of a container reports an unreadable file.
        let read = || (read_resolv_conf(sandbox).ok().map(|(text, _)| text), Vec::new());
        let (_, known) = self.sandboxes.entry(name.into()).or_insert_with(read);
        known.extend(containers.cloned());
    }

    /// Returns a warning for each file that cannot be updated.
    pub fn apply(&self, state_dir: &Path) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, (text, containers)) in &self.sandboxes {
            let (Some(text), true) = (text, fs::exists(state_dir.join(name)).unwrap_or(false)) else {
                continue;
            };
            for container in containers {
                match update(&state_dir.join(container), text) {
                    Err(e) if e.kind() != io::ErrorKind::NotFound => warnings.push(format!(
                        "{container}: cannot update {FILE_NAME}: {e}; restart the container if its name servers are outdated"
                    )),
                    _ => {}
                }
            }
        }
        warnings
    }
}

/// The file is mounted in the container, so it must be overwritten in place.
fn update(state_dir: &Path, text: &[u8]) -> io::Result<()> {
    // A container that mounts its state directory can put anything under this name.
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = File::from(ConfinedRootDir::open(state_dir)?.open_with(FILE_NAME, flags, 0)?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() != 1 || metadata.uid() != nix::unistd::geteuid().as_raw() {
        return Ok(());
    }
    let mut current = Vec::with_capacity(text.len() + 1);
    (&file).take(text.len() as u64 + 1).read_to_end(&mut current)?;
    if current == text {
        return Ok(());
    }
    file.write_all_at(text, 0)?;
    file.set_len(text.len() as u64)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn the_mounted_file_changes_and_links_are_left_alone() {
        let dir = TestTempDir::new();
        let (path, other) = (dir.0.join(FILE_NAME), dir.0.join("other"));
        fs::write(&path, "# No DNS servers are known.\n").unwrap();
        let mounted = File::open(&path).unwrap();
        update(&dir.0, b"nameserver ::1\n").unwrap();
        assert_eq!(io::read_to_string(mounted).unwrap(), "nameserver ::1\n");

        fs::rename(&path, &other).unwrap();
        symlink("other", &path).unwrap();
        assert!(update(&dir.0, b"changed").is_err());
        fs::remove_file(&path).unwrap();
        fs::hard_link(&other, &path).unwrap();
        update(&dir.0, b"changed").unwrap();
        assert_eq!(fs::read_to_string(other).unwrap(), "nameserver ::1\n");
    }
}
