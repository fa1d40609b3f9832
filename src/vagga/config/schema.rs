//! Schemas against which `vagga.yaml` and the settings files are validated. They are derived from the keys
//! that the configuration types declare.

use crate::config::keys::Typed;
use crate::config::Kind;
use crate::vagga::config::Config;

pub use super::settings::USER_SETTINGS;

/// Schema of a whole configuration file.
pub const CONFIG: Kind = Config::KIND;

#[cfg(test)]
mod tests {
    use super::super::settings::{PROJECT_SETTINGS, SITE_SETTINGS};
    use super::*;
    use crate::config::schema::{Default, Key, KeyRule, PathRule, Variant};
    use crate::config::{load_text, Document};
    use crate::vagga::config::{Container, MainCommand, Settings, Step, Volume};

    /// Generates a YAML value for `kind`. Structures get every key if `full` is set, and otherwise only the
    /// required keys.
    fn sample(kind: &Kind, full: bool) -> String {
        match kind {
            Kind::Text | Kind::ShellOrCommand => "text".into(),
            Kind::Or(kind, variants) => match full {
                true => variants.first().map(|v| tagged(v, full)).unwrap_or_default(),
                false => sample(kind, full),
            },
            Kind::Bool => "true".into(),
            Kind::Number { max, .. } | Kind::Integer { max, .. } | Kind::Seconds { max } => max.to_string(),
            Kind::Mode { max } => format!("0o{max:o}"),
            Kind::IpAddress | Kind::IpNetwork => "10.0.0.1".into(),
            Kind::Digits => u64::MAX.to_string(),
            Kind::Duration { max, .. } => format!("{max}ms"),
            Kind::Path(PathRule::Relative) => "a/b".into(),
            Kind::Path(_) | Kind::PathDefault(_) => "/a/b".into(),
            Kind::IdRange => "0-4294967294".into(),
            Kind::Choice(words) => words.last().map(|w| w.replace('_', "-")).unwrap_or_default(),
            Kind::List(kind) | Kind::FilledList(kind) => format!("[{}]", sample(kind, full)),
            Kind::Map(KeyRule::Port, kind) => format!("{{80: {}}}", sample(kind, full)),
            Kind::Map(KeyRule::FileName(_), kind) => format!("{{a name: {}}}", sample(kind, full)),
            Kind::Map(KeyRule::Path(PathRule::Relative), kind) => format!("{{a: {}}}", sample(kind, full)),
            Kind::Map(_, kind) => format!("{{/a: {}}}", sample(kind, full)),
            Kind::Nullable(kind) => sample(kind, full),
            Kind::Structure(structure) => {
                let wanted = |key: &&Key| full || key.default == Default::Required;
                let keys = structure.iter().filter(wanted);
                let entry =
                    |key: &Key| format!("{}: {}", key.name.replace('_', "-"), sample(&key.kind, full));
                format!("{{{}}}", keys.map(entry).collect::<Vec<_>>().join(", "))
            }
            Kind::Tagged { variants, .. } => variants.first().map(|v| tagged(v, full)).unwrap_or_default(),
            Kind::Nothing | Kind::Anything => "~".into(),
        }
    }

    fn tagged(variant: &Variant, full: bool) -> String {
        format!("!{} {}", variant.tag, sample(&variant.kind, full))
    }

    fn variants(kind: &Kind) -> &'static [Variant] {
        match kind {
            Kind::Tagged { variants, .. } => variants,
            Kind::Map(_, kind) => variants(kind),
            _ => &[],
        }
    }

    /// Checks that every tagged variant decodes, both with all keys and with only the required keys.
    #[test]
    fn tables_and_types_agree() {
        let mut number = 0;
        for full in [false, true] {
            let mut texts = vec![
                format!("containers: {{c: {}}}", sample(&Container::KIND, full)),
                sample(&CONFIG, full),
            ];
            let steps = variants(&Step::KIND)
                .iter()
                .map(|v| format!("containers: {{c: {{setup: [{}]}}}}", tagged(v, full)));
            texts.extend(steps);
            let volumes = variants(&Volume::KIND).iter();
            texts.extend(
                volumes.map(|v| format!("containers: {{c: {{volumes: {{/v: {}}}}}}}", tagged(v, full))),
            );
            texts.extend(
                variants(&MainCommand::KIND)
                    .iter()
                    .map(|v| format!("commands: {{c: {}}}", tagged(v, full))),
            );
            for text in texts {
                let config = load_text::<Config>("table.yaml", &text, &CONFIG);
                let config = config.unwrap_or_else(|problems| panic!("{text}: {problems}"));
                let json = serde_json::to_string(&config).unwrap();
                assert!(json.contains("minimum_vagga"));
                number += 1;
            }
        }
        assert!(number > 120, "{number}");
    }

    /// Covers both kinds of `!Supervise` services. The generated samples use only the first variant of a
    /// nested enum.
    #[test]
    fn children_fit_their_types() {
        let text =
            "commands: {s: !Supervise {children: {a: !BridgeCommand {container: c, run: [x]}, b: !Command \
                    {container: c, run: x, network: {ip: 1, ports: {80: 0x50}}}}}}";
        let config: Config = load_text("t", text, &CONFIG).unwrap();
        let json = serde_json::to_value(&config).unwrap();
        let children = &json["commands"]["s"]["Supervise"]["children"];
        assert_eq!(children["b"]["Command"]["network"]["ports"]["80"], 80);
        assert_eq!(children["a"]["BridgeCommand"]["run"]["Command"][0], "x");
        assert_eq!(json["commands"]["s"]["Supervise"]["kill_unresponsive_after"], 2);
    }

    #[test]
    fn settings_fit_their_type() {
        for kind in [USER_SETTINGS, SITE_SETTINGS, PROJECT_SETTINGS] {
            let Kind::Structure(structure) = kind else {
                panic!()
            };
            for key in structure.iter().filter(|k| k.name != "site_settings") {
                let text = format!("{}: {}", key.name, sample(&key.kind, true));
                let value = Document::parse("t", &text).check(&kind).unwrap();
                let set = value
                    .into_entries()
                    .into_iter()
                    .map(|(k, v)| (k.as_str().unwrap().into(), v));
                let decoded = Settings::of(set.collect());
                assert!(decoded.is_ok(), "{text}: {decoded:?}");
            }
        }
    }
}
