//! Services get addresses, domains and shares of the connections.

use super::*;

#[test]
fn an_alias_moves_to_another_service_without_a_restart() {
    let with_alias = |service| shop(1).with(service, json!({"traits": {"aliases": ["www.test"]}}));
    let aliases =
        |cluster: &SimulatedCluster| json!(cluster.output().schedule.variables.as_ref().unwrap().aliases);
    let mut cluster = running(with_alias("web"));
    assert_eq!(aliases(&cluster), json!({"www.test": "web"}));
    assert_eq!(cluster.deploy(with_alias("worker")), Deployed);
    assert_eq!(cluster.take_starts(), "");
    assert_eq!(aliases(&cluster), json!({"www.test": "worker"}));
}

#[test]
fn every_instance_and_spare_instance_has_its_own_address() {
    let cluster = running(shop(1));
    assert_eq!(
        json!(cluster.hosts_file()),
        json!({"db": "10.201.0.2", "web": "10.201.0.3", "worker": "10.201.0.4"})
    );
    let addresses = |name| &cluster.entry("b", name).addresses;
    assert_eq!(
        [
            addresses("db").len(),
            addresses("web").len(),
            addresses("report").len()
        ],
        [1, 2, 8]
    );
    assert_eq!(addresses("dump"), addresses("report"));
    let web = &cluster.network().services["web"];
    assert_eq!(
        (&web.nodes["b"].instances, web.port),
        (addresses("web"), Some(8000))
    );
    let all = ["db", "web", "report"]
        .into_iter()
        .flat_map(addresses)
        .chain([&web.nodes["b"].address]);
    let distinct = std::collections::BTreeSet::from_iter(all);
    assert!(
        distinct.len() == 12
            && distinct
                .iter()
                .all(|address| address.octets()[..3] == [10, 201, 2])
    );
}

#[test]
fn the_addresses_of_removed_services_are_reused_only_when_no_others_are_free() {
    let with_services = |prefix: &str| {
        let service = json!({"image": "extra", "instances": 1});
        (0..40).fold(shop(1), |release, number| {
            release.with(&format!("{prefix}{number}"), service.clone())
        })
    };
    let mut cluster = running(shop(1));
    let (hosts, addresses) = (cluster.hosts_file(), cluster.entry("a", "web").addresses.clone());
    for number in 0..7 {
        cluster.upload(with_services(&format!("s{number}-")));
        cluster.wait(2);
        cluster.wait_minutes(4);
        cluster.skip(200);
        let mut current = cluster.hosts_file();
        assert_eq!(std::collections::BTreeSet::from_iter(current.values()).len(), 43);
        assert_eq!(
            current.values().any(|address| address.octets()[3] == 5),
            number == 0 || number == 6
        );
        current.retain(|name, _| hosts.contains_key(name));
        assert_eq!(
            (&current, &cluster.entry("a", "web").addresses),
            (&hosts, &addresses)
        );
    }
}

#[test]
fn a_domain_needs_exactly_one_service_with_a_port() {
    let mut cluster = running(shop(1));
    assert_eq!(cluster.network().domains["shop.test"], "web");
    for (release, wanted, problem) in [
        (
            shop(1).with("worker", json!({"is_web": true, "port": 9000})),
            "",
            "several web services (web, worker)",
        ),
        (
            shop(1).with("web", json!({"is_web": false})),
            "",
            "no web service with a known port",
        ),
        (shop(1), "worker", "service worker has no port"),
        (shop(1), "report", "the release has no service report"),
    ] {
        cluster
            .settings()
            .domains
            .insert("shop.test".into(), wanted.into());
        cluster.deploy(release);
        assert_contains(cluster.problems(), "Error shop: cannot serve shop.test");
        assert_contains(cluster.problems(), problem);
        assert_eq!(cluster.network().domains["shop.test"], "");
    }
}

#[test]
fn a_service_that_a_domain_names_starts_its_replacement_first_if_it_has_a_port() {
    for (port, surge) in [(json!(9000), true), (json!(null), false)] {
        let mut cluster = running(shop(1).with("worker", json!({"port": port})));
        assert!(!cluster.entry("a", "worker").surge);
        cluster
            .settings()
            .domains
            .insert("admin.test".into(), "worker".into());
        cluster.wait(1);
        assert_eq!(cluster.entry("a", "worker").surge, surge);
    }
}

#[test]
fn a_node_gets_connections_only_for_its_ready_instances() {
    let mut cluster = running(shop(1));
    cluster.distort_report("c", |node| node.has_reported = false);
    cluster.wait(2);
    assert_eq!(cluster.weights("web"), "a=1 b=1 c=1");
    cluster.report_counts("c", "web", counts(0, 1, 0, 0));
    cluster.wait(1);
    assert_eq!(cluster.weights("web"), "a=1 b=1 c=0");
}

#[test]
fn a_reachable_node_forwards_for_ten_seconds_after_its_last_instance_has_left() {
    let mut cluster = running(shop(1));
    cluster.node("c").is_drained = true;
    cluster.wait(10);
    assert_eq!(cluster.weights("web"), "a=2 b=1 c=0");
    cluster.wait(1);
    assert_eq!(cluster.weights("web"), "a=2 b=1");
    cluster.node("b").power_off();
    cluster.wait(1);
    assert_eq!(cluster.weights("web"), "a=2 b=0");
    assert!(cluster.network().services["web"].nodes["b"].is_replaced);
}

#[test]
fn a_node_without_the_network_is_reported_and_not_used() {
    let mut cluster = SimulatedCluster::new();
    cluster.distort_report("c", |node| {
        (node.is_network_applied, node.has_network_errors) = (false, true)
    });
    cluster.deploy(shop(1));
    assert_eq!(cluster.weights("web"), "a=2 b=1");
    assert_contains(
        cluster.problems(),
        "c is not used, because its network setup fails",
    );
    cluster.node("c").is_drained = true;
    cluster.wait(1);
    assert_eq!(cluster.problems(), "");
    cluster.distort_report("a", |node| node.has_network_errors = true);
    cluster.wait(1);
    assert_eq!(cluster.problems(), "");
}

#[test]
fn a_public_service_is_marked_while_it_may_have_instances_of_two_releases() {
    let mark = |cluster: &SimulatedCluster, name: &str| cluster.network().services[name].rollout.clone();
    let mut cluster = running(shop(1));
    cluster.upload(shop(2));
    cluster.wait_for_phase(ReleasePhase::RollingOut);
    let first = mark(&cluster, "web").unwrap();
    assert_eq!(
        (&*first.version, first.started_at, mark(&cluster, "worker")),
        ("v2", cluster.input.now, None)
    );
    cluster.wait_for_phase(ReleasePhase::Stabilizing);
    assert_eq!(mark(&cluster, "web"), Some(first));
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(mark(&cluster, "web"), None);
}

#[test]
fn the_maintenance_page_and_a_port_without_its_service_are_reported() {
    let mut cluster = SimulatedCluster::new();
    let port = |service| json!({"service": service, "port": 5432, "service_port": 5432, "protocol": "tcp"});
    cluster.settings().ports = serde_json::from_value(json!([port("db"), port("gone")])).unwrap();
    cluster.wait(1);
    assert_eq!(cluster.problems(), "");
    cluster.deploy(shop(1));
    assert_contains(cluster.problems(), "the release has no service gone");
    assert_eq!(cluster.problems().lines().count(), 1);
    cluster.settings().maintenance = Some("Back soon".into());
    cluster.wait(1);
    assert_contains(
        cluster.problems(),
        "Warning shop: visitors get the maintenance page",
    );
}

#[test]
fn a_full_network_reuses_the_address_of_a_removed_service_named_like_a_replica() {
    let mut cluster = running(shop(1));
    cluster.distort(|input| {
        crate::releases::tests::faults::edit(input.previous.state.as_mut().unwrap(), |state| {
            for byte in 5..=254 {
                state["numbers"][format!("web-{}", byte - 5)] = byte.into();
            }
        });
    });
    cluster.upload(shop(1).with("api", json!({"image": "api", "instances": 1})));
    cluster.wait(1);
    assert_eq!(cluster.hosts_file()["api"].octets(), [10, 201, 0, 5]);
}

/// `worker` connects the two networks.
fn isolated_shop(code: u32) -> TestRelease {
    let (front, back) = (
        json!({"networks": ["front"]}),
        json!({"networks": ["back"], "is_internal": true}),
    );
    shop(code)
        .with("web", front.clone())
        .with("report", front)
        .with("worker", json!({"networks": ["front", "back"]}))
        .with("db", back.clone())
        .with("dump", back)
}

fn host_of(cluster: &SimulatedCluster, process: &str) -> &'static str {
    let has_process = |host: &&str| cluster.entry_names(host).contains(&process);
    ["a", "b", "c"].into_iter().find(has_process).unwrap()
}

/// Returns the pairs of processes between which the rules refuse connections.
fn refused_connections(cluster: &SimulatedCluster) -> String {
    let byte = |name: &str| cluster.entry(host_of(cluster, name), name).addresses[0].octets()[3];
    let names = ["db", "dump", "report", "web", "worker"];
    let mut refused = Vec::new();
    for source in names {
        let rules = cluster.network().isolation.iter();
        for rule in rules.filter(|rule| rule.sources.contains(&byte(source))) {
            let targets = names
                .into_iter()
                .filter(|target| rule.unreachable.contains(&byte(target)));
            let targets = targets.chain(rule.is_internal.then_some("outside"));
            refused.extend(targets.map(|target| format!("{source}>{target}")));
        }
    }
    refused.join(" ")
}

#[test]
fn isolation_starts_after_its_rollout_and_outlasts_a_failed_release() {
    const ISOLATED: &str =
        "db>report db>web db>outside dump>report dump>web dump>outside report>db report>dump web>db web>dump";
    let mut cluster = running(shop(1));
    cluster.upload(isolated_shop(2));
    cluster.wait_for_phase(ReleasePhase::RollingOut);
    assert_eq!(refused_connections(&cluster), "");
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(refused_connections(&cluster), ISOLATED);
    let hidden_from = &cluster.output().schedule.variables.as_ref().unwrap().hidden_from;
    let byte = |name| cluster.entry(host_of(&cluster, name), name).addresses[0].octets()[3];
    assert!(hidden_from["db"].contains(&byte("web")) && !hidden_from["db"].contains(&byte("worker")));
    assert!(!hidden_from.contains_key("worker"));
    cluster.crash("web.3");
    assert_eq!(cluster.deploy(shop(3)), RolledBack);
    cluster.wait(30);
    assert_eq!(refused_connections(&cluster), ISOLATED);
}
