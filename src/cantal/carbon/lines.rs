//! Computes the carbon data points (name and value) of one export interval. The points are derived from the
//! history, so any interval of the last hour can be sent again.
//!
//! | name, after `cantal.CLUSTER.HOST.` | value |
//! |---|---|
//! | `machine.METRIC[.DEVICE]` | the measured value, or the rate per second for a counter |
//! | `cgroups.GROUP.{vsize,rss,swap,num_processes,num_threads}` | sum over the running processes |
//! | `cgroups.GROUP.{user_cpu_percent,system_cpu_percent,read_bps,write_bps}` | rate per second; one CPU is 100 percent |
//! | `cgroups.GROUP.{groups,states}.NAME.METRIC`, `apps.APP.…` | sum of the metrics that applications publish |

use std::collections::BTreeMap;

use super::config::Config;
use crate::cantal::history::{History, Key, Kind, View};
use crate::cantal::query::Number;
use crate::metrics::meta::{BOUND, SUM};

/// The process metrics that are summed per cgroup, as pairs of cantal name and carbon name.
const PROCESSES: [(&str, &str); 8] = [
    ("vsize", "vsize"),
    ("rss", "rss"),
    ("swap", "swap"),
    ("num_threads", "num_threads"),
    ("user_time", "user_cpu_percent"),
    ("system_time", "system_cpu_percent"),
    ("read_bytes", "read_bps"),
    ("write_bytes", "write_bps"),
];

/// Labels whose values are appended to the carbon name of a node metric. The CPU number is not among them, so
/// per-CPU series are summed.
const PARTS: [&str; 10] = [
    "device",
    "interface",
    "chip",
    "sensor",
    "zone",
    "name",
    "power_supply",
    "kind",
    "ip",
    "queue",
];

/// The range of scans that covers one export interval. Scans are indexed backwards from the latest, which is
/// 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// Index of the scan whose values are exported.
    pub newest: usize,
    /// Index of the earlier scan that is the baseline for counter rates.
    pub oldest: usize,
    /// Time between the two scans.
    pub ms: u64,
}

/// Returns the metric names and values to export for `window`.
pub fn points(history: &History, window: Window, config: &Config) -> Vec<(String, f64)> {
    let mut sums: BTreeMap<String, f64> = BTreeMap::new();
    for view in history.series() {
        let key = view.key();
        let Some(place) = Place::of(key, config) else {
            continue;
        };
        if let Place::Process(group, _) = &place {
            for name in PROCESSES.iter().map(|(_, name)| *name).chain(["num_processes"]) {
                sums.entry(format!("cgroups.{group}.{name}")).or_default();
            }
        }
        let Some(value) = value(&view, window) else {
            continue;
        };
        match place {
            Place::Process(group, name) => {
                if name == "rss" {
                    *sums.entry(format!("cgroups.{group}.num_processes")).or_default() += 1.0;
                }
                *sums.entry(format!("cgroups.{group}.{name}")).or_default() += value;
            }
            Place::Other(name) => *sums.entry(name).or_default() += value,
        }
    }
    sums.into_iter()
        .filter(|(name, value)| value.is_finite() && config.wants(name))
        .collect()
}

/// The carbon metric to which a series is added.
enum Place {
    /// A process metric that is summed per cgroup. Holds the cgroup name and the carbon metric name.
    Process(String, &'static str),
    Other(String),
}

impl Place {
    /// Maps the series `key` to its carbon metric. Returns `None` if the series is not exported.
    fn of(key: &Key, config: &Config) -> Option<Place> {
        let metric = key.get("metric")?;
        let published = ["state", "group"]
            .into_iter()
            .find_map(|kind| Some((kind, key.get(kind)?)));
        let cgroup = key.get("cgroup").map(group);
        if let Some((kind, name)) = published {
            // For a histogram, export only the number of observations, which is the sum of its buckets.
            if key.get(BOUND) == Some(SUM) {
                return None;
            }
            let owner = match (cgroup, key.get("appname")) {
                (Some(cgroup), _) if config.enable_cgroup_stats => format!("cgroups.{cgroup}"),
                (None, Some(app)) if config.enable_application_metrics => format!("apps.{}", word(app)),
                // These are the agent's own metrics.
                (None, None) if config.enable_application_metrics && name == "cantal" => {
                    let name = if metric.starts_with("num_") {
                        "gossip"
                    } else {
                        "agent"
                    };
                    return Some(Place::Other(format!(
                        "apps.cantal.groups.{name}.{}",
                        path(metric)
                    )));
                }
                _ => return None,
            };
            return Some(Place::Other(format!(
                "{owner}.{kind}s.{}.{}",
                path(name),
                path(metric)
            )));
        }
        if key.get("pid").is_some() {
            let (_, name) = PROCESSES.into_iter().find(|(from, _)| *from == metric)?;
            if !config.enable_cgroup_stats {
                return None;
            }
            return Some(Place::Process(cgroup?, name));
        }
        // Skip info metrics, which only carry the names of sensors, disks and interfaces.
        let is_name = matches!(metric, "sensor.chip" | "sensor.label")
            || metric.ends_with(".info")
            || metric.ends_with(".physical");
        if cgroup.is_some() || is_name || !config.enable_machine_metrics {
            return None;
        }
        let of = PARTS.iter().filter_map(|name| key.get(name));
        let of = of.chain(key.get("type").filter(|_| metric == "interrupts"));
        // All tmpfs mounts have the same device name, so append the mount point to distinguish them.
        let of = of.chain(
            key.get("mountpoint")
                .filter(|_| key.get("fstype") == Some("tmpfs")),
        );
        let of: String = of.map(|name| format!(".{}", word(name))).collect();
        Some(Place::Other(format!("machine.{}{of}", path(metric))))
    }
}

/// Returns the value of a gauge at the end of `window`, or the rate per second of a counter over `window`.
fn value(view: &View<'_>, window: Window) -> Option<f64> {
    let samples = view.samples(window.oldest + 1);
    let kind = view.kind();
    if kind != Kind::Counter {
        let bits = samples.get(window.newest).copied().flatten()?;
        return Some(match kind {
            Kind::Float => f64::from_bits(bits),
            _ => bits as i64 as f64,
        });
    }
    let mut known = samples.get(window.newest..)?.iter().rev().flatten();
    let mut before = *known.next()?;
    let mut grown = 0.0;
    for now in known {
        grown += Number::Counter(*now).change(Number::Counter(before)).float();
        before = *now;
    }
    Some(grown * 1000.0 / window.ms.max(1) as f64)
}

/// Converts a cgroup name to a carbon path. The PID is removed from the cgroups of one-off lithos commands,
/// so that all runs share one name.
fn group(name: &str) -> String {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let once = name
        .rsplit_once('.')
        .filter(|(rest, pid)| rest.starts_with("lithos.") && rest.contains(":cmd.") && is_number(pid));
    path(once.map_or(name, |(rest, _)| rest))
}

/// Converts `text` to a single component of a carbon path by replacing dots and special characters with
/// underscores.
pub fn word(text: &str) -> String {
    path(&text.replace('.', "_"))
}

/// Replaces special characters in a dot-separated carbon path with underscores. An empty component becomes
/// `_`.
fn path(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-:@+=".contains(c);
    let level = |level: &str| -> String {
        let clean: String = level.chars().map(|c| if plain(c) { c } else { '_' }).collect();
        if clean.is_empty() {
            "_".into()
        } else {
            clean
        }
    };
    text.split('.').map(level).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::super::config::Protocol;
    use super::*;
    use crate::cantal::history::tests::LIMITS;
    use crate::metrics::values::Value;

    #[test]
    fn names_can_be_chosen_and_file_systems_in_memory_are_not_added_up() {
        let history = history(|history, _| {
            for metric in ["cpu.user", "cpu.idle", "load_avg_1min", "load_avg_5min"] {
                history.record(&[("metric", metric)], Value::Integer(1));
            }
            for place in ["/run", "/tmp"] {
                let key = [
                    ("device", "tmpfs"),
                    ("fstype", "tmpfs"),
                    ("metric", "filesystem.free"),
                    ("mountpoint", place),
                ];
                history.record(&key, Value::Integer(1));
            }
        });
        let only = [
            "machine.cpu.u*",
            "machine.load_avg_1min",
            "*.filesystem.*._tmp",
            "machine.load",
        ]
        .map(String::from)
        .into();
        let window = Window {
            newest: 0,
            oldest: 5,
            ms: 10_000,
        };
        let names: Vec<_> = points(&history, window, &Config { only, ..ALL })
            .into_iter()
            .map(|point| point.0)
            .collect();
        assert_eq!(
            names,
            [
                "machine.cpu.user",
                "machine.filesystem.free.tmpfs._tmp",
                "machine.load_avg_1min"
            ]
        );
    }

    const ALL: Config = Config {
        only: Vec::new(),
        host: String::new(),
        protocol: Protocol::plaintext,
        port: None,
        interval: 10,
        enable_machine_metrics: true,
        enable_cgroup_stats: true,
        enable_application_metrics: true,
    };

    /// Builds a history of six scans, 2 s apart, by calling `record` for each scan.
    fn history(record: impl Fn(&mut History, u64)) -> History {
        let mut history = History::new(LIMITS);
        for pass in 0..6 {
            history.begin(1000 + pass * 2000);
            record(&mut history, pass);
        }
        history
    }

    fn told(history: &History, config: &Config) -> Vec<String> {
        let window = Window {
            newest: 0,
            oldest: 5,
            ms: 10_000,
        };
        let points = points(history, window, config).into_iter();
        points.map(|(name, value)| format!("{name} {value}")).collect()
    }

    #[test]
    fn a_group_has_nine_lines_also_when_its_processes_are_gone() {
        let history = history(|history, pass| {
            for (pid, last) in [("7", 6), ("8", 6), ("9", 3)] {
                let mut record = |metric, value| {
                    let key = [
                        ("metric", metric),
                        ("pid", pid),
                        ("cgroup", "lithos.shop:cmd.dump.4711"),
                    ];
                    history.record(&key, value);
                };
                if pass < last {
                    record("rss", Value::Integer(1000));
                    record("user_time", Value::Counter(pass * 100));
                }
            }
        });
        let lines = told(&history, &ALL);
        let group = "cgroups.lithos.shop:cmd.dump";
        assert_eq!(lines.len(), 9, "{lines:?}");
        for (name, value) in [
            ("rss", 2000),
            ("num_processes", 2),
            ("user_cpu_percent", 120),
            ("swap", 0),
        ] {
            assert!(
                lines.contains(&format!("{group}.{name} {value}")),
                "{name}: {lines:?}"
            );
        }
        let none = Config {
            enable_cgroup_stats: false,
            ..ALL
        };
        assert_eq!(told(&history, &none), Vec::<String>::new());
    }

    #[test]
    fn what_programs_publish_is_summed_by_name() {
        let history = history(|history, pass| {
            for pid in ["7", "8"] {
                let key = |name, metric| {
                    [
                        (name, "web"),
                        ("metric", metric),
                        ("pid", pid),
                        ("appname", "shop"),
                    ]
                };
                // The counter is reset after the fourth scan.
                history.record(
                    &key("group", "requests"),
                    Value::Counter(if pass < 4 { 1000 + pass * 10 } else { pass }),
                );
                history.record(&key("group", "load"), Value::Float(0.25));
                history.record(&key("state", "sql.count"), Value::Counter(0));
            }
            history.record(&[("group", "cantal"), ("metric", "num_peers")], Value::Integer(2));
        });
        let expected = [
            "apps.cantal.groups.gossip.num_peers 2",
            "apps.shop.groups.web.load 0.5",
            // Each of two processes counts 30 + 4 + 1 requests in ten seconds.
            "apps.shop.groups.web.requests 7",
            "apps.shop.states.web.sql.count 0",
        ];
        assert_eq!(told(&history, &ALL), expected);
    }

    #[test]
    fn the_machine_has_names_without_surprises() {
        let history = history(|history, pass| {
            history.record(&[("metric", "cpu.user")], Value::Counter(pass * 50));
            history.record(&[("metric", "memory.Active(anon)")], Value::Integer(4096));
            history.record(
                &[("metric", "disk.read.bytes"), ("device", "sd a\n1")],
                Value::Counter(5),
            );
            history.record(&[("metric", ".x"), ("interface", "")], Value::Float(f64::NAN));
            history.record(&[("metric", "gone"), ("interface", "é/")], Value::Integer(1));
        });
        let expected = [
            "machine.cpu.user 25",
            "machine.disk.read.bytes.sd_a_1 0",
            "machine.gone.__ 1",
            "machine.memory.Active_anon_ 4096",
        ];
        assert_eq!(told(&history, &ALL), expected);
    }
}
