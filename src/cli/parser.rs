//! Parses a command line with `argparse` according to a table of options.
//!
//! Options are returned in the order given, and usage errors include a suggestion. `argparse` only receives
//! valid UTF-8 and only writes to memory buffers.

use std::cell::RefCell;
use std::rc::Rc;

use argparse::action::{Action, IArgAction, IArgsAction, IFlagAction, ParseResult, TypedAction};
use argparse::ArgumentParser;

use super::table::{Arity, Flag, Positional, Value};
use crate::config::suggest;

/// The options and positional arguments that a command accepts.
#[derive(Debug, Clone, Copy)]
pub struct Grammar<'a, K> {
    /// The command name for usage lines, such as `vagga _build`.
    pub program: &'a str,
    /// First paragraph of the help text.
    pub about: &'a str,
    /// The accepted options, excluding `--help`.
    pub flags: &'a [Flag<K>],
    pub positionals: &'a [Positional],
    /// Whether option parsing stops at the first positional argument.
    pub stops: bool,
    /// Whether `--` is kept as an ordinary argument.
    pub keeps_dashes: bool,
}

/// The options and positional arguments of a parsed command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parsed<K> {
    /// The options and their values, in the order given. An option with several values has one entry per
    /// value.
    pub options: Vec<(K, Option<String>)>,
    /// The positional arguments, in the order given.
    pub positionals: Vec<String>,
}

impl<K> Default for Parsed<K> {
    fn default() -> Parsed<K> {
        Parsed {
            options: Vec::new(),
            positionals: Vec::new(),
        }
    }
}

impl<K: Copy + PartialEq> Parsed<K> {
    /// Returns whether the option `key` was given.
    pub fn has(&self, key: K) -> bool {
        self.options.iter().any(|(k, _)| *k == key)
    }

    /// Returns the last value given for the option `key`.
    pub fn last(&self, key: K) -> Option<&str> {
        let of_key = self.options.iter().rev().filter(|(k, _)| *k == key);
        of_key.filter_map(|(_, v)| v.as_deref()).next()
    }

    /// Returns the positional argument at `index`, or an empty string if there is none.
    pub fn word(&self, place: usize) -> &str {
        self.positionals.get(place).map_or("", String::as_str)
    }

    /// Returns the positional arguments starting at `index`.
    pub fn after(&self, place: usize) -> &[String] {
        self.positionals.get(place..).unwrap_or_default()
    }

    /// Returns all values given for the option `key`.
    pub fn values(&self, key: K) -> Vec<String> {
        let of_key = self.options.iter().filter(|(k, _)| *k == key);
        of_key.filter_map(|(_, v)| v.clone()).collect()
    }
}

/// The result of parsing a command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<K> {
    /// `--help` was given. Contains the help text.
    Help(String),
    /// The command line is invalid. Contains the usage text, the error message and an optional hint, ending
    /// with a newline.
    Wrong(String),
    /// The command line is valid.
    Right(Parsed<K>),
}

impl<K: Copy + PartialEq + 'static> Grammar<'_, K> {
    /// Parses `args`, which must not include the program name.
    pub fn parse(&self, args: &[String]) -> Outcome<K> {
        match self.plain(args) {
            Some(parsed) => Outcome::Right(parsed),
            None => self.by_parser(args),
        }
    }

    /// Parses a simple command line without building the `argparse` parser, which is slow.
    ///
    /// Handles only exact option names with any value in the next argument, which is how the programs invoke
    /// each other. Returns `None` if the full parser is needed.
    fn plain(&self, args: &[String]) -> Option<Parsed<K>> {
        if self.positionals.iter().any(|p| p.arity == Arity::Required) {
            return None;
        }
        let mut parsed = Parsed::default();
        let mut words = args.iter();
        while let Some(word) = words.next() {
            let flag = self.flags.iter().find(|f| f.names.contains(&word.as_str()))?;
            let value = match flag.value {
                _ if parsed.has(flag.key) => return None,
                Value::Flag => None,
                Value::One(_) => Some(words.next().filter(|v| !v.is_empty() && !v.starts_with('-'))?),
                Value::Alone | Value::Many(_) => return None,
            };
            parsed.options.push((flag.key, value.cloned()));
        }
        Some(parsed)
    }

    fn by_parser(&self, args: &[String]) -> Outcome<K> {
        self.with_parser(|parser, record| {
            let mut argv = vec![self.program.to_string()];
            argv.extend_from_slice(args);
            let (mut out, mut err) = (Vec::new(), Vec::new());
            match parser.parse(argv, &mut out, &mut err) {
                Ok(()) => self.check(record.take()),
                Err(0) if out.is_empty() => Outcome::Right(record.take()),
                Err(0) => Outcome::Help(text(out)),
                Err(_) => Outcome::Wrong(self.with_hint(text(err))),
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
    pub fn wrong(&self, message: &str) -> String {
        self.with_parser(|parser, _| {
            let mut err = Vec::new();
            parser.error(self.program, message, &mut err);
            text(err)
        })
    }

    /// Rejects values of multi-value options that start with `-`. `argparse` accepts the argument after an
    /// option as its value even if it is another option.
    fn check(&self, parsed: Parsed<K>) -> Outcome<K> {
        for flag in self.flags.iter().filter(|f| matches!(f.value, Value::Many(_))) {
            if parsed.values(flag.key).iter().any(|v| v.starts_with('-')) {
                let message = format!("Option {:?} requires an argument", flag.names);
                return Outcome::Wrong(self.wrong(&message));
            }
        }
        Outcome::Right(parsed)
    }

    /// Builds the `argparse` parser and calls `f` with the parser and the collector of its results.
    fn with_parser<T>(&self, f: impl FnOnce(&ArgumentParser<'_>, &Record<K>) -> T) -> T {
        let record = Record::default();
        let mut slots = vec![(); self.flags.len() + self.positionals.len()];
        let mut parser = ArgumentParser::new();
        parser.set_description(self.about);
        parser.stop_on_first_argument(self.stops);
        parser.silence_double_dash(!self.keeps_dashes);
        let (flag_slots, positional_slots) = slots.split_at_mut(self.flags.len());
        for (flag, slot) in self.flags.iter().zip(flag_slots) {
            let action = Recorder::new(&record, flag.key);
            match flag.value {
                Value::Flag => parser.add_option(flag.names, action, flag.help),
                Value::Alone => parser.add_option(flag.names, Alone(action), flag.help),
                Value::One(name) => {
                    parser
                        .refer(slot)
                        .metavar(name)
                        .add_option(flag.names, One(action), flag.help);
                }
                Value::Many(name) => {
                    parser
                        .refer(slot)
                        .metavar(name)
                        .add_option(flag.names, Many(action), flag.help);
                }
            }
        }
        for (positional, slot) in self.positionals.iter().zip(positional_slots) {
            let action = Word(record.clone());
            let mut place = parser.refer(slot);
            match positional.arity {
                Arity::Required => place
                    .add_argument(positional.name, action, positional.help)
                    .required(),
                Arity::Optional => place.add_argument(positional.name, action, positional.help),
                Arity::Rest => place.add_argument(positional.name, Words(record.clone()), positional.help),
            };
        }
        f(&parser, &record)
    }

    /// Appends a suggestion to `error` if it is about a mistyped option.
    fn with_hint(&self, mut error: String) -> String {
        let typed = error
            .rsplit_once("Unknown option ")
            .map(|(_, rest)| rest.trim_end());
        let typed = typed.and_then(|t| t.split('=').next()).unwrap_or_default();
        let known = self.flags.iter().flat_map(|f| f.names).copied().chain(["--help"]);
        let near = suggest::closest(typed, known.filter(|n| n.starts_with("--")));
        if let Some(near) = near.filter(|_| typed.len() > "--x".len()) {
            error.push_str(&format!("hint: Did you mean {near}?\n"));
        } else if self.keeps_dashes && !typed.is_empty() {
            error.push_str("hint: Put a command's options after the command name\n");
        }
        error
    }
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&bytes).into_owned()
}

/// A shared buffer in which the `argparse` actions collect the parsed arguments.
struct Record<K>(Rc<RefCell<Parsed<K>>>);

impl<K> Default for Record<K> {
    fn default() -> Record<K> {
        Record(Rc::default())
    }
}

impl<K> Clone for Record<K> {
    fn clone(&self) -> Record<K> {
        Record(Rc::clone(&self.0))
    }
}

impl<K> Record<K> {
    fn take(&self) -> Parsed<K> {
        self.0.take()
    }

    fn option(&self, key: K, value: Option<&str>) -> ParseResult {
        let value = value.map(String::from);
        self.0.borrow_mut().options.push((key, value));
        ParseResult::Parsed
    }

    fn word(&self, word: &str) -> ParseResult {
        self.0.borrow_mut().positionals.push(word.to_string());
        ParseResult::Parsed
    }
}

/// An `argparse` action that records an option and its values.
#[derive(Clone)]
struct Recorder<K> {
    record: Record<K>,
    key: K,
}

impl<K> Recorder<K> {
    fn new(record: &Record<K>, key: K) -> Recorder<K> {
        Recorder {
            record: record.clone(),
            key,
        }
    }
}

impl<K: Copy> IFlagAction for Recorder<K> {
    fn parse_flag(&self) -> ParseResult {
        self.record.option(self.key, None)
    }
}

impl<K: Copy> IArgAction for Recorder<K> {
    fn parse_arg(&self, arg: &str) -> ParseResult {
        self.record.option(self.key, Some(arg))
    }
}

impl<K: Copy> IArgsAction for Recorder<K> {
    fn parse_args(&self, args: &[&str]) -> ParseResult {
        for arg in args {
            self.record.option(self.key, Some(arg));
        }
        ParseResult::Parsed
    }
}

/// An `argparse` action that records an option and stops parsing.
struct Alone<K>(Recorder<K>);

impl<K: Copy> IFlagAction for Alone<K> {
    fn parse_flag(&self) -> ParseResult {
        self.0.parse_flag();
        ParseResult::Exit
    }
}

/// An `argparse` action for an option with one value.
struct One<K>(Recorder<K>);

impl<K: Copy + 'static> TypedAction<()> for One<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Single(Box::new(self.0.clone()))
    }
}

/// An `argparse` action for an option with several values.
struct Many<K>(Recorder<K>);

impl<K: Copy + 'static> TypedAction<()> for Many<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Many(Box::new(self.0.clone()))
    }
}

/// An `argparse` action for one positional argument.
struct Word<K>(Record<K>);

impl<K> Clone for Word<K> {
    fn clone(&self) -> Word<K> {
        Word(self.0.clone())
    }
}

impl<K> IArgAction for Word<K> {
    fn parse_arg(&self, arg: &str) -> ParseResult {
        self.0.word(arg)
    }
}

impl<K: 'static> TypedAction<()> for Word<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Single(Box::new(self.clone()))
    }
}

/// An `argparse` action for all remaining positional arguments.
struct Words<K>(Record<K>);

impl<K> Clone for Words<K> {
    fn clone(&self) -> Words<K> {
        Words(self.0.clone())
    }
}

impl<K> IArgsAction for Words<K> {
    fn parse_args(&self, args: &[&str]) -> ParseResult {
        for arg in args {
            self.0.word(arg);
        }
        ParseResult::Parsed
    }
}

impl<K: 'static> TypedAction<()> for Words<K> {
    fn bind<'x>(&self, _: Rc<RefCell<&'x mut ()>>) -> Action<'x> {
        Action::Many(Box::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRAMMAR: Grammar<'_, u8> = Grammar {
        program: "x",
        about: "",
        flags: &[
            Flag::new(0, &["--name"], "").takes("NAME"),
            Flag::new(1, &["-v", "--verbose"], ""),
            Flag::new(2, &["--all"], "").takes_many("WORD"),
        ],
        positionals: &[Positional {
            name: "args",
            arity: Arity::Rest,
            help: "",
            offer: super::super::Offer::Nothing,
        }],
        stops: false,
        keeps_dashes: false,
    };

    #[test]
    fn what_is_plain_means_what_the_parser_says() {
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
        let mut plain = 0;
        for n in 0..words.len().pow(4) {
            // Each decimal digit of `n` selects one argument. Every prefix of the resulting command line is
            // tested.
            let digits = [n % 10, n / 10 % 10, n / 100 % 10, n / 1000];
            let line: Vec<String> = digits.iter().map(|d| words[*d].to_string()).collect();
            for length in 0..=line.len() {
                if let Some(parsed) = GRAMMAR.plain(&line[..length]) {
                    assert_eq!(
                        GRAMMAR.by_parser(&line[..length]),
                        Outcome::Right(parsed),
                        "{line:?}"
                    );
                    plain += 1;
                }
            }
        }
        assert!(plain > 1000);
        let line = ["--name", "a b", "-v"].map(String::from);
        let options = vec![(0, Some("a b".to_string())), (1, None)];
        assert_eq!(GRAMMAR.plain(&line).map(|p| p.options), Some(options));
    }
}
