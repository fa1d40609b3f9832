//! Translates a vagga container and its commands into lithos configuration files, and warns about unsupported
//! settings.
//!
//! This module performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sys::namespace::{UidGidMapRange, UserNamespaceIdMap};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::yaml::{GeneratedYamlValue, render_compact_document};
use vagga_project::config::command::{
    CommonCommandOptions, ContainerCommandConfig, Pid1Mode, RootfsWriteMode, ServiceGroupConfig,
    ServiceGroupStopMode, ServiceRestartPolicy,
};
use vagga_project::config::{VaggaContainerConfig, VaggaVolumeConfig};

use super::release_mounts::{FileOwner, ReleaseMount, persistent_keys};
use super::release_settings::ReleaseSettings;
use super::{health_checks, tmpfs, volume_init};
use crate::secret_reference;

/// Directory inside the image that holds the process configuration files.
pub const CONFIG_DIR: &str = "/config";

/// Returns the path of the container file of `process` in an exported image.
pub fn container_file_path(process: &str) -> String {
    format!("{CONFIG_DIR}/{process}.yaml")
}
/// Default size of a tmpfs volume, the same as in vagga.
const DEFAULT_TMPFS_BYTES: u64 = 100 << 20;
/// Smallest tmpfs size that the kernel enforces as a limit. A size of 0 would mean unlimited.
const MIN_TMPFS_BYTES: u64 = 1;

/// Default value of vagga's `kill-unresponsive-after` key. This short timeout is meant for Ctrl-C in a
/// terminal. If a command uses the default, the timeout is not exported, and lithos applies its own, longer
/// default.
const DEFAULT_STOP_TIMEOUT_SECS: u32 = 2;
/// Stop timeout of an application's processes, unless `vagga.yaml` sets one.
const RELEASE_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The lithos `kind` of an exported process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExportedProcessKind {
    /// A long-running service that lithos restarts whenever it exits.
    Daemon,
    /// A command that runs on demand.
    Command,
    /// A command that runs before each rollout of an application.
    Job,
}

impl ExportedProcessKind {
    fn as_str(self) -> &'static str {
        match self {
            ExportedProcessKind::Daemon => "Daemon",
            ExportedProcessKind::Command | ExportedProcessKind::Job => "Command",
        }
    }
}

/// A vagga command or service, prepared for translation into a lithos process.
pub struct ProcessExportedToLithos<'a> {
    /// Process name in lithos.
    pub name: String,
    pub kind: ExportedProcessKind,
    pub info: &'a ContainerCommandConfig,
    /// The service group, if this process is a service.
    pub group: Option<&'a ServiceGroupConfig>,
    /// The name of the service within `group`.
    pub service: Option<&'a str>,
    /// The command line. The first element is an absolute path.
    pub argv: Vec<String>,
    /// The command line of the readiness check. It is empty unless a `command` check is exported.
    pub ready_argv: Vec<String>,
    /// Like `ready_argv`, for the liveness check.
    pub health_argv: Vec<String>,
    pub stop_signal: Option<&'static str>,
    /// Set only for the processes of a release.
    pub settings: Option<&'a ReleaseSettings>,
}

/// The container and the processes to translate into lithos configuration.
pub struct LithosExportContainer<'a> {
    /// Name of the container.
    pub name: &'a str,
    pub container: &'a VaggaContainerConfig,
    /// Base environment variables of every process: vagga's defaults, the variables of the OCI image and
    /// those in `environ-file`. The container's `environ` key overrides them.
    pub environ: BTreeMap<String, String>,
    /// Mapping from container UIDs and GIDs to host IDs.
    pub ids: &'a ContainerIdMaps,
    /// Whether the image's shell and `mkdir` create the initial contents of a tmpfs.
    pub can_populate_tmpfs: bool,
    /// Whether the export is part of an application's release. verwalter then provides the network, the start
    /// order and the jobs, and the nodes run a current lithos.
    pub is_release: bool,
    pub processes: Vec<ProcessExportedToLithos<'a>>,
}

/// The generated lithos configuration for one container.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GeneratedLithosConfig {
    /// Contents of the lithos container configuration files, by process name. The files go into
    /// [`CONFIG_DIR`] of the image.
    pub configs: BTreeMap<String, String>,
    /// Contents of the lithos sandbox file, which lists the user IDs, ports and host paths that the processes
    /// may use.
    pub sandbox: String,
    /// Name and kind (daemon or command) of each process, for the lithos file that lists the processes to
    /// run.
    pub entries: Vec<(String, ExportedProcessKind)>,
    /// The value of `after` for each daemon that has exported dependencies.
    pub dependencies: BTreeMap<String, Vec<String>>,
    /// Directories that must exist in the image as mount points.
    pub mount_points: BTreeSet<PathBuf>,
    /// One-line warnings about behavior that differs in production.
    pub notes: Vec<String>,
}

/// The host paths, user and group IDs and ports that the exported processes need. The lithos sandbox file (a
/// security policy) must allow them.
#[derive(Default)]
struct RequiredSandboxPermissions {
    readable: BTreeMap<String, String>,
    writable: BTreeMap<String, String>,
    users: BTreeSet<u32>,
    groups: BTreeSet<u32>,
    ports: BTreeSet<u16>,
}

/// Generates the lithos configuration for `input`: one container configuration file per process, and the
/// sandbox file that lists the allowed IDs, ports and paths.
pub fn translate(input: &LithosExportContainer) -> GeneratedLithosConfig {
    let mut out = GeneratedLithosConfig::default();
    let mut requirements = RequiredSandboxPermissions::default();
    for process in &input.processes {
        let config = container_file(input, process, &mut requirements, &mut out);
        out.configs.insert(process.name.clone(), config);
        out.entries.push((process.name.clone(), process.kind));
        if !input.is_release {
            add_dependencies(input, process, &mut out);
        }
    }
    out.sandbox = sandbox_file(input, &requirements);
    out
}

/// Translates `after` and `after-start`. lithos orders only daemons that share a processes file.
fn add_dependencies(
    input: &LithosExportContainer,
    process: &ProcessExportedToLithos,
    out: &mut GeneratedLithosConfig,
) {
    let is_sibling_daemon = |other: &&ProcessExportedToLithos| {
        other.kind == ExportedProcessKind::Daemon
            && other
                .group
                .zip(process.group)
                .is_some_and(|(a, b)| std::ptr::eq(a, b))
    };
    for service in process.info.dependencies() {
        let mut daemons = input.processes.iter().filter(is_sibling_daemon);
        match daemons.find(|other| other.service == Some(service.as_str())) {
            Some(daemon) if process.kind == ExportedProcessKind::Daemon => {
                let after = out.dependencies.entry(process.name.clone()).or_default();
                after.push(daemon.name.clone());
            }
            _ => out.notes.push(format!(
                "{}: after is ignored for {service:?}: lithos orders only the daemons of one export, so the \
                 process must retry until that dependency is up",
                process.name
            )),
        }
    }
}

/// Returns the contents of the lithos processes file, which lists the processes to run.
///
/// This file contains the image name, which includes a hash of the process configuration files. It can
/// therefore only be generated after those files.
pub fn processes_file(config: &GeneratedLithosConfig, image: &str) -> String {
    let entries = config.entries.iter().map(|(name, kind)| {
        let mut keys = vec![
            ("kind", GeneratedYamlValue::plain(kind.as_str())),
            ("image", GeneratedYamlValue::text(image)),
            ("config", GeneratedYamlValue::text(container_file_path(name))),
        ];
        let after = config.dependencies.get(name);
        keys.extend(after.map(|names| ("after", GeneratedYamlValue::texts(names.iter().cloned()))));
        (name.clone(), GeneratedYamlValue::map(keys))
    });
    render_compact_document(&entries.collect::<Vec<_>>())
}

fn container_file(
    input: &LithosExportContainer,
    process: &ProcessExportedToLithos,
    requirements: &mut RequiredSandboxPermissions,
    out: &mut GeneratedLithosConfig,
) -> String {
    let info = process.info;
    let mut note = |message: &str| out.notes.push(format!("{}: {message}", process.name));
    // The planner checks the keys of a release.
    if !input.is_release {
        unsupported_key_warnings(process)
            .chain(container_warnings(input.container))
            .chain(release_only_key_warnings(process))
            .chain(group_warnings(process))
            .for_each(&mut note);
    }
    let checks = health_checks::translate(process, &mut note);
    let work_dir = match &info.work_dir {
        Some(dir) if input.is_release => dir.display().to_string(),
        _ => work_dir(info, &mut note),
    };
    let volumes = match process.settings {
        Some(settings) => release_volumes(input, info, settings, requirements, &mut note),
        None => volumes(input, process, requirements, &mut out.mount_points, &mut note),
    };
    let argv = if input.can_populate_tmpfs {
        tmpfs::populate_first(input.container, info, &process.argv)
    } else {
        process.argv.clone()
    };
    let (program, arguments) = match argv.split_first() {
        Some((program, rest)) => (program.clone(), rest.to_vec()),
        None => (String::new(), Vec::new()),
    };
    requirements.users.insert(info.user_id);
    requirements.groups.insert(info.group_id);
    let mut keys = vec![
        ("kind", GeneratedYamlValue::plain(process.kind.as_str())),
        ("user-id", GeneratedYamlValue::number(info.user_id.into())),
        ("group-id", GeneratedYamlValue::number(info.group_id.into())),
        ("executable", GeneratedYamlValue::Text(program)),
        (
            "arguments",
            GeneratedYamlValue::texts(arguments.iter().map(|a| escape_variable_syntax(a))),
        ),
        ("workdir", GeneratedYamlValue::Text(work_dir)),
        ("environ", environ(input, process)),
        ("volumes", GeneratedYamlValue::map(volumes)),
    ];
    if process.kind == ExportedProcessKind::Command {
        keys.push(("interactive", GeneratedYamlValue::boolean(true)));
    }
    if let Some(timeout) = kill_timeout(process, input.is_release) {
        keys.push(("kill-timeout", health_checks::seconds(timeout)));
    }
    let stop_signal = info.stop_signal.as_deref().map(GeneratedYamlValue::text);
    let stop_signal = stop_signal.or(process.stop_signal.map(GeneratedYamlValue::plain));
    keys.extend(stop_signal.map(|signal| ("stop-signal", signal)));
    if input.is_release && info.write_mode != RootfsWriteMode::read_only {
        keys.push(("writable-root", GeneratedYamlValue::boolean(true)));
    }
    keys.extend(
        process
            .settings
            .iter()
            .flat_map(|settings| settings.container_keys(info)),
    );
    keys.extend(checks);
    if let Some(names) = info
        .capabilities
        .as_ref()
        .filter(|_| info.limits_production_capabilities())
    {
        // The renderer would omit an empty list, which drops all capabilities.
        let list = match names.is_empty() {
            true => GeneratedYamlValue::plain("[]"),
            false => GeneratedYamlValue::texts(names),
        };
        keys.push(("capabilities", list));
    }
    if !info.sysctls.is_empty() {
        keys.push(("sysctls", GeneratedYamlValue::pairs(info.sysctls.clone())));
    }
    // A job must fail at a prompt instead of waiting for input.
    if input.is_release && process.kind == ExportedProcessKind::Daemon {
        keys.extend(info.tty.then(|| ("tty", GeneratedYamlValue::boolean(true))));
        keys.extend(
            info.stdin_open
                .then(|| ("stdin-open", GeneratedYamlValue::boolean(true))),
        );
    }
    if let Some((mut host, port)) = info.common.pass_tcp_socket.as_deref().and_then(parse_address) {
        requirements.ports.insert(port);
        if host.parse::<IpAddr>().is_err() {
            note(&format!(
                "pass-tcp-socket: lithos does not resolve the hostname {host:?}; the socket listens on \
                 127.0.0.1 unless you specify an IP address"
            ));
            host = "127.0.0.1".into();
        }
        let socket = vec![
            ("fd".to_owned(), GeneratedYamlValue::number(3)),
            ("host".to_owned(), GeneratedYamlValue::Text(host)),
        ];
        let sockets = vec![(port.to_string(), GeneratedYamlValue::map(socket))];
        keys.push(("tcp-ports", GeneratedYamlValue::map(sockets)));
    }
    let keys: Vec<_> = keys.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    render_compact_document(&keys)
}

/// Returns the time between the stop signal and SIGKILL, or `None` for lithos' default.
fn kill_timeout(process: &ProcessExportedToLithos, is_release: bool) -> Option<Duration> {
    let applies = |group: &&ServiceGroupConfig| {
        process.info.stop_timeout.is_some()
            || group.kill_unresponsive_after != DEFAULT_STOP_TIMEOUT_SECS
            || (group.keeps_running() && !is_release)
    };
    let timeout = process
        .group
        .filter(applies)
        .map(|group| group.stop_timeout(process.info));
    timeout.or(is_release.then_some(RELEASE_STOP_TIMEOUT))
}

/// Returns warnings about the keys of `process` that lithos does not support.
fn unsupported_key_warnings(process: &ProcessExportedToLithos) -> impl Iterator<Item = &'static str> + use<> {
    let info = process.info;
    let keys = [
        (
            info.pid1mode == Pid1Mode::wait_all_children,
            "pid1mode wait-all-children is ignored: the container exits when its main process exits",
        ),
        (
            info.common.options.is_some()
                || process.group.is_some_and(|group| group.common.options.is_some()),
            "options is ignored: arguments are passed unchanged, and VAGGAOPT_… and VAGGACLI_… are not set",
        ),
    ];
    keys.into_iter()
        .filter_map(|(set, message)| set.then_some(message))
}

/// Returns warnings about the keys of `process` that only an application's release supports.
fn release_only_key_warnings(
    process: &ProcessExportedToLithos,
) -> impl Iterator<Item = &'static str> + use<> {
    let info = process.info;
    let any_level = |is_set: fn(&CommonCommandOptions) -> bool| {
        is_set(&info.common) || process.group.is_some_and(|group| is_set(&group.common))
    };
    let keys = [
        (
            info.supplementary_gids.iter().any(|gid| *gid != info.group_id),
            "supplementary-gids is ignored: the exported process has only one group",
        ),
        (
            info.tty || info.stdin_open,
            "tty and stdin-open are ignored: the process has no input, and may buffer its output",
        ),
        (
            info.pid1mode == Pid1Mode::exec,
            "pid1mode exec is ignored: lithos runs as PID 1 of the container",
        ),
        (
            info.write_mode != RootfsWriteMode::read_only,
            "write-mode is ignored: lithos images are read-only, so add volumes for the paths that must \
             be writable",
        ),
        (
            any_level(|common| !common.prerequisites.is_empty()),
            "prerequisites are not run: deploy their results, or run them with `lithos cmd` first",
        ),
        (
            any_level(|common| common.isolate_network),
            "isolate-network is ignored: the process uses the network of the host or of its sandbox",
        ),
        (
            !info.ulimits.is_empty() || info.max_restarts.is_some() || !info.unset_environ.is_empty(),
            "ulimits, max-restarts and unset-environ are ignored: they apply only in development",
        ),
        (
            info.network.is_some(),
            "network is ignored: the process has no IP address of its own, so make it listen on the port \
             that clients use",
        ),
        (
            process.kind == ExportedProcessKind::Daemon && info.restart == ServiceRestartPolicy::on_failure,
            "restart on-failure is ignored: lithos restarts a daemon regardless of its exit code",
        ),
        (
            process.kind == ExportedProcessKind::Command && info.restart != ServiceRestartPolicy::never,
            "restart is ignored: lithos does not retry a job that fails",
        ),
    ];
    keys.into_iter()
        .filter_map(|(set, message)| set.then_some(message))
}

/// Returns warnings about service group settings that lithos does not support.
fn group_warnings(process: &ProcessExportedToLithos) -> Vec<&'static str> {
    let Some(group) = process.group else {
        return Vec::new();
    };
    let may_finish = group.mode != ServiceGroupStopMode::stop_on_failure
        && process.info.restart == ServiceRestartPolicy::never;
    let keys = [
        (
            process.kind == ExportedProcessKind::Daemon && may_finish,
            "exported as a daemon, which is restarted whenever it exits; set `job: true` if it should run only once",
        ),
        (
            group.common.pass_tcp_socket.is_some(),
            "pass-tcp-socket of the group is ignored: set it on the service that accepts the connections",
        ),
    ];
    keys.into_iter()
        .filter_map(|(set, message)| set.then_some(message))
        .collect()
}

/// Returns warnings about container settings that lithos does not support.
fn container_warnings(container: &VaggaContainerConfig) -> impl Iterator<Item = &'static str> + use<> {
    let keys = [
        (
            container.resolv_conf_path.as_deref() != Some(Path::new("/etc/resolv.conf")),
            "resolv-conf-path is ignored: lithos mounts the node's file at /etc/resolv.conf",
        ),
        (
            container.hosts_file_path.as_deref() != Some(Path::new("/etc/hosts")),
            "hosts-file-path is ignored: lithos mounts the node's file at /etc/hosts",
        ),
    ];
    keys.into_iter()
        .filter_map(|(set, message)| set.then_some(message))
}

/// Escapes each `@{` that lithos would interpret as the start of a template variable. Only the markers of secrets
/// become template variables.
pub fn escape_variable_syntax(text: &str) -> String {
    let (closed, rest) = text.split_at(text.rfind('}').unwrap_or(0));
    let rest = match secret_reference::ids(rest).next() {
        Some(_) => rest.replace("@{", "@{lithos:at}{"),
        None => rest.to_owned(),
    };
    secret_reference::to_template(&(closed.replace("@{", "@{lithos:at}{") + &rest))
}

fn environ(input: &LithosExportContainer, process: &ProcessExportedToLithos) -> GeneratedYamlValue {
    let mut all = BTreeMap::new();
    if let Some(settings) = process.settings.filter(|settings| settings.has_hostname_variable) {
        let hostname = settings.hostname.as_deref().map(escape_variable_syntax);
        all.insert(
            "HOSTNAME".into(),
            hostname.unwrap_or("@{lithos:default_host_name}".into()),
        );
    }
    for (name, value) in [&input.environ, &input.container.environ, &process.info.environ]
        .into_iter()
        .flatten()
    {
        all.insert(name.clone(), escape_variable_syntax(value));
    }
    GeneratedYamlValue::pairs(all)
}

/// Returns the working directory of a process. Warns if it is in `/work`, because the project is not mounted
/// in production.
fn work_dir(info: &ContainerCommandConfig, note: &mut impl FnMut(&str)) -> String {
    match &info.work_dir {
        Some(dir) if dir.is_absolute() && !dir.starts_with("/work") => dir.display().to_string(),
        _ => {
            note(
                "the working directory is in /work, which is empty in production; copy the required \
                 files into the image with `!Copy` and set work-dir",
            );
            "/work".into()
        }
    }
}

/// Parses `PORT`, `HOST:PORT` or `*:PORT` into a host and a port.
pub fn parse_address(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("127.0.0.1", text));
    let host = match host.trim_matches(['[', ']']) {
        "*" | "" => "0.0.0.0",
        "localhost" => "127.0.0.1",
        host => host,
    };
    Some((host.to_owned(), port.parse().ok()?))
}

fn release_volumes(
    input: &LithosExportContainer,
    info: &ContainerCommandConfig,
    settings: &ReleaseSettings,
    requirements: &mut RequiredSandboxPermissions,
    note: &mut impl FnMut(&str),
) -> Vec<(String, GeneratedYamlValue)> {
    let mut entries = Vec::new();
    for (point, mut mount) in settings.mounts.clone() {
        if let ReleaseMount::Volume(volume) = &mut mount {
            volume.owner.uid = volume_owner_uid(input, &volume.path, volume.owner.uid);
        }
        let mut note = |reason: &str| note(&format!("volume {}: {reason}", point.display()));
        let value = mount.to_yaml(&point, |volume| {
            translate_volume(input, info, volume, requirements, &mut note)
        });
        entries.extend(value.map(|value| (point.display().to_string(), value)));
    }
    entries
}

fn volumes(
    input: &LithosExportContainer,
    process: &ProcessExportedToLithos,
    requirements: &mut RequiredSandboxPermissions,
    mount_points: &mut BTreeSet<PathBuf>,
    note: &mut impl FnMut(&str),
) -> Vec<(String, GeneratedYamlValue)> {
    let tmpfs = |mode| {
        GeneratedYamlValue::tagged_map(
            "Tmpfs",
            vec![
                ("size", GeneratedYamlValue::number(DEFAULT_TMPFS_BYTES)),
                ("mode", GeneratedYamlValue::octal(mode)),
            ],
        )
    };
    let mut all: BTreeMap<PathBuf, Option<GeneratedYamlValue>> = BTreeMap::from([
        (PathBuf::from("/tmp"), Some(tmpfs(0o1777))),
        (PathBuf::from("/run"), Some(tmpfs(0o755))),
    ]);
    for (path, volume) in input.container.volumes.iter().chain(&process.info.volumes) {
        let mut note = |reason: &str| note(&format!("volume {}: {reason}", path.display()));
        all.insert(
            path.clone(),
            translate_volume(input, process.info, volume, requirements, &mut note),
        );
    }
    let all = all.into_iter().filter_map(|(path, node)| Some((path, node?)));
    all.map(|(path, node)| {
        let text = path.display().to_string();
        mount_points.insert(path);
        (text, node)
    })
    .collect()
}

/// Returns the host directory that holds the persistent volumes of `container`.
fn data_dir(container: &str) -> String {
    format!("/var/lib/lithos-data/{container}")
}

/// Returns the UID that lithos should set as the owner of a new persistent volume.
///
/// This is normally the volume's configured owner. However, a vagga process that sets `external-user-id`
/// creates its files under that UID instead of its own, and lithos has no such mapping. If the configured
/// owner is the `external-user-id` of a process, that process's own UID is returned instead.
fn volume_owner_uid(input: &LithosExportContainer, name: &str, owner_uid: u32) -> u32 {
    let is_external_owner = |process: &&ProcessExportedToLithos| {
        let mut volumes = volume_init::persistent_volumes(input.container, process.info);
        process.info.external_user_id == Some(owner_uid) && volumes.any(|(_, other)| other.name == name)
    };
    let process = input.processes.iter().find(is_external_owner);
    process.map_or(owner_uid, |process| process.info.user_id)
}

fn translate_volume(
    input: &LithosExportContainer,
    info: &ContainerCommandConfig,
    volume: &VaggaVolumeConfig,
    requirements: &mut RequiredSandboxPermissions,
    note: &mut impl FnMut(&str),
) -> Option<GeneratedYamlValue> {
    match volume {
        VaggaVolumeConfig::Tmpfs(t) => {
            let mut keys = vec![
                (
                    "size",
                    GeneratedYamlValue::number(t.size.unwrap_or(DEFAULT_TMPFS_BYTES)),
                ),
                ("mode", GeneratedYamlValue::octal(t.mode)),
            ];
            let is_writable = info.user_id == 0 || t.mode & 0o003 == 0o003;
            let needs_shell = input.can_populate_tmpfs && !(t.files.is_empty() && t.subdirs.is_empty());
            if !needs_shell && !t.subdirs.is_empty() {
                let subdirs = t.subdirs.iter().map(|(path, subdir)| {
                    let mode = [("mode", GeneratedYamlValue::octal(subdir.mode))];
                    (path.display().to_string(), GeneratedYamlValue::map(mode))
                });
                keys.push(("subdirs", GeneratedYamlValue::map(subdirs)));
            }
            if !needs_shell && !t.files.is_empty() {
                let files = t.files.iter().map(|(path, text)| {
                    (
                        path.display().to_string(),
                        escape_variable_syntax(text.as_deref().unwrap_or_default()),
                    )
                });
                keys.push(("files", GeneratedYamlValue::pairs(files)));
            }
            if needs_shell && !is_writable {
                // The process creates the initial contents of the tmpfs itself, so it must own the tmpfs.
                keys.push(("user", GeneratedYamlValue::number(info.user_id.into())));
            }
            Some(GeneratedYamlValue::tagged_map("Tmpfs", keys))
        }
        // Export an `!Empty` volume as a tmpfs of the smallest size, because a size of 0 would mean
        // unlimited.
        VaggaVolumeConfig::Empty => Some(GeneratedYamlValue::tagged_map(
            "Tmpfs",
            vec![
                ("size", GeneratedYamlValue::number(MIN_TMPFS_BYTES)),
                ("mode", GeneratedYamlValue::octal(0)),
            ],
        )),
        VaggaVolumeConfig::Snapshot(_) => {
            note(
                "not exported, because lithos does not support !Snapshot; the image's files at this path \
                 are read-only",
            );
            None
        }
        VaggaVolumeConfig::CacheDir(_) => Some(GeneratedYamlValue::tagged_map(
            "Statedir",
            vec![("mode", GeneratedYamlValue::octal(0o777))],
        )),
        VaggaVolumeConfig::Persistent(p) => {
            if p.read_only {
                note("exported as a writable volume, because `read-only` applies only in development");
            }
            // All persistent volumes share one host directory, in which lithos creates missing
            // subdirectories.
            requirements.writable.insert("/".into(), data_dir(input.name));
            let owner = FileOwner {
                uid: volume_owner_uid(input, &p.name, p.owner_uid),
                gid: p.owner_gid,
            };
            Some(GeneratedYamlValue::tagged_map(
                "Persistent",
                persistent_keys(&p.name, owner),
            ))
        }
        VaggaVolumeConfig::BindRO(path) => translate_bind_source(path, &mut requirements.readable, note)
            .map(|path| GeneratedYamlValue::Tagged("Readonly", Box::new(GeneratedYamlValue::Text(path)))),
        VaggaVolumeConfig::BindRW(path) => {
            translate_bind_source(path, &mut requirements.writable, note).map(|path| {
                GeneratedYamlValue::tagged_map("Persistent", vec![("path", GeneratedYamlValue::Text(path))])
            })
        }
        VaggaVolumeConfig::Container(_) => {
            note("not exported, because lithos cannot mount the image of another container");
            None
        }
        VaggaVolumeConfig::VaggaBin => {
            note("not exported, because vagga is not available in production");
            None
        }
    }
}

/// Translates the source of a bind mount for lithos. Also adds the source to `allowed`, the host paths that
/// the lithos sandbox file permits.
///
/// Only `/volumes/NAME/…` is supported, because the project directory does not exist in production.
fn translate_bind_source(
    path: &Path,
    allowed: &mut BTreeMap<String, String>,
    note: &mut impl FnMut(&str),
) -> Option<String> {
    let Ok(rest) = path.strip_prefix("/volumes") else {
        note("not exported, because the project directory is not available in production");
        return None;
    };
    let name = rest
        .components()
        .next()?
        .as_os_str()
        .to_string_lossy()
        .into_owned();
    note(&format!("set the host path of {name:?} in the sandbox file"));
    allowed.insert(format!("/{name}"), format!("/srv/{name}"));
    Some(format!("/{}", rest.display()))
}

fn sandbox_file(input: &LithosExportContainer, requirements: &RequiredSandboxPermissions) -> String {
    let paths = |map: &BTreeMap<String, String>| {
        GeneratedYamlValue::map(map.iter().map(|(k, v)| (k.clone(), GeneratedYamlValue::text(v))))
    };
    let ids = |set: &BTreeSet<u32>| GeneratedYamlValue::texts(set.iter().map(u32::to_string));
    let image_dir = format!("/var/lib/lithos/images/{}", input.name);
    let mut dirs = vec![image_dir.clone()];
    dirs.extend(requirements.writable.get("/").cloned());
    let header = format!("# Run once on each node: mkdir -p {}\n", dirs.join(" "));
    let mut keys = vec![
        ("image-dir", GeneratedYamlValue::text(image_dir)),
        ("allow-users", ids(&requirements.users)),
        ("allow-groups", ids(&requirements.groups)),
        (
            "allow-tcp-ports",
            GeneratedYamlValue::texts(requirements.ports.iter().map(u16::to_string)),
        ),
        ("readonly-paths", paths(&requirements.readable)),
        ("writable-paths", paths(&requirements.writable)),
    ];
    if is_identity(&input.ids.uid) && requirements.users.contains(&0) {
        // Without a UID map, UID 0 is the host's root user. The lithos sandbox file (a security policy) must
        // allow running as root explicitly.
        keys.push(("allow-root", GeneratedYamlValue::boolean(true)));
    }
    if !is_identity(&input.ids.uid) {
        keys.push(("uid-map", id_map(&input.ids.uid)));
        keys.push(("gid-map", id_map(&input.ids.gid)));
    }
    let keys: Vec<_> = keys.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
    header + &render_compact_document(&keys)
}

fn is_identity(map: &UserNamespaceIdMap) -> bool {
    map.0.iter().all(|range| range.inside == range.outside)
}

fn id_map(map: &UserNamespaceIdMap) -> GeneratedYamlValue {
    let range = |r: &UidGidMapRange| {
        let keys = [("inside", r.inside), ("outside", r.outside), ("count", r.count)];
        GeneratedYamlValue::map(keys.map(|(k, n)| (k, GeneratedYamlValue::number(n.into()))))
    };
    GeneratedYamlValue::List(map.0.iter().map(range).collect())
}
