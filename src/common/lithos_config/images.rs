//! The keys of a sandbox file that determine how its images are stored and verified.

use std::path::{Path, PathBuf};

use super::ids::IdMappingConfig;
use super::read_key;
use crate::config::keys::HasConfigSchema;
use crate::config::schema::ABSOLUTE;
use crate::config::{ConfigValueSchema, YamlDocument};

pub const DEFAULT_IMAGE_DIR: &str = "/var/lib/lithos/containers";
pub const DEFAULT_IMAGE_DIR_LEVELS: i64 = 1;
/// Schema for `image-dir-levels`.
pub const IMAGE_DIR_LEVELS: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 16 };
/// Schema for `image-keys`.
pub const IMAGE_KEYS: ConfigValueSchema = ConfigValueSchema::List(&ABSOLUTE);

/// The image settings of a sandbox. Each field is the key of the same name in the sandbox file.
#[derive(Debug, Clone, PartialEq)]
pub struct SandboxImageConfig {
    pub image_dir: PathBuf,
    pub image_dir_levels: usize,
    pub image_files: bool,
    pub image_keys: Vec<PathBuf>,
    pub uid_map: Vec<IdMappingConfig>,
    pub gid_map: Vec<IdMappingConfig>,
}

impl SandboxImageConfig {
    /// Parses `bytes`, the content of the sandbox file at `path`.
    ///
    /// `image-dir` must be absolute. lithos resolves a relative path against its working directory, which is
    /// unknown to other programs.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<SandboxImageConfig, String> {
        let document = YamlDocument::parse_bytes(&path.display().to_string(), bytes);
        let id_map = |name| read_key(&document, path, name, &<Vec<IdMappingConfig>>::KIND);
        Ok(SandboxImageConfig {
            image_dir: read_key(&document, path, "image_dir", &ABSOLUTE)?.unwrap_or(DEFAULT_IMAGE_DIR.into()),
            image_dir_levels: read_key(&document, path, "image_dir_levels", &IMAGE_DIR_LEVELS)?
                .unwrap_or(DEFAULT_IMAGE_DIR_LEVELS as usize),
            image_files: read_key(&document, path, "image_files", &bool::KIND)?.unwrap_or_default(),
            image_keys: read_key(&document, path, "image_keys", &IMAGE_KEYS)?.unwrap_or_default(),
            uid_map: id_map("uid_map")?.unwrap_or_default(),
            gid_map: id_map("gid_map")?.unwrap_or_default(),
        })
    }
}
