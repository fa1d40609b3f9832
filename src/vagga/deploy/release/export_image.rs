//! Exports one image of an application's release, for `vagga deploy --on APP`.
//!
//! Unlike the export of `to_lithos`, this export may use every key of the current lithos, and it contains
//! copies of the project files that the processes mount in development.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use common::application::process::ReleaseProcessKind;
use common::lithos_config::container::{PRIVATE_CONTAINER_FILES_DIR, container_file_path};
use common::lithos_config::{ConfiguredProcessKind, LithosContainerConfig};
use common::service::ServiceSpec;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_base::selection::ProjectFileSelection;
use vagga_project::config::{ProjectCommandConfig, ProjectConfig, VaggaContainerConfig, VaggaProject};
use vagga_project::storage::ContainerImage;
use vagga_run::planning::image_command;

use super::export_files::ReleaseImageFiles;
use crate::lithos::export_cache::CachedImageExport;
use crate::lithos::image_split::SplitImage;
use crate::lithos::release_mounts::{ReleaseMount, enclosing_mount};
use crate::lithos::translate::{LithosExportContainer, ResolvedProcess, container_file};
use crate::lithos::{
    LithosExportableCommand, file_owners, health_checks, process_with_init_commands, resolve_argv,
    run_as_image_owner, times, write_container_file,
};
use crate::plan::process::PlannedReleaseProcess;

const PROJECT_DIR: &str = "/work";

/// The export of one container of a release.
pub struct ReleaseImageExport<'a> {
    pub project: &'a VaggaProject,
    pub container: &'a str,
    pub image: &'a ContainerImage,
    /// The `info` of each process has all of its environment variables and volumes, including those of its container.
    pub processes: &'a [&'a PlannedReleaseProcess],
    /// The key of the top image that has each process's container file and project files.
    pub top_images: &'a BTreeMap<&'a str, String>,
    pub files: &'a ProjectFileSelection,
}

impl ReleaseImageExport<'_> {
    /// Writes the images to `target`, and adds warnings to `notes`. Returns the names of the exported processes.
    pub fn write(
        &self,
        target: &CachedImageExport,
        notes: &mut Vec<String>,
    ) -> Result<BTreeSet<String>, VaggaError> {
        let (config, image) = (&self.project.config, self.image);
        let original = config.containers.get(self.container);
        let original =
            original.ok_or_else(|| VaggaError::new(format!("container {:?} not found", self.container)))?;
        let mut container = original.clone();
        container.environ.clear();
        container.volumes.clear();
        let ids = ids::maps_for(&container.uids, &container.gids)?;
        let root = ConfinedRootDir::open(image.root()).with_path("open", image.root())?;
        let commands = Vec::from_iter(
            self.processes
                .iter()
                .map(|process| exportable_command(config, process)),
        );
        let has_service = self.processes.iter().any(|process| process.is_service());
        let mut input = LithosExportContainer {
            container: &container,
            environ: BTreeMap::new(),
            can_populate_tmpfs: false,
            processes: Vec::new(),
        };
        let mut optional_names = BTreeSet::new();
        for (process, command) in self.processes.iter().zip(&commands) {
            let info = self.with_image_defaults(command, &ids)?;
            let path = process
                .release
                .environ
                .get("PATH")
                .or(info.environ.get("PATH"))
                .cloned();
            let argv = |_: &str, info: &ServiceSpec| {
                self.command_line(process, &container, info, path.as_ref(), &root)
            };
            let context = (self.project, original, &root);
            // An on-demand command causes no warnings, and is left out if the image lacks its program.
            let is_optional = process.is_on_demand();
            match process_with_init_commands(context, command, info, has_service || is_optional, &argv, notes)
            {
                Ok(resolved) => input.processes.push(ResolvedProcess {
                    release_mounts: Some(&process.mounts),
                    ..resolved
                }),
                Err(failure) if is_optional => log::info!("{failure}; the command is not deployed"),
                Err(failure) => return Err(failure),
            }
            if is_optional {
                optional_names.insert(&process.name);
            }
        }
        let mut files = BTreeMap::new();
        for process in &input.processes {
            let name = &process.command.name;
            let notes = if optional_names.contains(name) {
                &mut Vec::new()
            } else {
                &mut *notes
            };
            files.insert(name.clone(), container_file(&input, process, notes));
        }
        self.write_image(target, &files, &ids)?;
        Ok(files.into_keys().collect())
    }

    fn with_image_defaults(
        &self,
        command: &LithosExportableCommand,
        ids: &ContainerIdMaps,
    ) -> Result<ServiceSpec, VaggaError> {
        let mut info = health_checks::with_service_defaults(command, self.image)?;
        file_owners::check(self.project, &command.name, &info, self.image, ids)?;
        // A liveness check keeps s6-overlay from becoming PID 1, but one that stands for a `healthcheck` must not.
        let reported_check = info
            .checks
            .health
            .take_if(|_| command.info.production.reports_health);
        let (mut info, _) =
            image_command::resolve(&info, self.image, ids, &[]).map_err(|e| e.with_context(&command.name))?;
        info.checks.health = info.checks.health.or(reported_check);
        let work_dir = Path::new(PROJECT_DIR).join(info.work_dir.take().unwrap_or_default());
        info.work_dir = Some(work_dir.components().collect());
        Ok(info)
    }

    fn write_image(
        &self,
        target: &CachedImageExport,
        container_files: &BTreeMap<String, LithosContainerConfig>,
        ids: &ContainerIdMaps,
    ) -> Result<(), VaggaError> {
        let (image, epoch) = (self.image, self.project.settings.source_date_epoch);
        let add_files = |key: &str, split: &SplitImage, top: &ConfinedRootDir| {
            let members = Vec::from_iter(
                self.processes
                    .iter()
                    .copied()
                    .filter(|process| self.top_images[&*process.name] == key),
            );
            let project = ConfinedRootDir::open(&self.project.root)?;
            let files = ReleaseImageFiles {
                project: &project,
                selection: self.files,
                split,
                top,
                has_single_id: ids.is_single_id(),
            };
            files.add(&members)?;
            files.create_empty(PROJECT_DIR.as_ref(), false)?;
            files.create_empty(PRIVATE_CONTAINER_FILES_DIR.as_ref(), false)?;
            let root = ConfinedRootDir::open(image.root())?;
            for member in &members {
                let Some(file) = container_files.get(&member.name) else {
                    continue;
                };
                // lithos cannot create the working directory in a read-only root.
                let is_mounted = enclosing_mount(&member.mounts, &file.workdir).is_some();
                if !file.writable_root && !is_mounted && !root.exists(&file.workdir) {
                    files.create_empty(&file.workdir, false)?;
                }
                write_container_file(top, container_file_path(&member.name, true).as_ref(), file)?;
            }
            times::set_content_based_times(top, epoch)
        };
        let keys = self.top_images.values().map(String::as_str).collect();
        let update = || {
            target
                .update(image, epoch, &keys, &add_files)
                .map(|()| String::new())
        };
        run_as_image_owner(self.container, ids, &image.root(), update).map(drop)
    }

    /// Returns the command line of `info`, with the absolute path of its program, which lithos needs.
    fn command_line(
        &self,
        process: &PlannedReleaseProcess,
        container: &VaggaContainerConfig,
        info: &ServiceSpec,
        search_path: Option<&String>,
        root: &ConfinedRootDir,
    ) -> Result<Vec<String>, VaggaError> {
        let name = &process.name;
        let environ = BTreeMap::from_iter(search_path.map(|path| ("PATH".to_owned(), path.clone())));
        let has_program = |path: &Path| self.has_program(path, process, root);
        let mut argv = resolve_argv(name, container, info, &environ, |path| {
            has_program(path) == Some(true)
        })?;
        if let Some(program) = argv.first_mut() {
            let work_dir = Path::new(PROJECT_DIR).join(info.work_dir.clone().unwrap_or_default());
            let path = PathBuf::from_iter(work_dir.join(&program).components());
            if has_program(&path) == Some(false) {
                return Err(
                    VaggaError::new(format!("{name}: the release has no executable file {path:?}"))
                        .with_hint("install the program, or run `chmod +x` and `git add` for a project file"),
                );
            }
            *program = path.display().to_string();
        }
        Ok(argv)
    }

    /// Returns whether the container will have the executable `path`, or `None` if only a node can check that.
    fn has_program(
        &self,
        path: &Path,
        process: &PlannedReleaseProcess,
        root: &ConfinedRootDir,
    ) -> Option<bool> {
        // A symlink in the project counts as executable, and so does every path through it.
        let is_executable_project_file = |file: &Path| {
            let stat = ConfinedRootDir::open(&self.project.root).and_then(|project| project.lstat(file));
            self.files.contains(file)
                && stat.is_ok_and(|stat| stat.kind() != FileKind::Dir && stat.mode & 0o111 != 0)
        };
        let is_in_project = |(point, source): (&PathBuf, &PathBuf)| {
            let file = path
                .strip_prefix(point)
                .map(|rest| PathBuf::from_iter(source.iter().chain(rest)));
            file.is_ok_and(|file| file.ancestors().any(is_executable_project_file))
        };
        let has_parent_dir = |path: &Path| path.iter().any(|part| part == "..");
        let mount = enclosing_mount(&process.mounts, path);
        if let Some((point, ReleaseMount::ProjectFiles { copy, .. })) =
            mount.filter(|_| !has_parent_dir(path))
        {
            return Some(is_in_project((point, &copy.source)));
        }
        // A service may have created any other program in its checkout.
        if let Some((point, source)) = mount.and_then(|(point, mount)| Some((point, mount.code_source()?))) {
            return is_in_project((point, &source)).then_some(true);
        }
        let in_image = root.stat(path).map(|stat| stat.mode & 0o111 != 0);
        if matches!(in_image, Ok(true)) || process.merged_dirs.iter().any(is_in_project) {
            return Some(true);
        }
        let leaves_image = |target: PathBuf| {
            has_parent_dir(&target)
                || process
                    .mounts
                    .keys()
                    .chain(process.merged_dirs.keys())
                    .any(|point| target.starts_with(point))
        };
        let mut link_targets = path
            .ancestors()
            .filter_map(|link| Some(link.parent()?.join(root.read_link(link).ok()?)));
        let is_unknown = mount.is_some()
            || has_parent_dir(path)
            || in_image.is_err_and(|e| e.kind() != io::ErrorKind::NotFound)
            || link_targets.any(leaves_image);
        (!is_unknown).then_some(false)
    }
}

fn exportable_command<'a>(
    config: &'a ProjectConfig,
    process: &'a PlannedReleaseProcess,
) -> LithosExportableCommand<'a> {
    LithosExportableCommand {
        name: process.name.clone(),
        kind: match process.release.kind {
            ReleaseProcessKind::Service => ConfiguredProcessKind::Daemon,
            ReleaseProcessKind::Job => ConfiguredProcessKind::Job,
            ReleaseProcessKind::Command => ConfiguredProcessKind::Command,
        },
        info: &process.info,
        group: match config.commands.get(&process.command) {
            Some(ProjectCommandConfig::Supervise(group)) => Some(group),
            _ => None,
        },
        command: &process.command,
        service: process.child.as_deref(),
        skip_reason: None,
    }
}
