//! `verwalter apply`, which deploys the cluster directory.

use common::cli::{CliProgramSpec, options};
use verwalter_model::failure::{CommandResult, run_command};

use super::flags::{ChangeOptions, ClusterOption, configuring_program};
use crate::cluster_directory::apply::{ConfigurationChange, OwnedCluster, PendingClusterFile};
use crate::cluster_directory::revocation;
use crate::prompt::confirm;

options! {
    struct Options {
        cluster: ClusterOption,
        change: ChangeOptions,
    }
}

pub const TOOL: CliProgramSpec = configuring_program::<Options>(
    "verwalter apply",
    "deploys your edits of the cluster directory to all nodes",
);

pub fn main() -> i32 {
    run_command(&TOOL, |options: Options| {
        let change = ConfigurationChange {
            allows_deleted_files: true,
            ..ConfigurationChange::default()
        };
        apply_change(&options.change, &options.cluster.select()?, change, false)
    })
}

pub(super) fn apply_files(
    options: &ChangeOptions,
    cluster: &OwnedCluster,
    files: Vec<PendingClusterFile>,
) -> CommandResult {
    let change = ConfigurationChange {
        files,
        ..ConfigurationChange::default()
    };
    apply_change(options, cluster, change, false)
}

pub(super) fn apply_change(
    options: &ChangeOptions,
    cluster: &OwnedCluster,
    mut change: ConfigurationChange,
    needs_confirmation: bool,
) -> CommandResult {
    change.is_forced = options.force;
    let planned = change.plan(cluster, false);
    if options.dry_run {
        return Ok(planned.map(drop)?);
    }
    let active = match planned {
        Ok(active) => active,
        Err(problem) => return revocation::finish(cluster, &change, problem.into()),
    };
    if needs_confirmation {
        confirm()?;
    }
    change.write(cluster, Some(&active))?;
    change
        .deployment(cluster)?
        .run()
        .or_else(|failure| revocation::finish(cluster, &change, failure))
}
