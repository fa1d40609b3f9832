//! Counts the instances that run in a simulated cluster, and checks them against `never` conditions.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::{json, Map, Value};

use super::{Machine, World};
use crate::verwalter::roles;
use crate::verwalter::schedule::difference::plain;

impl World {
    /// Counts `target` on the running nodes. `ROLE` counts nodes, and `ROLE/DAEMON` counts instances of a
    /// daemon. A suffix `@NODE` restricts the count to that node.
    pub fn count(&self, what: &str) -> u64 {
        let (what, only) = self.place(what);
        self.running()
            .filter(|(name, _)| only.is_none_or(|only| only == *name))
            .map(|(name, data)| instances(data, name, what))
            .sum()
    }

    /// Splits a count target into the role or daemon and the optional `@NODE` suffix.
    fn place<'a>(&self, what: &'a str) -> (&'a str, Option<&'a str>) {
        match what.rsplit_once('@') {
            Some((what, name)) if self.machines.iter().any(|machine| machine.name == name) => {
                (what, Some(name))
            }
            _ => (what, None),
        }
    }

    /// Fails if a `never` condition holds at this moment.
    ///
    /// Instances that a node is still stopping count as running. Nodes that have restarted and not yet
    /// received a schedule from a leader are ignored.
    pub(super) fn check_moment(&self) -> Result<(), String> {
        let most = |machine: &Machine, what: &str| {
            let schedules = machine.schedule.iter().chain(&machine.ending);
            schedules
                .map(|schedule| instances(schedule.data(), &machine.name, what))
                .max()
        };
        for condition in &self.never {
            let (what, only) = self.place(&condition.what);
            let told = self
                .machines
                .iter()
                .filter(|machine| machine.is_on && machine.is_told)
                .filter(|machine| only.is_none_or(|only| only == machine.name));
            let is = told.filter_map(|machine| most(machine, what)).sum();
            if condition.holds(is) {
                return Err(format!("{} is temporarily {is}", condition.what));
            }
        }
        Ok(())
    }

    /// Returns a warning if a running node has a malformed schedule, parts of which are ignored.
    pub fn misfit(&self) -> Option<String> {
        let on = self.machines.iter().filter(|machine| machine.is_on);
        // Most nodes share the same schedule, so check each schedule only once.
        let mut known = BTreeSet::new();
        on.filter_map(|machine| machine.schedule.as_ref())
            .filter(|schedule| known.insert(Rc::as_ptr(schedule)))
            .find_map(|schedule| roles::misfit(schedule.data()))
    }

    /// Returns the problems that the active schedules report, one line each.
    pub fn problems(&self) -> BTreeSet<String> {
        let on = self.machines.iter().filter(|machine| machine.is_on);
        let mut known = BTreeSet::new();
        on.filter_map(|machine| machine.schedule.as_ref())
            .filter(|schedule| known.insert(Rc::as_ptr(schedule)))
            .flat_map(|schedule| roles::problems(schedule.data()))
            .map(|(subject, why)| format!("! {}\n", plain(&format!("{subject}: {why}"))))
            .collect()
    }

    /// Returns the roles on all running nodes, in the format of a schedule.
    pub fn in_force(&self) -> Map<String, Value> {
        let node = |(name, data): (&str, &Map<String, Value>)| {
            (
                name.to_string(),
                json!({ "roles": roles::of_node(data, name, "") }),
            )
        };
        let nodes: Map<String, Value> = self.running().map(node).collect();
        Map::from_iter([("nodes".into(), nodes.into())])
    }

    /// Returns the name and the active schedule of each running node.
    fn running(&self) -> impl Iterator<Item = (&str, &Map<String, Value>)> {
        let on = self.machines.iter().filter(|machine| machine.is_on);
        on.filter_map(|machine| Some((machine.name.as_str(), machine.schedule.as_ref()?.data())))
    }
}

/// Returns the count of `target` that `schedule` assigns to `node`. `ROLE` counts as 1 if present, and
/// `ROLE/DAEMON` counts instances.
fn instances(schedule: &Map<String, Value>, machine: &str, what: &str) -> u64 {
    let (role, daemon) = what
        .split_once('/')
        .map_or((what, None), |(role, daemon)| (role, Some(daemon)));
    let roles = schedule
        .get("nodes")
        .and_then(|nodes| nodes.get(machine)?.get("roles"));
    let Some(role) = roles.and_then(|roles| roles.get(role)) else {
        return 0;
    };
    let Some(daemon) = daemon else {
        return 1;
    };
    let daemon = role.get("daemons").and_then(|daemons| daemons.get(daemon));
    daemon.map_or(0, |daemon| {
        daemon.get("instances").and_then(Value::as_u64).unwrap_or(1)
    })
}
