//! Tests of complete scans, on this host and on the recorded files of other hosts.

mod corpus;
mod other_machines;

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::symlink;
use std::process::{Child, Command, Stdio};

use sys::testing::TestTempDir;
use sys::time::MonotonicTime;

use super::*;
use crate::history::tests::LIMITS;

fn read_syscall_count() -> u64 {
    let text = fs::read("/proc/thread-self/io").unwrap();
    parse_number(find_field(&text, "syscr").unwrap()).unwrap()
}

/// Creates a root whose `/proc` has only the live entries of `pids`, and copies of the system-wide files. The other
/// processes, cgroups, mounts and interfaces of this host therefore cannot change the number of reads.
fn root_with_processes(pids: impl Iterator<Item = u32>) -> TestTempDir {
    let root = TestTempDir::new();
    let proc = root.0.join("proc");
    let metric_files = system::PROC_FILE_PARSERS.iter().map(|(name, _)| *name);
    for name in metric_files.chain(["version", "self/mountinfo"]) {
        if let Ok(text) = fs::read(Path::new("/proc").join(name)) {
            fs::create_dir_all(proc.join(name).parent().unwrap()).unwrap();
            fs::write(proc.join(name), text).unwrap();
        }
    }
    for table in ["tcp", "tcp6", "udp", "udp6"] {
        fs::write(proc.join("net").join(table), "").unwrap();
    }
    for pid in pids {
        symlink(format!("/proc/{pid}"), proc.join(pid.to_string())).unwrap();
    }
    root
}

/// Starts a process that has finished its startup and waits for input.
fn start_sleeper() -> Child {
    let mut command = Command::new("cat");
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.as_mut().unwrap().write_all(b"x").unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    child
}

#[test]
fn scans_live_processes_with_few_syscalls() {
    const SLEEPERS: u64 = 50;
    let me = std::process::id();
    let mut sleepers: Vec<Child> = (0..SLEEPERS).map(|_| start_sleeper()).collect();
    let root = root_with_processes(sleepers.iter().map(Child::id).chain([me]));
    let mut scan = MetricScanner::new(&root.0, 10_000).unwrap();
    let mut history = MetricHistory::new(LIMITS);
    let mut pass = |scan: &mut MetricScanner, number: u64| {
        history.begin_scan(MonotonicTime::from_millis(number * 2000));
        scan.scan(&mut history).unwrap();
    };
    (1..5).for_each(|number| pass(&mut scan, number));
    let before = read_syscall_count();
    (5..21).for_each(|number| pass(&mut scan, number));
    let calls = read_syscall_count() - before;
    for sleeper in &mut sleepers {
        sleeper.kill().unwrap();
        sleeper.wait().unwrap();
    }
    assert_eq!(scan.processes().count() as u64, SLEEPERS + 1);
    assert_eq!(Some(scan.boot_time()), scan.proc.boot_time());
    assert!(
        scan.kernel_release().starts_with(|c: char| c.is_ascii_digit()),
        "{}",
        scan.kernel_release()
    );
    let this_process = scan.processes().find(|process| process.pid == me).unwrap();
    assert!(
        this_process.rss > 1 << 20
            && this_process.cmdline.contains("cantal")
            && this_process.read_bytes.is_some()
    );
    assert_eq!(this_process.uid, nix::unistd::getuid().as_raw());
    let pid = me.to_string();
    assert!(history.get(&[("metric", "rss"), ("pid", &pid)]).is_some() || this_process.cgroup.is_some());
    assert!(history.get(&[("metric", "memory.MemTotal")]).unwrap().last().0 > 1 << 20);
    // A sleeping process needs fewer than two reads on average. The rest covers this process, its cgroup and the
    // system metrics.
    assert!(calls < 16 * (2 * SLEEPERS + 60), "{calls} calls");
}
