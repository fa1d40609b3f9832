//! Translates the mounts that one process has in development. `binds` decides about its bind mounts.
//!
//! An anonymous volume or `VOLUME` is `code` at `/tmp`, at `/run` and at a `node_modules` of the image. The user must
//! decide if several instances would share it, or if it is no `VOLUME` and the image has files there. Any other is
//! `data`.
//!
//! Writable `code` belongs to the service's user, and read-only `code` to root. A new `data` directory belongs to the
//! first writer that is not root, or else to the owner of the image's directory.
//!
//! A writable root file system and `!Snapshot` last until a release replaces the instance. A separate `/tmp` and a
//! `!CacheDir` are on disk too, but last only until the container exits. `/run` is the image's directory for `run: !Image`, and otherwise a tmpfs. A tmpfs without a size gets 1 GiB
//! in a Compose service, and otherwise 100 MiB.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::service::{PersistentVolumeOptions, RootfsWriteMode};
use sys::fs::FileKind;
use vagga_base::failure::VaggaError;
use vagga_project::config::{CommandScriptOrArgv, VaggaProject, VaggaVolumeConfig};
use vagga_run::planning::image_volumes;
use vagga_run::planning::service_mounts::{
    DefaultMountConvention, MountOrigin, ServiceMount, service_mounts,
};

use super::binds::{BindMount, BindPlanner, BindSource, project_source};
use super::questions::{MountQuestions, NOT_A_CHECKOUT, answer};
use super::running::{self, SANDBOX_PATH};
use crate::deploy_file::MountPurpose;
use crate::known_programs::servers;
use crate::lithos::release_mounts::{
    FileOwner, ReleaseMount, ReleaseMounts, ReleaseVolume, VolumeSeed, enclosing_mount,
};
use crate::plan::facts::ImageFiles;
use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;
use crate::plan::production::DeploymentContext;
use crate::plan::record::Origin;

/// Images declare these as `VOLUME`s to make them writable, not to keep their contents.
const TEMPORARY_DIRS: [&str; 3] = ["/tmp", "/run", "/var/run"];
/// Docker's default is half of the host's memory, which is unknown during the export.
const COMPOSE_TMPFS_BYTES: u64 = 1 << 30;

/// A process with its mounts in development, and the facts about its image that the translation needs.
pub struct MountedService<'a> {
    pub process: &'a PlannedReleaseProcess,
    pub user: FileOwner,
    pub binds: Vec<BindMount>,
    /// All `VOLUME`s of the image, including those that another mount covers, and its directories that are `data`.
    pub image_volumes: BTreeMap<PathBuf, PersistentVolumeOptions>,
    other_mounts: Vec<ServiceMount>,
    context: &'a DeploymentContext<'a>,
    image_files: Option<&'a dyn ImageFiles>,
}

impl<'a> MountedService<'a> {
    pub fn read(
        project: &VaggaProject,
        context: &'a DeploymentContext<'a>,
        process: &'a PlannedReleaseProcess,
        questions: &mut MountQuestions,
        problems: &mut DeploymentProblems,
    ) -> Result<Self, VaggaError> {
        let info = &process.info;
        let container = project.config.containers.get(&info.container);
        let container =
            container.ok_or_else(|| VaggaError::new(format!("container {:?} not found", info.container)))?;
        let mut service = MountedService {
            process,
            user: FileOwner::of(info),
            binds: Vec::new(),
            image_volumes: BTreeMap::new(),
            other_mounts: Vec::new(),
            context,
            image_files: None,
        };
        if let Some(image) = context.images.get(&info.container) {
            let user_location = process
                .declared()
                .and_then(|declared| declared.key_location("user"));
            match (image.resolve_command(info), user_location) {
                (Ok(resolved), _) => service.user = FileOwner::of(&resolved),
                // An error of its own has a hint. The one about an unknown user has none.
                (Err(failure), Some(location)) if failure.hint.is_none() => problems.add(
                    format!("{location}: {}.", failure.message),
                    format!(
                        "Correct `user` there, or set it in {}:\n  services: {{{}: {{user: \"1000:1000\"}}}}",
                        context.editable_compose_file, process.original_name
                    ),
                ),
                (Err(failure), _) => return Err(failure.with_context(&process.name)),
            }
            if matches!(info.run, CommandScriptOrArgv::Image(_)) {
                let source = project.config.volume_container(&process.command, info);
                let source = context.images.get(source).unwrap_or(image);
                service.image_volumes =
                    image_volumes::declared(process.volume_owner(), &source.startup, |path| {
                        source.files.kind(path)
                    });
            }
            service.image_files = Some(&*image.files);
        }
        service.add_host_binds(questions);
        for mount in service_mounts(
            container,
            &info.volumes,
            &service.image_volumes,
            DefaultMountConvention::of(info),
        ) {
            if service.binds.iter().any(|bind| bind.point == mount.point) {
                continue;
            }
            match project_source(&mount.volume) {
                Some(source) => service.binds.push(BindMount {
                    source: BindSource::Project(source.into()),
                    is_writable: matches!(mount.volume, VaggaVolumeConfig::BindRW(_)),
                    point: mount.point,
                    subdirectory_key: None,
                }),
                None => service.other_mounts.push(mount),
            }
        }
        Ok(service)
    }

    /// Adds the Compose file's mounts of host paths. In development they depend on the user's `external-volumes`.
    fn add_host_binds(&mut self, questions: &mut MountQuestions) {
        let declared = self
            .process
            .declared()
            .into_iter()
            .flat_map(|declared| declared.mounts.iter().flatten());
        for (point, mount) in BTreeMap::from_iter(declared.map(|mount| (&mount.target, mount))) {
            let Some(source) = mount.host_path().map(BindSource::Host) else {
                continue;
            };
            let is_kept = answer(self.context, &source.to_string()).is_none()
                && self.process.info.volumes.contains_key(point)
                && self.deployed_volume(point).is_none()
                && running::keep_kind(
                    self.context.deployed,
                    &source.volume_name(),
                    SANDBOX_PATH,
                    &mut questions.kinds,
                );
            if !is_kept {
                self.binds.push(BindMount {
                    point: point.clone(),
                    source,
                    is_writable: !mount.is_read_only,
                    subdirectory_key: None,
                });
            }
        }
    }

    /// Returns the keys under which `mounts` in the deploy file can refer to the mounts of this process.
    pub fn mount_keys(&self) -> impl Iterator<Item = String> + '_ {
        let anonymous = self.other_mounts.iter().filter(|mount| matches!(&mount.volume, VaggaVolumeConfig::Persistent(volume) if self.is_anonymous(&volume.name)));
        let points = anonymous
            .map(|mount| &mount.point)
            .chain(self.image_volumes.keys());
        points
            .map(|point| point.display().to_string())
            .chain(self.binds.iter().map(|bind| bind.source.to_string()))
            .chain(self.binds.iter().filter_map(|bind| bind.subdirectory_key.clone()))
    }

    /// Returns all mount points, except those that every container has.
    pub fn mount_points(&self) -> impl Iterator<Item = &PathBuf> {
        self.other_mounts
            .iter()
            .filter(|mount| mount.origin == MountOrigin::Configured)
            .map(|mount| &mount.point)
            .chain(self.binds.iter().map(|bind| &bind.point))
            .chain(self.image_volumes.keys())
    }

    /// Returns whether another mount inside `bind` covers the container's `path`.
    pub fn is_hidden(&self, bind: &BindMount, path: &Path) -> bool {
        let configured = self
            .other_mounts
            .iter()
            .filter(|mount| mount.origin == MountOrigin::Configured);
        let mut points = configured
            .map(|mount| &mount.point)
            .chain(self.binds.iter().map(|other| &other.point));
        points.any(|point| path.starts_with(point) && !bind.point.starts_with(point))
    }

    /// Returns whether the process has a named or an anonymous volume.
    pub fn has_volumes(&self) -> bool {
        let mut volumes = self.other_mounts.iter().map(|mount| &mount.volume);
        !self.image_volumes.is_empty()
            || volumes.any(|volume| matches!(volume, VaggaVolumeConfig::Persistent(_)))
    }

    pub fn has_named_volume(&self, name: &str) -> bool {
        let mut volumes = self.other_mounts.iter().map(|mount| &mount.volume);
        volumes.any(|volume| matches!(volume, VaggaVolumeConfig::Persistent(volume) if volume.name == name))
    }

    pub fn is_anonymous(&self, volume: &str) -> bool {
        self.process.volume_owner().owns(volume)
    }

    /// Returns the place where the mount at `point` is defined.
    pub fn location(&self, point: &Path) -> &str {
        let declared = self
            .process
            .declared()
            .and_then(|declared| declared.mount_at(point));
        declared.map_or(self.process.location(), |mount| &mount.location)
    }

    /// Returns the volume that this process has at `point` in the running release.
    pub fn deployed_volume(&self, point: &Path) -> Option<&'a String> {
        self.context
            .deployed
            .processes
            .get(&self.process.original_name)?
            .volumes
            .get(point.to_str()?)
    }

    /// Returns whether a running instance has written to the project file at `point`.
    pub fn has_changed_file(&self, point: &Path) -> bool {
        let changed = self.context.deployed.changed_files.get(&self.process.name);
        changed.into_iter().flatten().any(|path| Path::new(path) == point)
    }

    /// Returns the kind of the image's entry `path`. A path in a private directory is taken for a directory.
    pub fn image_entry(&self, path: &Path) -> Option<FileKind> {
        self.image_files?.kind(path)
    }

    pub fn image_owner(&self, path: &Path) -> Option<FileOwner> {
        self.image_files?.owner(path)
    }

    /// Returns the user to which the workers of PHP's official images switch.
    pub fn php_user(&self) -> Option<FileOwner> {
        let image = self.context.images.get(&self.process.info.container)?;
        let user = image.files.find_user(servers::php_user(&image.environ)?).ok()?;
        Some(FileOwner {
            uid: user.uid,
            gid: user.gid,
        })
    }

    /// Returns why the mount at `point` is a volume, if it is one.
    pub fn volume_origin(&self, point: &Path, is_checkout: bool) -> Origin {
        let is_named_volume = |mount: &ServiceMount| {
            mount.point == point
                && mount.origin == MountOrigin::Configured
                && matches!(&mount.volume, VaggaVolumeConfig::Persistent(volume) if !self.is_anonymous(&volume.name))
        };
        let bind = self.binds.iter().find(|bind| bind.point == point);
        let key = bind.map_or(point.display().to_string(), |bind| {
            bind.subdirectory_key.clone().unwrap_or(bind.source.to_string())
        });
        if self.other_mounts.iter().any(is_named_volume) {
            Origin::Declared("a named volume")
        } else if answer(self.context, &key).is_some() {
            Origin::Declared("`mounts` in the deploy file")
        } else if self.deployed_volume(point).is_some() {
            Origin::Inferred("the running release")
        } else if is_checkout {
            Origin::Inferred("a directory of a checkout")
        } else if bind.is_some() {
            Origin::Inferred("a mounted directory without code")
        } else {
            Origin::Inferred("an anonymous volume")
        }
    }

    pub fn plan(&self, binds: &BindPlanner, questions: &mut MountQuestions) -> ReleaseMounts {
        let mut mounts = ReleaseMounts::new();
        for bind in &self.binds {
            mounts.extend(binds.plan(self, bind).map(|mount| (bind.point.clone(), mount)));
        }
        for mount in self
            .other_mounts
            .iter()
            .filter(|mount| mount.origin == MountOrigin::Configured)
        {
            mounts.extend(
                self.plan_configured(mount, questions)
                    .map(|planned| (mount.point.clone(), planned)),
            );
        }
        let configured = mounts.clone();
        for (point, volume) in &self.image_volumes {
            let is_covered = match enclosing_mount(&configured, point) {
                Some((above, _)) if above == point => true,
                _ if self.deployed_volume(point) == Some(&volume.name) => false,
                // A read-only volume may lack the mount point.
                Some((above, ReleaseMount::Volume(outer))) => {
                    outer.is_read_only
                        || !DefaultMountConvention::of(&self.process.info).hides_project()
                        || running::is_in_enclosing_volume(self.context.deployed, point, (above, &outer.path))
                }
                _ => false,
            };
            if !is_covered && !self.is_same_dir_as_any(point, &configured) {
                mounts.extend(
                    self.plan_anonymous(point, volume, questions)
                        .map(|mount| (point.clone(), mount)),
                );
            }
        }
        for mount in self
            .other_mounts
            .iter()
            .filter(|mount| mount.origin == MountOrigin::Default)
        {
            if let Some(planned) = self.plan_default(mount) {
                mounts.entry(mount.point.clone()).or_insert(planned);
            }
        }
        mounts
    }

    /// Returns whether a symlink in the image makes `point` the mount point of one of `mounts`.
    fn is_same_dir_as_any(&self, point: &Path, mounts: &ReleaseMounts) -> bool {
        let is_same = |other: &PathBuf| {
            self.image_files
                .is_some_and(|files| files.is_same_entry(point, other))
        };
        self.deployed_volume(point).is_none() && mounts.keys().any(is_same)
    }

    fn plan_default(&self, mount: &ServiceMount) -> Option<ReleaseMount> {
        match &mount.volume {
            VaggaVolumeConfig::Snapshot(_) if self.process.info.write_mode != RootfsWriteMode::read_only => {
                None
            }
            VaggaVolumeConfig::Snapshot(_) => Some(self.files_of_image(&mount.point)),
            _ if mount.point == Path::new("/tmp") => Some(ReleaseMount::Scratch),
            volume => Some(ReleaseMount::Unchanged(volume.clone())),
        }
    }

    fn plan_configured(&self, mount: &ServiceMount, questions: &mut MountQuestions) -> Option<ReleaseMount> {
        Some(match mount.volume.clone() {
            VaggaVolumeConfig::Persistent(volume) if self.is_anonymous(&volume.name) => {
                return self.plan_anonymous(&mount.point, &volume, questions);
            }
            VaggaVolumeConfig::Persistent(volume) => self.volume(&mount.point, &volume),
            VaggaVolumeConfig::CacheDir(_) => ReleaseMount::Scratch,
            VaggaVolumeConfig::Snapshot(snapshot)
                if snapshot.container.as_ref() == Some(&self.process.info.container) =>
            {
                self.files_of_image(&mount.point)
            }
            VaggaVolumeConfig::Tmpfs(mut tmpfs) if self.process.is_from_compose() => {
                tmpfs.size.get_or_insert(COMPOSE_TMPFS_BYTES);
                ReleaseMount::Unchanged(VaggaVolumeConfig::Tmpfs(tmpfs))
            }
            volume => ReleaseMount::Unchanged(volume),
        })
    }

    fn plan_anonymous(
        &self,
        point: &Path,
        volume: &PersistentVolumeOptions,
        questions: &mut MountQuestions,
    ) -> Option<ReleaseMount> {
        let key = point.display().to_string();
        let reason = match questions.decide(self.context, (&key, &volume.name), || {
            self.anonymous_purpose(point)
        }) {
            Ok(MountPurpose::data) => return Some(self.volume(point, volume)),
            Ok(MountPurpose::code) => return Some(self.files_of_image(point)),
            Ok(MountPurpose::omit) => return None,
            Ok(MountPurpose::checkout) => NOT_A_CHECKOUT.into(),
            Err(reason) => reason,
        };
        let location = self.location(point);
        let name = &self.process.name;
        questions.ask(
            &key,
            format!("{location}: {name} has an anonymous volume at {key}, {reason}"),
        );
        None
    }

    /// Returns the default purpose of an anonymous volume, or the reason why the user must decide.
    fn anonymous_purpose(&self, point: &Path) -> Result<MountPurpose, &'static str> {
        let has_files = self.image_files.is_some_and(|files| files.has_files_in(point));
        // Compose files use such a volume to keep the image's dependencies visible in a mounted project.
        let may_hold_dependencies = has_files && !self.image_volumes.contains_key(point);
        if self.deployed_volume(point).is_some() {
            Ok(MountPurpose::data)
        } else if TEMPORARY_DIRS.map(Path::new).contains(&point)
            || has_files && point.ends_with("node_modules")
        {
            Ok(MountPurpose::code)
        } else if may_hold_dependencies {
            Err("where its image has files")
        } else if self.process.release.instances > 1 {
            Err("which all of its instances would share as data")
        } else {
            Ok(MountPurpose::data)
        }
    }

    fn files_of_image(&self, point: &Path) -> ReleaseMount {
        self.image_entry(point)
            .map_or(ReleaseMount::Scratch, |_| ReleaseMount::ImageFiles)
    }

    fn volume(&self, point: &Path, volume: &PersistentVolumeOptions) -> ReleaseMount {
        let mut owner = FileOwner {
            uid: volume.owner_uid,
            gid: volume.owner_gid,
        };
        let mut seed = None;
        if matches!(self.process.info.run, CommandScriptOrArgv::Image(_)) && volume.init_command.is_none() {
            let declared = self
                .process
                .declared()
                .and_then(|declared| declared.mount_at(point));
            let starts_empty = declared.is_some_and(|mount| mount.starts_empty);
            // A seed would replace the configured owner with that of the image's directory.
            if owner == FileOwner::ROOT {
                owner = if self.process.is_from_compose() {
                    owner
                } else {
                    self.user
                };
                seed = (!starts_empty && self.image_entry(point) == Some(FileKind::Dir))
                    .then_some(VolumeSeed::Image);
            }
        }
        ReleaseMount::Volume(ReleaseVolume {
            path: volume.name.clone(),
            owner,
            seed,
            is_read_only: volume.read_only,
            checkout: None,
        })
    }
}
