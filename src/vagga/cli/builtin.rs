//! Defines built-in commands and runs them.

use common::cli::help_screen::HelpPage;
use common::cli::{CliOptions, CliSubcommandSpec, PositionalArg};
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::VaggaProject;

use super::arguments::usage_error;
use super::parser::{ParsedVaggaArgs, VaggaCliParseResult, VaggaCommandLineGrammar};
use super::table::{VaggaCliOptionId, VaggaCliOptionSpec};
use super::{commands, output, project};

/// The built-in commands whose result depends on the variables of a Compose file.
const COMMANDS_WITH_COMPOSE_WARNINGS: [&str; 7] = [
    "build",
    "pull",
    "deploy",
    "dump_config",
    "restart",
    "run",
    "to_lithos",
];
/// The built-in commands that need only the running processes of a project, and not its configuration.
const CONTROL_COMMANDS: [&str; 9] = ["cp", "exec", "kill", "logs", "port", "ps", "stats", "stop", "top"];

/// The function that implements a built-in command. It returns the exit code.
#[derive(Clone, Copy)]
pub enum BuiltinCommandHandler {
    /// A handler that requires a vagga project. Configuration errors are reported before command-line errors.
    Project(fn(&VaggaProject, &VaggaGlobalOptions, &ParsedVaggaArgs) -> Result<u8, VaggaError>),
    /// A handler that also works outside a vagga project.
    Standalone(fn(&VaggaGlobalOptions, &ParsedVaggaArgs) -> Result<u8, VaggaError>),
    /// A handler that parses its own arguments, including `--help`.
    RawArgs(fn(&VaggaGlobalOptions, &[String]) -> Result<u8, VaggaError>),
    Typed(&'static dyn AnyHandler),
}

/// The function that implements a built-in command with the options `T`. It returns the exit code.
pub enum Handler<T> {
    /// A handler that requires a vagga project. Configuration errors are reported before command-line errors.
    Project(fn(&VaggaProject, &VaggaGlobalOptions, T) -> Result<u8, VaggaError>),
    /// A handler that also works outside a vagga project.
    Standalone(fn(&VaggaGlobalOptions, T) -> Result<u8, VaggaError>),
}

/// A [`Handler`] with any type of options.
pub trait AnyHandler {
    fn needs_project(&self) -> bool;
    fn run(
        &self,
        command: &BuiltinCommand,
        globals: &VaggaGlobalOptions,
        parsed: ParsedVaggaArgs,
    ) -> Result<u8, VaggaError>;
}

impl<T: CliOptions> AnyHandler for Handler<T> {
    fn needs_project(&self) -> bool {
        matches!(self, Handler::Project(_))
    }

    fn run(
        &self,
        command: &BuiltinCommand,
        globals: &VaggaGlobalOptions,
        mut parsed: ParsedVaggaArgs,
    ) -> Result<u8, VaggaError> {
        let options = T::read(&mut parsed).map_err(|message| command.usage_failure(&message));
        match self {
            Handler::Project(handler) => handler(&command.load_project(globals)?, globals, options?),
            Handler::Standalone(handler) => handler(globals, options?),
        }
    }
}

/// The definition of a built-in command: its name, help, arguments and handler.
#[derive(Clone, Copy)]
pub struct BuiltinCommand {
    /// The command's name. A leading underscore selects the command even if the project has one of that name.
    pub name: &'static str,
    /// One-line summary, shown in the help and in command listings.
    pub about: &'static str,
    pub handler: BuiltinCommandHandler,
    /// Preformatted paragraphs that follow the options in the help.
    pub details: &'static str,
    /// Example command lines for the help.
    pub examples: &'static [&'static str],
    /// The command's options, apart from `--help`.
    pub flags: &'static [VaggaCliOptionSpec],
    /// The positional arguments, in order.
    pub positionals: &'static [PositionalArg],
    /// Whether option parsing stops at the first positional argument.
    pub stops_at_positional: bool,
    /// Whether all arguments except a leading `--help` are ignored.
    pub ignores_arguments: bool,
    /// Whether shell completion offers the command as soon as the user types `_`. Other built-in commands are
    /// offered only after a letter follows the underscore.
    pub is_common: bool,
    /// Whether the project may also define this name with an underscore, which then takes precedence.
    pub is_overridable: bool,
}

impl BuiltinCommand {
    /// Creates a built-in command whose options are those of its handler.
    pub const fn of<T: CliOptions>(
        name: &'static str,
        about: &'static str,
        handler: &'static Handler<T>,
    ) -> BuiltinCommand {
        BuiltinCommand::new(name, about, BuiltinCommandHandler::Typed(handler))
            .flags(T::FLAGS)
            .positionals(T::POSITIONALS)
    }

    fn load_project(&self, globals: &VaggaGlobalOptions) -> Result<VaggaProject, VaggaError> {
        let project = if CONTROL_COMMANDS.contains(&self.name) {
            project::load_to_control(globals)?
        } else if self.name == commands::down::COMMAND.name {
            commands::down::load_project(globals)?
        } else {
            project::load_checked(globals)?
        };
        if globals.application.is_none() && COMMANDS_WITH_COMPOSE_WARNINGS.contains(&self.name) {
            project.log_compose_warnings();
        }
        Ok(project)
    }

    /// Creates a built-in command without options or positional arguments.
    pub const fn new(
        name: &'static str,
        about: &'static str,
        handler: BuiltinCommandHandler,
    ) -> BuiltinCommand {
        BuiltinCommand {
            name,
            about,
            handler,
            details: "",
            examples: &[],
            flags: &[],
            positionals: &[],
            stops_at_positional: false,
            ignores_arguments: false,
            is_common: true,
            is_overridable: false,
        }
    }

    /// Sets [`Self::is_overridable`], for a name that projects use for their hidden commands.
    pub const fn overridable(self) -> BuiltinCommand {
        BuiltinCommand {
            is_overridable: true,
            ..self
        }
    }

    /// Sets the command lines that the help shows as examples.
    pub const fn examples(self, examples: &'static [&'static str]) -> BuiltinCommand {
        BuiltinCommand { examples, ..self }
    }

    pub const fn details(self, details: &'static str) -> BuiltinCommand {
        BuiltinCommand { details, ..self }
    }

    /// Sets the command's options.
    pub const fn flags(self, flags: &'static [VaggaCliOptionSpec]) -> BuiltinCommand {
        BuiltinCommand { flags, ..self }
    }

    /// Sets the command's positional arguments.
    pub const fn positionals(self, positionals: &'static [PositionalArg]) -> BuiltinCommand {
        BuiltinCommand { positionals, ..self }
    }

    /// Stops option parsing at the first positional argument.
    pub const fn stop_at_positional(self) -> BuiltinCommand {
        BuiltinCommand {
            stops_at_positional: true,
            ..self
        }
    }

    /// Makes the command ignore extra arguments.
    pub const fn ignore_arguments(self) -> BuiltinCommand {
        BuiltinCommand {
            ignores_arguments: true,
            ..self
        }
    }

    /// Hides the command from shell completion until a letter follows the underscore.
    pub const fn uncommon(self) -> BuiltinCommand {
        BuiltinCommand {
            is_common: false,
            ..self
        }
    }

    /// Returns the command among `commands` that `name` means, with or without its underscore.
    pub fn find_typed(commands: &'static [BuiltinCommand], name: &str) -> Option<&'static BuiltinCommand> {
        let name = name.strip_prefix('_').unwrap_or(name);
        commands.iter().find(|b| b.name == name)
    }

    /// Converts this built-in command to the subcommand description that the command-line parser shared by
    /// all tools uses.
    pub const fn command(&self) -> CliSubcommandSpec<VaggaCliOptionId> {
        CliSubcommandSpec {
            name: self.name,
            about: self.about,
            flags: self.flags,
            positionals: self.positionals,
        }
    }

    /// Parses `args`, runs the command and returns its exit code.
    pub fn run(&self, globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
        match (self.handler, self.parse(args)) {
            (BuiltinCommandHandler::RawArgs(handler), _) => handler(globals, args),
            (_, VaggaCliParseResult::Help(text)) => output::out(&text),
            (BuiltinCommandHandler::Standalone(handler), VaggaCliParseResult::Success(parsed)) => {
                handler(globals, &parsed)
            }
            (BuiltinCommandHandler::Standalone(_), VaggaCliParseResult::UsageError(text)) => {
                Err(usage_error(text))
            }
            (BuiltinCommandHandler::Project(handler), VaggaCliParseResult::Success(parsed)) => {
                handler(&self.load_project(globals)?, globals, &parsed)
            }
            (BuiltinCommandHandler::Typed(handler), VaggaCliParseResult::Success(parsed)) => {
                handler.run(self, globals, parsed)
            }
            (BuiltinCommandHandler::Typed(handler), VaggaCliParseResult::UsageError(text)) => {
                if handler.needs_project() {
                    project::load_to_describe(globals)?;
                }
                Err(usage_error(text))
            }
            (BuiltinCommandHandler::Project(_), VaggaCliParseResult::UsageError(text)) => {
                project::load_to_describe(globals).and(Err(usage_error(text)))
            }
        }
    }

    /// Parses the command's arguments.
    pub fn parse(&self, args: &[String]) -> VaggaCliParseResult {
        if commands::is_help_request(args) {
            return VaggaCliParseResult::Help(self.help(args));
        }
        if self.ignores_arguments {
            return VaggaCliParseResult::Success(ParsedVaggaArgs::default());
        }
        match self.with_grammar(|grammar| grammar.parse(args)) {
            VaggaCliParseResult::Help(_) => VaggaCliParseResult::Help(self.help(args)),
            outcome => outcome,
        }
    }

    /// Returns the help that `args` requests.
    pub fn help(&self, args: &[String]) -> String {
        let mut arguments = self.with_grammar(|grammar| grammar.help());
        let remote = BuiltinCommand::find_typed(commands::application::WITH_ON, self.name);
        if remote.is_some_and(|remote| remote.about != self.about) {
            let note = format!(
                "For a deployed application, see `vagga {} --on shop --help`.",
                self.name
            );
            // The description is the second paragraph.
            let end = arguments
                .match_indices("\n\n")
                .nth(1)
                .map_or(arguments.len(), |(index, _)| index);
            arguments.insert_str(end, &format!("\n{note}"));
        }
        let is_remote = self.examples.iter().all(|example| example.contains(" --on "));
        let page = HelpPage {
            program: &format!("vagga {}{}", self.name, if is_remote { " --on APP" } else { "" }),
            arguments,
            examples: self.examples,
            details: self.details.into(),
        };
        page.text(args)
    }

    /// Returns a usage error for a problem that the argument parser cannot detect.
    pub fn usage_failure(&self, message: &str) -> VaggaError {
        usage_error(self.with_grammar(|grammar| grammar.usage_error(message)))
    }

    fn with_grammar<T>(&self, f: impl FnOnce(&VaggaCommandLineGrammar<'_>) -> T) -> T {
        f(&VaggaCommandLineGrammar {
            program: &format!("vagga {}", self.name),
            about: self.about,
            flags: self.flags,
            positionals: self.positionals,
            stop_at_first_positional: self.stops_at_positional,
            keep_double_dash: false,
        })
    }
}
