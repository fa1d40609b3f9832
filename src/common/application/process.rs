//! The release variable `processes`, which describes everything that an application runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_derive::{Deserialize, Serialize};

use super::pulled_images::PulledImages;
use super::variable::ReleaseVariable;
use super::{job_schedule, replicas};
use crate::dns::hosts::{MAX_NAME_BYTES, is_hostname};
use crate::lithos_config::checkout::ConflictsByVolume;
use crate::lithos_config::layers::FilesByProcess;
use crate::lithos_config::set_aside::FileProtection;

/// The name of the release variable that holds [`ReleaseProcesses`].
pub const PROCESSES_VARIABLE: &str = "processes";
/// Marks the format of the processes. Only `migrate` modules interpret it.
pub const RULES_VARIABLE: ReleaseVariable<String> = ReleaseVariable::new("rules");
/// The setting `rollback-on-errors`. It is `true` for `always`, and absent by default.
pub const ROLLBACK_ON_ERRORS_VARIABLE: ReleaseVariable<bool> = ReleaseVariable::new("rollback_on_errors");
/// The argument of `--accept` that stands for `rollback-on-errors: false` in one deployment.
pub const BROKEN_HOME_PAGE_ENTRY: &str = "broken-home-page";
pub const MOUNT_KINDS_VARIABLE: ReleaseVariable<MountKinds> = ReleaseVariable::new("mount_kinds");
/// States which project files the builds had.
pub const BUILD_CONTEXT_VARIABLE: ReleaseVariable<String> = ReleaseVariable::new("build_context");
/// A process name becomes a host name, which is limited to 63 bytes, and gets an instance number there.
const MAX_PROCESS_NAME_BYTES: usize = 48;
const SCHEDULED_RUN_SUFFIX: &str = "-scheduled";
/// Each process needs addresses from a node's /24 network.
const MAX_PROCESSES: usize = 100;
/// Limits the distinct variables of a release, because all applications share the schedule's size limit.
const MAX_ENVIRONMENT_BYTES: usize = 128 * 1024;
/// lithos expands the variables of every process when it reads a processes file, which has a token limit.
const MAX_EXPANDED_VARIABLES: usize = 30_000;
/// The name of a command that runs any program as a service or in a container starts with this prefix.
pub const RUN_COMMAND_PREFIX: &str = "run-";
/// Like [`RUN_COMMAND_PREFIX`], for the command that passes its arguments to the entry point. Only a service with an
/// entry point has this command. No service's name starts with a hyphen, so the two kinds cannot collide.
pub const ENTRYPOINT_COMMAND_PREFIX: &str = "run--";

/// The keys of [`ServiceTraits::proxy_ports`]. The last one is for HTTP/3.
pub const PROXY_PORTS: [&str; 3] = [HTTP_PORT, HTTPS_PORT, "443/udp"];
pub const HTTP_PORT: &str = "80/tcp";
pub const HTTPS_PORT: &str = "443/tcp";

/// The processes of a release by name.
pub type ReleaseProcesses = BTreeMap<String, ReleaseProcess>;

/// The mounts that are not volumes, each as `code` or `omit`, and the checkouts. A key is the name that the mount's volume would have.
pub type MountKinds = BTreeMap<String, String>;

/// When a process runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReleaseProcessKind {
    /// Runs all the time.
    #[default]
    Service,
    /// Runs once before each rollout, like a migration.
    Job,
    /// Runs on request, and also at the times of its `schedule`.
    Command,
}

/// The treatment of an instance that fails its health check. In both cases, it is reported and loses its traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UnhealthyAction {
    Report,
    /// The instance is restarted, unless it is a data store or a dependency is down.
    Restart,
}

/// The planner's decisions about a service that only the nodes act on. Changing them restarts no instance.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceTraits {
    /// Whether a rollback keeps the service's image, which may have upgraded the files in its volumes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_data_store: bool,
    /// The keys of `volumes` that are mounted read-only.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub read_only_mounts: BTreeSet<String>,
    /// A digest of the image's files with which each named volume has started, by volume. Only the planner reads it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub seed_digests: BTreeMap<String, String>,
    /// A digest of each password that a database gets from its image or container file, by variable. Only the planner
    /// reads it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub password_digests: BTreeMap<String, String>,
    /// The time for which a new instance may run without responding. `None` leaves it to the readiness timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_timeout_secs: Option<u32>,
    /// The dependencies with the condition `service_healthy`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub healthy_dependencies: BTreeSet<String>,
    /// The dependencies whose update restarts the service.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub restarts_with: BTreeSet<String>,
    /// Whether an instance that exits with code 0 is not restarted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stays_exited: bool,
    /// With `own-proxy`, the service's port for each port of the nodes that it publishes, such as `443/tcp`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub proxy_ports: BTreeMap<String, u16>,
    /// The further host names that the nodes give the service.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<String>,
    /// The further host names that the container files give the service. Only vagga's `migrate` reads them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub embedded_aliases: Option<BTreeSet<String>>,
    /// The written files that a node sets aside when it replaces an instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_protection: Option<FileProtection>,
    /// Describes the readiness check for the plan.
    pub check: String,
}

/// One service, job or command of a release.
///
/// Unknown fields are ignored.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseProcess {
    pub kind: ReleaseProcessKind,
    /// The name of one of the release's images.
    pub image: String,
    /// Whether the container file is `/.lithos/config/PROCESS.yaml`, which containers cannot see. Otherwise it is
    /// `/config/PROCESS.yaml`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_private_config: bool,
    /// The name of the release's image on top of which `image` is mounted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base_image: Option<String>,
    /// The number of instances of a service in the whole cluster.
    pub instances: u32,
    /// The TCP port to which the requests for a domain go.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Whether the service receives the requests for a domain that names no service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_web: bool,
    /// Whether the process has a persistent volume, and therefore runs only on the application's data node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_volume: bool,
    /// The persistent volumes by mount point. Each value is a volume's name, optionally followed by `/` and a
    /// path in that volume. A release file may omit them; see [`ReleaseProcess::has_unlisted_volumes`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, String>,
    /// The [revision](crate::lithos_config::checkout::revision) of each checkout that the process pins, by volume. Two
    /// processes with different revisions cannot run at the same time.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checkouts: BTreeMap<String, String>,
    /// A digest of each health check by its kind, `readiness` or `liveness`. Only the plan uses it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: BTreeMap<String, String>,
    /// Whether a rollout stops the old instance before it starts the new one, also for a web service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stops_first: bool,
    /// Whether a rollout starts the new instance first. A public service does so without this field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub starts_first: bool,
    /// Whether an instance that stops first can finish its requests. A public service can without this field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drains: bool,
    /// Set if the health check in the container file leaves a failing instance running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_unhealthy: Option<UnhealthyAction>,
    /// Whether two instances of the service must never run at the same time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub once: bool,
    /// Whether each replica node runs one instance with its own volumes. `instances` is then 1.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replicated: bool,
    /// The services that must be ready, and the jobs that must have succeeded, before the process starts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// Whether a job runs only before the application's first release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_setup: bool,
    /// The service that has this job among its `pre_start` steps. All steps run if the service or one of them changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prepares: Option<String>,
    /// The times at which a command runs; see [`job_schedule`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The time zone of `schedule` as a POSIX rule. The default is UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The time after which a job or a scheduled run is stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_secs: Option<u32>,
    /// The memory limit of one instance in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// Environment variables that replace those of the container file. They are not part of the image, so
    /// that a change restarts only the processes that have the variable.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub environ: BTreeMap<String, String>,
    /// Like `environ`, with encrypted values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// Encrypted values for `@{secret:NAME}` in the container file. They do not become environment variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_variables: BTreeMap<String, String>,
    /// The fingerprint of each secret with which the image was built, by variable or project path.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub built_secrets: BTreeMap<String, String>,
    /// A new value restarts the service. A release without one leaves the service running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart: Option<String>,
    /// Like `restart`, but the new instances start without the files of the old ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recreation: Option<String>,
    /// The networks that the process has joined; see [`are_separated`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<String>,
    /// Whether the process can connect only to the application's other processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_internal: bool,
    /// vagga sets them for each service. A release file may omit them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traits: Option<ServiceTraits>,
}

impl ReleaseProcess {
    /// Returns whether a change of the process `other`, whose name is `name`, repeats this job.
    pub fn repeats_with(&self, name: &str, other: &ReleaseProcess) -> bool {
        self.prepares
            .as_ref()
            .is_some_and(|service| service == name || other.prepares == self.prepares)
    }

    /// Returns whether only the container file names the process's volumes. Reading that file needs the image.
    pub fn has_unlisted_volumes(&self) -> bool {
        self.has_volume && self.volumes.is_empty()
    }

    pub fn aliases(&self) -> impl Iterator<Item = &String> {
        self.traits.iter().flat_map(|traits| &traits.aliases)
    }

    pub fn proxy_ports(&self) -> impl Iterator<Item = (&String, &u16)> {
        self.traits.iter().flat_map(|traits| &traits.proxy_ports)
    }

    /// Returns the number of instances in an application with this many replica nodes.
    pub fn total_instances(&self, replica_nodes: usize) -> u32 {
        if self.is_replicated {
            replica_nodes as u32
        } else {
            self.instances
        }
    }

    /// Returns the names of the volumes that the process mounts, without the paths inside them.
    pub fn volume_names(&self) -> impl Iterator<Item = &str> {
        self.volumes.values().filter_map(|path| path.split('/').next())
    }

    /// Returns the entries of `volumes` that are writable. Without `traits`, all of them count.
    fn written_mounts(&self) -> impl Iterator<Item = (&String, &String)> {
        let is_read_only = |point| {
            self.traits
                .iter()
                .any(|traits| traits.read_only_mounts.contains(point))
        };
        self.volumes
            .iter()
            .filter(move |(point, _)| !is_read_only(*point))
    }

    pub fn written_volumes(&self) -> impl Iterator<Item = &String> {
        self.written_mounts().map(|(_, volume)| volume)
    }

    /// Returns whether the process has a writable volume at a path where `old` writes to its own files.
    pub fn adds_volume_to(&self, old: &ReleaseProcess) -> bool {
        let is_new = |point: &Path| !old.volumes.keys().any(|above| point.starts_with(above));
        !old.has_unlisted_volumes() && self.written_mounts().any(|(point, _)| is_new(point.as_ref()))
    }

    /// Returns whether a mount point of `old` gets another volume.
    pub fn replaces_volume_of(&self, old: &ReleaseProcess) -> bool {
        let mut volumes = self.volumes.iter();
        volumes.any(|(point, volume)| old.volumes.get(point).is_some_and(|old| old != volume))
    }

    /// Returns whether the process has other volumes than `old`, or other files in a checkout.
    pub fn has_other_storage_than(&self, old: &ReleaseProcess) -> bool {
        self.checkouts != old.checkouts || self.volumes != old.volumes && !old.has_unlisted_volumes()
    }

    pub fn writes_volume(&self) -> bool {
        self.written_volumes().next().is_some()
    }

    /// Returns whether both processes can write to the same files.
    pub fn writes_same_volume(&self, other: &ReleaseProcess) -> bool {
        self.written_volumes().map(Path::new).any(|own| {
            let mut others = other.written_volumes().map(Path::new);
            others.any(|other| own.starts_with(other) || other.starts_with(own))
        })
    }

    /// Returns the entries of `environ`, `secrets` and `secret_variables`.
    pub fn variables(&self) -> impl Iterator<Item = (&String, &String)> {
        self.environ
            .iter()
            .chain(&self.secrets)
            .chain(&self.secret_variables)
    }
}

/// The output of `verwalter app describe`, with which vagga compares a new release.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployedApplication {
    /// The current release. It is `None` until a release has started.
    pub version: Option<String>,
    /// The release's [`RULES_VARIABLE`].
    pub rules: Option<String>,
    /// The commit from which the release was built, and whether the checkout had uncommitted changes.
    pub commit: Option<String>,
    #[serde(rename = "dirty")]
    pub is_dirty: bool,
    /// The node fills in unlisted `volumes` from the container files.
    pub processes: ReleaseProcesses,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mount_kinds: MountKinds,
    /// The service of each domain. An empty name selects the release's web service.
    pub domains: BTreeMap<String, String>,
    /// The keys of `domains` whose path the service does not get.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub stripped_routes: BTreeSet<String>,
    /// Whether the sandbox has `own-proxy`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_proxy: bool,
    /// Whether another application needs ports 80 and 443, which rules out `own-proxy`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_other_sites: bool,
    /// The sandbox's `ports`: the port of the nodes for each target, such as `forge:22/tcp`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub published_ports: BTreeMap<String, u16>,
    /// The sandbox's `host-ports`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_ports: Vec<u16>,
    /// The application's network, from which Caddy connects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// The parent of a copy. The client replaces the other fields with the parent's, on whose release a copy starts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// The paths of the mounted files that an instance has changed outside its volumes, by service. The client adds them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub changed_files: FilesByProcess,
    /// Some of the files that the instances have written in each directory outside their volumes. The client adds them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub written_files: FilesByProcess,
    /// The files of each checkout that both a service and the planned release have changed. vagga adds them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checkout_conflicts: ConflictsByVolume,
    /// The nodes that have responded without their `written_files`. The client adds them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes_with_unknown_files: BTreeSet<String>,
    /// The services whose files outside volumes cannot be copied into a new volume. The client adds them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub services_with_stranded_files: BTreeSet<String>,
    /// The services that have exited with code 0, and are not restarted. The client adds them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub finished_services: BTreeSet<String>,
    /// The CPU architecture to build the next release for. The client adds it to the node's response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub architecture: Option<String>,
    /// The client adds this field and the following ones from the release history.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pulled_images: PulledImages,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit_subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit_author: Option<String>,
    /// The committer date, in seconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit_time: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployed_by: Option<String>,
    /// The release's [`BUILD_CONTEXT_VARIABLE`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build_context: Option<String>,
}

/// Returns whether the members of these networks cannot reach each other. An empty list stands for all networks.
pub fn are_separated(first: &[String], second: &[String]) -> bool {
    !first.is_empty() && !second.is_empty() && first.iter().all(|network| !second.contains(network))
}

/// Returns whether `name` is safe as a process name in paths, hosts files and command lines.
pub fn is_process_name(name: &str) -> bool {
    let is_alphanumeric = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    name.len() <= MAX_PROCESS_NAME_BYTES
        && name.bytes().next().is_some_and(is_alphanumeric)
        && name
            .bytes()
            .all(|byte| is_alphanumeric(byte) || b"_-".contains(&byte))
}

/// Returns the name that `service` has in production, such as `shop-test` for `Shop.test`. The number of an instance, as
/// in `web.0`, stays.
pub fn process_name(service: &str) -> String {
    let convert = |name: &str| name.to_ascii_lowercase().replace('.', "-");
    match service.rsplit_once('.') {
        Some((name, number)) if number.parse::<u32>().is_ok() => format!("{}.{number}", convert(name)),
        _ => convert(service),
    }
}

pub fn process_names(services: &[String]) -> Vec<String> {
    services.iter().map(|service| process_name(service)).collect()
}

/// Returns the name under which lithos runs the scheduled runs of `command`.
pub fn scheduled_run_name(command: &str) -> String {
    let max_length = MAX_PROCESS_NAME_BYTES - SCHEDULED_RUN_SUFFIX.len();
    format!("{command:.max_length$}{SCHEDULED_RUN_SUFFIX}")
}

/// Checks the rules that do not depend on the cluster. The caller checks `image` and the instance limit.
pub fn validate(processes: &ReleaseProcesses) -> Result<(), String> {
    let is_run_command = |(name, process): &(&String, &ReleaseProcess)| {
        let original = name
            .strip_prefix(ENTRYPOINT_COMMAND_PREFIX)
            .or(name.strip_prefix(RUN_COMMAND_PREFIX))
            .and_then(|name| processes.get(name));
        process.kind == ReleaseProcessKind::Command
            && process.schedule.is_none()
            && original.is_some_and(|original| original.kind != ReleaseProcessKind::Command)
    };
    let count = processes.len() - processes.iter().filter(is_run_command).count();
    if count > MAX_PROCESSES {
        return Err(format!(
            "the release has {count} services, jobs and commands, but the limit is {MAX_PROCESSES}; split the application"
        ));
    }
    for (name, process) in processes {
        validate_process(name, process, processes)
            .map_err(|problem| format!("process {name:?}: {problem}"))?;
    }
    let variables = Vec::from_iter(processes.values().flat_map(ReleaseProcess::variables));
    if variables.len() > MAX_EXPANDED_VARIABLES {
        return Err(format!(
            "the processes together have {} variables, but the limit is {MAX_EXPANDED_VARIABLES}; set them only \
             for the services that need them",
            variables.len()
        ));
    }
    let bytes: usize = BTreeSet::from_iter(variables)
        .into_iter()
        .map(|(name, value)| json_len(name) + json_len(value))
        .sum();
    if bytes > MAX_ENVIRONMENT_BYTES {
        return Err(format!(
            "the distinct environment variables and secrets total {} KiB, but the limit is {} KiB; move \
             large values into files",
            bytes.div_ceil(1024),
            MAX_ENVIRONMENT_BYTES / 1024
        ));
    }
    Ok(())
}

/// Returns the size of `text` in the schedule, where an escaped character takes up to six bytes.
fn json_len(text: &str) -> usize {
    serde_json::Value::from(text).to_string().len()
}

fn validate_process(name: &str, process: &ReleaseProcess, all: &ReleaseProcesses) -> Result<(), String> {
    if !is_process_name(name) {
        return Err(format!(
            "invalid name; use at most {MAX_PROCESS_NAME_BYTES} lowercase letters, digits, \"-\" and \"_\", \
             starting with a letter or digit"
        ));
    }
    if let Some(unknown) = process.after.iter().find(|other| !all.contains_key(*other)) {
        return Err(format!(
            "`after` names {unknown:?}, which is not in the release; remove it from `after`"
        ));
    }
    if process.once && process.instances > 1 {
        return Err("a service in `once` cannot have several instances; set `instances` to 1".into());
    }
    if process.is_replicated {
        replicas::validate(name, process, all)?;
    }
    if let Some(alias) = process.aliases().find(|alias| !is_hostname(alias)) {
        return Err(format!(
            "invalid alias {alias:?}; use at most {MAX_NAME_BYTES} letters, digits and _.-"
        ));
    }
    if process.port == Some(0) {
        return Err("invalid port 0; use a port from 1 to 65535".into());
    }
    for (variable, value) in process.environ.iter().chain(&process.secrets) {
        if variable.is_empty() || variable.contains(['=', '\0']) || value.contains('\0') {
            return Err(format!(
                "invalid environment variable {variable:?}; a name must not be empty or contain \"=\", and \
                 neither a name nor a value can contain a NUL byte"
            ));
        }
    }
    let is_id_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if let Some(id) = process
        .secret_variables
        .keys()
        .find(|id| id.is_empty() || !id.bytes().all(is_id_byte))
    {
        return Err(format!(
            "invalid secret name {id:?}; use only letters, digits and _.-"
        ));
    }
    let Some(schedule) = &process.schedule else {
        return Ok(());
    };
    let run_name = scheduled_run_name(name);
    for (other_name, other) in all {
        let has_same_run_name =
            other_name != name && other.schedule.is_some() && scheduled_run_name(other_name) == run_name;
        if *other_name == run_name || has_same_run_name {
            return Err(format!(
                "its scheduled runs are named {run_name:?}, which conflicts with the process {other_name:?}; \
                 rename one of them"
            ));
        }
    }
    job_schedule::JobSchedule::parse(schedule, process.time_zone.as_deref()).map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn problem(processes: serde_json::Value) -> Option<String> {
        validate(&serde_json::from_value(processes).unwrap()).err()
    }

    #[test]
    fn names_cannot_carry_syntax() {
        for name in [
            "",
            "-web",
            "Web",
            "a b",
            "a/b",
            "a.b",
            "a\nb",
            "$(id)",
            &"a".repeat(49),
        ] {
            assert!(
                problem(json!({name: {}})).unwrap().contains("invalid name"),
                "{name}"
            );
        }
        assert_eq!(problem(json!({"web-2_a": {"environ": {"A": "\"{$x}\n"}}})), None);
    }

    #[test]
    fn a_process_name_has_neither_dots_nor_capitals() {
        let names = ["web_1", "queueWorker", "shop.test", "shop.test.2", "@requests"];
        assert_eq!(
            names.map(process_name),
            ["web_1", "queueworker", "shop-test", "shop-test.2", "@requests"]
        );
    }

    #[test]
    fn the_environment_of_all_processes_is_limited() {
        let with_values = |value: String| {
            problem(json!({"web": {"environ": {"A": value}}, "db": {"secrets": {"B": value}}}))
        };
        // The name and the quotes take five bytes.
        let largest = MAX_ENVIRONMENT_BYTES / 2 - 5;
        assert_eq!(with_values("x".repeat(largest)), None);
        for value in ["x".repeat(largest + 1), "\u{1}".repeat(largest / 5)] {
            assert!(with_values(value).unwrap().contains("the limit is 128 KiB"));
        }
    }

    #[test]
    fn scheduled_runs_need_a_name_of_their_own() {
        let scheduled = json!({"kind": "command", "schedule": "03:30"});
        let long = |last: char| format!("{}{last}", "a".repeat(38));
        for processes in [
            json!({"report": scheduled, "report-scheduled": {}}),
            json!({long('x'): scheduled, long('y'): scheduled}),
        ] {
            assert!(problem(processes).unwrap().contains("conflicts with the process"));
        }
        assert_eq!(
            problem(json!({"report": {}, "report-scheduled": scheduled})),
            None
        );
    }

    #[test]
    fn inconsistent_processes_are_refused() {
        for (process, expected) in [
            (json!({"after": ["db"]}), "not in the release"),
            (json!({"once": true, "instances": 2}), "several instances"),
            (json!({"port": 0}), "invalid port"),
            (json!({"traits": {"aliases": ["a\nb"]}}), "invalid alias"),
            (json!({"secrets": {"A=B": "v2:"}}), "invalid environment variable"),
            (json!({"secret_variables": {"a}": "v2:"}}), "invalid secret name"),
            (json!({"schedule": "daily"}), "invalid schedule"),
        ] {
            assert!(
                problem(json!({"web": process})).unwrap().contains(expected),
                "{expected}"
            );
        }
    }

    #[test]
    fn shared_variables_and_run_commands_do_not_count_again() {
        let environ = json!({"A": "x".repeat(MAX_ENVIRONMENT_BYTES / 2)});
        let mut processes = json!({});
        for number in 0..MAX_PROCESSES {
            processes[format!("web{number}")] = json!({"environ": environ});
            processes[format!("run-web{number}")] = json!({"kind": "command"});
            processes[format!("run--web{number}")] = json!({"kind": "command"});
        }
        assert_eq!(problem(processes.clone()), None);
        processes["run-run-web0"] = json!({"kind": "command"});
        assert!(problem(processes).unwrap().contains("has 101 services"));
    }
}
