//! `verwalter nodes add`, which runs `setup` for an existing cluster. Unlike `setup`, it never creates a cluster.

use std::os::unix::process::CommandExt;
use std::process::Command;

use common::application::command_line::file_option;
use common::cli::{CliProgramSpec, ToArgs, options, positional};
use common::daemon::executable;
use verwalter_model::failure::{CommandFailure, run_command};

use super::flags::{ClusterOption, YES};

options! {
    struct Options {
        cluster: ClusterOption,
        setup: SetupArguments,
    }
}

options! {
    #![to_args]

    struct SetupArguments {
        yes: bool = YES,
        /// Release archive for servers with another CPU architecture; may be repeated
        archives: Vec<String> = file_option(&["--archive"]),
        /// Server to add, as for ssh. The user must be root or have sudo
        server: String = positional("USER@HOST"),
        /// Further servers
        more: Vec<String> = positional("MORE"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter nodes add root@203.0.113.8 root@203.0.113.9"],
    ..CliProgramSpec::of::<Options>(
        "verwalter nodes add",
        "adds servers to the cluster, and upgrades its nodes to this version",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |options: Options| {
        let cluster = options.cluster.select()?;
        cluster.require_nodes()?;
        let mut setup = Command::new(executable::current_path()?);
        setup.args(["setup", "--directory"]).arg(&cluster.directory);
        let error = setup.args(options.setup.to_args()).exec();
        Err(CommandFailure::new(format!(
            "cannot run verwalter setup: {error}"
        )))
    })
}
