//! The `verwalter_ctl events` command, which prints the cluster's event history as recorded by one node.

use serde_json::Value;

use super::{print_value, VerwalterClient};
use crate::sys::calendar::UtcDateTime;
use crate::verwalter::schedule::diff::sanitize_for_terminal;

/// Number of recent cluster events that are printed with the details of a role.
const RECENT_EVENT_COUNT: usize = 5;

/// Prints all events, or only the events that contain `word`.
pub fn print(client: &mut VerwalterClient, word: Option<&str>, is_json: bool) -> Result<i32, String> {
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
        let seconds = i64::try_from(event["time"].as_u64().unwrap_or_default() / 1000).unwrap_or_default();
        format!(
            "{}  {}\n",
            UtcDateTime::from_seconds(seconds),
            sanitize_for_terminal(event["text"].as_str().unwrap_or_default())
        )
    };
    events.as_array().into_iter().flatten().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
