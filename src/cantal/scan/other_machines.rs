//! End-to-end tests that scan simulated hosts, such as those in `other_machines.txt`, and check the
//! Prometheus output.

use std::path::Path;

use super::sources::LOOK;
use super::Scan;
use crate::cantal::history::{tests::LIMITS, History};
use crate::cantal::prometheus::dashboard::{text_of, unpack};
use crate::cantal::prometheus::Format;
use crate::sys::fs::tests::Temp;

struct Machine {
    root: Temp,
    scan: Scan,
    history: History,
}

impl Machine {
    fn new(files: &str) -> Machine {
        let root = Temp::new();
        std::fs::create_dir(root.0.join("proc")).unwrap();
        unpack(files, &root.0);
        Machine {
            scan: Scan::new(&root.0, 1000).unwrap(),
            history: History::new(LIMITS),
            root,
        }
    }

    /// Runs one scan and returns the `/metrics` response.
    fn shown(&mut self) -> String {
        self.history.begin((self.scan.pass + 1) * 2000);
        self.scan.pass(&mut self.history).unwrap();
        text_of(&self.scan, &self.history, Format::Text)
    }
}

#[test]
fn machines_of_strangers_have_the_right_numbers() {
    let mut wrong = Vec::new();
    let all: Vec<&str> = include_str!("other_machines.txt")
        .split("\n## ")
        .skip(1)
        .collect();
    for text in &all {
        let (files, expected) = text.split_once("\n=====\n").unwrap();
        let shown = Machine::new(files).shown();
        for line in expected.lines().filter(|line| !line.is_empty()) {
            let is_right = match line.strip_prefix("no ") {
                Some(start) => !shown.lines().any(|known| known.starts_with(start)),
                None => shown.lines().any(|known| known == line),
            };
            let name = line.trim_start_matches("no ").split(['{', ' ']).next().unwrap();
            let found: Vec<&str> = shown.lines().filter(|known| known.starts_with(name)).collect();
            if !is_right {
                wrong.push(format!("{}: {line}: {found:#?}", text.lines().next().unwrap()));
            }
        }
    }
    assert!(wrong.is_empty() && all.len() > 15, "{}", wrong.join("\n"));
}

/// Each value equals the number of its CPU. Every second one of 512 CPUs is offline, as when SMT is disabled.
#[test]
fn each_of_256_processors_has_its_own_numbers() {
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
    let mut machine = Machine::new(&files.concat());
    // On a busy host, the helper process may need more than one scan.
    let is_whole = |text: &String| text.matches("\nnode_cpu_scaling_frequency_hertz").count() == 256;
    let shown = (0..200).map(|_| machine.shown()).find(is_whole).unwrap();
    for n in [2, 254, 256, 510] {
        for line in [
            format!("node_cpu_seconds_total{{cpu=\"{n}\",mode=\"user\"}} {n}"),
            format!("node_interrupts_total{{cpu=\"{n}\",devices=\"\",info=\"Local timer interrupts\",type=\"LOC\"}} {n}"),
            format!("node_softnet_processed_total{{cpu=\"{n}\"}} {n}"),
            format!("node_cpu_scaling_frequency_hertz{{cpu=\"{n}\"}} {n}000"),
            "node_context_switches_total 9".into(),
        ] {
            assert!(shown.lines().any(|known| known == line), "{line}");
        }
    }
    assert!(!shown.contains("cpu=\"1\""));
}

#[test]
fn the_first_array_is_seen_without_a_restart() {
    let mut machine = Machine::new("");
    assert!(!machine.shown().contains("node_md_"));
    let array = "==> proc/mdstat <==\nmd0 : active raid1 sda1[0]\n      7 blocks [2/1] [U_]";
    unpack(array, &machine.root.0);
    assert!((0..LOOK).any(|_| machine
        .shown()
        .contains("node_md_disks_required{device=\"md0\"} 2")));
}

/// See netdata/netdata#6077, where an interface's total received bytes were reported as the traffic of one
/// second.
#[test]
fn zeros_of_an_interface_are_believed_when_they_last() {
    let file = |bytes: u64| {
        format!("==> proc/net/dev <==\nInter-|\n face |bytes errs|bytes\neth0: {bytes} {bytes} {bytes}\neth1: 0 0 0")
    };
    let mut machine = Machine::new(&file(900));
    let mut counts = |bytes, passes| {
        unpack(&file(bytes), &machine.root.0);
        let shown = (0..passes).map(|_| machine.shown()).last().unwrap();
        let lines = shown.lines().filter(|line| line.starts_with("node_network_"));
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
fn the_time_of_the_start_follows_a_clock_that_is_set_but_does_not_tremble() {
    let mut machine = Machine::new("==> proc/stat <==\nbtime 1000");
    for (told, expected) in [(1000, 1000), (1001, 1000), (999, 1000), (4600, 4600)] {
        unpack(&format!("==> proc/stat <==\nbtime {told}"), &machine.root.0);
        machine.shown();
        assert_eq!(machine.scan.boot_time(), expected);
    }
}

/// Covers two lxcfs quirks. In lxc/lxcfs#28, `/proc/stat` ends before `btime`. In lxc/lxcfs#444,
/// `/proc/uptime` refers to the container, while process start times refer to the boot of the host.
#[test]
fn processes_in_a_container_have_their_age() {
    let mut machine =
        Machine::new("==> proc/stat <==\ncpu  24413 119 25164 587859166\n==> proc/uptime <==\n0.41 0.41");
    // The process started just after boot and has used one second of CPU time.
    let stat = format!(
        "==> proc/7/stat <==\n7 (sh) S 1 7 7 0 -1 0 0 0 0 0 100 0 0 0 20 0 1 0 50{}",
        " 0".repeat(30)
    );
    unpack(&stat, &machine.root.0);
    machine.shown();
    let started = crate::sys::proc::Proc::open(Path::new("/proc"))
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
