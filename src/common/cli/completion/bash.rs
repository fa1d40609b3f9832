//! Generates the bash completion script. See "Programmable Completion" in bash(1).

use std::fmt::Write;

use super::super::{CliOption, CliProgramSpec, PositionalArg, PositionalArgArity, ShellCompletionKind};
use crate::escape::shell_quote;

/// Returns a script that defines and registers a completion function `_NAME`.
pub fn script(tool: &CliProgramSpec) -> String {
    let name = tool.name;
    let mut text = format!("# Completion of {name} for bash.\n_{name}() {{\n");
    text.push_str(
        "    local cur=${COMP_WORDS[COMP_CWORD]} prev=${COMP_WORDS[COMP_CWORD - 1]} options i n=0\n",
    );
    text.push_str("    COMPREPLY=()\n");
    write_value_completion(&mut text, tool);
    write_option_list(&mut text, tool);
    text.push_str("    if [[ $cur == -* ]]; then\n");
    text.push_str(
        "        mapfile -t COMPREPLY < <(compgen -W \"$options\" -- \"$cur\")\n        return\n    fi\n",
    );
    write_positional_completion(&mut text, tool);
    let _ = writeln!(text, "}}\ncomplete -o filenames -F _{name} {name}");
    text
}

/// Returns the options of the program and of its subcommands that take a value.
fn value_flags(tool: &CliProgramSpec) -> impl Iterator<Item = &'static CliOption> {
    let command_flags = tool.commands.iter().flat_map(|c| c.flags);
    tool.flags
        .iter()
        .chain(command_flags)
        .filter(|flag| flag.placeholder().is_some())
}

/// Appends bash code to `text` that completes an option's value, for the case that the word before the cursor
/// is an option.
fn write_value_completion(text: &mut String, tool: &CliProgramSpec) {
    let mut seen: Vec<&str> = Vec::new();
    let mut arms = String::new();
    for flag in value_flags(tool) {
        let new: Vec<&str> = flag.names.iter().filter(|n| !seen.contains(n)).copied().collect();
        if new.is_empty() {
            continue;
        }
        seen.extend(&new);
        let _ = writeln!(
            arms,
            "    {}) {}return ;;",
            new.join(" | "),
            compreply_command(flag.completion)
        );
    }
    if !arms.is_empty() {
        let _ = write!(text, "    case $prev in\n{arms}    esac\n");
    }
}

/// Returns a bash command that fills `COMPREPLY`, followed by `; `. Returns an empty string if there is
/// nothing to complete.
fn compreply_command(completion: ShellCompletionKind) -> String {
    let source = match completion {
        ShellCompletionKind::Nothing | ShellCompletionKind::Dynamic(_) => return String::new(),
        ShellCompletionKind::Files => "compgen -f -- \"$cur\"".to_string(),
        ShellCompletionKind::Directories => "compgen -d -- \"$cur\"".to_string(),
        ShellCompletionKind::Words(words) => {
            format!("compgen -W {} -- \"$cur\"", shell_quote(&words.join(" ")))
        }
        ShellCompletionKind::OutputOf(command) => {
            format!("compgen -W \"$({command} 2>/dev/null)\" -- \"$cur\"")
        }
        ShellCompletionKind::NamesIn(dir, suffix) => format!(
            "cd {} 2>/dev/null && compgen -f -X {} -- \"$cur\" | sed s/{}\\$// | sort",
            shell_quote(dir),
            shell_quote(&format!("!*{suffix}")),
            shell_quote(&suffix.replace('.', "\\."))
        ),
    };
    format!("mapfile -t COMPREPLY < <({source}); ")
}

fn write_option_list(text: &mut String, tool: &CliProgramSpec) {
    let top_level = names(tool.flags)
        .chain(["--help"])
        .chain(tool.version_names.iter().copied());
    let _ = writeln!(
        text,
        "    options={}",
        shell_quote(&top_level.collect::<Vec<_>>().join(" "))
    );
    if tool.commands.is_empty() {
        return;
    }
    text.push_str("    case ${COMP_WORDS[1]} in\n");
    for command in tool.commands {
        let names: Vec<&str> = names(command.flags).chain(["--help"]).collect();
        let _ = writeln!(
            text,
            "    {}) options={} ;;",
            command.name,
            shell_quote(&names.join(" "))
        );
    }
    text.push_str("    esac\n");
}

fn names(flags: &'static [CliOption]) -> impl Iterator<Item = &'static str> {
    flags.iter().flat_map(|f| f.names.iter().copied())
}

/// Writes the code that counts the positional arguments and completes the argument at the cursor.
fn write_positional_completion(text: &mut String, tool: &CliProgramSpec) {
    let mut value_flag_names: Vec<&str> = value_flags(tool).flat_map(|f| f.names.iter().copied()).collect();
    value_flag_names.sort_unstable();
    value_flag_names.dedup();
    text.push_str("    for ((i = 1; i < COMP_CWORD; i++)); do\n        case ${COMP_WORDS[i]} in\n");
    if !value_flag_names.is_empty() {
        let _ = writeln!(text, "        {}) ((i++)) ;;", value_flag_names.join(" | "));
    }
    text.push_str("        -*) ;;\n        *) ((n++)) ;;\n        esac\n    done\n    case $n in\n");
    if !tool.commands.is_empty() {
        let names: Vec<&str> = tool.commands.iter().map(|c| c.name).collect();
        let _ = writeln!(
            text,
            "    0) mapfile -t COMPREPLY < <(compgen -W {} -- \"$cur\") ;;",
            shell_quote(&names.join(" "))
        );
    }
    for (i, positional) in tool.positionals.iter().enumerate() {
        let _ = writeln!(
            text,
            "    {}) {};;",
            pattern(i, positional),
            compreply_command(positional.completion)
        );
    }
    text.push_str("    esac\n");
    write_subcommand_positionals(text, tool);
}

/// Writes the code that completes the positional arguments of a subcommand.
fn write_subcommand_positionals(text: &mut String, tool: &CliProgramSpec) {
    let mut arms = String::new();
    for command in tool.commands {
        for (i, positional) in command.positionals.iter().enumerate() {
            let (position, reply) = (
                pattern(i + 1, positional),
                compreply_command(positional.completion),
            );
            let _ = writeln!(arms, "    {}:{position}) {reply};;", command.name);
        }
    }
    if !arms.is_empty() {
        let _ = write!(
            text,
            "    case ${{COMP_WORDS[1]}}:$n in\n    *:0) ;;\n{arms}    esac\n"
        );
    }
}

fn pattern(index: usize, positional: &PositionalArg) -> String {
    match positional.arity {
        PositionalArgArity::Rest => "*".to_string(),
        PositionalArgArity::Required | PositionalArgArity::Optional => index.to_string(),
    }
}
