//! Chooses `HOME` for a command that does not configure it.
//!
//! Without `HOME`, programs look up the home directory in `/etc/passwd`. That directory is used if it is
//! writable (a volume or a writable image) or if the image has files in it. Otherwise `HOME` is the command's
//! `/tmp`, because the image is read-only.

use std::io::Read;
use std::path::{Path, PathBuf};

use nix::unistd::{access, AccessFlags};

use crate::sys::path::Root;
use crate::sys::user::parse_passwd;

/// The fallback home directory, which is writable for all users.
pub const OTHERWISE: &str = "/tmp";
/// The cache directory in the fallback home. The `home_cache` module preserves its contents between runs.
pub const CACHE: &str = "/tmp/.cache";
/// Environment variables and their values that redirect downloads to [`HOME_CACHE_DIR`], for tools that would
/// otherwise store them elsewhere in the home directory.
pub const CACHES_OF_PROGRAMS: [(&str, &str); 3] = [
    ("CARGO_HOME", "/tmp/.cache/cargo"),
    ("GOMODCACHE", "/tmp/.cache/go-mod"),
    ("npm_config_cache", "/tmp/.cache/npm"),
];
/// Default files that every new user gets. They do not indicate that a home directory is in use.
const SKELETON: [&str; 3] = [".bashrc", ".profile", ".bash_logout"];
/// Maximum number of bytes read from `/etc/passwd`.
const MAX_USERS: u64 = 1 << 20;

/// The home directory chosen for a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Home {
    /// Path inside the container.
    pub path: PathBuf,
    pub is_fixed: bool,
}

/// Returns the home directory for `uid`. Must be called after entering the container's root.
pub fn of(uid: u32) -> Home {
    let otherwise = || Home {
        path: OTHERWISE.into(),
        is_fixed: false,
    };
    let Ok(root) = Root::open("/") else {
        return otherwise();
    };
    let listed = match uid {
        0 => Some("/root".into()),
        _ => listed(&root, uid),
    };
    let Some(path) = listed.filter(|home: &PathBuf| home.parent().is_some()) else {
        return otherwise();
    };
    let is_fixed = !is_writable(&path);
    match is_fixed && !is_furnished(&root, &path) {
        true => otherwise(),
        false => Home { path, is_fixed },
    }
}

/// Looks up the home directory of `uid` in `/etc/passwd`.
fn listed(root: &Root, uid: u32) -> Option<PathBuf> {
    let mut text = Vec::new();
    let file = root.open_read("/etc/passwd").ok()?;
    file.take(MAX_USERS).read_to_end(&mut text).ok()?;
    let user = parse_passwd(&text).into_iter().find(|user| user.uid == uid)?;
    Some(user.home.into())
}

fn is_writable(home: &Path) -> bool {
    access(home, AccessFlags::W_OK).is_ok()
}

fn is_furnished(root: &Root, home: &Path) -> bool {
    let entries = root.read_dir(home).unwrap_or_default();
    let mut names = entries.iter().map(|e| e.name.to_string_lossy());
    names.any(|name| !SKELETON.contains(&&*name))
}
