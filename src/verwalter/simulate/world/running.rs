//! What runs on the machines of a simulated cluster, and whether that may be.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::{json, Map, Value};

use super::{Machine, World};
use crate::verwalter::roles;
use crate::verwalter::schedule::difference::plain;

impl World {
    /// How often something runs on machines that are on: `ROLE` counts machines, `ROLE/DAEMON` the instances
    /// of a daemon; with `@MACHINE`, only there.
    pub fn count(&self, what: &str) -> u64 {
        let (what, only) = self.place(what);
        self.running()
            .filter(|(name, _)| only.is_none_or(|only| only == *name))
            .map(|(name, data)| instances(data, name, what))
            .sum()
    }

    /// What is counted, and on which machine, if not on all.
    fn place<'a>(&self, what: &'a str) -> (&'a str, Option<&'a str>) {
        match what.rsplit_once('@') {
            Some((what, name)) if self.machines.iter().any(|machine| machine.name == name) => {
                (what, Some(name))
            }
            _ => (what, None),
        }
    }

    /// Errors: something is as it must never be. What a machine has to end may run there still; what it has started by
    /// itself after it was off does not count.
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

    /// What a scheduler has returned in vain.
    pub fn misfit(&self) -> Option<String> {
        let on = self.machines.iter().filter(|machine| machine.is_on);
        // Most machines have the same one.
        let mut known = BTreeSet::new();
        on.filter_map(|machine| machine.schedule.as_ref())
            .filter(|schedule| known.insert(Rc::as_ptr(schedule)))
            .find_map(|schedule| roles::misfit(schedule.data()))
    }

    /// What the schedules that are in force find wrong, a line each.
    pub fn problems(&self) -> BTreeSet<String> {
        let on = self.machines.iter().filter(|machine| machine.is_on);
        let mut known = BTreeSet::new();
        on.filter_map(|machine| machine.schedule.as_ref())
            .filter(|schedule| known.insert(Rc::as_ptr(schedule)))
            .flat_map(|schedule| roles::problems(schedule.data()))
            .map(|(subject, why)| format!("! {}\n", plain(&format!("{subject}: {why}"))))
            .collect()
    }

    /// What runs where, in the shape of a schedule.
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

    /// Machines that are on, with the schedules in force there.
    fn running(&self) -> impl Iterator<Item = (&str, &Map<String, Value>)> {
        let on = self.machines.iter().filter(|machine| machine.is_on);
        on.filter_map(|machine| Some((machine.name.as_str(), machine.schedule.as_ref()?.data())))
    }
}

/// How often a schedule wants something on a machine, see [`World::count`].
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
