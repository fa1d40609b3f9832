//! Checks that no configuration key can be used to read files outside the project. The keys are enumerated
//! from the schema, so new keys are covered automatically.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use common::config::keys::HasConfigSchema;
use common::config::schema::{ConfigKeyDefault, ConfigKeySchema, YamlMappingKeyConstraint, YamlTagSchema};
use common::config::{ConfigValueSchema, load_text};
use sys::fs::LockedTempDir;
use vagga_project::config::*;
use vagga_project::images::version::version;
use vagga_project::testing::{load_project, owner_as_root_maps, storage_in};

/// File names that build steps look for in a directory.
const STEP_INPUT_FILES: [&str; 11] = [
    "Gemfile",
    "Gemfile.lock",
    "composer.json",
    "composer.lock",
    "package-lock.json",
    "package.json",
    "requirements.txt",
    "text",
    "vagga.yaml",
    "yarn.lock",
    "file",
];

/// Returns sample file contents in each of the three formats that build steps parse. Each sample contains
/// `marker`, so that changing the marker changes the container's version.
fn contents(marker: &str) -> [String; 3] {
    [
        format!(r#"{{"dependencies": {{"a": "{marker}"}}, "require": {{"a": "{marker}"}}}}"#),
        format!("containers: {{ text: {{ setup: [ !Text {{ /x: '{marker}' }} ] }} }}"),
        format!("{marker}==1"),
    ]
}

/// Returns a YAML template for a value of the schema type `kind`, if that type can hold a path or a list of
/// paths.
fn path_template(kind: &ConfigValueSchema) -> Option<&'static str> {
    match kind {
        ConfigValueSchema::Path(_) | ConfigValueSchema::PathDefault(_) | ConfigValueSchema::Text => {
            Some("VALUE")
        }
        ConfigValueSchema::List(inner) | ConfigValueSchema::NonEmptyList(inner) => {
            path_template(inner).map(|_| "[VALUE]")
        }
        _ => None,
    }
}

fn is_path(kind: &ConfigValueSchema) -> bool {
    match kind {
        ConfigValueSchema::List(inner) | ConfigValueSchema::NonEmptyList(inner) => is_path(inner),
        kind => matches!(
            kind,
            ConfigValueSchema::Path(_) | ConfigValueSchema::PathDefault(_)
        ),
    }
}

/// Returns a minimal sample of `step` for each key that can hold a path, with `VALUE` as that key's value.
///
/// Each tuple contains the key's name, the YAML and whether the schema declares the key as a path.
fn samples(step: &YamlTagSchema) -> Vec<(String, String, bool)> {
    let ConfigValueSchema::Structure(structure) = &step.kind else {
        let value = path_template(&step.kind).into_iter();
        let sample = |value| {
            (
                step.tag.into(),
                format!("!{} {value}", step.tag),
                is_path(&step.kind),
            )
        };
        return value.map(sample).collect();
    };
    let is_required = |key: &&ConfigKeySchema| key.default == ConfigKeyDefault::Required;
    let sample = |chosen: &'static ConfigKeySchema| {
        let value = |key: &ConfigKeySchema| match &key.kind {
            kind if key.name == chosen.name => path_template(kind).unwrap_or("VALUE"),
            ConfigValueSchema::Path(_) => "/a",
            ConfigValueSchema::List(_) | ConfigValueSchema::NonEmptyList(_) => "[text]",
            _ => "text",
        };
        let others = structure.iter().filter(|key| key.name != chosen.name);
        let keys = others.filter(is_required).chain([chosen]);
        let keys: Vec<String> = keys.map(|key| format!("{}: {}", key.name, value(key))).collect();
        (
            format!("{}.{}", step.tag, chosen.name),
            format!("!{} {{ {} }}", step.tag, keys.join(", ")),
            is_path(&chosen.kind),
        )
    };
    structure
        .iter()
        .filter(|key| path_template(&key.kind).is_some())
        .map(sample)
        .collect()
}

/// Returns the key name and the YAML of a build step for every valid combination of a key that holds a path
/// and a way of writing that path.
fn sample_steps() -> Vec<(String, String)> {
    let ConfigValueSchema::Tagged { variants, .. } = SetupStep::KIND else {
        panic!("steps have tags");
    };
    let mut all = Vec::new();
    for (name, step, is_path) in variants.iter().flat_map(samples) {
        let notations = ["./file", "/work/file", "./dir", "/work/dir", "dir/file"];
        let steps = notations.iter().map(|notation| step.replace("VALUE", notation));
        let valid = steps.filter(|step| {
            let text = format!("containers: {{ text: {{ setup: [] }}, c: {{ setup: [ {step} ] }} }}");
            load_text::<ProjectConfig>("sample", &text, &schema::CONFIG)
                .is_ok_and(|c| references::check(&c).is_ok())
        });
        let before = all.len();
        all.extend(valid.map(|step| (name.clone(), step)));
        // A string-typed key may expect a container name, in which case no path is a valid value. Require a
        // valid sample only for keys that the schema declares as paths.
        let sampled = all.len() > before || !is_path;
        assert!(sampled, "no path is good for {name}: {step}");
    }
    all
}

/// Returns the versions of the first `count` sample containers, with `None` where the version cannot be
/// computed.
fn versions(dir: &Path, count: usize) -> Vec<Option<String>> {
    let project = load_project(dir, &|_| None).unwrap();
    let (ids, storage) = (owner_as_root_maps(dir), storage_in(dir));
    let version_of = |n| version(&project, &storage, &ids, &format!("c{n}"));
    (0..count).map(|n| version_of(n).ok().map(|v| v.hex())).collect()
}

/// Creates symlinks from the project to the directory `target`. Returns the build step keys that read files
/// through those symlinks, which is detected by a change of the container's version.
fn keys_that_read(dir: &Path, target: &Path, containers: &[(String, String)]) -> BTreeSet<String> {
    let data = dir.join(target);
    fs::create_dir_all(&data).unwrap();
    for name in STEP_INPUT_FILES.iter().filter(|name| **name != "vagga.yaml") {
        let _ = fs::remove_file(dir.join(name));
        symlink(target.join(name), dir.join(name)).unwrap();
    }
    let _ = fs::remove_file(dir.join("dir"));
    symlink(target, dir.join("dir")).unwrap();
    let mut found = BTreeSet::new();
    for format in 0..3 {
        let [one, two] = ["one", "two"].map(|marker| {
            for name in STEP_INPUT_FILES {
                fs::write(data.join(name), &contents(marker)[format]).unwrap();
            }
            versions(dir, containers.len())
        });
        let pairs = one.iter().zip(&two).zip(containers);
        found.extend(
            pairs
                .filter(|((one, two), _)| one != two)
                .map(|(_, (name, _))| name.clone()),
        );
    }
    found
}

#[test]
fn no_step_follows_symlinks_out_of_project() {
    let t = LockedTempDir::new(&std::env::temp_dir(), "vagga-paths").unwrap();
    let project = t.path().join("project");
    fs::create_dir(&project).unwrap();
    let containers = sample_steps();
    let lines = containers.iter().enumerate();
    let lines: String = lines
        .map(|(n, (_, step))| format!("  c{n}: {{ setup: [ {step} ] }}\n"))
        .collect();
    // Define a container named `text`, so that sample steps that refer to it cause no errors about undefined
    // containers.
    fs::write(
        project.join("vagga.yaml"),
        format!("containers:\n  text: {{ setup: [] }}\n{lines}"),
    )
    .unwrap();
    // As a control, point the symlinks inside the project to show that the test detects reads.
    let inside = keys_that_read(&project, Path::new("data"), &containers);
    assert!(inside.len() > 10, "{inside:?}");
    for outside in [Path::new("../outside"), &t.path().join("outside")] {
        assert_eq!(
            keys_that_read(&project, outside, &containers),
            BTreeSet::new(),
            "{outside:?}"
        );
    }
    // `vagga check` must report each key that refers to a file outside the project, and name the key's
    // container.
    let text = crate::check::check_project(&project, &|_| None, &Default::default())
        .unwrap()
        .text;
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| line.contains("points outside"))
        .collect();
    let is_reported = |n: usize| {
        lines
            .iter()
            .any(|line| line.contains(&format!("container \"c{n}\":")))
    };
    let reported = containers.iter().enumerate().filter(|(n, _)| is_reported(*n));
    let reported: BTreeSet<String> = reported.map(|(_, (name, _))| name.clone()).collect();
    assert_eq!(inside.difference(&reported).collect::<Vec<_>>(), [""; 0]);
}

/// Collects the full names of all keys under `kind` that hold paths.
fn collect_path_keys(kind: &ConfigValueSchema, prefix: &str, found: &mut BTreeSet<String>) {
    match kind {
        ConfigValueSchema::Path(_) | ConfigValueSchema::PathDefault(_) => drop(found.insert(prefix.into())),
        ConfigValueSchema::List(inner)
        | ConfigValueSchema::NonEmptyList(inner)
        | ConfigValueSchema::Nullable(inner) => collect_path_keys(inner, prefix, found),
        ConfigValueSchema::Map(rule, inner) => {
            if matches!(rule, YamlMappingKeyConstraint::Path(_)) {
                found.insert(format!("{prefix}.PATH"));
            }
            collect_path_keys(inner, &format!("{prefix}.*"), found);
        }
        ConfigValueSchema::Structure(structure) => {
            for key in structure.keys.iter().flat_map(|group| group.iter()) {
                collect_path_keys(&key.kind, &format!("{prefix}.{}", key.name), found);
            }
        }
        ConfigValueSchema::Tagged { variants, .. } => {
            for variant in *variants {
                collect_path_keys(&variant.kind, &format!("{prefix}!{}", variant.tag), found);
            }
        }
        _ => {}
    }
}

/// Keys whose paths are resolved inside the container's root or inside the cache.
const CONTAINER_PATH_KEYS: [&str; 12] = [
    "!CacheDir",
    "!Tmpfs.files.PATH",
    "!Tmpfs.subdirs.PATH",
    ".data_dirs",
    ".environ_file",
    ".file_permissions.PATH",
    ".hosts_file_path",
    ".ready.file",
    ".resolv_conf_path",
    ".volumes.PATH",
    ".watch.target",
    ".work_dir",
];
/// Keys whose paths refer to the project. The test configuration `SYMLINK_CONFIG` sets each of these keys to
/// the path of a symlink.
const PROJECT_PATH_KEYS: [&str; 4] = ["!BindRO", "!BindRW", ".image_cache_keyring", ".mixins"];
/// Keys with project paths whose confinement `bats/vagga/daily-loop.bats` checks.
const RUNTIME_PATH_KEYS: [&str; 2] = [".compose.env_files", ".watch.path"];
const SYMLINK_CONFIG: &str = "
mixins: [file]
containers:
  c: { setup: [], image-cache-keyring: file, volumes: { /a: !BindRO /work/file } }
commands:
  one: !Command { container: c, run: x, volumes: { /a: !BindRW /work/dir/file } }
  all: !Supervise { children: { a: !Command { container: c, run: x, volumes: { /a: !BindRO /work/dir } } } }
";

#[test]
fn non_step_paths_are_container_paths_or_checked() {
    let mut found = BTreeSet::new();
    collect_path_keys(&schema::CONFIG, "", &mut found);
    let others = found
        .iter()
        .filter(|path| !path.starts_with(".containers.*.setup"));
    for path in others {
        let is_known = CONTAINER_PATH_KEYS
            .iter()
            .chain(&PROJECT_PATH_KEYS)
            .chain(&RUNTIME_PATH_KEYS)
            .any(|end| path.ends_with(end));
        assert!(
            is_known,
            "{path}: is it a path of the container or of the project?"
        );
    }
    let t = LockedTempDir::new(&std::env::temp_dir(), "vagga-paths").unwrap();
    let (project, outside) = (t.path().join("project"), t.path().join("outside"));
    fs::create_dir(&project).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "").unwrap();
    symlink("../outside", project.join("dir")).unwrap();
    symlink("../outside/file", project.join("file")).unwrap();
    fs::write(project.join("vagga.yaml"), SYMLINK_CONFIG).unwrap();
    let text = crate::check::check_project(&project, &|_| None, &Default::default())
        .unwrap()
        .text;
    assert_eq!(text.matches("points outside").count(), 5, "{text}");
}

#[test]
fn rejects_escaping_symlink_even_if_same_path_exists_in_project() {
    let t = LockedTempDir::new(&std::env::temp_dir(), "vagga-paths").unwrap();
    let root = t.path().canonicalize().unwrap().join("project");
    for dir in [root.join("keys"), t.path().join("keys")] {
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("id"), "").unwrap();
    }
    symlink("../keys/id", root.join("out")).unwrap();
    symlink(root.join("keys/id"), root.join("in")).unwrap();
    let project = VaggaProject {
        root: root.clone(),
        ..VaggaProject::default()
    };
    let e = project.resolve_path(Path::new("out")).unwrap_err();
    assert!(e.message.contains("points outside"), "{}", e.message);
    for good in ["in", "keys/id", "/keys/id"] {
        assert_eq!(
            project.resolve_path(Path::new(good)).unwrap(),
            root.join("keys/id"),
            "{good}"
        );
    }
}
