//! Prometheus metrics that have no series in the history: system information, scrape status and the agent's
//! own process metrics.

use std::fs;

use nix::sys::resource::{getrlimit, Resource};

use super::families::Families;
use super::Machine;
use super::Type::{Counter, Gauge, Untyped};
use super::TICKS;
use crate::cantal::history::History;
use crate::sys::calendar;
use crate::sys::proc;

/// The os-release(5) fields that are exported as labels, in the same order as in node_exporter.
const SYSTEM: [&str; 12] = [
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

impl Machine<'_> {
    /// Adds the system information, scrape status, interrupt counts and agent process metrics to `families`.
    pub fn about_us(&self, families: &mut Families) {
        let kernel = |name| fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
        let (version, domain) = (kernel("version"), kernel("domainname"));
        let about = [
            ("sysname", "Linux"),
            ("nodename", self.host),
            ("release", self.kernel),
            ("machine", std::env::consts::ARCH),
            ("version", version.trim()),
            ("domainname", domain.trim()),
        ];
        families.tell(
            "node_uname_info",
            "System information from uname(2).",
            &about,
            1.0,
        );
        let text = ["/etc/os-release", "/usr/lib/os-release"]
            .iter()
            .find_map(|path| fs::read_to_string(path).ok());
        system(&text.unwrap_or_default(), families);
        if let Some((zone, offset)) = calendar::zone() {
            let about = "Offset of the local time zone from UTC, in seconds.";
            families.tell(
                "node_time_zone_offset_seconds",
                about,
                &[("time_zone", &zone)],
                offset as f64,
            );
        }
        families.tell(
            "node_boot_time_seconds",
            "Boot time, in seconds since the epoch.",
            &[],
            self.boot_time as f64,
        );
        families.tell(
            "node_time_seconds",
            "System time, in seconds since the epoch.",
            &[],
            self.time,
        );
        let scan = [("collector", "cantal")];
        families.tell(
            "node_scrape_collector_duration_seconds",
            "Duration of the last metric collection, in seconds.",
            &scan,
            self.scan,
        );
        families.tell(
            "node_scrape_collector_success",
            "1 if the metric collection succeeded.",
            &scan,
            1.0,
        );
        self.interrupts(families);
        self.about_agent(families);
    }

    /// Returns the label that node_exporter uses for the hwmon sensor chip `chip`.
    pub fn chip_label<'a>(&'a self, chip: &'a str) -> &'a str {
        self.kernel_now
            .and_then(|scan| scan.chip_label(chip))
            .unwrap_or(chip)
    }

    /// Adds the per-CPU interrupt counts, omitting counts of zero.
    fn interrupts(&self, families: &mut Families) {
        let Some(scan) = self.kernel_now else { return };
        let Some(place) = families.place(
            "node_interrupts_total",
            Counter,
            "Interrupts handled by each CPU.",
        ) else {
            return;
        };
        scan.interrupts(|[devices, info, kind], counts| {
            for (core, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
                families.add_line(
                    place,
                    [("cpu", &*core.to_string()), devices, info, kind],
                    *count as f64,
                );
            }
        });
    }

    fn about_agent(&self, families: &mut Families) {
        let limit = |resource| getrlimit(resource).map_or(f64::INFINITY, |(soft, _)| soft as f64);
        let open = proc::open_files();
        let mut tell = |name, about, value| families.tell(name, about, &[], value);
        tell(
            "process_max_fds",
            "Maximum number of file descriptors that the agent may open.",
            limit(Resource::RLIMIT_NOFILE),
        );
        tell(
            "process_virtual_memory_max_bytes",
            "Virtual memory limit of the agent, in bytes.",
            limit(Resource::RLIMIT_AS),
        );
        tell(
            "process_open_fds",
            "Number of open file descriptors of the agent.",
            open as f64,
        );
        let Some(own) = self.own else { return };
        tell(
            "process_resident_memory_bytes",
            "Resident memory of the agent, in bytes.",
            own.rss as f64,
        );
        tell(
            "process_virtual_memory_bytes",
            "Virtual memory size of the agent, in bytes.",
            own.vsize as f64,
        );
        tell(
            "process_start_time_seconds",
            "Start time of the agent, in seconds since the epoch.",
            own.start_timestamp as f64 / 1000.0,
        );
        let time = (own.user_time + own.system_time) as f64 / TICKS;
        if let Some(place) = families.place(
            "process_cpu_seconds_total",
            Counter,
            "CPU time used by the agent, in seconds.",
        ) {
            families.add_line(place, [], time);
        }
    }
}

/// Exports the hung task count under node_exporter's name, in addition to the name that the dashboard uses.
/// The metric is untyped because, as an OpenMetrics counter, its family name would collide with the other
/// name.
pub fn hung_tasks(history: &History, families: &mut Families) {
    let about = "Number of hung tasks that the kernel has detected.";
    let place = families.place("node_kernel_hung_tasks_total", Untyped, about);
    if let Some((place, count)) = place.zip(history.latest("kernel.hung_tasks")) {
        families.add_line(place, [], count as f64);
    }
}

/// Adds `node_os_info` and `node_os_version` from the contents of an os-release(5) file.
fn system(text: &str, families: &mut Families) {
    let get = |name: &str| {
        let values = text
            .lines()
            .filter_map(|line| line.split_once('='))
            .filter(|(known, _)| known.eq_ignore_ascii_case(name));
        values
            .map(|(_, value)| value.trim().trim_matches(['"', '\'']))
            .next_back()
            .unwrap_or_default()
    };
    if get("id").is_empty() {
        return;
    }
    families.tell(
        "node_os_info",
        "Operating system information from os-release(5).",
        &SYSTEM.map(|name| (name, get(name))),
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
        families.tell(
            "node_os_version",
            "Major and minor version of the operating system.",
            &labels,
            version,
        );
    }
}

impl Families {
    /// Adds one gauge sample. Labels with an empty value are omitted.
    fn tell(&mut self, name: &str, about: &str, labels: &[(&str, &str)], value: f64) {
        if let Some(place) = self.place(name, Gauge, about) {
            self.add_line(
                place,
                labels.iter().filter(|(_, value)| !value.is_empty()).copied(),
                value,
            );
        }
    }
}
