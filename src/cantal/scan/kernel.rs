//! Parsers for kernel activity in `/proc`: events, pressure (PSI), sockets, packets and interrupts. As in the
//! `system` module, each parser takes the file contents and emits labels and values.

use std::collections::BTreeMap;

use super::machine::{level, lines, text, words, Emit};
use super::processes::units;
use crate::metrics::values::Value;
use crate::sys::proc::{number, numbers};

/// Lines of `/proc/stat` whose first number is recorded: key, metric name, and whether it is a counter.
const EVENTS: [(&[u8], &str, bool); 5] = [
    (b"ctxt", "kernel.context_switches", true),
    (b"intr", "kernel.interrupts", true),
    (b"processes", "kernel.forks", true),
    (b"procs_running", "kernel.running", false),
    (b"procs_blocked", "kernel.blocked", false),
];

/// Metric names of the per-CPU time columns of `/proc/stat`. The unit is clock ticks.
const CORE: [&str; 10] = [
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
pub fn events(content: &[u8], emit: &mut Emit<'_>) {
    for line in lines(content) {
        let mut words = line.splitn(2, |b| *b == b' ');
        let (Some(name), Some(rest)) = (words.next(), words.next()) else {
            continue;
        };
        if let Some(core) = name.strip_prefix(b"cpu").filter(|core| !core.is_empty()) {
            for (name, ticks) in CORE.iter().zip(numbers(rest)) {
                emit(&[("core", &text(core)), ("metric", name)], Value::Counter(ticks));
            }
            continue;
        }
        let known = EVENTS.iter().find(|(label, ..)| *label == name);
        if let (Some((_, name, counts)), Some(value)) = (known, numbers(rest).next()) {
            emit(
                &[("metric", name)],
                if *counts {
                    Value::Counter(value)
                } else {
                    level(value)
                },
            );
        }
    }
}

/// The `nr_` fields of `/proc/vmstat` that are counters instead of gauges.
const COUNTS: [&[u8]; 6] = [
    b"nr_dirtied",
    b"nr_foll_pin_acquired",
    b"nr_foll_pin_released",
    b"nr_vmscan_immediate_reclaim",
    b"nr_vmscan_write",
    b"nr_written",
];

/// Parses `/proc/vmstat`, with lines such as `pgfault 123`. Most `nr_` fields are gauges of current page
/// counts.
pub fn memory_events(content: &[u8], emit: &mut Emit<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let (Some(label), Some(value)) = (words.next(), words.next().and_then(number::<u64>)) else {
            continue;
        };
        name.clear();
        name.extend(["vmstat.", &text(label)]);
        let is_level = label.starts_with(b"nr_") && !COUNTS.contains(&label);
        let value = if is_level || label == b"workingset_nodes" {
            level(value)
        } else {
            Value::Counter(value)
        };
        emit(&[("metric", &name)], value);
    }
}

/// Parses `/proc/net/snmp6`, with lines such as `Ip6InReceives 123`. The protocol name ends at the `6`.
pub fn protocols6(content: &[u8], emit: &mut Emit<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let (Some(label), Some(value)) = (words.next(), words.next().and_then(number::<u64>)) else {
            continue;
        };
        let label = text(label);
        let Some((protocol, field)) = label.split_once('6') else {
            continue;
        };
        name.clear();
        name.extend(["net.", protocol, "6.", field]);
        emit(&[("metric", &name)], Value::Counter(value));
    }
}

/// Parses `/proc/net/sockstat`, with lines such as `TCP: inuse 1 orphan 0 mem 3`. `mem` is in pages.
pub fn sockets(content: &[u8], emit: &mut Emit<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let protocol = text(words.next().unwrap_or_default());
        while let (Some(field), Some(value)) = (words.next(), words.next()) {
            let Some(value) = number::<u64>(value) else { break };
            name.clear();
            name.extend(["sockstat.", protocol.trim_end_matches(':'), ".", &text(field)]);
            emit(&[("metric", &name)], level(value));
            if field == b"mem" {
                name.push_str("_bytes");
                emit(&[("metric", &name)], level(value.saturating_mul(units().page)));
            }
        }
    }
}

/// Metric names for the two lines of a PSI file: `some` (at least one task stalled) and `full` (all tasks
/// stalled).
type Pressure = [(&'static str, &'static str); 2];
const PROCESSORS: Pressure = [("some", "pressure.cpu.some"), ("full", "pressure.cpu.full")];
const MEMORY: Pressure = [("some", "pressure.memory.some"), ("full", "pressure.memory.full")];
const DISKS: Pressure = [("some", "pressure.io.some"), ("full", "pressure.io.full")];
const INTERRUPTS: Pressure = [("some", "pressure.irq.some"), ("full", "pressure.irq.full")];

/// Parses `/proc/pressure/cpu`.
pub fn processor_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &PROCESSORS, emit);
}
/// Parses `/proc/pressure/memory`.
pub fn memory_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &MEMORY, emit);
}
/// Parses `/proc/pressure/io`.
pub fn disk_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &DISKS, emit);
}
/// Parses `/proc/pressure/irq`.
pub fn interrupt_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &INTERRUPTS, emit);
}

/// Parses PSI lines such as `some avg10=0.00 avg60=0.00 avg300=0.00 total=0`. `total` is the stall time in
/// microseconds.
fn pressure(content: &[u8], names: &Pressure, emit: &mut Emit<'_>) {
    for line in lines(content) {
        let total = words(line)
            .find_map(|word| word.strip_prefix(b"total="))
            .and_then(number::<u64>);
        let name = names
            .iter()
            .find(|(label, _)| words(line).next() == Some(label.as_bytes()));
        if let (Some((_, name)), Some(total)) = (name, total) {
            emit(&[("metric", name)], Value::Counter(total));
        }
    }
}

/// Parses `/proc/schedstat`, with lines such as `cpu0 0 0 0 0 0 0 1 2 3`. The last three fields are the run
/// time in nanoseconds, the run queue wait time in nanoseconds, and the number of time slices.
pub fn schedule(content: &[u8], emit: &mut Emit<'_>) {
    for line in lines(content) {
        let Some(core) = line.strip_prefix(b"cpu") else {
            continue;
        };
        let core = text(words(core).next().unwrap_or_default());
        let numbers: Vec<u64> = words(line).skip(1).map_while(number).collect();
        let last = numbers.last_chunk::<3>().into_iter().flatten();
        for (name, value) in ["schedule.running", "schedule.waiting", "schedule.turns"]
            .iter()
            .zip(last)
        {
            emit(&[("core", &core), ("metric", name)], Value::Counter(*value));
        }
    }
}

/// The counter columns of `/proc/net/softnet_stat`. The other columns are obsolete or are not counters.
const PACKETS: [(usize, &str); 5] = [
    (0, "packets.processed"),
    (1, "packets.dropped"),
    (2, "packets.squeezed"),
    (9, "packets.steered"),
    (10, "packets.limited"),
];
/// Index of the column with the CPU number. If a kernel lacks this column, the line index is the CPU number.
const PACKETS_CORE: usize = 12;
/// Number of columns in `/proc/net/softnet_stat` on the oldest kernels.
const PACKETS_FEWEST: usize = 9;

/// Parses `/proc/net/softnet_stat`, which has one line of hexadecimal numbers per CPU.
pub fn packets(content: &[u8], emit: &mut Emit<'_>) {
    for (index, line) in lines(content).enumerate() {
        let hexadecimal = |word: &[u8]| u64::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok();
        let numbers: Vec<u64> = words(line).map_while(hexadecimal).collect();
        if numbers.len() < PACKETS_FEWEST {
            continue;
        }
        let core = numbers
            .get(PACKETS_CORE)
            .copied()
            .unwrap_or(index as u64)
            .to_string();
        for (column, name) in PACKETS {
            if let Some(value) = numbers.get(column) {
                emit(&[("core", &core), ("metric", name)], Value::Counter(*value));
            }
        }
    }
}

/// Parses `/proc/interrupts` and sums each interrupt over all CPUs. Per-CPU values would create thousands of
/// series.
pub fn interrupts(content: &[u8], emit: &mut Emit<'_>) {
    each_interrupt(content, |key, counts| {
        let sum = counts.iter().fold(0u64, |sum, count| sum.saturating_add(*count));
        let [devices, info, kind] = key;
        emit(
            &[devices, info, ("metric", "interrupts"), kind],
            Value::Counter(sum),
        );
    });
}

/// Calls `visit` with the labels and per-CPU counts of each line of `/proc/interrupts`.
///
/// A line has one column per online CPU, followed by either the interrupt chip and the devices, or a
/// description. The counts are indexed by CPU number and are 0 for offline CPUs.
pub fn each_interrupt(content: &[u8], mut take: impl FnMut([(&str, &str); 3], &[u64])) {
    let mut lines = lines(content);
    let head = words(lines.next().unwrap_or_default());
    let processors: Vec<u16> = head
        .filter_map(|word| number(word.strip_prefix(b"CPU")?))
        .collect();
    let Some(last) = processors.iter().max() else {
        return;
    };
    let mut counts = vec![0; usize::from(*last) + 1];
    for line in lines {
        let mut words = words(line).peekable();
        let Some(kind) = words.next().and_then(|word| word.strip_suffix(b":")) else {
            continue;
        };
        // Skip lines without counts, such as `FIQ:  usb_fiq` on a Raspberry Pi.
        if words.peek().copied().and_then(number::<u64>).is_none() {
            continue;
        }
        for processor in &processors {
            let count = words.peek().copied().and_then(number::<u64>);
            if count.is_some() {
                words.next();
            }
            if let Some(place) = counts.get_mut(usize::from(*processor)) {
                *place = count.unwrap_or(0);
            }
        }
        let rest: Vec<_> = words.map(text).collect();
        let (info, devices) = match number::<u64>(kind) {
            Some(_) => rest.split_at(rest.len().min(1)),
            None => (&rest[..], &[][..]),
        };
        let (devices, info) = (devices.join(" "), info.join(" "));
        take(
            [("devices", &devices), ("info", &info), ("type", &text(kind))],
            &counts,
        );
    }
}

/// Counts the entries of `/proc/net/arp` per interface. The interface is the last field of each line.
pub fn neighbours(content: &[u8], emit: &mut Emit<'_>) {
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
            level(count),
        );
    }
}
