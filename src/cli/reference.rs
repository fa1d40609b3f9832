//! Formats the command-line interface of a program as Markdown tables for the reference documentation.

use std::fmt::Write;

use super::{Arity, Command, Flag, Offer, Positional, Tool, Value};

/// Returns a Markdown table of the subcommands, if there are any, and a table of all options.
pub fn tables<K>(tool: &Tool<K>) -> String {
    let mut text = String::new();
    if !tool.commands.is_empty() {
        text += "| Command | Description | Options |\n|---|---|---|\n";
    }
    let mut flags: Vec<&Flag<K>> = tool.flags.iter().collect();
    for command in tool.commands {
        let names: Vec<_> = command.flags.iter().map(|flag| code(longest(flag))).collect();
        let words = std::iter::once(command.name.to_string()).chain(command.positionals.iter().map(word));
        let words = code(&words.collect::<Vec<_>>().join(" "));
        let _ = writeln!(
            text,
            "| {words} | {} | {} |",
            cell(command.about),
            names.join(", ")
        );
        for flag in command.flags {
            if flags.iter().all(|known| known.names != flag.names) {
                flags.push(flag);
            }
        }
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text += "| Option | Description |\n|---|---|\n";
    flags.into_iter().for_each(|flag| text += &option(flag));
    text
}

/// Returns Markdown table rows for `command` and for each of its options that is not in `common`.
///
/// Positional arguments that the program completes dynamically get no description, because their names are
/// self-explanatory.
pub fn rows<K>(command: &Command<K>, common: &[Flag<K>]) -> String {
    let words = std::iter::once(command.name.to_string()).chain(command.positionals.iter().map(word));
    let words = code(&words.collect::<Vec<_>>().join(" "));
    let own = |flag: &&Flag<K>| common.iter().all(|known| known.names != flag.names);
    let options: String = command.flags.iter().filter(own).map(option).collect();
    let explained = command
        .positionals
        .iter()
        .filter(|p| !matches!(p.offer, Offer::Known(_)));
    let explained: String = explained
        .map(|p| format!("; {}: {}", code(&p.name.to_uppercase()), cell(p.help)))
        .collect();
    format!("| **{words}** | {}{explained} |\n{options}", cell(command.about))
}

/// Returns the Markdown table row for an option.
pub fn option<K>(flag: &Flag<K>) -> String {
    let spelled = flag.names.iter().map(|name| code(&with_value(name, flag)));
    let spelled: Vec<_> = spelled.collect();
    format!("| {} | {} |\n", spelled.join(", "), cell(flag.help))
}

fn longest<K>(flag: &Flag<K>) -> &'static str {
    flag.names
        .iter()
        .max_by_key(|name| name.len())
        .copied()
        .unwrap_or_default()
}

fn with_value<K>(name: &str, flag: &Flag<K>) -> String {
    match flag.value {
        Value::One(value) => format!("{name} {}", value.to_uppercase()),
        Value::Many(value) => format!("{name} {}…", value.to_uppercase()),
        _ => name.to_string(),
    }
}

fn word(positional: &Positional) -> String {
    let name = positional.name.to_uppercase();
    match positional.arity {
        Arity::Required => name,
        Arity::Optional => format!("[{name}]"),
        Arity::Rest => format!("[{name}…]"),
    }
}

fn code(text: &str) -> String {
    format!("`{}`", cell(text))
}

fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

#[cfg(test)]
mod tests {
    use super::super::samples::{MANY, ONE};
    use super::*;

    #[test]
    fn every_option_has_a_row_and_every_command_one_with_its_options() {
        for (tables, commands) in [(tables(&ONE), ONE.commands), (tables(&MANY), MANY.commands)] {
            let rows = |head: &str| tables.lines().filter(|line| line.starts_with(head)).count();
            assert_eq!(rows("| Command |"), usize::from(!commands.is_empty()));
            assert_eq!(rows("| Option |"), 1);
            for command in commands {
                assert!(tables.contains(&format!("| `{}", command.name)), "{tables}");
            }
        }
        for flag in ONE.flags {
            assert!(tables(&ONE).contains(&format!("`{}", longest(flag))));
        }
    }
}
