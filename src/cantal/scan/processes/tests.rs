//! Tests of process tracking against the real `/proc`.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::*;
use crate::cantal::scan::units::system_units;
use crate::sys::time::MonotonicTime;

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
