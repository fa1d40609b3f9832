//! Command-line options of `lithos_check`.

use crate::cli::{Flag, Manual, Tool};
use crate::lithos::config::master::DEFAULT_PATH;
use crate::lithos::options;

/// A command-line option of `lithos_check`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opt {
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

const FLAGS: &[Flag<Opt>] = &[
    options::config(Opt::Config),
    options::verbose(Opt::Verbose, "Print the hostname and IP address of the host"),
    Flag::new(
        Opt::Sandbox,
        &["--sandbox", "--sandbox-name", "-T", "--tree", "--subtree-name"],
        "Select the sandbox for the following --alternate-config",
    )
    .takes("NAME"),
    Flag::new(
        Opt::Alternate,
        &["--alternate-config"],
        "Check this processes file instead of the sandbox's current one",
    )
    .takes("FILE"),
    Flag::new(
        Opt::Only,
        &["--only"],
        "Report errors in all other sandboxes as warnings",
    )
    .takes("NAME"),
    Flag::new(
        Opt::Container,
        &["--check-container"],
        "Check only this container file; no host configuration is needed",
    )
    .takes("FILE"),
    Flag::new(
        Opt::Explain,
        &["--explain"],
        "Print a container's setup (mounts, IDs, capabilities, limits) without starting it; give \
         SANDBOX/PROCESS or SANDBOX/PROCESS.NUMBER",
    )
    .takes("CONTAINER"),
];

/// Command-line definition and manual page of `lithos_check`.
pub const TOOL: Tool<Opt> = Tool {
    flags: FLAGS,
    values: options::VALUES,
    manual: Manual {
        section: 8,
        description: &[
            "Reads the configuration and images as the supervisor would, and reports every error and warning. \
             It applies the same rules as lithos_tree and lithos_knot. It prints nothing if there are no \
             problems.",
        ],
        lists: &[
            ("FILES", &[(DEFAULT_PATH, "The master configuration file.")]),
            (
                "EXIT STATUS",
                &[("0", "No errors were found. There may be warnings."), ("1", "At least one error was found."), ("2", "Invalid command line.")],
            ),
        ],
        see_also: &["lithos_switch(8)", "lithos_tree(8)"],
    },
    ..Tool::new("lithos_check", "validates the configuration and images before they are used")
};
