//! Chooses `HOME` for a command that does not configure it.
//!
//! If `HOME` is unset, programs look up the home directory in `/etc/passwd`. vagga sets `HOME` to that
//! directory if it is writable (a volume or a writable image) or if the image has files in it. Otherwise
//! `HOME` is the command's `/tmp`, because the image is read-only.

use std::path::{Path, PathBuf};

use common::container::account::home_of;
use nix::unistd::{AccessFlags, access};
use sys::path::ConfinedRootDir;

/// The fallback home directory, which is writable for all users.
pub const FALLBACK_HOME: &str = "/tmp";
/// The path of `~/.cache` when `HOME` falls back to `/tmp`. The `home_cache` module preserves its contents
/// between runs.
pub const HOME_CACHE_DIR: &str = "/tmp/.cache";
/// Environment variables and their values that redirect downloads to [`HOME_CACHE_DIR`], for tools that would
/// otherwise store them elsewhere in the home directory.
pub const TOOL_CACHE_VARIABLES: [(&str, &str); 3] = [
    ("CARGO_HOME", "/tmp/.cache/cargo"),
    ("GOMODCACHE", "/tmp/.cache/go-mod"),
    ("npm_config_cache", "/tmp/.cache/npm"),
];
/// Default files that every new user gets. They do not indicate that a home directory is in use.
const SKELETON_FILES: [&str; 3] = [".bashrc", ".profile", ".bash_logout"];

/// The home directory chosen for a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandHomeDirectory {
    /// Path inside the container.
    pub path: PathBuf,
    pub is_read_only: bool,
}

/// Returns the home directory for `uid`. Must be called after entering the container's root. With
/// `may_be_missing`, the directory from `/etc/passwd` is used even if it does not exist, as in Docker.
pub fn for_user(uid: u32, may_be_missing: bool) -> CommandHomeDirectory {
    let fallback = || CommandHomeDirectory {
        path: FALLBACK_HOME.into(),
        is_read_only: false,
    };
    let Ok(root) = ConfinedRootDir::open("/") else {
        return fallback();
    };
    let configured = match uid {
        0 => Some("/root".into()),
        _ => home_of(&root, uid).map(PathBuf::from),
    };
    let Some(path) = configured.filter(|home: &PathBuf| home.parent().is_some()) else {
        return fallback();
    };
    let is_read_only = !is_writable(&path) && (!may_be_missing || path.exists());
    if is_read_only && !has_custom_files(&root, &path) {
        fallback()
    } else {
        CommandHomeDirectory { path, is_read_only }
    }
}

/// Returns the home directory for `uid` in a Compose service, which is the same as in production.
pub fn as_in_docker(uid: u32) -> PathBuf {
    let root = ConfinedRootDir::open("/").ok();
    let configured = root.and_then(|root| home_of(&root, uid));
    configured
        .as_deref()
        .unwrap_or(if uid == 0 { "/root" } else { "/" })
        .into()
}

fn is_writable(home: &Path) -> bool {
    access(home, AccessFlags::W_OK).is_ok()
}

fn has_custom_files(root: &ConfinedRootDir, home: &Path) -> bool {
    let entries = root.read_dir(home).unwrap_or_default();
    let mut names = entries.iter().map(|e| e.name.to_string_lossy());
    names.any(|name| !SKELETON_FILES.contains(&&*name))
}
