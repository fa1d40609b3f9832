//! `verwalter nodes add`, which runs `setup` for an existing cluster. Unlike `setup`, it never creates a cluster.

use std::os::unix::process::CommandExt;
use std::process::Command;

use common::cli::CliOption;
use common::daemon::executable;
use verwalter_model::failure::{CommandFailure, run_command};

use super::flags::{CLUSTER, WorkstationOption, WorkstationProgram, YES, required, rest};
use super::select_cluster;

pub const TOOL: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter nodes add root@203.0.113.8 root@203.0.113.9"],
    flags: &[
        CLUSTER,
        YES,
        CliOption::new(
            WorkstationOption::Archive,
            &["--archive"],
            "Release archive for servers with another CPU architecture; may be repeated",
        )
        .takes("FILE"),
    ],
    positionals: &[
        required(
            "USER@HOST",
            "Server to add, as for ssh. The user must be root or have sudo",
        ),
        rest("MORE", "Further servers"),
    ],
    ..WorkstationProgram::new(
        "verwalter nodes add",
        "adds servers to the cluster, and upgrades its nodes to this version",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        let cluster = select_cluster(&parsed)?;
        cluster.require_nodes()?;
        let mut setup = Command::new(executable::current_path()?);
        setup.args(["setup", "--directory"]).arg(&cluster.directory);
        setup.args(parsed.has(WorkstationOption::Yes).then_some("--yes"));
        for archive in parsed.values(WorkstationOption::Archive) {
            setup.arg("--archive").arg(archive);
        }
        Err(CommandFailure::new(format!(
            "cannot run verwalter setup: {}",
            setup.arg("--").args(&parsed.positionals).exec()
        )))
    })
}
