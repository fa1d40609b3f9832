//! Determines from the kernel's mount tables whether a container mounts a directory of the host.
//!
//! The configuration cannot answer that question, because it may have changed since the container started.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::at;
use sys::mount::{mount_id, unescape};
use sys::proc::parse_number;

/// A directory tree, named independently of any mount namespace.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystemSubtree {
    /// `MAJOR:MINOR` of the file system.
    device: String,
    /// The path from the root of the file system. Unlike a `PathBuf`, it can be serialized if it is not UTF-8.
    path: OsString,
}

impl FileSystemSubtree {
    fn contains(&self, other: &FileSystemSubtree) -> bool {
        self.device == other.device && Path::new(&other.path).starts_with(&self.path)
    }
}

struct MountTableLine {
    id: u64,
    subtree: FileSystemSubtree,
    mount_point: PathBuf,
}

/// Parses lines of the form `ID PARENT DEVICE ROOT MOUNT_POINT …`.
fn parse(mountinfo: &[u8]) -> impl Iterator<Item = MountTableLine> + '_ {
    mountinfo.split(|b| *b == b'\n').filter_map(|line| {
        let mut fields = line.split(|b| *b == b' ');
        Some(MountTableLine {
            id: parse_number(fields.next()?)?,
            subtree: FileSystemSubtree {
                device: String::from_utf8_lossy(fields.nth(1)?).into(),
                path: unescape(fields.next()?),
            },
            mount_point: unescape(fields.next()?).into(),
        })
    })
}

/// Returns the subtree of `dir`, followed by the subtrees that are mounted inside it.
pub fn subtrees_of(dir: BorrowedFd<'_>) -> io::Result<Vec<FileSystemSubtree>> {
    let path = fs::read_link(at::proc_fd_path(dir))?;
    find_subtrees(&fs::read("/proc/self/mountinfo")?, mount_id(dir)?, &path)
        .ok_or_else(|| io::Error::other("its mount is missing from /proc/self/mountinfo"))
}

fn find_subtrees(mountinfo: &[u8], id: u64, path: &Path) -> Option<Vec<FileSystemSubtree>> {
    let mut own = parse(mountinfo).find(|mount| mount.id == id)?;
    let relative = path.strip_prefix(&own.mount_point).ok()?;
    own.subtree.path = Path::new(&own.subtree.path).join(relative).into();
    let nested =
        parse(mountinfo).filter(|mount| mount.mount_point.starts_with(path) && mount.mount_point != path);
    Some(
        [own]
            .into_iter()
            .chain(nested)
            .map(|mount| mount.subtree)
            .collect(),
    )
}

/// Returns whether the process `pid` can reach any part of `volumes`. Fails if the process is exiting.
pub fn is_any_mounted(pid: i32, volumes: &[FileSystemSubtree]) -> io::Result<bool> {
    Ok(overlaps(&fs::read(format!("/proc/{pid}/mountinfo"))?, volumes))
}

fn overlaps(mountinfo: &[u8], volumes: &[FileSystemSubtree]) -> bool {
    parse(mountinfo).any(|MountTableLine { subtree, .. }| {
        volumes
            .iter()
            .any(|volume| volume.contains(&subtree) || subtree.contains(volume))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_volumes_through_bind_mounts_and_nested_mounts() {
        let host = b"1 0 8:1 / / rw\n2 1 8:2 /my\\040disk /srv rw\n3 2 8:3 / /srv/shop/db rw\n4 2 8:4 / /srv/blog rw\n";
        let volumes = find_subtrees(host, 2, Path::new("/srv/shop")).unwrap();
        for (source, is_volume) in [
            ("8:2 /my\\040disk/shop/uploads", true),
            ("8:2 /my\\040disk", true),
            ("8:3 /", true),
            ("8:2 /my\\040disk/shop2", false),
            ("8:1 /srv/shop", false),
            ("8:4 /", false),
        ] {
            let container = format!("9 8 {source} /data rw\n");
            assert_eq!(overlaps(container.as_bytes(), &volumes), is_volume, "{source}");
        }
    }
}
