//! `~/.cache` of commands, which stays between them: cargo, go, npm and pip download once.
//!
//! Each container has one for each user in it. A cache of one system is of no use to another one, and programs
//! refuse files of other users in theirs.

use std::path::PathBuf;

use crate::vagga::storage::Storage;

use super::chore::Chore;
use super::stored::Stored;

/// The directory for commands that run as `uid` in a container, and what is to be done before it is mounted.
/// None where it cannot be made: programs then do without, as in a project that can only be read.
pub fn prepare(
    caches: Stored,
    storage: &Storage,
    container: &str,
    (uid, gid): (u32, u32),
) -> Option<(Stored, Option<Chore>)> {
    let name = PathBuf::from(format!("{container}.{uid}"));
    let dir = caches.join(&name);
    if dir.full().is_dir() {
        return Some((dir, None));
    }
    if let Err(e) = storage.create_dir(&storage.home_caches()) {
        log::info!("~/.cache of container {container} will not be kept between runs: {e}");
        return None;
    }
    let chore = Chore::CreateVolume {
        volumes: caches,
        name,
        uid,
        gid,
        like: None,
    };
    Some((dir, Some(chore)))
}
