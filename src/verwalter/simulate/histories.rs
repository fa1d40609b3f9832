//! Generates random scenarios for a simulated cluster, and shrinks a scenario that violates an invariant to a
//! minimal one.

use std::collections::BTreeSet;

use super::script::{Condition, Histories, Step};
use super::world::{Run, World};
use crate::cluster::Random;
use crate::sys::monotonic::millis;

/// The number of events in a random scenario.
const LINES: usize = 20;
/// The maximum duration of a random `wait` event.
const LONGEST_WAIT: u64 = 60;
/// The time limit for shrinking a failing scenario. With thousands of nodes, each attempt is slow.
const PATIENCE: u64 = 60_000;

/// The invariants that random scenarios must preserve, and the additional events that they may contain.
pub struct Rules<'a> {
    pub always: &'a [Condition],
    pub perhaps: &'a [Step],
}

/// A random scenario that violates an invariant or makes the scheduler fail.
#[derive(Debug, PartialEq)]
pub struct Broken {
    /// The seed that reproduces this scenario on its own.
    pub seed: u64,
    pub why: String,
    pub lines: Vec<Step>,
}

impl Rules<'_> {
    /// Checks all invariants, and fails on the first one that does not hold.
    pub fn check(&self, world: &World) -> Result<(), String> {
        self.always
            .iter()
            .try_for_each(|condition| check(world, condition))
    }

    /// Runs random scenarios, each starting from `start`. `progress` is called with the number of completed
    /// scenarios.
    pub fn play(
        &self,
        start: &World,
        histories: &Histories,
        run: &mut Run<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), Broken> {
        let down = histories.down.unwrap_or(start.spare());
        for number in 0..histories.count {
            // Each scenario has its own seed, so that it can be reproduced on its own.
            let seed = histories.seed.unwrap_or(1).wrapping_add(number);
            let mut random = Random::new(seed);
            let (mut world, mut lines) = (start.clone(), Vec::new());
            while lines.len() < LINES {
                let line = self.draw(&world, down, &mut random);
                lines.push(line);
                if let Err(why) = self.go_on(&mut world, &lines[lines.len() - 1..], run) {
                    let end = millis() + PATIENCE;
                    let (lines, why) = shorten(lines, why, &mut |lines| {
                        // After the deadline, all remaining events are treated as necessary.
                        let in_time = millis() < end;
                        if in_time {
                            self.go_on(&mut start.clone(), lines, run).err()
                        } else {
                            None
                        }
                    });
                    return Err(Broken { seed, why, lines });
                }
            }
            progress(number + 1);
        }
        Ok(())
    }

    fn go_on(&self, world: &mut World, lines: &[Step], run: &mut Run<'_>) -> Result<(), String> {
        lines.iter().try_for_each(|line| {
            world.happen(line, run)?;
            self.check(world)
        })
    }

    /// Picks the next random event. After that event, at most `max_down` nodes are stopped or partitioned.
    fn draw(&self, world: &World, down: usize, random: &mut Random) -> Step {
        let line = match random.between(0, if self.perhaps.is_empty() { 2 } else { 3 }) {
            0 => None,
            1 => {
                let machine = world
                    .machines
                    .get(random.between(0, world.machines.len() as u64) as usize);
                machine.map(|machine| Step::Switch(vec![machine.name.clone()], !machine.is_on))
            }
            _ => {
                let line = self
                    .perhaps
                    .get(random.between(0, self.perhaps.len() as u64) as usize);
                line.map(|line| match line {
                    Step::Split(_) if world.machines.iter().any(|machine| machine.side > 0) => Step::Heal,
                    Step::Split(sides) if sides.is_empty() => Step::Split(vec![some(world, random)]),
                    other => other.clone(),
                })
            }
        };
        let is_possible = |line: &Step| {
            let mut after = world.clone();
            after.begin(line).is_ok() && after.down() <= down.max(world.down())
        };
        let wait = Step::Wait(random.between(1, LONGEST_WAIT + 1));
        let line = line.filter(is_possible).unwrap_or(wait);
        // Sometimes do not wait for the schedule to converge, so that the next event interrupts a change in
        // progress.
        match world.is_watched() && random.between(0, 2) == 0 {
            true => Step::Quick(line.into()),
            false => line,
        }
    }
}

/// Returns an error if `condition` does not hold in `world`.
pub fn check(world: &World, condition: &Condition) -> Result<(), String> {
    let is = world.count(&condition.what);
    if condition.holds(is) {
        return Ok(());
    }
    let undecided = world.undecided().map(|why| format!(" ({why})"));
    Err(format!(
        "{} is {is}{}",
        condition.what,
        undecided.unwrap_or_default()
    ))
}

/// Returns the names of a random subset of at most half of the nodes.
fn some(world: &World, random: &mut Random) -> Vec<String> {
    let all = world.machines.len() as u64;
    let count = random.between(1, all / 2 + 1);
    let chosen: BTreeSet<u64> = (0..count).map(|_| random.between(0, all)).collect();
    let machines = chosen
        .iter()
        .filter_map(|index| world.machines.get(*index as usize));
    machines.map(|machine| machine.name.clone()).collect()
}

/// Removes the events that the failure does not need, first in halves and finally one at a time. `fails`
/// returns the error of a scenario, or `None` if it passes.
fn shorten<T: Clone>(
    mut lines: Vec<T>,
    mut why: String,
    fails: &mut dyn FnMut(&[T]) -> Option<String>,
) -> (Vec<T>, String) {
    let mut size = lines.len().div_ceil(2);
    while size > 0 {
        let (mut at, before) = (0, lines.len());
        while at < lines.len() {
            let mut fewer = lines.clone();
            fewer.drain(at..lines.len().min(at + size));
            match fails(&fewer) {
                Some(reason) => (lines, why) = (fewer, reason),
                None => at += size,
            }
        }
        // Repeat with single events, because removing one event can make another unnecessary.
        size = if size == 1 && lines.len() < before {
            1
        } else {
            size / 2
        };
    }
    (lines, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_needed_stays() {
        let mut tries = 0;
        // The failure needs events 4 and 17. It also needs event 10 as long as event 9 is present.
        let mut fails = |lines: &[u32]| {
            tries += 1;
            let has = |n| lines.contains(&n);
            (has(4) && has(17) && (has(10) || !has(9))).then(|| format!("{} lines", lines.len()))
        };
        let (lines, why) = shorten((0..30).collect(), String::new(), &mut fails);
        assert_eq!((lines, why.as_str()), (vec![4, 17], "2 lines"));
        assert!(tries < 100, "{tries}");
    }
}
