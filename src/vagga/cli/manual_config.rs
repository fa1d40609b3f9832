//! Generates the vagga.yaml(5) man page from the configuration schema. View it with `vagga man vagga.yaml |
//! man -l -`.

use std::fmt::Write;

use common::cli::manual::{escape, prose};
use common::config::keys::HasConfigSchema;
use common::config::reference;
use common::config::schema::{
    ConfigKeyDefault, ConfigKeySchema, ConfigPathConstraint, ConfigStructSchema, ConfigValueSchema,
    YamlMappingKeyConstraint, YamlTagSchema,
};
use vagga_project::config::schema::CONFIG;
use vagga_project::config::{ProjectCommandConfig, SetupStep, VaggaContainerConfig, VaggaVolumeConfig};

const INTRODUCTION: &str = ".SH NAME\nvagga.yaml \\- containers and commands of a project\n.SH DESCRIPTION\n";

/// Returns the man page in roff format.
pub fn page() -> String {
    let mut text = format!(
        ".TH VAGGA.YAML 5 \"\" \"vagga {}\" \"\"\n{INTRODUCTION}",
        env!("CARGO_PKG_VERSION")
    );
    prose(&mut text, include_str!("manual_config.txt"));
    let sections: [(&str, &ConfigValueSchema); 5] = [
        ("TOP LEVEL", &CONFIG),
        ("CONTAINERS", &VaggaContainerConfig::KIND),
        ("BUILD STEPS", &SetupStep::KIND),
        ("COMMANDS", &ProjectCommandConfig::KIND),
        ("VOLUMES", &VaggaVolumeConfig::KIND),
    ];
    for (title, kind) in sections {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, ".SH {title}");
        write_section(&mut text, kind);
    }
    text
}

fn write_section(text: &mut String, kind: &ConfigValueSchema) {
    match kind {
        ConfigValueSchema::Structure(structure) => write_keys(text, structure, 0),
        ConfigValueSchema::Map(_, value) => write_section(text, value),
        ConfigValueSchema::Tagged { variants, .. } => variants.iter().for_each(|v| write_tag(text, v)),
        _ => {}
    }
}

fn write_tag(text: &mut String, variant: &YamlTagSchema) {
    let _ = writeln!(
        text,
        ".SS !{} \\fI{}\\fR\n{}",
        escape(variant.tag),
        escape(&summary(&variant.kind)),
        escape(variant.doc)
    );
    if let ConfigValueSchema::Structure(structure) = &variant.kind {
        write_keys(text, structure, 0);
    }
}

/// Writes the keys of a structure, including nested structures that are not documented elsewhere.
fn write_keys(text: &mut String, structure: &ConfigStructSchema, depth: u8) {
    for key in structure.iter() {
        let name = escape(&key.name.replace('_', "-"));
        let _ = writeln!(
            text,
            ".TP\n\\fB{name}\\fR: \\fI{}\\fR{}\n{}",
            escape(&summary(&key.kind)),
            escape(&default_suffix(key)),
            escape(key.doc)
        );
        if let (Some(inner), true) = (nested_kind(&key.kind), depth < 3) {
            text.push_str(".RS\n");
            match inner {
                ConfigValueSchema::Structure(structure) => write_keys(text, structure, depth + 1),
                ConfigValueSchema::Tagged { variants, .. } => {
                    variants.iter().for_each(|v| write_nested_tag(text, v, depth))
                }
                _ => {}
            }
            text.push_str(".RE\n");
        }
    }
}

fn write_nested_tag(text: &mut String, variant: &YamlTagSchema, depth: u8) {
    let kind = escape(&summary(&variant.kind));
    let _ = writeln!(
        text,
        ".TP\n!{} \\fI{kind}\\fR\n{}",
        escape(variant.tag),
        escape(variant.doc)
    );
    // Among the top-level variants, list the keys only for `!Command`. Services accept the keys of commands
    // and some additional ones.
    if let (ConfigValueSchema::Structure(structure), true) =
        (&variant.kind, depth > 0 || variant.tag == "Command")
    {
        text.push_str(".RS\n");
        write_keys(text, structure, depth + 1);
        text.push_str(".RE\n");
    }
}

/// Returns the nested structure or YAML-tagged type whose keys the man page lists under a configuration key
/// of type `kind`. Returns `None` if there is no nested type, or if that type has its own section in the man
/// page.
fn nested_kind(kind: &'static ConfigValueSchema) -> Option<&'static ConfigValueSchema> {
    let with_own_section = [
        &SetupStep::KIND,
        &VaggaVolumeConfig::KIND,
        &ProjectCommandConfig::KIND,
    ];
    let same = |a: &ConfigValueSchema, b: &ConfigValueSchema| match (a, b) {
        (ConfigValueSchema::Tagged { variants: a, .. }, ConfigValueSchema::Tagged { variants: b, .. }) => {
            a.iter().map(|v| v.tag).eq(b.iter().map(|v| v.tag))
        }
        _ => false,
    };
    match kind {
        ConfigValueSchema::Map(
            YamlMappingKeyConstraint::Path(ConfigPathConstraint::Absolute | ConfigPathConstraint::Home),
            _,
        ) => None,
        ConfigValueSchema::Nullable(kind)
        | ConfigValueSchema::List(kind)
        | ConfigValueSchema::NonEmptyList(kind)
        | ConfigValueSchema::Map(_, kind) => nested_kind(kind),
        ConfigValueSchema::Structure(_) if matches!(&VaggaContainerConfig::KIND, ConfigValueSchema::Structure(c) if same_structure(c, kind)) => {
            None
        }
        ConfigValueSchema::Structure(_) => Some(kind),
        ConfigValueSchema::Tagged { .. } if with_own_section.iter().any(|o| same(o, kind)) => None,
        ConfigValueSchema::Tagged { .. } => Some(kind),
        _ => None,
    }
}

fn same_structure(a: &ConfigStructSchema, b: &ConfigValueSchema) -> bool {
    matches!(b, ConfigValueSchema::Structure(b) if a.iter().map(|k| k.name).eq(b.iter().map(|k| k.name)))
}

/// Returns the text that the man page prints after a key's type: the default value or ", required". Returns
/// an empty string if the key's default is the implicit default of its type.
fn default_suffix(key: &ConfigKeySchema) -> String {
    match (&key.default, reference::describe_default(key)) {
        (ConfigKeyDefault::Required, _) => ", required".into(),
        (ConfigKeyDefault::Bool(false), _) | (_, None) => String::new(),
        (_, Some(text)) => format!(", default {text}"),
    }
}

fn summary(kind: &ConfigValueSchema) -> String {
    match kind {
        ConfigValueSchema::Nothing => String::new(),
        ConfigValueSchema::PathDefault(path) => format!("path, by default {path}"),
        _ => reference::describe_type(kind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tag_and_key_is_on_the_page() {
        let page = page();
        let tags = |kind: &ConfigValueSchema| match kind {
            ConfigValueSchema::Tagged { variants, .. } => variants.iter().map(|v| v.tag).collect::<Vec<_>>(),
            _ => Vec::new(),
        };
        let all = [tags(&SetupStep::KIND), tags(&ProjectCommandConfig::KIND)].concat();
        assert!(all.len() > 40);
        for tag in all {
            assert!(page.contains(&format!(".SS !{}", escape(tag))), "{tag}");
        }
        for key in [
            "kill-unresponsive-after",
            "interval",
            "restart",
            "data-dirs",
            "owner-uid",
            "hostname",
        ] {
            assert!(page.contains(&format!("\\fB{}\\fR", escape(key))), "{key}");
        }
        assert!(!page.contains("\n\n"));
    }
}
