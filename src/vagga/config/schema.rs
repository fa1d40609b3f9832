//! Schemas against which `vagga.yaml` and the settings files are validated. They are derived from the keys
//! that the configuration types declare.

use crate::config::keys::HasConfigSchema;
use crate::config::ValueSchema;
use crate::vagga::config::ProjectConfig;

pub use super::settings::USER_SETTINGS;

/// Schema of a whole configuration file.
pub const CONFIG: ValueSchema = ProjectConfig::KIND;

#[cfg(test)]
mod tests {
    use super::super::settings::{PROJECT_SETTINGS, SITE_SETTINGS};
    use super::*;
    use crate::config::schema::{KeyDefault, KeySchema, MapKeyConstraint, PathConstraint, YamlTagSchema};
    use crate::config::{load_text, YamlDocument};
    use crate::vagga::config::{ContainerConfig, MainCommand, Step, VaggaSettings, VolumeConfig};

    /// Generates a YAML value for `kind`. Structures get every key if `full` is set, and otherwise only the
    /// required keys.
    fn sample(kind: &ValueSchema, full: bool) -> String {
        match kind {
            ValueSchema::Text | ValueSchema::ShellOrCommand => "text".into(),
            ValueSchema::Or(kind, variants) => match full {
                true => variants.first().map(|v| tagged(v, full)).unwrap_or_default(),
                false => sample(kind, full),
            },
            ValueSchema::Bool => "true".into(),
            ValueSchema::Number { max, .. }
            | ValueSchema::Integer { max, .. }
            | ValueSchema::Seconds { max } => max.to_string(),
            ValueSchema::Mode { max } => format!("0o{max:o}"),
            ValueSchema::IpAddress | ValueSchema::IpNetwork => "10.0.0.1".into(),
            ValueSchema::Digits => u64::MAX.to_string(),
            ValueSchema::Duration { max, .. } => format!("{max}ms"),
            ValueSchema::Path(PathConstraint::Relative) => "a/b".into(),
            ValueSchema::Path(_) | ValueSchema::PathDefault(_) => "/a/b".into(),
            ValueSchema::IdRange => "0-4294967294".into(),
            ValueSchema::Choice(words) => words.last().map(|w| w.replace('_', "-")).unwrap_or_default(),
            ValueSchema::List(kind) | ValueSchema::NonEmptyList(kind) => format!("[{}]", sample(kind, full)),
            ValueSchema::Map(MapKeyConstraint::Port, kind) => format!("{{80: {}}}", sample(kind, full)),
            ValueSchema::Map(MapKeyConstraint::FileName(_), kind) => {
                format!("{{a name: {}}}", sample(kind, full))
            }
            ValueSchema::Map(MapKeyConstraint::Path(PathConstraint::Relative), kind) => {
                format!("{{a: {}}}", sample(kind, full))
            }
            ValueSchema::Map(_, kind) => format!("{{/a: {}}}", sample(kind, full)),
            ValueSchema::Nullable(kind) => sample(kind, full),
            ValueSchema::Structure(structure) => {
                let is_included = |key: &&KeySchema| full || key.default == KeyDefault::Required;
                let keys = structure.iter().filter(is_included);
                let entry =
                    |key: &KeySchema| format!("{}: {}", key.name.replace('_', "-"), sample(&key.kind, full));
                format!("{{{}}}", keys.map(entry).collect::<Vec<_>>().join(", "))
            }
            ValueSchema::Tagged { variants, .. } => {
                variants.first().map(|v| tagged(v, full)).unwrap_or_default()
            }
            ValueSchema::Nothing | ValueSchema::Anything => "~".into(),
        }
    }

    fn tagged(variant: &YamlTagSchema, full: bool) -> String {
        format!("!{} {}", variant.tag, sample(&variant.kind, full))
    }

    fn variants(kind: &ValueSchema) -> &'static [YamlTagSchema] {
        match kind {
            ValueSchema::Tagged { variants, .. } => variants,
            ValueSchema::Map(_, kind) => variants(kind),
            _ => &[],
        }
    }

    /// Checks that every tagged variant decodes, both with all keys and with only the required keys.
    #[test]
    fn schema_samples_decode_into_their_types() {
        let mut count = 0;
        for full in [false, true] {
            let mut texts = vec![
                format!("containers: {{c: {}}}", sample(&ContainerConfig::KIND, full)),
                sample(&CONFIG, full),
            ];
            let steps = variants(&Step::KIND)
                .iter()
                .map(|v| format!("containers: {{c: {{setup: [{}]}}}}", tagged(v, full)));
            texts.extend(steps);
            let volumes = variants(&VolumeConfig::KIND).iter();
            texts.extend(
                volumes.map(|v| format!("containers: {{c: {{volumes: {{/v: {}}}}}}}", tagged(v, full))),
            );
            texts.extend(
                variants(&MainCommand::KIND)
                    .iter()
                    .map(|v| format!("commands: {{c: {}}}", tagged(v, full))),
            );
            for text in texts {
                let config = load_text::<ProjectConfig>("table.yaml", &text, &CONFIG);
                let config = config.unwrap_or_else(|problems| panic!("{text}: {problems}"));
                let json = serde_json::to_string(&config).unwrap();
                assert!(json.contains("minimum_vagga"));
                count += 1;
            }
        }
        assert!(count > 120, "{count}");
    }

    /// Covers both kinds of `!Supervise` services. The generated samples use only the first variant of a
    /// nested enum.
    #[test]
    fn both_service_kinds_decode() {
        let text =
            "commands: {s: !Supervise {children: {a: !BridgeCommand {container: c, run: [x]}, b: !Command \
                    {container: c, run: x, network: {ip: 1, ports: {80: 0x50}}}}}}";
        let config: ProjectConfig = load_text("t", text, &CONFIG).unwrap();
        let json = serde_json::to_value(&config).unwrap();
        let children = &json["commands"]["s"]["Supervise"]["children"];
        assert_eq!(children["b"]["Command"]["network"]["ports"]["80"], 80);
        assert_eq!(children["a"]["BridgeCommand"]["run"]["Command"][0], "x");
        assert_eq!(json["commands"]["s"]["Supervise"]["kill_unresponsive_after"], 2);
    }

    #[test]
    fn every_settings_key_decodes() {
        for kind in [USER_SETTINGS, SITE_SETTINGS, PROJECT_SETTINGS] {
            let ValueSchema::Structure(structure) = kind else {
                panic!()
            };
            for key in structure.iter().filter(|k| k.name != "site_settings") {
                let text = format!("{}: {}", key.name, sample(&key.kind, true));
                let value = YamlDocument::parse("t", &text).check(&kind).unwrap();
                let set = value
                    .into_entries()
                    .into_iter()
                    .map(|(k, v)| (k.as_str().unwrap().into(), v));
                let decoded = VaggaSettings::from_values(set.collect());
                assert!(decoded.is_ok(), "{text}: {decoded:?}");
            }
        }
    }
}
