//! Compares the key table with the specification and the manual, and tests each effect on small projects.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use sys::path::ConfinedRootDir;
use sys::testing::{TestTempDir, repository_root};

use super::key_schema::{Effect, Shape, keys_of};
use super::key_table::{CONFIG, NETWORK, PROJECT, SECRET, SERVICE, VOLUME};
use crate::{ComposeProject, WarningKind};

const MANUAL_PAGE: &str = "docs/vagga/commands.md";
const TABLE_HEADER: &str = "| Compose keys | Development | Production | Difference |\n|---|---|---|---|\n";

pub(super) fn load(files: &[&str]) -> Result<ComposeProject, String> {
    let dir = TestTempDir::new();
    for (name, text) in ["compose.yaml", "compose.override.yaml"].iter().zip(files) {
        fs::write(dir.0.join(name), text).unwrap();
    }
    ComposeProject::load(&ConfinedRootDir::open(&dir.0).unwrap(), &[], Default::default())
}

/// Returns the entries that `service` needs in development and in production. `!` follows a harmful one.
pub(super) fn entries(text: &str, service: &str) -> [String; 2] {
    let project = load(&[text]).unwrap();
    let differences = &project.services[service].differences;
    let entry = |key: &str, value: &Option<String>| match value {
        Some(value) => format!("{key}={value}"),
        None => key.into(),
    };
    let development = differences
        .development
        .iter()
        .filter_map(|note| match &note.kind {
            WarningKind::Unsupported { key, value, .. } => Some(entry(key, value)),
            _ => None,
        });
    let production = differences
        .refused_in_production
        .iter()
        .map(|setting| entry(&setting.key, &setting.value) + if setting.is_harmful { "!" } else { "" });
    [
        Vec::from_iter(development).join(" "),
        Vec::from_iter(production).join(" "),
    ]
}

/// Adds the keys of each row below `shape` that is not honoured to `lines`, under the other cells of its line.
fn describe_rows(shape: Shape, prefix: &str, lines: &mut Vec<(String, Vec<String>)>) {
    let groups = match shape {
        Shape::Keys(groups) => groups,
        Shape::List(item) | Shape::Names(item) | Shape::Either(_, item) => {
            return describe_rows(*item, prefix, lines);
        }
        _ => return,
    };
    let cell = |effect| match effect {
        Effect::Honoured => "Applies",
        Effect::Unobservable | Effect::Differs => "No effect",
        Effect::Stops | Effect::ReaderStops => "Stops",
    };
    for row in groups.iter().copied().flatten() {
        let names = Vec::from_iter(row.names.split(' '));
        // Keys that share a row share their options.
        let path = match names[..] {
            [name] => format!("{prefix}{name}."),
            _ => format!("{prefix}{{{}}}.", names.join(",")),
        };
        let difference = match (row.development, row.production) {
            // These options have the rows of a service.
            (Effect::Honoured, _) if row.names == "pre_start" => continue,
            (Effect::Honoured, Effect::Honoured) => {
                describe_rows(row.shape, &path, lines);
                continue;
            }
            (Effect::Unobservable, Effect::Unobservable) => {
                "none, apart from the service's share of a busy host"
            }
            _ => row.consequence,
        };
        if row.names == "schedule" {
            describe_rows(row.shape, &path, lines);
        }
        let (first, rest) = difference.split_at(1);
        let cells = format!(
            "{} | {} | {}{rest}",
            cell(row.development),
            cell(row.production),
            first.to_uppercase()
        );
        let keys = names.iter().map(|name| format!("`{prefix}{name}`"));
        match lines.iter_mut().find(|(other, _)| *other == cells) {
            Some((_, others)) => others.extend(keys),
            None => lines.push((cells, keys.collect())),
        }
    }
}

#[test]
fn the_manual_has_the_table() {
    let mut lines = Vec::new();
    for (shape, prefix) in [
        (SERVICE, ""),
        (super::key_table::JOB_OR_STEP, ""),
        (NETWORK, "networks.NAME."),
        (VOLUME, "volumes.NAME."),
        (SECRET, "secrets.NAME."),
        (CONFIG, "configs.NAME."),
    ] {
        describe_rows(shape, prefix, &mut lines);
    }
    let lines = lines
        .iter()
        .map(|(cells, keys)| format!("| {} | {cells} |", keys.join(", ")));
    let table = Vec::from_iter(lines).join("\n");
    let path = repository_root().join(MANUAL_PAGE);
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(TABLE_HEADER).unwrap();
    let (current, after) = rest.split_once("\n\n").unwrap();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return fs::write(path, format!("{before}{TABLE_HEADER}{table}\n\n{after}")).unwrap();
    }
    assert!(
        current == table,
        "{MANUAL_PAGE} is outdated; run `UPDATE_DOCS=1 cargo test -p vagga-compose key_table`"
    );
}

/// Returns the path of each key below `shape`, in which `*` stands for a name that the user chooses.
fn table_paths(shape: Shape, path: &str) -> Vec<String> {
    match shape {
        Shape::List(item) => table_paths(*item, path),
        Shape::Names(value) => table_paths(*value, &format!("{path}.*")),
        Shape::Either(first, second) => [table_paths(*first, path), table_paths(*second, path)].concat(),
        Shape::Keys(groups) => Vec::from_iter(keys_of(groups).flat_map(|(name, row)| {
            let path = format!("{path}.{name}");
            table_paths(row.shape, &path).into_iter().chain([path])
        })),
        _ => Vec::new(),
    }
}

/// Like [`table_paths`], for the part `node` of a JSON schema.
fn add_schema_paths(schema: &Value, node: &Value, path: &str, paths: &mut BTreeSet<String>) {
    let target = node["$ref"]
        .as_str()
        .map(|pointer| schema.pointer(&pointer[1..]).unwrap());
    let alternatives = ["oneOf", "anyOf", "allOf"]
        .into_iter()
        .filter_map(|key| node[key].as_array());
    for part in alternatives.flatten().chain(target).chain(node.get("items")) {
        add_schema_paths(schema, part, path, paths);
    }
    for (name, value) in node["properties"].as_object().into_iter().flatten() {
        paths.insert(format!("{path}.{name}"));
        add_schema_paths(schema, value, &format!("{path}.{name}"), paths);
    }
    for (_, value) in node["patternProperties"].as_object().into_iter().flatten() {
        add_schema_paths(schema, value, &format!("{path}.*"), paths);
    }
}

#[test]
fn the_table_has_exactly_the_keys_of_the_specification() {
    let shared =
        std::env::var_os("SHARED_DIR").map_or_else(|| repository_root().join("../shared"), PathBuf::from);
    let Ok(text) = fs::read_to_string(shared.join("corpus/compose/compose-spec.json")) else {
        return sys::testing::skip("needs the corpus in $SHARED_DIR/corpus");
    };
    let schema: Value = serde_json::from_str(&text).unwrap();
    let mut specified = BTreeSet::new();
    add_schema_paths(&schema, &schema, "", &mut specified);
    let listed = BTreeSet::from_iter(table_paths(PROJECT, ""));
    let unmatched = Vec::from_iter(specified.symmetric_difference(&listed));
    assert!(
        unmatched.is_empty(),
        "only the schema or only the table has {unmatched:#?}"
    );
}

#[test]
fn no_key_has_two_rows() {
    let mut paths = table_paths(PROJECT, "");
    paths.sort();
    assert_eq!(paths.windows(2).find(|pair| pair[0] == pair[1]), None);
}

#[test]
fn a_setting_stops_only_where_its_value_makes_a_difference() {
    const DEFINITIONS: &str = "
volumes: {shared: {external: true}, nfs: {driver_opts: {type: nfs}}, cloud: {driver: rclone}, plain: {driver: local}}
networks: {fixed: {ipam: {config: [{subnet: 10.5.0.0/16}]}}, bridged: {driver: bridge, enable_ipv6: false},
  named: {name: team}}
configs: {script: {content: x}, file: {file: compose.yaml}}";
    for (keys, development, production) in [
        (
            "cpu_shares: 2, annotations: [a=b], deploy: {placement: {constraints: [a]}}",
            "",
            "",
        ),
        (
            "privileged: No, devices: [], ipc: private, pid: , tmpfs: '/a:mode=1777,size=1m'",
            "",
            "",
        ),
        ("privileged: true", "privileged", "privileged"),
        ("cap_add: [CHOWN, NET_ADMIN]", "cap_add", "cap_add=NET_ADMIN"),
        (
            "security_opt: [no-new-privileges, 'seccomp:unconfined']",
            "",
            "security_opt=seccomp:unconfined",
        ),
        ("cpuset: '0', cpu_quota: 5000", "", "cpuset=0 cpu_quota=5000"),
        ("logging: {driver: local, options: {max-size: 1m}}", "", ""),
        ("logging: {options: {max-size: 1m}}", "", ""),
        ("logging: {driver: none}", "logging=none", "logging=none!"),
        ("tmpfs: ['/a:uid=1', '/b:ro']", "tmpfs", "tmpfs=/b:ro"),
        (
            "group_add: [staff], configs: [{source: script, mode: 0755, uid: '1'}]",
            "",
            "",
        ),
        (
            "volumes: [{type: tmpfs, target: /a, tmpfs: {mode: 0700}}]",
            "",
            "",
        ),
        (
            "volumes: [{type: tmpfs, target: /a, tmpfs: {mode: 700}}]",
            "volumes.tmpfs.mode",
            "volumes.tmpfs.mode=700",
        ),
        ("configs: [{source: file, mode: 755}]", "", ""),
        (
            "configs: [{source: script, mode: 755}]",
            "configs.mode=script",
            "configs.mode=script!",
        ),
        ("volumes: ['plain:/a'], networks: [bridged]", "", ""),
        (
            "volumes: ['shared:/a', 'nfs:/b']",
            "external=shared driver_opts=nfs",
            "external=shared! driver_opts=nfs!",
        ),
        (
            "volumes: ['cloud:/a']",
            "volumes.driver",
            "volumes.driver=rclone!",
        ),
        (
            "volumes: [{type: volume, source: plain, target: /a, volume: {subpath: b}}]",
            "subpath=plain",
            "subpath=plain!",
        ),
        (
            "networks: [fixed]",
            "networks.ipam.config",
            "networks.ipam.config",
        ),
        (
            "networks: {bridged: {ipv4_address: 10.5.0.2}}",
            "networks.ipv4_address",
            "networks.ipv4_address=10.5.0.2",
        ),
        (
            "deploy: {resources: {reservations: {devices: [{capabilities: [gpu]}]}}}",
            "devices",
            "devices",
        ),
        (
            "networks: {named: {aliases: [db]}}, environment: [DB_HOST=db, SITE=http://web:80]",
            "",
            "",
        ),
        (
            "networks: [named], environment: [API=http://billing:8000]",
            "networks=named",
            "",
        ),
        ("storage_opt: {size: 1G}", "", "storage_opt=size"),
        (
            "environment: {A: 1.10, B: '1.10', C: 1.5}",
            "unquoted-number=A",
            "unquoted-number=A",
        ),
        ("pull_policy: always", "pull_policy", ""),
        ("pull_policy: never", "pull_policy", "pull_policy=never!"),
        ("dns: 192.0.2.1", "", ""),
        ("dns: 192.0.2.1, network_mode: host", "dns", "network_mode=host"),
    ] {
        let text = format!("services: {{web: {{image: a, {keys}}}}}{DEFINITIONS}");
        assert_eq!(entries(&text, "web"), [development, production], "{keys}");
    }
}

#[test]
fn a_value_of_the_wrong_kind_is_refused_with_its_line() {
    let overlay = "services: {web: {environment: [OTHER=1]}}";
    for (setting, problem) in [
        (
            "environment:\n    - DEBUG: '0'",
            "each item of `environment` must be a string; write NAME=VALUE",
        ),
        (
            "environment:\n    - [A=1]",
            "each item of `environment` must be a string; lists cannot be nested",
        ),
        (
            "environment:\n    - ~",
            "each item of `environment` must be a string",
        ),
        ("environment:\n      A: [1]", "`A` must be a string"),
        (
            "command:\n    - --header=X-A: b",
            "each item of `command` must be a string; put it in quotes",
        ),
        ("command:\n    - -", "a single \"-\" needs quotes"),
        ("user: a\n    ports: '80:80'", "`ports` must be a list"),
        ("user: a\n    hostname: {a: b}", "`hostname` must be a string"),
        ("user: a\n    ports:", "`ports` must be a list"),
        ("user: a\n    restart:", "`restart` must be a string"),
        ("user: a\n    logging:", "`logging` must be a mapping"),
        ("user: a\n    shm_size: word", "`shm_size` must be a size"),
        ("user: a\n    cpus: word", "`cpus` must be a number"),
        (
            "user: a\n    pull_policy: allways",
            "`pull_policy` must be a policy",
        ),
        (
            "user: a\n    security_opt: [a, a]",
            "`security_opt` has this item twice",
        ),
        ("user: a\n    tty: maybe", "`tty` must be true or false"),
        ("user: a\n    restart: sometimes", "unknown restart policy"),
        (
            "deploy: {resources: {limits: {memory: 1g}}}\n    mem_limit: 64m",
            "`mem_limit` conflicts with `deploy.resources.limits`",
        ),
        (
            "logging:\n      drivr: local",
            "unknown key \"drivr\"; did you mean \"driver\"?",
        ),
    ] {
        let text = format!("services:\n  web:\n    image: a\n    {setting}\n");
        for files in [&[&*text][..], &[&*text, overlay]] {
            let error = load(files).unwrap_err();
            assert!(
                error.starts_with("compose.yaml:5: ") && error.contains(problem),
                "{setting}: {error}"
            );
        }
    }
}

#[test]
fn an_override_in_another_form_keeps_the_earlier_values() {
    let base = "services: {web: {image: a, dns: 192.0.2.1, sysctls: [net.a=1]}}";
    let project = load(&[base, "services: {web: {dns: [192.0.2.2], sysctls: {net.b: 2}}}"]).unwrap();
    let spec = &project.services["web"].spec;
    assert_eq!(spec.network.as_ref().unwrap().dns.len(), 2);
    assert_eq!(Vec::from_iter(spec.privileges.sysctls.keys()), ["net.a", "net.b"]);
}

#[test]
fn an_empty_key_in_an_override_changes_only_a_command() {
    let base = "services: {web: {image: a, dns: [192.0.2.1], working_dir: /a, ports: [80], command: a}}";
    let project = load(&[base, "services: {web: {dns: , working_dir: , command: }}"]).unwrap();
    let web = &project.services["web"];
    assert_eq!(web.spec.network.as_ref().unwrap().dns.len(), 1);
    assert_eq!(web.spec.work_dir, Some("/a".into()));
    assert_eq!(web.definition.get_text("command"), None);
    let error = load(&[base, "services: {web: {ports: }}"]).unwrap_err();
    assert!(error.contains("`ports` must be a list"), "{error}");
}

#[test]
fn a_repeated_item_keeps_its_first_place_and_the_policy_under_deploy_wins() {
    let project = load(&["secrets: {key: {file: compose.yaml}}
services: {web: {image: a, dns_search: [a, b, a], secrets: [key, {source: key}], restart: always,
  deploy: {restart_policy: {condition: on-failure, max_attempts: 2}}}}"])
    .unwrap();
    let spec = &project.services["web"].spec;
    assert_eq!(spec.network.as_ref().unwrap().dns_search, ["a", "b"]);
    assert_eq!(spec.volumes.len(), 1);
    assert_eq!(spec.restart, common::service::ServiceRestartPolicy::on_failure);
    assert_eq!(spec.max_restarts, Some(2));
}
