//! Defines `ContainerSpec`, the complete description from which a container is set up.
//!
//! This module makes no system calls. `lithos_check --explain` prints the spec's `Display` output.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use common::container::MountPlan;
use common::probe::Probe;
use sys::capability::CapabilitySet;
use sys::cgroup::CgroupLimits;
use sys::listen;
use sys::namespace::UserNamespaceIdMap;
use sys::process::name_of_signal;

use crate::config::IoRateLimits;
use crate::config::container::CheckoutConfig;
use crate::knot::message::RunningContainerStatusRecord;
use crate::knot::planning::checks::{
    CheckCommand, LivenessCheckSpec, LivenessMethod, ReadinessCheckSpec, ServiceProbe,
};
use crate::knot::planning::hosts::ContainerDnsSpec;
use crate::knot::planning::private_volume::PrivateVolume;
use crate::knot::setup::sysctl::ContainerHostnameAndSysctls;
use crate::network::BridgeAttachmentSettings;
use crate::policy::EffectiveRlimit;

/// The complete specification of a lithos container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerSpec {
    /// The container name: `SANDBOX/PROCESS.NUMBER` or `SANDBOX/cmd.COMMAND.PID`.
    pub name: String,
    /// The mount plan for the root file system.
    pub root: MountPlan,
    /// Files that are generated for this container and mounted over files in the image.
    pub files: Vec<GeneratedContainerFile>,
    /// Host directories that must exist before the root file system is assembled.
    pub directories: Vec<VolumeDirectorySpec>,
    /// The sources to create for mounts of `root`, by mount point.
    pub private_volumes: BTreeMap<PathBuf, PrivateVolume>,
    /// The hostname and namespaced sysctls.
    pub settings: ContainerHostnameAndSysctls,
    /// The user and group IDs, and their mappings to host IDs.
    pub ids: ContainerUidGidSettings,
    /// The container's main process.
    pub process: ContainerProcessSpec,
    /// Listening sockets to pass to the process.
    pub sockets: Vec<ListenSocketSpec>,
    /// The cgroup resource limits.
    pub limits: CgroupLimits,
    /// Disk I/O limits.
    pub disks: Vec<DiskIoLimit>,
    /// The network mode.
    pub network: ContainerNetworkMode,
    pub dns: Option<ContainerDnsSpec>,
    /// Stop, restart and health check settings.
    pub supervision: ProcessSupervisionSpec,
}

/// A file that lithos generates for a container, such as `/etc/hosts`. It is owned by root and read-only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GeneratedContainerFile {
    /// The file name under which a copy is written to the container's state directory. Instead of having the
    /// file mounted, an image can contain a symlink to that copy.
    pub name: &'static str,
    /// The path in the image to mount the file on. If `None`, only the copy in the state directory is
    /// written.
    pub target: Option<PathBuf>,
    /// Permission bits.
    pub mode: u32,
    pub content: Vec<u8>,
}

/// A host directory that is created for a volume if it is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeDirectorySpec {
    /// Trusted base directory on the host. Symlinks in `path` cannot escape it.
    pub beneath: PathBuf,
    /// Path relative to `beneath`.
    pub path: PathBuf,
    /// Permission bits.
    pub mode: u32,
    /// Owner, as a host user ID.
    pub uid: u32,
    /// Group, as a host group ID.
    pub gid: u32,
    /// Whether to apply the owner and mode even if the directory already exists.
    pub reset_if_exists: bool,
    /// Host IDs of additional users who get write access.
    pub writers: Vec<u32>,
    /// The path in the image that is copied into a missing or empty volume.
    pub seed: Option<PathBuf>,
    pub checkout: Option<CheckoutConfig>,
    /// Whether missing parent directories get `uid` and `gid` too.
    pub owns_parents: bool,
}

/// An I/O rate limit for the block device that holds a host path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskIoLimit {
    /// Trusted base path on the host.
    pub beneath: PathBuf,
    /// Path relative to `beneath`. Symlinks in this path cannot escape `beneath`. `None` means `beneath`
    /// itself, which may be a block device.
    pub path: Option<PathBuf>,
    /// Maximum bytes and operations per second.
    pub rates: IoRateLimits,
}

/// The user and group of a container's process, and the ID mappings of its user namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerUidGidSettings {
    /// User ID inside the container.
    pub uid: u32,
    /// Group ID inside the container.
    pub gid: u32,
    /// Supplementary group IDs inside the container.
    pub groups: Vec<u32>,
    /// User ID mappings. Empty if the container has no user namespace.
    pub uid_map: UserNamespaceIdMap,
    /// Group ID mappings of the user namespace.
    pub gid_map: UserNamespaceIdMap,
}

impl ContainerUidGidSettings {
    /// Returns `true` if the container has its own user namespace.
    pub fn is_mapped(&self) -> bool {
        !self.uid_map.0.is_empty() || !self.gid_map.0.is_empty()
    }

    /// Returns the IDs of the container's root user and group. Where the user namespace does not map them, returns
    /// those of the process.
    pub fn root_or_process(&self) -> (u32, u32) {
        (
            self.outside_uid(0).map_or(self.uid, |_| 0),
            self.outside_gid(0).map_or(self.gid, |_| 0),
        )
    }

    /// Maps a container user ID to its host user ID.
    pub fn outside_uid(&self, uid: u32) -> Option<u32> {
        to_host_id(self.is_mapped(), &self.uid_map, uid)
    }

    /// Maps a container group ID to its host group ID.
    pub fn outside_gid(&self, gid: u32) -> Option<u32> {
        to_host_id(self.is_mapped(), &self.gid_map, gid)
    }
}

fn to_host_id(mapped: bool, map: &UserNamespaceIdMap, id: u32) -> Option<u32> {
    if mapped { map.to_outside(id) } else { Some(id) }
}

/// The program, environment and privileges of a container's main process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerProcessSpec {
    /// Path of the program, which is also passed as `argv[0]`.
    pub program: String,
    /// Command-line arguments, excluding `argv[0]`.
    pub arguments: Vec<String>,
    /// The arguments for logs and messages. They contain no secrets and no arguments of a one-off command.
    pub loggable_arguments: Vec<String>,
    /// Whether the process is PID 1 of a nested PID namespace.
    pub is_pid1: bool,
    /// Whether `/proc/1/fd` shows the descriptors of this process, although it is not PID 1.
    pub covers_init_descriptors: bool,
    /// Environment variables, in the order in which they are passed.
    pub environment: Vec<(String, String)>,
    /// Names of the environment variables that are set to the process's PID inside the container.
    pub pid_variables: Vec<String>,
    /// Working directory.
    pub workdir: PathBuf,
    /// Soft limit for `RLIMIT_NOFILE`.
    pub open_files: u64,
    /// Hard limit for `RLIMIT_NOFILE`. The container still starts if this limit cannot be reached, provided
    /// that the soft limit can.
    pub open_files_hard_limit: u64,
    /// Soft and hard `RLIMIT_CORE` in bytes. 0 disables core dumps, and `None` keeps the inherited limit.
    pub core: Option<u64>,
    /// The `rlimits` of the container file. They replace the limits above.
    pub rlimits: Vec<EffectiveRlimit>,
    pub umask: Option<u32>,
    /// The capabilities of the process. If the process does not run as root, it gets them only if the
    /// `ambient` field is set.
    pub capabilities: CapabilitySet,
    /// Whether a non-root process receives `capabilities` as ambient capabilities.
    pub ambient: bool,
    /// Whether to install the seccomp filter.
    pub seccomp: bool,
    /// Whether the process inherits the caller's stdout and stderr.
    pub interactive: bool,
    /// Whether the standard streams of a daemon are a pseudo-terminal.
    pub has_tty: bool,
    /// Whether a read from a daemon's stdin blocks instead of returning the end of the input.
    pub keeps_stdin_open: bool,
    /// File inside the container that receives stdout and stderr.
    pub output: Option<PathBuf>,
}

impl ContainerProcessSpec {
    /// Returns the spec of a program that runs beside this process, with its settings.
    pub fn for_other_program(&self, program: &str, arguments: &[String]) -> ContainerProcessSpec {
        ContainerProcessSpec {
            program: program.into(),
            arguments: arguments.to_vec(),
            loggable_arguments: Vec::new(),
            is_pid1: false,
            covers_init_descriptors: false,
            pid_variables: Vec::new(),
            output: None,
            ..self.clone()
        }
    }

    /// Returns whether the process changes `/proc` before it executes the program, which needs `CAP_SYS_ADMIN`.
    pub fn mounts_before_exec(&self) -> bool {
        self.is_pid1 || self.covers_init_descriptors
    }

    fn variable(&self, name: &str) -> Option<&(String, String)> {
        self.environment.iter().find(|(other, _)| other == name)
    }

    /// Sets environment variables, except for the reserved ones that lithos sets itself.
    pub fn set_environment(&mut self, variables: Vec<(String, String)>) {
        for (name, value) in variables {
            if name == "LITHOS_NAME" || name == "LITHOS_CONFIG" || self.pid_variables.contains(&name) {
                continue;
            }
            self.environment.retain(|(other, _)| *other != name);
            self.environment.push((name, value));
        }
    }
}

/// A listening socket to open for a container's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenSocketSpec {
    /// File descriptor number in the process.
    pub fd: i32,
    /// The address to listen on.
    pub address: SocketAddr,
    /// Socket options.
    pub options: listen::TcpListenOptions,
    /// Whether the socket is in the container's network namespace rather than the host's.
    pub inside: bool,
}

/// The network mode of a lithos container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerNetworkMode {
    /// The container shares the host's network namespace.
    Host,
    /// A separate network namespace with only a loopback interface.
    Loopback,
    /// A separate network namespace that is attached to a bridge. The second field is the
    /// `after-setup-command`, an operator-defined command that runs once the network is connected. It is
    /// empty if none is configured.
    Bridged(BridgeAttachmentSettings, Vec<String>),
}

/// Open requests delay the stop signal by at most this time.
const MAX_REQUEST_DRAIN_TIME: Duration = Duration::from_secs(30);

/// The stop, restart and health check settings of a container's process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessSupervisionSpec {
    /// The signal that requests a graceful stop.
    pub stop_signal: i32,
    /// Grace period between the stop signal and SIGKILL.
    pub kill_timeout: Duration,
    /// Delay between a stop request and the stop signal.
    pub drain_timeout: Duration,
    /// Whether the container's connections shorten or extend `drain_timeout`.
    pub drains_requests: bool,
    /// Whether a failed liveness check is reported instead of stopping the process.
    pub reports_health: bool,
    /// Whether a failed process is restarted in the same container.
    pub restart_in_place: bool,
    /// Minimum interval between two starts of the process in the same container.
    pub restart_timeout: Duration,
    /// Exit codes that do not count as failures.
    pub normal_exit_codes: BTreeSet<u8>,
    /// The readiness check.
    pub ready: Option<ReadinessCheckSpec>,
    /// The liveness check, which runs once the process is ready.
    pub health: Option<LivenessCheckSpec>,
    pub post_start: Vec<CheckCommand>,
    /// These hooks have a `kill_timeout` of their own.
    pub pre_stop: Vec<CheckCommand>,
}

impl ProcessSupervisionSpec {
    /// Returns the longest delay between a stop request and the stop signal.
    pub fn max_drain_time(&self) -> Duration {
        if self.drains_requests {
            self.drain_timeout.max(MAX_REQUEST_DRAIN_TIME)
        } else {
            self.drain_timeout
        }
    }

    /// Returns the maximum interval between `WATCHDOG=1` messages, if the liveness check is a watchdog.
    pub fn watchdog(&self) -> Option<Duration> {
        let health = self.health.as_ref()?;
        (health.method == LivenessMethod::Watchdog).then_some(health.interval)
    }

    /// Returns the probes of both health checks.
    pub fn probes_mut(&mut self) -> impl Iterator<Item = &mut ServiceProbe> {
        let liveness = match self.health.as_mut().map(|health| &mut health.method) {
            Some(LivenessMethod::Probe(probe)) => Some(probe),
            _ => None,
        };
        self.ready
            .iter_mut()
            .flat_map(|ready| &mut ready.probes)
            .chain(liveness)
    }

    /// Returns the state that is written to disk for `lithos_tree` when the container starts, such as its
    /// kill timeout.
    pub fn initial_runtime_state(&self) -> RunningContainerStatusRecord {
        let periods = if self.pre_stop.is_empty() { 1 } else { 2 };
        RunningContainerStatusRecord {
            kill_timeout: self.max_drain_time() + self.kill_timeout * periods,
            reports_health: self.reports_health,
            drains_requests: self.drains_requests,
            ..RunningContainerStatusRecord::default()
        }
    }
}

impl ContainerSpec {
    /// Sets environment variables for the main process, its hooks and the commands of its health checks.
    pub fn set_environment(&mut self, variables: Vec<(String, String)>) {
        for probe in self.supervision.probes_mut() {
            if let Probe::Command(command) = probe {
                command.process.set_environment(variables.clone());
            }
        }
        for hook in self
            .supervision
            .post_start
            .iter_mut()
            .chain(&mut self.supervision.pre_stop)
        {
            // A hook's own value takes precedence.
            let is_inherited =
                |(name, _): &&(String, String)| hook.process.variable(name) == self.process.variable(name);
            let inherited = variables.iter().filter(is_inherited).cloned().collect();
            hook.process.set_environment(inherited);
        }
        self.process.set_environment(variables);
    }
}

impl fmt::Display for ContainerSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "container {}", self.name)?;
        for directory in &self.directories {
            writeln!(f, "{directory}")?;
        }
        write!(f, "{}", self.root)?;
        for (point, volume) in &self.private_volumes {
            let PrivateVolume::Tmpfs(tmpfs) = volume else {
                continue;
            };
            for (path, mode) in &tmpfs.subdirs {
                writeln!(f, "subdir {} mode={mode:o}", point.join(path).display())?;
            }
            for path in tmpfs.files.keys() {
                writeln!(f, "file {} in memory", point.join(path).display())?;
            }
        }
        for file in &self.files {
            writeln!(f, "{file}")?;
        }
        write!(f, "{}{}{}", self.settings, self.ids, self.process)?;
        for socket in &self.sockets {
            writeln!(f, "{socket}")?;
        }
        writeln!(f, "limits {}", format_limits(&self.limits))?;
        for disk in &self.disks {
            writeln!(f, "{disk}")?;
        }
        writeln!(f, "network {}", self.network)?;
        write!(f, "{}", self.supervision)
    }
}

impl fmt::Display for VolumeDirectorySpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VolumeDirectorySpec {
            beneath,
            path,
            mode,
            uid,
            gid,
            reset_if_exists: always,
            writers,
            seed,
            ..
        } = self;
        let path = path.strip_prefix("/").unwrap_or(path).display();
        let when = if *always { "" } else { " if missing" };
        let others = match writers.as_slice() {
            [] => String::new(),
            [only] => format!(", {only} may write"),
            [first, .., last] => format!(", {first} to {last} may write"),
        };
        write!(
            f,
            "directory {}//{path} mode={mode:o} uid={uid} gid={gid}{when}{others}",
            beneath.display()
        )?;
        seed.iter()
            .try_for_each(|seed| write!(f, ", seeded from {}", seed.display()))
    }
}

impl fmt::Display for DiskIoLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "I/O limits for the disk that holds {}", self.beneath.display())?;
        if let Some(path) = self.path.as_ref().filter(|path| !path.as_os_str().is_empty()) {
            write!(f, "//{}", path.strip_prefix("/").unwrap_or(path).display())?;
        }
        let rates = [
            ("read-bytes", self.rates.read_bytes),
            ("write-bytes", self.rates.write_bytes),
            ("read-operations", self.rates.read_operations),
            ("write-operations", self.rates.write_operations),
        ];
        for (name, rate) in rates {
            if let Some(rate) = rate {
                write!(f, " {name}={rate}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for GeneratedContainerFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.content.len();
        match &self.target {
            Some(target) => write!(f, "file {} generated ro bytes={bytes}", target.display()),
            None => write!(f, "file {} in the state directory, bytes={bytes}", self.name),
        }
    }
}

impl fmt::Display for ContainerUidGidSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format_id = |id: Option<u32>| id.map_or("not mapped".into(), |id| id.to_string());
        let (uid, gid) = (self.outside_uid(self.uid), self.outside_gid(self.gid));
        writeln!(f, "user {} (outside {})", self.uid, format_id(uid))?;
        write!(f, "group {} (outside {}) ", self.gid, format_id(gid))?;
        match self.groups.as_slice() {
            [] => writeln!(f, "no supplementary groups")?,
            groups => writeln!(f, "supplementary groups {groups:?}")?,
        }
        for (name, map) in [("uid-map", &self.uid_map), ("gid-map", &self.gid_map)] {
            for line in map.to_string().lines() {
                writeln!(f, "{name} {line}")?;
            }
        }
        Ok(())
    }
}

/// Prints the environment variables without redaction. This is safe because the spec contains no secrets.
/// Secrets are decrypted and added only when the container starts.
impl fmt::Display for ContainerProcessSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "run {:?}", self.program)?;
        for argument in &self.loggable_arguments {
            write!(f, " {argument:?}")?;
        }
        writeln!(f, "\nworkdir {}", self.workdir.display())?;
        for (name, value) in &self.environment {
            writeln!(f, "environ {name}={value:?}")?;
        }
        for name in &self.pid_variables {
            writeln!(f, "environ {name}=(process id)")?;
        }
        let suffix = if self.ambient { " ambient" } else { "" };
        writeln!(f, "capabilities {}{suffix}", self.capabilities)?;
        writeln!(f, "no-new-privileges yes")?;
        writeln!(f, "seccomp {}", if self.seccomp { "default" } else { "off" })?;
        write!(f, "open-files {}", self.open_files)?;
        if self.open_files_hard_limit > self.open_files {
            writeln!(f, " hard={}", self.open_files_hard_limit)?
        } else {
            writeln!(f)?
        }
        if let Some(bytes) = self.core {
            writeln!(f, "core-dump bytes={bytes}")?;
        }
        for limit in &self.rlimits {
            writeln!(f, "{limit}")?;
        }
        if let Some(mask) = self.umask {
            writeln!(f, "umask {mask:04o}")?;
        }
        if self.is_pid1 {
            writeln!(f, "pid 1 of a nested namespace")?;
        }
        match (&self.output, self.interactive) {
            (_, true) => writeln!(f, "output to the caller"),
            (Some(file), _) => writeln!(f, "output {}", file.display()),
            (None, _) => writeln!(f, "output to the sandbox's log"),
        }
    }
}

impl fmt::Display for ListenSocketSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let network = if self.inside { "container" } else { "host" };
        let backlog = self.options.backlog;
        write!(
            f,
            "listen {} fd={} backlog={backlog} network={network}",
            self.address, self.fd
        )
    }
}

impl fmt::Display for ContainerNetworkMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ContainerNetworkMode::Host => f.write_str("host"),
            ContainerNetworkMode::Loopback => f.write_str("loopback only"),
            ContainerNetworkMode::Bridged(a, _) => {
                write!(
                    f,
                    "bridge={} address={}/{}",
                    a.bridge, a.address.ip, a.address.prefix
                )?;
                match a.gateway {
                    Some(gateway) => write!(f, " gateway={gateway}"),
                    None => Ok(()),
                }
            }
        }
    }
}

impl fmt::Display for ProcessSupervisionSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "stop signal={} kill-timeout={:?}",
            name_of_signal(self.stop_signal),
            self.kill_timeout
        )?;
        if self.restart_in_place {
            writeln!(f, "restart in place, at most every {:?}", self.restart_timeout)?;
        }
        if let Some(ready) = &self.ready {
            writeln!(f, "ready {ready}")?;
        }
        if let Some(health) = &self.health {
            writeln!(f, "health {health}")?;
        }
        Ok(())
    }
}

fn format_limits(format_limits: &CgroupLimits) -> String {
    let all = [
        ("memory", format_limits.memory),
        ("memory-high", format_limits.memory_high),
        ("memory-swap", format_limits.memory_swap),
        ("cpu-shares", format_limits.cpu_shares),
        ("cpu-quota-us", format_limits.cpu_quota),
        ("pids", format_limits.pids),
        ("io-weight", format_limits.io_weight),
    ];
    let set: Vec<String> = all
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)))
        .collect();
    if set.is_empty() {
        "none".into()
    } else {
        set.join(" ")
    }
}
