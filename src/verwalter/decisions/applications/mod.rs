//! The built-in scheduler, which schedules the applications: the sandboxes that have the key `application`.
//!
//! It steps the release machine of each application, places the services that the machine requests, and collects the
//! results in a schedule. A custom scheduler calls the same code through `toolbox/applications`.

mod input;
mod last_step;
mod members;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use sys::time::UnixTime;
use verwalter_model::application::status::{
    self, ApplicationProblem, ApplicationProblemSeverity, STATE_KEY, STATE_WRITER,
};
use verwalter_model::application::variables::{NETWORK_ROLE, NETWORK_TEMPLATE, NetworkMember};

use self::last_step::LastStep;
use self::members::Memberships;
use self::stored::{StoredApplication, networks};
use crate::json::{decode, encode_public, fields, items};
use crate::placement::{Pin, Placer, Resource, Resources, SpreadRequest, scheduled_instances};
use crate::releases;
use crate::releases::output::StepEffects;
use crate::releases::placement::{PlacementRequest, ServicePlacement};

const MAX_RECENT_CHANGES: usize = 20;
const MAX_INSTANCES_PER_NODE: u32 = 100;
/// The services of an unreachable node move only after this time, so that a restart of verwalter moves nothing.
const FAILOVER_GRACE_PERIOD: Duration = Duration::from_secs(3);

pub const MISSING_SCHEDULER_ERROR: &str = "scheduler/v1/main.lua does not exist; create it and return a table with a function \
     `scheduler`, or run `verwalter new`";

/// Keeps the result of each application's last step. The schedules do not depend on this memory.
#[derive(Default)]
pub struct ApplicationScheduler {
    last_steps: BTreeMap<String, LastStep>,
}

/// One application's contribution to a schedule.
#[derive(Clone)]
struct StepResult {
    stored: StoredApplication,
    /// The status without its problems. It is null for a removed application.
    status: Value,
    effects: StepEffects,
}

struct SchedulerRun<'a> {
    input: &'a Value,
    /// The newest previous schedule that has applications, or null.
    parent: &'a Value,
    placer: &'a mut Placer,
    members: Memberships,
    connected: BTreeMap<String, NetworkMember>,
}

impl ApplicationScheduler {
    /// Computes the schedule of a cluster without main.lua. Also returns the lines for the scheduler's log.
    pub fn schedule(&mut self, input: &Value) -> Result<(Value, Vec<String>), String> {
        let parent = find_parent(input);
        if parent.is_null() && input["applications"].is_null() {
            return Err(MISSING_SCHEDULER_ERROR.into());
        }
        // A main.lua that is lost or has not arrived on this node must not stop the operator's roles.
        for (role, _) in items(&input["parents"][0]["nodes"]).flat_map(|node| fields(&node["roles"])) {
            let state = &parent[STATE_KEY]["applications"][role];
            if role != NETWORK_ROLE && (state.is_null() || state["is_removed"] == true) {
                return Err(format!(
                    "scheduler/v1/main.lua does not exist, but its role {role} is still scheduled; restore the file, and \
                     remove the role there first"
                ));
            }
        }
        let mut placer = Placer::new(input, &Resources::new())?;
        let applications = self.place(input, &mut placer)?;
        Ok((finish(input, &mut placer, applications, &Value::Null), placer.log))
    }

    /// Returns a schedule with all applications and their network, or null if the cluster has never had any.
    pub fn place(&mut self, input: &Value, placer: &mut Placer) -> Result<Value, String> {
        let parent = find_parent(input);
        if parent.is_null() && input["applications"].is_null() {
            return Ok(Value::Null);
        }
        let state = &parent[STATE_KEY];
        let mut members = Memberships::new();
        for (host, member) in fields(&state["members"]) {
            members.insert(host.clone(), decode(member)?);
        }
        members::update(&mut members, &placer.cluster, networks(parent));
        let connected = members::role_variable(&members, &placer.cluster);
        let mut schedule =
            json!({STATE_KEY: {"written_by": STATE_WRITER, "members": encode_public(&members)}});
        let mut run = SchedulerRun {
            input,
            parent,
            placer,
            members,
            connected,
        };

        let mut last_steps = std::mem::take(&mut self.last_steps);
        let mut due_times: Vec<UnixTime> = Vec::new();
        let known = fields(&state["applications"]).chain(fields(&input["applications"]));
        for name in BTreeSet::from_iter(known.map(|(name, _)| name)) {
            let mut last = last_steps.remove(name);
            let result = run.step(name, &mut last).unwrap_or_else(|problem| {
                let mut result = run.keep_previous(name);
                result.effects.error(
                    None,
                    format!("cannot schedule the application, so it stays as it is: {problem}"),
                );
                result
            });
            self.last_steps.extend(last.map(|last| (name.clone(), last)));
            due_times.extend(result.effects.next_run_at);
            run.publish(name, result, &mut schedule);
        }
        let unreachable = run.placer.cluster.nodes.values().filter(|node| !node.is_up);
        let failovers = unreachable.map(|node| node.since + FAILOVER_GRACE_PERIOD);
        due_times.extend(failovers.filter(|time| *time > run.placer.cluster.now));
        if let Some(time) = due_times.iter().min() {
            schedule[STATE_KEY]["next_run_at"] = json!(time);
        }
        if !networks(&schedule).is_null() {
            schedule["roles"][NETWORK_ROLE]["template"] = NETWORK_TEMPLATE.into();
            for (host, member) in &run.connected {
                schedule["roles"][NETWORK_ROLE]["members"][host] = encode_public(member);
                schedule["nodes"][host]["roles"][NETWORK_ROLE] = json!({});
            }
        }
        Ok(schedule)
    }
}

/// Ends a scheduler run, and adds the placer's records to the result of [`ApplicationScheduler::place`]. `custom_nodes`
/// has the roles of a custom scheduler on the drained nodes.
pub fn finish(input: &Value, placer: &mut Placer, mut schedule: Value, custom_nodes: &Value) -> Value {
    let mut scheduled = scheduled_instances(custom_nodes);
    scheduled.extend(scheduled_instances(&schedule["nodes"]));
    placer.finish(&scheduled);
    if !schedule.is_null() {
        let recent = recent_changes(find_parent(input), &placer.records.changes, placer.cluster.now);
        if !recent.is_empty() {
            schedule[STATE_KEY]["recent_changes"] = recent.into();
        }
    }
    for (key, value) in fields(&encode_public(&placer.records)) {
        schedule[key] = value.clone();
    }
    let ensure_object = |value: &mut Value| {
        if value.is_null() {
            *value = json!({});
        }
    };
    ensure_object(&mut schedule["roles"]);
    for (host, _) in placer.cluster.up_nodes() {
        ensure_object(&mut schedule["nodes"][host]["roles"]);
    }
    schedule
}

fn find_parent(input: &Value) -> &Value {
    let mut parents = items(&input["parents"]);
    let parent = parents.find(|parent| parent.as_object().is_some_and(status::has_application_state));
    parent.unwrap_or(&Value::Null)
}

/// Returns the `changes` of the latest schedules, each with its time. Schedules can follow each other so quickly that a
/// busy node skips one, and its event history would otherwise lack those changes.
fn recent_changes(parent: &Value, changes: &[String], now: UnixTime) -> Vec<Value> {
    let mut recent = Vec::from_iter(items(&parent[STATE_KEY]["recent_changes"]).cloned());
    // A message that every run repeats must not make every schedule differ from its parent.
    let new = changes
        .iter()
        .filter(|text| items(&parent["changes"]).all(|earlier| earlier != *text));
    recent.extend(new.map(|text| json!({"time": now, "text": text})));
    recent.split_off(recent.len().saturating_sub(MAX_RECENT_CHANGES))
}

impl SchedulerRun<'_> {
    /// Returns a node whose own address is in the network of `settings`. The nodes would reject the whole network role.
    fn node_inside(&self, settings: &Value) -> Option<&String> {
        let subnet = settings["network"].as_str()?;
        let (host, _) = self
            .connected
            .iter()
            .find(|(_, member)| members::contains(subnet, member.address))?;
        Some(host)
    }

    /// An error affects no other application.
    fn step(&mut self, name: &str, last: &mut Option<LastStep>) -> Result<StepResult, String> {
        let settings = &self.input["applications"][name];
        if let Some(host) = self.node_inside(settings) {
            return Err(format!(
                "its network {} contains the address of node {host}; choose another `bridged-network` in the sandbox",
                settings["network"].as_str().unwrap_or_default()
            ));
        }
        // A rollback of the schedule or another leader's schedule outdates the last step.
        let mut earlier = last
            .take()
            .filter(|last| last.result.stored.is_in(self.parent, name));
        let mut input = self.step_input(name)?;
        let mut responses = BTreeMap::new();
        if let Some(earlier) = earlier.take_if(|earlier| earlier.is_repeated_by(&input)) {
            // The services reserve their resources in every run, and the placer may move them.
            let mut has_moved = false;
            for (request, before) in &earlier.placements {
                let placement = self.place_service(name, request);
                has_moved |= placement != *before;
                responses.insert(request.service.clone(), placement);
            }
            if !has_moved {
                return Ok(last.insert(earlier).result.clone());
            }
            input.previous = earlier.output.schedule;
        } else {
            input.previous = match earlier {
                Some(earlier) => earlier.output.schedule,
                None => StoredApplication::read(self.parent, name).decode()?,
            };
        }
        let mut placements = Vec::new();
        let output = releases::step(&input, &mut |request| {
            let placement = responses.remove(&request.service);
            let placement = placement.unwrap_or_else(|| self.place_service(name, request));
            placements.push((request.clone(), placement.clone()));
            placement
        })?;
        if output.keeps_previous {
            let mut result = self.keep_previous(name);
            result.stored.state = json!(output.schedule.state);
            return Ok(result);
        }
        let result = StepResult {
            stored: StoredApplication::encode(&output.schedule),
            status: encode_public(&output.status),
            effects: output.effects.clone(),
        };
        *last = Some(LastStep {
            is_stable: std::mem::take(&mut input.previous) == output.schedule,
            input,
            output,
            placements,
            result: result.clone(),
        });
        Ok(result)
    }

    fn keep_previous(&mut self, name: &str) -> StepResult {
        self.placer.keep_singletons(name);
        let mut status = self.parent[status::KEY][name]
            .as_object()
            .cloned()
            .unwrap_or_default();
        status.remove("problems");
        StepResult {
            stored: StoredApplication::read(self.parent, name),
            status: status.into(),
            effects: StepEffects::default(),
        }
    }

    fn place_service(&mut self, name: &str, request: &PlacementRequest) -> ServicePlacement {
        let mut spread = SpreadRequest {
            role: name.into(),
            service: request.service.clone(),
            instances: request.instances,
            hosts: Some(request.hosts.clone()),
            max_per_node: Some(MAX_INSTANCES_PER_NODE).filter(|limit| request.instances > *limit),
            needs: Resources::from_iter(request.memory_mib.map(|mib| (Resource::Memory, mib as f64))),
            once: request.once && !request.has_volume,
            grace: Some(FAILOVER_GRACE_PERIOD),
            is_graceful: true,
            rebalance: request.rebalance,
            preferred_host: request.preferred_host.clone(),
            ..SpreadRequest::default()
        };
        if !request.has_volume {
            let placement = self.placer.place(&spread);
            let mut placed = self
                .placer
                .records
                .away
                .get(&spread.key())
                .cloned()
                .unwrap_or_default();
            placed.extend(placement.placed);
            return ServicePlacement {
                placed,
                serving: placement.serving,
            };
        }
        let placed = BTreeMap::from_iter(request.hosts.iter().map(|host| (host.clone(), request.instances)));
        let advice = match request.is_replicated {
            true => format!("change `replica-nodes` in the sandbox of {name}"),
            false => "drain with --move-data".into(),
        };
        let mut pin = Pin {
            placed: placed.clone(),
            missing: 0,
            reason: format!("it stays with its data; to move it, {advice}"),
        };
        pin.placed.retain(|host, _| self.placer.cluster.is_up(host));
        if !pin.placed.is_empty() {
            spread.pin = Some(pin);
            self.placer.place(&spread);
        }
        ServicePlacement {
            serving: placed.clone(),
            placed,
        }
    }

    fn publish(&mut self, name: &str, mut result: StepResult, schedule: &mut Value) {
        for text in &result.effects.changes {
            self.placer.record_change(name, text);
        }
        // A network from the previous schedule may contain the address of a node that has joined since.
        if self.node_inside(&result.stored.network).is_some() {
            result.stored.network = Value::Null;
        }
        result.stored.write(schedule, name);
        if !result.status.is_null() {
            let problems = self.merge_problems(name, &result.effects);
            if !problems.is_empty() {
                result.status["problems"] = json!(problems);
            }
            schedule[status::KEY][name] = result.status;
        }
    }

    /// Adds the application's problems to the placer's, which `verwalter status` shows. Returns both for its status.
    fn merge_problems(&mut self, name: &str, effects: &StepEffects) -> Vec<ApplicationProblem> {
        let all = &mut self.placer.records.problems;
        let describe = |severity, process: Option<&str>, text: &str| ApplicationProblem {
            severity,
            message: process.map_or(text.into(), |process| format!("{process}: {text}")),
            broken_domain: None,
            has_server_errors: false,
        };
        let mut own = Vec::new();
        for (key, text) in all.iter() {
            if let Some((_, service)) = key.split_once('/').filter(|(role, _)| *role == name) {
                own.push(describe(ApplicationProblemSeverity::Error, Some(service), text));
            }
        }
        for problem in &effects.problems {
            let process = problem.process.as_deref();
            own.push(describe(problem.severity, process, &problem.text));
            all.entry(process.map_or(name.into(), |process| format!("{name}/{process}")))
                .and_modify(|text| *text += &format!("; {}", problem.text))
                .or_insert_with(|| problem.text.clone());
        }
        own
    }
}
