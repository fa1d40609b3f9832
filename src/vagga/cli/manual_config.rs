//! Generates the vagga.yaml(5) man page from the configuration schema. View it with `vagga _man vagga.yaml |
//! man -l -`.

use std::fmt::Write;

use crate::cli::manual::escape;
use crate::config::keys::Typed;
use crate::config::reference;
use crate::config::schema::{Default, Key, KeyRule, Kind, PathRule, Structure, Variant};
use crate::vagga::config::schema::CONFIG;
use crate::vagga::config::{Container, MainCommand, Step, Volume};

const FRONT: &str = r#".SH NAME
vagga.yaml \- containers and commands of a project
.SH DESCRIPTION
vagga.yaml is a YAML file that uses tags such as \fI!Command\fR. Keys may be written with dashes or underscores. Keys that start
with an underscore are ignored. Numbers may have a base prefix (\fI0o755\fR), underscores and a unit (\fI64 Mi\fR). Durations
take units (\fI250ms\fR, \fI2m 30s\fR); a plain number means seconds.
"#;

/// Returns the man page in roff format.
pub fn page() -> String {
    let mut text = format!(
        ".TH VAGGA.YAML 5 \"\" \"vagga {}\" \"\"\n{FRONT}",
        env!("CARGO_PKG_VERSION")
    );
    let sections: [(&str, &Kind); 5] = [
        ("TOP LEVEL", &CONFIG),
        ("CONTAINERS", &Container::KIND),
        ("BUILD STEPS", &Step::KIND),
        ("COMMANDS", &MainCommand::KIND),
        ("VOLUMES", &Volume::KIND),
    ];
    for (title, kind) in sections {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, ".SH {title}");
        section(&mut text, kind);
    }
    text
}

fn section(text: &mut String, kind: &Kind) {
    match kind {
        Kind::Structure(structure) => keys(text, structure, 0),
        Kind::Map(_, value) => section(text, value),
        Kind::Tagged { variants, .. } => variants.iter().for_each(|v| tag(text, v)),
        _ => {}
    }
}

fn tag(text: &mut String, variant: &Variant) {
    let _ = writeln!(
        text,
        ".SS !{} \\fI{}\\fR\n{}",
        escape(variant.tag),
        escape(&summary(&variant.kind)),
        escape(variant.doc)
    );
    if let Kind::Structure(structure) = &variant.kind {
        keys(text, structure, 0);
    }
}

/// Writes the keys of a structure, including nested structures that are not documented elsewhere.
fn keys(text: &mut String, structure: &Structure, depth: u8) {
    for key in structure.iter() {
        let name = escape(&key.name.replace('_', "-"));
        let _ = writeln!(
            text,
            ".TP\n\\fB{name}\\fR: \\fI{}\\fR{}\n{}",
            escape(&summary(&key.kind)),
            escape(&default(key)),
            escape(key.doc)
        );
        if let (Some(inner), true) = (inner(&key.kind), depth < 3) {
            text.push_str(".RS\n");
            match inner {
                Kind::Structure(structure) => keys(text, structure, depth + 1),
                Kind::Tagged { variants, .. } => variants.iter().for_each(|v| within(text, v, depth)),
                _ => {}
            }
            text.push_str(".RE\n");
        }
    }
}

fn within(text: &mut String, variant: &Variant, depth: u8) {
    let kind = escape(&summary(&variant.kind));
    let _ = writeln!(
        text,
        ".TP\n!{} \\fI{kind}\\fR\n{}",
        escape(variant.tag),
        escape(variant.doc)
    );
    // Services accept the keys of commands and some additional ones.
    if let (Kind::Structure(structure), true) = (&variant.kind, depth > 0 || variant.tag == "Command") {
        text.push_str(".RS\n");
        keys(text, structure, depth + 1);
        text.push_str(".RE\n");
    }
}

/// Returns the structure or tagged type to document below a key of this kind, unless that type has its own
/// section.
fn inner(kind: &'static Kind) -> Option<&'static Kind> {
    let own = [&Step::KIND, &Volume::KIND, &MainCommand::KIND];
    let same = |a: &Kind, b: &Kind| match (a, b) {
        (Kind::Tagged { variants: a, .. }, Kind::Tagged { variants: b, .. }) => {
            a.iter().map(|v| v.tag).eq(b.iter().map(|v| v.tag))
        }
        _ => false,
    };
    match kind {
        Kind::Map(KeyRule::Path(PathRule::Absolute | PathRule::Home), _) => None,
        Kind::Nullable(kind) | Kind::List(kind) | Kind::FilledList(kind) | Kind::Map(_, kind) => inner(kind),
        Kind::Structure(_) if matches!(&Container::KIND, Kind::Structure(c) if same_structure(c, kind)) => {
            None
        }
        Kind::Structure(_) => Some(kind),
        Kind::Tagged { .. } if own.iter().any(|o| same(o, kind)) => None,
        Kind::Tagged { .. } => Some(kind),
        _ => None,
    }
}

fn same_structure(a: &Structure, b: &Kind) -> bool {
    matches!(b, Kind::Structure(b) if a.iter().map(|k| k.name).eq(b.iter().map(|k| k.name)))
}

/// Returns the text that follows a key's type: its default or ", required". Returns an empty string if the
/// default is the usual one for the type.
fn default(key: &Key) -> String {
    match (&key.default, reference::default(key)) {
        (Default::Required, _) => ", required".into(),
        (Default::Bool(false), _) | (_, None) => String::new(),
        (_, Some(text)) => format!(", default {text}"),
    }
}

fn summary(kind: &Kind) -> String {
    match kind {
        Kind::Nothing => String::new(),
        Kind::PathDefault(path) => format!("path, by default {path}"),
        _ => reference::value(kind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tag_and_key_is_on_the_page() {
        let page = page();
        let tags = |kind: &Kind| match kind {
            Kind::Tagged { variants, .. } => variants.iter().map(|v| v.tag).collect::<Vec<_>>(),
            _ => Vec::new(),
        };
        let all = [tags(&Step::KIND), tags(&MainCommand::KIND)].concat();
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
