//! Determines which images and volumes are in use, based on symlinks, current versions, running processes,
//! configuration references and last-use times.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::select::Wanted;
use crate::sys::process;
use crate::vagga::config::{CommandInfo, Config, Container, MainCommand, Project, Run, Volume};
use crate::vagga::ids;
use crate::vagga::storage::{Storage, VolumeOwner};
use crate::vagga::version::{Memory, VersionError};

/// Returns the directory names of the images that symlinks in `.vagga` point to.
pub fn linked(storage: &Storage) -> io::Result<BTreeSet<OsString>> {
    let mut out = BTreeSet::new();
    for entry in fs::read_dir(&storage.vagga_dir)? {
        let name = entry?.file_name();
        let version = name.to_str().and_then(|name| storage.linked_version(name));
        out.extend(version.map(std::path::PathBuf::into_os_string));
    }
    Ok(out)
}

/// Returns the current version of every configured container. A version that cannot be computed is reported
/// as unknown, with a warning.
pub fn versions(project: &Project, storage: &Storage) -> BTreeMap<String, Wanted> {
    let memory = Memory::default();
    project
        .config
        .containers
        .iter()
        .map(|(name, container)| {
            let wanted = short_version(&memory, project, storage, name, container).unwrap_or_else(|why| {
                log::warn!(
                    "keeping all versions of {name:?} because its current version cannot be computed: {why}"
                );
                Wanted::Unknown
            });
            (name.clone(), wanted)
        })
        .collect()
}

fn short_version(
    memory: &Memory,
    project: &Project,
    storage: &Storage,
    name: &str,
    container: &Container,
) -> Result<Wanted, String> {
    let maps = ids::maps_for(&container.uids, &container.gids).map_err(|e| e.message)?;
    match memory.version(project, storage, &maps, name) {
        Ok(version) => Ok(Wanted::Version(version.short())),
        Err(VersionError::NotReady(why)) => Err(why),
        Err(VersionError::Failed(e)) => Err(e.message),
    }
}

/// Returns true if a process with this PID exists, even if it belongs to another user.
pub fn is_running(pid: i32) -> bool {
    !matches!(process::kill(pid, 0), Err(e) if e.raw_os_error() == Some(libc::ESRCH))
}

/// Returns the names of the persistent volumes that any container or command refers to.
pub fn mentioned_volumes(config: &Config) -> BTreeSet<String> {
    let of_containers = config.containers.values().map(|c| &c.volumes);
    let of_commands = config.commands.values().flat_map(|command| match command {
        MainCommand::Command(c) => vec![&c.volumes],
        MainCommand::Supervise(s) => s.children.values().map(|c| &c.info().volumes).collect(),
        MainCommand::CapsuleCommand(_) => Vec::new(),
    });
    of_containers
        .chain(of_commands)
        .flat_map(BTreeMap::values)
        .filter_map(|volume| match volume {
            Volume::Persistent(p) => Some(p.name.clone()),
            _ => None,
        })
        .collect()
}

/// Returns the commands and services that own persistent `VOLUME`s of their images. Uses only the
/// configuration, because the images may have been removed.
pub fn image_volume_owners(config: &Config) -> Vec<VolumeOwner<'_>> {
    let runs_image = |info: &CommandInfo| matches!(info.run, Run::Image(_));
    let mut owners = Vec::new();
    for (name, command) in &config.commands {
        match command {
            MainCommand::Command(info) if runs_image(info) => owners.push(VolumeOwner::command(name)),
            MainCommand::Supervise(group) => {
                let services = group
                    .children
                    .iter()
                    .filter(|(_, child)| runs_image(child.info()));
                owners.extend(services.map(|(service, _)| VolumeOwner::service(name, service)));
            }
            _ => {}
        }
    }
    owners
}

/// Returns the time since an image was last used, based on its `last_use` file.
///
/// Falls back to the directory's modification time, so that an image without that file is not removed
/// immediately.
pub fn last_use(dir: &Path, now: SystemTime) -> Option<Duration> {
    let used = fs::metadata(dir.join("last_use"))
        .or_else(|_| fs::symlink_metadata(dir))
        .and_then(|m| m.modified())
        .ok()?;
    Some(now.duration_since(used).unwrap_or_default())
}
