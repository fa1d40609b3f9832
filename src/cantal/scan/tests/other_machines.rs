//! End-to-end tests that scan simulated hosts, such as those in `other_machines.txt`, and check the
//! Prometheus output.

use std::path::Path;

use sys::testing::TestTempDir;
use sys::time::MonotonicTime;

use crate::history::MetricHistory;
use crate::history::tests::LIMITS;
use crate::prometheus::ExpositionFormat;
use crate::prometheus::dashboard::{render_scan_metrics, unpack};
use crate::scan::MetricScanner;
use crate::scan::host::proc_files::DISCOVERY_INTERVAL_SCANS;

struct SimulatedHost {
    root: TestTempDir,
    scan: MetricScanner,
    history: MetricHistory,
}

impl SimulatedHost {
    fn new(files: &str) -> SimulatedHost {
        let root = TestTempDir::new();
        std::fs::create_dir(root.0.join("proc")).unwrap();
        unpack(files, &root.0);
        SimulatedHost {
            scan: MetricScanner::new(&root.0, 1000).unwrap(),
            history: MetricHistory::new(LIMITS),
            root,
        }
    }

    /// Runs one scan and returns the `/metrics` response.
    fn scan_and_render(&mut self) -> String {
        self.history
            .begin_scan(MonotonicTime::from_millis((self.scan.scan_number + 1) * 2000));
        self.scan.scan(&mut self.history).unwrap();
        render_scan_metrics(&self.scan, &self.history, ExpositionFormat::Text)
    }
}

#[test]
fn fixture_hosts_export_expected_metrics() {
    let mut failures = Vec::new();
    let fixtures: Vec<&str> = include_str!("other_machines.txt")
        .split("\n## ")
        .skip(1)
        .collect();
    for text in &fixtures {
        let (files, expected) = text.split_once("\n=====\n").unwrap();
        let output = SimulatedHost::new(files).scan_and_render();
        for line in expected.lines().filter(|line| !line.is_empty()) {
            let is_satisfied = match line.strip_prefix("no ") {
                Some(start) => !output.lines().any(|actual| actual.starts_with(start)),
                None => output.lines().any(|actual| actual == line),
            };
            let name = line.trim_start_matches("no ").split(['{', ' ']).next().unwrap();
            let found: Vec<&str> = output.lines().filter(|actual| actual.starts_with(name)).collect();
            if !is_satisfied {
                failures.push(format!("{}: {line}: {found:#?}", text.lines().next().unwrap()));
            }
        }
    }
    assert!(
        failures.is_empty() && fixtures.len() > 15,
        "{}",
        failures.join("\n")
    );
}

/// Simulates a host with 512 CPUs, of which every second CPU is offline, as when SMT is disabled. The
/// simulated values of each CPU are derived from its number.
#[test]
fn each_of_256_cpus_has_its_own_metrics() {
    let each = |line: &dyn Fn(u32) -> String| (0..256).map(|n| line(2 * n)).collect::<String>();
    let files = [
        "==> proc/stat <==\ncpu  1 1 1 1\n".into(),
        each(&|n| format!("cpu{n} {n}00 0 0 7\n")),
        format!("intr 5{}\nctxt 9\n==> proc/interrupts <==\n", " 0".repeat(20_000)),
        each(&|n| format!(" CPU{n}")),
        "\nLOC:".into(),
        each(&|n| format!(" {n:10}")),
        "   Local timer interrupts\n==> proc/net/softnet_stat <==\n".into(),
        each(&|n| format!("{n:08x}{} {n:08x}\n", " 00000000".repeat(11))),
        each(&|n| format!("==> sys/devices/system/cpu/cpu{n}/cpufreq/scaling_cur_freq <==\n{n}\n")),
    ];
    let mut machine = SimulatedHost::new(&files.concat());
    // On a busy host, the agent's helper process may need more than one scan to read all CPU frequency files.
    let is_complete = |text: &String| text.matches("\nnode_cpu_scaling_frequency_hertz").count() == 256;
    let output = (0..200)
        .map(|_| machine.scan_and_render())
        .find(is_complete)
        .unwrap();
    for n in [2, 254, 256, 510] {
        for line in [
            format!("node_cpu_seconds_total{{cpu=\"{n}\",mode=\"user\"}} {n}"),
            format!(
                "node_interrupts_total{{cpu=\"{n}\",devices=\"\",info=\"Local timer interrupts\",type=\"LOC\"}} {n}"
            ),
            format!("node_softnet_processed_total{{cpu=\"{n}\"}} {n}"),
            format!("node_cpu_scaling_frequency_hertz{{cpu=\"{n}\"}} {n}000"),
            "node_context_switches_total 9".into(),
        ] {
            assert!(output.lines().any(|actual| actual == line), "{line}");
        }
    }
    assert!(!output.contains("cpu=\"1\""));
}

#[test]
fn first_raid_array_is_detected_without_restart() {
    let mut machine = SimulatedHost::new("");
    assert!(!machine.scan_and_render().contains("node_md_"));
    let array = "==> proc/mdstat <==\nmd0 : active raid1 sda1[0]\n      7 blocks [2/1] [U_]";
    unpack(array, &machine.root.0);
    assert!((0..DISCOVERY_INTERVAL_SCANS).any(|_| {
        machine
            .scan_and_render()
            .contains("node_md_disks_required{device=\"md0\"} 2")
    }));
}

/// See netdata/netdata#6077, where an interface's total received bytes were reported as the traffic of one
/// second.
#[test]
fn zero_interface_counters_are_accepted_only_if_they_persist() {
    let file = |bytes: u64| {
        format!(
            "==> proc/net/dev <==\nInter-|\n face |bytes errs|bytes\neth0: {bytes} {bytes} {bytes}\neth1: 0 0 0"
        )
    };
    let mut machine = SimulatedHost::new(&file(900));
    let mut counts = |bytes, passes| {
        unpack(&file(bytes), &machine.root.0);
        let output = (0..passes).map(|_| machine.scan_and_render()).last().unwrap();
        let lines = output.lines().filter(|line| line.starts_with("node_network_"));
        let mut found: Vec<&str> = lines
            .filter_map(|line| line.split_once('"'))
            .map(|(_, end)| end)
            .collect();
        found.sort_unstable();
        found.dedup();
        found.join(" ").replace("\"}", "")
    };
    assert_eq!(counts(900, 1), "eth0 900 eth1 0");
    assert_eq!(counts(0, 2), "eth0 900 eth1 0");
    assert_eq!(counts(950, 1), "eth0 950 eth1 0");
    assert_eq!(counts(0, 40), "eth0 0 eth1 0");
    assert_eq!(counts(70, 1), "eth0 70 eth1 0");
    assert_eq!(counts(5, 1), "eth0 5 eth1 0");
}

/// See prometheus/client_golang#289, where jitter in the start time made alert rules report restarts.
#[test]
fn boot_time_follows_clock_changes_but_ignores_jitter() {
    let mut machine = SimulatedHost::new("==> proc/stat <==\nbtime 1000");
    for (reported, expected) in [(1000, 1000), (1001, 1000), (999, 1000), (4600, 4600)] {
        unpack(&format!("==> proc/stat <==\nbtime {reported}"), &machine.root.0);
        machine.scan_and_render();
        assert_eq!(machine.scan.boot_time(), expected);
    }
}

/// Covers two quirks of lxcfs, which emulates `/proc` files in containers. In lxc/lxcfs#28, `/proc/stat` is
/// cut off before the `btime` line. In lxc/lxcfs#444, `/proc/uptime` counts from the start of the container,
/// while process start times count from the boot of the host.
#[test]
fn process_age_is_correct_in_a_container() {
    let mut machine = SimulatedHost::new(
        "==> proc/stat <==\ncpu  24413 119 25164 587859166\n==> proc/uptime <==\n0.41 0.41",
    );
    // The process started just after boot and has used one second of CPU time.
    let stat = format!(
        "==> proc/7/stat <==\n7 (sh) S 1 7 7 0 -1 0 0 0 0 0 100 0 0 0 20 0 1 0 50{}",
        " 0".repeat(30)
    );
    unpack(&stat, &machine.root.0);
    machine.scan_and_render();
    let started = sys::proc::ProcfsReader::open(Path::new("/proc"))
        .unwrap()
        .boot_time()
        .unwrap();
    let process = machine.scan.processes().next().unwrap();
    assert!(
        (process.start_timestamp / 1000).abs_diff(started) <= 2,
        "{process:?}"
    );
    assert!(
        process.young_percent.is_some_and(|percent| percent < 50),
        "{process:?}"
    );
}
