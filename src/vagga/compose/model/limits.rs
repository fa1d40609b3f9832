//! The replicas and resource limits of a Compose service. Development applies only `ulimits`.

use std::collections::BTreeMap;

use crate::ConfigImportWarning;
use crate::load::tree::ComposeYamlNode;

/// Docker refuses a lower memory limit.
const MIN_MEMORY_BYTES: f64 = 6.0 * 1024.0 * 1024.0;

#[derive(Debug, Default)]
pub struct ResourceLimits {
    pub replicas: Option<u32>,
    pub memory_bytes: Option<u64>,
    /// The CPU limit in percent of one core.
    pub cpu_percent: Option<u64>,
    pub pids: Option<u64>,
    /// The soft and hard limit by name. A value of -1 is unlimited.
    pub ulimits: BTreeMap<String, [i64; 2]>,
    pub invalid_values: Vec<ConfigImportWarning>,
    /// The entries of `invalid_values` that also matter in development.
    pub invalid_ulimits: Vec<ConfigImportWarning>,
}

impl ResourceLimits {
    pub(super) fn read(item: &ComposeYamlNode) -> ResourceLimits {
        let limit = |key, short_key| {
            item.get_nested(&format!("deploy.resources.limits.{key}"))
                .or(item.get(short_key))
        };
        let mut limits = ResourceLimits::default();
        let replicas = item.get_nested("deploy.replicas").or(item.get("scale"));
        limits.replicas = limits.parse(replicas, "a number of replicas", |text| text.parse().ok());
        let memory = limits.parse(
            limit("memory", "mem_limit"),
            "a memory limit of at least 6m",
            parse_memory,
        );
        let cpus = limits.parse(limit("cpus", "cpus"), "a number of CPUs such as 0.5", |text| {
            text.parse::<f64>().ok()
        });
        let pids = limits.parse(limit("pids", "pids_limit"), "a number of processes", |text| {
            text.parse().ok()
        });
        limits.memory_bytes = memory.and_then(positive);
        limits.cpu_percent = cpus.and_then(|cpus| positive(cpus * 100.0));
        limits.pids = pids.and_then(positive);
        let other_count = limits.invalid_values.len();
        for (name, value) in item.get_entries("ulimits") {
            let pair = ["soft", "hard"].map(|key| {
                limits.parse(
                    value.get(key).or(Some(value)),
                    "a number, or `soft` and `hard`",
                    |text| text.parse().ok(),
                )
            });
            if let [Some(soft), Some(hard)] = pair {
                limits.ulimits.insert(name.clone(), [soft, hard]);
            }
        }
        limits.invalid_ulimits = limits.invalid_values[other_count..].to_vec();
        limits
    }

    /// Parses `value`, and records an invalid one. `expected` describes a valid value.
    fn parse<T>(
        &mut self,
        value: Option<&ComposeYamlNode>,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let value = value?;
        let parsed = value.text().map(str::trim).and_then(parse);
        if parsed.is_none() {
            self.invalid_values
                .push(value.warning(format!("expected {expected}")));
        }
        parsed
    }
}

/// A limit of 0 or -1 means unlimited.
fn positive(limit: f64) -> Option<u64> {
    (limit > 0.0).then(|| limit.round().max(1.0) as u64)
}

/// Parses a size such as `512m` or `1.5GB` into bytes. All of Docker's units are binary.
pub(crate) fn parse_size(text: &str) -> Option<f64> {
    let text = text.to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.trim_end_matches('b').trim_end_matches('i');
    let exponent = ["", "k", "m", "g", "t"].iter().position(|known| *known == unit)?;
    Some(number.trim().parse::<f64>().ok()? * 1024_f64.powi(exponent as i32))
}

fn parse_memory(text: &str) -> Option<f64> {
    parse_size(text).filter(|bytes| *bytes <= 0.0 || *bytes >= MIN_MEMORY_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limits_have_binary_units_and_a_minimum() {
        for text in ["1.5g", "1536M", "1536 MiB", "1.5GB", "1610612736"] {
            assert_eq!(parse_memory(text), Some(1_610_612_736.0), "{text}");
        }
        for text in ["512", "1x", "g", "", "é"] {
            assert_eq!(parse_memory(text), None, "{text}");
        }
    }
}
