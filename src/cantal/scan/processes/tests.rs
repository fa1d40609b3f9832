//! Tests of process tracking, against the real `/proc` and against copies of its files.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use sys::testing::TestTempDir;
use sys::time::MonotonicTime;

use super::*;
use crate::scan::units::system_units;

#[test]
fn detects_hidepid_mount_option() {
    for (options, expected) in [
        ("rw", false),
        ("rw,hidepid=invisible", true),
        ("rw,hidepid=0,gid=5", false),
        ("rw,gid=5,hidepid=2", true),
    ] {
        let text =
            format!("22 1 0:21 / /proc rw - proc proc {options}\n23 1 0:5 / /dev rw - devtmpfs udev rw\n");
        assert_eq!(has_hidepid(text.as_bytes()), expected, "{options}");
    }
}

#[test]
fn sleeping_process_is_skipped_until_it_runs() {
    let proc = ProcfsReader::open(Path::new("/proc")).unwrap();
    let mut child = Command::new("cat")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut tracked = ProcessStatsReader::open(&proc, child.id()).unwrap();
    let mut buffer = Vec::new();
    let mut wait_until = |tracked: &mut ProcessStatsReader, sleeps: bool| {
        let start = MonotonicTime::now();
        while tracked.has_slept(&mut buffer) != sleeps {
            assert!(MonotonicTime::now() < start + Duration::from_secs(60), "{sleeps}");
            tracked.read(&mut buffer, system_units()).unwrap();
        }
    };
    // After starting, `cat` blocks on its input.
    wait_until(&mut tracked, true);
    child.stdin.as_ref().unwrap().write_all(b"x").unwrap();
    wait_until(&mut tracked, false);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(!tracked.has_slept(&mut buffer) && tracked.read(&mut buffer, system_units()).is_none());
}

const PARENT: u32 = 1;
const SHELL: u32 = 2;
const JOB: u32 = 3;

/// A `/proc` with a parent, its shell, and the shell's job, which has written 1000 bytes.
struct SimulatedJobTree {
    dir: TestTempDir,
    collector: ProcessMetricCollector,
}

impl SimulatedJobTree {
    fn new() -> SimulatedJobTree {
        let mut tree = SimulatedJobTree {
            dir: TestTempDir::new(),
            collector: ProcessMetricCollector::new(system_units(), 100),
        };
        for (pid, written) in [(PARENT, 0), (SHELL, 0), (JOB, 1000)] {
            std::fs::create_dir(tree.dir.0.join(pid.to_string())).unwrap();
            let stat = format!("{pid} (sh) S {}{}", pid - 1, " 0".repeat(48));
            tree.write(pid, "stat", &stat);
            tree.set_written(pid, written);
        }
        // The first scan only opens the `io` files.
        assert_eq!([tree.scan(), tree.scan()], [None, Some(0)]);
        tree
    }

    fn write(&self, pid: u32, name: &str, text: &str) {
        std::fs::write(self.dir.0.join(format!("{pid}/{name}")), text).unwrap();
    }

    fn set_written(&self, pid: u32, bytes: u64) {
        self.write(pid, "io", &format!("read_bytes: 0\nwrite_bytes: {bytes}\n"));
    }

    fn exit(&self, pid: u32) {
        self.write(pid, "stat", "");
    }

    /// Returns the bytes that the parent is reported to have written.
    fn scan(&mut self) -> Option<u64> {
        let mut proc = ProcfsReader::open(&self.dir.0).unwrap();
        let mut cgroups = CgroupCollector::new(b"");
        self.collector.read(&mut proc, &mut cgroups, 1, false).unwrap();
        self.collector.tracked[&PARENT].process.write_bytes
    }
}

#[test]
fn child_io_is_subtracted_if_the_child_exits_during_a_scan() {
    let mut tree = SimulatedJobTree::new();
    // Each scan reads the parent of a process just before that process exits.
    for pid in [JOB, SHELL] {
        tree.exit(pid);
        assert_eq!(tree.scan(), Some(0));
    }
    tree.set_written(PARENT, 1007);
    assert_eq!(tree.scan(), Some(7));
}

#[test]
fn child_io_is_subtracted_if_the_parent_is_in_exec() {
    let mut tree = SimulatedJobTree::new();
    tree.exit(JOB);
    tree.exit(SHELL);
    tree.set_written(PARENT, 1007);
    tree.write(PARENT, "statm", "33 1 0 0 0 33 0");
    assert_eq!([tree.scan(), tree.scan()], [Some(0); 2]);
    tree.write(PARENT, "statm", "600 200 180 5 0 90 0");
    assert_eq!(tree.scan(), Some(7));
}

#[test]
fn io_of_a_child_that_was_not_reaped_does_not_hide_later_writes() {
    let mut tree = SimulatedJobTree::new();
    tree.exit(JOB);
    tree.exit(SHELL);
    assert_eq!([tree.scan(), tree.scan()], [Some(0); 2]);
    tree.set_written(PARENT, 7);
    assert_eq!(tree.scan(), Some(7));
}
