//! Finds the owner of the volumes of vagga 0.14, which all project names of a checkout shared.
//!
//! The main stack uses them in place. Another stack gets one by renaming it to its own directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use common::config::document::read_inside;
use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_compose::ComposeProject;

use super::stack::{uses_volume, Stack};
use super::ProjectStorage;
use crate::config::volume_usage::{is_volume_used, referenced_volumes};
use crate::config::VaggaProject;

const DECISIONS_FILE: &str = ".old-volumes.json";

/// The user's answer to the question whether old volumes belong to a stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldVolumeChoice {
    Use,
    Ignore,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OldVolumeDecisions {
    /// The original name of each directory that a stack got without the user's confirmation.
    pub assumed: BTreeMap<String, String>,
    /// The directories that the user has chosen to start empty.
    ignoring: BTreeSet<String>,
}

impl OldVolumeDecisions {
    pub fn read(volumes: &Path) -> Result<OldVolumeDecisions, VaggaError> {
        let path = volumes.join(DECISIONS_FILE);
        match read_inside(volumes, &path).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(OldVolumeDecisions::default()),
            result => result.with_path("read", &path),
        }
    }

    fn write(&self, volumes: &Path) -> Result<(), VaggaError> {
        let path = volumes.join(DECISIONS_FILE);
        let write = || sys::fs::replace(&path, &serde_json::to_vec(self)?, 0o644);
        write().with_path("write", &path)
    }
}

/// A volume that the stack would create, although 0.14 would have mounted the data in `source`.
struct Candidate {
    key: String,
    source: String,
    destination: String,
}

/// Gives the project's stack the old volumes that only it can own, and applies `choice` to the others.
/// Returns the volumes for which the user must still choose.
pub fn assign(
    project: &VaggaProject,
    storage: &ProjectStorage,
    choice: Option<OldVolumeChoice>,
) -> Result<Vec<String>, VaggaError> {
    let stack = &storage.stack;
    if stack.name.is_none() {
        return Ok(Vec::new());
    }
    let volumes = storage.base.join(".volumes");
    let stored = OldVolumeDecisions::read(&volumes)?;
    let mut decisions = stored.clone();
    decisions.assumed.retain(|dir, _| stack.exists(dir));
    let mut candidates = find_candidates(project, stack, &decisions);
    let default = (!candidates.is_empty()).then(|| project.default_compose());
    let default = default.and_then(Result::ok).flatten();
    if choice.is_none() {
        candidates.retain(|candidate| {
            !decisions.ignoring.contains(&candidate.destination)
                && may_be_owner(project, default.as_ref(), &candidate.key)
        });
    }
    let mut undecided = Vec::new();
    for candidate in candidates {
        let Candidate {
            key,
            source,
            destination,
        } = &candidate;
        match choice {
            Some(OldVolumeChoice::Ignore) => {
                decisions.ignoring.insert(destination.clone());
            }
            Some(OldVolumeChoice::Use) => {
                take(&volumes, &candidate, &project.compose.name)?;
                decisions.assumed.remove(source);
            }
            None if source == key && is_only_owner(project, stack, default.as_ref(), key) => {
                // An interruption must not leave the renamed volume without its protection from `down -v`.
                decisions.assumed.insert(destination.clone(), key.clone());
                decisions.write(&volumes)?;
                take(&volumes, &candidate, &project.compose.name)?;
            }
            None => undecided.push(candidate.key),
        }
    }
    if decisions != stored {
        decisions.write(&volumes)?;
    }
    Ok(undecided)
}

fn find_candidates(project: &VaggaProject, stack: &Stack, decisions: &OldVolumeDecisions) -> Vec<Candidate> {
    let in_place = stack
        .inherited_volumes()
        .into_iter()
        .map(|key| (key.clone(), key));
    in_place
        .chain(decisions.assumed.clone())
        .map(|(source, key)| Candidate {
            destination: stack.volume_dir(&key),
            source,
            key,
        })
        .filter(|candidate| stack.exists(&candidate.source) && !stack.exists(&candidate.destination))
        .filter(|candidate| is_volume_used(&project.config, &candidate.key))
        .collect()
}

/// 0.14 had no option `-p`. The default files got the old volumes, so their new names come from a later edit.
fn may_be_owner(project: &VaggaProject, default: Option<&ComposeProject>, key: &str) -> bool {
    let own = &project.compose;
    let is_default = |default: &ComposeProject| {
        default.name == own.name && default.volume_names.get(key) == own.volume_names.get(key)
    };
    project.variable_source.project_name.is_none() && !default.is_some_and(is_default)
}

/// A name from the shell means that the same files also form another stack. All stacks have the commands of `vagga.yaml`.
fn is_only_owner(project: &VaggaProject, stack: &Stack, default: Option<&ComposeProject>, key: &str) -> bool {
    let mut own_commands = project.config.clone();
    own_commands
        .commands
        .retain(|name, _| !project.is_compose_group(name));
    !project.compose.has_requested_name
        && !stack.has_assumed_main(key)
        && uses_volume(&project.compose, key)
        && default.is_some_and(|default| !uses_volume(default, key))
        && !referenced_volumes(&own_commands).contains(key)
}

fn take(volumes: &Path, candidate: &Candidate, project_name: &str) -> Result<(), VaggaError> {
    let Candidate {
        key,
        source,
        destination,
    } = candidate;
    let lock = volumes.join(format!("{source}.lock"));
    let Some(_held) = sys::fs::lock(&lock, true, false).with_path("lock", &lock)? else {
        return Err(VaggaError::new(format!(
            "cannot give the volume {key} to the project {project_name}, because a running service uses it"
        ))
        .with_hint("stop that service first; `vagga ls` lists the running stacks"));
    };
    let source = volumes.join(source);
    std::fs::rename(&source, volumes.join(destination)).with_path("rename", &source)?;
    common::report!(
        "vagga: the volume {key} of an earlier version now belongs to the project {project_name}"
    );
    Ok(())
}
