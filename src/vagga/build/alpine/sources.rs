//! The repositories of an image, from the files that apk reads.

use std::collections::BTreeSet;
use std::io;

use super::repository::{Listing, Repository};
use crate::sys::path::Root;
use crate::vagga::failure::{Failure, IoContext};

/// Where our own steps add lines.
pub const REPOSITORIES: &str = "/etc/apk/repositories";
/// Directories with more files, for apk v3.
const LISTS: [&str; 2] = ["/etc/apk/repositories.d", "/lib/apk/repositories.d"];

/// Those that can be used; what is left out is named in a warning.
pub fn repositories(root: &Root, arch: &str) -> Result<Vec<Repository>, Failure> {
    let mut listing = Listing::new(arch);
    let lists = lists(root)?;
    let main = Some(REPOSITORIES.to_string()).filter(|file| lists.is_empty() || root.exists(file));
    for file in main.into_iter().chain(lists) {
        let text = root
            .open_read(&file)
            .and_then(io::read_to_string)
            .at("read", &file)?;
        listing.read(&file, &text);
    }
    for line in &listing.left_out {
        log::warn!("ignoring a repository entry: {line}");
    }
    let all = listing.repositories.into_iter();
    let (inside, usable): (Vec<_>, Vec<_>) = all.partition(|r| r.url.starts_with('/'));
    for repository in inside {
        log::warn!(
            "ignoring repository {} because it is a directory inside the image; to use it, run `!Sh apk \
             add --repository …`",
            repository.url
        );
    }
    Ok(usable)
}

/// The first file of a name counts.
fn lists(root: &Root) -> Result<Vec<String>, Failure> {
    let mut names = BTreeSet::new();
    let mut all = Vec::new();
    for dir in LISTS {
        let entries = match root.read_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            other => other.at("read", dir)?,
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
