//! Corrects kernel counters that can decrease or jump.
//!
//! The kernel only estimates some CPU times and occasionally revises them downwards (see `iowait` in
//! proc(5)). Rate calculations treat a decrease as a counter reset and count the whole value as growth. This
//! module therefore holds the highest value until the counter catches up.
//!
//! Other counters jump briefly, or when a CPU goes offline, and would produce impossible rates.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::cantal::history::History;
use crate::metrics::values::Value;
use crate::sys::monotonic;

/// A CPU time counter that the kernel only estimates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Idle,
    Waiting,
    /// Steal time. It may decrease continuously after a virtual machine has migrated to another host.
    Stolen,
}

/// Largest decrease that is treated as a correction. A larger decrease is a reset, for example after a VM
/// migration, and waiting for the counter to catch up would take days.
const CORRECTION: u64 = 300;

/// Number of scans after which an interface's all-zero counters are accepted as real.
const BLANK: u64 = 30;

/// Removes spurious decreases and jumps from the kernel's CPU time and network interface counters.
#[derive(Debug, Default)]
pub struct Estimates {
    /// Highest value so far, by mode and CPU (`None` for the total). It includes values that were only read
    /// for a Prometheus scrape.
    highest: RefCell<BTreeMap<(Mode, Option<u32>), u64>>,
    sums: BTreeMap<Mode, Sum>,
    /// Whether the interface that is currently being parsed has temporarily lost its counters.
    is_blank: bool,
}

/// A CPU time summed over all CPUs. The kernel takes the time of an offline CPU from a different counter, so
/// the raw total can jump by hours.
#[derive(Debug, Default)]
struct Sum {
    /// The last raw value, and the time at which it was read in milliseconds.
    last: Option<(u64, u64)>,
    /// Wrapping offset that cancels all jumps so far.
    shift: u64,
    highest: u64,
    /// The last plausible increase. It replaces the increase during a jump, because without any idle time the
    /// node would appear busy.
    growth: u64,
    /// Whether the last increase was plausible. If none ever is, the total includes more CPUs than the kernel
    /// lists.
    was_possible: bool,
}

impl Sum {
    fn go_on(&mut self, new: u64, now: u64, processors: u64) -> u64 {
        if let Some((old, then)) = self.last.replace((new, now)) {
            // Allow twice the number of ticks that have elapsed.
            let most = (now.saturating_sub(then) / 5 + CORRECTION) * processors;
            let is_possible = new.saturating_sub(old) <= most;
            if old.saturating_sub(new) > CORRECTION || (self.was_possible && !is_possible) {
                self.shift = self
                    .shift
                    .wrapping_add(old)
                    .wrapping_sub(new)
                    .wrapping_add(self.growth);
            } else if is_possible {
                self.growth = new.saturating_sub(old);
            }
            self.was_possible = is_possible;
        }
        self.highest = self.highest.max(new.wrapping_add(self.shift));
        self.highest
    }
}

impl Estimates {
    /// Corrects a value read from the kernel and records it.
    pub fn record(&mut self, history: &mut History, pairs: &[(&str, &str)], value: Value) {
        if let [("interface", _), ("metric", metric)] = pairs {
            // Some drivers report all zeros while they reset the network card, and then continue with the old
            // counters.
            let is_zero = value == Value::Counter(0);
            if *metric == "net.interface.rx.bytes" {
                let before = || history.get(pairs).map(|view| view.last());
                self.is_blank = is_zero && before().is_some_and(|(bytes, age)| bytes > 0 && age <= BLANK);
            }
            if is_zero && self.is_blank {
                return;
            }
        }
        let value = match (&value, pairs) {
            (Value::Counter(new), [("metric", "cpu.idle")]) => self.sum(Mode::Idle, *new),
            (Value::Counter(new), [("metric", "cpu.iowait")]) => self.sum(Mode::Waiting, *new),
            _ => self.correct(pairs, value),
        };
        history.record(pairs, value);
    }

    fn sum(&mut self, mode: Mode, new: u64) -> Value {
        let processors = self
            .highest
            .get_mut()
            .range((mode, Some(0))..=(mode, Some(u32::MAX)))
            .count();
        let sum = self.sums.entry(mode).or_default();
        Value::Counter(sum.go_on(new, monotonic::millis(), processors as u64))
    }

    /// Returns the value to record or export. A slightly decreased CPU time is replaced by its previous
    /// maximum.
    pub fn correct(&self, pairs: &[(&str, &str)], value: Value) -> Value {
        let (Value::Counter(new), Some(name)) = (&value, name(pairs)) else {
            return value;
        };
        let mut all = self.highest.borrow_mut();
        let highest = all.entry(name).or_default();
        *highest = larger(name.0, *highest, *new);
        Value::Counter(*highest)
    }
}

fn name(pairs: &[(&str, &str)]) -> Option<(Mode, Option<u32>)> {
    let get = |name| pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1);
    let mode = match get("metric")? {
        "cpu.idle" | "core.idle" => Mode::Idle,
        "cpu.iowait" | "core.iowait" => Mode::Waiting,
        "cpu.steal" | "core.steal" => Mode::Stolen,
        _ => return None,
    };
    Some((mode, get("core").and_then(|core| core.parse().ok())))
}

fn larger(mode: Mode, highest: u64, new: u64) -> u64 {
    let most = match mode {
        Mode::Stolen => highest / 8,
        _ => CORRECTION.min(highest / 8),
    };
    if new < highest && highest - new <= most {
        highest
    } else {
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the corrected values for a sequence of raw values.
    fn shown(metric: &str, values: &[u64]) -> Vec<u64> {
        let (estimates, pairs) = (Estimates::default(), [("core", "0"), ("metric", metric)]);
        let one = |value: &u64| match estimates.correct(&pairs, Value::Counter(*value)) {
            Value::Counter(shown) => shown,
            other => panic!("{other:?}"),
        };
        values.iter().map(one).collect()
    }

    #[test]
    fn a_little_less_is_a_correction() {
        assert_eq!(
            shown("core.iowait", &[7000, 6999, 7001, 5]),
            [7000, 7000, 7001, 5]
        );
        assert_eq!(shown("core.user", &[7000, 6999]), [7000, 6999]);
    }

    /// See performancecopilot/pcp#1507 and facebookincubator/below#8190.
    #[test]
    fn a_processor_that_goes_and_comes_is_no_leap_of_the_sum() {
        let all = |processors, values: [u64; 6]| {
            let mut sum = Sum::default();
            let times = (0..).step_by(2000).zip(values);
            times
                .map(|(now, new)| sum.go_on(new, now, processors))
                .collect::<Vec<_>>()
        };
        let told = [5_000_000, 5_000_800, 8_200_000, 8_200_600, 4_000_000, 4_000_800];
        assert_eq!(
            all(4, told),
            [0, 800, 1600, 2200, 2800, 3600].map(|n| 5_000_000 + n)
        );
        let of_more = [0, 1, 2, 3, 4, 5].map(|n| n * 12_800);
        assert_eq!(all(1, of_more), of_more);
    }

    #[test]
    fn virtual_machines_move_to_other_hosts() {
        // Idle time restarts from a different value, or drops because a CPU was removed.
        let moved = [328_322_278, 318_472_610, 318_472_700];
        assert_eq!(shown("core.idle", &moved), moved);
        // Some kernels count steal time backwards after a migration.
        let wild = [194_028, 1_844_674_407_370, 1_843_841_949_937, 1_843_445_541_635];
        assert_eq!(shown("core.steal", &wild), [wild[0], wild[1], wild[1], wild[1]]);
    }
}
