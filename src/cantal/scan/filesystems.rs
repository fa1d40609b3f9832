//! Collects the size and usage of mounted file systems.
//!
//! Network file systems are skipped, because their servers monitor them. Cluster file systems, and disks
//! mounted below a network file system, may hang. The helper process queries those, so their metrics lag by
//! one scan.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::remote::Remote;
use crate::cantal::history::History;
use crate::metrics::values::Value;
use crate::sys::fs::space;
use crate::sys::mount::unescape;
use crate::sys::poll::wait_change;
use crate::sys::proc::Kept;

/// Number of scans between forced rereads of the mount table. The kernel sends no change notification when it
/// makes a file system read-only.
const LOOK: u64 = 15;

/// Local file system types whose mount source is not a device.
const WITHOUT_DEVICE: [&str; 5] = ["bcachefs", "jffs2", "tmpfs", "ubifs", "zfs"];
/// File system types that are only measured when mounted at `/`.
const ROOTS: [&str; 4] = ["lxfs", "overlay", "simfs", "wslfs"];
/// Read-only image formats. They are skipped because they are always full.
const IMAGES: [&str; 5] = ["cramfs", "erofs", "iso9660", "romfs", "squashfs"];
/// Name prefixes of the file system types that depend on another host or process and may hang. Cluster file
/// systems have a device, but need the network for locking. Mounts below any of these may hang too.
const ASKING: [&str; 17] = [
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
struct Mounted {
    /// Device number, such as `8:1`, which identifies the file system.
    number: String,
    device: String,
    place: PathBuf,
    kind: String,
    is_readonly: bool,
    /// Whether the file system is read-only although it is mounted read-write, which happens after errors.
    has_failed: bool,
    may_hang: bool,
}

/// Usage of a file system in the last scan.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    pub place: String,
    /// Used space in bytes.
    pub used: u64,
    /// Space available to unprivileged users, in bytes.
    pub available: u64,
    /// Total number of inodes, or 0 if there is no limit.
    pub files: u64,
    pub files_free: u64,
    pub is_readonly: bool,
    /// Whether the file system is meant to be writable: it is mounted read-write, or was when it was first
    /// seen.
    pub is_for_writing: bool,
}

/// Collects the usage of all mounted local file systems.
#[derive(Debug)]
pub struct Filesystems {
    list: Option<Kept>,
    /// The mount table of PID 1. A service manager may present all file systems as read-only to the agent
    /// itself.
    first: Option<Kept>,
    mounted: Vec<Mounted>,
    /// Whether each file system was read-only when it was first seen, by device number and mount point.
    at_first: BTreeMap<(String, PathBuf), bool>,
    pub remote: Remote,
    pub disks: Vec<Disk>,
    /// Whether `/proc` is mounted with `hidepid`, so that users see only their own processes.
    pub hides_processes: bool,
}

impl Filesystems {
    /// Creates a collector from the open files `/proc/self/mountinfo` and `/proc/1/mountinfo`.
    pub fn new(list: Option<Kept>, first: Option<Kept>) -> Filesystems {
        Filesystems {
            list,
            first,
            mounted: Vec::new(),
            at_first: BTreeMap::new(),
            remote: Remote::default(),
            disks: Vec::new(),
            hides_processes: false,
        }
    }

    /// Records the space and inode usage of each file system.
    pub fn record(&mut self, history: &mut History, pass: u64, buffer: &mut Vec<u8>) {
        // Refresh promptly: after an unmount, the mount point reports the usage of the parent file system.
        let has_changed = |list: &Kept| wait_change(list.as_fd(), Some(Instant::now())).unwrap_or(false);
        if self.list.as_ref().is_some_and(has_changed) || pass % LOOK == 1 {
            self.look(buffer);
        }
        self.disks.clear();
        for disk in &self.mounted {
            let place = disk.place.to_string_lossy();
            let mut record = |metric, value| {
                let key = [
                    ("device", &*disk.device),
                    ("fstype", &*disk.kind),
                    ("metric", metric),
                    ("mountpoint", &*place),
                ];
                history.record(&key, Value::Integer(i64::try_from(value).unwrap_or(i64::MAX)));
            };
            let space = if disk.may_hang {
                self.remote.take(&disk.place)
            } else {
                Some(space(&disk.place).ok())
            };
            let Some(space) = space else { continue };
            record("filesystem.error", u64::from(space.is_none()));
            // A file system without a size cannot fill up.
            let Some(space) = space.filter(|space| space.size > 0) else {
                continue;
            };
            record("filesystem.size", space.size);
            record("filesystem.free", space.free);
            record("filesystem.available", space.available);
            record("filesystem.files", space.files);
            record("filesystem.files_free", space.files_free);
            record("filesystem.readonly", u64::from(disk.is_readonly));
            self.disks.push(Disk {
                place: place.into_owned(),
                used: space.size.saturating_sub(space.free),
                available: space.available,
                files: space.files,
                files_free: space.files_free,
                is_readonly: disk.is_readonly,
                is_for_writing: disk.has_failed || self.at_first.get(&disk.id()) == Some(&false),
            });
        }
    }

    /// Rereads the mount table.
    fn look(&mut self, buffer: &mut Vec<u8>) {
        let text = self.list.as_ref().and_then(|list| list.all(buffer).ok());
        let text = text.unwrap_or_default().to_vec();
        self.hides_processes = super::processes::are_hidden(&text);
        let first = self.first.as_ref().and_then(|first| first.all(buffer).ok());
        self.mounted = disks(&text, first.filter(|first| !first.is_empty()).unwrap_or(&text));
        let remote = self.mounted.iter().filter(|disk| disk.may_hang);
        self.remote.set(remote.map(|disk| &*disk.place));
        let at_first = |disk: &Mounted| self.at_first.get(&disk.id()).copied().unwrap_or(disk.is_readonly);
        self.at_first = self
            .mounted
            .iter()
            .map(|disk| (disk.id(), at_first(disk)))
            .collect();
    }
}

impl Mounted {
    fn id(&self) -> (String, PathBuf) {
        (self.number.clone(), self.place.clone())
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
struct Line<'a> {
    id: &'a [u8],
    parent: &'a [u8],
    number: &'a [u8],
    place: &'a [u8],
    kind: &'a [u8],
    device: &'a [u8],
    /// Whether this mount is read-only.
    is_readonly: bool,
    /// Whether the file system itself is read-only, at all of its mount points.
    is_all_readonly: bool,
}

fn lines(mountinfo: &[u8]) -> impl Iterator<Item = Line<'_>> {
    mountinfo.split(|b| *b == b'\n').filter_map(|line| {
        let fields: Vec<&[u8]> = line.split(|b| *b == b' ').collect();
        let (own, rest) = fields.split_at(fields.iter().position(|field| *field == b"-")?);
        let (&[id, parent, number, _, place, options, ..], &[_, kind, device, of_all, ..]) = (own, rest)
        else {
            return None;
        };
        Some(Line {
            id,
            parent,
            number,
            place,
            kind,
            device,
            is_readonly: is_readonly(options),
            is_all_readonly: is_readonly(of_all),
        })
    })
}

/// The parent relationships between mounts. They cannot be inferred from the line order, because a moved
/// mount is listed before its parent.
struct Tree<'a> {
    by_id: BTreeMap<&'a [u8], &'a Line<'a>>,
    /// ID of the last mount for each (parent ID, mount point). Mounts on top of `/` are excluded: they hide
    /// nothing, because path lookup starts beneath them.
    on: BTreeMap<(&'a [u8], &'a [u8]), &'a [u8]>,
}

impl<'a> Tree<'a> {
    fn new(all: &'a [Line<'a>]) -> Tree<'a> {
        let covering = all.iter().filter(|line| line.place != b"/");
        Tree {
            by_id: all.iter().map(|line| (line.id, line)).collect(),
            on: covering
                .map(|line| ((line.parent, line.place), line.id))
                .collect(),
        }
    }

    /// Returns a mount and its ancestors, excluding the root.
    fn way(&self, line: &'a Line<'a>) -> impl Iterator<Item = &'a Line<'a>> + '_ {
        let parent = |line: &&Line<'a>| self.by_id.get(line.parent).copied();
        let all = std::iter::successors(Some(line), parent).take(self.by_id.len());
        all.take_while(|line| line.place != b"/")
    }

    /// Returns `true` if the mount is hidden by another mount on the same directory or on a parent directory.
    fn is_covered(&self, line: &'a Line<'a>) -> bool {
        let has_cover = |line: &Line<'a>| {
            let places = (1..=line.place.len()).filter(|end| line.place.get(*end).is_none_or(|b| *b == b'/'));
            let mut found = places.filter_map(|end| self.on.get(&(line.parent, line.place.get(..end)?)));
            found.any(|id| *id != line.id)
        };
        self.on.contains_key(&(line.id, line.place)) || self.way(line).any(has_cover)
    }
}

/// Returns the local file systems in `mountinfo`, each once, at its shortest mount point. `init_mountinfo` is
/// the mount table of PID 1.
fn disks(mountinfo: &[u8], first: &[u8]) -> Vec<Mounted> {
    // One writable mount is enough to fill a disk, even a hidden one. Nix and ostree expose read-only mounts
    // and write through others.
    let (mut is_sealed, mut places) = (BTreeMap::new(), BTreeMap::new());
    for line in lines(first) {
        *is_sealed.entry(line.number).or_insert(true) &= line.is_readonly;
        places.insert(line.place, line.is_readonly);
    }
    let lines: Vec<Line<'_>> = lines(mountinfo).collect();
    let tree = Tree::new(&lines);
    let root = lines.iter().rfind(|line| line.place == b"/").map(|line| line.id);
    let is_asking = |line: &Line<'_>| ASKING.iter().any(|kind| line.kind.starts_with(kind.as_bytes()));
    let text = |field: &[u8]| unescape(field).to_string_lossy().into_owned();
    let all = lines.iter().filter_map(|line| {
        let is_of = |kinds: &[&str]| kinds.iter().any(|kind| kind.as_bytes() == line.kind);
        let has_device = line.device.starts_with(b"/dev/") && !line.kind.starts_with(b"fuse");
        let is_root = Some(line.id) == root;
        // In containers, on routers and in WSL 1, the root has a type that is not measured at other mount
        // points.
        let is_local = has_device || (is_root && is_of(&ROOTS)) || is_of(&WITHOUT_DEVICE);
        // Skip systemd credentials, which use one small file system per service.
        let is_small = line.place == b"/run/credentials" || line.place.starts_with(b"/run/credentials/");
        let is_hidden = || (line.place == b"/" && !is_root) || tree.is_covered(line);
        if !is_local || is_small || is_of(&IMAGES) || is_hidden() {
            return None;
        }
        Some(Mounted {
            may_hang: is_asking(line) || tree.way(line).any(is_asking),
            number: text(line.number),
            is_readonly: line.is_all_readonly || is_sealed.get(line.number) == Some(&true),
            has_failed: line.is_all_readonly && places.get(line.place) == Some(&false),
            device: text(line.device),
            place: unescape(line.place).into(),
            kind: text(line.kind),
        })
    });
    let mut found: Vec<Mounted> = Vec::new();
    for disk in all {
        let length = |place: &Path| place.as_os_str().len();
        match found.iter_mut().find(|known| known.number == disk.number) {
            Some(known) if length(&disk.place) < length(&known.place) => *known = disk,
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
    fn disks_are_found_once_and_nothing_else() {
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
            let disks = disks(own, first).into_iter();
            disks
                .map(|disk| (disk.device, disk.place.display().to_string(), disk.is_readonly))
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
        let expected = expected.map(|(device, place, is)| (device.to_string(), place.to_string(), is));
        assert_eq!(all(text, text), expected);
        // With `ProtectSystem=strict`, systemd presents all mounts as read-only.
        let strict = String::from_utf8_lossy(text).replace(" rw - ", " ro - ");
        let strict = strict.replace(" rw,relatime", " ro,relatime");
        assert_eq!(all(strict.as_bytes(), text), expected);
        assert!(all(text, strict.as_bytes()).iter().all(|disk| disk.2));
    }

    #[test]
    fn disks_that_the_kernel_has_given_up_are_told_from_those_that_are_mounted_to_be_read() {
        for (mount, kernel, expected) in [
            ("rw", "rw,errors=remount-ro", (false, false)),
            ("rw", "ro,errors=remount-ro", (true, true)),
            ("rw", "rw,errors=remount-ro,emergency_ro", (true, true)),
            ("ro", "ro", (true, false)),
            ("ro", "rw", (true, false)),
        ] {
            let line = format!("22 1 8:1 / / {mount},relatime - ext4 /dev/sda1 {kernel}\n");
            let disk = &disks(line.as_bytes(), line.as_bytes())[0];
            assert_eq!((disk.is_readonly, disk.has_failed), expected, "{line}");
        }
    }

    /// See prometheus/node_exporter#3261.
    #[test]
    fn a_disk_is_read_only_when_all_its_places_are() {
        let nix =
            "30 1 8:2 / /nix/store rw - ext4 /dev/sda2 rw\n31 30 8:2 / /nix/store ro - ext4 /dev/sda2 rw";
        let ostree = "30 1 8:2 /deploy / ro - xfs /dev/sda2 rw\n31 30 8:2 /var /var rw - xfs /dev/sda2 rw";
        for text in [nix, ostree] {
            let found = |text: &str| disks(text.as_bytes(), text.as_bytes())[0].is_readonly;
            assert!(!found(text) && found(&text.replace(" rw - ", " ro - ")), "{text}");
        }
    }

    /// In `mounts.txt`, a `?` marks the mount points that may hang.
    #[test]
    fn disks_of_machines_of_many_kinds() {
        for machine in include_str!("mounts.txt").split("==> ").skip(1) {
            let (name, text) = machine.split_once('\n').unwrap();
            let (mounts, places) = text.split_once("\n= ").unwrap();
            let found = disks(mounts.as_bytes(), mounts.as_bytes());
            let found: Vec<String> = found
                .iter()
                .map(|disk| disk.place.display().to_string() + if disk.may_hang { "?" } else { "" })
                .collect();
            assert_eq!(found.join(" "), places.trim(), "{name}");
        }
    }
}
