//! Converts a configuration type to the YAML that its schema reads.

use common::config::keys::HasConfigSchema;
use common::config::write::{entries, flow_as};
use common::config::{ConfigValueSchema, YamlTagSchema};
use serde::Serialize;
use serde_json::Value;

use super::GeneratedYamlValue;

impl GeneratedYamlValue {
    /// Omits the keys that have their default. Fails if a path is not valid UTF-8.
    pub fn from_config<T: HasConfigSchema + Serialize>(config: &T) -> Result<GeneratedYamlValue, String> {
        let value =
            serde_json::to_value(config).map_err(|e| format!("cannot write the configuration: {e}"))?;
        Ok(convert(&value, &T::KIND))
    }
}

fn convert(value: &Value, kind: &ConfigValueSchema) -> GeneratedYamlValue {
    let has_tag = |variant: &&YamlTagSchema| value.get(variant.tag).is_some();
    match (kind, value) {
        (ConfigValueSchema::Tagged { variants, .. } | ConfigValueSchema::Or(_, variants), _)
            if let Some(variant) = variants.iter().find(has_tag) =>
        {
            GeneratedYamlValue::tagged(variant.tag, convert(&value[variant.tag], &variant.kind))
        }
        (ConfigValueSchema::Or(inner, _) | ConfigValueSchema::Nullable(inner), _) => convert(value, inner),
        (ConfigValueSchema::ShellOrCommand, _) => {
            let words = ConfigValueSchema::List(&ConfigValueSchema::Text);
            convert(value.get("Shell").unwrap_or(&value["Command"]), &words)
        }
        (ConfigValueSchema::List(item), Value::Array(items)) => {
            GeneratedYamlValue::List(items.iter().map(|value| convert(value, item)).collect())
        }
        (ConfigValueSchema::Structure(_) | ConfigValueSchema::Map(..), _) => {
            match (kind, &entries(value, kind)[..]) {
                (ConfigValueSchema::Structure(structure), [(name, value, kind)])
                    if structure.scalar == Some(name) =>
                {
                    convert(value, kind)
                }
                (_, entries) => GeneratedYamlValue::map(
                    entries
                        .iter()
                        .map(|(name, value, kind)| (name, convert(value, kind))),
                ),
            }
        }
        (_, Value::String(text)) if !matches!(kind, ConfigValueSchema::Choice(_)) => {
            GeneratedYamlValue::text(text)
        }
        (ConfigValueSchema::Duration { .. }, _)
            if let Some(millis) = value.as_u64().filter(|n| n % 1000 == 0) =>
        {
            GeneratedYamlValue::Plain(format!("{}s", millis / 1000))
        }
        _ => GeneratedYamlValue::Plain(flow_as(value, kind)),
    }
}
