//! Tests that cantal exports all metrics needed by the popular Grafana dashboard "Node Exporter Full".
//! `dashboard.txt` lists the metrics that the dashboard queries. The fixture `scan/machine.txt` holds the
//! `/proc` and `/sys` files of a host that provides all of those metrics.

use std::path::Path;

use sys::testing::TestTempDir;
use sys::time::MonotonicTime;

use super::{ExpositionFormat, PrometheusHostMetadata, render_metrics};
use crate::history::MetricHistory;
use crate::history::tests::LIMITS;
use crate::scan::MetricScanner;

/// Prefixes of metrics that come from an optional service or from node_exporter itself, and not from the
/// kernel.
const NON_KERNEL_PREFIXES: [&str; 2] = ["node_systemd_", "node_textfile_"];

/// Extracts a fixture into files below `root`. In `text`, each file starts with a line `==> NAME <==`.
pub fn unpack(text: &str, root: &Path) {
    for part in text.split("==> ").skip(1) {
        let (name, content) = part.split_once(" <==\n").unwrap();
        let path = root.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content.trim_end_matches('\n').to_string() + "\n").unwrap();
    }
}

/// Returns the `/metrics` response for the fixture host in `scan/machine.txt`.
pub fn render_fixture_metrics(format: ExpositionFormat) -> String {
    let root = TestTempDir::new();
    unpack(include_str!("../scan/machine.txt"), &root.0);
    let process_dir = root.0.join("proc/7");
    std::fs::create_dir(&process_dir).unwrap();
    std::fs::copy("/proc/self/stat", process_dir.join("stat")).unwrap();
    let mut scan = MetricScanner::new(&root.0, 1000).unwrap();
    let mut history = MetricHistory::new(LIMITS);
    history.begin_scan(MonotonicTime::from_millis(1000));
    scan.scan(&mut history).unwrap();
    render_scan_metrics(&scan, &history, format)
}

/// Returns the `/metrics` response for a completed scan.
pub fn render_scan_metrics(
    scan: &MetricScanner,
    history: &MetricHistory,
    format: ExpositionFormat,
) -> String {
    let context = PrometheusHostMetadata {
        host: "a",
        kernel: scan.kernel_release(),
        boot_time: 5,
        time: 7.5,
        scan_duration: 0.01,
        agent_process: scan.processes().next(),
        live_values: scan.read_live_metrics(),
        scanner: Some(scan),
    };
    render_metrics(history, &context, format)
}

#[test]
fn exports_all_kernel_metrics_used_by_dashboard() {
    let text = render_fixture_metrics(ExpositionFormat::Text);
    let has = |name: &&str| {
        text.lines().any(|line| {
            line.strip_prefix(*name)
                .is_some_and(|rest| rest.starts_with(['{', ' ']))
        })
    };
    let required = include_str!("dashboard.txt").lines();
    let (present, missing): (Vec<&str>, Vec<&str>) = required.partition(has);
    let rest: Vec<_> = missing
        .iter()
        .filter(|name| !NON_KERNEL_PREFIXES.iter().any(|part| name.starts_with(part)))
        .collect();
    // Some container runtimes block adjtimex(2), the system call that reads the clock status.
    let has_clock_status = sys::timex::read().is_ok();
    assert!(
        rest.iter()
            .all(|name| !has_clock_status && name.starts_with("node_timex_")),
        "{rest:?}"
    );
    assert!(present.len() == 224 || !has_clock_status, "{}", present.len());
    for line in [
        "node_hwmon_temp_celsius{chip=\"coretemp\",sensor=\"temp1\"} 55",
        "node_hwmon_chip_names{chip=\"coretemp\",chip_name=\"coretemp\"} 1",
        "node_tcp_connection_states{state=\"established\"} 1",
        "node_thermal_zone_temp{type=\"acpitz\",zone=\"1\"} -44",
        "node_network_speed_bytes{device=\"eth0\"} 125000000",
        "node_cpu_scaling_frequency_hertz{cpu=\"0\"} 1219917000",
        "node_interrupts_total{cpu=\"1\",devices=\"5-edge ACPI:Ged\",info=\"IO-APIC\",type=\"24\"} 2",
        "node_schedstat_running_seconds_total{cpu=\"0\"} 51.605085041",
        "node_softnet_flow_limit_count_total{cpu=\"0\"} 4",
        "node_netstat_Tcp_MaxConn -1",
        "node_kernel_hung_tasks 1",
        "node_kernel_hung_tasks_total 1",
        "node_disk_flush_requests_total{device=\"vda\"} 491",
        "node_udp_queues{ip=\"v4\",queue=\"rx\"} 32",
        "node_arp_entries{device=\"eth0\"} 2",
        "node_sockstat_TCP_mem_bytes 954368",
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line} is missing");
    }
}
