//! Sample command-line definitions for the tests of the `cli` module.

use super::{
    CliCommand, CliDefinition, CliOption, CompletionSource, ManPageContent, PositionalArg, PositionalArity,
};

/// Option keys of the sample programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum SampleOptionKey {
    Config,
    Quiet,
}

const CONFIG: CliOption<SampleOptionKey> = CliOption::new(
    SampleOptionKey::Config,
    &["-C", "--config"],
    "Read this file's 'text'",
)
.takes("FILE");
const QUIET: CliOption<SampleOptionKey> = CliOption::new(SampleOptionKey::Quiet, &["--quiet"], "Say nothing");

/// A sample program with positional arguments.
pub const SIMPLE_TOOL: CliDefinition<SampleOptionKey> = CliDefinition {
    flags: &[CONFIG, QUIET],
    positionals: &[
        PositionalArg {
            name: "sandbox",
            arity: PositionalArity::Required,
            help: "Name of the sandbox",
            completion: CompletionSource::NamesIn("/etc/sample", ".yaml"),
        },
        PositionalArg {
            name: "args",
            arity: PositionalArity::Rest,
            help: "Arguments",
            completion: CompletionSource::Nothing,
        },
    ],
    stop_at_first_positional: true,
    value_completions: &[("FILE", CompletionSource::Files)],
    manual: ManPageContent {
        section: 8,
        description: &["First paragraph.", "Second one."],
        lists: &[("EXIT STATUS", &[("0", "All is well.")])],
        see_also: &["sample_many(1)"],
    },
    ..CliDefinition::new("sample_one", "shows the text of a sandbox")
};

/// A sample program with subcommands.
pub const TOOL_WITH_COMMANDS: CliDefinition<SampleOptionKey> = CliDefinition {
    commands: &[
        CliCommand {
            name: "lock",
            about: "Locks the box",
            flags: &[CONFIG],
            positionals: &[],
        },
        CliCommand {
            name: "unlock",
            about: "Unlocks the box",
            flags: &[QUIET],
            positionals: &[],
        },
    ],
    version_names: &["-V", "--version"],
    version_includes_name: true,
    value_completions: &[("FILE", CompletionSource::Files)],
    usage_exit: 1,
    ..CliDefinition::new("sample_many", "locks boxes")
};
