//! Parsers for the system-wide files in `/proc` (see proc(5)). Each parser takes the file contents and emits
//! labels and values.
//!
//! Kernel versions add columns and omit lines, so columns are identified by the header where there is one,
//! and each line may have its own length. An unparsable field is skipped without affecting the others.

use std::borrow::Cow;

use super::{kernel, raid};
use crate::metrics::values::Value;
use crate::sys::proc::{number, numbers};

/// Callback that receives the labels and value of one parsed metric.
pub type Emit<'a> = dyn FnMut(&[(&str, &str)], Value) + 'a;

/// The path of a file relative to `/proc`, and its parser.
pub type Source = (&'static str, fn(&[u8], &mut Emit<'_>));

/// The system-wide `/proc` files that are read on every scan.
pub const SOURCES: [Source; 23] = [
    ("uptime", uptime),
    ("loadavg", load),
    ("sys/fs/file-nr", open_files),
    ("stat", processors),
    ("meminfo", memory),
    ("spl/kstat/zfs/arcstats", super::memory::cache_of_zfs),
    ("net/dev", interfaces),
    ("net/netstat", protocols),
    ("diskstats", disks),
    ("mdstat", raid::arrays),
    ("net/snmp", protocols),
    ("net/snmp6", kernel::protocols6),
    ("net/sockstat", kernel::sockets),
    ("net/sockstat6", kernel::sockets),
    ("vmstat", kernel::memory_events),
    ("pressure/cpu", kernel::processor_pressure),
    ("pressure/memory", kernel::memory_pressure),
    ("pressure/io", kernel::disk_pressure),
    ("pressure/irq", kernel::interrupt_pressure),
    ("schedstat", kernel::schedule),
    ("interrupts", kernel::interrupts),
    ("net/softnet_stat", kernel::packets),
    ("net/arp", kernel::neighbours),
];

/// Metric names of the total CPU time columns of `/proc/stat`. The unit is clock ticks.
const CPU: [&str; 10] = [
    "cpu.user",
    "cpu.nice",
    "cpu.system",
    "cpu.idle",
    "cpu.iowait",
    "cpu.irq",
    "cpu.softirq",
    "cpu.steal",
    "cpu.guest",
    "cpu.guest_nice",
];

/// Columns of `/proc/diskstats`: metric name, multiplier, and whether it is a counter. Sectors are always 512
/// bytes here, regardless of the disk's sector size.
const DISK: [(&str, u64, bool); 17] = [
    ("disk.read.ops", 1, true),
    ("disk.read.merges", 1, true),
    ("disk.read.bytes", 512, true),
    ("disk.read.time", 1, true),
    ("disk.write.ops", 1, true),
    ("disk.write.merges", 1, true),
    ("disk.write.bytes", 512, true),
    ("disk.write.time", 1, true),
    ("disk.in_progress", 1, false),
    ("disk.time", 1, true),
    ("disk.weighted_time", 1, true),
    ("disk.discard.ops", 1, true),
    ("disk.discard.merges", 1, true),
    ("disk.discard.bytes", 512, true),
    ("disk.discard.time", 1, true),
    ("disk.flush.ops", 1, true),
    ("disk.flush.time", 1, true),
];

/// The columns that partitions had before Linux 2.6.25, as indexes into `DISKSTATS_COLUMNS`.
const OLD_PARTITION: [usize; 4] = [0, 2, 4, 6];

pub(super) fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|b| *b == b'\n').filter(|line| !line.is_empty())
}

pub(super) fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty())
}

pub(super) fn text(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(word)
}

fn float(word: &[u8]) -> Option<Value> {
    std::str::from_utf8(word).ok()?.parse().ok().map(Value::Float)
}

pub(super) fn level(number: u64) -> Value {
    Value::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Parses `/proc/uptime`, such as `12345.67 2345.67`: the seconds since boot and the idle seconds of all
/// CPUs.
fn uptime(content: &[u8], emit: &mut Emit<'_>) {
    for (name, word) in ["uptime", "idle_time"].iter().zip(words(content)) {
        float(word)
            .into_iter()
            .for_each(|value| emit(&[("metric", name)], value));
    }
}

/// Parses `/proc/loadavg`, such as `0.21 0.40 0.50 1/719 12345`.
fn load(content: &[u8], emit: &mut Emit<'_>) {
    let words: Vec<&[u8]> = words(content).collect();
    for (name, word) in ["load_avg_1min", "load_avg_5min", "load_avg_15min"]
        .iter()
        .zip(&words)
    {
        float(word)
            .into_iter()
            .for_each(|value| emit(&[("metric", name)], value));
    }
    let counts = words
        .get(3)
        .into_iter()
        .flat_map(|word| word.split(|b| *b == b'/'));
    let rest = counts.chain(words.get(4).copied());
    for (name, word) in ["proc_runnable", "proc_total", "last_pid"].iter().zip(rest) {
        number(word)
            .into_iter()
            .for_each(|n| emit(&[("metric", name)], level(n)));
    }
}

fn open_files(content: &[u8], emit: &mut Emit<'_>) {
    // Skip the middle field, the number of free file handles, which is always 0 since Linux 2.6.
    for (name, value) in ["open_files", "open_files_limit"]
        .iter()
        .zip(numbers(content).step_by(2))
    {
        emit(&[("metric", name)], level(value));
    }
}

/// Parses `/proc/stat`: the total CPU times in the first line, then the per-CPU times and event counters.
fn processors(content: &[u8], emit: &mut Emit<'_>) {
    // Use the last `cpu` line, because lxcfs 4.0.3 emits an extra line of zeros before the real one.
    let all = lines(content).map_while(|line| line.strip_prefix(b"cpu ")).last();
    for (name, ticks) in CPU.iter().zip(numbers(all.unwrap_or_default())) {
        emit(&[("metric", name)], Value::Counter(ticks));
    }
    kernel::events(content, emit);
}

/// Parses `/proc/meminfo`, with lines such as `MemTotal:  123 kB`. Some lines have no unit.
fn memory(content: &[u8], emit: &mut Emit<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let (Some(label), Some(value)) = (words.next(), words.next().and_then(number::<u64>)) else {
            continue;
        };
        let value = match (words.next(), words.next()) {
            (None, _) => value,
            // Larger values are negative differences that wrapped around, which lxcfs can report.
            (Some(b"kB"), None) if value < 1 << 53 => value * 1024,
            _ => continue,
        };
        name.clear();
        name.push_str("memory.");
        name.push_str(&text(label.strip_suffix(b":").unwrap_or(label)));
        emit(&[("metric", &name)], level(value));
    }
}

/// Parses `/proc/net/dev`. In its two header lines, `|` separates the receive columns from the transmit
/// columns. Each further line starts with an interface name, which may contain colons and may be followed by
/// the first number without a space.
fn interfaces(content: &[u8], emit: &mut Emit<'_>) {
    let mut lines = lines(content).skip(1);
    let mut parts = lines.next().unwrap_or_default().split(|b| *b == b'|').skip(1);
    let mut names = Vec::new();
    for side in ["rx", "tx"] {
        let columns = words(parts.next().unwrap_or_default());
        names.extend(columns.map(|column| format!("net.interface.{side}.{}", text(column))));
    }
    for line in lines {
        let Some(colon) = line.iter().rposition(|b| *b == b':') else {
            continue;
        };
        let (interface, values) = line.split_at(colon);
        let interface = text(interface.trim_ascii());
        for (name, count) in names.iter().zip(numbers(values.get(1..).unwrap_or_default())) {
            emit(
                &[("interface", &interface), ("metric", name)],
                Value::Counter(count),
            );
        }
    }
}

/// Fields of `/proc/net/snmp` that are gauges or settings instead of counters (RFC 4022, RFC 4293).
const LEVELS: [&[u8]; 7] = [
    b"CurrEstab",
    b"DefaultTTL",
    b"Forwarding",
    b"MaxConn",
    b"RtoAlgorithm",
    b"RtoMax",
    b"RtoMin",
];

/// Parses `/proc/net/snmp` or `/proc/net/netstat`, which consist of line pairs such as `TcpExt: NAME NAME`
/// and `TcpExt: 1 2`.
fn protocols(content: &[u8], emit: &mut Emit<'_>) {
    let mut lines = lines(content);
    let mut name = String::new();
    while let (Some(names), Some(values)) = (lines.next(), lines.next()) {
        let (mut names, mut values) = (words(names), words(values));
        let protocol = names.next();
        if protocol != values.next() {
            return;
        }
        let protocol = text(protocol.unwrap_or_default());
        for (field, value) in names.zip(values) {
            let value = match number(value) {
                Some(value) if LEVELS.contains(&field) => level(value),
                Some(value) => Value::Counter(value),
                // `MaxConn` is -1 if there is no connection limit.
                None if (field, value) == (b"MaxConn", b"-1") => Value::Integer(-1),
                None => continue,
            };
            name.clear();
            name.extend(["net.", protocol.trim_end_matches(':'), ".", &text(field)]);
            emit(&[("metric", &name)], value);
        }
    }
}

/// Parses `/proc/diskstats`. Each line has `MAJOR MINOR NAME`, followed by `DISKSTATS_COLUMNS` or
/// `OLD_PARTITION_COLUMNS`.
fn disks(content: &[u8], emit: &mut Emit<'_>) {
    for line in lines(content) {
        let mut words = words(line).skip(2);
        let Some(device) = words
            .next()
            .filter(|d| !d.starts_with(b"ram") && !d.starts_with(b"loop"))
        else {
            continue;
        };
        let device = text(device);
        let values: Vec<Option<u64>> = words.map(number).collect();
        let is_old = values.len() == OLD_PARTITION.len();
        for (index, value) in values.into_iter().enumerate() {
            let column = if is_old {
                OLD_PARTITION.get(index).copied()
            } else {
                Some(index)
            };
            let (Some(value), Some((name, unit, grows))) = (value, column.and_then(|c| DISK.get(c))) else {
                continue;
            };
            let value = value.saturating_mul(*unit);
            let value = if *grows {
                Value::Counter(value)
            } else {
                level(value)
            };
            emit(&[("device", &device), ("metric", name)], value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `content` as the file `name`. Each value is returned with its label values joined by spaces,
    /// such as `sda disk.read.ops`.
    fn read(name: &str, content: &[u8]) -> Vec<(String, Value)> {
        let (_, parse) = SOURCES.iter().find(|(known, _)| *known == name).unwrap();
        let mut found = Vec::new();
        parse(content, &mut |pairs, value| {
            let values: Vec<&str> = pairs.iter().map(|(_, value)| *value).collect();
            found.push((values.join(" "), value));
        });
        found
    }

    fn get(found: &[(String, Value)], name: &str) -> Option<Value> {
        found
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.clone())
    }

    #[test]
    fn times_and_loads() {
        let uptime = read("uptime", b"1124.30 86.18\n");
        assert_eq!(get(&uptime, "uptime"), Some(Value::Float(1124.3)));
        let load = read("loadavg", b"5.78 0.40 0.50 7/199 12345\n");
        assert_eq!(load.len(), 6);
        assert_eq!(get(&load, "load_avg_1min"), Some(Value::Float(5.78)));
        assert_eq!(get(&load, "proc_total"), Some(Value::Integer(199)));
        assert_eq!(get(&load, "last_pid"), Some(Value::Integer(12345)));
        let stat = read(
            "stat",
            b"cpu  1 2 3 4 5 6 7\ncpu3 9 8\nbtime 5\nintr 70 1 2\nprocs_running 2\n",
        );
        assert_eq!(
            (stat.len(), get(&stat, "cpu.softirq")),
            (11, Some(Value::Counter(7)))
        );
        assert_eq!(get(&stat, "3 core.nice"), Some(Value::Counter(8)));
        assert_eq!(get(&stat, "kernel.interrupts"), Some(Value::Counter(70)));
        assert_eq!(get(&stat, "kernel.running"), Some(Value::Integer(2)));
        let files = read("sys/fs/file-nr", b"1024\t0\t99\n");
        assert_eq!(
            (files.len(), get(&files, "open_files_limit")),
            (2, Some(Value::Integer(99)))
        );
    }

    /// See lxc/lxcfs#406 and bosun-monitor/bosun#647.
    #[test]
    fn what_is_no_count_gives_no_zero() {
        let stat = read(
            "stat",
            b"cpu  0 0 0 0 0 0 0 0 0 0\ncpu  57589 20 24452 2480547\ncpu0 28354\n",
        );
        assert_eq!(get(&stat, "cpu.user"), Some(Value::Counter(57589)));
        assert_eq!(read("interrupts", b"  CPU0\nFIQ:   usb_fiq\nErr:  0\n").len(), 1);
    }

    #[test]
    fn memory_in_bytes_and_tables_left_out() {
        let text = b"        total:    used:\nMem:  260579328 136073216\nMemTotal:  2 kB\nActive(anon): 1 kB\nHugePages_Total:  7\nX: 1 MB\n";
        let found = read("meminfo", text);
        assert_eq!(found.len(), 3);
        assert_eq!(get(&found, "memory.MemTotal"), Some(Value::Integer(2048)));
        assert_eq!(get(&found, "memory.HugePages_Total"), Some(Value::Integer(7)));
    }

    #[test]
    fn interfaces_by_their_headings() {
        let text = b"Inter-|   Receive       |  Transmit\n face |bytes packets|bytes colls\n  eth0:1 2 3 4\neth0:1: 5 6 7 8\n\xff: 1 2 3 4\n";
        let found = read("net/dev", text);
        assert_eq!(found.len(), 12);
        assert_eq!(
            get(&found, "eth0 net.interface.tx.colls"),
            Some(Value::Counter(4))
        );
        assert_eq!(
            get(&found, "eth0:1 net.interface.rx.packets"),
            Some(Value::Counter(6))
        );
        assert!(get(&found, "\u{fffd} net.interface.rx.bytes").is_some());
    }

    #[test]
    fn protocols_by_their_names_until_lines_do_not_match() {
        let found = read(
            "net/netstat",
            b"TcpExt: A B C\nTcpExt: 1 -1 3\nIpExt: X\nOther: 1\nZ: A\nZ: 1\n",
        );
        let expected = [("net.TcpExt.A", 1), ("net.TcpExt.C", 3)];
        assert_eq!(
            found,
            expected.map(|(name, value)| (name.to_string(), Value::Counter(value)))
        );
    }

    #[test]
    fn open_connections_are_a_quantity() {
        let found = read(
            "net/snmp",
            b"Tcp: RtoMin MaxConn CurrEstab InSegs\nTcp: 200 -1 44 9\n",
        );
        let expected = [
            ("net.Tcp.RtoMin", Value::Integer(200)),
            ("net.Tcp.MaxConn", Value::Integer(-1)),
            ("net.Tcp.CurrEstab", Value::Integer(44)),
            ("net.Tcp.InSegs", Value::Counter(9)),
        ];
        assert_eq!(found, expected.map(|(name, value)| (name.to_string(), value)));
        let found = read(
            "vmstat",
            b"nr_dirty 5\nnr_dirtied 900\nworkingset_nodes 7\npgfault 8\n",
        );
        let expected = [
            ("vmstat.nr_dirty", Value::Integer(5)),
            ("vmstat.nr_dirtied", Value::Counter(900)),
            ("vmstat.workingset_nodes", Value::Integer(7)),
            ("vmstat.pgfault", Value::Counter(8)),
        ];
        assert_eq!(found, expected.map(|(name, value)| (name.to_string(), value)));
    }

    #[test]
    fn disks_of_all_kernels() {
        let text = b"8 0 sda 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17\n8 1 sda1 1 2 3 4\n7 0 loop0 1 2 3 4\n1 0 ram0 1\n8\n";
        let found = read("diskstats", text);
        assert_eq!(found.len(), 21);
        assert_eq!(get(&found, "sda disk.read.bytes"), Some(Value::Counter(1536)));
        assert_eq!(get(&found, "sda disk.in_progress"), Some(Value::Integer(9)));
        assert_eq!(get(&found, "sda1 disk.write.bytes"), Some(Value::Counter(2048)));
    }

    #[test]
    fn nonsense_gives_nothing() {
        for (name, _) in SOURCES {
            for text in [
                &b""[..],
                b"\n\n",
                b"|||\n:\n",
                b"cpu",
                b"a b c d e f",
                b"\xff\xfe\n|\xff|\n\xff",
            ] {
                assert_eq!(read(name, text), [], "{name} {text:?}");
            }
        }
    }
}
