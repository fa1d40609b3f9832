//! `cantal show`: prints metrics directly from an application's files, without an agent.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use common::cli::output::{print, print_stderr};
use common::config::suggest::closest;
use common::metrics::reader;
use common::metrics::values::MetricValue;
use serde_json::{Value as Json, json};
use sys::proc::{ProcfsReader, find_env_var};

/// Prints the metrics of each file or process ID in `targets`. Returns the exit code.
pub fn run(targets: &[String], as_json: bool) -> Result<i32, String> {
    let (mut exit, mut metrics) = (0, Vec::new());
    for target in targets {
        match read_metrics(target) {
            Ok(found) => metrics.extend(found.into_iter().map(|(json, value)| (target, json, value))),
            Err(message) => {
                print_stderr(&format!("{message}\n"));
                exit = 1;
            }
        }
    }
    let text: String = if as_json {
        format!(
            "{}\n",
            Json::from_iter(
                metrics
                    .iter()
                    .map(|(target, text, value)| to_json(target, text, value))
            )
        )
    } else {
        metrics
            .iter()
            .map(|(target, json, value)| format!("{target}: {json} {}\n", format_value(value)))
            .collect()
    };
    print(&text)
        .map(|()| exit)
        .map_err(|e| format!("cannot write to stdout: {e}"))
}

fn to_json(target: &str, text: &str, value: &MetricValue) -> Json {
    let key: Json = serde_json::from_str(text).unwrap_or_default();
    let value = match value {
        MetricValue::Counter(n) => json!(n),
        MetricValue::Integer(n) => json!(n),
        MetricValue::Float(n) => json!(n),
        MetricValue::State(since, text) => json!({"since": since, "text": text}),
    };
    json!({"of": target, "key": key, "value": value})
}

fn format_value(value: &MetricValue) -> String {
    match value {
        MetricValue::Counter(n) => format!("Counter({n})"),
        MetricValue::Integer(n) => format!("Integer({n})"),
        MetricValue::Float(n) => format!("Float({n:?})"),
        MetricValue::State(since, text) => format!("State(({since}, {text:?}))"),
    }
}

fn read_metrics(target: &str) -> Result<Vec<(String, MetricValue)>, String> {
    let path = Path::new(target);
    if path.exists() {
        return reader::read(&path.with_extension(""))
            .map_err(|e| format!("cannot read the metrics in {target:?}: {e}"));
    }
    let Ok(pid) = target.parse::<u32>() else {
        let suggestion = closest(target, super::TOOL.commands.iter().map(|command| command.name));
        let suggestion = suggestion.map_or(String::new(), |name| format!(" (did you mean cantal {name}?)"));
        return Err(format!(
            "{target:?} is not a command, an existing file or a process ID{suggestion}"
        ));
    };
    let read_error = |e: &dyn std::fmt::Display| format!("cannot read the metrics of process {pid}: {e}");
    let prefixes = metric_file_prefixes(pid).map_err(|e| read_error(&e))?;
    if prefixes.is_empty() {
        return Err(read_error(
            &"the process publishes no metrics: it has no CANTAL_PATH environment variable and no \
                 open metrics file; check that the program uses a cantal client library and was started \
                 with CANTAL_PATH",
        ));
    }
    let mut metrics = Vec::new();
    for prefix in prefixes {
        metrics.extend(reader::read(&prefix).map_err(|e| read_error(&e))?);
    }
    Ok(metrics)
}

/// Returns the path prefixes of a process's metric files: `CANTAL_PATH` if it is set, otherwise the files
/// that the process has mapped from `XDG_RUNTIME_DIR` (by default `/tmp`).
fn metric_file_prefixes(pid: u32) -> std::io::Result<Vec<PathBuf>> {
    let mut proc = ProcfsReader::open(Path::new("/proc"))?;
    let environment = proc.read(pid, "environ")?;
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let in_process_root = |path: &[u8]| {
        let start = path.iter().position(|b| *b != b'/').unwrap_or(path.len());
        root.join(OsStr::from_bytes(path.get(start..).unwrap_or_default()))
    };
    if let Some(path) = find_env_var(environment, "CANTAL_PATH") {
        return Ok(vec![in_process_root(path)]);
    }
    let runtime_dir = find_env_var(environment, "XDG_RUNTIME_DIR")
        .unwrap_or(b"/tmp")
        .to_vec();
    let maps = proc.read_all(&format!("{pid}/maps"))?;
    let mapped = reader::mapped_prefixes(maps).filter(|path| path.starts_with(&runtime_dir));
    let mut found: Vec<PathBuf> = mapped.map(in_process_root).collect();
    found.dedup();
    Ok(found)
}
