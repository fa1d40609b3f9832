//! Keeps the `resolv.conf` of running containers current, and the names of an application in their hosts files. Name
//! servers and services can arrive or change after a container's start.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use common::dns::server::MAX_ZONE_FILE_BYTES;
use nix::fcntl::OFlag;
use sys::path::ConfinedRootDir;

use crate::config::container::ResolvConfOptions;
use crate::config::{ConfiguredProcess, LithosContainerConfig, SandboxConfig};
use crate::instance::{ContainerInstanceConfig, ContainerInstanceName};
use crate::knot::planning::hosts::{self, HOSTS_FILE, HostsView, RESOLV_CONF_FILE, UPSTREAM_FILE};
use crate::knot::planning::load::read_resolv_conf;

/// The containers that have copies of the host's files, by the name of their sandbox.
#[derive(Debug, Default)]
pub struct ResolverUpdates(BTreeMap<String, SandboxFiles>);

/// A file is `None` if it is unreadable, which the start of a container reports.
#[derive(Debug)]
struct SandboxFiles {
    resolv_conf: Option<Vec<u8>>,
    /// Only an application has this file.
    hosts: Option<Vec<u8>>,
    containers: Vec<ContainerFiles>,
}

#[derive(Debug)]
struct ContainerFiles {
    name: ContainerInstanceName,
    hosts_view: HostsView,
    resolv_conf: ResolvConfOptions,
    copies_hosts: bool,
}

impl ResolverUpdates {
    /// Adds the first `count` instances of the entry `process`.
    pub fn add(
        &mut self,
        (name, sandbox): (&str, &SandboxConfig),
        (process, entry): (&str, &ConfiguredProcess),
        container: &LithosContainerConfig,
        count: u32,
    ) {
        let files = self.0.entry(name.into()).or_insert_with(|| SandboxFiles {
            resolv_conf: read_resolv_conf(sandbox).ok().map(|(text, _)| text),
            hosts: sandbox
                .application
                .as_ref()
                .and_then(|_| fs::read(&sandbox.hosts_file).ok()),
            containers: Vec::new(),
        });
        files.containers.extend((0..count).map(|index| ContainerFiles {
            name: ContainerInstanceName::daemon(name, process, index),
            hosts_view: HostsView::new(&ContainerInstanceConfig::from_entry(entry, index)),
            resolv_conf: container.resolv_conf.clone(),
            copies_hosts: container.hosts_file.copy_from_host,
        }));
    }

    /// Returns a warning for each container whose files cannot be updated.
    pub fn apply(&self, state_dir: &Path) -> Vec<String> {
        let mut warnings = Vec::new();
        let running = self.0.iter().filter(|(name, _)| state_dir.join(name).exists());
        for (_, files) in running {
            for container in &files.containers {
                let name = container.name.to_string();
                match ConfinedRootDir::open(state_dir.join(&name)).and_then(|dir| container.update(&dir, files)) {
                    Err(e) if e.kind() != io::ErrorKind::NotFound => warnings.push(format!(
                        "{name}: cannot update resolv.conf or hosts: {e}; restart the container if a name does not resolve"
                    )),
                    _ => {}
                }
            }
        }
        warnings
    }
}

impl ContainerFiles {
    fn update(&self, dir: &ConfinedRootDir, files: &SandboxFiles) -> io::Result<()> {
        if let (Some(text), true) = (&files.hosts, self.copies_hosts) {
            let names = self.hosts_view.apply(text, &self.name.process);
            update(dir, HOSTS_FILE, |current| {
                hosts::replace_application_names(&String::from_utf8_lossy(current), &names)
                    .map(String::into_bytes)
            })?;
        }
        let (Some(text), true) = (&files.resolv_conf, self.resolv_conf.copy_from_host) else {
            return Ok(());
        };
        let has_dns_server = dir.exists(UPSTREAM_FILE);
        if has_dns_server {
            update(dir, UPSTREAM_FILE, |_| Some(text.clone()))?;
        }
        update(dir, RESOLV_CONF_FILE, |_| {
            Some(hosts::container_resolv_conf(
                text,
                &self.resolv_conf,
                has_dns_server,
            ))
        })
    }
}

/// The file is mounted in the container, so it must be overwritten in place.
fn update(dir: &ConfinedRootDir, name: &str, edit: impl FnOnce(&[u8]) -> Option<Vec<u8>>) -> io::Result<()> {
    // A container that mounts its state directory can put anything under this name.
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = File::from(dir.open_with(name, flags, 0)?);
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.nlink() != 1 || metadata.uid() != nix::unistd::geteuid().as_raw() {
        return Ok(());
    }
    let mut current = Vec::with_capacity(metadata.len().min(MAX_ZONE_FILE_BYTES) as usize + 1);
    (&file).take(MAX_ZONE_FILE_BYTES).read_to_end(&mut current)?;
    let Some(mut text) = edit(&current).filter(|text| *text != current) else {
        return Ok(());
    };
    // Until the file is truncated, a reader must not find the rest of an old line.
    let length = text.len();
    text.resize(length.max(current.len()), b'#');
    file.write_all_at(&text, 0)?;
    file.set_len(length as u64)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn the_mounted_file_changes_and_links_are_left_alone() {
        let dir = TestTempDir::new();
        let root = ConfinedRootDir::open(&dir.0).unwrap();
        let write = |text: &[u8]| update(&root, RESOLV_CONF_FILE, |_| Some(text.into()));
        let (path, other) = (dir.0.join(RESOLV_CONF_FILE), dir.0.join("other"));
        fs::write(&path, "# No DNS servers are known.\n").unwrap();
        let mounted = File::open(&path).unwrap();
        write(b"nameserver ::1\n").unwrap();
        assert_eq!(io::read_to_string(mounted).unwrap(), "nameserver ::1\n");

        fs::rename(&path, &other).unwrap();
        symlink("other", &path).unwrap();
        assert!(write(b"changed").is_err());
        fs::remove_file(&path).unwrap();
        fs::hard_link(&other, &path).unwrap();
        write(b"changed").unwrap();
        assert_eq!(fs::read_to_string(other).unwrap(), "nameserver ::1\n");
    }
}
