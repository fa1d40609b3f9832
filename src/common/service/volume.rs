//! Types for `volumes:`, the file systems that are mounted while a command runs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::config::keys::keys;
use crate::config::schema::{ConfigPathConstraint, ConfigValueSchema, MODE, YamlMappingKeyConstraint};
use crate::lithos_config::container::{SUBDIRS, TmpfsSubdirConfig};

/// The files that select the host's time zone. A service can mount them without the user's permission.
pub const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

const FILES: ConfigValueSchema = ConfigValueSchema::Map(
    YamlMappingKeyConstraint::Path(ConfigPathConstraint::Relative),
    &ConfigValueSchema::Nullable(&ConfigValueSchema::Text),
);

keys! {
    /// A volume. The tag selects its kind.
    pub enum VaggaVolumeConfig {
        /// An empty in-memory file system.
        Tmpfs(TmpfsVolumeOptions),
        /// A writable bind mount of a file or directory in the project (`/work/…`) or in an external volume
        /// (`/volumes/NAME`). A missing project directory is created.
        BindRW(PathBuf),
        /// A read-only bind mount of a file or directory in the project (`/work/…`) or in an external volume
        /// (`/volumes/NAME`).
        BindRO(PathBuf),
        /// A directory in vagga's cache.
        CacheDir(PathBuf),
        /// The directory that contains the vagga executable, for commands that call vagga.
        VaggaBin,
        /// An empty, read-only directory.
        Empty,
        /// A private, writable view of the directory. Changes are kept in memory and discarded when the command
        /// exits.
        Snapshot(SnapshotVolumeOptions),
        /// The root file system of another container, read-only.
        Container(String),
        /// A directory whose data is kept between runs, in `.vagga/.volumes`.
        Persistent(PersistentVolumeOptions),
    }
}

impl VaggaVolumeConfig {
    /// Returns whether this volume mounts one of the [`TIME_ZONE_FILES`].
    pub fn is_host_time_zone(&self) -> bool {
        matches!(self, VaggaVolumeConfig::BindRO(path) if TIME_ZONE_FILES.iter().any(|file| path.as_os_str() == *file))
    }
}

keys! {
    /// Options of `!Tmpfs`.
    pub struct TmpfsVolumeOptions {
        /// Maximum size in bytes. Defaults to half of the host's memory.
        size: Option<u64>,
        /// Permissions of the root directory.
        mode: u32 as MODE = 0o1777,
        /// Directories to create in the volume.
        subdirs: BTreeMap<PathBuf, TmpfsSubdirConfig> as SUBDIRS,
        /// Files to create in the volume, with their contents.
        files: BTreeMap<PathBuf, Option<String>> as FILES,
    }
}

keys! {
    /// Options of `!Snapshot`.
    pub struct SnapshotVolumeOptions {
        /// Maximum size in bytes of the changes, or of the whole copy if overlayfs is unavailable.
        size: u64 = 100 << 20,
        /// Takes the snapshot from the same path in another container.
        container: Option<String>,
        /// User ID that owns all files.
        owner_uid: Option<u32>,
        /// Group ID that owns all files.
        owner_gid: Option<u32>,
    }
}

keys! {
    /// Options of `!Persistent`.
    #[derive(Default)]
    #[scalar(name)]
    pub struct PersistentVolumeOptions {
        /// Name of the volume. Volumes with the same name share their data.
        name: String,
        /// Command that initializes the volume before its first use.
        init_command: Option<String>,
        /// User ID that owns the volume when it is created.
        owner_uid: u32 = 0,
        /// Group ID that owns the volume when it is created.
        owner_gid: u32 = 0,
        /// Mounts the volume read-only.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        read_only: bool,
    }
}
