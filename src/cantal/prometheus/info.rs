//! Prometheus metrics that have no series in the history: system information, scrape status and the agent's
//! own process metrics.

use std::fs;

use nix::sys::resource::{Resource, getrlimit};
use sys::calendar;
use sys::proc;

use super::PrometheusHostMetadata;
use super::PrometheusMetricType::{Counter, Gauge, Untyped};
use super::TICKS_PER_SECOND;
use super::families::MetricFamilies;
use crate::history::MetricHistory;

/// The os-release(5) fields that are exported as labels, in the same order as in node_exporter.
const OS_RELEASE_FIELDS: [&str; 12] = [
    "build_id",
    "id",
    "id_like",
    "image_id",
    "image_version",
    "name",
    "pretty_name",
    "variant",
    "variant_id",
    "version",
    "version_codename",
    "version_id",
];

impl PrometheusHostMetadata<'_> {
    /// Adds the system information, scrape status, interrupt counts and agent process metrics to `families`.
    pub fn add_info_metrics(&self, families: &mut MetricFamilies) {
        let kernel = |name| fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
        let (version, domain) = (kernel("version"), kernel("domainname"));
        let uname_labels = [
            ("sysname", "Linux"),
            ("nodename", self.host),
            ("release", self.kernel),
            ("machine", std::env::consts::ARCH),
            ("version", version.trim()),
            ("domainname", domain.trim()),
        ];
        families.add_gauge(
            "node_uname_info",
            "System information from uname(2).",
            &uname_labels,
            1.0,
        );
        let text = ["/etc/os-release", "/usr/lib/os-release"]
            .iter()
            .find_map(|path| fs::read_to_string(path).ok());
        add_os_release(&text.unwrap_or_default(), families);
        if let Some((zone, offset)) = calendar::local_time_zone(calendar::now()) {
            let help = "Offset of the local time zone from UTC, in seconds.";
            families.add_gauge(
                "node_time_zone_offset_seconds",
                help,
                &[("time_zone", &zone)],
                offset as f64,
            );
        }
        families.add_gauge(
            "node_boot_time_seconds",
            "Boot time, in seconds since the epoch.",
            &[],
            self.boot_time as f64,
        );
        families.add_gauge(
            "node_time_seconds",
            "System time, in seconds since the epoch.",
            &[],
            self.time,
        );
        let scan = [("collector", "cantal")];
        families.add_gauge(
            "node_scrape_collector_duration_seconds",
            "Duration of the last metric collection, in seconds.",
            &scan,
            self.scan_duration,
        );
        families.add_gauge(
            "node_scrape_collector_success",
            "1 if the metric collection succeeded.",
            &scan,
            1.0,
        );
        self.add_interrupts(families);
        self.add_agent_metrics(families);
    }

    /// Returns the value of the `chip` label that Prometheus' node_exporter uses for the hwmon sensor chip
    /// `chip`.
    pub fn chip_label<'a>(&'a self, chip: &'a str) -> &'a str {
        self.scanner
            .and_then(|scan| scan.chip_label(chip))
            .unwrap_or(chip)
    }

    /// Adds the per-CPU interrupt counts, omitting counts of zero.
    fn add_interrupts(&self, families: &mut MetricFamilies) {
        let Some(scan) = self.scanner else { return };
        let Some(family_index) = families.get_or_insert(
            "node_interrupts_total",
            Counter,
            "Interrupts handled by each CPU.",
        ) else {
            return;
        };
        scan.interrupts(|[devices, info, kind], counts| {
            for (core, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
                families.add_line(
                    family_index,
                    [("cpu", &*core.to_string()), devices, info, kind],
                    *count as f64,
                );
            }
        });
    }

    fn add_agent_metrics(&self, families: &mut MetricFamilies) {
        let limit = |resource| getrlimit(resource).map_or(f64::INFINITY, |(soft, _)| soft as f64);
        let open = proc::open_fd_count();
        let mut add_gauge = |name, help, value| families.add_gauge(name, help, &[], value);
        add_gauge(
            "process_max_fds",
            "Maximum number of file descriptors that the agent may open.",
            limit(Resource::RLIMIT_NOFILE),
        );
        add_gauge(
            "process_virtual_memory_max_bytes",
            "Virtual memory limit of the agent, in bytes.",
            limit(Resource::RLIMIT_AS),
        );
        add_gauge(
            "process_open_fds",
            "Number of open file descriptors of the agent.",
            open as f64,
        );
        let Some(agent_process) = self.agent_process else {
            return;
        };
        add_gauge(
            "process_resident_memory_bytes",
            "Resident memory of the agent, in bytes.",
            agent_process.rss as f64,
        );
        add_gauge(
            "process_virtual_memory_bytes",
            "Virtual memory size of the agent, in bytes.",
            agent_process.vsize as f64,
        );
        add_gauge(
            "process_start_time_seconds",
            "Start time of the agent, in seconds since the epoch.",
            agent_process.start_timestamp as f64 / 1000.0,
        );
        let time = (agent_process.user_time + agent_process.system_time) as f64 / TICKS_PER_SECOND;
        if let Some(family_index) = families.get_or_insert(
            "process_cpu_seconds_total",
            Counter,
            "CPU time used by the agent, in seconds.",
        ) {
            families.add_line(family_index, [], time);
        }
    }
}

/// Exports the number of hung tasks as `node_kernel_hung_tasks_total`, the name that node_exporter uses.
///
/// The same count is exported elsewhere without the `_total` suffix, for the Grafana dashboard. OpenMetrics
/// drops `_total` from the family name of a counter, so the two names would collide. This metric is therefore
/// declared as untyped.
pub fn add_hung_tasks(history: &MetricHistory, families: &mut MetricFamilies) {
    let help = "Number of hung tasks that the kernel has detected.";
    let family_index = families.get_or_insert("node_kernel_hung_tasks_total", Untyped, help);
    if let Some((family_index, count)) = family_index.zip(history.latest("kernel.hung_tasks")) {
        families.add_line(family_index, [], count as f64);
    }
}

/// Adds `node_os_info` and `node_os_version` from the contents of an os-release(5) file.
fn add_os_release(text: &str, families: &mut MetricFamilies) {
    let get = |name: &str| {
        let values = text
            .lines()
            .filter_map(|line| line.split_once('='))
            .filter(|(key, _)| key.eq_ignore_ascii_case(name));
        values
            .map(|(_, value)| value.trim().trim_matches(['"', '\'']))
            .next_back()
            .unwrap_or_default()
    };
    if get("id").is_empty() {
        return;
    }
    families.add_gauge(
        "node_os_info",
        "Operating system information from os-release(5).",
        &OS_RELEASE_FIELDS.map(|name| (name, get(name))),
        1.0,
    );
    // Keep only the major and minor version: 22.04.1 becomes 22.04.
    let version: String = get("version_id")
        .splitn(3, '.')
        .take(2)
        .collect::<Vec<_>>()
        .join(".");
    if let Ok(version) = version.parse() {
        let labels = ["id", "id_like", "name"].map(|name| (name, get(name)));
        families.add_gauge(
            "node_os_version",
            "Major and minor version of the operating system.",
            &labels,
            version,
        );
    }
}

impl MetricFamilies {
    /// Adds one gauge sample. Labels with an empty value are omitted.
    fn add_gauge(&mut self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        if let Some(family_index) = self.get_or_insert(name, Gauge, help) {
            self.add_line(
                family_index,
                labels.iter().filter(|(_, value)| !value.is_empty()).copied(),
                value,
            );
        }
    }
}
