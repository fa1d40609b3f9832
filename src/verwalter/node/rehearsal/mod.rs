//! Accompanies a deployment to a copy, in an SSH session on the copy's data node.
//!
//! | Module | Purpose |
//! |---|---|
//! | `capacity` | refuses a copy that does not fit into memory or onto the disk |
//! | `refill` | gives the copy the parent's latest backup, and the release of that backup |
//! | `pages` | selects pages from the parent's request log |
//! | `replay` | requests those pages from the copy before and after the release |
//! | `links` | finds the redirects and forms that leave the copy |
//! | `refusals` | observes the connections that the copy's containers are refused |

mod capacity;
mod links;
pub mod pages;
mod refill;
mod refusals;
mod replay;

use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::path::Path;
use std::{fs, io};

use common::cli::output::print_line;
use serde::de::DeserializeOwned;
use sys::fs::{lock, replace};
use sys::poll;
use verwalter_model::failure::CommandResult;
use verwalter_model::ssh::rehearsal::{RecentPages, RehearsalEvent, RehearsalReport};

use self::pages::{is_build_output, is_excepted, url_pattern};
use self::refusals::RefusalObserver;
use self::replay::PageReplay;
use crate::backups::state::runtime_file;
use crate::data_operations::session::DataSession;
use crate::host::data_directory::{self, io_error};

/// Speaks the protocol of [`verwalter_model::ssh::rehearsal`] on the standard streams.
pub fn serve(
    session: &DataSession,
    keeps_data: bool,
    exceptions: &[String],
    unreachable: &[String],
) -> CommandResult {
    let (directory, name) = (&session.directory, &session.directory.application);
    let copy = session.status()?.copy;
    let parent = copy
        .ok_or_else(|| format!("the leader does not know {name} as a copy yet; try again"))?
        .parent;
    let path = runtime_file(name, "rehearsal.lock")?;
    let _lock = lock(&path, true, false)
        .map_err(io_error("lock", &path))?
        .ok_or_else(|| {
            format!("another deployment to {name} is running; wait for its end, or create a second copy")
        })?;
    let visited: RecentPages = receive()?;
    let mut replay = PageReplay::open(session, &parent)?;
    let mut production_release = None;
    if !keeps_data {
        production_release = Some(refill::run(session, &parent, unreachable)?);
    } else if !directory.has_copied_data()
        || directory.is_evicted()
        || !session
            .own_data()?
            .volumes
            .is_subset(&data_directory::volumes(&directory.path))
    {
        return Err(format!("{name} has no data to keep; deploy without --keep-data").into());
    }
    // With `keeps_data`, an earlier branch is running. The pages that it has broken must work again.
    let unproven_file = runtime_file(name, "unproven-pages.json")?;
    let mut working = if keeps_data {
        load_pages(&unproven_file)?
    } else {
        Vec::new()
    };
    working.retain(|url| !is_excepted(url, exceptions));
    let mut candidates = [replay.home_pages(), visited.clone()].concat();
    let kept = BTreeSet::from_iter(&working);
    candidates
        .retain(|url| !kept.contains(url) && !is_excepted(url, exceptions) && !replay.is_redirected(url));
    let selected = pages::select(&candidates);
    let mut report = RehearsalReport {
        backup: directory.copied_backup(),
        selected_count: working.len() + selected.len(),
        ..RehearsalReport::default()
    };
    working.extend(replay.find_working(&selected)?);
    save_pages(&unproven_file, &working)?;
    send(&RehearsalEvent::Ready);
    let is_deployed: bool = receive_while_observing(&mut replay.refusals)?;
    let mut compared = Vec::new();
    if is_deployed {
        compared = replay.compare(&working, &mut report)?;
        report.compared_count = compared.len();
        if report.changes.is_empty() && !compared.is_empty() {
            report.production_link = replay.find_production_link(&compared);
            report.production_release = production_release;
        }
        report.uncompared_patterns = &patterns(&candidates) - &patterns(&compared);
        let compared = BTreeSet::from_iter(&compared);
        report.unvisited_count = compared.difference(&BTreeSet::from_iter(&visited)).count();
        let broken = BTreeSet::from_iter(report.changes.iter().map(|page| &page.url));
        working.retain(|url| broken.contains(url) || !compared.contains(url));
        save_pages(&unproven_file, &working)?;
    }
    report.refused = replay.refusals.destinations();
    report.is_evicted = directory.is_evicted();
    let offers_rollback = report.production_release.is_some();
    send(&RehearsalEvent::Finished(Box::new(report)));
    // The client ends the session instead if the rehearsal or the rollback has failed.
    if offers_rollback && receive_while_observing(&mut replay.refusals) == Ok(true) {
        let mut report = RehearsalReport::default();
        report.compared_count = replay.compare(&compared, &mut report)?.len();
        send(&RehearsalEvent::Finished(Box::new(report)));
    }
    Ok(())
}

fn patterns(urls: &[String]) -> BTreeSet<String> {
    urls.iter()
        .filter(|url| !is_build_output(url))
        .map(|url| url_pattern(url))
        .collect()
}

/// The file is missing after a reboot.
fn load_pages(path: &Path) -> Result<Vec<String>, String> {
    match fs::read(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => text.and_then(|text| Ok(serde_json::from_slice(&text)?)),
    }
    .map_err(|e| format!("cannot read {}: {e}; deploy without --keep-data", path.display()))
}

fn save_pages(path: &Path, pages: &[String]) -> Result<(), String> {
    replace(path, serde_json::json!(pages).to_string().as_bytes(), 0o600).map_err(io_error("write", path))
}

fn send(event: &RehearsalEvent) {
    print_line(&serde_json::json!(event).to_string());
}

fn receive<T: DeserializeOwned>() -> Result<T, String> {
    let mut line = String::new();
    match io::stdin().read_line(&mut line) {
        Ok(1..) => serde_json::from_str(&line)
            .map_err(|e| format!("invalid request: {e}; use the same verwalter version as the nodes")),
        _ => Err("the deployment was interrupted".into()),
    }
}

/// The release's jobs and services run meanwhile, and their refusals would overflow the socket's buffer.
fn receive_while_observing<T: DeserializeOwned>(refusals: &mut RefusalObserver) -> Result<T, String> {
    loop {
        let ready = poll::wait(&[io::stdin().as_fd(), refusals.as_fd()], None);
        let has_input = ready.map_err(|e| format!("cannot wait for the workstation: {e}"))?[0];
        refusals.read();
        if has_input {
            return receive();
        }
    }
}
