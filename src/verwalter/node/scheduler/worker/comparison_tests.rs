//! Runs the Lua placer of the previous release and the Rust placer on the same inputs, and compares their schedules.
//!
//! The environment variable `SEED` selects the scenarios, and `SCENARIOS` sets their number.

use cluster::SeededRng;
use serde_json::{Map, Value, json};

use super::LoadedScheduler;
use super::application_tests::{BUILT_IN, fields, load, shop};

const HOSTS: [&str; 5] = ["a", "b", "c", "d", "e"];
const STEPS: usize = 150;
/// Places the services in the input field `custom`, and then the applications.
const CUSTOM: &str = "return { scheduler = function(state)
    local plan, results = require('MODULES/cluster').plan(state, { reserve = { memory = 100 } }), {}
    for name, service in pairs(state.custom) do
        results[name] = { plan:spread('mail', name, service.count, { image = 'mail' }, service.options) }
    end
    plan:role('mail', { results = results })
    require('MODULES/applications').place(plan)
    return plan:schedule()
end }";

/// Removes the differences that no reader of a schedule notices.
fn normalized(value: &Value) -> Value {
    match value {
        Value::Number(number) => json!(number.as_f64()),
        Value::Array(items) => items.iter().map(normalized).collect(),
        Value::Object(all) => {
            let all = all.iter().map(|(key, field)| (key.clone(), normalized(field)));
            let is_empty = |field: &Value| [json!(null), json!(false), json!([]), json!({})].contains(field);
            Value::Object(all.filter(|(_, field)| !is_empty(field)).collect())
        }
        other => other.clone(),
    }
}

fn first_difference(path: &str, lua: &Value, rust: &Value) -> Option<String> {
    if !lua.is_object() || !rust.is_object() {
        return (lua != rust).then(|| format!("{path}: Lua has {lua}, Rust has {rust}"));
    }
    let mut keys = fields(lua).chain(fields(rust)).map(|(key, _)| key);
    keys.find_map(|key| first_difference(&format!("{path}.{key}"), &lua[key], &rust[key]))
}

struct Scenario {
    random: SeededRng,
    input: Value,
    nodes: Value,
    now: u64,
    schedule: Value,
    older_schedule: Value,
}

impl Scenario {
    fn choose(&mut self, count: usize) -> usize {
        (self.random.next_u64() % count as u64) as usize
    }

    fn pick(&mut self, values: Value) -> Value {
        values[self.choose(values.as_array().unwrap().len())].clone()
    }

    fn upload(&mut self, application: &str) {
        let sequence = fields(&self.input["runtime"][application]).count() + 1;
        let changes = json!({
            "web": {"instances": 1 + self.choose(6), "memory": self.pick(json!([null, 300 << 20, 700 << 20]))},
            "worker": {"once": self.choose(2) == 0},
            "db": {"has_volume": application == "shop", "memory": self.pick(json!([null, 500 << 20]))},
        });
        let release = shop(&format!("{application}.{}", self.choose(3)), changes);
        self.input["runtime"][application][format!("v{sequence}")] = release;
        self.input["releases"][application][format!("v{sequence}")] = json!({ "sequence": sequence });
    }

    fn change_custom_service(&mut self) {
        let name = ["imap", "smtp", "spam", "store"][self.choose(4)];
        let options = json!({
            "hosts": self.pick(json!([null, null, ["a", "b"], ["e", "c", "x"]])),
            "at_most": self.pick(json!([null, null, 1, {"a": 0, "b": 2}])),
            "needs": self.pick(json!([null, {"memory": 400}, {"cpus": 0.5, "memory": 100}])),
            "once": name == "smtp" || name == "store" && self.choose(2) == 0, "persistent": name == "store",
            "off_after": self.pick(json!([null, 5])), "grace": self.pick(json!([null, 6])),
            "graceful": self.choose(2) == 0, "balance": self.choose(5) == 0, "prefer": self.pick(json!([null, "c"])),
        });
        self.input["custom"][name] = json!({"count": self.choose(8), "options": options});
        if self.choose(8) == 0 {
            self.input["custom"][name] = Value::Null;
        }
    }

    /// Returns the operator's action, if the event is one.
    fn random_event(&mut self) -> Option<Value> {
        let host = HOSTS[self.choose(fields(&self.nodes).count())];
        let application = ["shop", "staging"][self.choose(2)];
        match self.choose(60) {
            0 | 1 => self.upload(application),
            2..=6 => self.change_custom_service(),
            7 | 8 if host != "a" => {
                self.nodes[host]["alive"] = false.into();
                self.nodes[host]["since"] = self.now.into();
            }
            9..=14 => self.nodes[host]["alive"] = true.into(),
            15 => return Some(json!({"action": "drain", "host": host})),
            16..=18 => return Some(json!({"action": "drain", "host": host, "undo": true})),
            19 => {
                return Some(json!({"action": "balance", "role": self.pick(json!([null, "shop", "mail"]))}));
            }
            20 => {
                return Some(
                    json!({"action": "off", "host": host, "role": self.pick(json!(["shop", "mail"]))}),
                );
            }
            21 | 22 => self.now += 61_000,
            23 if self.choose(4) == 0 => self.nodes[host]["id"] = format!("id-{host}-{}", self.now).into(),
            24 => return Some(json!({"action": "data", "host": "b", "role": "shop"})),
            25 if self.choose(3) == 0 => self.input["applications"]["staging"] = Value::Null,
            26 | 27 => self.input["applications"]["staging"] = sandbox(202),
            28 => {
                self.nodes[host]["wireguard"]["address"] =
                    self.pick(json!(["10.202.0.9", "192.0.2.1", "192.0.2.1"]))
            }
            _ => {}
        }
        None
    }

    fn report(&mut self, host: &str) -> Value {
        let mut report = self.nodes[host].clone();
        let is_applied = self.choose(12) > 0;
        report["applied"] = is_applied.into();
        report["schedule"]["hash"] = if is_applied { "new" } else { "old" }.into();
        report["services"] = json!({});
        for (role, variables) in fields(&self.schedule["nodes"][host]["roles"].clone()) {
            report["instances"][role] =
                json!({"total": 1, "ready": u32::from(self.choose(10) > 0), "crashing": 0});
            for (name, entry) in fields(&variables["entries"]) {
                if entry["kind"] == "Daemon" {
                    report["services"][role][name] = json!({"ready": entry["instances"]});
                } else if entry["kind"] == "Job" {
                    report["jobs"][role][name] =
                        json!({"revision": entry["revision"], "state": "done", "since": self.now});
                }
            }
            report["data_directories"][role] = json!({});
        }
        report
    }

    fn next_input(&mut self) -> String {
        self.now += 1000;
        let action = self.random_event();
        let mut state = self.report("a");
        for host in HOSTS[1..fields(&self.nodes).count()].iter().copied() {
            state["peers"][host] = self.report(host);
        }
        let mut parents = Vec::from_iter(self.schedule.as_object().cloned());
        if self.choose(25) == 0 {
            parents.extend(self.older_schedule.as_object().cloned());
        }
        let cluster = json!({
            "current_host": "a", "current_id": state["id"], "now": self.now, "parents": parents,
            "parent_stamps": [{"hash": "new"}], "applications_unknown": self.choose(20) == 0,
            "actions": Map::from_iter(action.map(|button| (self.now.to_string(), json!({"button": button})))),
        });
        for (key, value) in fields(&cluster).chain(fields(&self.input)) {
            state[key] = value.clone();
        }
        state["applications"]
            .as_object_mut()
            .unwrap()
            .retain(|_, settings| !settings.is_null());
        state.to_string()
    }
}

fn sandbox(number: u8) -> Value {
    json!({"network": format!("10.{number}.0.0/16"), "bridge": format!("app-{number}"), "data": "b", "domains": {format!("{number}.test"): ""}})
}

fn compare(seed: u64, mut lua: LoadedScheduler, mut rust: LoadedScheduler) -> Result<(), String> {
    let mut scenario = Scenario {
        random: SeededRng::new(seed),
        input: json!({"applications": {"shop": sandbox(201), "staging": sandbox(202)}, "custom": {}}),
        nodes: Value::Null,
        now: 20_000 * 86_400_000,
        schedule: Value::Null,
        older_schedule: Value::Null,
    };
    for host in HOSTS.into_iter().take(3 + scenario.choose(3)) {
        scenario.nodes[host] = json!({
            "hostname": host, "id": format!("id-{host}"), "alive": true, "since": 0, "errors": 0, "role_errors": {},
            "memory": scenario.pick(json!([null, 1500, 4000])), "cpus": 2,
            "zone": if seed.is_multiple_of(3) { scenario.pick(json!(["", "east", "west"])) } else { json!("") },
            "wireguard": {"key": format!("key-{host}"), "address": "192.0.2.1"},
        });
    }
    scenario.upload("shop");
    scenario.upload("staging");
    for step in 0..STEPS {
        let input = scenario.next_input();
        let outcomes = [lua.run(&input), rust.run(&input)];
        let results = outcomes.each_ref().map(|outcome| {
            let schedule = outcome.schedule.as_ref().unwrap();
            // An empty role is not the same as a missing one.
            let roles = fields(&schedule["nodes"]).map(|(host, node)| json!([host, Vec::from_iter(fields(&node["roles"]).map(|(role, _)| role))]));
            normalized(&json!({"schedule": schedule, "roles": Vec::from_iter(roles), "responses": outcome.responses}))
        });
        if let Some(difference) = first_difference("", &results[0], &results[1]) {
            return Err(format!("SEED={seed}, step {step}, {difference}"));
        }
        // The leader changes between the two versions, so each one also continues from the other's schedule.
        let schedule = outcomes[step / 20 % 2].schedule.clone().unwrap().into();
        scenario.older_schedule = std::mem::replace(&mut scenario.schedule, schedule);
    }
    Ok(())
}

#[test]
fn both_placers_compute_the_same_schedules() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let seeds = (setting("SEED", 0)..).take(setting("SCENARIOS", 2) as usize);
    let failures = seeds.filter_map(|seed| {
        let [lua, rust] = match seed % 2 {
            0 => ["return require 'previous/applications' -- toolbox", BUILT_IN].map(load),
            _ => ["previous", "toolbox"]
                .map(|modules| load(&(CUSTOM.replace("MODULES", modules) + " -- toolbox"))),
        };
        compare(seed, lua, rust).err()
    });
    assert_eq!(Vec::from_iter(failures), [""; 0]);
}
