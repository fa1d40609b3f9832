//! Exports one image of an application's release, for `vagga --on APP _deploy`.
//!
//! Unlike the export of `_to_lithos`, this export may use every key of the current lithos, and it contains
//! copies of the project files that the processes mount in development.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use super::export_cache::CachedImageExport;
use super::image_split::SplitImage;
use super::translate::{
    container_file_path, translate, ExportedProcessKind, LithosExportContainer, CONFIG_DIR,
};
use super::{
    fail, image_volumes, path_error, process_with_init_commands, resolve_argv, tmpfs, volume_init,
    LithosExportWriter, LithosExportableCommand,
};
use crate::sys::fs::{copy_selected, CopyFilterDecision, CopyPermissionPolicy, DirTreeCopyOptions, FileKind};
use crate::sys::path::ConfinedRootDir;
use crate::vagga::build::step::files::copy::FIXED_TIME;
use crate::vagga::config::command::{ContainerCommandConfig, RootfsWriteMode};
use crate::vagga::config::{VaggaProject, VaggaVolumeConfig};
use crate::vagga::failure::VaggaError;
use crate::vagga::ids;
use crate::vagga::run::planning::image_command;
use crate::vagga::storage::ContainerImage;

const PROJECT_DIR: &str = "/work";

/// The project files that may be copied into images. All paths are relative to the project directory.
pub struct ExportedProjectFileSelection {
    pub files: BTreeSet<PathBuf>,
    /// Paths that are selected with everything below them.
    pub trees: Vec<PathBuf>,
}

impl ExportedProjectFileSelection {
    pub fn contains(&self, path: &Path) -> bool {
        let is_internal = path.starts_with(".vagga") || path.starts_with(".git");
        self.files.contains(path) || (!is_internal && self.trees.iter().any(|tree| path.starts_with(tree)))
    }

    /// Returns whether `path` or anything below it is selected.
    fn reaches(&self, path: &Path) -> bool {
        let mut below = self.files.range(path.to_path_buf()..).take(1).chain(&self.trees);
        self.contains(path) || below.any(|other| other.starts_with(path))
    }

    /// Copies the selected files at or below `source` to `target` in the top image `to`. The copies do not depend
    /// on the owners, umask and modification times of the checkout.
    fn copy(
        &self,
        from: &ConfinedRootDir,
        source: &Path,
        to: &ConfinedRootDir,
        target: &Path,
        image: &SplitImage,
    ) -> io::Result<()> {
        let options = DirTreeCopyOptions {
            mode: CopyPermissionPolicy::Umask(0o022),
            uid: Some(0),
            gid: Some(0),
            times: Some(FIXED_TIME),
            skip_xattrs: true,
            ..DirTreeCopyOptions::default()
        };
        image.copy_up(to, target)?;
        to.mkdir_all(target.parent().unwrap_or(target), 0o755)?;
        let absolute = Path::new("/").join(source);
        copy_selected(from, absolute, to, target, &options, &mut |relative, stat| {
            let path = source.join(relative);
            let descend = stat.kind() == FileKind::Dir && self.reaches(&path);
            if descend {
                image.copy_up(to, &target.join(relative))?;
            }
            Ok(CopyFilterDecision {
                select: self.contains(&path),
                descend,
            })
        })
        .map(drop)
    }
}

/// A process of a release. Its `info` has all of its environment variables and volumes, including those of
/// its container.
pub struct ReleaseExportProcess<'a> {
    pub command: LithosExportableCommand<'a>,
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
    pub files: &'a ExportedProjectFileSelection,
    /// Whether the image gets the project at `/work`.
    pub has_project: bool,
}

impl ReleaseImageExport<'_> {
    /// Writes the image to `target`, and adds warnings to `notes`. Returns whether each exported process has a
    /// persistent volume.
    pub fn write(
        &self,
        target: &CachedImageExport,
        notes: &mut Vec<String>,
    ) -> Result<BTreeMap<String, bool>, VaggaError> {
        let (config, image) = (&self.project.config, self.image);
        let original = config.containers.get(self.container);
        let original = original.ok_or_else(|| fail(format!("container {:?} not found", self.container)))?;
        let mut container = original.clone();
        container.environ.clear();
        container.volumes.clear();
        let ids = ids::maps_for(&container.uids, &container.gids)?;
        let root = ConfinedRootDir::open(image.root()).map_err(|e| path_error(&image.root(), &e))?;
        let mut copies = BTreeMap::new();
        if self.has_project {
            copies.insert(PathBuf::from(PROJECT_DIR), PathBuf::new());
        }
        let mut resolved = Vec::new();
        for ReleaseExportProcess {
            command, is_optional, ..
        } in &self.processes
        {
            let info = super::health_checks::with_service_defaults(command, image)?;
            let (mut info, _) =
                image_command::resolve(&info, image, &ids, &[]).map_err(|e| e.with_context(&command.name))?;
            let warnings = image_volumes::add_volumes(command, &mut info, &container, image, &ids)?;
            let warnings = warnings.iter().filter(|_| !is_optional);
            notes.extend(warnings.map(|text| format!("{}: {text}", command.name)));
            info.volumes.retain(|mount_point, volume| match volume {
                VaggaVolumeConfig::BindRO(source) | VaggaVolumeConfig::BindRW(source) => {
                    let Ok(source) = source.strip_prefix(PROJECT_DIR) else {
                        return true;
                    };
                    if self.files.reaches(source) {
                        copies.insert(mount_point.clone(), source.to_path_buf());
                    }
                    false
                }
                VaggaVolumeConfig::Snapshot(snapshot) if snapshot.container.is_none() => {
                    info.write_mode = RootfsWriteMode::transient_hard_link_copy;
                    false
                }
                _ => true,
            });
            let work_dir = Path::new(PROJECT_DIR).join(info.work_dir.take().unwrap_or_default());
            info.work_dir = Some(work_dir.components().collect());
            resolved.push(info);
        }
        let has_service = self
            .processes
            .iter()
            .any(|p| p.command.kind == ExportedProcessKind::Daemon);
        let (mut processes, mut has_volume) = (Vec::new(), BTreeMap::new());
        for (process, info) in self.processes.iter().zip(&resolved) {
            let path = process.search_path.or(info.environ.get("PATH"));
            let environ = BTreeMap::from_iter(path.map(|path| ("PATH".to_owned(), path.clone())));
            let argv = |name: &str, info: &ContainerCommandConfig| {
                let mut argv = resolve_argv(name, &container, info, &environ, &root)?;
                if let Some(program) = argv.first_mut() {
                    // lithos needs an absolute path.
                    let work_dir = Path::new(PROJECT_DIR).join(info.work_dir.clone().unwrap_or_default());
                    let path = PathBuf::from_iter(work_dir.join(&program).components());
                    if !self.may_have_program(&path, info, &root, &copies) {
                        let message = format!("{name}: the release has no executable file {path:?}");
                        return Err(fail(message).with_hint(
                            "install the program, or run `chmod +x` and `git add` for a project file",
                        ));
                    }
                    *program = path.display().to_string();
                }
                Ok(argv)
            };
            let context = (self.project, original, &root);
            let has_service = has_service || process.is_optional;
            match process_with_init_commands(context, &process.command, info, has_service, &argv, notes) {
                Ok(mut exported) => {
                    let mut volumes = volume_init::persistent_volumes(&container, info);
                    has_volume.insert(exported.name.clone(), volumes.next().is_some());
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
            can_populate_tmpfs: tmpfs::can_populate(&root),
            is_release: true,
            processes,
        });
        for process in self.processes.iter().filter(|process| process.is_optional) {
            output
                .notes
                .retain(|note| !note.starts_with(&format!("{}: ", process.command.name)));
        }
        notes.append(&mut output.notes);
        output.mount_points.insert(PROJECT_DIR.into());
        let writer = LithosExportWriter {
            name: self.container,
            image,
            output: &output,
            ids: &ids,
            epoch: self.project.settings.source_date_epoch,
        };
        let add_files = |split: &SplitImage, to: &ConfinedRootDir| {
            let configs = output
                .configs
                .keys()
                .map(|name| PathBuf::from(container_file_path(name)));
            for path in configs
                .chain([CONFIG_DIR.into()])
                .chain(output.mount_points.iter().cloned())
            {
                split.copy_up(to, &path)?;
            }
            let from = ConfinedRootDir::open(&self.project.root)?;
            for (target, source) in &copies {
                self.files.copy(&from, source, to, target, split)?;
            }
            writer.complete_image(to)
        };
        writer.run_as_image_owner(&image.root(), || {
            target.update(image, writer.epoch, &add_files)?;
            Ok(String::new())
        })?;
        Ok(has_volume)
    }

    /// Returns `false` if the exported image will lack the executable `path`. Only a node can check a program
    /// in a volume. `copies` maps paths in the image to paths in the project.
    fn may_have_program(
        &self,
        path: &Path,
        info: &ContainerCommandConfig,
        root: &ConfinedRootDir,
        copies: &BTreeMap<PathBuf, PathBuf>,
    ) -> bool {
        let is_in_volume = |path: &Path| info.volumes.keys().any(|dir| path.starts_with(dir));
        let source_of = |path: &Path| {
            let mut copies = copies.iter().rev();
            copies.find_map(|(target, source)| {
                Some(PathBuf::from_iter(
                    source.iter().chain(path.strip_prefix(target).ok()?),
                ))
            })
        };
        // A symlink in the project counts as executable, and so does every path through it.
        let is_executable_project_file = |file: &Path| {
            let stat = ConfinedRootDir::open(&self.project.root).and_then(|project| project.lstat(file));
            self.files.contains(file)
                && stat.is_ok_and(|stat| stat.kind() != FileKind::Dir && stat.mode & 0o111 != 0)
        };
        let mut link_targets = path
            .ancestors()
            .filter_map(|link| Some(link.parent()?.join(root.read_link(link).ok()?)));
        let is_unknown = |path: &Path| is_in_volume(path) || path.iter().any(|part| part == "..");
        root.stat(path).map_or_else(
            |e| e.kind() != io::ErrorKind::NotFound,
            |stat| stat.mode & 0o111 != 0,
        ) || is_unknown(path)
            || source_of(path).is_some_and(|file| file.ancestors().any(is_executable_project_file))
            || link_targets.any(|target| is_unknown(&target) || source_of(&target).is_some())
    }
}
