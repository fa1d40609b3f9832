//! Converts the keys that the model has no field for. The tree holds every scalar as text, so the key selects its type.

use std::time::Duration;

use common::config::duration::parse_compose;
use serde_json::Value;

use super::Object;
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue, string_list};
use crate::model::limits::parse_size;

const BOOLEANS: &str = "attach attachable create_host_path disable enable_ipv6 external init initial_sync internal \
    no_cache nocopy oom_kill_disable privileged pull read_only required stdin_open tty";
const NUMBERS: &str = "count cpu_count cpu_percent cpu_period cpu_quota cpu_shares cpus hard max_attempts \
    oom_score_adj parallelism pids pids_limit priority replicas retries scale soft";
const SIZES: &str = "mem_limit mem_reservation memory memswap_limit shm_size size";
const DURATIONS: &str = "delay interval monitor start_interval start_period stop_grace_period timeout window";
/// These keys accept one string in place of a list.
const LISTS: &str = "dns dns_search expose tmpfs";
/// These keys have names that the user chooses, as a mapping or as a list of `NAME=VALUE`.
const PAIRS: &str = "additional_contexts annotations driver_opts labels options storage_opt sysctls";

/// Converts the value of `key`.
pub fn convert(key: &str, node: &ComposeYamlNode) -> Value {
    let is_one_of = |keys: &str| keys.split(' ').any(|other| other == key);
    match &node.value {
        ComposeYamlValue::Null => Value::Null,
        _ if key.starts_with("x-") => untyped(node),
        _ if is_one_of(LISTS) && node.entries().is_empty() => string_list(Some(node)).into(),
        _ if is_one_of(PAIRS) => {
            let pairs = node.pairs().into_iter();
            Value::from_iter(pairs.map(|(name, value, _)| (name, value.unwrap_or_default())))
        }
        ComposeYamlValue::Map(entries) if key == "ulimits" => {
            Value::from_iter(entries.iter().map(|(name, limit)| (name, convert("soft", limit))))
        }
        ComposeYamlValue::Map(_) => convert_entries(node).into(),
        ComposeYamlValue::List(items) => items.iter().map(|item| convert(key, item)).collect(),
        ComposeYamlValue::Text(_) if is_one_of(BOOLEANS) => node.is_true().into(),
        ComposeYamlValue::Text(text) => {
            let typed = if is_one_of(NUMBERS) {
                text.parse().ok().map(Value::Number)
            } else if key == "mode" {
                parse_file_mode(text).map(Value::from)
            } else if is_one_of(SIZES) {
                parse_size(text).map(|bytes| (bytes as i64).to_string().into())
            } else if is_one_of(DURATIONS) {
                parse_compose(text).map(|duration| format_duration(duration).into())
            } else {
                None
            };
            typed.unwrap_or_else(|| text.as_str().into())
        }
    }
}

/// Converts a mapping. Like Compose, this omits the keys that have their default value.
pub fn convert_entries(node: &ComposeYamlNode) -> Object {
    let entries = node
        .entries()
        .iter()
        .map(|(key, value)| (key.clone(), convert(key, value)));
    let is_default = |key: &str, value: &Value| {
        value.is_null() || *value == false && !["attach", "init", "required"].contains(&key)
    };
    entries.filter(|(key, value)| !is_default(key, value)).collect()
}

/// Converts an extension, whose scalars all stay strings.
fn untyped(node: &ComposeYamlNode) -> Value {
    match &node.value {
        ComposeYamlValue::Null => Value::Null,
        ComposeYamlValue::Text(text) => text.as_str().into(),
        ComposeYamlValue::List(items) => items.iter().map(untyped).collect(),
        ComposeYamlValue::Map(entries) => {
            Value::from_iter(entries.iter().map(|(key, value)| (key, untyped(value))))
        }
    }
}

/// YAML reads a number with a leading zero as octal.
fn parse_file_mode(text: &str) -> Option<u32> {
    match text.strip_prefix("0o").or(text.strip_prefix('0')) {
        Some(octal) => u32::from_str_radix(&format!("0{octal}"), 8).ok(),
        None => text.parse().ok(),
    }
}

/// Formats a duration as Go does, such as `1m30s`.
fn format_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    let seconds = (millis % 60_000) as f64 / 1000.0;
    match (millis / 3_600_000, millis / 60_000 % 60) {
        _ if (1..1000).contains(&millis) => format!("{millis}ms"),
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}
