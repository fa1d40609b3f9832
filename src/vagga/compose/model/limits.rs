//! The replicas and resource limits of a Compose service. Development applies only `ulimits`.

use std::collections::BTreeMap;

use common::lithos_config::rlimits::RlimitConfig;
use common::service::ProductionSettings;

use super::spec::SpecReader;
use crate::Checked;
use crate::load::tree::ComposeYamlNode;

/// Docker refuses a lower memory limit.
const MIN_MEMORY_BYTES: f64 = 6.0 * 1024.0 * 1024.0;

pub(super) fn read_replicas(item: &ComposeYamlNode) -> Option<Checked<u32>> {
    let value = item.get_nested("deploy.replicas").or(item.get("scale"))?;
    Some(parse(value, "a number of replicas", |text| text.parse().ok()))
}

impl SpecReader<'_> {
    pub fn production_settings(&mut self) -> ProductionSettings {
        let item = self.item;
        let invalid_values = &mut self.differences.invalid_values;
        invalid_values.extend(read_replicas(item).and_then(Result::err));
        let mut limit = |key, short_key, expected, parse_text: fn(&str) -> Option<f64>| {
            let value = item
                .get_nested(&format!("deploy.resources.limits.{key}"))
                .or(item.get(short_key))?;
            parse(value, expected, parse_text)
                .map_err(|warning| invalid_values.push(warning))
                .ok()
        };
        let memory = limit(
            "memory",
            "mem_limit",
            "a memory limit of at least 6m",
            parse_memory,
        );
        let cpus = limit("cpus", "cpus", "a number of CPUs such as 0.5", |text| {
            text.parse().ok()
        });
        let pids = limit("pids", "pids_limit", "a number of processes", |text| {
            text.parse().ok()
        });
        ProductionSettings {
            memory_bytes: memory.and_then(positive),
            cpu_percent: cpus.and_then(|cpus| positive(cpus * 100.0)),
            pids_limit: pids.and_then(positive),
            has_read_only_root: item.has_flag("read_only"),
            ..ProductionSettings::default()
        }
    }

    pub fn ulimits(&mut self) -> BTreeMap<String, RlimitConfig> {
        let mut limits = BTreeMap::new();
        for (name, value) in self.item.get_entries("ulimits") {
            let [soft, hard] = ["soft", "hard"].map(|key| {
                let limit = parse(
                    value.get(key).unwrap_or(value),
                    "a number, or `soft` and `hard`",
                    |text| text.parse().ok().filter(|limit| *limit >= -1),
                );
                self.differences.restriction(limit)
            });
            if let (Some(soft), Some(hard)) = (soft, hard) {
                limits.insert(name.clone(), RlimitConfig { soft, hard });
            }
        }
        limits
    }
}

/// `expected` describes a valid value.
fn parse<T>(value: &ComposeYamlNode, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Checked<T> {
    let parsed = value.text().map(str::trim).and_then(parse);
    parsed.ok_or_else(|| value.warning(format!("expected {expected}")))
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
