//! Implements `lithos_tree --dry-run`, which shows what a configuration reload would do, without changing
//! anything. It compares the configuration with the on-disk records of the running containers.

use std::collections::BTreeMap;

use common::config::YamlDocument;
use common::daemon::executable;
use sys::time::MonotonicTime;

use super::configuration::last_good;
use super::configuration::read::{self as reading, ProcessesFileOverrides};
use super::containers::records::ContainerRecordStore;
use super::job_store::JobRunStore;
use super::lifecycle::{ContainerReloadAction, ContainerSupervisionStateMachine, StartBlockingContainer};
use super::options::LoadedMasterConfigFile;
use super::takeover::adoption;
use crate::config::{LithosConfigFileKind, LithosMasterConfig};

/// The changes that a configuration reload would make to the running containers.
#[derive(Debug, Default)]
pub struct ConfigReloadPreview {
    /// One message for each configuration error.
    pub problems: Vec<String>,
    /// The PID and name of each container that no `lithos_tree` supervises.
    pub strays: Vec<(i32, String)>,
    /// The planned action for each container, keyed by `SANDBOX/PROCESS.N`.
    pub actions: BTreeMap<String, ContainerReloadAction>,
    /// For each container that would keep running, the configuration files edited since its start.
    pub edited: BTreeMap<String, Vec<&'static str>>,
    /// For each instance that cannot start yet, the container that it waits for. Keyed by
    /// `SANDBOX/PROCESS.N`.
    pub blocked_by: BTreeMap<String, StartBlockingContainer>,
}

/// Compares the configuration with the container records and running processes. Fails if the running
/// containers cannot be listed.
pub fn compute_preview(
    loaded: &LoadedMasterConfigFile,
    alternates: &ProcessesFileOverrides,
    only: Option<&str>,
) -> Result<ConfigReloadPreview, String> {
    let mut lifecycle = ContainerSupervisionStateMachine::default();
    lifecycle
        .restore_started_jobs(JobRunStore::open(&loaded.master.processes_dir(&loaded.path)).started_jobs());
    let mut problems = Vec::new();
    match last_good::read(&loaded.master.runtime_dir) {
        Ok(last_good_entries) => lifecycle.restore(last_good_entries),
        Err(e) => problems.push(format!(
            "cannot read the last good configuration (last-good/entries.json in runtime-dir): {e}; this \
             preview is reliable only if `lithos check` reports no errors"
        )),
    }
    let knot = executable::sibling("lithos_knot").unwrap_or_default();
    let records = ContainerRecordStore::new(&loaded.master.runtime_dir);
    let findings = adoption::scan_containers(&records, &loaded.path, &knot, None);
    if let Some(reason) = findings.incomplete_reason {
        return Err(format!(
            "cannot list the running containers: {reason}; run this command as root"
        ));
    }
    let mut origins = BTreeMap::new();
    for container in findings.adopted {
        origins.extend(
            container
                .origin
                .map(|origin| (container.container.name.clone(), origin)),
        );
        lifecycle.adopt(container.container, MonotonicTime::now());
    }
    let read = reading::read(
        &loaded.master,
        &loaded.path,
        &lifecycle.last_good(),
        alternates,
        only,
    );
    problems.extend(read.problems.iter().map(ToString::to_string));
    lifecycle.update_desired_state(&read.readings, MonotonicTime::now());
    let verdicts = lifecycle.preview();
    let master_fingerprint = YamlDocument::parse_bytes("", loaded.text.as_bytes())
        .without_keys(LithosMasterConfig::REMOVED_KEYS)
        .fingerprint(LithosMasterConfig::FINGERPRINT_EXCLUDED_KEYS);
    let edited = origins.iter().filter_map(|(name, origin_at_start)| {
        let files = origin_at_start.changed_files(&read.origin(name, master_fingerprint)?);
        let is_kept = verdicts.get(name) == Some(&ContainerReloadAction::Keep);
        (is_kept && !files.is_empty()).then(|| (name.clone(), files))
    });
    Ok(ConfigReloadPreview {
        problems,
        strays: findings.strays,
        edited: edited.collect(),
        blocked_by: lifecycle.blocked_instances(),
        actions: verdicts,
    })
}

/// Returns the output lines of `--dry-run`: first the configuration errors, then one line per container.
pub fn output_lines(loaded: &LoadedMasterConfigFile) -> Result<Vec<String>, String> {
    let preview = compute_preview(loaded, &ProcessesFileOverrides::new(), None)?;
    let problems = preview
        .problems
        .iter()
        .map(|problem| format!("error   {problem}"));
    let strays = preview.strays.iter();
    let strays = strays.map(|(pid, name)| format!("stray   {name} (pid {pid})"));
    let verdicts = preview.actions.iter();
    let verdicts = verdicts.map(|(name, verdict)| {
        let edited = preview
            .edited
            .get(name)
            .map(|files| format!(" (edited: {}; takes effect at the next start)", files.join(", ")));
        let waits = preview.blocked_by.get(name);
        let waits = waits.map(|blocker| format!(" (after {} {})", blocker.name, blocker.awaited_event()));
        let note = waits.or(edited).unwrap_or_default();
        format!("{} {name}{note}", action_label(*verdict))
    });
    Ok(problems.chain(strays).chain(verdicts).collect())
}

fn action_label(verdict: ContainerReloadAction) -> &'static str {
    match verdict {
        ContainerReloadAction::Start => "start  ",
        ContainerReloadAction::Stop => "stop   ",
        ContainerReloadAction::Replace => "replace",
        ContainerReloadAction::Keep => "keep   ",
    }
}
