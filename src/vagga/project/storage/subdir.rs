//! Assigns each project a subdirectory of the directory in the `storage-dir` setting, and maintains the
//! symlinks between the project and that subdirectory.

use std::os::unix::fs::{symlink, DirBuilderExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use sys::fs::{lock, replace_symlink};

use super::link::{self, read_link, same_dir, StorageDirOwnership};
use super::{fail, VaggaError};
use crate::config::VaggaProject;

/// Highest numeric suffix that is tried when naming a project's storage directory. A suffix is needed if a
/// directory with the project's name already exists.
const MAX_SUFFIX: u32 = 100;
/// Exit code of `init_storage_dir` for an invalid name or a missing `storage-dir` setting.
const EXIT_INVALID_USAGE: u8 = 1;

/// Returns the project's subdirectory of `storage`. Creates a new subdirectory and links the project to it on
/// first use, or if the project is a copy of another project.
pub(super) fn find_or_create(
    project: &VaggaProject,
    vagga_dir: &Path,
    storage: &Path,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<PathBuf, VaggaError> {
    if let StorageDirOwnership::Owned(dir) = link::read_ownership(&project.root, storage)? {
        return Ok(dir);
    }
    if !storage.is_dir() {
        return Err(missing_storage_dir_error(storage));
    }
    // Ignore a failure to lock, because some network file systems do not support locks. The lock only matters
    // when two processes use a project's storage for the first time simultaneously.
    let _lock = lock(&storage.join("."), true, true);
    let replace =
        |link: &Path, target: &Path| replace_symlink(link, target).map_err(|e| create_error(link, &e));
    // Check the project's storage symlink again under the lock, because another process may have created it
    // in the meantime.
    match link::read_ownership(&project.root, storage)? {
        StorageDirOwnership::Owned(dir) => return Ok(dir),
        StorageDirOwnership::Moved(dir) => {
            replace(&dir.join(".lnk"), &project.root)?;
            return Ok(dir);
        }
        StorageDirOwnership::Foreign { dir, owner } => {
            log::warn!("{}", copied_project_warning(&project.root, &dir, &owner))
        }
        StorageDirOwnership::Unlinked => {}
    }
    let dir = match &project.settings.storage_subdir_from_env_var {
        Some(var) => shared_dir(storage, var, env)?,
        None => create_project_dir(project, storage)?,
    };
    replace(&vagga_dir.join(".lnk"), &dir)?;
    Ok(dir)
}

/// Returns the warning that is logged when a copied project gets its own storage directory.
fn copied_project_warning(root: &Path, dir: &Path, owner: &Path) -> String {
    let name = dir.file_name().unwrap_or_default();
    format!(
        "{dir:?} belongs to the project {owner:?}, so {root:?} gets its own images and volumes (to share \
         them: rm .vagga/.lnk && vagga init_storage_dir --allow-multiple {})",
        name.to_string_lossy()
    )
}

/// Checks whether the project at `root` links to a storage directory that another project owns, and returns
/// that project's path. This happens when a project is copied.
pub fn foreign_owner(root: &Path, storage: &Path) -> Result<Option<PathBuf>, VaggaError> {
    Ok(match link::read_ownership(root, storage)? {
        StorageDirOwnership::Foreign { owner, .. } => Some(owner),
        _ => None,
    })
}

/// Implements `init_storage_dir`: links the project to the subdirectory `name` of `storage-dir`.
///
/// Existing symlinks are accepted if they already point to the right place. Using the storage directory of
/// another project requires `allow_multiple`.
///
/// Fails with exit code 1 if `name` is invalid or `storage-dir` is not set, and with 121 if an existing link
/// points elsewhere. Nothing is created in these cases.
pub fn init(project: &VaggaProject, name: &str, allow_multiple: bool) -> Result<(), VaggaError> {
    let usage_error =
        |text: String| VaggaError::new(format!("_init_storage_dir: {text}")).with_exit(EXIT_INVALID_USAGE);
    let Some(storage) = &project.settings.storage_dir else {
        return Err(usage_error(
            "the storage-dir setting is missing; add it to ~/.vagga.yaml, for example `storage-dir: \
             /srv/vagga`"
                .into(),
        ));
    };
    if name.contains('/') || name.starts_with('.') || name.is_empty() {
        return Err(usage_error(format!(
            "{name:?} must be a plain directory name that contains no `/` and does not start with `.`"
        )));
    }
    if !storage.is_dir() {
        return Err(missing_storage_dir_error(storage));
    }
    let (vagga_dir, dir) = (project.root.join(".vagga"), storage.join(name));
    super::ensure_internal_dir(&vagga_dir)?;
    let (link, back_link) = (vagga_dir.join(".lnk"), dir.join(".lnk"));
    let link_missing = is_link_missing(&link, &dir)?;
    let back_missing = !allow_multiple && is_link_missing(&back_link, &project.root)?;
    match make_dir(&dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(create_error(&dir, &e)),
        _ if !dir.is_dir() => {
            return Err(fail(format!(
                "{dir:?} exists but is not a directory; remove it, or choose another name for the storage \
                 directory"
            )))
        }
        _ => {}
    }
    for (needed, link, target) in [
        (back_missing, &back_link, &project.root),
        (link_missing, &link, &dir),
    ] {
        if needed {
            symlink(target, link).map_err(|e| create_error(link, &e))?;
        }
    }
    match foreign_owner(&project.root, storage)? {
        Some(_) => link::share(&dir, &project.root),
        None => Ok(()),
    }
}

/// Returns whether `link` needs to be created. Fails if it exists and does not point to `target`.
fn is_link_missing(link: &Path, target: &Path) -> Result<bool, VaggaError> {
    match read_link(link)? {
        Some(actual) if same_dir(&actual, target) => Ok(false),
        Some(actual) => Err(
            fail(format!("{link:?} points to {actual:?}, not to {target:?}")).with_hint(format!(
                "if {actual:?} is no longer needed, remove the symlink {link:?}; if it is another project \
                 that should share the storage directory, pass --allow-multiple"
            )),
        ),
        None => Ok(true),
    }
}

/// Creates and returns the subdirectory of `storage` whose name is the value of the environment variable
/// `var`. Several checkouts may share this subdirectory, so it has no symlink back to a project.
fn shared_dir(
    storage: &Path,
    var: &str,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<PathBuf, VaggaError> {
    let name = env(var).map(|value| sanitize(&value)).unwrap_or_default();
    if name.is_empty() {
        return Err(fail(format!(
            "cannot choose a subdirectory of storage-dir: environment variable {var} is not set; set it to a \
             directory name for this project, or remove storage-subdir-from-env-var from your settings"
        )));
    }
    let dir = storage.join(name);
    match make_dir(&dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(create_error(&dir, &e)),
        _ if dir.is_dir() => Ok(dir),
        _ => Err(fail(format!(
            "{dir:?} exists but is not a directory; remove it, or choose another name for the storage \
             directory"
        ))),
    }
}

/// Creates a subdirectory of `storage` that is named after the project and contains a symlink back to the
/// project.
fn create_project_dir(project: &VaggaProject, storage: &Path) -> Result<PathBuf, VaggaError> {
    let name = project.root.file_name().unwrap_or("root".as_ref());
    for suffix in 0..=MAX_SUFFIX {
        let mut candidate = name.to_os_string();
        if suffix > 0 {
            candidate.push(format!("-{suffix}"));
        }
        let dir = storage.join(candidate);
        match make_dir(&dir) {
            Ok(()) => {
                let back_link = dir.join(".lnk");
                symlink(&project.root, &back_link).map_err(|e| create_error(&back_link, &e))?;
                return Ok(dir);
            }
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            Err(e) => return Err(create_error(&dir, &e)),
        }
    }
    Err(fail(format!(
        "no free directory name in {storage:?}: {name:?} already exists, and so do the names with the \
         suffixes -1 to -{MAX_SUFFIX}"
    ))
    .with_hint(
        "remove the directories of deleted projects, or set `storage-subdir-from-env-var: \
        MY_PROJECT` in ~/.vagga.yaml and put an unused directory name in the environment variable \
        MY_PROJECT",
    ))
}

fn missing_storage_dir_error(storage: &Path) -> VaggaError {
    fail(format!("storage-dir {storage:?} must exist and be a directory")).with_hint(format!(
        "run `mkdir -p {storage:?}`, or change the storage-dir setting"
    ))
}

fn make_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o755).create(dir)
}

fn create_error(path: &Path, e: &io::Error) -> VaggaError {
    super::path_failure("cannot create", path, e)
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

    fn with_storage(t: &TestTempDir, var: Option<&str>) -> VaggaProject {
        let dir = t.0.join("S");
        fs::create_dir_all(&dir).unwrap();
        project(
            t,
            VaggaSettings {
                storage_dir: Some(dir),
                storage_subdir_from_env_var: var.map(String::from),
                ..VaggaSettings::default()
            },
        )
    }

    #[test]
    fn runs_of_bad_characters_become_one_dash() {
        assert_eq!(sanitize("a/b c"), "a-b-c");
        assert_eq!(sanitize("../..//x"), "-x");
        assert_eq!(sanitize("a_b-9"), "a_b-9");
    }

    #[test]
    fn first_use_links_both_ways_and_is_remembered() {
        let t = TestTempDir::new();
        let p = with_storage(&t, None);
        let s = ProjectStorage::open(&p).unwrap();
        assert_eq!(s.base, t.0.join("S/app"));
        assert_eq!(s.link_prefix, Path::new(".lnk"));
        assert_eq!(fs::read_link(p.root.join(".vagga/.lnk")).unwrap(), s.base);
        assert_eq!(fs::read_link(s.base.join(".lnk")).unwrap(), p.root);
        assert_eq!(ProjectStorage::open(&p).unwrap(), s);
        fs::remove_dir_all(p.root.join(".vagga")).unwrap();
        assert_eq!(ProjectStorage::open(&p).unwrap().base, t.0.join("S/app-1"));
    }

    #[test]
    fn env_var_selects_a_directory_without_back_link() {
        let t = TestTempDir::new();
        let p = with_storage(&t, Some("V"));
        let e = ProjectStorage::open_with(&p, &|_| None).unwrap_err();
        assert!(
            e.message.contains("cannot choose a subdirectory of storage-dir"),
            "{e}"
        );
        let s = ProjectStorage::open_with(&p, &|_| Some("a b/c".into())).unwrap();
        assert_eq!(s.base, t.0.join("S/a-b-c"));
        assert!(!s.base.join(".lnk").exists());
        assert_eq!(
            ProjectStorage::open_with(&p, &|_| None).unwrap(),
            s,
            "the link wins over the variable"
        );
    }

    #[test]
    fn foreign_and_dangling_links_are_errors() {
        let t = TestTempDir::new();
        let p = with_storage(&t, None);
        let link = p.root.join(".vagga/.lnk");
        fs::create_dir(p.root.join(".vagga")).unwrap();
        symlink("/nowhere/app", &link).unwrap();
        assert!(ProjectStorage::open(&p)
            .unwrap_err()
            .message
            .contains("not a subdirectory"));
        fs::remove_file(&link).unwrap();
        symlink(t.0.join("S/gone"), &link).unwrap();
        assert!(ProjectStorage::open(&p)
            .unwrap_err()
            .message
            .contains("does not exist"));
    }
}
