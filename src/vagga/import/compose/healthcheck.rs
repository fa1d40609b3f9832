//! Converts a Compose `healthcheck` into a readiness check. vagga stops running the check once it has passed.

use std::time::Duration;

use super::item::{Item, Value};
use crate::vagga::import::yaml::{Entry, Yaml};
use crate::vagga::import::Note;

/// vagga's default readiness timeout.
const USUAL: Duration = Duration::from_secs(60);

/// Returns the value of the service's `ready` key, or `None` if the service is ready as soon as it starts.
pub fn translate(check: &Item, notes: &mut Vec<Note>) -> Option<Yaml> {
    if check.get("disable").is_some_and(Item::is_true) {
        return None;
    }
    let test = check.get("test")?;
    let words: Option<Vec<String>> = test
        .list()
        .iter()
        .map(|item| item.text().map(str::to_string))
        .collect();
    let words = words?;
    let command = match (&test.value, words.split_first()) {
        (Value::Text(text), _) => Yaml::text(text),
        (_, Some((first, _))) if first == "NONE" => return None,
        (_, Some((first, [text]))) if first == "CMD-SHELL" => Yaml::text(text),
        (_, Some((first, rest))) if first == "CMD" && !rest.is_empty() => Yaml::texts(rest),
        _ => {
            notes.push(Note::new(
                &test.at,
                "healthcheck: `test` must start with CMD or CMD-SHELL",
            ));
            return None;
        }
    };
    let mut keys = vec![Entry::new("command", command)];
    let time = |key: &str, usual: u64| {
        let text = check.text_of(key);
        text.and_then(duration).unwrap_or(Duration::from_secs(usual))
    };
    let retries = check
        .text_of("retries")
        .and_then(|text| text.parse::<u32>().ok())
        .unwrap_or(3);
    let patience =
        time("start_period", 0) + (time("interval", 30) + time("timeout", 30)).saturating_mul(retries);
    if patience > USUAL && check.get("retries").is_some() {
        let seconds = patience.as_secs().min(86_400);
        keys.push(Entry::new("timeout", Yaml::text(format!("{seconds}s"))));
    }
    Some(Yaml::Map(keys))
}

/// Parses a Compose duration such as `1m30s`, `500ms` or `1.5s`.
pub fn duration(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut sum = 0.0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, behind) = rest.split_at(digits);
        let unit = behind.find(|c: char| c.is_ascii_digit()).unwrap_or(behind.len());
        let (unit, next) = behind.split_at(unit);
        let factor = match unit {
            "us" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        sum += number.parse::<f64>().ok()? * factor;
        rest = next;
    }
    Duration::try_from_secs_f64(sum).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, ms) in [
            ("1m30s", 90_000),
            ("500ms", 500),
            ("1.5s", 1500),
            ("2h", 7_200_000),
            ("", 0),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for bad in ["5", "5x", "s"] {
            assert_eq!(duration(bad), None, "{bad}");
        }
    }
}
