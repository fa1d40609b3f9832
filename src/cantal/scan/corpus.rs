//! Runs the parsers on a corpus of `/proc` and `/sys` files from kernels 2.6 to 6.18.
//!
//! The corpus is not in the repository. It is expected in `$SHARED_DIR/corpus/proc`, by default
//! `../shared/corpus/proc`, together with a table of the expected values. Without it, the tests are skipped.

use std::path::{Path, PathBuf};

use super::attributes::tests::Bench;
use super::{
    connections, groups,
    machine::{Source, SOURCES},
    sockets,
};
use crate::metrics::values::Value;
use crate::sys::fs::tests::Temp;
use crate::sys::proc::{field as line, kilobytes, numbers, Stat};

/// Returns the corpus directory `name`, if it exists.
fn folder(name: &str) -> Option<PathBuf> {
    let beside = || {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .parent()
            .map(|dir| dir.join("shared"))
    };
    let shared = std::env::var_os("SHARED_DIR")
        .map(PathBuf::from)
        .or_else(beside)?;
    Some(shared.join("corpus").join(name)).filter(|dir| dir.is_dir())
}

/// The cgroup files to check: file name, field name in the table of expected values, and metric name.
const GROUPS: [(&str, &str, &str); 20] = [
    ("cpu.stat", "usage_usec", "cpu.usage"),
    ("cpu.stat", "nr_throttled", "cpu.throttled"),
    ("cpu.stat", "throttled_usec", "cpu.throttled_time"),
    ("cpu.pressure", "some.total", "cpu.pressure"),
    ("memory.current", "value", "memory.current"),
    ("memory.usage_in_bytes", "value", "memory.current"),
    ("memory.max", "value", "memory.limit"),
    ("memory.swap.current", "value", "memory.swap"),
    ("memory.stat", "anon", "memory.anonymous"),
    ("memory.stat", "total_rss", "memory.anonymous"),
    ("memory.stat", "file", "memory.file"),
    ("memory.stat", "pgmajfault", "memory.faults"),
    ("memory.events", "oom_kill", "memory.killed"),
    ("memory.pressure", "some.total", "memory.pressure"),
    ("pids.current", "value", "pids.current"),
    ("pids.max", "value", "pids.limit"),
    ("io.stat", "sum rbytes", "io.read_bytes"),
    ("io.stat", "sum wbytes", "io.write_bytes"),
    ("io.pressure", "some.total", "io.pressure"),
    ("cpuacct.usage", "value", "cpu.usage"),
];

/// Returns the sum and the number of all per-CPU or per-interrupt values of `metric`, as the table of
/// expected values lists them.
fn sum(parse: fn(&[u8], &mut super::machine::Emit<'_>), metric: &str, text: &[u8]) -> (u64, usize) {
    let (mut sum, mut count) = (0, 0);
    parse(text, &mut |pairs, value| {
        if let (true, Value::Counter(n)) = (pairs.contains(&("metric", metric)), value) {
            (sum, count) = (sum + n, count + 1);
        }
    });
    (sum, count)
}

/// Returns the value that the parsers extract for `field` from a file in `/proc/PID`.
fn process(file: &str, field: &str, text: &[u8]) -> Option<String> {
    if file.ends_with("/stat") {
        let stat = Stat::parse(text)?;
        return Some(match field {
            "ppid" => stat.parent.to_string(),
            "utime" => stat.times[0].to_string(),
            "rss pages" => stat.resident.to_string(),
            _ => return None,
        });
    }
    Some(match field {
        "Uid (real)" => numbers(line(text, "Uid")?).next()?.to_string(),
        "VmSwap" => kilobytes(text, "VmSwap").map_or("absent".into(), |n| format!("{} kB", n / 1024)),
        "read_bytes" | "write_bytes" => numbers(line(text, field)?).next()?.to_string(),
        // Where the table expects `none`, cantal may still find the cgroup of a container manager that does
        // not use systemd.
        name if name.starts_with("group name") => groups::name(text).unwrap_or("none".into()),
        _ => return None,
    })
}

/// Returns the value that a system-wide parser extracts for `field`.
fn of_source((name, parse): Source, field: &str, text: &[u8]) -> Option<String> {
    let wanted = match (name, field.split_once(' ')) {
        ("diskstats", Some((metric, device))) if metric.starts_with("disk.") => (metric.into(), device),
        ("net/dev", Some((column, interface))) => (format!("net.interface.{column}"), interface),
        ("net/netstat", None) => (format!("net.{field}"), ""),
        ("net/snmp", None) => (format!("net.{field}"), ""),
        ("net/snmp6", None) if field != "lines" => (format!("net.{}", field.replacen('6', "6.", 1)), ""),
        ("net/sockstat" | "net/sockstat6", None) => (format!("sockstat.{field}"), ""),
        ("vmstat", None) if field != "lines" => (format!("vmstat.{field}"), ""),
        ("pressure/cpu" | "pressure/memory" | "pressure/io" | "pressure/irq", None) => {
            let line = field.strip_suffix(".total")?;
            (format!("{}.{line}", name.replace('/', ".")), "")
        }
        ("stat", None) if field == "ctxt" => ("kernel.context_switches".into(), ""),
        ("stat", None) if field.starts_with("cpu.") => (field.into(), ""),
        ("meminfo" | "loadavg" | "uptime", None) => (field.into(), ""),
        ("net/softnet_stat", Some((name @ ("processed" | "dropped"), _))) => {
            return Some(sum(parse, &format!("packets.{name}"), text).0.to_string());
        }
        ("net/softnet_stat", None) if field == "rows" => {
            return Some(sum(parse, "packets.processed", text).1.to_string());
        }
        ("stat", Some(("per-core", _))) => return Some(sum(parse, "core.user", text).1.to_string()),
        ("diskstats", Some(("devices", _))) => return Some(sum(parse, "disk.read.ops", text).1.to_string()),
        ("net/dev", None) if field == "interfaces" => {
            return Some(sum(parse, "net.interface.rx.bytes", text).1.to_string());
        }
        ("interrupts", None) if field == "rows" => return Some(sum(parse, "interrupts", text).1.to_string()),
        ("interrupts", Some(("sum", _))) => return Some(sum(parse, "interrupts", text).0.to_string()),
        _ => return None,
    };
    let mut found = String::from("absent");
    parse(text, &mut |pairs, value| {
        let get = |name| {
            pairs
                .iter()
                .find(|(known, _)| *known == name)
                .map_or("", |(_, value)| value)
        };
        if (get("metric"), [get("device"), get("interface")].concat().as_str()) == (&wanted.0, wanted.1) {
            found = match value {
                Value::Counter(n) => n.to_string(),
                Value::Integer(n) => n.to_string(),
                other => format!("{other:?}"),
            };
        }
    });
    Some(found)
}

/// Returns the value that the parsers extract for `field` from `file`, or `None` if cantal does not read that
/// field.
fn read(file: &str, field: &str, text: &[u8]) -> Option<String> {
    let mut sources = SOURCES.iter();
    if let Some(source) = sources.find(|(name, _)| file.ends_with(&format!("proc/{name}"))) {
        return of_source(*source, field, text);
    }
    if file.ends_with("net/tcp") || file.ends_with("net/tcp6") {
        if field == "first listener" {
            let all = text.split(|b| *b == b'\n').filter_map(connections::socket);
            return all
                .into_iter()
                .find(|s| s.state == "LISTEN")
                .map(|s| s.local_address.to_string());
        }
        let count = sockets::count(text)
            .get(&*field.to_lowercase())
            .copied()
            .unwrap_or(0);
        return (!field.contains(' ')).then(|| count.to_string());
    }
    let name = file.rsplit('/').next()?;
    if let Some((.., metric)) = GROUPS
        .iter()
        .find(|(known, part, _)| (*known, *part) == (name, field))
    {
        let found = groups::find(&format!("cgroup.{metric}"), name, field, text);
        return Some(match (name, found) {
            // The table lists nanoseconds, but cantal records microseconds.
            ("cpuacct.usage", _) => return None,
            (_, found) => found.map_or("absent".into(), |n| n.to_string()),
        });
    }
    process(file, field, text)
}

#[test]
fn files_of_many_kernels_are_read_right() {
    let Some(dir) = folder("proc") else {
        return crate::skip::skip("needs the corpus in $SHARED_DIR/corpus");
    };
    let table = std::fs::read_to_string(dir.join("expected.tsv")).unwrap();
    let mut right = 0;
    for line in table.lines().skip(1) {
        let [file, field, expected] = line.split('\t').collect::<Vec<_>>()[..] else {
            continue;
        };
        let Some(found) = read(file, field, &std::fs::read(dir.join(file)).unwrap()) else {
            continue;
        };
        let is_float = found.starts_with("Float") && found.contains(expected.trim_end_matches('0'));
        let is_none = expected.starts_with("none") || expected.starts_with("...");
        assert!(found == expected || is_float || is_none, "{line}: {found}");
        right += 1;
    }
    assert!(right > 520, "{right}");
}

#[test]
fn chips_of_many_machines_are_read_right() {
    let Some(dir) = folder("proc") else {
        return crate::skip::skip("needs the corpus in $SHARED_DIR/corpus");
    };
    let root = Temp::new();
    let class = root.0.join("sys/class/hwmon");
    std::fs::create_dir_all(&class).unwrap();
    for (number, chip) in std::fs::read_dir(dir.join("hwmon")).unwrap().enumerate() {
        std::os::unix::fs::symlink(chip.unwrap().path(), class.join(format!("hwmon{number}"))).unwrap();
    }
    std::os::unix::fs::symlink(dir.join("thermal/procfs"), root.0.join("sys/class/thermal")).unwrap();
    let history = {
        let mut bench = Bench::new(&root.0);
        bench.passes(1);
        bench.history
    };
    let value = |metric, pairs: &[(&str, &str)]| {
        let key = [&[("metric", metric)], pairs].concat();
        history.get(&key).map(|view| f64::from_bits(view.last().0))
    };
    let fan = history.get(&[("chip", "nct6779"), ("metric", "sensor.fan"), ("sensor", "fan2")]);
    assert_eq!(fan.unwrap().last().0, 1098);
    assert_eq!(
        value("sensor.temperature", &[("chip", "thinkpad"), ("sensor", "temp1")]),
        Some(36.0)
    );
    assert_eq!(
        value("zone.temperature", &[("type", "acpitz"), ("zone", "1")]),
        Some(-44.0)
    );
    assert_eq!(
        value("zone.temperature", &[("type", "bcm2835_thermal"), ("zone", "0")]),
        Some(49.925)
    );
    // A second chip with the same name reports 55 °C.
    assert!(
        value("sensor.temperature", &[("chip", "coretemp"), ("sensor", "temp1")]).is_some_and(|t| t > 53.0)
    );
}
