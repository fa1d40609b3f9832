//! The node's part of `verwalter nodes remove`: copies an application's backups off the node that leaves.

use std::path::Path;

use common::lithos_config::backup::BackupRetentionConfig;
use verwalter_model::application::data::DataStatus;
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::destination::ApplicationCopies;
use super::generations::place;
use super::settings::{BackupSettings, OFF_SITE};
use super::state::runtime_dir;
use crate::host::data_directory::DataDirectory;
use crate::schedule_store::disk;

const MAX_NAMED_BACKUPS: usize = 5;

/// Fills the nodes that are destinations once `leaving` is gone. Fails if a retained backup would leave with it.
/// `this_node` is the data node, unless that is unreachable or the application was removed.
pub fn evacuate(
    application: &str,
    leaving: &str,
    this_node: &str,
    storage: &Path,
    reserve: DiskSpaceReserve,
) -> Result<(), String> {
    let settings = BackupSettings::load()?;
    let schedule = disk::load(storage)?;
    let data =
        schedule.and_then(|schedule| ApplicationStatus::all(schedule.data()).remove(application)?.data);
    let mut status = data.unwrap_or_else(status_of_removed_application);
    let mut remaining = settings.clone();
    remaining.nodes.remove(leaving);
    if !remaining.nodes.contains_key(&status.node) {
        status.node = this_node.into();
    }
    let directory = DataDirectory::of(application).unwrap_or_else(|_| DataDirectory {
        application: application.into(),
        path: runtime_dir(application).join("data"),
        work_dir: runtime_dir(application),
    });
    let mut copies = ApplicationCopies::new(&directory, &status, &settings, reserve);
    copies.destinations = remaining.destinations(&status.node);
    copies.destinations.retain(|name| name != OFF_SITE);
    let mut names = copies.repository_names();
    for name in names.iter().filter(|name| place(name) == leaving) {
        copies.require_listing(name)?;
    }
    names.retain(|name| remaining.nodes.contains_key(place(name)));
    copies.list(&names, &mut || Ok(()))?;
    let errors = copies.fill(&mut || Ok(()))?;
    let state = copies.load();
    let stranded = copies.plan(&state).stranded_on(leaving);
    if stranded.is_empty() {
        errors
            .iter()
            .for_each(|error| common::report!("Warning: {error}"));
        return Ok(());
    }
    let mut ids =
        Vec::from_iter(stranded.iter().take(MAX_NAMED_BACKUPS).map(|backup| &*backup.id)).join(", ");
    if stranded.len() > MAX_NAMED_BACKUPS {
        ids += &format!(" and {} more", stranded.len() - MAX_NAMED_BACKUPS);
    }
    let lines = [
        vec![format!("no other node has an intact copy of {ids}")],
        errors,
        copies.plan(&state).repository_errors(),
    ];
    Err(lines.concat().join("\n"))
}

/// Nothing prunes the backups of a removed application, so all of them are retained.
fn status_of_removed_application() -> DataStatus {
    let mut status = DataStatus::default();
    status.backup.keep = Some(BackupRetentionConfig {
        recent: Some(u64::MAX),
        ..status.backup.retention()
    });
    status
}
