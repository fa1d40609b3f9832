//! Implements `vagga to_lithos`, which exports a development container for lithos, the production container
//! supervisor.
//!
//! The export consists of an image directory that includes the process configurations, and the configuration
//! files that a cluster node needs to run the image:
//!
//! ```text
//! DIR/images/NAME.ID/       the image, owned according to the container's ID maps,
//!                           with /config/PROCESS.yaml for each process
//! DIR/sandboxes/NAME.yaml   the allowed IDs, ports and paths
//! DIR/processes/NAME.yaml   the processes to run
//! DIR/.gitignore …          ignore files for tools that scan the project
//! ```
//!
//! `ID` is a hash of the image's content (see [`common::image::description`]). The image includes the process
//! configurations, so changing a program argument produces a new image name, and lithos starts the new image.
//! The same content always gets the same name.
//!
//! An export never overwrites existing files and leaves nothing behind if it fails.

pub mod export_cache;
mod export_sync;
pub(crate) mod file_owners;
pub mod health_checks;
mod host_files;
pub(crate) mod image_split;
mod image_volumes;
mod processes;
pub mod release_mounts;
#[cfg(test)]
mod schema_tests;
pub(crate) mod times;
mod tmpfs;
pub(crate) mod translate;
mod unprivileged_root;
mod volume_init;
mod warnings;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

pub use processes::{LithosExportableCommand, is_test_name};
pub use volume_init::persistent_volumes;

use common::config::write::to_yaml;
use common::container::program::{DEFAULT_SEARCH_PATH, candidates};
use common::image::scan::describe;
use common::lithos_config::container::{CONTAINER_FILES_DIR, container_file_path};
use common::lithos_config::{ConfiguredProcessKind, LithosContainerConfig};
use common::service::ServiceSpec;
use sys::fs::{FileCopyMethod, copy_tree, remove_tree};
use sys::namespace::UserNamespaceIdMap;
use sys::path::ConfinedRootDir;
use sys::process::{self, ChildWaitStatus};

use host_files::LithosHostFiles;
use translate::{LithosExportContainer, ResolvedProcess};
use vagga_base::environ_file;
use vagga_base::failure::VaggaError;
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_base::sandbox;
use vagga_project::config::{CommandScriptOrArgv, VaggaContainerConfig, VaggaProject};
use vagga_project::container::program::ProgramInvocation;
use vagga_project::images::build;
use vagga_project::storage::{ContainerImage, ProjectStorage, metadata};
use vagga_run::planning::image_command;

/// Maximum size of an `environ-file`.
const MAX_ENVIRON_FILE_BYTES: u64 = 1 << 20;

/// Names and contents of the files that make git, search tools and pytest ignore the export directory.
///
/// An image contains thousands of files that are not part of the project, including Python tests.
const EXPORT_IGNORE_FILES: [(&str, &str); 3] = [
    (".gitignore", "*\n"),
    (".ignore", "*\n"),
    ("conftest.py", "collect_ignore_glob = [\"*\"]\n"),
];

/// What receives an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportDestination {
    /// A host that uses the exported sandbox file and the files' owners as they are.
    Host,
    /// A cluster, whose own sandbox determines the owners.
    Cluster,
}

/// The result of exporting a container for lithos.
pub struct LithosExportResult {
    /// Path of the exported image directory.
    pub image: PathBuf,
    /// The container's UID and GID maps. In a user namespace with these maps, every file of the export is
    /// readable. File owners also appear there as they do inside the container.
    pub ids: ContainerIdMaps,
    /// Path of the lithos container configuration file of each long-running process, by process name. The
    /// paths are inside the image.
    pub daemons: BTreeMap<String, String>,
    /// Names of the exported services that run to completion instead of running permanently. In production,
    /// these services are not started automatically.
    pub jobs: Vec<String>,
    /// One-line warnings about behavior that differs in production.
    pub notes: Vec<String>,
    /// Fails if the image is correct only in the exported sandbox, which also has a single ID.
    pub owner_check: Result<(), VaggaError>,
}

/// Builds the container `name` if necessary and exports it into the new directory `dir`.
///
/// `selected` lists the processes to export. An empty list selects all of them. Errors have exit code 121 and
/// name the affected file or process.
pub fn export(
    project: &VaggaProject,
    storage: &ProjectStorage,
    name: &str,
    selected: &[String],
    dir: &Path,
    mode: ContainerRebuildPolicy,
    destination: ExportDestination,
) -> Result<LithosExportResult, VaggaError> {
    let container = project
        .config
        .containers
        .get(name)
        .ok_or_else(|| fail(format!("container {name:?} not found")))?;
    check_does_not_exist(dir)?;
    let (commands, mut notes) = processes::select(&project.config, name, selected)?;
    notes.extend(project.compose.copied_values_warning());
    let image = build::ensure_for_export(project, storage, name, mode)?;
    let _image_lock = storage.use_image(&image);
    let ids = ids::maps_for(&container.uids, &container.gids)?;
    let root = ConfinedRootDir::open(image.root()).map_err(|e| fail(format!("{:?}: {e}", image.root())))?;
    let environ = base_environ(&image, container.environ_file.as_deref())?;
    let owner_check = commands
        .iter()
        .try_for_each(|command| file_owners::check(project, &command.name, command.info, &image, &ids));
    let resolved = commands.iter().map(|command| {
        let info = health_checks::with_service_defaults(command, &image)?;
        let (mut info, _) =
            image_command::resolve(&info, &image, &ids, &[]).map_err(|e| e.with_context(&command.name))?;
        let warnings = image_volumes::add_volumes(command, &mut info, container, &image, &ids)?;
        notes.extend(warnings.iter().map(|text| format!("{}: {text}", command.name)));
        if let Some(ready) = &mut info.checks.ready {
            // Only an application's release has `command` checks. The translation reports the omission.
            ready.command = None;
        }
        Ok(info)
    });
    let resolved: Vec<ServiceSpec> = resolved.collect::<Result<_, VaggaError>>()?;
    let is_executable = |path: &Path| root.stat(path).is_ok_and(|stat| stat.mode & 0o111 != 0);
    let build_argv =
        |name: &str, info: &ServiceSpec| resolve_argv(name, container, info, &environ, is_executable);
    let has_daemon = commands
        .iter()
        .any(|command| command.kind == ConfiguredProcessKind::Daemon);
    let processes = commands.iter().zip(resolved).map(|(command, info)| {
        let context = (project, container, &root);
        process_with_init_commands(context, command, info, has_daemon, &build_argv, &mut notes)
    });
    let input = LithosExportContainer {
        container,
        processes: processes.collect::<Result<_, VaggaError>>()?,
        environ,
        can_populate_tmpfs: tmpfs::can_populate(&root),
    };
    let export = LithosExportWriter {
        name,
        image: &image,
        files: LithosHostFiles::new(&input, &mut notes),
        ids: &ids,
        moved_root: unprivileged_root::maps(&ids).filter(|_| destination == ExportDestination::Host),
        epoch: project.settings.source_date_epoch,
    };
    let image = dir.join("images").join(export.write(dir)?);
    let daemons = export
        .files
        .processes
        .into_iter()
        .filter(|(_, entry)| entry.kind == ConfiguredProcessKind::Daemon);
    Ok(LithosExportResult {
        owner_check,
        image,
        daemons: daemons.map(|(name, entry)| (name, entry.config)).collect(),
        ids,
        jobs: processes::jobs(&commands),
        notes: merge_notes(notes),
    })
}

/// Prepares a process for translation. `build_argv` computes its command lines. If the process has volumes
/// with an `init-command`, its command line is extended to run those commands first.
pub(crate) fn process_with_init_commands<'a>(
    (project, container, root): (&VaggaProject, &VaggaContainerConfig, &ConfinedRootDir),
    command: &'a LithosExportableCommand<'a>,
    info: ServiceSpec,
    has_daemon: bool,
    build_argv: &impl Fn(&str, &ServiceSpec) -> Result<Vec<String>, VaggaError>,
    notes: &mut Vec<String>,
) -> Result<ResolvedProcess<'a>, VaggaError> {
    let argv_for = |info: &ServiceSpec| build_argv(&command.name, info);
    let mut init_commands = Vec::new();
    for init in volume_init::init_commands(&project.config, container, &info, root) {
        match (command.kind, init.info) {
            (ConfiguredProcessKind::Daemon | ConfiguredProcessKind::Job, Some(init_info)) => {
                init_commands.push((init.mount_point, argv_for(init_info)?))
            }
            (ConfiguredProcessKind::Command, _) if has_daemon || init.command == command.name => {}
            _ => notes.push(format!(
                "{}: volume {}: the init command {} is not run automatically; initialize the volume \
                 before the first start",
                command.name,
                init.mount_point.display(),
                init.command
            )),
        }
    }
    let check_argv = |run: Option<&CommandScriptOrArgv>| match run {
        Some(run) if command.kind == ConfiguredProcessKind::Daemon => argv_for(&ServiceSpec {
            run: run.clone(),
            ..info.clone()
        }),
        _ => Ok(Vec::new()),
    };
    Ok(ResolvedProcess {
        command,
        argv: volume_init::wrap_with_init_commands(&init_commands, argv_for(&info)?),
        ready_argv: check_argv(
            info.checks
                .ready
                .as_ref()
                .and_then(|check| check.command.as_ref()),
        )?,
        health_argv: check_argv(
            info.checks
                .health
                .as_ref()
                .and_then(|check| check.command.as_ref()),
        )?,
        release_mounts: None,
        info,
    })
}

fn check_does_not_exist(dir: &Path) -> Result<(), VaggaError> {
    match fs::symlink_metadata(dir) {
        Ok(_) => {
            let message = format!("{} already exists", dir.display());
            Err(fail(message).with_hint("choose another directory with -o"))
        }
        Err(_) => Ok(()),
    }
}

/// Merges warnings that differ only in the name before the colon. For example, `A: text` and `B: text` become
/// `A, B: text`.
pub fn merge_notes(notes: Vec<String>) -> Vec<String> {
    let mut merged: Vec<(String, String)> = Vec::new();
    for note in notes {
        let (subject, text) = note.split_once(": ").unwrap_or(("", &note));
        match merged.iter_mut().find(|(_, existing)| existing == text) {
            Some((names, _)) => *names += &format!(", {subject}"),
            None => merged.push((subject.to_owned(), text.to_owned())),
        }
    }
    merged
        .into_iter()
        .map(|(subject, text)| format!("{subject}: {text}"))
        .collect()
}

/// Returns the base environment variables of exported processes: the default `PATH`, the image's variables
/// and the contents of `environ-file`. The `environ` keys in `vagga.yaml` override these variables.
pub fn base_environ(
    image: &ContainerImage,
    environ_file: Option<&Path>,
) -> Result<BTreeMap<String, String>, VaggaError> {
    let mut environ = BTreeMap::from([("PATH".to_owned(), DEFAULT_SEARCH_PATH.to_owned())]);
    let image_environ =
        metadata::read_environ(&image.dir).map_err(|e| fail(format!("{:?}: {e}", image.dir)))?;
    environ.extend(image_environ);
    if let Some(path) = environ_file {
        let mut text = Vec::new();
        ConfinedRootDir::open(image.root())
            .and_then(|root| root.open_read(path))
            .and_then(|file| file.take(MAX_ENVIRON_FILE_BYTES).read_to_end(&mut text))
            .map_err(|e| fail(format!("environ-file {}: {e}", path.display())))?;
        environ.extend(parse_environ_file(path, &text)?);
    }
    Ok(environ)
}

/// Parses `text`, the contents of the `environ-file` at `path`.
pub fn parse_environ_file(path: &Path, text: &[u8]) -> Result<BTreeMap<String, String>, VaggaError> {
    let variables = environ_file::parse(text)
        .map_err(|(line, reason)| fail(format!("environ-file {}: line {line}: {reason}", path.display())))?;
    variables
        .into_iter()
        .map(|(name, value)| Ok((utf8(name)?, utf8(value)?)))
        .collect()
}

fn utf8(text: OsString) -> Result<String, VaggaError> {
    text.into_string().map_err(|text| {
        fail(format!(
            "cannot export {text:?}: lithos configuration must be valid UTF-8"
        ))
    })
}

/// Returns the command line with the program resolved to an absolute path, because lithos does not search
/// `PATH`.
pub(crate) fn resolve_argv(
    process: &str,
    container: &VaggaContainerConfig,
    info: &ServiceSpec,
    environ: &BTreeMap<String, String>,
    is_executable: impl Fn(&Path) -> bool,
) -> Result<Vec<String>, VaggaError> {
    let program = ProgramInvocation::new(&info.run, &container.default_shell, &[]);
    let mut argv: Vec<String> = program.argv.into_iter().map(utf8).collect::<Result<_, _>>()?;
    let variable = |name: &str| {
        let layers = [&info.environ, &container.environ, environ];
        layers.iter().find_map(|layer| layer.get(name).cloned())
    };
    if let Some(name) = argv.first_mut().filter(|_| program.search) {
        let path = variable("PATH").unwrap_or_default();
        let executable = candidates(name.as_str().as_ref(), path.as_ref())
            .into_iter()
            .find(|candidate| is_executable(candidate));
        *name = executable
            .ok_or_else(|| {
                fail(format!(
                    "{process}: program {name:?} not found in the image's PATH ({path})"
                ))
            })?
            .display()
            .to_string();
    }
    Ok(argv)
}

/// Returns the temporary directory in which the export is written before it is renamed to `dir`.
fn staging_dir(dir: &Path) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!(".tmp.{name}.{}", std::process::id()))
}

/// Writes the image and the configuration files when a container is exported for lithos.
struct LithosExportWriter<'a> {
    /// Name of the container.
    name: &'a str,
    image: &'a ContainerImage,
    files: LithosHostFiles,
    ids: &'a ContainerIdMaps,
    /// The maps of the sandbox, if they give the container's root user another host ID than `ids` does.
    moved_root: Option<ContainerIdMaps>,
    /// Upper limit for file modification times, so that the image content does not depend on the time of the
    /// export.
    epoch: i64,
}

impl LithosExportWriter<'_> {
    /// Writes the image and the lithos configuration files to `dir` atomically, and returns the name of the
    /// image.
    fn write(&self, dir: &Path) -> Result<String, VaggaError> {
        let staging = staging_dir(dir);
        let result = self.write_into(&staging).and_then(|name| {
            fs::rename(&staging, dir)
                .map(|()| name)
                .map_err(|e| path_error(dir, &e))
        });
        if result.is_err() {
            let _ = vagga_project::images::clean::remove_trees(std::slice::from_ref(&staging));
            let _ = remove_tree(&staging);
        }
        result
    }

    fn write_into(&self, dir: &Path) -> Result<String, VaggaError> {
        let images = dir.join("images");
        let unnamed = images.join(self.name);
        for sub in [&unnamed, &dir.join("sandboxes"), &dir.join("processes")] {
            fs::create_dir_all(sub).map_err(|e| path_error(sub, &e))?;
        }
        for (file, text) in EXPORT_IGNORE_FILES {
            let path = dir.join(file);
            fs::write(&path, text).map_err(|e| path_error(&path, &e))?;
        }
        let name = format!("{}.{}", self.name, self.write_image(&unnamed)?);
        let named = images.join(&name);
        fs::rename(&unnamed, &named).map_err(|e| path_error(&named, &e))?;
        let sandbox = self
            .files
            .sandbox(self.name, self.moved_root.as_ref().unwrap_or(self.ids));
        let host_dirs = [Some(sandbox.image_dir.as_path()), sandbox.data_dir()]
            .into_iter()
            .flatten();
        let host_dirs = String::from_iter(host_dirs.map(|dir| format!(" {}", dir.display())));
        let sandbox = format!(
            "# Run once on each node: mkdir -p{host_dirs}\n{}",
            to_yaml(&sandbox).map_err(fail)?
        );
        let mut processes = self.files.processes.clone();
        for entry in processes.values_mut() {
            entry.image.clone_from(&name);
        }
        for (sub, text) in [
            ("sandboxes", sandbox),
            ("processes", to_yaml(&processes).map_err(fail)?),
        ] {
            let path = dir.join(sub).join(format!("{}.yaml", self.name));
            fs::write(&path, text).map_err(|e| path_error(&path, &e))?;
        }
        Ok(name)
    }

    /// Writes the image into `target` and returns an abbreviated hash of its content, which becomes the
    /// suffix of the image name.
    fn write_image(&self, target: &Path) -> Result<String, VaggaError> {
        let write = || -> io::Result<ConfinedRootDir> {
            let built = ConfinedRootDir::open(self.image.root())?;
            let image = ConfinedRootDir::open(target)?;
            copy_tree(
                &built,
                "/",
                &image,
                "/",
                &export_sync::copy_options(FileCopyMethod::Copy),
            )?;
            self.complete_image(&image)?;
            Ok(image)
        };
        if self.moved_root.is_some() {
            // The host's root needs no namespace, and the new owner would not exist in one.
            let write_as_host_root = || -> io::Result<String> {
                let image = write()?;
                unprivileged_root::change_owners(&image)?;
                Ok(describe(&image, &|uid, gid| (uid, gid))?.short_id())
            };
            return write_as_host_root().map_err(|e| path_error(target, &e));
        }
        run_as_image_owner(self.name, self.ids, target, || {
            let image = write()?;
            let outside = |map: &UserNamespaceIdMap, id| map.to_outside(id).unwrap_or(id);
            let owner = |uid, gid| (outside(&self.ids.uid, uid), outside(&self.ids.gid, gid));
            Ok(describe(&image, &owner)?.short_id())
        })
    }

    /// Adds the process configurations and mount points to a copy of the image, and sets its modification
    /// times. Runs as the container's root user.
    fn complete_image(&self, to: &ConfinedRootDir) -> io::Result<()> {
        to.mkdir_all(CONTAINER_FILES_DIR, 0o755)?;
        for (process, file) in &self.files.containers {
            let path = PathBuf::from(container_file_path(process, false));
            if to.exists(&path) {
                return Err(io::Error::other(format!(
                    "the image already contains the file {}, where vagga writes the lithos \
                         configuration; remove it from the image",
                    path.display()
                )));
            }
            write_container_file(to, &path, file)?;
        }
        for path in self
            .files
            .containers
            .values()
            .flat_map(|file| file.volumes.keys())
        {
            to.mkdir_all(path, 0o755)?;
        }
        times::set_content_based_times(to, self.epoch)
    }
}

/// Runs `work`, which writes to `target`, as the container's root user, and returns its short result.
pub(crate) fn run_as_image_owner(
    container: &str,
    ids: &ContainerIdMaps,
    target: &Path,
    work: impl FnOnce() -> io::Result<String>,
) -> Result<String, VaggaError> {
    let (read, write) = process::pipe().map_err(|e| {
        fail(format!(
            "cannot create a pipe: {e}; check the open file limit (`ulimit -n`)"
        ))
    })?;
    let mut write = fs::File::from(write);
    let status = sandbox::run(ids, || {
        match work().and_then(|id| write.write_all(id.as_bytes())) {
            Ok(()) => 0,
            Err(e) => {
                common::report!("{}: {e}", target.display());
                1
            }
        }
    })?;
    drop(write);
    let mut id = String::new();
    match status {
        ChildWaitStatus::Exited(0) if fs::File::from(read).read_to_string(&mut id).is_ok() => Ok(id),
        _ => Err(fail(format!(
            "cannot copy the image of container {container:?}; see the error above"
        ))),
    }
}

pub(crate) fn write_container_file(
    image: &ConfinedRootDir,
    path: &Path,
    file: &LithosContainerConfig,
) -> io::Result<()> {
    let text = to_yaml(file).map_err(io::Error::other)?;
    image.create_new(path, 0o644)?.write_all(text.as_bytes())
}

fn path_error(path: &Path, e: &io::Error) -> VaggaError {
    fail(format!("{}: {e}", path.display()))
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}
