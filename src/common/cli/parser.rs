//! Parses a command line with `argparse` according to a table of options.
//!
//! Options are returned in command-line order, and usage errors include a suggested correction. This module
//! passes only valid UTF-8 to the `argparse` crate, and makes the crate write to memory buffers instead of
//! stdout and stderr.

use std::cell::RefCell;
use std::rc::Rc;

use argparse::ArgumentParser;
use argparse::action::{Action, IArgAction, IArgsAction, IFlagAction, ParseResult, TypedAction};

use super::help_screen::FULL_HELP_OPTION;
use super::table::{CliOption, OptionValueKind, PositionalArg, PositionalArgArity};
use crate::config::suggest;

/// The options and positional arguments that a command accepts.
#[derive(Debug, Clone, Copy)]
pub struct CommandLineGrammar<'a, K = &'static str> {
    /// The command name for usage lines, such as `vagga build`.
    pub program: &'a str,
    /// First paragraph of the help text.
    pub about: &'a str,
    /// The accepted options, excluding `--help`.
    pub flags: &'a [CliOption<K>],
    pub positionals: &'a [PositionalArg],
    /// Whether option parsing stops at the first positional argument.
    pub stop_at_first_positional: bool,
    /// Whether `--` is kept as an ordinary argument.
    pub keep_double_dash: bool,
}

/// The options and positional arguments of a parsed command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedArgs<K = &'static str> {
    /// The options and their values, in the order given. An option with several values has one entry per
    /// value.
    pub options: Vec<(K, Option<String>)>,
    /// The positional arguments, in the order given.
    pub positionals: Vec<String>,
}

impl<K> Default for ParsedArgs<K> {
    fn default() -> ParsedArgs<K> {
        ParsedArgs {
            options: Vec::new(),
            positionals: Vec::new(),
        }
    }
}

impl<K: Copy + PartialEq> ParsedArgs<K> {
    /// Removes and returns the first positional argument.
    pub fn take_positional(&mut self) -> Option<String> {
        self.positionals.drain(..self.positionals.len().min(1)).next()
    }

    /// Returns whether the option `key` was given.
    pub fn has(&self, key: K) -> bool {
        self.options.iter().any(|(k, _)| *k == key)
    }

    /// Returns the last value given for the option `key`.
    pub fn last(&self, key: K) -> Option<&str> {
        let matching = self.options.iter().rev().filter(|(k, _)| *k == key);
        matching.filter_map(|(_, v)| v.as_deref()).next()
    }

    /// Returns the positional argument at `index`, or an empty string if there is none.
    pub fn positional(&self, index: usize) -> &str {
        self.positionals.get(index).map_or("", String::as_str)
    }

    /// Returns the positional arguments starting at `index`.
    pub fn positionals_from(&self, index: usize) -> &[String] {
        self.positionals.get(index..).unwrap_or_default()
    }

    /// Returns all values given for the option `key`.
    pub fn values(&self, key: K) -> Vec<String> {
        let matching = self.options.iter().filter(|(k, _)| *k == key);
        matching.filter_map(|(_, v)| v.clone()).collect()
    }
}

/// The result of parsing a command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CliParseResult<K = &'static str> {
    /// `--help` or `--help-all` was given. Contains the help text.
    Help(String),
    /// The command line is invalid. Contains the usage text, the error message and an optional hint, ending
    /// with a newline.
    UsageError(String),
    /// The command line is valid.
    Success(ParsedArgs<K>),
}

impl<K: Copy + PartialEq + 'static> CommandLineGrammar<'_, K> {
    /// Parses `args`, which must not include the program name.
    pub fn parse(&self, args: &[String]) -> CliParseResult<K> {
        match self.parse_fast_path(args) {
            Some(parsed) => CliParseResult::Success(parsed),
            None => self.parse_with_argparse(args),
        }
    }

    /// Parses a simple command line without building the `argparse` parser, which is slow.
    ///
    /// This fast path accepts only exact option names, and an option's value must be in the next argument.
    /// The project's programs use this form when they invoke each other. Returns `None` if the full parser is
    /// needed.
    fn parse_fast_path(&self, args: &[String]) -> Option<ParsedArgs<K>> {
        if self
            .positionals
            .iter()
            .any(|p| p.arity == PositionalArgArity::Required)
        {
            return None;
        }
        let mut parsed = ParsedArgs::default();
        let mut words = args.iter();
        while let Some(word) = words.next() {
            let flag = self.flags.iter().find(|f| f.names.contains(&word.as_str()))?;
            let value = match flag.value {
                _ if parsed.has(flag.key) => return None,
                OptionValueKind::Flag => None,
                OptionValueKind::One(_) => {
                    Some(words.next().filter(|v| !v.is_empty() && !v.starts_with('-'))?)
                }
                OptionValueKind::StopParsing | OptionValueKind::Many(_) => return None,
            };
            parsed.options.push((flag.key, value.cloned()));
        }
        Some(parsed)
    }

    fn parse_with_argparse(&self, args: &[String]) -> CliParseResult<K> {
        self.with_parser(|parser, collector| {
            let mut argv = vec![self.program.to_string()];
            argv.extend_from_slice(args);
            let (mut out, mut err) = (Vec::new(), Vec::new());
            match parser.parse(argv, &mut out, &mut err) {
                Ok(()) => self.reject_options_as_values(collector.take()),
                Err(0) if out.is_empty() => CliParseResult::Success(collector.take()),
                Err(0) => CliParseResult::Help(text(out)),
                Err(_) => match text(err) {
                    error if error.ends_with(&format!("Unknown option {FULL_HELP_OPTION}\n")) => {
                        CliParseResult::Help(self.help())
                    }
                    error => CliParseResult::UsageError(self.with_hint(error)),
                },
            }
        })
    }

    /// Returns the help text.
    pub fn help(&self) -> String {
        self.with_parser(|parser, _| {
            let mut out = Vec::new();
            // Writing to a `Vec` cannot fail.
            let _ = parser.print_help(self.program, &mut out);
            text(out)
        })
    }

    /// Formats `message` as a usage error in the style of `argparse`.
    pub fn usage_error(&self, message: &str) -> String {
        self.with_parser(|parser, _| {
            let mut err = Vec::new();
            parser.error(self.program, message, &mut err);
            text(err)
        })
    }

    /// Returns a usage error if an option that takes several values was given a value that starts with `-`.
    /// The check is needed because `argparse` always takes the argument after such an option as a value, even
    /// if it is another option.
    fn reject_options_as_values(&self, parsed: ParsedArgs<K>) -> CliParseResult<K> {
        for flag in self
            .flags
            .iter()
            .filter(|f| matches!(f.value, OptionValueKind::Many(_)))
        {
            if parsed.values(flag.key).iter().any(|v| v.starts_with('-')) {
                let message = format!("Option {:?} requires an argument", flag.names);
                return CliParseResult::UsageError(self.usage_error(&message));
            }
        }
        CliParseResult::Success(parsed)
    }

    /// Builds the `argparse` parser and calls `f` with the parser and the collector of its results.
    fn with_parser<T>(&self, f: impl FnOnce(&ArgumentParser<'_>, &ParsedArgsCollector<K>) -> T) -> T {
        let collector = ParsedArgsCollector::default();
        let mut slots = vec![(); self.flags.len() + self.positionals.len()];
        let mut parser = ArgumentParser::new();
        parser.set_description(self.about);
        parser.stop_on_first_argument(self.stop_at_first_positional);
        parser.silence_double_dash(!self.keep_double_dash);
        let (flag_slots, positional_slots) = slots.split_at_mut(self.flags.len());
        for (flag, slot) in self.flags.iter().zip(flag_slots) {
            let action = RecordOptionAction::new(&collector, flag.key);
            match flag.value {
                OptionValueKind::Flag => parser.add_option(flag.names, action, flag.help),
                OptionValueKind::StopParsing => {
                    parser.add_option(flag.names, StopParsingAction(action), flag.help)
                }
                OptionValueKind::One(name) => {
                    parser.refer(slot).metavar(name).add_option(
                        flag.names,
                        SingleValueOptionAction(action),
                        flag.help,
                    );
                }
                OptionValueKind::Many(name) => {
                    parser.refer(slot).metavar(name).add_option(
                        flag.names,
                        MultiValueOptionAction(action),
                        flag.help,
                    );
                }
            }
        }
        for (positional, slot) in self.positionals.iter().zip(positional_slots) {
            let action = PositionalArgAction(collector.clone());
            let mut argument = parser.refer(slot);
            match positional.arity {
                PositionalArgArity::Required => argument
                    .add_argument(positional.name, action, positional.help)
                    .required(),
                PositionalArgArity::Optional => {
                    argument.add_argument(positional.name, action, positional.help)
                }
                PositionalArgArity::Rest => argument.add_argument(
                    positional.name,
                    RemainingArgsAction(collector.clone()),
                    positional.help,
                ),
            };
        }
        f(&parser, &collector)
    }

    /// Appends a suggestion to `error` if it is about a mistyped option.
    fn with_hint(&self, mut error: String) -> String {
        let typed = error
            .rsplit_once("Unknown option ")
            .map(|(_, rest)| rest.trim_end());
        let typed = typed.and_then(|t| t.split('=').next()).unwrap_or_default();
        let known = self.flags.iter().flat_map(|f| f.names).copied().chain(["--help"]);
        let suggestion = suggest::closest(typed, known.filter(|n| n.starts_with("--")));
        if let Some(suggestion) = suggestion.filter(|_| typed.len() > "--x".len()) {
            error.push_str(&format!("hint: Did you mean {suggestion}?\n"));
        } else if self.keep_double_dash && !typed.is_empty() {
            error.push_str("hint: Put a command's options after the command name\n");
        }
        error
    }
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}

/// A shared buffer in which the `argparse` actions collect the parsed arguments.
struct ParsedArgsCollector<K>(Rc<RefCell<ParsedArgs<K>>>);

impl<K> Default for ParsedArgsCollector<K> {
    fn default() -> ParsedArgsCollector<K> {
        ParsedArgsCollector(Rc::default())
    }
}

impl<K> Clone for ParsedArgsCollector<K> {
    fn clone(&self) -> ParsedArgsCollector<K> {
        ParsedArgsCollector(Rc::clone(&self.0))
    }
}

impl<K> ParsedArgsCollector<K> {
    fn take(&self) -> ParsedArgs<K> {
        self.0.take()
    }

    fn push_option(&self, key: K, value: Option<&str>) -> ParseResult {
        let value = value.map(String::from);
        self.0.borrow_mut().options.push((key, value));
        ParseResult::Parsed
    }

    fn push_positional(&self, push_positional: &str) -> ParseResult {
        self.0.borrow_mut().positionals.push(push_positional.to_string());
        ParseResult::Parsed
    }
}

/// An `argparse` action that records an option and its values.
#[derive(Clone)]
struct RecordOptionAction<K> {
    collector: ParsedArgsCollector<K>,
    key: K,
}

impl<K> RecordOptionAction<K> {
    fn new(collector: &ParsedArgsCollector<K>, key: K) -> RecordOptionAction<K> {
        RecordOptionAction {
            collector: collector.clone(),
            key,
        }
    }
}

impl<K: Copy> IFlagAction for RecordOptionAction<K> {
    fn parse_flag(&self) -> ParseResult {
        self.collector.push_option(self.key, None)
    }
}

impl<K: Copy> IArgAction for RecordOptionAction<K> {
    fn parse_arg(&self, arg: &str) -> ParseResult {
        self.collector.push_option(self.key, Some(arg))
    }
}

impl<K: Copy> IArgsAction for RecordOptionAction<K> {
    fn parse_args(&self, args: &[&str]) -> ParseResult {
        for arg in args {
            self.collector.push_option(self.key, Some(arg));
        }
        ParseResult::Parsed
    }
}

/// An `argparse` action that records an option and stops parsing.
struct StopParsingAction<K>(RecordOptionAction<K>);

impl<K: Copy> IFlagAction for StopParsingAction<K> {
    fn parse_flag(&self) -> ParseResult {
        self.0.parse_flag();
        ParseResult::Exit
    }
}

/// An `argparse` action for an option with one value.
struct SingleValueOptionAction<K>(RecordOptionAction<K>);

impl<K: Copy + 'static> TypedAction<()> for SingleValueOptionAction<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Single(Box::new(self.0.clone()))
    }
}

/// An `argparse` action for an option with several values.
struct MultiValueOptionAction<K>(RecordOptionAction<K>);

impl<K: Copy + 'static> TypedAction<()> for MultiValueOptionAction<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Many(Box::new(self.0.clone()))
    }
}

/// An `argparse` action for one positional argument.
struct PositionalArgAction<K>(ParsedArgsCollector<K>);

impl<K> Clone for PositionalArgAction<K> {
    fn clone(&self) -> PositionalArgAction<K> {
        PositionalArgAction(self.0.clone())
    }
}

impl<K> IArgAction for PositionalArgAction<K> {
    fn parse_arg(&self, arg: &str) -> ParseResult {
        self.0.push_positional(arg)
    }
}

impl<K: 'static> TypedAction<()> for PositionalArgAction<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Single(Box::new(self.clone()))
    }
}

/// An `argparse` action for all remaining positional arguments.
struct RemainingArgsAction<K>(ParsedArgsCollector<K>);

impl<K> Clone for RemainingArgsAction<K> {
    fn clone(&self) -> RemainingArgsAction<K> {
        RemainingArgsAction(self.0.clone())
    }
}

impl<K> IArgsAction for RemainingArgsAction<K> {
    fn parse_args(&self, args: &[&str]) -> ParseResult {
        for arg in args {
            self.0.push_positional(arg);
        }
        ParseResult::Parsed
    }
}

impl<K: 'static> TypedAction<()> for RemainingArgsAction<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Many(Box::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRAMMAR: CommandLineGrammar<'_, u8> = CommandLineGrammar {
        program: "x",
        about: "",
        flags: &[
            CliOption::new(0, &["--name"], "").takes("NAME"),
            CliOption::new(1, &["-v", "--verbose"], ""),
            CliOption::new(2, &["--all"], "").takes_many("WORD"),
        ],
        positionals: &[PositionalArg {
            name: "args",
            arity: PositionalArgArity::Rest,
            help: "",
            completion: super::super::ShellCompletionKind::Nothing,
        }],
        stop_at_first_positional: false,
        keep_double_dash: false,
    };

    #[test]
    fn fast_path_agrees_with_argparse() {
        let words = [
            "--name",
            "--verbose",
            "-v",
            "a",
            "",
            "--",
            "-x",
            "--all",
            "--name=b",
            "--help",
        ];
        let mut fast_path_hits = 0;
        for n in 0..words.len().pow(4) {
            // Generate a command line by using each decimal digit of `n` as an index into `words`. Every
            // prefix of that command line is tested.
            let digits = [n % 10, n / 10 % 10, n / 100 % 10, n / 1000];
            let line: Vec<String> = digits.iter().map(|d| words[*d].to_string()).collect();
            for length in 0..=line.len() {
                if let Some(parsed) = GRAMMAR.parse_fast_path(&line[..length]) {
                    assert_eq!(
                        GRAMMAR.parse_with_argparse(&line[..length]),
                        CliParseResult::Success(parsed),
                        "{line:?}"
                    );
                    fast_path_hits += 1;
                }
            }
        }
        assert!(fast_path_hits > 1000);
        let line = ["--name", "a b", "-v"].map(String::from);
        let options = vec![(0, Some("a b".to_string())), (1, None)];
        assert_eq!(GRAMMAR.parse_fast_path(&line).map(|p| p.options), Some(options));
    }
}
