//! Schemas against which `vagga.yaml` and the settings files are validated. They are derived from the keys
//! that the configuration types declare.

use common::config::ConfigValueSchema;
use common::config::keys::HasConfigSchema;

use crate::config::ProjectConfig;

pub use super::settings::USER_SETTINGS;

/// Schema of a whole configuration file.
pub const CONFIG: ConfigValueSchema = ProjectConfig::KIND;

#[cfg(test)]
mod tests {
    use common::config::schema::{
        ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, YamlMappingKeyConstraint, YamlTagSchema,
    };
    use common::config::{YamlDocument, load_text};

    use super::super::settings::{PROJECT_SETTINGS, SITE_SETTINGS};
    use super::*;
    use crate::config::{
        ProjectCommandConfig, SetupStep, VaggaContainerConfig, VaggaSettings, VaggaVolumeConfig,
    };

    /// Generates a YAML value for `kind`. Structures get every key if `full` is set, and otherwise only the
    /// required keys.
    fn sample(kind: &ConfigValueSchema, full: bool) -> String {
        match kind {
            ConfigValueSchema::Text | ConfigValueSchema::ShellOrCommand => "text".into(),
            ConfigValueSchema::Or(kind, variants) => {
                if full {
                    variants.first().map(|v| tagged(v, full)).unwrap_or_default()
                } else {
                    sample(kind, full)
                }
            }
            ConfigValueSchema::Bool => "true".into(),
            ConfigValueSchema::Number { max, .. }
            | ConfigValueSchema::Integer { max, .. }
            | ConfigValueSchema::Seconds { max } => max.to_string(),
            ConfigValueSchema::Mode { max } => format!("0o{max:o}"),
            ConfigValueSchema::IpAddress | ConfigValueSchema::IpNetwork => "10.0.0.1".into(),
            ConfigValueSchema::Digits => u64::MAX.to_string(),
            ConfigValueSchema::Duration { max, .. } => format!("{max}ms"),
            ConfigValueSchema::Path(ConfigPathConstraint::Relative) => "a/b".into(),
            ConfigValueSchema::Path(_) | ConfigValueSchema::PathDefault(_) => "/a/b".into(),
            ConfigValueSchema::IdRange => "0-4294967294".into(),
            ConfigValueSchema::Choice(words) => words.last().map(|w| w.replace('_', "-")).unwrap_or_default(),
            ConfigValueSchema::List(kind) | ConfigValueSchema::NonEmptyList(kind) => {
                format!("[{}]", sample(kind, full))
            }
            ConfigValueSchema::Map(YamlMappingKeyConstraint::Port, kind) => {
                format!("{{80: {}}}", sample(kind, full))
            }
            ConfigValueSchema::Map(YamlMappingKeyConstraint::FileName(_), kind) => {
                format!("{{a name: {}}}", sample(kind, full))
            }
            ConfigValueSchema::Map(YamlMappingKeyConstraint::Path(ConfigPathConstraint::Relative), kind) => {
                format!("{{a: {}}}", sample(kind, full))
            }
            ConfigValueSchema::Map(_, kind) => format!("{{/a: {}}}", sample(kind, full)),
            ConfigValueSchema::Nullable(kind) => sample(kind, full),
            ConfigValueSchema::Structure(structure) => {
                let is_included = |key: &&ConfigKeySchema| full || key.default == ConfigKeyDefault::Required;
                let keys = structure.iter().filter(is_included);
                let entry = |key: &ConfigKeySchema| {
                    format!("{}: {}", key.name.replace('_', "-"), sample(&key.kind, full))
                };
                format!("{{{}}}", keys.map(entry).collect::<Vec<_>>().join(", "))
            }
            ConfigValueSchema::Tagged { variants, .. } => {
                variants.first().map(|v| tagged(v, full)).unwrap_or_default()
            }
            ConfigValueSchema::Nothing | ConfigValueSchema::Anything => "~".into(),
        }
    }

    fn tagged(variant: &YamlTagSchema, full: bool) -> String {
        format!("!{} {}", variant.tag, sample(&variant.kind, full))
    }

    fn variants(kind: &ConfigValueSchema) -> &'static [YamlTagSchema] {
        match kind {
            ConfigValueSchema::Tagged { variants, .. } => variants,
            ConfigValueSchema::Map(_, kind) => variants(kind),
            _ => &[],
        }
    }

    /// Checks that every YAML-tagged variant in the schema can be decoded into its Rust type, both with all
    /// keys and with only the required keys.
    #[test]
    fn schema_samples_decode_into_their_types() {
        let mut count = 0;
        for full in [false, true] {
            let mut texts = vec![
                format!("containers: {{c: {}}}", sample(&VaggaContainerConfig::KIND, full)),
                sample(&CONFIG, full),
            ];
            let steps = variants(&SetupStep::KIND)
                .iter()
                .map(|v| format!("containers: {{c: {{setup: [{}]}}}}", tagged(v, full)));
            texts.extend(steps);
            let volumes = variants(&VaggaVolumeConfig::KIND).iter();
            texts.extend(
                volumes.map(|v| format!("containers: {{c: {{volumes: {{/v: {}}}}}}}", tagged(v, full))),
            );
            texts.extend(
                variants(&ProjectCommandConfig::KIND)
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

    /// Checks that both kinds of service, `!Command` and `!BridgeCommand`, can be decoded. The generated
    /// samples do not cover this, because they use only the first variant of a nested enum.
    #[test]
    fn both_service_kinds_decode() {
        let text = "commands: {s: !Supervise {children: {a: !BridgeCommand {container: c, run: [x]}, b: !Command \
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
            let ConfigValueSchema::Structure(structure) = kind else {
                panic!()
            };
            for key in structure.iter().filter(|k| k.name != "site_settings") {
                let text = format!("{}: {}", key.name, sample(&key.kind, true));
                let values = YamlDocument::parse("t", &text).decode(&kind).unwrap();
                let decoded = common::config::keys::with_defaults::<VaggaSettings>(values);
                assert!(decoded.is_ok(), "{text}: {decoded:?}");
            }
        }
    }
}
