//! Finds the edited project files of which production keeps an older copy, in a volume or in the deploy file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::binds::{join, project_source};
use crate::lithos::release_mounts::{enclosing_mount, ReleaseMount};
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::project_files::summarize;
use crate::plan::question::{AnswerStep, QuestionStage};
use crate::rules::DeploymentRules;

/// The entry of `ignore` with which the user accepts the older files in a volume.
const IGNORE_ENTRY: &str = "edited-data-files";

/// A volume gets the project's files only once. An edited file there often has access rules, so it stops the deployment.
pub fn check_volumes(
    context: &DeploymentContext,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let deployed = context.deployed;
    let is_accepted = file.ignores(IGNORE_ENTRY);
    let (Some(commit), false) = (&deployed.commit, is_accepted) else {
        return;
    };
    let mut reported = BTreeSet::new();
    for process in processes.iter().filter(|process| !process.is_on_demand()) {
        for (point, source) in seeded_mounts(process, context) {
            let target = |path: &Path| join(point, path.strip_prefix(source).unwrap_or(path));
            let mut paths = context.checkout.git().modified_since(commit, source);
            paths.retain(|path| {
                let target = target(path);
                let mount = enclosing_mount(&process.settings.mounts, &target);
                mount.is_some_and(|(above, _)| above == point) && reported.insert(path.clone())
            });
            let (Some(names), Some(first)) = (summarize(&paths), paths.first()) else {
                continue;
            };
            let problem = format!(
                "{names} changed since the running release, but {} keeps its own copy in the volume at {}.",
                process.name,
                point.display()
            );
            let hint = format!(
                "To deploy such a file with each release, add `./{}:{}:ro` to the service's `volumes` in {}, and \
                 `git add` that file.\nTo keep the copy in the volume, add `{IGNORE_ENTRY}` to the list `ignore` in {}.",
                first.display(),
                target(first).display(),
                context.checkout.override_file_name(),
                file.name
            );
            // A release with uncommitted changes may already have the edited files.
            if context.rules == DeploymentRules::V0_11 || deployed.is_dirty {
                context.notes.warn(format!("{problem} {hint}"));
            } else {
                problems.ask(
                    QuestionStage::Details,
                    &problem,
                    AnswerStep::confirm(
                        "ignore",
                        "keep the copies in volumes, also after later edits",
                        AnswerStep::Ignore(IGNORE_ENTRY.into()),
                    ),
                );
                problems.add(problem, hint);
            }
        }
    }
}

/// Returns the mount point and the project path of each bind mount that the running release stores in a volume.
fn seeded_mounts<'a>(
    process: &'a PlannedReleaseProcess,
    context: &DeploymentContext,
) -> Vec<(&'a PathBuf, &'a Path)> {
    let deployed = context.deployed.processes.values();
    let volumes = BTreeSet::from_iter(deployed.flat_map(|process| process.volumes.values()));
    let is_deployed = |point: &PathBuf| matches!(process.settings.mounts.get(point), Some(ReleaseMount::Volume(volume)) if volumes.contains(&volume.path));
    let mounts = process
        .info
        .volumes
        .iter()
        .filter(|(point, _)| is_deployed(point));
    mounts
        .filter_map(|(point, volume)| Some((point, project_source(volume)?)))
        .collect()
}

/// The local file may have development values, so a newer one causes only a note.
pub fn report_secret_files(context: &DeploymentContext) {
    let file = context.file;
    let modified_at = |path: &str| context.checkout.entry(Path::new(path))?.modified;
    for path in file
        .config
        .secret_files
        .keys()
        .filter(|path| modified_at(path) > modified_at(&file.name))
    {
        context.notes.warn(format!(
            "{path} is newer than its encrypted copy in {}, which production uses; to replace the copy, run \
             `vagga --on {} _secret --file {path} < FILE`",
            file.name, file.application
        ));
    }
}
