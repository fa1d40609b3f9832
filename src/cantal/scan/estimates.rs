//! Times that the kernel estimates, and corrects downwards now and then (proc(5), `iowait`). Whoever computes rates from
//! a count takes a fall for a new beginning, and adds all of it: so the largest value stays until it is reached again.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::metrics::values::Value;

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

/// The largest values so far, by the processor; `None`: all together. Those that only a scrape has seen count, too.
#[derive(Debug, Default)]
pub struct Estimates(RefCell<BTreeMap<(Mode, Option<u32>), u64>>);

impl Estimates {
    /// What to record or to show for a value.
    pub fn correct(&self, pairs: &[(&str, &str)], value: Value) -> Value {
        let (Value::Counter(new), Some(name)) = (&value, name(pairs)) else {
            return value;
        };
        let mut all = self.0.borrow_mut();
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
