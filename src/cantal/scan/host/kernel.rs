//! Parsers for kernel activity in `/proc`: events, pressure (PSI), sockets, packets and interrupts. As in the
//! `system` module, each parser takes the file contents and emits labels and values.

use std::collections::BTreeMap;

use common::metrics::values::MetricValue;
use sys::proc::{parse_number, parse_numbers};

use crate::scan::parse::{EmitMetricCallback, gauge, lines, text, words};
use crate::scan::units::system_units;

/// Lines of `/proc/stat` whose first number is recorded: key, metric name, and whether it is a counter.
const STAT_FIELDS: [(&[u8], &str, bool); 5] = [
    (b"ctxt", "kernel.context_switches", true),
    (b"intr", "kernel.interrupts", true),
    (b"processes", "kernel.forks", true),
    (b"procs_running", "kernel.running", false),
    (b"procs_blocked", "kernel.blocked", false),
];

/// Metric names of the per-CPU time columns of `/proc/stat`. The unit is clock ticks.
const PER_CPU_METRICS: [&str; 10] = [
    "core.user",
    "core.nice",
    "core.system",
    "core.idle",
    "core.iowait",
    "core.irq",
    "core.softirq",
    "core.steal",
    "core.guest",
    "core.guest_nice",
];

/// Parses the per-CPU times and event counters in `/proc/stat`. Offline CPUs have no line.
pub fn parse_stat_details(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    for line in lines(content) {
        let mut words = line.splitn(2, |b| *b == b' ');
        let (Some(name), Some(rest)) = (words.next(), words.next()) else {
            continue;
        };
        if let Some(core) = name.strip_prefix(b"cpu").filter(|core| !core.is_empty()) {
            for (name, ticks) in PER_CPU_METRICS.iter().zip(parse_numbers(rest)) {
                emit(
                    &[("core", &text(core)), ("metric", name)],
                    MetricValue::Counter(ticks),
                );
            }
            continue;
        }
        let field = STAT_FIELDS.iter().find(|(label, ..)| *label == name);
        if let (Some((_, name, is_counter)), Some(value)) = (field, parse_numbers(rest).next()) {
            emit(
                &[("metric", name)],
                if *is_counter {
                    MetricValue::Counter(value)
                } else {
                    gauge(value)
                },
            );
        }
    }
}

/// The `nr_` fields of `/proc/vmstat` that are counters instead of gauges.
const VMSTAT_NR_COUNTERS: [&[u8]; 6] = [
    b"nr_dirtied",
    b"nr_foll_pin_acquired",
    b"nr_foll_pin_released",
    b"nr_vmscan_immediate_reclaim",
    b"nr_vmscan_write",
    b"nr_written",
];

/// Parses `/proc/vmstat`, with lines such as `pgfault 123`. Most `nr_` fields are gauges of current page
/// counts.
pub fn parse_vmstat(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let (Some(label), Some(value)) = (words.next(), words.next().and_then(parse_number::<u64>)) else {
            continue;
        };
        name.clear();
        name.extend(["vmstat.", &text(label)]);
        let is_gauge = label.starts_with(b"nr_") && !VMSTAT_NR_COUNTERS.contains(&label);
        let value = if is_gauge || label == b"workingset_nodes" {
            gauge(value)
        } else {
            MetricValue::Counter(value)
        };
        emit(&[("metric", &name)], value);
    }
}

/// Parses `/proc/net/snmp6`, with lines such as `Ip6InReceives 123`. The first word is a protocol name that
/// ends with `6` (`Ip6`), followed by the counter name (`InReceives`).
pub fn parse_snmp6(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let (Some(label), Some(value)) = (words.next(), words.next().and_then(parse_number::<u64>)) else {
            continue;
        };
        let label = text(label);
        let Some((protocol, field)) = label.split_once('6') else {
            continue;
        };
        name.clear();
        name.extend(["net.", protocol, "6.", field]);
        emit(&[("metric", &name)], MetricValue::Counter(value));
    }
}

/// Parses `/proc/net/sockstat`, with lines such as `TCP: inuse 1 orphan 0 mem 3`. `mem` is in pages.
pub fn parse_sockstat(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let protocol = text(words.next().unwrap_or_default());
        while let (Some(field), Some(value)) = (words.next(), words.next()) {
            let Some(value) = parse_number::<u64>(value) else {
                break;
            };
            name.clear();
            name.extend(["sockstat.", protocol.trim_end_matches(':'), ".", &text(field)]);
            emit(&[("metric", &name)], gauge(value));
            if field == b"mem" {
                name.push_str("_bytes");
                emit(
                    &[("metric", &name)],
                    gauge(value.saturating_mul(system_units().page_size)),
                );
            }
        }
    }
}

/// Metric names for the two lines of a PSI file: `some` (at least one task stalled) and `full` (all tasks
/// stalled).
type PressureMetricNames = [(&'static str, &'static str); 2];
const CPU_PRESSURE: PressureMetricNames = [("some", "pressure.cpu.some"), ("full", "pressure.cpu.full")];
const MEMORY_PRESSURE: PressureMetricNames =
    [("some", "pressure.memory.some"), ("full", "pressure.memory.full")];
const IO_PRESSURE: PressureMetricNames = [("some", "pressure.io.some"), ("full", "pressure.io.full")];
const IRQ_PRESSURE: PressureMetricNames = [("some", "pressure.irq.some"), ("full", "pressure.irq.full")];

/// Parses `/proc/pressure/cpu`.
pub fn parse_cpu_pressure(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    parse_pressure(content, &CPU_PRESSURE, emit);
}
/// Parses `/proc/pressure/memory`.
pub fn parse_memory_pressure(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    parse_pressure(content, &MEMORY_PRESSURE, emit);
}
/// Parses `/proc/pressure/io`.
pub fn parse_io_pressure(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    parse_pressure(content, &IO_PRESSURE, emit);
}
/// Parses `/proc/pressure/irq`.
pub fn parse_irq_pressure(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    parse_pressure(content, &IRQ_PRESSURE, emit);
}

/// Parses PSI lines such as `some avg10=0.00 avg60=0.00 avg300=0.00 total=0`. `total` is the stall time in
/// microseconds.
fn parse_pressure(content: &[u8], names: &PressureMetricNames, emit: &mut EmitMetricCallback<'_>) {
    for line in lines(content) {
        let total = words(line)
            .find_map(|word| word.strip_prefix(b"total="))
            .and_then(parse_number::<u64>);
        let name = names
            .iter()
            .find(|(label, _)| words(line).next() == Some(label.as_bytes()));
        if let (Some((_, name)), Some(total)) = (name, total) {
            emit(&[("metric", name)], MetricValue::Counter(total));
        }
    }
}

/// Parses `/proc/schedstat`, with lines such as `cpu0 0 0 0 0 0 0 1 2 3`. The last three fields are the run
/// time in nanoseconds, the run queue wait time in nanoseconds, and the number of time slices.
pub fn parse_schedstat(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    for line in lines(content) {
        let Some(core) = line.strip_prefix(b"cpu") else {
            continue;
        };
        let core = text(words(core).next().unwrap_or_default());
        let numbers: Vec<u64> = words(line).skip(1).map_while(parse_number).collect();
        let last = numbers.last_chunk::<3>().into_iter().flatten();
        for (name, value) in ["schedule.running", "schedule.waiting", "schedule.turns"]
            .iter()
            .zip(last)
        {
            emit(&[("core", &core), ("metric", name)], MetricValue::Counter(*value));
        }
    }
}

/// The counter columns of `/proc/net/softnet_stat`. The other columns are obsolete or are not counters.
const SOFTNET_COLUMNS: [(usize, &str); 5] = [
    (0, "packets.processed"),
    (1, "packets.dropped"),
    (2, "packets.squeezed"),
    (9, "packets.steered"),
    (10, "packets.limited"),
];
/// Index of the `/proc/net/softnet_stat` column that holds the CPU number. If a kernel lacks this column, the
/// line index is the CPU number.
const SOFTNET_CPU_COLUMN: usize = 12;
/// Number of columns in `/proc/net/softnet_stat` on the oldest kernels.
const SOFTNET_MIN_COLUMNS: usize = 9;

/// Parses `/proc/net/softnet_stat`, which has one line of hexadecimal numbers per CPU.
pub fn parse_softnet_stat(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    for (index, line) in lines(content).enumerate() {
        let hexadecimal = |word: &[u8]| u64::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok();
        let numbers: Vec<u64> = words(line).map_while(hexadecimal).collect();
        if numbers.len() < SOFTNET_MIN_COLUMNS {
            continue;
        }
        let core = numbers
            .get(SOFTNET_CPU_COLUMN)
            .copied()
            .unwrap_or(index as u64)
            .to_string();
        for (column, name) in SOFTNET_COLUMNS {
            if let Some(value) = numbers.get(column) {
                emit(&[("core", &core), ("metric", name)], MetricValue::Counter(*value));
            }
        }
    }
}

/// Parses `/proc/interrupts` and sums each interrupt over all CPUs. Per-CPU values would create thousands of
/// series.
pub fn parse_interrupts(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    each_interrupt(content, |key, counts| {
        let sum = counts.iter().fold(0u64, |sum, count| sum.saturating_add(*count));
        let [devices, info, kind] = key;
        emit(
            &[devices, info, ("metric", "interrupts"), kind],
            MetricValue::Counter(sum),
        );
    });
}

/// Calls `visit` with the labels and per-CPU counts of each line of `/proc/interrupts`.
///
/// A line has one column per online CPU, followed by either the interrupt chip and the devices, or a
/// description. The counts are indexed by CPU number and are 0 for offline CPUs.
pub fn each_interrupt(content: &[u8], mut visit: impl FnMut([(&str, &str); 3], &[u64])) {
    let mut lines = lines(content);
    let head = words(lines.next().unwrap_or_default());
    let cpus: Vec<u16> = head
        .filter_map(|word| parse_number(word.strip_prefix(b"CPU")?))
        .collect();
    let Some(last) = cpus.iter().max() else {
        return;
    };
    let mut counts = vec![0; usize::from(*last) + 1];
    for line in lines {
        let mut words = words(line).peekable();
        let Some(kind) = words.next().and_then(|word| word.strip_suffix(b":")) else {
            continue;
        };
        // Skip lines without counts, such as `FIQ:  usb_fiq` on a Raspberry Pi.
        if words.peek().copied().and_then(parse_number::<u64>).is_none() {
            continue;
        }
        for cpu in &cpus {
            let count = words.peek().copied().and_then(parse_number::<u64>);
            if count.is_some() {
                words.next();
            }
            if let Some(slot) = counts.get_mut(usize::from(*cpu)) {
                *slot = count.unwrap_or(0);
            }
        }
        let rest: Vec<_> = words.map(text).collect();
        let (info, devices) = match parse_number::<u64>(kind) {
            Some(_) => rest.split_at(rest.len().min(1)),
            None => (&rest[..], &[][..]),
        };
        let (devices, info) = (devices.join(" "), info.join(" "));
        visit(
            [("devices", &devices), ("info", &info), ("type", &text(kind))],
            &counts,
        );
    }
}

/// Counts the entries of `/proc/net/arp` per interface. The interface is the last field of each line.
pub fn parse_arp(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    let mut counts: BTreeMap<&[u8], u64> = BTreeMap::new();
    for interface in lines(content)
        .skip(1)
        .filter(|line| words(line).count() == 6)
        .filter_map(|line| words(line).last())
    {
        *counts.entry(interface).or_default() += 1;
    }
    for (interface, count) in counts {
        emit(
            &[("interface", &text(interface)), ("metric", "neighbours")],
            gauge(count),
        );
    }
}
