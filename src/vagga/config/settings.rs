//! Settings of the user, of the environment and of the project.
//!
//! Which file may hold which key is a matter of trust: project files come with the repository, so they may
//! not reach outside of the project.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::config::keys::{keys, split, unset};
use crate::config::schema::{optional, Key, KeyRule, Kind, PathRule, Structure};
use crate::config::value::{Error, Value};
use crate::vagga::archive::UNPACKED_LIMIT;

/// Default of [`Settings::source_date_epoch`]: 2026-01-01. Late, so that what packages say of their files
/// mostly stays, but fixed, so that images built at any time are alike.
pub const SOURCE_DATE_EPOCH: i64 = 1_767_225_600;

/// Times of files have 32 bits in some formats.
const EPOCH: Kind = Kind::Number {
    min: 0,
    max: u32::MAX as i64,
};
const DIRECTORIES: Kind = Kind::Map(KeyRule::Path(PathRule::Relative), &Kind::Path(PathRule::Home));

keys! {
    /// Where ready images are taken from that have neither signature nor digest: from this host and from
    /// servers that show a certificate which it trusts, from nowhere, or from anywhere.
    pub enum Unsigned = https | never | always;
}

keys! {
    /// The merged settings that apply to one project. The keys from `cache_dir` on reach outside of it.
    pub struct Settings {
        /// Variables of every command.
        environ: BTreeMap<String, String>,
        /// `false`: uses the last built version of a container, whatever the configuration says now.
        version_check: bool = true,
        /// `false`: builds without layers, so that every build runs every step.
        layers: bool = true,
        /// No file of an image is newer (seconds since 1970), so that builds are alike.
        source_date_epoch: i64 as EPOCH = SOURCE_DATE_EPOCH,
        /// `vagga _build` waits for a build of another vagga instead of failing; commands always do.
        build_lock_wait: bool,
        /// Names unfinished roots `.tmp.NAME.HASH`.
        versioned_build_dir: bool,
        /// Keeps old versions, in spite of `auto-clean`, and old layers.
        disable_auto_clean: bool,
        /// Builds show all that the programs of their steps say, not only when a step fails.
        verbose: bool,
        /// `false`: no status lines while a group runs.
        status_block: bool = true,
        /// Where packages of Debian come from; by default as the host's apt has it.
        debian_mirror: Option<String>,
        /// Where packages of Ubuntu come from.
        ubuntu_mirror: Option<String>,
        /// Where packages of Alpine come from.
        alpine_mirror: Option<String>,
        /// File or directory with further keys of Alpine repositories.
        alpine_keys: Option<PathBuf>,
        /// Registry of names without a host in `!FromImage`; by default where Docker and podman look.
        image_registry: Option<String>,
        /// vagga called by another name runs the command of that name.
        run_symlinks_as_commands: bool = true,
        /// apt takes no locks during the build.
        ubuntu_skip_locking: bool,
        /// `false`: what is fetched for this project stays in it, in spite of `cache-dir`.
        shared_cache: bool = true,
        /// One cache for all projects; the directory must exist.
        cache_dir: Option<PathBuf>,
        /// Images of all projects in one place.
        storage_dir: Option<PathBuf>,
        /// Variable that names the directory of a project there.
        storage_subdir_from_env_var: Option<String>,
        /// Directories of the machine, as `/volumes/NAME` in volumes.
        external_volumes: BTreeMap<PathBuf, PathBuf> as DIRECTORIES,
        /// Variables of yours that commands see, with patterns like `AWS_*`.
        propagate_environ: Vec<String>,
        /// Forwards proxies: `https_proxy` and the like, in small letters or capitals.
        proxy_env_vars: bool = true,
        /// Largest size that one archive or image may unpack to.
        max_unpacked_size: u64 = UNPACKED_LIMIT as i64,
        /// Writes an index after each build, for `_verify`.
        index_all_images: bool,
        /// Stores identical files once.
        hard_link_identical_files: bool,
        /// The same between projects of a `storage-dir`.
        hard_link_between_projects: bool,
        /// Script of `_push_image`.
        push_image_script: Option<String>,
        /// Machines that `_deploy` sends to, the first one that answers.
        deploy_to: Vec<String>,
        /// Private key with which `_deploy` signs.
        deploy_key: Option<PathBuf>,
        /// Keys that must have signed the manifests of ready images.
        image_cache_keyring: Option<PathBuf>,
        /// Where ready images may come from that have neither signature nor digest.
        image_cache_unsigned: Unsigned,
        /// Raises the limit of `expect-inotify-limit` through sudo instead of warning.
        auto_apply_sysctl: bool,
    }
}

/// Settings of several files by key.
pub type Merged = BTreeMap<String, Value>;

impl Settings {
    /// What is set, and the defaults of everything else.
    ///
    /// Errors: a value does not fit its key, which the tables should have prevented.
    pub fn of(mut set: Merged) -> Result<Settings, Error> {
        let entries = Settings::KEYS.iter().filter_map(|key| {
            let value = set.remove(key.name).or_else(|| Value::of_default(&key.default));
            Some((Value::Word(key.name), value?))
        });
        Value::Map(entries.collect()).decode()
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings::of(Merged::new()).expect("every setting has a default")
    }
}

/// Keys that all files may have, and those that reach outside of the project.
pub const GROUPS: (&[Key], &[Key]) = split(Settings::KEYS, "cache_dir");

// A key that a file does not have leaves that of another file in force.
const GENERAL: [Key; GROUPS.0.len()] = unset(GROUPS.0);
const OUTSIDE: [Key; GROUPS.1.len()] = unset(GROUPS.1);

/// Keys of the user's files alone.
pub const SITES: &[Key] = &[optional(
    "site_settings",
    Kind::Map(KeyRule::Path(PathRule::Home), &SITE_SETTINGS),
    "Settings for single projects, by their directories.",
)];

/// Files of the user and `VAGGA_SETTINGS`.
pub const USER_SETTINGS: Kind = Kind::Structure(&Structure {
    keys: &[&GENERAL, &OUTSIDE, SITES],
    scalar: None,
});

/// `site-settings` of one project in a file of the user.
pub const SITE_SETTINGS: Kind = Kind::Structure(&Structure {
    keys: &[&GENERAL, &OUTSIDE],
    scalar: None,
});

/// Files of the project.
pub const PROJECT_SETTINGS: Kind = Kind::Structure(&Structure {
    keys: &[&GENERAL],
    scalar: None,
});
