//! Command-line options and manual page of `lithos_switch`.

use std::path::PathBuf;

use common::cli::ShellCompletionKind::Files;
use common::cli::{CliProgramSpec, ManPageContent, flag, option, options, positional};

use crate::config::master::DEFAULT_PATH;
use crate::options::{MASTER, SANDBOX, seconds};

options! {
    pub struct SwitchOptions {
        master: PathBuf = MASTER,
        /// Wait until the replaced and removed containers have exited and the new ones are ready
        wait: bool = flag(&["--wait"]),
        /// Timeout for --wait, in seconds (default: 600)
        timeout_secs: Option<u64> = option(&["--timeout"], "SECONDS") => |text| seconds("--timeout", text),
        /// After a reboot, start the sandbox only at the next switch or after this many seconds (default: 0)
        boot_delay_secs: u32 = option(&["--boot-delay"], "SECONDS").default("0")
            => |text| seconds("--boot-delay", text),
        /// Print each step
        verbose: bool = flag(&["-v", "--verbose"]),
        /// Sandbox whose processes file is replaced
        sandbox: String = SANDBOX,
        /// The new processes file; it is copied, not moved
        new_config: PathBuf = positional("new_config").complete(Files),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Validates the new processes file with lithos check, replaces the old one atomically, and makes \
             the supervisor (lithos_tree) reload this sandbox. If the new file is invalid, nothing changes. The command returns \
             once the supervisor has read the new file.",
            "With --wait, the command exits with 0 once all processes of replaced or removed entries have \
             exited and every new container is ready. A container without a readiness check counts as ready \
             after running for its restart-timeout. Ctrl-C stops the wait but does not undo the switch.",
            "If the sandbox file has been removed, a processes file without entries is still accepted: it stops the sandbox's containers. \
             Persistent volumes are not touched.",
            "Errors in other sandboxes do not stop the switch. Images are compared by name, so if you only edited a \
             container file in place, its containers keep running and the command prints a warning.",
            "The option --boot-delay gives a scheduler time to replace a processes file that became outdated while the \
             node was down. After a reboot, no daemon or job of the sandbox starts, and lithos cmd fails, until the \
             next switch or the end of the delay. The delay counts from the supervisor's first start in that boot. A \
             switch without the option removes it. The delay and the names from LITHOS_ONCE are stored next to the \
             processes file, in .SANDBOX.boot-delay and .SANDBOX.once.",
        ],
        lists: &[
            (
                "ENVIRONMENT",
                &[(
                    common::daemon::ONCE_VARIABLE,
                    "Comma-separated entries that do not start after a boot until the sandbox is switched again. \
                     verwalter sets it to the role's `once` daemons. If it is unset, the previous list is kept.",
                )],
            ),
            ("FILES", &[(DEFAULT_PATH, "The master file.")]),
            (
                "EXIT STATUS",
                &[
                    (
                        "0",
                        "The file was replaced and the supervisor accepted it, or no supervisor is running.",
                    ),
                    (
                        "1",
                        "The file is invalid or could not be replaced. Nothing was changed.",
                    ),
                    ("2", "Invalid command line."),
                    (
                        "3",
                        "The file was replaced, but the supervisor rejected it or did not confirm the reload within 10 seconds.",
                    ),
                    (
                        "4",
                        "With --wait: the file was replaced, but the containers did not all exit or become ready \
                     in time, or no supervisor is running.",
                    ),
                ],
            ),
        ],
        see_also: &["lithos_check(8)", "lithos_tree(8)"],
    },
    ..CliProgramSpec::of::<SwitchOptions>("lithos_switch", "replaces the processes file of a sandbox")
};
