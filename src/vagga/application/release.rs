//! Implements `vagga --on APP _deploy`: builds and exports an application's images, and passes them to
//! `verwalter deploy --release`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use serde_json::json;

use super::deploy_file::ApplicationDeployFile;
use super::plan::{self, PlannedReleaseProcess};
use super::project_files::{self, DeployedProjectFiles};
use super::variables::{self, DeployedContainerEnviron, DeployedEnvironByContainer};
use super::verwalter::{run_with_image_ids, VerwalterInvocation};
use super::{compose, loopback, ports, servers};
use crate::application::process::{self, ReleaseProcessKind, ReleaseProcesses, PROCESSES_VARIABLE};
use crate::sys::namespace::UserNamespaceIdMap;
use crate::sys::process::ChildWaitStatus;
use crate::vagga::build;
use crate::vagga::clean::remove_trees;
use crate::vagga::config::{CommandScriptOrArgv, VaggaProject};
use crate::vagga::failure::{IoErrorContextExt, VaggaError};
use crate::vagga::ids::{self, ContainerIdMaps};
use crate::vagga::layers::{has_layers, image_layers};
use crate::vagga::options::ContainerRebuildPolicy;
use crate::vagga::run::planning::home::FALLBACK_HOME;
use crate::vagga::sandbox::hold_termination_signals;
use crate::vagga::storage::lock::lock_path;
use crate::vagga::storage::{ContainerImage, ProjectStorage};
use crate::vagga::to_lithos::export_cache::CachedImageExport;
use crate::vagga::to_lithos::release::{ReleaseExportProcess, ReleaseImageExport};
use crate::vagga::to_lithos::{merge_notes, ExportedProcessKind, LithosExportableCommand};

/// Deploys `application`, and returns the exit status of `verwalter deploy`, which also gets `options`.
pub fn deploy(
    project: &VaggaProject,
    application: &str,
    mode: ContainerRebuildPolicy,
    verwalter: &VerwalterInvocation,
    options: Vec<OsString>,
) -> Result<ChildWaitStatus, VaggaError> {
    let file = ApplicationDeployFile::load(project, application)?;
    let files = DeployedProjectFiles::list(project, &file)?;
    let project = &compose::with_production_variables(project, &file, &files)?;
    let mut processes = plan::select(&project.config, &file)?;
    compose::check(project, &file, &processes)?;
    let mut production = project.clone();
    variables::adopt_init_variables(&mut production, &mut processes);
    let mut containers = project.config.containers.clone();
    containers.retain(|name, _| processes.iter().any(|process| process.info.container == *name));
    let checked_environ = |images: &BTreeMap<String, ContainerImage>| {
        let mut all = DeployedEnvironByContainer::new();
        for (name, container) in &containers {
            let environ = DeployedContainerEnviron::read(project, container, images.get(name), &files)?;
            all.insert(name.clone(), environ);
        }
        variables::check(&file, &processes, &all, &project.compose.copied_values).map(|()| all)
    };
    // The first check refuses what it can before the build. The second one includes the images' variables.
    let mut images = BTreeMap::new();
    checked_environ(&images)?;
    let ranges = containers.values().map(|c| ids::maps_for(&c.uids, &c.gids));
    let container_ids = ranges.collect::<Result<Vec<_>, _>>()?;
    let ids = common_id_maps(&container_ids)?;
    let storage = ProjectStorage::open(project)?;
    let mut image_locks = Vec::new();
    for name in containers.keys() {
        let mut image = build::ensure(project, &storage, name, mode, false)?;
        // The export verifies the layers that it reads. Without layers, it has to read the image itself.
        if image_layers::stack(&image.dir).is_some_and(|ids| !has_layers(&storage.layers(), &ids)) {
            image = build::ensure_for_export(project, &storage, name, mode)?;
        }
        image_locks.push(storage.use_image(&image));
        images.insert(name.clone(), image);
    }
    let environ = checked_environ(&images)?;
    variables::apply(&file, &mut processes, &environ);
    adapt_to_production(&mut production, &file, &files, &mut processes);

    storage.create_dir(&storage.roots())?;
    // The `.tmp.` prefix lets `_clean --tmp` remove the directory if this process is killed.
    let dir = storage
        .roots()
        .join(format!(".tmp.{application}.deploy-{}", std::process::id()));
    hold_termination_signals();
    let lock = storage.lock_build(&dir, true)?;
    let open_export = |((name, image), ids): ((&String, _), _)| {
        CachedImageExport::open(&storage, image, ids, application, dir.join("images").join(name))
    };
    let release = ApplicationReleaseExport {
        project: &production,
        file: &file,
        files: &files,
        images: &images,
        exports: images.iter().zip(&container_ids).map(open_export).collect(),
    };
    let status = release.write(processes, &dir).and_then(|release_file| {
        let mut argv = Vec::from(["verwalter", "deploy", "--application", application].map(OsString::from));
        argv.extend(["--release".into(), release_file]);
        argv.extend(verwalter.options.iter().cloned().chain(options));
        run_with_image_ids(&verwalter.program, &argv, &ids)
    });
    hold_termination_signals();
    let removed = remove_trees(&[lock_path(&dir), dir]);
    drop(lock);
    status.and_then(|status| removed.map(|()| status))
}

/// Returns the ID maps that include all the others, because one `verwalter` process reads every image.
fn common_id_maps(all: &[ContainerIdMaps]) -> Result<ContainerIdMaps, VaggaError> {
    let includes = |outer: &UserNamespaceIdMap, inner: &UserNamespaceIdMap| {
        let mut ends = inner
            .0
            .iter()
            .flat_map(|range| [range.inside, range.inside + (range.count - 1)]);
        ends.all(|id| outer.to_outside(id) == inner.to_outside(id))
    };
    let is_common = |maps: &&ContainerIdMaps| {
        all.iter()
            .all(|other| includes(&maps.uid, &other.uid) && includes(&maps.gid, &other.gid))
    };
    all.iter().find(is_common).cloned().ok_or_else(|| {
        VaggaError::new("cannot deploy containers whose `uids` or `gids` are mapped differently")
            .with_hint("give the containers the same `uids` and `gids` in vagga.yaml")
    })
}

/// Changes the addresses and volumes of `processes`, and the init commands of `project`.
fn adapt_to_production(
    project: &mut VaggaProject,
    file: &ApplicationDeployFile,
    files: &DeployedProjectFiles,
    processes: &mut [PlannedReleaseProcess],
) {
    ports::assign(processes, &file.config);
    loopback::rewrite(processes);
    for process in processes.iter_mut() {
        if let Some(container) = project.config.containers.get(&process.info.container) {
            let own = std::mem::replace(&mut process.info.volumes, container.volumes.clone());
            process.info.volumes.extend(own);
        }
        files.adapt_bind_mounts(project, process, &file.name);
        if !matches!(process.info.run, CommandScriptOrArgv::Image(_)) {
            process
                .info
                .environ
                .entry("HOME".into())
                .or_insert(FALLBACK_HOME.into());
        }
        if !process.is_service() {
            continue;
        }
        servers::accept_connections(process, &file.name);
        servers::allow_postgres_clients(&mut project.config, process);
        if let (Some(socket), Some(port)) = (&mut process.info.common.pass_tcp_socket, process.release.port) {
            *socket = format!("*:{port}");
        }
        let networks = process.info.network.iter();
        let hostnames = networks.flat_map(|network| network.hostname.iter().chain(network.hosts.keys()));
        for hostname in hostnames.filter(|hostname| **hostname != process.name) {
            log::warn!(
                "{0}: the hostname {hostname:?} does not exist in production; use a service name such as \
                 {0:?} instead",
                process.name
            );
        }
    }
}

/// Writes the images and the release file of an application.
struct ApplicationReleaseExport<'a> {
    project: &'a VaggaProject,
    file: &'a ApplicationDeployFile,
    files: &'a DeployedProjectFiles,
    images: &'a BTreeMap<String, ContainerImage>,
    /// The export of each image, in the order of `images`.
    exports: Vec<CachedImageExport>,
}

impl ApplicationReleaseExport<'_> {
    /// Exports the images, writes the release file into the new directory `dir`, and returns its path.
    fn write(&self, mut processes: Vec<PlannedReleaseProcess>, dir: &Path) -> Result<OsString, VaggaError> {
        let mut with_project: Vec<&String> = self.images.keys().collect();
        with_project.retain(|container| self.files.is_needed_by(container, &processes));
        if let Some(container) = with_project.first() {
            self.files.require_repository(container, self.file)?;
            self.files.warn_about_untracked(self.project);
        }
        for process in processes
            .iter_mut()
            .filter(|p| with_project.contains(&&p.info.container))
        {
            project_files::add_writable_dirs(process, &self.file.config.writable);
        }
        let (mut released, mut paths, mut notes) = (ReleaseProcesses::new(), BTreeMap::new(), Vec::new());
        let mut base_images = BTreeMap::new();
        std::fs::create_dir_all(dir).with_path("create", dir)?;
        for ((container, image), target) in self.images.iter().zip(&self.exports) {
            let members = processes
                .iter()
                .filter(|process| process.info.container == *container);
            let export = ReleaseImageExport {
                project: self.project,
                container,
                image,
                processes: members.clone().map(exported_process).collect(),
                files: &self.files.selection,
                has_project: with_project.contains(&container),
            };
            let contents = if export.has_project {
                " with the project's files"
            } else {
                ""
            };
            crate::report!("exporting {container}{contents}");
            let has_volume_by_name = export.write(target, &mut notes);
            hold_termination_signals();
            let has_volume_by_name = has_volume_by_name?;
            paths.insert(container, target.top_image.to_string_lossy().into_owned());
            base_images.insert(container, target.base_image_entry());
            for member in members {
                if let Some(&has_volume) = has_volume_by_name.get(&member.name) {
                    let entry = released
                        .entry(member.name.clone())
                        .or_insert(member.release.clone());
                    entry.has_volume = has_volume;
                }
            }
        }
        for (name, _) in released.iter().filter(|(_, p)| p.has_volume && p.instances > 1) {
            notes.push(format!(
                "{name}: all instances run on the data node, because they have a persistent volume; to spread \
                 them over the nodes, keep the files in object storage"
            ));
        }
        for note in merge_notes(notes) {
            log::warn!("{note}");
        }
        process::validate(&released).map_err(VaggaError::new)?;
        let mut variables = project_files::checkout_variables(self.project);
        variables.insert(PROCESSES_VARIABLE.into(), json!(released));
        let text = json!({"images": paths, "base_images": base_images, "variables": variables}).to_string();
        let path = dir.join("release.json");
        crate::sys::fs::replace(&path, text.as_bytes(), 0o600).with_path("write", &path)?;
        Ok(path.into())
    }
}

fn exported_process<'a>(process: &'a PlannedReleaseProcess) -> ReleaseExportProcess<'a> {
    let kind = match process.release.kind {
        ReleaseProcessKind::Service => ExportedProcessKind::Daemon,
        ReleaseProcessKind::Job => ExportedProcessKind::Job,
        ReleaseProcessKind::Command => ExportedProcessKind::Command,
    };
    // On SIGTERM, PostgreSQL waits until all clients have disconnected.
    let is_postgres = process.is_service() && servers::is_postgres(&process.info);
    ReleaseExportProcess {
        command: LithosExportableCommand {
            name: process.name.clone(),
            kind,
            info: &process.info,
            group: process.child.map(|(_, group)| group),
            command: process.command,
            service: process.child.map(|(name, _)| name),
            skip_reason: None,
        },
        is_optional: process.is_on_demand(),
        search_path: process.release.environ.get("PATH"),
        stop_signal: is_postgres.then_some("INT"),
    }
}
