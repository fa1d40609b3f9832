//! Tests the scheduling of applications: placement, networks, custom roles and the conversion of the schedule.
//!
//! The nodes only report that the last schedule works. The tests of `verwalter_decisions::releases` simulate failures.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value, json};
use verwalter_model::application::status::{
    self, ApplicationJobState, ApplicationReleaseOutcome, ApplicationStatus,
};
use verwalter_model::application::variables::{ApplicationRoleVariables, NETWORK_ROLE, NetworkRoleVariables};
use verwalter_model::schedule::roles::roles_for_node;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use super::code::SchedulerSourceFiles;
use super::{LoadedScheduler, SchedulerResourceLimits};

const HOSTS: [&str; 3] = ["a", "b", "c"];
/// Stands for a missing main.lua.
const BUILT_IN: &str = "";
/// Adds the operator's own role `mail`, whose versions are in the input field `mail_versions`.
const CUSTOM: &str = "return { scheduler = function(state)
    local plan = require('toolbox/cluster').plan(state)
    plan:spread('mail', 'smtp', 3)
    plan:upgrade('mail', state.mail_versions)
    require('toolbox/applications').place(plan)
    return plan:schedule()
end }";

struct Cluster {
    scheduler: LoadedScheduler,
    /// The fields of the scheduler's input that do not come from the nodes.
    input: Value,
    /// The fields that replace those in the report of each node.
    overrides: Value,
    leader: &'static str,
    origin: Value,
    now: u64,
    schedule: Value,
}

fn load(main: &str) -> LoadedScheduler {
    if main == BUILT_IN {
        return LoadedScheduler::Builtin(Default::default());
    }
    let limits = SchedulerResourceLimits {
        memory: 256 << 20,
        time: Duration::from_secs(60),
    };
    LoadedScheduler::load(SchedulerSourceFiles::from_texts(&[("main", main)]), limits).unwrap()
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn keys(value: &Value) -> Vec<&str> {
    fields(value).map(|(key, _)| &**key).collect()
}

fn merge(target: &mut Value, changes: &Value) {
    for (key, value) in fields(changes) {
        match value {
            Value::Object(_) if target[key].is_object() => merge(&mut target[key], value),
            _ => target[key] = value.clone(),
        }
    }
}

#[track_caller]
fn assert_contains(text: &Value, part: &str) {
    assert!(text.to_string().contains(part), "expected {part:?} in {text}");
}

fn shop(image: &str, changes: Value) -> Value {
    let mut processes = json!({
        "db": {"image": "shop.db", "instances": 1, "has_volume": true},
        "migrate": {"kind": "job", "image": image, "instances": 1, "after": ["db"]},
        "web": {"image": image, "instances": 3, "after": ["migrate"], "is_web": true, "port": 8000},
        "worker": {"image": image, "instances": 1, "after": ["migrate"]},
        "report": {"kind": "command", "image": image, "instances": 1, "schedule": "03:30"},
    });
    merge(&mut processes, &changes);
    json!({ "processes": processes })
}

impl Cluster {
    fn new(main: &str) -> Cluster {
        let sandbox = |number: u8, domain: &str| json!({"network": format!("10.{number}.0.0/16"), "bridge": format!("app-{number}"), "data": "b", "domains": {domain: ""}});
        let applications =
            json!({"shop": sandbox(201, "shop.test"), "staging": sandbox(202, "staging.test")});
        Cluster {
            scheduler: load(main),
            input: json!({"applications": applications, "mail_versions": {"v1": {}}}),
            overrides: json!({}),
            leader: "a",
            origin: Value::Null,
            now: 20_000 * 86_400_000,
            schedule: Value::Null,
        }
    }

    /// Returns a cluster that runs v1 of the application `shop`.
    fn running(main: &str, changes: Value) -> Cluster {
        let mut cluster = Cluster::new(main);
        cluster.deploy("shop", shop("shop.1", changes));
        cluster
    }

    fn upload(&mut self, application: &str, release: Value) -> String {
        let sequence = keys(&self.input["runtime"][application]).len() + 1;
        let version = format!("v{sequence}");
        self.input["runtime"][application][&version] = release;
        self.input["releases"][application][&version] = json!({ "sequence": sequence });
        version
    }

    #[track_caller]
    fn deploy(&mut self, application: &str, release: Value) {
        let version = self.upload(application, release);
        for _ in 0..30 {
            self.run(1);
            if self.schedule["application_status"][application]["results"][&version]["result"] == "deployed" {
                return;
            }
        }
        panic!("{version} was not deployed: {}", self.schedule);
    }

    fn report(&self, host: &str) -> Value {
        let mut report = json!({
            "hostname": host, "id": format!("id-{host}"), "alive": true, "applied": true, "errors": 0, "role_errors": {},
            "instances": {}, "since": 0, "schedule": {"hash": "new"}, "services": {}, "jobs": {}, "has_timers": true,
            "wireguard": {"key": format!("key-{host}"), "address": format!("192.0.2.{}", host.as_bytes()[0])},
        });
        for (application, role) in fields(&self.schedule["nodes"][host]["roles"]) {
            for (name, entry) in fields(&role["entries"]) {
                if entry["kind"] == "Daemon" {
                    report["services"][application][name] = json!({"ready": entry["instances"]});
                } else if entry["kind"] == "Job" && entry["timer"].is_null() {
                    report["jobs"][application][name] =
                        json!({"revision": entry["revision"], "state": "done", "since": self.now});
                }
            }
        }
        merge(&mut report, &self.overrides[host]);
        report
    }

    /// Runs the scheduler one second later, with an optional action of the operator.
    fn try_step(&mut self, button: Option<Value>) -> Result<(), String> {
        self.now += 1000;
        let followers = HOSTS.into_iter().filter(|host| *host != self.leader);
        let mut state = self.report(self.leader);
        let cluster = json!({
            "current_host": self.leader, "current_id": state["id"], "now": self.now,
            "peers": Map::from_iter(followers.map(|host| (host.into(), self.report(host)))),
            "parents": Vec::from_iter(self.schedule.as_object()), "parent_stamps": [{"hash": "new", "origin": self.origin}],
            "actions": Map::from_iter(button.map(|button| (self.now.to_string(), json!({"button": button})))),
        });
        merge(&mut state, &cluster);
        merge(&mut state, &self.input);
        let outcome = self.scheduler.run(&state.to_string());
        if let LoadedScheduler::Builtin(_) = self.scheduler {
            // A new leader has no memory of the last steps, and must come to the same result.
            assert_eq!(outcome, load(BUILT_IN).run(&state.to_string()));
        }
        self.schedule = outcome.schedule?.into();
        self.origin = state["current_id"].take();
        Ok(())
    }

    fn act(&mut self, button: Value) {
        self.try_step(Some(button)).unwrap();
    }

    fn run(&mut self, steps: usize) {
        (0..steps).for_each(|_| self.try_step(None).unwrap());
    }

    fn run_after(&mut self, secs: u64, steps: usize) {
        self.now += secs * 1000;
        self.run(steps);
    }

    /// Checks in every step that each node that had a share of the requests still runs `web`.
    fn run_without_failed_requests(&mut self, steps: usize) {
        for _ in 0..steps {
            let before = self.weights("web");
            self.run(1);
            for (host, weight) in before {
                assert!(
                    self.instances(&host, "web") >= weight.min(1),
                    "{host} lost web while it had requests"
                );
            }
            assert!(self.weights("web").values().sum::<u64>() > 0);
        }
    }

    fn disconnect(&mut self, host: &str) {
        self.overrides[host] = json!({"alive": false, "since": self.now});
    }

    /// Disconnects a node for `secs`, and runs until the automatic rebalance is over.
    fn interrupt(&mut self, host: &str, secs: usize) {
        self.disconnect(host);
        self.run(secs);
        self.overrides = json!({});
        self.run(3);
        self.run_after(60, 6);
    }

    /// Counts the instances of `web` and `worker` on the data node.
    fn on_data_node(&self) -> [u64; 2] {
        ["web", "worker"].map(|service| self.instances("b", service))
    }

    fn role(&self, host: &str) -> &Value {
        &self.schedule["nodes"][host]["roles"]["shop"]
    }

    fn instances(&self, host: &str, service: &str) -> u64 {
        self.role(host)["entries"][service]["instances"]
            .as_u64()
            .unwrap_or_default()
    }

    fn placement(&self, service: &str) -> [u64; 3] {
        HOSTS.map(|host| self.instances(host, service))
    }

    fn status(&self) -> &Value {
        &self.schedule["application_status"]["shop"]
    }

    fn network(&self) -> &Value {
        &self.schedule["roles"][NETWORK_ROLE]
    }

    fn weights(&self, service: &str) -> BTreeMap<String, u64> {
        let nodes = fields(&self.network()["networks"]["shop"]["services"][service]["nodes"]);
        nodes
            .map(|(host, node)| (host.clone(), node["weight"].as_u64().unwrap()))
            .collect()
    }

    /// Lists a variable of the role `mail` on each node.
    fn mail(&self, variable: &str) -> String {
        let values = HOSTS.map(|host| self.schedule["nodes"][host]["roles"]["mail"][variable].as_str());
        values.map(|value| value.unwrap_or("-")).join(" ")
    }
}

#[test]
fn the_rust_types_decode_the_schedule() {
    let mut cluster = Cluster::new(BUILT_IN);
    cluster.input["applications"]["shop"]["domains"]["api.test"] = "missing".into();
    cluster.overrides["b"] = json!({"memory": 1024});
    cluster.deploy("shop", shop("shop.1", json!({"db": {"memory": 1u64 << 32}})));
    let schedule = cluster.schedule.as_object().unwrap();
    let roles = roles_for_node(schedule, "b", "");
    let shop: ApplicationRoleVariables = serde_json::from_value(json!(roles["shop"])).unwrap();
    let network: NetworkRoleVariables = serde_json::from_value(json!(roles[NETWORK_ROLE])).unwrap();
    let web = &network.networks["shop"].services["web"];
    assert_eq!(web.address, shop.hosts["web"]);
    assert_eq!(web.nodes["b"].instances, shop.entries["web"].addresses);
    assert_eq!(network.members["b"].number, 2);
    let status = &ApplicationStatus::all(schedule)["shop"];
    assert_eq!(status.jobs["migrate"].state, ApplicationJobState::Done);
    assert_eq!(status.results["v1"].result, ApplicationReleaseOutcome::Deployed);
    assert_eq!((status.problems.len(), status.errors().count()), (2, 1));
    assert_eq!(status.services["web"].ready, 3);
    assert_eq!(
        RoleRolloutProgress::for_role(schedule, "shop")
            .unwrap()
            .unwrap()
            .to,
        "v1"
    );
    assert!(status::has_application_state(schedule));
    assert_eq!(
        status::next_command_time(schedule),
        status.jobs["report"].next_run_at
    );
}

#[test]
fn an_idle_application_keeps_its_schedule_and_stores_each_variable_set_once() {
    let mut cluster = Cluster::new(BUILT_IN);
    let mut release = shop(
        "shop.1",
        json!({"web": {"variable_sets": ["a"]}, "worker": {"environ": {"TEXT": "é\"\n"}}}),
    );
    let sets = json!({"a": {"field": "secret_variables", "values": {"B": "v2:shared"}}});
    release["variable_sets"] = sets.clone();
    cluster.deploy("shop", release);
    assert_eq!(
        (cluster.placement("web"), cluster.placement("db")),
        ([1, 1, 1], [0, 1, 0])
    );
    assert_eq!(cluster.role("b")["entries"]["worker"]["environ"]["TEXT"], "é\"\n");
    assert_eq!(cluster.schedule.to_string().matches("v2:shared").count(), 1);
    let schedule = cluster.schedule.clone();
    cluster.run(2);
    assert_eq!(
        (&cluster.schedule, &schedule["problems"]),
        (&schedule, &Value::Null)
    );
    cluster.input["runtime"] = json!({});
    cluster.run(2);
    assert_eq!(cluster.schedule["roles"]["shop"]["variable_sets"], sets);
}

#[test]
fn failures_images_and_actions_reach_the_state_machine() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    cluster.input["images"] = json!({"shop.2": {"a": 1, "b": 0.5, "c": 0.5}});
    cluster.upload("shop", shop("shop.1", json!({"web": {"image": "shop.2"}})));
    cluster.run(5);
    assert_eq!(
        HOSTS.map(|host| &cluster.role(host)["version"]),
        ["v2", "v1", "v1"]
    );
    cluster.overrides["a"] = json!({
        "services": {"shop": {"web": {"failing": 1}}}, "role_errors": {"shop": 1},
        "instances": {"shop": {"total": 2, "ready": 1, "crashing": 1}},
    });
    cluster.run(12);
    let rollout = json!({"from": "v1", "to": "v1", "failed": "v2", "why": "web is in a crash loop on a"});
    assert_eq!(cluster.schedule["upgrades"]["shop"], rollout);

    (cluster.overrides, cluster.input["images"]) = (json!({}), json!({}));
    cluster.act(json!({"role": "shop", "action": "retry", "version": "v2"}));
    cluster.run(10);
    assert_eq!(
        cluster.schedule["upgrades"]["shop"],
        json!({"from": "v2", "to": "v2"})
    );
    cluster.overrides["c"] = json!({"requests": {"shop": {"release": {
        "watch": cluster.status()["request_watch"], "after": {"requests": 20, "failures": 20}, "failing_secs": 10,
        "is_conclusive": true, "is_ongoing": true,
    }}}});
    cluster.run(1);
    let result = &cluster.status()["results"]["v2"];
    assert_eq!(
        (&result["result"], &result["verdict"]["veto"]["kind"]),
        (&json!("unstable"), &json!("changed_data"))
    );
    assert_contains(result, "100% of the requests fail");
    // The verdict must survive the next runs.
    let before = cluster.status()["results"].clone();
    cluster.run(2);
    assert_eq!(cluster.status()["results"], before);
}

#[test]
fn a_job_starts_only_when_a_majority_has_the_schedule() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    cluster.overrides = json!({"b": {"schedule": {"hash": "old"}}, "c": {"schedule": {"hash": "old"}}});
    cluster.upload("shop", shop("shop.2", json!({})));
    cluster.run(4);
    assert_eq!(cluster.status()["jobs"]["migrate"]["state"], "waiting");
}

#[test]
fn scaling_fails_no_request() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    for instances in [5, 2] {
        cluster.upload("shop", shop("shop.1", json!({"web": {"instances": instances}})));
        cluster.run_without_failed_requests(6);
        assert_eq!(cluster.weights("web").values().sum::<u64>(), instances);
    }
    assert_eq!(cluster.weights("web").len(), 3);
    cluster.run_after(10, 2);
    assert_eq!(cluster.weights("web").len(), 2);
}

#[test]
fn a_failing_application_does_not_hold_up_another() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    let service = json!({"image": "staging.1", "instances": 3, "is_web": true});
    let services = Map::from_iter((0..100).map(|number| (format!("s{number}"), service.clone())));
    cluster.upload("staging", json!({ "processes": services }));
    cluster.deploy("shop", shop("shop.1", json!({"worker": {"image": "shop.2"}})));
    assert_contains(&cluster.schedule["problems"]["staging"], "no free address");
    assert_eq!(cluster.status()["problems"], Value::Null);
}

#[test]
fn a_network_that_contains_a_node_fails_only_its_application() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    cluster.overrides["c"] = json!({"wireguard": {"address": "10.202.0.7"}});
    cluster.deploy("shop", shop("shop.2", json!({})));
    assert_eq!(keys(&cluster.network()["networks"]), ["shop"]);
    assert_eq!(cluster.status()["problems"], Value::Null);
    let problems = &cluster.schedule["application_status"]["staging"]["problems"];
    assert_contains(problems, "10.202.0.0/16 contains the address of node c");
    cluster.input["applications"]["staging"]["network"] = "10.20.0.0/16".into();
    cluster.deploy("staging", shop("staging.1", json!({})));
    assert_eq!(cluster.schedule["problems"], Value::Null);
}

#[test]
fn a_node_inside_a_network_with_services_is_not_used() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    cluster.overrides["c"] = json!({"wireguard": {"address": "10.201.0.7"}});
    cluster.run(15);
    assert_eq!(keys(&cluster.network()["members"]), ["a", "b"]);
    assert_eq!(Vec::from_iter(cluster.weights("web").into_keys()), ["a", "b"]);
    assert_contains(
        &cluster.status()["problems"],
        "c is not used, because its address is in the application network",
    );
}

#[test]
fn a_drained_or_unreachable_node_keeps_only_the_database() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    cluster.act(json!({"action": "drain", "host": "b"}));
    cluster.run_without_failed_requests(5);
    assert_eq!(keys(&cluster.schedule["drained"]["b"]["left"]), ["shop/db"]);
    assert_contains(&cluster.schedule["problems"]["shop/db"], "drained");
    assert_eq!(cluster.status()["problems"][0]["severity"], "warning");
    cluster.act(json!({"action": "drain", "host": "b", "undo": true}));
    cluster.act(json!({"action": "balance"}));
    cluster.run(5);
    cluster.disconnect("b");
    cluster.run_after(3600, 5);
    assert_contains(&cluster.schedule["problems"]["shop/db"], "b is unreachable");
    assert_eq!(cluster.status()["problems"][0]["severity"], "error");
    assert_eq!(cluster.network()["members"]["b"]["is_unreachable"], true);
    assert_eq!(
        (cluster.placement("db"), cluster.weights("web").values().sum()),
        ([0, 1, 0], 3u64)
    );
    cluster.overrides = json!({});
    cluster.run(3);
    assert_eq!(cluster.schedule["problems"], Value::Null);
}

#[test]
fn a_reinstalled_data_node_needs_a_confirmation() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    cluster.overrides["b"] = json!({"id": "new-b"});
    cluster.run(4);
    assert_contains(
        &cluster.schedule["problems"]["shop/db"],
        "verwalter action shop data host=b",
    );
    assert_eq!(cluster.placement("db"), [0, 0, 0]);
    cluster.act(json!({"role": "shop", "action": "data", "host": "b"}));
    assert_eq!(cluster.placement("db"), [0, 1, 0]);
}

#[test]
fn a_partition_moves_a_single_worker_only_if_it_starts_first() {
    for setting in ["starts_first", "stops_first", "once"] {
        let mut cluster = Cluster::running(BUILT_IN, json!({"worker": {setting: true}}));
        let hosts = cluster.schedule["roles"]["shop"]["hosts"].clone();
        cluster.disconnect("b");
        cluster.run(6);
        assert_eq!(
            cluster.instances("a", "worker") + cluster.instances("c", "worker"),
            u64::from(setting == "starts_first")
        );
        cluster.overrides = json!({});
        cluster.run(6);
        assert_eq!(cluster.placement("worker"), [0, 1, 0]);
        assert_eq!(cluster.weights("worker").values().sum::<u64>(), 1);
        assert_eq!(cluster.schedule["roles"]["shop"]["hosts"], hosts);
    }
}

#[test]
fn a_schedule_without_a_home_moves_no_instance() {
    let mut cluster = Cluster::running(BUILT_IN, json!({"web": {"instances": 1}}));
    cluster.act(json!({"action": "drain", "host": "b"}));
    cluster.run(10);
    let before = ["web", "worker"].map(|service| cluster.placement(service));
    let state = cluster.schedule["application_state"]["applications"]["shop"]
        .as_object_mut()
        .unwrap();
    assert!(state.remove("home").is_some() && state.remove("claims").is_some());
    cluster.act(json!({"action": "drain", "host": "b", "undo": true}));
    cluster.deploy("shop", shop("shop.2", json!({"web": {"instances": 1}})));
    // An upgrade restarts each daemon.
    for host in ["b", "c"] {
        cluster.interrupt(host, 1);
    }
    for _ in 0..5 {
        cluster.run_after(30, 1);
        assert_eq!(
            ["web", "worker"].map(|service| cluster.placement(service)),
            before
        );
    }
    cluster.act(json!({"action": "balance"}));
    cluster.run_without_failed_requests(8);
    assert_eq!(cluster.on_data_node(), [1, 1]);
}

#[test]
fn the_data_node_runs_every_service_also_after_an_outage() {
    let mut cluster = Cluster::running(BUILT_IN, json!({"web": {"instances": 2}}));
    assert_eq!(cluster.on_data_node(), [1, 1]);
    cluster.act(json!({"action": "balance"}));
    cluster.run(5);
    assert_eq!(cluster.on_data_node(), [1, 1]);
    cluster.interrupt("b", 10);
    assert_eq!(cluster.on_data_node(), [1, 1]);
    assert_eq!(cluster.placement("web").iter().sum::<u64>(), 2);
}

#[test]
fn the_instances_return_to_the_data_node_after_its_drain() {
    let mut cluster = Cluster::running(BUILT_IN, json!({"web": {"instances": 2}}));
    cluster.act(json!({"action": "drain", "host": "b"}));
    cluster.run(10);
    assert_eq!(cluster.on_data_node(), [0, 0]);
    cluster.act(json!({"action": "drain", "host": "b", "undo": true}));
    cluster.run_without_failed_requests(10);
    assert_eq!(cluster.on_data_node(), [1, 1]);
    assert_eq!(cluster.status()["home"], "b");
}

#[test]
fn the_home_is_preferred_only_with_free_memory() {
    for (database, expected) in [
        (json!({"memory": 256 << 20}), 1),
        (json!({"memory": 768 << 20}), 0),
        (json!({"has_volume": false}), 1),
    ] {
        let mut cluster = Cluster::new(BUILT_IN);
        cluster.overrides["b"] = json!({"memory": 1024});
        cluster.input["images"] = json!({"shop.db": {"a": 1, "b": 0.5, "c": 1}});
        let cache = json!({"image": "shop.db", "instances": 1, "memory": 512 << 20});
        let changes = json!({"db": database, "cache": cache, "migrate": {"after": ["cache", "db"]}});
        cluster.upload("shop", shop("shop.1", changes));
        cluster.run(5);
        // The waits for the data node's image and for its list of volumes time out.
        cluster.run_after(30, 3);
        cluster.run_after(30, 3);
        cluster.input["images"] = json!({});
        cluster.run(3);
        assert_eq!(
            cluster.placement("cache"),
            [1 - expected, expected, 0],
            "{database}"
        );
    }
}

#[test]
fn a_short_outage_moves_nothing_and_a_longer_one_is_undone_a_minute_after_its_end() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    cluster.disconnect("c");
    cluster.run(2);
    assert_eq!(
        (cluster.placement("web"), cluster.weights("web")["c"]),
        ([1, 1, 1], 0)
    );
    cluster.overrides = json!({});
    cluster.run(3);
    assert_eq!(
        (cluster.placement("web"), cluster.weights("web")["c"]),
        ([1, 1, 1], 1)
    );
    cluster.disconnect("c");
    cluster.run(3);
    assert_eq!(
        (cluster.placement("web"), cluster.role("c")),
        ([2, 1, 0], &Value::Null)
    );
    cluster.overrides = json!({});
    cluster.run(2);
    cluster.run_after(55, 1);
    assert_eq!(cluster.placement("web"), [2, 1, 0]);
    cluster.run_without_failed_requests(15);
    assert_eq!(cluster.placement("web"), [1, 1, 1]);
}

#[test]
fn only_a_removed_sandbox_removes_an_application_which_can_reappear() {
    let mut cluster = Cluster::running(BUILT_IN, json!({}));
    let sandbox = cluster.input["applications"]
        .as_object_mut()
        .unwrap()
        .remove("shop")
        .unwrap();
    let entries = cluster.role("b")["entries"].clone();
    cluster.input["applications_unknown"] = true.into();
    cluster.run_after(600, 2);
    assert_eq!(cluster.role("b")["entries"], entries);
    cluster.input["applications_unknown"] = false.into();
    cluster.run(1);
    assert_eq!(cluster.role("b"), &Value::Null);
    assert_eq!(
        cluster.network()["networks"]["shop"],
        json!({"network": "10.201.0.0/16", "bridge": "app-201"})
    );
    cluster.run(8);
    assert_eq!(keys(&cluster.network()["networks"]), ["staging"]);

    cluster.input["applications"]["shop"] = sandbox;
    cluster.run(3);
    assert_eq!(cluster.role("b")["entries"], entries);
    cluster.input.as_object_mut().unwrap().remove("applications");
    cluster.run(10);
    assert_eq!(keys(&cluster.schedule["nodes"]["b"]["roles"]), [""; 0]);
}

#[test]
fn a_service_with_a_volume_reserves_no_more_memory_than_its_node_has() {
    for (mib, is_reserved) in [(512u64, true), (4096, false)] {
        let mut cluster = Cluster::new(BUILT_IN);
        HOSTS
            .iter()
            .for_each(|host| cluster.overrides[host] = json!({"memory": 1024}));
        cluster.deploy("shop", shop("shop.1", json!({"db": {"memory": mib << 20}})));
        cluster.deploy(
            "staging",
            json!({"processes": {"web": {"image": "staging.1", "instances": 3, "memory": 512 << 20}}}),
        );
        assert_eq!(cluster.placement("db"), [0, 1, 0]);
        assert_eq!(cluster.schedule["needs"]["shop/db"].is_object(), is_reserved);
        assert_eq!(
            cluster.schedule["nodes"]["b"]["roles"]["staging"]["entries"]["web"]["instances"],
            1
        );
    }
}

#[test]
fn a_schedule_has_the_changes_of_the_preceding_schedules() {
    let (mut cluster, mut all) = (Cluster::new(BUILT_IN), Vec::new());
    for number in 1..=7 {
        cluster.upload("shop", shop(&format!("shop.{number}"), json!({})));
        for _ in 0..12 {
            cluster.run(1);
            let changes = cluster.schedule["changes"].as_array().into_iter().flatten();
            all.extend(changes.map(|text| json!({"time": cluster.now, "text": text})));
        }
    }
    assert!(all.len() > 20);
    assert_eq!(
        cluster.schedule["application_state"]["recent_changes"],
        json!(all[all.len() - 20..])
    );
}

#[test]
fn a_lua_scheduler_gets_the_same_placement_as_the_built_in_one() {
    let [built_in, lua] = [BUILT_IN, "return require 'toolbox/applications'"].map(|main| {
        let mut cluster = Cluster::running(main, json!({"web": {"instances": 4}}));
        cluster.act(json!({"action": "drain", "host": "c"}));
        cluster.disconnect("b");
        cluster.run(5);
        ["nodes", "roles", "drained", "problems"].map(|key| cluster.schedule[key].take())
    });
    assert_eq!(built_in, lua);
}

#[test]
fn applications_run_beside_custom_roles_which_a_missing_main_file_does_not_stop() {
    let mut cluster = Cluster::running(CUSTOM, json!({}));
    assert_eq!(cluster.mail("version"), "v1 v1 v1");
    cluster.scheduler = load(BUILT_IN);
    assert_contains(
        &cluster.try_step(None).unwrap_err().into(),
        "its role mail is still scheduled",
    );
}

#[test]
fn a_custom_role_is_rolled_back_node_by_node_until_the_next_version() {
    let mut cluster = Cluster::running(CUSTOM, json!({}));
    cluster.input["mail_versions"]["v2"] = json!({});
    cluster.run(4);
    for action in ["restart", "rollback"] {
        cluster.act(json!({"role": "mail", "action": action}));
    }
    assert_eq!(
        [cluster.mail("version"), cluster.mail("revision")],
        ["v2 v2 v2", "- - -"]
    );
    cluster.act(json!({"role": "mail", "action": "rolling-rollback"}));
    assert_eq!(cluster.mail("version"), "v1 v2 v2");
    cluster.leader = "b";
    cluster.run(5);
    assert_eq!(cluster.schedule["upgrades"]["mail"]["failed"], "v2");
    assert_eq!(cluster.mail("version"), "v1 v1 v1");
    cluster.act(json!({"role": "mail", "action": "retry", "version": "v2"}));
    cluster.run(4);
    assert_eq!(cluster.mail("version"), "v2 v2 v2");
    cluster.act(json!({"role": "mail", "action": "rolling-rollback"}));
    cluster.input["mail_versions"]["v3"] = json!({});
    cluster.run(5);
    assert_eq!(cluster.mail("version"), "v3 v3 v3");
}

#[test]
fn a_custom_role_is_restarted_node_by_node() {
    let mut cluster = Cluster::running(CUSTOM, json!({}));
    cluster.act(json!({"role": "mail", "action": "rolling-restart"}));
    let revision = format!("restart-{}", cluster.now);
    assert_eq!(cluster.mail("revision"), format!("{revision} - -"));
    cluster.run(5);
    assert_eq!(cluster.mail("revision"), [&*revision; 3].join(" "));
    cluster.act(json!({"role": "shop", "action": "rolling-restart"}));
    assert_eq!(cluster.schedule["restarts"]["shop"], Value::Null);
}
