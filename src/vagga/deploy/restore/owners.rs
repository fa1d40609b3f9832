//! Translates the host IDs in a backup to the file owners that a development service expects.

use common::lithos_config::ids::IdMappingConfig;
use sys::namespace::{UidGidMapRange, UserNamespaceIdMap};
use vagga_base::failure::VaggaError;
use vagga_base::ids;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::config::{CommandScriptOrArgv, ServiceSpec, VaggaProject, VaggaVolumeConfig};
use vagga_project::images::build;
use vagga_project::storage::ProjectStorage;
use vagga_run::planning::image_command;

use super::ListedBackup;

/// The effect of the nested user namespace that some services have only in development.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NestedId {
    Unchanged,
    /// The key `external-user-id`.
    External {
        seen: u32,
        stored: u32,
    },
    /// The key `map-user`.
    SwappedWithRoot(u32),
}

struct IdTranslation {
    /// The map is empty if the sandbox has no user namespace.
    production: UserNamespaceIdMap,
    nested: NestedId,
    container: UserNamespaceIdMap,
    /// The map of the process that unpacks the backup.
    unpacker: UserNamespaceIdMap,
}

impl IdTranslation {
    /// An ID that either container lacks becomes the calling user. Without subordinate IDs, that applies to all IDs.
    fn apply(&self, host_id: u32) -> u32 {
        let id = match self.production.0.is_empty() {
            true => host_id,
            false => self.production.to_inside(host_id).unwrap_or(0),
        };
        let id = match self.nested {
            NestedId::External { seen, stored } if id == seen => stored,
            NestedId::SwappedWithRoot(user) if id == user => 0,
            NestedId::SwappedWithRoot(user) if id == 0 => user,
            _ => id,
        };
        self.container
            .to_outside(id)
            .and_then(|id| self.unpacker.to_inside(id))
            .unwrap_or(0)
    }
}

pub struct OwnerTranslation {
    uid: IdTranslation,
    gid: IdTranslation,
}

impl OwnerTranslation {
    /// Builds the image of `service` only if the result depends on the image's user.
    pub fn for_service(
        project: &VaggaProject,
        storage: &ProjectStorage,
        service: &ServiceSpec,
        backup: &ListedBackup,
        build_mode: ContainerRebuildPolicy,
    ) -> Result<OwnerTranslation, VaggaError> {
        let container = project.config.containers.get(&service.container);
        let container = container
            .ok_or_else(|| VaggaError::new(format!("container {:?} not found", service.container)))?;
        let (maps, unpacker) = (
            ids::maps_for(&container.uids, &container.gids)?,
            ids::maximal_maps()?,
        );
        let mut volumes = container.volumes.values().chain(service.volumes.values());
        let may_swap = matches!(&service.run, CommandScriptOrArgv::Image(options) if options.map_user)
            && volumes.any(|volume| matches!(volume, VaggaVolumeConfig::BindRW(_)))
            && !maps.is_single_id();
        let (mut user, mut group) = (NestedId::Unchanged, NestedId::Unchanged);
        if let Some(stored) = service.external_user_id {
            user = NestedId::External {
                seen: service.user_id,
                stored,
            };
        } else if may_swap {
            let image = build::ensure(project, storage, &service.container, build_mode, false)?;
            let (resolved, _) = image_command::resolve(service, &image, &maps, &[])?;
            if resolved.user_id != 0
                && image_command::user_needs_project_access(project, &resolved, &image, resolved.user_id)
            {
                user = NestedId::SwappedWithRoot(resolved.user_id);
                group = NestedId::SwappedWithRoot(resolved.group_id);
            }
        }
        let to_range = |range: &IdMappingConfig| UidGidMapRange {
            inside: range.inside,
            outside: range.outside,
            count: range.count,
        };
        let translation = |ranges: &[IdMappingConfig], nested, container, unpacker| IdTranslation {
            production: UserNamespaceIdMap(ranges.iter().map(to_range).collect()),
            nested,
            container,
            unpacker,
        };
        Ok(OwnerTranslation {
            uid: translation(&backup.uid_map, user, maps.uid, unpacker.uid),
            gid: translation(&backup.gid_map, group, maps.gid, unpacker.gid),
        })
    }

    pub fn has_nested_user(&self) -> bool {
        self.uid.nested != NestedId::Unchanged
    }

    pub fn apply(&self, (uid, gid): (u32, u32)) -> (u32, u32) {
        (self.uid.apply(uid), self.gid.apply(gid))
    }
}
