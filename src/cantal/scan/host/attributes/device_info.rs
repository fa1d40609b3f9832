//! Discovers disks, network interfaces and bonds. Their descriptive attributes are exported as labels of a
//! series whose value is 1.

use std::fs;
use std::path::Path;

use super::files::{list_entries, read_trimmed};
use super::inventory::{SysfsInventory, SysfsValueConversion};

/// The udev properties of a disk, and the labels that they map to.
const UDEV_DISK_LABELS: [(&str, &str); 5] = [
    ("ID_MODEL", "model"),
    ("ID_PATH", "path"),
    ("ID_REVISION", "revision"),
    ("ID_SERIAL_SHORT", "serial"),
    ("ID_WWN", "wwn"),
];

fn non_empty_labels<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    pairs
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .copied()
        .collect()
}

impl SysfsInventory {
    /// Registers a time series with the constant `value` and the labels `pairs`. Labels with an empty value
    /// are omitted.
    fn add_info(&mut self, value: i64, pairs: &[(&str, &str)]) {
        self.add_static_value(value, &non_empty_labels(pairs));
    }

    /// Marks the physical disks and network interfaces, so that their metrics can be added up to the totals
    /// of the node. Devices that are layered on top of them, such as RAID arrays, bridges and tunnels, are
    /// not marked, because they would count the same bytes again.
    pub fn mark_physical_devices(&mut self, sys: &Path) {
        let is_virtual =
            |dir: &Path| fs::read_link(dir).is_ok_and(|to| to.iter().any(|part| part == "virtual"));
        for (name, _) in list_entries(&sys.join("block"), "")
            .iter()
            .filter(|(_, dir)| !is_virtual(dir))
        {
            self.add_static_value(1, &[("device", name), ("metric", "disk.physical")]);
        }
        let is_stacked = |dir: &Path| {
            list_entries(dir, "")
                .iter()
                .any(|(name, _)| name.starts_with("lower_"))
        };
        let mut interfaces = list_entries(&sys.join("class/net"), "");
        interfaces.retain(|(_, dir)| dir.is_dir());
        let (mut physical, virtual_interfaces): (Vec<_>, Vec<_>) =
            interfaces.into_iter().partition(|(_, dir)| !is_virtual(dir));
        if physical.is_empty() {
            // A container has no physical network interfaces, so count the virtual interfaces that connect it
            // to the outside instead.
            let is_uplink = |dir: &Path| {
                read_trimmed(&dir.join("iflink")) != read_trimmed(&dir.join("ifindex"))
                    && !dir.join("master").exists()
            };
            physical.extend(
                virtual_interfaces
                    .into_iter()
                    .filter(|(_, dir)| is_uplink(dir) && read_trimmed(&dir.join("iflink")) != "0"),
            );
        }
        for (name, _) in physical.iter().filter(|(_, dir)| !is_stacked(dir)) {
            self.add_static_value(1, &[("interface", name), ("metric", "link.physical")]);
        }
    }

    /// Adds a `disk.info` series for each whole disk in `blocks` (`/sys/block`). `properties` is the udev
    /// database, `/run/udev/data`.
    pub fn add_disks(&mut self, blocks: &Path, properties: &Path) {
        for (device, dir) in list_entries(blocks, "") {
            if ["loop", "ram"].iter().any(|kind| device.starts_with(kind)) {
                continue;
            }
            let number = read_trimmed(&dir.join("dev"));
            let (major, minor) = number.split_once(':').unwrap_or_default();
            let udev_data = fs::read(properties.join(format!("b{number}"))).unwrap_or_default();
            let udev_data = String::from_utf8_lossy(&udev_data);
            let property = |name: &str| {
                let lines = udev_data
                    .lines()
                    .filter_map(|line| line.strip_prefix("E:")?.split_once('='));
                lines
                    .filter(|(key, _)| *key == name)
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
            pairs.extend(UDEV_DISK_LABELS.map(|(udev_name, label)| (label, property(udev_name))));
            self.add_info(1, &pairs);
        }
    }

    /// Adds the `link.info` series that describes a network interface. For a bonding interface, also adds the
    /// numbers of its member interfaces.
    pub fn add_interface(&mut self, name: &str, dir: &Path) {
        let read_attribute = |file: &str| read_trimmed(&dir.join(file));
        let flags = u32::from_str_radix(read_attribute("flags").trim_start_matches("0x"), 16).unwrap_or(0);
        let pairs = [
            ("address", &*read_attribute("address")),
            (
                "adminstate",
                if flags & libc::IFF_UP as u32 == 0 {
                    "down"
                } else {
                    "up"
                },
            ),
            ("broadcast", &read_attribute("broadcast")),
            ("ifalias", &read_attribute("ifalias")),
            ("interface", name),
            ("metric", "link.info"),
            ("operstate", &read_attribute("operstate")),
        ];
        // Reading the `duplex` file calls into the driver and may block, so leave it to the agent's helper
        // process.
        self.add(
            dir,
            "duplex",
            SysfsValueConversion::Label,
            &non_empty_labels(&pairs),
        );
        if !dir.join("bonding").exists() {
            return;
        }
        // Do not read the `bonding/slaves` file, because that read waits for the kernel's global lock on all
        // network interfaces.
        let mut members = list_entries(dir, "");
        members.retain(|(name, _)| name.starts_with("lower_") || name.starts_with("slave_"));
        let is_up = |part: &Path| read_trimmed(&part.join("bonding_slave/mii_status")) == "up";
        let up = members.iter().filter(|(_, part)| is_up(part)).count();
        for (metric, count) in [("bond.interfaces", members.len()), ("bond.active", up)] {
            self.add_info(count as i64, &[("master", name), ("metric", metric)]);
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    /// Returns the names of the physical devices in a fake `/sys`. Each device is given as its path below
    /// `devices` and its files as `NAME=CONTENT`.
    fn physical(class: &str, devices: &[(&str, &str)]) -> Vec<String> {
        let sys = TestTempDir::new();
        fs::create_dir_all(sys.0.join(class)).unwrap();
        for (device_path, files) in devices {
            let dir = sys.0.join("devices").join(device_path);
            fs::create_dir_all(&dir).unwrap();
            for (name, content) in files.split(' ').filter_map(|file| file.split_once('=')) {
                fs::write(dir.join(name), content).unwrap();
            }
            std::os::unix::fs::symlink(&dir, sys.0.join(class).join(dir.file_name().unwrap())).unwrap();
        }
        let mut inventory = SysfsInventory::default();
        inventory.mark_physical_devices(&sys.0);
        let mut names: Vec<String> = inventory
            .static_values
            .iter()
            .map(|(key, ..)| key.pairs().next().unwrap().1.into())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn stacked_disks_are_not_counted_twice() {
        let paths = [
            "pci0/ata1/block/sata1",
            "pci0/nvme/nvme0/nvme0c0n1",
            "vbd-51713/block/xvda1",
            "virtual/nvme-subsystem/nvme-subsys0/nvme0n1",
            "virtual/block/md0",
            "virtual/block/zram0",
        ];
        assert_eq!(
            physical("block", &paths.map(|device_path| (device_path, ""))),
            ["nvme0c0n1", "sata1", "xvda1"]
        );
    }

    #[test]
    fn stacked_interfaces_are_not_counted_twice() {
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
