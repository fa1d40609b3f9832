//! Collects the size and usage of mounted file systems.
//!
//! Network file systems are skipped, because they are monitored on their servers. Querying a cluster file
//! system, or a disk mounted below a network file system, may hang. The agent's helper process queries those
//! file systems, so their metrics lag by one scan.

mod remote;

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Instant;

use common::metrics::values::MetricValue;
use sys::fs::space;
use sys::mount::unescape;
use sys::poll::wait_change;
use sys::proc::OpenProcFile;

use crate::history::MetricHistory;
use crate::scan::processes::has_hidepid;
use remote::RemoteFilesystemPollTable;

/// Number of scans between forced rereads of the mount table. The kernel sends no change notification when it
/// makes a file system read-only.
const MOUNT_REFRESH_SCANS: u64 = 15;

/// Local file system types whose mount source is not a device.
const DEVICELESS_TYPES: [&str; 5] = ["bcachefs", "jffs2", "tmpfs", "ubifs", "zfs"];
/// File system types that are only measured when mounted at `/`.
const ROOT_ONLY_TYPES: [&str; 4] = ["lxfs", "overlay", "simfs", "wslfs"];
/// Read-only image formats. They are skipped because they are always full.
const IMAGE_TYPES: [&str; 5] = ["cramfs", "erofs", "iso9660", "romfs", "squashfs"];
/// Name prefixes of the file system types whose operations may hang, because they depend on another host or
/// process. This includes cluster file systems, which have a block device but need the network for locking. A
/// file system that is mounted below any of these types may hang too.
const MAY_HANG_TYPE_PREFIXES: [&str; 17] = [
    "9p",
    "acfs",
    "afs",
    "beegfs",
    "ceph",
    "cifs",
    "cvfs",
    "cxfs",
    "fuse",
    "gfs",
    "glusterfs",
    "gpfs",
    "lustre",
    "nfs",
    "ocfs",
    "smb",
    "virtiofs",
];

/// A mounted file system whose usage is measured.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DiskSpaceMonitoredMount {
    /// Device number, such as `8:1`, which identifies the file system.
    device_number: String,
    device: String,
    mount_point: PathBuf,
    fs_type: String,
    is_readonly: bool,
    /// Whether the file system itself is read-only although it is mounted read-write. The kernel puts a file
    /// system into this state after errors.
    has_failed: bool,
    may_hang: bool,
}

/// Usage of a file system in the last scan.
#[derive(Debug, Clone, Default)]
pub struct FilesystemSpaceSample {
    pub mount_point: String,
    /// Used space in bytes.
    pub used: u64,
    /// Space available to unprivileged users, in bytes.
    pub available: u64,
    /// Total number of inodes, or 0 if there is no limit.
    pub files: u64,
    pub files_free: u64,
    pub is_readonly: bool,
    /// Whether the file system is meant to be writable. This is the case if it is mounted read-write now, or
    /// if it was mounted read-write when the agent first saw it.
    pub should_be_writable: bool,
}

/// Collects the usage of all mounted local file systems.
#[derive(Debug)]
pub struct FilesystemSpaceCollector {
    own_mountinfo: Option<OpenProcFile>,
    /// The mount table of PID 1. The agent's own mount table is not enough, because a service manager may
    /// present all file systems to the agent as read-only.
    init_mountinfo: Option<OpenProcFile>,
    mounted: Vec<DiskSpaceMonitoredMount>,
    /// Whether each file system was read-only when it was first seen, by device number and mount point.
    initially_readonly: BTreeMap<(String, PathBuf), bool>,
    pub remote: RemoteFilesystemPollTable,
    pub disks: Vec<FilesystemSpaceSample>,
    /// Whether `/proc` is mounted with `hidepid`, so that users see only their own processes.
    pub hides_processes: bool,
}

impl FilesystemSpaceCollector {
    /// Creates a collector from the open files `/proc/self/mountinfo` and `/proc/1/mountinfo`.
    pub fn new(
        own_mountinfo: Option<OpenProcFile>,
        init_mountinfo: Option<OpenProcFile>,
    ) -> FilesystemSpaceCollector {
        FilesystemSpaceCollector {
            own_mountinfo,
            init_mountinfo,
            mounted: Vec::new(),
            initially_readonly: BTreeMap::new(),
            remote: RemoteFilesystemPollTable::default(),
            disks: Vec::new(),
            hides_processes: false,
        }
    }

    /// Records the space and inode usage of each file system.
    pub fn record(&mut self, history: &mut MetricHistory, scan_number: u64, buffer: &mut Vec<u8>) {
        // Reread the mount table as soon as it changes. After an unmount, the old mount point would report
        // the usage of the parent file system.
        let has_changed =
            |list: &OpenProcFile| wait_change(list.as_fd(), Some(Instant::now())).unwrap_or(false);
        if self.own_mountinfo.as_ref().is_some_and(has_changed) || scan_number % MOUNT_REFRESH_SCANS == 1 {
            self.refresh_mounts(buffer);
        }
        self.disks.clear();
        for disk in &self.mounted {
            let mount_point = disk.mount_point.to_string_lossy();
            let mut record = |metric, value| {
                let key = [
                    ("device", &*disk.device),
                    ("fstype", &*disk.fs_type),
                    ("metric", metric),
                    ("mountpoint", &*mount_point),
                ];
                history.record(
                    &key,
                    MetricValue::Integer(i64::try_from(value).unwrap_or(i64::MAX)),
                );
            };
            let space = if disk.may_hang {
                self.remote.take(&disk.mount_point)
            } else {
                Some(space(&disk.mount_point).ok())
            };
            let Some(space) = space else { continue };
            record("filesystem.error", u64::from(space.is_none()));
            // Skip a file system that reports a size of zero, because it cannot fill up.
            let Some(space) = space.filter(|space| space.size > 0) else {
                continue;
            };
            record("filesystem.size", space.size);
            record("filesystem.free", space.free);
            record("filesystem.available", space.available);
            record("filesystem.files", space.files);
            record("filesystem.files_free", space.files_free);
            record("filesystem.readonly", u64::from(disk.is_readonly));
            self.disks.push(FilesystemSpaceSample {
                mount_point: mount_point.into_owned(),
                used: space.size.saturating_sub(space.free),
                available: space.available,
                files: space.files,
                files_free: space.files_free,
                is_readonly: disk.is_readonly,
                should_be_writable: disk.has_failed
                    || self.initially_readonly.get(&disk.id()) == Some(&false),
            });
        }
    }

    /// Rereads the mount table.
    fn refresh_mounts(&mut self, buffer: &mut Vec<u8>) {
        let text = self
            .own_mountinfo
            .as_ref()
            .and_then(|list| list.read_all(buffer).ok());
        let text = text.unwrap_or_default().to_vec();
        self.hides_processes = has_hidepid(&text);
        let init_mountinfo = self
            .init_mountinfo
            .as_ref()
            .and_then(|init_mountinfo| init_mountinfo.read_all(buffer).ok());
        self.mounted = local_filesystems(
            &text,
            init_mountinfo.filter(|first| !first.is_empty()).unwrap_or(&text),
        );
        let remote = self.mounted.iter().filter(|disk| disk.may_hang);
        self.remote
            .set_mount_points(remote.map(|disk| &*disk.mount_point));
        let initially_readonly = |disk: &DiskSpaceMonitoredMount| {
            self.initially_readonly
                .get(&disk.id())
                .copied()
                .unwrap_or(disk.is_readonly)
        };
        self.initially_readonly = self
            .mounted
            .iter()
            .map(|disk| (disk.id(), initially_readonly(disk)))
            .collect();
    }
}

impl DiskSpaceMonitoredMount {
    fn id(&self) -> (String, PathBuf) {
        (self.device_number.clone(), self.mount_point.clone())
    }
}

/// Returns `true` if the mount options contain `ro`, or `emergency_ro`, which ext4 sets after errors since
/// Linux 6.15.
fn is_readonly(options: &[u8]) -> bool {
    options
        .split(|b| *b == b',')
        .any(|option| option == b"ro" || option == b"emergency_ro")
}

/// One line of a mountinfo file (`proc_pid_mountinfo(5)`), with its fields still escaped.
struct MountinfoLine<'a> {
    id: &'a [u8],
    parent: &'a [u8],
    device_number: &'a [u8],
    mount_point: &'a [u8],
    fs_type: &'a [u8],
    device: &'a [u8],
    /// Whether this mount is read-only.
    is_readonly: bool,
    /// Whether the file system itself is read-only, at all of its mount points.
    is_superblock_readonly: bool,
}

fn parse_mountinfo(mountinfo: &[u8]) -> impl Iterator<Item = MountinfoLine<'_>> {
    mountinfo.split(|b| *b == b'\n').filter_map(|line| {
        let fields: Vec<&[u8]> = line.split(|b| *b == b' ').collect();
        let (mount_fields, rest) = fields.split_at(fields.iter().position(|field| *field == b"-")?);
        let (&[id, parent, number, _, mount_point, options, ..], &[_, kind, device, super_options, ..]) =
            (mount_fields, rest)
        else {
            return None;
        };
        Some(MountinfoLine {
            id,
            parent,
            device_number: number,
            mount_point,
            fs_type: kind,
            device,
            is_readonly: is_readonly(options),
            is_superblock_readonly: is_readonly(super_options),
        })
    })
}

/// The parent relationships between mounts. They cannot be inferred from the line order, because a moved
/// mount is listed before its parent.
struct MountHierarchy<'a> {
    by_id: BTreeMap<&'a [u8], &'a MountinfoLine<'a>>,
    /// Maps a parent mount ID and a mount point to the ID of the last mount at that location. Used to find
    /// mounts that hide other mounts. Mounts on top of `/` are excluded: they hide nothing, because path
    /// lookup starts at the process's root mount, underneath them.
    child_mounts: BTreeMap<(&'a [u8], &'a [u8]), &'a [u8]>,
}

impl<'a> MountHierarchy<'a> {
    fn new(all: &'a [MountinfoLine<'a>]) -> MountHierarchy<'a> {
        let covering = all.iter().filter(|line| line.mount_point != b"/");
        MountHierarchy {
            by_id: all.iter().map(|line| (line.id, line)).collect(),
            child_mounts: covering
                .map(|line| ((line.parent, line.mount_point), line.id))
                .collect(),
        }
    }

    /// Returns the mount `line`, its parent mount and so on, excluding the root mount.
    fn ancestors(&self, line: &'a MountinfoLine<'a>) -> impl Iterator<Item = &'a MountinfoLine<'a>> + '_ {
        let parent = |line: &&MountinfoLine<'a>| self.by_id.get(line.parent).copied();
        let all = std::iter::successors(Some(line), parent).take(self.by_id.len());
        all.take_while(|line| line.mount_point != b"/")
    }

    /// Returns `true` if the mount is hidden by another mount on the same directory or on a parent directory.
    fn is_covered(&self, line: &'a MountinfoLine<'a>) -> bool {
        let has_cover = |line: &MountinfoLine<'a>| {
            let mount_points = (1..=line.mount_point.len())
                .filter(|end| line.mount_point.get(*end).is_none_or(|b| *b == b'/'));
            let mut found = mount_points.filter_map(|end| {
                self.child_mounts
                    .get(&(line.parent, line.mount_point.get(..end)?))
            });
            found.any(|id| *id != line.id)
        };
        self.child_mounts.contains_key(&(line.id, line.mount_point)) || self.ancestors(line).any(has_cover)
    }
}

/// Returns the local file systems in `mountinfo`. A file system with several mounts is returned once, with
/// its shortest mount point. `init_mountinfo` is the mount table of PID 1.
fn local_filesystems(mountinfo: &[u8], init_mountinfo: &[u8]) -> Vec<DiskSpaceMonitoredMount> {
    // A file system counts as read-only only if all of its mounts are read-only. A single writable mount can
    // fill the disk, even if another mount hides it. For example, Nix and ostree expose read-only mounts and
    // write through other mounts.
    let (mut all_mounts_readonly, mut mount_points) = (BTreeMap::new(), BTreeMap::new());
    for line in parse_mountinfo(init_mountinfo) {
        *all_mounts_readonly.entry(line.device_number).or_insert(true) &= line.is_readonly;
        mount_points.insert(line.mount_point, line.is_readonly);
    }
    let lines: Vec<MountinfoLine<'_>> = parse_mountinfo(mountinfo).collect();
    let tree = MountHierarchy::new(&lines);
    let root = lines
        .iter()
        .rfind(|line| line.mount_point == b"/")
        .map(|line| line.id);
    let type_may_hang = |line: &MountinfoLine<'_>| {
        MAY_HANG_TYPE_PREFIXES
            .iter()
            .any(|kind| line.fs_type.starts_with(kind.as_bytes()))
    };
    let text = |field: &[u8]| unescape(field).to_string_lossy().into_owned();
    let candidates = lines.iter().filter_map(|line| {
        let has_type = |kinds: &[&str]| kinds.iter().any(|kind| kind.as_bytes() == line.fs_type);
        let has_device = line.device.starts_with(b"/dev/") && !line.fs_type.starts_with(b"fuse");
        let is_root = Some(line.id) == root;
        // In containers, on routers and in WSL 1, the root file system has a type such as `overlay`. These
        // types are measured only when they are mounted at `/`.
        let is_local = has_device || (is_root && has_type(&ROOT_ONLY_TYPES)) || has_type(&DEVICELESS_TYPES);
        // Skip systemd credentials, which use one small file system per service.
        let is_credentials =
            line.mount_point == b"/run/credentials" || line.mount_point.starts_with(b"/run/credentials/");
        let is_hidden = || (line.mount_point == b"/" && !is_root) || tree.is_covered(line);
        if !is_local || is_credentials || has_type(&IMAGE_TYPES) || is_hidden() {
            return None;
        }
        Some(DiskSpaceMonitoredMount {
            may_hang: type_may_hang(line) || tree.ancestors(line).any(type_may_hang),
            device_number: text(line.device_number),
            is_readonly: line.is_superblock_readonly
                || all_mounts_readonly.get(line.device_number) == Some(&true),
            has_failed: line.is_superblock_readonly && mount_points.get(line.mount_point) == Some(&false),
            device: text(line.device),
            mount_point: unescape(line.mount_point).into(),
            fs_type: text(line.fs_type),
        })
    });
    let mut found: Vec<DiskSpaceMonitoredMount> = Vec::new();
    for disk in candidates {
        let length = |mount_point: &Path| mount_point.as_os_str().len();
        match found
            .iter_mut()
            .find(|existing| existing.device_number == disk.device_number)
        {
            Some(existing) if length(&disk.mount_point) < length(&existing.mount_point) => *existing = disk,
            Some(_) => {}
            None => found.push(disk),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_each_local_filesystem_once() {
        let text = b"22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
            23 22 8:1 /data /srv/my\\040data rw - ext4 /dev/sda1 rw\n\
            24 22 8:17 / /mnt/long rw - xfs /dev/sdb1 rw\n\
            25 22 8:17 /x /mnt rw - xfs /dev/sdb1 rw\n\
            26 22 0:50 / /nfs rw - nfs server:/ rw\n\
            34 26 8:33 / /nfs/disk rw - ext4 /dev/sdc1 rw\n\
            27 22 7:1 / /snap/x ro - squashfs /dev/loop1 ro\n\
            28 22 0:60 / /usb rw - fuseblk /dev/sdc1 rw\n\
            29 22 0:5 / /dev rw - devtmpfs udev rw\n\
            30 22 0:21 / /run rw - tmpfs tmpfs rw\n31 22 0:22 / /tmp rw - tmpfs tmpfs rw\n\
            32 22 0:23 / /run/credentials/x rw - tmpfs tmpfs rw\n\
            33 22 0:40 / /tank rw - zfs tank/data ro,xattr\nnonsense - x\n";
        let all = |own: &[u8], first: &[u8]| -> Vec<(String, String, bool)> {
            let disks = local_filesystems(own, first).into_iter();
            disks
                .map(|disk| {
                    (
                        disk.device,
                        disk.mount_point.display().to_string(),
                        disk.is_readonly,
                    )
                })
                .collect()
        };
        let expected = [
            ("/dev/sda1", "/", false),
            ("/dev/sdb1", "/mnt", false),
            ("/dev/sdc1", "/nfs/disk", false),
            ("tmpfs", "/run", false),
            ("tmpfs", "/tmp", false),
            ("tank/data", "/tank", true),
        ];
        let expected = expected.map(|(device, mount_point, is_readonly)| {
            (device.to_string(), mount_point.to_string(), is_readonly)
        });
        assert_eq!(all(text, text), expected);
        // With `ProtectSystem=strict`, systemd presents all mounts as read-only.
        let strict = String::from_utf8_lossy(text).replace(" rw - ", " ro - ");
        let strict = strict.replace(" rw,relatime", " ro,relatime");
        assert_eq!(all(strict.as_bytes(), text), expected);
        assert!(all(text, strict.as_bytes()).iter().all(|disk| disk.2));
    }

    #[test]
    fn distinguishes_error_remounts_from_read_only_mounts() {
        for (mount, kernel, expected) in [
            ("rw", "rw,errors=remount-ro", (false, false)),
            ("rw", "ro,errors=remount-ro", (true, true)),
            ("rw", "rw,errors=remount-ro,emergency_ro", (true, true)),
            ("ro", "ro", (true, false)),
            ("ro", "rw", (true, false)),
        ] {
            let line = format!("22 1 8:1 / / {mount},relatime - ext4 /dev/sda1 {kernel}\n");
            let disk = &local_filesystems(line.as_bytes(), line.as_bytes())[0];
            assert_eq!((disk.is_readonly, disk.has_failed), expected, "{line}");
        }
    }

    /// See prometheus/node_exporter#3261.
    #[test]
    fn filesystem_is_read_only_only_if_all_mounts_are() {
        let nix =
            "30 1 8:2 / /nix/store rw - ext4 /dev/sda2 rw\n31 30 8:2 / /nix/store ro - ext4 /dev/sda2 rw";
        let ostree = "30 1 8:2 /deploy / ro - xfs /dev/sda2 rw\n31 30 8:2 /var /var rw - xfs /dev/sda2 rw";
        for text in [nix, ostree] {
            let found = |text: &str| local_filesystems(text.as_bytes(), text.as_bytes())[0].is_readonly;
            assert!(!found(text) && found(&text.replace(" rw - ", " ro - ")), "{text}");
        }
    }

    /// The sample mount tables are in `mounts.txt`. In the expected results, a `?` marks a mount point whose
    /// file system may hang.
    #[test]
    fn finds_filesystems_in_sample_mount_tables() {
        for machine in include_str!("mounts.txt").split("==> ").skip(1) {
            let (name, text) = machine.split_once('\n').unwrap();
            let (mounts, mount_points) = text.split_once("\n= ").unwrap();
            let found = local_filesystems(mounts.as_bytes(), mounts.as_bytes());
            let found: Vec<String> = found
                .iter()
                .map(|disk| disk.mount_point.display().to_string() + if disk.may_hang { "?" } else { "" })
                .collect();
            assert_eq!(found.join(" "), mount_points.trim(), "{name}");
        }
    }
}
