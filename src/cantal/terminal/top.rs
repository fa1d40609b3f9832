//! `cantal top`: a text version of the web UI's overview of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{json, Value as Json};

use super::ask::Agent;
use super::chart::{bytes, clean, spark};
use super::{list, size, values};
use crate::cli::columns::aligned_table;
use crate::cli::columns::Align::{Left, Right};

/// Number of samples in the CPU sparkline.
const CURVE: u64 = 60;
/// Number of samples over which CPU usage is averaged.
const RECENT: u64 = 6;
/// Maximum number of cgroups to show.
const GROUPS: usize = 8;

fn rule(metrics: &str, samples: u64, functions: &Json) -> Json {
    let condition = json!(["RegexLike", "metric", metrics]);
    json!({"series": {"source": "Fine", "condition": condition}, "extract": ["HistoryByNum", samples], "functions": functions})
}

/// Renders the screen, or the same data as JSON.
pub fn text(agent: &Agent, as_json: bool) -> Result<String, String> {
    let (rate, sum) = (json!(["NonNegativeDerivative"]), json!(["Sum", "Ignore"]));
    let by = |name: &str| json!([rate, ["SumBy", name, "Ignore", false]]);
    let all = "^cpu\\.(user|nice|system|idle|iowait|irq|softirq|steal)$";
    let rules = json!({
        "cpu": rule(all, CURVE, &json!([rate, sum])),
        "idle": rule("^cpu\\.(idle|iowait)$", CURVE, &json!([rate, sum])),
        "memory": rule("^memory\\.(available|MemTotal|MemAvailable|MemFree|Buffers|Cached)$", 1, &json!([["SumBy", "metric", "Ignore", false]])),
        "load": rule("^load_avg_1min$", 1, &json!([])),
        "processes": rule("^(user|system)_time$", RECENT, &by("pid")),
        "groups": rule("^cgroup\\.cpu\\.usage$", RECENT, &by("cgroup")),
        "sizes": rule("^cgroup\\.memory\\.working_set$", 1, &json!([["SumBy", "cgroup", "Ignore", false]])),
    });
    let figures = agent.post("/query.json", &json!({"rules": rules}))?["values"].take();
    let status = agent.get("/status.json")?;
    let processes = agent.get("/all_processes.json")?;
    let ticks = means(&figures["processes"], "pid");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut busiest: Vec<(f64, &Json)> = list(&processes, "all")
        .iter()
        .map(|process| {
            let known = ticks.get(&process["pid"].to_string()).copied();
            let known = known.or(process["young_percent"].as_f64());
            (known.unwrap_or_else(|| since_start(process, now)), process)
        })
        .collect();
    busiest.sort_by(|a, b| {
        b.0.total_cmp(&a.0)
            .then_with(|| b.1["rss"].as_u64().cmp(&a.1["rss"].as_u64()))
    });
    if as_json {
        let one = |(percent, process): &(f64, &Json)| json!({"percent": percent, "process": process});
        let all: Vec<Json> = busiest.iter().map(one).collect();
        let all = json!({"status": status, "processes": all, "ended": processes["ended"]});
        return Ok(format!("{all}\n"));
    }
    let (width, height) = size();
    let mut text = machine(&status, &figures);
    let groups = groups(&figures);
    text.push_str(&groups);
    text.push('\n');
    let mut rows = vec![["CPU %", "MEMORY", "PID", "COMMAND"].map(String::from)];
    let rest = height.saturating_sub(text.lines().count() + 2);
    rows.extend(lines(&busiest, &processes["ended"]).take(rest));
    for line in aligned_table([Right, Right, Right, Left], &rows).lines() {
        text.extend(line.chars().take(width.saturating_sub(1)).chain(['\n']));
    }
    Ok(text)
}

/// Returns one row per process, plus one row for exited processes at the position given by their CPU usage.
fn lines<'a>(busiest: &'a [(f64, &Json)], ended: &Json) -> impl Iterator<Item = [String; 4]> + 'a {
    let one = move |(percent, process): &(f64, &Json)| {
        let line = clean(
            process["cmdline"]
                .as_str()
                .unwrap_or_default()
                .trim_end_matches('\0'),
        );
        let name = process["name"].as_str().map(clean).unwrap_or_default();
        let command = if line.is_empty() {
            format!("[{name}]")
        } else {
            line
        };
        let memory = bytes(process["rss"].as_f64().unwrap_or(0.0));
        let pid = process["pid"].to_string();
        [format!("{percent:.1}"), memory, pid, command]
    };
    let percent = ended["percent"].as_f64();
    let names = list(ended, "names").iter().filter_map(Json::as_str);
    let names = match names.map(clean).collect::<Vec<_>>().join(", ") {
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
    let (above, below) = busiest.split_at(busiest.partition_point(|one| Some(one.0) > percent));
    above.iter().map(one).chain(line).chain(below.iter().map(one))
}

/// Returns the average CPU usage of a process since it started, in percent. This is a fallback for older
/// agents that do not report it.
fn since_start(process: &Json, now: Duration) -> f64 {
    let number = |name: &str| process[name].as_f64().unwrap_or(0.0);
    let seconds = now.as_secs_f64() - number("start_timestamp") / 1000.0;
    (number("user_time") + number("system_time")) / seconds.max(1.0)
}

/// Returns the mean of each series that has samples, indexed by the value of the label `name`.
fn means(answer: &Json, name: &str) -> BTreeMap<String, f64> {
    let one = |series: &Json| {
        let there: Vec<f64> = values(series).into_iter().flatten().collect();
        let mean = there.iter().sum::<f64>() / there.len() as f64;
        if there.is_empty() {
            return None;
        }
        Some((series["key"][name].as_str()?.to_string(), mean))
    };
    list(answer, "series").iter().filter_map(one).collect()
}

fn machine(status: &Json, figures: &Json) -> String {
    let curve = |name: &str| {
        list(&figures[name], "series")
            .first()
            .map(values)
            .unwrap_or_default()
    };
    let busy =
        |(all, idle): (Option<f64>, Option<f64>)| Some(100.0 * (1.0 - idle? / all.filter(|all| *all > 0.0)?));
    let busy: Vec<Option<f64>> = curve("cpu").into_iter().zip(curve("idle")).map(busy).collect();
    let memory = means(&figures["memory"], "metric");
    let memory = |name: &str| memory.get(&format!("memory.{name}")).copied().unwrap_or(0.0);
    let (total, free) = (
        memory("MemTotal"),
        memory("available").max(memory("MemAvailable")),
    );
    // Estimate the available memory if necessary. Older agents only pass on `MemAvailable`, which kernels
    // before 3.14 lack.
    let known = memory("MemFree") + memory("Buffers") + memory("Cached");
    let free = if free > 0.0 { free } else { known.min(total) };
    let now = busy.iter().rev().flatten().next().copied().unwrap_or(0.0);
    let load = curve("load").first().copied().flatten().unwrap_or(0.0);
    format!(
        "{}   load average {load:.2}   {} processes\nCPU        {now:>5.1} %  {}\nmemory     {:>7} of {}\n",
        clean(status["name"].as_str().unwrap_or_default()),
        status["processes"],
        spark(&busy, CURVE as usize),
        bytes(total - free),
        bytes(total),
    )
}

fn groups(figures: &Json) -> String {
    let (used, sizes) = (
        means(&figures["groups"], "cgroup"),
        means(&figures["sizes"], "cgroup"),
    );
    // Include cgroups without a memory value. A Raspberry Pi has cgroup memory accounting disabled by
    // default.
    let names: BTreeSet<&String> = sizes.keys().chain(used.keys()).collect();
    let one = |name| (name, used.get(name).copied(), sizes.get(name).copied());
    let mut all: Vec<(&String, Option<f64>, Option<f64>)> = names.into_iter().map(one).collect();
    let larger = |a: Option<f64>, b: Option<f64>| b.unwrap_or(0.0).total_cmp(&a.unwrap_or(0.0));
    all.sort_by(|a, b| larger(a.1, b.1).then(larger(a.2, b.2)));
    let line = |(name, time, size): (&String, Option<f64>, Option<f64>)| {
        let percent = time.map_or("-".into(), |time| format!("{:.1}", time / 10_000.0));
        [percent, size.map_or("-".into(), bytes), clean(name)]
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
    rows.extend(all.into_iter().take(GROUPS).map(line));
    format!("\n{}", aligned_table([Right, Right, Left], &rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// See influxdata/telegraf#8079, where every container on a Raspberry Pi showed a memory usage of 0.
    #[test]
    fn what_is_not_counted_is_not_zero() {
        let series = |value: u64| json!({"series": [{"key": {"cgroup": "docker.b29f"}, "values": [value]}]});
        let text = groups(&json!({"groups": series(250_000), "sizes": {"series": []}}));
        assert!(
            text.ends_with("cgroup_enable=memory)\n 25.0       -  docker.b29f\n"),
            "{text}"
        );
        let text = groups(&json!({"groups": {"series": []}, "sizes": series(0)}));
        assert!(text.ends_with("CGROUP\n    -      0B  docker.b29f\n"), "{text}");
    }
}
