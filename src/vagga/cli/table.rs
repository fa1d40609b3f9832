//! The table of vagga's options and built-in commands. The parser, help, listings, shell completion and man
//! page are generated from it.

pub use common::application::command_line::JSON;
use common::cli::{
    CliOption, CliOptions, CliProgramSpec, CliSubcommandSpec, CommandLineGrammar, GivenOptions,
    ShellCompletionKind, flag, option, options, positional,
};
use vagga_base::options::{ContainerRebuildPolicy, VaggaGlobalOptions};
use vagga_run::UpOptions;
pub use vagga_run::up_options::{RUNNING, StopTimeout};

use super::commands::ALL;
use super::manual::MANUAL;

/// Completes the name of any container.
pub const CONTAINERS: ShellCompletionKind = ShellCompletionKind::Dynamic("container");
/// Completes the name of a container that can run programs.
pub const RUNNABLE: ShellCompletionKind = ShellCompletionKind::Dynamic("container to run in");
/// Completes the name of a service.
pub const SERVICES: ShellCompletionKind = common::application::command_line::SERVICE_NAMES;
/// Completes the name of a project command or built-in command.
pub const COMMANDS: ShellCompletionKind = ShellCompletionKind::Dynamic("command");

/// Declares an option of Docker Compose that does not change the outcome of its command.
pub const fn ignored(option: CliOption) -> CliOption {
    option
        .help("Accepted for Compose compatibility; has no effect")
        .suggest_first(0)
}

pub const WAIT: CliOption =
    flag(&["--wait"]).help("Like --detach, but wait until the services are ready or healthy");

options! {
    /// The options of a service group (`!Supervise` command) that does not define its own in the `options` key.
    pub struct GroupOptions {
        /// Run only the services with these names or tags
        only: Vec<String> = option(&["--only"], "PROCESS_NAME").many(),
        /// Skip the services with these names or tags
        exclude: Vec<String> = option(&["--exclude"], "PROCESS_NAME").many(),
        build_mode: Option<ContainerRebuildPolicy>,
    }

    /// The options of a group with `mode: keep-running`.
    pub struct KeepRunningOptions {
        /// Start the services of a keep-running group in the background
        detach: bool = flag(&["-d", "--detach"]),
        wait: bool = WAIT,
        up: UpOptions,
        _menu: Option<()> = ignored(option(&["--menu"], "false")) => no_menu,
        _attach_dependencies: bool = ignored(flag(&["--attach-dependencies"])),
        _log_format: bool = ignored(flag(&["--no-color", "--no-log-prefix", "--timestamps"])),
        _quiet: bool = ignored(flag(&["--quiet-pull", "--quiet-build"])),
        group: GroupOptions,
    }

    /// The options that precede the command name, and the rest of the command line.
    pub struct GlobalOptions {
        /// Show the version and exit
        version: bool = flag(&["-V", "--version"]),
        globals: VaggaGlobalOptions,
        /// Accepted for Compose compatibility, without effect
        _settings: Option<String> = option(&["--ansi", "--progress", "--parallel"], "VALUE").suggest_first(0),
        /// Accepted for Compose compatibility, without effect
        _flags: bool = flag(&["--no-ansi", "--compatibility"]).suggest_first(0),
        given: GivenOptions,
        /// A project command or a built-in command (default: list the project's commands)
        command: Option<String> = positional("command").complete(COMMANDS),
        /// Arguments for the command
        args: Vec<String> = positional("args"),
    }
}

fn no_menu(text: &str) -> Result<(), &'static str> {
    match text {
        "false" => Ok(()),
        _ => Err("vagga has no menu; write --menu=false"),
    }
}

pub const GLOBAL_GRAMMAR: CommandLineGrammar<'static> = CommandLineGrammar {
    has_subcommands: true,
    ..CommandLineGrammar::of::<GlobalOptions>("vagga")
};

/// The description of vagga from which the help and the man page are generated.
pub const TOOL: CliProgramSpec = CliProgramSpec {
    // The manual lists `--version` last.
    flags: GlobalOptions::FLAGS.split_at(1).1,
    commands: &BUILT_IN,
    version_names: GlobalOptions::FLAGS[0].names,
    manual: MANUAL,
    ..CliProgramSpec::of::<GlobalOptions>(
        "vagga",
        "runs a project's commands in rootless containers, which it builds on demand",
    )
};

const BUILT_IN: [CliSubcommandSpec; ALL.len()] = {
    let mut all = [ALL[0].spec(); ALL.len()];
    let mut n = 0;
    while n < all.len() {
        all[n] = ALL[n].spec();
        n += 1;
    }
    all
};

#[cfg(test)]
mod tests {
    use common::cli::PositionalArgArity;

    use super::*;

    #[test]
    fn names_are_unique_and_options_well_formed() {
        let mut names: Vec<&str> = ALL.iter().map(|b| b.name).collect();
        assert!(names.iter().all(|n| !n.starts_with('_')));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ALL.len());
        let lists = ALL.iter().map(|b| b.flags);
        for flags in lists.chain([GlobalOptions::FLAGS, KeepRunningOptions::FLAGS]) {
            let all: Vec<&str> = flags.iter().flat_map(|f| f.names).copied().collect();
            for name in &all {
                let long = name.starts_with("--") && name.len() > 3;
                let short = name.len() == 2 && name.starts_with('-') && *name != "--";
                assert!(long || short, "{name}");
                assert_eq!(all.iter().filter(|n| *n == name).count(), 1, "{name} twice");
                assert!(!["-h", "--help"].contains(name), "the parser adds --help");
            }
        }
    }

    #[test]
    fn only_the_last_positional_is_a_list() {
        for b in ALL {
            let lists = b
                .positionals
                .iter()
                .rev()
                .skip(1)
                .filter(|p| p.arity == PositionalArgArity::Rest);
            assert_eq!(lists.count(), 0, "{}", b.name);
        }
    }
}
