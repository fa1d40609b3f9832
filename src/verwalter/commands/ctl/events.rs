//! The `verwalter_ctl events` command, which prints the cluster's event history or its audit history.

use std::collections::BTreeSet;

use common::cli::columns::table;
use serde_derive::Serialize;
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;
use verwalter_model::api::ClusterNode;
use verwalter_model::audit::AuditRecord;
use verwalter_model::events::ClusterEvent;
use verwalter_model::failure::{CommandResult, check_exit_code};
use verwalter_model::schedule::diff::sanitize_for_terminal;

use super::{VerwalterClient, print_value};

/// Number of recent cluster events that are printed with the details of a role.
const RECENT_EVENT_COUNT: usize = 5;

#[derive(Serialize)]
struct NodeAuditRecord {
    node: String,
    #[serde(flatten)]
    record: AuditRecord,
}

impl NodeAuditRecord {
    fn row(&self) -> [String; 6] {
        let NodeAuditRecord { node, record } = self;
        let time = format_time(record.time);
        [
            &time,
            &record.user,
            &record.source,
            node,
            &record.action,
            &record.result,
        ]
        .map(|text| sanitize_for_terminal(text))
    }
}

/// Returns all events, or only the events that contain `word`.
fn fetch(client: &mut VerwalterClient, word: Option<&str>) -> Result<Vec<ClusterEvent>, String> {
    let mut events: Vec<ClusterEvent> = client.fetch()?;
    events.retain(|event| word.is_none_or(|word| has_word(&event.text, word)));
    Ok(events)
}

pub fn print(client: &mut VerwalterClient, word: Option<&str>, is_json: bool) -> CommandResult {
    let events = fetch(client, word)?;
    print_value(is_json, &events, &format_events(&events))
}

/// Prints the merged audit history, or only its records that contain `word`. Returns 1 if a node's part is missing.
pub fn print_audit(client: &mut VerwalterClient, word: Option<&str>, is_json: bool) -> CommandResult {
    // The nodes do not come from the leader, so that the history is also available during an outage.
    let mut names = BTreeSet::from([client.status()?.hostname]);
    names.extend(
        client
            .fetch::<Vec<ClusterNode>>()?
            .into_iter()
            .map(|peer| peer.hostname),
    );
    let address = client.address;
    let requests = names
        .into_iter()
        .map(|name| (address, format!("/v1/node/{name}/v1/audit"), name));
    let (mut records, mut code) = (Vec::new(), 0);
    for (node, response) in client.get_each::<Vec<AuditRecord>>(requests) {
        match response {
            Ok(list) => records.extend(list.into_iter().map(|record| NodeAuditRecord {
                node: node.clone(),
                record,
            })),
            Err(reason) => {
                common::report!("cannot read the audit history of {node}: {reason}");
                code = 1;
            }
        }
    }
    records.retain(|entry| word.is_none_or(|word| has_word(&entry.row()[1..].join(" "), word)));
    records.sort_by_key(|entry| entry.record.time);
    let mut rows = vec![["TIME", "USER", "SOURCE", "NODE", "ACTION", "RESULT"].map(String::from)];
    rows.extend(records.iter().map(NodeAuditRecord::row));
    print_value(is_json, &records, &table(&rows))?;
    check_exit_code(code)
}

fn format_time(time: UnixTime) -> String {
    UtcDateTime::from_seconds(time.as_secs() as i64).to_string()
}

/// Formats the latest cluster events that mention `role`. These events explain why the role runs on its
/// current nodes. Returns an empty string if the client is not allowed to read events.
pub fn recent_for_role(client: &mut VerwalterClient, role: &str) -> String {
    let events = fetch(client, Some(role)).unwrap_or_default();
    match &events[events.len().saturating_sub(RECENT_EVENT_COUNT)..] {
        [] => String::new(),
        recent => format!("Recent events:\n{}", format_events(recent)),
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

fn format_events(events: &[ClusterEvent]) -> String {
    let line = |event: &ClusterEvent| {
        format!(
            "{}  {}\n",
            format_time(event.time),
            sanitize_for_terminal(&event.text)
        )
    };
    events.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_events_and_matches_whole_words() {
        let event = [ClusterEvent {
            time: UnixTime::from_secs(5),
            text: "shop: v2 on \u{1b}beta".into(),
        }];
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
