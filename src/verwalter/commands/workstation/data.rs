//! `verwalter move`, `recover` and `drain --move-data`, which give an application another data node.

use common::cli::output::print_line;
use common::cli::{CliOption, CliProgramSpec, ManPageContent, PositionalArg, PositionalArgArity};
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};
use verwalter_model::ssh::requests::{DataCommand, RestoreRequest};
use verwalter_node::backups::catalog::VolumeBackup;
use verwalter_node::data_operations::EXIT_NOT_READY;

use super::flags::{APP, CLUSTER, WorkstationArgs, WorkstationOption, WorkstationProgram, YES, required};
use super::{active_applications, select_cluster};
use crate::app::data::{DataClient, describe, require_answer};
use crate::app::data_release::{self, ReleasePolicy};
use crate::app::point_in_time;
use crate::app::target::ApplicationTarget;
use crate::cluster_directory::apply::OwnedCluster;
use crate::provision::quorum;

const EXIT_NO_BACKUP: i32 = 3;

const MANUAL: ManPageContent = ManPageContent {
    section: 1,
    description: &[],
    lists: &[(
        "EXIT STATUS",
        &[
            ("0", "The application runs with its data on the new node."),
            ("1", "A step failed, or the command was declined."),
            ("2", "Invalid usage."),
            ("3", "recover: the application has no backup."),
            (
                "11",
                "The data is on the new node, but the services have not become ready.",
            ),
        ],
    )],
    see_also: &["verwalter(8)"],
};

pub const MOVE: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter move shop beta"],
    flags: &[CLUSTER],
    positionals: &[
        APP,
        PositionalArg {
            completion: crate::completion::NODES,
            ..required("NODE", "The new data node")
        },
    ],
    manual: MANUAL,
    ..CliProgramSpec::new(
        "verwalter move",
        "moves an application's volumes to another node, with a short interruption",
    )
};

pub const RECOVER: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter recover shop"],
    flags: &[
        CliOption::new(
            WorkstationOption::Backup,
            &["--backup"],
            "The backup to restore, without PostgreSQL's log (default: the latest, with the log)",
        )
        .takes("ID"),
        CliOption::new(
            WorkstationOption::WithRelease,
            &["--with-release"],
            "Return to the backup's release without asking (the default with --yes)",
        ),
        CliOption::new(
            WorkstationOption::DataOnly,
            &["--data-only"],
            "Keep the running release, even if the backup belongs to another one",
        ),
        CliOption::new(
            WorkstationOption::RestoreSecrets,
            &["--restore-secrets"],
            "Also restore the earlier values of secrets that have been replaced",
        ),
        CliOption::new(
            WorkstationOption::AllowEmptyVolumes,
            &["--allow-empty-volumes"],
            "Let the volumes that the backup lacks start empty",
        ),
        YES,
        CLUSTER,
    ],
    positionals: &[
        APP,
        PositionalArg {
            arity: PositionalArgArity::Optional,
            completion: crate::completion::NODES,
            ..required("NODE", "The new data node (default: one that has the backup)")
        },
    ],
    manual: MANUAL,
    ..CliProgramSpec::new(
        "verwalter recover",
        "restores an application's backup on another node after its data node is lost",
    )
};

pub fn move_main() -> i32 {
    run_command(&MOVE, |parsed| {
        move_data(
            &connect(&select_cluster(&parsed)?, parsed.positional(0))?,
            Some(parsed.positional(1)),
        )
    })
}

pub fn recover_main() -> i32 {
    run_command(&RECOVER, |parsed| recover(&parsed))
}

/// Moves the data of every application off `node`. Stops at the first move that fails.
pub fn evacuate(selected: Option<&str>, node: &str, is_dry_run: bool) -> CommandResult {
    let cluster = OwnedCluster::select(selected)?;
    let applications = active_applications(&cluster)?.into_iter();
    for (name, _) in applications.filter(|(_, settings)| settings.data.as_deref() == Some(node)) {
        print_line(&format!(
            "{} the data of {name}",
            if is_dry_run { "would move" } else { "moving" }
        ));
        if !is_dry_run {
            move_data(&connect(&cluster, &name)?, None)?;
        }
    }
    Ok(())
}

fn connect(cluster: &OwnedCluster, application: &str) -> Result<DataClient, String> {
    match active_applications(cluster)?.get(application) {
        None => Err(format!(
            "unknown application {application:?}; `verwalter apps` lists the applications"
        )),
        Some(settings) if !settings.replica_nodes.is_empty() => Err(format!(
            "{application} has replicated services, which copy their own data; replace the node in `replica-nodes` instead"
        )),
        Some(_) => DataClient::connect(ApplicationTarget {
            application: application.into(),
            connection: cluster.connection()?.clone(),
            known_hosts: cluster.known_hosts(),
            key_file: cluster.inventory.owner_key_path()?,
        }),
    }
}

/// Returns the reachable nodes that are not drained, with the most free space first. `requested` must be one of them.
fn candidates<'a>(client: &'a DataClient, requested: Option<&str>) -> Result<Vec<&'a String>, String> {
    let mut reports = Vec::from_iter(client.view.reports.values().filter(|report| !report.is_drained));
    reports.retain(|report| requested.is_none_or(|node| node == report.node));
    reports.sort_by_key(|report| std::cmp::Reverse(report.free_bytes));
    match requested {
        Some(node) if reports.is_empty() => Err(format!(
            "node {node:?} is unknown, unreachable or drained; see `verwalter nodes`"
        )),
        _ => Ok(reports.into_iter().map(|report| &report.node).collect()),
    }
}

fn no_node_error() -> String {
    "no other node can take the data; add one with `verwalter nodes add`".into()
}

fn move_data(client: &DataClient, requested: Option<&str>) -> CommandResult {
    let source = client.data_node()?;
    if requested == Some(source) {
        if client
            .view
            .overview
            .status
            .data_outcome
            .as_ref()
            .is_some_and(|outcome| !outcome.is_serving)
        {
            return Err(CommandFailure::outcome(
                EXIT_NOT_READY,
                format!("the data is on {source}, but the services are not ready yet"),
            )
            .with_next_step("see `verwalter status`"));
        }
        print_line(&format!(
            "the data of {} is already on {source}",
            client.target.application
        ));
        return Ok(());
    }
    let target = candidates(client, requested)?
        .into_iter()
        .find(|node| *node != source)
        .ok_or_else(no_node_error)?;
    client.run(
        source,
        DataCommand::Move {
            target: target.clone(),
        },
    )
}

fn without_log(application: &str, backup: &VolumeBackup) -> String {
    format!(
        "to recover without the log, run `verwalter recover {application} --backup {}`",
        backup.id
    )
}

fn recover(parsed: &WorkstationArgs) -> CommandResult {
    let policy = ReleasePolicy::from_options(
        parsed.has(WorkstationOption::WithRelease),
        parsed.has(WorkstationOption::DataOnly),
        parsed.has(WorkstationOption::Yes),
    )?;
    let (cluster, application) = (select_cluster(parsed)?, parsed.positional(0));
    let client = connect(&cluster, application)?;
    let overview = &client.view.overview;
    if overview.status.is_stateless {
        return Err(CommandFailure::outcome(
            EXIT_NO_BACKUP,
            format!("{application} has no volumes, so there is nothing to recover"),
        )
        .with_next_step(client.future_data_hint()));
    }
    if let (Ok(node), Some(_)) = (client.data_node(), &overview.status.data) {
        return Err(CommandFailure::new(format!(
            "the data node {node} is up, so there is nothing to recover"
        ))
        .with_next_step(format!(
            "use `vagga restore --on {application}` for an earlier state, or `verwalter move` for \
                another node"
        )));
    }
    let nodes = candidates(&client, parsed.positionals.get(1).map(String::as_str))?;
    let catalog = client.catalog()?;
    if catalog.backups.is_empty() && catalog.errors.is_empty() {
        return Err(
            CommandFailure::outcome(EXIT_NO_BACKUP, format!("{application} has no backup")).with_next_step(
                format!("to start with empty volumes, run `verwalter new {application} --data NODE`"),
            ),
        );
    }
    let backup = catalog.find(application, parsed.last(WorkstationOption::Backup))?;
    let target = nodes
        .into_iter()
        .min_by_key(|node| !backup.places().contains(&node.as_str()))
        .ok_or_else(no_node_error)?;
    let old_node = overview.status.data.as_ref().map(|data| &data.node);
    let unreachable = old_node.filter(|node| !client.view.reports.contains_key(*node));
    let uses_log = backup.log.is_some() && !parsed.has(WorkstationOption::Backup);
    let log = uses_log.then(|| client.log_catalog(None)).transpose();
    let log =
        log.map_err(|reason| CommandFailure::new(reason).with_next_step(without_log(application, backup)))?;
    let point = log.as_ref().and_then(|log| log.last_point(backup));
    let (data, wanted) = match &point {
        Some(point) => (
            format!("the {}", point_in_time::describe(point, &Default::default())),
            point.release.clone(),
        ),
        None => (format!("backup {}", describe(backup)), backup.data_release()),
    };
    if log
        .as_ref()
        .is_some_and(|log| log.stored.is_empty() && !log.errors.is_empty())
    {
        return Err(
            CommandFailure::new("cannot read PostgreSQL's log after the last backup")
                .with_next_step(without_log(application, backup)),
        );
    }
    print_line(&format!(
        "This restores {data} on {target}.\nAll later writes will be lost."
    ));
    let mut release = data_release::choose(&client.view, &wanted, policy)?;
    release.restores_secrets = parsed.has(WorkstationOption::RestoreSecrets);
    match unreachable {
        _ if parsed.has(WorkstationOption::Yes) => {}
        Some(node) => require_answer(
            &format!(
                "{node} is unreachable, but could still accept writes.\nPower {node} off and remove it from DNS, then type its name: "
            ),
            node,
        )?,
        None => require_answer("To continue, type the application's name: ", application)?,
    }
    if let Some(node) = unreachable.filter(|_| client.view.reports.len() * 2 <= overview.nodes.len()) {
        quorum::exclude_lost_node(&cluster, node)?;
    }
    let request = RestoreRequest {
        source: application.into(),
        id: backup.id.clone(),
        is_recovery: true,
        volumes: Default::default(),
        allows_empty_volumes: parsed.has(WorkstationOption::AllowEmptyVolumes),
        release,
    };
    let result = client.run(
        target,
        DataCommand::restore(request, point.map(|point| point.time)),
    );
    if let Some(node) = unreachable.filter(|_| result.is_ok()) {
        print_line(&format!(
            "If {node} will not return, run: verwalter nodes remove {node}"
        ));
    }
    result
}
