//! Command-line options of `lithos_cmd`. Option parsing stops at the first positional argument, so that later
//! options go to the command.

use std::path::PathBuf;

use common::cli::{CliProgramSpec, ManPageContent, option, options, positional};
use common::container::overrides::OverrideOptions;

use crate::options::{LogOptions, MASTER, SANDBOX};

options! {
    pub struct CmdOptions {
        master: PathBuf = MASTER,
        /// Run /config/NAME.yaml from this image, without an entry in the processes file. `current` is the image that
        /// the sandbox runs on this node
        image: Option<String> = option(&["--image"], "IMAGE"),
        overrides: OverrideOptions,
        log: LogOptions,
        /// Name of the sandbox
        sandbox: String = SANDBOX,
        /// Name of an entry with kind: Command in the processes file
        name: String = positional("name"),
        /// Additional arguments for the program
        args: Vec<String> = positional("args").command_line(),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Runs a one-off command of a sandbox in a new container, with standard input attached. Output \
             that is redirected to a file or a pipe goes there. Otherwise it goes to the sandbox's output \
             log, unless the container file sets interactive: true.",
            "SIGTERM and SIGINT stop the container. Its state directory and cgroup are always removed. If \
             lithos cmd is killed, the container is killed too, and the next lithos cmd or lithos_tree cleans \
             up after it. The command needs root, but works without a running supervisor.",
            "Options must precede the sandbox name, and the arguments after the command name go to the program. In a \
             bridged-network, the command takes the first of its ip-addresses that no other command is using, and fails \
             if there is none. List one address for each run that may be active at the same time.",
            "With --image current, the command uses the image that the sandbox's processes file names, and fails if \
             that file names none or several. With --image, the command gets no variables and no address in a \
             bridged-network. If it needs either, add an entry to the processes file.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "The command succeeded."),
                (
                    "1",
                    "The command does not exist, or its container could not be set up.",
                ),
                ("2", "Invalid command line."),
                (
                    "other",
                    "The exit code of the command, or 128 plus the number of the signal that killed it.",
                ),
            ],
        )],
        see_also: &["lithos_tree(8)", "lithos_check(8)", "lithos_knot(8)"],
    },
    ..CliProgramSpec::of::<CmdOptions>("lithos_cmd", "runs a one-off command in a sandbox")
};
