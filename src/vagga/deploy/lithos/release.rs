//! Exports one image of an application's release, for `vagga deploy --on APP`.
//!
//! Unlike the export of `to_lithos`, this export may use every key of the current lithos, and it contains
//! copies of the project files that the processes mount in development.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::export_cache::CachedImageExport;
use super::image_split::SplitImage;
use sys::fs::FileKind;
use sys::path::ConfinedRootDir;

use super::release_files::ReleaseImageFiles;
use super::release_mounts::{ReleaseMount, enclosing_mount};
use super::release_settings::ReleaseSettings;
use super::translate::{ExportedProcessKind, GeneratedLithosConfig, LithosExportContainer, translate};
use super::{
    LithosExportWriter, LithosExportableCommand, fail, path_error, process_with_init_commands, resolve_argv,
    times,
};
use vagga_base::failure::VaggaError;
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_base::selection::ProjectFileSelection;
use vagga_project::config::command::ContainerCommandConfig;
use vagga_project::config::{VaggaContainerConfig, VaggaProject};
use vagga_project::storage::ContainerImage;
use vagga_run::planning::image_command;

/// lithos hides this directory, so it cannot collide with the `/config` that many images use as a volume.
const CONTAINER_FILES_DIR: &str = "/.lithos/config";
const PROJECT_DIR: &str = "/work";

/// A process of a release. Its `info` has all of its environment variables and volumes, including those of
/// its container.
pub struct ReleaseExportProcess<'a> {
    pub command: LithosExportableCommand<'a>,
    pub settings: &'a ReleaseSettings,
    /// The key of the top image that has the process's container file and project files.
    pub top_image: &'a str,
    /// Whether the process is left out if the image lacks its program. Optional processes cause no warnings.
    pub is_optional: bool,
    /// The production value of `PATH`, if the deploy file sets one.
    pub search_path: Option<&'a String>,
    pub stop_signal: Option<&'static str>,
}

/// The export of one container of a release.
pub struct ReleaseImageExport<'a> {
    pub project: &'a VaggaProject,
    pub container: &'a str,
    pub image: &'a ContainerImage,
    pub processes: Vec<ReleaseExportProcess<'a>>,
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
        let original = original.ok_or_else(|| fail(format!("container {:?} not found", self.container)))?;
        let mut container = original.clone();
        container.environ.clear();
        container.volumes.clear();
        let ids = ids::maps_for(&container.uids, &container.gids)?;
        let root = ConfinedRootDir::open(image.root()).map_err(|e| path_error(&image.root(), &e))?;
        let mut resolved = Vec::new();
        for ReleaseExportProcess {
            command, settings, ..
        } in &self.processes
        {
            let mut info = super::health_checks::with_service_defaults(command, image)?;
            super::file_owners::check(self.project, &command.name, &info, image, &ids)?;
            // A liveness check keeps s6-overlay from becoming PID 1, but one that stands for a `healthcheck` must not.
            let reported_check = info.health.take_if(|_| settings.reports_health);
            let (mut info, _) =
                image_command::resolve(&info, image, &ids, &[]).map_err(|e| e.with_context(&command.name))?;
            info.health = info.health.or(reported_check);
            let work_dir = Path::new(PROJECT_DIR).join(info.work_dir.take().unwrap_or_default());
            info.work_dir = Some(work_dir.components().collect());
            resolved.push(info);
        }
        let has_service = self
            .processes
            .iter()
            .any(|p| p.command.kind == ExportedProcessKind::Daemon);
        let mut processes = Vec::new();
        for (process, info) in self.processes.iter().zip(&resolved) {
            let path = process.search_path.or(info.environ.get("PATH"));
            let argv = |_: &str, info: &ContainerCommandConfig| {
                self.command_line(process, &container, info, path, &root)
            };
            let context = (self.project, original, &root);
            let has_service = has_service || process.is_optional;
            match process_with_init_commands(context, &process.command, info, has_service, &argv, notes) {
                Ok(mut exported) => {
                    exported.settings = Some(process.settings);
                    exported.stop_signal = process.stop_signal;
                    processes.push(exported);
                }
                Err(failure) if process.is_optional => log::info!("{failure}; the command is not deployed"),
                Err(failure) => return Err(failure),
            }
        }
        let mut output = translate(&LithosExportContainer {
            name: self.container,
            container: &container,
            environ: BTreeMap::new(),
            ids: &ids,
            can_populate_tmpfs: false,
            is_release: true,
            processes,
        });
        for process in self.processes.iter().filter(|process| process.is_optional) {
            output
                .notes
                .retain(|note| !note.starts_with(&format!("{}: ", process.command.name)));
        }
        notes.append(&mut output.notes);
        self.write_image(target, &output, &ids)?;
        Ok(output.configs.into_keys().collect())
    }

    fn write_image(
        &self,
        target: &CachedImageExport,
        output: &GeneratedLithosConfig,
        ids: &ContainerIdMaps,
    ) -> Result<(), VaggaError> {
        let (image, epoch) = (self.image, self.project.settings.source_date_epoch);
        let add_files = |key: &str, split: &SplitImage, top: &ConfinedRootDir| {
            let members = Vec::from_iter(self.processes.iter().filter(|process| process.top_image == key));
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
            files.create_empty(CONTAINER_FILES_DIR.as_ref(), false)?;
            for (name, text) in members
                .iter()
                .filter_map(|member| output.configs.get_key_value(&member.command.name))
            {
                top.create_new(format!("{CONTAINER_FILES_DIR}/{name}.yaml"), 0o644)?
                    .write_all(text.as_bytes())?;
            }
            times::set_content_based_times(top, epoch)
        };
        let keys = self.processes.iter().map(|process| process.top_image).collect();
        let writer = LithosExportWriter {
            name: self.container,
            image,
            output,
            ids,
            moves_root: false,
            epoch,
        };
        writer
            .run_as_image_owner(&image.root(), || {
                target.update(image, epoch, &keys, &add_files)?;
                Ok(String::new())
            })
            .map(drop)
    }

    /// Returns the command line of `info`, with the absolute path of its program, which lithos needs.
    fn command_line(
        &self,
        process: &ReleaseExportProcess,
        container: &VaggaContainerConfig,
        info: &ContainerCommandConfig,
        search_path: Option<&String>,
        root: &ConfinedRootDir,
    ) -> Result<Vec<String>, VaggaError> {
        let name = &process.command.name;
        let environ = BTreeMap::from_iter(search_path.map(|path| ("PATH".to_owned(), path.clone())));
        let has_program = |path: &Path| self.has_program(path, process.settings, root);
        let mut argv = resolve_argv(name, container, info, &environ, |path| {
            has_program(path) == Some(true)
        })?;
        if let Some(program) = argv.first_mut() {
            let work_dir = Path::new(PROJECT_DIR).join(info.work_dir.clone().unwrap_or_default());
            let path = PathBuf::from_iter(work_dir.join(&program).components());
            if has_program(&path) == Some(false) {
                return Err(
                    fail(format!("{name}: the release has no executable file {path:?}"))
                        .with_hint("install the program, or run `chmod +x` and `git add` for a project file"),
                );
            }
            *program = path.display().to_string();
        }
        Ok(argv)
    }

    /// Returns whether the container will have the executable `path`, or `None` if only a node can check that.
    fn has_program(&self, path: &Path, settings: &ReleaseSettings, root: &ConfinedRootDir) -> Option<bool> {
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
        let mount = enclosing_mount(&settings.mounts, path);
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
        if matches!(in_image, Ok(true)) || settings.merged_dirs.iter().any(is_in_project) {
            return Some(true);
        }
        let leaves_image = |target: PathBuf| {
            has_parent_dir(&target)
                || settings
                    .mounts
                    .keys()
                    .chain(settings.merged_dirs.keys())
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
