//! Runs code in a user namespace in which an image's files have the same owners as in its container.

use std::path::Path;
use std::{fs, io};

use sys::namespace::UserNamespaceIdMap;
use sys::process::ChildWaitStatus;
use vagga_base::failure::VaggaError;
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_base::sandbox;

use crate::storage::ContainerImage;

/// Size limit for a UID or GID map file that is stored with an image. The kernel accepts at most 340 lines in
/// a map.
const MAX_MAP_BYTES: u64 = 16 << 10;

/// The ID maps under which an image's files are accessed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFileIdMaps {
    maps: ContainerIdMaps,
    /// Whether the image was built with these UID and GID maps. File owners appear correctly only in that
    /// case.
    pub has_build_maps: bool,
}

impl ImageFileIdMaps {
    /// Uses the ID maps stored with the image in `dir`. Falls back to all available IDs if the maps are
    /// missing or unusable.
    pub fn for_image(dir: &Path) -> Result<ImageFileIdMaps, VaggaError> {
        let all = ids::maximal_maps()?;
        let read = |name: &str| -> io::Result<UserNamespaceIdMap> {
            let path = dir.join(name);
            match fs::symlink_metadata(&path) {
                Ok(m) if m.is_file() && m.len() <= MAX_MAP_BYTES => {
                    UserNamespaceIdMap::parse(&fs::read_to_string(&path)?)
                }
                Ok(_) => Err(io::ErrorKind::InvalidData.into()),
                Err(e) => Err(e),
            }
        };
        let maps = read("uid_map").and_then(|uid| Ok((uid, read("gid_map")?)));
        Ok(match maps {
            Ok((uid, gid)) if !all.is_single_id() || (&uid, &gid) == (&all.uid, &all.gid) => {
                ImageFileIdMaps {
                    maps: ContainerIdMaps { uid, gid, ..all },
                    has_build_maps: true,
                }
            }
            _ => ImageFileIdMaps {
                maps: all,
                has_build_maps: false,
            },
        })
    }

    /// Uses the ID maps with which `image` was built, so that its owners can be exported. Fails if they are unavailable.
    pub fn for_export(image: &ContainerImage) -> Result<ImageFileIdMaps, VaggaError> {
        let maps = ImageFileIdMaps::for_image(&image.dir)?;
        if !maps.has_build_maps {
            return Err(VaggaError::new(format!(
                "{:?} was built with user or group IDs that are not available to the current user",
                image.dir
            ))
            .with_hint(format!("rebuild it with `vagga build --force {}`", image.name)));
        }
        Ok(maps)
    }

    /// Uses all available IDs, with each subordinate ID mapped to itself.
    pub fn with_all_ids() -> Result<ImageFileIdMaps, VaggaError> {
        Ok(ImageFileIdMaps {
            maps: ids::maximal_maps()?,
            has_build_maps: false,
        })
    }

    /// Runs `work` in a child process as user 0 of this namespace. The child's stdout is redirected to
    /// stderr.
    pub fn run(&self, work: impl FnOnce() -> u8) -> Result<ChildWaitStatus, VaggaError> {
        sandbox::run(&self.maps, work)
    }
}
