//! Converts a Compose `healthcheck` and its durations.

use std::time::Duration;

use common::config::duration;
use vagga_base::yaml::GeneratedYamlValue;

use crate::load::tree::ComposeYamlNode;
use crate::translate::service::string_list;
use crate::ConfigImportWarning;

/// The longest duration that the keys of a service accept.
const MAX_DURATION: Duration = Duration::from_secs(86_400);

/// Returns the value of the service's `healthcheck` key. The image provides the keys that are not set.
pub fn translate(check: &ComposeYamlNode, notes: &mut Vec<ConfigImportWarning>) -> GeneratedYamlValue {
    let test = check.get("test");
    let words = string_list(test);
    if check.get("disable").is_some_and(ComposeYamlNode::is_true) || words == ["NONE"] {
        return GeneratedYamlValue::map([("disable", GeneratedYamlValue::boolean(true))]);
    }
    let command = match (test.and_then(ComposeYamlNode::text), words.split_first()) {
        (Some(text), _) => Some(GeneratedYamlValue::text(text)),
        (_, Some((first, [text, ..]))) if first == "CMD-SHELL" => Some(GeneratedYamlValue::text(text)),
        (_, Some((first, rest @ [_, ..]))) if first == "CMD" => Some(GeneratedYamlValue::texts(rest)),
        (_, Some(_)) => {
            notes.push(ConfigImportWarning::new(
                &check.location,
                "healthcheck: `test` was ignored; start it with CMD or CMD-SHELL",
            ));
            None
        }
        (_, None) => None,
    };
    let mut keys = Vec::from_iter(command.map(|command| ("command".to_string(), command)));
    for key in ["interval", "timeout", "start_period", "start_interval"] {
        keys.extend(duration_of(check, key, notes).map(|value| (key.replace('_', "-"), value)));
    }
    let retries = check.get_text("retries").map(GeneratedYamlValue::text);
    keys.extend(retries.map(|value| ("retries".into(), value)));
    GeneratedYamlValue::map(keys)
}

/// Converts the duration under `key` in `item`.
pub fn duration_of(
    item: &ComposeYamlNode,
    key: &str,
    notes: &mut Vec<ConfigImportWarning>,
) -> Option<GeneratedYamlValue> {
    let value = item.get(key)?;
    let Some(duration) = value.text().and_then(duration::parse_compose) else {
        notes.push(ConfigImportWarning::new(
            &value.location,
            format!("{key} was ignored; write a duration such as 30s"),
        ));
        return None;
    };
    let duration = duration.min(MAX_DURATION);
    Some(GeneratedYamlValue::text(match duration.subsec_millis() {
        0 => format!("{}s", duration.as_secs()),
        _ => format!("{}ms", duration.as_millis()),
    }))
}
