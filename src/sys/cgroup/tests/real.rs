//! Tests against the host's real cgroup hierarchies. They are skipped without permission to create cgroups.

use std::fs;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use super::super::*;
use crate::process::{
    ChildWaitOptions, ChildWaitStatus, ForkOptions, ForkParentOrChild, NamespaceFlags, exit_now, fork, kill,
    wait,
};

fn kill_all(scope: &ContainerCgroup) {
    for pid in scope.processes().unwrap() {
        kill(pid, libc::SIGKILL).unwrap();
    }
}

/// A parent cgroup for one test's containers, created in the host's real cgroup hierarchies and removed on
/// drop.
struct HostTestCgroupSlice {
    cgroups: CgroupManager,
}

impl HostTestCgroupSlice {
    /// Creates the test's parent cgroup. Reports the test as skipped and returns `None` if this user cannot
    /// create cgroups.
    fn new(test: &str) -> Option<HostTestCgroupSlice> {
        let name = format!("orchestration-{test}-{}.slice", std::process::id());
        let options = CgroupDetectionOptions {
            name: &name,
            controllers: &[],
            tree_pid: Some(1),
        };
        let cgroups = CgroupManager::detect(&options).and_then(|cgroups| cgroups.prepare().map(|()| cgroups));
        match cgroups {
            Ok(cgroups) => Some(HostTestCgroupSlice { cgroups }),
            Err(e) => {
                let needed = std::env::var_os("ORCHESTRATION_NEEDS_CGROUPS").is_some();
                assert!(!needed, "{test}: no control groups of our own: {e}");
                crate::testing::skip("needs permission to create cgroups");
                None
            }
        }
    }
}

impl Drop for HostTestCgroupSlice {
    fn drop(&mut self) {
        for hierarchy in &self.cgroups.hierarchies {
            hierarchy.remove_slice();
        }
    }
}

/// Forks a child process that starts inside the v2 cgroup of `scope`, if `scope` has one.
fn fork_into(scope: &ContainerCgroup) -> ForkParentOrChild {
    let options = ForkOptions {
        cgroup: scope.clone_into_fd(),
        ..NamespaceFlags::empty().into()
    };
    fork(options).unwrap()
}

/// Forks a process that sleeps in the cgroup until it is killed, and returns its PID.
fn spawn_sleeper(scope: &ContainerCgroup) -> i32 {
    match fork_into(scope) {
        ForkParentOrChild::Parent(child) => {
            scope.add_process(child.pid).unwrap();
            child.pid
        }
        ForkParentOrChild::Child => {
            std::thread::sleep(Duration::from_secs(60));
            exit_now(1)
        }
    }
}

fn test_deadline() -> Option<Instant> {
    Some(Instant::now() + Duration::from_secs(20))
}

#[test]
fn creates_populates_empties_and_removes_cgroup() {
    let Some(real) = HostTestCgroupSlice::new("life") else {
        return;
    };
    let limits = CgroupLimits {
        memory: Some(64 << 20),
        cpu_shares: Some(512),
        pids: Some(20),
        ..CgroupLimits::default()
    };
    let scope = real.cgroups.create("app/web.0", &limits).unwrap();
    assert_eq!(scope.limit_warnings(), [] as [String; 0]);
    let pids = [spawn_sleeper(&scope), spawn_sleeper(&scope)];
    let mut members = scope.processes().unwrap();
    members.sort_unstable();
    assert_eq!(members, {
        let mut p = pids;
        p.sort_unstable();
        p
    });
    assert!(scope.remove().is_err(), "a group with processes cannot go");
    assert!(
        !scope
            .wait_empty(Some(Instant::now() + Duration::from_millis(10)))
            .unwrap()
    );
    kill_all(&scope);
    for pid in pids {
        let (_, status) = wait(Some(pid), ChildWaitOptions::default()).unwrap().unwrap();
        assert_eq!(status, ChildWaitStatus::Signaled(libc::SIGKILL));
    }
    assert!(scope.wait_empty(test_deadline()).unwrap());
    assert_eq!(real.cgroups.scopes().unwrap().0, ["app/web.0"]);
    scope.remove().unwrap();
    scope.remove().unwrap();
    assert!(scope.wait_empty(None).unwrap(), "a group that is gone is empty");
    assert!(real.cgroups.open("app/web.0").unwrap().is_none());
}

#[test]
fn creates_populates_and_limits_the_cgroup_of_a_copy() {
    let Some(real) = HostTestCgroupSlice::new("copy") else {
        return;
    };
    let limits = CgroupLimits::default();
    let scope = real
        .cgroups
        .create_for_copy("copy/web.0", &limits, 12 << 20)
        .unwrap();
    assert_eq!(scope.limit_warnings(), [] as [String; 0]);
    let ForkParentOrChild::Parent(child) = fork_into(&scope) else {
        scope.join().unwrap();
        std::hint::black_box(vec![1_u8; 64 << 20]);
        exit_now(0)
    };
    let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
        .unwrap()
        .unwrap();
    assert_eq!(status, ChildWaitStatus::Signaled(libc::SIGKILL));
    let reopened = real.cgroups.open("copy/web.0").unwrap().unwrap();
    assert_eq!(reopened.oom_counter().unwrap().read(), 1);
    reopened.remove().unwrap();
}

#[test]
fn counts_oom_kill() {
    let Some(real) = HostTestCgroupSlice::new("oom") else {
        return;
    };
    let limits = CgroupLimits {
        memory: Some(8 << 20),
        ..CgroupLimits::default()
    };
    let scope = real.cgroups.create("app/oom.0", &limits).unwrap();
    let counter = scope.oom_counter().unwrap();
    let before = counter.read();
    let ForkParentOrChild::Parent(child) = fork_into(&scope) else {
        let joined = scope.join();
        let mut memory = vec![0u8; 64 << 20];
        memory.iter_mut().step_by(4096).for_each(|byte| *byte = 1);
        std::hint::black_box(&memory);
        exit_now(if joined.is_ok() { 7 } else { 8 })
    };
    let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
        .unwrap()
        .unwrap();
    assert_eq!(status, ChildWaitStatus::Signaled(libc::SIGKILL));
    assert_eq!(counter.read(), before + 1);
}

/// Starts a container in the same way as `lithos_knot`. An intermediate process clones the container process
/// into the cgroup with `CLONE_PARENT`, so that the container becomes a child of the test process.
#[test]
fn clones_sibling_directly_into_cgroup() {
    let Some(real) = HostTestCgroupSlice::new("sibling") else {
        return;
    };
    let scope = real
        .cgroups
        .create("app/sib.0", &CgroupLimits::default())
        .unwrap();
    let Some(group) = scope.clone_into_fd() else {
        return crate::testing::skip("cgroup v2 is not mounted");
    };
    let (read, write) = crate::process::pipe().unwrap();
    let ForkParentOrChild::Parent(intermediate) = fork(NamespaceFlags::empty()).unwrap() else {
        if scope.join_v1().is_err() {
            exit_now(1);
        }
        let options = ForkOptions {
            cgroup: Some(group),
            clone_parent: true,
            ..NamespaceFlags::empty().into()
        };
        match fork(options) {
            Ok(ForkParentOrChild::Parent(sibling)) => {
                let sent = nix::unistd::write(&write, &sibling.pid.to_ne_bytes());
                exit_now(if sent.is_ok() { 0 } else { 2 })
            }
            Ok(ForkParentOrChild::Child) => {
                std::thread::sleep(Duration::from_secs(60));
                exit_now(4)
            }
            Err(_) => exit_now(3),
        }
    };
    let (_, status) = wait(Some(intermediate.pid), ChildWaitOptions::default())
        .unwrap()
        .unwrap();
    assert_eq!(status, ChildWaitStatus::Exited(0));
    let mut bytes = [0; 4];
    nix::unistd::read(&read, &mut bytes).unwrap();
    let sibling = i32::from_ne_bytes(bytes);
    assert_eq!(scope.processes().unwrap(), [sibling]);
    kill_all(&scope);
    let (_, status) = wait(Some(sibling), ChildWaitOptions::default()).unwrap().unwrap();
    assert_eq!(status, ChildWaitStatus::Signaled(libc::SIGKILL));
    scope.remove().unwrap();
}

#[test]
fn reused_cgroup_gets_new_limits() {
    let Some(real) = HostTestCgroupSlice::new("again") else {
        return;
    };
    let limits = CgroupLimits {
        memory: Some(1 << 20),
        pids: Some(3),
        ..CgroupLimits::default()
    };
    real.cgroups.create("app/x.0", &limits).unwrap();
    let limits = CgroupLimits {
        memory: Some(1 << 30),
        ..CgroupLimits::default()
    };
    let scope = real.cgroups.create("app/x.0", &limits).unwrap();
    assert_eq!(scope.limit_warnings(), [] as [String; 0]);
    let pid = spawn_sleeper(&scope);
    kill(pid, libc::SIGKILL).unwrap();
    wait(Some(pid), ChildWaitOptions::default()).unwrap();
    assert!(scope.wait_empty(test_deadline()).unwrap());
    let value = |file: &str| scope.read_control_file(file).trim().to_string();
    assert_eq!(value("pids.max"), "max");
    let bytes = ["memory.limit_in_bytes", "memory.max"].map(value).concat();
    assert_eq!(bytes, (1u64 << 30).to_string());
}

/// Simulates a start and a restart of `lithos_tree` in a systemd unit with `Delegate=yes`. Returns whether
/// the containers' parent cgroup stayed inside the unit's cgroup.
fn start_twice_in_unit(unit: &Path, name: &str) -> io::Result<bool> {
    fs::write(unit.join("cgroup.procs"), "0")?;
    let options = CgroupDetectionOptions {
        name,
        controllers: &[],
        tree_pid: None,
    };
    let cgroups = CgroupManager::detect(&options)?;
    cgroups.enter()?;
    let limits = CgroupLimits {
        memory: Some(64 << 20),
        ..CgroupLimits::default()
    };
    let scope = cgroups.create("app/web.0", &limits)?;
    let restarted = CgroupManager::detect(&options)?;
    restarted.enter()?;
    let found = restarted.open("app/web.0")?.is_some();
    let memberships = layout::parse_memberships(&fs::read_to_string("/proc/self/cgroup")?);
    let inside = format!("{name}/{SUPERVISOR_CGROUP}");
    let moved = memberships
        .iter()
        .any(|m| m.controllers.is_empty() && m.path.ends_with(&inside) && m.path != format!("/{inside}"));
    let created = unit.join(name).join("app:web.0.scope").is_dir();
    Ok(scope.limit_warnings().is_empty() && found && moved && created)
}

#[test]
fn slice_stays_inside_delegated_unit() {
    let Some(real) = HostTestCgroupSlice::new("unit") else {
        return;
    };
    let mounts = layout::parse_mounts(&fs::read("/proc/self/mountinfo").unwrap());
    let Some(mount) = mounts.iter().find(|mount| mount.version == CgroupVersion::V2) else {
        return crate::testing::skip("cgroup v2 is not mounted");
    };
    let name = format!("orchestration-in-unit-{}.slice", std::process::id());
    let unit = mount
        .mount_point
        .join(format!("orchestration-{}.service", std::process::id()));
    fs::create_dir(&unit).unwrap();
    // The controllers that PID 1 enables for its units.
    let enabled = fs::read_to_string(mount.mount_point.join("cgroup.subtree_control")).unwrap();
    let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
        exit_now(match start_twice_in_unit(&unit, &name) {
            Ok(true) => 0,
            Ok(false) => 1,
            Err(e) => {
                eprintln!("{e}");
                2
            }
        })
    };
    let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
        .unwrap()
        .unwrap();
    let parent = fs::File::open(&mount.mount_point).unwrap();
    control::remove(parent.as_fd(), unit.file_name().unwrap()).unwrap();
    let cleanup_options = CgroupDetectionOptions {
        name: &name,
        controllers: &[],
        tree_pid: Some(1),
    };
    let leftover_slice = HostTestCgroupSlice {
        cgroups: CgroupManager::detect(&cleanup_options).unwrap(),
    };
    drop((leftover_slice, real));
    assert_eq!(
        status,
        ChildWaitStatus::Exited(0),
        "handed down at the top: {enabled}"
    );
}
