//! Schema of the container file, which configures one container. Developers write this file and ship it in
//! the image, so it is untrusted input.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::config::document::read_regular_file;
use crate::config::keys::{HasConfigSchema, keys};
use crate::config::schema::{ABSOLUTE, ConfigPathConstraint, MODE, RELATIVE, YamlMappingKeyConstraint};
use crate::config::{ConfigKeyDefault, ConfigValueSchema};
use serde::de::{Deserialize, Deserializer};
use serde_derive::{Deserialize, Serialize};
use sys::path::ConfinedRootDir;

use super::hook::ServiceHook;
use super::ids::ID;
use super::rlimits::RlimitConfig;
use super::{IdMappingConfig, IoLimitsByPath, LithosConfigFileKind, POSITIVE_LIMIT, SIZE};

/// The directory of the container files in an image of `vagga to_lithos`.
pub const CONTAINER_FILES_DIR: &str = "/config";
/// The same directory in a release. lithos hides it, so it cannot collide with the `/config` that many images use as a volume.
pub const PRIVATE_CONTAINER_FILES_DIR: &str = "/.lithos/config";
const DEFAULT_KILL_TIMEOUT: Duration = Duration::from_secs(5);

const TEXT: ConfigValueSchema = ConfigValueSchema::Text;
const ANYTHING: ConfigValueSchema = ConfigValueSchema::Anything;
/// Schema for a map of named secrets. Each value is either one encrypted secret or a list of alternatives.
/// From a list, the first secret that can be decrypted is used.
const SECRETS: ConfigValueSchema =
    ConfigValueSchema::Map(YamlMappingKeyConstraint::Any, &ConfigValueSchema::ShellOrCommand);
/// Schema for whole seconds, from one second to one day.
const WHOLE_SECONDS: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 86_400 };
/// Schema for fractional seconds, up to one day. The parsed value is in milliseconds.
const FRACTIONAL_SECONDS: ConfigValueSchema = ConfigValueSchema::Seconds { max: 86_400 };
pub(crate) const UMASK: ConfigValueSchema = ConfigValueSchema::Mode { max: 0o777 };
const CPU_SHARES: ConfigValueSchema = ConfigValueSchema::Integer { min: 2, max: 262_144 };
const IO_WEIGHT: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 10_000 };
const EXIT_CODES: ConfigValueSchema =
    ConfigValueSchema::List(&ConfigValueSchema::Integer { min: 0, max: 255 });
const DESCRIPTOR: ConfigValueSchema = ConfigValueSchema::Integer { min: 0, max: 65_535 };
const DIGITS: ConfigValueSchema = ConfigValueSchema::Digits;
const PERCENT: ConfigValueSchema = ConfigValueSchema::Integer { min: 0, max: 100 };
const FAILURES: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 1000 };
pub(crate) const SUBDIRS: ConfigValueSchema = ConfigValueSchema::Map(
    YamlMappingKeyConstraint::Path(ConfigPathConstraint::Relative),
    &TmpfsSubdirConfig::KIND,
);
const FILES: ConfigValueSchema = ConfigValueSchema::Map(
    YamlMappingKeyConstraint::Path(ConfigPathConstraint::Relative),
    &TEXT,
);
const IDS: ConfigValueSchema = ConfigValueSchema::List(&ID);
const ADDRESSES_BY_NAME: ConfigValueSchema = <BTreeMap<String, IpAddr>>::KIND;
const ACTIVATION: ConfigValueSchema = ConfigValueSchema::Choice(&["systemd"]);

/// Returns the path of the container file that vagga has generated for `process`.
pub fn container_file_path(process: &str, is_private: bool) -> String {
    let dir = if is_private {
        PRIVATE_CONTAINER_FILES_DIR
    } else {
        CONTAINER_FILES_DIR
    };
    format!("{dir}/{process}.yaml")
}

keys! {
    /// A container file, which is stored in the image and describes how to run one program.
    #[implement(Default)]
    #[write_order(
        kind, user_id, group_id, executable, arguments, workdir, environ, volumes, interactive, kill_timeout, stop_signal,
        writable_root, supplementary_group_ids, host_name, hosts_file, resolv_conf, pid1, restart_backoff, cpu_quota,
        pids_limit, rlimits, ready, health, capabilities, sysctls, tty, stdin_open, tcp_ports
    )]
    pub struct LithosContainerConfig {
        /// Absolute path of the program to run. It is also passed as `argv[0]`.
        executable: String,
        /// Command-line arguments for the program.
        arguments: Vec<String>,
        /// Environment variables for the program.
        environ: BTreeMap<String, String>,
        /// Working directory of the program, as an absolute path. It is created if it is missing and its parent is writable.
        #[key(with_alias("work_dir"), always_written())]
        workdir: PathBuf = "/",
        /// User ID of the process inside the container. Defaults to the sandbox's `default-user`.
        user_id: Option<u32> as ID,
        /// Group ID of the process inside the container. Defaults to the sandbox's `default-group`.
        group_id: Option<u32> as ID,
        /// Additional group IDs of the process inside the container. The sandbox must allow each one, like `group-id`.
        supplementary_group_ids: Vec<u32> as IDS = ConfigKeyDefault::List,
        /// Limits the capabilities of the process to those in this list, such as `chown`. The list grants none.
        capabilities: Option<Vec<String>>,
        /// Namespaced kernel parameters. The sandbox's `sysctls` take precedence, and have the same rules.
        sysctls: BTreeMap<String, String>,
        /// Permission bits that the process clears on new files. The default is `0o022`.
        umask: Option<u32> as UMASK,
        /// Runs the program as PID 1 of a nested PID namespace, for init systems such as s6-overlay.
        pid1: bool,
        /// Whether the processes file may run this container as a daemon, as a command, or as either.
        #[key(always_written())]
        kind: DaemonOrCommandMode,
        /// Connects a command to the standard input and output of its caller.
        interactive: bool,
        /// Connects the standard streams of a daemon to a pseudo-terminal, whose output goes to the output log.
        tty: bool,
        /// Keeps the standard input of a daemon open, without any input.
        stdin_open: bool,
        /// File inside the container that receives stdout and stderr. By default they go to the output log.
        stdout_stderr_file: Option<PathBuf> as ABSOLUTE,
        /// Arbitrary data for other tools. lithos ignores it.
        #[serde(default)]
        metadata: () as ANYTHING = ConfigKeyDefault::Null,
        /// Template variables that can be used as `@{name}`, and their types.
        variables: BTreeMap<String, TemplateVariableType>,
        /// Listening sockets that lithos opens and passes to the process, by port.
        tcp_ports: BTreeMap<String, TcpPortConfig>,
        /// Volumes to mount, by mount point.
        volumes: BTreeMap<PathBuf, LithosVolumeConfig>,
        /// Makes the root file system writable. Changes are stored in `scratch-dir`. Without `keep-files`, they are lost when the container exits. The sandbox must set `allow-exec-volumes`.
        writable_root: bool,
        /// How `/etc/resolv.conf` is generated.
        resolv_conf: ResolvConfOptions = ConfigKeyDefault::Map,
        /// How `/etc/hosts` is generated.
        hosts_file: HostsFileOptions = ConfigKeyDefault::Map,
        /// Hard memory limit, in bytes.
        memory_limit: u64 as SIZE = i64::MAX,
        /// Memory usage above which the container is throttled, in bytes.
        memory_high: Option<u64> as POSITIVE_LIMIT,
        /// Swap allowed in addition to memory, in bytes. With `memory-limit`, the default is no swap.
        memory_swap: Option<u64> as SIZE,
        /// Relative CPU weight under contention, from 2 to 262144.
        cpu_shares: u64 as CPU_SHARES = 1024,
        /// Hard CPU limit, in percent of one core.
        cpu_quota: Option<u64> as POSITIVE_LIMIT,
        /// Maximum number of processes.
        pids_limit: Option<u64> as POSITIVE_LIMIT,
        /// Relative disk I/O weight under contention, from 1 to 10000.
        io_weight: Option<u64> as IO_WEIGHT,
        /// Disk I/O limits for the disk that holds `/` (the image) or a volume. Uses the same keys as `max-io`.
        io_limit: IoLimitsByPath,
        /// Maximum number of open files per process. The default is a soft limit of 1024 and a hard limit of 524288.
        fileno_limit: Option<u64> as SIZE,
        /// Resource limits of the process, by name, such as `nofile` or `memlock`. They are lowered to the sandbox's maximums.
        rlimits: BTreeMap<String, RlimitConfig>,
        /// Hostname of the container. Defaults to the host's name or, with `bridged-network`, to `web-0` for the container `web.0`.
        host_name: Option<String>,
        /// Time zone: a file in the host's `/usr/share/zoneinfo`, or `host` for the host's time zone.
        timezone: Option<String> as RELATIVE,
        /// Maximum size of a core dump, in bytes. Defaults to the limit of `lithos_tree`. 0 disables core dumps, including those
        /// piped to a handler on the host (see core(5)).
        core_limit: Option<u64> as SIZE,
        /// Minimum interval between two starts, in seconds.
        restart_timeout: u64 as FRACTIONAL_SECONDS = 1000,
        /// Exponential backoff between restarts after failures.
        restart_backoff: RestartBackoffConfig = ConfigKeyDefault::Map,
        /// Maximum number of restarts after failures. The instance then stays `failed`. Defaults to no limit.
        max_restarts: Option<u32>,
        /// Restarts only the process and reuses its container.
        restart_process_only: bool,
        /// Exit codes that do not count as failures.
        normal_exit_codes: Vec<u8> as EXIT_CODES = ConfigKeyDefault::List,
        /// Signal that stops the process: a name, with or without `SIG`, or a number. The default is `TERM`.
        stop_signal: Option<StopSignal> as TEXT = ConfigKeyDefault::Null,
        /// Grace period between the stop signal and SIGKILL, in seconds. The default is 5.
        kill_timeout: Option<u64> as FRACTIONAL_SECONDS,
        /// Readiness check, which determines when the process has finished starting.
        ready: Option<ReadinessCheckConfig>,
        /// Liveness check, which runs once the process is ready.
        health: Option<LivenessCheckConfig>,
        /// Hooks that run after each start. The process is not ready before all have succeeded, and is stopped if one fails.
        post_start: Vec<ServiceHook>,
        /// Hooks that run before the stop signal, with a `kill-timeout` of their own. The stop continues if one fails.
        pre_stop: Vec<ServiceHook>,
        /// Encrypted secrets to pass as environment variables.
        #[serde(deserialize_with = "deserialize_secret_lists")]
        secret_environ: BTreeMap<String, Vec<String>> as SECRETS,
        /// File in the image that contains a mapping in the format of `secret-environ`.
        secret_environ_file: Option<PathBuf>,
        /// Encrypted secrets to provide as files at `/run/secrets/NAME`. The image must contain the directory `/run/secrets`.
        #[serde(deserialize_with = "deserialize_secret_lists")]
        secret_files: BTreeMap<String, Vec<String>> as SECRETS,
        /// User ID mappings for this container's own user namespace.
        uid_map: Vec<IdMappingConfig>,
        /// Group ID mappings for this container's own user namespace.
        gid_map: Vec<IdMappingConfig>,
    }
}

keys! {
    /// How a container may be run: as a supervised daemon, as a one-off command, or as either.
    pub enum DaemonOrCommandMode = Daemon | Command | CommandOrDaemon;
}

keys! {
    /// The type of a template variable.
    pub enum TemplateVariableType {
        /// A TCP port that the sandbox allows.
        TcpPort(PortVariableOptions),
        /// One of the listed strings.
        Choice(Vec<String>),
        /// A string of letters, digits, `-` and `_`.
        Name,
        /// One or more names separated by dots.
        DottedName,
    }
}

keys! {
    /// Options for a template variable that holds a port.
    pub struct PortVariableOptions {
        /// Passes a listening socket to the process using systemd's socket activation protocol.
        activation: Option<String> as ACTIVATION,
    }
}

keys! {
    /// A listening socket that is passed to the process.
    #[derive(Eq)]
    pub struct TcpPortConfig {
        /// File descriptor number of the socket in the process. 0 is standard input; 1 and 2 are not allowed.
        fd: u16 as DESCRIPTOR,
        /// IPv4 or IPv6 address to listen on.
        #[key(always_written())]
        host: IpAddr = "0.0.0.0",
        /// If `false`, a socket bound to `::` also accepts IPv4 connections.
        ipv6_only: bool = true,
        /// Maximum number of pending connections.
        listen_backlog: u32 as DIGITS = 128,
        /// Sets SO_REUSEADDR on the socket.
        reuse_addr: bool = true,
        /// Gives each instance its own socket, using SO_REUSEPORT.
        reuse_port: bool,
        /// Makes the socket non-blocking.
        set_non_block: bool,
        /// In a sandbox with `bridged-network`, listens on the host's network instead of the container's.
        external: bool,
    }
}

impl TcpPortConfig {
    /// Returns the default settings of a socket that the process gets as descriptor `fd`.
    pub fn new(fd: u16) -> TcpPortConfig {
        TcpPortConfig {
            fd,
            host: Ipv4Addr::UNSPECIFIED.into(),
            ipv6_only: true,
            reuse_addr: true,
            reuse_port: false,
            set_non_block: false,
            listen_backlog: 128,
            external: false,
        }
    }
}

keys! {
    /// A volume to mount in the container.
    pub enum LithosVolumeConfig {
        /// A read-only host directory, identified by its name in `readonly-paths`.
        Readonly(PathBuf as TEXT),
        /// A writable host directory that outlives the container.
        Persistent(PersistentVolumeConfig),
        /// An empty in-memory file system.
        Tmpfs(TmpfsVolumeConfig),
        /// A directory that is deleted when the container exits.
        Statedir(StateDirVolumeConfig),
        /// A directory or file of the container's own image.
        Image(ImageVolumeConfig),
        /// An empty directory on disk that is deleted when the container exits.
        Scratch(ScratchVolumeConfig),
        /// A file in memory.
        File(FileVolumeConfig),
    }
}

keys! {
    /// A directory or file of the container's own image.
    #[scalar(path)]
    pub struct ImageVolumeConfig {
        /// Path in the image. Other volumes do not affect it.
        path: PathBuf as ABSOLUTE,
        /// Allows changes. They are stored in `scratch-dir`. Without `keep-files`, they are lost when the container exits.
        #[key(always_written())]
        writable: bool,
    }
}

keys! {
    /// An empty directory on disk that is deleted when the container exits.
    pub struct ScratchVolumeConfig {
        /// Permissions. The directory belongs to the container's root user.
        #[key(always_written())]
        mode: u32 as MODE = 0o1777,
    }
}

keys! {
    /// A read-only file in memory.
    pub struct FileVolumeConfig {
        /// The file's text, which can contain template variables and secrets.
        content: String,
        /// Permissions.
        #[key(always_written())]
        mode: u32 as MODE = 0o444,
        /// Owner, as a user ID inside the container. Defaults to the user of the process.
        user: Option<u32> as ID,
        /// Group ID inside the container. Defaults to the group of the process.
        group: Option<u32> as ID,
        /// Lets the container change the file and its owner. The changes are discarded when the container exits.
        writable: bool,
    }
}

keys! {
    /// A writable host directory that outlives the container.
    #[implement(Default)]
    #[scalar(path)]
    pub struct PersistentVolumeConfig {
        /// Name of the directory in the sandbox's `writable-paths`.
        path: PathBuf = "/",
        /// Creates the directory if it is missing, with the given `mode`, `user` and `group`.
        mkdir: bool,
        /// Permissions of the created directory.
        mode: u32 as MODE = 0o777,
        /// Owner of the created directory, as a user ID inside the container. Defaults to root.
        user: Option<u32> as ID,
        /// Group of the created directory, as a group ID inside the container. Defaults to root's group.
        group: Option<u32> as ID,
        /// Directory or file in the image that is copied into a missing or empty volume. Implies `mkdir`.
        seed: Option<PathBuf> as ABSOLUTE,
        /// Updates the tracked files from the image before the container starts, and keeps all other files. Implies `mkdir`.
        checkout: Option<CheckoutConfig>,
        /// Mounts the volume read-only.
        read_only: bool,
        /// Gives the missing parents of a created volume its `user` and `group`, and mode `0o755`. By default they belong to the host's root.
        own_parents: bool,
    }
}

keys! {
    /// A directory whose tracked files follow the image. If a container has changed such a file too, its version stays.
    #[derive(Eq)]
    pub struct CheckoutConfig {
        /// Name of the directory in the sandbox's `writable-paths`: the volume's `path`, or one of its parents.
        path: PathBuf,
        /// Directory in the image that has the tracked files.
        source: PathBuf as ABSOLUTE,
        /// Any text that identifies the contents of `source`.
        revision: String,
        /// Waits until no container pins another revision, and pins this one until the container exits. Otherwise a pinned checkout is used as it is.
        #[key(always_written())]
        pin: bool,
        /// Directories to create in the checkout, as mount points inside a read-only volume.
        mount_dirs: Vec<PathBuf>,
        /// Like `mount-dirs`, for empty files.
        mount_files: Vec<PathBuf>,
        /// Daemons whose files a new checkout receives before this container starts, each with its mount point. A daemon with `keep-files` brings its own.
        inherit_from: BTreeMap<String, PathBuf>,
    }
}

keys! {
    /// A directory that is deleted when the container exits.
    #[implement(Default)]
    #[scalar(path)]
    pub struct StateDirVolumeConfig {
        /// Path within the container's state directory.
        path: PathBuf = "/",
        /// Permissions, which also apply to the host's `state-groups`. Defaults to `0o755`, or to `0o777` if the container may run as a user
        /// other than `user`.
        mode: Option<u32> as MODE,
        /// Owner, as a user ID inside the container. Defaults to the user of the process.
        user: Option<u32> as ID,
        /// Group ID inside the container. Defaults to the group of the process.
        group: Option<u32> as ID,
    }
}

keys! {
    /// An in-memory file system.
    #[implement(Default)]
    pub struct TmpfsVolumeConfig {
        /// Maximum size, in bytes.
        #[key(always_written())]
        size: u64 as SIZE = 100 << 20,
        /// Permissions. Defaults to `0o777`, or to `0o1777` for `/tmp`, `/var/tmp` and `/dev/shm` if the process is not root.
        mode: Option<u32> as MODE,
        /// Owner, as a user ID inside the container. Defaults to root.
        user: Option<u32> as ID,
        /// Group ID inside the container. Defaults to root's group.
        group: Option<u32> as ID,
        /// Directories to create in the volume. They belong to the user and group of the process.
        subdirs: BTreeMap<PathBuf, TmpfsSubdirConfig> as SUBDIRS,
        /// Files to create in the volume, with mode `0o644` and the owner of `subdirs`. Their text can contain template variables and secrets.
        files: BTreeMap<PathBuf, String> as FILES,
    }
}

keys! {
    /// A directory in a `!Tmpfs` volume.
    pub struct TmpfsSubdirConfig {
        /// Permissions of the directory.
        #[key(always_written())]
        mode: u32 as MODE = 0o755,
    }
}

keys! {
    /// How `/etc/resolv.conf` is generated.
    #[implement(Default)]
    pub struct ResolvConfOptions {
        /// Starts from a copy of the host file set in the sandbox's `resolv-conf`.
        copy_from_host: bool = true,
        /// Name servers that replace the copied ones.
        servers: Vec<IpAddr>,
        /// Search domains that replace the copied ones.
        search: Vec<String>,
        /// Resolver options that replace the copied ones, such as `ndots:2`.
        options: Vec<String>,
        /// If `true`, failing to mount the file is an error. If `false`, it is never mounted. By default it is mounted when possible.
        mount: Option<bool>,
    }
}

keys! {
    /// How `/etc/hosts` is generated.
    #[implement(Default)]
    pub struct HostsFileOptions {
        /// Starts from a copy of the host file set in the sandbox's `hosts-file`.
        copy_from_host: bool = true,
        /// Adds an entry for `localhost`. Enabled by default if the host's file is not copied.
        localhost: Option<bool>,
        /// Adds the host's name with its first IPv4 address, or its first IPv6 address if it has no IPv4 address. Enabled by default
        /// if the host's file is not copied.
        public_hostname: Option<bool>,
        /// Maps each alias to a name in the sandbox's `hosts-file`, whose addresses the alias gets. An alias of an unknown name is omitted.
        aliases: BTreeMap<String, String>,
        /// Additional names with their IP addresses.
        extra: BTreeMap<String, String> as ADDRESSES_BY_NAME,
        /// If `true`, failing to mount the file is an error. If `false`, it is never mounted. By default it is mounted when possible.
        mount: Option<bool>,
    }
}

keys! {
    /// Exponential backoff between restarts after failures.
    #[implement(Default)]
    pub struct RestartBackoffConfig {
        /// Maximum restart delay, in seconds. The delay starts at `restart-timeout` and doubles after each failure. 0 disables the
        /// backoff.
        max: u64 as FRACTIONAL_SECONDS = 0,
        /// Maximum random increase of the delay, in percent.
        jitter: u32 as PERCENT = 10,
    }
}

keys! {
    /// The probes that readiness checks and liveness checks have in common.
    #[implement(Default)]
    pub struct ProbeConfig {
        /// TCP port that must accept connections. Only `ready` can combine it with `command`, and then both must pass.
        tcp: Option<String>,
        /// `PORT` or `PORT/PATH` that must respond to an HTTP GET request with a status from 200 to 399.
        http: Option<String>,
        /// Program and arguments of a command that must exit with code 0.
        command: Option<Vec<String>>,
    }
}

keys! {
    /// A readiness check.
    #[implement(Default)]
    #[starts_with(probe: ProbeConfig)]
    pub struct ReadinessCheckConfig {
        /// File that exists once the process is ready.
        file: Option<PathBuf> as ABSOLUTE,
        /// Waits for the process to send `READY=1` to the socket in `NOTIFY_SOCKET`; see sd_notify(3).
        notify: bool,
        /// Time allowed for the process to become ready, in seconds.
        #[key(always_written())]
        timeout: u64 as FRACTIONAL_SECONDS = 60_000,
    }
}

keys! {
    /// A liveness check.
    #[implement(Default)]
    #[starts_with(probe: ProbeConfig)]
    pub struct LivenessCheckConfig {
        /// File that the process must modify regularly.
        file: Option<PathBuf> as ABSOLUTE,
        /// Requires the process to send `WATCHDOG=1` regularly; see sd_notify(3).
        watchdog: bool,
        /// Interval between checks, or maximum interval between `WATCHDOG=1` messages, in seconds.
        #[key(always_written())]
        interval: u32 as WHOLE_SECONDS = 10,
        /// Timeout of one `tcp`, `http` or `command` check, in seconds.
        #[key(always_written())]
        timeout: u32 as WHOLE_SECONDS = 5,
        /// Maximum time since `file` was last modified, in seconds.
        max_age: u32 as WHOLE_SECONDS = 60,
        /// Number of consecutive failed checks after which the process is restarted.
        #[key(always_written())]
        failures: u32 as FAILURES = 3,
        /// Reports the instance as `unhealthy` instead of restarting it, until a check passes again.
        keep_running: bool,
    }
}

impl PersistentVolumeConfig {
    /// Returns the user and group of a new directory.
    pub fn owner(&self) -> (u32, u32) {
        (self.user.unwrap_or(0), self.group.unwrap_or(0))
    }
}

impl LithosVolumeConfig {
    /// Returns the text of each file that lithos writes into this volume.
    pub fn file_templates_mut(&mut self) -> Vec<&mut String> {
        match self {
            LithosVolumeConfig::File(file) => vec![&mut file.content],
            LithosVolumeConfig::Tmpfs(tmpfs) => tmpfs.files.values_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether the volume is a directory that each container gets anew.
    pub fn is_temporary_dir(&self) -> bool {
        matches!(
            self,
            LithosVolumeConfig::Statedir(_) | LithosVolumeConfig::Tmpfs(_) | LithosVolumeConfig::Scratch(_)
        )
    }
}

impl LithosConfigFileKind for LithosContainerConfig {
    const FINGERPRINT_EXCLUDED_KEYS: &'static [&'static str] = &["metadata"];
}

impl LithosContainerConfig {
    /// Reads the container file at `path` in `image`. An invalid file is an error of the kind `InvalidData`.
    pub fn read(image: &ConfinedRootDir, path: impl AsRef<Path>) -> io::Result<LithosContainerConfig> {
        let bytes = read_regular_file(image.open_read(path.as_ref())?)?;
        super::parse(&path.as_ref().display().to_string(), &bytes)
            // The messages of the parser can quote a password.
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the file is invalid"))
    }

    pub fn stop_signal(&self) -> &str {
        match &self.stop_signal {
            Some(StopSignal::Name(name) | StopSignal::Keyword { keyword: name }) => name,
            None => "TERM",
        }
    }

    pub fn kill_timeout(&self) -> Duration {
        self.kill_timeout
            .map_or(DEFAULT_KILL_TIMEOUT, Duration::from_millis)
    }

    /// Returns the probes of the health checks, each with the name of its key.
    pub fn probes(&self) -> impl Iterator<Item = (&'static str, &ProbeConfig)> {
        let ready = self.ready.iter().map(|check| ("ready", &check.probe));
        ready.chain(self.health.iter().map(|check| ("health", &check.probe)))
    }

    pub fn persistent_volumes(&self) -> impl Iterator<Item = (&PathBuf, &PersistentVolumeConfig)> {
        self.volumes.iter().filter_map(|(point, volume)| match volume {
            LithosVolumeConfig::Persistent(volume) => Some((point, volume)),
            _ => None,
        })
    }
}

/// A signal name or number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum StopSignal {
    Name(String),
    /// A name that vagga has chosen. It is written without quotes, as in the images that already run.
    Keyword {
        keyword: String,
    },
}

/// The contents of a `secret-environ-file`: encrypted environment variables by name.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct SecretEnvironFile(
    #[serde(deserialize_with = "deserialize_secret_lists")] pub BTreeMap<String, Vec<String>>,
);

impl HasConfigSchema for SecretEnvironFile {
    const KIND: ConfigValueSchema = SECRETS;
}

impl LithosConfigFileKind for SecretEnvironFile {}

/// One encrypted secret or a list of them. The variants are named `Shell` and `Command` because the schema
/// reuses `ConfigValueSchema::ShellOrCommand` to accept either a string or a list.
#[derive(Deserialize)]
enum SecretStringOrList {
    Shell(String),
    Command(Vec<String>),
}

fn deserialize_secret_lists<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, Vec<String>>, D::Error> {
    let read = BTreeMap::<String, SecretStringOrList>::deserialize(d)?;
    let list = |value| match value {
        SecretStringOrList::Shell(secret) => vec![secret],
        SecretStringOrList::Command(secrets) => secrets,
    };
    Ok(read.into_iter().map(|(k, v)| (k, list(v))).collect())
}
