//! Reads the repositories that are configured in an image from apk's configuration files.

use std::collections::BTreeSet;
use std::io;

use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::repository::{ApkRepository, ApkRepositoryListParser};

/// Path of the main repository list, to which vagga's build steps append.
pub const REPOSITORIES_PATH: &str = "/etc/apk/repositories";
/// Directories that contain additional repository lists for apk v3.
const REPOSITORY_LIST_DIRS: [&str; 2] = ["/etc/apk/repositories.d", "/lib/apk/repositories.d"];

/// Returns the usable repositories that are configured in `root`. Logs a warning for each ignored entry.
pub fn repositories(root: &ConfinedRootDir, arch: &str) -> Result<Vec<ApkRepository>, VaggaError> {
    let mut listing = ApkRepositoryListParser::new(arch);
    let lists = additional_list_files(root)?;
    let main = if lists.is_empty() || root.exists(REPOSITORIES_PATH) {
        Some(REPOSITORIES_PATH.to_string())
    } else {
        None
    };
    for file in main.into_iter().chain(lists) {
        let text = root
            .open_read(&file)
            .and_then(io::read_to_string)
            .with_path("read", &file)?;
        listing.parse_file(&file, &text);
    }
    for line in &listing.warnings {
        log::warn!("ignoring a repository entry, so its packages are not available to this build: {line}");
    }
    let all = listing.repositories.into_iter();
    let (local, usable): (Vec<_>, Vec<_>) = all.partition(|r| r.url.starts_with('/'));
    for repository in local {
        log::warn!(
            "ignoring repository {0} because it is a directory inside the image; to install from it, add \
             the step `!Sh apk add --repository {0} PACKAGE`",
            repository.url
        );
    }
    Ok(usable)
}

/// Returns the paths of the additional `*.list` files. If several directories contain the same file name,
/// only the first file is used.
fn additional_list_files(root: &ConfinedRootDir) -> Result<Vec<String>, VaggaError> {
    let mut names = BTreeSet::new();
    let mut all = Vec::new();
    for dir in REPOSITORY_LIST_DIRS {
        let entries = match root.read_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            other => other.with_path("read", dir)?,
        };
        let entries = entries
            .into_iter()
            .filter_map(|entry| entry.name.into_string().ok());
        let mut found: Vec<String> = entries.filter(|name| name.ends_with(".list")).collect();
        found.sort();
        found.retain(|name| names.insert(name.clone()));
        all.extend(found.iter().map(|name| format!("{dir}/{name}")));
    }
    Ok(all)
}
