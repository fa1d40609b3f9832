//! Generates the man page of a [`CliProgramSpec`] in roff format.

use std::fmt::Write;

use super::subcommand::MulticallSubcommand;
use super::tool::HELP;
use super::{
    CliOption, CliProgramSpec, CliSubcommandSpec, OptionValueKind, PositionalArg, PositionalArgArity,
};

/// Returns the man page of `tool`. The sections are in the order given in man-pages(7).
pub fn page(tool: &CliProgramSpec) -> String {
    page_with_subcommands(tool, &[])
}

/// Returns the man page of `tool`, which also describes the programs `subcommands` in full.
pub fn page_with_subcommands(tool: &CliProgramSpec, subcommands: &[MulticallSubcommand]) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let (name, section) = (tool.name, tool.manual.section);
    let mut text = format!(
        ".TH {} {section} \"\" \"{name} {version}\" \"\"\n",
        name.to_uppercase()
    );
    let _ = writeln!(text, ".SH NAME\n{name} \\- {}", escape(tool.about));
    synopsis(&mut text, tool);
    if !tool.manual.description.is_empty() {
        text.push_str(".SH DESCRIPTION\n");
    }
    tool.manual
        .description
        .iter()
        .for_each(|part| prose(&mut text, part));
    text.push_str(".SH OPTIONS\n");
    options(&mut text, tool);
    if !tool.commands.is_empty() {
        text.push_str(".SH COMMANDS\n");
    }
    tool.commands.iter().for_each(|c| command(&mut text, c.name, c));
    subcommands.iter().for_each(|s| subcommand(&mut text, s));
    for (title, list) in tool.manual.lists {
        let _ = writeln!(text, ".SH {title}");
        definitions(&mut text, list);
    }
    if !tool.manual.see_also.is_empty() {
        let _ = writeln!(text, ".SH SEE ALSO\n{}", escape(&tool.manual.see_also.join(", ")));
    }
    text
}

fn synopsis(text: &mut String, tool: &CliProgramSpec) {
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

/// Writes plain text whose blocks are separated by empty lines.
///
/// A block that starts with `# ` is a heading, and an indented block is preformatted. An unindented line that is
/// followed by indented ones is a term with its definition. Any other block is a paragraph.
pub fn prose(text: &mut String, source: &str) {
    for block in source.trim_end().split("\n\n") {
        if let Some(title) = block.strip_prefix("# ") {
            let _ = writeln!(text, ".SS {}", escape(title));
        } else if block.starts_with(' ') {
            preformatted(text, block);
        } else if let Some((term, meaning)) = block.split_once("\n  ") {
            definitions(text, &[(term, &meaning.replace("\n  ", " "))]);
        } else {
            let follows_heading = text
                .lines()
                .next_back()
                .is_some_and(|line| line.starts_with(".S"));
            if !follows_heading {
                text.push_str(".PP\n");
            }
            let _ = writeln!(text, "{}", escape(&block.replace('\n', " ")));
        }
    }
}

/// Writes lines that roff must not fill.
pub fn preformatted(text: &mut String, lines: &str) {
    text.push_str(".PP\n.nf\n");
    for line in lines.trim_matches('\n').lines() {
        let _ = writeln!(text, "\\&{}", escape(line));
    }
    text.push_str(".fi\n");
}

fn options(text: &mut String, tool: &CliProgramSpec) {
    flag(text, &HELP);
    tool.flags.iter().for_each(|f| flag(text, f));
    flag(text, &tool.version_option());
    tool.positionals.iter().for_each(|p| positional(text, p));
}

/// Writes the subsection of a command, under the heading `name`.
pub fn command(text: &mut String, name: &str, command: &CliSubcommandSpec) {
    let _ = write!(text, ".SS {}", escape(name));
    write_positional_usage(text, command.positionals);
    let _ = writeln!(text, "\n{}.", escape(command.about));
    command.flags.iter().for_each(|f| flag(text, f));
    command.positionals.iter().for_each(|p| positional(text, p));
}

/// Writes the subsections of a program that runs as a subcommand, with its own commands, description and exit codes.
fn subcommand(text: &mut String, subcommand: &MulticallSubcommand) {
    let tool = subcommand.tool;
    let program = CliSubcommandSpec {
        name: subcommand.name,
        about: subcommand.about,
        flags: tool.flags,
        positionals: tool.positionals,
    };
    command(text, program.name, &program);
    tool.manual.description.iter().for_each(|part| prose(text, part));
    for (title, list) in tool.manual.lists {
        let _ = writeln!(text, ".PP\n.I {title}");
        definitions(text, list);
    }
    for nested in tool.commands {
        command(text, &format!("{} {}", program.name, nested.name), nested);
    }
}

/// Writes a list of terms and their definitions.
fn definitions(text: &mut String, list: &[(&str, &str)]) {
    for (term, meaning) in list {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, ".TP\n.B {}\n{}", escape(term), escape(meaning));
    }
}

/// Writes the man page entry for a positional argument.
fn positional(text: &mut String, positional: &PositionalArg) {
    let name = positional.name.to_uppercase();
    let _ = writeln!(text, ".TP\n.I {name}\n{}.", escape(positional.help));
}

/// Writes the man page entry for an option.
pub fn flag(text: &mut String, flag: &CliOption) {
    let bold = Vec::from_iter(flag.names.iter().map(|name| format!("\\fB{}\\fR", escape(name))));
    let value = match flag.value {
        OptionValueKind::Flag | OptionValueKind::StopParsing => String::new(),
        OptionValueKind::One(name) => format!(" \\fI{}\\fR", escape(name)),
        OptionValueKind::Many(name) => format!(" \\fI{} ...\\fR", escape(name)),
    };
    let _ = writeln!(text, ".TP\n{}{value}\n{}.", bold.join(", "), escape(flag.help));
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
    fn prose_has_headings_definitions_and_preformatted_blocks() {
        let mut text = String::new();
        prose(
            &mut text,
            "# Files\n\n.vagga is\nhidden.\n\n--all\n  Lists\n  all.\n\n  a\n   b\n\nLast.\n",
        );
        let expected = ".SS Files\n\\&.vagga is hidden.\n.TP\n.B \\-\\-all\nLists all.\n\
            .PP\n.nf\n\\&  a\n\\&   b\n.fi\n.PP\nLast.\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn subcommands_keep_their_exit_codes_and_nested_commands() {
        let subcommand = |name, tool| MulticallSubcommand {
            name,
            about: "Run it",
            tool,
            main: || 0,
        };
        let subcommands = [
            subcommand("one", &SIMPLE_TOOL),
            subcommand("box", &TOOL_WITH_COMMANDS),
        ];
        let text = page_with_subcommands(&TOOL_WITH_COMMANDS, &subcommands);
        for part in [
            "\n.SS one ",
            "\nSecond one.\n",
            "\n.I EXIT STATUS\n.TP\n.B 0\n",
            "\n.SS box unlock\n",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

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
