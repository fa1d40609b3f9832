//! Tests that create real mounts in private mount namespaces. They are skipped for unprivileged users.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use nix::sched::{CloneFlags, unshare};

use super::*;
use crate::seccomp;
use crate::testing::skip;
use crate::testing::{TestTempDir, isolated};

/// Enters a private mount namespace and creates a test directory tree. Returns `None` and skips the test
/// without permission to do so.
fn setup_mount_namespace() -> Option<(TestTempDir, ConfinedRootDir)> {
    if unshare(CloneFlags::CLONE_NEWNS).is_err() {
        skip("needs root");
        return None;
    }
    make_private().unwrap();
    let t = TestTempDir::new();
    for dir in ["source/below", "target", "outside"] {
        fs::create_dir_all(t.0.join(dir)).unwrap();
    }
    fs::write(t.0.join("source/f"), "x").unwrap();
    let root = ConfinedRootDir::open(&t.0).unwrap();
    Some((t, root))
}

fn block_newer_syscalls(errno: i32) {
    let calls: Vec<i64> = seccomp::RECENT_SYSCALLS.iter().map(|(_, n)| *n).collect();
    seccomp::deny_syscalls(&calls, errno).unwrap();
}

fn is_read_only(path: impl AsRef<Path>) -> bool {
    let error = fs::write(path.as_ref().join("probe"), "").err();
    error.is_some_and(|e| e.raw_os_error() == Some(libc::EROFS))
}

fn check_bind_mounts() {
    let Some((t, root)) = setup_mount_namespace() else {
        return;
    };
    tmpfs(&root, "source/below", Some(1 << 20), 0o750, Some(1), Some(2)).unwrap();
    let below = fs::metadata(t.0.join("source/below")).unwrap();
    assert_eq!((below.mode() & 0o7777, below.uid(), below.gid()), (0o750, 1, 2));
    fs::create_dir(t.0.join("source/below/with space")).unwrap();
    tmpfs(&root, "source/below/with space", None, 0o755, None, None).unwrap();
    let source = root.open_dir("source").unwrap();
    bind(source.as_fd(), &root, "target", true, MountFlags::READ_ONLY).unwrap();
    for dir in ["", "below", "below/with space"] {
        assert!(is_read_only(t.0.join("target").join(dir)), "{dir}");
        assert!(!is_read_only(t.0.join("source").join(dir)), "{dir}");
    }
    let flags = nix::sys::statvfs::statvfs(&t.0.join("target/below"))
        .unwrap()
        .flags();
    assert!(flags.contains(nix::sys::statvfs::FsFlags::ST_NODEV), "kept");
    umount(&root, "target").unwrap();
    assert!(fs::read_dir(t.0.join("target")).unwrap().next().is_none());

    bind(source.as_fd(), &root, "target", false, MountFlags::empty()).unwrap();
    assert!(!t.0.join("target/below/with space").exists());
    assert!(!is_read_only(t.0.join("target")));
    umount(&root, "target").unwrap();

    fs::write(t.0.join("file"), "covered").unwrap();
    let file = root.open_with("source/f", OFlag::O_PATH, 0).unwrap();
    bind(file.as_fd(), &root, "file", false, MountFlags::READ_ONLY).unwrap();
    assert_eq!(fs::read(t.0.join("file")).unwrap(), b"x");
    assert!(fs::write(t.0.join("file"), "").is_err());
}

#[test]
fn binds_by_descriptor() {
    isolated(module_path!(), "binds_by_descriptor", check_bind_mounts);
}

#[test]
fn binds_with_legacy_mount_syscall() {
    isolated(module_path!(), "binds_with_legacy_mount_syscall", || {
        if !nix::unistd::geteuid().is_root() {
            return skip("needs root");
        }
        block_newer_syscalls(libc::ENOSYS);
        check_bind_mounts();
    });
}

#[test]
fn binds_when_newer_syscalls_return_eperm() {
    isolated(module_path!(), "binds_when_newer_syscalls_return_eperm", || {
        if !nix::unistd::geteuid().is_root() {
            return skip("needs root");
        }
        block_newer_syscalls(libc::EPERM);
        check_bind_mounts();
    });
}

#[test]
fn binds_without_mount_setattr_and_openat2() {
    isolated(module_path!(), "binds_without_mount_setattr_and_openat2", || {
        if !nix::unistd::geteuid().is_root() {
            return skip("needs root");
        }
        seccomp::deny_syscalls(&[libc::SYS_mount_setattr, libc::SYS_openat2], libc::ENOSYS).unwrap();
        check_bind_mounts();
    });
}

#[test]
fn symlinks_cannot_redirect_mount() {
    isolated(module_path!(), "symlinks_cannot_redirect_mount", || {
        let Some((t, _)) = setup_mount_namespace() else {
            return;
        };
        let image = ConfinedRootDir::open(t.0.join("source")).unwrap();
        symlink("../outside", t.0.join("source/up")).unwrap();
        symlink(t.0.join("outside"), t.0.join("source/absolute")).unwrap();
        for link in ["up", "absolute"] {
            let error = tmpfs(&image, link, None, 0o755, None, None).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound, "{link}");
        }
        fs::create_dir(t.0.join("source/outside")).unwrap();
        tmpfs(&image, "up", None, 0o755, None, None).unwrap();
        fs::write(t.0.join("source/outside/f"), "").unwrap();
        assert!(fs::read_dir(t.0.join("outside")).unwrap().next().is_none());
    });
}

/// Checks that flags can be added to a mount inherited from another user namespace, and that the flags which
/// the kernel has locked on it are preserved.
fn check_locked_flags() {
    let Some((t, root)) = setup_mount_namespace() else {
        return;
    };
    tmpfs(&root, "source", None, 0o755, None, None).unwrap();
    // Fork because creating a user namespace requires a single-threaded process.
    //
    // SAFETY: no other code in this process can be holding a lock, and the child exits through `_exit`.
    let pid = unsafe { libc::fork() };
    if pid == 0 {
        let result = std::panic::catch_unwind(|| restrict_in_user_namespace(&t));
        // SAFETY: `_exit` terminates the child without running the parent's cleanup code.
        unsafe { libc::_exit(i32::from(result.is_err())) };
    }
    let mut status = 0;
    // SAFETY: `pid` is a child of this process, and `status` is valid for writes.
    assert_eq!(unsafe { libc::waitpid(pid, &mut status, 0) }, pid);
    assert_eq!(status, 0);
}

fn restrict_in_user_namespace(t: &TestTempDir) {
    use nix::sys::statvfs::{FsFlags, statvfs};
    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS).unwrap();
    make_private().unwrap();
    let root = ConfinedRootDir::open(&t.0).unwrap();
    let source = root.open_dir("source").unwrap();
    bind(source.as_fd(), &root, "target", true, MountFlags::READ_ONLY).unwrap();
    assert!(is_read_only(t.0.join("target")));
    let top = root.open_dir("target").unwrap();
    set_flags(top.as_fd(), true, MountFlags::NOEXEC).unwrap();
    let flags = statvfs(&t.0.join("target")).unwrap().flags();
    let all = FsFlags::ST_NODEV | FsFlags::ST_NOSUID | FsFlags::ST_RDONLY | FsFlags::ST_NOEXEC;
    assert!(flags.contains(all), "{flags:?}");
}

#[test]
fn preserves_locked_flags() {
    isolated(module_path!(), "preserves_locked_flags", check_locked_flags);
}

#[test]
fn preserves_locked_flags_with_legacy_mount_syscall() {
    isolated(
        module_path!(),
        "preserves_locked_flags_with_legacy_mount_syscall",
        || {
            if !nix::unistd::geteuid().is_root() {
                return skip("needs root");
            }
            block_newer_syscalls(libc::ENOSYS);
            check_locked_flags();
        },
    );
}

#[test]
fn overlay_accepts_paths_with_separators() {
    isolated(module_path!(), "overlay_accepts_paths_with_separators", || {
        let Some((t, root)) = setup_mount_namespace() else {
            return;
        };
        tmpfs(&root, "outside", None, 0o755, None, None).unwrap();
        for dir in ["low:er,1", "lower2", "upper", "work"] {
            fs::create_dir(t.0.join("outside").join(dir)).unwrap();
        }
        fs::write(t.0.join("outside/low:er,1/f"), "top").unwrap();
        fs::write(t.0.join("outside/lower2/f"), "hidden").unwrap();
        fs::write(t.0.join("outside/lower2/g"), "seen").unwrap();
        let open = |dir: &str| root.open_dir(Path::new("outside").join(dir)).unwrap();
        let (one, two) = (open("low:er,1"), open("lower2"));
        let lower = [one.as_fd(), two.as_fd()];
        let (upper, work) = (open("upper"), open("work"));
        overlay(&root, "target", &lower, upper.as_fd(), work.as_fd(), false).unwrap();
        assert_eq!(fs::read(t.0.join("target/f")).unwrap(), b"top");
        fs::write(t.0.join("target/g"), "changed").unwrap();
        assert_eq!(fs::read(t.0.join("outside/upper/g")).unwrap(), b"changed");
        assert_eq!(fs::read(t.0.join("outside/lower2/g")).unwrap(), b"seen");
    });
}

#[test]
fn pivot_root_removes_old_root() {
    isolated(module_path!(), "pivot_root_removes_old_root", || {
        let Some((t, root)) = setup_mount_namespace() else {
            return;
        };
        let source = root.open_dir("source").unwrap();
        bind(source.as_fd(), &root, "target", true, MountFlags::empty()).unwrap();
        let new = ConfinedRootDir::open(t.0.join("target")).unwrap();
        // Keep a descriptor for the old root, so that the test can return to it. The test directory is shared
        // with the parent process and cannot be cleaned up from inside the new root.
        let outside = nix::fcntl::open("/", OFlag::O_PATH, nix::sys::stat::Mode::empty()).unwrap();
        pivot_root(new.as_fd()).unwrap();
        assert_eq!(fs::read("/f").unwrap(), b"x");
        let names: Vec<_> = fs::read_dir("/")
            .unwrap()
            .map(|e| e.unwrap().file_name())
            .collect();
        assert_eq!(names.len(), 2, "{names:?}");
        nix::unistd::fchdir(&outside).unwrap();
        nix::unistd::chroot(".").unwrap();
        drop(t);
    });
}

#[test]
fn mounts_file_system_without_proc() {
    isolated(module_path!(), "mounts_file_system_without_proc", || {
        let Some((t, root)) = setup_mount_namespace() else {
            return;
        };
        syscalls::mount(Some("none".as_ref()), "/proc".as_ref(), Some("tmpfs"), 0, None).unwrap();
        tmpfs(&root, "target", Some(4096), 0o711, None, None).unwrap();
        assert_eq!(fs::metadata(t.0.join("target")).unwrap().mode() & 0o7777, 0o711);
        let full = fs::write(t.0.join("target/f"), vec![0; 100_000]);
        assert!(full.is_err(), "the limit counts");
    });
}

#[test]
fn tree_removal_skips_mount_points() {
    isolated(module_path!(), "tree_removal_skips_mount_points", || {
        let Some((t, root)) = setup_mount_namespace() else {
            return;
        };
        fs::write(t.0.join("outside/precious"), "").unwrap();
        let outside = root.open_dir("outside").unwrap();
        bind(outside.as_fd(), &root, "source/below", false, MountFlags::empty()).unwrap();
        let error = root.remove_all("source").unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::EBUSY));
        assert!(!root.exists("source/f"), "the rest is gone");
        assert!(root.exists("outside/precious"));
        assert_eq!(
            root.remove_all("source/below").unwrap_err().raw_os_error(),
            Some(libc::EBUSY)
        );
        umount(&root, "source/below").unwrap();
        root.remove_all("source").unwrap();
        assert!(root.exists("outside/precious"));
    });
}

/// Checks that `clone_tree` omits submounts, so that writes through the cloned mount reach the directories
/// that the submounts hide. Also checks that no new mount appears in the mount namespace.
fn check_clone_tree() {
    let Some((t, root)) = setup_mount_namespace() else {
        return;
    };
    tmpfs(&root, "source/below", None, 0o755, None, None).unwrap();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let source = root.open_dir("source").unwrap();
    let copy = ConfinedRootDir::from_fd(clone_tree(source.as_fd()).unwrap().unwrap(), t.0.clone());
    assert_eq!(fs::read_to_string("/proc/self/mountinfo").unwrap(), mounts);
    fs::write(t.0.join("source/below/mounted"), "").unwrap();
    assert!(!copy.exists("below/mounted") && copy.exists("f"));
    copy.create_new("below/written", 0o644).unwrap();
    assert!(!t.0.join("source/below/written").exists());
    umount(&root, "source/below").unwrap();
    assert!(t.0.join("source/below/written").exists());
}

#[test]
fn clone_tree_excludes_submounts() {
    isolated(module_path!(), "clone_tree_excludes_submounts", check_clone_tree);
}

#[test]
fn clone_tree_excludes_submounts_with_legacy_mount_syscall() {
    isolated(
        module_path!(),
        "clone_tree_excludes_submounts_with_legacy_mount_syscall",
        || {
            if !nix::unistd::geteuid().is_root() {
                return skip("needs root");
            }
            block_newer_syscalls(libc::ENOSYS);
            check_clone_tree();
        },
    );
}
