//! Runs code in a user namespace in which an image's files have the same owners as in its container.

use std::fs;
use std::io;
use std::path::Path;

use crate::sys::namespace::IdMap;
use crate::sys::process::Status;
use crate::vagga::failure::Failure;
use crate::vagga::ids::{self, IdMaps};
use crate::vagga::sandbox;

/// Size limit for a stored ID map. The kernel accepts at most 340 lines.
const MAP_MAX: u64 = 16 << 10;

/// The ID maps under which an image's files are accessed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    maps: IdMaps,
    /// Whether these are the maps that the image was built with, so that file owners are correct.
    pub own: bool,
}

impl View {
    /// Uses the ID maps stored with the image in `dir`. Falls back to all available IDs if the maps are
    /// missing or unusable.
    pub fn of_image(dir: &Path) -> Result<View, Failure> {
        let all = ids::maximal()?;
        let read = |name: &str| -> io::Result<IdMap> {
            let path = dir.join(name);
            match fs::symlink_metadata(&path) {
                Ok(m) if m.is_file() && m.len() <= MAP_MAX => IdMap::parse(&fs::read_to_string(&path)?),
                Ok(_) => Err(io::ErrorKind::InvalidData.into()),
                Err(e) => Err(e),
            }
        };
        let maps = read("uid_map").and_then(|uid| Ok((uid, read("gid_map")?)));
        Ok(match maps {
            Ok((uid, gid)) if !all.is_single() || (&uid, &gid) == (&all.uid, &all.gid) => View {
                maps: IdMaps { uid, gid, ..all },
                own: true,
            },
            _ => View {
                maps: all,
                own: false,
            },
        })
    }

    /// Uses all available IDs, with each subordinate ID mapped to itself.
    pub fn of_everything() -> Result<View, Failure> {
        Ok(View {
            maps: ids::maximal()?,
            own: false,
        })
    }

    /// Runs `work` in a child process as user 0 of this namespace. The child's stdout is redirected to
    /// stderr.
    pub fn run(&self, work: impl FnOnce() -> u8) -> Result<Status, Failure> {
        sandbox::run(&self.maps, work)
    }
}
