//! Exports the latest metrics in the Prometheus text format. Metrics use the names of node_exporter where
//! those exist, so that its dashboards work.
//!
//! Other metrics are named `cantal_cgroup_…` for cgroups and `cantal_app_GROUP_METRIC` for applications.
//! Application metrics have the process as a label.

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
use std::hash::{Hash, Hasher};

use super::history::{History, Key, Kind};
use super::query::{describe, Number};
use super::scan::{Process, Scan};
use crate::metrics::meta::BOUND;
use families::{clean, write_labels, Families};
use histograms::Histograms;

/// Series whose last sample is more than this many scans old are stale and not exported.
const FRESH: u64 = 5;
/// Clock ticks per second. Values are divided by this instead of multiplied by 0.01, so that 0.1 prints as
/// 0.1.
const TICKS: f64 = 100.0;

/// The type of a metric family, as declared in its `# TYPE` line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Counter,
    Gauge,
    Untyped,
}

use Type::{Counter, Gauge, Untyped};

/// The Prometheus family of a cantal metric: family name, type, unit divisor, and an optional label derived
/// from the cantal metric name.
type Family<'a> = (Cow<'a, str>, Type, f64, Option<(&'static str, &'a str)>);

/// The text format of the `/metrics` response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Prometheus text format 0.0.4, which every client supports.
    Text,
    /// OpenMetrics 1.0, used if the client requests it.
    OpenMetrics,
}

impl Format {
    /// Selects the format from the `Accept` header of a request.
    pub fn of(accept: Option<&str>) -> Format {
        if accept.is_some_and(|types| types.contains("application/openmetrics-text")) {
            Format::OpenMetrics
        } else {
            Format::Text
        }
    }

    /// Returns the value of the `Content-Type` header.
    pub fn kind(self) -> &'static str {
        match self {
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Data for a Prometheus scrape that does not come from the metric history.
pub struct Machine<'a> {
    /// Host name of this node.
    pub host: &'a str,
    /// Kernel release.
    pub kernel: &'a str,
    /// Boot time, in seconds since the Unix epoch.
    pub boot_time: u64,
    pub time: f64,
    /// Duration of the last scan, in seconds.
    pub scan: f64,
    /// The process of the agent itself.
    pub own: Option<&'a Process>,
    /// Values read from the kernel during this scrape. All other series report their last sample.
    pub fresh: HashMap<Key, f64>,
    /// The scanner, for reading further live data from the kernel.
    pub kernel_now: Option<&'a Scan>,
}

/// Export settings shared by all series of one metric.
struct Metric<'a> {
    name: Cow<'a, str>,
    unit: f64,
    label: Option<(&'static str, &'a str)>,
    /// Index of the metric family. `None` if another metric already uses the name, or if the metric is part
    /// of a histogram.
    place: Option<usize>,
}

/// The labels of a series key that determine how the series is exported.
#[derive(Default)]
struct Names<'a> {
    metric: &'a str,
    group: Option<&'a str>,
    pid: Option<&'a str>,
    device: Option<&'a str>,
    bound: Option<&'a str>,
}

impl<'a> Names<'a> {
    /// Extracts the relevant labels. Returns `None` if there is no `metric` label.
    fn of(pairs: &[(&str, &'a str)]) -> Option<Names<'a>> {
        let (mut names, mut metric) = (Names::default(), None);
        for &(name, value) in pairs {
            match name {
                "metric" => metric = Some(value),
                "group" => names.group = Some(value),
                "state" => names.group = names.group.or(Some(value)),
                "pid" => names.pid = Some(value),
                "device" => names.device = Some(value),
                BOUND => names.bound = Some(value),
                _ => {}
            }
        }
        names.metric = metric?;
        Some(names)
    }
}

/// Identity of a metric: (name, group, has a PID), value type, and whether it is part of a histogram.
#[derive(PartialEq, Eq)]
struct MetricId<'a>((&'a str, Option<&'a str>, bool), Kind, bool);

/// Hashes only the name and group. The hash is computed for every series, and the other fields rarely differ.
impl Hash for MetricId<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let (metric, group, _) = self.0;
        hasher.write(metric.as_bytes());
        hasher.write(group.unwrap_or_default().as_bytes());
    }
}

/// Renders the body of the `/metrics` response.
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
    let (mut metrics, mut pairs) = (HashMap::with_capacity(1024), Vec::new());
    for view in history.series().filter(|view| view.last().1 <= FRESH) {
        let kind = view.kind();
        pairs.clear();
        pairs.extend(view.key().pairs());
        let Some(Names {
            metric,
            group,
            pid,
            device,
            bound,
        }) = Names::of(&pairs)
        else {
            continue;
        };
        let is_part = || {
            metric.starts_with("disk.")
                && device.is_some_and(|name| is_partition(name) && !is_whole(name, history))
        };
        // Export only the current `.info` series. Two with different labels, from before and after a change,
        // would break PromQL joins.
        let is_over = || metric.ends_with(".info") && view.last().1 > 0;
        // Interrupts are exported per CPU elsewhere. Per-process kernel metrics are not exported.
        if group.is_none() && (pid.is_some() || metric == "interrupts" || is_part() || is_over()) {
            continue;
        }
        // Metric files shared by workers are attributed to one process after another. Exporting the old
        // series too would count the values twice for a few scans.
        let is_late = |pid: &str| {
            machine
                .kernel_now
                .zip(pid.parse().ok())
                .is_none_or(|(scan, pid)| scan.may_be_late(pid))
        };
        if view.last().1 > 0 && !pid.is_none_or(is_late) {
            continue;
        }
        let bound = bound.filter(|_| histograms::has_sum(view.key(), history));
        let names = (metric, group, pid.is_some());
        let known = metrics
            .entry(MetricId(names, kind, bound.is_some()))
            .or_insert_with(|| {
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
            write_labels(&mut text, &mut Vec::new(), labels);
            histograms.add(&metric.name, &text, bound, &view);
        } else if let Some(place) = metric.place {
            let now = if names.2 {
                None
            } else {
                machine.fresh.get(view.key()).copied()
            };
            // Ignore a live counter value of zero. Only the scan decides whether a counter was really reset.
            let now = now.filter(|now| *now != 0.0 || kind != Kind::Counter);
            let value = now.unwrap_or_else(|| Number::new(kind, view.last().0).float());
            families.add_line(place, labels, value / metric.unit);
        }
    }
}

/// Returns the `# HELP` text of a metric, which includes its cantal name and description.
fn help(metric: &str, is_of_program: bool) -> String {
    match describe(metric).filter(|_| !is_of_program) {
        Some(about) => format!("cantal metric {metric}: {about}."),
        None => format!("Application metric {metric}."),
    }
}

/// Returns `true` if the device name denotes a disk partition, using the same name patterns as node_exporter.
/// Partitions are skipped because a sum over all devices would count each byte twice.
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

/// Returns `true` for a whole disk that is named like a partition, which happens in Xen guests.
fn is_whole(device: &str, history: &History) -> bool {
    device.starts_with("xvd")
        && history
            .get(&[("device", device), ("metric", "disk.physical")])
            .is_some()
}

/// Maps a cantal metric to its Prometheus family. Returns `None` for metrics that are not exported, such as
/// per-process kernel metrics.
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
        // Guest time is also included in user and nice time, as the kernel reports it.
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
mod tests;
