//! Keeps data, such as uploads, in subdirectories of a mounted project directory.
//!
//! Each service that mounts the directory gets the volume, also if the directory itself is omitted. If another service
//! mounts the subdirectory itself, the key applies only to that mount. To share the volume, the user then names the
//! subdirectory by its path in the container.
//!
//! The directories that git ignores are offered as candidates. One that the checkout lacks is found only if
//! `.gitignore` has its path, as in `/media/`.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use vagga_project::config::VaggaVolumeConfig;
use vagga_run::planning::volumes::PROJECT_MOUNT_POINT;

use super::binds::{BindMount, BindSource};
use super::questions::{answer, is_same_key};
use super::service::MountedService;
use crate::deploy_file::MountPurpose;
use crate::plan::problems::DeploymentProblems;
use crate::plan::production::DeploymentContext;
use crate::plan::question::{AnswerStep, DataDirRequest, QuestionStage};

const GENERATED_DIRS: [&str; 3] = ["__pycache__", "node_modules", "vendor"];

/// Returns `path` relative to `parent`, if it is strictly below it.
pub fn subdirectory(path: &Path, parent: &Path) -> Option<PathBuf> {
    let relative = path.strip_prefix(".").unwrap_or(path).strip_prefix(parent).ok()?;
    let is_below = relative.file_name().is_some()
        && relative
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
    is_below.then(|| relative.components().collect())
}

/// Adds a bind mount for each `data` entry of `mounts` that is below a mount's source or mount point.
///
/// An entry that names a mount keeps that meaning. Otherwise a service that mounts the whole project would get the
/// volumes of all others.
pub fn add_mounts(
    context: &DeploymentContext,
    services: &mut [MountedService],
    problems: &mut DeploymentProblems,
) {
    let known = Vec::from_iter(services.iter().flat_map(MountedService::mount_keys));
    for (key, purpose) in &context.file.config.mounts {
        if *purpose != MountPurpose::data || known.iter().any(|other| is_same_key(key, other)) {
            continue;
        }
        // The name of a volume must not be taken for a directory of the project.
        if services.iter().any(|service| service.has_named_volume(key)) {
            continue;
        }
        for service in services.iter_mut() {
            let added = Vec::from_iter(
                service
                    .binds
                    .iter()
                    .filter_map(|parent| inner_mount(context, service, parent, key, problems)),
            );
            service.binds.extend(added);
        }
    }
}

fn inner_mount(
    context: &DeploymentContext,
    service: &MountedService,
    parent: &BindMount,
    key: &str,
    problems: &mut DeploymentProblems,
) -> Option<BindMount> {
    let parent_source = parent.source.project_path()?;
    let relative = subdirectory(Path::new(key), parent_source)
        .or_else(|| subdirectory(Path::new(key), &parent.point))?;
    let point = parent.point.join(&relative);
    if service.is_hidden(parent, &point) {
        return None;
    }
    let source = parent_source.join(relative);
    let mut written = context.deployed.written_files.values().flatten();
    let is_known = service.deployed_volume(&point).is_some()
        || service.image_entry(&point).is_some()
        || context.checkout.exists(&source)
        || written.any(|file| Path::new(file).starts_with(&point));
    if !is_known && !service.process.is_copy() && !context.checkout.git().is_ignored(&source.join("any-file"))
    {
        problems.ask_to_accept(
            context.file,
            [format!("new-directory:{key}")],
            format!("{key} is neither in the project nor in the image."),
            format!("Check its spelling under `mounts` in {}.", context.file.name),
        );
    }
    Some(BindMount {
        point,
        source: BindSource::Project(source),
        is_writable: parent.is_writable,
        subdirectory_key: Some(key.into()),
    })
}

/// Returns the added mounts of `service` as the project would declare them, for the checks of secret and edited files.
pub fn volumes(service: &MountedService) -> Vec<(PathBuf, VaggaVolumeConfig)> {
    let volume = |bind: &BindMount| {
        let source = Path::new(PROJECT_MOUNT_POINT).join(bind.source.project_path()?);
        let kind = if bind.is_writable {
            VaggaVolumeConfig::BindRW
        } else {
            VaggaVolumeConfig::BindRO
        };
        Some((bind.point.clone(), kind(source)))
    };
    let added = service
        .binds
        .iter()
        .filter(|bind| bind.subdirectory_key.is_some());
    added.filter_map(volume).collect()
}

/// Asks for the data directories of a writable `code` or `omit` mount, if the user has announced some. Each directory
/// that git ignores there needs a decision in any case.
pub fn check(context: &DeploymentContext, services: &[MountedService], problems: &mut DeploymentProblems) {
    let mut ignored = None;
    let mut visited = BTreeSet::new();
    for service in services.iter().filter(|service| service.process.is_service()) {
        for bind in service.binds.iter().filter(|bind| bind.is_writable) {
            let Some(source) = bind.source.project_path() else {
                continue;
            };
            let purpose = answer(context, &bind.source.to_string());
            if !matches!(purpose, Some(MountPurpose::code | MountPurpose::omit))
                || !context.checkout.entry(source).is_some_and(|entry| entry.is_dir)
                || !visited.insert(source)
            {
                continue;
            }
            let ignored = ignored.get_or_insert_with(|| context.checkout.git().ignored_dirs());
            let databases = services.iter().filter(|other| other.process.is_known_database());
            let stored = mounted_paths(databases.chain([service]));
            let mut offered = Vec::<PathBuf>::new();
            for dir in ignored.iter() {
                let is_discarded =
                    subdirectory(dir, source).is_some_and(|relative| may_hold_data(service, bind, &relative));
                if is_discarded
                    && !stored.contains(dir)
                    && !context.files.has_sources_at(dir)
                    && !offered.iter().any(|parent| dir.starts_with(parent))
                {
                    offered.push(dir.clone());
                }
            }
            let request = DataDirRequest {
                source: source.into(),
                point: bind.point.clone(),
                offered,
                nested: service.mount_points_below(bind).cloned().collect(),
                mounted: mounted_paths(services.iter()),
            };
            report(context, service, bind, request, problems);
        }
    }
}

/// Returns the project paths that `services` mount in development.
fn mounted_paths<'a, 'b: 'a>(services: impl Iterator<Item = &'a MountedService<'b>>) -> BTreeSet<PathBuf> {
    let binds = services.flat_map(|service| &service.binds);
    let declared = binds.filter(|bind| bind.subdirectory_key.is_none());
    declared
        .filter_map(|bind| bind.source.project_path().map(PathBuf::from))
        .collect()
}

/// Returns `false` if the directory `relative` of `bind` belongs to a tool or to another mount.
fn may_hold_data(service: &MountedService, bind: &BindMount, relative: &Path) -> bool {
    let point = bind.point.join(relative);
    let mut names = relative.iter().map(|name| name.to_string_lossy());
    !names.any(|name| name.starts_with('.') || GENERATED_DIRS.contains(&&*name))
        && !service
            .mount_points_below(bind)
            .any(|nested| point.starts_with(nested))
}

fn report(
    context: &DeploymentContext,
    service: &MountedService,
    bind: &BindMount,
    request: DataDirRequest,
    problems: &mut DeploymentProblems,
) {
    let loss = format!(
        "what {} writes below {} is lost at each release",
        service.process.name, bind.source
    );
    let file = context.file;
    let mut entries = request.discarded_entries(&file.config.mounts);
    entries.retain(|entry| !file.ignores(entry));
    let keys = request.offered.iter().filter_map(|dir| request.key(dir));
    let names = Vec::from_iter(keys).join(", ");
    if !entries.is_empty() || context.mixed_mounts.contains(&bind.source.to_string()) {
        problems.ask(
            QuestionStage::Details,
            format!("In production, {loss}.\nWhich directories there hold uploads or other data? Each gets a volume."),
            AnswerStep::EnterDataDirs(request),
        );
    }
    if !entries.is_empty() {
        problems.add_difference(
            entries,
            format!("In production, {loss}, including the git-ignored {names}."),
            format!(
                "To keep uploads, add `DIRECTORY: data` under `mounts` in {}.",
                file.name
            ),
        );
    }
}
