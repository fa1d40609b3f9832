//! Protects the files that a service writes below a `code` or `omit` mount, which Compose would keep.
//!
//! A deployment stops for the files that the nodes report. The nodes set all others aside when they replace an instance.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::lithos_config::set_aside::FileProtection;

use super::binds::{BindMount, BindSource, join};
use super::questions::{CHECKOUT_DESCRIPTION, answer, choice};
use super::service::MountedService;
use crate::deploy_file::MountPurpose;
use crate::known_programs::caches::CACHE_DIRS;
use crate::lithos::release_mounts::{ReleaseMount, ReleaseMounts, enclosing_mount};
use crate::plan::problems::DeploymentProblems;
use crate::plan::production::DeploymentContext;
use crate::plan::question::{AnswerChoice, AnswerStep, QuestionStage};

const DISCARD_PREFIX: &str = "discarded-files:";
/// Beside tracked files, an answer names up to this many files individually.
const MAX_NAMED_FILES: usize = 5;

fn is_volume(mount: Option<&ReleaseMount>) -> bool {
    matches!(mount, Some(ReleaseMount::Volume(_)))
}

/// Returns `None` if neither this release nor the running one has anything to protect.
pub fn protection(
    context: &DeploymentContext,
    service: &MountedService,
    mounts: &ReleaseMounts,
) -> Option<FileProtection> {
    let name = &service.process.name;
    let binds = Vec::from_iter(service.binds.iter().filter(|bind| bind.is_writable));
    let replaced = binds.iter().filter(|bind| !is_volume(mounts.get(&bind.point)));
    let paths = BTreeSet::from_iter(replaced.map(|bind| bind.point.clone()));
    let running = context.deployed.processes.get(name);
    let running = running.and_then(|process| process.traits.as_ref()?.file_protection.as_ref());
    if !service.process.is_service() || paths.is_empty() && running.is_none() {
        return None;
    }
    let former_paths = running.map(|running| &running.paths - &paths).unwrap_or_default();

    let mut exceptions = BTreeSet::from(CACHE_DIRS.map(PathBuf::from));
    for (point, mount) in mounts {
        let bind = binds.iter().find(|bind| bind.point == *point);
        let is_discarded = match (mount, bind) {
            // For a single file, the answer `code` is the answer to discard its changes.
            (ReleaseMount::ProjectFiles { copy, .. }, Some(bind)) => {
                copy.is_file && answer(context, &bind.source.to_string()).is_some()
            }
            (ReleaseMount::ImageFiles, _) => true,
            _ => false,
        };
        if is_discarded {
            exceptions.insert(point.clone());
        }
    }
    let changed_prefix = format!("changed-file:{name}=");
    for entry in context
        .file
        .config
        .ignore
        .iter()
        .chain(&context.file.accepted_once)
    {
        let Some(key) = entry
            .strip_prefix(DISCARD_PREFIX)
            .or(entry.strip_prefix(&changed_prefix))
        else {
            continue;
        };
        if key.starts_with('/') {
            exceptions.insert(key.into());
        } else if let Ok(path) = Path::new(key).strip_prefix(".") {
            exceptions.extend(binds.iter().filter_map(|bind| {
                Some(join(
                    &bind.point,
                    path.strip_prefix(bind.source.project_path()?).ok()?,
                ))
            }));
        }
    }
    Some(FileProtection {
        paths,
        former_paths,
        exceptions,
    })
}

/// Stops the deployment for each directory with protected files that no new volume receives.
pub fn check(
    context: &DeploymentContext,
    service: &MountedService,
    all_services: &[MountedService],
    mounts: &ReleaseMounts,
    protection: &FileProtection,
    problems: &mut DeploymentProblems,
) {
    let mut by_dir = BTreeMap::<PathBuf, WrittenDir>::new();
    let reports = [&context.deployed.written_files, &context.deployed.changed_files];
    let reported = reports
        .iter()
        .filter_map(|files| files.get(&service.process.name));
    for file in BTreeSet::from_iter(reported.flatten().map(Path::new)) {
        let enclosing = service.binds.iter().filter(|bind| file.starts_with(&bind.point));
        let Some(bind) = enclosing.max_by_key(|bind| &bind.point) else {
            continue;
        };
        let is_kept = is_volume(enclosing_mount(mounts, file).map(|(_, mount)| mount));
        // A file with its own mount is among the mount questions.
        if is_kept || !protection.covers(file) || file == bind.point {
            continue;
        }
        let relative = file.strip_prefix(&bind.point).unwrap_or(file);
        let dir = data_dir(context, bind, relative);
        let written = by_dir.entry(join(&bind.point, dir)).or_insert(WrittenDir {
            bind,
            dir,
            files: Vec::new(),
        });
        written.files.push(relative);
    }
    for written in by_dir.values() {
        written.report(context, &service.process.name, all_services, problems);
    }
}

/// Returns the directory that a volume for `file` should have. Both are relative to the mount point of `bind`.
///
/// This is the innermost directory of the project. If that one has code, it is the next directory towards the file.
fn data_dir<'a>(context: &DeploymentContext, bind: &BindMount, file: &'a Path) -> &'a Path {
    let Some(source) = bind.source.project_path() else {
        return Path::new("");
    };
    let mut below = None;
    for dir in file.ancestors().skip(1) {
        let path = join(source, dir);
        if context.files.has_sources_at(&path) || dir.file_name().is_none() {
            return below.unwrap_or(dir);
        }
        if context.files.selection.reaches(&path) {
            return dir;
        }
        below = Some(dir);
    }
    Path::new("")
}

/// A directory with written files. The paths are relative to the mount point of `bind`.
struct WrittenDir<'a> {
    bind: &'a BindMount,
    dir: &'a Path,
    files: Vec<&'a Path>,
}

impl WrittenDir<'_> {
    /// Returns the name of `path` in the deploy file. A project path that is a mount's source would name only that mount.
    fn key(&self, path: &Path, services: &[MountedService]) -> String {
        let mut binds = services.iter().flat_map(|service| &service.binds);
        let source = self
            .bind
            .source
            .project_path()
            .map(|source| BindSource::Project(join(source, path)));
        match source {
            Some(source) if !binds.any(|bind| bind.source == source && bind.subdirectory_key.is_none()) => {
                source.to_string()
            }
            _ => join(&self.bind.point, path).display().to_string(),
        }
    }

    fn report(
        &self,
        context: &DeploymentContext,
        name: &str,
        services: &[MountedService],
        problems: &mut DeploymentProblems,
    ) {
        let source = self.bind.source.project_path();
        let has_code = source.is_some_and(|source| context.files.has_sources_at(&join(source, self.dir)));
        let is_whole_mount = self.dir.file_name().is_none();
        let dir = match is_whole_mount {
            true => self.bind.source.to_string(),
            false => self.key(self.dir, services),
        };
        let files = Vec::from_iter(self.files.iter().map(|file| self.key(file, services)));
        let names_files = has_code && files.len() <= MAX_NAMED_FILES;

        let mut choices = Vec::new();
        let mut fix = Vec::new();
        let add_line = format!("add this under `mounts` in {}:", context.file.name);
        let mount = self.bind.source.to_string();
        if source.is_some_and(|source| context.files.has_sources_at(source)) {
            let description = format!("keep all files: {CHECKOUT_DESCRIPTION}");
            let checkout = choice(&mount, MountPurpose::checkout, &description);
            let mut line = format!("To keep all files of the mount, {add_line}\n  {mount:?}: checkout");
            if answer(context, &mount) == Some(MountPurpose::omit) {
                let caveat = "it hides the files that the image's build has added";
                line += &format!("\nLike the mount in Compose, {caveat}.");
                let description = format!("{description}; {caveat}");
                choices.push(AnswerChoice {
                    description,
                    ..checkout
                });
            } else {
                choices.push(checkout.by_default());
            }
            fix.push(line);
        }
        if !(has_code && is_whole_mount) {
            let volume = match has_code {
                true => "a volume whose tracked files later releases do not update",
                false => "a volume",
            };
            choices.push(choice(
                &dir,
                MountPurpose::data,
                &format!("keep only {dir} in {volume}"),
            ));
            fix.push(format!(
                "To keep only the directory in {volume}, {add_line}\n  {dir:?}: data"
            ));
        }
        // The nodes report only some files, so their number would mislead.
        let examples = Vec::from_iter(files.iter().take(MAX_NAMED_FILES).cloned()).join(", ");
        let more = if files.len() > MAX_NAMED_FILES {
            " and more"
        } else {
            ""
        };
        let problem =
            format!("A release discards what the running {name} has written in {dir}/: {examples}{more}.");
        let discarded = match (names_files, has_code) {
            (true, _) => files,
            (false, true) => vec![self.key(&self.dir.join("*"), services)],
            (false, false) => vec![self.key(self.dir, services)],
        };
        let entries = Vec::from_iter(discarded.iter().map(|key| format!("{DISCARD_PREFIX}{key}")));
        // The line that accepts all differences must not delete data, so it lacks these entries.
        let quoted = Vec::from_iter(entries.iter().map(|entry| format!("{entry:?}"))).join(", ");
        fix.push(format!(
            "To discard them with each release, add {quoted} to `ignore`."
        ));
        let discard = AnswerChoice::new(
            "ignore",
            "discard them with each release",
            [AnswerStep::Ignore(entries)],
        );
        choices.extend([discard, AnswerChoice::stop()]);
        problems.ask(QuestionStage::Details, &problem, AnswerStep::Choose(choices));
        problems.add(problem, fix.join("\n"));
    }
}
