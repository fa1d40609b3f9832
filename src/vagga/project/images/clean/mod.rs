//! Implements `vagga clean`, which removes images, volumes, layers and caches that are no longer needed.
//!
//! The `select` module chooses the directories to remove, and the `remove` module locks and deletes them.
//! Anything in use, such as the image of a running command or the directory of a running build, is skipped
//! with a message. A dry run takes the same code path but only prints the paths. Symlinks are never followed.
//!
//! | Exit code | Meaning |
//! |---|---|
//! | 0 | Success |
//! | 2 | `--global` with an action that does not support it |
//! | 3 | A removal failed |
//! | 122 | Invalid command line |

mod cache;
mod cross;
mod everything;
mod layers;
mod remove;
mod select;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::config::VaggaProject;
use crate::config::volume_usage::is_volume_used;
use crate::images::layers::LayerCachePrunePolicy;
use crate::storage::volume_seed::remove_unused_records;
use crate::storage::{ProjectStorage, root, shared_cache};
use vagga_base::anonymous_volume::is_anonymous_name;
use vagga_base::failure::{VaggaError, exit};

pub use common::config::duration::parse as parse_age;
pub use everything::{deleted_checkouts, remove_deleted_checkouts};
pub use layers::{remove_idle as remove_idle_layers, remove_outdated as remove_outdated_layers};
use remove::StorageCleaner;
pub use remove::remove_trees;
use select::{PathRemovalCandidate, entries};

/// Exit code when `--global` is given with an action that does not support it.
const EXIT_GLOBAL_UNSUPPORTED: u8 = 2;
/// Exit code when a removal fails.
const EXIT_REMOVAL_FAILED: u8 = 3;

/// A category of files that `vagga clean` can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageCleanupCategory {
    /// `--tmp`: temporary files left by failed builds.
    Tmp,
    /// `--old`: images that are not current in any checkout.
    Old,
    /// `--unused`: images that do not match the current configuration. With `--at-least`, selects the images
    /// that have not been used for the given duration instead.
    Unused,
    /// `--transient`: writable container copies whose command has exited.
    Transient,
    /// `--volumes`: all persistent volumes.
    Volumes,
    /// `--unused-volumes`: persistent volumes that the configuration does not refer to.
    UnusedVolumes,
    /// `--cache`: cached packages and downloads not used for the `--at-least` duration (30 days by default).
    Cache,
    /// `--layers`: cached build layers that no image uses. With `--at-least` or `--max-size`, selects layers
    /// by idle time or by total size instead.
    Layers,
    /// `--everything`: the project's storage directory and `.vagga`.
    Everything,
}

/// The parsed command line of `vagga clean`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StorageCleanupOptions {
    /// The actions to run, in order. The first failure stops the remaining actions.
    pub actions: Vec<StorageCleanupCategory>,
    /// Minimum time since the last use (`--at-least`). Applies to `--unused`, `--layers` and `--cache`.
    pub at_least: Option<Duration>,
    /// Size limit in bytes (`--max-size`). Applies to `--layers`.
    pub max_size: Option<u64>,
    /// Whether to clean all projects in the storage directory.
    pub global: bool,
    /// Whether to only print the paths that would be removed.
    pub dry_run: bool,
}

impl StorageCleanupOptions {
    /// Rejects invalid combinations of options.
    fn validate(&self) -> Result<(), VaggaError> {
        let usage = |text: &str| Err(VaggaError::new(format!("clean: {text}")).with_exit(exit::USAGE));
        if self.actions.is_empty() {
            return usage(
                "at least one of --tmp, --old, --unused, --transient, --volumes, --unused-volumes, --layers, \
                 --cache, --everything is required",
            );
        }
        let accepts_age = |action: &StorageCleanupCategory| {
            matches!(
                action,
                StorageCleanupCategory::Unused
                    | StorageCleanupCategory::Layers
                    | StorageCleanupCategory::Cache
            )
        };
        if self.at_least.is_some() && !self.actions.iter().any(accepts_age) {
            return usage("--at-least works only with --unused, --layers and --cache");
        }
        if self.max_size.is_some() && !self.actions.contains(&StorageCleanupCategory::Layers) {
            return usage("--max-size works only with --layers");
        }
        let supported = |action: &StorageCleanupCategory| match action {
            StorageCleanupCategory::Everything => true,
            StorageCleanupCategory::Unused => self.at_least.is_some(),
            _ => false,
        };
        if self.global && !self.actions.iter().all(supported) {
            return Err(VaggaError::new(
                "clean: --global works only with --everything and with --unused --at-least DURATION",
            )
            .with_exit(EXIT_GLOBAL_UNSUPPORTED)
            .with_hint("run the other actions in each project"));
        }
        Ok(())
    }

    /// Returns the rule that selects layers for `--layers`.
    fn layer_rule(&self) -> LayerCachePrunePolicy {
        LayerCachePrunePolicy {
            include_in_use: self.at_least.is_some() || self.max_size.is_some(),
            min_idle: self.at_least,
            max_size: self.max_size,
        }
    }
}

/// Runs the requested `vagga clean` actions. Errors have exit code 2 for an unsupported `--global`, 3 for a
/// failed removal and 122 for an invalid command line.
pub fn clean(project: &VaggaProject, options: &StorageCleanupOptions) -> Result<(), VaggaError> {
    options.validate()?;
    let remover = StorageCleaner {
        dry_run: options.dry_run,
        quiet: false,
    };
    if options.global {
        return clean_all_projects(project, options, &remover);
    }
    let storage = find_storage(project)?;
    for action in &options.actions {
        if let Some(storage) = &storage {
            cross::clean(project, storage, *action, options, &remover)?;
        }
        match (action, &storage) {
            (StorageCleanupCategory::Cache, _) => {
                let project_cache = project.settings.cache_dir.clone();
                let project_cache = project_cache.or_else(|| storage.as_ref().map(|s| s.cache.clone()));
                let shared =
                    shared_cache::user_cache_dir(&project.settings, &|name| std::env::var(name).ok());
                let cross_caches = cross::cache_dirs(project, storage.as_ref());
                for dir in project_cache.into_iter().chain(shared).chain(cross_caches) {
                    cache::remove(
                        &dir,
                        options.at_least.unwrap_or(cache::DEFAULT_MIN_IDLE_TIME),
                        &remover,
                    )?;
                }
            }
            (_, Some(storage)) => clean_project(project, storage, *action, options, &remover)?,
            (StorageCleanupCategory::Everything, None) => {
                everything::remove_vagga_dir(&project.root.join(".vagga"), &remover)?;
            }
            (_, None) => {}
        }
        if *action == StorageCleanupCategory::Everything {
            everything::remove_private_storage(&project.root, &remover)?;
        }
    }
    Ok(())
}

/// Removes the persistent volumes with the selected names. Fails with exit code 3 if one is in use.
pub fn remove_volumes(project: &VaggaProject, is_selected: &dyn Fn(&str) -> bool) -> Result<(), VaggaError> {
    let remover = StorageCleaner {
        dry_run: false,
        quiet: false,
    };
    release_volumes(project, is_selected, &|storage, volumes| {
        remover.remove(storage, volumes)
    })
}

/// Like [`remove_volumes`], but keeps the data under a name that no service uses.
pub fn detach_volumes(project: &VaggaProject, is_selected: &dyn Fn(&str) -> bool) -> Result<(), VaggaError> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    release_volumes(project, is_selected, &|storage, volumes| {
        for volume in volumes {
            let failure =
                |e| VaggaError::io("detach", volume.path.clone(), &e).with_exit(EXIT_REMOVAL_FAILED);
            if let Some(_locks) = remove::try_lock_candidate(storage, &volume).map_err(failure)? {
                let mut detached = volume.path.clone().into_os_string();
                detached.push(format!(".detached-{now}"));
                std::fs::rename(&volume.path, &detached).map_err(failure)?;
                common::report!("Detached {detached:?}; `vagga clean --unused-volumes` deletes it");
            }
        }
        Ok(())
    })
}

/// Passes the selected volumes to `release`, and verifies that they are gone.
fn release_volumes(
    project: &VaggaProject,
    is_selected: &dyn Fn(&str) -> bool,
    release: &impl Fn(&ProjectStorage, Vec<PathRemovalCandidate>) -> Result<(), VaggaError>,
) -> Result<(), VaggaError> {
    let Some(storage) = find_storage(project)? else {
        return Ok(());
    };
    let dir = storage.base.join(".volumes");
    let is_requested = |name: &str| storage.stack.volume_key(name).is_some_and(is_selected);
    let entries = list_entries(&dir)?;
    let uncertain = Vec::from_iter(entries.iter().map(|entry| entry.name()).filter(|name| {
        is_requested(name) && storage.stack.has_uncertain_owner(name) && !project.compose.has_requested_name
    }));
    if !uncertain.is_empty() {
        let text = format!(
            "keeping volumes that were created without a project name: {}; if they belong to this project, \
             repeat the command with `-p {}`",
            uncertain.join(", "),
            project.compose.name
        );
        if !uncertain.iter().all(|name| is_anonymous_name(name)) {
            return Err(VaggaError::new(text).with_exit(EXIT_REMOVAL_FAILED));
        }
        log::warn!("{text}");
    }
    let is_kept = |name: &str| !is_requested(name) || uncertain.contains(&name);
    let selected = || list_entries(&dir).map(|all| select::volumes(&all, &is_kept));
    release(&storage, selected()?)?;
    remove_unused_records(&dir);
    if selected()?.is_empty() {
        return Ok(());
    }
    Err(
        VaggaError::new("cannot remove volumes that are in use; `vagga ps` lists the running commands")
            .with_exit(EXIT_REMOVAL_FAILED),
    )
}

/// Removes the current images of `containers`, except those that a command or another stack uses.
pub fn remove_images(project: &VaggaProject, containers: &BTreeSet<&str>) -> Result<(), VaggaError> {
    if containers.is_empty() {
        return Ok(());
    }
    let Some(storage) = find_storage(project)? else {
        return Ok(());
    };
    let mut unlinked = BTreeSet::new();
    for image in containers.iter().filter_map(|name| storage.current_image(name)) {
        if storage
            .lock_unused(&image.dir)
            .map_err(|e| io_failure(&image.dir, &e))?
            .is_none()
        {
            log::warn!("keeping the image of {}, which is in use", image.name);
            continue;
        }
        storage
            .unset_current(&image.name)
            .map_err(|e| io_failure(&storage.links, &e))?;
        unlinked.insert(image.dir);
    }
    let mut images = select::old(&list_entries(&storage.roots())?, &storage.linked_images()?);
    images.retain(|image| unlinked.contains(&image.path));
    let remover = StorageCleaner {
        dry_run: false,
        quiet: false,
    };
    remover.remove(&storage, images)
}

/// Opens the project's storage without creating it. Returns `None` if the project has no storage of its own
/// yet.
fn find_storage(project: &VaggaProject) -> Result<Option<ProjectStorage>, VaggaError> {
    // Ignore the `cache-dir` setting, so that a missing cache directory does not prevent cleaning.
    let mut project = project.clone();
    project.settings.cache_dir = None;
    ProjectStorage::open_existing(&project)
}

fn clean_project(
    project: &VaggaProject,
    storage: &ProjectStorage,
    action: StorageCleanupCategory,
    options: &StorageCleanupOptions,
    remover: &StorageCleaner,
) -> Result<(), VaggaError> {
    let at_least = options.at_least;
    let roots = storage.roots();
    let volumes = storage.base.join(".volumes");
    let mut chosen = match action {
        StorageCleanupCategory::Everything => return everything::remove_project(storage, remover),
        // The download cache does not belong to a single project, so the calling function cleans it.
        StorageCleanupCategory::Cache => return Ok(()),
        StorageCleanupCategory::Layers => {
            return layers::remove(storage, options.layer_rule(), &BTreeSet::new(), remover);
        }
        StorageCleanupCategory::Tmp => {
            layers::remove_temporary(storage, remover)?;
            select::temporary(&list_entries(&roots)?)
        }
        StorageCleanupCategory::Old => select::old(&list_entries(&roots)?, &storage.linked_images()?),
        StorageCleanupCategory::Unused => match at_least {
            Some(age) => idle_images(&roots, age)?,
            None => match list_entries(&roots)? {
                images if images.is_empty() => Vec::new(),
                images => select::unused(&images, &usage::current_versions(project, storage)),
            },
        },
        StorageCleanupCategory::Transient => select::transient(
            &list_entries(&storage.base.join(".transient"))?,
            &usage::is_running,
        ),
        StorageCleanupCategory::Volumes | StorageCleanupCategory::UnusedVolumes => {
            let includes_used = action == StorageCleanupCategory::Volumes;
            select::volumes(&list_entries(&volumes)?, &|dir| {
                keeps_volume(project, storage, dir, includes_used)
            })
        }
    };
    match action {
        StorageCleanupCategory::Volumes | StorageCleanupCategory::UnusedVolumes if !remover.dry_run => {
            remover
                .remove(storage, chosen)
                .map(|()| remove_unused_records(&volumes))
        }
        StorageCleanupCategory::Unused => {
            // `--global` has no checkout of its own, and selects only by age.
            if !options.global {
                let kept = storage.images_of_other_checkouts()?;
                chosen.retain(|image| !image.path.file_name().is_some_and(|name| kept.contains(name)));
            }
            remove_unused(storage, chosen, at_least, remover)?;
            remover.remove(storage, orphaned_home_caches(project, storage)?)
        }
        _ => remover.remove(storage, chosen),
    }
}

/// Returns whether `--unused-volumes`, or `--volumes` if `includes_used` is set, leaves the directory `dir` alone.
fn keeps_volume(project: &VaggaProject, storage: &ProjectStorage, dir: &str, includes_used: bool) -> bool {
    let Some(key) = storage.stack.volume_key(dir) else {
        return true;
    };
    let is_used = is_volume_used(&project.config, key);
    let is_confirmed = includes_used && project.compose.has_requested_name;
    let is_unclaimed = !is_used && storage.stack.inherited_volumes().contains(dir);
    if is_used && !includes_used {
        return true;
    }
    let may_be_foreign = !is_confirmed && (is_unclaimed || storage.stack.has_uncertain_owner(dir));
    if may_be_foreign {
        common::report!("Keeping the volume {key}: it has no project name, and may belong to another stack");
    }
    may_be_foreign
}

/// Returns the `~/.cache` directories of containers that are no longer in the configuration.
fn orphaned_home_caches(
    project: &VaggaProject,
    storage: &ProjectStorage,
) -> Result<Vec<PathRemovalCandidate>, VaggaError> {
    let is_configured = |name: &str| {
        let container = name.rsplit_once('.').map(|(container, _user)| container);
        container.is_some_and(|name| project.config.containers.contains_key(name))
    };
    Ok(select::volumes(
        &list_entries(&storage.home_caches())?,
        &is_configured,
    ))
}

/// Removes `images`, followed by the layers that no remaining image uses.
fn remove_unused(
    storage: &ProjectStorage,
    images: Vec<PathRemovalCandidate>,
    at_least: Option<Duration>,
    remover: &StorageCleaner,
) -> Result<(), VaggaError> {
    let names = images
        .iter()
        .filter_map(|image| Some(image.path.file_name()?.to_string_lossy().into_owned()));
    // A dry run does not delete the images. Treat them as deleted anyway, in order to list the layers that
    // would be freed. A real run must look at the images that actually remain, because it skips images that
    // are in use.
    let excluded_images = if remover.dry_run {
        names.collect()
    } else {
        BTreeSet::new()
    };
    remover.remove(storage, images)?;
    let rule = LayerCachePrunePolicy {
        min_idle: at_least,
        ..LayerCachePrunePolicy::default()
    };
    layers::remove(storage, rule, &excluded_images, remover)
}

/// Returns the images in `roots` that have not been used for at least `age`.
fn idle_images(roots: &Path, age: Duration) -> Result<Vec<PathRemovalCandidate>, VaggaError> {
    let now = SystemTime::now();
    let idle_time = |dir: &Path| usage::time_since_last_use(dir, now);
    Ok(select::idle(&list_entries(roots)?, age, &idle_time))
}

fn clean_all_projects(
    project: &VaggaProject,
    options: &StorageCleanupOptions,
    remover: &StorageCleaner,
) -> Result<(), VaggaError> {
    let storage_dir = &root::locate(&project.settings, &|name| std::env::var(name).ok())?;
    for action in &options.actions {
        match (action, options.at_least) {
            (StorageCleanupCategory::Everything, _) => {
                everything::remove_all_projects(storage_dir, project.settings.cache_dir.as_deref(), remover)?;
            }
            (_, Some(age)) => {
                for base in everything::project_dirs(storage_dir)? {
                    cross::clean(
                        project,
                        &ProjectStorage::in_dir(base.clone()),
                        *action,
                        options,
                        remover,
                    )?;
                    let chosen = idle_images(&base.join(".roots"), age)?;
                    remove_unused(&ProjectStorage::in_dir(base), chosen, Some(age), remover)?;
                }
            }
            (_, None) => {}
        }
        if *action == StorageCleanupCategory::Everything {
            everything::remove_private_storage(&project.root, remover)?;
        }
    }
    Ok(())
}

fn list_entries(dir: &Path) -> Result<Vec<select::StorageDirEntry>, VaggaError> {
    entries(dir).map_err(|e| io_failure(dir, &e))
}

/// Converts an I/O error on `path` to a `clean` failure.
fn io_failure(path: &Path, e: &std::io::Error) -> VaggaError {
    VaggaError::new(format!("clean: cannot clean up {path:?}: {e}")).with_exit(EXIT_REMOVAL_FAILED)
}
