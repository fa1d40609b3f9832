//! Corrects kernel counters that can decrease or jump.
//!
//! The kernel only estimates some CPU times and occasionally revises them downwards (see `iowait` in
//! proc(5)). A rate calculation would treat the decrease as a counter reset and count the whole value as
//! growth. This module therefore keeps reporting the highest value so far until the kernel's counter exceeds
//! it again.
//!
//! The module also removes sudden jumps, which would produce impossible rates. Some counters jump briefly and
//! then return, and others jump when a CPU goes offline.

use std::cell::RefCell;
use std::collections::BTreeMap;

use common::metrics::values::MetricValue;
use sys::time::{MonotonicTime, millis};

use crate::history::MetricHistory;

/// A CPU time counter that the kernel only estimates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum KernelEstimatedCpuCounter {
    Idle,
    IoWait,
    /// Steal time. It may decrease continuously after a virtual machine has migrated to another host.
    Steal,
}

/// Largest decrease of a CPU time counter that is treated as the kernel revising its estimate. A larger
/// decrease, for example after a VM migration, is treated as a counter reset. Otherwise the corrected counter
/// would stay frozen for days, until the raw counter reached its old value.
const MAX_CORRECTION_TICKS: u64 = 300;

/// A network driver may briefly report zero for all counters of an interface. After this many metric scans,
/// the zeros are accepted as a real counter reset.
const ZERO_COUNTER_GRACE_SCANS: u64 = 30;

/// Removes spurious decreases and jumps from the kernel's CPU time and network interface counters.
#[derive(Debug, Default)]
pub struct KernelCounterCorrector {
    /// The highest CPU time seen so far, by CPU mode and CPU number (`None` for the total of all CPUs).
    /// Includes values that were read for a Prometheus scrape and not recorded in the history.
    highest: RefCell<BTreeMap<(KernelEstimatedCpuCounter, Option<u32>), u64>>,
    totals: BTreeMap<KernelEstimatedCpuCounter, CpuTimeJumpFilter>,
    /// Whether the driver temporarily reports zero for all counters of the network interface that is
    /// currently being parsed.
    interface_is_zeroed: bool,
}

/// Tracks one CPU time counter that is summed over all CPUs, and removes jumps from it. When a CPU goes
/// offline, the kernel switches to a different source for that CPU's time, so the raw total can jump by
/// hours.
#[derive(Debug, Default)]
struct CpuTimeJumpFilter {
    /// The last raw value, and the time at which it was read.
    last: Option<(u64, MonotonicTime)>,
    /// The offset that is applied to the raw counter, with wrapping arithmetic, to cancel all of its jumps so
    /// far.
    offset: u64,
    highest: u64,
    /// The last plausible increase of the counter. When the raw counter jumps, this increase is used instead.
    /// Using zero would record no idle time and make the node appear busy.
    last_increase: u64,
    /// Whether the counter's last increase was small enough to be possible with the number of CPUs. If every
    /// increase is too large, the kernel's total must include more CPUs than the kernel lists. The increases
    /// are then accepted and not treated as jumps.
    was_plausible: bool,
}

impl CpuTimeJumpFilter {
    fn update(&mut self, new: u64, now: MonotonicTime, cpu_count: u64) -> u64 {
        if let Some((old, then)) = self.last.replace((new, now)) {
            // An increase of the CPU time counter is plausible if it does not exceed this limit for each CPU:
            // twice the elapsed clock ticks, plus `MAX_CORRECTION_TICKS`.
            let max_change = (millis(now.duration_since(then)) / 5 + MAX_CORRECTION_TICKS) * cpu_count;
            let is_plausible = new.saturating_sub(old) <= max_change;
            if old.saturating_sub(new) > MAX_CORRECTION_TICKS || (self.was_plausible && !is_plausible) {
                self.offset = self
                    .offset
                    .wrapping_add(old)
                    .wrapping_sub(new)
                    .wrapping_add(self.last_increase);
            } else if is_plausible {
                self.last_increase = new.saturating_sub(old);
            }
            self.was_plausible = is_plausible;
        }
        self.highest = self.highest.max(new.wrapping_add(self.offset));
        self.highest
    }
}

impl KernelCounterCorrector {
    /// Corrects a value read from the kernel and records it.
    pub fn record(&mut self, history: &mut MetricHistory, pairs: &[(&str, &str)], value: MetricValue) {
        if let [("interface", _), ("metric", metric)] = pairs {
            // Some drivers report all zeros while they reset the network card, and then continue with the old
            // counters.
            let is_zero = value == MetricValue::Counter(0);
            if *metric == "net.interface.rx.bytes" {
                let before = || history.get(pairs).map(|view| view.last());
                self.interface_is_zeroed = is_zero
                    && before().is_some_and(|(bytes, age)| bytes > 0 && age <= ZERO_COUNTER_GRACE_SCANS);
            }
            if is_zero && self.interface_is_zeroed {
                return;
            }
        }
        let value = match (&value, pairs) {
            (MetricValue::Counter(new), [("metric", "cpu.idle")]) => {
                self.correct_total(KernelEstimatedCpuCounter::Idle, *new)
            }
            (MetricValue::Counter(new), [("metric", "cpu.iowait")]) => {
                self.correct_total(KernelEstimatedCpuCounter::IoWait, *new)
            }
            _ => self.correct(pairs, value),
        };
        history.record(pairs, value);
    }

    fn correct_total(&mut self, mode: KernelEstimatedCpuCounter, new: u64) -> MetricValue {
        let cpu_count = self
            .highest
            .get_mut()
            .range((mode, Some(0))..=(mode, Some(u32::MAX)))
            .count();
        let sum = self.totals.entry(mode).or_default();
        MetricValue::Counter(sum.update(new, MonotonicTime::now(), cpu_count as u64))
    }

    /// Returns the corrected form of a raw kernel counter, for recording or export. If a CPU time counter has
    /// decreased slightly, returns its previous maximum instead.
    pub fn correct(&self, pairs: &[(&str, &str)], value: MetricValue) -> MetricValue {
        let (MetricValue::Counter(new), Some(name)) = (&value, estimated_counter(pairs)) else {
            return value;
        };
        let mut highest_values = self.highest.borrow_mut();
        let highest = highest_values.entry(name).or_default();
        *highest = hold_maximum(name.0, *highest, *new);
        MetricValue::Counter(*highest)
    }
}

fn estimated_counter(pairs: &[(&str, &str)]) -> Option<(KernelEstimatedCpuCounter, Option<u32>)> {
    let get = |name| pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1);
    let mode = match get("metric")? {
        "cpu.idle" | "core.idle" => KernelEstimatedCpuCounter::Idle,
        "cpu.iowait" | "core.iowait" => KernelEstimatedCpuCounter::IoWait,
        "cpu.steal" | "core.steal" => KernelEstimatedCpuCounter::Steal,
        _ => return None,
    };
    Some((mode, get("core").and_then(|core| core.parse().ok())))
}

fn hold_maximum(mode: KernelEstimatedCpuCounter, highest: u64, new: u64) -> u64 {
    let max_change = match mode {
        KernelEstimatedCpuCounter::Steal => highest / 8,
        _ => MAX_CORRECTION_TICKS.min(highest / 8),
    };
    if new < highest && highest - new <= max_change {
        highest
    } else {
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the corrected values for a sequence of raw values.
    fn corrected(metric: &str, values: &[u64]) -> Vec<u64> {
        let (estimates, pairs) = (
            KernelCounterCorrector::default(),
            [("core", "0"), ("metric", metric)],
        );
        let correct_one = |value: &u64| match estimates.correct(&pairs, MetricValue::Counter(*value)) {
            MetricValue::Counter(shown) => shown,
            other => panic!("{other:?}"),
        };
        values.iter().map(correct_one).collect()
    }

    #[test]
    fn small_decrease_is_treated_as_correction() {
        assert_eq!(
            corrected("core.iowait", &[7000, 6999, 7001, 5]),
            [7000, 7000, 7001, 5]
        );
        assert_eq!(corrected("core.user", &[7000, 6999]), [7000, 6999]);
    }

    /// See performancecopilot/pcp#1507 and facebookincubator/below#8190.
    #[test]
    fn cpu_hotplug_causes_no_jump_in_total() {
        let correct_all = |cpu_count, values: [u64; 6]| {
            let mut sum = CpuTimeJumpFilter::default();
            let times = (0..).step_by(2000).zip(values);
            times
                .map(|(now, new)| sum.update(new, MonotonicTime::from_millis(now), cpu_count))
                .collect::<Vec<_>>()
        };
        let raw = [5_000_000, 5_000_800, 8_200_000, 8_200_600, 4_000_000, 4_000_800];
        assert_eq!(
            correct_all(4, raw),
            [0, 800, 1600, 2200, 2800, 3600].map(|n| 5_000_000 + n)
        );
        let with_hidden_cpus = [0, 1, 2, 3, 4, 5].map(|n| n * 12_800);
        assert_eq!(correct_all(1, with_hidden_cpus), with_hidden_cpus);
    }

    #[test]
    fn handles_vm_migration() {
        // Idle time restarts from a different value, or drops because a CPU was removed.
        let moved = [328_322_278, 318_472_610, 318_472_700];
        assert_eq!(corrected("core.idle", &moved), moved);
        // Some kernels count steal time backwards after a migration.
        let erratic = [194_028, 1_844_674_407_370, 1_843_841_949_937, 1_843_445_541_635];
        assert_eq!(
            corrected("core.steal", &erratic),
            [erratic[0], erratic[1], erratic[1], erratic[1]]
        );
    }
}
