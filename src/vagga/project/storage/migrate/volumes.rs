//! Finds the owner of the volumes of vagga 0.14, which all project names of a checkout shared.
//!
//! The main stack uses them in place. Another stack gets one by renaming it to its own directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use common::config::document::read_inside;
use common::escape::shell_quote_if_needed;
use serde_derive::{Deserialize, Serialize};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::options::VaggaGlobalOptions;
use vagga_compose::ComposeProject;

use crate::config::VaggaProject;
use crate::config::volume_usage::{is_volume_used, referenced_volumes};
use crate::storage::stack::Stack;
use crate::storage::{ProjectStorage, is_real_dir};

const DECISIONS_FILE: &str = ".old-volumes.json";

/// The part of the main stack's record that describes the volumes without a project name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::storage) struct InheritedVolumes {
    /// The volumes that are older than the record.
    #[serde(rename = "inherited_volumes")]
    dirs: BTreeSet<String>,
    /// Whether the stack got these volumes only because it was the first to use them.
    is_assumed: bool,
}

impl InheritedVolumes {
    pub fn find(volumes: &Path) -> InheritedVolumes {
        let entries = volumes.read_dir().into_iter().flatten().flatten();
        let dirs = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| !name.starts_with('.') && !name.contains('@') && is_real_dir(&volumes.join(name)))
            .collect();
        InheritedVolumes {
            dirs,
            is_assumed: false,
        }
    }

    /// Gives the volumes to `project`, whose checkout has no default Compose file. Returns `None` if they may
    /// belong to another stack.
    pub fn adopt(mut self, project: &VaggaProject) -> Option<InheritedVolumes> {
        // The commands of a vagga.yaml can create volumes at any time.
        let has_no_rival = self.dirs.is_empty()
            && project
                .config
                .commands
                .keys()
                .all(|name| project.is_compose_group(name));
        self.is_assumed = has_no_rival || self.dirs.iter().any(|dir| uses_volume(&project.compose, dir));
        self.is_assumed.then_some(self)
    }

    pub fn forget_deleted(&mut self, stack: &Stack) {
        self.dirs.retain(|dir| stack.exists(dir));
    }
}

impl Stack {
    /// Returns whether the directory `dir` may have the data of another project name.
    pub fn has_uncertain_owner(&self, dir: &str) -> bool {
        let is_assumed = |decisions: OldVolumeDecisions| decisions.assumed.contains_key(dir);
        self.has_assumed_main(dir)
            || self.name.is_some() && OldVolumeDecisions::read(&self.volumes).map_or(true, is_assumed)
    }

    /// Returns whether the main stack has the volume `dir` only because it was the first to run.
    fn has_assumed_main(&self, dir: &str) -> bool {
        let inherited = self.main.as_ref().map(|main| &main.inherited);
        inherited.is_some_and(|volumes| volumes.is_assumed && volumes.dirs.contains(dir))
    }

    /// Returns the directories that were created before the checkout had project names.
    pub fn inherited_volumes(&self) -> BTreeSet<String> {
        match &self.main {
            _ if self.name.is_none() => BTreeSet::new(),
            Some(main) => main.inherited.dirs.clone(),
            None => InheritedVolumes::find(&self.volumes).dirs,
        }
    }
}

/// Returns whether `run --volume` of 0.15 has filled a separate volume for Docker's name of a declared one.
pub(in crate::storage) fn has_separate_volume(stack: &Stack, docker_name: &str) -> bool {
    let files = stack.volumes.join(stack.volume_dir(docker_name)).read_dir();
    files.is_ok_and(|mut files| files.next().is_some())
}

/// The user's answer to the question whether old volumes belong to a stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OldVolumeChoice {
    Use,
    Ignore,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct OldVolumeDecisions {
    /// The original name of each directory that a stack got without the user's confirmation.
    assumed: BTreeMap<String, String>,
    /// The directories that the user has chosen to start empty.
    ignoring: BTreeSet<String>,
}

impl OldVolumeDecisions {
    fn read(volumes: &Path) -> Result<OldVolumeDecisions, VaggaError> {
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

/// Keeps a stack from starting on empty volumes while old data may belong to it. Applies `--old-volumes`.
pub(in crate::storage) fn require_owner(
    project: &VaggaProject,
    storage: &ProjectStorage,
    globals: &VaggaGlobalOptions,
) -> Result<(), VaggaError> {
    let choice = match globals.old_volumes.as_deref() {
        None if globals.containers_only => return Ok(()),
        None => None,
        Some("use") => Some(OldVolumeChoice::Use),
        Some("ignore") => Some(OldVolumeChoice::Ignore),
        Some(other) => {
            return Err(VaggaError::usage(format!(
                "--old-volumes must be use or ignore, not {other:?}"
            )));
        }
    };
    let undecided = assign(project, storage, choice)?;
    if undecided.is_empty() {
        return Ok(());
    }
    let name = &project.compose.name;
    // The name may come from a variable that only a Makefile sets.
    let name_option = project.compose.has_requested_name.then(|| format!("-p {name}"));
    let arguments = std::env::args().skip(1).map(|word| shell_quote_if_needed(&word));
    let arguments = Vec::from_iter(name_option.into_iter().chain(arguments)).join(" ");
    Err(VaggaError::new(format!(
        "the project {name} would start on empty volumes, but data from vagga 0.14 may belong to it: {}",
        undecided.join(", ")
    ))
    .with_hint(format!(
        "choose once. To move that data to this project, run:\n  vagga --old-volumes use {arguments}\n\
         To leave it for another project of this checkout, run:\n  vagga --old-volumes ignore {arguments}"
    )))
}

/// Gives the project's stack the old volumes that only it can own, and applies `choice` to the others.
/// Returns the volumes for which the user must still choose.
fn assign(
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

fn uses_volume(compose: &ComposeProject, key: &str) -> bool {
    compose.services.values().any(|service| {
        AnonymousVolumeOwner::service("up", &service.name).owns(key)
            || service.mounts.iter().flatten().any(|mount| mount.source == key)
    })
}
