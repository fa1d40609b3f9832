//! Command-line options and manual page of `lithos_ps`.

use common::cli::{CliOption, CliProgramSpec, ManPageContent};

/// A command-line option of `lithos_ps`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LithosPsFlag {
    /// `--json`
    Json,
    /// `--monitor`
    Monitor,
    /// `--force-color`
    Color,
    /// `--no-color`
    NoColor,
}

/// The command-line definition and manual page of `lithos_ps`.
pub const TOOL: CliProgramSpec<LithosPsFlag> = CliProgramSpec {
    flags: &[
        CliOption::new(LithosPsFlag::Json, &["--json"], "Print one line of JSON, with memory in bytes and times in clock ticks"),
        CliOption::new(LithosPsFlag::Monitor, &["--monitor"], "Show a table of all instances, refreshed every second until interrupted"),
        CliOption::new(LithosPsFlag::Color, &["--force-color"], "Use colour even if the output is not a terminal"),
        CliOption::new(LithosPsFlag::NoColor, &["--no-color"], "Disable colour, like the NO_COLOR environment variable"),
    ],
    manual: ManPageContent {
        section: 8,
        description: &[
            "Lists the sandboxes, processes and instances of each running supervisor (lithos_tree). Each \
             instance is shown with its PID, uptime, [processes/threads], and the memory (resident plus swap) \
             of all its processes except the container's init, lithos_knot.",
            "An instance without a running process is marked <failing> and shown with the PID of its \
             lithos_knot in parentheses. If a lithos_knot has several direct children, their count is shown. \
             Containers whose supervisor is not running are listed under PID 0.",
            "For supervisors run by root or the current user, the list also shows the restart count \
             (restarts:N) and differences from the configuration. An <outdated> instance runs with an older \
             configuration, a <not configured> instance would be stopped by a reload, and a <not running> \
             instance is configured but absent. A crash loop is shown with its cause, as in <crashes: exit \
             code 1, 27 restarts>.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Success, even if no containers are running."),
                ("1", "/proc cannot be read."),
                ("2", "Invalid command line."),
            ],
        )],
        see_also: &["lithos_tree(8)", "ps(1)"],
    },
    ..CliProgramSpec::new("lithos_ps", "lists the running containers")
};
