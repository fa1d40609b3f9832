//! Times that the kernel estimates, and corrects downwards now and then (proc(5), `iowait`). Whoever computes rates from
//! a count takes a fall for a new beginning, and adds all of it: so the largest value stays until it is reached again.
//! Other counts leap for a moment, or with a processor that is switched off, and would give a rate that no machine has.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::cantal::history::History;
use crate::metrics::values::Value;
use crate::sys::monotonic;

/// What is estimated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Idle,
    Waiting,
    /// In virtual machines it may fall all the time once the machine has moved to another host.
    Stolen,
}

/// Largest correction, clock ticks. What falls by more has begun anew, as when a virtual machine has moved: to wait until it has
/// its former value would take days.
const CORRECTION: u64 = 300;

/// Passes after which an interface that has counted nothing any more is believed.
const BLANK: u64 = 30;

/// See the module.
#[derive(Debug, Default)]
pub struct Estimates {
    /// The largest values so far, by the processor; `None`: all together. Those that only a scrape has seen count, too.
    highest: RefCell<BTreeMap<(Mode, Option<u32>), u64>>,
    sums: BTreeMap<Mode, Sum>,
    /// The interface whose line is being read has lost its counts.
    is_blank: bool,
}

/// A time of all processors together. The kernel takes that of one that is off from another count, and the sum leaps by hours.
#[derive(Debug, Default)]
struct Sum {
    /// What the kernel said last, and when, milliseconds.
    last: Option<(u64, u64)>,
    /// What undoes all leaps so far, with wrapping.
    shift: u64,
    highest: u64,
    /// The last growth, which stands in for that of a leap: without any idle time the machine would seem busy.
    growth: u64,
    /// Its last growth was possible. Where none is, the processors that are listed are not all that it counts.
    was_possible: bool,
}

impl Sum {
    fn go_on(&mut self, new: u64, now: u64, processors: u64) -> u64 {
        if let Some((old, then)) = self.last.replace((new, now)) {
            // Twice the ticks that have passed.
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
    /// Records a value of the kernel as it is to be believed.
    pub fn record(&mut self, history: &mut History, pairs: &[(&str, &str)], value: Value) {
        if let [("interface", _), ("metric", metric)] = pairs {
            // Some drivers have a line of zeros while they reset their card, and then go on with the old counts.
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

    /// What to record or to show for a value.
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
    match new < highest && highest - new <= most {
        true => highest,
        false => new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is shown of values that come one after another.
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

    /// performancecopilot/pcp#1507, facebookincubator/below#8190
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
        // Idle again from another number on, or less of all with a processor that was taken away.
        let moved = [328_322_278, 318_472_610, 318_472_700];
        assert_eq!(shown("core.idle", &moved), moved);
        // Some kernels count stolen time backwards from then on.
        let wild = [194_028, 1_844_674_407_370, 1_843_841_949_937, 1_843_445_541_635];
        assert_eq!(shown("core.steal", &wild), [wild[0], wild[1], wild[1], wild[1]]);
    }
}
