//! The workstation's side of `verwalter app backup`, `backups`, `restore` and `dump`.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::process::Stdio;
use std::time::Duration;

use common::application::command_data::{BackupListing, ListedTime};
use common::application::command_line::{
    BackupOptions, BackupQueryOptions, DumpOptions, PointInTimeOptions, RestoreOptions,
};
use common::cli::columns::table;
use common::cli::output::print_stderr;
use common::cli::{phases, units};
use sys::time::UnixTime;
use verwalter_model::application::data::ReleaseChoice;
use verwalter_model::distribution::rollback_secrets::EXIT_OUTDATED_IMAGE;
use verwalter_model::failure::{CommandFailure, CommandResult, print_json, print_text};
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_model::ssh::requests::{ApplicationSshAction, DataCommand, RestoreRequest};
use verwalter_node::backups::catalog::{BackupCatalog, VolumeBackup};
use verwalter_node::backups::wal::catalog::LogCatalog;

use super::data_release::{self, ReleasePolicy};
use super::point_in_time::{self, TimeRequest};
use super::tables::format_time;
use super::target::{ApplicationClusterView, ApplicationTarget};
use super::{default_backup, run, ssh};
use crate::deploy::redeploy::ask_for_earlier_secrets;
use crate::transport::openssh::{SSH_FAILURE, spawn_error};

const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// An application, with the state of its nodes at the start of a command.
pub struct DataClient {
    pub target: ApplicationTarget,
    pub view: ApplicationClusterView,
}

pub fn back_up(target: &ApplicationTarget, options: BackupOptions) -> CommandResult {
    let client = DataClient::connect(target.clone())?;
    let command = DataCommand::Backup {
        with_check: options.check,
        only_if_outdated: false,
    };
    client.run(client.data_node()?, command)
}

pub fn dump(target: &ApplicationTarget, DumpOptions { at, id }: DumpOptions) -> CommandResult {
    let options = PointInTimeOptions {
        at,
        other_volumes: None,
    };
    let command = match TimeRequest::from_options(&options, false)? {
        Some(at) => DataCommand::DumpLog { id, time: at.time },
        None => DataCommand::Dump { id },
    };
    let client = DataClient::connect(target.clone())?;
    client.run(client.any_node(), command)
}

pub fn list_backups(
    target: &ApplicationTarget,
    BackupQueryOptions { listing, time }: BackupQueryOptions,
) -> CommandResult {
    let at = TimeRequest::from_options(&time, false)?;
    let client = DataClient::connect(target.clone())?;
    let misuse = match (at, listing.download) {
        (Some(at), None) if listing.json => return print_recovery_point(&client, &at),
        (Some(_), _) => "--at requires --json, and cannot be combined with --download",
        (None, None) if listing.id.is_some() => "the ID of a backup requires --download",
        (None, None) if listing.json => {
            let mut catalog = client.catalog()?;
            catalog
                .backups
                .iter_mut()
                .for_each(VolumeBackup::merge_generations);
            return print_listing(catalog, None);
        }
        (None, None) => return print_backups(&client),
        (None, Some(_)) if listing.json => "--download cannot be combined with --json",
        (None, Some(_)) if std::io::stdout().is_terminal() => {
            "--download writes to standard output; redirect it with `> FILE`"
        }
        (None, Some(path)) => {
            return client.run(client.any_node(), DataCommand::Download { id: listing.id, path });
        }
    };
    Err(CommandFailure::usage(misuse))
}

fn print_listing(catalog: BackupCatalog, at: Option<ListedTime>) -> CommandResult {
    let BackupCatalog {
        latest,
        backups,
        errors,
    } = catalog;
    print_json(&BackupListing {
        latest,
        backups,
        errors,
        at,
    })
}

impl DataClient {
    pub fn connect(target: ApplicationTarget) -> Result<DataClient, String> {
        Ok(DataClient {
            view: target.query()?,
            target,
        })
    }

    /// Fails unless the node that has the data is reachable.
    pub fn data_node(&self) -> Result<&String, String> {
        let (application, overview) = (&self.target.application, &self.view.overview);
        let node = overview
            .data_node
            .as_ref()
            .ok_or_else(|| format!("{application} has no data node; add `data` to its sandbox"))?;
        if self.view.reports.contains_key(node)
            && !overview.status.data.as_ref().is_some_and(|data| data.is_lost)
        {
            return Ok(node);
        }
        if let Some(copy) = &overview.status.copy {
            return Err(format!(
                "{node}, which runs {application}, is unreachable or was reinstalled; if it is lost, run `verwalter apps \
                 remove {application}` and `verwalter new {application} --copy-of {}`",
                copy.parent
            ));
        }
        if overview.status.is_stateless {
            return Err(format!(
                "{application} has no volumes, and so no data node; {}",
                self.future_data_hint()
            ));
        }
        Err(format!(
            "the data node {node} is unreachable or was reinstalled; if its disk is lost, run `verwalter recover {application}`"
        ))
    }

    pub fn future_data_hint(&self) -> String {
        format!(
            "to choose the node for future volumes, run `verwalter new {} --data NODE`",
            self.target.application
        )
    }

    /// Only the data node knows when the repositories were checked.
    fn any_node(&self) -> &String {
        self.data_node().unwrap_or(&self.view.overview.node)
    }

    fn action(&self, command: DataCommand) -> ApplicationSshAction {
        // The other commands write data to standard output.
        let has_phases =
            !matches!(command, DataCommand::List | DataCommand::ListLog { .. }) && !is_download(&command);
        ApplicationSshAction::Data {
            wants_events: has_phases && phases::is_live(),
            command,
            unreachable: self.view.unreachable_nodes().cloned().collect(),
        }
    }

    /// Runs `command` on `node`, which prints the progress and the result.
    pub fn run(&self, node: &String, command: DataCommand) -> CommandResult {
        let is_download = is_download(&command);
        let mut ssh = self.ssh(node, self.action(command))?;
        ssh.stdin(Stdio::null());
        let result = match is_download {
            true => run::wait_for_ssh(&mut ssh),
            false => run::wait_with_phases(ssh),
        };
        match result {
            Err(failure) if failure.exit_code() == SSH_FAILURE => Err(CommandFailure::new(format!(
                "the connection to {node} failed or was lost"
            ))
            .with_next_step(format!(
                "see `vagga ps --on {}` and `verwalter events` before you try again",
                self.target.application
            ))),
            result => result,
        }
    }

    /// Like [`Self::run`]. The node may still commit after a stop signal, so this process cannot report the outcome.
    fn run_restore(&self, node: &String, command: DataCommand) -> CommandResult {
        self.run(node, command).map_err(|failure| {
            let code = failure.exit_code();
            if ![libc::SIGINT, libc::SIGTERM, libc::SIGHUP].contains(&(code - 128)) {
                return failure;
            }
            let application = &self.target.application;
            CommandFailure::outcome(
                code,
                format!("the restore was interrupted; {application} continues with either its previous data or the complete restored data"),
            )
            .with_next_step(format!(
                "the data has changed only if `verwalter events` has a new entry \"the restore is complete\"; \
                 `vagga ps --on {application}` shows when the services run again"
            ))
        })
    }

    pub fn ssh(&self, node: &String, action: ApplicationSshAction) -> Result<std::process::Command, String> {
        let host = self.view.hosts.get(node).unwrap_or(node);
        Ok(ssh::command(&self.target, node, host, action, false)?)
    }

    fn query<T: serde::de::DeserializeOwned>(
        &self,
        command: DataCommand,
        subject: &str,
    ) -> Result<T, String> {
        let node = self.any_node();
        let output = self
            .ssh(node, self.action(command))?
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()
            .map_err(spawn_error)?;
        serde_json::from_slice(&output.stdout).map_err(|_| format!("{node} cannot list {subject}"))
    }

    /// Lists PostgreSQL's log, after the data node has stored it up to `time`.
    pub fn log_catalog(&self, time: Option<UnixTime>) -> Result<LogCatalog, String> {
        let catalog: LogCatalog = self.query(DataCommand::ListLog { time }, "PostgreSQL's log")?;
        for (destination, reason) in &catalog.errors {
            common::report!("warning: cannot list PostgreSQL's log on {destination}: {reason}");
        }
        Ok(catalog)
    }

    /// Prints a warning for each destination that cannot be read.
    pub fn catalog(&self) -> Result<BackupCatalog, String> {
        let mut catalog: BackupCatalog = self.query(DataCommand::List, "the backups")?;
        let unreachable = self
            .view
            .unreachable_nodes()
            .filter(|node| Some(*node) != self.view.overview.data_node.as_ref());
        catalog
            .errors
            .extend(unreachable.map(|node| (node.clone(), "the node is unreachable".into())));
        for (destination, reason) in &catalog.errors {
            common::report!("warning: cannot list the backups on {destination}: {reason}");
        }
        Ok(catalog)
    }
}

fn is_download(command: &DataCommand) -> bool {
    matches!(
        command,
        DataCommand::Download { .. } | DataCommand::Dump { .. } | DataCommand::DumpLog { .. }
    )
}

fn print_backups(client: &DataClient) -> CommandResult {
    let (catalog, data) = (
        client.catalog()?,
        client.view.overview.status.data.clone().unwrap_or_default(),
    );
    print_text(&backups_text(&client.target.application, &catalog))?;
    let mut lines = point_in_time::risk_lines(&data, client.view.overview.nodes.len() == 1);
    if catalog.backups.iter().any(|backup| backup.log.is_some()) {
        let log = client
            .log_catalog(None)
            .inspect_err(|reason| common::report!("warning: {reason}"));
        lines.extend(point_in_time::periods_line(
            &catalog,
            &log.unwrap_or_default(),
            &data,
        ));
    }
    print_text(&String::from_iter(
        lines.iter().map(|line| sanitize_for_terminal(line) + "\n"),
    ))
}

/// Prints the catalog with only the base for a time, and with only the volumes to replace, for `vagga restore --from`.
fn print_recovery_point(client: &DataClient, at: &TimeRequest) -> CommandResult {
    let (catalog, log) = (client.catalog()?, client.log_catalog(Some(at.time))?);
    let point = at.find(
        &client.target.application,
        client.view.overview.status.data.as_ref(),
        &catalog,
        &log,
        true,
    )?;
    let (volumes, mut backup) = (
        at.select_volumes(&point, BTreeSet::new(), &BTreeSet::new())?,
        point.backup.clone(),
    );
    backup
        .volumes
        .retain(|name| volumes.is_empty() || volumes.contains(name));
    let at = ListedTime {
        time: point.time,
        description: point_in_time::describe(&point, &volumes),
        release: point.release.describe(),
    };
    let catalog = BackupCatalog {
        latest: Some(backup.id.clone()),
        backups: vec![backup],
        errors: Default::default(),
    };
    print_listing(catalog, Some(at))
}

pub fn restore(target: &ApplicationTarget, options: RestoreOptions) -> CommandResult {
    let at = TimeRequest::from_options(&options.time, !options.volumes.is_empty())?;
    let client = &DataClient::connect(target.clone())?;
    let (application, node) = (&client.target.application, client.data_node()?);
    let (id, source) = (options.id.as_ref(), options.from.as_deref());
    let allows_empty_volumes = options.allows_empty_volumes;
    let volumes = BTreeSet::from_iter(options.volumes.iter().cloned());
    if !volumes.is_empty() && (options.undo || options.with_release || allows_empty_volumes) {
        return Err(CommandFailure::usage(
            "--volume cannot be combined with --undo, --with-release or --allow-empty-volumes",
        ));
    }
    if at.is_some() && (id.is_some() || options.undo) {
        return Err(CommandFailure::usage(
            "--at cannot be combined with the ID of a backup, or with --undo",
        ));
    }
    let policy = ReleasePolicy::from_options(options.with_release, options.data_only, options.yes)?;
    let data = client.view.overview.status.data.clone().unwrap_or_default();
    let parent = client
        .view
        .overview
        .status
        .copy
        .as_ref()
        .map(|copy| &*copy.parent);
    let inherits_release = at.is_some() && source.is_some() && source == parent;
    if policy == ReleasePolicy::Required
        && !inherits_release
        && source.is_some_and(|source| source != application)
    {
        return Err(CommandFailure::usage(
            "--with-release cannot be used with the backup of another application",
        ));
    }
    let confirm = |volumes: &BTreeSet<String>, replacement: &str| -> CommandResult {
        let replaced = match Vec::from_iter(volumes.iter().cloned()).join(" and the volume ") {
            names if names.is_empty() => "its volumes".into(),
            names => format!("only the volume {names}"),
        };
        print_text(&format!(
            "This stops {application} and replaces {replaced} on {node} with {replacement}.\n"
        ))?;
        if options.yes {
            return Ok(());
        }
        Ok(require_answer(
            "To continue, type the application's name: ",
            application,
        )?)
    };
    if options.undo {
        let (Ok(generation), None) = (id.map(|text| text.parse().map_err(drop)).transpose(), source) else {
            return Err(CommandFailure::usage(
                "--undo takes only the number that a restore has printed, and no --from",
            ));
        };
        let record = data.restore_to_undo(generation)?.cloned().unwrap_or_default();
        let is_complete = record.details.has_all_volumes || record.details.choice.with_release;
        let release = data_release::choose(&client.view, &record.replaced, policy.for_volumes(is_complete))?;
        confirm(
            &volumes,
            &format!(
                "those from before {}",
                id.map_or("the last restore".into(), |number| format!("restore {number}"))
            ),
        )?;
        return run_with_secrets(&options, release, |release| {
            let command = DataCommand::Undo {
                generation,
                allows_empty_volumes,
                release,
            };
            client.run_restore(node, command)
        });
    }
    let source = source.unwrap_or(application);
    let other = (source != application).then(|| DataClient::connect(target.for_application(source)));
    let other = other.transpose()?;
    let origin = other.as_ref().unwrap_or(client);
    let (catalog, log) = (
        origin.catalog()?,
        at.as_ref()
            .map(|at| origin.log_catalog(Some(at.time)))
            .transpose()?,
    );
    let find = |(at, log)| {
        TimeRequest::find(
            at,
            source,
            origin.view.overview.status.data.as_ref(),
            &catalog,
            log,
            policy == ReleasePolicy::DataOnly,
        )
    };
    let point = at.as_ref().zip(log.as_ref()).map(find).transpose()?;
    let backup = match &point {
        Some(point) => point.backup,
        None => catalog.find(source, id.map(String::as_str))?,
    };
    if id.is_none() && at.is_none() && source == application {
        default_backup::check(
            application,
            &client.view.overview.releases,
            &catalog.backups,
            backup,
        )?;
    }
    if source != application && client.view.overview.status.copy.is_none() {
        if !options.unsealed {
            return Err(CommandFailure::new(format!(
                "{application} is not sealed, so it could repeat the payments, mail and webhooks in the data of {source}; \
                 nothing was changed"
            ))
            .with_next_step(format!(
                "pass --unsealed to accept that, or create a sealed copy with `verwalter new NAME --copy-of {source}`"
            )));
        }
        print_text(&format!(
            "A restored database keeps the passwords of {source}. If those of {application} differ, change them in the \
             database afterwards.\n"
        ))?;
    }
    let policy = policy.for_volumes(backup.selects_all_volumes(&volumes, &data));
    let (volumes, wanted, replacement) = match at.as_ref().zip(point.as_ref()) {
        Some((at, point)) => {
            let volumes = at.select_volumes(point, volumes, &data.volumes)?;
            let replacement = point_in_time::describe(point, &volumes);
            (volumes, point.release.clone(), replacement)
        }
        None => (
            volumes,
            backup.data_release(),
            format!("backup {}", describe(backup)),
        ),
    };
    let release = if inherits_release && policy != ReleasePolicy::DataOnly && !wanted.version.is_empty() {
        print_text(&format!(
            "{application} starts release {} of {source}. No job runs.\n",
            wanted.version
        ))?;
        ReleaseChoice {
            with_release: true,
            ..ReleaseChoice::default()
        }
    } else {
        let wanted = (source == application).then_some(wanted);
        data_release::choose(&client.view, &wanted.unwrap_or_default(), policy)?
    };
    confirm(&volumes, &format!("{source}'s {replacement}"))?;
    run_with_secrets(&options, release, |release| {
        let request = RestoreRequest {
            source: source.into(),
            id: backup.id.clone(),
            is_recovery: false,
            volumes: volumes.clone(),
            allows_empty_volumes,
            release,
        };
        client.run_restore(node, DataCommand::restore(request, at.as_ref().map(|at| at.time)))
    })
}

/// Runs a restore. If the node refuses an image with a replaced secret, a person may choose the earlier secrets.
fn run_with_secrets(
    options: &RestoreOptions,
    mut choice: ReleaseChoice,
    run: impl Fn(ReleaseChoice) -> CommandResult,
) -> CommandResult {
    choice.restores_secrets = options.restores_secrets;
    let result = run(choice.clone());
    let is_outdated = result
        .as_ref()
        .is_err_and(|failure| failure.exit_code() == EXIT_OUTDATED_IMAGE);
    let can_ask = !options.yes && std::io::stdin().is_terminal();
    if is_outdated && can_ask && ask_for_earlier_secrets("")? {
        choice.restores_secrets = true;
        return run(choice);
    }
    result
}

pub fn describe(backup: &VolumeBackup) -> String {
    let now = UnixTime::now();
    let age = if backup.time > now + MAX_CLOCK_SKEW {
        "dated in the future".into()
    } else {
        format!(
            "{} ago",
            units::seconds(now.duration_since(backup.time).as_secs())
        )
    };
    format!(
        "{} ({}, {}, {age})",
        backup.id,
        backup.reason,
        format_time(backup.time)
    )
}

pub fn require_answer(prompt: &str, expected: &str) -> Result<(), String> {
    print_stderr(prompt);
    let mut answer = String::new();
    match std::io::stdin().read_line(&mut answer) {
        Ok(_) if answer.trim() == expected => Ok(()),
        _ => Err(format!("nothing was changed; type {expected}, or pass --yes")),
    }
}

fn backups_text(application: &str, catalog: &BackupCatalog) -> String {
    if catalog.backups.is_empty() {
        return format!(
            "no backup of {application} was found; take one with `vagga backup --on {application}`\n"
        );
    }
    let mut rows = vec![
        [
            "ID", "TIME", "REASON", "SIZE", "PAUSE", "COPIES", "VERIFIED", "RELEASE",
        ]
        .map(String::from),
    ];
    rows.extend(catalog.backups.iter().map(|backup| {
        [
            backup.id.clone(),
            format_time(backup.time),
            backup.reason.to_string(),
            units::size(backup.bytes),
            format!("{:.1}s", Duration::from_millis(backup.pause_ms).as_secs_f64()),
            backup.places().join(", "),
            backup.verified_at.map_or("-".into(), format_time),
            if backup.release.is_empty() {
                "-".into()
            } else {
                backup.release.clone()
            },
        ]
    }));
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vagga_can_read_the_listing() {
        let listing = BackupListing {
            latest: None,
            backups: vec![VolumeBackup::default()],
            errors: Default::default(),
            at: None,
        };
        let read: BackupListing = serde_json::from_value(serde_json::json!(listing)).unwrap();
        assert_eq!(read.backups.len(), 1);
    }
}
