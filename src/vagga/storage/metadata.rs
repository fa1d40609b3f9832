//! Metadata files stored next to an image's root directory, such as its ID maps and environment variables.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::sys::fs::{for_each_entry, read_small};
use crate::sys::namespace::{UidGidMapRange, UserNamespaceIdMap};
use crate::sys::path::ConfinedRootDir;
use crate::vagga::ids::{self, ContainerIdMaps};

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
/// Writes nothing if root owns every file in the image.
///
/// Must be called in the container's user namespace.
pub fn write_owner_marker(dir: &Path, ids: &ContainerIdMaps) -> io::Result<()> {
    let Some(id) = first_non_root_uid(ids) else {
        return Ok(());
    };
    let all_owned_by_root = for_each_entry(&ConfinedRootDir::open(dir.join("root"))?, &mut |_, stat| match (
        stat.uid, stat.gid,
    ) {
        (0, 0) => Ok(()),
        _ => Err(io::ErrorKind::Interrupted.into()),
    });
    match all_owned_by_root {
        Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
        result => return result,
    }
    let path = dir.join(OWNER_MARKER_FILE);
    fs::write(&path, "")?;
    std::os::unix::fs::chown(&path, Some(id), None)
}

/// Returns whether the image was copied without preserving file ownership (by `cp -r`, a file manager or a CI
/// cache).
///
/// Images built by earlier releases have no marker file, so copies of them are not detected.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::namespace::IdMapWriteMethod;
    use crate::vagga::storage::tests::StorageTestDir;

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
        let t = StorageTestDir::new("maps");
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
