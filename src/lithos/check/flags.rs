//! Command-line options of `lithos_check`.

use common::cli::{CliOption, CliProgramSpec, ManPageContent};

use crate::config::master::DEFAULT_PATH;
use crate::options;

/// A command-line option of `lithos_check`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LithosCheckFlag {
    /// `--config`
    Config,
    /// `--verbose`
    Verbose,
    /// `--sandbox`
    Sandbox,
    /// `--alternate-config`
    Alternate,
    /// `--only`
    Only,
    /// `--check-container`
    Container,
    /// `--explain`
    Explain,
}

const FLAGS: &[CliOption<LithosCheckFlag>] = &[
    options::config(LithosCheckFlag::Config),
    options::verbose(
        LithosCheckFlag::Verbose,
        "Print the hostname and IP address of the host",
    ),
    CliOption::new(
        LithosCheckFlag::Sandbox,
        &["--sandbox", "--sandbox-name", "-T", "--tree", "--subtree-name"],
        "Select the sandbox for the following --alternate-config",
    )
    .takes("NAME"),
    CliOption::new(
        LithosCheckFlag::Alternate,
        &["--alternate-config"],
        "Check this processes file instead of the sandbox's current one",
    )
    .takes("FILE"),
    CliOption::new(
        LithosCheckFlag::Only,
        &["--only"],
        "Check only this sandbox and its conflicts with the others",
    )
    .takes("NAME"),
    CliOption::new(
        LithosCheckFlag::Container,
        &["--check-container"],
        "Check only this container file; no host configuration is needed",
    )
    .takes("FILE"),
    CliOption::new(
        LithosCheckFlag::Explain,
        &["--explain"],
        "Print a container's setup (mounts, IDs, capabilities, limits) without starting it; give \
         SANDBOX/PROCESS or SANDBOX/PROCESS.NUMBER",
    )
    .takes("CONTAINER"),
];

/// Command-line definition and manual page of `lithos_check`.
pub const TOOL: CliProgramSpec<LithosCheckFlag> = CliProgramSpec {
    flags: FLAGS,
    value_completions: options::VALUE_COMPLETIONS,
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
    ..CliProgramSpec::new(
        "lithos_check",
        "validates the configuration and images before they are used",
    )
};
