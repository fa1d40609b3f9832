//! Discovers disks, network interfaces and bonds. Their descriptive attributes are exported as labels of a
//! series whose value is 1.

use std::fs;
use std::path::Path;

use super::{entries, line, Found, Unit};

/// The udev properties of a disk, and the labels that they map to.
const DISK: [(&str, &str); 5] = [
    ("ID_MODEL", "model"),
    ("ID_PATH", "path"),
    ("ID_REVISION", "revision"),
    ("ID_SERIAL_SHORT", "serial"),
    ("ID_WWN", "wwn"),
];

fn not_empty<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    pairs
        .iter()
        .filter(|(_, word)| !word.is_empty())
        .copied()
        .collect()
}

impl Found {
    /// Registers a static value, omitting labels with an empty value.
    fn tell(&mut self, value: i64, pairs: &[(&str, &str)]) {
        self.note(value, &not_empty(pairs));
    }

    /// Marks the physical disks and interfaces, whose metrics add up to the totals of the node. Devices
    /// layered on top of them, such as RAID arrays, bridges and tunnels, would count the same bytes again.
    pub fn physical(&mut self, sys: &Path) {
        let is_virtual =
            |dir: &Path| fs::read_link(dir).is_ok_and(|to| to.iter().any(|part| part == "virtual"));
        for (name, _) in entries(&sys.join("block"), "")
            .iter()
            .filter(|(_, dir)| !is_virtual(dir))
        {
            self.note(1, &[("device", name), ("metric", "disk.physical")]);
        }
        let is_stacked = |dir: &Path| {
            entries(dir, "")
                .iter()
                .any(|(name, _)| name.starts_with("lower_"))
        };
        let mut all = entries(&sys.join("class/net"), "");
        all.retain(|(_, dir)| dir.is_dir());
        let (mut found, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, dir)| !is_virtual(dir));
        if found.is_empty() {
            // A container has only virtual interfaces, so use the ones that connect it to the outside.
            let leads_out = |dir: &Path| {
                line(&dir.join("iflink")) != line(&dir.join("ifindex")) && !dir.join("master").exists()
            };
            found.extend(
                others
                    .into_iter()
                    .filter(|(_, dir)| leads_out(dir) && line(&dir.join("iflink")) != "0"),
            );
        }
        for (name, _) in found.iter().filter(|(_, dir)| !is_stacked(dir)) {
            self.note(1, &[("interface", name), ("metric", "link.physical")]);
        }
    }

    /// Adds a `disk.info` series for each whole disk in `blocks` (`/sys/block`). `properties` is the udev
    /// database, `/run/udev/data`.
    pub fn disks(&mut self, blocks: &Path, properties: &Path) {
        for (device, dir) in entries(blocks, "") {
            if ["loop", "ram"].iter().any(|kind| device.starts_with(kind)) {
                continue;
            }
            let number = line(&dir.join("dev"));
            let (major, minor) = number.split_once(':').unwrap_or_default();
            let known = fs::read(properties.join(format!("b{number}"))).unwrap_or_default();
            let known = String::from_utf8_lossy(&known);
            let property = |name: &str| {
                let lines = known
                    .lines()
                    .filter_map(|line| line.strip_prefix("E:")?.split_once('='));
                lines
                    .filter(|(known, _)| *known == name)
                    .map(|(_, value)| value)
                    .next_back()
                    .unwrap_or_default()
            };
            let mut pairs = vec![
                ("device", &*device),
                ("major", major),
                ("metric", "disk.info"),
                ("minor", minor),
            ];
            pairs.extend(DISK.map(|(theirs, ours)| (ours, property(theirs))));
            self.tell(1, &pairs);
        }
    }

    /// Adds the `link.info` series of a network interface and, for a bond, its member counts.
    pub fn interface(&mut self, name: &str, dir: &Path) {
        let word = |file: &str| line(&dir.join(file));
        let flags = u32::from_str_radix(word("flags").trim_start_matches("0x"), 16).unwrap_or(0);
        let pairs = [
            ("address", &*word("address")),
            (
                "adminstate",
                if flags & libc::IFF_UP as u32 == 0 {
                    "down"
                } else {
                    "up"
                },
            ),
            ("broadcast", &word("broadcast")),
            ("ifalias", &word("ifalias")),
            ("interface", name),
            ("metric", "link.info"),
            ("operstate", &word("operstate")),
        ];
        // Reading `duplex` calls into the driver, so the helper process has to do it.
        self.add(dir, "duplex", Unit::Word, &not_empty(&pairs));
        if !dir.join("bonding").exists() {
            return;
        }
        // Avoid `bonding/slaves`, because reading it waits for the global lock on all interfaces.
        let mut parts = entries(dir, "");
        parts.retain(|(name, _)| name.starts_with("lower_") || name.starts_with("slave_"));
        let is_up = |part: &Path| line(&part.join("bonding_slave/mii_status")) == "up";
        let up = parts.iter().filter(|(_, part)| is_up(part)).count();
        for (metric, count) in [("bond.interfaces", parts.len()), ("bond.active", up)] {
            self.tell(count as i64, &[("master", name), ("metric", metric)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    /// Returns the names of the physical devices in a fake `/sys`. Each device is given as its path below
    /// `devices` and its files as `NAME=CONTENT`.
    fn physical(class: &str, devices: &[(&str, &str)]) -> Vec<String> {
        let sys = Temp::new();
        fs::create_dir_all(sys.0.join(class)).unwrap();
        for (place, files) in devices {
            let dir = sys.0.join("devices").join(place);
            fs::create_dir_all(&dir).unwrap();
            for (name, content) in files.split(' ').filter_map(|file| file.split_once('=')) {
                fs::write(dir.join(name), content).unwrap();
            }
            std::os::unix::fs::symlink(&dir, sys.0.join(class).join(dir.file_name().unwrap())).unwrap();
        }
        let mut found = Found::default();
        found.physical(&sys.0);
        let mut names: Vec<String> = found
            .notes
            .iter()
            .map(|(key, ..)| key.pairs().next().unwrap().1.into())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn what_lies_on_other_disks_is_not_counted_again() {
        let places = [
            "pci0/ata1/block/sata1",
            "pci0/nvme/nvme0/nvme0c0n1",
            "vbd-51713/block/xvda1",
            "virtual/nvme-subsystem/nvme-subsys0/nvme0n1",
            "virtual/block/md0",
            "virtual/block/zram0",
        ];
        assert_eq!(
            physical("block", &places.map(|place| (place, ""))),
            ["nvme0c0n1", "sata1", "xvda1"]
        );
    }

    #[test]
    fn what_runs_on_other_interfaces_is_not_counted_again() {
        let host = [
            ("pci0/net/eno1", "master=vmbr0"),
            ("platform/switch/net/lan1", "lower_eno1="),
            ("virtual/net/vmbr0", "lower_eno1="),
            ("virtual/net/eno1.100", "lower_eno1= iflink=2 ifindex=5"),
            ("virtual/net/wg0", ""),
        ];
        assert_eq!(physical("class/net", &host), ["eno1"]);
        let container = [
            ("virtual/net/lo", "iflink=1 ifindex=1"),
            ("virtual/net/tunl0", "iflink=0 ifindex=2"),
            ("virtual/net/eth0", "iflink=18 ifindex=17"),
            ("virtual/net/eth0.7", "iflink=17 ifindex=3 lower_eth0="),
            ("virtual/net/veth1", "iflink=4 ifindex=5 master=docker0"),
        ];
        assert_eq!(physical("class/net", &container), ["eth0"]);
    }
}
