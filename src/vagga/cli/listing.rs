//! Formats the command lists that `vagga` without arguments and `vagga list` print.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;

use common::cli::{flag, options};
use common::config::problem;
use vagga_project::config::{ProjectCommandConfig, ProjectConfig};

use super::{commands, names};

/// Heading for commands that have no `group`.
const UNGROUPED_HEADING: &str = "Available commands";
/// Width of the name column. A longer name has its description on the next line.
const NAME_WIDTH: usize = 19;

options! {
    #[derive(Copy, Default, PartialEq, Eq)]
    pub struct CommandListOptions {
        /// List containers instead of commands
        containers: bool = flag(&["--containers"]),
        /// Include built-in commands and hidden commands, whose names start with an underscore
        all: bool = flag(&["-A", "--all", "--hidden"]),
        /// List built-in commands only
        builtins: bool = flag(&["--builtin"]),
        /// Print NAME:DESCRIPTION lines for zsh completion
        zsh: bool = flag(&["--zsh"]),
        /// Omit aliases
        no_aliases: bool = flag(&["--no-aliases"]),
        /// Show the file that defines each command
        verbose: bool = flag(&["-v", "--verbose"]),
    }
}

/// Returns the list of commands that `vagga` prints when run without arguments. The list has one section for
/// each value of the commands' `group` key, and starts with the commands that have no group.
pub fn overview(config: &ProjectConfig) -> String {
    let mut sections: Vec<(&str, String)> = vec![(UNGROUPED_HEADING, String::new())];
    for (name, command) in config.commands.iter().filter(|(n, _)| !names::is_hidden(n)) {
        let title = command.common().group.as_deref().unwrap_or(UNGROUPED_HEADING);
        let entry = overview_entry(config, name, command);
        match sections.iter_mut().find(|(t, _)| *t == title) {
            Some((_, text)) => text.push_str(&entry),
            None => sections.push((title, entry)),
        }
    }
    let used = sections.iter().filter(|(_, text)| !text.is_empty());
    let mut rendered: Vec<String> = used.map(|(title, text)| format!("{title}:\n{text}")).collect();
    if rendered.is_empty() {
        rendered.push(format!("{UNGROUPED_HEADING}:\n"));
    }
    problem::sanitize_for_terminal(&rendered.join("\n"))
}

fn overview_entry(config: &ProjectConfig, name: &str, command: &ProjectCommandConfig) -> String {
    let mut text = format!("    {name}");
    let mut lines = description_lines(command);
    if let Some(first) = lines.next() {
        match NAME_WIDTH.checked_sub(name.chars().count()) {
            Some(padding) => text.extend(std::iter::repeat_n(' ', padding + 1)),
            None => text.push_str(&next_line(24)),
        }
        text.push_str(first);
        lines.for_each(|line| text.push_str(&(next_line(24) + line)));
    }
    let aliases = names::visible_aliases(config, name, command);
    if !aliases.is_empty() {
        text.push_str(&next_line(24));
        // Writing to a `String` cannot fail.
        let _ = write!(text, "(aliases: {})", aliases.join(", "));
    }
    text + "\n"
}

fn next_line(indent: usize) -> String {
    format!("\n{}", " ".repeat(indent))
}

fn description_lines(command: &ProjectCommandConfig) -> std::str::Lines<'_> {
    let text = command.common().description.as_deref().unwrap_or_default();
    text.trim_end().lines()
}

/// Returns the command list that `list` prints. `origins` maps each command to the file that defines it.
pub fn list(
    config: &ProjectConfig,
    options: CommandListOptions,
    origins: &BTreeMap<String, PathBuf>,
) -> String {
    let mut text = String::new();
    let only_builtins = options.builtins && !options.all;
    let commands = config
        .commands
        .iter()
        .filter(|(n, _)| options.all || !names::is_hidden(n));
    for (name, command) in commands.filter(|_| !only_builtins) {
        let description: Vec<&str> = description_lines(command).collect();
        let file = origins.get(name).map(|f| format!("{f:?}")).unwrap_or_default();
        row(&mut text, options, name, &description, &file);
        let aliases = names::visible_aliases(config, name, command);
        for alias in aliases.iter().filter(|_| !options.no_aliases) {
            row(&mut text, options, alias, &description, &format!("{file}:{name}"));
        }
    }
    if options.all || options.builtins {
        for builtin in commands::ALL {
            row(
                &mut text,
                options,
                &format!("_{}", builtin.name),
                &[builtin.about],
                "\"<builtins>\"",
            );
        }
    }
    problem::sanitize_for_terminal(&text)
}

fn row(text: &mut String, options: CommandListOptions, name: &str, description: &[&str], origin: &str) {
    let first = description.first().copied().unwrap_or_default();
    if options.zsh {
        let _ = writeln!(text, "{}:{first}", name.replace(':', "\\:"));
        return;
    }
    if name.chars().count() > NAME_WIDTH {
        let _ = write!(text, "{name}{}{first}", next_line(20));
    } else {
        let _ = write!(text, "{name:NAME_WIDTH$} {first}");
    }
    for line in description.iter().skip(1) {
        let _ = write!(text, "{}{line}", next_line(20));
    }
    if options.verbose {
        let _ = write!(text, "{}(from {origin})", next_line(20));
    }
    text.push('\n');
}

/// Returns the output of `list --containers`.
pub fn containers(config: &ProjectConfig) -> String {
    config.containers.keys().map(|name| format!("{name}\n")).collect()
}

#[cfg(test)]
mod tests {
    use vagga_project::testing::{command, config};

    use super::*;

    fn described(text: &str, aliases: &[&str], group: Option<&str>) -> ProjectCommandConfig {
        let mut c = command();
        c.common.description = (!text.is_empty()).then(|| text.to_string());
        c.common.aliases = aliases.iter().map(ToString::to_string).collect();
        c.common.group = group.map(String::from);
        ProjectCommandConfig::Command(c)
    }

    fn sample() -> ProjectConfig {
        config([
            ("build", described("Compile everything", &[], None)),
            ("demo", described("Small demo", &[], Some("Examples"))),
            ("a-demo", described("", &[], Some("Examples"))),
            (
                "test",
                described(
                    "Run the test suite\nand print a summary\n",
                    &["check", "t", "build"],
                    None,
                ),
            ),
            (
                "name-longer-than-nineteen",
                described("Description on the next line", &[], None),
            ),
            ("nineteen-characters", described("x", &[], None)),
            ("long-without-description", described("", &[], None)),
            ("_hidden", described("Secret", &["seen"], Some("Hidden only"))),
        ])
    }

    #[test]
    fn overview_layout() {
        assert_eq!(
            overview(&sample()),
            "\
Available commands:
    build               Compile everything
    long-without-description
    name-longer-than-nineteen
                        Description on the next line
    nineteen-characters x
    test                Run the test suite
                        and print a summary
                        (aliases: check, t)

Examples:
    a-demo
    demo                Small demo
"
        );
    }

    #[test]
    fn empty_overview() {
        assert_eq!(overview(&config([])), "Available commands:\n");
        let grouped = config([("x", described("", &[], Some("G")))]);
        assert_eq!(overview(&grouped), "G:\n    x\n");
    }

    #[test]
    fn list_layout() {
        let c = config([
            ("_h", described("Hidden", &["seen"], None)),
            ("plain", described("", &[], None)),
            ("twenty-characters-xx", described("Text", &[], None)),
            ("two", described("One\nTwo", &["t", "_u", "plain"], None)),
        ]);
        let origins = BTreeMap::from([("two".to_string(), PathBuf::from("/p/vagga.yaml"))]);
        assert_eq!(
            list(&c, CommandListOptions::default(), &origins),
            "plain               \n\
             twenty-characters-xx\n                    Text\n\
             two                 One\n                    Two\n\
             t                   One\n                    Two\n"
        );
        let zsh = CommandListOptions {
            zsh: true,
            no_aliases: true,
            ..CommandListOptions::default()
        };
        assert_eq!(
            list(&c, zsh, &origins),
            "plain:\ntwenty-characters-xx:Text\ntwo:One\n"
        );
        let verbose = CommandListOptions {
            verbose: true,
            ..CommandListOptions::default()
        };
        let text = list(&c, verbose, &origins);
        assert!(
            text.contains("                    Two\n                    (from \"/p/vagga.yaml\")\n"),
            "{text}"
        );
        assert!(
            text.ends_with("Two\n                    (from \"/p/vagga.yaml\":two)\n"),
            "{text}"
        );
    }

    #[test]
    fn list_all_ends_with_the_builtins() {
        let all = CommandListOptions {
            all: true,
            ..CommandListOptions::default()
        };
        let text = list(&sample(), all, &BTreeMap::new());
        assert!(
            text.starts_with("_hidden             Secret\nseen                Secret\n"),
            "{text}"
        );
        for name in [
            "_build",
            "_run",
            "_clean",
            "_list",
            "_base_dir",
            "_relative_work_dir",
            "_update_symlinks",
        ] {
            assert!(text.contains(&format!("\n{name} ")), "{name}");
        }
        let builtins = CommandListOptions {
            builtins: true,
            verbose: true,
            ..CommandListOptions::default()
        };
        let text = list(&sample(), builtins, &BTreeMap::new());
        assert!(
            text.starts_with("_build ") && text.contains("(from \"<builtins>\")"),
            "{text}"
        );
    }

    #[test]
    fn containers_one_per_line() {
        assert_eq!(containers(&sample()), "c\n");
    }
}
