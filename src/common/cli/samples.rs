//! Sample command-line definitions for the tests of the `cli` module.

use super::{
    CliOption, CliProgramSpec, CliSubcommandSpec, ManPageContent, PositionalArg, PositionalArgArity,
    ShellCompletionKind,
};

/// Option keys of the sample programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SampleProgramOptionKey {
    Config,
    Quiet,
}

const CONFIG: CliOption<SampleProgramOptionKey> = CliOption::new(
    SampleProgramOptionKey::Config,
    &["-C", "--config"],
    "Read this file's 'text'",
)
.takes("FILE");
const QUIET: CliOption<SampleProgramOptionKey> =
    CliOption::new(SampleProgramOptionKey::Quiet, &["--quiet"], "Say nothing");

/// A sample program with positional arguments.
pub const SIMPLE_TOOL: CliProgramSpec<SampleProgramOptionKey> = CliProgramSpec {
    flags: &[CONFIG, QUIET],
    positionals: &[
        PositionalArg {
            name: "sandbox",
            arity: PositionalArgArity::Required,
            help: "Name of the sandbox",
            completion: ShellCompletionKind::NamesIn("/etc/sample", ".yaml"),
        },
        PositionalArg {
            name: "args",
            arity: PositionalArgArity::Rest,
            help: "Arguments",
            completion: ShellCompletionKind::Nothing,
        },
    ],
    stop_at_first_positional: true,
    value_completions: &[("FILE", ShellCompletionKind::Files)],
    manual: ManPageContent {
        section: 8,
        description: &["First paragraph.", "Second one."],
        lists: &[("EXIT STATUS", &[("0", "All is well.")])],
        see_also: &["sample_many(1)"],
    },
    ..CliProgramSpec::new("sample_one", "shows the text of a sandbox")
};

/// A sample program with subcommands.
pub const TOOL_WITH_COMMANDS: CliProgramSpec<SampleProgramOptionKey> = CliProgramSpec {
    commands: &[
        CliSubcommandSpec {
            name: "lock",
            about: "Locks the box",
            flags: &[CONFIG],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "unlock",
            about: "Unlocks the box",
            flags: &[QUIET],
            positionals: &[],
        },
    ],
    version_names: &["-V", "--version"],
    version_includes_name: true,
    value_completions: &[("FILE", ShellCompletionKind::Files)],
    usage_exit: 1,
    ..CliProgramSpec::new("sample_many", "locks boxes")
};
