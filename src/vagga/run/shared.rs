//! Shares service groups between commands. Before a group starts, this module checks the registry for a
//! running instance. New groups are registered so that other commands can find them.

use std::io;
use std::thread;
use std::time::Duration;

use super::decide::image_volumes;
use super::decide::running::{self, Decision, Running};
use super::make::registry::{Found, Registry};
use super::watch::background::{self, Begun, Behind};
use super::watch::door::Door;
use super::watch::supervise::selected;
use super::Arguments;
use crate::vagga::config::{Project, Run, SuperviseInfo};
use crate::vagga::failure::Failure;
use crate::vagga::options::Globals;
use crate::vagga::storage::{Storage, VolumeOwner};

/// Number of times to retry connecting to a registered group, which may have just exited.
const TRIES: u32 = 25;
const PAUSE: Duration = Duration::from_millis(20);

/// The result of requesting a prerequisite group: a running instance was joined, or the caller may start one.
pub enum Claim {
    /// The group was already running and has been joined.
    Used(Begun),
    /// The caller may start the group. No other group can start while the caller holds the registry.
    Free(Option<(Registry, Running)>),
}

/// The result of checking a requested group against the registry of running groups.
enum Place {
    /// The registry is unavailable, so other commands will not be able to find the group.
    Alone,
    /// No running group conflicts with the requested group.
    Free(Registry, Running),
    /// This running group already provides the requested services.
    Runs(Found),
}

/// Builds the registry record of a group, including the volumes that its images declare.
pub fn group(
    project: &Project,
    storage: &Storage,
    globals: &Globals,
    (name, info): (&str, &SuperviseInfo),
    args: &Arguments,
    behind: &Behind<'_>,
) -> Result<Running, Failure> {
    let isolated = globals.isolate_network || info.common.isolate_network || behind.place.is_some();
    let children = selected(&info.children, &args.only, &args.exclude).into_iter();
    let children: Vec<_> = children.map(|(child, c)| (child, c.info())).collect();
    let mut running = Running {
        needs: behind.services.iter().map(|one| one.process()).collect(),
        ..Running::new(project, name, isolated, &children)
    };
    for (child, info) in children
        .iter()
        .filter(|(_, info)| matches!(info.run, Run::Image(_)))
    {
        let container = project.config.containers.get(&info.container);
        let image = storage.current(&info.container);
        if let (Some(container), Some(image), Some(taken)) =
            (container, image, running.children.get_mut(*child))
        {
            let volumes = image_volumes::find(VolumeOwner::service(name, child), container, info, &image)?;
            taken
                .volumes
                .extend(volumes.into_values().map(|volume| volume.name));
        }
    }
    Ok(running)
}

/// Joins the requested group and waits until it is ready if it is already running. Otherwise claims the right
/// to start it.
///
/// Fails with exit code 121 if a running group conflicts with it and cannot be reused.
pub fn use_or_claim(project: &Project, wanted: Running) -> Result<Claim, Failure> {
    let mut tries = 0;
    loop {
        let found = match place(project, wanted.clone(), true)? {
            Place::Alone => return Ok(Claim::Free(None)),
            Place::Free(registry, running) => return Ok(Claim::Free(Some((registry, running)))),
            Place::Runs(found) => found,
        };
        match background::join(&wanted.command, &found) {
            Ok(Some(begun)) => return Ok(Claim::Used(begun)),
            Ok(None) => {}
            Err(_) if tries < TRIES => {
                tries += 1;
                thread::sleep(PAUSE);
            }
            Err(e) => return Err(unreachable(&found.running, &e)),
        }
    }
}

/// Registers a group that the user started directly. Fails with exit code 121 if one of its services is
/// already running.
pub fn announce(project: &Project, wanted: Running) -> Result<Option<Door>, Failure> {
    let Place::Free(registry, running) = place(project, wanted, false)? else {
        return Ok(None);
    };
    let process = std::process::id();
    let entry = registry.enter(&Running { process, ..running });
    Ok(entry.map(Door::of_typed))
}

/// Registers a single command so that other terminals can find it. Errors are ignored, because the command is
/// already running.
pub fn mention(storage: &Storage, project: &Project, name: &str) -> Option<Door> {
    let running = Running {
        command: name.into(),
        project: project.root.clone(),
        process: std::process::id(),
        single: true,
        ..Running::default()
    };
    let registry = Registry::open_saying(storage, &|_| {}).ok()?;
    registry.enter(&running).map(Door::of_typed)
}

fn place(project: &Project, wanted: Running, prerequisite: bool) -> Result<Place, Failure> {
    let listed = Registry::open(&Storage::open(project)?).and_then(|registry| {
        let mut found = registry.running()?;
        found.retain(|one| !one.running.single);
        Ok((registry, found))
    });
    let (registry, mut found) = match listed {
        Ok(listed) => listed,
        // This happens on a read-only file system, for example.
        Err(failure) => {
            match wanted.takes_something() {
                true => log::warn!("{failure}"),
                false => log::info!("{failure}"),
            }
            return Ok(Place::Alone);
        }
    };
    let running: Vec<Running> = found.iter().map(|f| f.running.clone()).collect();
    match running::decide(&wanted, prerequisite, &running) {
        Decision::Refuse(failure) => Err(failure),
        Decision::Use(index) => Ok(Place::Runs(found.swap_remove(index))),
        Decision::Start(warnings) => {
            warnings.iter().for_each(|text| log::warn!("{text}"));
            let serves = prerequisite;
            Ok(Place::Free(registry, Running { serves, ..wanted }))
        }
    }
}

fn unreachable(running: &Running, e: &io::Error) -> Failure {
    let Running { command, process, .. } = running;
    Failure::new(format!(
        "{command:?} is already running as process {process}, but cannot be reached: {e}"
    ))
    .with_hint("stop that process first; it may have been started by another user or in another container")
}
