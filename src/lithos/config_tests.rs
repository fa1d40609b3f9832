//! Tests of the YAML syntax and of each kind of lithos configuration file.

use std::path::Path;

use common::config::write::to_yaml;
use common::config::{ConfigDiagnosticList, ConfigValueSchema};
use common::lithos_config::network::IpNetwork;

use crate::config::*;

fn container(text: &str) -> Result<LithosContainerConfig, String> {
    parse("c.yaml", text.as_bytes()).map_err(|e: ConfigDiagnosticList| e.to_string())
}

fn with_program(text: &str) -> Result<LithosContainerConfig, String> {
    container(&format!("executable: /bin/x\n{text}"))
}

/// Every key that vagga exports, exactly as in the images that already run.
const EXPORTED_FILE: &str = r#"kind: Daemon
user-id: 0
group-id: 0
executable: "/bin/web"
arguments: ["a: b", "x\n\"y\"", ""]
workdir: "/"
environ:
  "1 a": ""
  PATH: "/bin"
volumes:
  /a/b: !Tmpfs {size: 104857600, mode: 0o777, subdirs: {d/e: {mode: 0o755}, d-e: {mode: 0o700}}, files: {f: "g"}}
  /a-b: !Tmpfs {size: 1, mode: 0o0, user: 1}
  /cache: !Statedir {mode: 0o777}
  /code: !Image {path: "/.lithos/project/0.0", writable: false}
  /data: !Persistent {path: "/db/a", mkdir: true, mode: 0o755, user: 0, group: 0, seed: "/data", checkout: {path: "/db", source: "/s", revision: "r", pin: false, mount-dirs: ["d"], mount-files: ["f"], inherit-from: {web: "/app"}}, read-only: true, own-parents: true}
  /env: !File {content: "x", mode: 0o644, writable: true}
  /ro: !Readonly "/ro"
  /rw: !Persistent {path: "/rw"}
  /secret: !File {content: "x", mode: 0o444}
  /tmp: !Scratch {mode: 0o1777}
interactive: true
kill-timeout: 5
stop-signal: "TERM"
writable-root: true
supplementary-group-ids: [5, 6]
host-name: "web"
hosts-file:
  aliases: {sql: "db"}
  extra: {old: "2001:0db8::1"}
resolv-conf:
  servers: ["192.0.2.1"]
  search: ["example.com"]
  options: ["ndots:2"]
pid1: true
restart-backoff:
  max: 8
cpu-quota: 50
pids-limit: 100
rlimits:
  memlock: {soft: -1, hard: -1}
ready:
  tcp: "80"
  command: ["/bin/true"]
  timeout: 60
health:
  http: "80/up"
  interval: 10
  timeout: 5
  failures: 3
  keep-running: true
capabilities: []
sysctls:
  net.core.somaxconn: "1024"
tty: true
stdin-open: true
tcp-ports:
  "8000": {fd: 3, host: "0.0.0.0"}
"#;

/// Another text would change the image's hash, and restart every service at its next deployment.
#[test]
fn the_text_of_a_container_file_never_changes() {
    let mut file = container(EXPORTED_FILE).unwrap();
    assert_eq!(to_yaml(&file).unwrap(), EXPORTED_FILE);
    file.stop_signal = Some(container::StopSignal::Keyword {
        keyword: "INT".into(),
    });
    assert_eq!(to_yaml(&file).unwrap(), EXPORTED_FILE.replace("\"TERM\"", "INT"));
}

#[test]
fn written_files_parse_to_the_same_values() {
    fn check<T: LithosConfigFileKind + serde::Serialize + PartialEq + std::fmt::Debug>(text: &str) {
        let config: T = parse("given", text.as_bytes()).unwrap();
        let written = to_yaml(&config).unwrap();
        assert_eq!(
            parse::<T>("written", written.as_bytes()).unwrap(),
            config,
            "{written}"
        );
    }
    check::<LithosContainerConfig>(
        "{executable: /x, restart-timeout: 0.25, variables: {a: !Name , b: !Choice [x], c: !TcpPort {}}, \
         secret-environ: {A: x}, hosts-file: {copy-from-host: false, mount: false}, ready: {}}",
    );
    check::<SandboxConfig>(
        "{allow-users: [0-9, 20], auto-clean: false, seccomp: off, output-rotate-age: 1500ms, application: {backup: off}, \
         uid-map: [{inside: 0, outside: 1, count: 1}, {inside: 1, outside: 9, count: 2}]}",
    );
    check::<LithosMasterConfig>("{cgroup-name: null, state-groups: []}");
    check::<ProcessesFileConfig>("{}");
    check::<ProcessesFileConfig>("\"null\": {image: i, config: /c, instances: 0, start-check: {}}");
}

#[test]
fn default_values_come_from_the_schema() {
    assert_eq!(
        container("executable: \"\"").unwrap(),
        LithosContainerConfig::default()
    );
    assert_eq!(
        parse::<SandboxConfig>("s", b"{}").unwrap(),
        SandboxConfig::default()
    );
    assert_eq!(
        parse::<LithosMasterConfig>("m", b"{}").unwrap(),
        LithosMasterConfig::default()
    );
}

#[test]
fn an_invalid_key_stops_only_the_readers_that_need_it() {
    let text = b"{writable-paths: {/: /srv/data}, image-keys: x, key-of-a-newer-lithos: 1}";
    let read = |keys| decode_valid_keys::<SandboxConfig>("shop.yaml".as_ref(), text, keys);
    assert_eq!(
        read(sandbox::HOST_PATH_KEYS).unwrap().data_dir(),
        Some("/srv/data".as_ref())
    );
    assert!(
        read(sandbox::IMAGE_KEYS)
            .unwrap_err()
            .contains("shop.yaml: image_keys")
    );
}

#[test]
fn only_executable_is_required() {
    let c = container("executable: /bin/x").unwrap();
    assert_eq!(
        (c.kind, c.memory_limit, c.fileno_limit),
        (DaemonOrCommandMode::Daemon, i64::MAX as u64, None)
    );
    assert_eq!(
        (c.restart_timeout, c.kill_timeout().as_millis(), c.cpu_shares),
        (1000, 5000, 1024)
    );
    assert!(c.resolv_conf.copy_from_host && c.hosts_file.copy_from_host);
    assert!(container("").unwrap_err().contains("executable"));
}

#[test]
fn empty_files_use_defaults() {
    let master: LithosMasterConfig = parse("m", b"").unwrap();
    assert_eq!(master.state_dir(), Path::new("/run/lithos/state"));
    assert_eq!(
        master.sandboxes_dir(Path::new("/etc/l/master.yaml")),
        Path::new("/etc/l/./sandboxes")
    );
    assert_eq!(master.cgroup_name.as_deref(), Some("lithos.slice"));
    let sandbox: SandboxConfig = parse("s", b"").unwrap();
    assert_eq!(
        (
            sandbox.default_user,
            sandbox.default_group,
            sandbox.image_dir_levels
        ),
        (None, 0, 1)
    );
    assert!(parse::<ProcessesFileConfig>("p", b"").unwrap().is_empty());
}

#[test]
fn accepts_underscores_and_rejects_unknown_keys() {
    assert_eq!(
        with_program("user_id: 5").unwrap(),
        with_program("user-id: 5").unwrap()
    );
    let error = with_program("foo: 1\n_bar: {x: 1}").unwrap_err();
    assert!(error.contains("foo") && !error.contains("_bar"), "{error}");
}

#[test]
fn parses_numbers_and_rejects_invalid_values() {
    let c =
        with_program("memory-limit: 10 Mi\nfileno-limit: 1k\nuser-id: 0x10\nkill-timeout: 1_000").unwrap();
    assert_eq!(
        (
            c.memory_limit,
            c.fileno_limit,
            c.user_id,
            c.kill_timeout().as_millis()
        ),
        (10 << 20, Some(1000), Some(16), 1_000_000)
    );
    let c = with_program("kill-timeout: 0.25\nrestart-timeout: 86_400").unwrap();
    assert_eq!(
        (c.kill_timeout().as_millis(), c.restart_timeout),
        (250, 86_400_000)
    );
    let c = with_program("ready: {notify: true, timeout: 0.5}\nrestart-backoff: {max: 2.25}").unwrap();
    assert_eq!((c.ready.unwrap().timeout, c.restart_backoff.max), (500, 2250));
    let c = with_program("ready: {notify: true}\nrestart-backoff: {jitter: 0}").unwrap();
    assert_eq!((c.ready.unwrap().timeout, c.restart_backoff.max), (60_000, 0));
    for bad in [
        "kill-timeout: 86400.001",
        "memory-limit: 1T",
        "memory-limit: 1Ti",
        "kill-timeout: 86401",
        "restart-timeout: -1",
        "interactive: yes",
        "volumes: {/a: !Tmpfs {mode: 0o2777}}",
        "volumes: {a: !Readonly /x}",
        "environ: {A: 1, A: 2}",
        "environ: {A: ~}",
        "uid-map: [{inside: 0, outside: 1}]",
        "metadata: !*Include f.yaml",
        "tcp-ports: {80: {}}",
        "tcp-ports: {80: {fd: 3, host: localhost}}",
        "tcp-ports: {80: {fd: -1}}",
        "variables: {a: !TcpPort {activation: none}}",
    ] {
        assert!(with_program(bad).is_err(), "{bad}");
    }
}

#[test]
fn empty_structures_use_key_defaults() {
    let none = with_program("").unwrap();
    assert_eq!((none.restart_backoff.max, none.restart_backoff.jitter), (0, 10));
    let empty = with_program("resolv-conf:\nhosts-file: {}\nrestart-backoff: {max: 0}").unwrap();
    assert_eq!(none, empty);
    for bad in ["resolv-conf: ~", "hosts-file: null", "restart-backoff: ~"] {
        assert!(with_program(bad).is_err(), "{bad}");
    }
}

#[test]
fn list_scalars_are_parsed_as_strings() {
    let c = with_program("arguments: [60, true]\nmetadata: {any: [thing]}").unwrap();
    assert_eq!(c.arguments, ["60", "true"]);
    let c = with_program("arguments: [-c, $x, -, --]").unwrap();
    assert_eq!(c.arguments, ["-c", "$x", "-", "--"]);
    // Trailing characters after a closing bracket are a syntax error.
    for text in ["{-}x", "{--}x", "[-]x", "[--]x", "[-,]x", "{--, a}x"] {
        assert!(with_program(&format!("metadata: {text}")).is_err(), "{text}");
        assert!(with_program(text).is_err(), "{text}");
    }
}

#[test]
fn tags_without_value_use_defaults() {
    let c = with_program(
        "volumes:\n  /a: !Tmpfs\n  /b: !Persistent\n  /c: !Statedir\n  /d: !Persistent /db\nvariables:\n  p: !TcpPort\n  n: !Name",
    )
    .unwrap();
    let volume = |path: &str| c.volumes.get(Path::new(path)).unwrap().clone();
    let size = 100 << 20;
    assert_eq!(
        volume("/a"),
        LithosVolumeConfig::Tmpfs(container::TmpfsVolumeConfig {
            files: Default::default(),
            size,
            mode: None,
            user: None,
            group: None,
            subdirs: Default::default()
        })
    );
    assert!(
        matches!(volume("/b"), LithosVolumeConfig::Persistent(p) if p.path == Path::new("/") && !p.mkdir)
    );
    assert!(matches!(volume("/d"), LithosVolumeConfig::Persistent(p) if p.path == Path::new("/db")));
    assert!(matches!(volume("/c"), LithosVolumeConfig::Statedir(s) if s.mode.is_none()));
    assert!(matches!(&c.variables["p"], TemplateVariableType::TcpPort(p) if p.activation.is_none()));
}

#[test]
fn secrets_accept_string_or_list() {
    let c = with_program("secret-environ: {A: v2:x, B: [v2:y, v2:z]}").unwrap();
    assert_eq!(c.secret_environ["A"], ["v2:x"]);
    assert_eq!(c.secret_environ["B"], ["v2:y", "v2:z"]);
    let file: container::SecretEnvironFile = parse("s", b"A: one\nB: [two]").unwrap();
    assert_eq!((file.0["A"][0].as_str(), file.0["B"][0].as_str()), ("one", "two"));
}

#[test]
fn parses_sandbox_file() {
    let text = b"allow-users: [1, 10-19]\nuid-map: [{inside: 0, outside: 1000, count: 20}]\nbridged-network:\n  bridge: br0\n  network: 10.0.0.0/8\nadditional-hosts: {db: 10.0.0.1}\n";
    let sandbox: SandboxConfig = parse("s", text).unwrap();
    assert!(is_within(&sandbox.allow_users, 19) && !is_within(&sandbox.allow_users, 20));
    let map = sandbox.uid_map[0];
    assert_eq!(
        (map.to_outside(19), map.to_outside(20), map.last_outside()),
        (Some(1019), None, Some(1019))
    );
    let network = sandbox.bridged_network.unwrap().network;
    assert!(network.contains("10.255.0.1".parse().unwrap()));
    assert!(!network.contains("11.0.0.1".parse().unwrap()) && !network.contains("::1".parse().unwrap()));
    for bad in [
        "image-dir-levels: 17",
        "bridged-network: {bridge: b, network: 10.0.0.0/33}",
    ] {
        assert!(parse::<SandboxConfig>("s", bad.as_bytes()).is_err(), "{bad}");
    }
    assert!(
        parse::<SandboxConfig>("s", b"bridged-network:")
            .unwrap()
            .bridged_network
            .is_none()
    );
}

#[test]
fn parses_processes_file() {
    let text = b"web: {image: img.v1, config: /config/web.yaml, instances: 3, variables: {port: 80}, ip-addresses: [10.0.0.1]}";
    let processes: ProcessesFileConfig = parse("p", text).unwrap();
    let web = &processes["web"];
    assert_eq!(
        (web.instances, web.kind, web.variables["port"].as_str()),
        (3, ConfiguredProcessKind::Daemon, "80")
    );
    for bad in [
        "w: {image: a, config: /c, kind: CommandOrDaemon}",
        "w: {config: /c}",
        "w: {image: a, config: /c, foo: 1}",
        "w: {image: a, config: /c, instances: -1}",
        "w: {image: a, config: /c, ip-addresses: [x]}",
    ] {
        assert!(
            parse::<ProcessesFileConfig>("p", bad.as_bytes()).is_err(),
            "{bad}"
        );
    }
}

#[test]
fn parses_networks_with_any_prefix_length() {
    for (text, inside, outside) in [
        ("0.0.0.0/0", "9.9.9.9", "::1"),
        ("fd00::/8", "fd12::1", "fe80::1"),
        ("10.0.0.5", "10.0.0.5", "10.0.0.6"),
    ] {
        let network = IpNetwork::parse(text).unwrap();
        assert!(
            network.contains(inside.parse().unwrap()) && !network.contains(outside.parse().unwrap()),
            "{text}"
        );
    }
    assert_eq!(IpNetwork::parse("10.0.0.5").unwrap().to_string(), "10.0.0.5/32");
    assert_eq!(IpNetwork::parse("10.0.0.0/x"), None);
}

/// Checks that every example of a key parses, and that every key has an example and a table row in the manual.
mod manual {
    use std::collections::BTreeSet;

    use common::config::schema::ConfigStructSchema;
    use sys::testing::read_repository_file;

    use super::*;
    use crate::policy::check_declarations;

    const PAGE: &str = "docs/lithos/configuration.md";
    const EXAMPLES: &str = "bats/lithos/examples/keys.md";

    /// Returns the YAML examples for one kind of configuration file, which `level` names.
    fn examples(level: &str) -> Vec<String> {
        let fence = format!("<!-- test: {level} -->\n```yaml\n");
        let text = read_repository_file(EXAMPLES);
        let after = text.split(fence.as_str()).skip(1);
        after
            .map(|rest| rest.split("```").next().unwrap().to_string())
            .collect()
    }

    /// Collects the keys and tags of the schema `kind`, spelled as in the examples.
    fn collect_keys_and_tags(kind: &ConfigValueSchema, found: &mut BTreeSet<String>) {
        match kind {
            ConfigValueSchema::Map(_, inner)
            | ConfigValueSchema::List(inner)
            | ConfigValueSchema::NonEmptyList(inner)
            | ConfigValueSchema::Nullable(inner) => {
                collect_keys_and_tags(inner, found);
            }
            ConfigValueSchema::Structure(structure) => collect_structure_keys(structure, found),
            ConfigValueSchema::Tagged { variants, .. } => {
                for variant in *variants {
                    found.insert(format!("!{}", variant.tag));
                    collect_keys_and_tags(&variant.kind, found);
                }
            }
            _ => {}
        }
    }

    fn collect_structure_keys(structure: &ConfigStructSchema, found: &mut BTreeSet<String>) {
        for key in structure.iter() {
            found.insert(format!("{}:", key.name.replace('_', "-")));
            collect_keys_and_tags(&key.kind, found);
        }
    }

    #[track_caller]
    fn assert_fully_documented<T: LithosConfigFileKind>(level: &str, check: impl Fn(&T)) {
        let examples = examples(level);
        for example in &examples {
            check(&parse::<T>(level, example.as_bytes()).unwrap_or_else(|e| panic!("{example}{e}")));
        }
        let all = examples.concat();
        let mut found = BTreeSet::new();
        collect_keys_and_tags(&T::KIND, &mut found);
        let missing: Vec<_> = found.iter().filter(|word| !all.contains(word.as_str())).collect();
        assert!(!found.is_empty() && missing.is_empty(), "{level}: {missing:?}");
        let page = read_repository_file(PAGE);
        let rows = page.lines().filter(|line| line.starts_with("| "));
        let named: BTreeSet<&str> = rows
            .flat_map(|row| row.split(|c: char| !c.is_alphanumeric() && !"!-".contains(c)))
            .collect();
        let missing: Vec<_> = found
            .iter()
            .filter(|word| !named.contains(word.trim_end_matches(':')))
            .collect();
        assert!(missing.is_empty(), "in no table, {level}: {missing:?}");
    }

    #[test]
    fn every_key_has_example_and_table_row() {
        assert_fully_documented::<LithosMasterConfig>("master", |master| {
            assert_eq!(*master, parse("m", b"").unwrap())
        });
        assert_fully_documented::<SandboxConfig>("sandbox", |_| {});
        assert_fully_documented::<ProcessesFileConfig>("processes", |all| assert_eq!(all.len(), 2));
        assert_fully_documented::<LithosContainerConfig>("container", |c| {
            assert_eq!(check_declarations(c), [])
        });
    }

    #[test]
    fn every_example_has_test_marker() {
        let counts = ["master", "sandbox", "processes", "container"].map(|level| examples(level).len());
        assert_eq!(
            read_repository_file(EXAMPLES).matches("```yaml").count(),
            counts.iter().sum::<usize>()
        );
    }
}

#[test]
fn accepts_alternative_spellings() {
    let same = with_program("work-dir: /srv\nresolv-conf: {mount: nil}").unwrap();
    assert_eq!(same, with_program("workdir: /srv").unwrap());
    let master: LithosMasterConfig = parse("m", b"syslog-name: x").unwrap();
    assert_eq!(master.syslog_app_name, "x");
    assert!(with_program("work-dir: /a\nworkdir: /b").is_err());
    assert!(with_program("interactive: nil").is_err());
    let sandbox: SandboxConfig = parse("s", b"log-file: nil").unwrap();
    assert_eq!(sandbox.log_file.as_deref(), Some(Path::new("nil")), "a text");
}

/// Property tests with corrupt input for every kind of configuration file.
mod damaged {
    use proptest::prelude::*;

    use super::*;

    const VALID_FILE: &str = "executable: /bin/x\nuser-id: 1\nvolumes: {/a: !Tmpfs {size: 1Mi}, /b: !Persistent /db}\ntcp-ports: {80: {fd: 3}}\nvariables: {p: !Choice [a, b]}\nenviron: &e {A: 'b'}\nmetadata: *e\n";

    fn parse_as_every_kind(bytes: &[u8]) {
        let _ = parse::<LithosMasterConfig>("m", bytes).map_err(|e| e.to_string());
        let _ = parse::<SandboxConfig>("s", bytes).map_err(|e| e.to_string());
        let _ = parse::<ProcessesFileConfig>("p", bytes).map_err(|e| e.to_string());
        let _ = parse::<LithosContainerConfig>("c", bytes).map_err(|e| e.to_string());
        let _ = parse::<container::SecretEnvironFile>("x", bytes).map_err(|e| e.to_string());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            parse_as_every_kind(&bytes);
        }

        #[test]
        fn mutated_valid_file_does_not_panic(at in 0..VALID_FILE.len(), cut in 0..9usize, new in "[-{}\\[\\]&*!:, \n\t'\"a0~|>#%]{0,6}") {
            let mut bytes = VALID_FILE.as_bytes().to_vec();
            let end = (at + cut).min(bytes.len());
            bytes.splice(at..end, new.bytes());
            parse_as_every_kind(&bytes);
        }

        #[test]
        fn numbers_stay_within_their_limits(number in any::<i64>(), unit in "( ?(k|M|G|ki|Mi|Gi|T))?") {
            if let Ok(c) = with_program(&format!("kill-timeout: {number}{unit}\nmemory-limit: {number}{unit}")) {
                prop_assert!(c.kill_timeout().as_millis() <= 86_400_000 && unit.trim() != "T" && number >= 0);
            }
        }
    }
}
