//! Generates the zsh completion script, which consists of `_arguments` specifications. See zshcompsys(1).

use std::fmt::Write;

use super::super::tool::HELP;
use super::super::{CliOption, CliProgramSpec, PositionalArg, PositionalArgArity, ShellCompletionKind};
use crate::escape::shell_quote;

/// Returns the contents of the `#compdef` file for `tool`.
pub fn script(tool: &CliProgramSpec) -> String {
    let mut text = format!("#compdef {}\n", tool.name);
    let mut specs = specifications(tool.flags, tool.positionals);
    specs.push(option_spec(&tool.version_option()));
    if tool.commands.is_empty() {
        write_arguments_call(&mut text, &specs);
        return text;
    }
    let names: Vec<&str> = tool.commands.iter().map(|c| c.name).collect();
    specs.push(shell_quote(&format!("1:command:({})", names.join(" "))));
    specs.push(shell_quote("*::arguments:->rest"));
    text.push_str("local line state\n");
    write_arguments_call(&mut text, &specs);
    text.push_str("[[ $state == rest ]] || return\ncase $line[1] in\n");
    for command in tool.commands {
        let _ = writeln!(text, "{})", command.name);
        write_arguments_call(&mut text, &specifications(command.flags, command.positionals));
        text.push_str(";;\n");
    }
    text.push_str("esac\n");
    text
}

fn write_arguments_call(text: &mut String, specifications: &[String]) {
    let _ = writeln!(
        text,
        "_arguments -s -S \\\n    {}",
        specifications.join(" \\\n    ")
    );
}

fn specifications(flags: &[CliOption], positionals: &[PositionalArg]) -> Vec<String> {
    let mut specs: Vec<String> = flags.iter().chain([&HELP]).map(option_spec).collect();
    specs.extend(
        positionals
            .iter()
            .enumerate()
            .map(|(i, p)| positional_spec(i + 1, p)),
    );
    specs
}

/// Returns the `_arguments` specification of an option, such as `'(-C
/// --config)'{-C,--config}'[help]:FILE:_files'`.
fn option_spec(flag: &CliOption) -> String {
    let names = flag.names;
    let value = flag.placeholder().map_or(String::new(), |name| {
        format!(":{name}:{}", action(flag.completion))
    });
    let help = flag
        .help
        .replace('\\', "\\\\")
        .replace('[', "\\[")
        .replace(']', "\\]");
    let description = shell_quote(&format!("[{help}]{value}"));
    let prefix = if flag.repeat {
        shell_quote("*")
    } else {
        shell_quote(&format!("({})", names.join(" ")))
    };
    match names {
        [name] => format!("{prefix}{name}{description}"),
        names => format!("{prefix}{{{}}}{description}", names.join(",")),
    }
}

fn positional_spec(number: usize, positional: &PositionalArg) -> String {
    let (name, action) = (positional.name, action(positional.completion));
    shell_quote(&match positional.arity {
        PositionalArgArity::Required => format!("{number}:{name}:{action}"),
        PositionalArgArity::Optional => format!("{number}::{name}:{action}"),
        PositionalArgArity::Rest => format!("*:{name}:{action}"),
    })
}

fn action(completion: ShellCompletionKind) -> String {
    match completion {
        ShellCompletionKind::Nothing | ShellCompletionKind::Dynamic(_) => " ".to_string(),
        ShellCompletionKind::Files => "_files".to_string(),
        ShellCompletionKind::Directories => "_files -/".to_string(),
        ShellCompletionKind::Words(words) => format!("({})", words.join(" ")),
        ShellCompletionKind::OutputOf(command) => format!("($({command} 2>/dev/null))"),
        ShellCompletionKind::NamesIn(dir, suffix) => {
            format!("($(cd {dir} 2>/dev/null && print -rl -- *{suffix}(N:r)))")
        }
    }
}
