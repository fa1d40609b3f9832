//! Gives the root user of an exported container an unprivileged host ID.
//!
//! If root runs vagga, user 0 of a container is the host's root. Only that ID is moved, so that the files of all
//! other users keep their owners in the volumes of a server.

use std::io;

use sys::at;
use sys::fs::{DirWalkEvent, FileKind, walk};
use sys::namespace::{UidGidMapRange, UserNamespaceIdMap};
use sys::path::ConfinedRootDir;
use vagga_base::ids::ContainerIdMaps;

/// Debian and systemd assign this ID to no user. It has 16 bits, so it also exists in a nested user namespace.
const HOST_UID: u32 = 65520;

/// Returns the maps for the sandbox, or `None` if `ids` needs no change or cannot change a file's owner.
pub fn maps(ids: &ContainerIdMaps) -> Option<ContainerIdMaps> {
    if !ids.maps_host_root() || ids.is_single_id() {
        return None;
    }
    let root = UidGidMapRange {
        inside: 0,
        outside: HOST_UID,
        count: 1,
    };
    let others = ids.uid.0.iter().flat_map(|range| without(*range, 0));
    let others = others.flat_map(|range| without(range, HOST_UID));
    Some(ContainerIdMaps {
        uid: UserNamespaceIdMap([root].into_iter().chain(others).collect()),
        ..ids.clone()
    })
}

/// Returns the parts of `range` before and after the host ID `id`.
fn without(range: UidGidMapRange, id: u32) -> Vec<UidGidMapRange> {
    let Some(offset) = id
        .checked_sub(range.outside)
        .filter(|offset| *offset < range.count)
    else {
        return vec![range];
    };
    let before = UidGidMapRange {
        count: offset,
        ..range
    };
    let after = UidGidMapRange {
        inside: range.inside + offset + 1,
        outside: id + 1,
        count: range.count - offset - 1,
    };
    [before, after]
        .into_iter()
        .filter(|part| part.count > 0)
        .collect()
}

/// Gives root's files in `image` to the host ID that [`maps`] assigns to user 0.
pub fn change_owners(image: &ConfinedRootDir) -> io::Result<()> {
    walk(image, &mut |entry| {
        if entry.event == DirWalkEvent::LeaveDir || entry.stat.uid != 0 {
            return Ok(());
        }
        at::chown(entry.dir, entry.name, Some(HOST_UID), None)?;
        // A new owner clears the setuid and setgid bits.
        if entry.stat.kind() == FileKind::File && entry.stat.mode & 0o6000 != 0 {
            at::chmod(entry.dir, entry.name, entry.stat.mode & 0o7777)?;
        }
        Ok(())
    })
}
