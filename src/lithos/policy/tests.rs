//! Tests of the policy rules. Each case modifies a valid base configuration.

use std::path::Path;

use super::*;
use crate::config::{LithosVolumeConfig, ProcessesFileConfig, parse};

const BASE_SANDBOX: &str = "image-dir: /images\nallow-users: [0-100]\nallow-groups: [0-100]\nuid-map: [{inside: 0, outside: 10000, count: 100}]\ngid-map: [{inside: 0, outside: 10000, count: 100}]\ndefault-user: 1\n";

/// Validates the base configuration with extra YAML appended to the sandbox, container and processes files.
/// On failure, returns the keys that violate a rule.
fn check_with(
    sandbox: &str,
    container: &str,
    entry: &str,
) -> Result<SubstitutedContainerConfig, Vec<String>> {
    let sandbox: SandboxConfig = parse("s", format!("{BASE_SANDBOX}{sandbox}").as_bytes()).unwrap();
    check_in_sandbox(&sandbox, container, entry)
}

fn check_in_sandbox(
    sandbox: &SandboxConfig,
    container: &str,
    entry: &str,
) -> Result<SubstitutedContainerConfig, Vec<String>> {
    let container: LithosContainerConfig =
        parse("c", format!("executable: /bin/x\n{container}").as_bytes()).unwrap();
    let entry = if entry.contains("image:") {
        format!("w: {{config: /c.yaml, {entry}}}")
    } else {
        format!("w: {{image: img.v1, config: /c.yaml, {entry}}}")
    };
    let processes: ProcessesFileConfig = parse("p", entry.as_bytes()).unwrap();
    let instance = ContainerInstanceConfig::from_entry(&processes["w"], 0);
    let name = ContainerInstanceName::daemon("app", "w", 0);
    check(sandbox, &container, &instance, &name).map_err(|v| v.iter().map(|v| v.subject.clone()).collect())
}

#[track_caller]
fn assert_rejected(sandbox: &str, container: &str, entry: &str, object: &str) {
    let objects = check_with(sandbox, container, entry).unwrap_err();
    assert_eq!(objects, [object], "{sandbox} {container} {entry}");
}

#[track_caller]
fn assert_accepted(sandbox: &str, container: &str, entry: &str) {
    assert!(
        check_with(sandbox, container, entry).is_ok(),
        "{sandbox} {container} {entry}"
    );
}

#[test]
fn validates_image_path_depth() {
    assert_accepted("", "", "");
    for image in ["a/img.v1", "../x", "..", "/img", "", "img/", "./img", "img/."] {
        assert_rejected("", "", &format!("image: {image:?}"), "image");
    }
    assert_accepted("image-dir-levels: 2", "", "image: a/b");
    assert_rejected("image-dir-levels: 2", "", "image: a", "image");
}

#[test]
fn validates_template_variable_values() {
    let port = "variables: {p: !TcpPort}\narguments: [\"@{p}\"]";
    for value in ["70000", "x"] {
        let objects = check_with(
            "allow-tcp-ports: [80]",
            port,
            &format!("variables: {{p: {value}}}"),
        );
        assert!(objects.is_err());
    }
    assert_rejected("allow-tcp-ports: [80]", port, "variables: {p: 81}", "variables.p");
    assert_accepted("allow-tcp-ports: [80]", port, "variables: {p: 80}");
    let bridged = "bridged-network: {bridge: br0, network: 10.0.0.0/8}";
    assert_accepted(bridged, port, "variables: {p: 81}, ip-addresses: [10.0.0.1]");
    for (value, is_valid) in [
        ("a..b", false),
        ("-a.b", false),
        ("a-", false),
        ("a.b_c.d-e", true),
    ] {
        let result = check_with(
            "",
            "variables: {n: !DottedName}",
            &format!("variables: {{n: {value}}}"),
        );
        assert_eq!(result.is_ok(), is_valid, "{value}");
    }
    assert_rejected(
        "",
        "variables: {n: !Choice [ru, ua]}",
        "variables: {n: uk}",
        "variables.n",
    );
    assert_rejected("", "arguments: [\"@{x}\"]", "variables: {x: 1}", "arguments");
    assert_accepted(
        "",
        "arguments: [\"@{lithos:name}\"]\nenviron: {P: \"@{lithos:pid}\"}",
        "",
    );
    assert_rejected("", "environ: {P: \"pid @{lithos:pid}\"}", "", "environ.P");
}

#[test]
fn rejects_conflicts_with_socket_activation() {
    let file = "variables: {p: !TcpPort {activation: systemd}}";
    let conflict = |more: &str, object: &str| {
        assert_rejected(
            "allow-tcp-ports: [1-99]",
            &format!("{file}\n{more}"),
            "variables: {p: 80}",
            object,
        );
    };
    conflict("environ: {LISTEN_FDS: 1}", "environ.LISTEN_FDS");
    let objects = check_with(
        "allow-tcp-ports: [1-99]",
        &format!("{file}\ntcp-ports: {{81: {{fd: 3}}}}"),
        "variables: {p: 80}",
    );
    assert!(objects.unwrap_err().contains(&"tcp-ports.81".to_string()));
}

#[test]
fn validates_user_and_group_ids() {
    assert_eq!(
        check_with("", "user-id: 500", "").unwrap_err(),
        ["user-id", "user-id"]
    );
    assert_accepted("", "user-id: 0", "");
    let map = "uid-map: [{inside: 0, outside: 5, count: 9}]\ngid-map: [{inside: 0, outside: 5, count: 9}]";
    assert_rejected("", map, "", "uid-map, gid-map");
    let bare: SandboxConfig = parse(
        "s",
        b"allow-users: [0-100]\nallow-groups: [0-100]\ndefault-user: 1",
    )
    .unwrap();
    assert!(check_in_sandbox(&bare, map, "").is_ok());
    let disallowed_map = map.replace("outside: 5", "outside: 95");
    assert_eq!(
        check_in_sandbox(&bare, &disallowed_map, "").unwrap_err(),
        ["group-id", "user-id"]
    );
    assert_eq!(
        check_in_sandbox(&bare, "user-id: 0", "").unwrap_err(),
        ["user-id"]
    );
    let no_default_user: SandboxConfig = parse("s", b"allow-users: [0-100]\nallow-groups: [0-100]").unwrap();
    assert_eq!(
        check_in_sandbox(&no_default_user, "", "").unwrap_err(),
        ["user-id"]
    );
    let overlapping = "uid-map: [{inside: 0, outside: 5, count: 9}, {inside: 3, outside: 50, count: 9}]\ngid-map: [{inside: 0, outside: 5, count: 9}]";
    assert!(
        check_in_sandbox(&bare, overlapping, "")
            .unwrap_err()
            .contains(&"uid-map".to_string())
    );
}

#[test]
fn validates_process_names() {
    let is_invalid =
        |name: &str| super::process::check_name(&ContainerInstanceName::daemon("app", name, 0)).is_some();
    for name in ["a/b", "..", "", "cmd.x", "a\nb", &"x".repeat(101)] {
        assert!(is_invalid(name), "{name:?}");
    }
    for name in ["web", "a.1", "c d", "cmd", "Ünï", &"x".repeat(100)] {
        assert!(!is_invalid(name), "{name:?}");
    }
}

#[test]
fn id_map_translates_only_ids_in_its_range() {
    let sandbox: SandboxConfig = parse("s", b"uid-map: [{inside: 2, outside: 50, count: 9}]").unwrap();
    let ids = [1, 2, 10, 11].map(|id| super::to_host_id(&sandbox.uid_map, id));
    assert_eq!(ids, [None, Some(50), Some(58), None]);
}

#[test]
fn validates_addresses_and_ports() {
    let bridged = "bridged-network: {bridge: br0, network: 10.0.0.0/8}";
    assert_rejected(bridged, "", "", "ip-addresses");
    assert_rejected(bridged, "", "ip-addresses: [11.0.0.1]", "ip-addresses");
    let networks = [
        (
            "10.0.0.0/24, default-gateway: 10.0.0.1",
            "10.0.0.2",
            &["10.0.0.0", "10.0.0.1", "10.0.0.255"][..],
        ),
        (
            "fd00::/64, default-gateway: fd00::1",
            "fd00::ffff:ffff:ffff:ffff",
            &["fd00::", "fd00::1"],
        ),
        ("10.0.0.4/31", "10.0.0.4", &[]),
        ("10.0.0.4/32", "10.0.0.4", &[]),
        ("\"::/0\"", "::1", &["::"]),
    ];
    for (network, valid, invalid) in networks {
        let bridged = format!("bridged-network: {{bridge: br0, network: {network}}}");
        assert_accepted(&bridged, "", &format!("ip-addresses: [\"{valid}\"]"));
        for ip in invalid {
            assert_rejected(&bridged, "", &format!("ip-addresses: [\"{ip}\"]"), "ip-addresses");
        }
    }
    assert_accepted(bridged, "tcp-ports: {80: {fd: 3}}", "ip-addresses: [10.0.0.1]");
    assert_rejected(
        bridged,
        "tcp-ports: {80: {fd: 3, external: true}}",
        "ip-addresses: [10.0.0.1]",
        "tcp-ports.80",
    );
    assert_rejected("", "tcp-ports: {80: {fd: 3}}", "", "tcp-ports.80");
    assert_rejected(
        "allow-tcp-ports: [80]",
        "tcp-ports: {80: {fd: 1}}",
        "",
        "tcp-ports.80",
    );
    assert_rejected(
        "allow-tcp-ports: [80-81]",
        "tcp-ports: {80: {fd: 3}, 81: {fd: 3}}",
        "",
        "tcp-ports.81",
    );
}

#[test]
fn validates_and_resolves_volume_paths() {
    let paths = "readonly-paths: {/tz: /usr/share/zoneinfo}\nwritable-paths: {/: /srv, /db: /srv/db}";
    assert_accepted(
        paths,
        "volumes: {/a: !Readonly /tz/x, /b: !Readonly /other, /c: !Persistent /db/y}",
        "",
    );
    assert_rejected("", "volumes: {/a: !Readonly /tz}", "", "volumes./a");
    assert_rejected(paths, "volumes: {/a: !Persistent /db/../x}", "", "volumes./a");
    assert_rejected("", "volumes: {/a: !Statedir {path: /../x}}", "", "volumes./a");
    let sandbox: SandboxConfig = parse("s", paths.as_bytes()).unwrap();
    let longest = host_path(Path::new("/db/y"), &[&sandbox.writable_paths]).unwrap();
    assert_eq!(
        (longest.base.as_path(), longest.relative.as_path()),
        (Path::new("/srv/db"), Path::new("y"))
    );
}

fn assert_secret_file_rules() {
    let key = "secrets-private-key: /k";
    assert_rejected("", "secret-files: {a: v2}", "", "secret-files");
    assert_accepted(key, "secret-files: {db.key: v2, ..a: [v2, v2]}", "");
    let long = format!("secret-files: {{{}: v2}}", "a".repeat(256));
    assert_rejected(key, &long, "", &format!("secret-files.{}", "a".repeat(256)));
    assert_rejected(key, "secret-files: {a/b: v2}", "", "secret-files.a/b");
    assert_rejected(key, "secret-files: {..: v2}", "", "secret-files...");
    assert_rejected(key, "secret-files: {\"a\\nb\": v2}", "", "secret-files.a\\nb");
    for point in ["/run", "/run/secrets", "/run/secrets/x"] {
        let volume = format!("secret-files: {{a: v2}}\nvolumes: {{{point}: !Tmpfs {{}}}}");
        assert_rejected(key, &volume, "", &format!("volumes.{point}"));
    }
    assert_accepted(
        key,
        "secret-files: {a: v2}\nvolumes: {/run/secret: !Tmpfs {}}",
        "",
    );
    assert_accepted(key, "volumes: {/run: !Tmpfs {}}", "");
}

#[test]
fn validates_liveness_checks() {
    let assert_invalid = |health: &str, more: &str, object: &str| {
        assert_rejected(
            "allow-tcp-ports: [80]",
            &format!("health: {{{health}}}\n{more}"),
            "",
            object,
        );
    };
    assert_invalid("", "", "health");
    assert_invalid("tcp: 81, watchdog: true", "", "health");
    assert_invalid("tcp: x", "", "health.tcp");
    assert_invalid("tcp: 80", "tcp-ports: {80: {fd: 3}}", "health.tcp");
    assert_accepted(
        "allow-tcp-ports: [80]",
        "health: {tcp: 81}\ntcp-ports: {80: {fd: 3}}",
        "",
    );
    let volumes = "volumes: {/run: !Statedir {}, /run/db: !Persistent /db, /t: !Tmpfs {}}";
    for (file, is_valid) in [
        ("/run/x", true),
        ("/t/x", true),
        ("/run/db/x", false),
        ("/x", false),
    ] {
        let keys = format!("health: {{file: {file}}}\n{volumes}");
        let result = check_with("writable-paths: {/db: /db}", &keys, "");
        assert_eq!(
            result.err(),
            (!is_valid).then(|| vec!["health.file".to_string()]),
            "{file}"
        );
    }
    assert_rejected(
        "",
        "kind: Command\nhealth: {watchdog: true}",
        "kind: Command",
        "health",
    );
    assert_accepted(
        "",
        "kind: CommandOrDaemon\nhealth: {watchdog: true}",
        "kind: Command",
    );
    let entry = |text: &str| {
        let text = format!("w: {{image: img.v1, config: /c.yaml, {text}}}");
        parse::<ProcessesFileConfig>("p", text.as_bytes()).unwrap()["w"].clone()
    };
    let container: LithosContainerConfig = parse("c", b"executable: /x\nhealth: {tcp: 80}").unwrap();
    let host: SandboxConfig = parse("s", b"").unwrap();
    let bridged: SandboxConfig = parse("s", b"bridged-network: {bridge: b, network: 10.0.0.0/8}").unwrap();
    assert_eq!(check_entry(&host, &entry("instances: 2"), &container).len(), 1);
    assert_eq!(check_entry(&host, &entry("instances: 1"), &container), []);
    assert_eq!(check_entry(&bridged, &entry("instances: 2"), &container), []);
}

#[test]
fn validates_process_settings_and_resource_limits() {
    assert_rejected("", "kind: Command", "", "kind");
    assert_rejected("", "", "kind: Command", "kind");
    assert_accepted("", "kind: CommandOrDaemon", "kind: Command");
    assert_rejected("", "workdir: app", "", "workdir");
    assert_rejected("", "stop-signal: NOSUCH", "", "stop-signal");
    assert_accepted("", "stop-signal: SIGQUIT", "");
    assert_rejected("", "secret-environ: {A: v2}", "", "secret-environ");
    assert_secret_file_rules();
    assert_rejected("", "ready: {}", "", "ready");
    assert_rejected("max-memory: 10Mi", "memory-limit: 11Mi", "", "memory-limit");
    assert_rejected("max-core: 0", "core-limit: 1", "", "core-limit");
    assert_rejected("max-pids: 10", "pids-limit: 11", "", "pids-limit");
    assert_accepted("max-memory: 10Mi\nmax-fileno: 100", "", "");
    assert_accepted(
        "max-io: {/dev/sda: {read-bytes: 1Mi}}",
        "io-limit: {/: {write-bytes: 1k}, /s: {read-operations: 5}}\nvolumes: {/s: !Statedir {}}",
        "",
    );
    assert_rejected("", "io-limit: {/s: {read-bytes: 1}}", "", "io-limit");
    assert_rejected("", "io-limit: {/s: {}}\nvolumes: {/s: !Tmpfs {}}", "", "io-limit");
    assert_rejected("", "timezone: host\nenviron: {TZ: UTC}", "", "timezone");
    let sandbox: SandboxConfig = parse("s", b"max-memory: 10\nmax-fileno: 100\nmax-core: 0").unwrap();
    let container: LithosContainerConfig = parse("c", b"executable: /x").unwrap();
    let limits = effective_limits(&sandbox, &container);
    assert_eq!(
        (limits.memory, limits.soft_fileno, limits.pids),
        (Some(10), 100, None)
    );
    assert_eq!(limits.core, Some(0));
    let fileno_limits = |sandbox: &str, container: &str| {
        let sandbox: SandboxConfig = parse("s", sandbox.as_bytes()).unwrap();
        let container: LithosContainerConfig =
            parse("c", format!("executable: /x\n{container}").as_bytes()).unwrap();
        let limits = effective_limits(&sandbox, &container);
        (limits.soft_fileno, limits.hard_fileno)
    };
    assert_eq!(fileno_limits("", ""), (1024, 524_288));
    assert_eq!(fileno_limits("", "fileno-limit: 1024"), (1024, 1024));
    assert_eq!(fileno_limits("max-fileno: 4096", ""), (1024, 4096));
    assert_eq!(fileno_limits("max-fileno: 100", ""), (100, 100));
}

#[test]
fn validates_host_names() {
    let check_named = |name: &str| {
        let entry = format!("variables: {{n: {name:?}}}");
        check_with(
            "",
            "variables: {n: !Choice [a.b, -a, a_b]}\nhost-name: \"x.@{n}\"",
            &entry,
        )
    };
    assert_eq!(check_named("a.b").unwrap().host_name.as_deref(), Some("x.a.b"));
    assert_eq!(check_named("-a").unwrap_err(), ["host-name"]);
    assert_eq!(check_named("a_b").unwrap_err(), ["host-name"]);
    let long = ["a".repeat(63), "a".repeat(64), format!("{}.b", "a".repeat(63))];
    let is_invalid = long.map(|name| super::process::check_host_name(&name).is_some());
    assert_eq!(is_invalid, [false, true, true]);
    for name in ["", "a..b", ".", "a.", "é", "a b"] {
        assert!(super::process::check_host_name(name).is_some(), "{name:?}");
    }
}

#[test]
fn allows_only_namespaced_sysctls() {
    let bridged =
        "bridged-network: {bridge: br0, network: 10.0.0.0/8}\nsysctls: {net.ipv4.conf.li-0a_b.rp_filter: 1}";
    assert_accepted(bridged, "", "ip-addresses: [10.0.0.1]");
    let ipc_sysctls = "sysctls: {kernel.msgmax: 1, kernel.sem: 1 2, kernel.shmmni: 1, fs.mqueue.msg_max: 1}";
    assert_accepted(ipc_sysctls, "", "");
    for name in [
        "net.core.somaxconn",
        "kernel.panic",
        "kernel.shm/../panic",
        "kernel/shmmni",
        "fs.mqueue.",
        "vm.swappiness",
        "kernel",
    ] {
        assert_rejected(
            &format!("sysctls: {{{name}: 1}}"),
            "",
            "",
            &format!("sysctls.{name}"),
        );
    }
}

#[test]
fn state_directory_is_writable_only_by_container_users() {
    let permissions = |keys: &str, volume: &str| {
        let sandbox: SandboxConfig = parse("s", BASE_SANDBOX.as_bytes()).unwrap();
        let text =
            format!("executable: /x\n{keys}\nready: {{file: /run/x}}\nvolumes: {{/run: !Statedir {volume}}}");
        let container: LithosContainerConfig = parse("c", text.as_bytes()).unwrap();
        let LithosVolumeConfig::Statedir(volume) = &container.volumes[Path::new("/run")] else {
            panic!("{text}");
        };
        let process = effective_ids(&sandbox, &container).unwrap();
        let access = state_dir_permissions(&sandbox, &container, volume, process);
        let (owner, mode) = (access.owner, access.mode);
        (owner.uid, owner.gid, mode, access.writers)
    };
    assert_eq!(permissions("", "/"), (1, 0, 0o755, vec![]));
    assert_eq!(permissions("group-id: 7", "{user: 1}"), (1, 7, 0o755, vec![]));
    // The container's process does not run as the owner of the state directory, so its user needs explicit
    // write access.
    assert_eq!(permissions("", "{user: 2}"), (2, 0, 0o755, vec![10001]));
    // A container that runs as root can start processes as any mapped user.
    assert_eq!(
        permissions("user-id: 0", "{}"),
        (0, 0, 0o755, (10000..10100).collect())
    );
    assert_eq!(permissions("user-id: 0", "{mode: 0o755}"), (0, 0, 0o755, vec![]));
    assert_eq!(permissions("", "{mode: 0o777, group: 3}"), (1, 3, 0o777, vec![]));
}
