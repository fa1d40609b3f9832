//! Tests of the sysfs collector, with fake devices in a temporary directory.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use sys::testing::TestTempDir;
use sys::time::MonotonicTime;

use super::*;
use crate::history::tests::LIMITS;

/// Test harness that collects only the sysfs metrics, instead of running a full metric scan.
pub struct SysfsTestHarness {
    attributes: SysfsCollector,
    helper: ScanHelperClient,
    pub history: MetricHistory,
    scan_number: u64,
}

impl SysfsTestHarness {
    pub fn new(root: &Path) -> SysfsTestHarness {
        SysfsTestHarness {
            attributes: SysfsCollector::new(root),
            helper: ScanHelperClient::default(),
            history: MetricHistory::new(LIMITS),
            scan_number: 0,
        }
    }

    /// Runs `count` scans and returns the number of requests sent to the helper process.
    pub fn run_scans(&mut self, count: u64) -> usize {
        let mut requests = 0;
        for _ in 0..count {
            self.scan_number += 1;
            self.history
                .begin_scan(MonotonicTime::from_millis(self.scan_number * 2000));
            self.attributes.send_requests(&mut self.helper, self.scan_number);
            let deadline = Instant::now() + Duration::from_secs(60);
            while let Some((ScanHelperRequest::DeviceAttributes(request), response)) =
                self.helper.next_response(deadline)
            {
                assert_eq!(
                    self.attributes
                        .handle_response(&request, response, self.scan_number),
                    None
                );
                requests += 1;
            }
            self.attributes.record(&mut self.history);
        }
        requests
    }

    /// Returns the temperature that was recorded in the last scan.
    fn temperature(&self, chip: &str, sensor: &str) -> Option<f64> {
        let key = [
            ("chip", chip),
            ("metric", "sensor.temperature"),
            ("sensor", sensor),
        ];
        let (bits, age) = self.history.get(&key)?.last();
        (age == 0).then_some(f64::from_bits(bits))
    }
}

fn write(dir: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, format!("{text}\n")).unwrap();
    }
}

/// Creates a fake hwmon chip that reports 40 °C, for a device on a bus. Returns the directory of the device.
fn create_chip(root: &Path, number: u32, name: &str, (bus, device): (&str, &str)) -> PathBuf {
    let dir = root.join(format!("sys/class/hwmon/hwmon{number}"));
    write(&dir, &[("name", name), ("temp1_input", "40000")]);
    let (bus, device) = (
        root.join("sys/bus").join(bus),
        root.join("sys/devices").join(device),
    );
    fs::create_dir_all(&bus).unwrap();
    fs::create_dir_all(&device).unwrap();
    let _ = symlink(bus, device.join("subsystem"));
    symlink(&device, dir.join("device")).unwrap();
    device
}

#[test]
fn chips_have_cantal_and_node_exporter_names() {
    let all = [
        (
            "k10temp",
            ("pci", "pci0000:00/0000:00:18.3"),
            "pci_0000_00_18_3",
            "pci0000:00_0000:00:18_3",
        ),
        (
            "coretemp",
            ("platform", "platform/coretemp.0"),
            "platform_coretemp_0",
            "platform_coretemp_0",
        ),
        (
            "jc42",
            ("i2c", "pci0000:00/i2c-0/0-0018"),
            "i2c_0_0018",
            "i2c_0_0_0018",
        ),
        (
            "mt7996_phy0.0",
            ("ieee80211", "ieee80211/phy0"),
            "ieee80211_phy0",
            "ieee80211_phy0_mt7996_phy0_0",
        ),
        (
            "mt7996_phy0.1",
            ("ieee80211", "ieee80211/phy0"),
            "ieee80211_phy0_mt7996_phy0_1",
            "ieee80211_phy0_mt7996_phy0_1",
        ),
    ];
    let root = TestTempDir::new();
    for (number, (name, device, ..)) in (7..).zip(all) {
        create_chip(&root.0, number, name, device);
    }
    let mut bench = SysfsTestHarness::new(&root.0);
    bench.run_scans(1);
    for (.., cantal_name, exporter_name) in all {
        assert_eq!(
            bench.temperature(cantal_name, "temp1"),
            Some(40.0),
            "{cantal_name}"
        );
        assert_eq!(bench.attributes.chip_label(cantal_name), Some(exporter_name));
    }
}

#[test]
fn reads_and_refreshes_all_256_sensors_of_a_cpu() {
    let root = TestTempDir::new();
    let dir = root.0.join("sys/class/hwmon/hwmon0");
    write(&dir, &[("name", "coretemp")]);
    (1..=256).for_each(|n| write(&dir, &[(&format!("temp{n}_input"), &format!("{n}000"))]));
    let mut bench = SysfsTestHarness::new(&root.0);
    bench.run_scans(1);
    assert!((1..=256).all(|n| bench.temperature("coretemp", &format!("temp{n}")) == Some(f64::from(n))));
    write(&dir, &[("temp200_input", "-5500"), ("temp201_input", "")]);
    bench.run_scans(2 * DISCOVERY_INTERVAL_SCANS);
    let found = ["temp200", "temp201"].map(|sensor| bench.temperature("coretemp", sensor));
    assert_eq!(found, [Some(-5.5), None]);
}

/// See prometheus-community/smartctl_exporter#61, where polling prevented disks from spinning down.
#[test]
fn rotational_disk_is_polled_only_while_active() {
    let root = TestTempDir::new();
    let disk = create_chip(&root.0, 0, "drivetemp", ("scsi", "target0:0:0/0:0:0:0")).join("block/sda");
    let set_io_stats = |requests: u32, sectors: u32| {
        let stat = format!("  {requests} 0 800 9  7 0 {sectors} 9  0 {requests} 9");
        write(&disk, &[("queue/rotational", "1"), ("stat", &stat)]);
    };
    set_io_stats(5, 100);
    let mut bench = SysfsTestHarness::new(&root.0);
    assert_eq!(bench.run_scans(100), 0);
    set_io_stats(5, 108);
    assert_eq!(
        (0..40)
            .find(|_| bench.run_scans(1) == 1)
            .map(|_| bench.temperature("scsi_0_0_0_0", "temp1")),
        Some(Some(40.0))
    );
    // The temperature request itself does not count as disk activity.
    set_io_stats(6, 108);
    assert_eq!(bench.run_scans(100), 0);
    assert_eq!(bench.temperature("scsi_0_0_0_0", "temp1"), None);
}

/// See ClementTsang/bottom#1291, where reading the temperature woke a laptop's second GPU.
#[test]
fn suspended_gpu_is_not_polled() {
    let root = TestTempDir::new();
    let card = create_chip(&root.0, 0, "amdgpu", ("pci", "0000:03:00.0"));
    let small = create_chip(&root.0, 1, "ina3221", ("i2c", "1-0040"));
    write(&small, &[("power/runtime_status", "suspended")]);
    let mut bench = SysfsTestHarness::new(&root.0);
    for (status, expected) in [("suspended", None), ("active", Some(40.0)), ("suspended", None)] {
        write(&card, &[("power/runtime_status", status)]);
        bench.run_scans(READ_INTERVAL_SCANS + 1);
        assert_eq!(bench.temperature("pci_0000_03_00_0", "temp1"), expected);
        assert_eq!(bench.temperature("i2c_1_0040", "temp1"), Some(40.0));
    }
}

/// See scylladb/scylladb#21163, where each temperature read slowed Azure's disks for six seconds.
#[test]
fn nvme_disks_are_polled_once_a_minute_except_on_azure() {
    for (model, requests) in [
        ("Samsung SSD 980 PRO 1TB", 4),
        ("Microsoft NVMe Direct Disk v2   ", 0),
    ] {
        let root = TestTempDir::new();
        write(
            &create_chip(&root.0, 0, "nvme", ("nvme", "nvme/nvme0")),
            &[("model", model)],
        );
        let mut bench = SysfsTestHarness::new(&root.0);
        assert_eq!(bench.run_scans(120), requests, "{model}");
        assert_eq!(bench.temperature("nvme_nvme0", "temp1").is_some(), requests > 0);
    }
}

#[test]
fn slow_chip_is_polled_less_often() {
    let root = TestTempDir::new();
    create_chip(&root.0, 0, "ipmi", ("acpi", "ACPI000D:00"));
    let mut bench = SysfsTestHarness::new(&root.0);
    bench.run_scans(1);
    let request = ReadSysfsAttributesRequest {
        device_id: (root.0.join("sys/class/hwmon/hwmon0"), 0),
        files: vec!["temp1_input".into()],
    };
    let after_two_seconds = ScanHelperResponse {
        text: b"2000\x0041000".to_vec(),
        files: Vec::new(),
    };
    bench
        .attributes
        .handle_response(&request, Ok(after_two_seconds), 1);
    assert_eq!(bench.run_scans(99), 0);
    assert_eq!(bench.temperature("acpi_acpi000d_00", "temp1"), Some(41.0));
    assert_eq!(bench.run_scans(READ_INTERVAL_SCANS), 1);
}

#[test]
fn interface_labels_update_without_gaps() {
    let root = TestTempDir::new();
    let dir = root.0.join("sys/class/net/bond0");
    write(&root.0, &[("sys/class/net/bonding_masters", "bond0")]);
    let up = ("lower_eth0/bonding_slave/mii_status", "up");
    let down = ("lower_eth1/bonding_slave/mii_status", "down");
    write(
        &dir,
        &[
            ("duplex", "full"),
            ("flags", "0x1403"),
            ("bonding/mode", "1"),
            up,
            down,
        ],
    );
    let mut bench = SysfsTestHarness::new(&root.0);
    let mut duplex_labels = |passes| {
        bench.run_scans(passes);
        let bond = |metric| {
            bench
                .history
                .get(&[("master", "bond0"), ("metric", metric)])
                .unwrap()
                .last()
        };
        assert_eq!([bond("bond.interfaces"), bond("bond.active")], [(2, 0), (1, 0)]);
        let all = bench.history.series().filter(|view| view.last().1 == 0);
        let all = all.filter(|view| view.key().get("metric") == Some("link.info"));
        all.map(|view| format!("{:?}", view.key().get("duplex")))
            .collect::<String>()
    };
    (0..DISCOVERY_INTERVAL_SCANS + 2).for_each(|_| assert_eq!(duplex_labels(1), "Some(\"full\")"));
    fs::remove_file(dir.join("duplex")).unwrap();
    assert_eq!(duplex_labels(DISCOVERY_INTERVAL_SCANS), "None");
}
