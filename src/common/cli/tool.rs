//! The command-line definition of a program.
//!
//! This module also handles the options that every program has: `--help`, `--version`, `--man-page` and
//! `--completion`. The last two print the man page and the shell completion scripts during installation.

use std::ffi::OsString;
use std::fmt::Display;

use sys::error_hint::with_os_error_hint;
use sys::startup;

use super::help_screen::{
    FULL_HELP_OPTION, HelpPage, examples_section, is_full_help_request, option_row, wrapped,
};
use super::output::{print, print_stderr};
use super::subcommand::INVOCATION;
use super::{
    CliOption, CliOptions, CommandLineGrammar, EarlyExit, OptionValueKind, ParsedArgs, PositionalArg,
    completion, flag, help_section, manual, options, positional,
};
use crate::config::suggest;

/// The declaration of a subcommand, such as `lithos_crypt encrypt`.
#[derive(Debug, Clone, Copy)]
pub struct CliSubcommandSpec {
    pub name: &'static str,
    /// One-sentence description, without a final period.
    pub about: &'static str,
    /// The accepted options, excluding `--help`.
    pub flags: &'static [CliOption],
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
pub struct CliProgramSpec {
    /// Name of the executable.
    pub name: &'static str,
    /// Description that follows the program name in a sentence, without a final period, such as `lists the
    /// running containers`.
    pub about: &'static str,
    /// Command lines for the help. That of a subcommand shows the ones that have its name.
    pub examples: &'static [&'static str],
    /// The accepted options, excluding `--help` and `--version`.
    pub flags: &'static [CliOption],
    /// The positional arguments. Empty if the program has subcommands.
    pub positionals: &'static [PositionalArg],
    /// The subcommands, if any.
    pub commands: &'static [CliSubcommandSpec],
    /// Names of the option that prints the version.
    pub version_names: &'static [&'static str],
    /// Whether the version output starts with the program name.
    pub version_includes_name: bool,
    /// Exit code for an invalid command line.
    pub usage_exit: i32,
    /// Content that appears only in the man page.
    pub manual: ManPageContent,
}

pub(super) const HELP: CliOption = flag(&["-h", "--help"]).help("Show this help and exit");
/// Differs from the key of every option that a program declares.
const VERSION_KEY: &str = "version";

options! {
    struct SubcommandLine {
        /// The command to run
        command: String = positional("command"),
        /// Options and arguments for the command
        args: Vec<String> = positional("args"),
    }
}

impl CliSubcommandSpec {
    pub const fn of<T: CliOptions>(name: &'static str, about: &'static str) -> CliSubcommandSpec {
        CliSubcommandSpec {
            name,
            about,
            flags: T::FLAGS,
            positionals: T::POSITIONALS,
        }
    }

    /// `program` is the command's name for usage lines.
    pub fn grammar<'a>(&self, program: &'a str) -> CommandLineGrammar<'a> {
        CommandLineGrammar {
            program,
            flags: self.flags,
            positionals: self.positionals,
            has_subcommands: false,
        }
    }
}

impl CliProgramSpec {
    /// Creates the definition of an administration command (man page section 8) whose command line is `T`. Use
    /// struct update syntax to set the other fields.
    pub const fn of<T: CliOptions>(name: &'static str, about: &'static str) -> CliProgramSpec {
        CliProgramSpec {
            name,
            about,
            examples: &[],
            flags: T::FLAGS,
            positionals: T::POSITIONALS,
            commands: T::COMMANDS,
            version_names: &["--version"],
            version_includes_name: false,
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
        let program = CliProgramSpec {
            flags: T::FLAGS,
            positionals: T::POSITIONALS,
            commands: T::COMMANDS,
            ..*self
        };
        T::read(&mut program.parse_words(args)?).map_err(|message| program.usage_error(&message))
    }

    /// Like [`Self::parse`], for a definition that combines several programs and so has no type.
    pub fn check(&self, args: Vec<OsString>) -> Result<(), i32> {
        self.parse_words(args).map(drop)
    }

    /// Prints a fatal error and returns exit code 1.
    pub fn fatal(&self, error: &dyn Display) -> i32 {
        let error = with_os_error_hint(&error.to_string());
        print_stderr(&format!("Fatal error: {error}\n"));
        1
    }

    /// If the program has subcommands, the first positional argument of the result is the subcommand's name.
    pub(super) fn parse_words(&self, args: Vec<OsString>) -> Result<ParsedArgs, i32> {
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
                examples: self.examples,
                details: self.exit_help(),
                ..HelpPage::new(grammar, &self.summary())
            }
            .text(&args),
            _ => self.overview_help(&args),
        };
        let mut parsed = grammar.parse(&args).map_err(|exit| self.exit_early(exit, help))?;
        if parsed.options.iter().any(|(key, _)| *key == VERSION_KEY) {
            return Err(self.show(&self.version()));
        }
        if self.commands.is_empty() {
            return Ok(parsed);
        }
        let line = SubcommandLine::read(&mut parsed).map_err(|message| self.usage_error(&message))?;
        self.parse_subcommand(&line.command, &line.args)
    }

    /// Prints a usage error that the caller found after parsing the command line. Returns the exit code for
    /// usage errors.
    pub fn usage_error(&self, message: &str) -> i32 {
        print_stderr(&self.grammar(&self.all_flags()).usage_error(message));
        self.usage_exit
    }

    /// Returns the program name for usage lines: `lithos ps` or `lithos_ps`, whichever the user typed.
    fn typed_name(&self) -> &'static str {
        INVOCATION
            .get()
            .map_or(self.name, |invocation| &invocation.typed_name)
    }

    fn grammar<'a>(&self, flags: &'a [CliOption]) -> CommandLineGrammar<'a> {
        let has_subcommands = !self.commands.is_empty();
        CommandLineGrammar {
            program: self.typed_name(),
            flags,
            positionals: if has_subcommands {
                SubcommandLine::POSITIONALS
            } else {
                self.positionals
            },
            has_subcommands,
        }
    }

    pub(super) fn version_option(&self) -> CliOption {
        CliOption {
            key: VERSION_KEY,
            value: OptionValueKind::StopParsing,
            ..flag(self.version_names).help("Show the version and exit")
        }
    }

    fn all_flags(&self) -> Vec<CliOption> {
        [self.flags, &[self.version_option()]].concat()
    }

    fn parse_subcommand(&self, name: &str, args: &[String]) -> Result<ParsedArgs, i32> {
        let Some(command) = self.commands.iter().find(|c| c.name == name) else {
            let known = self.commands.iter().map(|c| c.name);
            let hint = match suggest::closest(name, known.clone()) {
                Some(suggestion) => format!("Did you mean {suggestion}?"),
                None => format!("The commands are {}", known.collect::<Vec<_>>().join(", ")),
            };
            return Err(self.usage_error(&format!("Unknown command {name:?}\nhint: {hint}")));
        };
        let program = format!("{} {name}", self.typed_name());
        let grammar = command.grammar(&program);
        let examples = self.examples.iter().copied();
        let help = || {
            HelpPage {
                examples: &Vec::from_iter(
                    examples.filter(|line| line.split(' ').take(3).any(|word| word == name)),
                ),
                details: self.subcommand_exit_help(command),
                ..HelpPage::new(grammar, command.about)
            }
            .text(args)
        };
        let mut parsed = grammar.parse(args).map_err(|exit| self.exit_early(exit, help))?;
        parsed.positionals.insert(0, name.into());
        Ok(parsed)
    }

    /// Prints the help or the usage error, and returns the exit code.
    fn exit_early(&self, exit: EarlyExit, help: impl FnOnce() -> String) -> i32 {
        match exit {
            EarlyExit::Help => self.show(&help()),
            EarlyExit::UsageError(text) => {
                print_stderr(&text);
                self.usage_exit
            }
        }
    }

    /// Lists the exit codes of `command`. A sentence such as `diff, files: there are differences` applies only to
    /// the subcommands that it names, or to those that have the option that it names.
    fn subcommand_exit_help(&self, command: &CliSubcommandSpec) -> String {
        let applies = |sentence: &&str| {
            let scope = sentence.split_once(": ").map_or("", |(scope, _)| scope);
            let is_named = |command: &CliSubcommandSpec| {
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
        let flags = [vec![HELP], self.all_flags()].concat();
        let options = flags.iter().map(|flag| match flag.placeholder() {
            Some(value) => (
                format!("{} {}", flag.names.join(","), value.to_uppercase()),
                flag.help,
            ),
            None => option_row(flag),
        });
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

/// Returns the arguments of the current program, without its name or that of its multi-call subcommand.
pub fn process_args() -> Vec<OsString> {
    match INVOCATION.get() {
        Some(invocation) => invocation.args.clone(),
        None => std::env::args_os().skip(1).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{SIMPLE_TOOL, SampleCommand, SimpleOptions, TOOL_WITH_COMMANDS};
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    fn read(tool: &CliProgramSpec, line: &str) -> Result<(), i32> {
        tool.check(words(line))
    }

    #[test]
    fn returns_program_options_and_handles_builtin_ones() {
        let options: SimpleOptions = SIMPLE_TOOL.parse(words("-C a --quiet shop -x")).unwrap();
        assert_eq!(options.lock.config.unwrap(), "a");
        assert!(options.unlock.quiet);
        assert_eq!(options.sandbox, "shop");
        assert_eq!(options.args, ["-x"]);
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
        let command = TOOL_WITH_COMMANDS.parse(words("lock -C x")).unwrap();
        assert!(matches!(command, SampleCommand::Lock(lock) if lock.config.as_deref() == Some("x")));
        let command = TOOL_WITH_COMMANDS.parse(words("unlock --quiet")).unwrap();
        assert!(matches!(command, SampleCommand::Unlock(unlock) if unlock.quiet));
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
        assert_eq!(SIMPLE_TOOL.check(args).unwrap_err(), 2);
    }
}
