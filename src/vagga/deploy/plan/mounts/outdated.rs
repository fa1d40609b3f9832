//! Finds the edits that a release would lose, because production keeps an older copy of the project's file.
//!
//! The check needs the running release's commit, which a shallow clone may lack.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::binds::{join, project_source};
use crate::lithos::release_mounts::{ReleaseMount, enclosing_mount};
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::project_files::summarize;

/// A volume gets the project's files only once. An edited file there often has access rules, so it stops the deployment.
pub fn check_volumes(
    context: &DeploymentContext,
    processes: &[PlannedReleaseProcess],
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let entry = |path: &Path| format!("edited-data-files:{}", path.display());
    let Some(commit) = &context.deployed.commit else {
        return;
    };
    let mut reported = BTreeSet::new();
    for process in processes.iter().filter(|process| !process.is_on_demand()) {
        for (point, source) in seeded_mounts(process, context) {
            let target = |path: &Path| join(point, path.strip_prefix(source).unwrap_or(path));
            let mut paths = context.checkout.git().modified_since(commit, source);
            paths.retain(|path| {
                let target = target(path);
                let mount = enclosing_mount(&process.mounts, &target);
                mount.is_some_and(|(above, _)| above == point)
                    && !file.ignores(&entry(path))
                    && reported.insert(path.clone())
            });
            let (Some(names), Some(first)) = (summarize(&paths), paths.first()) else {
                continue;
            };
            let problem = format!(
                "{names} changed since the running release, but {} keeps its own copy in the volume at {}.",
                process.name,
                point.display()
            );
            let fix = format!(
                "To deploy such a file with each release, add `{}:{}:ro` to the service's `volumes` in {}, and \
                 `git add` that file.{}",
                compose_path(context, first).display(),
                target(first).display(),
                context.editable_compose_file,
                code_hint(process, point, source),
            );
            problems.ask_to_accept(file, paths.iter().map(|path| entry(path)), problem, fix);
        }
    }
}

/// Returns the project path `path` relative to the first Compose file, which is the base for all merged files.
fn compose_path(context: &DeploymentContext, path: &Path) -> PathBuf {
    let first = context
        .compose
        .files
        .first()
        .map_or("", |file| file.trim_start_matches("./"));
    for (depth, dir) in Path::new(first).ancestors().skip(1).enumerate() {
        match path.strip_prefix(dir) {
            Ok(rest) if depth == 0 => return Path::new(".").join(rest),
            Ok(rest) => return Path::new(&"../".repeat(depth)).join(rest),
            Err(_) => {}
        }
    }
    Path::new(".").join(path)
}

/// Returns the line of a hint that replaces the volume at `point` with the files of each release.
fn code_hint(process: &PlannedReleaseProcess, point: &Path, source: &Path) -> String {
    let Some(volume) = process.record.volumes.get(point) else {
        return String::new();
    };
    let key = join(Path::new("."), source);
    let is_subdirectory = process
        .declared()
        .is_some_and(|service| service.mount_at(point).is_none());
    let change = if is_subdirectory {
        "remove its entry"
    } else {
        "set it to `code`"
    };
    let checkout = match is_subdirectory {
        true => "",
        false => {
            "\nTo update the tracked files of a directory and keep the others, set it to `checkout` under `mounts`."
        }
    };
    format!(
        "{checkout}\nIf {} holds no data, {change} under `mounts`, and deploy with `--detach-volume {}`.",
        key.display(),
        volume.value.name
    )
}

/// Returns the mount point and the project path of each bind mount that the running release stores in a volume.
fn seeded_mounts<'a>(
    process: &'a PlannedReleaseProcess,
    context: &DeploymentContext,
) -> Vec<(&'a PathBuf, &'a Path)> {
    let deployed = context.deployed.processes.values();
    let volumes = BTreeSet::from_iter(deployed.flat_map(|process| process.volumes.values()));
    let is_deployed = |point: &PathBuf| matches!(process.mounts.get(point), Some(ReleaseMount::Volume(volume)) if volumes.contains(&volume.path) && volume.checkout.is_none());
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
        context.notes.info(format!(
            "{path} is newer than its encrypted copy in {}, which production uses; to replace the copy, run \
             `{} {path} < FILE`",
            file.name,
            file.secret_command("--file")
        ));
    }
}
