//! Tests that execute mount plans in new namespaces. They are skipped without permission to create
//! namespaces.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use nix::sched::{CloneFlags, unshare};
use sys::seccomp;
use sys::testing::skip;
use sys::testing::{TestTempDir, isolated};

use super::*;

/// Creates a temporary directory with a root file system in `root` and a bind mount source in `host`. The
/// directory is not removed, because it is unreachable from inside the new root.
fn create_fixture() -> Option<PathBuf> {
    if unshare(CloneFlags::CLONE_NEWNS).is_err() {
        skip("needs root");
        return None;
    }
    let t = std::mem::ManuallyDrop::new(TestTempDir::new());
    for dir in ["dev", "proc", "tmp", "mnt", "etc", "work", "snap/d"] {
        fs::create_dir_all(t.0.join("root").join(dir)).unwrap();
    }
    fs::write(t.0.join("root/snap/d/f"), "original").unwrap();
    fs::set_permissions(t.0.join("root/snap/d"), fs::Permissions::from_mode(0o2750)).unwrap();
    fs::create_dir_all(t.0.join("host/d")).unwrap();
    fs::write(t.0.join("host/d/f"), "x").unwrap();
    Some(t.0.clone())
}

fn plan(dir: &Path, ops: Vec<MountOperation>) -> MountPlan {
    MountPlan {
        base: RootfsBaseFilesystem::Bind {
            source: BindMountSource::Host(dir.join("root")),
            write: false,
        },
        ops,
    }
}

fn bind_beneath(dir: &Path, path: &str, target: &str) -> MountOperation {
    MountOperation::Bind {
        source: BindMountSource::Beneath {
            dir: dir.join("host"),
            path: path.into(),
        },
        target: target.into(),
        write: true,
    }
}

fn tmpfs(target: &str) -> MountOperation {
    MountOperation::Tmpfs {
        target: target.into(),
        size: Some(1 << 20),
        mode: 0o1777,
        owner: FileOwnerOverride::default(),
    }
}

fn errno(result: io::Result<impl Sized>) -> Option<i32> {
    result.err().and_then(|e| e.raw_os_error())
}

fn check_all_operations() {
    let Some(dir) = create_fixture() else { return };
    let mut ops = crate::container::dev::minimal();
    ops.extend([
        MountOperation::Proc {
            target: "/proc".into(),
            guard: true,
        },
        tmpfs("/tmp"),
        MountOperation::Dir {
            path: "/tmp/set".into(),
            mode: 0o2775,
            owner: FileOwnerOverride::default(),
        },
        MountOperation::File {
            path: "/tmp/set/f".into(),
            mode: 0o640,
            content: b"text".to_vec(),
        },
        bind_beneath(&dir, "/d", "/mnt"),
        MountOperation::Snapshot {
            target: "/snap/d".into(),
            from: None,
            size: 1 << 20,
            owner: FileOwnerOverride::default(),
        },
        MountOperation::Empty {
            target: "/work".into(),
            mode: 0,
        },
    ]);
    plan(&dir, ops).enter().unwrap();
    assert_eq!(std::env::current_dir().unwrap(), Path::new("/"));
    assert!(!dir.exists(), "nothing of the host is left");
    assert_eq!(errno(fs::write("/new", "")), Some(libc::EROFS));
    assert_eq!(
        errno(fs::write("/proc/sys/kernel/hostname", "x")),
        Some(libc::EROFS)
    );
    assert_eq!(fs::metadata("/tmp").unwrap().mode() & 0o7777, 0o1777);
    assert_eq!(fs::metadata("/tmp/set").unwrap().mode() & 0o7777, 0o2775);
    assert_eq!(fs::metadata("/tmp/set/f").unwrap().mode() & 0o7777, 0o640);
    assert_eq!(fs::read("/tmp/set/f").unwrap(), b"text");
    fs::write("/mnt/f", "changed").unwrap();
    assert_eq!(fs::metadata("/snap/d").unwrap().mode() & 0o7777, 0o2750);
    fs::write("/snap/d/f", "private").unwrap();
    assert_eq!(fs::metadata("/work").unwrap().mode() & 0o7777, 0);
    fs::write("/dev/null", "x").unwrap();
    fs::File::open("/dev/ptmx").unwrap();
    assert!(!Path::new("/dev/mem").exists());
}

#[test]
fn executes_all_operations() {
    isolated(module_path!(), "executes_all_operations", check_all_operations);
}

#[test]
fn executes_all_operations_with_legacy_mount_syscall() {
    isolated(
        module_path!(),
        "executes_all_operations_with_legacy_mount_syscall",
        || {
            if !nix::unistd::geteuid().is_root() {
                return skip("needs root");
            }
            let calls: Vec<i64> = seccomp::RECENT_SYSCALLS.iter().map(|(_, n)| *n).collect();
            seccomp::deny_syscalls(&calls, libc::ENOSYS).unwrap();
            check_all_operations();
        },
    );
}

/// Checks that symlinks in the image and in a bind-mounted directory cannot resolve outside their own tree.
fn check_escaping_symlinks() {
    let Some(dir) = create_fixture() else { return };
    let root = dir.join("root");
    fs::remove_dir(root.join("tmp")).unwrap();
    symlink("../../../../mnt", root.join("tmp")).unwrap();
    symlink("/d/f", dir.join("host/absolute")).unwrap();
    symlink("../../../d", dir.join("host/up")).unwrap();
    fs::write(root.join("etc/f"), "").unwrap();
    let ops = vec![
        tmpfs("/tmp"),
        bind_beneath(&dir, "/absolute", "/etc/f"),
        bind_beneath(&dir, "/up", "/work"),
    ];
    plan(&dir, ops).enter().unwrap();
    fs::write("/mnt/here", "").unwrap();
    assert_eq!(fs::read("/etc/f").unwrap(), b"x");
    assert_eq!(fs::read("/work/f").unwrap(), b"x");
}

#[test]
fn symlinks_cannot_escape_root() {
    isolated(
        module_path!(),
        "symlinks_cannot_escape_root",
        check_escaping_symlinks,
    );
}

fn check_error_details() {
    let Some(dir) = create_fixture() else { return };
    let e = plan(&dir, vec![tmpfs("/nosuch")]).enter().unwrap_err();
    assert_eq!(e.error.raw_os_error(), Some(libc::ENOENT));
    assert_eq!(e.path, Path::new("/nosuch"));
    assert!(e.hint.is_some() && !e.is_base_failure, "{e}");
    let text = e.to_string();
    assert!(
        text.contains("mount /nosuch: ") && text.contains("tmpfs /nosuch size="),
        "{text}"
    );
}

#[test]
fn error_includes_operation_path_and_cause() {
    isolated(
        module_path!(),
        "error_includes_operation_path_and_cause",
        check_error_details,
    );
}

fn check_missing_base() {
    let Some(dir) = create_fixture() else { return };
    let e = plan(&dir.join("nosuch"), Vec::new()).enter().unwrap_err();
    assert!(e.is_base_failure, "{e}");
    // After the failure, the process still has its original root and can retry with a different base file
    // system.
    plan(&dir, Vec::new()).enter().unwrap();
}

#[test]
fn can_retry_with_another_base() {
    isolated(module_path!(), "can_retry_with_another_base", check_missing_base);
}

/// Checks a bind mount on a `resolv.conf` that is a dangling symlink into a tmpfs, as in images with
/// systemd-resolved.
fn check_dangling_symlink_target() {
    let Some(dir) = create_fixture() else { return };
    symlink("../tmp/resolve/stub", dir.join("root/etc/resolv.conf")).unwrap();
    let ops = vec![
        tmpfs("/tmp"),
        MountOperation::Bind {
            source: BindMountSource::Host(dir.join("host/d/f")),
            target: "/etc/resolv.conf".into(),
            write: false,
        },
    ];
    plan(&dir, ops).enter().unwrap();
    assert_eq!(fs::read("/tmp/resolve/stub").unwrap(), b"x");
    assert_eq!(errno(fs::write("/etc/resolv.conf", "")), Some(libc::EROFS));
}

#[test]
fn creates_mount_point_behind_dangling_symlink() {
    isolated(
        module_path!(),
        "creates_mount_point_behind_dangling_symlink",
        check_dangling_symlink_target,
    );
}

/// Checks the two-phase execution (`prepare`, then `enter`) of three mount plans. A valid plan must succeed.
/// A plan must fail if the image's `/sys` is a symlink, or if a symlink redirects a volume into procfs.
fn check_prepared_plans() {
    let Some(dir) = create_fixture() else { return };
    let root = dir.join("root");
    symlink("/tmp", root.join("sys")).unwrap();
    symlink("/proc/sys", root.join("into-proc")).unwrap();
    let volume = |target: &str, flags| MountOperation::Volume {
        source: BindMountSource::Host(dir.join("host/d")),
        target: target.into(),
        flags,
    };
    let proc = MountOperation::Proc {
        target: "/proc".into(),
        guard: true,
    };
    let sysfs = MountOperation::Sysfs {
        target: "/sys".into(),
        own_network: false,
    };
    let mask = |target: &str| MountOperation::Mask {
        target: target.into(),
    };
    let good = plan(
        &dir,
        vec![
            proc.clone(),
            mask("/proc/kcore"),
            mask("/proc/irq"),
            mask("/proc/nosuch"),
            volume("/mnt", MountFlags::READ_ONLY | MountFlags::NOEXEC),
        ],
    );
    let bad = [
        plan(&dir, vec![sysfs]),
        plan(&dir, vec![proc, volume("/into-proc", MountFlags::empty())]),
    ];
    let base =
        || mount::detached_private_bind(ConfinedRootDir::open(&root).unwrap().as_fd(), MountFlags::empty());
    let Ok(tree) = base() else {
        return skip("the kernel has no open_tree");
    };
    let good = good.prepare(tree).unwrap();
    let bad: Vec<_> = bad
        .iter()
        .map(|plan| plan.prepare(base().unwrap()).unwrap())
        .collect();
    for plan in bad {
        in_user_namespace(|| {
            plan.enter((0, 0), Path::new("/")).unwrap_err().error.kind() == io::ErrorKind::InvalidInput
        });
    }
    in_user_namespace(|| {
        good.enter((0, 0), Path::new("/")).unwrap();
        fs::read("/proc/kcore").unwrap().is_empty()
            && fs::read_dir("/proc/irq").map_or(true, |dir| dir.count() == 0)
            && errno(fs::write("/mnt/f", "")) == Some(libc::EROFS)
            && fs::read("/mnt/f").unwrap() == b"x"
            && errno(fs::write("/work/x", "")) == Some(libc::EROFS)
    });
}

/// Runs `test` as PID 1 of a container that has no privileges on the host.
fn in_user_namespace(test: impl FnOnce() -> bool) {
    use sys::namespace::{IdMapWriteMethod, UserNamespaceIdMap, write_maps};
    use sys::process::{ChildWaitOptions, ForkParentOrChild, NamespaceFlags, exit_now, fork, pipe, wait};
    let (go, release) = pipe().unwrap();
    let ns = NamespaceFlags::USER | NamespaceFlags::MOUNT | NamespaceFlags::PID;
    match fork(ns).unwrap() {
        ForkParentOrChild::Child => {
            drop(release);
            let _ = io::Read::read(&mut fs::File::from(go), &mut [0]);
            exit_now(if test() { 0 } else { 1 })
        }
        ForkParentOrChild::Parent(child) => {
            let map = UserNamespaceIdMap::parse("0 100000 1000").unwrap();
            write_maps(child.pid, &map, &map, &IdMapWriteMethod::Direct).unwrap();
            drop(release);
            let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
                .unwrap()
                .unwrap();
            assert_eq!(status.exit_code(), 0);
        }
    }
}

#[test]
fn enters_prepared_plan_without_host_privileges() {
    isolated(
        module_path!(),
        "enters_prepared_plan_without_host_privileges",
        || {
            if !nix::unistd::geteuid().is_root() {
                return skip("needs root");
            }
            check_prepared_plans();
        },
    );
}
