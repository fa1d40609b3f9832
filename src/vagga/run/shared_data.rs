//! Keeps two Compose project names from running a database on the same files.
//!
//! Project names separate neither bind mounts nor volumes with their own `name`. A database's PID file does not
//! protect them, because each server has its own PID namespace.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_project::config::{ServiceSpec, VaggaVolumeConfig};
use vagga_project::storage::{ContainerImage, ImageStartupConfig, ProjectStorage};

use crate::planning::conflicts::ServiceGroupRecord;
use crate::setup::registry::ServiceGroupRegistry;

/// Returns the sources of the writable mounts in the image's `VOLUME`s, which is where an image keeps its data.
pub fn sources(
    storage: &ProjectStorage,
    service: &ServiceSpec,
    image: &ContainerImage,
) -> Result<BTreeSet<PathBuf>, VaggaError> {
    let startup =
        ImageStartupConfig::read(&image.dir).with_path("read the entrypoint metadata of", &image.dir)?;
    let mounts = service.volumes.iter();
    Ok(mounts
        .filter(|(target, _)| startup.volumes.iter().any(|dir| target.starts_with(dir)))
        .filter_map(|(_, volume)| match volume {
            VaggaVolumeConfig::BindRW(source) => Some(source.clone()),
            VaggaVolumeConfig::Persistent(volume) if !volume.read_only => {
                Some(storage.stack.volume_dir(&volume.name).into())
            }
            _ => None,
        })
        .collect())
}

/// Fails if one of the `services` in `requested` has the same data as an active service of another project name.
pub fn check(
    storage: &ProjectStorage,
    requested: &ServiceGroupRecord,
    services: &[impl AsRef<str>],
) -> Result<(), VaggaError> {
    let services = services.iter().map(AsRef::as_ref);
    let sources = services.filter_map(|name| Some((name, &requested.children.get(name)?.data_sources)));
    check_sources(storage, &requested.project, sources.collect())
}

/// Like [`check`], for pairs of a service name and its [`sources`].
pub fn check_sources(
    storage: &ProjectStorage,
    project: &Path,
    services: Vec<(&str, &BTreeSet<PathBuf>)>,
) -> Result<(), VaggaError> {
    if services.iter().all(|(_, sources)| sources.is_empty()) {
        return Ok(());
    }
    let mut groups = ServiceGroupRegistry::open(storage)?.list()?;
    groups.retain(|group| {
        group.record.project == project && !storage.stack.includes(group.record.stack.as_ref())
    });
    for (service, sources) in services {
        for group in &groups {
            for (name, other) in &group.record.children {
                if sources.is_disjoint(&other.data_sources) {
                    continue;
                }
                if group
                    .service_statuses()?
                    .iter()
                    .any(|status| status.name == *name && status.is_active)
                {
                    let project = group.record.stack.as_ref().map_or("", |stack| &stack.text);
                    return Err(VaggaError::new(format!(
                        "cannot start {service}: the service {name} of the project {project} is running on the same data"
                    ))
                    .with_hint(
                        "project names separate neither mounted directories nor volumes with their own `name`; keep \
                         the data in an ordinary named volume, or put ${COMPOSE_PROJECT_NAME} into its path or name",
                    ));
                }
            }
        }
    }
    Ok(())
}
