//! Detects FUSE mounts under `/proc` and `/sys`, such as those that lxcfs provides in containers. Opening a
//! file on such a mount blocks on the FUSE server regardless of the open flags, so these mounts are
//! identified from the mount table.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The FUSE mount points under `/proc` and `/sys`.
#[derive(Debug, Default)]
pub struct ProcFuseMounts(Vec<PathBuf>);

impl ProcFuseMounts {
    /// Parses the contents of `/proc/PID/mountinfo`.
    pub fn new(mountinfo: &[u8]) -> ProcFuseMounts {
        let fuse_mount_point = |line: &[u8]| {
            let mut fields = line.split(|b| *b == b' ');
            let mount_point = Path::new(OsStr::from_bytes(fields.nth(4)?));
            let fs_type = fields.skip_while(|field| *field != b"-").nth(1)?;
            let is_proc_or_sys = mount_point.starts_with("/proc") || mount_point.starts_with("/sys");
            (is_proc_or_sys && fs_type.starts_with(b"fuse")).then(|| mount_point.into())
        };
        ProcFuseMounts(
            mountinfo
                .split(|b| *b == b'\n')
                .filter_map(fuse_mount_point)
                .collect(),
        )
    }

    /// Returns `true` if `path` is at or below one of the FUSE mount points.
    pub fn contains(&self, path: impl AsRef<Path>) -> bool {
        self.0
            .iter()
            .any(|mount_point| path.as_ref().starts_with(mount_point))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_only_fuse_mounts_under_proc_and_sys() {
        let mounts = ProcFuseMounts::new(
            b"1 0 0:1 / / rw - fuse.overlayfs x rw\n\
              2 1 0:2 / /proc rw - proc proc rw\n\
              3 2 0:3 /proc/stat /proc/stat rw shared:5 master:8 - fuse.lxcfs lxcfs rw\n\
              4 2 0:2 /net /proc/net ro - proc proc rw\n\
              5 2 0:4 /proc/sys /proc/sys rw - fuse sysboxfs rw\n",
        );
        let all = [
            "/proc/stat",
            "/proc/sys/fs/file-nr",
            "/proc/net/dev",
            "/proc/statm",
        ];
        assert_eq!(all.map(|path| mounts.contains(path)), [true, true, false, false]);
    }
}
