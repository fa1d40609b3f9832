//! Tests of the functions that select directories for removal, followed by tests of complete `vagga clean`
//! runs in temporary directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use sys::fs::lock;
use sys::testing::TestTempDir;

use super::select::{CurrentContainerVersion, StorageDirEntry};
use super::*;
use crate::config::VaggaSettings;
use crate::testing::project;

fn dirs(names: &[&str]) -> Vec<StorageDirEntry> {
    names
        .iter()
        .map(|name| StorageDirEntry {
            path: Path::new("/r").join(name),
            is_dir: !name.ends_with(".lock"),
        })
        .collect()
}

fn names(candidates: &[PathRemovalCandidate]) -> Vec<&str> {
    candidates
        .iter()
        .filter_map(|c| c.path.file_name().and_then(|n| n.to_str()))
        .collect()
}

fn single_action(action: StorageCleanupCategory) -> StorageCleanupOptions {
    StorageCleanupOptions {
        actions: vec![action],
        ..StorageCleanupOptions::default()
    }
}

#[test]
fn temporary_directories_are_selected_with_their_locks() {
    let chosen = select::temporary(&dirs(&[
        ".tmp.a",
        ".tmp.a.lock",
        ".tmp.a.old",
        ".tmp.v3.15.lock",
        "a.01234567",
    ]));
    assert_eq!(names(&chosen), [".tmp.a", ".tmp.a.old", ".tmp.v3.15.lock"]);
    assert_eq!(chosen[0].locks, [Path::new("/r/.tmp.a.lock")]);
    assert!(chosen[1].locks.contains(&"/r/.tmp.a.lock".into()));
    assert_eq!(chosen[2].locks, [Path::new("/r/.tmp.v3.15.lock")]);
}

#[test]
fn only_image_directories_are_selected_as_old_or_unused() {
    let all = dirs(&[
        "a.01234567",
        "a.89abcdef",
        "v3.15.01234567",
        "notes",
        "x.y",
        ".tmp.a.01234567",
    ]);
    let linked = BTreeSet::from(["a.89abcdef".into()]);
    assert_eq!(
        names(&select::old(&all, &linked)),
        ["a.01234567", "v3.15.01234567"]
    );
    let current_versions = BTreeMap::from([
        (
            "a".to_string(),
            CurrentContainerVersion::Version("01234567".to_string()),
        ),
        ("v3.15".to_string(), CurrentContainerVersion::Unknown),
    ]);
    assert_eq!(names(&select::unused(&all, &current_versions)), ["a.89abcdef"]);
    assert_eq!(names(&select::unused(&all, &BTreeMap::new())).len(), 3);
}

#[test]
fn keeps_transient_copies_of_running_processes() {
    let all = dirs(&[
        "v3.15.01234567.5",
        "v3.15.01234567.6",
        "odd",
        "a.01234567.x",
        "a.01234567.-1",
    ]);
    assert_eq!(
        names(&select::transient(&all, &|pid| pid == 5)),
        ["v3.15.01234567.6"]
    );
}

#[test]
fn keeps_referenced_volumes_and_their_leftovers() {
    let all = dirs(&["data", "junk", ".tmp.data", ".tmp.junk", ".tmp.junk.lock"]);
    assert_eq!(
        names(&select::volumes(&all, &|name| name == "data")),
        ["junk", ".tmp.junk"]
    );
}

#[test]
fn removes_home_caches_of_deleted_containers() {
    let t = TestTempDir::new();
    let mut p = project(&t, VaggaSettings::default());
    p.config
        .containers
        .insert("py.3".into(), crate::testing::container());
    let caches = ProjectStorage::open(&p).unwrap().home_caches();
    for name in ["py.3.0", "py.3.1000", "gone.0"] {
        fs::create_dir_all(caches.join(name)).unwrap();
    }
    clean(&p, &single_action(StorageCleanupCategory::Unused)).unwrap();
    assert!(caches.join("py.3.0").exists() && caches.join("py.3.1000").exists());
    assert!(!caches.join("gone.0").exists());
}

#[test]
fn rejects_invalid_option_combinations() {
    let t = TestTempDir::new();
    let p = project(&t, VaggaSettings::default());
    let code = |actions: &StorageCleanupOptions| clean(&p, actions).unwrap_err().exit;
    assert_eq!(code(&StorageCleanupOptions::default()), exit::USAGE);
    let mut invalid = single_action(StorageCleanupCategory::Tmp);
    invalid.at_least = Some(Duration::ZERO);
    assert_eq!(code(&invalid), exit::USAGE);
    for action in [StorageCleanupCategory::Tmp, StorageCleanupCategory::Unused] {
        let mut global = single_action(action);
        global.global = true;
        assert_eq!(code(&global), 2, "{action:?}");
    }
}

#[test]
fn leaves_unbuilt_project_unchanged() {
    let t = TestTempDir::new();
    let p = project(&t, VaggaSettings::default());
    for action in [
        StorageCleanupCategory::Tmp,
        StorageCleanupCategory::Old,
        StorageCleanupCategory::Unused,
        StorageCleanupCategory::Transient,
        StorageCleanupCategory::Volumes,
        StorageCleanupCategory::UnusedVolumes,
        StorageCleanupCategory::Cache,
        StorageCleanupCategory::Everything,
    ] {
        clean(&p, &single_action(action)).unwrap();
    }
    assert_eq!(fs::read_dir(&p.root).unwrap().count(), 0);
}

/// Creates a project with one current image, one old image and the leftovers of a failed build.
fn built_project(t: &TestTempDir, settings: VaggaSettings) -> (VaggaProject, ProjectStorage) {
    let p = project(t, settings);
    let s = ProjectStorage::open(&p).unwrap();
    for name in ["a.00000001", "a.00000002", ".tmp.a"] {
        fs::create_dir_all(s.roots().join(name).join("root/sub")).unwrap();
        fs::write(s.roots().join(name).join("root/sub/file"), "x").unwrap();
    }
    fs::write(s.roots().join(".tmp.a.lock"), "").unwrap();
    symlink(".roots/a.00000002/root", s.links.join("a")).unwrap();
    (p, s)
}

#[test]
fn dry_run_removes_nothing_at_all() {
    let t = TestTempDir::new();
    let (p, s) = built_project(&t, VaggaSettings::default());
    for action in [
        StorageCleanupCategory::Tmp,
        StorageCleanupCategory::Old,
        StorageCleanupCategory::Volumes,
        StorageCleanupCategory::Everything,
    ] {
        let mut actions = single_action(action);
        actions.dry_run = true;
        clean(&p, &actions).unwrap();
    }
    assert_eq!(fs::read_dir(s.roots()).unwrap().count(), 4);
}

#[test]
fn removes_old_images_and_failed_builds() {
    let t = TestTempDir::new();
    let (p, s) = built_project(&t, VaggaSettings::default());
    let outside = t.0.join("precious");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "").unwrap();
    symlink(&outside, s.roots().join("a.00000001/root/link")).unwrap();
    symlink(&outside, s.roots().join(".tmp.evil")).unwrap();
    let mut actions = single_action(StorageCleanupCategory::Old);
    actions.actions.push(StorageCleanupCategory::Tmp);
    clean(&p, &actions).unwrap();
    let remaining: Vec<_> = fs::read_dir(s.roots())
        .unwrap()
        .map(|e| e.unwrap().file_name())
        .collect();
    assert_eq!(remaining, ["a.00000002"]);
    assert!(outside.join("file").exists());
}

#[test]
fn keeps_images_and_builds_that_are_in_use() {
    let t = TestTempDir::new();
    let (p, s) = built_project(&t, VaggaSettings::default());
    let image = crate::storage::ContainerImage {
        name: "a".to_string(),
        dir: s.roots().join("a.00000001"),
    };
    let used = s.use_image(&image);
    let building = lock(&s.roots().join(".tmp.a.lock"), true, false).unwrap();
    for action in [StorageCleanupCategory::Old, StorageCleanupCategory::Tmp] {
        clean(&p, &single_action(action)).unwrap();
    }
    let e = clean(&p, &single_action(StorageCleanupCategory::Everything)).unwrap_err();
    assert!(
        e.exit == EXIT_REMOVAL_FAILED && e.message.contains("in use"),
        "{e}"
    );
    assert!(image.dir.exists() && s.roots().join(".tmp.a").exists());
    drop((used, building));
    clean(&p, &single_action(StorageCleanupCategory::Everything)).unwrap();
    assert!(!p.root.join(".vagga").exists());
}

#[test]
fn everything_keeps_user_written_files() {
    let t = TestTempDir::new();
    let (p, _) = built_project(&t, VaggaSettings::default());
    fs::write(p.root.join(".vagga/settings.yaml"), "{}").unwrap();
    clean(&p, &single_action(StorageCleanupCategory::Everything)).unwrap();
    let remaining: Vec<_> = fs::read_dir(p.root.join(".vagga"))
        .unwrap()
        .map(|e| e.unwrap().file_name())
        .collect();
    assert_eq!(remaining, ["settings.yaml"]);
}

#[test]
fn age_is_measured_from_the_last_use() {
    let t = TestTempDir::new();
    let (p, s) = built_project(&t, VaggaSettings::default());
    let hours = |n: u64| SystemTime::now() - Duration::from_secs(n * 3600);
    let file = fs::File::create(s.roots().join("a.00000001/last_use")).unwrap();
    file.set_modified(hours(2)).unwrap();
    let mut actions = single_action(StorageCleanupCategory::Unused);
    actions.at_least = Some(Duration::from_secs(3 * 3600));
    clean(&p, &actions).unwrap();
    assert!(s.roots().join("a.00000001").exists());
    actions.at_least = Some(Duration::from_secs(3600));
    clean(&p, &actions).unwrap();
    assert!(!s.roots().join("a.00000001").exists());
    assert!(
        s.roots().join("a.00000002").exists(),
        "no last_use: the directory is young"
    );
}

#[test]
fn global_removes_only_project_directories() {
    let t = TestTempDir::new();
    let storage = t.0.join("S");
    let cache = t.0.join("C");
    fs::create_dir_all(storage.join("letters")).unwrap();
    fs::create_dir_all(cache.join("downloads")).unwrap();
    let settings = VaggaSettings {
        storage_dir: Some(storage.clone()),
        cache_dir: Some(cache.clone()),
        ..VaggaSettings::default()
    };
    let (p, s) = built_project(&t, settings);
    let mut actions = single_action(StorageCleanupCategory::Unused);
    actions.global = true;
    actions.at_least = Some(Duration::from_secs(3600));
    clean(&p, &actions).unwrap();
    assert!(s.roots().join("a.00000001").exists());
    actions.at_least = Some(Duration::ZERO);
    clean(&p, &actions).unwrap();
    assert!(!s.roots().join("a.00000001").exists());
    let mut actions = single_action(StorageCleanupCategory::Everything);
    actions.global = true;
    clean(&p, &actions).unwrap();
    assert!(!s.base.exists() && storage.join("letters").exists());
    assert_eq!(fs::read_dir(&cache).unwrap().count(), 0);
}

#[test]
fn removes_images_with_outdated_version_hash() {
    let t = TestTempDir::new();
    let (mut p, s) = built_project(&t, VaggaSettings::default());
    let container = crate::testing::container();
    p.config.containers.insert("a".to_string(), container);
    let Some(CurrentContainerVersion::Version(current)) = usage::current_versions(&p, &s).remove("a") else {
        panic!("the version of an empty container can always be computed");
    };
    let dir = s.image_dir("a", &current);
    fs::create_dir_all(dir.join("root")).unwrap();
    fs::create_dir_all(s.image_dir("gone", "00000001").join("root")).unwrap();
    let mut dry = single_action(StorageCleanupCategory::Unused);
    dry.dry_run = true;
    clean(&p, &dry).unwrap();
    assert!(s.roots().join("a.00000001").exists());
    clean(&p, &single_action(StorageCleanupCategory::Unused)).unwrap();
    let mut remaining: Vec<_> = fs::read_dir(s.roots())
        .unwrap()
        .map(|e| e.unwrap().file_name())
        .collect();
    remaining.sort();
    assert_eq!(
        remaining,
        [
            ".tmp.a".into(),
            ".tmp.a.lock".into(),
            dir.file_name().unwrap().to_owned()
        ]
    );
}
