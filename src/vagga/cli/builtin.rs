//! What a built-in command is, and how one is run.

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

/// What a built-in does; the result is the exit code.
#[derive(Debug, Clone, Copy)]
pub enum Work {
    /// Works on a project, whose problems are reported before those of the command line.
    Project(fn(&Project, &Globals, &Parsed) -> Result<u8, Failure>),
    /// Needs no project.
    Anywhere(fn(&Parsed) -> Result<u8, Failure>),
    /// Reads its arguments itself, `--help` included.
    Words(fn(&Globals, &[String]) -> Result<u8, Failure>),
}

/// One built-in command.
#[derive(Debug, Clone, Copy)]
pub struct BuiltIn {
    /// Name, begins with an underscore.
    pub name: &'static str,
    /// First line of the help and text of listings.
    pub about: &'static str,
    /// What it does.
    pub work: Work,
    /// Complete command lines for the end of the help.
    pub examples: &'static [&'static str],
    /// Options besides `--help`.
    pub flags: &'static [Flag],
    /// Positional arguments in order.
    pub positionals: &'static [Positional],
    /// Everything after the first positional argument is literal.
    pub stops: bool,
    /// All arguments are ignored, except for a leading `--help`.
    pub lenient: bool,
    /// Completion offers it as soon as an underscore is typed; the others once a letter follows.
    pub offered: bool,
    /// A command of the project with this name comes first: it may be older.
    pub yields: bool,
}

impl BuiltIn {
    /// A built-in without options.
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

    /// Its name was free in earlier releases.
    pub const fn yields(self) -> BuiltIn {
        BuiltIn { yields: true, ..self }
    }

    /// Sets the command lines that the help shows as examples.
    pub const fn examples(self, examples: &'static [&'static str]) -> BuiltIn {
        BuiltIn { examples, ..self }
    }

    /// With these options.
    pub const fn flags(self, flags: &'static [Flag]) -> BuiltIn {
        BuiltIn { flags, ..self }
    }

    /// With these positional arguments.
    pub const fn positionals(self, positionals: &'static [Positional]) -> BuiltIn {
        BuiltIn { positionals, ..self }
    }

    /// Everything after the first positional argument is literal.
    pub const fn stops(self) -> BuiltIn {
        BuiltIn { stops: true, ..self }
    }

    /// Surplus arguments are ignored.
    pub const fn lenient(self) -> BuiltIn {
        BuiltIn {
            lenient: true,
            ..self
        }
    }

    /// Completion offers it only once a letter follows the underscore.
    pub const fn rare(self) -> BuiltIn {
        BuiltIn {
            offered: false,
            ..self
        }
    }

    /// The built-in of this name.
    pub fn find(name: &str) -> Option<&'static BuiltIn> {
        commands::ALL.iter().find(|b| b.name == name)
    }

    /// As a command of [`TOOL`](super::table::TOOL).
    pub const fn command(&self) -> Command<Key> {
        Command {
            name: self.name,
            about: self.about,
            flags: self.flags,
            positionals: self.positionals,
        }
    }

    /// Runs it.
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

    /// Reads its arguments.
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

    /// The text of `--help`.
    pub fn help(&self) -> String {
        let examples: String = self.examples.iter().map(|line| format!("  {line}\n")).collect();
        self.with_grammar(|grammar| grammar.help()) + "\nExamples:\n" + &examples
    }

    /// A usage error that only the built-in can find.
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
