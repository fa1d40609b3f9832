//! Command-line options and manual page of `lithos_ps`.

use common::cli::{CliProgramSpec, ManPageContent, flag, options};

options! {
    pub struct PsOptions {
        /// Print one line of JSON, with memory in bytes and times in clock ticks
        json: bool = flag(&["--json"]),
        /// Show a table of all instances, refreshed every second until interrupted
        monitor: bool = flag(&["--monitor"]),
        /// Use colour even if the output is not a terminal
        force_color: bool = flag(&["--force-color"]),
        /// Disable colour, like the NO_COLOR environment variable
        no_color: bool = flag(&["--no-color"]),
    }
}

/// The command-line definition and manual page of `lithos_ps`.
pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[include_str!("manual.txt")],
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
    ..CliProgramSpec::of::<PsOptions>("lithos_ps", "lists the running containers")
};
