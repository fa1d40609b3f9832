//! Types for the `commands:` section of `vagga.yaml`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use common::config::keys::{HasConfigSchema, keys, split};
use common::config::schema::{
    ABSOLUTE, ConfigKeyDefault, ConfigKeySchema, ConfigStructSchema, ConfigValueSchema, RELATIVE,
    YamlTagSchema,
};
use common::daemon::http_check::HttpCheckTarget;
use common::dns::resolv_conf::ResolverOverrides;
use common::lithos_config::rlimits::RlimitConfig;
use serde_derive::{Deserialize, Serialize};
use sys::capability::CapabilitySet;
use sys::time::duration_as_millis;
use vagga_base::ids::configured_range::ConfiguredIdRange;

use super::volume::VaggaVolumeConfig;

keys! {
    /// A command. The tag selects its kind.
    pub enum ProjectCommandConfig {
        /// Runs a process in a container.
        Command(ContainerCommandConfig as COMMAND),
        /// Runs a group of services together.
        Supervise(ServiceGroupConfig as SUPERVISE),
        /// Runs a process outside the project's containers, where it can call `vagga _capsule`.
        CapsuleCommand(CapsuleCommandConfig as CAPSULE),
    }
}

keys! {
    /// A service of a `!Supervise` group. The tag selects its kind.
    pub enum ServiceCommandConfig {
        /// Runs a process in a container.
        Command(ContainerCommandConfig as CHILD),
        /// Runs a process in the network namespace of the group's bridge, where it can reach all services.
        BridgeCommand(ContainerCommandConfig as BRIDGE),
    }
}

/// The keys of `CommonCommandOptions`, split into two lists. Every command and service accepts the first
/// list. The second list holds the `options` key, which services do not accept.
const COMMON_KEYS: (&[ConfigKeySchema], &[ConfigKeySchema]) = split(CommonCommandOptions::KEYS, "options");
/// The keys of `ContainerCommandConfig`, split into general process keys and service-only keys.
const PROCESS_KEYS: (&[ConfigKeySchema], &[ConfigKeySchema]) = split(ContainerCommandConfig::KEYS, "after");
/// The keys that only services accept, split into two lists. Every service accepts the first list. The second
/// list holds the `network` key, which a `!BridgeCommand` service does not accept.
const SERVICE_KEYS: (&[ConfigKeySchema], &[ConfigKeySchema]) = split(PROCESS_KEYS.1, "network");

const COMMAND: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[CommonCommandOptions::KEYS, PROCESS_KEYS.0],
    scalar: None,
});
const SUPERVISE: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[CommonCommandOptions::KEYS, ServiceGroupConfig::KEYS],
    scalar: None,
});
const CAPSULE: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[CommonCommandOptions::KEYS, CapsuleCommandConfig::KEYS],
    scalar: None,
});
const CHILD: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[COMMON_KEYS.0, ContainerCommandConfig::KEYS],
    scalar: None,
});
const BRIDGE: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[COMMON_KEYS.0, PROCESS_KEYS.0, SERVICE_KEYS.0],
    scalar: None,
});

/// The value of a `run` key: the script or program that a command executes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandScriptOrArgv {
    /// A script for the container's shell (a scalar in YAML).
    Shell(String),
    /// A program and its fixed arguments (a sequence in YAML).
    Command(Vec<String>),
    /// The image's own entrypoint and command (`!Image` in YAML).
    Image(ImageEntrypointOptions),
}

impl HasConfigSchema for CommandScriptOrArgv {
    const KIND: ConfigValueSchema = ConfigValueSchema::ShellOrCommand;
}

keys! {
    /// Runs the image's own entrypoint and command, with its working directory and user. The container must be
    /// built with `!FromImage` or `!Dockerfile`.
    #[derive(Default, Eq)]
    pub struct ImageEntrypointOptions {
        /// Overrides the image's entrypoint. If this is set, the image's command is ignored.
        entrypoint: Option<Vec<String>>,
        /// Overrides the image's command, which is passed to the entrypoint. Command-line arguments override both.
        command: Option<Vec<String>>,
        /// Overrides the image's user. Write `USER` or `USER:GROUP`, with numeric IDs or names from the image.
        user: Option<String>,
        /// Does not mount the project at `/work`. Volumes can still mount project files.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        hide_project: bool,
        /// Maps a non-root user to your host user if the command mounts a project directory with `!BindRW`, so
        /// that it can write there.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        map_user: bool,
    }
}

/// Schema of the `run` key for a process in a container. In addition to a script or an argument list, the key
/// accepts `!Image`.
const RUN: ConfigValueSchema = ConfigValueSchema::Or(
    &CommandScriptOrArgv::KIND,
    &[YamlTagSchema {
        tag: "Image",
        kind: ImageEntrypointOptions::KIND,
        doc: "Runs the image's own entrypoint and command.",
    }],
);

keys! {
    /// Whether the root file system is read-only, or a writable copy that is discarded on exit.
    pub enum RootfsWriteMode = read_only | transient_hard_link_copy;
}

keys! {
    /// Whether PID 1 is vagga or the command itself. vagga waits either for the command or for all processes.
    pub enum Pid1Mode = wait | wait_all_children | exec;
}

keys! {
    /// Whether the group stops when any service exits, when one fails, or only when all have exited.
    pub enum ServiceGroupStopMode = stop_on_failure | wait_all_successful | keep_running;
}

keys! {
    /// Restart policy of a service.
    pub enum ServiceRestartPolicy = never | on_failure | always;
}

const DIGITS: ConfigValueSchema = ConfigValueSchema::Digits;

keys! {
    /// Keys shared by all kinds of commands.
    #[derive(Default)]
    pub struct CommonCommandOptions {
        /// Description shown in the command list and by `vagga NAME --help`.
        description: Option<String>,
        /// Heading under which the command is listed. Commands without a heading come first.
        group: Option<String>,
        /// Alternative names. If two commands have the same alias, the first one gets it.
        aliases: Vec<String>,
        /// Commands to run before this one.
        prerequisites: Vec<String>,
        /// Message printed to stderr after the command starts.
        banner: Option<String>,
        /// Seconds to wait before printing the banner. It is not printed if the command has already failed.
        banner_delay: Option<u32>,
        /// Message printed after the command succeeds. It has no effect on individual services of a group.
        epilog: Option<String>,
        /// Tags for selecting services with `--only` and `--exclude`.
        tags: Vec<String>,
        /// Name of a symlink that runs this command directly. Create it with `vagga update_symlinks`.
        symlink_name: Option<String>,
        /// Runs the command with only a loopback interface. The services of a group share one isolated network.
        isolate_network: bool,
        /// Warns if `fs.inotify.max_user_watches` is below this value.
        expect_inotify_limit: Option<u64> as DIGITS,
        /// Address such as `127.0.0.1:8080`. vagga listens on it and passes the socket as file descriptor 3. The
        /// socket is on the host's network, even with `isolate-network`.
        pass_tcp_socket: Option<String>,
        /// Usage text in docopt format that defines the command's options and arguments. Not available for
        /// services.
        options: Option<String>,
    }
}

/// Schema of a command's user or group ID. The upper limit is part of the `vagga.yaml` format.
const ID: ConfigValueSchema = ConfigValueSchema::Number { min: 0, max: 1 << 30 };
const IDS: ConfigValueSchema = ConfigValueSchema::List(&ID);

keys! {
    /// A process in a container. `after` and the keys that follow it apply only to services of a group.
    pub struct ContainerCommandConfig {
        /// Container to run in. It is built first if necessary.
        container: String,
        /// Shell script, or a list of the program and its arguments. `!Image` runs the image's own command.
        run: CommandScriptOrArgv as RUN,
        /// Passes command-line arguments to the command; a script receives them as `"$@"`. Defaults to true if
        /// `run` is a list and false if it is a string.
        accepts_arguments: Option<bool>,
        /// Working directory, either relative to the project root or an absolute path in the container. Defaults to
        /// the directory where you ran vagga.
        work_dir: Option<PathBuf>,
        /// Environment variables. They override those of the container.
        environ: BTreeMap<String, String>,
        /// Volumes by mount point. They override those of the container.
        volumes: BTreeMap<PathBuf, VaggaVolumeConfig>,
        /// `transient-hard-link-copy` makes the root file system writable. Changes are discarded on exit.
        write_mode: RootfsWriteMode,
        /// User ID inside the container. ID 0 maps to your user on the host.
        user_id: u32 as ID = 0,
        /// Group ID inside the container.
        group_id: u32 as ID = 0,
        /// Supplementary group IDs.
        supplementary_gids: Vec<u32> as IDS,
        /// Container user ID that owns the files the program creates; 0 is your user on the host. Defaults to
        /// `user-id`.
        external_user_id: Option<u32> as ID,
        /// `wait`: the container exits when the program exits. `wait-all-children`: it exits when the last process
        /// exits. `exec`: the program runs as PID 1.
        pid1mode: Pid1Mode,
        /// Services that must be ready or healthy before this one starts.
        #[serde(default)]
        after: Vec<String>,
        /// Services that must have started before this one starts. They need not be ready or healthy.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        after_start: Vec<String>,
        /// Services from `after` or `after-start`. If you restart or recreate one of them, this service restarts too.
        /// Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        restart_with: Vec<String>,
        /// Readiness check: one of `tcp`, `http`, `file` and `command`. Without a check, the service is ready as soon as it
        /// starts.
        ready: Option<Box<ServiceReadinessCheck>>,
        /// Liveness check: one of `tcp`, `http` and `command`. It runs once the service is ready, and the service is
        /// killed if the check keeps failing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        health: Option<Box<ServiceLivenessCheck>>,
        /// Docker-style health check, instead of `ready` and `health`. It marks the service as healthy or
        /// unhealthy, and never stops it. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        healthcheck: Option<Box<ServiceHealthcheckConfig>>,
        /// Marks a one-off job, such as a migration. Services that depend on it start after it exits with code 0,
        /// and the group keeps running.
        #[serde(default)]
        job: bool,
        /// Whether to restart the service when it exits.
        #[serde(default)]
        restart: ServiceRestartPolicy,
        /// Signal that stops the service. Defaults to the image's `STOPSIGNAL` for `run: !Image`, or else to
        /// SIGTERM. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stop_signal: Option<String>,
        /// Time between the stop signal and SIGKILL. Defaults to 10 seconds, or to the group's
        /// `kill-unresponsive-after` if that is longer. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Option::is_none", with = "optional_millis")]
        stop_timeout: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Limits the capabilities of the service to those in this list, such as `chown`. The list grants none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        capabilities: Option<Vec<String>>,
        /// Kernel parameters of the service's IPC namespace and, with `network`, of its network namespace.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        sysctls: BTreeMap<String, String>,
        /// Disables setuid programs and file capabilities, as production always does.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        no_new_privileges: bool,
        /// Resource limits by name, such as `nofile`. A value above your own hard limit is lowered to that limit.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        ulimits: BTreeMap<String, RlimitConfig>,
        /// Maximum number of automatic restarts after you start the service. Defaults to no limit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        max_restarts: Option<u32>,
        /// Environment variables of the image that the service does not get.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unset_environ: Vec<String>,
        /// Connects stdout and stderr to a pseudo-terminal, so that programs do not buffer their output.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        tty: bool,
        /// Keeps stdin open without any input, for programs that exit at the end of their input.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        stdin_open: bool,
        /// Rules that `--watch` applies when project files change. Requires `mode: keep-running`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        watch: Vec<ServiceWatchRule>,
        /// Gives the service its own network namespace and IP address.
        network: Option<ServiceNetworkConfig>,
        ..common: CommonCommandOptions,
    }
}

impl ServiceNetworkConfig {
    pub fn resolver_overrides(&self) -> ResolverOverrides {
        ResolverOverrides {
            servers: self.dns.clone(),
            search: self.dns_search.clone(),
            options: self.dns_opt.clone(),
        }
    }
}

keys! {
    /// Network settings of a service.
    pub struct ServiceNetworkConfig {
        /// IP address, from 172.23.0.1 to 172.23.0.253.
        ip: String,
        /// Hostname. Defaults to the name of the service.
        hostname: Option<String>,
        /// Additional host names with their IP addresses, such as aliases of this service. All services of the
        /// group resolve them. In a `keep-running` group, the address `host-gateway` stands for the host.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        hosts: BTreeMap<String, String>,
        /// Names of networks. Two services that both list networks reach each other only if they share one.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        networks: Vec<String>,
        /// Lets the service connect only to other services, and not to the host or the internet.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        internal: bool,
        /// Port forwarding, from host ports to ports of the service.
        ports: BTreeMap<u16, u16>,
        /// Host ports from `ports` that other devices can reach. They listen on 0.0.0.0 instead of 127.0.0.1.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        public_ports: Vec<u16>,
        /// Like `ports`, for UDP.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        udp_ports: BTreeMap<u16, u16>,
        /// Like `public-ports`, for `udp-ports`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        public_udp_ports: Vec<u16>,
        /// Name servers that replace the host's.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        dns: Vec<std::net::IpAddr>,
        /// Search domains that replace the host's.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        dns_search: Vec<String>,
        /// Resolver options that replace the host's, such as `ndots:2`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        dns_opt: Vec<String>,
    }
}

keys! {
    /// The reaction of `--watch` to changed files.
    pub struct ServiceWatchRule {
        /// File or directory to watch, relative to the project.
        path: PathBuf as RELATIVE,
        /// Path in the service to which changes are copied. Nothing is copied back.
        target: Option<PathBuf> as ABSOLUTE,
        /// Patterns of files to skip, relative to `path`. The image's `.dockerignore` also applies.
        ignore: Vec<String>,
        /// If set, only the files that match these patterns are watched.
        include: Vec<String>,
        /// Also copies all files when the watch starts.
        initial_sync: bool,
        /// Program and arguments to run in the service after a change.
        exec: Vec<String>,
        /// Restarts the service after a change.
        restart: bool,
        /// Rebuilds the image and recreates the service after a change.
        rebuild: bool,
    }
}

/// Allowed range of the readiness check timeout, in milliseconds.
const TIMEOUT: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 1,
    max: 86_400_000,
};
const PERIOD: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 0,
    max: 86_400_000,
};
const FAILURES: ConfigValueSchema = ConfigValueSchema::Number { min: 1, max: 1000 };
const INTERVAL: ConfigValueSchema = ConfigValueSchema::Duration { min: 10, max: 60_000 };

keys! {
    /// Readiness check of a service. Set exactly one of `tcp`, `http`, `file` and `command`.
    pub struct ServiceReadinessCheck {
        /// Port or `ADDRESS:PORT` that must accept TCP connections.
        tcp: Option<String>,
        /// `PORT` or `PORT/PATH` that must respond to an HTTP GET request with a status from 200 to 399.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        http: Option<String>,
        /// Path that must exist in the service's container.
        file: Option<PathBuf> as ABSOLUTE,
        /// Command that must exit with code 0 in the service's container.
        command: Option<CommandScriptOrArgv>,
        /// The service fails if it is not ready within this time.
        #[serde(with = "duration_as_millis")]
        timeout: Duration as TIMEOUT = 60_000,
        /// Maximum interval between two checks.
        #[serde(with = "duration_as_millis")]
        interval: Duration as INTERVAL = 250,
    }
}

keys! {
    /// Liveness check of a service. Set exactly one of `tcp`, `http` and `command`.
    pub struct ServiceLivenessCheck {
        /// Port or `ADDRESS:PORT` that must accept TCP connections.
        tcp: Option<String>,
        /// `PORT` or `PORT/PATH` that must respond to an HTTP GET request with a status from 200 to 399.
        http: Option<String>,
        /// Command that must exit with code 0 in the service's container.
        command: Option<CommandScriptOrArgv>,
        /// Interval between two checks.
        #[serde(with = "duration_as_millis")]
        interval: Duration as TIMEOUT = 10_000,
        /// Timeout of one check.
        #[serde(with = "duration_as_millis")]
        timeout: Duration as TIMEOUT = 5000,
        /// Number of consecutive failed checks after which the service is killed.
        failures: u32 as FAILURES = 3,
    }
}

keys! {
    /// Docker-style health check of a service. With `run: !Image`, the image's `HEALTHCHECK` provides the
    /// keys that are not set.
    #[derive(Default)]
    pub struct ServiceHealthcheckConfig {
        /// Command that must exit with code 0 in the service's container.
        command: Option<CommandScriptOrArgv>,
        /// Time before the first check, and between two checks. Defaults to 30 seconds.
        #[serde(default, with = "optional_millis")]
        interval: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Timeout of one check. Defaults to 30 seconds.
        #[serde(default, with = "optional_millis")]
        timeout: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Number of consecutive failed checks after which the service is unhealthy. Defaults to 3.
        retries: Option<u32>,
        /// Time after the start in which failed checks do not count. The first successful check ends it.
        #[serde(default, with = "optional_millis")]
        start_period: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Replaces `interval` during the start period. Defaults to 5 seconds.
        #[serde(default, with = "optional_millis")]
        start_interval: Option<Duration> as PERIOD = ConfigKeyDefault::Null,
        /// Disables the check, including the image's.
        disable: bool,
    }
}

impl ContainerCommandConfig {
    /// Returns whether `capabilities` lacks a capability that root has in production.
    pub fn limits_production_capabilities(&self) -> bool {
        let allowed = self.capabilities.as_ref().map(CapabilitySet::from_names);
        allowed.is_some_and(|set| !set.is_ok_and(|set| set.contains(CapabilitySet::CONTAINER_ROOT)))
    }

    /// Returns the services in `after` and `after-start`.
    pub fn dependencies(&self) -> impl Iterator<Item = &String> {
        self.after.iter().chain(&self.after_start)
    }
}

impl ServiceReadinessCheck {
    /// Returns the port or `ADDRESS:PORT` to which a `tcp` or `http` check connects.
    pub fn endpoint(&self) -> Option<String> {
        let http_port = || {
            Some(
                self.http
                    .as_ref()?
                    .parse::<HttpCheckTarget>()
                    .ok()?
                    .port
                    .to_string(),
            )
        };
        self.tcp.clone().or_else(http_port)
    }
}

/// Like `duration_as_millis`, for an optional key.
mod optional_millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        duration.map(sys::time::millis).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(Duration::from_millis))
    }
}

const KILL_TIMEOUT_SECS: ConfigValueSchema = ConfigValueSchema::Number { min: 1, max: 86400 };

keys! {
    /// A group of services that run together.
    pub struct ServiceGroupConfig {
        /// Services by name: `!Command` or `!BridgeCommand`.
        children: BTreeMap<String, ServiceCommandConfig>,
        /// `stop-on-failure` stops the group when any service exits. `wait-all-successful` stops it only when a
        /// service fails. `keep-running` leaves the other services running, as Docker Compose does.
        mode: ServiceGroupStopMode,
        /// Seconds to wait for services to stop before killing them with SIGKILL.
        kill_unresponsive_after: u32 as KILL_TIMEOUT_SECS = 2,
        ..common: CommonCommandOptions,
    }
}

const DEFAULT_ID_RANGE: ConfigKeyDefault = ConfigKeyDefault::Ids(65536);

keys! {
    /// A process that runs outside the project's containers.
    pub struct CapsuleCommandConfig {
        /// Shell script, or a list of the program and its arguments.
        run: CommandScriptOrArgv,
        /// Passes command-line arguments to the command; a script receives them as `"$@"`. Defaults to true if
        /// `run` is a list and false if it is a string.
        accepts_arguments: Option<bool>,
        /// Working directory, either relative to the project root or absolute. Defaults to the directory where you
        /// ran vagga.
        work_dir: Option<PathBuf>,
        /// Environment variables.
        environ: BTreeMap<String, String>,
        /// User IDs to map for the command.
        uids: Vec<ConfiguredIdRange> = DEFAULT_ID_RANGE,
        /// Group IDs to map for the command.
        gids: Vec<ConfiguredIdRange> = DEFAULT_ID_RANGE,
        ..common: CommonCommandOptions,
    }
}

/// The default `stop-timeout`, which is the same as in Docker.
pub const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(10);

impl ServiceGroupConfig {
    /// Returns the time between the stop signal and SIGKILL for one of the group's services.
    pub fn stop_timeout(&self, service: &ContainerCommandConfig) -> Duration {
        let group_timeout = Duration::from_secs(self.kill_unresponsive_after.into());
        if !self.keeps_running() {
            return group_timeout;
        }
        service
            .stop_timeout
            .unwrap_or(group_timeout.max(DEFAULT_STOP_TIMEOUT))
    }

    pub fn keeps_running(&self) -> bool {
        self.mode == ServiceGroupStopMode::keep_running
    }
}

impl ProjectCommandConfig {
    /// Returns the options that all kinds of commands share.
    pub fn common(&self) -> &CommonCommandOptions {
        match self {
            ProjectCommandConfig::Command(c) => &c.common,
            ProjectCommandConfig::Supervise(c) => &c.common,
            ProjectCommandConfig::CapsuleCommand(c) => &c.common,
        }
    }
}

impl ServiceCommandConfig {
    /// Returns the process definition, for both `!Command` and `!BridgeCommand`.
    pub fn info(&self) -> &ContainerCommandConfig {
        match self {
            ServiceCommandConfig::Command(c) | ServiceCommandConfig::BridgeCommand(c) => c,
        }
    }
}
