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
use std::hash::{Hash, Hasher};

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

/// What of a key decides where its series goes.
#[derive(Default)]
struct Names<'a> {
    metric: &'a str,
    group: Option<&'a str>,
    pid: Option<&'a str>,
    device: Option<&'a str>,
    bound: Option<&'a str>,
}

impl<'a> Names<'a> {
    /// `None`: it has no metric.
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

/// What tells metrics apart: metric, group and whether it is of a process; its kind; whether it is a part of a histogram.
#[derive(PartialEq, Eq)]
struct MetricId<'a>((&'a str, Option<&'a str>, bool), Kind, bool);

/// It is computed for each series, and the rest seldom differs.
impl Hash for MetricId<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let (metric, group, _) = self.0;
        hasher.write(metric.as_bytes());
        hasher.write(group.unwrap_or_default().as_bytes());
    }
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
        // Two of one thing with different words, of before and after a change, would spoil questions that join them.
        let is_over = || metric.ends_with(".info") && view.last().1 > 0;
        // Interrupts are told of each processor, and single processes not at all.
        if group.is_none() && (pid.is_some() || metric == "interrupts" || is_part() || is_over()) {
            continue;
        }
        // Files that workers share go from one of them to another, and would count twice for some passes.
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
        Some(about) => format!("cantal metric {metric}: {about}."),
        None => format!("Application metric {metric}."),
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
mod tests;
