//! Defines built-in commands and runs them.

use super::arguments::usage_error;
use super::commands;
use super::dispatch;
use super::output;
use super::parser::{Grammar, Outcome, Parsed};
use super::table::{Flag, Key};
use crate::cli::{Command, Positional};
use crate::vagga::config::Project;
use crate::vagga::failure::Failure;
use crate::vagga::options::Globals;

/// The function that implements a built-in command. It returns the exit code.
#[derive(Debug, Clone, Copy)]
pub enum Work {
    /// Requires a project. Configuration errors are reported before command-line errors.
    Project(fn(&Project, &Globals, &Parsed) -> Result<u8, Failure>),
    /// Does not require a project.
    Anywhere(fn(&Parsed) -> Result<u8, Failure>),
    /// Parses its own arguments, including `--help`.
    Words(fn(&Globals, &[String]) -> Result<u8, Failure>),
}

/// The definition of a built-in command: its name, help, arguments and handler.
#[derive(Debug, Clone, Copy)]
pub struct BuiltIn {
    /// The command's name, which starts with an underscore.
    pub name: &'static str,
    /// One-line summary, shown in the help and in command listings.
    pub about: &'static str,
    pub work: Work,
    /// Example command lines, shown at the end of the help.
    pub examples: &'static [&'static str],
    /// The command's options, apart from `--help`.
    pub flags: &'static [Flag],
    /// The positional arguments, in order.
    pub positionals: &'static [Positional],
    /// Whether option parsing stops at the first positional argument.
    pub stops: bool,
    /// Whether all arguments except a leading `--help` are ignored.
    pub lenient: bool,
    /// Whether shell completion offers the command as soon as `_` is typed. Otherwise, a letter must follow.
    pub offered: bool,
    /// Whether a project command with the same name takes precedence. Such a command may predate the
    /// built-in.
    pub yields: bool,
}

impl BuiltIn {
    /// Creates a built-in command without options or positional arguments.
    pub const fn new(name: &'static str, about: &'static str, work: Work) -> BuiltIn {
        BuiltIn {
            name,
            about,
            work,
            examples: &[],
            flags: &[],
            positionals: &[],
            stops: false,
            lenient: false,
            offered: true,
            yields: false,
        }
    }

    /// Lets a project command with the same name take precedence, because earlier releases did not reserve
    /// the name.
    pub const fn yields(self) -> BuiltIn {
        BuiltIn { yields: true, ..self }
    }

    /// Sets the command lines that the help shows as examples.
    pub const fn examples(self, examples: &'static [&'static str]) -> BuiltIn {
        BuiltIn { examples, ..self }
    }

    /// Sets the command's options.
    pub const fn flags(self, flags: &'static [Flag]) -> BuiltIn {
        BuiltIn { flags, ..self }
    }

    /// Sets the command's positional arguments.
    pub const fn positionals(self, positionals: &'static [Positional]) -> BuiltIn {
        BuiltIn { positionals, ..self }
    }

    /// Stops option parsing at the first positional argument.
    pub const fn stops(self) -> BuiltIn {
        BuiltIn { stops: true, ..self }
    }

    /// Makes the command ignore extra arguments.
    pub const fn lenient(self) -> BuiltIn {
        BuiltIn {
            lenient: true,
            ..self
        }
    }

    /// Hides the command from shell completion until a letter follows the underscore.
    pub const fn rare(self) -> BuiltIn {
        BuiltIn {
            offered: false,
            ..self
        }
    }

    /// Returns the built-in command called `name`.
    pub fn find(name: &str) -> Option<&'static BuiltIn> {
        commands::ALL.iter().find(|b| b.name == name)
    }

    /// Converts this definition to the generic command description that the shared CLI code uses.
    pub const fn command(&self) -> Command<Key> {
        Command {
            name: self.name,
            about: self.about,
            flags: self.flags,
            positionals: self.positionals,
        }
    }

    /// Parses `args`, runs the command and returns its exit code.
    pub fn run(&self, globals: &Globals, args: &[String]) -> Result<u8, Failure> {
        match (self.work, self.parse(args)) {
            (Work::Words(work), _) => work(globals, args),
            (_, Outcome::Help(text)) => output::out(&text),
            (Work::Anywhere(work), Outcome::Right(parsed)) => work(&parsed),
            (Work::Anywhere(_), Outcome::Wrong(text)) => Err(usage_error(text)),
            (Work::Project(work), Outcome::Right(parsed)) => {
                work(&dispatch::checked_project(globals)?, globals, &parsed)
            }
            (Work::Project(_), Outcome::Wrong(text)) => {
                dispatch::checked_project(globals).and(Err(usage_error(text)))
            }
        }
    }

    /// Parses the command's arguments.
    pub fn parse(&self, args: &[String]) -> Outcome {
        if commands::asks_for_help(args) {
            return Outcome::Help(self.help());
        }
        if self.lenient {
            return Outcome::Right(Parsed::default());
        }
        match self.with_grammar(|grammar| grammar.parse(args)) {
            Outcome::Help(_) => Outcome::Help(self.help()),
            outcome => outcome,
        }
    }

    /// Returns the text of `--help`.
    pub fn help(&self) -> String {
        let examples: String = self.examples.iter().map(|line| format!("  {line}\n")).collect();
        self.with_grammar(|grammar| grammar.help()) + "\nExamples:\n" + &examples
    }

    /// Returns a usage error for a problem that the parser cannot detect.
    pub fn wrong(&self, message: &str) -> Failure {
        usage_error(self.with_grammar(|grammar| grammar.wrong(message)))
    }

    fn with_grammar<T>(&self, f: impl FnOnce(&Grammar<'_>) -> T) -> T {
        f(&Grammar {
            program: &format!("vagga {}", self.name),
            about: self.about,
            flags: self.flags,
            positionals: self.positionals,
            stops: self.stops,
            keeps_dashes: false,
        })
    }
}
