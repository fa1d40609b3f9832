//! How full the disks are.
//!
//! File systems of the network are left to their servers. Disks that several machines share, and those that are reached through the
//! network, may never answer: the helper asks them, and their numbers are one pass late.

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

/// The list is read again after so many passes: that the kernel has made a disk read-only is not told as a change of it.
const LOOK: u64 = 15;

/// Kinds of this machine whose source is no device.
const WITHOUT_DEVICE: [&str; 5] = ["bcachefs", "jffs2", "tmpfs", "ubifs", "zfs"];
/// Kinds that count only as the root.
const ROOTS: [&str; 4] = ["lxfs", "overlay", "simfs", "wslfs"];
/// Images are always full.
const IMAGES: [&str; 5] = ["cramfs", "erofs", "iso9660", "romfs", "squashfs"];
/// How the names of those begin that ask another machine or program; those of clusters do for their locks, though they have a device.
/// What is mounted below them is reached through them.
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

/// A mounted disk.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Mounted {
    /// `8:1`, by which the kernel tells file systems apart.
    number: String,
    device: String,
    place: PathBuf,
    kind: String,
    is_readonly: bool,
    /// It is mounted for writing, and yet the kernel refuses that: so it is after errors.
    has_failed: bool,
    may_hang: bool,
}

/// How a disk was in the last pass.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    /// Where it is mounted.
    pub place: String,
    /// Bytes.
    pub used: u64,
    pub available: u64,
    /// Inodes; 0 where there is no limit.
    pub files: u64,
    pub files_free: u64,
    pub is_readonly: bool,
    /// It is meant to be written to: it is mounted so, or was when it was seen first.
    pub is_for_writing: bool,
}

/// All of them.
#[derive(Debug)]
pub struct Filesystems {
    list: Option<Kept>,
    /// As the first process sees them: a service manager may show this one all disks as read-only.
    first: Option<Kept>,
    mounted: Vec<Mounted>,
    /// Whether each was read-only when it was seen first, by its number and place.
    at_first: BTreeMap<(String, PathBuf), bool>,
    pub remote: Remote,
    pub disks: Vec<Disk>,
    /// `/proc` is mounted so that users see only their own processes.
    pub hides_processes: bool,
}

impl Filesystems {
    /// `list` and `first`: the kernel's `self/mountinfo` and `1/mountinfo`.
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

    /// Records sizes, bytes, and numbers of files.
    pub fn record(&mut self, history: &mut History, pass: u64, buffer: &mut Vec<u8>) {
        // The place of a disk that is gone has the numbers of the one below it.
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
            let space = match disk.may_hang {
                true => self.remote.take(&disk.place),
                false => Some(space(&disk.place).ok()),
            };
            let Some(space) = space else { continue };
            record("filesystem.error", u64::from(space.is_none()));
            // Without a size there is nothing that could be full.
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

    /// Reads which there are.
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

/// Whether options of a mount have `ro`. ext4 of Linux 6.15 and later has a word of its own for what it does after errors.
fn is_readonly(options: &[u8]) -> bool {
    options
        .split(|b| *b == b',')
        .any(|option| option == b"ro" || option == b"emergency_ro")
}

/// Those of mountinfo that are on this machine, each at the shortest of its places. `first`: the mountinfo of the first process.
fn disks(mountinfo: &[u8], first: &[u8]) -> Vec<Mounted> {
    let place_and_options = |line| {
        let mut fields = <[u8]>::split(line, |b| *b == b' ').skip(4);
        Some((fields.next()?, is_readonly(fields.next()?)))
    };
    let first: BTreeMap<&[u8], bool> = first
        .split(|b| *b == b'\n')
        .filter_map(place_and_options)
        .collect();
    let (mut all, mut asking): (Vec<Mounted>, Vec<PathBuf>) = Default::default();
    for line in mountinfo.split(|b| *b == b'\n') {
        let fields: Vec<&[u8]> = line.split(|b| *b == b' ').collect();
        let Some(dash) = fields.iter().position(|field| *field == b"-") else {
            continue;
        };
        let (Some(number), Some(place), [kind, device, options, ..]) = (
            fields.get(2),
            fields.get(4),
            fields.get(dash + 1..).unwrap_or_default(),
        ) else {
            continue;
        };
        let text = |field: &[u8]| unescape(field).to_string_lossy().into_owned();
        let mut disk = Mounted {
            may_hang: false,
            number: text(number),
            // The kernel has made all of it read-only, or this place is mounted so.
            is_readonly: is_readonly(options) || first.get(*place).copied().unwrap_or(false),
            has_failed: is_readonly(options) && first.get(*place) == Some(&false),
            device: text(device),
            place: unescape(place).into(),
            kind: text(kind),
        };
        let is_asking = ASKING.iter().any(|kind| disk.kind.starts_with(kind));
        let has_device = disk.device.starts_with("/dev/") && !disk.kind.starts_with("fuse");
        disk.may_hang = is_asking || asking.iter().any(|above| disk.place.starts_with(above));
        // In containers, on routers and in WSL 1 the root is of a kind that is no disk elsewhere.
        let is_root = disk.place == Path::new("/") && ROOTS.contains(&&*disk.kind);
        let is_local = has_device || is_root || WITHOUT_DEVICE.contains(&&*disk.kind);
        // Secrets of services have a file system each.
        let is_small = disk.place.starts_with("/run/credentials");
        // What lies below a later mount cannot be asked.
        all.retain(|below| below.place != disk.place);
        if is_asking && disk.place != Path::new("/") {
            all.retain(|below| !below.place.starts_with(&disk.place));
            asking.push(disk.place.clone());
        }
        if is_local && !is_small && !IMAGES.contains(&&*disk.kind) {
            all.push(disk);
        }
    }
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
        // systemd shows them so with `ProtectSystem=strict`.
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

    /// `?` marks those that may hang.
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
