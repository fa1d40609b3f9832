//! Exports the latest metrics in the Prometheus text format. A metric that node_exporter also provides gets
//! the node_exporter name, so that dashboards made for node_exporter work.
//!
//! Other metrics are named `cantal_cgroup_…` for cgroups and `cantal_app_GROUP_METRIC` for applications.
//! `GROUP` and `METRIC` are the `group` and `metric` labels that the application publishes. Application
//! metrics also have a label that identifies the process.
//!
//! Clients that request OpenMetrics receive that format. The `chip` label follows node_exporter too: the chip
//! `pci_0000_00_18_3` in queries and Graphite is `pci0000:00_0000:00:18_3` here.

#[cfg(test)]
pub mod dashboard;
mod families;
mod histograms;
mod info;
mod names;
#[cfg(test)]
mod openmetrics;

use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};

use common::metrics::meta::BUCKET_LABEL;

use crate::history::{MetricHistory, SampleNumericType, SeriesOwner, TimeSeriesKey};
use crate::query::describe;
use crate::scan::{MetricScanner, ProcessSnapshot};
use families::{MetricFamilies, sanitize_name, write_labels};
use histograms::HistogramFamilies;

/// Series whose last sample is more than this many scans old are stale and not exported.
const MAX_SAMPLE_AGE_SCANS: u64 = 5;
/// Number of kernel clock ticks per second. Tick counts are divided by this constant instead of multiplied by
/// 0.01, which keeps values such as 0.1 free of rounding noise.
const TICKS_PER_SECOND: f64 = 100.0;

/// The type of a metric family, as declared in its `# TYPE` line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PrometheusMetricType {
    Counter,
    Gauge,
    Untyped,
}

use PrometheusMetricType::{Counter, Gauge, Untyped};

/// Describes how a cantal metric is exported to Prometheus. The fields are the name of the metric family, its
/// type, the divisor that converts to the Prometheus unit, and an optional label derived from the cantal
/// metric name.
type PrometheusFamilyMapping<'a> = (
    Cow<'a, str>,
    PrometheusMetricType,
    f64,
    Option<(&'static str, &'a str)>,
);

/// The text format of the `/metrics` response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpositionFormat {
    /// Prometheus text format 0.0.4, which every client supports.
    Text,
    /// OpenMetrics 1.0, used if the client requests it.
    OpenMetrics,
}

impl ExpositionFormat {
    /// Selects the format from the `Accept` header of a request.
    pub fn from_accept_header(accept: Option<&str>) -> ExpositionFormat {
        if accept.is_some_and(|types| types.contains("application/openmetrics-text")) {
            ExpositionFormat::OpenMetrics
        } else {
            ExpositionFormat::Text
        }
    }

    /// Returns the value of the `Content-Type` header.
    pub fn content_type(self) -> &'static str {
        match self {
            ExpositionFormat::Text => "text/plain; version=0.0.4; charset=utf-8",
            ExpositionFormat::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// Data for a Prometheus scrape that does not come from the metric history.
pub struct PrometheusHostMetadata<'a> {
    /// Host name of this node.
    pub host: &'a str,
    /// Kernel release.
    pub kernel: &'a str,
    /// Boot time, in seconds since the Unix epoch.
    pub boot_time: u64,
    pub time: f64,
    /// Duration of the last scan, in seconds.
    pub scan_duration: f64,
    /// The process of the agent itself.
    pub agent_process: Option<&'a ProcessSnapshot>,
    /// Fresh values that were read from the kernel during this Prometheus scrape. Series that are not in this
    /// map export their last recorded sample.
    pub live_values: HashMap<TimeSeriesKey, f64>,
    /// The agent's metric collector, used to read further current data from the kernel during the scrape.
    pub scanner: Option<&'a MetricScanner>,
}

/// Export settings shared by all series of one metric.
struct MetricExportSettings<'a> {
    name: Cow<'a, str>,
    divisor: f64,
    label: Option<(&'static str, &'a str)>,
    /// Index of the Prometheus metric family to which the series are added. `None` if another metric already
    /// uses the family name, or if the metric is part of a histogram.
    family_index: Option<usize>,
}

/// The labels of a series key that determine how the series is exported.
#[derive(Default)]
struct PrometheusExportLabels<'a> {
    metric: &'a str,
    group: Option<&'a str>,
    pid: Option<&'a str>,
    device: Option<&'a str>,
    bound: Option<&'a str>,
}

impl<'a> PrometheusExportLabels<'a> {
    /// Extracts the relevant labels. Returns `None` if there is no `metric` label.
    fn from_pairs(pairs: &[(&str, &'a str)]) -> Option<PrometheusExportLabels<'a>> {
        let (mut names, mut metric) = (PrometheusExportLabels::default(), None);
        for &(name, value) in pairs {
            match name {
                "metric" => metric = Some(value),
                "group" => names.group = Some(value),
                "state" => names.group = names.group.or(Some(value)),
                "pid" => names.pid = Some(value),
                "device" => names.device = Some(value),
                BUCKET_LABEL => names.bound = Some(value),
                _ => {}
            }
        }
        names.metric = metric?;
        Some(names)
    }
}

/// Identifies a metric during a Prometheus export. The first field holds the `metric` label, the `group`
/// label of an application metric, and whether the series has a `pid` label. The second field is the value
/// type. The third field is true if the metric is part of a histogram.
#[derive(PartialEq, Eq)]
struct ExportedMetricKey<'a>((&'a str, Option<&'a str>, bool), SampleNumericType, bool);

/// Hashes only the `metric` and `group` labels, for speed. The hash is computed for every series, and the
/// other fields rarely differ.
impl Hash for ExportedMetricKey<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let (metric, group, _) = self.0;
        hasher.write(metric.as_bytes());
        hasher.write(group.unwrap_or_default().as_bytes());
    }
}

/// Renders the body of the `/metrics` response.
pub fn render_metrics(
    history: &MetricHistory,
    context: &PrometheusHostMetadata<'_>,
    format: ExpositionFormat,
) -> String {
    let (mut families, mut histograms) = (MetricFamilies::default(), HistogramFamilies::default());
    context.add_info_metrics(&mut families);
    add_series(history, context, &mut families, &mut histograms);
    info::add_hung_tasks(history, &mut families);
    let mut text = families.render(format);
    histograms.render(&mut text, format, |name| families.has(name));
    if format == ExpositionFormat::OpenMetrics {
        text.push_str("# EOF\n");
    }
    text
}

fn add_series(
    history: &MetricHistory,
    context: &PrometheusHostMetadata<'_>,
    families: &mut MetricFamilies,
    histograms: &mut HistogramFamilies,
) {
    // Cache the export settings per metric, because there are far fewer metrics than series.
    let (mut metrics, mut pairs) = (HashMap::with_capacity(1024), Vec::new());
    for view in history
        .series()
        .filter(|view| view.last().1 <= MAX_SAMPLE_AGE_SCANS)
    {
        let kind = view.kind();
        pairs.clear();
        pairs.extend(view.key().pairs());
        let Some(PrometheusExportLabels {
            metric,
            group,
            pid,
            device,
            bound,
        }) = PrometheusExportLabels::from_pairs(&pairs)
        else {
            continue;
        };
        let is_disk_partition = || {
            metric.starts_with("disk.")
                && device.is_some_and(|name| is_partition(name) && !is_xen_whole_disk(name, history))
        };
        // Export an `.info` series only if the latest scan recorded it. When one of its labels changes, the
        // history holds both an old and a new series, and exporting both would break PromQL joins.
        let is_outdated_info = || metric.ends_with(".info") && view.last().1 > 0;
        // Skip the interrupt totals, because `add_interrupts` exports interrupts per CPU. Also skip kernel
        // metrics of individual processes, which are never exported.
        if group.is_none()
            && (pid.is_some() || metric == "interrupts" || is_disk_partition() || is_outdated_info())
        {
            continue;
        }
        // Skip a process's series if the latest scan did not record it. When several worker processes share
        // metric files, the agent attributes the files to one worker at a time. After a switch, exporting the
        // previous worker's series too would count the values twice. The exception is a process whose metric
        // files are on a remote file system, because its values may just be late.
        let may_be_delayed = |pid: &str| {
            context
                .scanner
                .zip(pid.parse().ok())
                .is_none_or(|(scan, pid)| scan.may_be_delayed(pid))
        };
        if view.last().1 > 0 && !pid.is_none_or(may_be_delayed) {
            continue;
        }
        let bound = bound.filter(|_| histograms::has_sum(view.key(), history));
        let names = (metric, group, pid.is_some());
        let cached = metrics
            .entry(ExportedMetricKey(names, kind, bound.is_some()))
            .or_insert_with(|| {
                let (name, metric_type, divisor, label) = map_to_family(names, kind)?;
                let family_index = match bound {
                    Some(_) => None,
                    None => families.get_or_insert(&name, metric_type, &help(names.0, group.is_some())),
                };
                Some(MetricExportSettings {
                    name,
                    divisor,
                    label,
                    family_index,
                })
            });
        let Some(metric) = cached else { continue };
        let owner = view.owner();
        let labels = pairs.iter().filter_map(|&(name, value)| match name {
            // A container must not publish metrics for another application. Prometheus renames a conflicting label
            // in the same way.
            "application" if owner.is_some_and(|owner| owner.application != value) => {
                Some(("exported_application", value))
            }
            "metric" | "group" | "state" => None,
            BUCKET_LABEL if bound.is_some() => None,
            "interface" => Some(("device", value)),
            "core" => Some(("cpu", value)),
            "chip" if group.is_none() => Some((name, context.chip_label(value))),
            "kind" if group.is_none() => Some(("state", value)),
            name => Some((name, value)),
        });
        // Prometheus reserves `instance` for the scrape target. `write_labels` keeps the first of two labels with
        // the same name, which is the program's own `service` or `release`.
        let derived = owner
            .into_iter()
            .flat_map(SeriesOwner::labels)
            .filter(|(name, _)| *name != "instance");
        let labels = labels.chain(metric.label).chain(derived);
        if let Some(bound) = bound {
            let mut text = String::new();
            write_labels(&mut text, &mut Vec::new(), labels);
            histograms.add(&metric.name, &text, bound, &view);
        } else if let Some(family_index) = metric.family_index {
            let live_value = if names.2 {
                None
            } else {
                context.live_values.get(view.key()).copied()
            };
            // If the counter value that was read during this scrape is zero, use the last recorded sample
            // instead. Only the periodic metric scan can determine whether the counter was really reset.
            let live_value =
                live_value.filter(|live_value| *live_value != 0.0 || kind != SampleNumericType::Counter);
            let value = live_value.unwrap_or_else(|| kind.value(view.last().0).to_f64());
            families.add_line(family_index, labels, value / metric.divisor);
        }
    }
}

/// Returns the `# HELP` text of a metric, which includes its cantal name and description.
fn help(metric: &str, is_application_metric: bool) -> String {
    match describe(metric).filter(|_| !is_application_metric) {
        Some(description) => format!("cantal metric {metric}: {description}."),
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
fn is_xen_whole_disk(device: &str, history: &MetricHistory) -> bool {
    device.starts_with("xvd")
        && history
            .get(&[("device", device), ("metric", "disk.physical")])
            .is_some()
}

/// Maps a cantal metric to its Prometheus family. Returns `None` for metrics that are not exported, such as
/// per-process kernel metrics.
fn map_to_family<'a>(
    (metric, group, has_pid): (&'a str, Option<&str>, bool),
    kind: SampleNumericType,
) -> Option<PrometheusFamilyMapping<'a>> {
    if let Some(group) = group {
        let name = if group == "cantal" && !has_pid {
            format!("cantal_{}", sanitize_name(metric))
        } else {
            format!("cantal_app_{}_{}", sanitize_name(group), sanitize_name(metric))
        };
        return Some(match kind {
            SampleNumericType::Counter => (name.into(), Counter, 1.0, None),
            _ => (name.into(), Gauge, 1.0, None),
        });
    }
    if has_pid {
        return None;
    }
    if let Some((name, kind, unit)) = names::find(metric) {
        return Some((name.into(), kind, unit, None));
    }
    let (prefix, rest) = metric.split_once('.')?;
    Some(match (prefix, rest) {
        // The kernel's user and nice times already include guest time. They are exported unchanged, without
        // subtracting the guest time.
        ("core", "guest") => (
            "node_cpu_guest_seconds_total".into(),
            Counter,
            TICKS_PER_SECOND,
            Some(("mode", "user")),
        ),
        ("core", "guest_nice") => (
            "node_cpu_guest_seconds_total".into(),
            Counter,
            TICKS_PER_SECOND,
            Some(("mode", "nice")),
        ),
        ("core", mode) => (
            "node_cpu_seconds_total".into(),
            Counter,
            TICKS_PER_SECOND,
            Some(("mode", mode)),
        ),
        ("memory", "available") => ("cantal_memory_available_bytes".into(), Gauge, 1.0, None),
        ("zfs", name) => (
            format!("node_zfs_{}", sanitize_name(name)).into(),
            Untyped,
            1.0,
            None,
        ),
        ("memory", name) if name.starts_with("HugePages_") => {
            (format!("node_memory_{name}").into(), Gauge, 1.0, None)
        }
        ("memory", name) => (
            format!("node_memory_{}_bytes", sanitize_name(name)).into(),
            Gauge,
            1.0,
            None,
        ),
        ("vmstat", name) => (
            format!("node_vmstat_{}", sanitize_name(name)).into(),
            Untyped,
            1.0,
            None,
        ),
        ("sockstat", name) => (
            format!("node_sockstat_{}", sanitize_name(name)).into(),
            Gauge,
            1.0,
            None,
        ),
        ("net", name) => match name.strip_prefix("interface.") {
            Some(name) => {
                let (direction, counter) = name.split_once('.')?;
                let direction = if direction == "rx" { "receive" } else { "transmit" };
                (
                    format!("node_network_{direction}_{}_total", sanitize_name(counter)).into(),
                    Counter,
                    1.0,
                    None,
                )
            }
            None => (
                format!("node_netstat_{}", sanitize_name(name)).into(),
                Untyped,
                1.0,
                None,
            ),
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
