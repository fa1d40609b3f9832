//! Defines built-in commands and runs them.

use common::cli::help_screen::HelpPage;
use common::cli::{CliOption, CliOptions, CliSubcommandSpec, EarlyExit, PositionalArg};
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::VaggaProject;

use super::arguments::usage_error;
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

/// The function that implements a built-in command with the options `T`. It returns the exit code.
pub enum Handler<T> {
    /// A handler that requires a vagga project. Configuration errors are reported before command-line errors.
    Project(fn(&VaggaProject, &VaggaGlobalOptions, T) -> Result<u8, VaggaError>),
    /// A handler that also works outside a vagga project.
    Standalone(fn(&VaggaGlobalOptions, T) -> Result<u8, VaggaError>),
    /// A handler that parses its own arguments, including `--help`. `T` describes them for the help.
    RawArgs(fn(&VaggaGlobalOptions, &[String]) -> Result<u8, VaggaError>),
}

/// A [`Handler`] with any type of options.
pub trait AnyHandler {
    /// Parses `args`, runs `command` and returns its exit code.
    fn run(
        &self,
        command: &BuiltinCommand,
        globals: &VaggaGlobalOptions,
        args: &[String],
    ) -> Result<u8, VaggaError>;
}

impl<T: CliOptions> AnyHandler for Handler<T> {
    fn run(
        &self,
        command: &BuiltinCommand,
        globals: &VaggaGlobalOptions,
        args: &[String],
    ) -> Result<u8, VaggaError> {
        match (self, command.read(args)) {
            (Handler::RawArgs(handler), _) => handler(globals, args),
            (_, Err(EarlyExit::Help)) => output::out(&command.help(args)),
            (Handler::Standalone(handler), Ok(options)) => handler(globals, options),
            (Handler::Standalone(_), Err(EarlyExit::UsageError(text))) => Err(usage_error(text)),
            (Handler::Project(handler), Ok(options)) => {
                handler(&command.load_project(globals)?, globals, options)
            }
            (Handler::Project(_), Err(EarlyExit::UsageError(text))) => {
                project::load_to_describe(globals).and(Err(usage_error(text)))
            }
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
    pub handler: &'static dyn AnyHandler,
    /// Preformatted paragraphs that follow the options in the help.
    pub details: &'static str,
    /// Example command lines for the help.
    pub examples: &'static [&'static str],
    /// The command's options, apart from `--help`.
    pub flags: &'static [CliOption],
    /// The positional arguments, in order.
    pub positionals: &'static [PositionalArg],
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
    pub const fn new<T: CliOptions>(
        name: &'static str,
        about: &'static str,
        handler: &'static Handler<T>,
    ) -> BuiltinCommand {
        BuiltinCommand {
            name,
            about,
            handler,
            details: "",
            examples: &[],
            flags: T::FLAGS,
            positionals: T::POSITIONALS,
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
    pub const fn spec(&self) -> CliSubcommandSpec {
        CliSubcommandSpec {
            name: self.name,
            about: self.about,
            flags: self.flags,
            positionals: self.positionals,
        }
    }

    pub fn stops_at_positional(&self) -> bool {
        self.spec().grammar(self.name).stops_at_positional()
    }

    /// Parses `args`, runs the command and returns its exit code.
    pub fn run(&self, globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
        self.handler.run(self, globals, args)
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

    /// Parses the command's arguments.
    pub fn read<T: CliOptions>(&self, args: &[String]) -> Result<T, EarlyExit> {
        if commands::is_help_request(args) {
            return Err(EarlyExit::Help);
        }
        let args = if self.ignores_arguments { &[] } else { args };
        self.spec().grammar(&self.program()).read(args)
    }

    /// Returns the help that `args` requests.
    pub fn help(&self, args: &[String]) -> String {
        let program = self.program();
        let is_remote = self.examples.iter().all(|example| example.contains(" --on "));
        let mut page = HelpPage {
            program: &format!("{program}{}", if is_remote { " --on APP" } else { "" }),
            examples: self.examples,
            details: self.details.into(),
            ..HelpPage::new(self.spec().grammar(&program), self.about)
        };
        let remote = BuiltinCommand::find_typed(commands::application::WITH_ON, self.name);
        if remote.is_some_and(|remote| remote.about != self.about) {
            page.description += &format!("For a deployed application, see `{program} --on shop --help`.\n");
        }
        page.text(args)
    }

    /// Returns a usage error for a problem that the argument parser cannot detect.
    pub fn usage_failure(&self, message: &str) -> VaggaError {
        usage_error(self.spec().grammar(&self.program()).usage_error(message))
    }

    fn program(&self) -> String {
        format!("vagga {}", self.name)
    }
}
