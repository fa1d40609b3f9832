//! Decides how each process uses its `checkout` mounts, and stops a release that conflicts with a service's changes.
//!
//! Services and jobs pin a checkout, so that they see only the files of their own release. A command does not, because
//! it would hold up a release. Neither does a data store, which keeps its image in a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::application::process::ReleaseProcessKind;

use super::binds::{BindSource, join};
use super::running::path_in_enclosing_volume;
use crate::lithos::release_mounts::{CheckoutMount, ReleaseMount, ReleaseVolume, enclosing_mount};
use crate::plan::jobs::comes_after;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::project_files::summarize;

/// The mounts and the data stores must be final.
pub fn assign(
    processes: &mut [PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let mut writers = BTreeMap::<String, BTreeMap<String, PathBuf>>::new();
    for service in processes.iter().filter(|process| process.is_service()) {
        for (point, checkout) in service.checkouts() {
            let is_writer = service
                .record
                .volumes
                .get(point)
                .is_some_and(|volume| !volume.value.is_read_only);
            if is_writer && pins(service) && checkout.is_whole() {
                let points = writers.entry(checkout.volume.clone()).or_default();
                points.insert(service.name.clone(), point.clone());
            }
        }
        check_service(service, context, problems);
        check_hidden_files(service, context, problems);
    }
    for process in processes.iter_mut() {
        let is_pinned = pins(process);
        let mounts = process.mounts.clone();
        for (point, mount) in &mut process.mounts {
            let ReleaseMount::Volume(ReleaseVolume {
                checkout: Some(checkout),
                is_read_only,
                ..
            }) = mount
            else {
                continue;
            };
            checkout.is_pinned = is_pinned;
            if is_pinned {
                let revisions = &mut process.release.checkouts;
                revisions.insert(checkout.volume.clone(), checkout.revision.clone());
            }
            if process.release.kind == ReleaseProcessKind::Job {
                checkout.writers = writers.get(&checkout.volume).cloned().unwrap_or_default();
            }
            for (inner, mount) in mounts.iter().filter(|_| *is_read_only) {
                let above = inner.parent().and_then(|parent| enclosing_mount(&mounts, parent));
                if let (Some((above, _)), Ok(relative)) = (above, inner.strip_prefix(point))
                    && above == point
                {
                    checkout
                        .mount_points
                        .insert(checkout.subdir.join(relative), mount.is_file());
                }
            }
        }
    }
    remove_paused_dependencies(processes);
    check_conflicts(processes, context, problems);
}

fn pins(process: &PlannedReleaseProcess) -> bool {
    let is_data_store = process.record.data_store.iter().any(|decision| decision.value);
    process.release.kind != ReleaseProcessKind::Command && !is_data_store
}

fn check_service(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    if service.checkouts().next().is_none() {
        return;
    }
    if context.file.config.start_first.contains(name) {
        problems.add(
            format!("{name} cannot start first, because two releases cannot share its checkout."),
            format!("Remove it from `start-first` in {}.", context.file.name),
        );
    }
    if let Some(node) = context.deployed.nodes_with_unknown_files.first() {
        problems.add(
            format!(
                "A `checkout` cannot be deployed, because {node} does not report the files of its instances."
            ),
            "Upgrade all nodes with `verwalter setup`.",
        );
    }
}

/// Stops for a new volume inside a running checkout, because that volume does not receive the checkout's files.
fn check_hidden_files(
    service: &PlannedReleaseProcess,
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let name = &service.name;
    let Some(running) = context.deployed.processes.get(name) else {
        return;
    };
    for (point, volume) in &service.record.volumes {
        let is_new = !running.volumes.contains_key(&*point.to_string_lossy());
        let old_path =
            path_in_enclosing_volume(running, point).filter(|path| is_new && *path != volume.value.name);
        if !old_path.is_some_and(|path| {
            running
                .checkouts
                .keys()
                .any(|checkout| Path::new(&path).starts_with(checkout))
        }) {
            continue;
        }
        let point = point.display();
        problems.ask_to_accept_loss(
            context.file,
            [format!("empty-volume:{name}={point}")],
            format!("The new volume at {point} would hide the files that {name} has written there in its checkout."),
            format!(
                "Remove that volume, because the checkout already keeps and backs up those files. To move them instead, run \
                 `vagga cp --on {0} {name}:{point} ../saved` now, accept the empty volume, and run \
                 `vagga cp --on {0} ../saved/. {name}:{point}` after the release.",
                context.file.application
            ),
        );
    }
}

/// An entry of `jobs` has the dependencies of its service. One that shares the job's checkout would have to start with
/// the new code before the migration, so the job waits only for what that dependency needs.
fn remove_paused_dependencies(processes: &mut [PlannedReleaseProcess]) {
    for index in 0..processes.len() {
        let job = &processes[index];
        let is_paused =
            |other: &&PlannedReleaseProcess| other.is_service() && !other.release.checkouts.is_empty();
        if job.release.kind != ReleaseProcessKind::Job || !job.is_copy() || job.release.checkouts.is_empty() {
            continue;
        }
        let earlier = processes
            .iter()
            .filter(|other| comes_after(processes, &job.name, &other.name));
        let (paused, others): (Vec<_>, Vec<_>) = earlier.partition(is_paused);
        if !paused.is_empty() {
            processes[index].release.after = others.iter().map(|other| other.name.clone()).collect();
        }
    }
}

fn check_conflicts(
    processes: &[PlannedReleaseProcess],
    context: &DeploymentContext,
    problems: &mut DeploymentProblems,
) {
    let file = context.file;
    let entry = |path: &Path| format!("kept-file:{}", BindSource::Project(path.into()));
    let mut reported = BTreeSet::new();
    let mut users = Vec::from_iter(processes.iter().filter(|process| !process.is_copy()));
    // The hint needs a service that can write to the file.
    users.sort_by_key(|process| (!process.is_service(), !process.record.writes_volume()));
    for process in users {
        for (point, checkout) in process.checkouts().filter(|(_, checkout)| checkout.is_whole()) {
            let source = &checkout.copy.source;
            let on_node = context.deployed.checkout_conflicts.get(&checkout.volume);
            let mut paths = Vec::from_iter(on_node.into_iter().flatten().map(|path| source.join(path)));
            let has_volume = !paths.is_empty();
            paths.extend(inherited_conflicts(&process.name, point, checkout, context));
            paths.retain(|path| !file.ignores(&entry(path)) && reported.insert(path.clone()));
            let (Some(names), Some(first)) = (summarize(&paths), paths.first()) else {
                continue;
            };
            let copy = format!("vagga cp --on {}", file.application);
            let remote = join(point, first.strip_prefix(source).unwrap_or(first));
            let remote = format!("{}:{}", process.name, remote.display());
            let mut fix = format!("To get the service's version, run `{copy} {remote} FILE`.");
            if has_volume {
                fix += &format!(
                    " To deploy the project's version, overwrite the file with `{copy} {} {remote}`, or delete it there if the \
                     project has none.",
                    first.display()
                );
            }
            let problem = format!(
                "Both this release and a service have changed {names}. The checkout would keep the service's version."
            );
            problems.ask_to_accept(file, paths.iter().map(|path| entry(path)), problem, fix);
        }
    }
}

/// Returns the project files that a new checkout receives from the running instances, although the release changes them.
fn inherited_conflicts(
    service: &str,
    point: &Path,
    checkout: &CheckoutMount,
    context: &DeploymentContext,
) -> Vec<PathBuf> {
    let deployed = context.deployed;
    let source = &checkout.copy.source;
    let changed = deployed.changed_files.get(service).cloned().unwrap_or_default();
    let written = deployed.written_files.get(service).into_iter().flatten();
    let mut tracked = Vec::new();
    for path in BTreeSet::from_iter(written.chain(&changed)) {
        let relative = Path::new(path).strip_prefix(point).ok();
        let relative = relative.filter(|relative| checkout.files.contains_key(*relative));
        tracked.extend(relative.map(|relative| (source.join(relative), changed.contains(path))));
    }
    let commit = deployed.commit.as_ref().filter(|_| !tracked.is_empty());
    let modified = commit.map(|commit| context.checkout.git().modified_since(commit, source));
    tracked.retain(|(path, was_tracked)| !was_tracked || modified.iter().any(|paths| paths.contains(path)));
    tracked.into_iter().map(|(path, _)| path).collect()
}
