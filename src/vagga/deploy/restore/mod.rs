//! Fills the project's development volumes from the backup of an application.

mod owners;
mod staging;
mod targets;

use std::process::Stdio;

use common::application::command_data::{BackupListing, ListedBackup};
use common::application::command_line::{
    BackupQueryOptions, BackupsOptions, DumpOptions, PointInTimeOptions,
};
use common::cli::output::print_stderr;
use common::cli::units;
use sys::time::UnixTime;

use self::targets::RestoreTarget;
use super::verwalter::VerwalterInvocation;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::config::VaggaProject;
use vagga_project::storage::ProjectStorage;
use vagga_run::setup::registry::ServiceGroupRegistry;

pub struct LocalRestoreRequest<'a> {
    pub application: &'a str,
    /// The start of a backup's ID. The default is the latest backup.
    pub id: Option<&'a str>,
    pub time: PointInTimeOptions,
    pub is_confirmed: bool,
    pub build_mode: ContainerRebuildPolicy,
}

pub fn run(project: &VaggaProject, request: &LocalRestoreRequest) -> Result<(), VaggaError> {
    let application = request.application;
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let storage = ProjectStorage::open(project)?;
    drop(lock_idle_project(&storage)?);
    let _restore_lock = staging::lock(project, &storage)?;
    let options = BackupQueryOptions {
        listing: BackupsOptions {
            json: true,
            ..BackupsOptions::default()
        },
        time: request.time.clone(),
    };
    let command = verwalter.app("backups", application, options)?;
    let mut listing: BackupListing = verwalter.query(command, "", application, "the backups")?;
    let (at, backup) = (listing.at.take(), select(listing, request)?);
    let deployed = verwalter.describe(application)?;
    let targets = targets::find(project, &storage, request, &backup, &deployed)?;
    let age = units::seconds(UnixTime::now().duration_since(backup.time).as_secs());
    match &at {
        Some(at) => common::report!("{application}'s {} replaces:", at.description),
        None => common::report!(
            "Backup {} of {application} ({age} old, {}) replaces:",
            backup.id,
            units::size(backup.bytes)
        ),
    }
    for target in &targets {
        common::report!("  {}", target.description);
    }
    if !request.is_confirmed {
        confirm()?;
    }
    storage.stack.record()?;
    let result = download(&verwalter, application, &backup, None, &targets).and_then(|()| {
        if let Some(at) = &at {
            download(&verwalter, application, &backup, Some(at.time), &targets)?;
        }
        // A service may have started during the download.
        let _registry = lock_idle_project(&storage)?;
        staging::activate(&targets)
    });
    result.and(staging::remove(&targets))?;
    let restored = match at {
        Some(at) => format!("the data of release {}", at.release),
        None => format!("backup {}", backup.id),
    };
    common::report!("Restored {restored}. A restored database has the passwords of {application}.");
    Ok(())
}

/// Fails if a command is running. No command starts while the result exists.
fn lock_idle_project(storage: &ProjectStorage) -> Result<ServiceGroupRegistry, VaggaError> {
    let registry = ServiceGroupRegistry::open(storage)?;
    match registry.list()?.first() {
        None => Ok(registry),
        Some(running) => Err(VaggaError::new(format!(
            "cannot replace the volumes while {} is running",
            running.name()
        ))
        .with_hint(format!(
            "run `vagga stop {}` in {}",
            running.name(),
            running.record.project.display()
        ))),
    }
}

fn select(listing: BackupListing, request: &LocalRestoreRequest) -> Result<ListedBackup, VaggaError> {
    let application = request.application;
    for (destination, error) in &listing.errors {
        log::warn!("cannot list the backups on {destination}: {error}");
    }
    let Some(id) = request.id.or(listing.latest.as_deref()) else {
        return Err(VaggaError::new(format!("cannot find a backup of {application}"))
            .with_hint(format!("create one with `vagga backup --on {application}`")));
    };
    let mut matches = listing
        .backups
        .into_iter()
        .filter(|backup| backup.id.starts_with(id));
    let problem = match (matches.next(), matches.next()) {
        (Some(backup), None) if backup.architecture == std::env::consts::ARCH => return Ok(backup),
        (Some(backup), None) => return Err(VaggaError::new(format!(
            "cannot restore backup {id} from {} on {}, because database files depend on the CPU architecture",
            backup.architecture,
            std::env::consts::ARCH
        ))
        .with_hint(format!(
            "export the data with the database's own tool, through `vagga exec --on {application}`"
        ))),
        (None, _) => format!("{application} has no backup {id:?}"),
        _ => format!("several backups of {application} start with {id:?}"),
    };
    Err(VaggaError::new(problem).with_hint(format!("`vagga backups --on {application}` lists the backups")))
}

fn confirm() -> Result<(), VaggaError> {
    print_stderr("The current contents will be deleted. Continue? [y/N] ");
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(VaggaError::new("nothing was changed").with_hint("answer yes, or pass --yes")),
    }
}

/// With `log_until`, adds PostgreSQL's log to the backup that is already unpacked.
fn download(
    verwalter: &VerwalterInvocation,
    application: &str,
    backup: &ListedBackup,
    log_until: Option<UnixTime>,
    targets: &[RestoreTarget],
) -> Result<(), VaggaError> {
    let options = DumpOptions {
        at: log_until.map(|time| time.as_secs().to_string()),
        id: backup.id.clone(),
    };
    let mut command = verwalter.app("dump", application, options)?;
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut dump = command.spawn().with_path("run", &verwalter.program)?;
    let unpacked = dump.stdout.take().map_or(Ok(()), |stream| {
        staging::unpack(stream, targets, log_until.is_some())
    });
    if unpacked.is_err() {
        let _ = dump.kill();
    }
    let status = dump.wait().with_path("wait for", &verwalter.program)?;
    // An archive that ends between two files is valid, so only the exit code proves that it is complete.
    if unpacked.is_ok() && !status.success() {
        return Err(VaggaError::new(format!(
            "cannot download all of backup {}, so nothing was changed",
            backup.id
        ))
        .with_hint("fix the error above, and run the command again"));
    }
    unpacked
}
