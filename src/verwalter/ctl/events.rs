//! The `verwalter_ctl events` command, which prints the cluster's event history as recorded by one node.

use serde_json::Value;

use super::{say, Node};
use crate::sys::calendar::Date;
use crate::verwalter::schedule::difference::plain;

/// Number of recent events that are shown with a role.
const LATELY: usize = 5;

/// Prints all events, or only the events that contain `word`.
pub fn print(node: &mut Node, word: Option<&str>, is_json: bool) -> Result<i32, String> {
    let all = node.get("/v1/events")?;
    let has =
        |event: &&Value| word.is_none_or(|word| has_word(event["text"].as_str().unwrap_or_default(), word));
    let events: Value = all
        .as_array()
        .into_iter()
        .flatten()
        .filter(has)
        .cloned()
        .collect();
    say(is_json, &events, text)
}

/// Formats the latest events that mention `role`, which explain its current placement. Returns an empty
/// string if the client is not allowed to read events.
pub fn lately(node: &mut Node, role: &str) -> String {
    let all = node.get("/v1/events").unwrap_or_default();
    let has = |event: &&Value| has_word(event["text"].as_str().unwrap_or_default(), role);
    let events: Vec<&Value> = all.as_array().into_iter().flatten().filter(has).collect();
    let last = events
        .get(events.len().saturating_sub(LATELY)..)
        .unwrap_or_default();
    match last.is_empty() {
        true => String::new(),
        false => format!(
            "Recent events:\n{}",
            text(&last.iter().copied().cloned().collect())
        ),
    }
}

fn has_word(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    let mut places = text.match_indices(word);
    places.any(|(at, _)| {
        let (before, after) = (text.get(..at), text.get(at + word.len()..));
        !before.is_some_and(|text| text.ends_with(is_part))
            && !after.is_some_and(|text| text.starts_with(is_part))
    })
}

fn text(events: &Value) -> String {
    let line = |event: &Value| {
        let seconds = i64::try_from(event["time"].as_u64().unwrap_or_default() / 1000).unwrap_or_default();
        format!(
            "{}  {}\n",
            Date::from_seconds(seconds),
            plain(event["text"].as_str().unwrap_or_default())
        )
    };
    events.as_array().into_iter().flatten().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn events_are_lines_and_found_by_words() {
        let event = json!([{"time": 5000, "text": "shop: v2 on \u{1b}beta"}]);
        assert_eq!(text(&event), "1970-01-01T00:00:05Z  shop: v2 on ?beta\n");
        for (word, is_there) in [
            ("shop", true),
            ("beta", true),
            ("v", false),
            ("bet", false),
            ("v2", true),
        ] {
            assert_eq!(has_word("shop: v2 on beta", word), is_there, "{word}");
        }
    }
}
