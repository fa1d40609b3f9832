//! Types for the `commands:` section of `vagga.yaml`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use common::config::keys::keys;
use common::config::schema::{ConfigKeyDefault, ConfigStructSchema, ConfigValueSchema};
use common::service::{CommandScriptOrArgv, CommonCommandOptions, PROCESS_KEYS, SERVICE_KEYS, ServiceSpec};
use vagga_base::ids::configured_range::ConfiguredIdRange;

keys! {
    /// A command. The tag selects its kind.
    pub enum ProjectCommandConfig {
        /// Runs a process in a container.
        Command(ServiceSpec as COMMAND),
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
        Command(ServiceSpec as CHILD),
        /// Runs a process in the network namespace of the group's bridge, where it can reach all services.
        BridgeCommand(ServiceSpec as BRIDGE),
    }
}

const COMMAND: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: &[CommonCommandOptions::KEYS, PROCESS_KEYS],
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
    keys: SERVICE_KEYS,
    scalar: None,
});
/// A `!BridgeCommand` has no `network`.
const BRIDGE: ConfigValueSchema = ConfigValueSchema::Structure(&ConfigStructSchema {
    keys: SERVICE_KEYS.split_at(SERVICE_KEYS.len() - 1).0,
    scalar: None,
});

keys! {
    /// Whether the group stops when any service exits, when one fails, or only when all have exited.
    pub enum ServiceGroupStopMode = stop_on_failure | wait_all_successful | keep_running;
}

/// The default of `kill-unresponsive-after`. This short timeout is meant for Ctrl-C in a terminal.
pub const DEFAULT_KILL_TIMEOUT_SECS: u32 = 2;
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
        kill_unresponsive_after: u32 as KILL_TIMEOUT_SECS = DEFAULT_KILL_TIMEOUT_SECS as i64,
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
    pub fn stop_timeout(&self, service: &ServiceSpec) -> Duration {
        let group_timeout = Duration::from_secs(self.kill_unresponsive_after.into());
        if !self.keeps_running() {
            return group_timeout;
        }
        service
            .stop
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

    /// Returns what the command runs in containers: itself, or the services of its group with their names.
    pub fn specs(&self) -> Vec<(Option<&str>, &ServiceSpec)> {
        match self {
            ProjectCommandConfig::Command(spec) => vec![(None, spec)],
            ProjectCommandConfig::Supervise(group) => {
                let children = group.children.iter();
                Vec::from_iter(children.map(|(name, child)| (Some(name.as_str()), child.info())))
            }
            ProjectCommandConfig::CapsuleCommand(_) => Vec::new(),
        }
    }
}

impl ServiceCommandConfig {
    /// Returns the process definition, for both `!Command` and `!BridgeCommand`.
    pub fn info(&self) -> &ServiceSpec {
        match self {
            ServiceCommandConfig::Command(c) | ServiceCommandConfig::BridgeCommand(c) => c,
        }
    }
}
