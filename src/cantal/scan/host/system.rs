//! Parsers for the system-wide files in `/proc` (see proc(5)). Each parser takes the file contents and emits
//! labels and values.
//!
//! Kernel versions add columns and omit lines, so columns are identified by the header where there is one,
//! and each line may have its own length. An unparsable field is skipped without affecting the others.

use common::metrics::values::MetricValue;
use sys::proc::{parse_number, parse_numbers};

use super::{kernel, memory, raid};
use crate::scan::parse::{EmitMetricCallback, gauge, lines, text, words};

/// The path of a file relative to `/proc`, and its parser.
pub type ProcFileParser = (&'static str, fn(&[u8], &mut EmitMetricCallback<'_>));

/// The system-wide `/proc` files that are read on every scan.
pub const PROC_FILE_PARSERS: [ProcFileParser; 23] = [
    ("uptime", parse_uptime),
    ("loadavg", parse_loadavg),
    ("sys/fs/file-nr", parse_file_nr),
    ("stat", parse_stat),
    ("meminfo", parse_meminfo),
    ("spl/kstat/zfs/arcstats", memory::parse_zfs_arcstats),
    ("net/dev", parse_net_dev),
    ("net/netstat", parse_protocol_stats),
    ("diskstats", parse_diskstats),
    ("mdstat", raid::parse_mdstat),
    ("net/snmp", parse_protocol_stats),
    ("net/snmp6", kernel::parse_snmp6),
    ("net/sockstat", kernel::parse_sockstat),
    ("net/sockstat6", kernel::parse_sockstat),
    ("vmstat", kernel::parse_vmstat),
    ("pressure/cpu", kernel::parse_cpu_pressure),
    ("pressure/memory", kernel::parse_memory_pressure),
    ("pressure/io", kernel::parse_io_pressure),
    ("pressure/irq", kernel::parse_irq_pressure),
    ("schedstat", kernel::parse_schedstat),
    ("interrupts", kernel::parse_interrupts),
    ("net/softnet_stat", kernel::parse_softnet_stat),
    ("net/arp", kernel::parse_arp),
];

/// Metric names of the total CPU time columns of `/proc/stat`. The unit is clock ticks.
const TOTAL_CPU_METRICS: [&str; 10] = [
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
const DISKSTATS_COLUMNS: [(&str, u64, bool); 17] = [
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

/// Before Linux 2.6.25, `/proc/diskstats` had only these four columns for a partition. The values are indexes
/// into `DISKSTATS_COLUMNS`.
const OLD_PARTITION_COLUMNS: [usize; 4] = [0, 2, 4, 6];

fn float(word: &[u8]) -> Option<MetricValue> {
    std::str::from_utf8(word)
        .ok()?
        .parse()
        .ok()
        .map(MetricValue::Float)
}

/// Parses `/proc/uptime`, such as `12345.67 2345.67`: the seconds since boot and the idle seconds of all
/// CPUs.
fn parse_uptime(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    for (name, word) in ["uptime", "idle_time"].iter().zip(words(content)) {
        float(word)
            .into_iter()
            .for_each(|value| emit(&[("metric", name)], value));
    }
}

/// Parses `/proc/loadavg`, such as `0.21 0.40 0.50 1/719 12345`.
fn parse_loadavg(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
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
        parse_number(word)
            .into_iter()
            .for_each(|n| emit(&[("metric", name)], gauge(n)));
    }
}

fn parse_file_nr(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    // Skip the middle field, the number of free file handles, which is always 0 since Linux 2.6.
    for (name, value) in ["open_files", "open_files_limit"]
        .iter()
        .zip(parse_numbers(content).step_by(2))
    {
        emit(&[("metric", name)], gauge(value));
    }
}

/// Parses `/proc/stat`: the total CPU times in the first line, then the per-CPU times and event counters.
fn parse_stat(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    // Use the last `cpu` line, because lxcfs 4.0.3 emits an extra line of zeros before the real one.
    let totals = lines(content).map_while(|line| line.strip_prefix(b"cpu ")).last();
    for (name, ticks) in TOTAL_CPU_METRICS
        .iter()
        .zip(parse_numbers(totals.unwrap_or_default()))
    {
        emit(&[("metric", name)], MetricValue::Counter(ticks));
    }
    kernel::parse_stat_details(content, emit);
}

/// Parses `/proc/meminfo`, with lines such as `MemTotal:  123 kB`. Some lines have no unit.
fn parse_meminfo(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    let mut name = String::new();
    for line in lines(content) {
        let mut words = words(line);
        let (Some(label), Some(value)) = (words.next(), words.next().and_then(parse_number::<u64>)) else {
            continue;
        };
        let value = match (words.next(), words.next()) {
            (None, _) => value,
            // Skip values of 2⁵³ kB and more. lxcfs can report such values when an unsigned subtraction
            // underflows.
            (Some(b"kB"), None) if value < 1 << 53 => value * 1024,
            _ => continue,
        };
        name.clear();
        name.push_str("memory.");
        name.push_str(&text(label.strip_suffix(b":").unwrap_or(label)));
        emit(&[("metric", &name)], gauge(value));
    }
}

/// Parses `/proc/net/dev`. In its two header lines, `|` separates the receive columns from the transmit
/// columns. Each further line starts with an interface name, which may contain colons and may be followed by
/// the first number without a space.
fn parse_net_dev(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    let mut lines = lines(content).skip(1);
    let mut parts = lines.next().unwrap_or_default().split(|b| *b == b'|').skip(1);
    let mut names = Vec::new();
    for direction in ["rx", "tx"] {
        let columns = words(parts.next().unwrap_or_default());
        names.extend(columns.map(|column| format!("net.interface.{direction}.{}", text(column))));
    }
    for line in lines {
        let Some(colon) = line.iter().rposition(|b| *b == b':') else {
            continue;
        };
        let (interface, values) = line.split_at(colon);
        let interface = text(interface.trim_ascii());
        for (name, count) in names
            .iter()
            .zip(parse_numbers(values.get(1..).unwrap_or_default()))
        {
            emit(
                &[("interface", &interface), ("metric", name)],
                MetricValue::Counter(count),
            );
        }
    }
}

/// Fields of `/proc/net/snmp` that are gauges or settings instead of counters (RFC 4022, RFC 4293).
const SNMP_GAUGES: [&[u8]; 7] = [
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
fn parse_protocol_stats(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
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
            let value = match parse_number(value) {
                Some(value) if SNMP_GAUGES.contains(&field) => gauge(value),
                Some(value) => MetricValue::Counter(value),
                // `MaxConn` is -1 if there is no connection limit.
                None if (field, value) == (b"MaxConn", b"-1") => MetricValue::Integer(-1),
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
fn parse_diskstats(content: &[u8], emit: &mut EmitMetricCallback<'_>) {
    for line in lines(content) {
        let mut words = words(line).skip(2);
        let Some(device) = words
            .next()
            .filter(|d| !d.starts_with(b"ram") && !d.starts_with(b"loop"))
        else {
            continue;
        };
        let device = text(device);
        let values: Vec<Option<u64>> = words.map(parse_number).collect();
        let is_old = values.len() == OLD_PARTITION_COLUMNS.len();
        for (index, value) in values.into_iter().enumerate() {
            let column = if is_old {
                OLD_PARTITION_COLUMNS.get(index).copied()
            } else {
                Some(index)
            };
            let (Some(value), Some((name, unit, is_counter))) =
                (value, column.and_then(|c| DISKSTATS_COLUMNS.get(c)))
            else {
                continue;
            };
            let value = value.saturating_mul(*unit);
            let value = if *is_counter {
                MetricValue::Counter(value)
            } else {
                gauge(value)
            };
            emit(&[("device", &device), ("metric", name)], value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `content` as the `/proc` file `name`. Returns each metric value with a string that joins the
    /// metric's label values with spaces, such as `sda disk.read.ops`.
    fn read(name: &str, content: &[u8]) -> Vec<(String, MetricValue)> {
        let (_, parse) = PROC_FILE_PARSERS.iter().find(|(key, _)| *key == name).unwrap();
        let mut found = Vec::new();
        parse(content, &mut |pairs, value| {
            let values: Vec<&str> = pairs.iter().map(|(_, value)| *value).collect();
            found.push((values.join(" "), value));
        });
        found
    }

    fn get(found: &[(String, MetricValue)], name: &str) -> Option<MetricValue> {
        found
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.clone())
    }

    #[test]
    fn parses_uptime_loadavg_stat_and_file_nr() {
        let uptime = read("uptime", b"1124.30 86.18\n");
        assert_eq!(get(&uptime, "uptime"), Some(MetricValue::Float(1124.3)));
        let load = read("loadavg", b"5.78 0.40 0.50 7/199 12345\n");
        assert_eq!(load.len(), 6);
        assert_eq!(get(&load, "load_avg_1min"), Some(MetricValue::Float(5.78)));
        assert_eq!(get(&load, "proc_total"), Some(MetricValue::Integer(199)));
        assert_eq!(get(&load, "last_pid"), Some(MetricValue::Integer(12345)));
        let stat = read(
            "stat",
            b"cpu  1 2 3 4 5 6 7\ncpu3 9 8\nbtime 5\nintr 70 1 2\nprocs_running 2\n",
        );
        assert_eq!(
            (stat.len(), get(&stat, "cpu.softirq")),
            (11, Some(MetricValue::Counter(7)))
        );
        assert_eq!(get(&stat, "3 core.nice"), Some(MetricValue::Counter(8)));
        assert_eq!(get(&stat, "kernel.interrupts"), Some(MetricValue::Counter(70)));
        assert_eq!(get(&stat, "kernel.running"), Some(MetricValue::Integer(2)));
        let files = read("sys/fs/file-nr", b"1024\t0\t99\n");
        assert_eq!(
            (files.len(), get(&files, "open_files_limit")),
            (2, Some(MetricValue::Integer(99)))
        );
    }

    /// See lxc/lxcfs#406 and bosun-monitor/bosun#647.
    #[test]
    fn placeholder_lines_do_not_produce_zero_counters() {
        let stat = read(
            "stat",
            b"cpu  0 0 0 0 0 0 0 0 0 0\ncpu  57589 20 24452 2480547\ncpu0 28354\n",
        );
        assert_eq!(get(&stat, "cpu.user"), Some(MetricValue::Counter(57589)));
        assert_eq!(read("interrupts", b"  CPU0\nFIQ:   usb_fiq\nErr:  0\n").len(), 1);
    }

    #[test]
    fn meminfo_converts_to_bytes_and_skips_tables() {
        let text = b"        total:    used:\nMem:  260579328 136073216\nMemTotal:  2 kB\nActive(anon): 1 kB\nHugePages_Total:  7\nX: 1 MB\n";
        let found = read("meminfo", text);
        assert_eq!(found.len(), 3);
        assert_eq!(get(&found, "memory.MemTotal"), Some(MetricValue::Integer(2048)));
        assert_eq!(
            get(&found, "memory.HugePages_Total"),
            Some(MetricValue::Integer(7))
        );
    }

    #[test]
    fn net_dev_columns_follow_the_header() {
        let text = b"Inter-|   Receive       |  Transmit\n face |bytes packets|bytes colls\n  eth0:1 2 3 4\neth0:1: 5 6 7 8\n\xff: 1 2 3 4\n";
        let found = read("net/dev", text);
        assert_eq!(found.len(), 12);
        assert_eq!(
            get(&found, "eth0 net.interface.tx.colls"),
            Some(MetricValue::Counter(4))
        );
        assert_eq!(
            get(&found, "eth0:1 net.interface.rx.packets"),
            Some(MetricValue::Counter(6))
        );
        assert!(get(&found, "\u{fffd} net.interface.rx.bytes").is_some());
    }

    #[test]
    fn protocol_parsing_stops_at_mismatched_lines() {
        let found = read(
            "net/netstat",
            b"TcpExt: A B C\nTcpExt: 1 -1 3\nIpExt: X\nOther: 1\nZ: A\nZ: 1\n",
        );
        let expected = [("net.TcpExt.A", 1), ("net.TcpExt.C", 3)];
        assert_eq!(
            found,
            expected.map(|(name, value)| (name.to_string(), MetricValue::Counter(value)))
        );
    }

    #[test]
    fn distinguishes_gauges_from_counters() {
        let found = read(
            "net/snmp",
            b"Tcp: RtoMin MaxConn CurrEstab InSegs\nTcp: 200 -1 44 9\n",
        );
        let expected = [
            ("net.Tcp.RtoMin", MetricValue::Integer(200)),
            ("net.Tcp.MaxConn", MetricValue::Integer(-1)),
            ("net.Tcp.CurrEstab", MetricValue::Integer(44)),
            ("net.Tcp.InSegs", MetricValue::Counter(9)),
        ];
        assert_eq!(found, expected.map(|(name, value)| (name.to_string(), value)));
        let found = read(
            "vmstat",
            b"nr_dirty 5\nnr_dirtied 900\nworkingset_nodes 7\npgfault 8\n",
        );
        let expected = [
            ("vmstat.nr_dirty", MetricValue::Integer(5)),
            ("vmstat.nr_dirtied", MetricValue::Counter(900)),
            ("vmstat.workingset_nodes", MetricValue::Integer(7)),
            ("vmstat.pgfault", MetricValue::Counter(8)),
        ];
        assert_eq!(found, expected.map(|(name, value)| (name.to_string(), value)));
    }

    #[test]
    fn parses_old_and_new_diskstats_formats() {
        let text = b"8 0 sda 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17\n8 1 sda1 1 2 3 4\n7 0 loop0 1 2 3 4\n1 0 ram0 1\n8\n";
        let found = read("diskstats", text);
        assert_eq!(found.len(), 21);
        assert_eq!(
            get(&found, "sda disk.read.bytes"),
            Some(MetricValue::Counter(1536))
        );
        assert_eq!(get(&found, "sda disk.in_progress"), Some(MetricValue::Integer(9)));
        assert_eq!(
            get(&found, "sda1 disk.write.bytes"),
            Some(MetricValue::Counter(2048))
        );
    }

    #[test]
    fn malformed_input_yields_no_values() {
        for (name, _) in PROC_FILE_PARSERS {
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
