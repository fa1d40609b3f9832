//! Metadata files stored next to an image's root directory, such as its ID maps and environment variables.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use sys::fs::{for_each_entry, read_small};
use sys::namespace::{UidGidMapRange, UserNamespaceIdMap};
use sys::path::ConfinedRootDir;
use sys::proc::boot_id;
use vagga_base::ids::{self, ContainerIdMaps};

/// Writes the files `uid_map` and `gid_map` into the image directory `dir`, in the format of
/// `/proc/PID/uid_map`.
///
/// No `fsync` is needed. If a power failure leaves a file empty, the image only looks as if it had been built
/// with different ID maps.
pub fn write_maps(dir: &Path, ids: &ContainerIdMaps) -> io::Result<()> {
    let (uid, gid) = ids::to_parent_namespace(ids);
    for (name, map) in [("uid_map", uid), ("gid_map", gid)] {
        fs::write(dir.join(name), map.to_string())?;
    }
    Ok(())
}

/// Returns whether the image in `dir` was built with the ID maps `ids`.
///
/// Fails with `NotFound` if the image or its map files do not exist.
pub fn same_maps(dir: &Path, ids: &ContainerIdMaps) -> io::Result<bool> {
    let (uid, gid) = ids::to_parent_namespace(ids);
    for (name, map) in [("uid_map", uid), ("gid_map", gid)] {
        let text = read_small(dir.join(name))?;
        if UserNamespaceIdMap::parse(&String::from_utf8_lossy(&text))? != map {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Name of the marker file that shows whether an image was copied without its file owners. The file belongs
/// to a non-root user of the container, so such a copy changes its owner.
const OWNER_MARKER_FILE: &str = "owner";

/// Writes the marker file with which `is_copy` detects an image that was copied without its file owners.
/// Writes nothing if root owns every file in the image. If `has_non_root_owner` is `None`, scans the image.
///
/// Must be called in the container's user namespace.
pub fn write_owner_marker(
    dir: &Path,
    ids: &ContainerIdMaps,
    has_non_root_owner: Option<bool>,
) -> io::Result<()> {
    let Some(id) = first_non_root_uid(ids) else {
        return Ok(());
    };
    if !has_non_root_owner.map_or_else(|| scan_for_non_root_owner(dir), Ok)? {
        return Ok(());
    }
    let path = dir.join(OWNER_MARKER_FILE);
    fs::write(&path, "")?;
    std::os::unix::fs::chown(&path, Some(id), None)
}

fn scan_for_non_root_owner(dir: &Path) -> io::Result<bool> {
    let root = ConfinedRootDir::open(dir.join("root"))?;
    let scanned = for_each_entry(&root, &mut |_, stat| match (stat.uid, stat.gid) {
        (0, 0) => Ok(()),
        _ => Err(io::ErrorKind::Interrupted.into()),
    });
    match scanned {
        Err(e) if e.kind() == io::ErrorKind::Interrupted => Ok(true),
        result => result.map(|()| false),
    }
}

/// Returns whether `write_owner_marker` found files that do not belong to root.
pub fn has_owner_marker(dir: &Path) -> bool {
    dir.join(OWNER_MARKER_FILE).exists()
}

/// Returns whether the image was copied without preserving file ownership (by `cp -r`, a file manager or a CI
/// cache).
pub fn is_copy(dir: &Path, ids: &ContainerIdMaps) -> bool {
    let expected = first_non_root_uid(ids).and_then(|id| ids.uid.to_outside(id));
    let marker = fs::symlink_metadata(dir.join(OWNER_MARKER_FILE)).ok();
    marker.zip(expected).is_some_and(|(file, uid)| file.uid() != uid)
}

/// Returns the first non-root UID that is mapped into the container.
fn first_non_root_uid(ids: &ContainerIdMaps) -> Option<u32> {
    let first = |line: &UidGidMapRange| match (line.inside, line.count) {
        (0, 1) => None,
        (0, _) => Some(1),
        (id, _) => Some(id),
    };
    ids.uid.0.iter().find_map(first)
}

/// Name of the file that stores the environment variables of the OCI image that the container is based on.
const ENVIRON_FILE: &str = "environ.json";
/// Maximum size of `environ.json`. An OCI image configuration is at most 4 MiB.
const MAX_ENVIRON_BYTES: u64 = 8 << 20;

/// Writes `environ.json` into the image directory `dir`, unless `environ` is empty.
pub fn write_environ(dir: &Path, environ: &BTreeMap<String, String>) -> io::Result<()> {
    if environ.is_empty() {
        Ok(())
    } else {
        fs::write(
            dir.join(ENVIRON_FILE),
            serde_json::to_vec(environ).map_err(io::Error::other)?,
        )
    }
}

/// Returns the environment variables of the base OCI image, or an empty map if none were recorded.
pub fn read_environ(dir: &Path) -> io::Result<BTreeMap<String, String>> {
    let file = match fs::File::open(dir.join(ENVIRON_FILE)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        file => file?,
    };
    let mut text = Vec::new();
    file.take(MAX_ENVIRON_BYTES).read_to_end(&mut text)?;
    serde_json::from_slice(&text).map_err(io::Error::other)
}

/// Name of the file that stores a Unix timestamp: the latest modification time among the files that were
/// copied into the image with the `preserve-times` option.
const PRESERVED_TIME_FILE: &str = "preserved_time";

/// Records the latest modification time among the files that were copied into the image with the
/// `preserve-times` option. Writes nothing if `seconds` is 0.
pub fn write_preserved_time(dir: &Path, seconds: i64) -> io::Result<()> {
    match seconds {
        0 => Ok(()),
        _ => fs::write(dir.join(PRESERVED_TIME_FILE), seconds.to_string()),
    }
}

/// Returns the latest modification time among the files that were copied into the image with the
/// `preserve-times` option, or 0 if no time was recorded.
pub fn preserved_time(dir: &Path) -> i64 {
    let text = read_small(dir.join(PRESERVED_TIME_FILE)).unwrap_or_default();
    String::from_utf8_lossy(&text).parse().unwrap_or(0)
}

/// A property of an image, stored as an empty file in the image directory.
#[derive(Debug, Clone, Copy)]
pub enum ImageFlag {
    /// `auto-clean` may remove the image, unless it is current or in use.
    Superseded,
    /// The image is an intermediate Dockerfile stage. Its root directory is empty, and builds mount its layers.
    LayersOnly,
    /// The image's build relied on an earlier `ImageVerification` instead of checking the reused files.
    Unchecked,
    /// A later build may take the image's directory tree.
    Compactable,
}

impl ImageFlag {
    fn file_name(self) -> &'static str {
        match self {
            ImageFlag::Superseded => "superseded",
            ImageFlag::LayersOnly => "layers_only",
            ImageFlag::Unchecked => "unchecked",
            ImageFlag::Compactable => "compactable",
        }
    }

    /// Sets the flag on the image in `dir`.
    pub fn set(self, dir: &Path) -> io::Result<()> {
        ConfinedRootDir::open(dir)?
            .create(self.file_name(), 0o644)
            .map(drop)
    }

    /// Removes the flag from the image in `dir`, if the storage is writable.
    pub fn clear(self, dir: &Path) {
        let _ = fs::remove_file(dir.join(self.file_name()));
    }

    /// Returns whether the image in `dir` has the flag.
    pub fn is_set(self, dir: &Path) -> bool {
        dir.join(self.file_name()).exists()
    }
}

/// Returns whether the metadata file `name` is invalid for another directory tree of the same image.
pub fn describes_tree(name: &str) -> bool {
    let flags = [
        ImageFlag::Superseded,
        ImageFlag::Unchecked,
        ImageFlag::Compactable,
    ];
    [OWNER_MARKER_FILE, VERIFICATION_FILE].contains(&name) || flags.map(ImageFlag::file_name).contains(&name)
}

/// Name of the file whose modification time is the time of an `ImageVerification`.
const VERIFICATION_FILE: &str = "verified";
/// Limits the time for which a manual edit in `.vagga` can survive rebuilds.
const VERIFICATION_LIFETIME: Duration = Duration::from_secs(30 * 60);

/// The time at which all files of an image and its layers were last known to be intact.
#[derive(Debug, Clone, Copy)]
pub struct ImageVerification(pub SystemTime);

impl ImageVerification {
    /// Returns the verification of the image in `dir`, unless it has expired.
    pub fn read_recent(dir: &Path) -> Option<ImageVerification> {
        let path = dir.join(VERIFICATION_FILE);
        let time = fs::metadata(&path).ok()?.modified().ok()?;
        let is_recent = time.elapsed().ok()? < VERIFICATION_LIFETIME;
        let applies = read_small(&path).ok()? == Self::scope(dir).ok()?.as_bytes();
        (is_recent && applies).then_some(ImageVerification(time))
    }

    /// Stores the verification in the image directory `dir`.
    pub fn write(self, dir: &Path) -> io::Result<()> {
        let mut file = fs::File::create(dir.join(VERIFICATION_FILE))?;
        file.write_all(Self::scope(dir)?.as_bytes())?;
        file.set_modified(self.0)
    }

    /// A verification applies neither to a copy of the image, nor after a reboot, which may have lost data.
    fn scope(dir: &Path) -> io::Result<String> {
        let root = fs::symlink_metadata(dir.join("root"))?;
        Ok(format!("{} {} {}", boot_id(), root.dev(), root.ino()))
    }
}

#[cfg(test)]
mod tests {
    use sys::namespace::IdMapWriteMethod;
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn both_maps_are_compared() {
        let map = |outside| {
            UserNamespaceIdMap(vec![UidGidMapRange {
                inside: 0,
                outside,
                count: 1,
            }])
        };
        let ids = |uid, gid| ContainerIdMaps {
            uid: map(uid),
            gid: map(gid),
            method: IdMapWriteMethod::SingleId,
        };
        let t = TestTempDir::new();
        assert_eq!(
            same_maps(&t.0, &ids(1, 2)).unwrap_err().kind(),
            io::ErrorKind::NotFound
        );
        write_maps(&t.0, &ids(1, 2)).unwrap();
        assert!(same_maps(&t.0, &ids(1, 2)).unwrap());
        assert!(!same_maps(&t.0, &ids(1, 3)).unwrap());
        assert!(!same_maps(&t.0, &ids(3, 2)).unwrap());
    }
}
