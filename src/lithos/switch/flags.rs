//! The command line of `lithos_switch`.

use crate::cli::{Arity, Flag, Manual, Offer, Positional, Tool};
use crate::lithos::config::master::DEFAULT_PATH;
use crate::lithos::options;

/// What an option means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opt {
    /// `--master`
    Master,
    /// `--wait`
    Wait,
    /// `--timeout`
    Timeout,
    /// `-v`
    Verbose,
}

/// The tool.
pub const TOOL: Tool<Opt> = Tool {
    flags: &[
        options::master(Opt::Master),
        Flag::new(
            Opt::Wait,
            &["--wait"],
            "Return when all that was replaced or removed has ended, and the new containers are ready",
        ),
        Flag::new(
            Opt::Timeout,
            &["--timeout"],
            "Longest time to --wait, in seconds (default: 600)",
        )
        .takes("SECONDS"),
        options::verbose(Opt::Verbose, "Say what is done"),
    ],
    positionals: &[
        options::sandbox("Sandbox whose processes file is replaced"),
        Positional {
            name: "new_config",
            arity: Arity::Required,
            help: "The new processes file; it stays where it is",
            offer: Offer::Files,
        },
    ],
    values: options::VALUES,
    manual: Manual {
        section: 8,
        description: &[
            "Checks the new processes file with lithos_check, replaces the old one atomically, and has the tree reload. \
             When anything is wrong with the new file nothing changes. Waits until the tree has read the new file.",
            "With --wait it returns with 0 when no process of replaced or removed entries is alive, and each new container is ready; \
             one without `ready` has then lived for its restart-timeout. Ctrl-C ends the waiting, not the switch.",
            "If the sandbox file has been removed, a processes file without entries is still accepted: it stops the sandbox's containers. \
             Persistent volumes are not touched.",
        ],
        lists: &[
            (
                "ENVIRONMENT",
                &[(
                    crate::daemon::ONCE_VARIABLE,
                    "Comma-separated entries that do not start after a boot until the sandbox is switched again. \
                     verwalter sets it to the role's `once` daemons. If it is unset, the previous list is kept.",
                )],
            ),
            ("FILES", &[(DEFAULT_PATH, "The master file.")]),
            (
                "EXIT STATUS",
                &[
                    ("0", "Switched, and taken by the tree; or no tree runs that could reload."),
                    ("1", "The check or the replacing failed; nothing has changed."),
                    ("2", "Wrong usage."),
                    ("3", "Replaced, but the tree refused the file or did not confirm the reload in 10 seconds."),
                    ("4", "With --wait: replaced, but in the given time not everything has ended or become ready, or no tree runs."),
                ],
            ),
        ],
        see_also: &["lithos_check(8)", "lithos_tree(8)"],
    },
    ..Tool::new("lithos_switch", "replaces the processes file of a sandbox")
};
