//! Command-line options of `lithos_knot`. `lithos_tree` relies on the order of the first three options, so
//! that order must not change.

use common::cli::{
    CliOption, CliProgramSpec, ManPageContent, PositionalArg, PositionalArgArity, ShellCompletionKind,
};

use crate::options;

/// A command-line option of `lithos_knot`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LithosKnotFlag {
    /// `--name`
    Name,
    /// `--master`
    Master,
    /// `--config`
    Config,
    /// `--log-stderr`
    LogStderr,
    /// `--log-level`
    LogLevel,
}

/// Command-line definition and manual page of `lithos_knot`.
pub const TOOL: CliProgramSpec<LithosKnotFlag> = CliProgramSpec {
    flags: &[
        CliOption::new(
            LithosKnotFlag::Name,
            &["--name"],
            "Name of the container, SANDBOX/PROCESS.N",
        )
        .takes("CONTAINER"),
        options::master(LithosKnotFlag::Master),
        CliOption::new(
            LithosKnotFlag::Config,
            &["--config"],
            "Instance configuration as a JSON object",
        )
        .takes("JSON"),
        options::log_stderr(LithosKnotFlag::LogStderr),
        options::log_level(LithosKnotFlag::LogLevel),
    ],
    positionals: &[PositionalArg {
        name: "args",
        arity: PositionalArgArity::Rest,
        help: "Additional arguments for the program",
        completion: ShellCompletionKind::Nothing,
    }],
    value_completions: options::VALUE_COMPLETIONS,
    manual: ManPageContent {
        section: 8,
        description: &[
            "lithos_tree and lithos cmd start one lithos_knot for each container. It sets up the container on \
             the host and then becomes the container's init process, which starts the program and reaps \
             orphaned processes.",
            "The name is the first argument, so you can find a container with pgrep -f 'lithos_knot --name \
             shop/web.0' and enter it with nsenter -a --target PID.",
        ],
        lists: &[
            (
                "EXIT STATUS",
                &[
                    ("0", "The program exited normally, or was stopped on request."),
                    ("1", "The container could not be set up."),
                    ("2", "The program failed, or the command line is invalid."),
                    (
                        "3",
                        "A process of the container did not exit within kill-timeout.",
                    ),
                ],
            ),
            (
                "SIGNALS",
                &[
                    (
                        "TERM",
                        "Stop the program: send stop-signal, then SIGKILL after kill-timeout.",
                    ),
                    ("INT", "Do not restart the program when it exits."),
                ],
            ),
        ],
        see_also: &["lithos_tree(8)", "lithos_cmd(8)", "lithos_check(8)"],
    },
    ..CliProgramSpec::new("lithos_knot", "runs one container")
};
