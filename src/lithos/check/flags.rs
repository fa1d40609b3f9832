//! Command-line options of `lithos_check`.

use std::path::PathBuf;

use common::cli::ShellCompletionKind::Files;
use common::cli::{CliProgramSpec, ManPageContent, flag, option, options};

use crate::config::master::DEFAULT_PATH;
use crate::options::{CONFIG, SANDBOXES};

options! {
    pub struct CheckOptions {
        master: PathBuf = CONFIG,
        /// Print the hostname and IP address of the host
        verbose: bool = flag(&["-v", "--verbose"]),
        alternates: Vec<AlternateOption>,
        /// Check only this sandbox and its conflicts with the others
        only: Option<String> = option(&["--only"], "NAME").complete(SANDBOXES),
        /// Check only this container file; no host configuration is needed
        container_files: Vec<String> = option(&["--check-container"], "FILE").complete(Files),
        /// Print a container's setup (mounts, IDs, capabilities, limits) without starting it; give SANDBOX/PROCESS or
        /// SANDBOX/PROCESS.NUMBER
        explain: Vec<String> = option(&["--explain"], "CONTAINER"),
    }
}

options! {
    pub enum AlternateOption {
        /// Select the sandbox for the following --alternate-config
        Sandbox(String) = option(&["--sandbox", "--sandbox-name", "-T", "--tree", "--subtree-name"], "NAME")
            .complete(SANDBOXES),
        /// Check this processes file instead of the sandbox's current one
        File(PathBuf) = option(&["--alternate-config"], "FILE").complete(Files),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Reads the configuration and images as the supervisor would, and reports every error and warning. \
             It applies the same rules as lithos_tree and lithos_knot. It prints nothing if there are no \
             problems.",
            "The checks cover each container's program and interpreter, permissions, volumes, mount points, working \
             directory and kernel limits, and as root also the key for secrets. A file that the caller cannot read \
             causes a warning. So does a writable volume whose owner or mode is likely to keep the process from \
             writing.",
            "The output of --explain has one line per mount, limit and setting, and never shows secrets. Use diff to \
             compare it for two versions.",
        ],
        lists: &[
            ("FILES", &[(DEFAULT_PATH, "The master configuration file.")]),
            (
                "EXIT STATUS",
                &[
                    ("0", "No errors were found. There may be warnings."),
                    ("1", "At least one error was found."),
                    ("2", "Invalid command line."),
                ],
            ),
        ],
        see_also: &["lithos_switch(8)", "lithos_tree(8)"],
    },
    ..CliProgramSpec::of::<CheckOptions>(
        "lithos_check",
        "validates the configuration and images before they are used",
    )
};
