//! The `verwalter_ctl events` command, which prints the cluster's event history or its audit history.

use std::collections::BTreeSet;

use cluster::api_client::parse_json_response;
use common::cli::columns::table;
use serde_json::Value;
use sys::calendar::UtcDateTime;
use verwalter_model::failure::{CommandResult, check_exit_code};
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::{VerwalterClient, print_value};

/// Number of recent cluster events that are printed with the details of a role.
const RECENT_EVENT_COUNT: usize = 5;

/// Prints all events, or only the events that contain `word`.
pub fn print(client: &mut VerwalterClient, word: Option<&str>, is_json: bool) -> CommandResult {
    let all = client.get("/v1/events")?;
    let is_match =
        |event: &&Value| word.is_none_or(|word| has_word(event["text"].as_str().unwrap_or_default(), word));
    let events: Value = all
        .as_array()
        .into_iter()
        .flatten()
        .filter(is_match)
        .cloned()
        .collect();
    print_value(is_json, &events, format_events)
}

/// Prints the merged audit history, or only its records that contain `word`. Returns 1 if a node's part is missing.
pub fn print_audit(client: &mut VerwalterClient, word: Option<&str>, is_json: bool) -> CommandResult {
    const FIELDS: [&str; 5] = ["user", "source", "node", "action", "result"];
    // The nodes do not come from the leader, so that the history is also available during an outage.
    let (status, peers) = (client.get("/v1/status")?, client.get("/v1/peers")?);
    let nodes = peers.as_array().into_iter().flatten().chain([&status]);
    let names = BTreeSet::from_iter(nodes.filter_map(|node| node["hostname"].as_str()));
    let paths = names.iter().map(|name| format!("/v1/node/{name}/v1/audit"));
    let calls = paths
        .map(|path| client.remote.signed_get_request(client.address, &path))
        .collect();
    let (mut records, mut code) = (Vec::new(), 0);
    for (name, response) in names.into_iter().zip(client.remote.send_all(calls)) {
        match response.map_err(|e| e.to_string()).and_then(parse_json_response) {
            Ok(list) => {
                for mut record in list
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter(|r| r.is_object())
                    .cloned()
                {
                    record["node"] = name.into();
                    records.push(record);
                }
            }
            Err(reason) => {
                common::report!("cannot read the audit history of {name}: {reason}");
                code = 1;
            }
        }
    }
    let fields = |record: &Value| {
        FIELDS.map(|field| sanitize_for_terminal(record[field].as_str().unwrap_or_default()))
    };
    records.retain(|record| word.is_none_or(|word| has_word(&fields(record).join(" "), word)));
    records.sort_by_key(|record| record["time"].as_u64());
    let mut rows = vec![["TIME", "USER", "SOURCE", "NODE", "ACTION", "RESULT"].map(String::from)];
    for record in &records {
        let [user, source, node, action, result] = fields(record);
        rows.push([time_of(record).to_string(), user, source, node, action, result]);
    }
    print_value(is_json, &records.into(), |_| table(&rows))?;
    check_exit_code(code)
}

fn time_of(event: &Value) -> UtcDateTime {
    UtcDateTime::from_seconds(event["time"].as_i64().unwrap_or_default() / 1000)
}

/// Formats the latest cluster events that mention `role`. These events explain why the role runs on its
/// current nodes. Returns an empty string if the client is not allowed to read events.
pub fn recent_for_role(client: &mut VerwalterClient, role: &str) -> String {
    let all = client.get("/v1/events").unwrap_or_default();
    let is_match = |event: &&Value| has_word(event["text"].as_str().unwrap_or_default(), role);
    let events: Vec<&Value> = all.as_array().into_iter().flatten().filter(is_match).collect();
    let last = events
        .get(events.len().saturating_sub(RECENT_EVENT_COUNT)..)
        .unwrap_or_default();
    if last.is_empty() {
        String::new()
    } else {
        format!(
            "Recent events:\n{}",
            format_events(&last.iter().copied().cloned().collect())
        )
    }
}

fn has_word(text: &str, word: &str) -> bool {
    let is_word_char = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    let mut occurrences = text.match_indices(word);
    occurrences.any(|(at, _)| {
        let (before, after) = (text.get(..at), text.get(at + word.len()..));
        !before.is_some_and(|text| text.ends_with(is_word_char))
            && !after.is_some_and(|text| text.starts_with(is_word_char))
    })
}

fn format_events(events: &Value) -> String {
    let line = |event: &Value| {
        format!(
            "{}  {}\n",
            time_of(event),
            sanitize_for_terminal(event["text"].as_str().unwrap_or_default())
        )
    };
    events.as_array().into_iter().flatten().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_events_and_matches_whole_words() {
        let event = json!([{"time": 5000, "text": "shop: v2 on \u{1b}beta"}]);
        assert_eq!(format_events(&event), "1970-01-01T00:00:05Z  shop: v2 on ?beta\n");
        for (word, expected) in [
            ("shop", true),
            ("beta", true),
            ("v", false),
            ("bet", false),
            ("v2", true),
        ] {
            assert_eq!(has_word("shop: v2 on beta", word), expected, "{word}");
        }
    }
}
