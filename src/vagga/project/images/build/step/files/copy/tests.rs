//! Tests which files the `!Copy` build step selects and which attributes the copies get. The cases are based
//! on the step's acceptance tests.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};

use sys::testing::TestTempDir;

use super::*;

/// Creates the source tree `dir/{exe.sh,hello,second,subdir/file}`.
fn create_source_tree() -> (TestTempDir, ConfinedRootDir) {
    let t = TestTempDir::new();
    fs::create_dir_all(t.0.join("dir/subdir")).unwrap();
    for (name, mode) in [
        ("exe.sh", 0o755),
        ("hello", 0o644),
        ("second", 0o644),
        ("subdir/file", 0o644),
    ] {
        let path = t.0.join("dir").join(name);
        fs::write(&path, name).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }
    let root = ConfinedRootDir::open(&t.0).unwrap();
    (t, root)
}

fn options_with_umask(options_with_umask: u32) -> DirTreeCopyOptions {
    DirTreeCopyOptions {
        mode: CopyPermissionPolicy::Umask(options_with_umask),
        times: Some(FIXED_TIME),
        reject_special_files: true,
        ..DirTreeCopyOptions::default()
    }
}

fn filter_with_rules(list: &[&str]) -> BuildStepFileFilter {
    BuildStepFileFilter {
        rules: list.iter().map(|rule| rule.to_string()).collect(),
        ..BuildStepFileFilter::default()
    }
}

fn copy_source_tree(
    root: &ConfinedRootDir,
    target: &str,
    filter: &BuildStepFileFilter,
) -> Result<DirTreeCopyStats, VaggaError> {
    let selection = CompiledFileFilter::new(filter).unwrap();
    copy(
        root,
        Path::new("/dir"),
        root,
        Path::new(target),
        &options_with_umask(0o002),
        &selection,
    )
}

fn list_recursively(root: &ConfinedRootDir, dir: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in root.read_dir(dir).unwrap() {
        let path = format!("{dir}/{}", entry.name.to_str().unwrap());
        if entry.kind == FileKind::Dir {
            paths.extend(list_recursively(root, &path));
        }
        paths.push(path);
    }
    paths.sort();
    paths
}

#[test]
fn modes_and_times_do_not_depend_on_the_checkout() {
    let (_t, root) = create_source_tree();
    copy_source_tree(&root, "/copy", &BuildStepFileFilter::default()).unwrap();
    let mode = |path: &str| root.lstat(path).unwrap().permissions();
    assert_eq!(
        (mode("copy"), mode("copy/subdir"), mode("copy/exe.sh")),
        (0o775, 0o775, 0o775)
    );
    assert_eq!((mode("copy/hello"), mode("copy/subdir/file")), (0o664, 0o664));
    let hello = root.lstat("copy/hello").unwrap();
    assert_eq!((hello.atime, hello.mtime), (FIXED_TIME, FIXED_TIME));
    let all = CompiledFileFilter::new(&BuildStepFileFilter::default()).unwrap();
    copy(
        &root,
        Path::new("dir"),
        &root,
        Path::new("/two"),
        &options_with_umask(0o077),
        &all,
    )
    .unwrap();
    assert_eq!(
        (mode("two"), mode("two/hello"), mode("two/exe.sh")),
        (0o700, 0o600, 0o700)
    );
}

#[test]
fn regexes_and_rules_select_the_same_files() {
    let (_t, root) = create_source_tree();
    let include = BuildStepFileFilter {
        include_regex: Some("(^hello|(^|.*/)file)$".into()),
        ..BuildStepFileFilter::default()
    };
    copy_source_tree(&root, "/a", &include).unwrap();
    assert_eq!(
        list_recursively(&root, "a"),
        ["a/hello", "a/subdir", "a/subdir/file"]
    );
    copy_source_tree(&root, "/b", &filter_with_rules(&["/hello", "/**/file"])).unwrap();
    assert_eq!(
        list_recursively(&root, "b"),
        ["b/hello", "b/subdir", "b/subdir/file"]
    );
    copy_source_tree(&root, "/c", &filter_with_rules(&["/hello", "/**/file", "!file"])).unwrap();
    assert_eq!(list_recursively(&root, "c"), ["c/hello"]);
    copy_source_tree(&root, "/d", &filter_with_rules(&["!file"])).unwrap();
    assert!(list_recursively(&root, "d").is_empty());
    copy_source_tree(&root, "/e", &filter_with_rules(&["/"])).unwrap();
    assert_eq!(list_recursively(&root, "e").len(), 5);
}

#[test]
fn default_filter_skips_vcs_directories_and_backup_files() {
    let (t, root) = create_source_tree();
    fs::create_dir(t.0.join("dir/.git")).unwrap();
    for name in [".git/config", "a~", "a.bak", "a.orig", "#x#", ".gitignore"] {
        fs::write(t.0.join("dir").join(name), "").unwrap();
    }
    symlink("nowhere", t.0.join("dir/dangling")).unwrap();
    copy_source_tree(&root, "/copy", &BuildStepFileFilter::default()).unwrap();
    let expected = [
        "copy/.gitignore",
        "copy/dangling",
        "copy/exe.sh",
        "copy/hello",
        "copy/second",
    ];
    assert_eq!(list_recursively(&root, "copy")[..5], expected);
    assert_eq!(root.read_link("copy/dangling").unwrap(), Path::new("nowhere"));
}

#[test]
fn reports_invalid_sources_and_targets() {
    let (t, root) = create_source_tree();
    let all = CompiledFileFilter::new(&BuildStepFileFilter::default()).unwrap();
    let copy_error = |source: &str, target: &str| {
        let result = copy(
            &root,
            Path::new(source),
            &root,
            Path::new(target),
            &options_with_umask(0),
            &all,
        );
        result.unwrap_err()
    };
    let e = copy_error("/missing", "/x");
    assert!(e.message.starts_with("cannot read \"/missing\""), "{e}");
    fs::write(t.0.join("file"), "").unwrap();
    let e = copy_error("/dir", "/file/x");
    assert!(e.message.contains("\"/file\" is not a directory"), "{e}");
    let bad = std::ffi::OsStr::from_bytes(b"dir/bad\xff");
    fs::write(t.0.join(bad), "").unwrap();
    let e = copy_error("/dir", "/x");
    assert!(
        e.message.contains("bad\\xFF") && e.message.contains("UTF-8"),
        "{e}"
    );
    fs::remove_file(t.0.join(bad)).unwrap();
    root.mknod("fifo", libc::S_IFIFO | 0o644, 0).unwrap();
    assert!(copy_error("/fifo", "/y").message.contains("fifo"));
}

#[test]
fn skips_sockets_fifos_and_editor_temp_files() {
    let (t, root) = create_source_tree();
    root.mknod("dir/fifo", libc::S_IFIFO | 0o644, 0).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(t.0.join("dir/socket")).unwrap();
    for (name, text) in [("4913", ""), (".hello.swp", "x"), (".#hello", "x")] {
        fs::write(t.0.join("dir").join(name), text).unwrap();
    }
    fs::create_dir(t.0.join("dir/numbers")).unwrap();
    fs::write(t.0.join("dir/numbers/4913"), "data").unwrap();
    let all = CompiledFileFilter::new(&BuildStepFileFilter::default()).unwrap();
    copy(
        &root,
        "/dir".as_ref(),
        &root,
        "/made/for/it".as_ref(),
        &options_with_umask(0),
        &all,
    )
    .unwrap();
    for name in ["fifo", "socket", "4913", ".hello.swp", ".#hello"] {
        assert!(!root.exists(Path::new("made/for/it").join(name)), "{name}");
    }
    assert!(root.exists("made/for/it/numbers/4913"));
}
