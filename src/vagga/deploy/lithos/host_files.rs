//! Generates all lithos files of `vagga to_lithos`. This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::lithos_config::container::container_file_path;
use common::lithos_config::{
    AllowedIdRange, ConfiguredProcess, ConfiguredProcessKind, IdMappingConfig, LithosContainerConfig,
    LithosVolumeConfig, ProcessesFileConfig, SandboxConfig,
};
use sys::namespace::{UidGidMapRange, UserNamespaceIdMap};
use vagga_base::ids::ContainerIdMaps;

use super::translate::{LithosExportContainer, ResolvedProcess, container_file};
use super::warnings;

#[derive(Debug, Default, PartialEq)]
pub struct LithosHostFiles {
    /// The container files, by process name.
    pub containers: BTreeMap<String, LithosContainerConfig>,
    /// The entries have no `image`, because its name includes a hash of the container files.
    pub processes: ProcessesFileConfig,
}

impl LithosHostFiles {
    /// Translates `input`, and adds warnings about behavior that differs in production to `notes`.
    pub fn new(input: &LithosExportContainer, notes: &mut Vec<String>) -> LithosHostFiles {
        let mut files = LithosHostFiles::default();
        for process in &input.processes {
            let name = &process.command.name;
            let ignored = warnings::ignored_settings(process, input.container);
            notes.extend(ignored.iter().map(|message| format!("{name}: {message}")));
            files
                .containers
                .insert(name.clone(), container_file(input, process, notes));
            let entry = ConfiguredProcess {
                kind: process.command.kind,
                config: container_file_path(name, false),
                after: dependencies(input, process, notes),
                ..ConfiguredProcess::default()
            };
            files.processes.insert(name.clone(), entry);
        }
        files
    }

    /// Returns a sandbox for the container `name` that allows the IDs, ports and paths of its container files.
    pub fn sandbox(&self, name: &str, ids: &ContainerIdMaps) -> SandboxConfig {
        let files = || self.containers.values();
        let ports = files().flat_map(|file| file.tcp_ports.keys());
        let mut sandbox = SandboxConfig {
            image_dir: format!("/var/lib/lithos/images/{name}").into(),
            allow_users: single_ids(files().filter_map(|file| file.user_id)),
            allow_groups: single_ids(files().filter_map(|file| file.group_id)),
            allow_tcp_ports: single_ids(ports.filter_map(|port| port.parse().ok())),
            ..SandboxConfig::default()
        };
        for volume in files().flat_map(|file| file.volumes.values()) {
            match volume {
                // These volumes share one host directory, in which lithos creates missing subdirectories.
                LithosVolumeConfig::Persistent(volume) if volume.mkdir => {
                    let data_dir = format!("/var/lib/lithos-data/{name}");
                    sandbox.writable_paths.insert("/".into(), data_dir.into());
                }
                LithosVolumeConfig::Persistent(volume) => {
                    sandbox.writable_paths.extend(host_path(&volume.path))
                }
                LithosVolumeConfig::Readonly(path) => sandbox.readonly_paths.extend(host_path(path)),
                _ => {}
            }
        }
        if ids.uid.0.iter().all(|range| range.inside == range.outside) {
            // Without a UID map, UID 0 is the host's root user.
            sandbox.allow_root = files().any(|file| file.user_id == Some(0));
        } else {
            sandbox.uid_map = id_map(&ids.uid);
            sandbox.gid_map = id_map(&ids.gid);
        }
        sandbox
    }
}

/// Translates `after` and `after-start`. lithos orders only daemons that share a processes file.
fn dependencies(
    input: &LithosExportContainer,
    process: &ResolvedProcess,
    notes: &mut Vec<String>,
) -> Vec<String> {
    let own = process.command;
    let mut after = Vec::new();
    for service in process.info.dependencies.all() {
        let mut commands = input.processes.iter().map(|other| other.command);
        let dependency =
            commands.find(|other| other.command == own.command && other.service == Some(service.as_str()));
        match dependency {
            Some(other) if [own.kind, other.kind] == [ConfiguredProcessKind::Daemon; 2] => {
                after.push(other.name.clone())
            }
            _ => notes.push(format!(
                "{}: after is ignored for {service:?}: lithos orders only the daemons of one export, so the \
                 process must retry until that dependency is up",
                own.name
            )),
        }
    }
    after
}

fn single_ids(ids: impl Iterator<Item = u32>) -> Vec<AllowedIdRange> {
    let range = |start: u32| AllowedIdRange {
        start,
        end: start.saturating_add(1),
    };
    BTreeSet::from_iter(ids).into_iter().map(range).collect()
}

/// Suggests a host directory for the source `/NAME/…` of a bind mount.
fn host_path(source: &Path) -> Option<(PathBuf, PathBuf)> {
    let name = source.iter().nth(1)?;
    Some((Path::new("/").join(name), Path::new("/srv").join(name)))
}

fn id_map(map: &UserNamespaceIdMap) -> Vec<IdMappingConfig> {
    let mapping = |&UidGidMapRange {
                       inside,
                       outside,
                       count,
                   }| IdMappingConfig {
        inside,
        outside,
        count,
    };
    map.0.iter().map(mapping).collect()
}
