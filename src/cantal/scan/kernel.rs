//! What the kernel does: events, waiting for want of something, sockets, packets, interrupts. Texts go in,
//! names and values come out, as in `machine`.

use std::collections::BTreeMap;

use super::machine::{level, lines, text, words, Emit};
use super::processes::units;
use crate::metrics::values::Value;
use crate::sys::proc::{number, numbers};

/// Lines of `stat` with one number, or with one in front of many.
const EVENTS: [(&[u8], &str, bool); 5] = [
    (b"ctxt", "kernel.context_switches", true),
    (b"intr", "kernel.interrupts", true),
    (b"processes", "kernel.forks", true),
    (b"procs_running", "kernel.running", false),
    (b"procs_blocked", "kernel.blocked", false),
];

/// Times of one processor, clock ticks.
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

/// Lines of `stat` but the first: a processor that is off has none.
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

/// Those called `nr_` that count since the start.
const COUNTS: [&[u8]; 6] = [
    b"nr_dirtied",
    b"nr_foll_pin_acquired",
    b"nr_foll_pin_released",
    b"nr_vmscan_immediate_reclaim",
    b"nr_vmscan_write",
    b"nr_written",
];

/// `vmstat`: `pgfault 123`. Most of those called `nr_` are numbers of pages that there are now.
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

/// `net/snmp6`: `Ip6InReceives 123`, where the protocol ends with the 6.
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

/// `net/sockstat`: `TCP: inuse 1 orphan 0 mem 3`, where memory is in pages.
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

/// Names of the lines of a file of `pressure`: some work waits, all work does.
type Pressure = [(&'static str, &'static str); 2];
const PROCESSORS: Pressure = [("some", "pressure.cpu.some"), ("full", "pressure.cpu.full")];
const MEMORY: Pressure = [("some", "pressure.memory.some"), ("full", "pressure.memory.full")];
const DISKS: Pressure = [("some", "pressure.io.some"), ("full", "pressure.io.full")];
const INTERRUPTS: Pressure = [("some", "pressure.irq.some"), ("full", "pressure.irq.full")];

/// `pressure/cpu`, as the three after it.
pub fn processor_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &PROCESSORS, emit);
}
/// `pressure/memory`
pub fn memory_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &MEMORY, emit);
}
/// `pressure/io`
pub fn disk_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &DISKS, emit);
}
/// `pressure/irq`
pub fn interrupt_pressure(content: &[u8], emit: &mut Emit<'_>) {
    pressure(content, &INTERRUPTS, emit);
}

/// `some avg10=0.00 avg60=0.00 avg300=0.00 total=0`: microseconds in which work had to wait.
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

/// `schedstat`: `cpu0 0 0 0 0 0 0 1 2 3`. The last three are nanoseconds of work, nanoseconds in which work
/// waited, and turns.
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

/// Columns of `net/softnet_stat` that are counts; the others were given up, or are no counts.
const PACKETS: [(usize, &str); 5] = [
    (0, "packets.processed"),
    (1, "packets.dropped"),
    (2, "packets.squeezed"),
    (9, "packets.steered"),
    (10, "packets.limited"),
];
/// The column with the number of the processor. Where there is none, the line is the processor.
const PACKETS_CORE: usize = 12;
/// Columns of the oldest kernels.
const PACKETS_FEWEST: usize = 9;

/// `net/softnet_stat`: hexadecimal numbers, a line for each processor.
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

/// `interrupts`, summed up over the processors: with each of them apart there would be thousands of series.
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

/// A column for each processor, then the chip and who listens, or in words what it is. `take` gets these words and the counts,
/// by the numbers of the processors: those that are off have no column, and 0 here.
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
        // `FIQ:  usb_fiq` of a Raspberry Pi is not counted.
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

/// `net/arp`: known neighbours of each interface, which is the last word of a line.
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
