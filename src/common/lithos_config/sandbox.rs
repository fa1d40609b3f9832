//! Schema of `sandboxes/SANDBOX.yaml`, which defines the host resources that an application's containers may
//! use.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::application::SandboxApplicationConfig;
use super::ids::{AllowedIdRange, ID, IdMappingConfig};
use super::io::IoLimitsByPath;
use super::network::BridgedNetworkConfig;
use super::rlimits::RLIMITS_BY_NAME;
use super::sites::SiteConfig;
use super::{LithosConfigFileKind, POSITIVE_LIMIT, SIZE};
use crate::config::keys::{HasConfigSchema, keys};
use crate::config::schema::{ABSOLUTE, YamlMappingKeyConstraint};
use crate::config::{ConfigKeyDefault, ConfigPathConstraint, ConfigValueSchema};

/// The keys that locate the volumes and the hosts file, for [`super::decode_valid_keys`].
pub const HOST_PATH_KEYS: &[&str] = &["writable_paths", "hosts_file"];
/// The keys that determine how images are stored and verified.
pub const IMAGE_KEYS: &[&str] = &[
    "image_dir",
    "image_dir_levels",
    "image_files",
    "image_keys",
    "uid_map",
    "gid_map",
];

const IMAGE_DIR_LEVELS: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 16 };
const KEY_FILES: ConfigValueSchema = ConfigValueSchema::List(&ABSOLUTE);
/// Schema for a map from the volume paths that container files use to the host paths that they stand for.
const VOLUME_PATH_MAP: ConfigValueSchema = ConfigValueSchema::Map(
    YamlMappingKeyConstraint::Path(ConfigPathConstraint::Absolute),
    &ABSOLUTE,
);
/// Schema for the age at which a log is rotated. The minimum is one second.
const ROTATE_AGE: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 1000,
    max: i64::MAX,
};
const ROTATE_KEEP_COUNT: ConfigValueSchema = ConfigValueSchema::Integer { min: 0, max: 1000 };

keys! {
    /// A sandbox file, which sets the permissions and limits for a set of containers.
    #[implement(Default)]
    pub struct SandboxConfig {
        /// Directory that contains the images.
        image_dir: PathBuf = "/var/lib/lithos/containers",
        /// Number of path components in an image name. With 2, images have names such as `a/b`.
        image_dir_levels: usize as IMAGE_DIR_LEVELS = 1,
        /// Allows images to be squashfs or erofs files as well as directories.
        image_files: bool,
        /// OpenSSH ed25519 public key files. If set, only images signed with one of these keys can run.
        image_keys: Vec<PathBuf> as KEY_FILES,
        /// Processes file, relative to `processes-dir`. Defaults to `SANDBOX.yaml`.
        config_file: Option<PathBuf>,
        /// Log file of the sandbox's `lithos_knot` processes, relative to `default-log-dir`. Defaults to `SANDBOX.log`.
        log_file: Option<PathBuf>,
        /// Log level of the sandbox's `lithos_knot` processes. Defaults to the master file's `log-level`.
        log_level: Option<String>,
        /// File that lists the images that `lithos clean` must keep.
        used_images_list: Option<PathBuf>,
        /// If `false`, `lithos clean` skips `image-dir`.
        auto_clean: bool = true,
        /// User ID mappings for the user namespace of every container.
        uid_map: Vec<IdMappingConfig>,
        /// Group ID mappings for the user namespace of every container.
        gid_map: Vec<IdMappingConfig>,
        /// User IDs that processes may run as, inside the container. An empty list allows none.
        allow_users: Vec<AllowedIdRange>,
        /// Group IDs that processes may run as, inside the container. An empty list allows none.
        allow_groups: Vec<AllowedIdRange>,
        /// User ID for container files that do not set `user-id`.
        default_user: Option<u32> as ID,
        /// Group ID for container files that do not set `group-id`.
        default_group: u32 as ID = 0,
        /// Allows user 0 without a user namespace, which is root on the host.
        allow_root: bool,
        /// Maps the names used by `!Readonly` volumes to host directories.
        readonly_paths: BTreeMap<PathBuf, PathBuf> as VOLUME_PATH_MAP,
        /// Maps the names used by `!Persistent` volumes to host directories.
        writable_paths: BTreeMap<PathBuf, PathBuf> as VOLUME_PATH_MAP,
        /// Allows executing programs from writable volumes.
        allow_exec_volumes: bool,
        /// Host TCP ports that containers may listen on.
        allow_tcp_ports: Vec<AllowedIdRange>,
        /// Extra entries for `/etc/hosts` in the containers.
        additional_hosts: BTreeMap<String, IpAddr>,
        /// Host file that is copied to `/etc/resolv.conf` in the containers.
        resolv_conf: PathBuf = "/etc/resolv.conf",
        /// Host file that is copied to `/etc/hosts` in the containers.
        hosts_file: PathBuf = "/etc/hosts",
        /// Gives every container its own network namespace with an IPv4 or IPv6 address on a bridge.
        bridged_network: Option<BridgedNetworkConfig>,
        /// Namespaced kernel parameters to set in every container; see sysctl(8).
        sysctls: BTreeMap<String, String>,
        /// Private key file that decrypts the containers' secrets.
        secrets_private_key: Option<PathBuf>,
        /// Namespaces whose secrets may be decrypted. If empty, only secrets without a namespace are allowed.
        secrets_namespaces: Vec<String>,
        /// Allows the processes file to set `environ`, `secret-environ` and `secret-variables`.
        allow_environ: bool,
        /// System call filter. Use `off` for programs that need system calls that the default filter blocks.
        seccomp: SeccompMode,
        /// Maximum memory per container, in bytes.
        max_memory: Option<u64> as POSITIVE_LIMIT,
        /// Maximum CPU per container, in percent of one core.
        max_cpu: Option<u64> as POSITIVE_LIMIT,
        /// Maximum number of processes per container.
        max_pids: Option<u64> as POSITIVE_LIMIT,
        /// Maximum number of open files per process.
        max_fileno: Option<u64> as POSITIVE_LIMIT,
        /// Maximum size of a core dump, in bytes. 0 disables core dumps.
        max_core: Option<u64> as SIZE,
        /// Maximum values for the `rlimits` of container files, by name. -1 is unlimited.
        max_rlimits: BTreeMap<String, i64> as RLIMITS_BY_NAME = ConfigKeyDefault::Map,
        /// Disk I/O limits per container, by block device or by a path on the disk.
        max_io: IoLimitsByPath,
        /// Whether the sandbox has one output log for all processes, or one per process.
        output_log: OutputLogSharingMode,
        /// Line format of the output log.
        output_format: OutputLogFormat,
        /// Rotates the output log when it exceeds this size, in bytes.
        output_rotate_size: Option<u64> as POSITIVE_LIMIT,
        /// Rotates the output log when it reaches this age.
        output_rotate_age: Option<u64> as ROTATE_AGE,
        /// Number of rotated output logs to keep.
        output_rotate_keep: u32 as ROTATE_KEEP_COUNT = 5,
        /// Lets verwalter's built-in scheduler run the sandbox's application. lithos uses only its domains, for health checks, and `copy-of`.
        application: Option<SandboxApplicationConfig>,
        /// Proxy settings by domain of the application.
        sites: BTreeMap<String, SiteConfig>,
    }
}

/// The seccomp (system call) filter that applies to the containers of a sandbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SeccompMode {
    /// The built-in allowlist.
    #[default]
    Default,
    /// No filtering.
    Off,
}

impl HasConfigSchema for SeccompMode {
    const KIND: ConfigValueSchema = ConfigValueSchema::Choice(&["default", "off"]);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Tag("default");
}

/// The set of processes that share one output log file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OutputLogSharingMode {
    /// One log file for all processes of the sandbox (application).
    #[default]
    Sandbox,
    /// One log file for each entry of the processes file, shared by all instances of that entry.
    Process,
}

impl HasConfigSchema for OutputLogSharingMode {
    const KIND: ConfigValueSchema = ConfigValueSchema::Choice(&["sandbox", "process"]);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Tag("sandbox");
}

/// The line format of a container's output log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OutputLogFormat {
    /// Unmodified output. The process writes directly to the log file.
    #[default]
    Plain,
    /// Each line is prefixed with a timestamp and the container name.
    Prefix,
    /// Each line is a JSON object.
    Json,
}

impl HasConfigSchema for OutputLogFormat {
    const KIND: ConfigValueSchema = ConfigValueSchema::Choice(&["plain", "prefix", "json"]);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Tag("plain");
}

/// Returns the name of the log file, within `stdio-log-dir`, that receives the stdout and stderr of the
/// service `process`.
pub fn output_log_name(scope: OutputLogSharingMode, sandbox: &str, process: &str) -> String {
    match scope {
        OutputLogSharingMode::Sandbox => format!("{sandbox}.log"),
        OutputLogSharingMode::Process => format!("{sandbox}.{process}.log"),
    }
}

impl LithosConfigFileKind for SandboxConfig {
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = &[
        "config-file",
        "image-dir-levels",
        "image-files",
        "image-keys",
        "used-images-list",
        "auto-clean",
        "allow-users",
        "allow-groups",
        "allow-tcp-ports",
        "output-rotate-size",
        "output-rotate-age",
        "output-rotate-keep",
        "sites",
    ];
}

impl SandboxConfig {
    /// Returns the host directory that contains an application's volumes.
    pub fn data_dir(&self) -> Option<&Path> {
        self.writable_paths.get(Path::new("/")).map(PathBuf::as_path)
    }

    pub fn is_copy(&self) -> bool {
        let application = self.application.as_ref();
        application.is_some_and(|application| application.copy_of.is_some())
    }

    /// Returns the namespaces from which this sandbox may decrypt secrets. A namespace is a label that a
    /// secret is bound to when it is encrypted. If none are configured, returns only the empty namespace.
    pub fn namespaces(&self) -> Vec<&str> {
        match self.secrets_namespaces.as_slice() {
            [] => vec![""],
            configured => configured.iter().map(String::as_str).collect(),
        }
    }
}
