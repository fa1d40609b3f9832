//! The newest numbers as Prometheus reads them, with the names of its node_exporter where those exist, so
//! that its dashboards work.
//!
//! What has no name there: `cantal_cgroup_…` for control groups, `cantal_app_GROUP_METRIC` for what programs
//! publish, with their process as a label.

mod about;
#[cfg(test)]
pub mod dashboard;
mod families;
mod histograms;
mod names;
#[cfg(test)]
mod openmetrics;

use std::borrow::Cow;
use std::collections::HashMap;

use super::history::{History, Key, Kind};
use super::query::{describe, Number};
use super::scan::{Process, Scan};
use crate::metrics::meta::BOUND;
use families::{clean, write_labels, Families};
use histograms::Histograms;

/// Values that are older than so many passes belong to something that is gone.
const FRESH: u64 = 5;
/// Clock ticks of a second; they are divided by, so that 0.1 stays 0.1.
const TICKS: f64 = 100.0;

/// How a family is announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Counter,
    Gauge,
    Untyped,
}

use Type::{Counter, Gauge, Untyped};

/// The name of a family, its type, what to divide by, and a label that was part of our name.
type Family<'a> = (Cow<'a, str>, Type, f64, Option<(&'static str, &'a str)>);

/// Which of the two formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Version 0.0.4, which every client reads.
    Text,
    /// OpenMetrics 1.0, for those who ask for it.
    OpenMetrics,
}

impl Format {
    /// What a client takes, by its header `Accept`.
    pub fn of(accept: Option<&str>) -> Format {
        match accept.is_some_and(|types| types.contains("application/openmetrics-text")) {
            true => Format::OpenMetrics,
            false => Format::Text,
        }
    }

    /// For `Content-Type`.
    pub fn kind(self) -> &'static str {
        match self {
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// What is not a series.
pub struct Machine<'a> {
    /// Name and release.
    pub host: &'a str,
    pub kernel: &'a str,
    /// Seconds since the epoch.
    pub boot_time: u64,
    pub time: f64,
    /// How long the last scan took, seconds.
    pub scan: f64,
    /// This agent.
    pub own: Option<&'a Process>,
    /// What the kernel says at this moment; everything else is as it was measured last.
    pub fresh: HashMap<Key, f64>,
    /// Who can be asked for more of that.
    pub kernel_now: Option<&'a Scan>,
}

/// What all series of a metric have in common.
struct Metric<'a> {
    name: Cow<'a, str>,
    unit: f64,
    label: Option<(&'static str, &'a str)>,
    /// Where its lines go. `None`: another metric has the name already, or they are a part of a histogram.
    place: Option<usize>,
}

/// The whole text.
pub fn text(history: &History, machine: &Machine<'_>, format: Format) -> String {
    let (mut families, mut histograms) = (Families::default(), Histograms::default());
    machine.about_us(&mut families);
    add_series(history, machine, &mut families, &mut histograms);
    about::hung_tasks(history, &mut families);
    let mut text = families.print(format);
    histograms.print(&mut text, format, |name| families.has(name));
    if format == Format::OpenMetrics {
        text.push_str("# EOF\n");
    }
    text
}

fn add_series(
    history: &History,
    machine: &Machine<'_>,
    families: &mut Families,
    histograms: &mut Histograms,
) {
    // There are far fewer metrics than series.
    let (mut metrics, mut pairs) = (HashMap::new(), Vec::new());
    for view in history.series().filter(|view| view.last().1 <= FRESH) {
        let kind = view.kind();
        pairs.clear();
        pairs.extend(view.key().pairs());
        let get = |name| pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1);
        let Some(metric) = get("metric") else { continue };
        let group = get("group").or_else(|| get("state"));
        let is_part = || {
            metric.starts_with("disk.")
                && get("device").is_some_and(|name| is_partition(name) && !is_whole(name, history))
        };
        // Two of one thing with different words, of before and after a change, would spoil questions that join them.
        let is_over = || metric.ends_with(".info") && view.last().1 > 0;
        // Interrupts are told of each processor.
        if group.is_none() && (metric == "interrupts" || is_part() || is_over()) {
            continue;
        }
        // Files that workers share go from one of them to another, and would count twice for some passes.
        let is_late = |pid: &str| {
            machine
                .kernel_now
                .zip(pid.parse().ok())
                .is_none_or(|(scan, pid)| scan.may_be_late(pid))
        };
        if view.last().1 > 0 && !get("pid").is_none_or(is_late) {
            continue;
        }
        let bound = get(BOUND).filter(|_| histograms::has_sum(view.key(), history));
        let names = (metric, group, get("pid").is_some());
        let known = metrics.entry((names, kind, bound.is_some())).or_insert_with(|| {
            let (name, shown, unit, label) = family(names, kind)?;
            let place = match bound {
                Some(_) => None,
                None => families.place(&name, shown, &help(names.0, group.is_some())),
            };
            Some(Metric {
                name,
                unit,
                label,
                place,
            })
        });
        let Some(metric) = known else { continue };
        let labels = pairs.iter().filter_map(|&(name, value)| match name {
            "metric" | "group" | "state" => None,
            BOUND if bound.is_some() => None,
            "interface" => Some(("device", value)),
            "core" => Some(("cpu", value)),
            "chip" if group.is_none() => Some((name, machine.chip_label(value))),
            "kind" if group.is_none() => Some(("state", value)),
            name => Some((name, value)),
        });
        let labels = labels.chain(metric.label);
        if let Some(bound) = bound {
            let mut text = String::new();
            write_labels(&mut text, labels);
            histograms.add(&metric.name, &text, bound, &view);
        } else if let Some(place) = metric.place {
            let now = (!names.2)
                .then(|| machine.fresh.get(view.key()).copied())
                .flatten();
            // Whether a count has really begun anew is for the scan to tell.
            let now = now.filter(|now| *now != 0.0 || kind != Kind::Counter);
            let value = now.unwrap_or_else(|| Number::new(kind, view.last().0).float());
            families.add_line(place, labels, value / metric.unit);
        }
    }
}

/// What a metric is, and how cantal calls it.
fn help(metric: &str, is_of_program: bool) -> String {
    match describe(metric).filter(|_| !is_of_program) {
        Some(about) => format!("{metric} of cantal: {about}."),
        None => format!("{metric}, as a program publishes it."),
    }
}

/// Whether a device is a part of another one that has numbers, too: sums over all devices would have each byte twice. As
/// node_exporter tells it, by the name.
fn is_partition(device: &str) -> bool {
    let stem = device.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_numbered = stem.len() < device.len();
    let has_letters = |kind| {
        let letters: Option<&str> = stem.strip_prefix(kind);
        letters.is_some_and(|l| !l.is_empty() && l.bytes().all(|b| b.is_ascii_lowercase()))
    };
    let disk = stem.strip_suffix('p').unwrap_or_default();
    let has_disk = disk.ends_with(|c: char| c.is_ascii_digit())
        && ["nvme", "mmcblk"].iter().any(|kind| disk.starts_with(kind));
    is_numbered && (has_disk || ["hd", "sd", "vd", "xvd"].into_iter().any(has_letters))
}

/// Xen gives its guests whole disks under the names of partitions.
fn is_whole(device: &str, history: &History) -> bool {
    device.starts_with("xvd")
        && history
            .get(&[("device", device), ("metric", "disk.physical")])
            .is_some()
}

/// Where a series belongs, by its metric, its group, and whether it has a process; `None`: it is not shown here,
/// as those of single processes.
fn family<'a>((metric, group, has_pid): (&'a str, Option<&str>, bool), kind: Kind) -> Option<Family<'a>> {
    if let Some(group) = group {
        let name = match group == "cantal" && !has_pid {
            true => format!("cantal_{}", clean(metric)),
            false => format!("cantal_app_{}_{}", clean(group), clean(metric)),
        };
        return Some(match kind {
            Kind::Counter => (name.into(), Counter, 1.0, None),
            _ => (name.into(), Gauge, 1.0, None),
        });
    }
    if has_pid {
        return None;
    }
    if let Some((name, kind, unit)) = names::find(metric) {
        return Some((name.into(), kind, unit, None));
    }
    let (room, rest) = metric.split_once('.')?;
    Some(match (room, rest) {
        // Guests are counted twice, as the kernel does it.
        ("core", "guest") => (
            "node_cpu_guest_seconds_total".into(),
            Counter,
            TICKS,
            Some(("mode", "user")),
        ),
        ("core", "guest_nice") => (
            "node_cpu_guest_seconds_total".into(),
            Counter,
            TICKS,
            Some(("mode", "nice")),
        ),
        ("core", mode) => (
            "node_cpu_seconds_total".into(),
            Counter,
            TICKS,
            Some(("mode", mode)),
        ),
        ("memory", "available") => ("cantal_memory_available_bytes".into(), Gauge, 1.0, None),
        ("zfs", name) => (format!("node_zfs_{}", clean(name)).into(), Untyped, 1.0, None),
        ("memory", name) if name.starts_with("HugePages_") => {
            (format!("node_memory_{name}").into(), Gauge, 1.0, None)
        }
        ("memory", name) => (
            format!("node_memory_{}_bytes", clean(name)).into(),
            Gauge,
            1.0,
            None,
        ),
        ("vmstat", name) => (format!("node_vmstat_{}", clean(name)).into(), Untyped, 1.0, None),
        ("sockstat", name) => (format!("node_sockstat_{}", clean(name)).into(), Gauge, 1.0, None),
        ("net", name) => match name.strip_prefix("interface.") {
            Some(name) => {
                let (side, what) = name.split_once('.')?;
                let side = if side == "rx" { "receive" } else { "transmit" };
                (
                    format!("node_network_{side}_{}_total", clean(what)).into(),
                    Counter,
                    1.0,
                    None,
                )
            }
            None => (format!("node_netstat_{}", clean(name)).into(), Untyped, 1.0, None),
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cantal::history::tests::LIMITS;
    use crate::metrics::values::Value;

    fn shown(format: Format, series: &[(&[(&str, &str)], Value)]) -> String {
        let mut history = History::new(LIMITS);
        history.begin(1000);
        series
            .iter()
            .for_each(|(key, value)| history.record(key, value.clone()));
        let machine = Machine {
            host: "a\"b\\",
            kernel: "6.1",
            boot_time: 5,
            time: 7.5,
            scan: 0.0,
            own: None,
            fresh: HashMap::from([(Key::new(&[("metric", "load_avg_1min")]), 4.5)]),
            kernel_now: None,
        };
        let text = text(&history, &machine, format);
        let others = [
            "# HELP",
            "node_os_",
            "node_time_zone",
            "node_uname",
            "_time_seconds ",
            " process_",
            "node_scrape",
        ];
        let rest = text
            .lines()
            .filter(|line| !line.starts_with("process_") && !others.iter().any(|part| line.contains(part)));
        rest.map(|line| line.to_string() + "\n").collect()
    }

    #[test]
    fn numbers_have_the_names_that_dashboards_ask_for() {
        let series: &[(&[(&str, &str)], Value)] = &[
            (&[("metric", "core.idle"), ("core", "0")], Value::Counter(5759)),
            (
                &[("metric", "core.guest_nice"), ("core", "0")],
                Value::Counter(10),
            ),
            (&[("metric", "memory.Active(anon)")], Value::Integer(4096)),
            (&[("metric", "memory.HugePages_Total")], Value::Integer(0)),
            (&[("metric", "net.TcpExt.ListenDrops")], Value::Counter(3)),
            (
                &[("metric", "net.interface.tx.errs"), ("interface", "eth0")],
                Value::Counter(1),
            ),
            (
                &[("metric", "disk.read.time"), ("device", "sda")],
                Value::Counter(100),
            ),
            (&[("metric", "rss"), ("pid", "7")], Value::Integer(1)),
        ];
        let expected = "# TYPE node_cpu_guest_seconds_total counter
node_cpu_guest_seconds_total{cpu=\"0\",mode=\"nice\"} 0.1
# TYPE node_cpu_seconds_total counter
node_cpu_seconds_total{cpu=\"0\",mode=\"idle\"} 57.59
# TYPE node_disk_read_time_seconds_total counter
node_disk_read_time_seconds_total{device=\"sda\"} 0.1
# TYPE node_memory_Active_anon_bytes gauge
node_memory_Active_anon_bytes 4096
# TYPE node_memory_HugePages_Total gauge
node_memory_HugePages_Total 0
# TYPE node_netstat_TcpExt_ListenDrops untyped
node_netstat_TcpExt_ListenDrops 3
# TYPE node_network_transmit_errs_total counter
node_network_transmit_errs_total{device=\"eth0\"} 1
";
        assert_eq!(shown(Format::Text, series), expected);
        let open = shown(Format::OpenMetrics, series);
        assert!(
            open.contains("# TYPE node_cpu_seconds counter\nnode_cpu_seconds_total{"),
            "{open}"
        );
        assert!(
            open.ends_with(
                " unknown\nnode_netstat_TcpExt_ListenDrops 3\n# TYPE node_network_transmit_errs counter\n\
            node_network_transmit_errs_total{device=\"eth0\"} 1\n# EOF\n"
            ),
            "{open}"
        );
    }

    #[test]
    fn parts_of_disks_are_left_out() {
        for (device, expected) in [
            ("sda1", true),
            ("sdaa12", true),
            ("xvda1", true),
            ("nvme0n1p2", true),
            ("mmcblk0p1", true),
            ("sda", false),
            ("nvme0n1", false),
            ("mmcblk0", false),
            ("dm-0", false),
            ("md127", false),
            ("sr0", false),
        ] {
            assert_eq!(is_partition(device), expected, "{device}");
        }
        let written = |device| [("device", device), ("metric", "disk.write.bytes")];
        let series: &[(&[(&str, &str)], Value)] = &[
            (&written("sda"), Value::Counter(5)),
            (&written("sda1"), Value::Counter(5)),
            // What is asked for now counts, not what was measured.
            (&[("metric", "load_avg_1min")], Value::Float(0.5)),
        ];
        let expected = "# TYPE node_disk_written_bytes_total counter
node_disk_written_bytes_total{device=\"sda\"} 5
# TYPE node_load1 gauge
node_load1 4.5
";
        assert_eq!(shown(Format::Text, series), expected);
    }

    #[test]
    fn odd_names_of_programs_spoil_nothing() {
        let program = |metric| {
            [
                ("group", "web"),
                ("metric", metric),
                ("pid", "7"),
                ("a b", "x\n\"\\"),
                ("a_b", "2"),
                ("9", ""),
            ]
        };
        let text = shown(
            Format::Text,
            &[
                (&program("requests"), Value::Counter(1)),
                (&program("re.quests"), Value::Integer(2)),
                (&program("re quests"), Value::Integer(3)),
                (&program("requests_total"), Value::Float(f64::INFINITY)),
            ],
        );
        assert_eq!(
            text.lines().filter(|line| line.starts_with("# TYPE")).count(),
            2,
            "{text}"
        );
        assert!(
            text.contains("cantal_app_web_requests_total{a_b=\"x\\n\\\"\\\\\",pid=\"7\"} 1\n"),
            "{text}"
        );
        let last = "cantal_app_web_re_quests{a_b=\"x\\n\\\"\\\\\",pid=\"7\"} 3\n";
        assert!(
            text.contains(last),
            "of two with the same labels the last counts: {text}"
        );
        let series: &[(&[(&str, &str)], Value)] = &[
            (&program("requests"), Value::Counter(1)),
            (&program("requests_created"), Value::Integer(2)),
            (&program("9 \u{1b}"), Value::Float(f64::NAN)),
        ];
        assert_eq!(openmetrics::check(&shown(Format::OpenMetrics, series)), Ok(()));
        let names: Vec<_> = text
            .lines()
            .map(|line| line.rsplit_once(' ').unwrap().0)
            .collect();
        let mut once = names.clone();
        once.sort_unstable();
        once.dedup();
        assert_eq!(once.len(), names.len(), "{text}");
    }
}
