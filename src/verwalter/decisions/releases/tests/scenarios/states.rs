//! The status has one state for the application and one for each service.

use verwalter_model::application::data::DataOperationKind::Move;

use super::*;

/// Returns the state of the application, followed by those of the services that are not healthy.
fn states(cluster: &SimulatedCluster) -> String {
    let services = cluster
        .status
        .services
        .iter()
        .map(|(name, service)| format!(", {name} {}", service.state));
    let unhealthy = String::from_iter(services.filter(|text| !text.ends_with(" healthy")));
    format!("{}{unhealthy}", cluster.status.state.unwrap())
}

fn states_after(event: impl Fn(&mut SimulatedCluster)) -> String {
    let mut cluster = running(shop(1));
    event(&mut cluster);
    cluster.wait(3);
    states(&cluster)
}

#[test]
fn the_state_follows_the_releases() {
    let mut cluster = SimulatedCluster::new();
    cluster.wait(3);
    assert_eq!(states(&cluster), "not deployed");
    cluster.upload(shop(1));
    cluster.wait_for_start("web on a");
    for _ in 0..2 {
        assert_eq!(states(&cluster), "deploying, web starting, worker starting");
        cluster.wait(1);
    }
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(states(&cluster), "healthy");
    cluster.deploy(shop("fails"));
    assert_eq!(states(&cluster), "release failed");
}

#[test]
fn the_state_follows_the_instances() {
    for (service, counts, expected) in [
        ("web", counts(0, 0, 0, 1), "failing, web failing"),
        ("web", counts(1, 0, 0, 1), "failing, web failing"),
        ("web", counts(0, 1, 0, 0), "degraded, web starting"),
        ("web", counts(0, 0, 1, 0), "degraded, web starting"),
        ("web", counts(0, 0, 0, 0), "degraded, web degraded"),
        ("worker", counts(0, 0, 0, 0), "failing, worker failing"),
    ] {
        assert_eq!(
            states_after(|cluster| cluster.report_counts("a", service, counts)),
            expected
        );
    }
}

#[test]
fn a_service_has_its_numbers_of_instances() {
    let mut cluster = running(shop(1));
    cluster.report_counts("a", "web", counts(0, 0, 0, 1));
    cluster.wait(1);
    let web = cluster.status.services["web"];
    assert_eq!(
        (web.expected, web.ready, web.failing, web.has_failing_requests),
        (3, 2, 1, false)
    );
}

#[test]
fn the_state_follows_the_reports_of_a_node() {
    let after = |change: fn(&mut ObservedNode)| states_after(|cluster| cluster.distort_report("c", change));
    assert_eq!(
        after(|node| node.requests.failing_services = ["web".into()].into()),
        "failing, web failing"
    );
    assert_eq!(after(|node| node.requests.is_path_broken = true), "failing");
    assert_eq!(after(|node| node.has_reported = false), "unknown, web unknown");
    assert_eq!(
        after(|node| (node.errors, node.services) = (1, BTreeMap::new())),
        "unknown, web unknown"
    );
    assert_eq!(
        after(|node| (node.is_applied, node.services) = Default::default()),
        "degraded, web starting"
    );
}

#[test]
fn the_state_follows_the_sandbox_and_the_data_node() {
    assert_eq!(
        states_after(|cluster| cluster.settings().maintenance = Some(String::new())),
        "maintenance"
    );
    assert_eq!(
        states_after(|cluster| cluster.settings().domains = [("x.test".into(), "x".into())].into()),
        "failing"
    );
    assert_eq!(
        states_after(|cluster| cluster.node("b").power_off()),
        "failing, db failing"
    );
    assert_eq!(
        states_after(|cluster| cluster.begin(Move, "a")),
        "degraded, db stopped"
    );
}

#[test]
fn an_application_is_stopped_when_its_public_services_are() {
    let mut cluster = running(shop(1));
    for (service, expected) in [
        ("worker", "degraded, worker stopped"),
        ("web", "stopped, web stopped"),
    ] {
        cluster.deploy(shop(1).marked(json!({"restart_of": "v1", "stopped_services": [service]})));
        assert_eq!(states(&cluster), expected);
        assert_eq!(cluster.status.services[service].expected, 0);
    }
    cluster.distort_report("a", |node| node.requests.failing_services = ["web".into()].into());
    cluster.wait(1);
    assert!(!cluster.status.services["web"].has_failing_requests);
}

#[test]
fn an_application_without_public_services_is_stopped_when_all_services_are() {
    let mut cluster = running(shop(1).without("web"));
    cluster.settings().domains.clear();
    for (services, expected) in [
        (json!(["worker"]), "degraded"),
        (json!(["db", "worker"]), "stopped"),
    ] {
        cluster.deploy(
            shop(1)
                .without("web")
                .marked(json!({"restart_of": "v1", "stopped_services": services})),
        );
        assert_eq!(cluster.status.state.unwrap().to_string(), expected);
    }
}
