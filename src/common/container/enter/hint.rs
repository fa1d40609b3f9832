//! Hints that help users fix a failed mount operation.

use std::io;
use std::path::Path;

use crate::container::plan::{BindMountSource, MountOperation};

/// Name resolution files that every container gets from the host, unless it is configured otherwise.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];

/// Returns a hint for the `error` with which `op` failed. `previous_ops` are the operations that ran before
/// `op`.
pub(super) fn for_error(
    previous_ops: &[MountOperation],
    op: &MountOperation,
    error: &io::Error,
) -> Option<String> {
    if !is_mount_op(op) {
        return None;
    }
    // Match on the error kind instead of the errno. An error from copying files into a snapshot volume is
    // wrapped to add the file name, so it has no errno.
    if matches!(op, MountOperation::Snapshot { .. }) && error.kind() == io::ErrorKind::PermissionDenied {
        return Some(
            "the path belongs to a user that is not mapped into this container; check the container's \
             `uids` and `gids`"
                .into(),
        );
    }
    let text = match error.raw_os_error()? {
        libc::ENOENT | libc::EROFS if binds_resolver_file(op) => {
            "this file does not exist in the image; set the container's resolv-conf-path or \
             hosts-file-path to the correct path, or to null"
        }
        libc::ENOENT => {
            return Some(missing_mount_point_hint(find_parent_mount(
                previous_ops,
                op.target(),
            )));
        }
        // move_mount(2) reports the mismatch as EINVAL.
        errno
            if errno == libc::ENOTDIR
                || errno == libc::EINVAL && matches!(op, MountOperation::Bind { .. }) =>
        {
            "a directory can only be mounted on a directory, and a file on a file; if a missing source file was \
             created as an empty directory, replace that directory with the file"
        }
        libc::ENOSPC if matches!(op, MountOperation::Snapshot { .. }) => {
            "the snapshot does not fit in the volume; increase its `size`"
        }
        _ => return None,
    };
    Some(text.into())
}

/// Returns the hint for a mount point that is missing and cannot be created.
fn missing_mount_point_hint(parent_mount: Option<&Path>) -> String {
    match parent_mount {
        Some(volume) => format!(
            "the mount point must already exist in the parent volume {}, which is read-only",
            volume.display()
        ),
        None => "the mount point must exist in the image; in vagga.yaml, create it with the `!EnsureDir` \
             build step"
            .into(),
    }
}

/// Returns the mount point of the last mount in `previous_ops` that contains the path `target`. Returns
/// `None` if there is no such mount, which means that `target` is in the container image itself.
fn find_parent_mount<'a>(previous_ops: &'a [MountOperation], target: &Path) -> Option<&'a Path> {
    let mount_points = previous_ops
        .iter()
        .rev()
        .filter(|op| is_mount_op(op))
        .map(MountOperation::target);
    mount_points
        .into_iter()
        .find(|dir| *dir != target && target.starts_with(dir))
}

fn is_mount_op(op: &MountOperation) -> bool {
    !matches!(
        op,
        MountOperation::Mask { .. }
            | MountOperation::Dir { .. }
            | MountOperation::File { .. }
            | MountOperation::Symlink { .. }
            | MountOperation::Device { .. }
    )
}

fn binds_resolver_file(op: &MountOperation) -> bool {
    match op {
        MountOperation::Bind {
            source: BindMountSource::Host(path) | BindMountSource::Root(path),
            ..
        } => RESOLVER_FILES
            .iter()
            .any(|file| path.file_name() == Path::new(file).file_name()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_names_volume_that_lacks_mount_point() {
        let volumes = [
            MountOperation::read_only("/host/data", "/data"),
            MountOperation::read_only("/host/x", "/data/x"),
        ];
        let hint = |target: &str| {
            let error = io::Error::from_raw_os_error(libc::ENOENT);
            for_error(&volumes, &MountOperation::read_only("/host/y", target), &error).unwrap_or_default()
        };
        assert!(hint("/data/y").contains("in the parent volume /data,"));
        assert!(hint("/data/x/y").contains("in the parent volume /data/x,"));
        assert!(hint("/srv").contains("in the image") && hint("/database").contains("in the image"));
        let resolver = MountOperation::read_only("/etc/resolv.conf", "/etc/resolv.conf");
        let error = io::Error::from_raw_os_error(libc::EROFS);
        assert!(for_error(&[], &resolver, &error).is_some_and(|hint| hint.contains("resolv-conf-path")));
    }
}
