//! Computes the carbon data points (name and value) of one export interval. The points are derived from the
//! history, so any interval of the last hour can be sent again.
//!
//! | name, after `cantal.CLUSTER.HOST.` | value |
//! |---|---|
//! | `machine.METRIC[.DEVICE]` | the measured value, or the rate per second for a counter |
//! | `cgroups.GROUP.{vsize,rss,swap,num_processes,num_threads}` | sum over the running processes |
//! | `cgroups.GROUP.{user_cpu_percent,system_cpu_percent,read_bps,write_bps}` | rate per second; one CPU is 100 percent |
//! | `cgroups.GROUP.{groups,states}.NAME.METRIC`, `apps.APP.…` | sum of the metrics that applications publish |
//! | `apps.APP.SERVICE.…`, `apps.APP.proxy.…` | see the `applications` module |

use std::collections::BTreeMap;
use std::time::Duration;

use common::metrics::meta::{BUCKET_LABEL, SUM_LABEL_VALUE};

use super::applications::application_series;
use super::config::CarbonConfig;
use super::path::{sanitize_component, sanitize_path};
use crate::history::{MetricHistory, SampleNumericType, SeriesOwner, TimeSeriesKey, TimeSeriesView};

/// A counter can be missing from this many scans, as while its files are replaced, without losing its increase.
const MAX_GAP_SCANS: usize = 5;

/// The process metrics that are summed per cgroup. Each pair holds the metric's name in cantal and the name
/// under which it is exported to carbon.
const PROCESS_METRICS: [(&str, &str); 8] = [
    ("vsize", "vsize"),
    ("rss", "rss"),
    ("swap", "swap"),
    ("num_threads", "num_threads"),
    ("user_time", "user_cpu_percent"),
    ("system_time", "system_cpu_percent"),
    ("read_bytes", "read_bps"),
    ("write_bytes", "write_bps"),
];

/// When a node-level metric has one of these labels, the label's value is appended to the exported carbon
/// name. The CPU number label is not in this list, so the series of all CPUs get the same name and are
/// summed.
const NAME_SUFFIX_LABELS: [&str; 10] = [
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

/// The range of metric scans that covers one carbon export interval. Scans are indexed from newest to oldest:
/// the latest scan has index 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CarbonExportScanRange {
    /// Index of the scan whose values are exported.
    pub newest: usize,
    /// Index of the earlier scan that is the baseline for counter rates.
    pub oldest: usize,
    /// Time between the two scans.
    pub duration: Duration,
}

/// Returns the carbon metric names and values to export for the range of scans `window`.
pub fn collect_points(
    history: &MetricHistory,
    window: CarbonExportScanRange,
    config: &CarbonConfig,
) -> Vec<(String, f64)> {
    let mut sums: BTreeMap<String, f64> = BTreeMap::new();
    for view in history.series() {
        let key = view.key();
        if config.enable_application_metrics
            && let Some((name, divisor)) = application_series(key)
            && let Some(value) = window_value(&view, window)
        {
            *sums.entry(name).or_default() += value / divisor;
        }
        let Some(target) = CarbonMetricName::for_series(key, config) else {
            continue;
        };
        if let CarbonMetricName::Process(group, _) = &target {
            for name in PROCESS_METRICS
                .iter()
                .map(|(_, name)| *name)
                .chain(["num_processes"])
            {
                sums.entry(format!("cgroups.{group}.{name}")).or_default();
            }
        }
        let Some(value) = window_value(&view, window) else {
            continue;
        };
        match target {
            CarbonMetricName::Process(group, name) => {
                if name == "rss" {
                    *sums.entry(format!("cgroups.{group}.num_processes")).or_default() += 1.0;
                }
                *sums.entry(format!("cgroups.{group}.{name}")).or_default() += value;
            }
            CarbonMetricName::Published(names) => {
                for name in names {
                    *sums.entry(name).or_default() += value;
                }
            }
            CarbonMetricName::Other(name) => *sums.entry(name).or_default() += value,
        }
    }
    sums.into_iter()
        .filter(|(name, value)| value.is_finite() && config.includes_metric(name))
        .collect()
}

/// The exported carbon metric that a cantal time series contributes to. Series with the same target are
/// summed.
enum CarbonMetricName {
    /// A process metric that is summed per cgroup. Holds the cgroup name and the carbon metric name.
    Process(String, &'static str),
    /// A program's own metric, under the names of its cgroup and of its application.
    Published(Vec<String>),
    Other(String),
}

impl CarbonMetricName {
    /// Maps the series `key` to its carbon metric. Returns `None` if the series is not exported.
    fn for_series(key: &TimeSeriesKey, config: &CarbonConfig) -> Option<CarbonMetricName> {
        let metric = key.get("metric")?;
        let published = ["state", "group"]
            .into_iter()
            .find_map(|kind| Some((kind, key.get(kind)?)));
        let cgroup = key.get("cgroup").map(cgroup_path);
        if let Some((kind, name)) = published {
            // For a histogram, export only the number of observations, which is the sum of its buckets.
            if key.get(BUCKET_LABEL) == Some(SUM_LABEL_VALUE) {
                return None;
            }
            let appname = key.get("appname");
            let is_own_metric = name == "cantal" && cgroup.is_none() && appname.is_none();
            let (appname, name) = match is_own_metric {
                true if metric.starts_with("num_") => (Some("cantal"), "gossip"),
                true => (Some("cantal"), "agent"),
                false => (appname, name),
            };
            let suffix = format!("{kind}s.{}.{}", sanitize_path(name), sanitize_path(metric));
            let by_cgroup = cgroup
                .filter(|_| config.enable_cgroup_stats)
                .map(|cgroup| format!("cgroups.{cgroup}.{suffix}"));
            let by_application = appname
                .filter(|_| config.enable_application_metrics)
                .map(|name| format!("apps.{}.{suffix}", sanitize_component(name)));
            let names = Vec::from_iter(by_cgroup.into_iter().chain(by_application));
            return (!names.is_empty()).then_some(CarbonMetricName::Published(names));
        }
        if key.get("pid").is_some() {
            let (_, name) = PROCESS_METRICS.into_iter().find(|(from, _)| *from == metric)?;
            if !config.enable_cgroup_stats {
                return None;
            }
            return Some(CarbonMetricName::Process(cgroup?, name));
        }
        // Skip info metrics, which only carry the names of sensors, disks and interfaces.
        let is_info_metric = matches!(metric, "sensor.chip" | "sensor.label")
            || metric.ends_with(".info")
            || metric.ends_with(".physical");
        if cgroup.is_some() || is_info_metric || !config.enable_machine_metrics {
            return None;
        }
        let suffixes = NAME_SUFFIX_LABELS.iter().filter_map(|name| key.get(name));
        let suffixes = suffixes.chain(key.get("type").filter(|_| metric == "interrupts"));
        // All tmpfs mounts have the same device name, so append the mount point to distinguish them.
        let suffixes = suffixes.chain(
            key.get("mountpoint")
                .filter(|_| key.get("fstype") == Some("tmpfs")),
        );
        let suffixes: String = suffixes
            .map(|name| format!(".{}", sanitize_component(name)))
            .collect();
        Some(CarbonMetricName::Other(format!(
            "machine.{}{suffixes}",
            sanitize_path(metric)
        )))
    }
}

/// Returns the value of a gauge at the end of `window`, or the rate per second of a counter or a histogram's sum
/// over `window`.
fn window_value(view: &TimeSeriesView<'_>, window: CarbonExportScanRange) -> Option<f64> {
    let samples = view.samples(window.oldest + 1 + MAX_GAP_SCANS);
    let kind = view.kind();
    let is_sum = kind == SampleNumericType::Float && view.key().get(BUCKET_LABEL) == Some(SUM_LABEL_VALUE);
    if kind != SampleNumericType::Counter && !is_sum {
        let bits = samples.get(window.newest).copied().flatten()?;
        return Some(match kind {
            SampleNumericType::Float => f64::from_bits(bits),
            _ => bits as i64 as f64,
        });
    }
    let mut present = samples
        .iter()
        .enumerate()
        .skip(window.newest)
        .filter_map(|(index, bits)| Some((index, kind.value((*bits)?))));
    let (mut newer_index, mut newer) = present.next().filter(|(index, _)| *index <= window.oldest)?;
    let mut increase = 0.0;
    for (index, older) in present {
        if newer_index >= window.oldest {
            break;
        }
        let change = newer.change_since(older).to_f64();
        // Only the reset of a sum gives a negative change.
        increase += if change < 0.0 { newer.to_f64() } else { change };
        newer_index = index;
        newer = older;
    }
    Some(increase * 1000.0 / window.duration.as_millis().max(1) as f64)
}

/// Converts a cgroup name to a dot-separated carbon metric path. The cgroup name of a one-off lithos command
/// contains a PID. That PID is removed, so that all runs of the command share one path.
fn cgroup_path(name: &str) -> String {
    let is_command = SeriesOwner::from_cgroup(name).is_some_and(|owner| owner.is_one_off_command());
    match name.rsplit_once('.') {
        Some((without_pid, _)) if is_command => sanitize_path(without_pid),
        _ => sanitize_path(name),
    }
}

#[cfg(test)]
mod tests {
    use common::metrics::values::MetricValue;
    use sys::time::MonotonicTime;

    use super::super::config::CarbonProtocol;
    use super::*;
    use crate::history::tests::LIMITS;

    #[test]
    fn only_patterns_filter_names_and_tmpfs_mounts_stay_separate() {
        let history = build_history(|history, _| {
            for metric in ["cpu.user", "cpu.idle", "load_avg_1min", "load_avg_5min"] {
                history.record(&[("metric", metric)], MetricValue::Integer(1));
            }
            for mount_point in ["/run", "/tmp"] {
                let key = [
                    ("device", "tmpfs"),
                    ("fstype", "tmpfs"),
                    ("metric", "filesystem.free"),
                    ("mountpoint", mount_point),
                ];
                history.record(&key, MetricValue::Integer(1));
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
        let window = CarbonExportScanRange {
            newest: 0,
            oldest: 5,
            duration: Duration::from_secs(10),
        };
        let names: Vec<_> = collect_points(&history, window, &CarbonConfig { only, ..EXPORT_ALL })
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

    const EXPORT_ALL: CarbonConfig = CarbonConfig {
        only: Vec::new(),
        host: String::new(),
        protocol: CarbonProtocol::plaintext,
        port: None,
        interval: 10,
        enable_machine_metrics: true,
        enable_cgroup_stats: true,
        enable_application_metrics: true,
    };

    /// Builds a history of six scans, 2 s apart, by calling `record` for each scan.
    fn build_history(record: impl Fn(&mut MetricHistory, u64)) -> MetricHistory {
        let mut history = MetricHistory::new(LIMITS);
        for scan in 0..6 {
            history.begin_scan(MonotonicTime::from_millis(1000 + scan * 2000));
            record(&mut history, scan);
        }
        history
    }

    fn exported_lines(history: &MetricHistory, config: &CarbonConfig) -> Vec<String> {
        let window = CarbonExportScanRange {
            newest: 0,
            oldest: 5,
            duration: Duration::from_secs(10),
        };
        let points = collect_points(history, window, config).into_iter();
        points.map(|(name, value)| format!("{name} {value}")).collect()
    }

    #[test]
    fn cgroup_has_nine_metrics_even_after_a_process_exits() {
        let history = build_history(|history, scan| {
            for (pid, last) in [("7", 6), ("8", 6), ("9", 3)] {
                let mut record = |metric, value| {
                    let key = [
                        ("metric", metric),
                        ("pid", pid),
                        ("cgroup", "lithos.shop:cmd.dump.4711"),
                    ];
                    history.record(&key, value);
                };
                if scan < last {
                    record("rss", MetricValue::Integer(1000));
                    record("user_time", MetricValue::Counter(scan * 100));
                }
            }
        });
        let lines = exported_lines(&history, &EXPORT_ALL);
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
        let none = CarbonConfig {
            enable_cgroup_stats: false,
            ..EXPORT_ALL
        };
        assert_eq!(exported_lines(&history, &none), Vec::<String>::new());
    }

    #[test]
    fn application_metrics_are_summed_by_name() {
        let history = build_history(|history, scan| {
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
                    MetricValue::Counter(if scan < 4 { 1000 + scan * 10 } else { scan }),
                );
                history.record(&key("group", "load"), MetricValue::Float(0.25));
                history.record(&key("state", "sql.count"), MetricValue::Counter(0));
            }
            history.record(
                &[("group", "cantal"), ("metric", "num_peers")],
                MetricValue::Integer(2),
            );
        });
        let expected = [
            "apps.cantal.groups.gossip.num_peers 2",
            "apps.shop.groups.web.load 0.5",
            // Each of two processes counts 30 + 4 + 1 requests in ten seconds.
            "apps.shop.groups.web.requests 7",
            "apps.shop.states.web.sql.count 0",
        ];
        assert_eq!(exported_lines(&history, &EXPORT_ALL), expected);
    }

    const APPLICATIONS_ONLY: CarbonConfig = {
        let mut config = EXPORT_ALL;
        config.enable_cgroup_stats = false;
        config
    };

    fn record_labels(history: &mut MetricHistory, labels: &str, value: MetricValue) {
        history.record(
            &Vec::from_iter(labels.split(' ').filter_map(|pair| pair.split_once('='))),
            value,
        );
    }

    #[test]
    fn service_series_keep_their_labels_and_count_across_restarts() {
        let history = build_history(|history, scan| {
            let mut record = |labels: &str, value| record_labels(history, labels, value);
            let web = "cgroup=system.lithos.lithos.shop:web";
            let orders = "group=cart metric=orders method=card";
            if scan <= 2 {
                record(
                    &format!("{web}.0 pid=7 {orders}"),
                    MetricValue::Counter(900 + scan * 10),
                );
            }
            if scan >= 2 {
                record(
                    &format!("{web}.1 pid=8 {orders}"),
                    MetricValue::Counter((scan - 2) * 10),
                );
            }
            // These values are reset after the third scan.
            let steps = scan % 3 + 1;
            record(
                &format!("{web}.1 metric=cgroup.cpu.usage"),
                MetricValue::Counter(steps * 500_000),
            );
            let proxy = "cgroup=system.verwalter pid=2 group=proxy";
            record(
                &format!("{proxy} application=shop metric=duration_seconds le=sum"),
                MetricValue::Float(steps as f64),
            );
            for (application, count) in [("shop", scan * 4), ("blog", 3)] {
                record(
                    &format!("{proxy} application={application} metric=responses status=5xx"),
                    MetricValue::Counter(count),
                );
            }
            record(
                "pid=3 group=processes.shop.web metric=running",
                MetricValue::Integer(1),
            );
        });
        let expected = [
            "apps.blog.proxy.responses.status.5xx 0",
            "apps.shop.proxy.duration_seconds.le.sum 0.5",
            "apps.shop.proxy.responses.status.5xx 2",
            "apps.shop.web.cpu_percent 25",
            "apps.shop.web.groups.cart.orders.method.card 5",
            "apps.shop.web.instances 1",
        ];
        assert_eq!(exported_lines(&history, &APPLICATIONS_ONLY), expected);
    }

    #[test]
    fn a_missed_scan_between_two_intervals_loses_no_increase() {
        let history = build_history(|history, scan| {
            if scan != 3 {
                history.record(&[("metric", "count")], MetricValue::Counter(scan));
            }
        });
        let increases = [(2, 5), (0, 2)].map(|(newest, oldest)| {
            let duration = Duration::from_secs(1);
            collect_points(
                &history,
                CarbonExportScanRange {
                    newest,
                    oldest,
                    duration,
                },
                &EXPORT_ALL,
            )[0]
            .1
        });
        assert_eq!(increases, [2.0, 3.0]);
    }

    #[test]
    fn a_hundred_releases_add_no_service_series() {
        let mut history = MetricHistory::new(LIMITS);
        for release in 1..=100 {
            history.begin_scan(MonotonicTime::from_millis(release * 2000));
            for instance in [format!("web.{}", release % 3), format!("cmd.dump.{release}")] {
                let cgroup = format!("system.lithos.lithos.shop:{instance}");
                history.record_release(
                    &TimeSeriesKey::new(&[("cgroup", &cgroup)]),
                    &format!("v{release}"),
                );
                record_labels(
                    &mut history,
                    &format!("cgroup={cgroup} pid={release} group=db metric=open"),
                    MetricValue::Integer(1),
                );
            }
            assert_eq!(
                exported_lines(&history, &APPLICATIONS_ONLY),
                [
                    "apps.shop.dump.groups.db.open 1",
                    "apps.shop.web.groups.db.open 1"
                ]
            );
        }
    }

    #[test]
    fn node_metric_names_are_sanitized() {
        let history = build_history(|history, scan| {
            history.record(&[("metric", "cpu.user")], MetricValue::Counter(scan * 50));
            history.record(&[("metric", "memory.Active(anon)")], MetricValue::Integer(4096));
            history.record(
                &[("metric", "disk.read.bytes"), ("device", "sd a\n1")],
                MetricValue::Counter(5),
            );
            history.record(
                &[("metric", ".x"), ("interface", "")],
                MetricValue::Float(f64::NAN),
            );
            history.record(
                &[("metric", "gone"), ("interface", "é/")],
                MetricValue::Integer(1),
            );
        });
        let expected = [
            "machine.cpu.user 25",
            "machine.disk.read.bytes.sd_a_1 0",
            "machine.gone.__ 1",
            "machine.memory.Active_anon_ 4096",
        ];
        assert_eq!(exported_lines(&history, &EXPORT_ALL), expected);
    }
}
