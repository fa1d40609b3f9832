//! `cantal top`: a text version of the web UI's overview of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::cli::columns::ColumnAlignment::{Left, Right};
use common::cli::columns::aligned_table;
use serde_json::{Value as Json, json};

use super::chart::{format_bytes, sanitize_text, sparkline};
use super::client::CantalAgentClient;
use super::{json_array, series_values, terminal_size};

/// Number of samples in the CPU sparkline.
const SPARKLINE_SAMPLES: u64 = 60;
/// Number of samples over which CPU usage is averaged.
const RATE_SAMPLES: u64 = 6;
/// Maximum number of cgroups to show.
const MAX_CGROUP_ROWS: usize = 8;

fn rule(metrics: &str, samples: u64, functions: &Json) -> Json {
    let condition = json!(["RegexLike", "metric", metrics]);
    json!({"series": {"source": "Fine", "condition": condition}, "extract": ["HistoryByNum", samples], "functions": functions})
}

/// Renders the screen, or the same data as JSON.
pub fn render(agent: &CantalAgentClient, as_json: bool) -> Result<String, String> {
    let (rate, sum) = (json!(["NonNegativeDerivative"]), json!(["Sum", "Ignore"]));
    let by = |name: &str| json!([rate, ["SumBy", name, "Ignore", false]]);
    let cpu_modes = "^cpu\\.(user|nice|system|idle|iowait|irq|softirq|steal)$";
    let rules = json!({
        "cpu": rule(cpu_modes, SPARKLINE_SAMPLES, &json!([rate, sum])),
        "idle": rule("^cpu\\.(idle|iowait)$", SPARKLINE_SAMPLES, &json!([rate, sum])),
        "memory": rule("^memory\\.(available|MemTotal)$", 1, &json!([["SumBy", "metric", "Ignore", false]])),
        "load": rule("^load_avg_1min$", 1, &json!([])),
        "processes": rule("^(user|system)_time$", RATE_SAMPLES, &by("pid")),
        "groups": rule("^cgroup\\.cpu\\.usage$", RATE_SAMPLES, &by("cgroup")),
        "sizes": rule("^cgroup\\.memory\\.working_set$", 1, &json!([["SumBy", "cgroup", "Ignore", false]])),
    });
    let metrics = agent.post("/v2/query", &json!({"rules": rules}))?["values"].take();
    let status = agent.get("/v2/status")?;
    let processes = agent.get("/v2/processes")?;
    let ticks = means(&metrics["processes"], "pid");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut busiest: Vec<(f64, &Json)> = json_array(&processes, "all")
        .iter()
        .map(|process| {
            let percent = ticks.get(&process["pid"].to_string()).copied();
            let percent = percent.or(process["young_percent"].as_f64());
            (
                percent.unwrap_or_else(|| lifetime_cpu_percent(process, now)),
                process,
            )
        })
        .collect();
    busiest.sort_by(|a, b| {
        b.0.total_cmp(&a.0)
            .then_with(|| b.1["rss"].as_u64().cmp(&a.1["rss"].as_u64()))
    });
    if as_json {
        let to_json = |(percent, process): &(f64, &Json)| json!({"percent": percent, "process": process});
        let cpu_modes: Vec<Json> = busiest.iter().map(to_json).collect();
        let cpu_modes = json!({"status": status, "processes": cpu_modes, "ended": processes["ended"]});
        return Ok(format!("{cpu_modes}\n"));
    }
    let (width, height) = terminal_size();
    let mut text = render_summary(&status, &metrics);
    let groups = render_cgroups(&metrics);
    text.push_str(&groups);
    text.push('\n');
    let mut rows = vec![["CPU %", "MEMORY", "PID", "COMMAND"].map(String::from)];
    let rest = height.saturating_sub(text.lines().count() + 2);
    rows.extend(process_rows(&busiest, &processes["ended"]).take(rest));
    for line in aligned_table([Right, Right, Right, Left], &rows).lines() {
        text.extend(line.chars().take(width.saturating_sub(1)).chain(['\n']));
    }
    Ok(text)
}

/// Returns one table row for each process in `busiest`, plus one row that summarizes the recently exited
/// processes. All rows, including the summary, are ordered by CPU usage.
fn process_rows<'a>(
    busiest: &'a [(f64, &Json)],
    exited: &Json,
) -> impl Iterator<Item = [String; 4]> + use<'a> {
    let row = move |(percent, process): &(f64, &Json)| {
        let line = sanitize_text(
            process["cmdline"]
                .as_str()
                .unwrap_or_default()
                .trim_end_matches('\0'),
        );
        let name = process["name"].as_str().map(sanitize_text).unwrap_or_default();
        let command = if line.is_empty() {
            format!("[{name}]")
        } else {
            line
        };
        let memory = format_bytes(process["rss"].as_f64().unwrap_or(0.0));
        let pid = process["pid"].to_string();
        [format!("{percent:.1}"), memory, pid, command]
    };
    let percent = exited["percent"].as_f64();
    let names = json_array(exited, "names").iter().filter_map(Json::as_str);
    let names = match names.map(sanitize_text).collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => "short-lived processes".into(),
        names => names,
    };
    let line = percent.map(|percent| {
        [
            format!("{percent:.1}"),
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
fn lifetime_cpu_percent(process: &Json, now: Duration) -> f64 {
    let number = |name: &str| process[name].as_f64().unwrap_or(0.0);
    let seconds = now.as_secs_f64() - number("start_timestamp") / 1000.0;
    (number("user_time") + number("system_time")) / seconds.max(1.0)
}

/// Returns the mean of each series that has samples, indexed by the value of the label `name`.
fn means(response: &Json, name: &str) -> BTreeMap<String, f64> {
    let labelled_mean = |series: &Json| {
        let present: Vec<f64> = series_values(series).into_iter().flatten().collect();
        let mean = present.iter().sum::<f64>() / present.len() as f64;
        if present.is_empty() {
            return None;
        }
        Some((series["key"][name].as_str()?.to_string(), mean))
    };
    json_array(response, "series")
        .iter()
        .filter_map(labelled_mean)
        .collect()
}

fn render_summary(status: &Json, metrics: &Json) -> String {
    let samples = |name: &str| {
        json_array(&metrics[name], "series")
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
    let memory = means(&metrics["memory"], "metric");
    let memory = |name: &str| memory.get(&format!("memory.{name}")).copied().unwrap_or(0.0);
    let total = memory("MemTotal");
    let free = memory("available");
    let now = busy.iter().rev().flatten().next().copied().unwrap_or(0.0);
    let load = samples("load").first().copied().flatten().unwrap_or(0.0);
    format!(
        "{}   load average {load:.2}   {} processes\nCPU        {now:>5.1} %  {}\nmemory     {:>7} of {}\n",
        sanitize_text(status["name"].as_str().unwrap_or_default()),
        status["processes"],
        sparkline(&busy, SPARKLINE_SAMPLES as usize),
        format_bytes(total - free),
        format_bytes(total),
    )
}

fn render_cgroups(metrics: &Json) -> String {
    let (used, sizes) = (
        means(&metrics["groups"], "cgroup"),
        means(&metrics["sizes"], "cgroup"),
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
        let series = |value: u64| json!({"series": [{"key": {"cgroup": "docker.b29f"}, "values": [value]}]});
        let text = render_cgroups(&json!({"groups": series(250_000), "sizes": {"series": []}}));
        assert!(
            text.ends_with("cgroup_enable=memory)\n 25.0       -  docker.b29f\n"),
            "{text}"
        );
        let text = render_cgroups(&json!({"groups": {"series": []}, "sizes": series(0)}));
        assert!(text.ends_with("CGROUP\n    -      0B  docker.b29f\n"), "{text}");
    }
}
