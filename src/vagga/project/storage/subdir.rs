//! Assigns each checkout its storage directory, a subdirectory of the storage root.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use sys::fs::replace_symlink;
use vagga_base::failure::IoErrorContextExt;

use super::links::STORAGE_LINK;
use super::record::{Checkout, NO_IDENTITY, RECORD_FILE, StorageDir, is_own};
use super::{VAGGA_DIR, VaggaError, fail, path_failure, root, same_dir};
use crate::config::VaggaProject;
use crate::container::repository::other_checkouts;

/// Exit code of `init_storage_dir` for an invalid name.
const EXIT_INVALID_USAGE: u8 = 1;
const MAX_NAME_CHARS: usize = 100;

/// Finds or creates the storage directory of one checkout.
pub(super) struct StorageFinder<'a> {
    project: &'a VaggaProject,
    pub root: PathBuf,
    checkout: Checkout,
    link: PathBuf,
}

impl<'a> StorageFinder<'a> {
    pub fn new(
        project: &'a VaggaProject,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<StorageFinder<'a>, VaggaError> {
        let mut root = root::locate(&project.settings, env)?;
        // If the project contains the home directory, only `.vagga` keeps the storage out of its build contexts.
        if project.settings.storage_dir.is_none() && root.starts_with(&project.root) {
            root = project.root.join(VAGGA_DIR).join(".storage");
        }
        Ok(StorageFinder {
            project,
            root,
            checkout: Checkout::at(&project.root).with_path("open", &project.root)?,
            link: project.root.join(VAGGA_DIR).join(STORAGE_LINK),
        })
    }

    /// Returns the directory that `.vagga/.lnk` points to. The link proves nothing, because it is copied with the
    /// checkout and can come with a repository.
    fn linked(&self) -> Result<Option<StorageDir>, VaggaError> {
        let target = match fs::read_link(&self.link) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => {
                let failure = VaggaError::io("read the symlink", &self.link, &e);
                return Err(failure.with_hint("if a copy has replaced the symlinks in .vagga, remove .vagga"));
            }
            Ok(target) => self.link.with_file_name("").join(target),
        };
        let is_inside = target.parent().is_some_and(|dir| same_dir(dir, &self.root));
        match target.file_name().filter(|_| is_inside) {
            Some(name) if target.is_dir() => StorageDir::read(&self.root.join(name)).map(Some),
            Some(_) if self.project.settings.storage_dir.is_some() => Err(fail(format!(
                "{:?} points to {target:?}, which does not exist",
                self.link
            ))
            .with_hint(format!("to start with empty storage, remove {:?}", self.link))),
            None if is_own(&target) && target.join(RECORD_FILE).is_file() => self.outside_root(&target),
            _ => Ok(None),
        }
    }

    /// Handles a link into another root. `HOME` or `XDG_DATA_HOME` can differ between a user's shells.
    fn outside_root(&self, target: &Path) -> Result<Option<StorageDir>, VaggaError> {
        let dir = StorageDir::read(target)?;
        // Only the birth time is hard to guess for a repository that brings its own record.
        if !dir.belongs_to(&self.checkout, false) {
            return Ok(None);
        }
        if self.project.settings.storage_dir.is_none() {
            return Ok(Some(dir));
        }
        if dir.volumes().is_empty() || self.recorded()?.is_some() {
            return Ok(None);
        }
        let (old_root, root) = (target.with_file_name("."), &self.root);
        Err(fail(format!(
            "the volumes of this checkout are in {target:?}, which is not in storage-dir {root:?}"
        ))
        .with_hint(format!(
            "stop your stacks, and copy their data with `sudo cp -a {old_root:?} {root:?}`; or remove {:?} to \
             start with empty volumes",
            self.link
        )))
    }

    fn recorded(&self) -> Result<Option<StorageDir>, VaggaError> {
        let mut all = StorageDir::list(&self.root)?.into_iter();
        Ok(all.find(|dir| dir.belongs_to(&self.checkout, false)))
    }

    /// Returns the linked directory if its record is up to date. This is the common case, which needs no lock.
    pub fn unchanged(&self) -> Result<Option<StorageDir>, VaggaError> {
        let is_recorded = |dir: &StorageDir| dir.record.checkouts.contains(&self.checkout);
        Ok(self.linked()?.filter(is_recorded))
    }

    /// Returns the checkout's existing directory. Fails if volumes may or may not belong to the checkout.
    pub fn find(&self, env: &dyn Fn(&str) -> Option<String>) -> Result<Option<StorageDir>, VaggaError> {
        let linked = self.linked()?;
        let is_mine = |dir: &&StorageDir| dir.record.is_shared || dir.belongs_to(&self.checkout, true);
        if let Some(dir) = linked.as_ref().filter(is_mine) {
            return Ok(Some(dir.clone()));
        }
        if let Some(path) = self.selected_by_variable(env)? {
            return path.is_dir().then(|| read_as_shared(&path)).transpose();
        }
        if let Some(dir) = self.recorded()? {
            return Ok(Some(dir));
        }
        // A move to another file system looks like a copy whose original has been moved.
        let moved = linked.filter(|dir| dir.deleted_checkout().is_some());
        let has_same_inode =
            |dir: &StorageDir| dir.belongs_to(&self.checkout, true) && !self.checkout.has_birth_time();
        let same_inode = StorageDir::list(&self.root)?.into_iter().filter(has_same_inode);
        let mut candidates = moved.into_iter().chain(same_inode);
        match candidates.find(|dir| !dir.volumes().is_empty()) {
            Some(dir) => Err(self.ambiguity(&dir)),
            None => Ok(None),
        }
    }

    fn ambiguity(&self, dir: &StorageDir) -> VaggaError {
        let previous = dir.record.checkouts.first().unwrap_or(&self.checkout);
        let unused = self.unused_path();
        fail(format!(
            "cannot determine whether this checkout is the one that was last used at {:?}, which has the volumes {}",
            previous.path,
            dir.volumes().join(", ")
        ))
        .with_hint(format!(
            "choose once. To keep those volumes, run:\n  vagga init_storage_dir {}\n\
             To start with empty ones, run:\n  vagga init_storage_dir {}",
            quoted_name(&dir.path),
            quoted_name(&unused)
        ))
    }

    fn selected_by_variable(
        &self,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<PathBuf>, VaggaError> {
        let settings = &self.project.settings;
        let (Some(_), Some(variable)) = (&settings.storage_dir, &settings.storage_subdir_from_env_var) else {
            return Ok(None);
        };
        let name = sanitize(&env(variable).unwrap_or_default());
        if name.is_empty() {
            return Err(fail(format!(
                "cannot choose a subdirectory of storage-dir: environment variable {variable} is not set; set it \
                 to a directory name for this project, or remove storage-subdir-from-env-var from your settings"
            )));
        }
        Ok(Some(self.root.join(name)))
    }

    fn unused_path(&self) -> PathBuf {
        let name = self.project.root.file_name().unwrap_or("root".as_ref());
        let name = String::from_iter(sanitize(&name.to_string_lossy()).chars().take(MAX_NAME_CHARS));
        let name = name.trim_start_matches('-');
        let stem = if name.is_empty() { "project" } else { name };
        let mut path = self.root.join(stem);
        let mut suffix = 0;
        while path.symlink_metadata().is_ok() {
            suffix += 1;
            path = self.root.join(format!("{stem}-{suffix}"));
        }
        path
    }

    /// Creates a directory for the checkout. It uses the images of another worktree, unless it `has_images` already.
    pub fn create(
        &self,
        env: &dyn Fn(&str) -> Option<String>,
        has_images: bool,
    ) -> Result<StorageDir, VaggaError> {
        if let Some(path) = self.selected_by_variable(env)? {
            create_dir(&path)?;
            return read_as_shared(&path);
        }
        let all = StorageDir::list(&self.root)?;
        let was_here = |dir: &&StorageDir| {
            let mut checkouts = dir.record.checkouts.iter();
            checkouts.any(|old| old.path == self.checkout.path)
                && dir.deleted_checkout().is_some()
                && !dir.volumes().is_empty()
        };
        if let Some(earlier) = all.iter().rfind(was_here) {
            common::report!(
                "vagga: this is a new checkout, so it gets new volumes; to use those of the earlier one at this \
                 path, run `rm .vagga/.lnk && vagga init_storage_dir {}`",
                quoted_name(&earlier.path)
            );
        }
        let mut dir = StorageDir::new(self.unused_path());
        create_dir(&dir.path)?;
        if !has_images {
            dir.record.images = self.images_of_worktrees(&all);
        }
        Ok(dir)
    }

    /// Returns the name of the directory in which the repository's other worktrees keep their images.
    fn images_of_worktrees(&self, all: &[StorageDir]) -> Option<String> {
        if !self.project.settings.shared_cache {
            return None;
        }
        // The cleaning of a directory must be able to see which images its checkouts use.
        let has_links = |dir: &StorageDir| dir.links(&dir.images()).is_some_and(|links| links.is_dir());
        other_checkouts(&self.project.root).iter().find_map(|path| {
            let worktree = Checkout::at(path).ok()?;
            let link = path.join(VAGGA_DIR).join(STORAGE_LINK);
            let mut dirs = all.iter().filter(|dir| has_links(dir));
            let dir = dirs.find(|dir| dir.belongs_to(&worktree, same_dir(&link, &dir.path)))?;
            Some(dir.images().file_name()?.to_str()?.into())
        })
    }

    /// Records that `dir` belongs to the checkout, and links the checkout to it.
    pub fn claim(&self, dir: &mut StorageDir) -> Result<(), VaggaError> {
        let is_shared = dir.record.is_shared;
        let checkouts = &mut dir.record.checkouts;
        checkouts.retain(|other| is_shared && other.path != self.checkout.path && other.path.exists());
        checkouts.push(self.checkout.clone());
        dir.write()?;
        replace_symlink(&self.link, &dir.path).map_err(|e| path_failure("cannot create", &self.link, &e))
    }
}

/// Implements `init_storage_dir`: assigns the storage directory `name` to the project.
///
/// The directory of another existing checkout requires `allow_multiple`. Fails with exit code 1 if `name` is invalid,
/// and with 121 if the project is linked to another directory of its own.
pub fn init(project: &VaggaProject, name: &str, allow_multiple: bool) -> Result<(), VaggaError> {
    if name.contains('/') || name.starts_with('.') || name.is_empty() {
        return Err(VaggaError::new(format!(
            "init_storage_dir: {name:?} must be a plain directory name that contains no `/` and does not start \
             with `.`"
        ))
        .with_exit(EXIT_INVALID_USAGE));
    }
    super::ensure_internal_dir(&project.root.join(VAGGA_DIR))?;
    let finder = StorageFinder::new(project, &|name| std::env::var(name).ok())?;
    root::create(&finder.root, &project.settings)?;
    let _lock = root::lock(&finder.root);
    let path = finder.root.join(name);
    if let Some(current) = finder.unchanged()?.filter(|dir| dir.path != path) {
        let (link, target) = (&finder.link, current.path);
        return Err(fail(format!("{link:?} points to {target:?}, not to {path:?}"))
            .with_hint(format!("to leave the data in {target:?} behind, remove {link:?}")));
    }
    let all = StorageDir::list(&finder.root)?;
    let mut dir = if path.is_dir() {
        StorageDir::read(&path)?
    } else {
        create_dir(&path)?;
        let mut new = StorageDir::new(path);
        new.record.images = finder.images_of_worktrees(&all);
        new
    };
    if allow_multiple {
        if let Some(links) = dir.links(&dir.images()).filter(|links| links.exists()) {
            sys::fs::remove_tree(&links).with_path("remove", &links)?;
        }
        dir.record.images = None;
        dir.record.is_shared = true;
    } else if !dir.belongs_to(&finder.checkout, true) {
        if let Some(owner) = dir
            .existing_checkouts()
            .find(|path| !same_dir(path, &project.root))
        {
            return Err(fail(format!("{:?} belongs to the checkout {owner:?}", dir.path))
                .with_hint("to share its images and volumes, pass --allow-multiple"));
        }
        dir.record.is_shared = false;
    }
    // `vagga ls` then shows the checkout's previous directory as left behind.
    for mut previous in all.into_iter().filter(|other| other.path != dir.path) {
        let mut checkouts = previous.record.checkouts.iter_mut();
        if let Some(own) = checkouts.find(|other| **other == finder.checkout) {
            own.identity = NO_IDENTITY;
            previous.write()?;
        }
    }
    finder.claim(&mut dir)
}

/// Reads a directory that `storage-subdir-from-env-var` has selected.
fn read_as_shared(path: &Path) -> Result<StorageDir, VaggaError> {
    let mut dir = StorageDir::read(path)?;
    dir.record.is_shared = true;
    dir.record.images = None;
    Ok(dir)
}

fn create_dir(path: &Path) -> Result<(), VaggaError> {
    let created = fs::DirBuilder::new().mode(0o755).create(path);
    created.map_err(|e| path_failure("cannot create", path, &e))
}

fn quoted_name(dir: &Path) -> String {
    common::escape::shell_quote_if_needed(&dir.file_name().unwrap_or_default().to_string_lossy())
}

/// Replaces every run of characters outside `[A-Za-z0-9_-]` with a single dash.
fn sanitize(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    let mut in_run = false;
    for c in value.chars() {
        let is_allowed = c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if is_allowed {
            out.push(c);
        } else if !in_run {
            out.push('-');
        }
        in_run = !is_allowed;
    }
    out
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::super::ProjectStorage;
    use super::*;
    use crate::config::VaggaSettings;
    use crate::testing::project;

    #[test]
    fn runs_of_bad_characters_become_one_dash() {
        assert_eq!(sanitize("a/b c"), "a-b-c");
        assert_eq!(sanitize("../..//x"), "-x");
        assert_eq!(sanitize("a_b-9"), "a_b-9");
    }

    #[test]
    fn environment_variable_selects_the_directory_once() {
        let t = TestTempDir::new();
        let settings = VaggaSettings {
            storage_subdir_from_env_var: Some("V".into()),
            ..VaggaSettings::default()
        };
        let p = project(&t, settings);
        let e = ProjectStorage::open_with(&p, &|_| None).unwrap_err();
        assert!(
            e.message.contains("cannot choose a subdirectory of storage-dir"),
            "{e}"
        );
        let s = ProjectStorage::open_with(&p, &|_| Some("a b/c".into())).unwrap();
        assert!(s.base.ends_with("a-b-c"));
        assert_eq!(ProjectStorage::open_with(&p, &|_| None).unwrap(), s);
    }
}
