//! Finds the place that each production volume has in development.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use common::application::process::DeployedApplication;
use sys::fs::FileKind;
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::volume_usage::{effective_volumes, specs_with_volume_owners};
use vagga_project::config::{ProjectConfig, ServiceSpec, VaggaProject, VaggaVolumeConfig};
use vagga_project::images::build;
use vagga_project::storage::{ImageStartupConfig, ProjectStorage};
use vagga_run::setup::storage_path::ConfinedStoragePath;

use super::owners::OwnerTranslation;
use super::{ListedBackup, LocalRestoreRequest};
use crate::deploy_file::ApplicationDeployFile;
use crate::facts::checkout::Checkout;
use crate::plan::project_files::DeployedProjectFiles;
use crate::plan::{PROJECT_VOLUME_PREFIX, project_source};

pub struct RestoreTarget {
    /// The name of the volume in the backup.
    pub volume: String,
    /// The directory of the volumes, or the project directory.
    pub base: ConfinedStoragePath,
    /// The directory or file to replace, relative to `base`.
    pub path: PathBuf,
    pub is_in_project: bool,
    pub description: String,
    pub owners: OwnerTranslation,
}

#[derive(PartialEq, Eq)]
enum DevelopmentPlace<'a> {
    Volume(&'a str),
    Project(PathBuf),
}

struct DevelopmentService<'a> {
    name: &'a str,
    volume_owner: AnonymousVolumeOwner<'a>,
    info: &'a ServiceSpec,
    mounts: BTreeMap<&'a PathBuf, &'a VaggaVolumeConfig>,
}

impl<'a> DevelopmentService<'a> {
    fn place_by_name(&self, volume: &'a str) -> Option<DevelopmentPlace<'a>> {
        let has_name = |mount: &&VaggaVolumeConfig| matches!(mount, VaggaVolumeConfig::Persistent(own) if own.name == volume);
        (self.volume_owner.owns(volume) || self.mounts.values().any(has_name))
            .then_some(DevelopmentPlace::Volume(volume))
    }

    /// Returns the source of the mount that this service has where the running release mounts `volume`.
    fn place_by_mount_point(
        &self,
        volume: &str,
        deployed: &DeployedApplication,
    ) -> Option<DevelopmentPlace<'a>> {
        let mounts = deployed.processes.get(self.name)?.volumes.iter();
        mounts.filter(|(_, name)| *name == volume).find_map(|(point, _)| {
            let point = Path::new(point);
            let (above, mount) = self.mounts.iter().rfind(|(above, _)| point.starts_with(above))?;
            let is_exact = above.as_path() == point;
            match *mount {
                VaggaVolumeConfig::Persistent(own) if is_exact => Some(DevelopmentPlace::Volume(&own.name)),
                // The deploy file can give a subdirectory of the mount its own volume.
                other if is_exact || volume.starts_with(PROJECT_VOLUME_PREFIX) => {
                    let parts = project_source(other)?
                        .iter()
                        .chain(point.strip_prefix(above).ok()?);
                    Some(DevelopmentPlace::Project(parts.collect()))
                }
                _ => None,
            }
        })
    }
}

fn services(config: &ProjectConfig) -> Vec<DevelopmentService<'_>> {
    let services = specs_with_volume_owners(config).map(|(name, volume_owner, info)| DevelopmentService {
        name,
        volume_owner,
        info,
        mounts: effective_volumes(config, info),
    });
    services.collect()
}

pub fn volumes_dir(project: &VaggaProject, storage: &ProjectStorage) -> ConfinedStoragePath {
    ConfinedStoragePath::new(&project.root, storage, &storage.base.join(".volumes"))
}

/// Returns whether only `mounts` in the deploy file gives `service` the anonymous volume `volume`.
fn is_production_only(
    project: &VaggaProject,
    storage: &ProjectStorage,
    request: &LocalRestoreRequest,
    service: &DevelopmentService,
    volume: &str,
) -> Result<bool, VaggaError> {
    if !service.volume_owner.owns(volume) {
        return Ok(false);
    }
    let file = ApplicationDeployFile::load(project, request.application)?;
    for key in file.config.mounts.keys() {
        let point = PathBuf::from_iter(Path::new(key).components());
        if service.volume_owner.volume_name(&point) == volume && !service.mounts.contains_key(&point) {
            let image = build::ensure(
                project,
                storage,
                &service.info.container,
                request.build_mode,
                false,
            )?;
            let startup = ImageStartupConfig::read(&image.dir)
                .with_path("read the entrypoint metadata of", &image.dir)?;
            return Ok(!startup.volumes.contains(&point));
        }
    }
    Ok(false)
}

/// Returns at least one target, and warns about each volume that has none. A directory precedes the paths inside it.
pub fn find(
    project: &VaggaProject,
    storage: &ProjectStorage,
    request: &LocalRestoreRequest,
    backup: &ListedBackup,
    deployed: &DeployedApplication,
) -> Result<Vec<RestoreTarget>, VaggaError> {
    let mut services = services(&project.config);
    services.sort_by_key(|service| !deployed.processes.contains_key(service.name));
    let mut targets = Vec::<RestoreTarget>::new();
    for volume in backup.volumes.iter().filter(|name| is_volume_name(name)) {
        let mut users = Vec::from_iter(
            services
                .iter()
                .filter_map(|service| Some((service, service.place_by_name(volume)?))),
        );
        if users.is_empty() {
            users.extend(
                services
                    .iter()
                    .filter_map(|service| Some((service, service.place_by_mount_point(volume, deployed)?))),
            );
        }
        let Some((first, place)) = users.first() else {
            log::warn!(
                "skipping the volume {volume}: no service keeps it in a volume or in the project directory"
            );
            continue;
        };
        let (base, path, description) = match place {
            DevelopmentPlace::Volume(name) => (
                volumes_dir(project, storage),
                PathBuf::from(storage.stack.volume_dir(name)),
                format!("the volume {name}"),
            ),
            DevelopmentPlace::Project(path) => (
                ConfinedStoragePath::new(&project.root, storage, &project.root),
                path.into(),
                format!("./{}", path.display()),
            ),
        };
        let obstacle = match place {
            _ if users.iter().any(|(_, other)| other != place) => {
                Some("is only one of several places for it")
            }
            _ if targets.iter().any(|other| other.description == description) => {
                Some("receives another volume")
            }
            DevelopmentPlace::Volume(name)
                if name != volume && backup.volumes.iter().any(|other| other == name) =>
            {
                Some("receives another volume")
            }
            DevelopmentPlace::Volume(name) if is_production_only(project, storage, request, first, name)? => {
                Some("is not mounted in development; add its path to the service's `volumes`")
            }
            DevelopmentPlace::Volume(name) => (!is_volume_name(name)).then_some("has an invalid name"),
            DevelopmentPlace::Project(path) => project_obstacle(project, request.application, &base, path)?,
        };
        if let Some(obstacle) = obstacle {
            log::warn!("skipping the volume {volume}: {description} {obstacle}");
            continue;
        }
        let translate = |service: &DevelopmentService| {
            OwnerTranslation::for_service(project, storage, service.info, backup, request.build_mode)
        };
        let mut owners = translate(first)?;
        // A service in a nested user namespace cannot use files that were stored for another service.
        for (service, _) in &users[1..] {
            if !owners.has_nested_user() && deployed.processes.contains_key(service.name) {
                owners = Some(translate(service)?)
                    .filter(OwnerTranslation::has_nested_user)
                    .unwrap_or(owners);
            }
        }
        let is_in_project = matches!(place, DevelopmentPlace::Project(_));
        targets.push(RestoreTarget {
            volume: volume.clone(),
            base,
            path,
            is_in_project,
            description,
            owners,
        });
    }
    if targets.is_empty() {
        return Err(
            VaggaError::new(format!("this project can use no volume of backup {}", backup.id)).with_hint(
                format!(
                    "run the command in the project from which {} was deployed",
                    request.application
                ),
            ),
        );
    }
    targets.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(targets)
}

fn is_volume_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains('/')
}

/// Returns the reason why replacing the project's `path` could delete something other than data.
fn project_obstacle(
    project: &VaggaProject,
    application: &str,
    root: &ConfinedStoragePath,
    path: &Path,
) -> Result<Option<&'static str>, VaggaError> {
    let is_ordinary = |part| matches!(part, Component::Normal(name) if name != ".git" && name != ".vagga");
    if path.file_name().is_none() || !path.components().all(is_ordinary) {
        return Ok(Some("is not a data directory"));
    }
    let is_symlink = |path: &Path| {
        root.open()
            .and_then(|root| root.lstat(path))
            .is_ok_and(|stat| stat.kind() == FileKind::Symlink)
    };
    if path.ancestors().any(is_symlink) {
        return Ok(Some("is behind a symlink"));
    }
    let files = DeployedProjectFiles::select(
        &Checkout::open(project)?,
        &ApplicationDeployFile::load(project, application)?,
    )?;
    Ok(files
        .has_sources_at(path)
        .then_some("has files that git tracks or `include` lists"))
}
