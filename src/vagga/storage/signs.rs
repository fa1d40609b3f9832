//! Signs for other programs: git and searches pass by what vagga keeps in a project, backups what can be
//! built again. They are a courtesy: where they cannot be written nothing else fails.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::is_real_dir;

/// In `.vagga`, for git, and under the other name for searches that do not ask git (ripgrep, fd, ag). Links
/// of containers and names with a dot are ours; files of the configuration and directories may be the
/// project's.
const IGNORED: &str = "\
# vagga stores images, layers, caches and volumes here. Do not commit or search them.
/*
!/*/
!/*.yaml
/.*
/local.yaml
";
/// Files in `.vagga` that tell git and searches what to pass by.
pub const IGNORE_FILES: [&str; 2] = [".gitignore", ".ignore"];

/// Marks a directory that backups leave out (Cache Directory Tagging Specification: borg, restic, `tar
/// --exclude-caches`). Volumes hold data of people and carry none.
const TAG: &str = "CACHEDIR.TAG";
const TAGGED: &str = "\
Signature: 8a477f597d28d172789f06886806bc55
# This directory is a cache. vagga rebuilds or downloads its contents when needed.
";
const BUILT_AGAIN: [&str; 4] = [".roots", ".layers", ".cache", ".home-cache"];

/// Puts up the signs of a project that has none, whichever program made its directories. One system call when
/// it has.
pub(super) fn put_up(vagga_dir: &Path, base: &Path) {
    let [first, ..] = IGNORE_FILES;
    match vagga_dir.join(first).symlink_metadata() {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        _ => return,
    }
    for name in BUILT_AGAIN {
        tag(&base.join(name));
    }
    // The one that was looked for comes last.
    for name in IGNORE_FILES.into_iter().rev() {
        write_new(&vagga_dir.join(name), IGNORED);
    }
}

/// Tags a directory, if it is there and one of those that can be built again.
pub(super) fn tag(dir: &Path) {
    if BUILT_AGAIN.iter().any(|name| dir.ends_with(name)) && is_real_dir(dir) {
        write_new(&dir.join(TAG), TAGGED);
    }
}

/// Tags a directory of a cache.
pub(super) fn tag_cache(dir: &Path) {
    write_new(&dir.join(TAG), TAGGED);
}

/// Writes a file unless something is there.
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
