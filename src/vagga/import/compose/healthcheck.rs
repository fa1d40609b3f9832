//! Converts a Compose `healthcheck` into a readiness check. vagga stops running the check once it has passed.

use std::time::Duration;

use super::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::config::duration;
use crate::vagga::import::ConfigImportWarning;
use crate::vagga::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};

/// vagga's default readiness timeout.
const DEFAULT_READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the value of the service's `ready` key, or `None` if the service is ready as soon as it starts.
pub fn translate(
    check: &ComposeYamlNode,
    notes: &mut Vec<ConfigImportWarning>,
) -> Option<GeneratedYamlValue> {
    if check.get("disable").is_some_and(ComposeYamlNode::is_true) {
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
        (ComposeYamlValue::Text(text), _) => GeneratedYamlValue::text(text),
        (_, Some((first, _))) if first == "NONE" => return None,
        (_, Some((first, [text]))) if first == "CMD-SHELL" => GeneratedYamlValue::text(text),
        (_, Some((first, rest))) if first == "CMD" && !rest.is_empty() => GeneratedYamlValue::texts(rest),
        _ => {
            notes.push(ConfigImportWarning::new(
                &test.location,
                "healthcheck: `test` must start with CMD or CMD-SHELL; the check was skipped, so add it \
                 as `ready` in vagga.yaml",
            ));
            return None;
        }
    };
    let mut keys = vec![GeneratedYamlMappingEntry::new("command", command)];
    let duration_of = |key: &str, default_secs: u64| {
        let text = check.get_text(key);
        text.and_then(duration::parse_compose)
            .unwrap_or(Duration::from_secs(default_secs))
    };
    let retries = check
        .get_text("retries")
        .and_then(|text| text.parse::<u32>().ok())
        .unwrap_or(3);
    let timeout = duration_of("interval", 30)
        .saturating_add(duration_of("timeout", 30))
        .saturating_mul(retries)
        .saturating_add(duration_of("start_period", 0));
    if timeout > DEFAULT_READY_TIMEOUT && check.get("retries").is_some() {
        let seconds = timeout.as_secs().min(86_400);
        keys.push(GeneratedYamlMappingEntry::new(
            "timeout",
            GeneratedYamlValue::text(format!("{seconds}s")),
        ));
    }
    Some(GeneratedYamlValue::Map(keys))
}
