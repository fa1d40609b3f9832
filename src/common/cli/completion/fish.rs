//! Generates the fish completion script. See complete(1) in the fish documentation.

use std::fmt::Write;

use super::super::tool::HELP;
use super::super::{CliOption, CliProgramSpec, ShellCompletionKind};

/// Returns a script with one `complete` command for each option, subcommand and argument.
pub fn script(tool: &CliProgramSpec) -> String {
    let mut text = format!("complete -c {} -f\n", tool.name);
    for flag in tool.flags.iter().chain(&[HELP, tool.version_option()]) {
        write_complete(&mut text, tool.name, &flag_arguments(flag));
    }
    for positional in tool.positionals {
        if let Some(completion) = completion_arguments(positional.completion) {
            write_complete(
                &mut text,
                tool.name,
                &format!("{completion} -d {}", quote(positional.help)),
            );
        }
    }
    write_subcommands(&mut text, tool);
    text
}

fn write_subcommands(text: &mut String, tool: &CliProgramSpec) {
    for command in tool.commands {
        let (name, about) = (command.name, quote(command.about));
        write_complete(
            text,
            tool.name,
            &format!("-n __fish_use_subcommand -a {name} -d {about}"),
        );
        let seen = format!("-n '__fish_seen_subcommand_from {name}'");
        for flag in command.flags {
            write_complete(text, tool.name, &format!("{seen} {}", flag_arguments(flag)));
        }
        for completion in command
            .positionals
            .iter()
            .filter_map(|p| completion_arguments(p.completion))
        {
            write_complete(text, tool.name, &format!("{seen} {completion}"));
        }
    }
}

fn write_complete(text: &mut String, name: &str, words: &str) {
    let _ = writeln!(text, "complete -c {name} {words}");
}

fn flag_arguments(flag: &CliOption) -> String {
    let value = match flag.placeholder() {
        Some(_) => format!(
            " -r {}",
            completion_arguments(flag.completion).unwrap_or_default()
        ),
        None => String::new(),
    };
    format!("{}{value} -d {}", name_arguments(flag.names), quote(flag.help))
}

fn name_arguments(names: &[&str]) -> String {
    let format_name = |name: &&str| match name.strip_prefix("--") {
        Some(long) => format!("-l {long}"),
        None => format!("-s {}", name.trim_start_matches('-')),
    };
    names.iter().map(format_name).collect::<Vec<_>>().join(" ")
}

fn completion_arguments(completion: ShellCompletionKind) -> Option<String> {
    match completion {
        ShellCompletionKind::Nothing | ShellCompletionKind::Dynamic(_) => None,
        ShellCompletionKind::Files => Some("-F".to_string()),
        ShellCompletionKind::Directories => Some("-a '(__fish_complete_directories)'".to_string()),
        ShellCompletionKind::Words(words) => Some(format!("-a {}", quote(&words.join(" ")))),
        ShellCompletionKind::OutputOf(command) => Some(format!("-a '({command} 2>/dev/null)'")),
        ShellCompletionKind::NamesIn(dir, suffix) => Some(format!(
            "-a '(for f in {dir}/*{suffix}; basename $f {suffix}; end)'"
        )),
    }
}

/// Wraps `text` in single quotes for fish, which supports the escapes `\'` and `\\` inside them.
fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}
