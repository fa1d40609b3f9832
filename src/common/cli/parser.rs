//! Parses a command line with `argparse` according to the declarations of its options.
//!
//! This module passes only valid UTF-8 to the `argparse` crate, and makes the crate write to memory buffers instead
//! of stdout and stderr.

use std::cell::RefCell;
use std::rc::Rc;

use argparse::ArgumentParser;
use argparse::action::{Action, IArgAction, IArgsAction, IFlagAction, ParseResult, TypedAction};

use super::help_screen::FULL_HELP_OPTION;
use super::{CliOption, CliOptions, OptionValueKind, PositionalArg, PositionalArgArity};
use crate::config::suggest;

/// The options and positional arguments that a command accepts.
#[derive(Debug, Clone, Copy)]
pub struct CommandLineGrammar<'a> {
    /// The command name for usage lines, such as `vagga build`.
    pub program: &'a str,
    /// The accepted options, excluding `--help`.
    pub flags: &'a [CliOption],
    pub positionals: &'a [PositionalArg],
    /// Whether the first positional argument names a subcommand. `--` is then an ordinary argument.
    pub has_subcommands: bool,
}

/// The words of a valid command line, which [`CliOptions::read`] converts to typed fields.
#[derive(Debug, Clone, Default)]
pub struct ParsedArgs {
    /// The key of each option with its value, in the order given. An option with several values has one entry per
    /// value.
    pub(super) options: Vec<(&'static str, Option<String>)>,
    pub(super) positionals: Vec<String>,
}

impl ParsedArgs {
    /// Removes and returns the first positional argument.
    #[doc(hidden)]
    pub fn take_positional(&mut self) -> Option<String> {
        self.positionals.drain(..self.positionals.len().min(1)).next()
    }
}

/// The reason why a command line starts no work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EarlyExit {
    /// `--help` or `--help-all` was given.
    Help,
    /// Contains the usage line, the error message and an optional hint, and ends with a newline.
    UsageError(String),
}

impl<'a> CommandLineGrammar<'a> {
    pub const fn of<T: CliOptions>(program: &'a str) -> CommandLineGrammar<'a> {
        CommandLineGrammar {
            program,
            flags: T::FLAGS,
            positionals: T::POSITIONALS,
            has_subcommands: false,
        }
    }

    /// Returns whether the options end at the first positional argument.
    pub fn stops_at_positional(&self) -> bool {
        self.has_subcommands || self.positionals.iter().any(|argument| argument.is_command_line)
    }

    /// Parses `args` and converts their values. `args` must not include the program name.
    pub fn read<T: CliOptions>(&self, args: &[String]) -> Result<T, EarlyExit> {
        T::read(&mut self.parse(args)?).map_err(|message| EarlyExit::UsageError(self.usage_error(&message)))
    }

    /// Like [`Self::read`], but does not convert the values.
    pub fn parse(&self, args: &[String]) -> Result<ParsedArgs, EarlyExit> {
        let mut error = match self.run_argparse(args) {
            Ok(parsed) => return self.reject_options_as_values(parsed),
            Err(EarlyExit::Help) => return Err(EarlyExit::Help),
            Err(EarlyExit::UsageError(text)) => text,
        };
        if let Some(args) = self.without_boolean_value(args) {
            return self.parse(&args);
        }
        match self.unknown_option(args) {
            Some(FULL_HELP_OPTION) => return Err(EarlyExit::Help),
            Some(word) => error += &self.hint(option_name(word)),
            None => {}
        }
        Err(EarlyExit::UsageError(error))
    }

    /// Returns the lines that show the form of the command.
    pub fn usage(&self) -> String {
        let mut text = Vec::new();
        // Writing to a `Vec` cannot fail.
        let _ = self.with_parser(&Rc::default(), |parser| {
            parser.print_usage(self.program, &mut text)
        });
        String::from_utf8_lossy(&text).into()
    }

    /// Formats `message` as a usage error in the style of `argparse`.
    pub fn usage_error(&self, message: &str) -> String {
        format!("{}{}: {message}\n", self.usage(), self.program)
    }

    fn run_argparse(&self, args: &[String]) -> Result<ParsedArgs, EarlyExit> {
        let parsed = Rc::default();
        let argv = [&[self.program.into()], args].concat();
        let mut help = Vec::new();
        let mut error = Vec::new();
        match self.with_parser(&parsed, |parser| parser.parse(argv, &mut help, &mut error)) {
            Ok(()) | Err(0) if help.is_empty() => Ok(parsed.take()),
            Ok(()) | Err(0) => Err(EarlyExit::Help),
            Err(_) => Err(EarlyExit::UsageError(String::from_utf8_lossy(&error).into())),
        }
    }

    fn long_names(&self) -> impl Iterator<Item = &'static str> {
        let names = self.flags.iter().flat_map(|flag| flag.names).copied();
        names.filter(|name| name.starts_with("--")).chain(["--help"])
    }

    /// Returns whether the word after `earlier` is read as an option, and not as a value. `argparse` reports its errors
    /// only as text, so this function tests whether `--help` takes effect there.
    fn reads_option_after(&self, earlier: &[String]) -> bool {
        let probe = [earlier, &["--help".into()]].concat();
        matches!(self.run_argparse(&probe), Err(EarlyExit::Help))
    }

    /// Rewrites the first flag that has Docker's form. `--rm=true` becomes `--rm`. `--rm=false` becomes `--no-rm` if
    /// that flag exists, and is otherwise removed.
    fn without_boolean_value(&self, args: &[String]) -> Option<Vec<String>> {
        let is_flag = |name: &str| {
            let mut flags = self.flags.iter();
            flags.any(|flag| matches!(flag.value, OptionValueKind::Flag) && flag.names.contains(&name))
        };
        args.iter().enumerate().find_map(|(index, word)| {
            let (name, value) = word.split_once('=').filter(|(name, _)| is_flag(name))?;
            let replacement = match value.parse().ok()? {
                true => Some(name.to_owned()),
                false => Some(format!("--no-{}", name.trim_start_matches('-'))).filter(|name| is_flag(name)),
            };
            let (earlier, later) = (&args[..index], &args[index + 1..]);
            self.reads_option_after(earlier)
                .then(|| [earlier, replacement.as_slice(), later].concat())
        })
    }

    /// Returns the undeclared long option that has made `args` invalid, if that is the cause.
    fn unknown_option<'w>(&self, args: &'w [String]) -> Option<&'w str> {
        let (_, word) = args.iter().enumerate().find(|(index, word)| {
            let is_long_option = word.starts_with("--") && *word != "--";
            is_long_option
                && self.long_names().all(|name| name != option_name(word))
                && self.reads_option_after(&args[..*index])
        })?;
        Some(word)
    }

    fn hint(&self, unknown_name: &str) -> String {
        match suggest::closest(unknown_name, self.long_names()) {
            Some(name) if unknown_name.len() > "--x".len() => format!("hint: Did you mean {name}?\n"),
            _ if self.has_subcommands => "hint: Put a command's options after the command name\n".into(),
            _ => String::new(),
        }
    }

    /// Returns a usage error if an option that takes several values was given a value that starts with `-`.
    /// The check is needed because `argparse` always takes the argument after such an option as a value, even
    /// if it is another option.
    fn reject_options_as_values(&self, parsed: ParsedArgs) -> Result<ParsedArgs, EarlyExit> {
        for flag in self
            .flags
            .iter()
            .filter(|flag| matches!(flag.value, OptionValueKind::Many(_)))
        {
            let given = parsed.options.iter().filter(|(key, _)| *key == flag.key);
            if given
                .flat_map(|(_, value)| value)
                .any(|value| value.starts_with('-'))
            {
                let message = format!("Option {:?} requires an argument", flag.names);
                return Err(EarlyExit::UsageError(self.usage_error(&message)));
            }
        }
        Ok(parsed)
    }

    /// Calls `work` with a parser that records the words in `parsed`. It has no help texts.
    fn with_parser<T>(
        &self,
        parsed: &Rc<RefCell<ParsedArgs>>,
        work: impl FnOnce(&ArgumentParser<'_>) -> T,
    ) -> T {
        let recorder = |key, kind| Recorder {
            parsed: Rc::clone(parsed),
            key,
            kind,
        };
        // `argparse` wants a variable for each value, which the recorders do not use.
        let mut flag_slots = vec![(); self.flags.len()];
        let mut positional_slots = vec![(); self.positionals.len()];
        let mut parser = ArgumentParser::new();
        parser.stop_on_first_argument(self.stops_at_positional());
        parser.silence_double_dash(!self.has_subcommands);
        for (flag, slot) in self.flags.iter().zip(&mut flag_slots) {
            parser
                .refer(slot)
                .add_option(flag.names, recorder(Some(flag.key), flag.value), "");
        }
        for (positional, slot) in self.positionals.iter().zip(&mut positional_slots) {
            let kind = match positional.arity {
                PositionalArgArity::Rest => OptionValueKind::Many(positional.name),
                _ => OptionValueKind::One(positional.name),
            };
            let mut argument = parser.refer(slot);
            argument.add_argument(positional.name, recorder(None, kind), "");
            if positional.arity == PositionalArgArity::Required {
                argument.required();
            }
        }
        work(&parser)
    }
}

/// Removes the value from `--name=value`.
fn option_name(word: &str) -> &str {
    word.split_once('=').map_or(word, |(name, _)| name)
}

/// The `argparse` action of an option or a positional argument.
#[derive(Clone)]
struct Recorder {
    parsed: Rc<RefCell<ParsedArgs>>,
    /// `None` for a positional argument.
    key: Option<&'static str>,
    kind: OptionValueKind,
}

impl Recorder {
    fn record(&self, value: Option<&str>) -> ParseResult {
        let mut parsed = self.parsed.borrow_mut();
        let value = value.map(String::from);
        match self.key {
            Some(key) => parsed.options.push((key, value)),
            None => parsed.positionals.extend(value),
        }
        match self.kind {
            OptionValueKind::StopParsing => ParseResult::Exit,
            _ => ParseResult::Parsed,
        }
    }
}

impl TypedAction<()> for Recorder {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        let recorder = Box::new(self.clone());
        match self.kind {
            OptionValueKind::Flag | OptionValueKind::StopParsing => Action::Flag(recorder),
            OptionValueKind::One(_) => Action::Single(recorder),
            OptionValueKind::Many(_) => Action::Many(recorder),
        }
    }
}

impl IFlagAction for Recorder {
    fn parse_flag(&self) -> ParseResult {
        self.record(None)
    }
}

impl IArgAction for Recorder {
    fn parse_arg(&self, arg: &str) -> ParseResult {
        self.record(Some(arg))
    }
}

impl IArgsAction for Recorder {
    fn parse_args(&self, args: &[&str]) -> ParseResult {
        for arg in args {
            self.record(Some(arg));
        }
        ParseResult::Parsed
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::SimpleOptions;
    use super::*;

    fn parse(line: &str) -> Result<(), EarlyExit> {
        let words = Vec::from_iter(line.split_whitespace().map(String::from));
        CommandLineGrammar::of::<SimpleOptions>("tool")
            .parse(&words)
            .map(drop)
    }

    #[test]
    fn full_help_is_an_option_only_where_options_are_read() {
        assert_eq!(parse("--quiet --help-all"), Err(EarlyExit::Help));
        assert_eq!(parse("-C --help-all shop --help-all"), Ok(()));
        for line in ["-C --help-all", "-x --help-all", "--help-all=1"] {
            assert!(matches!(parse(line), Err(EarlyExit::UsageError(_))), "{line}");
        }
    }

    #[test]
    fn a_flag_accepts_a_boolean_value() {
        let grammar = CommandLineGrammar::of::<SimpleOptions>("tool");
        let options = |words: &[&str]| {
            let words = Vec::from_iter(words.iter().map(ToString::to_string));
            grammar.parse(&words).map(|parsed| parsed.options)
        };
        assert_eq!(options(&["--quiet=true", "a"]), options(&["--quiet", "a"]));
        assert_eq!(options(&["--quiet=false", "a"]), Ok(Vec::new()));
        assert!(options(&["--quiet=maybe", "a"]).is_err());
        let value = options(&["-C", "--quiet=true", "--quiet=false", "a"]).unwrap();
        assert_eq!(value[0].1.as_deref(), Some("--quiet=true"));
    }

    #[test]
    fn the_hint_is_about_the_option_that_was_rejected() {
        for (line, ending) in [
            ("-C --quite --confi=a", "hint: Did you mean --config?\n"),
            ("-C --quite", "Argument sandbox is required\n"),
            ("--unrelated --quite", "Unknown option --unrelated\n"),
        ] {
            let result = parse(line);
            assert!(
                matches!(&result, Err(EarlyExit::UsageError(text)) if text.ends_with(ending)),
                "{result:?}"
            );
        }
    }
}
