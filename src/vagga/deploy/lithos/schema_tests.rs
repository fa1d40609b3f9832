//! Checks that the lithos export handles every key in the `vagga.yaml` schema, so that a new key cannot be
//! dropped unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use common::config::keys::HasConfigSchema;
use common::config::{ConfigValueSchema, load_text};
use common::lithos_config::ConfiguredProcessKind;
use vagga_project::config::{ProjectCommandConfig, ProjectConfig, VaggaContainerConfig};
use vagga_project::container::program::ProgramInvocation;

use super::host_files::LithosHostFiles;
use super::processes;
use super::translate::{LithosExportContainer, ResolvedProcess};

/// The effect of a `vagga.yaml` key on the lithos export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConfigKeyExportEffect {
    /// The key changes the generated lithos configuration.
    Translated,
    /// The key causes a warning.
    Reported,
    /// The key has no meaning in production, and changes nothing.
    DevelopmentOnly,
}
use ConfigKeyExportEffect::{DevelopmentOnly, Reported, Translated};

/// The base `vagga.yaml` that each test case modifies. The YAML comments in it mark where test cases insert
/// additional keys.
const PROJECT: &str = "
containers:
  app:
    setup: []
    #container
  other: { setup: [] }
commands:
  tool: !Command
    container: app
    work-dir: /
    run: /bin/tool
    #command
  run: !Supervise
    #group
    children:
      db: !Command { container: app, work-dir: /db, run: [/bin/db], ready: { tcp: 80 } }
      web: !Command
        container: app
        work-dir: /srv
        run: [/bin/web]
        user-id: 1
        volumes: { /memory: !Tmpfs { mode: 0o777 }, /data: !Persistent { name: data } }
        #child
";

/// The test cases. Each has a `vagga.yaml` key, the key's expected effect on the lithos export, a substring
/// of [`PROJECT`], and a replacement for that substring that sets the key.
#[rustfmt::skip]
const SAMPLES: &[(&str, ConfigKeyExportEffect, &str, &str)] = &[
    ("container.environ", Translated, "#container", "environ: { A: b }"),
    ("container.volumes", Translated, "#container", "volumes: { /x: !Tmpfs {} }"),
    ("container.default_shell", Translated, "#container", "default-shell: [/bin/bash, -c, $cmdline]"),
    ("container.resolv_conf_path", Reported, "#container", "resolv-conf-path: /x"),
    ("container.hosts_file_path", Reported, "#container", "hosts-file-path: null"),
    ("container.auto_clean", DevelopmentOnly, "#container", "auto-clean: true"),
    ("container.image_cache_url", DevelopmentOnly, "#container", "image-cache-url: x"),
    ("container.image_cache_sha256", DevelopmentOnly, "#container", "image-cache-sha256: x"),
    ("container.image_cache_keyring", DevelopmentOnly, "#container", "image-cache-keyring: x"),
    ("!Command.container", Reported, "{ container: app", "{ container: other"),
    ("!Command.run", Translated, "[/bin/web]", "[/bin/other]"),
    ("!Command.work_dir", Translated, "/srv", "/other"),
    ("!Command.environ", Translated, "#child", "environ: { A: b }"),
    ("!Command.volumes", Translated, "/memory", "/other"),
    ("!Command.user_id", Translated, "user-id: 1", "user-id: 2"),
    ("!Command.group_id", Translated, "#child", "group-id: 2"),
    ("!Command.external_user_id", Translated, "#child", "external-user-id: 0"),
    ("!Command.pass_tcp_socket", Translated, "#child", "pass-tcp-socket: '8000'"),
    ("!Command.ready", Translated, "#child", "ready: { tcp: 81 }"),
    ("!Command.ready.tcp", Translated, "tcp: 80", "tcp: 81"),
    ("!Command.ready.file", Translated, "tcp: 80", "file: /run/x"),
    ("!Command.ready.timeout", Translated, "tcp: 80", "tcp: 80, timeout: 9s"),
    ("!Command.ready.command", Reported, "tcp: 80", "command: [x]"),
    ("!Command.ready.interval", DevelopmentOnly, "tcp: 80", "tcp: 80, interval: 1s"),
    ("!Command.ready.http", Translated, "tcp: 80", "http: 80/health"),
    ("!Command.health", Translated, "#child", "health: { tcp: 81 }"),
    ("!Command.health.tcp", Translated, "#child", "health: { tcp: 81 }"),
    ("!Command.health.http", Translated, "#child", "health: { http: 81/health }"),
    ("!Command.health.command", Translated, "#child", "health: { command: [x] }"),
    ("!Command.health.interval", Translated, "#child", "health: { tcp: 81, interval: 1s }"),
    ("!Command.health.timeout", Translated, "#child", "health: { tcp: 81, timeout: 1s }"),
    ("!Command.health.failures", Translated, "#child", "health: { tcp: 81, failures: 1 }"),
    ("!Command.job", Reported, "#child", "job: true"),
    ("!Command.restart", Reported, "#child", "restart: on-failure"),
    ("!Command.after", Translated, "#child", "after: [db]"),
    ("!Command.after_start", Translated, "#child", "after-start: [db]"),
    ("!Command.stop_signal", Translated, "#child", "stop-signal: SIGINT"),
    ("!Command.stop_timeout", Translated, "#child", "stop-timeout: 1m"),
    ("!Command.capabilities", Translated, "#child", "capabilities: []"),
    ("!Command.sysctls", Translated, "#child", "sysctls: { kernel.msgmax: 1 }"),
    ("!Command.no_new_privileges", DevelopmentOnly, "#child", "no-new-privileges: true"),
    ("!Command.ulimits", Reported, "#child", "ulimits: { core: { soft: 0, hard: 0 } }"),
    ("!Command.umask", Translated, "#child", "umask: 0o027"),
    ("!Command.file_permissions", Translated, "#child", "file-permissions: { /memory: {} }"),
    ("!Command.file_permissions.mode", Translated, "#child", "file-permissions: { /memory: { mode: 0o700 } }"),
    ("!Command.file_permissions.uid", Translated, "#child", "file-permissions: { /memory: { mode: 0o777, uid: 5 } }"),
    ("!Command.file_permissions.gid", Translated, "#child", "file-permissions: { /memory: { mode: 0o777, gid: 5 } }"),
    ("!Command.post_start", Translated, "#child", "post-start: [{ command: [x] }]"),
    ("!Command.post_start.command", Translated, "#child", "post-start: [{ command: [x, y] }]"),
    ("!Command.post_start.user", Translated, "#child", "post-start: [{ command: [x], user: a }]"),
    ("!Command.post_start.work_dir", Translated, "#child", "post-start: [{ command: [x], work-dir: /a }]"),
    ("!Command.post_start.environ", Translated, "#child", "post-start: [{ command: [x], environ: { A: b } }]"),
    ("!Command.pre_stop", Translated, "#child", "pre-stop: [{ command: [x] }]"),
    ("!Command.pre_stop.command", Translated, "#child", "pre-stop: [{ command: [x, y] }]"),
    ("!Command.pre_stop.user", Translated, "#child", "pre-stop: [{ command: [x], user: a }]"),
    ("!Command.pre_stop.work_dir", Translated, "#child", "pre-stop: [{ command: [x], work-dir: /a }]"),
    ("!Command.pre_stop.environ", Translated, "#child", "pre-stop: [{ command: [x], environ: { A: b } }]"),
    ("!Command.pre_start_of", DevelopmentOnly, "#child", "pre-start-of: db"),
    ("!Command.max_restarts", Translated, "#child", "max-restarts: 1"),
    ("!Command.unset_environ", Reported, "#child", "unset-environ: [A]"),
    ("!Command.tty", Reported, "#child", "tty: true"),
    ("!Command.stdin_open", Reported, "#child", "stdin-open: true"),
    ("!Command.restart_with", DevelopmentOnly, "#child", "restart-with: [db]"),
    ("!Command.start_despite", DevelopmentOnly, "#child", "start-despite: [db]"),
    ("!Command.watch", DevelopmentOnly, "#child", "watch: [{ path: src, target: /src }]"),
    ("!Command.network", Reported, "#child", "network: { ip: 172.23.0.1 }"),
    ("!Command.write_mode", Reported, "#child", "write-mode: transient-hard-link-copy"),
    ("!Command.supplementary_gids", Reported, "#child", "supplementary-gids: [5]"),
    ("!Command.pid1mode", Reported, "#child", "pid1mode: exec"),
    ("!Command.pid1mode", Reported, "#child", "pid1mode: wait-all-children"),
    ("!Command.prerequisites", Reported, "#child", "prerequisites: [tool]"),
    ("!Command.isolate_network", Reported, "#command", "isolate-network: true"),
    ("!Command.options", Reported, "#command", "options: 'Usage: vagga tool'"),
    ("!Command.accepts_arguments", DevelopmentOnly, "#command", "accepts-arguments: true"),
    ("!Supervise.children", Translated, "web: !Command", "other: !Command"),
    ("!Supervise.kill_unresponsive_after", Translated, "#group", "kill-unresponsive-after: 60"),
    ("!Supervise.mode", Reported, "#group", "mode: wait-all-successful"),
    ("!Supervise.mode", Reported, "#group", "mode: keep-running"),
    ("!Supervise.prerequisites", Reported, "#group", "prerequisites: [tool]"),
    ("!Supervise.isolate_network", Reported, "#group", "isolate-network: true"),
    ("!Supervise.pass_tcp_socket", Reported, "#group", "pass-tcp-socket: '8000'"),
    ("!Supervise.options", Reported, "#group", "options: 'Usage: vagga run'"),
    ("!BridgeCommand", Reported, "web: !Command", "web: !BridgeCommand"),
    ("!CapsuleCommand", DevelopmentOnly, "commands:", "commands:\n  capsule: !CapsuleCommand { run: x }"),
    ("!Tmpfs.size", Translated, "mode: 0o777", "mode: 0o777, size: 1Mi"),
    ("!Tmpfs.mode", Translated, "mode: 0o777", "mode: 0o700"),
    ("!Tmpfs.subdirs", Translated, "mode: 0o777", "mode: 0o777, subdirs: { a: {} }"),
    ("!Tmpfs.subdirs.mode", Translated, "mode: 0o777", "mode: 0o777, subdirs: { a: { mode: 0o700 } }"),
    ("!Tmpfs.files", Translated, "mode: 0o777", "mode: 0o777, files: { a: b }"),
    ("!Persistent.name", Translated, "name: data", "name: other"),
    ("!Persistent.owner_uid", Translated, "name: data", "name: data, owner-uid: 5"),
    ("!Persistent.owner_gid", Translated, "name: data", "name: data, owner-gid: 5"),
    ("!Persistent.read_only", Reported, "name: data", "name: data, read-only: true"),
    ("!Empty", Translated, "#container", "volumes: { /x: !Empty }"),
    ("!CacheDir", Translated, "#container", "volumes: { /x: !CacheDir x }"),
    ("!BindRO", Reported, "#container", "volumes: { /x: !BindRO /work/x }"),
    ("!BindRW", Reported, "#container", "volumes: { /x: !BindRW /volumes/x }"),
    ("!Snapshot", Reported, "#container", "volumes: { /x: !Snapshot {} }"),
    ("!Container", Reported, "#container", "volumes: { /x: !Container other }"),
    ("!VaggaBin", Reported, "#container", "volumes: { /x: !VaggaBin }"),
];

/// Keys of commands and service groups that affect only vagga's own command line and terminal output.
const PRESENTATION_KEYS: [(&str, &str); 9] = [
    ("description", "x"),
    ("group", "x"),
    ("aliases", "[x]"),
    ("banner", "x"),
    ("banner_delay", "1"),
    ("epilog", "x"),
    ("tags", "[x]"),
    ("symlink_name", "x"),
    ("expect_inotify_limit", "1"),
];

/// Keys of `vagga.yaml` whose export cannot be tested without a built image. The shell tests cover these
/// keys.
const KEYS_NEEDING_IMAGE: [&str; 8] = [
    "!Command.healthcheck",
    "container.setup",
    "container.data_dirs",
    "container.environ_file",
    "container.uids",
    "container.gids",
    "!Persistent.init_command",
    "!Image",
];

/// Exports the container `app` from the configuration `text`. Also returns all warnings and job names.
fn export(text: &str) -> (LithosHostFiles, Vec<String>) {
    let config: ProjectConfig =
        load_text("vagga.yaml", text, &ProjectConfig::KIND).unwrap_or_else(|e| panic!("{e}\n{text}"));
    let container = &config.containers["app"];
    let (candidates, mut notes) = processes::select(&config, "app", &[]).unwrap();
    let processes = candidates.iter().map(|candidate| {
        let program = ProgramInvocation::new(&candidate.info.run, &container.default_shell, &[]);
        ResolvedProcess {
            command: candidate,
            info: candidate.info.clone(),
            release_mounts: None,
            ready_argv: Vec::new(),
            health_argv: Vec::from_iter(
                candidate
                    .info
                    .checks
                    .health
                    .iter()
                    .flat_map(|check| &check.command)
                    .map(|run| format!("{run:?}")),
            ),
            argv: program
                .argv
                .iter()
                .map(|word| word.to_string_lossy().into())
                .collect(),
        }
    });
    let input = LithosExportContainer {
        container,
        environ: BTreeMap::new(),
        can_populate_tmpfs: true,
        processes: processes.collect(),
    };
    notes.extend(processes::jobs(&candidates));
    (LithosHostFiles::new(&input, &mut notes), notes)
}

fn treatment(piece: &str, replacement: &str) -> ConfigKeyExportEffect {
    assert!(PROJECT.contains(piece), "{piece}");
    let (before, after) = (export(PROJECT), export(&PROJECT.replacen(piece, replacement, 1)));
    assert_eq!(before.1, [""; 0]);
    match (after.1.is_empty(), after == before) {
        (false, _) => Reported,
        (true, false) => Translated,
        (true, true) => DevelopmentOnly,
    }
}

/// Collects the paths of all schema keys under `path`, without descending into the keys in `opaque`.
fn collect_keys(kind: &ConfigValueSchema, path: &str, opaque: &BTreeSet<&str>, keys: &mut BTreeSet<String>) {
    if opaque.contains(path) {
        keys.insert(path.to_string());
        return;
    }
    match kind {
        ConfigValueSchema::Structure(structure) => {
            for key in structure.iter() {
                let path = format!("{path}.{}", key.name);
                collect_keys(&key.kind, &path, opaque, keys);
                keys.insert(path);
            }
        }
        ConfigValueSchema::Tagged { variants, .. } | ConfigValueSchema::Or(_, variants) => {
            for variant in *variants {
                collect_keys(&variant.kind, &format!("!{}", variant.tag), opaque, keys);
            }
        }
        ConfigValueSchema::List(inner)
        | ConfigValueSchema::NonEmptyList(inner)
        | ConfigValueSchema::Map(_, inner)
        | ConfigValueSchema::Nullable(inner) => {
            collect_keys(inner, path, opaque, keys);
        }
        _ => {
            keys.insert(path.to_string());
        }
    }
}

#[test]
fn every_key_is_translated_reported_or_development_only() {
    let mut classified: BTreeSet<String> = KEYS_NEEDING_IMAGE.map(String::from).into();
    let mut opaque = BTreeSet::from(KEYS_NEEDING_IMAGE);
    for (key, expected, piece, replacement) in SAMPLES {
        assert_eq!(treatment(piece, replacement), *expected, "{key}");
        classified.insert(key.to_string());
        if *expected != Translated {
            opaque.insert(key);
        }
    }
    for (tag, placeholder) in [("!Command", "#command"), ("!Supervise", "#group")] {
        for (key, value) in PRESENTATION_KEYS {
            assert_eq!(
                treatment(placeholder, &format!("{key}: {value}")),
                DevelopmentOnly,
                "{key}"
            );
            classified.insert(format!("{tag}.{key}"));
        }
    }
    let mut keys = BTreeSet::new();
    collect_keys(&VaggaContainerConfig::KIND, "container", &opaque, &mut keys);
    collect_keys(&ProjectCommandConfig::KIND, "", &opaque, &mut keys);
    let different: Vec<_> = keys.symmetric_difference(&classified).collect();
    assert!(
        different.is_empty(),
        "the samples and the schema differ in {different:?}"
    );
}

#[test]
fn services_of_a_group_that_waits_for_all_children_are_daemons() {
    for (keys, expected) in [
        ("run: [x]", ConfiguredProcessKind::Command),
        ("run: !Image {}", ConfiguredProcessKind::Command),
        ("run: [x], restart: always", ConfiguredProcessKind::Daemon),
        ("run: [x], ready: { tcp: 80 }", ConfiguredProcessKind::Daemon),
        ("run: [x], health: { tcp: 80 }", ConfiguredProcessKind::Daemon),
        ("run: [x], pass-tcp-socket: '80'", ConfiguredProcessKind::Daemon),
        (
            "run: !Image {}, network: { ip: 172.23.0.2 }",
            ConfiguredProcessKind::Daemon,
        ),
        (
            "run: !Image {}, write-mode: transient-hard-link-copy",
            ConfiguredProcessKind::Daemon,
        ),
        (
            "run: !Image {}, network: { ip: 172.23.0.2 }, job: true",
            ConfiguredProcessKind::Command,
        ),
    ] {
        let child = format!("!Command {{ container: app, {keys} }}");
        let text = format!(
            "containers: {{ app: {{ setup: [] }} }}\n\
             commands: {{ up: !Supervise {{ mode: wait-all-successful, children: {{ web: {child} }} }} }}"
        );
        assert_eq!(export(&text).0.processes["up-web"].kind, expected, "{keys}");
    }
}
