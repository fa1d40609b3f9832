//! The command line definition of `verwalter_plan`.

use common::cli::{
    CliOption, CliProgramSpec, ManPageContent, PositionalArg, PositionalArgArity, ShellCompletionKind,
};

/// The exit code that indicates that the scheduler would change something.
pub const EXIT_CHANGES: i32 = 10;

/// A command line option of `verwalter_plan`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerwalterPlanFlag {
    /// The `--config-dir` option.
    Config,
    /// The `--action` option.
    Action,
    /// The `--json` option.
    Json,
}

/// The options and manual page of `verwalter_plan`.
pub const TOOL: CliProgramSpec<VerwalterPlanFlag> = CliProgramSpec {
    flags: &[
        CliOption::new(
            VerwalterPlanFlag::Config,
            &["--config-dir"],
            "Configuration directory that contains the scheduler (default: /etc/verwalter)",
        )
        .takes("DIR"),
        CliOption::new(
            VerwalterPlanFlag::Action,
            &["--action"],
            "Simulate this action: {\"button\": {\"role\": …, \"action\": …}}",
        )
        .takes("JSON"),
        CliOption::new(
            VerwalterPlanFlag::Json,
            &["--json"],
            "Print the changes and the whole schedule as JSON",
        ),
    ],
    positionals: &[PositionalArg {
        name: "state",
        arity: PositionalArgArity::Optional,
        help: "IP:PORT of the leader (default: 127.0.0.1:8379), a file with saved scheduler input, or - for \
            standard input",
        completion: ShellCompletionKind::Files,
    }],
    value_completions: &[("DIR", ShellCompletionKind::Directories)],
    manual: ManPageContent {
        section: 1,
        description: &[
            "Runs a scheduler on the current or a saved state of a cluster and prints what would change: \
             + adds a role to a node, - removes it, and ~ changes its variables. Nothing is applied. A \
             saved state needs no daemon; save one as root on the leader with: curl \
             -H \"Cluster-Login: $(verwalter login | cut -d= -f2)\" http://127.0.0.1:8379/v1/scheduler_input > state.json.",
            "Output of the scheduler goes to standard error.",
            "To read the state from a leader's address, the command needs the cluster key in /etc/orchestration.key.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Nothing would change."),
                ("1", "The state cannot be read, or the scheduler failed."),
                ("2", "Invalid usage."),
                ("10", "Something would change."),
            ],
        )],
        see_also: &["verwalter(8)", "verwalter_render(8)"],
    },
    ..CliProgramSpec::new("verwalter_plan", "shows what a scheduler would change")
};
