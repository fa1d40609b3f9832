//! Tests cgroup management against fake hierarchies made of ordinary directories. The `real` module tests the
//! host's hierarchies when run as root. cgroup v2 with all controllers is tested in a virtual machine by
//! `make test-vm`.

use std::fs;

use super::*;
use crate::testing::TestTempDir;

mod real;

const SLICE_NAME: &str = "lithos.slice";

fn options(controllers: &[String]) -> CgroupDetectionOptions<'_> {
    CgroupDetectionOptions {
        name: SLICE_NAME,
        controllers,
        tree_pid: None,
    }
}

fn to_strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| name.to_string()).collect()
}

/// A fake cgroup file system with one directory per hierarchy, and the matching `/proc` data.
struct FakeCgroupFs {
    dir: TestTempDir,
    sources: ProcfsCgroupFileContents,
}

impl FakeCgroupFs {
    /// Creates one hierarchy per entry of `v1`, and a v2 hierarchy with the controllers in `v2` if given.
    /// `process_cgroups` and `init_cgroups` are the contents of `/proc/PID/cgroup` for this process and for
    /// PID 1.
    fn new(v1: &[&str], v2: Option<&str>, process_cgroups: &str, init_cgroups: &str) -> FakeCgroupFs {
        let dir = TestTempDir::new();
        let mut mountinfo = String::new();
        let mut mount = |name: &str, line: &str| {
            fs::create_dir(dir.0.join(name)).unwrap();
            mountinfo.push_str(&format!("1 1 0:1 / {}/{name} rw - {line}\n", dir.0.display()));
        };
        for name in v1 {
            mount(name, &format!("cgroup cgroup rw,{name}"));
        }
        if v2.is_some() {
            mount("unified", "cgroup2 cgroup2 rw");
        }
        let sources = ProcfsCgroupFileContents {
            mountinfo: mountinfo.into_bytes(),
            process_cgroups: layout::parse_memberships(process_cgroups),
            init_cgroups: layout::parse_memberships(init_cgroups),
            pid: 77,
        };
        let fake = FakeCgroupFs { dir, sources };
        if let Some(controllers) = v2 {
            for group in [
                "",
                "lithos.slice",
                "sys/lithos.service",
                "sys/lithos.service/lithos.slice",
            ] {
                fake.create_cgroup(&format!("unified/{group}"));
                fake.write(&format!("unified/{group}/cgroup.controllers"), controllers);
                fake.write(&format!("unified/{group}/supervisor/cgroup.procs"), "");
            }
        }
        fake
    }

    fn create_cgroup(&self, path: &str) {
        self.write(&format!("{path}/cgroup.procs"), "1\n2\n");
        self.write(&format!("{path}/cgroup.subtree_control"), "");
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.dir.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.dir.0.join(path)).unwrap()
    }

    fn detect(&self, controllers: &[&str]) -> io::Result<CgroupManager> {
        CgroupManager::from_proc_info(&options(&to_strings(controllers)), &self.sources)
    }
}

#[test]
fn v2_alone_provides_default_controllers() {
    let fake = FakeCgroupFs::new(&[], Some("cpuset cpu io memory pids"), "0::/", "0::/");
    let cgroups = fake.detect(&[]).unwrap();
    assert!(cgroups.missing_controllers().is_empty());
    cgroups.enter().unwrap();
    // A real `cgroup.subtree_control` accumulates the controllers that are written to it. The fake one is a
    // plain file, in which each write overwrites the start of the previous one. Writing `+pids` after
    // `+memory` therefore leaves `+pidsry`.
    assert_eq!(fake.read("unified/cgroup.subtree_control"), "+pidsry");
    assert_eq!(
        fake.read("unified/lithos.slice/cgroup.subtree_control"),
        "+pidsry"
    );
    assert_eq!(fake.read("unified/lithos.slice/supervisor/cgroup.procs"), "0");
}

#[test]
fn writes_limits_to_control_files() {
    let fake = FakeCgroupFs::new(&[], Some("cpu io memory"), "0::/", "0::/");
    let scope = "unified/lithos.slice/app:web.0.scope";
    for file in ["memory.max", "memory.swap.max", "cpu.weight", "memory.high"] {
        fake.write(&format!("{scope}/{file}"), "");
    }
    let limits = CgroupLimits {
        memory: Some(64 << 20),
        cpu_shares: Some(512),
        pids: Some(9),
        ..CgroupLimits::default()
    };
    let cgroups = fake.detect(&[]).unwrap();
    assert_eq!(cgroups.missing_controllers(), ["pids"]);
    let cgroup = cgroups.create("app/web.0", &limits).unwrap();
    assert_eq!(fake.read(&format!("{scope}/memory.max")), "67108864");
    assert_eq!(fake.read(&format!("{scope}/memory.swap.max")), "0");
    assert_eq!(fake.read(&format!("{scope}/cpu.weight")), "20");
    // The cgroup already existed, so limits from a previous container are reset.
    assert_eq!(fake.read(&format!("{scope}/memory.high")), "max");
    let [line] = cgroup.limit_warnings() else {
        panic!("{:?}", cgroup.limit_warnings())
    };
    assert!(
        line.contains("cannot enforce pids limits") && line.contains("not available"),
        "{line}"
    );
}

#[test]
fn copies_share_a_limit_below_the_spare_memory() {
    let fake = FakeCgroupFs::new(&[], Some("memory"), "0::/", "0::/");
    let shared = format!("unified/lithos.slice/{COPIES_SLICE}");
    fake.create_cgroup(&shared);
    fake.write(
        &format!("{shared}/memory.stat"),
        "anon 200\nfile 700\nshmem 100\n",
    );
    let cgroups = fake.detect(&[]).unwrap();
    let limit = || {
        fake.write(&format!("{shared}/memory.max"), "");
        let limits = CgroupLimits::default();
        cgroups.create_for_copy("preview/web.0", &limits, 6000).unwrap();
        fake.read(&format!("{shared}/memory.max"))
    };
    cgroups.create("preview/web.0", &CgroupLimits::default()).unwrap();
    assert_eq!(limit(), "4200");
    assert!(
        !fake
            .dir
            .0
            .join("unified/lithos.slice/preview:web.0.scope")
            .exists()
    );
    assert_eq!(fake.read(&format!("{shared}/cgroup.subtree_control")), "+memory");
    fake.write("unified/memory.max", "2000\n");
    fake.write("unified/memory.stat", "anon 700\nshmem 100\n");
    assert_eq!(limit(), "1000");

    assert_eq!(cgroups.scopes().unwrap(), (vec!["preview/web.0".into()], vec![]));
    cgroups.open("preview/web.0").unwrap().unwrap().remove().unwrap();
    assert!(cgroups.open("preview/web.0").unwrap().is_none());
}

#[test]
fn stays_in_delegated_unit() {
    let unit_cgroup = "0::/sys/lithos.service";
    let fake = FakeCgroupFs::new(&[], Some("memory"), unit_cgroup, "0::/");
    fake.write("unified/sys/lithos.service/cgroup.procs", "77\n");
    fake.detect(&[]).unwrap().enter().unwrap();
    let inside = "unified/sys/lithos.service/lithos.slice";
    assert_eq!(fake.read(&format!("{inside}/supervisor/cgroup.procs")), "0");
    assert_eq!(fake.read("unified/cgroup.subtree_control"), "");
    // After a restart, the process starts in the `supervisor` cgroup.
    let fake = FakeCgroupFs {
        sources: ProcfsCgroupFileContents {
            process_cgroups: layout::parse_memberships(&format!("{unit_cgroup}/lithos.slice/supervisor\n")),
            ..fake.sources
        },
        dir: fake.dir,
    };
    let restarted = fake.detect(&[]).unwrap();
    restarted.create("a/b.0", &CgroupLimits::default()).unwrap();
    assert!(fake.dir.0.join(inside).join("a:b.0.scope").is_dir());
}

#[test]
fn uses_root_when_cgroup_has_other_processes() {
    let fake = FakeCgroupFs::new(&[], Some("memory"), "0::/sys/lithos.service", "0::/");
    fake.write("unified/sys/lithos.service/cgroup.procs", "77\n78\n");
    fake.detect(&[]).unwrap().enter().unwrap();
    assert_eq!(
        fake.read("unified/sys/lithos.service/lithos.slice/supervisor/cgroup.procs"),
        ""
    );
    assert_eq!(fake.read("unified/lithos.slice/supervisor/cgroup.procs"), "0");
}

/// In a systemd unit that sets `Delegate=yes` without `DelegateSubgroup=`, the containers' parent cgroup must
/// be created outside the unit. Otherwise systemd could not start a new `lithos_tree` in the unit's cgroup
/// while containers run below it.
#[test]
fn only_the_containers_leave_a_systemd_unit_without_subgroup() {
    let fake = FakeCgroupFs::new(&[], Some("memory"), "0::/sys/lithos.service", "0::/init.scope");
    fake.write("unified/sys/lithos.service/cgroup.procs", "77\n");
    fake.detect(&[]).unwrap().enter().unwrap();
    assert_eq!(
        fake.read("unified/lithos.slice/cgroup.subtree_control"),
        "+memory"
    );
    assert_eq!(fake.read("unified/lithos.slice/supervisor/cgroup.procs"), "");
}

/// Simulates a systemd unit with `Delegate=yes` and `DelegateSubgroup=supervisor`.
#[test]
fn stays_in_systemd_unit_with_subgroup() {
    let unit_cgroup = "0::/sys/lithos.service/supervisor";
    let fake = FakeCgroupFs::new(&[], Some("memory"), unit_cgroup, "0::/init.scope");
    fake.detect(&[]).unwrap().enter().unwrap();
    let inside = "unified/sys/lithos.service/lithos.slice/supervisor/cgroup.procs";
    assert_eq!(fake.read(inside), "0");
    assert_eq!(fake.read("unified/cgroup.subtree_control"), "");
}

#[test]
fn uses_v1_and_v2_controllers_on_hybrid_host() {
    let v1 = ["memory", "cpu,cpuacct", "name=systemd"];
    let fake = FakeCgroupFs::new(
        &v1,
        Some("io pids"),
        "0::/\n3:memory:/x\n",
        "0::/\n3:memory:/lithos.slice\n4:cpu,cpuacct:/c\n",
    );
    for (group, file) in [
        ("memory", "memory.limit_in_bytes"),
        ("cpu,cpuacct/c", "cpu.shares"),
    ] {
        fake.write(&format!("{group}/lithos.slice/app:web.0.scope/{file}"), "");
        fake.write(&format!("{group}/lithos.slice/tasks"), "");
    }
    fake.write("name=systemd/lithos.slice/tasks", "");
    fake.write("unified/lithos.slice/app:web.0.scope/pids.max", "");
    let cgroups = fake.detect(&[]).unwrap();
    cgroups.enter().unwrap();
    // PID 1 is already in `lithos.slice`, so no second `lithos.slice` cgroup is created inside it.
    assert_eq!(fake.read("memory/lithos.slice/tasks"), "0");
    assert_eq!(fake.read("cpu,cpuacct/c/lithos.slice/tasks"), "0");
    let limits = CgroupLimits {
        memory: Some(4096),
        cpu_shares: Some(5),
        pids: Some(3),
        ..CgroupLimits::default()
    };
    let scope = cgroups.create("app/web.0", &limits).unwrap();
    assert_eq!(scope.limit_warnings(), [] as [String; 0]);
    assert_eq!(
        fake.read("memory/lithos.slice/app:web.0.scope/memory.limit_in_bytes"),
        "4096"
    );
    assert_eq!(
        fake.read("cpu,cpuacct/c/lithos.slice/app:web.0.scope/cpu.shares"),
        "5"
    );
    assert_eq!(fake.read("unified/lithos.slice/app:web.0.scope/pids.max"), "3");
    assert_eq!(cgroups.scopes().unwrap().0, ["app/web.0"]);
}

#[test]
fn rejects_missing_controllers_and_invalid_slice_name() {
    let fake = FakeCgroupFs::new(&["memory"], None, "3:memory:/", "3:memory:/");
    let error = fake.detect(&["memory", "cpu"]).unwrap_err().to_string();
    assert!(
        error.contains("\"cpu\"") && error.contains("cgroup-controllers"),
        "{error}"
    );
    assert_eq!(
        fake.detect(&[]).unwrap().missing_controllers(),
        ["name", "cpu", "cpuacct", "blkio", "pids"]
    );
    let none = FakeCgroupFs::new(&[], None, "", "");
    let error = none.detect(&[]).unwrap_err().to_string();
    assert!(error.contains("cgroup-name"), "{error}");
    let bad = CgroupDetectionOptions {
        name: "a/b",
        controllers: &[],
        tree_pid: None,
    };
    assert!(CgroupManager::from_proc_info(&bad, &fake.sources).is_err());
}

#[test]
fn does_not_follow_symlink_out_of_hierarchy() {
    let fake = FakeCgroupFs::new(&["memory"], None, "3:memory:/", "3:memory:/");
    let outside = TestTempDir::new();
    fs::write(outside.0.join("memory.limit_in_bytes"), "untouched").unwrap();
    fake.write("memory/lithos.slice/tasks", "");
    let link = fake.dir.0.join("memory/lithos.slice/a:b.0.scope");
    std::os::unix::fs::symlink(&outside.0, link).unwrap();
    let limits = CgroupLimits {
        memory: Some(1),
        ..CgroupLimits::default()
    };
    let _ = fake.detect(&[]).unwrap().create("a/b.0", &limits);
    assert_eq!(
        fs::read_to_string(outside.0.join("memory.limit_in_bytes")).unwrap(),
        "untouched"
    );
}
