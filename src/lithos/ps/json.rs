//! The `--json` output of `lithos_ps`: a single line without a trailing newline. The structs in this module
//! define the exact set of keys.

use std::collections::BTreeMap;

use common::metrics::job::JobStatusMap;
use serde_derive::Serialize;

use super::status::{ContainerConfigDrift, LithosSupervisorStatus};
use crate::running::{CLOCK_TICKS_PER_SECOND, ProcessTreeCpuMemory, RunningContainer, RunningSupervisor};

#[derive(Serialize)]
struct PsJsonOutput {
    trees: Vec<SupervisorJson>,
}

#[derive(Serialize)]
struct SupervisorJson {
    pid: u32,
    config: String,
    children: Vec<ContainerJson>,
    /// The names of configured instances that are not running. Omitted if the configuration cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    missing: Option<Vec<String>>,
    /// Maps each instance that cannot start yet to the container or dependency that it waits for.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    waits: BTreeMap<String, String>,
    /// A map from each instance in a crash loop to the cause of its crashes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    crashes: BTreeMap<String, String>,
    /// The latest run of each job, keyed by `SANDBOX/PROCESS`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    jobs: JobStatusMap,
}

#[derive(Serialize)]
struct ContainerJson {
    name: String,
    pid: u32,
    ok: bool,
    processes: Vec<ProcessCpuMemoryJson>,
    /// The restart count, summed over all instances of the same processes file entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    restarts: Option<u64>,
    /// How the running container differs from the current configuration: `none`, `outdated` (older
    /// configuration or image), `unwanted` (no longer configured) or `edited` (configuration files were
    /// edited after it started).
    #[serde(skip_serializing_if = "Option::is_none")]
    drift: Option<&'static str>,
    /// The configuration files that were edited after the container started.
    #[serde(skip_serializing_if = "Option::is_none")]
    edited: Option<Vec<&'static str>>,
}

/// Resource usage of a container process and its descendants. Memory is in bytes and CPU times are in clock
/// ticks.
#[derive(Serialize)]
struct ProcessCpuMemoryJson {
    pid: u32,
    processes: u64,
    threads: u64,
    mem_rss: u64,
    mem_swap: u64,
    /// The start time as a Unix timestamp in seconds.
    start_time: u64,
    user_time: u64,
    system_time: u64,
    child_user_time: u64,
    child_system_time: u64,
}

/// Renders the JSON output. `boot_time` is the host's boot time as a Unix timestamp in seconds.
pub fn render(trees: &[(&RunningSupervisor, &LithosSupervisorStatus)], boot_time: u64) -> String {
    let tree = |(tree, status): &(&RunningSupervisor, &LithosSupervisorStatus)| SupervisorJson {
        pid: tree.pid,
        config: tree.master.clone(),
        children: tree
            .knots
            .iter()
            .map(|knot| container_json(knot, status, boot_time))
            .collect(),
        missing: status
            .missing_instances()
            .map(|names| names.into_iter().map(String::from).collect()),
        waits: status
            .blocked_by()
            .iter()
            .map(|(name, blocker)| (name.clone(), blocker.name.clone()))
            .collect(),
        crashes: status.crashes().clone(),
        jobs: status.jobs().clone(),
    };
    let document = PsJsonOutput {
        trees: trees.iter().map(tree).collect(),
    };
    // Serializing numbers and strings cannot fail.
    serde_json::to_string(&document).unwrap_or_default()
}

fn container_json(knot: &RunningContainer, status: &LithosSupervisorStatus, boot_time: u64) -> ContainerJson {
    ContainerJson {
        name: knot.full_name(),
        pid: knot.pid,
        ok: knot.main_processes.len() == 1,
        processes: knot
            .main_processes
            .iter()
            .map(|head| process_json(head, boot_time))
            .collect(),
        restarts: status.restarts(knot),
        drift: status.drift(knot).map(|drift| match drift {
            ContainerConfigDrift::None => "none",
            ContainerConfigDrift::Outdated => "outdated",
            ContainerConfigDrift::NotConfigured => "unwanted",
            ContainerConfigDrift::Edited => "edited",
        }),
        edited: status.edited_files(knot).map(<[_]>::to_vec),
    }
}

fn process_json(head: &ProcessTreeCpuMemory, boot_time: u64) -> ProcessCpuMemoryJson {
    let [user_time, system_time, child_user_time, child_system_time] = head.cpu_times;
    ProcessCpuMemoryJson {
        pid: head.pid,
        processes: head.processes,
        threads: head.threads,
        mem_rss: head.rss,
        mem_swap: head.swap,
        start_time: boot_time + head.start / CLOCK_TICKS_PER_SECOND,
        user_time,
        system_time,
        child_user_time,
        child_system_time,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::running::{group_by_supervisor, samples};

    #[test]
    fn json_keys_appear_in_the_expected_order() {
        assert_eq!(render(&[], 0), "{\"trees\":[]}");
        let trees = group_by_supervisor(&samples::snapshot());
        let unknown = LithosSupervisorStatus::default();
        let text = render(&[(&trees[0], &unknown)], 1_000_000);
        assert!(
            text.starts_with("{\"trees\":[{\"pid\":10,\"config\":\"/m\",\"children\":["),
            "{text}"
        );
        let web = "{\"name\":\"shop/web.0\",\"pid\":20,\"ok\":true,\"processes\":[{\"pid\":21,\"processes\":2,\
                   \"threads\":4,\"mem_rss\":2048,\"mem_swap\":2,\"start_time\":1000010,\"user_time\":20,\
                   \"system_time\":10,\"child_user_time\":2,\"child_system_time\":2}]}";
        assert!(text.contains(web), "{text}");
        assert!(
            text.contains("{\"name\":\"shop/web.2\",\"pid\":40,\"ok\":false,\"processes\":[]}"),
            "{text}"
        );
        // In each container's JSON object, the keys `restarts` and `drift` must come after the keys whose
        // values are read from `/proc`.
        let sample = LithosSupervisorStatus::sample();
        let text = render(&[(&trees[0], &sample)], 0);
        let php = "\"drift\":\"edited\",\"edited\":[\"container file\",\"sandbox file\"]}";
        assert!(text.contains(php), "{text}");
        let web = "\"ok\":false,\"processes\":[],\"restarts\":3,\"drift\":\"outdated\"}";
        assert!(text.contains(web), "{text}");
        assert!(
            text.ends_with("],\"missing\":[\"shop/web.1\"],\"waits\":{\"shop/web.1\":\"blog/php.0\"},\"crashes\":{\"shop/web.2\":\"exit code 1, 3 restarts\"}}]}"),
            "{text}"
        );
    }
}
