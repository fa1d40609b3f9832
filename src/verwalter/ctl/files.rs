//! The `verwalter_ctl files` command, which lists the nodes whose files differ from the leader's. Such nodes
//! would schedule or render differently.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{json, Value};

use super::flags::NOT_ALL_WELL;
use super::{say, Node};
use crate::verwalter::schedule::difference::plain;

/// Prints the differences and returns the exit code.
pub fn compare(node: &mut Node, is_json: bool) -> Result<i32, String> {
    let leader = node.leader()?;
    let wanted = node.remote.get(leader, "/v1/files")?;
    let all = node.ask_all("/v1/files")?.into_iter();
    let all = all.map(|(host, files)| match files {
        Ok(files) => (host, differences(&wanted, &files)),
        Err(why) => (host, vec![format!("unknown: {why}")]),
    });
    let other: BTreeMap<String, Vec<String>> = all.filter(|(_, lines)| !lines.is_empty()).collect();
    let lines = other.iter().flat_map(|(host, lines)| {
        lines
            .iter()
            .map(move |line| plain(&format!("{host}: {line}")) + "\n")
    });
    let text = match other.is_empty() {
        true => "All nodes have the same files as the leader.\n".into(),
        false => lines.collect::<String>(),
    };
    say(is_json, &json!(other), |_| text.clone())?;
    Ok(if other.is_empty() { 0 } else { NOT_ALL_WELL })
}

fn differences(wanted: &Value, found: &Value) -> Vec<String> {
    let both = [wanted, found].into_iter().filter_map(Value::as_object);
    let paths: BTreeSet<&String> = both.flat_map(|files| files.keys()).collect();
    let line = |path: &String| match (wanted.get(path), found.get(path)) {
        (_, None) => Some(format!("{path} is missing")),
        (None, _) => Some(format!("{path} is not on the leader")),
        (wanted, found) => (wanted != found).then(|| format!("{path} differs")),
    };
    paths.into_iter().filter_map(line).collect()
}
