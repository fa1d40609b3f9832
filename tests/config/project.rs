//! Tests for loading whole projects: configuration lookup, error messages, mixins, local overrides and
//! settings. Each test covers one user-visible guarantee.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;
use vagga_project::testing::load_project;

thread_local! {
    static LOGGED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// A logger that collects warnings separately for each thread. Each test runs in its own thread, so it sees
/// only its own warnings.
struct WarningCollector;

impl log::Log for WarningCollector {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.level() <= log::Level::Warn
    }

    fn log(&self, record: &log::Record<'_>) {
        if self.enabled(record.metadata()) {
            LOGGED.with(|logged| logged.borrow_mut().push(record.args().to_string()));
        }
    }

    fn flush(&self) {}
}

/// A temporary project directory that is removed on drop.
struct TempProjectDir(PathBuf);

impl TempProjectDir {
    fn new(files: &[(&str, &str)]) -> TempProjectDir {
        static NEXT_DIR_ID: AtomicUsize = AtomicUsize::new(0);
        static LOGGER: Once = Once::new();
        LOGGER.call_once(|| {
            log::set_logger(&WarningCollector).expect("the first logger");
            log::set_max_level(log::LevelFilter::Warn);
        });
        let number = NEXT_DIR_ID.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("vagga-config-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&path).expect("create a directory");
        let dir = TempProjectDir(path);
        for (name, text) in files {
            let file = dir.0.join(name);
            std::fs::create_dir_all(file.parent().expect("a parent")).expect("create a directory");
            std::fs::write(file, text).expect("write a file");
        }
        dir
    }

    fn load(&self) -> Result<VaggaProject, VaggaError> {
        load_project(&self.0, &|_| None)
    }

    fn load_at(&self, sub: &str) -> Result<VaggaProject, VaggaError> {
        load_project(&self.0.join(sub), &|_| None)
    }

    /// Asserts that loading the project's configuration fails. Returns the error message with the path of the
    /// temporary directory removed.
    fn error(&self) -> String {
        let failure = self.load().expect_err("the project is refused");
        assert_eq!(failure.exit, 126);
        failure.message.replace(&format!("{}/", self.0.display()), "")
    }
}

impl Drop for TempProjectDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn load_error(text: &str) -> String {
    TempProjectDir::new(&[("vagga.yaml", text)]).error()
}

fn load_valid_project(text: &str) -> VaggaProject {
    TempProjectDir::new(&[("vagga.yaml", text)])
        .load()
        .expect("the project is sound")
}

fn command_names(project: &VaggaProject) -> Vec<&str> {
    project.config.commands.keys().map(String::as_str).collect()
}

fn take_warnings() -> Vec<String> {
    LOGGED.with(|logged| logged.take())
}

fn config_with_command(name: &str) -> String {
    format!("commands:\n  {name}: !Command {{ container: c, run: x }}\ncontainers:\n  c: {{}}\n")
}

#[test]
fn missing_config_fails_with_hint() {
    let dir = TempProjectDir::new(&[("vagga.yml", "")]);
    let failure = dir.load().expect_err("nothing is there");
    assert_eq!(failure.exit, 126);
    assert!(failure.message.contains("no vagga.yaml found in"));
    assert!(failure.hint.is_some());
    assert!(
        take_warnings()
            .iter()
            .any(|line| line.contains("rename it to") && line.contains("vagga.yaml"))
    );
}

#[test]
fn nearest_directory_with_config_is_project_root() {
    let (a, b, m) = (
        config_with_command("a"),
        config_with_command("b"),
        config_with_command("m"),
    );
    let b = format!("mixins: [m.yaml]\n{b}");
    let files = [
        ("vagga.yaml", a.as_str()),
        (".vagga/vagga.yaml", &b),
        (".vagga/m.yaml", &m),
        ("sub/dir/x", ""),
    ];
    let dir = TempProjectDir::new(&files);
    let project = dir.load_at("sub/dir").expect("found upwards");
    assert_eq!(project.root, dir.0);
    assert_eq!(project.work_dir, Path::new("sub/dir"));
    assert_eq!(command_names(&project), ["b", "m"]);
    assert_eq!(project.origins.commands["m"], dir.0.join(".vagga/m.yaml"));

    let dir = TempProjectDir::new(&[
        ("vagga.yaml", &a),
        ("sub/vagga.local.yaml", &config_with_command("l")),
    ]);
    let project = dir.load_at("sub").expect("a local file is enough");
    assert_eq!(project.root, dir.0.join("sub"));
    assert_eq!(command_names(&project), ["l"]);
}

#[test]
fn missing_key_is_reported_in_last_two_lines() {
    let error = load_error("containers:\n  c: {}\ncommands:\n  test: !Command\n    container: c\n");
    let lines: Vec<&str> = error.lines().filter(|line| !line.is_empty()).collect();
    assert_eq!(
        lines,
        [
            "vagga.yaml:5:5: Validation Error: required key run is missing; add it",
            "vagga.yaml:5:5: Decode error at .commands.test: missing field `run`",
        ]
    );
}

#[test]
fn errors_show_source_location() {
    let text = "commands:\n  test: !Command\n    contianer: c\n    container: c\n    run: x\n";
    let expected = "vagga.yaml:3:5: Validation Error: unknown key \"contianer\" (did you mean \
                    \"container\"?)\n        contianer: c\n        ^\n    \
                    note: container: Container to run in. It is built first if necessary.\n";
    assert_eq!(load_error(text), expected);
}

#[test]
fn missing_keys_count_towards_the_error_limit() {
    let commands: String = (0..300)
        .map(|n| format!("  c{n}: !Command {{container: c}}\n"))
        .collect();
    let errors = load_error(&format!("commands:\n{commands}"));
    // Each missing key takes two of the 100 diagnostics.
    assert_eq!(
        errors.matches("required key run is missing").count(),
        50,
        "{errors}"
    );
}

#[test]
fn rejects_invalid_configurations() {
    let c = "containers: {c: {}}\ncommands:\n  x: ";
    let cases = [
        (
            "commands: {x: !Comand {container: c, run: y}}",
            "unknown tag !Comand (did you mean !Command?)",
        ),
        (
            "commands: {x: {container: c, run: y}}",
            "the valid tags are !Command, !Supervise, !CapsuleCommand",
        ),
        ("_foo: 1\nfoo: 2", "1: Validation Error: unknown key \"foo\""),
        (
            "commands:\n  x: !Command\n    run: y\n    container: c\n    isolate-network: yes",
            "Decode error at .commands.x.isolate_network: invalid boolean \"yes\"",
        ),
        (
            "commands: {x: !Command {container: c, run: []}}",
            "`run` is an empty list",
        ),
        (
            "containers: {c: {volumes: {tmp: !Empty }}}",
            "path must be absolute",
        ),
        ("a: 1\nb: 2\na: 3", "vagga.yaml:3:1: Parse Error: Duplicate key"),
        ("a:\n\tb: 1", "vagga.yaml:2:1: Tokenizer Error: tab characters"),
        ("containers: *nope", "Unknown alias \"nope\""),
        (
            "containers: {crash: {setup: [!Container crash]}}",
            "container \"crash\" has a circular dependency",
        ),
        (
            "containers: {a: {setup: [!Container b]}, b: {setup: [!Container c]}, c: {setup: [!Build {container: b}]}}",
            "has a circular dependency",
        ),
        (
            "containers: {a: {setup: [!Container nope]}}",
            "container \"nope\", referenced by container \"a\", is not defined",
        ),
        ("containers: {a: {uids: [5-1]}}", "invalid range \"5-1\""),
        ("containers: {a: {uids: [x]}}", "invalid range \"x\""),
        (
            "containers: {a: {setup: [!Frobnicate x]}}",
            "unknown tag !Frobnicate",
        ),
        (
            "containers: {a: {setup: [!Install foo]}}",
            "expected a list: write [foo]\n",
        ),
        (
            "containers: {a: {setup: [!Install foo bar]}}",
            "expected a list: write [foo, bar]\n",
        ),
        (
            "containers:\n  a:\n    setup:\n    - Alpine: v3.22",
            "YAML tag; write !Alpine, without a colon\n",
        ),
        (
            "containers: {a: {setup: [alpine v3.22]}}",
            "YAML tag; write !Alpine\n",
        ),
        (
            "containers:\n  a:\n    setup: []\n    auto-clean\n\n",
            "vagga.yaml:4:5: Parse Error: Expected colon",
        ),
        ("containers: {a: {setup: [!Cmd []]}}", "at least one item"),
        (
            "containers: {a: {setup: [!Copy {source: /work/a, path: /b, colour: red}]}}",
            "unknown key \"colour\"",
        ),
        (
            "containers: {a: {setup: [!Copy {source: /work/a, path: b}]}}",
            "path must be absolute",
        ),
        (
            "containers: {a: {setup: [!Tar {url: x, subdir: /a}]}}",
            "path must be relative",
        ),
        (
            "containers: {a: {setup: [!Tar {url: x, subdir: ../a}]}}",
            "path must not contain `..`",
        ),
        (
            "containers: {a: !*Include ../x.yaml }",
            "the path must be relative and must not contain `..`",
        ),
        (
            "containers: {a: !*Include x.yaml }",
            "x.yaml: cannot read the file",
        ),
        (
            "containers: {a: !*IncludeSeq x.yaml }",
            "!*IncludeSeq is not supported",
        ),
        ("containers: {a: {setup: [!*Unpack [x]]}}", "must be sequence"),
        ("commands: {", "unclosed"),
    ];
    for (text, fragment) in cases {
        let error = load_error(text);
        assert!(
            error.contains(fragment),
            "{text:?} gives\n{error}\nwithout {fragment:?}"
        );
    }
    let error = load_error(&format!(
        "{c}!Command {{container: c, run: y, network: {{ip: 172.23.0.1}}}}"
    ));
    assert!(error.contains("unknown key \"network\""), "{error}");
}

#[test]
fn reports_all_validation_errors() {
    let error = load_error(
        "containers: {c: {volumes: {/x: !Tmpfs {mode: 99999}}}}\ncommands: {x: !Command {container: c, run: y, user-id: -1}}",
    );
    assert!(error.contains("value must be at most 0o1777"), "{error}");
    assert!(error.contains("value must be at least 0"), "{error}");
}

#[test]
fn version_error_is_reported_first() {
    let error = load_error("minimum-vagga: 9999.0.0\ncontainers: {a: {setup: [!Frobnicate x]}}");
    let mut lines = error.lines();
    let first = lines.next().expect("a line");
    assert!(
        first.ends_with("Version Error: this file requires vagga \"9999.0.0\" or later; upgrade vagga"),
        "{first}"
    );
    let second = lines.next().expect("a second line");
    assert!(second.contains("unknown tag !Frobnicate"), "{second}");
    let current_version = env!("CARGO_PKG_VERSION");
    for version in [
        current_version.to_string(),
        format!("v{current_version}"),
        "v0.8.1".into(),
    ] {
        load_valid_project(&format!("minimum-vagga: {version}"));
    }
}

#[test]
fn circular_dependency_is_reported_on_last_line() {
    let error = load_error("containers: {crash: {setup: [!Container crash]}}");
    assert_eq!(
        error.lines().last(),
        Some("container \"crash\" has a circular dependency")
    );
}

#[test]
fn parses_numbers_strings_and_nulls() {
    let project = load_valid_project(
        "containers:\n  c:\n    environ: {V: 1.10, N: NULL}\n    resolv-conf-path: Null\n    hosts-file-path: ~\n    volumes:\n      \
         /a: !Tmpfs {size: 1_000 ki, mode: 0o755}\n      /b: !Tmpfs {size: 1M}\n      /c: !Tmpfs\n      /d: !Persistent d\n",
    );
    let dump = serde_json::to_value(&project.config).expect("JSON");
    let container = &dump["containers"]["c"];
    assert_eq!(container["environ"]["V"], "1.10");
    assert_eq!(container["environ"]["N"], "NULL");
    assert!(container["resolv_conf_path"].is_null());
    assert!(container["hosts_file_path"].is_null());
    assert_eq!(container["volumes"]["/a"]["Tmpfs"]["size"], 1_024_000);
    assert_eq!(container["volumes"]["/a"]["Tmpfs"]["mode"], 493);
    assert_eq!(container["volumes"]["/b"]["Tmpfs"]["size"], 1_000_000);
    // If a tmpfs volume has no size, the parsed size stays null. The tmpfs then defaults to half of the
    // host's memory at run time.
    assert!(container["volumes"]["/c"]["Tmpfs"]["size"].is_null());
    assert_eq!(container["volumes"]["/d"]["Persistent"]["name"], "d");
    assert_eq!(container["uids"][0]["end"], 65536);
}

#[test]
fn supports_includes_merges_and_unpacking() {
    let files = [
        (
            "vagga.yaml",
            "_b: &b [!Alpine v3.8]\ncontainers:\n  <<: [!*Include ./sub/x.yaml, {y: {auto-clean: true}}]\n  a:\n    setup:\n    \
             - !*Unpack [*b, !*Include steps.yaml]\n  y: {}\ncommands:\n  hello: !*Include hello.yaml\n",
        ),
        ("sub/x.yaml", "x: !*Include inner.yaml\ny: {auto-clean: true}\n"),
        ("sub/inner.yaml", "setup: [!UbuntuUniverse ]\n"),
        ("steps.yaml", "- !Sh |\n  echo \"it's\"\n- !EnsureDir /x\n"),
        ("hello.yaml", "!Command\ncontainer: a\nrun: >-\n  one\n  two\n"),
    ];
    let project = TempProjectDir::new(&files).load().expect("sound");
    let dump = serde_json::to_value(&project.config).expect("JSON");
    assert_eq!(dump["containers"]["a"]["setup"][1]["Sh"], "echo \"it's\"\n");
    assert_eq!(dump["containers"]["a"]["setup"][2]["EnsureDir"], "/x");
    assert_eq!(dump["containers"]["x"]["setup"][0], "UbuntuUniverse");
    assert_eq!(dump["containers"]["y"]["auto_clean"], false);
    assert_eq!(dump["commands"]["hello"]["Command"]["run"]["Shell"], "one two");
}

#[test]
fn errors_in_included_files_name_the_file() {
    let files = [
        ("vagga.yaml", "containers:\n  a: !*Include sub/x.yaml\n"),
        ("sub/x.yaml", "setup:\n- !Shh x\n"),
    ];
    let error = TempProjectDir::new(&files).error();
    assert!(
        error.contains("sub/x.yaml:2:3: Validation Error: unknown tag !Shh"),
        "{error}"
    );
    let error = TempProjectDir::new(&[("vagga.yaml", "containers: !*Include vagga.yaml\n")]).error();
    assert!(error.contains("includes itself"), "{error}");
}

#[test]
fn error_columns_match_the_source() {
    let error =
        load_error("commands: {'it''s a long name of a command': !Command {container: c, run: x, bad: 1}}");
    assert!(
        error.starts_with("vagga.yaml:1:78: Validation Error: unknown key \"bad\""),
        "{error}"
    );
    let error = load_error("containers: {a: {setup: [!UbuntuUniverse, !Sh \"\\x41\", !Bad x]}}");
    assert!(
        error.starts_with("vagga.yaml:1:55: Validation Error: unknown tag !Bad"),
        "{error}"
    );
}

#[test]
fn mixins_apply_by_precedence_and_invalid_ones_are_skipped() {
    let main = format!(
        "mixins: [1.yaml, 2.yaml, sub/n.yaml, nope.yaml, ../up.yaml, bad.yaml, new.yaml]\n{}",
        config_with_command("o")
    );
    let named = |name: &str, description: &str| {
        format!("commands:\n  {name}: !Command {{ container: c, run: x, description: {description} }}\n")
    };
    let nested = format!("mixins: [m.yaml]\n{}", named("n", "outer"));
    let inner = format!(
        "{}  n: !Command {{ container: c, run: inner }}\n",
        named("deep", "inner")
    );
    let files = [
        ("vagga.yaml", main.as_str()),
        ("1.yaml", &named("m", "first")),
        ("2.yaml", &named("m", "second")),
        ("sub/n.yaml", &nested),
        ("sub/m.yaml", &inner),
        ("bad.yaml", "commands: ["),
        (
            "new.yaml",
            "minimum-vagga: 9999\ncontainers: {x: {setup: [!Future x]}}",
        ),
    ];
    let project = TempProjectDir::new(&files)
        .load()
        .expect("mixins cannot spoil a project");
    assert_eq!(command_names(&project), ["deep", "m", "n", "o"]);
    let description = |name: &str| project.config.commands[name].common().description.clone();
    assert_eq!(description("m").as_deref(), Some("second"));
    assert_eq!(description("n").as_deref(), Some("outer"));
    let warnings = take_warnings();
    let skipped = warnings.iter().filter(|line| line.contains("skipping mixin"));
    assert_eq!(skipped.count(), 4, "{warnings:#?}");
    let upgrade: Vec<_> = warnings
        .iter()
        .filter(|line| line.contains("or later; upgrade vagga"))
        .collect();
    assert_eq!(upgrade.len(), 1);
    assert!(!upgrade[0].contains("Future"));
}

#[test]
fn local_files_override_main_config() {
    let described =
        |d: &str| format!("commands:\n  x: !Command {{ container: c, run: x, description: {d} }}\n");
    let main = format!("{}containers: {{c: {{}}}}\n", described("main"));
    let all = [
        ("vagga.yaml", main.as_str()),
        ("vagga.local.yaml", &described("third")),
        (".vagga.local.yaml", &described("second")),
        (".vagga/local.yaml", &described("first")),
    ];
    for (count, expected) in [(4, "first"), (3, "second"), (2, "third"), (1, "main")] {
        let project = TempProjectDir::new(&all[..count]).load().expect("sound");
        assert_eq!(
            project.config.commands["x"].common().description.as_deref(),
            Some(expected)
        );
    }
}

#[test]
fn circular_mixins_terminate() {
    let files = [
        ("vagga.yaml", "mixins: [a.yaml]"),
        ("a.yaml", "mixins: [b.yaml]"),
        ("b.yaml", "mixins: [a.yaml, vagga.yaml]"),
    ];
    TempProjectDir::new(&files).load().expect("a circle adds nothing");
}

#[test]
fn settings_files_apply_by_precedence() {
    let home = TempProjectDir::new(&[
        (
            ".config/vagga/settings.yaml",
            "cache-dir: ~/c1\nenviron: {A: 1, B: 1}\nubuntu-mirror: one\n",
        ),
        (".vagga/settings.yaml", "cache-dir: ~/c2\nenviron: {B: 2}\n"),
    ]);
    let dir = TempProjectDir::new(&[
        ("vagga.yaml", ""),
        (
            ".vagga.settings.yaml",
            "ubuntu-mirror: two\ndebian-mirror: d\nbuild-lock-wait: true\n",
        ),
    ]);
    let site = format!(
        "storage-dir: /s\npropagate-environ: [X]\nsite-settings:\n  {}:\n    storage-dir: ~/site\n    proxy-env-vars: false\n    \
         propagate-environ: [Y*]\n  /elsewhere: {{ alpine-mirror: no }}\n",
        dir.0.display()
    );
    std::fs::write(home.0.join(".vagga.yaml"), site).expect("write");
    let home_dir = home.0.display().to_string();
    let env = |name: &str| match name {
        "HOME" => Some(home_dir.clone()),
        "VAGGA_SETTINGS" => Some(r#"{"environ": {"C": "\u0033"}, "index-all-images": true}"#.into()),
        _ => None,
    };
    let settings = load_project(&dir.0, &env).expect("sound").settings;
    assert_eq!(settings.cache_dir, Some(home.0.join("c2")));
    assert_eq!(settings.storage_dir, Some(home.0.join("site")));
    assert_eq!(settings.ubuntu_mirror.as_deref(), Some("two"));
    assert_eq!(settings.debian_mirror.as_deref(), Some("d"));
    assert_eq!(settings.propagate_environ, ["X", "Y*"]);
    let environ: Vec<_> = settings.environ.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(environ, ["A=1", "B=2", "C=3"]);
    assert!(!settings.proxy_env_vars && settings.build_lock_wait && settings.index_all_images);
    assert_eq!(settings.alpine_mirror, None);
}

#[test]
fn project_settings_cannot_set_user_level_keys() {
    let forbidden = [
        "storage-dir: /x",
        "cache_dir: /x",
        "push-image-script: x",
        "auto-apply-sysctl: true",
        "site-settings: {}",
    ];
    for text in forbidden {
        let error = TempProjectDir::new(&[("vagga.yaml", ""), (".vagga/settings.yaml", text)]).error();
        let key = text.split(':').next().unwrap().replace('_', "-");
        let expected =
            format!("settings.yaml:1:1: Validation Error: {key:?} is not allowed in project settings");
        assert!(error.contains(&expected), "{error}");
    }
    let dir = TempProjectDir::new(&[
        ("vagga.yaml", ""),
        (".vagga/settings.yaml", "shared-cache: false"),
    ]);
    let env = |name: &str| (name == "VAGGA_SETTINGS").then(|| "cache-dir: /cache".to_string());
    assert_eq!(
        load_project(&dir.0, &env).expect("sound").settings.cache_dir,
        None
    );
    let env = |name: &str| (name == "VAGGA_SETTINGS").then(|| "nope: 1".to_string());
    let failure = load_project(&dir.0, &env).expect_err("an unknown key");
    assert_eq!(failure.exit, 126);
    assert!(
        failure
            .message
            .contains("<env:VAGGA_SETTINGS>:1:1: Validation Error: unknown key \"nope\"")
    );
}

#[test]
fn warns_about_problems_that_would_fail_at_run_time() {
    load_valid_project(
        "containers: {c: {volumes: {/d: !Persistent {name: d, init-command: nope}, /e: !Container nope2}}}\ncommands:\n  \
         a: !Command {container: nope3, run: x, prerequisites: [nope4], aliases: [z]}\n  \
         b: !Supervise {pass-tcp-socket: 80, aliases: [z], children: {}}\n",
    );
    let warnings = take_warnings().join("\n");
    for fragment in [
        "\"nope\"",
        "\"nope2\"",
        "\"nope3\"",
        "\"nope4\"",
        "pass-tcp-socket",
        "alias \"z\"",
    ] {
        assert!(warnings.contains(fragment), "{fragment} in {warnings}");
    }
}
