//! Volumes of `run: !Image` processes in production.
//!
//! vagga initializes a new volume with the files and the owner of the image's directory. lithos creates an empty
//! directory instead. So the export takes the owner from the image, and reports the files that a volume would hide.

use std::io;
use std::path::Path;

use super::filling;
use super::processes::Found;
use crate::sys::path::Root;
use crate::vagga::config::volume::Persistent;
use crate::vagga::config::{CommandInfo, Container, Run, Volume};
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::ids::IdMaps;
use crate::vagga::run::decide::image_volumes;
use crate::vagga::storage::Image;

/// Every exported process has a tmpfs at these paths.
const TEMPORARY_DIRS: [&str; 2] = ["/tmp", "/run"];

/// Adds the image's `VOLUME`s to `resolved`, which is `process` with the image's program and user. Returns warnings.
pub fn add_volumes(
    process: &Found,
    resolved: &mut CommandInfo,
    container: &Container,
    image: &Image,
    ids: &IdMaps,
) -> Result<Vec<String>, Failure> {
    if !matches!(process.info.run, Run::Image(_)) {
        return Ok(Vec::new());
    }
    let root = Root::open(image.root()).at("open", image.root())?;
    let owner = process.volume_owner();
    let mut warnings = Vec::from_iter(image_volumes::unrecorded_warning(process.info, image));
    let mut volumes = image_volumes::find(owner, container, process.info, image)?;
    let configured = filling::persistent(container, process.info);
    let seeded = configured.filter(|(_, volume)| volume.init_command.is_none());
    volumes.extend(seeded.map(|(path, volume)| (path.clone(), volume.clone())));
    for (path, mut volume) in volumes {
        let mut warn = |text: &str| warnings.push(format!("volume {}: {text}", path.display()));
        let is_anonymous = owner.owns(&volume.name);
        let has_files = match root.read_dir(&path) {
            Ok(entries) => Some(!entries.is_empty()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Some(false),
            // A private directory of a subordinate id.
            Err(_) => None,
        };
        if is_anonymous && TEMPORARY_DIRS.iter().any(|dir| path == Path::new(dir)) {
            warn("exported as a tmpfs, so its data is not kept; use a named !Persistent volume to keep it");
            resolved.volumes.remove(&path);
            continue;
        }
        // Such volumes typically hold dependencies (`node_modules`), which must follow each release.
        if is_anonymous && has_files == Some(true) {
            warn("not exported, because it would hide files of the image; the directory is read-only unless you mount a named !Persistent volume there");
            resolved.volumes.remove(&path);
            continue;
        }
        if has_files != Some(false) {
            warn("starts empty; lithos does not copy the image's files into it");
        }
        set_owner(&mut volume, &root, &path, resolved, ids);
        resolved.volumes.insert(path, Volume::Persistent(volume));
    }
    Ok(warnings)
}

/// Gives a volume without a configured owner the owner of the image's directory.
fn set_owner(volume: &mut Persistent, image: &Root, path: &Path, process: &CommandInfo, ids: &IdMaps) {
    if (volume.owner_uid, volume.owner_gid) != (0, 0) {
        return;
    }
    let owner = image.stat(path).ok().and_then(|stat| {
        let owner = (ids.uid.to_inside(stat.uid)?, ids.gid.to_inside(stat.gid)?);
        // The exported mode is 755, so a directory that root shares with everybody goes to the process.
        let is_shared = owner.0 == 0 && stat.mode & 0o002 != 0;
        (!is_shared).then_some(owner)
    });
    (volume.owner_uid, volume.owner_gid) = owner.unwrap_or((process.user_id, process.group_id));
}
