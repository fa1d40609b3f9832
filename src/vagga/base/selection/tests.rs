//! Tests of file selection on a small tree that is walked in the same way as during a build.

use super::*;

/// The example tree. Directory names end with a slash.
const TREE: [&str; 12] = [
    ".git/",
    ".git/config",
    ".gitignore",
    "a.bak",
    "dir/",
    "dir/a.py",
    "dir/b.txt",
    "dir/empty/",
    "dir/sub/",
    "dir/sub/file",
    "file",
    "hello",
];

fn rules(list: &[&str]) -> BuildStepFileFilter {
    BuildStepFileFilter {
        rules: list.iter().map(|s| s.to_string()).collect(),
        ..BuildStepFileFilter::default()
    }
}

/// Returns the entries of `TREE` that `s` selects, skipping directories that it does not descend into.
fn selected(s: &CompiledFileFilter) -> Vec<&'static str> {
    let mut skipped_dirs: Vec<&str> = Vec::new();
    let mut out = Vec::new();
    for entry in TREE {
        if skipped_dirs.iter().any(|dir| entry.starts_with(dir)) {
            continue;
        }
        let is_dir = entry.ends_with('/');
        let d = s.decide(entry.trim_end_matches('/'), is_dir);
        if is_dir && !d.descend {
            skipped_dirs.push(entry);
        }
        if d.select {
            out.push(entry);
        }
    }
    out
}

fn by_rules(list: &[&str]) -> Vec<&'static str> {
    selected(&CompiledFileFilter::new(&rules(list)).unwrap())
}

#[test]
fn default_filter_skips_version_control_and_backups() {
    let s = CompiledFileFilter::new(&BuildStepFileFilter::default()).unwrap();
    let expected: Vec<&str> = TREE
        .into_iter()
        .filter(|e| !e.starts_with(".git/") && *e != "a.bak")
        .collect();
    assert_eq!(selected(&s), expected);
    assert!(!s.decide("#x#", false).select && s.decide("sub/#x#", false).select);
}

#[test]
fn no_default_rules_selects_everything_except_dot_vagga() {
    let s = CompiledFileFilter::new(&BuildStepFileFilter {
        no_default_rules: Some(true),
        ..BuildStepFileFilter::default()
    })
    .unwrap();
    assert_eq!(selected(&s), TREE);
    assert!(!s.decide(".vagga", true).descend);
}

#[test]
fn include_regex_selects_but_directories_are_descended() {
    let s = CompiledFileFilter::new(&BuildStepFileFilter {
        include_regex: Some("(^hello|(^|.*/)file)$".into()),
        ..BuildStepFileFilter::default()
    })
    .unwrap();
    assert_eq!(selected(&s), ["dir/sub/file", "file", "hello"]);
}

#[test]
fn include_rules() {
    assert_eq!(
        by_rules(&["/hello", "/**/file"]),
        ["dir/sub/file", "file", "hello"]
    );
    assert_eq!(by_rules(&["/hello", "/**/file", "!file"]), ["hello"]);
    assert_eq!(by_rules(&["/dir/*.py"]), ["dir/a.py"]);
    assert_eq!(by_rules(&["/dir"]), ["dir/a.py", "dir/b.txt", "dir/sub/file"]);
    assert_eq!(
        by_rules(&["/*.{py,txt}", "/h[a-f]llo", "/fil?"]),
        ["file", "hello"]
    );
}

#[test]
fn trailing_slash_selects_directories_too() {
    assert_eq!(
        by_rules(&["/dir/"]),
        [
            "dir/",
            "dir/a.py",
            "dir/b.txt",
            "dir/empty/",
            "dir/sub/",
            "dir/sub/file"
        ]
    );
    let everything = by_rules(&["/"]);
    assert!(everything.contains(&"dir/empty/") && everything.contains(&"hello"));
    assert!(
        !everything.contains(&"a.bak"),
        "built-in rules beat the inherited match"
    );
}

#[test]
fn direct_match_beats_inherited_and_later_beats_earlier() {
    assert_eq!(by_rules(&["!dir", "/dir/*.py"]), ["dir/a.py"]);
    assert_eq!(by_rules(&["/dir/*.py", "!dir"]), Vec::<&str>::new());
    assert_eq!(by_rules(&["/dir", "!*.py"]), ["dir/b.txt", "dir/sub/file"]);
}

#[test]
fn built_in_rules_can_be_dropped() {
    let s = CompiledFileFilter::new(&BuildStepFileFilter {
        no_default_rules: Some(true),
        ..rules(&["/"])
    })
    .unwrap();
    assert_eq!(selected(&s), TREE);
    assert_eq!(selected(&CompiledFileFilter::from_rules(&[]).unwrap()), TREE);
}

#[test]
fn errors_and_warnings() {
    let e = CompiledFileFilter::new(&rules(&["hello"])).unwrap_err();
    assert!(e.contains("only exclude rules may be relative"), "{e}");
    let both = BuildStepFileFilter {
        ignore_regex: Some("x".into()),
        ..rules(&["/"])
    };
    assert!(CompiledFileFilter::new(&both).unwrap_err().contains("not both"));
    let bad = BuildStepFileFilter {
        ignore_regex: Some("(".into()),
        ..BuildStepFileFilter::default()
    };
    assert!(
        CompiledFileFilter::new(&bad)
            .unwrap_err()
            .contains("ignore-regex")
    );
    assert!(CompiledFileFilter::new(&rules(&["/[a"])).is_err());
    assert!(CompiledFileFilter::new(&rules(&["/{a"])).is_err());
    let only_excludes = CompiledFileFilter::new(&rules(&["!file"])).unwrap();
    assert!(
        only_excludes
            .warning()
            .unwrap()
            .starts_with("`rules` has no include rule")
    );
    assert_eq!(selected(&only_excludes), Vec::<&str>::new());
}

#[test]
fn literal_exclamation_mark_and_escapes() {
    let s = CompiledFileFilter::new(&rules(&["/\\!x", "!\\*"])).unwrap();
    assert!(s.decide("!x", false).select);
    assert!(!s.decide("ax", false).select);
}

proptest::proptest! {
    #[test]
    fn any_rule_is_accepted_or_refused_without_panic(text in "[!/*?\\[\\]{}a-c,\\\\-]{0,12}", path in "[a-c/]{1,8}") {
        if let Ok(s) = CompiledFileFilter::new(&rules(&[&format!("/{text}")])) {
            s.decide(&path, true);
            s.decide(&path, false);
        }
    }
}

/// Walks a tree that is deep enough to exceed the limits on stack size, open descriptors and path length.
#[test]
fn very_deep_trees_are_walked() {
    use std::ffi::OsStr;
    use std::os::fd::AsFd;
    use std::path::Path;

    use nix::fcntl::OFlag;
    use sys::at;
    use sys::path::ConfinedRootDir;

    const DEPTH: usize = 5000;
    let dir = std::env::temp_dir().join(format!("vagga-deep-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let root = ConfinedRootDir::open(&dir).unwrap();
    let mut here = root.open_dir("/").unwrap();
    for _ in 0..DEPTH {
        at::mkdir(here.as_fd(), OsStr::new("d"), 0o755).unwrap();
        here = at::open(
            here.as_fd(),
            OsStr::new("d"),
            OFlag::O_PATH | OFlag::O_DIRECTORY,
            0,
        )
        .unwrap();
    }
    at::mkdir(here.as_fd(), OsStr::new("end"), 0o755).unwrap();
    let count = |filter: &BuildStepFileFilter| {
        let selection = CompiledFileFilter::new(filter).unwrap();
        let (mut seen, mut longest) = (0, 0);
        walk(&root, Path::new("/"), &selection, &mut |path, _| {
            seen += 1;
            longest = longest.max(path.as_os_str().len());
            Ok::<_, FilteredDirWalkError>(())
        })
        .unwrap();
        (seen, longest)
    };
    let everything = (DEPTH + 2, 2 * DEPTH + 3);
    // Only the innermost directory is selected, but all of its parents are visited too.
    let innermost = BuildStepFileFilter {
        include_regex: Some("end$".into()),
        ..BuildStepFileFilter::default()
    };
    assert_eq!(count(&innermost), everything);
    assert_eq!(count(&rules(&["/none"])), (1, 0));
    sys::fs::remove_tree(&dir).unwrap();
}
