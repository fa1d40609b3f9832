//! Types for the `containers:` section of `vagga.yaml`, which defines each container's build steps,
//! environment and volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::config::keys::keys;
use common::config::schema::{ABSOLUTE, ConfigKeyDefault, ConfigValueSchema, RELATIVE};
use vagga_base::ids::configured_range::ConfiguredIdRange;

use super::{SetupStep, VaggaVolumeConfig};

/// The default range of user and group IDs in a container, 0 to 65535.
const DEFAULT_ID_RANGE: ConfigKeyDefault = ConfigKeyDefault::Ids(65536);
const ABSOLUTE_PATHS: ConfigValueSchema = ConfigValueSchema::List(&ABSOLUTE);

keys! {
    /// A container definition.
    pub struct VaggaContainerConfig {
        /// Build steps, in the order they run.
        setup: Vec<SetupStep>,
        /// Environment variables for all commands in this container.
        environ: BTreeMap<String, String>,
        /// Path in the container of a file with environment variables, one `NAME=VALUE` per line.
        environ_file: Option<PathBuf>,
        /// Volumes for all commands in this container, by mount point.
        volumes: BTreeMap<PathBuf, VaggaVolumeConfig>,
        /// Shell that runs `run` scripts. `$cmdline` is replaced with the script. Defaults to `/bin/sh -c SCRIPT
        /// --`.
        default_shell: Vec<String>,
        /// User IDs that must exist in the container.
        uids: Vec<ConfiguredIdRange> = DEFAULT_ID_RANGE,
        /// Group IDs that must exist in the container.
        gids: Vec<ConfiguredIdRange> = DEFAULT_ID_RANGE,
        /// Discards previous versions and outdated layers after a build.
        auto_clean: bool,
        /// Keeps only these directories after the build. Such a data container can be mounted as a volume, but
        /// cannot run commands.
        data_dirs: Vec<PathBuf> as ABSOLUTE_PATHS,
        /// URL of a prebuilt image to download instead of building.
        image_cache_url: Option<String>,
        /// SHA-256 digest of the archive at `image-cache-url`.
        image_cache_sha256: Option<String>,
        /// Keyring file in the project, used to verify the signed manifests of prebuilt images.
        image_cache_keyring: Option<PathBuf> as RELATIVE,
        /// Path at which the host's `resolv.conf` is mounted. `null` disables the mount.
        resolv_conf_path: Option<PathBuf> as ABSOLUTE = ConfigKeyDefault::TextOrNull("/etc/resolv.conf"),
        /// Path at which the host's `hosts` file is mounted. `null` disables the mount.
        hosts_file_path: Option<PathBuf> as ABSOLUTE = ConfigKeyDefault::TextOrNull("/etc/hosts"),
    }
}

impl VaggaContainerConfig {
    /// Returns `true` if the container sets `data_dirs`. Its image then contains only those directories and
    /// normally cannot run commands.
    pub fn is_data_container(&self) -> bool {
        !self.data_dirs.is_empty()
    }

    /// Returns whether the image is a pulled one, apart from the files that a Compose service gets as `configs`.
    pub fn is_pulled_image(&self) -> bool {
        match self.setup.as_slice() {
            [SetupStep::FromImage(_), rest @ ..] => {
                rest.iter().all(|step| matches!(step, SetupStep::Text(_)))
            }
            _ => false,
        }
    }
}
