//! Tests of merging and variables. The expected values are those of `docker compose config`.

use super::{import, project};

/// Checks that the translation of `files` contains each of `parts`. `ROOT` stands for the project directory.
fn assert_translation(files: &[(&str, &str)], parts: &[&str]) {
    let dir = project(files);
    let text = import(dir.path(), &[])
        .unwrap()
        .text
        .replace(dir.path().to_str().unwrap(), "ROOT");
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn overrides_merge_across_yaml_forms() {
    let base = "services:
  web: {build: ./web, depends_on: [a], env_file: a.env, environment: [GONE=1, build=x]}
  a: {image: a}
  b: {image: a}";
    let overlay = "services:
  web:
    build: {target: dev}
    depends_on: {b: {condition: service_healthy}}
    env_file: b.env
    environment: {GONE: !reset null, build: z}";
    assert_translation(
        &[
            ("docker-compose.yml", base),
            ("compose.override.yaml", overlay),
            ("a.env", "A=1"),
            ("b.env", "B=${A}2"),
        ],
        &[
            "path: web/Dockerfile, target: dev",
            "after: [b]",
            "after-start: [a]",
            "{ A: 1, B: 12, build: z }",
        ],
    );
}

#[test]
fn included_files_use_their_own_directory_and_dotenv() {
    assert_translation(
        &[
            ("compose.yaml", "include: [{path: [sub/a.yaml, sub/b.yaml]}]"),
            ("sub/a.yaml", "services: {web: {build: web}}"),
            ("sub/b.yaml", "services: {web: {build: {target: '${A:-no}$B'}}}"),
            ("sub/.env", "A=a\nB=no"),
            (".env", "B=b"),
        ],
        &["path: sub/web/Dockerfile, target: ab"],
    );
}

#[test]
fn names_without_a_value_use_the_variables_of_their_include() {
    let included =
        "services: {web: {image: a, environment: [A, B], secrets: [s]}}\nsecrets: {s: {environment: A}}";
    assert_translation(
        &[
            ("compose.yaml", "include: [{path: sub/a.yaml, env_file: own.env}]"),
            ("sub/a.yaml", included),
            ("own.env", "A=included"),
        ],
        &["A: included", "s: included", "unset-environ: [B]"],
    );
}

#[test]
fn extends_inherits_dependencies() {
    let compose = "services: {a: {image: a}, b: {image: a, depends_on: [a]}, c: {extends: b, links: [b]}}";
    assert_translation(&[("compose.yaml", compose)], &["after-start: [a, b]"]);
}

#[test]
fn builtin_variables_have_values() {
    let compose = "name: shop
services:
  web: {image: a, environment: [D=$PWD, P=$COMPOSE_PROJECT_NAME], volumes: ['$PWD/src:/work']}";
    assert_translation(
        &[("compose.yaml", compose), (".env/pyvenv.cfg", "")],
        &["D: ROOT", "P: shop", "/work: !BindRW /work/src"],
    );
}

#[test]
fn replacement_ports_avoid_requested_ports() {
    let compose = "services: {a: {image: a, ports: ['80:80']}, b: {image: a, ports: ['8080:81']}}";
    assert_translation(&[("compose.yaml", compose)], &["8081: 80 ", "8080: 81 "]);
    let both = "services: {a: {image: a, ports: ['0.0.0.0:53:53', '53:53/udp', '6005-6015:80']}}";
    assert_translation(
        &[("compose.yaml", both)],
        &["6005: 80", "public-ports: [8053]", "udp-ports: { 8053: 53 }"],
    );
}

#[test]
fn translates_build_secrets_and_volume_options() {
    let compose = "secrets: {a: {environment: TOKEN}, b: {file: ./key}}
volumes: {data: }
services:
  web:
    build: {secrets: [a, {source: b, target: c}]}
    volumes: ['data:/d:ro', {type: volume, source: data, target: /e, volume: {subpath: e}}]";
    assert_translation(
        &[("compose.yaml", compose)],
        &[
            "a: !Env TOKEN",
            "c: !File key",
            "name: data, read-only: true",
            "`subpath` is not supported",
        ],
    );
}

#[test]
fn aliases_and_extra_hosts_become_host_entries() {
    let compose = "services:
  a: {image: a, container_name: b, networks: {n: {aliases: [c]}}, extra_hosts: ['d:192.0.2.1', e=x]}
networks: {n: {}}";
    assert_translation(
        &[("compose.yaml", compose)],
        &[
            "b: 172.23.0.2, c: 172.23.0.2, d: 192.0.2.1 }",
            "extra_hosts: e was ignored",
        ],
    );
}

#[test]
fn networks_are_translated_if_they_isolate_a_service() {
    let compose = "networks: {back: {internal: true}}\nservices: {a: {image: a}, b: {image: a, networks: [back]}, \
                   c: {image: a, network_mode: none}}";
    assert_translation(
        &[("compose.yaml", compose)],
        &[
            "networks: [default]",
            "networks: [back]",
            "none:c",
            "internal: true",
        ],
    );
}

#[test]
fn settings_that_compose_refuses_are_errors() {
    for (keys, problem) in [
        (
            "network_mode: host, networks: [default]",
            "cannot be combined with `networks`",
        ),
        (
            "build: {dockerfile: a, dockerfile_inline: b}",
            "cannot be combined with `build",
        ),
        (
            "platform: linux/arm64, build: {platforms: [linux/amd64]}",
            "lacks the service's `platform`",
        ),
        ("depends_on: {db: {condition: healthy}}", "unknown condition"),
        ("container_name: one", "db has the same `container_name`"),
    ] {
        let text = format!("services:\n  db: {{image: a, container_name: one}}\n  web: {{image: a, {keys}}}");
        let error = import(project(&[("compose.yaml", &text)]).path(), &[]).unwrap_err();
        assert!(
            error.message.contains("compose.yaml:3") && error.message.contains(problem),
            "{keys}: {error}"
        );
    }
    let allowed = "services:
  db: {image: a, container_name: one, network_mode: host, networks: []}
  web: {image: a, container_name: one, profiles: [other], network_mode: '', networks: [default]}";
    assert_translation(&[("compose.yaml", allowed)], &[]);
}

#[test]
fn the_default_platform_applies_to_services_without_their_own() {
    let services = "services: {a: {image: a}, b: {image: b, platform: linux/386}, c: {build: .}}";
    assert_translation(
        &[
            ("compose.yaml", services),
            (".env", "DOCKER_DEFAULT_PLATFORM=linux/s390x"),
        ],
        &[
            "image: a, platform: linux/s390x",
            "image: b, platform: linux/386",
            "instead of linux/s390x",
        ],
    );
}

#[test]
fn the_settings_of_a_network_are_unsupported() {
    let text = "services: {a: {image: a}}
networks: {default: {enable_ipv4: false, enable_ipv6: true, driver_opts: {a: b}, ipam: {config: [{subnet: 10.5.0.0/16}]}}}";
    let notes = ["enable_ipv4", "enable_ipv6", "driver_opts", "ipam.config"]
        .map(|key| format!("networks.{key} is not supported"));
    assert_translation(&[("compose.yaml", text)], &notes.each_ref().map(String::as_str));
}
