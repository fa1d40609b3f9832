//! `verwalter apply`, which deploys the cluster directory.

use verwalter_model::failure::{CommandResult, run_command};

use super::flags::{
    CLUSTER, DRY_RUN, FORCE, WorkstationArgs, WorkstationOption, WorkstationProgram, configuring_program,
};
use super::select_cluster;
use crate::cluster_directory::apply::{ConfigurationChange, OwnedCluster, PendingClusterFile};
use crate::cluster_directory::revocation;
use crate::prompt::confirm;

pub const TOOL: WorkstationProgram = WorkstationProgram {
    flags: &[CLUSTER, DRY_RUN, FORCE],
    ..configuring_program(
        "verwalter apply",
        "deploys your edits of the cluster directory to all nodes",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| {
        let change = ConfigurationChange {
            allows_deleted_files: true,
            ..ConfigurationChange::default()
        };
        apply_change(&parsed, &select_cluster(&parsed)?, change)
    })
}

pub(super) fn apply_files(
    parsed: &WorkstationArgs,
    cluster: &OwnedCluster,
    files: Vec<PendingClusterFile>,
) -> CommandResult {
    apply_change(
        parsed,
        cluster,
        ConfigurationChange {
            files,
            ..ConfigurationChange::default()
        },
    )
}

pub(super) fn apply_change(
    parsed: &WorkstationArgs,
    cluster: &OwnedCluster,
    mut change: ConfigurationChange,
) -> CommandResult {
    change.is_forced = parsed.has(WorkstationOption::Force);
    let planned = change.plan(cluster, false);
    if parsed.has(WorkstationOption::DryRun) {
        return Ok(planned.map(drop)?);
    }
    let active = match planned {
        Ok(active) => active,
        Err(problem) => return revocation::finish(cluster, &change, problem.into()),
    };
    if change.removed_application.is_some() && !parsed.has(WorkstationOption::Yes) {
        confirm()?;
    }
    change.write(cluster, Some(&active))?;
    change
        .deployment(cluster)?
        .run()
        .or_else(|failure| revocation::finish(cluster, &change, failure))
}
