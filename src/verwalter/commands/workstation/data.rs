//! `verwalter move`, `recover` and `drain --move-data`, which give an application another data node.

use common::application::command_line::RESTORE_SECRETS;
use common::cli::output::print_line;
use common::cli::{CliProgramSpec, ManPageContent, flag, option, options, positional};
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};
use verwalter_model::ssh::requests::{DataCommand, RestoreRequest};
use verwalter_node::backups::catalog::VolumeBackup;
use verwalter_node::data_operations::EXIT_NOT_READY;

use super::active_applications;
use super::flags::{APP, ClusterOption, YES};
use crate::app::data::{DataClient, describe, require_answer};
use crate::app::data_release::{self, ReleasePolicy};
use crate::app::point_in_time;
use crate::app::target::ApplicationTarget;
use crate::cluster_directory::apply::OwnedCluster;
use crate::completion::NODES;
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

options! {
    struct MoveOptions {
        cluster: ClusterOption,
        application: String = APP,
        /// The new data node
        node: String = positional("NODE").complete(NODES),
    }

    struct RecoverOptions {
        /// The backup to restore, without PostgreSQL's log (default: the latest, with the log)
        backup: Option<String> = option(&["--backup"], "ID"),
        /// Return to the backup's release without asking (the default with --yes)
        with_release: bool = flag(&["--with-release"]),
        /// Keep the running release, even if the backup belongs to another one
        data_only: bool = flag(&["--data-only"]),
        restores_secrets: bool = RESTORE_SECRETS,
        /// Let the volumes that the backup lacks start empty
        allows_empty_volumes: bool = flag(&["--allow-empty-volumes"]),
        yes: bool = YES,
        cluster: ClusterOption,
        application: String = APP,
        /// The new data node (default: one that has the backup)
        node: Option<String> = positional("NODE").complete(NODES),
    }
}

pub const MOVE: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter move shop beta"],
    manual: MANUAL,
    ..CliProgramSpec::of::<MoveOptions>(
        "verwalter move",
        "moves an application's volumes to another node, with a short interruption",
    )
};

pub const RECOVER: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter recover shop"],
    manual: MANUAL,
    ..CliProgramSpec::of::<RecoverOptions>(
        "verwalter recover",
        "restores an application's backup on another node after its data node is lost",
    )
};

pub fn move_main() -> i32 {
    run_command(&MOVE, |options: MoveOptions| {
        let client = connect(&options.cluster.select()?, &options.application)?;
        move_data(&client, Some(&options.node))
    })
}

pub fn recover_main() -> i32 {
    run_command(&RECOVER, recover)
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
        Some(_) => DataClient::connect(ApplicationTarget::as_owner(cluster, application)?),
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

fn recover(options: RecoverOptions) -> CommandResult {
    let policy = ReleasePolicy::from_options(options.with_release, options.data_only, options.yes)?;
    let (cluster, application) = (options.cluster.select()?, options.application.as_str());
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
    let nodes = candidates(&client, options.node.as_deref())?;
    let catalog = client.catalog()?;
    if catalog.backups.is_empty() && catalog.errors.is_empty() {
        return Err(
            CommandFailure::outcome(EXIT_NO_BACKUP, format!("{application} has no backup")).with_next_step(
                format!("to start with empty volumes, run `verwalter new {application} --data NODE`"),
            ),
        );
    }
    let backup = catalog.find(application, options.backup.as_deref())?;
    let target = nodes
        .into_iter()
        .min_by_key(|node| !backup.places().contains(&node.as_str()))
        .ok_or_else(no_node_error)?;
    let old_node = overview.status.data.as_ref().map(|data| &data.node);
    let unreachable = old_node.filter(|node| !client.view.reports.contains_key(*node));
    let uses_log = backup.log.is_some() && options.backup.is_none();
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
    release.restores_secrets = options.restores_secrets;
    match unreachable {
        _ if options.yes => {}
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
        allows_empty_volumes: options.allows_empty_volumes,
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
