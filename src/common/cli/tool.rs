//! The command-line definition of a program.
//!
//! This module also handles the options that every program has: `--help`, `--version`, `--man-page` and
//! `--completion`. The last two print the man page and the shell completion scripts during installation.

use std::ffi::OsString;
use std::fmt::Display;

use sys::error_hint::with_os_error_hint;
use sys::startup;

use super::help_screen::{FULL_HELP_OPTION, HelpPage, examples_section, is_full_help_request};
use super::output::{print, print_stderr};
use super::subcommand::INVOCATION;
use super::{
    CliOption, CliOptions, CliParseResult, CommandLineGrammar, OptionValueKind, ParsedArgs, PositionalArg,
    PositionalArgArity, ShellCompletionKind, completion, manual,
};
use crate::config::suggest;

/// The declaration of a subcommand, such as `lithos_crypt encrypt`.
#[derive(Debug, Clone, Copy)]
pub struct CliSubcommandSpec<K: 'static = &'static str> {
    pub name: &'static str,
    /// One-sentence description, without a final period.
    pub about: &'static str,
    /// The accepted options, excluding `--help`.
    pub flags: &'static [CliOption<K>],
    pub positionals: &'static [PositionalArg],
}

/// Content that appears only in a program's man page. All strings are plain text without roff markup.
#[derive(Debug, Clone, Copy)]
pub struct ManPageContent {
    /// Manual section: 1 for user commands, 8 for administration commands.
    pub section: u8,
    /// The DESCRIPTION section, in the format of [`manual::prose`]. A long text is included from a file.
    pub description: &'static [&'static str],
    /// Additional sections, each with a title and a list of terms and definitions. Examples are `EXIT
    /// STATUS`, `FILES`, `SIGNALS` and `ENVIRONMENT`.
    pub lists: &'static [(&'static str, &'static [(&'static str, &'static str)])],
    /// Related man pages in the form `name(section)`.
    pub see_also: &'static [&'static str],
}

/// The complete command-line definition of a program.
#[derive(Debug, Clone, Copy)]
pub struct CliProgramSpec<K: 'static = &'static str> {
    /// Name of the executable.
    pub name: &'static str,
    /// Description that follows the program name in a sentence, without a final period, such as `lists the
    /// running containers`.
    pub about: &'static str,
    /// Command lines for the help. That of a subcommand shows the ones that have its name.
    pub examples: &'static [&'static str],
    /// The accepted options, excluding `--help` and `--version`.
    pub flags: &'static [CliOption<K>],
    /// The positional arguments. Empty if the program has subcommands.
    pub positionals: &'static [PositionalArg],
    /// The subcommands, if any.
    pub commands: &'static [CliSubcommandSpec<K>],
    /// Whether option parsing stops at the first positional argument.
    /// With subcommands, this applies only if the remaining arguments are named `ARG`, and not to a list of names.
    pub stop_at_first_positional: bool,
    /// Names of the option that prints the version.
    pub version_names: &'static [&'static str],
    /// Whether the version output starts with the program name.
    pub version_includes_name: bool,
    /// Shell completions for option values. Each pair holds the value's placeholder name in the help text,
    /// such as `FILE`, and its source of completions. Values that are not listed have no completions.
    pub value_completions: &'static [(&'static str, ShellCompletionKind)],
    /// Exit code for an invalid command line.
    pub usage_exit: i32,
    /// Content that appears only in the man page.
    pub manual: ManPageContent,
}

/// Identifies either the built-in `--version` option or an option declared by the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BuiltinOrProgramOption<K> {
    Version,
    Program(K),
}

/// The description of `--version`.
pub(super) const VERSION_HELP: &str = "Show the version and exit";

/// The description of `--help`.
pub(super) const HELP_OPTION_HELP: &str = "Show this help and exit";

/// Column at which descriptions start in the help text.
const HELP_DESCRIPTION_COLUMN: usize = 24;
/// Maximum line width of the help text.
const HELP_WIDTH: usize = 79;

const SUBCOMMAND_POSITIONALS: &[PositionalArg] = &[
    PositionalArg {
        name: "command",
        arity: PositionalArgArity::Required,
        help: "The command to run",
        completion: ShellCompletionKind::Nothing,
    },
    PositionalArg {
        name: "args",
        arity: PositionalArgArity::Rest,
        help: "Options and arguments for the command",
        completion: ShellCompletionKind::Nothing,
    },
];

impl CliSubcommandSpec {
    pub const fn of<T: CliOptions>(name: &'static str, about: &'static str) -> CliSubcommandSpec {
        CliSubcommandSpec {
            name,
            about,
            flags: T::FLAGS,
            positionals: T::POSITIONALS,
        }
    }
}

impl CliProgramSpec {
    /// Creates the definition of an administration command (man page section 8) whose command line is `T`. Use
    /// struct update syntax to set the other fields.
    pub const fn of<T: CliOptions>(name: &'static str, about: &'static str) -> CliProgramSpec {
        CliProgramSpec::new(name, about).with_options::<T>()
    }

    const fn with_options<T: CliOptions>(self) -> CliProgramSpec {
        CliProgramSpec {
            flags: T::FLAGS,
            positionals: T::POSITIONALS,
            commands: T::COMMANDS,
            ..self
        }
    }

    /// Runs a short-lived program: initializes the process, parses the command line and calls `work`.
    ///
    /// Returns the exit code from `work`. If `work` fails, prints the error and returns 1.
    pub fn main<T: CliOptions, E: Display>(&self, work: impl FnOnce(T) -> Result<i32, E>) -> i32 {
        if let Err(e) = startup::init_process() {
            return self.fatal(&format!("cannot open /dev/null: {e}"));
        }
        match self.parse(process_args()).map(work) {
            Ok(Ok(exit)) | Err(exit) => exit,
            Ok(Err(e)) => self.fatal(&e),
        }
    }

    /// Parses `args`, which must not include the program name. Returns `Err` with the exit code after
    /// printing the help, the version, the man page or a usage error.
    pub fn parse<T: CliOptions>(&self, args: Vec<OsString>) -> Result<T, i32> {
        let program = self.with_options::<T>();
        T::read(&mut program.parse_args(args)?).map_err(|message| program.usage_error(&message))
    }
}

/// Returns the arguments of the current program, without its name or that of its multi-call subcommand.
pub fn process_args() -> Vec<OsString> {
    match INVOCATION.get() {
        Some(invocation) => invocation.args.clone(),
        None => std::env::args_os().skip(1).collect(),
    }
}

impl<K: Copy + PartialEq + 'static> CliProgramSpec<K> {
    /// Creates the command-line definition of an administration command (man page section 8) with no options.
    /// Use struct update syntax to set the other fields.
    pub const fn new(name: &'static str, about: &'static str) -> CliProgramSpec<K> {
        CliProgramSpec {
            name,
            about,
            examples: &[],
            flags: &[],
            positionals: &[],
            commands: &[],
            stop_at_first_positional: false,
            version_names: &["--version"],
            version_includes_name: false,
            value_completions: &[],
            usage_exit: 2,
            manual: ManPageContent {
                section: 8,
                description: &[],
                lists: &[],
                see_also: &[],
            },
        }
    }

    /// Runs a short-lived program: initializes the process, parses the command line and calls `work`.
    ///
    /// Returns the exit code from `work`. If `work` fails, prints the error and returns 1.
    pub fn run<E: Display>(&self, work: impl FnOnce(ParsedArgs<K>) -> Result<i32, E>) -> i32 {
        if let Err(e) = startup::init_process() {
            return self.fatal(&format!("cannot open /dev/null: {e}"));
        }
        match self.parse_process_args().map(work) {
            Ok(Ok(exit)) | Err(exit) => exit,
            Ok(Err(e)) => self.fatal(&e),
        }
    }

    /// Prints a fatal error and returns exit code 1.
    pub fn fatal(&self, error: &dyn Display) -> i32 {
        let error = with_os_error_hint(&error.to_string());
        print_stderr(&format!("Fatal error: {error}\n"));
        1
    }

    /// Parses the command line of the current process. If the program has subcommands, the first positional
    /// argument of the result is the subcommand name.
    ///
    /// Returns `Err` with the exit code after printing the help, the version, the man page or a usage error.
    pub fn parse_process_args(&self) -> Result<ParsedArgs<K>, i32> {
        self.parse_args(process_args())
    }

    /// Parses `args`, which must not include the program name. Returns `Err` with the exit code after
    /// printing the help, the version, the man page or a usage error.
    pub fn parse_args(&self, args: Vec<OsString>) -> Result<ParsedArgs<K>, i32> {
        let args: Result<Vec<String>, OsString> = args.into_iter().map(OsString::into_string).collect();
        let args = args.map_err(|arg| self.usage_error(&format!("Argument {arg:?} is not valid UTF-8")))?;
        if let Some(text) = self.generated_documentation(&args) {
            return Err(self.show(&text));
        }
        if args.is_empty() && !self.commands.is_empty() {
            print_stderr(&self.overview_help(&args));
            return Err(self.usage_exit);
        }
        let flags = self.all_flags();
        let grammar = self.grammar(&flags);
        let help = || match self.commands {
            [] => HelpPage {
                program: self.typed_name(),
                arguments: CommandLineGrammar {
                    about: &self.summary(),
                    ..grammar
                }
                .help(),
                examples: self.examples,
                details: self.exit_help(),
            }
            .text(&args),
            _ => self.overview_help(&args),
        };
        match self.handle_outcome(grammar.parse(&args), help)? {
            parsed if parsed.has(BuiltinOrProgramOption::Version) => Err(self.show(&self.version())),
            parsed if self.commands.is_empty() => Ok(without_builtin_options(parsed)),
            parsed => self.parse_subcommand(&parsed.positionals),
        }
    }

    /// Prints a usage error that the caller found after parsing the command line. Returns the exit code for
    /// usage errors.
    pub fn usage_error(&self, message: &str) -> i32 {
        let flags = self.all_flags();
        print_stderr(&self.grammar(&flags).usage_error(message));
        self.usage_exit
    }

    /// Returns the program name for usage lines: `lithos ps` or `lithos_ps`, whichever the user typed.
    fn typed_name(&self) -> &'static str {
        INVOCATION
            .get()
            .map_or(self.name, |invocation| &invocation.typed_name)
    }

    fn grammar<'a>(
        &'a self,
        flags: &'a [CliOption<BuiltinOrProgramOption<K>>],
    ) -> CommandLineGrammar<'a, BuiltinOrProgramOption<K>> {
        let has_commands = !self.commands.is_empty();
        CommandLineGrammar {
            program: self.typed_name(),
            about: self.about,
            flags,
            positionals: if has_commands {
                SUBCOMMAND_POSITIONALS
            } else {
                self.positionals
            },
            stop_at_first_positional: has_commands || self.stop_at_first_positional,
            keep_double_dash: has_commands,
        }
    }

    fn all_flags(&self) -> Vec<CliOption<BuiltinOrProgramOption<K>>> {
        let version = CliOption {
            value: OptionValueKind::StopParsing,
            ..CliOption::new(BuiltinOrProgramOption::Version, self.version_names, VERSION_HELP)
        };
        let program_flags = self
            .flags
            .iter()
            .map(|flag| with_key(flag, BuiltinOrProgramOption::Program(flag.key)));
        program_flags.chain([version]).collect()
    }

    fn parse_subcommand(&self, words: &[String]) -> Result<ParsedArgs<K>, i32> {
        let Some((name, rest)) = words.split_first() else {
            return Err(self.usage_error("A command is required"));
        };
        let Some(command) = self.commands.iter().find(|c| c.name == name) else {
            let known = self.commands.iter().map(|c| c.name);
            let hint = match suggest::closest(name, known.clone()) {
                Some(suggestion) => format!("Did you mean {suggestion}?"),
                None => format!("The commands are {}", known.collect::<Vec<_>>().join(", ")),
            };
            return Err(self.usage_error(&format!("Unknown command {name:?}\nhint: {hint}")));
        };
        let program = format!("{} {name}", self.typed_name());
        let grammar = CommandLineGrammar {
            program: &program,
            about: command.about,
            flags: command.flags,
            positionals: command.positionals,
            // The remaining arguments may be another program's command line, with options of its own.
            stop_at_first_positional: self.stop_at_first_positional
                && command
                    .positionals
                    .iter()
                    .any(|p| p.arity == PositionalArgArity::Rest && p.name == "ARG"),
            keep_double_dash: false,
        };
        let examples = self.examples.iter().copied();
        let help = || {
            HelpPage {
                program: &program,
                arguments: grammar.help(),
                examples: &Vec::from_iter(
                    examples.filter(|line| line.split(' ').take(3).any(|word| word == name)),
                ),
                details: self.subcommand_exit_help(command),
            }
            .text(rest)
        };
        let mut parsed = self.handle_outcome(grammar.parse(rest), help)?;
        parsed.positionals.insert(0, name.clone());
        Ok(parsed)
    }

    fn handle_outcome<T>(
        &self,
        outcome: CliParseResult<T>,
        help: impl FnOnce() -> String,
    ) -> Result<ParsedArgs<T>, i32> {
        match outcome {
            CliParseResult::Help(_) => Err(self.show(&help())),
            CliParseResult::UsageError(text) => {
                print_stderr(&text);
                Err(self.usage_exit)
            }
            CliParseResult::Success(parsed) => Ok(parsed),
        }
    }

    /// Lists the exit codes of `command`. A sentence such as `diff, files: there are differences` applies only to
    /// the subcommands that it names, or to those that have the option that it names.
    fn subcommand_exit_help(&self, command: &CliSubcommandSpec<K>) -> String {
        let applies = |sentence: &&str| {
            let scope = sentence.split_once(": ").map_or("", |(scope, _)| scope);
            let is_named = |command: &CliSubcommandSpec<K>| {
                scope.split([',', ' ']).any(|word| word == command.name)
                    || command.flags.iter().any(|flag| flag.names.contains(&scope))
            };
            is_named(command) || !self.commands.iter().any(is_named)
        };
        let mut rows = Vec::from_iter(self.exit_codes().iter().map(|(code, text)| {
            (
                *code,
                String::from_iter(text.split_inclusive(". ").filter(applies)),
            )
        }));
        rows.retain(|(_, text)| !text.is_empty());
        help_section(
            "Exit codes",
            rows.iter().map(|(code, text)| (*code, text.trim_end())),
        )
    }

    /// Returns the first sentence of the help text, such as `lithos ps shows the containers that lithos
    /// runs.`
    fn summary(&self) -> String {
        format!("{} {}.", self.typed_name(), self.about)
    }

    /// Returns the help text of a program with subcommands. Only `--help-all` adds the options and exit codes.
    fn overview_help(&self, args: &[String]) -> String {
        let name = self.typed_name();
        let mut text = format!("Usage:\n  {name} COMMAND [OPTIONS]\n");
        if !self.flags.is_empty() {
            text += &format!("  {name} [OPTIONS]\n");
        }
        text += &format!("\n{}", wrapped(String::new(), 0, &self.summary()));
        text += &examples_section(self.examples.get(..1).unwrap_or_default());
        text += &self.commands_help();
        if !is_full_help_request(args) {
            return text
                + &format!("`{name} {FULL_HELP_OPTION}` also has the other options and the exit codes.\n");
        }
        let help = CliOption::new(
            BuiltinOrProgramOption::Version,
            &["-h", "--help"],
            HELP_OPTION_HELP,
        );
        let flags = [vec![help], self.all_flags()].concat();
        let terms = flags.iter().map(|flag| match flag.value {
            OptionValueKind::One(value) | OptionValueKind::Many(value) => {
                format!("{} {}", flag.names.join(","), value.to_uppercase())
            }
            OptionValueKind::Flag | OptionValueKind::StopParsing => flag.names.join(","),
        });
        let terms: Vec<String> = terms.collect();
        let options = terms
            .iter()
            .zip(&flags)
            .map(|(term, flag)| (term.as_str(), flag.help));
        text + &help_section("Options without a command", options) + &self.exit_help()
    }

    /// Returns the help section that lists the subcommands.
    fn commands_help(&self) -> String {
        let commands = self.commands.iter().map(|c| (c.name, c.about));
        help_section("Commands (run COMMAND --help for details)", commands)
    }

    /// Returns the help section that lists the exit codes from the man page.
    pub fn exit_help(&self) -> String {
        help_section("Exit codes", self.exit_codes().iter().copied())
    }

    /// Returns the exit codes and their descriptions from the man page's `EXIT STATUS` section.
    fn exit_codes(&self) -> &'static [(&'static str, &'static str)] {
        let list = self
            .manual
            .lists
            .iter()
            .find(|(title, _)| *title == "EXIT STATUS");
        list.map_or(&[], |(_, codes)| codes)
    }

    fn version(&self) -> String {
        let name = if self.version_includes_name { self.name } else { "" };
        format!("{name} {}\n", env!("CARGO_PKG_VERSION"))
            .trim_start()
            .to_string()
    }

    /// Returns the output of `--man-page` or `--completion SHELL`, which `make install` uses. Returns `None`
    /// for other arguments.
    fn generated_documentation(&self, args: &[String]) -> Option<String> {
        match args {
            [option] if option == "--man-page" => Some(manual::page(self)),
            [option, shell] if option == "--completion" => completion::script(self, shell),
            _ => None,
        }
    }

    fn show(&self, text: &str) -> i32 {
        match print(text) {
            Ok(()) => 0,
            Err(e) => {
                print_stderr(&format!("{}: cannot write to stdout: {e}\n", self.name));
                1
            }
        }
    }
}

/// Formats a titled help section of terms and descriptions, in the same layout as the options. Returns an
/// empty string if there are no rows.
pub fn help_section<'a>(title: &str, rows: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let mut text = String::new();
    for (term, meaning) in rows {
        if text.is_empty() {
            text = format!("\n{title}:\n");
        }
        let mut line = format!("  {term:21} ");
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
    for word in words.split(' ') {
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

pub(super) fn with_key<K: Copy, T>(flag: &CliOption<K>, key: T) -> CliOption<T> {
    CliOption {
        key,
        names: flag.names,
        value: flag.value,
        repeat: flag.repeat,
        help: flag.help,
        suggested_names: flag.suggested_names,
        default: flag.default,
        tags: flag.tags,
        completion: flag.completion,
    }
}

fn without_builtin_options<K>(parsed: ParsedArgs<BuiltinOrProgramOption<K>>) -> ParsedArgs<K> {
    let options = parsed.options.into_iter();
    let program_options = options.filter_map(|(key, value)| match key {
        BuiltinOrProgramOption::Program(key) => Some((key, value)),
        BuiltinOrProgramOption::Version => None,
    });
    ParsedArgs {
        options: program_options.collect(),
        positionals: parsed.positionals,
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{SIMPLE_TOOL, SampleProgramOptionKey, TOOL_WITH_COMMANDS};
    use super::*;

    fn read(
        tool: &CliProgramSpec<SampleProgramOptionKey>,
        line: &str,
    ) -> Result<ParsedArgs<SampleProgramOptionKey>, i32> {
        tool.parse_args(line.split_whitespace().map(OsString::from).collect())
    }

    #[test]
    fn returns_program_options_and_handles_builtin_ones() {
        let parsed = read(&SIMPLE_TOOL, "-C a --quiet shop").unwrap();
        assert_eq!(parsed.values(SampleProgramOptionKey::Config), ["a"]);
        assert!(parsed.has(SampleProgramOptionKey::Quiet));
        assert_eq!(parsed.positionals, ["shop"]);
        for (line, exit) in [
            ("--help", 0),
            ("-h", 0),
            ("--version", 0),
            ("--man-page", 0),
            ("--nix", 2),
            ("", 2),
        ] {
            assert_eq!(read(&SIMPLE_TOOL, line).unwrap_err(), exit, "{line}");
        }
        for shell in ["bash", "zsh", "fish"] {
            assert_eq!(
                read(&SIMPLE_TOOL, &format!("--completion {shell}")).unwrap_err(),
                0
            );
        }
        assert_eq!(SIMPLE_TOOL.version(), format!("{}\n", env!("CARGO_PKG_VERSION")));
    }

    #[test]
    fn subcommands_have_their_own_options() {
        let parsed = read(&TOOL_WITH_COMMANDS, "lock -C x").unwrap();
        assert_eq!(parsed.positionals, ["lock"]);
        assert_eq!(parsed.values(SampleProgramOptionKey::Config), ["x"]);
        for (line, exit) in [
            ("-V", 0),
            ("lock --help", 0),
            ("lock --quiet", 1),
            ("-C x lock", 1),
            ("break", 1),
            ("", 1),
        ] {
            assert_eq!(read(&TOOL_WITH_COMMANDS, line).unwrap_err(), exit, "{line}");
        }
        assert_eq!(
            TOOL_WITH_COMMANDS.version(),
            format!("sample_many {}\n", env!("CARGO_PKG_VERSION"))
        );
    }

    #[test]
    fn help_ends_with_the_exit_codes_of_the_manual_page() {
        let codes = "\nExit codes:\n  0                     All is well.\n";
        assert_eq!(SIMPLE_TOOL.exit_help(), codes);
        assert_eq!(TOOL_WITH_COMMANDS.exit_help(), "");
    }

    #[test]
    fn arguments_that_are_not_utf8_are_a_usage_error() {
        use std::os::unix::ffi::OsStringExt;
        let args = vec![OsString::from_vec(vec![b'a', 0xff])];
        assert_eq!(SIMPLE_TOOL.parse_args(args).unwrap_err(), 2);
    }
}
