//! Sample command-line definitions for the tests of the `cli` module.

use super::ShellCompletionKind::{Files, NamesIn};
use super::{CliProgramSpec, ManPageContent, flag, option, options, positional};

options! {
    pub struct LockOptions {
        /// Read this file's 'text'
        config: Option<String> = option(&["-C", "--config"], "FILE").complete(Files),
    }

    pub struct UnlockOptions {
        /// Say nothing
        quiet: bool = flag(&["--quiet"]),
    }

    pub struct SimpleOptions {
        lock: LockOptions,
        unlock: UnlockOptions,
        /// Name of the sandbox
        sandbox: String = positional("sandbox").complete(NamesIn("/etc/sample", ".yaml")),
        /// Arguments
        args: Vec<String> = positional("args").command_line(),
    }
}

options! {
    pub enum SampleCommand {
        /// Locks the box
        "lock" => Lock(LockOptions),
        /// Unlocks the box
        "unlock" => Unlock(UnlockOptions),
    }
}

/// A sample program with positional arguments.
pub const SIMPLE_TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &["First paragraph.", "Second one."],
        lists: &[("EXIT STATUS", &[("0", "All is well.")])],
        see_also: &["sample_many(1)"],
    },
    ..CliProgramSpec::of::<SimpleOptions>("sample_one", "shows the text of a sandbox")
};

/// A sample program with subcommands.
pub const TOOL_WITH_COMMANDS: CliProgramSpec = CliProgramSpec {
    version_names: &["-V", "--version"],
    version_includes_name: true,
    usage_exit: 1,
    ..CliProgramSpec::of::<SampleCommand>("sample_many", "locks boxes")
};
