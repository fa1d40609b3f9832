//! Generates the man page of a [`CliProgramSpec`] in roff format.

use std::fmt::Write;

use super::tool::{HELP_OPTION_HELP, VERSION_HELP};
use super::{CliOption, CliProgramSpec, OptionValueKind, PositionalArg, PositionalArgArity};

/// Returns the man page of `tool`. The sections are in the order given in man-pages(7).
pub fn page<K: Copy + PartialEq>(tool: &CliProgramSpec<K>) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let (name, section) = (tool.name, tool.manual.section);
    let mut text = format!(
        ".TH {} {section} \"\" \"{name} {version}\" \"\"\n",
        name.to_uppercase()
    );
    let _ = writeln!(text, ".SH NAME\n{name} \\- {}", escape(tool.about));
    synopsis(&mut text, tool);
    paragraphs(&mut text, tool.manual.description);
    text.push_str(".SH OPTIONS\n");
    options(&mut text, tool);
    commands(&mut text, tool);
    for (title, list) in tool.manual.lists {
        definitions(&mut text, title, list);
    }
    if !tool.manual.see_also.is_empty() {
        let _ = writeln!(text, ".SH SEE ALSO\n{}", escape(&tool.manual.see_also.join(", ")));
    }
    text
}

fn synopsis<K: Copy + PartialEq>(text: &mut String, tool: &CliProgramSpec<K>) {
    let _ = write!(text, ".SH SYNOPSIS\n.B {}\n[\\fIOPTIONS\\fR]", tool.name);
    // Add a `COMMAND` placeholder to the synopsis only if the program declares no positional arguments. Some
    // programs also accept subcommands that are not listed in `tool.commands`, and declare their own
    // positional argument for the subcommand name.
    if !tool.commands.is_empty() && tool.positionals.is_empty() {
        text.push_str(" \\fICOMMAND\\fR [\\fIOPTIONS\\fR]");
    }
    write_positional_usage(text, tool.positionals);
    text.push('\n');
}

fn write_positional_usage(text: &mut String, positionals: &[PositionalArg]) {
    for positional in positionals {
        let name = positional.name.to_uppercase();
        let _ = match positional.arity {
            PositionalArgArity::Required => write!(text, " \\fI{name}\\fR"),
            PositionalArgArity::Optional => write!(text, " [\\fI{name}\\fR]"),
            PositionalArgArity::Rest => write!(text, " [\\fI{name}\\fR ...]"),
        };
    }
}

fn paragraphs(text: &mut String, paragraphs: &[&str]) {
    if paragraphs.is_empty() {
        return;
    }
    let escaped: Vec<String> = paragraphs.iter().map(|p| escape(p)).collect();
    let _ = writeln!(text, ".SH DESCRIPTION\n{}", escaped.join("\n.PP\n"));
}

fn options<K: Copy + PartialEq>(text: &mut String, tool: &CliProgramSpec<K>) {
    item(text, &["-h", "--help"], None, HELP_OPTION_HELP);
    tool.flags.iter().for_each(|f| flag(text, f));
    item(text, tool.version_names, None, VERSION_HELP);
    tool.positionals.iter().for_each(|p| positional(text, p));
}

fn commands<K: Copy + PartialEq>(text: &mut String, tool: &CliProgramSpec<K>) {
    if !tool.commands.is_empty() {
        text.push_str(".SH COMMANDS\n");
    }
    for command in tool.commands {
        let _ = write!(text, ".SS {}", escape(command.name));
        write_positional_usage(text, command.positionals);
        let _ = writeln!(text, "\n{}.", escape(command.about));
        command.flags.iter().for_each(|f| flag(text, f));
        command.positionals.iter().for_each(|p| positional(text, p));
    }
}

/// Writes a man page section that lists terms and their definitions.
fn definitions(text: &mut String, title: &str, list: &[(&str, &str)]) {
    // Writing to a `String` cannot fail.
    let _ = writeln!(text, ".SH {title}");
    for (term, meaning) in list {
        let _ = writeln!(text, ".TP\n.B {}\n{}", escape(term), escape(meaning));
    }
}

/// Writes the man page entry for a positional argument.
fn positional(text: &mut String, positional: &PositionalArg) {
    let name = positional.name.to_uppercase();
    let _ = writeln!(text, ".TP\n.I {name}\n{}.", escape(positional.help));
}

/// Writes the man page entry for an option.
pub fn flag<K>(text: &mut String, flag: &CliOption<K>) {
    let value = match flag.value {
        OptionValueKind::Flag | OptionValueKind::StopParsing => None,
        OptionValueKind::One(name) => Some(name.to_string()),
        OptionValueKind::Many(name) => Some(format!("{name} ...")),
    };
    item(text, flag.names, value.as_deref(), flag.help);
}

/// Writes a man page entry from an option's names, value placeholder and help text.
fn item(text: &mut String, names: &[&str], value: Option<&str>, help: &str) {
    let bold: Vec<String> = names.iter().map(|n| format!("\\fB{}\\fR", escape(n))).collect();
    let value = value
        .map(|v| format!(" \\fI{}\\fR", escape(v)))
        .unwrap_or_default();
    let _ = writeln!(text, ".TP\n{}{value}\n{}.", bold.join(", "), escape(help));
}

/// Escapes backslashes and dashes for roff, and prevents a leading `.` or `'` from being read as a roff
/// request.
pub fn escape(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('-', "\\-");
    if text.starts_with(['.', '\'']) {
        format!("\\&{text}")
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{SIMPLE_TOOL, TOOL_WITH_COMMANDS};
    use super::*;

    #[test]
    fn man_page_covers_the_whole_table() {
        let text = page(&SIMPLE_TOOL);
        assert!(text.starts_with(".TH SAMPLE_ONE 8 "), "{text}");
        for part in [
            "sample_one \\- shows the text",
            "\\fB\\-C\\fR, \\fB\\-\\-config\\fR \\fIFILE\\fR",
            ".B sample_one\n[\\fIOPTIONS\\fR] \\fISANDBOX\\fR [\\fIARGS\\fR ...]\n",
            "First paragraph.\n.PP\nSecond one.\n",
            ".SH EXIT STATUS\n.TP\n.B 0\nAll is well.\n",
            ".SH SEE ALSO\nsample_many(1)\n",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("\n\n"));
        let text = page(&TOOL_WITH_COMMANDS);
        assert!(
            text.contains("\n.SS unlock\nUnlocks the box.\n.TP\n\\fB\\-\\-quiet"),
            "{text}"
        );
        assert!(text.contains("\\fB\\-V\\fR, \\fB\\-\\-version"), "{text}");
    }
}
