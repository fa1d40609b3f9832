//! Tests of the policy rules. Each case modifies a valid base configuration.

use std::path::Path;

use super::*;
use crate::lithos::config::{parse, Processes, Volume};

const SANDBOX: &str = "image-dir: /images\nallow-users: [0-100]\nallow-groups: [0-100]\nuid-map: [{inside: 0, outside: 10000, count: 100}]\ngid-map: [{inside: 0, outside: 10000, count: 100}]\ndefault-user: 1\n";

/// Validates the base configuration with extra YAML appended to the sandbox, container and processes files.
/// On failure, returns the keys that violate a rule.
fn check_with(sandbox: &str, container: &str, entry: &str) -> Result<Effective, Vec<String>> {
    let sandbox: Sandbox = parse("s", format!("{SANDBOX}{sandbox}").as_bytes()).unwrap();
    raw(&sandbox, container, entry)
}

fn raw(sandbox: &Sandbox, container: &str, entry: &str) -> Result<Effective, Vec<String>> {
    let container: Container = parse("c", format!("executable: /bin/x\n{container}").as_bytes()).unwrap();
    let entry = match entry.contains("image:") {
        true => format!("w: {{config: /c.yaml, {entry}}}"),
        false => format!("w: {{image: img.v1, config: /c.yaml, {entry}}}"),
    };
    let processes: Processes = parse("p", entry.as_bytes()).unwrap();
    let instance = Instance::of(&processes["w"], 0);
    let name = InstanceName::daemon("app", "w", 0);
    check(sandbox, &container, &instance, &name).map_err(|v| v.iter().map(|v| v.object.clone()).collect())
}

#[track_caller]
fn refused(sandbox: &str, container: &str, entry: &str, object: &str) {
    let objects = check_with(sandbox, container, entry).unwrap_err();
    assert_eq!(objects, [object], "{sandbox} {container} {entry}");
}

#[track_caller]
fn accepted(sandbox: &str, container: &str, entry: &str) {
    assert!(
        check_with(sandbox, container, entry).is_ok(),
        "{sandbox} {container} {entry}"
    );
}

#[test]
fn images() {
    accepted("", "", "");
    for image in ["a/img.v1", "../x", "..", "/img", "", "img/", "./img", "img/."] {
        refused("", "", &format!("image: {image:?}"), "image");
    }
    accepted("image-dir-levels: 2", "", "image: a/b");
    refused("image-dir-levels: 2", "", "image: a", "image");
}

#[test]
fn variables() {
    let port = "variables: {p: !TcpPort}\narguments: [\"@{p}\"]";
    for value in ["70000", "x"] {
        let objects = check_with(
            "allow-tcp-ports: [80]",
            port,
            &format!("variables: {{p: {value}}}"),
        );
        assert!(objects.is_err());
    }
    refused("allow-tcp-ports: [80]", port, "variables: {p: 81}", "variables.p");
    accepted("allow-tcp-ports: [80]", port, "variables: {p: 80}");
    let bridged = "bridged-network: {bridge: br0, network: 10.0.0.0/8}";
    accepted(bridged, port, "variables: {p: 81}, ip-addresses: [10.0.0.1]");
    for (value, right) in [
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
        assert_eq!(result.is_ok(), right, "{value}");
    }
    refused(
        "",
        "variables: {n: !Choice [ru, ua]}",
        "variables: {n: uk}",
        "variables.n",
    );
    refused("", "arguments: [\"@{x}\"]", "variables: {x: 1}", "arguments");
    accepted(
        "",
        "arguments: [\"@{lithos:name}\"]\nenviron: {P: \"@{lithos:pid}\"}",
        "",
    );
    refused("", "environ: {P: \"pid @{lithos:pid}\"}", "", "environ.P");
}

#[test]
fn activation() {
    let file = "variables: {p: !TcpPort {activation: systemd}}";
    let conflict = |more: &str, object: &str| {
        refused(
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
fn ids() {
    assert_eq!(
        check_with("", "user-id: 500", "").unwrap_err(),
        ["user-id", "user-id"]
    );
    accepted("", "user-id: 0", "");
    let map = "uid-map: [{inside: 0, outside: 5, count: 9}]\ngid-map: [{inside: 0, outside: 5, count: 9}]";
    refused("", map, "", "uid-map, gid-map");
    let bare: Sandbox = parse(
        "s",
        b"allow-users: [0-100]\nallow-groups: [0-100]\ndefault-user: 1",
    )
    .unwrap();
    assert!(raw(&bare, map, "").is_ok());
    let far = map.replace("outside: 5", "outside: 95");
    assert_eq!(raw(&bare, &far, "").unwrap_err(), ["group-id", "user-id"]);
    assert_eq!(raw(&bare, "user-id: 0", "").unwrap_err(), ["user-id"]);
    let none: Sandbox = parse("s", b"allow-users: [0-100]\nallow-groups: [0-100]").unwrap();
    assert_eq!(raw(&none, "", "").unwrap_err(), ["user-id"]);
    let overlapping = "uid-map: [{inside: 0, outside: 5, count: 9}, {inside: 3, outside: 50, count: 9}]\ngid-map: [{inside: 0, outside: 5, count: 9}]";
    assert!(raw(&bare, overlapping, "")
        .unwrap_err()
        .contains(&"uid-map".to_string()));
}

#[test]
fn names_of_processes() {
    let wrong = |name: &str| super::process::check_name(&InstanceName::daemon("app", name, 0)).is_some();
    for name in ["a/b", "..", "", "cmd.x", "a\nb", &"x".repeat(101)] {
        assert!(wrong(name), "{name:?}");
    }
    for name in ["web", "a.1", "c d", "cmd", "Ünï", &"x".repeat(100)] {
        assert!(!wrong(name), "{name:?}");
    }
}

#[test]
fn maps_end_where_they_end() {
    let sandbox: Sandbox = parse("s", b"uid-map: [{inside: 2, outside: 50, count: 9}]").unwrap();
    let ids = [1, 2, 10, 11].map(|id| super::outside(&sandbox.uid_map, id));
    assert_eq!(ids, [None, Some(50), Some(58), None]);
}

#[test]
fn addresses_and_ports() {
    let bridged = "bridged-network: {bridge: br0, network: 10.0.0.0/8}";
    refused(bridged, "", "", "ip-addresses");
    refused(bridged, "", "ip-addresses: [11.0.0.1]", "ip-addresses");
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
    for (network, good, wrong) in networks {
        let bridged = format!("bridged-network: {{bridge: br0, network: {network}}}");
        accepted(&bridged, "", &format!("ip-addresses: [\"{good}\"]"));
        for ip in wrong {
            refused(&bridged, "", &format!("ip-addresses: [\"{ip}\"]"), "ip-addresses");
        }
    }
    accepted(bridged, "tcp-ports: {80: {fd: 3}}", "ip-addresses: [10.0.0.1]");
    refused(
        bridged,
        "tcp-ports: {80: {fd: 3, external: true}}",
        "ip-addresses: [10.0.0.1]",
        "tcp-ports.80",
    );
    refused("", "tcp-ports: {80: {fd: 3}}", "", "tcp-ports.80");
    refused(
        "allow-tcp-ports: [80]",
        "tcp-ports: {80: {fd: 1}}",
        "",
        "tcp-ports.80",
    );
    refused(
        "allow-tcp-ports: [80-81]",
        "tcp-ports: {80: {fd: 3}, 81: {fd: 3}}",
        "",
        "tcp-ports.81",
    );
}

#[test]
fn volumes() {
    let paths = "readonly-paths: {/tz: /usr/share/zoneinfo}\nwritable-paths: {/: /srv, /db: /srv/db}";
    accepted(
        paths,
        "volumes: {/a: !Readonly /tz/x, /b: !Readonly /other, /c: !Persistent /db/y}",
        "",
    );
    refused("", "volumes: {/a: !Readonly /tz}", "", "volumes./a");
    refused(paths, "volumes: {/a: !Persistent /db/../x}", "", "volumes./a");
    refused("", "volumes: {/a: !Statedir {path: /../x}}", "", "volumes./a");
    let sandbox: Sandbox = parse("s", paths.as_bytes()).unwrap();
    let longest = host_path(Path::new("/db/y"), &[&sandbox.writable_paths]).unwrap();
    assert_eq!(
        (longest.base.as_path(), longest.rest.as_path()),
        (Path::new("/srv/db"), Path::new("y"))
    );
}

fn secret_files() {
    let key = "secrets-private-key: /k";
    refused("", "secret-files: {a: v2}", "", "secret-files");
    accepted(key, "secret-files: {db.key: v2, ..a: [v2, v2]}", "");
    let long = format!("secret-files: {{{}: v2}}", "a".repeat(256));
    refused(key, &long, "", &format!("secret-files.{}", "a".repeat(256)));
    refused(key, "secret-files: {a/b: v2}", "", "secret-files.a/b");
    refused(key, "secret-files: {..: v2}", "", "secret-files...");
    refused(key, "secret-files: {\"a\\nb\": v2}", "", "secret-files.a\\nb");
    for point in ["/run", "/run/secrets", "/run/secrets/x"] {
        let volume = format!("secret-files: {{a: v2}}\nvolumes: {{{point}: !Tmpfs {{}}}}");
        refused(key, &volume, "", &format!("volumes.{point}"));
    }
    accepted(
        key,
        "secret-files: {a: v2}\nvolumes: {/run/secret: !Tmpfs {}}",
        "",
    );
    accepted(key, "volumes: {/run: !Tmpfs {}}", "");
}

#[test]
fn health() {
    let wrong = |health: &str, more: &str, object: &str| {
        refused(
            "allow-tcp-ports: [80]",
            &format!("health: {{{health}}}\n{more}"),
            "",
            object,
        );
    };
    wrong("", "", "health");
    wrong("tcp: 81, watchdog: true", "", "health");
    wrong("tcp: x", "", "health.tcp");
    wrong("tcp: 80", "tcp-ports: {80: {fd: 3}}", "health.tcp");
    accepted(
        "allow-tcp-ports: [80]",
        "health: {tcp: 81}\ntcp-ports: {80: {fd: 3}}",
        "",
    );
    let volumes = "volumes: {/run: !Statedir {}, /run/db: !Persistent /db, /t: !Tmpfs {}}";
    for (file, right) in [
        ("/run/x", true),
        ("/t/x", true),
        ("/run/db/x", false),
        ("/x", false),
    ] {
        let keys = format!("health: {{file: {file}}}\n{volumes}");
        let found = check_with("writable-paths: {/db: /db}", &keys, "");
        assert_eq!(
            found.err(),
            (!right).then(|| vec!["health.file".to_string()]),
            "{file}"
        );
    }
    refused(
        "",
        "kind: Command\nhealth: {watchdog: true}",
        "kind: Command",
        "health",
    );
    accepted(
        "",
        "kind: CommandOrDaemon\nhealth: {watchdog: true}",
        "kind: Command",
    );
    let entry = |text: &str| {
        let text = format!("w: {{image: img.v1, config: /c.yaml, {text}}}");
        parse::<Processes>("p", text.as_bytes()).unwrap()["w"].clone()
    };
    let container: Container = parse("c", b"executable: /x\nhealth: {tcp: 80}").unwrap();
    let host: Sandbox = parse("s", b"").unwrap();
    let bridged: Sandbox = parse("s", b"bridged-network: {bridge: b, network: 10.0.0.0/8}").unwrap();
    assert_eq!(check_entry(&host, &entry("instances: 2"), &container).len(), 1);
    assert_eq!(check_entry(&host, &entry("instances: 1"), &container), []);
    assert_eq!(check_entry(&bridged, &entry("instances: 2"), &container), []);
}

#[test]
fn processes_and_limits() {
    refused("", "kind: Command", "", "kind");
    refused("", "", "kind: Command", "kind");
    accepted("", "kind: CommandOrDaemon", "kind: Command");
    refused("", "workdir: app", "", "workdir");
    refused("", "stop-signal: NOSUCH", "", "stop-signal");
    accepted("", "stop-signal: SIGQUIT", "");
    refused("", "secret-environ: {A: v2}", "", "secret-environ");
    secret_files();
    refused("", "ready: {}", "", "ready");
    refused("max-memory: 10Mi", "memory-limit: 11Mi", "", "memory-limit");
    refused("max-core: 0", "core-limit: 1", "", "core-limit");
    refused("max-pids: 10", "pids-limit: 11", "", "pids-limit");
    accepted("max-memory: 10Mi\nmax-fileno: 100", "", "");
    accepted(
        "max-io: {/dev/sda: {read-bytes: 1Mi}}",
        "io-limit: {/: {write-bytes: 1k}, /s: {read-operations: 5}}\nvolumes: {/s: !Statedir {}}",
        "",
    );
    refused("", "io-limit: {/s: {read-bytes: 1}}", "", "io-limit");
    refused("", "io-limit: {/s: {}}\nvolumes: {/s: !Tmpfs {}}", "", "io-limit");
    refused("", "timezone: host\nenviron: {TZ: UTC}", "", "timezone");
    let sandbox: Sandbox = parse("s", b"max-memory: 10\nmax-fileno: 100\nmax-core: 0").unwrap();
    let container: Container = parse("c", b"executable: /x").unwrap();
    let given = ceilings(&sandbox, &container);
    assert_eq!((given.memory, given.fileno, given.pids), (Some(10), 100, None));
    assert_eq!(given.core, Some(0));
    let files = |sandbox: &str, container: &str| {
        let sandbox: Sandbox = parse("s", sandbox.as_bytes()).unwrap();
        let container: Container = parse("c", format!("executable: /x\n{container}").as_bytes()).unwrap();
        let given = ceilings(&sandbox, &container);
        (given.fileno, given.most_fileno)
    };
    assert_eq!(files("", ""), (1024, 524_288));
    assert_eq!(files("", "fileno-limit: 1024"), (1024, 1024));
    assert_eq!(files("max-fileno: 4096", ""), (1024, 4096));
    assert_eq!(files("max-fileno: 100", ""), (100, 100));
}

#[test]
fn host_names() {
    let named = |name: &str| {
        let entry = format!("variables: {{n: {name:?}}}");
        check_with(
            "",
            "variables: {n: !Choice [a.b, -a, a_b]}\nhost-name: \"x.@{n}\"",
            &entry,
        )
    };
    assert_eq!(named("a.b").unwrap().host_name.as_deref(), Some("x.a.b"));
    assert_eq!(named("-a").unwrap_err(), ["host-name"]);
    assert_eq!(named("a_b").unwrap_err(), ["host-name"]);
    let long = ["a".repeat(63), "a".repeat(64), format!("{}.b", "a".repeat(63))];
    let wrong = long.map(|name| super::process::check_host_name(&name).is_some());
    assert_eq!(wrong, [false, true, true]);
    for name in ["", "a..b", ".", "a.", "é", "a b"] {
        assert!(super::process::check_host_name(name).is_some(), "{name:?}");
    }
}

#[test]
fn only_settings_of_own_namespaces() {
    let bridged =
        "bridged-network: {bridge: br0, network: 10.0.0.0/8}\nsysctls: {net.ipv4.conf.li-0a_b.rp_filter: 1}";
    accepted(bridged, "", "ip-addresses: [10.0.0.1]");
    let own = "sysctls: {kernel.msgmax: 1, kernel.sem: 1 2, kernel.shmmni: 1, fs.mqueue.msg_max: 1}";
    accepted(own, "", "");
    for name in [
        "net.core.somaxconn",
        "kernel.panic",
        "kernel.shm/../panic",
        "kernel/shmmni",
        "fs.mqueue.",
        "vm.swappiness",
        "kernel",
    ] {
        refused(
            &format!("sysctls: {{{name}: 1}}"),
            "",
            "",
            &format!("sysctls.{name}"),
        );
    }
}

#[test]
fn state_directories_are_for_their_processes() {
    let judge = |keys: &str, volume: &str| {
        let sandbox: Sandbox = parse("s", SANDBOX.as_bytes()).unwrap();
        let text =
            format!("executable: /x\n{keys}\nready: {{file: /run/x}}\nvolumes: {{/run: !Statedir {volume}}}");
        let container: Container = parse("c", text.as_bytes()).unwrap();
        let Volume::Statedir(volume) = &container.volumes[Path::new("/run")] else {
            panic!("{text}");
        };
        let process = effective_ids(&sandbox, &container).unwrap();
        let access = state_access(&sandbox, &container, volume, process);
        let (owner, mode) = (access.owner, access.mode);
        let advice = anybody_can_say(&sandbox, &container).is_some();
        assert_eq!(advice, mode & 2 != 0, "{text}");
        (owner.uid, owner.gid, mode, access.writers)
    };
    assert_eq!(judge("", "/"), (1, 0, 0o755, vec![]));
    assert_eq!(judge("group-id: 7", "{user: 1}"), (1, 7, 0o755, vec![]));
    // The process is not the directory's owner, so it needs explicit write access.
    assert_eq!(judge("", "{user: 2}"), (2, 0, 0o755, vec![10001]));
    // A container that runs as root can start processes as any mapped user.
    assert_eq!(judge("user-id: 0", "{}"), (0, 0, 0o755, (10000..10100).collect()));
    assert_eq!(judge("user-id: 0", "{mode: 0o755}"), (0, 0, 0o755, vec![]));
    assert_eq!(judge("", "{mode: 0o777, group: 3}"), (1, 3, 0o777, vec![]));
}
