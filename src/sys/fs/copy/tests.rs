//! Tests that copy real directory trees. Checks of owners, devices and capabilities are skipped unless the
//! tests run as root.

use std::ffi::OsStr;
use std::fs;
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;

use super::*;
use crate::fs::{FileKind, remove_tree};
use crate::testing::{TestTempDir, isolated};

fn source_and_target_roots() -> (TestTempDir, ConfinedRootDir, ConfinedRootDir) {
    let t = TestTempDir::new();
    fs::create_dir(t.0.join("a")).unwrap();
    fs::create_dir(t.0.join("b")).unwrap();
    let (a, b) = (
        ConfinedRootDir::open(t.0.join("a")).unwrap(),
        ConfinedRootDir::open(t.0.join("b")).unwrap(),
    );
    (t, a, b)
}

/// Returns whether the process is root on the host. Root in a container cannot create devices.
fn is_host_root() -> bool {
    let map = fs::read_to_string("/proc/self/uid_map").unwrap();
    nix::unistd::geteuid().is_root()
        && map.split_whitespace().last() == Some("4294967295")
        && caps::has_cap(None, caps::CapSet::Effective, caps::Capability::CAP_MKNOD).unwrap()
}

fn write_file(root: &ConfinedRootDir, path: &str, text: &str, mode: u32) {
    root.create(path, mode)
        .unwrap()
        .write_all(text.as_bytes())
        .unwrap();
    root.chmod(path, mode).unwrap();
}

fn assert_same_metadata(a: FileStatMetadata, b: FileStatMetadata) {
    let key = |s: FileStatMetadata| (s.mode, s.uid, s.gid, s.size, s.mtime, s.atime, s.nlink, s.rdev);
    assert_eq!(key(a), key(b));
}

#[test]
fn preserves_all_attributes() {
    let (_t, a, b) = source_and_target_roots();
    a.mkdir("d", 0o755).unwrap();
    write_file(&a, "d/setuid", "x", 0o755);
    a.hard_link("d/setuid", "second").unwrap();
    a.symlink("/etc/../nowhere", "link").unwrap();
    a.mknod("fifo", libc::S_IFIFO | 0o640, 0).unwrap();
    write_file(&a, "unreadable", "", if is_host_root() { 0o000 } else { 0o400 });
    if is_host_root() {
        a.chown("d/setuid", 12, 34).unwrap();
        a.chown("link", 5, 6).unwrap();
        a.chown("d", 7, 8).unwrap();
        a.mknod("null", libc::S_IFCHR | 0o666, libc::makedev(1, 3))
            .unwrap();
        let cap = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        write_file(&a, "ping", "x", 0o755);
        a.set_xattr("ping", OsStr::new("security.capability"), &cap)
            .unwrap();
    }
    a.chmod("d/setuid", 0o6755).unwrap();
    a.chmod("d", 0o1555).unwrap();
    let time = |n: u32| FileTimestamp {
        sec: 1_000_000 + i64::from(n),
        nsec: n,
    };
    for (n, path) in ["second", "link", "fifo", "unreadable", "d", "/"]
        .into_iter()
        .enumerate()
    {
        a.set_times(path, time(n as u32), time(n as u32 + 100)).unwrap();
    }
    // Record the metadata before copying, because reading updates the source's access times.
    let paths = [
        "",
        "d",
        "d/setuid",
        "second",
        "link",
        "fifo",
        "unreadable",
        "null",
        "ping",
    ];
    let before: Vec<_> = paths
        .iter()
        .filter_map(|path| Some((path, a.lstat(path).ok()?)))
        .collect();
    let stats = copy_tree(&a, "/", &b, "new", &DirTreeCopyOptions::default()).unwrap();
    assert_eq!((stats.symlinks, stats.hard_links, stats.directories), (1, 1, 2));
    for (path, original) in before {
        assert_same_metadata(original, b.lstat(Path::new("new").join(path)).unwrap());
    }
    assert!(
        b.lstat("new/second")
            .unwrap()
            .same_file(&b.lstat("new/d/setuid").unwrap())
    );
    if is_host_root() {
        let cap = b
            .get_xattr("new/ping", OsStr::new("security.capability"))
            .unwrap();
        assert_eq!(
            cap,
            a.get_xattr("ping", OsStr::new("security.capability")).unwrap()
        );
        assert!(cap.is_some());
    }
}

#[test]
fn applies_mode_owner_and_time_options() {
    let (_t, a, b) = source_and_target_roots();
    write_file(&a, "tool", "x", 0o700);
    write_file(&a, "data", "x", 0o640);
    a.mkdir("d", 0o700).unwrap();
    let options = DirTreeCopyOptions {
        mode: CopyPermissionPolicy::Umask(0o022),
        uid: is_host_root().then_some(1),
        gid: is_host_root().then_some(2),
        times: Some(FileTimestamp { sec: 1, nsec: 0 }),
        ..DirTreeCopyOptions::default()
    };
    copy_tree(&a, "/", &b, "/", &options).unwrap();
    assert_eq!(b.lstat("tool").unwrap().permissions(), 0o755);
    assert_eq!(b.lstat("d").unwrap().permissions(), 0o755);
    let data = b.lstat("data").unwrap();
    assert_eq!(data.permissions(), 0o644);
    assert_eq!((data.mtime.sec, data.atime.sec), (1, 1));
    assert!(b.lstat("d").unwrap().mtime.sec > 1);
    if is_host_root() {
        assert_eq!((data.uid, data.gid), (1, 2));
    }
}

#[test]
fn merging_replaces_files_and_keeps_directories() {
    let (t, a, b) = source_and_target_roots();
    a.mkdir_all("lib/x", 0o755).unwrap();
    write_file(&a, "lib/f", "new", 0o644);
    write_file(&a, "lib/x/g", "new", 0o644);
    a.symlink("elsewhere", "was-file").unwrap();
    write_file(&a, "was-link", "new", 0o644);
    b.mkdir_all("usr/lib/x", 0o700).unwrap();
    b.symlink("/usr/lib", "lib").unwrap();
    write_file(&b, "usr/lib/f", "old", 0o600);
    b.hard_link("usr/lib/f", "other-name").unwrap();
    write_file(&b, "was-file", "old", 0o600);
    b.symlink("../victim", "was-link").unwrap();
    copy_tree(&a, "", &b, "", &DirTreeCopyOptions::default()).unwrap();
    assert!(b.read_link("lib").is_ok(), "a link to a directory stays");
    assert_eq!(fs::read(t.0.join("b/usr/lib/f")).unwrap(), b"new");
    assert_eq!(fs::read(t.0.join("b/usr/lib/x/g")).unwrap(), b"new");
    assert_eq!(fs::read(t.0.join("b/other-name")).unwrap(), b"old");
    assert_eq!(b.lstat("usr/lib/x").unwrap().permissions(), 0o700);
    assert_eq!(b.read_link("was-file").unwrap(), Path::new("elsewhere"));
    assert_eq!(b.lstat("was-link").unwrap().kind(), FileKind::File);
    assert!(!t.0.join("victim").exists());
}

#[test]
fn reports_conflicting_and_missing_paths() {
    let (_t, a, b) = source_and_target_roots();
    a.mkdir_all("d/e", 0o755).unwrap();
    write_file(&b, "d", "", 0o644);
    let error = copy_tree(&a, "", &b, "", &DirTreeCopyOptions::default())
        .unwrap_err()
        .to_string();
    assert!(error.contains("\"d\""), "{error}");
    b.unlink("d").unwrap();
    b.symlink("../..", "d").unwrap();
    copy_tree(&a, "", &b, "", &DirTreeCopyOptions::default()).unwrap();
    assert!(b.lstat("e").is_ok(), "the link was resolved inside");
    assert!(copy_tree(&a, "missing", &b, "x", &DirTreeCopyOptions::default()).is_err());
    assert!(copy_tree(&a, "d", &b, "missing/x", &DirTreeCopyOptions::default()).is_err());
    write_file(&a, "d/e/f", "", 0o644);
    b.mkdir("f", 0o755).unwrap();
    assert!(copy_tree(&a, "d/e/f", &b, "f", &DirTreeCopyOptions::default()).is_err());
    a.mknod("fifo", libc::S_IFIFO | 0o640, 0).unwrap();
    let refuse = DirTreeCopyOptions {
        reject_special_files: true,
        ..DirTreeCopyOptions::default()
    };
    let error = copy_tree(&a, "", &b, "y", &refuse).unwrap_err().to_string();
    assert!(error.contains("fifo"), "{error}");
}

#[test]
fn rejects_copying_tree_into_itself() {
    let (_t, a, _b) = source_and_target_roots();
    a.mkdir_all("d/e/copy", 0o755).unwrap();
    for target in ["d", "d/e", "d/e/copy"] {
        assert!(
            copy_tree(&a, "d", &a, target, &DirTreeCopyOptions::default()).is_err(),
            "{target}"
        );
    }
    // Copying a directory into a new subdirectory of itself works. The source is listed before the target is
    // created, so the copy does not descend into the target.
    copy_tree(&a, "d/e", &a, "d/e/fresh", &DirTreeCopyOptions::default()).unwrap();
    assert!(a.lstat("d/e/fresh/copy").is_ok());
}

#[test]
fn filter_creates_parent_directories_on_demand() {
    let (_t, a, b) = source_and_target_roots();
    a.mkdir_all("x/y/z", 0o755).unwrap();
    a.mkdir_all("empty/e", 0o755).unwrap();
    a.mkdir_all("alone/below", 0o711).unwrap();
    write_file(&a, "x/y/z/take", "", 0o644);
    write_file(&a, "x/y/leave", "", 0o644);
    a.chmod("x/y", 0o750).unwrap();
    let mut seen = Vec::new();
    let mut select = |path: &Path, stat: &FileStatMetadata| {
        seen.push(path.to_path_buf());
        Ok(CopyFilterDecision {
            select: path.ends_with("take") || path == Path::new("alone"),
            descend: stat.kind() == FileKind::Dir && path != Path::new("alone"),
        })
    };
    copy_selected(&a, "", &b, "", &DirTreeCopyOptions::default(), &mut select).unwrap();
    let expected = [
        "alone",
        "empty",
        "empty/e",
        "x",
        "x/y",
        "x/y/leave",
        "x/y/z",
        "x/y/z/take",
    ];
    assert_eq!(seen, expected.map(PathBuf::from));
    assert!(b.exists("x/y/z/take") && !b.exists("x/y/leave"));
    assert!(!b.exists("empty") && b.exists("alone") && !b.exists("alone/below"));
    assert_eq!(b.lstat("x/y").unwrap().permissions(), 0o750);
}

#[test]
fn hard_link_method_links_to_the_originals() {
    let (_t, a, b) = source_and_target_roots();
    a.mkdir("d", 0o755).unwrap();
    write_file(&a, "d/f", "x", 0o644);
    let options = DirTreeCopyOptions {
        method: FileCopyMethod::HardLink,
        ..DirTreeCopyOptions::default()
    };
    let stats = copy_tree(&a, "", &b, "", &options).unwrap();
    assert_eq!((stats.hard_links, stats.files), (1, 0));
    assert!(a.lstat("d/f").unwrap().same_file(&b.lstat("d/f").unwrap()));
}

#[test]
fn preserves_holes_in_sparse_files() {
    let (t, a, b) = source_and_target_roots();
    let mut file = a.create("sparse", 0o644).unwrap();
    file.write_all(b"start").unwrap();
    file.seek(SeekFrom::Start(8 << 20)).unwrap();
    file.write_all(b"middle").unwrap();
    file.set_len(64 << 20).unwrap();
    drop(file);
    copy_tree(&a, "", &b, "", &DirTreeCopyOptions::default()).unwrap();
    let (old, new) = (
        fs::read(t.0.join("a/sparse")).unwrap(),
        fs::read(t.0.join("b/sparse")).unwrap(),
    );
    assert!(old == new);
    assert!(fs::metadata(t.0.join("b/sparse")).unwrap().blocks() < 1 << 14);
}

#[test]
fn copies_and_removes_deep_tree_with_few_descriptors() {
    isolated(
        module_path!(),
        "copies_and_removes_deep_tree_with_few_descriptors",
        || {
            let (_t, a, b) = source_and_target_roots();
            let mut dir = a.try_clone().unwrap();
            for _ in 0..700 {
                dir.mkdir("a-directory-with-a-name", 0o755).unwrap();
                write_file(&dir, "file", "x", 0o644);
                dir = dir.subroot("a-directory-with-a-name").unwrap();
            }
            write_file(&dir, "bottom", "x", 0o644);
            dir.hard_link("bottom", "bottom2").unwrap();
            drop(dir);
            {
                let open_files = nix::sys::resource::Resource::RLIMIT_NOFILE;
                nix::sys::resource::setrlimit(open_files, 150, 150).unwrap();
                let stats = copy_tree(&a, "", &b, "", &DirTreeCopyOptions::default()).unwrap();
                assert_eq!((stats.directories, stats.files, stats.hard_links), (700, 701, 1));
                a.remove_all("/").unwrap();
                b.remove_all("a-directory-with-a-name").unwrap();
                assert!(!b.exists("a-directory-with-a-name"));
            }
        },
    );
}

#[test]
fn unprivileged_copy_can_ignore_chown_errors() {
    isolated(
        module_path!(),
        "unprivileged_copy_can_ignore_chown_errors",
        || {
            if !is_host_root() {
                return crate::testing::skip("needs root");
            }
            let (t, a, b) = source_and_target_roots();
            write_file(&a, "f", "x", 0o4755);
            a.chown("f", 1, 1).unwrap();
            a.chmod("f", 0o4755).unwrap();
            a.mknod("null", libc::S_IFCHR | 0o666, libc::makedev(1, 3))
                .unwrap();
            fs::set_permissions(t.0.join("b"), fs::Permissions::from_mode(0o777)).unwrap();
            {
                // SAFETY: the calls take only integers and affect only this isolated child process.
                unsafe {
                    assert_eq!(
                        libc::setresgid(4242, 4242, 4242) | libc::setresuid(4242, 4242, 4242),
                        0
                    )
                };
                assert!(copy_tree(&a, "f", &b, "g", &DirTreeCopyOptions::default()).is_err());
                let options = DirTreeCopyOptions {
                    ignore_chown_errors: true,
                    ..DirTreeCopyOptions::default()
                };
                let stats = copy_tree(&a, "", &b, "new", &options).unwrap();
                assert_eq!((stats.skipped_devices, stats.files), (1, 1));
                assert!(stats.skipped_owners >= 1);
                // The copy of another user's setuid file is owned by the copying user.
                assert_eq!(b.lstat("new/f").unwrap().uid, 4242);
            }
        },
    );
}

#[test]
fn removal_skips_symlink_targets_and_fixes_permissions() {
    isolated(
        module_path!(),
        "removal_skips_symlink_targets_and_fixes_permissions",
        || {
            let (t, a, _b) = source_and_target_roots();
            fs::write(t.0.join("victim"), "x").unwrap();
            fs::set_permissions(&t.0, fs::Permissions::from_mode(0o777)).unwrap();
            fs::set_permissions(t.0.join("a"), fs::Permissions::from_mode(0o777)).unwrap();
            symlink("../victim", t.0.join("a/link")).unwrap();
            symlink("..", t.0.join("a/up")).unwrap();
            let dir = t.0.join("a");
            {
                // SAFETY: the call takes only integers and affects only this isolated child process.
                unsafe { libc::setresuid(4242, 4242, 4242) };
                a.mkdir_all("d/e", 0o755).unwrap();
                write_file(&a, "d/e/f", "", 0o644);
                a.chmod("d/e", 0o000).unwrap();
                a.chmod("d", 0o500).unwrap();
                remove_tree(&dir.join("d")).unwrap();
                assert!(!a.exists("d"));
            }
            remove_tree(&t.0.join("a/up")).unwrap();
            remove_tree(&t.0.join("a")).unwrap();
            remove_tree(&t.0.join("a")).unwrap();
            remove_tree(&t.0.join("no/such/thing")).unwrap();
            assert!(t.0.join("victim").exists() && t.0.join("b").exists());
        },
    );
}
