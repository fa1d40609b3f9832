//! Hints that help users fix a failed mount operation.

use std::io;
use std::path::Path;

use crate::container::plan::{Op, Source};

/// Name resolution files that every container gets from the host, unless it is configured otherwise.
const RESOLVER: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];

/// Returns a hint for the `error` with which `op` failed. `previous_ops` are the operations that ran before
/// `op`.
pub(super) fn of(before: &[Op], op: &Op, error: &io::Error) -> Option<String> {
    if !mounts(op) {
        return None;
    }
    // A copy error includes the name of the file and therefore has no errno, so match on its kind.
    if matches!(op, Op::Snapshot { .. }) && error.kind() == io::ErrorKind::PermissionDenied {
        return Some(
            "the path belongs to a user that is not mapped into this container; check the container's \
             `uids` and `gids`"
                .into(),
        );
    }
    let text = match error.raw_os_error()? {
        libc::ENOENT | libc::EROFS if is_resolver(op) => {
            "this file does not exist in the image; set the container's resolv-conf-path or \
             hosts-file-path to the correct path, or to null"
        }
        libc::ENOENT => return Some(missing(above(before, op.target()))),
        libc::ENOTDIR => "a directory can only be mounted on a directory, and a file on a file",
        libc::ENOSPC if matches!(op, Op::Snapshot { .. }) => {
            "the snapshot does not fit in the volume; increase its `size`"
        }
        _ => return None,
    };
    Some(text.into())
}

/// Returns the hint for a mount point that is missing and cannot be created.
fn missing(above: Option<&Path>) -> String {
    match above {
        Some(volume) => format!(
            "the mount point must already exist in the parent volume {}, which is read-only",
            volume.display()
        ),
        None => "the mount point must exist in the image; in vagga.yaml, create it with the `!EnsureDir` \
             build step"
            .into(),
    }
}

/// Returns the most recent mount point that is an ancestor of `target`, or `None` if `target` is in the image
/// itself.
fn above<'a>(before: &'a [Op], target: &Path) -> Option<&'a Path> {
    let all = before.iter().rev().filter(|op| mounts(op)).map(Op::target);
    all.into_iter()
        .find(|dir| *dir != target && target.starts_with(dir))
}

fn mounts(op: &Op) -> bool {
    !matches!(
        op,
        Op::Mask { .. } | Op::Dir { .. } | Op::File { .. } | Op::Symlink { .. } | Op::Device { .. }
    )
}

fn is_resolver(op: &Op) -> bool {
    match op {
        Op::Bind {
            source: Source::Host(path) | Source::Root(path),
            ..
        } => RESOLVER
            .iter()
            .any(|file| path.file_name() == Path::new(file).file_name()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_mount_point_is_named_where_it_is_missing() {
        let volumes = [
            Op::read_only("/host/data", "/data"),
            Op::read_only("/host/x", "/data/x"),
        ];
        let hint = |target: &str| {
            let error = io::Error::from_raw_os_error(libc::ENOENT);
            of(&volumes, &Op::read_only("/host/y", target), &error).unwrap_or_default()
        };
        assert!(hint("/data/y").contains("in the parent volume /data,"));
        assert!(hint("/data/x/y").contains("in the parent volume /data/x,"));
        assert!(hint("/srv").contains("in the image") && hint("/database").contains("in the image"));
        let resolver = Op::read_only("/etc/resolv.conf", "/etc/resolv.conf");
        let error = io::Error::from_raw_os_error(libc::EROFS);
        assert!(of(&[], &resolver, &error).is_some_and(|hint| hint.contains("resolv-conf-path")));
    }
}
