//! Descriptions of the built-in metrics. They are used by the Graph page of the web UI, the Prometheus
//! exporter and the reference documentation.

use std::collections::HashMap;
use std::sync::OnceLock;

/// One metric name and its description per line. A name that ends with a dot is the fallback for all metrics
/// with that prefix.
const DESCRIPTIONS: &str = include_str!("about.txt");

/// Returns the description of a built-in metric, or `None` for other names, such as application metrics.
pub fn describe(metric: &str) -> Option<&'static str> {
    static TABLE: OnceLock<HashMap<&str, &str>> = OnceLock::new();
    let table = TABLE.get_or_init(|| lines().collect());
    let dots = metric.match_indices('.').rev();
    let mut prefixes = dots.filter_map(|(at, _)| metric.get(..=at));
    table
        .get(metric)
        .copied()
        .or_else(|| prefixes.find_map(|prefix| table.get(prefix).copied()))
}

/// Returns the names of all metrics that have their own description, whether or not this node collects them.
pub fn described_metrics<'a>() -> impl Iterator<Item = &'a str> {
    lines()
        .map(|(metric, _)| metric)
        .filter(|metric| !metric.ends_with('.'))
}

fn lines() -> impl Iterator<Item = (&'static str, &'static str)> {
    let split = |line: &'static str| line.split_once(' ').map(|(metric, text)| (metric, text.trim()));
    DESCRIPTIONS.lines().filter_map(split)
}

/// Returns `true` if the metric is measured in bytes.
pub fn is_byte_metric(metric: &str) -> bool {
    let group = metric.strip_prefix("cgroup.memory.");
    metric.ends_with("bytes")
        || metric
            .strip_prefix("memory.")
            .is_some_and(|name| !name.starts_with("HugePages"))
        || [
            "zfs.arc.size",
            "zfs.arc.c_min",
            "zfs.arc.c_max",
            "rss",
            "vsize",
            "swap",
            "filesystem.size",
            "filesystem.free",
            "filesystem.available",
        ]
        .contains(&metric)
        || group.is_some_and(|name| !["faults", "killed", "pressure"].contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_falls_back_to_prefix() {
        assert_eq!(describe("disk.read.ops"), Some("completed reads"));
        assert_eq!(
            describe("disk.read.merges"),
            Some("I/O statistics of a block device")
        );
        assert_eq!(
            describe("net.interface.rx.fifo"),
            Some("receive statistics of a network interface")
        );
        assert_eq!((describe("requests"), describe("shop.requests")), (None, None));
        assert_eq!(
            lines().count(),
            lines().collect::<HashMap<_, _>>().len(),
            "each is there once"
        );
        assert!(
            is_byte_metric("memory.MemTotal")
                && is_byte_metric("disk.read.bytes")
                && !is_byte_metric("cgroup.memory.killed")
        );
    }
}
