//! Implements `vagga _clean`, which removes images, volumes, layers and caches that are no longer needed.
//!
//! `select` chooses the directories to remove, and `remove` locks and deletes them. Anything in use, such as
//! an image with a shared lock or a build directory, is skipped with a message. A dry run takes the same code
//! path but only prints. Symlinks are never followed.
//!
//! | Exit code | Meaning |
//! |---|---|
//! | 0 | Success |
//! | 2 | `--global` without a storage directory, or with an action that does not support it |
//! | 3 | A removal failed |
//! | 122 | Invalid command line |

mod cache;
mod current;
mod everything;
mod layers;
mod remove;
mod select;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::config::Project;
use super::failure::{exit, Failure};
use super::layers::Rule;
use super::storage::{owner_of_linked, shared, Storage};

pub use crate::config::duration::parse as parse_age;
pub use layers::remove_idle as remove_idle_layers;
pub use remove::remove_trees;
use remove::Remover;
use select::{entries, Candidate};

/// Exit code when `--global` cannot be used.
const NO_GLOBAL: u8 = 2;
/// Exit code when a removal fails.
const FAILED: u8 = 3;

/// A category of files that `vagga _clean` can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// `--tmp`: temporary files left by failed builds.
    Tmp,
    /// `--old`: images that no symlink in `.vagga` points to.
    Old,
    /// `--unused`: images that do not match the current configuration or, with `--at-least`, images not used
    /// for that long.
    Unused,
    /// `--transient`: writable container copies whose command has exited.
    Transient,
    /// `--volumes`: all persistent volumes.
    Volumes,
    /// `--unused-volumes`: persistent volumes that the configuration does not refer to.
    UnusedVolumes,
    /// `--cache`: cached packages and downloads not used for the `--at-least` duration (30 days by default).
    Cache,
    /// `--layers`: build layers that no image uses or, with `--at-least` or `--max-size`, layers that exceed
    /// that limit.
    Layers,
    /// `--everything`: the project's storage directory and `.vagga`.
    Everything,
}

/// The parsed command line of `vagga _clean`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Actions {
    /// The actions to run, in order. The first failure stops the remaining actions.
    pub actions: Vec<Action>,
    /// Minimum time since the last use (`--at-least`). Applies to `--unused`, `--layers` and `--cache`.
    pub at_least: Option<Duration>,
    /// Size limit in bytes (`--max-size`). Applies to `--layers`.
    pub max_size: Option<u64>,
    /// Whether to clean all projects in the storage directory.
    pub global: bool,
    /// Whether to only print the paths that would be removed.
    pub dry_run: bool,
}

impl Actions {
    /// Rejects invalid combinations of options.
    fn check(&self) -> Result<(), Failure> {
        let usage = |text: &str| Err(Failure::new(format!("_clean: {text}")).with_exit(exit::USAGE));
        if self.actions.is_empty() {
            return usage(
                "at least one of --tmp, --old, --unused, --transient, --volumes, --unused-volumes, --layers, \
                 --cache, --everything is required",
            );
        }
        let has_age = |action: &Action| matches!(action, Action::Unused | Action::Layers | Action::Cache);
        if self.at_least.is_some() && !self.actions.iter().any(has_age) {
            return usage("--at-least works only with --unused, --layers and --cache");
        }
        if self.max_size.is_some() && !self.actions.contains(&Action::Layers) {
            return usage("--max-size works only with --layers");
        }
        let supported = |action: &Action| match action {
            Action::Everything => true,
            Action::Unused => self.at_least.is_some(),
            _ => false,
        };
        if self.global && !self.actions.iter().all(supported) {
            return Err(Failure::new(
                "_clean: --global works only with --everything and with --unused --at-least DURATION",
            )
            .with_exit(NO_GLOBAL)
            .with_hint("run the other actions in each project"));
        }
        Ok(())
    }

    /// Returns the rule that selects layers for `--layers`.
    fn layers(&self) -> Rule {
        Rule {
            needed: self.at_least.is_some() || self.max_size.is_some(),
            at_least: self.at_least,
            max_size: self.max_size,
        }
    }
}

/// Runs the requested clean actions. The module documentation lists the exit codes of the errors.
pub fn clean(project: &Project, actions: &Actions) -> Result<(), Failure> {
    actions.check()?;
    let remover = Remover {
        dry_run: actions.dry_run,
        quiet: false,
    };
    if actions.global {
        return clean_all_projects(project, actions, &remover);
    }
    let storage = find_storage(project)?;
    for action in &actions.actions {
        match (action, &storage) {
            (Action::Cache, _) => {
                let own = project.settings.cache_dir.clone();
                let own = own.or_else(|| storage.as_ref().map(|s| s.cache.clone()));
                let shared = shared::of_user(&project.settings, &|name| std::env::var(name).ok());
                for dir in own.into_iter().chain(shared) {
                    cache::remove(&dir, actions.at_least.unwrap_or(cache::AGE), &remover)?;
                }
            }
            (_, Some(storage)) => clean_project(project, storage, *action, actions, &remover)?,
            (Action::Everything, None) => {
                everything::remove_vagga_dir(&project.root.join(".vagga"), &remover)?;
            }
            (_, None) => {}
        }
    }
    Ok(())
}

/// Opens the project's storage without creating it. Returns `None` if the project has no storage of its own
/// yet.
fn find_storage(project: &Project) -> Result<Option<Storage>, Failure> {
    let vagga_dir = project.root.join(".vagga");
    if vagga_dir.symlink_metadata().is_err() {
        return Ok(None);
    }
    if project.settings.storage_dir.is_some() && vagga_dir.join(".lnk").symlink_metadata().is_err() {
        log::warn!("nothing to clean in storage-dir: this project has no directory there yet");
        return Ok(None);
    }
    if let Some(storage_dir) = &project.settings.storage_dir {
        if let Some(owner) = owner_of_linked(&project.root, storage_dir)? {
            log::warn!(
                "keeping the images and volumes of {owner:?}: this project is a copy of that project and \
                 has none of its own yet"
            );
            return Ok(None);
        }
    }
    // Ignore `cache-dir`, so that a missing cache directory does not prevent cleaning.
    let mut project = project.clone();
    project.settings.cache_dir = None;
    Storage::open(&project).map(Some)
}

fn clean_project(
    project: &Project,
    storage: &Storage,
    action: Action,
    actions: &Actions,
    remover: &Remover,
) -> Result<(), Failure> {
    let at_least = actions.at_least;
    let roots = storage.roots();
    let volumes = storage.base.join(".volumes");
    let chosen = match action {
        Action::Everything => return everything::remove_project(storage, remover),
        // The cache does not belong to a project, so the caller handles it.
        Action::Cache => return Ok(()),
        Action::Layers => return layers::remove(storage, actions.layers(), &BTreeSet::new(), remover),
        Action::Tmp => {
            layers::remove_temporary(storage, remover)?;
            select::temporary(&list(&roots)?)
        }
        Action::Old => {
            let linked = current::linked(storage).map_err(|e| failed(&storage.vagga_dir, &e))?;
            select::old(&list(&roots)?, &linked)
        }
        Action::Unused => match at_least {
            Some(age) => aged(&roots, age)?,
            None => match list(&roots)? {
                images if images.is_empty() => Vec::new(),
                images => select::unused(&images, &current::versions(project, storage)),
            },
        },
        Action::Transient => {
            select::transient(&list(&storage.base.join(".transient"))?, &current::is_running)
        }
        Action::Volumes => select::volumes(&list(&volumes)?, &|_| false),
        Action::UnusedVolumes => {
            let mentioned = current::mentioned_volumes(&project.config);
            let owners = current::image_volume_owners(&project.config);
            let is_used =
                |name: &str| mentioned.contains(name) || owners.iter().any(|owner| owner.owns(name));
            select::volumes(&list(&volumes)?, &is_used)
        }
    };
    match action {
        Action::Unused => {
            remove_unused(storage, chosen, at_least, remover)?;
            remover.remove(storage, caches_of_nobody(project, storage)?)
        }
        _ => remover.remove(storage, chosen),
    }
}

/// Returns the `~/.cache` directories of containers that are no longer in the configuration.
fn caches_of_nobody(project: &Project, storage: &Storage) -> Result<Vec<Candidate>, Failure> {
    let is_known = |name: &str| {
        let container = name.rsplit_once('.').map(|(container, _user)| container);
        container.is_some_and(|name| project.config.containers.contains_key(name))
    };
    Ok(select::volumes(&list(&storage.home_caches())?, &is_known))
}

/// Removes `images`, followed by the layers that no remaining image uses.
fn remove_unused(
    storage: &Storage,
    images: Vec<Candidate>,
    at_least: Option<Duration>,
    remover: &Remover,
) -> Result<(), Failure> {
    let names = images
        .iter()
        .filter_map(|image| Some(image.path.file_name()?.to_string_lossy().into_owned()));
    // A dry run leaves the images in place, so exclude them explicitly to list the layers that would be
    // freed. A real run must not exclude them, because images that are in use are kept.
    let without = match remover.dry_run {
        true => names.collect(),
        false => BTreeSet::new(),
    };
    remover.remove(storage, images)?;
    let rule = Rule {
        at_least,
        ..Rule::default()
    };
    layers::remove(storage, rule, &without, remover)
}

/// Returns the images in `roots` that have not been used for at least `age`.
fn aged(roots: &Path, age: Duration) -> Result<Vec<Candidate>, Failure> {
    let now = SystemTime::now();
    let used = |dir: &Path| current::last_use(dir, now);
    Ok(select::aged(&list(roots)?, age, &used))
}

fn clean_all_projects(project: &Project, actions: &Actions, remover: &Remover) -> Result<(), Failure> {
    let Some(storage_dir) = &project.settings.storage_dir else {
        return Err(Failure::new("_clean: --global requires the storage-dir setting")
            .with_exit(NO_GLOBAL)
            .with_hint(
                "without storage-dir, each project stores its images in its own .vagga directory; run \
                 `vagga _clean` in each project",
            ));
    };
    for action in &actions.actions {
        match (action, actions.at_least) {
            (Action::Everything, _) => {
                everything::remove_all_projects(storage_dir, project.settings.cache_dir.as_deref(), remover)?;
            }
            (_, Some(age)) => {
                for base in everything::projects(storage_dir)? {
                    let chosen = aged(&base.join(".roots"), age)?;
                    remove_unused(&foreign_storage(base), chosen, Some(age), remover)?;
                }
            }
            (_, None) => {}
        }
    }
    Ok(())
}

/// Returns the storage of another project in the storage directory. That project's `.vagga` directory is
/// unknown and not needed.
fn foreign_storage(base: PathBuf) -> Storage {
    Storage {
        vagga_dir: base.clone(),
        link_prefix: PathBuf::new(),
        cache: base.join(".cache"),
        shared: base.join(".cache"),
        base,
    }
}

fn list(dir: &Path) -> Result<Vec<select::Entry>, Failure> {
    entries(dir).map_err(|e| failed(dir, &e))
}

/// Converts an I/O error on `path` to a `_clean` failure.
fn failed(path: &Path, e: &std::io::Error) -> Failure {
    Failure::new(format!("_clean: {path:?}: {e}")).with_exit(FAILED)
}
