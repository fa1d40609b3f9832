//! Marker files that make git and search tools ignore vagga's data, and make backup tools skip rebuildable
//! directories.
//!
//! Writing these files is best effort and never causes a command to fail.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::is_real_dir;

/// Contents of `.vagga/.gitignore` and of `.vagga/.ignore`, which is for search tools (ripgrep, fd, ag).
///
/// The symlinks to images and the dotfiles in `.vagga` belong to vagga and are ignored. Configuration files
/// and directories there may belong to the project, so they are not ignored.
const IGNORE_FILE_CONTENTS: &str = "\
# vagga keeps links to images and volumes here. Do not commit or search them.
/*
!/*/
!/*.yaml
/.*
/local.yaml
";
/// Names of the ignore files that vagga writes into `.vagga` for git and search tools.
pub(super) const IGNORE_FILES: [&str; 2] = [".gitignore", ".ignore"];

/// Name of the file that excludes a directory from backups (Cache Directory Tagging Specification, used by
/// borg, restic and `tar --exclude-caches`). Volumes hold user data and are never tagged.
const CACHEDIR_TAG_FILE: &str = "CACHEDIR.TAG";
const CACHEDIR_TAG_CONTENTS: &str = "\
Signature: 8a477f597d28d172789f06886806bc55
# This directory is a cache. vagga rebuilds or downloads its contents when needed.
";
const REBUILDABLE_DIRS: [&str; 4] = [".roots", ".layers", ".cache", ".home-cache"];

/// Writes `.gitignore`, `.ignore` and the `CACHEDIR.TAG` files if the project's `.vagga` does not have them
/// yet. This also works if another program created the directories. Costs one system call if the files
/// already exist.
pub(super) fn write_if_missing(vagga_dir: &Path, base: &Path) {
    let [first, ..] = IGNORE_FILES;
    match vagga_dir.join(first).symlink_metadata() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        _ => return,
    }
    for name in REBUILDABLE_DIRS {
        tag_if_rebuildable(&base.join(name));
    }
    // Write `.gitignore` last, because later runs take its presence to mean that all other files were written
    // too.
    for name in IGNORE_FILES.into_iter().rev() {
        write_new(&vagga_dir.join(name), IGNORE_FILE_CONTENTS);
    }
}

/// Writes `CACHEDIR.TAG` into `dir` if the directory exists and is one of `REBUILDABLE_DIRS`.
pub(super) fn tag_if_rebuildable(dir: &Path) {
    if REBUILDABLE_DIRS.iter().any(|name| dir.ends_with(name)) && is_real_dir(dir) {
        write_new(&dir.join(CACHEDIR_TAG_FILE), CACHEDIR_TAG_CONTENTS);
    }
}

/// Writes `CACHEDIR.TAG` into the cache directory `dir`.
pub(super) fn tag_cache(dir: &Path) {
    write_new(&dir.join(CACHEDIR_TAG_FILE), CACHEDIR_TAG_CONTENTS);
}

/// Creates a file with the contents `text`, unless `path` already exists.
fn write_new(path: &Path, text: &str) {
    let options = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o644)
        .open(path);
    match options.and_then(|mut file| file.write_all(text.as_bytes())) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => log::info!("cannot write {path:?}: {e}"),
        _ => {}
    }
}
