//! `cantal top`: a text version of the web UI's overview of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster::cantal::status::{AgentStatusResponse, STATUS_PATH};
use common::cli::columns::ColumnAlignment::{Left, Right};
use common::cli::columns::aligned_table;
use serde_json::json;

use super::chart::{format_bytes, sanitize_text, sparkline};
use super::client::{CantalAgentClient, decode};
use super::{json_line, series_values, terminal_size};
use crate::api::ProcessListResponse;
use crate::query::SeriesTransformFunction::{self, Derivative, Sum, SumBy};
use crate::query::{
    MetricQueryResult, ParsedMetricQuery, QueriedMetricDataset, QueryResultSeries, QuerySampleSelector,
    SeriesLabelFilter,
};
use crate::scan::{ExitedProcessCpuUsage, ProcessSnapshot};

/// Number of samples in the CPU sparkline.
const SPARKLINE_SAMPLES: usize = 60;
/// Number of samples over which CPU usage is averaged.
const RATE_SAMPLES: usize = 6;
/// Maximum number of cgroups to show.
const MAX_CGROUP_ROWS: usize = 8;

/// The result of each query of the screen, by the name of the query.
struct TopMetrics(BTreeMap<String, MetricQueryResult>);

impl TopMetrics {
    fn query(agent: &CantalAgentClient) -> Result<TopMetrics, String> {
        let by = |name: &str| SumBy(name.into(), false);
        let cpu_modes = "^cpu\\.(user|nice|system|idle|iowait|irq|softirq|steal)$";
        let results = agent.query(&[
            ("cpu", &rule(cpu_modes, SPARKLINE_SAMPLES, &[Derivative, Sum])?),
            (
                "idle",
                &rule("^cpu\\.(idle|iowait)$", SPARKLINE_SAMPLES, &[Derivative, Sum])?,
            ),
            (
                "memory",
                &rule("^memory\\.(available|MemTotal)$", 1, &[by("metric")])?,
            ),
            ("load", &rule("^load_avg_1min$", 1, &[])?),
            (
                "processes",
                &rule("^(user|system)_time$", RATE_SAMPLES, &[Derivative, by("pid")])?,
            ),
            (
                "groups",
                &rule(
                    "^cgroup\\.cpu\\.usage$",
                    RATE_SAMPLES,
                    &[Derivative, by("cgroup")],
                )?,
            ),
            (
                "sizes",
                &rule("^cgroup\\.memory\\.working_set$", 1, &[by("cgroup")])?,
            ),
        ]);
        results.map(TopMetrics)
    }

    fn series(&self, query: &str) -> &[QueryResultSeries] {
        self.0.get(query).map_or(&[], MetricQueryResult::series)
    }
}

fn rule(
    metrics: &str,
    samples: usize,
    functions: &[SeriesTransformFunction],
) -> Result<ParsedMetricQuery, String> {
    Ok(ParsedMetricQuery {
        source: QueriedMetricDataset::Fine,
        condition: SeriesLabelFilter::regex("metric".into(), metrics)?,
        extract: QuerySampleSelector::Samples(samples),
        functions: functions.into(),
    })
}

/// Renders the screen, or the same data as JSON.
pub fn render(agent: &CantalAgentClient, as_json: bool) -> Result<String, String> {
    let metrics = TopMetrics::query(agent)?;
    let status = agent.get(STATUS_PATH)?;
    let processes = agent.get("/v2/processes")?;
    let processes: ProcessListResponse<'_> = decode(&processes)?;
    let ticks = means(metrics.series("processes"), "pid");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut busiest = Vec::from_iter(processes.all.iter().map(|process| {
        let percent = ticks.get(&process.pid.to_string()).copied();
        let percent = percent.or(process.young_percent.map(|percent| percent as f64));
        (
            percent.unwrap_or_else(|| lifetime_cpu_percent(process, now)),
            &**process,
        )
    }));
    busiest.sort_by(|a, b| b.0.total_cmp(&a.0).then(b.1.rss.cmp(&a.1.rss)));
    if as_json {
        let rows = busiest
            .iter()
            .map(|(percent, process)| json!({"percent": percent, "process": process}));
        return Ok(json_line(
            &json!({"status": status, "processes": Vec::from_iter(rows), "ended": processes.ended}),
        ));
    }
    let (width, height) = terminal_size();
    let mut text = render_summary(&decode(&status)?, &metrics);
    let groups = render_cgroups(&metrics);
    text.push_str(&groups);
    text.push('\n');
    let mut rows = vec![["CPU %", "MEMORY", "PID", "COMMAND"].map(String::from)];
    let rest = height.saturating_sub(text.lines().count() + 2);
    rows.extend(process_rows(&busiest, processes.ended.as_ref()).take(rest));
    for line in aligned_table([Right, Right, Right, Left], &rows).lines() {
        text.extend(line.chars().take(width.saturating_sub(1)).chain(['\n']));
    }
    Ok(text)
}

/// Returns one table row for each process in `busiest`, plus one row that summarizes the recently exited
/// processes. All rows, including the summary, are ordered by CPU usage.
fn process_rows<'a>(
    busiest: &'a [(f64, &ProcessSnapshot)],
    exited: Option<&ExitedProcessCpuUsage<'_>>,
) -> impl Iterator<Item = [String; 4]> + use<'a> {
    let row = |(percent, process): &(f64, &ProcessSnapshot)| {
        let command = match process.cmdline.trim_end_matches('\0') {
            "" => format!("[{}]", sanitize_text(&process.name)),
            line => sanitize_text(line),
        };
        [
            format!("{percent:.1}"),
            format_bytes(process.rss as f64),
            process.pid.to_string(),
            command,
        ]
    };
    let percent = exited.map(|exited| exited.percent as f64);
    let line = exited.map(|exited| {
        let names = sanitize_text(&exited.names.join(", "));
        let names = if names.is_empty() {
            "short-lived processes"
        } else {
            &names
        };
        [
            format!("{}.0", exited.percent),
            "-".into(),
            "-".into(),
            format!("{names} (exited)"),
        ]
    });
    let (above, below) = busiest.split_at(busiest.partition_point(|entry| Some(entry.0) > percent));
    above.iter().map(row).chain(line).chain(below.iter().map(row))
}

/// Returns the average CPU usage of a process since it started, in percent. It stands in for a
/// process that has no recent samples.
fn lifetime_cpu_percent(process: &ProcessSnapshot, now: Duration) -> f64 {
    let seconds = now.as_secs_f64() - process.start_timestamp as f64 / 1000.0;
    (process.user_time as f64 + process.system_time as f64) / seconds.max(1.0)
}

/// Returns the mean of each series that has samples, indexed by the value of the label `name`.
fn means(series: &[QueryResultSeries], name: &str) -> BTreeMap<String, f64> {
    let labelled_mean = |series: &QueryResultSeries| {
        let present: Vec<f64> = series_values(series).into_iter().flatten().collect();
        let mean = present.iter().sum::<f64>() / present.len() as f64;
        if present.is_empty() {
            return None;
        }
        Some((series.key.get(name)?.to_string(), mean))
    };
    series.iter().filter_map(labelled_mean).collect()
}

fn render_summary(status: &AgentStatusResponse<'_>, metrics: &TopMetrics) -> String {
    let samples = |name: &str| {
        metrics
            .series(name)
            .first()
            .map(series_values)
            .unwrap_or_default()
    };
    let busy =
        |(all, idle): (Option<f64>, Option<f64>)| Some(100.0 * (1.0 - idle? / all.filter(|all| *all > 0.0)?));
    let busy: Vec<Option<f64>> = samples("cpu")
        .into_iter()
        .zip(samples("idle"))
        .map(busy)
        .collect();
    let memory = means(metrics.series("memory"), "metric");
    let memory = |name: &str| memory.get(&format!("memory.{name}")).copied().unwrap_or(0.0);
    let total = memory("MemTotal");
    let free = memory("available");
    let now = busy.iter().rev().flatten().next().copied().unwrap_or(0.0);
    let load = samples("load").first().copied().flatten().unwrap_or(0.0);
    format!(
        "{}   load average {load:.2}   {} processes\nCPU        {now:>5.1} %  {}\nmemory     {:>7} of {}\n",
        sanitize_text(status.name),
        status.processes,
        sparkline(&busy, SPARKLINE_SAMPLES),
        format_bytes(total - free),
        format_bytes(total),
    )
}

fn render_cgroups(metrics: &TopMetrics) -> String {
    let (used, sizes) = (
        means(metrics.series("groups"), "cgroup"),
        means(metrics.series("sizes"), "cgroup"),
    );
    // Include cgroups without a memory value. A Raspberry Pi has cgroup memory accounting disabled by
    // default.
    let names: BTreeSet<&String> = sizes.keys().chain(used.keys()).collect();
    let usage = |name| (name, used.get(name).copied(), sizes.get(name).copied());
    let mut all: Vec<(&String, Option<f64>, Option<f64>)> = names.into_iter().map(usage).collect();
    let descending = |a: Option<f64>, b: Option<f64>| b.unwrap_or(0.0).total_cmp(&a.unwrap_or(0.0));
    all.sort_by(|a, b| descending(a.1, b.1).then(descending(a.2, b.2)));
    let line = |(name, time, size): (&String, Option<f64>, Option<f64>)| {
        let percent = time.map_or("-".into(), |time| format!("{:.1}", time / 10_000.0));
        [
            percent,
            size.map_or("-".into(), format_bytes),
            sanitize_text(name),
        ]
    };
    let hint = if sizes.is_empty() {
        " (memory accounting is disabled; on a Raspberry Pi, boot with cgroup_enable=memory)"
    } else {
        ""
    };
    if all.is_empty() {
        return String::new();
    }
    let mut rows = vec![["CPU %".into(), "MEMORY".into(), format!("CGROUP{hint}")]];
    rows.extend(all.into_iter().take(MAX_CGROUP_ROWS).map(line));
    format!("\n{}", aligned_table([Right, Right, Left], &rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// See influxdata/telegraf#8079, where every container on a Raspberry Pi showed a memory usage of 0.
    #[test]
    fn missing_values_are_not_shown_as_zero() {
        let series = |value: u64| json!({"times": [], "series": [{"key": {"cgroup": "docker.b29f"}, "values": [value]}]});
        let render = |results| render_cgroups(&TopMetrics(decode(&results).unwrap()));
        let text = render(json!({"groups": series(250_000), "sizes": {"times": [], "series": []}}));
        assert!(
            text.ends_with("cgroup_enable=memory)\n 25.0       -  docker.b29f\n"),
            "{text}"
        );
        let text = render(json!({"groups": {"times": [], "series": []}, "sizes": series(0)}));
        assert!(text.ends_with("CGROUP\n    -      0B  docker.b29f\n"), "{text}");
    }
}
