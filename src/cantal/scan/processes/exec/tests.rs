//! Tests of execve(2) detection. Making a process hang in execve(2) requires root and FUSE, so
//! `vm/tests/exec.sh` runs that test in a virtual machine.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use sys::process::{ChildWaitOptions, ForkParentOrChild, NamespaceFlags, exit_now, fork, wait};
use sys::time::MonotonicTime;

use super::*;
use crate::history::MetricHistory;
use crate::history::tests::LIMITS;
use crate::scan::MetricScanner;

/// The opcode of the FUSE request that closing a file sends.
const FUSE_FLUSH: u32 = 25;

#[test]
fn detects_exec_by_stack_only_address_space() {
    // The cases are: inside execve(2), a normal process, a kernel thread or zombie, gVisor (which reports
    // only two fields), and an empty file.
    let all = [
        "1 1 0 0 0 1 0\n",
        "730 453 425 5 0 89 0\n",
        "0 0 0 0 0 0 0\n",
        "730 453 0 0 0 0 0\n",
        "",
    ];
    let found = all.map(|text| has_only_stack(text.as_bytes()));
    assert_eq!(found, [true, false, false, false, false]);
}

/// Opens a file on a FUSE mount whose server then stops responding. Returns the file and the server's
/// descriptor. Closing the descriptor unblocks all waiters.
fn open_file_on_hung_fuse_mount(mount_point: &Path) -> (File, File) {
    let mut server = File::options().read(true).write(true).open("/dev/fuse").unwrap();
    let options = format!("fd={},rootmode=100000,user_id=0,group_id=0", server.as_raw_fd());
    File::create(mount_point).unwrap();
    mount(
        Some("dead"),
        mount_point,
        Some("fuse"),
        MsFlags::empty(),
        Some(&*options),
    )
    .unwrap();
    std::thread::scope(|scope| {
        let file = scope.spawn(|| File::open(mount_point).unwrap());
        // Reply to `FUSE_INIT` with protocol version 7.22, and then to `FUSE_OPEN`.
        for (words, length) in [([7_u32, 22], 24), ([0, 0], 16)] {
            let mut request = vec![0; 1 << 16];
            assert!(server.read(&mut request).unwrap() >= 16);
            let head = [16 + length, 0].map(u32::to_ne_bytes).concat();
            let mut reply = [&head, &request[8..16], &words.map(u32::to_ne_bytes).concat()].concat();
            reply.resize(16 + length as usize, 0);
            server.write_all(&reply).unwrap();
        }
        (file.join().unwrap(), server)
    })
}

#[test]
#[ignore = "for a virtual machine"]
fn a_process_that_hangs_in_exec_stops_no_pass() {
    let mut scan = MetricScanner::new(Path::new("/"), 10_000).unwrap();
    let (mut history, mut time) = (MetricHistory::new(LIMITS), 0);
    let mut run_scans = |scan: &mut MetricScanner| {
        for _ in 0..6 {
            std::thread::sleep(Duration::from_millis(200));
            time += 2000;
            history.begin_scan(MonotonicTime::from_millis(time));
            scan.scan(&mut history).unwrap();
        }
        history.latest("processes.count").unwrap() as usize
    };
    let name = |scan: &MetricScanner, pid| {
        scan.processes()
            .find(|process| process.pid == pid)
            .map(|process| process.name.clone())
    };
    // Start the agent's helper process before opening the file on the unresponsive FUSE mount. Otherwise the
    // helper would inherit the file and hang when closing it.
    run_scans(&mut scan);
    let (file, mut server) = open_file_on_hung_fuse_mount(Path::new("/tmp/dead"));
    // Fork directly, because `Command::spawn` waits for the child's execve(2) to finish. On kernels that
    // close a process's files before replacing its memory, `spawn` would hang together with the child.
    let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
        let _ = nix::unistd::execv(c"/bin/sleep", &[c"sleep", c"600"]);
        exit_now(127)
    };
    let pid = child.pid as u32;
    let mut request = vec![0; 1 << 16];
    assert!(server.read(&mut request).unwrap() >= 16);
    assert_eq!(request[4..8], FUSE_FLUSH.to_ne_bytes());
    let reader = std::thread::spawn(move || std::fs::read(format!("/proc/{pid}/io")).unwrap());
    let count = run_scans(&mut scan);
    // While execve(2) closes files, older kernels hold the lock that protects `/proc/PID/io`. On those
    // kernels, the metric scan must count the process without reading that file.
    let is_locked = !reader.is_finished();
    println!("the kernel locks `io` while execve closes files: {is_locked}");
    assert_eq!(name(&scan, pid).is_none(), is_locked);
    assert_eq!(count, scan.processes().len() + usize::from(is_locked));
    run_scans(&mut scan);
    assert_eq!(!reader.is_finished(), is_locked);
    drop(server);
    reader.join().unwrap();
    assert_eq!(run_scans(&mut scan), scan.processes().len());
    assert_eq!(name(&scan, pid).as_deref(), Some("sleep"));
    drop(file);
    child.signal(libc::SIGKILL).unwrap();
    wait(Some(child.pid), ChildWaitOptions::default()).unwrap();
}
