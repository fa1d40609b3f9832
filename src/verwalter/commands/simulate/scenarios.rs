//! Generates random scenarios (event sequences) for a simulated cluster. If a scenario violates an invariant,
//! it is reduced to a minimal scenario that still fails.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::SeededRng;
use sys::time::MonotonicTime;

use super::script::{InstanceCountCondition, RandomScenarioParams, SimulatorStatement};
use super::world::{SchedulerCallback, SimulatedCluster};

/// The number of events in a random scenario.
const EVENTS_PER_SCENARIO: usize = 20;
/// The maximum duration of a random `wait` event.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// The time limit for shrinking a failing scenario. With thousands of nodes, each attempt is slow.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(60);

/// The invariants that must hold in random scenarios, and the additional events that the scenarios may
/// contain.
pub struct RandomScenarioRules<'a> {
    pub invariants: &'a [InstanceCountCondition],
    pub optional_events: &'a [SimulatorStatement],
}

/// A random scenario that violates an invariant or makes the scheduler fail.
#[derive(Debug, PartialEq)]
pub struct FailingScenario {
    /// The random seed that reproduces this scenario without running the scenarios before it.
    pub seed: u64,
    pub error: String,
    pub events: Vec<SimulatorStatement>,
}

impl RandomScenarioRules<'_> {
    /// Checks all invariants, and fails on the first one that does not hold.
    pub fn check(&self, world: &SimulatedCluster) -> Result<(), String> {
        self.invariants
            .iter()
            .try_for_each(|condition| check_condition(world, condition))
    }

    /// Runs random scenarios, each starting from `start`. `progress` is called with the number of completed
    /// scenarios.
    pub fn run_scenarios(
        &self,
        start: &SimulatedCluster,
        params: &RandomScenarioParams,
        run: &mut SchedulerCallback<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), FailingScenario> {
        let max_down = params.max_down.unwrap_or(start.tolerated_failures());
        for number in 0..params.count {
            // Each scenario has its own random seed, so that it can be reproduced without running the
            // scenarios before it.
            let seed = params.seed.unwrap_or(1).wrapping_add(number);
            let mut random = SeededRng::new(seed);
            let (mut world, mut events) = (start.clone(), Vec::new());
            while events.len() < EVENTS_PER_SCENARIO {
                let event = self.random_event(&world, max_down, &mut random);
                events.push(event);
                if let Err(error) = self.apply_and_check(&mut world, &events[events.len() - 1..], run) {
                    let deadline = MonotonicTime::now() + SHRINK_TIMEOUT;
                    let (events, error) = shrink(events, error, &mut |events| {
                        // Once the time limit for shrinking has passed, stop testing and keep all remaining
                        // events in the scenario.
                        let in_time = MonotonicTime::now() < deadline;
                        if in_time {
                            self.apply_and_check(&mut start.clone(), events, run).err()
                        } else {
                            None
                        }
                    });
                    return Err(FailingScenario { seed, error, events });
                }
            }
            progress(number + 1);
        }
        Ok(())
    }

    fn apply_and_check(
        &self,
        world: &mut SimulatedCluster,
        events: &[SimulatorStatement],
        run: &mut SchedulerCallback<'_>,
    ) -> Result<(), String> {
        events.iter().try_for_each(|event| {
            world.apply_and_schedule(event, run)?;
            self.check(world)
        })
    }

    /// Picks the next random event. The event is chosen so that at most `max_down` nodes are stopped or cut
    /// off by a network partition afterwards.
    fn random_event(
        &self,
        world: &SimulatedCluster,
        max_down: usize,
        random: &mut SeededRng,
    ) -> SimulatorStatement {
        let event = match random.between(0, if self.optional_events.is_empty() { 2 } else { 3 }) {
            0 => None,
            1 => {
                let node = world
                    .nodes
                    .get(random.between(0, world.nodes.len() as u64) as usize);
                node.map(|node| SimulatorStatement::SetPower(vec![node.name.clone()], !node.is_up))
            }
            _ => {
                let event = self
                    .optional_events
                    .get(random.between(0, self.optional_events.len() as u64) as usize);
                event.map(|event| match event {
                    SimulatorStatement::Split(_) if world.nodes.iter().any(|node| node.partition > 0) => {
                        SimulatorStatement::Heal
                    }
                    SimulatorStatement::Split(sides) if sides.is_empty() => {
                        SimulatorStatement::Split(vec![random_node_subset(world, random)])
                    }
                    other => other.clone(),
                })
            }
        };
        let is_possible = |event: &SimulatorStatement| {
            let mut after = world.clone();
            after.apply(event).is_ok()
                && after.unavailable_node_count() <= max_down.max(world.unavailable_node_count())
        };
        let wait = SimulatorStatement::Wait(Duration::from_secs(random.between(1, MAX_WAIT.as_secs() + 1)));
        let event = event.filter(is_possible).unwrap_or(wait);
        // Sometimes do not wait for the schedule to converge, so that the next event interrupts a change in
        // progress.
        if world.checks_transient_states() && random.between(0, 2) == 0 {
            SimulatorStatement::Quick(event.into())
        } else {
            event
        }
    }
}

/// Returns an error if `condition` does not hold in `world`.
pub fn check_condition(world: &SimulatedCluster, condition: &InstanceCountCondition) -> Result<(), String> {
    let actual = world.count(&condition.target);
    if condition.holds(actual) {
        return Ok(());
    }
    let quorum_note = world.quorum_error().map(|error| format!(" ({error})"));
    Err(format!(
        "{} is {actual}{}",
        condition.target,
        quorum_note.unwrap_or_default()
    ))
}

/// Returns the names of a random subset of at most half of the nodes.
fn random_node_subset(world: &SimulatedCluster, random: &mut SeededRng) -> Vec<String> {
    let node_count = world.nodes.len() as u64;
    let count = random.between(1, node_count / 2 + 1);
    let chosen: BTreeSet<u64> = (0..count).map(|_| random.between(0, node_count)).collect();
    let nodes = chosen.iter().filter_map(|index| world.nodes.get(*index as usize));
    nodes.map(|node| node.name.clone()).collect()
}

/// Shrinks a failing scenario by removing the events that are not needed to reproduce the failure. Tries to
/// remove large groups of events first, and single events last. `fails` runs a scenario and returns its
/// error, or `None` if it passes.
fn shrink<T: Clone>(
    mut events: Vec<T>,
    mut error: String,
    fails: &mut dyn FnMut(&[T]) -> Option<String>,
) -> (Vec<T>, String) {
    let mut size = events.len().div_ceil(2);
    while size > 0 {
        let (mut at, before) = (0, events.len());
        while at < events.len() {
            let mut fewer = events.clone();
            fewer.drain(at..events.len().min(at + size));
            match fails(&fewer) {
                Some(reason) => (events, error) = (fewer, reason),
                None => at += size,
            }
        }
        // Repeat with single events, because removing one event can make another unnecessary.
        size = if size == 1 && events.len() < before {
            1
        } else {
            size / 2
        };
    }
    (events, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_only_necessary_events() {
        let mut tries = 0;
        // In this test, a scenario fails only if it contains events 4 and 17. If it contains event 9, it must
        // also contain event 10 to fail.
        let mut fails = |events: &[u32]| {
            tries += 1;
            let has = |n| events.contains(&n);
            (has(4) && has(17) && (has(10) || !has(9))).then(|| format!("{} lines", events.len()))
        };
        let (events, error) = shrink((0..30).collect(), String::new(), &mut fails);
        assert_eq!((events, error.as_str()), (vec![4, 17], "2 lines"));
        assert!(tries < 100, "{tries}");
    }
}
