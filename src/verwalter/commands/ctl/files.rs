//! The `verwalter_ctl files` command, which lists the nodes whose configuration files differ from the
//! leader's. Such nodes would compute different schedules or render different output.

use std::collections::{BTreeMap, BTreeSet};

use verwalter_model::failure::CommandResult;
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::{VerwalterClient, check_no_problems, print_value};

/// The digest of each file, by its path.
type FileDigests = BTreeMap<String, String>;

/// Prints how the configuration files of each node differ from the leader's.
pub fn compare(client: &mut VerwalterClient, is_json: bool) -> CommandResult {
    let leader = client.leader()?;
    let expected = client.get_from(leader, "/v1/files")?;
    let all = client.get_from_all("/v1/files")?.into_iter();
    let all = all.map(|(host, files)| match files {
        Ok(files) => (host, differences(&expected, &files)),
        Err(reason) => (host, vec![format!("unknown: {reason}")]),
    });
    let differing: BTreeMap<String, Vec<String>> = all.filter(|(_, lines)| !lines.is_empty()).collect();
    let lines = differing.iter().flat_map(|(host, lines)| {
        lines
            .iter()
            .map(move |line| sanitize_for_terminal(&format!("{host}: {line}")) + "\n")
    });
    let text = if differing.is_empty() {
        "All nodes have the same files as the leader.\n".into()
    } else {
        lines.collect::<String>()
    };
    print_value(is_json, &differing, &text)?;
    check_no_problems(differing.is_empty())
}

fn differences(expected: &FileDigests, actual: &FileDigests) -> Vec<String> {
    let paths = BTreeSet::from_iter(expected.keys().chain(actual.keys()));
    let line = |path: &String| match (expected.get(path), actual.get(path)) {
        (_, None) => Some(format!("{path} is missing")),
        (None, _) => Some(format!("{path} is not on the leader")),
        (expected, actual) => (expected != actual).then(|| format!("{path} differs")),
    };
    paths.into_iter().filter_map(line).collect()
}
