//! vagga's settings, which come from the user's files, the environment and the project.
//!
//! Project settings files are part of the repository and are not trusted. They cannot set keys that affect
//! anything outside the project.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::config::keys::{defaults, keys, split, without_defaults};
use common::config::schema::{
    ConfigKeySchema, ConfigPathConstraint, ConfigStructSchema, ConfigValueSchema, YamlMappingKeyConstraint,
    optional,
};
use vagga_base::archive::DEFAULT_MAX_UNPACKED_BYTES;

/// Default for the `source_date_epoch` setting, to which file timestamps in images are clamped: 2026-01-01.
/// The date is recent so that most packaged files keep their timestamps, and fixed so that builds are
/// reproducible.
pub const SOURCE_DATE_EPOCH: i64 = 1_767_225_600;

/// Schema of the `source_date_epoch` setting. Its range is limited because some file formats store timestamps
/// in 32 bits.
const EPOCH: ConfigValueSchema = ConfigValueSchema::Number {
    min: 0,
    max: u32::MAX as i64,
};
const DIRECTORIES: ConfigValueSchema = ConfigValueSchema::Map(
    YamlMappingKeyConstraint::Path(ConfigPathConstraint::Relative),
    &ConfigValueSchema::Path(ConfigPathConstraint::Home),
);

keys! {
    /// Allowed sources of prebuilt images that have no signature or digest: local files and HTTPS servers with a
    /// trusted certificate, none, or any.
    pub enum UnsignedImagePolicy = https | never | always;
}

keys! {
    /// The merged settings of one project. `cache-dir` and the keys that follow it can affect the host outside the
    /// project.
    pub struct VaggaSettings {
        /// Environment variables for all commands.
        environ: BTreeMap<String, String>,
        /// If `false`, uses the latest build of each container even if it is outdated.
        version_check: bool = true,
        /// If `false`, disables the layer cache, so that every build runs all steps.
        layers: bool = true,
        /// Latest modification time of files in an image, in seconds since 1970. Newer times are clamped to make
        /// builds reproducible.
        source_date_epoch: i64 as EPOCH = SOURCE_DATE_EPOCH,
        /// Makes `vagga build` wait for a concurrent build instead of failing. Project commands always wait.
        build_lock_wait: bool,
        /// Names temporary build directories `.tmp.NAME.HASH`.
        versioned_build_dir: bool,
        /// Keeps old images and layers, even for containers that set `auto-clean`. Never compacts an image.
        disable_auto_clean: bool,
        /// Shows the full output of build steps, even if they succeed.
        verbose: bool,
        /// If `false`, hides the status lines while a service group runs.
        status_block: bool = true,
        /// Unsupported Compose settings without which a service may run, such as `privileged:web`. Patterns such as
        /// `*:web` are allowed.
        ignore_unsupported: Vec<String>,
        /// URL of the Debian package mirror. Defaults to the mirror in the host's apt configuration.
        debian_mirror: Option<String>,
        /// URL of the Ubuntu package mirror.
        ubuntu_mirror: Option<String>,
        /// URL of the Alpine package mirror.
        alpine_mirror: Option<String>,
        /// File or directory with additional signing keys for Alpine repositories.
        alpine_keys: Option<PathBuf>,
        /// Registry for `!FromImage` names without a host. Defaults to the registries that Docker and Podman are
        /// configured to use.
        image_registry: Option<String>,
        /// When vagga is started through a symlink, runs the command with that `symlink-name`.
        run_symlinks_as_commands: bool = true,
        /// Disables apt's locking during builds.
        ubuntu_skip_locking: bool,
        /// If `false`, keeps this project's downloads out of `cache-dir`, and its images apart from those of other git worktrees.
        shared_cache: bool = true,
        /// Cache directory shared by all projects. It must already exist.
        cache_dir: Option<PathBuf>,
        /// Directory that stores the images and volumes of all projects, instead of `~/.local/share/vagga`.
        storage_dir: Option<PathBuf>,
        /// Environment variable that contains the name of the project's subdirectory in `storage-dir`.
        storage_subdir_from_env_var: Option<String>,
        /// Host directories that volumes can mount as `/volumes/NAME`.
        external_volumes: BTreeMap<PathBuf, PathBuf> as DIRECTORIES,
        /// Environment variables to pass from your shell to commands. Patterns such as `AWS_*` are allowed.
        propagate_environ: Vec<String>,
        /// Environment variables that a Compose file or a build secret can read from your shell without a question.
        /// Patterns such as `APP_*` are allowed.
        allow_environ: Vec<String>,
        /// Lets `RUN --mount=type=ssh` use your SSH agent if the build has the `ssh` key.
        allow_build_ssh: bool,
        /// Passes proxy environment variables such as `https_proxy` to containers, in lower or upper case.
        proxy_env_vars: bool = true,
        /// Maximum unpacked size of one archive or image.
        max_unpacked_size: u64 = DEFAULT_MAX_UNPACKED_BYTES as i64,
        /// Writes a file index after each build, for use by `verify`.
        index_all_images: bool,
        /// Saves disk space by hard-linking identical files across images.
        hard_link_identical_files: bool,
        /// Also hard-links identical files across the projects in `storage-dir`.
        hard_link_between_projects: bool,
        /// Shell script that `push_image` runs to upload an image.
        push_image_script: Option<String>,
        // The next three keys are only validated here. `settings_files::read_cluster` selects their values.
        /// Cluster nodes for `--on` and `deploy`, such as `ssh://alpha`. The first reachable one is used.
        deploy_to: Vec<String>,
        /// Private key that `deploy` uses to sign releases.
        deploy_key: Option<PathBuf>,
        /// File with the only SSH host keys to accept from the nodes, such as `cluster/known_hosts`.
        deploy_known_hosts: Option<PathBuf>,
        /// Keyring used to verify the signed manifests of prebuilt images.
        image_cache_keyring: Option<PathBuf>,
        /// Allowed sources of prebuilt images that have no signature or digest.
        image_cache_unsigned: UnsignedImagePolicy,
        /// Uses sudo to raise the inotify limit to `expect-inotify-limit` instead of printing a warning.
        auto_apply_sysctl: bool,
    }
}

impl Default for VaggaSettings {
    fn default() -> VaggaSettings {
        defaults().expect("every setting has a default")
    }
}

/// The settings keys, split into two lists. The first list is allowed in any settings file. The keys in the
/// second list affect the host outside the project, so a project's settings files cannot set them.
pub const KEY_GROUPS: (&[ConfigKeySchema], &[ConfigKeySchema]) = split(VaggaSettings::KEYS, "cache_dir");

// These copies of the settings keys have no default values. Otherwise, a settings file that omits a key would
// replace the value from another file with the default.
const GENERAL_KEYS: [ConfigKeySchema; KEY_GROUPS.0.len()] = without_defaults(KEY_GROUPS.0);
const HOST_KEYS: [ConfigKeySchema; KEY_GROUPS.1.len()] = without_defaults(KEY_GROUPS.1);

/// The `site-settings` key, which holds per-project overrides. It is allowed only in the user's settings.
pub const USER_ONLY_KEYS: &[ConfigKeySchema] = &[optional(
    "site_settings",
    ConfigValueSchema::Map(
        YamlMappingKeyConstraint::Path(ConfigPathConstraint::Home),
        &SITE_SETTINGS,
    ),
    "Settings for individual projects, by project directory.",
)];

/// Schema of the user's settings files and of `VAGGA_SETTINGS`.
pub const USER_SETTINGS: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[&GENERAL_KEYS, &HOST_KEYS, USER_ONLY_KEYS],
    scalar: None,
});

/// Schema of one project's entry under `site-settings`.
pub const SITE_SETTINGS: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[&GENERAL_KEYS, &HOST_KEYS],
    scalar: None,
});

/// Schema of a project's settings files.
pub const PROJECT_SETTINGS: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[&GENERAL_KEYS],
    scalar: None,
});
