//! Fits the output of `--help` on one screen. `--help-all` prints the complete text.
//!
//! The screen describes as many options as fit, in the order of their declaration, and names the others. A command
//! therefore declares its everyday options first.

use super::tool::wrapped;

pub const FULL_HELP_OPTION: &str = "--help-all";

const SCREEN_LINES: usize = 24;
const POSITIONALS_TITLE: &str = "\nPositional arguments:\n";
const OPTIONS_TITLE: &str = "\nOptional arguments:\n";

/// The parts of a command's help.
pub struct HelpPage<'a> {
    /// The command as the user types it.
    pub program: &'a str,
    /// The output of [`super::CommandLineGrammar::help`].
    pub arguments: String,
    pub examples: &'a [&'a str],
    /// The sections after the options, such as the exit codes.
    pub details: String,
}

impl HelpPage<'_> {
    /// Returns the text that the command line `args` requests.
    pub fn text(&self, args: &[String]) -> String {
        let (head, options) = self
            .arguments
            .split_once(OPTIONS_TITLE)
            .unwrap_or((&self.arguments, ""));
        let examples = examples_section(self.examples);
        let full = [head, &examples, OPTIONS_TITLE, options, &self.details].concat();
        if is_full_help_request(args) || full.lines().count() <= SCREEN_LINES {
            return full;
        }
        // The usage line and the examples show the positional arguments.
        let head = head.split(POSITIONALS_TITLE).next().unwrap_or(head).to_owned() + &examples;
        let mut entries = split_entries(options);
        entries.retain(|entry| !entry.starts_with("  -h,--help"));
        let screen = |count: usize| {
            let (shown, others) = entries.split_at(count);
            let title = if shown.is_empty() { "" } else { OPTIONS_TITLE };
            [&head, title, &shown.concat(), "\n", &self.footer(others)].concat()
        };
        let mut screens = (0..=entries.len()).rev().map(screen);
        screens
            .find(|text| text.lines().count() <= SCREEN_LINES)
            .unwrap_or_else(|| screen(0))
    }

    fn footer(&self, omitted: &[String]) -> String {
        let names = Vec::from_iter(omitted.iter().filter_map(|entry| {
            let names = entry.split_whitespace().next()?;
            names
                .split(',')
                .find(|name| name.starts_with("--"))
                .or(Some(names))
        }));
        let command = format!("`{} {FULL_HELP_OPTION}`", self.program);
        let text = match names.is_empty() {
            true => format!("{command} has further details."),
            false => format!("{command} also describes {}.", names.join(", ")),
        };
        wrapped(String::new(), 0, &text)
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

/// Returns the lines of each option, whose description continues with a deeper indentation.
fn split_entries(options: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for line in options.split_inclusive('\n') {
        match entries.last_mut() {
            Some(entry) if !line.starts_with("  -") => entry.push_str(line),
            _ => entries.push(line.into()),
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_help_describes_the_first_options_and_names_the_others() {
        let options =
            String::from_iter((0..20).map(|n| format!("  -x,--option{n} N  First line\n     second line\n")));
        let page = HelpPage {
            program: "tool",
            arguments: format!("Usage:\n  tool\n{OPTIONS_TITLE}{options}"),
            examples: &["tool --option0 1"],
            details: "\nExit codes:\n".into(),
        };
        let screen = page.text(&["--help".into()]);
        assert!(
            (SCREEN_LINES - 1..=SCREEN_LINES).contains(&screen.lines().count()),
            "{screen}"
        );
        assert!(screen.contains("Examples:\n  tool --option0 1\n\nOptional arguments:\n  -x,--option0 N"));
        assert!(
            screen.contains("second line\n\n`tool --help-all` also") && screen.ends_with("--option19.\n")
        );
        assert!(
            page.text(&[FULL_HELP_OPTION.into()])
                .ends_with(&(options + "\nExit codes:\n"))
        );
    }
}
