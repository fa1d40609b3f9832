//! The command line definition of `verwalter_plan`.

use std::path::PathBuf;

use common::cli::{
    CliOption, CliProgramSpec, ManPageContent, ShellCompletionKind, flag, option, options, positional,
};

/// The exit code that indicates that the scheduler would change something.
pub const EXIT_CHANGES: i32 = 10;

pub const CONFIG_DIR: CliOption = option(&["--config-dir"], "DIR")
    .help("Configuration directory that contains the scheduler (default: /etc/verwalter)")
    .default("/etc/verwalter")
    .complete(ShellCompletionKind::Directories);

options! {
    pub struct PlanOptions {
        config_dir: PathBuf = CONFIG_DIR,
        /// Simulate this action: {"button": {"role": …, "action": …}}
        actions: Vec<String> = option(&["--action"], "JSON"),
        /// Print the changes and the whole schedule as JSON
        json: bool = flag(&["--json"]),
        /// IP:PORT of the leader (default: 127.0.0.1:8379), a file with saved scheduler input, or - for standard
        /// input
        state: Option<String> = positional("state").complete(ShellCompletionKind::Files),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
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
    ..CliProgramSpec::of::<PlanOptions>("verwalter_plan", "shows what a scheduler would change")
};
