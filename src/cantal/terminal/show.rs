//! `cantal show`: prints metrics directly from an application's files, without an agent.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use serde_json::{json, Value as Json};

use crate::cli::output::{complain, print};
use crate::config::suggest::closest;
use crate::metrics::reader;
use crate::metrics::values::Value;
use crate::sys::proc::{variable, Proc};

/// Prints the metrics of each file or process ID in `targets`. Returns the exit code.
pub fn run(words: &[String], as_json: bool) -> Result<i32, String> {
    let (mut exit, mut all) = (0, Vec::new());
    for word in words {
        match find(word) {
            Ok(found) => all.extend(found.into_iter().map(|(json, value)| (word, json, value))),
            Err(why) => {
                complain(&format!("{why}\n"));
                exit = 1;
            }
        }
    }
    let text: String = if as_json {
        format!(
            "{}\n",
            Json::from_iter(all.iter().map(|(word, text, value)| object(word, text, value)))
        )
    } else {
        all.iter()
            .map(|(word, json, value)| format!("{word}: {json} {}\n", plain(value)))
            .collect()
    };
    print(&text)
        .map(|()| exit)
        .map_err(|e| format!("cannot write to stdout: {e}"))
}

fn object(word: &str, text: &str, value: &Value) -> Json {
    let key: Json = serde_json::from_str(text).unwrap_or_default();
    let value = match value {
        Value::Counter(n) => json!(n),
        Value::Integer(n) => json!(n),
        Value::Float(n) => json!(n),
        Value::State(since, text) => json!({"since": since, "text": text}),
    };
    json!({"of": word, "key": key, "value": value})
}

fn plain(value: &Value) -> String {
    match value {
        Value::Counter(n) => format!("Counter({n})"),
        Value::Integer(n) => format!("Integer({n})"),
        Value::Float(n) => format!("Float({n:?})"),
        Value::State(since, text) => format!("State(({since}, {text:?}))"),
    }
}

fn find(word: &str) -> Result<Vec<(String, Value)>, String> {
    let path = Path::new(word);
    if path.exists() {
        return reader::read(&path.with_extension(""))
            .map_err(|e| format!("cannot read the metrics in {word:?}: {e}"));
    }
    let Ok(pid) = word.parse::<u32>() else {
        let near = closest(word, super::TOOL.commands.iter().map(|command| command.name));
        let near = near.map_or(String::new(), |name| format!(" (did you mean cantal {name}?)"));
        return Err(format!(
            "{word:?} is not a command, an existing file or a process ID{near}"
        ));
    };
    let wrong = |e: &dyn std::fmt::Display| format!("cannot read the metrics of process {pid}: {e}");
    let prefixes = prefixes(pid).map_err(|e| wrong(&e))?;
    if prefixes.is_empty() {
        return Err(wrong(
            &"the process publishes no metrics: it has no CANTAL_PATH environment variable and no \
                 open metrics file; check that the program uses a cantal client library and was started \
                 with CANTAL_PATH",
        ));
    }
    let mut all = Vec::new();
    for prefix in prefixes {
        all.extend(reader::read(&prefix).map_err(|e| wrong(&e))?);
    }
    Ok(all)
}

/// Returns the path prefixes of a process's metric files: `CANTAL_PATH` if it is set, otherwise the files
/// that the process has mapped from `XDG_RUNTIME_DIR` (by default `/tmp`).
fn prefixes(pid: u32) -> std::io::Result<Vec<PathBuf>> {
    let mut proc = Proc::open(Path::new("/proc"))?;
    let environment = proc.read(pid, "environ")?;
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let inside = |path: &[u8]| {
        let start = path.iter().position(|b| *b != b'/').unwrap_or(path.len());
        root.join(OsStr::from_bytes(path.get(start..).unwrap_or_default()))
    };
    if let Some(path) = variable(environment, "CANTAL_PATH") {
        return Ok(vec![inside(path)]);
    }
    let place = variable(environment, "XDG_RUNTIME_DIR")
        .unwrap_or(b"/tmp")
        .to_vec();
    let maps = proc.read_all(&format!("{pid}/maps"))?;
    let mapped = reader::mapped(maps).filter(|path| path.starts_with(&place));
    let mut found: Vec<PathBuf> = mapped.map(inside).collect();
    found.dedup();
    Ok(found)
}
