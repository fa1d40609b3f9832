//! The command line definition of `verwalter_render`.

use std::path::PathBuf;

use common::cli::ShellCompletionKind::{Directories, Files};
use common::cli::{CliProgramSpec, ManPageContent, flag, option, options, positional};

use super::exit;
use crate::host::instances::DEFAULT_METRICS_PREFIX;

options! {
    pub struct RenderOptions {
        /// Read the variables from this file, or from standard input if FILE is -
        variables_file: Option<String> = option(&["--vars-file"], "FILE").complete(Files),
        /// Set the variable full_schedule to this JSON
        schedule: Option<String> = option(&["--schedule"], "JSON"),
        /// Read the variable full_schedule from this file
        schedule_file: Option<String> = option(&["--schedule-file"], "FILE").complete(Files),
        /// Check the templates in this directory and print the result, without running commands
        check_dir: Option<PathBuf> = option(&["-C", "--check", "--check-dir"], "DIR").complete(Directories),
        /// Print the rendered templates and the commands without running anything
        dry_run: bool = flag(&["--dry-run"]),
        /// Render the role as removed from this node, with empty lists and objects in the variables
        remove: bool = flag(&["--remove"]),
        /// Treat the previous render as unfinished, so that !Condition commands always run
        unfinished: bool = flag(&["--unfinished"]),
        /// Print the written files and their digests as JSON
        report: bool = flag(&["--report"]),
        /// Timeout for all commands together (default: 180)
        time_limit: String = option(&["--time-limit"], "SECONDS").default("180"),
        /// Directory for deployment logs (default: /var/log/verwalter)
        log_dir: PathBuf = option(&["--log-dir"], "DIR").default("/var/log/verwalter").complete(Directories),
        /// Configuration directory (default: /etc/verwalter)
        config_dir: PathBuf = option(&["--config-dir"], "DIR").default("/etc/verwalter")
            .complete(Directories),
        /// The daemon's storage directory, for the built-in templates (default: /var/lib/verwalter)
        storage_dir: PathBuf = option(&["--storage-dir"], "DIR").default("/var/lib/verwalter")
            .complete(Directories),
        /// Path of the lithos metric files, without the extension (default: /run/lithos/metrics)
        lithos_metrics: PathBuf = option(&["--lithos"], "FILE").default(DEFAULT_METRICS_PREFIX)
            .complete(Files),
        /// Set up the network of the applications from its saved variables, as needed after a boot
        restore_network: bool = flag(&["--restore-network"]),
        /// Variables of the role as a JSON object. Other users on this host can see command-line arguments
        variables: Option<String> = positional("vars"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Renders the templates of one role and runs the commands in its render files. The daemon runs \
             this command for each role. You can run it yourself to check templates: verwalter render \
             --check-dir templates/web/v1 '{\"role\": \"web\"}'.",
            "The variable `template` names a directory under templates/ in the configuration. Its \
             *.render.yaml files list named templates and these commands: !RootCommand [program, \
             argument…], !Cmd [program, argument…], !Sh \"script\", !Copy {src, dest, mode}, !SplitText, \
             !CleanFiles, !Condition and !PeekLog NAME/path. In a command, {{ files.NAME }} is the path of \
             a rendered template and {{ role }} is the role name. Other names are rejected before anything \
             runs. All templates are rendered before the first command runs.",
            "When the role is removed from the node (--remove), the variable `removed` is true and all \
             list and object variables are empty. The `on-remove` commands run, or `commands` if there is \
             no `on-remove` list.",
        ],
        lists: &[("EXIT STATUS", exit::CODES)],
        see_also: &["verwalter(8)", "lithos_switch(8)"],
    },
    ..CliProgramSpec::of::<RenderOptions>(
        "verwalter_render",
        "renders the templates of one role and runs its commands",
    )
};
