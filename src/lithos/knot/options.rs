//! Command-line options of `lithos_knot`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use common::cli::{CliProgramSpec, ManPageContent, option, options, positional};

use crate::instance::ContainerInstanceConfig;
use crate::options::{LogOptions, MASTER};

options! {
    pub struct KnotOptions {
        /// Name of the container, SANDBOX/PROCESS.N
        name: Option<String> = option(&["--name"], "CONTAINER"),
        master: PathBuf = MASTER,
        /// Instance configuration as a JSON object
        instance_json: Option<String> = option(&["--config"], "JSON"),
        log: LogOptions,
        /// Additional arguments for the program
        args: Vec<String> = positional("args"),
    }
}

/// Returns the first arguments of a `lithos_knot`. Other programs recognize a container by them, so their order is
/// fixed, and even the default master file is named.
pub fn identifying_arguments(name: &str, master: &Path, instance_json: &str) -> [OsString; 6] {
    let visible_json = ContainerInstanceConfig::redact_variables(instance_json);
    [
        "--name".into(),
        name.into(),
        "--master".into(),
        master.into(),
        "--config".into(),
        visible_json.as_deref().unwrap_or(instance_json).into(),
    ]
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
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
    ..CliProgramSpec::of::<KnotOptions>("lithos_knot", "runs one container")
};
