//! Tests of the generated files.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use common::lithos_config::{ProcessesFileConfig, parse};
use serde_json::{Value, from_value, json};
use sys::time::UnixTime;
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus};

use super::{BuiltinTemplate, application};
use crate::network::ruleset::{self, HostFirewallFacts};
use crate::network::topology::{NetworkTopology, SavedNetworkState};
use crate::network::{interfaces, load_balancer, nft_script};
use crate::proxy::caddy::{self, CaddyfileOrigin};
use crate::proxy::listener::CaddyListener::Https;

const HOSTILE_TEXTS: [&str; 10] = [
    "a\"b", "a'b", "a{b}", "{$HOME}", "a\nb", "$(id)", "a b", "a;b", "a#b", "a\\",
];

/// Returns the variables of three nodes. `web` runs on all of them, and `db` on gamma.
fn variables() -> Value {
    let member = |number: u8| {
        let key = format!("{}=", number.to_string().repeat(43));
        json!({"number": number, "address": format!("192.0.2.{number}"), "wireguard_key": key})
    };
    let instances = |node: u8, first: u8, weight: u32| {
        let address = |offset: u8| format!("10.201.{node}.{}", first + offset);
        json!({"address": address(0), "weight": weight, "instances": [address(1), address(2)]})
    };
    json!({
        "members": {"alpha": member(1), "beta": member(2), "gamma": member(3)},
        "networks": {"shop": {
            "network": "10.201.0.0/16",
            "bridge": "app-201",
            "domains": {"shop.example.com": "web", "new.example.com": ""},
            "services": {
                "web": {"address": "10.201.0.2", "port": 8000, "nodes": {
                    "alpha": instances(1, 10, 1), "beta": instances(2, 10, 2), "gamma": instances(3, 10, 1),
                }},
                "db": {"address": "10.201.0.3", "nodes": {"gamma": instances(3, 20, 0)}},
            },
        }},
    })
}

fn topology(node: &str, variables: &Value) -> Result<NetworkTopology, String> {
    NetworkTopology::new(node.into(), from_value(variables.clone()).unwrap())
}

fn table(node: &str, variables: &Value) -> String {
    let topology = topology(node, variables).unwrap();
    let backends = load_balancer::backends(&topology, &InstancesByRole::new(), &[].into(), UnixTime::now());
    ruleset::table(&topology, &HostFirewallFacts::default()) + &backends.script()
}

impl load_balancer::BackendRules {
    fn script(&self) -> String {
        nft_script::replace_changed(&[].into(), &self.chains)
    }
}

fn rules<'a>(script: &'a str, chain: &str) -> Vec<&'a str> {
    let prefix = format!("add rule inet verwalter {chain} ");
    script
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix))
        .collect()
}

#[test]
fn strings_that_reach_nftables_caddy_or_wireguard_cannot_carry_syntax() {
    for text in HOSTILE_TEXTS {
        for (pointer, value) in [
            (
                "/networks/shop/domains",
                json!({format!("{text}.example.com"): "web"}),
            ),
            ("/networks/shop/bridge", json!(format!("app-{text}"))),
            ("/networks/shop/network", json!(format!("10.201.0.0/16{text}"))),
            ("/members/beta/wireguard_key", json!(format!("{text:A<43}="))),
        ] {
            let mut variables = variables();
            *variables.pointer_mut(pointer).unwrap() = value;
            assert!(topology("alpha", &variables).is_err(), "{pointer}: {text:?}");
            let saved = json!({"topology": {"node": "alpha", "variables": variables}});
            assert!(
                from_value::<SavedNetworkState>(saved).is_err(),
                "{pointer}: {text:?}"
            );
        }
    }
}

#[test]
fn names_of_nodes_applications_and_services_are_not_written_to_the_network_configuration() {
    let generate = |node: &str, variables: &Value| {
        let topology = topology(node, variables).unwrap();
        [
            table(node, variables),
            caddy::caddyfile(&topology, Https),
            interfaces::tunnel_peers(&topology),
        ]
    };
    let expected = generate("alpha", &variables());
    for text in HOSTILE_TEXTS {
        let mut renamed = variables().to_string();
        for name in ["alpha", "shop", "web"] {
            renamed = renamed.replace(
                &json!(name).to_string(),
                &json!(format!("{name}{text}")).to_string(),
            );
        }
        let renamed = serde_json::from_str(&renamed).unwrap();
        assert_eq!(generate(&format!("alpha{text}"), &renamed), expected);
    }
}

#[test]
fn networks_that_would_cut_off_the_node_are_refused() {
    for (pointer, value, expected) in [
        ("/networks/shop/bridge", "eth0", "invalid bridge name"),
        (
            "/networks/shop/network",
            "192.0.0.0/16",
            "contains the address of node",
        ),
        (
            "/networks/shop/services/db/address",
            "192.0.2.2",
            "outside 10.201.0.0/16",
        ),
    ] {
        let mut variables = variables();
        *variables.pointer_mut(pointer).unwrap() = value.into();
        let error = topology("alpha", &variables).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn environment_variables_stay_text_in_the_processes_file() {
    let yaml_texts = [
        "",
        "~",
        "null",
        "010",
        "1k",
        "!Tag x",
        "*a",
        "<<",
        "\t\r\u{8}\u{c}\u{1b}\u{7f}\u{85}\u{2028}\u{feff}é😀",
    ];
    let environ: BTreeMap<String, String> = HOSTILE_TEXTS
        .iter()
        .chain(&yaml_texts)
        .map(|text| (format!("A{text}"), text.to_string()))
        .chain(["null", "Null", "true", "_"].map(|name| (name.into(), "x".into())))
        .collect();
    let own = json!({"entries": {"web": {"process": "web", "environ": environ}}});
    let entry = json!({"process": "web", "variable_sets": ["a"]});
    let shared = json!({"entries": {"run-web": entry, "web": entry}, "variable_sets": {"a": {"field": "environ", "values": environ}}});
    for variables in [own, shared] {
        let text = application::processes_file(&from_value(variables).unwrap()).unwrap();
        assert_eq!(text.matches("A010").count(), 1);
        let processes: ProcessesFileConfig = parse("processes.yaml", text.as_bytes()).unwrap();
        assert_eq!(processes["web"].environ, environ);
    }
}

#[test]
fn process_names_cannot_add_hosts_or_select_other_files() {
    for name in HOSTILE_TEXTS.into_iter().chain(["../x"]) {
        let variables = json!({"hosts": {name: "10.201.0.2"}, "entries": {"web": {"process": name}}});
        let variables = from_value(variables).unwrap();
        assert!(application::hosts_file("shop", &variables).is_err(), "{name:?}");
        assert!(application::processes_file(&variables).is_err(), "{name:?}");
    }
}

#[test]
fn an_alias_replaces_a_service_of_its_name_and_cannot_add_hosts() {
    let hosts = json!({"db": "10.201.0.2", "postgres": "10.201.0.3"});
    let hosts_file = |alias: &str| {
        application::hosts_file(
            "shop",
            &from_value(json!({"hosts": hosts, "aliases": {alias: "postgres"}})).unwrap(),
        )
    };
    assert_eq!(
        hosts_file("db").unwrap(),
        "127.0.0.1 localhost\n10.201.0.3 postgres db shop-postgres-1\n"
    );
    assert!(hosts_file("db\n192.0.2.1 web").is_err());
    let isolated = from_value(json!({"hosts": {"db": "10.201.0.2"}, "hidden_from": {"db": [4, 5]}})).unwrap();
    assert!(
        application::hosts_file("shop", &isolated)
            .unwrap()
            .ends_with(" db shop-db-1 # hidden from 4 5\n")
    );
}

fn statuses(states: &[&str]) -> Vec<ServiceInstanceStatus> {
    let status = |(number, state): (u32, &&str)| ServiceInstanceStatus {
        number,
        state: state.to_string().into(),
        ..ServiceInstanceStatus::default()
    };
    (0..).zip(states).map(status).collect()
}

fn backends_on_alpha(variables: &Value, web_states: &[&str]) -> load_balancer::BackendRules {
    let states = [("shop".into(), [("web".into(), statuses(web_states))].into())].into();
    load_balancer::backends(
        &topology("alpha", variables).unwrap(),
        &states,
        &[].into(),
        UnixTime::now(),
    )
}

#[test]
fn an_unhealthy_instance_gets_connections_only_if_no_node_is_ready() {
    let uses_alpha = |variables: &Value, states: &[&str]| {
        backends_on_alpha(variables, states)
            .script()
            .contains("goto instances-10.201.1.10")
    };
    let mut variables = variables();
    assert!(uses_alpha(&variables, &["unhealthy", "ready"]));
    assert!(!uses_alpha(&variables, &["unhealthy"]));
    for (node, expected) in [("beta", false), ("gamma", true), ("alpha", true)] {
        variables["networks"]["shop"]["services"]["web"]["nodes"][node]["weight"] = 0.into();
        assert_eq!(uses_alpha(&variables, &["unhealthy"]), expected, "{node}");
    }
}

#[test]
fn visitors_wait_for_a_starting_instance_as_long_as_the_proxy_retries() {
    let topology = topology("alpha", &variables()).unwrap();
    let holds_visitors = |states: &[&str], age_secs: u64| {
        let instances = statuses(states);
        let now = instances[0].since + Duration::from_secs(age_secs);
        let states = [("shop".into(), [("web".into(), instances)].into())].into();
        let script = load_balancer::backends(&topology, &states, &[].into(), now).script();
        rules(&script, "instances-10.201.1.10")[0] == "ip saddr & 0.0.0.255 == 0.0.0.1 return"
    };
    assert!(holds_visitors(&["starting"], 1));
    assert!(holds_visitors(&["starting", "restarting"], 1));
    assert!(!holds_visitors(&["starting"], 61));
    assert!(!holds_visitors(&["starting", "ready"], 1));
    assert!(!holds_visitors(&["starting", "unhealthy"], 1));
}

#[test]
fn backends_are_the_ready_instances_with_fallbacks() {
    let addresses = [0, 1, 2].map(|number| Ipv4Addr::new(10, 201, 1, number));
    for (states, expected) in [
        (&["ready", "stopping", "ready"][..], &[0, 2][..]),
        (&["starting", "stopping"], &[1]),
        (&["restarting", "not ready", "unknown"], &[1, 2]),
        (&["unhealthy", "ready"], &[1]),
        (&["unhealthy", "starting", "unhealthy"], &[0, 2]),
        (&["restarting"], &[0, 1, 2]),
        (&[], &[0, 1, 2]),
        (&["starting", "waiting", "waiting", "ready"], &[0]),
    ] {
        let selected = load_balancer::select_backends(&addresses, &statuses(states));
        let numbers: Vec<u8> = selected.iter().map(|address| address.octets()[3]).collect();
        assert_eq!(numbers, expected, "{states:?}");
    }
}

#[test]
fn a_new_weight_changes_only_the_chain_of_its_service() {
    let (old, mut new) = (variables(), variables());
    new["networks"]["shop"]["services"]["web"]["nodes"]["beta"]["weight"] = json!(0);
    let [old_table, new_table] = [&old, &new].map(|variables| {
        ruleset::table(
            &topology("alpha", variables).unwrap(),
            &HostFirewallFacts::default(),
        )
    });
    assert_eq!(old_table, new_table);
    let [loaded, wanted] = [&old, &new].map(|variables| backends_on_alpha(variables, &["ready"]).chains);
    let script = nft_script::replace_changed(&loaded, &wanted);
    let flushed = script.lines().filter(|line| line.starts_with("flush"));
    assert_eq!(
        Vec::from_iter(flushed),
        ["flush chain inet verwalter service-10.201.0.2"]
    );
}

#[test]
fn nodes_share_connections_by_weight() {
    let script = table("alpha", &variables());
    assert_eq!(
        rules(&script, "service-10.201.0.2"),
        [
            "numgen inc mod 4 < 1 goto instances-10.201.1.10",
            "numgen inc mod 3 < 2 dnat ip to 10.201.2.10",
            "dnat ip to 10.201.3.10",
        ]
    );
    assert_eq!(rules(&script, "service-10.201.0.3"), ["dnat ip to 10.201.3.20"]);
}

#[test]
fn connections_to_an_unreachable_node_are_reset_once_its_tunnel_fails_or_the_service_moves() {
    let mut variables = variables();
    variables["members"]["gamma"]["is_unreachable"] = true.into();
    let script = table("alpha", &variables);
    assert_eq!(
        rules(&script, "service-10.201.0.2").last(),
        Some(&"dnat ip to 10.201.2.10")
    );
    let prefix = "ct direction original ip daddr 10.201.3.0/24 ip daddr != 10.201.3.1";
    let keeps_both = format!("{prefix} ip daddr != 10.201.3.10 ip daddr != 10.201.3.20 goto refuse");
    assert_eq!(rules(&script, "routable")[0], keeps_both);

    let keeps_database = format!("{prefix} ip daddr != 10.201.3.20 goto refuse");
    let topology = topology("alpha", &variables).unwrap();
    assert!(topology.tunnel_targets().contains_key("gamma"));
    let script = load_balancer::backends(
        &topology,
        &InstancesByRole::new(),
        &["gamma".into()].into(),
        UnixTime::now(),
    )
    .script();
    assert_eq!(rules(&script, "routable")[0], keeps_database);

    let web_nodes = &mut variables["networks"]["shop"]["services"]["web"]["nodes"];
    web_nodes.as_object_mut().unwrap().remove("gamma");
    assert_eq!(rules(&table("alpha", &variables), "routable")[0], keeps_database);
}

#[test]
fn a_node_with_a_broken_tunnel_gets_only_the_connections_that_no_other_node_can_take() {
    let topology = topology("alpha", &variables()).unwrap();
    let addresses = Vec::from_iter(topology.tunnel_targets().values().map(Ipv4Addr::to_string));
    assert_eq!(addresses, ["10.201.2.1", "10.201.3.1"]);
    let script = load_balancer::backends(
        &topology,
        &InstancesByRole::new(),
        &["gamma".into()].into(),
        UnixTime::now(),
    )
    .script();
    assert_eq!(
        rules(&script, "service-10.201.0.2"),
        [
            "numgen inc mod 3 < 1 goto instances-10.201.1.10",
            "dnat ip to 10.201.2.10"
        ]
    );
    assert_eq!(rules(&script, "service-10.201.0.3"), ["dnat ip to 10.201.3.20"]);
}

#[test]
fn caddyfile_does_not_depend_on_instances_or_node_health() {
    let before = caddy::caddyfile(&topology("beta", &variables()).unwrap(), Https);
    assert!(before.contains("\n\treverse_proxy 10.201.0.2:8000 {"));
    assert!(before.contains("X-Real-IP {remote_host}\n\trespond \"No release is deployed.\" 503"));
    assert!(before.contains("handle @forwarded {\n\t\t\treverse_proxy 192.0.2.3:80 {"));
    assert!(before.contains("handle {\n\t\t\treverse_proxy 192.0.2.1:80 192.0.2.3:80 {"));
    let mut changed = variables();
    changed["members"]["gamma"]["is_unreachable"] = true.into();
    changed["networks"]["shop"]["services"]["web"]["nodes"] = json!({});
    assert_eq!(
        caddy::caddyfile(&topology("beta", &changed).unwrap(), Https),
        before
    );
}

#[test]
fn only_generated_and_default_caddyfiles_are_replaceable() {
    let generated = caddy::caddyfile(&topology("alpha", &variables()).unwrap(), Https);
    let default = "# A comment.\n:80 {\n\troot * /usr/share/caddy\n\n\t# Another.\n\tfile_server\n}\n";
    for (text, expected) in [
        (generated.clone(), CaddyfileOrigin::Generated),
        (generated + "# A note.\n", CaddyfileOrigin::Edited),
        (default.into(), CaddyfileOrigin::Unused),
        (default.replace(":80", "example.org"), CaddyfileOrigin::Edited),
        (String::new(), CaddyfileOrigin::Unused),
    ] {
        assert_eq!(caddy::origin(&text), expected, "{text}");
    }
}

#[test]
fn a_reinstalled_node_ignores_the_role_of_its_predecessor() {
    let [own, other] = ["a", "b"].map(|digit| digit.repeat(32));
    for (role, is_ignored) in [
        (
            json!({"template": "builtin/application", "machine_id": other}),
            true,
        ),
        (
            json!({"template": "builtin/application", "machine_id": own}),
            false,
        ),
        (json!({"template": "builtin/application"}), false),
        (json!({"template": "mail/v1", "machine_id": other}), false),
    ] {
        let found =
            BuiltinTemplate::is_for_other_installation(role.as_object().unwrap(), own.parse().unwrap());
        assert_eq!(found, is_ignored, "{role}");
    }
}

#[test]
fn the_check_of_caddy_makes_no_connection_and_detects_a_leftover_socket() {
    let dir = sys::testing::TestTempDir::new();
    let path = dir.0.join("admin.sock");
    let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
    listener.set_nonblocking(true).unwrap();
    assert_eq!(caddy::check_is_bound(&path), Ok(()));
    assert!(listener.accept().is_err());
    drop(listener);
    assert_eq!(caddy::check_is_bound(&path), Err(nix::errno::Errno::ECONNREFUSED));
}
