//! Runs the programs of a multi-call executable as subcommands, such as `lithos ps` for `lithos_ps`.

use std::ffi::{CString, OsString};
use std::sync::OnceLock;

use sys::process;

use super::output::print_stderr;
use super::{
    CliProgramSpec, CliSubcommandSpec, PositionalArg, PositionalArgArity, ShellCompletionKind, positional,
    process_args,
};

/// The command line of a program that runs as a subcommand.
#[derive(Debug)]
pub(super) struct SubcommandInvocation {
    /// The program name for usage lines, as the user typed it: `lithos ps`.
    pub typed_name: String,
    /// The arguments after the subcommand name.
    pub args: Vec<OsString>,
}

/// The command line of the program, if it runs as a subcommand (`lithos ps`). Unset if the program was
/// started under its own name (`lithos_ps`).
pub(super) static INVOCATION: OnceLock<SubcommandInvocation> = OnceLock::new();

/// A program of a multi-call executable that is also available as a subcommand.
#[derive(Debug, Clone, Copy)]
pub struct MulticallSubcommand {
    /// The subcommand name, such as `ps`.
    pub name: &'static str,
    /// One-line description for the list of commands, without a final period.
    pub about: &'static str,
    pub tool: &'static CliProgramSpec,
    /// The program's entry point, which returns the exit code.
    pub main: fn() -> i32,
}

impl MulticallSubcommand {
    /// Runs the program in the current process. `parent` is the name of the parent command, such as `lithos`.
    pub fn run(&self, parent: &str, args: &[OsString]) -> i32 {
        let typed_name = format!("{parent} {}", self.name);
        run_as(self.tool.name, &typed_name, args, self.main)
    }

    /// Replaces the current process with the program's own executable, which is installed in the same
    /// directory.
    ///
    /// Daemons must be started with this method and not with `run`, for two reasons. A daemon re-executes
    /// `/proc/self/exe` with its original arguments. Also, other programs, including older releases,
    /// recognize a daemon by its process name and command line.
    pub fn exec(&self, parent: &str, args: &[OsString]) -> i32 {
        let tool = self.tool;
        set_invocation(&format!("{parent} {}", self.name), args);
        // Handle `--help` and usage errors before `exec`. After `exec`, the messages could no longer show the
        // command name as the user typed it.
        if let Err(exit) = tool.check(process_args()) {
            return exit;
        }
        let path = match std::env::current_exe() {
            Ok(current_exe) => current_exe.with_file_name(tool.name),
            Err(e) => {
                return tool.fatal(&format!(
                    "cannot locate the {parent} executable: {e}; check that /proc is mounted"
                ));
            }
        };
        let argv = [&[path.clone().into()], args].concat();
        let environment: Vec<_> = std::env::vars_os().collect();
        let error = process::exec(&path, &argv, &environment);
        print_stderr(&format!(
            "Fatal error: cannot execute {}: {error}\nhint: {} must be a hard link to {parent} in the same directory\n",
            path.display(),
            tool.name
        ));
        127
    }

    /// Returns the description of this subcommand for the parent command's help, man page and completions.
    ///
    /// The subcommand may have its own subcommands, such as `encrypt` in `lithos crypt encrypt`. The nested
    /// subcommands are described as one positional argument, and their options are merged into one list.
    fn command(&self) -> CliSubcommandSpec {
        let tool = self.tool;
        let mut flags = tool.flags.to_vec();
        for flag in tool.commands.iter().flat_map(|command| command.flags) {
            if flags.iter().all(|existing| existing.names != flag.names) {
                flags.push(*flag);
            }
        }
        let nested: Vec<&str> = tool.commands.iter().map(|command| command.name).collect();
        let positionals = if nested.is_empty() {
            tool.positionals
        } else {
            let verb = positional("command")
                .help(format!("One of {}", nested.join(", ")).leak())
                .complete(ShellCompletionKind::Words(nested.leak()));
            let mut arguments = tool
                .commands
                .iter()
                .filter_map(|command| command.positionals.first());
            let object =
                arguments.find(|argument| matches!(argument.completion, ShellCompletionKind::OutputOf(_)));
            let object = object.map(|argument| PositionalArg {
                arity: PositionalArgArity::Optional,
                ..*argument
            });
            Vec::from_iter([verb].into_iter().chain(object)).leak()
        };
        CliSubcommandSpec {
            name: self.name,
            about: self.about,
            flags: flags.leak(),
            positionals,
        }
    }
}

/// Calls `main` as if `program` had been started with `args`. Usage lines show `typed_name`.
pub fn run_as(program: &str, typed_name: &str, args: &[OsString], main: fn() -> i32) -> i32 {
    set_invocation(typed_name, args);
    // Set the process name to that of the program being run. `lithos_ps` recognizes `lithos_cmd` processes by
    // their name, and `verwalter deploy` must not be mistaken for the `verwalter` daemon.
    if let Ok(name) = CString::new(program) {
        let _ = nix::sys::prctl::set_name(&name);
    }
    main()
}

fn set_invocation(typed_name: &str, args: &[OsString]) {
    INVOCATION.get_or_init(|| SubcommandInvocation {
        typed_name: typed_name.to_string(),
        args: args.to_vec(),
    });
}

/// Returns whether `args` requests the help, the man page or a completion script of the parent command.
pub fn requests_documentation(args: &[OsString]) -> bool {
    let options = ["-h", "--help", "--help-all", "--man-page", "--completion"];
    args.first()
        .is_some_and(|first| options.iter().any(|option| first == option))
}

// Command-line definitions hold `'static` slices, so combining definitions leaks a few kilobytes once per
// process.
impl CliProgramSpec {
    /// Adds `subcommands` to the help, man page and shell completions. If a command with the same name is
    /// already defined, the new subcommand replaces it and inherits its options.
    pub fn with_subcommands(self, subcommands: &[MulticallSubcommand]) -> CliProgramSpec {
        let mut commands = self.commands.to_vec();
        for subcommand in subcommands {
            let mut command = subcommand.command();
            if let Some(index) = commands.iter().position(|existing| existing.name == command.name) {
                command.flags = [commands.remove(index).flags, command.flags].concat().leak();
            }
            commands.push(command);
        }
        CliProgramSpec {
            commands: commands.leak(),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{SIMPLE_TOOL, TOOL_WITH_COMMANDS};
    use super::*;

    #[test]
    fn subcommands_contribute_options_and_nested_commands() {
        let subcommand = |name, tool| MulticallSubcommand {
            name,
            about: "",
            tool,
            main: || 0,
        };
        let parent = TOOL_WITH_COMMANDS.with_subcommands(&[
            subcommand("unlock", &SIMPLE_TOOL),
            subcommand("box", &TOOL_WITH_COMMANDS),
        ]);
        let [lock, unlock, nested] = parent.commands else {
            panic!("{:?}", parent.commands);
        };
        assert_eq!([lock.name, unlock.name, nested.name], ["lock", "unlock", "box"]);
        assert_eq!(unlock.flags.len(), 1 + SIMPLE_TOOL.flags.len());
        assert_eq!(unlock.positionals, SIMPLE_TOOL.positionals);
        assert_eq!(nested.flags.len(), 2);
        assert_eq!(
            nested.positionals[0].completion,
            ShellCompletionKind::Words(&["lock", "unlock"])
        );
    }
}
