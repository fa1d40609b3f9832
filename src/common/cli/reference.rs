//! Formats the command-line interface of a program as Markdown tables for the reference documentation.

use std::fmt::Write;

use super::{
    CliOption, CliProgramSpec, CliSubcommandSpec, OptionValueKind, PositionalArg, PositionalArgArity,
    ShellCompletionKind,
};

/// Returns a Markdown table of the subcommands, if there are any, and a table of all options.
pub fn tables<K>(tool: &CliProgramSpec<K>) -> String {
    let mut text = String::new();
    if !tool.commands.is_empty() {
        text += "| Command | Description | Options |\n|---|---|---|\n";
    }
    let mut flags: Vec<&CliOption<K>> = tool.flags.iter().collect();
    for command in tool.commands {
        let names: Vec<_> = command
            .flags
            .iter()
            .map(|flag| code(longest_name(flag)))
            .collect();
        let words =
            std::iter::once(command.name.to_string()).chain(command.positionals.iter().map(positional_usage));
        let words = code(&words.collect::<Vec<_>>().join(" "));
        let _ = writeln!(
            text,
            "| {words} | {} | {} |",
            cell(command.about),
            names.join(", ")
        );
        for flag in command.flags {
            if flags.iter().all(|other| other.names != flag.names) {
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
/// A positional argument whose shell completions the program lists at run time gets no description, because
/// the names of such arguments are self-explanatory.
pub fn rows<K>(command: &CliSubcommandSpec<K>, common: &[CliOption<K>]) -> String {
    let words =
        std::iter::once(command.name.to_string()).chain(command.positionals.iter().map(positional_usage));
    let words = code(&words.collect::<Vec<_>>().join(" "));
    let is_specific = |flag: &&CliOption<K>| common.iter().all(|other| other.names != flag.names);
    let options: String = command.flags.iter().filter(is_specific).map(option).collect();
    let explained = command
        .positionals
        .iter()
        .filter(|p| !matches!(p.completion, ShellCompletionKind::Dynamic(_)));
    let explained: String = explained
        .map(|p| format!("; {}: {}", code(&p.name.to_uppercase()), cell(p.help)))
        .collect();
    format!("| **{words}** | {}{explained} |\n{options}", cell(command.about))
}

/// Returns the Markdown table row for an option.
pub fn option<K>(flag: &CliOption<K>) -> String {
    let spelled = flag.names.iter().map(|name| code(&with_value(name, flag)));
    let spelled: Vec<_> = spelled.collect();
    format!("| {} | {} |\n", spelled.join(", "), cell(flag.help))
}

fn longest_name<K>(flag: &CliOption<K>) -> &'static str {
    flag.names
        .iter()
        .max_by_key(|name| name.len())
        .copied()
        .unwrap_or_default()
}

fn with_value<K>(name: &str, flag: &CliOption<K>) -> String {
    match flag.value {
        OptionValueKind::One(value) => format!("{name} {}", value.to_uppercase()),
        OptionValueKind::Many(value) => format!("{name} {}…", value.to_uppercase()),
        _ => name.to_string(),
    }
}

fn positional_usage(positional: &PositionalArg) -> String {
    let name = positional.name.to_uppercase();
    match positional.arity {
        PositionalArgArity::Required => name,
        PositionalArgArity::Optional => format!("[{name}]"),
        PositionalArgArity::Rest => format!("[{name}…]"),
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
    use super::super::samples::{SIMPLE_TOOL, TOOL_WITH_COMMANDS};
    use super::*;

    #[test]
    fn lists_every_option_and_subcommand() {
        for (tables, commands) in [
            (tables(&SIMPLE_TOOL), SIMPLE_TOOL.commands),
            (tables(&TOOL_WITH_COMMANDS), TOOL_WITH_COMMANDS.commands),
        ] {
            let rows = |head: &str| tables.lines().filter(|line| line.starts_with(head)).count();
            assert_eq!(rows("| Command |"), usize::from(!commands.is_empty()));
            assert_eq!(rows("| Option |"), 1);
            for command in commands {
                assert!(tables.contains(&format!("| `{}", command.name)), "{tables}");
            }
        }
        for flag in SIMPLE_TOOL.flags {
            assert!(tables(&SIMPLE_TOOL).contains(&format!("`{}", longest_name(flag))));
        }
    }
}
