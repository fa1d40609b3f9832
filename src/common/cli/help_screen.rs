//! Formats the help, and fits the output of `--help` on one screen. `--help-all` prints the complete text.
//!
//! The screen describes as many options as fit, in the order of their declaration, and names the others. A command
//! therefore declares its everyday options first.

use super::{CliOption, CommandLineGrammar, flag};

pub const FULL_HELP_OPTION: &str = "--help-all";

const SCREEN_LINES: usize = 24;
/// Column at which descriptions start in the help text.
const HELP_DESCRIPTION_COLUMN: usize = 24;
/// Maximum line width of the help text.
const HELP_WIDTH: usize = 79;

const OPTIONS_TITLE: &str = "Optional arguments";
const HELP: CliOption = flag(&["-h", "--help"]).help("Show this help message and exit");

/// The parts of a command's help.
pub struct HelpPage<'a> {
    /// The command as the user types it.
    pub program: &'a str,
    pub grammar: CommandLineGrammar<'a>,
    /// Lines that follow the usage line.
    pub description: String,
    pub examples: &'a [&'a str],
    /// The sections after the options, such as the exit codes.
    pub details: String,
}

impl<'a> HelpPage<'a> {
    pub fn new(grammar: CommandLineGrammar<'a>, about: &str) -> HelpPage<'a> {
        HelpPage {
            program: grammar.program,
            grammar,
            description: if about.is_empty() {
                String::new()
            } else {
                wrapped(String::new(), 0, about)
            },
            examples: &[],
            details: String::new(),
        }
    }

    pub fn full_text(&self) -> String {
        let positionals = self
            .grammar
            .positionals
            .iter()
            .map(|argument| (argument.name, argument.help));
        [
            self.head(),
            help_section("Positional arguments", positionals),
            examples_section(self.examples),
            options_section(OPTIONS_TITLE, self.grammar.flags),
            self.details.clone(),
        ]
        .concat()
    }

    /// Returns the text that the command line `args` requests.
    pub fn text(&self, args: &[String]) -> String {
        let full = self.full_text();
        if is_full_help_request(args) || full.lines().count() <= SCREEN_LINES {
            return full;
        }
        // The usage line and the examples show the positional arguments.
        let head = self.head() + &examples_section(self.examples);
        let screen = |count: usize| {
            let (shown, others) = self.grammar.flags.split_at(count);
            let options = help_section(OPTIONS_TITLE, shown.iter().map(option_row));
            format!("{head}{options}\n{}", self.footer(others))
        };
        let mut screens = (0..=self.grammar.flags.len()).rev().map(screen);
        screens
            .find(|text| text.lines().count() <= SCREEN_LINES)
            .unwrap_or_else(|| screen(0))
    }

    fn head(&self) -> String {
        format!("{}\n{}", self.grammar.usage(), self.description)
    }

    fn footer(&self, omitted: &[CliOption]) -> String {
        let names = Vec::from_iter(omitted.iter().map(CliOption::long_name));
        let command = format!("`{} {FULL_HELP_OPTION}`", self.program);
        let text = match names.is_empty() {
            true => format!("{command} has further details."),
            false => format!("{command} also describes {}.", names.join(", ")),
        };
        wrapped(String::new(), 0, &text)
    }
}

/// Lists `--help` and `options`.
pub fn options_section(title: &str, options: &[CliOption]) -> String {
    help_section(title, [&HELP].into_iter().chain(options).map(option_row))
}

pub(super) fn option_row(option: &CliOption) -> (String, &str) {
    let names = option.names.join(",");
    match option.placeholder() {
        Some(value) => (format!("{names} {value}"), option.help),
        None => (names, option.help),
    }
}

pub fn is_full_help_request(args: &[String]) -> bool {
    args.iter().any(|arg| arg == FULL_HELP_OPTION)
}

pub(super) fn examples_section(examples: &[&str]) -> String {
    let title = examples.first().map(|_| "\nExamples:\n".to_owned());
    String::from_iter(
        title
            .into_iter()
            .chain(examples.iter().map(|line| format!("  {line}\n"))),
    )
}

/// Formats a titled help section of terms and descriptions, in the same layout as the options. Returns an
/// empty string if there are no rows.
pub fn help_section<'a>(title: &str, rows: impl Iterator<Item = (impl AsRef<str>, &'a str)>) -> String {
    let mut text = String::new();
    for (term, meaning) in rows {
        if text.is_empty() {
            text = format!("\n{title}:\n");
        }
        let mut line = format!("  {:21} ", term.as_ref());
        if line.len() > HELP_DESCRIPTION_COLUMN {
            text.push_str(line.trim_end());
            text.push('\n');
            line = " ".repeat(HELP_DESCRIPTION_COLUMN);
        }
        text.push_str(&wrapped(line, HELP_DESCRIPTION_COLUMN, meaning));
    }
    text
}

/// Appends `words` to `line`, wrapping onto new lines that are indented by `indent` columns.
pub(super) fn wrapped(mut line: String, indent: usize, words: &str) -> String {
    let mut text = String::new();
    for word in words.split_ascii_whitespace() {
        if line.len() > indent && line.len() + word.len() > HELP_WIDTH {
            text.push_str(line.trim_end());
            text.push('\n');
            line = " ".repeat(indent);
        }
        line.push_str(word);
        line.push(' ');
    }
    text + line.trim_end() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_help_describes_the_first_options_and_names_the_others() {
        let help = "First line, which is long enough to continue on the second line";
        let flags = Vec::from_iter((0..20).map(|n| {
            let name: &str = format!("--option{n}").leak();
            crate::cli::option(vec!["-x", name].leak(), "N").help(help)
        }));
        let grammar = CommandLineGrammar {
            flags: &flags,
            ..CommandLineGrammar::of::<()>("tool")
        };
        let page = HelpPage {
            examples: &["tool --option0 1"],
            details: "\nExit codes:\n".into(),
            ..HelpPage::new(grammar, "Does it")
        };
        let screen = page.text(&["--help".into()]);
        assert!(
            (SCREEN_LINES - 1..=SCREEN_LINES).contains(&screen.lines().count()),
            "{screen}"
        );
        assert!(screen.contains("Examples:\n  tool --option0 1\n\nOptional arguments:\n  -x,--option0 N"));
        assert!(screen.contains("line\n\n`tool --help-all` also") && screen.ends_with("--option19.\n"));
        let full = page.text(&[FULL_HELP_OPTION.into()]);
        assert!(full.ends_with("line\n\nExit codes:\n"), "{full}");
        assert_eq!(full.matches("First line").count(), flags.len());
    }
}
