//! Translates a command or service into a lithos container file. This module performs no I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::lithos_config::container::{
    FileVolumeConfig, HostsFileOptions, PersistentVolumeConfig, ResolvConfOptions, RestartBackoffConfig,
    StateDirVolumeConfig, StopSignal, TmpfsVolumeConfig,
};
use common::lithos_config::{
    ConfiguredProcessKind, DaemonOrCommandMode, LithosContainerConfig, LithosVolumeConfig, TcpPortConfig,
};
use common::service::{
    Pid1Mode, ProductionSettings, RootfsWriteMode, ServiceChecks, ServiceNetworkConfig, ServicePrivileges,
    ServiceSpec, StopSettings,
};
use vagga_project::config::command::{DEFAULT_KILL_TIMEOUT_SECS, ServiceGroupConfig};
use vagga_project::config::{SetupStep, VaggaContainerConfig, VaggaVolumeConfig};
use vagga_run::planning::service_mounts::DefaultMountConvention;

use super::processes::LithosExportableCommand;
use super::release_mounts::{FileOwner, ReleaseMount, ReleaseMounts, created_volume};
use super::{health_checks, tmpfs, volume_init};
use crate::known_programs::postgres;
use crate::secret_reference;

/// Default size of a tmpfs volume, the same as in vagga.
const DEFAULT_TMPFS_BYTES: u64 = 100 << 20;
/// Smallest tmpfs size that the kernel enforces as a limit. A size of 0 would mean unlimited.
const MIN_TMPFS_BYTES: u64 = 1;

/// Stop timeout of an application's processes, unless `vagga.yaml` sets one.
const RELEASE_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// An instance leaves its crash loop after about three such delays. The scheduler allows 30 seconds for that after
/// the outage of a database.
const MAX_RESTART_DELAY_MS: u64 = 8000;

/// A command or service, with the defaults of its image and its final command lines.
pub struct ResolvedProcess<'a> {
    pub command: &'a LithosExportableCommand<'a>,
    pub info: ServiceSpec,
    /// The command line. The first element is an absolute path.
    pub argv: Vec<String>,
    /// The command line of the readiness check. It is empty unless a `command` check is exported.
    pub ready_argv: Vec<String>,
    /// Like `ready_argv`, for the liveness check.
    pub health_argv: Vec<String>,
    /// Set only for the processes of a release. verwalter then provides the network, the start order and the jobs.
    pub release_mounts: Option<&'a ReleaseMounts>,
}

/// The container and the processes to translate into lithos configuration.
pub struct LithosExportContainer<'a> {
    pub container: &'a VaggaContainerConfig,
    /// Base environment variables of every process: vagga's defaults, the variables of the OCI image and
    /// those in `environ-file`. The container's `environ` key overrides them.
    pub environ: BTreeMap<String, String>,
    /// Whether the image's shell and `mkdir` create the initial contents of a tmpfs.
    pub can_populate_tmpfs: bool,
    pub processes: Vec<ResolvedProcess<'a>>,
}

/// Returns the container file of `process`, and adds warnings to `notes`.
pub fn container_file(
    input: &LithosExportContainer,
    process: &ResolvedProcess,
    notes: &mut Vec<String>,
) -> LithosContainerConfig {
    let ResolvedProcess { command, info, .. } = process;
    let ServiceSpec {
        user_id,
        group_id,
        supplementary_gids,
        write_mode,
        pid1mode,
        // `with_service_defaults` and the planner turn a `healthcheck` into the other two checks.
        checks: ServiceChecks {
            ready,
            health,
            healthcheck: _,
        },
        stop: StopSettings {
            stop_signal,
            stop_timeout: _,
        },
        // lithos always sets `no_new_privileges`.
        privileges:
            privileges @ ServicePrivileges {
                capabilities,
                sysctls,
                ulimits,
                umask,
                no_new_privileges: _,
                // `volumes` applies this field.
                file_permissions: _,
            },
        max_restarts,
        tty,
        stdin_open,
        post_start,
        pre_stop,
        network,
        production:
            ProductionSettings {
                cpu_percent,
                pids_limit,
                has_host_time_zone,
                hostname,
                extra_hosts,
                host_aliases,
                reports_health: _,
                // The planner moves these into the manifest and into `write_mode`.
                memory_bytes: _,
                has_read_only_root: _,
            },
        common,
        // `process.argv` and the functions below cover these fields, `stop_timeout` and `reports_health`.
        run: _,
        work_dir: _,
        environ: _,
        volumes: _,
        external_user_id: _,
        // The processes file or the manifest has these fields.
        container: _,
        dependencies: _,
        job: _,
        pre_start_of: _,
        restart: _,
        // `warnings` and the planner report this field as a difference.
        unset_environ: _,
        // These fields concern only vagga's command line.
        accepts_arguments: _,
        image_source: _,
        watch: _,
    } = info;
    let note = &mut |message: &str| notes.push(format!("{}: {message}", command.name));
    let is_daemon = command.kind == ConfiguredProcessKind::Daemon;
    let argv = if input.can_populate_tmpfs {
        tmpfs::populate_first(input.container, info, &process.argv)
    } else {
        process.argv.clone()
    };
    let file = LithosContainerConfig {
        kind: if is_daemon {
            DaemonOrCommandMode::Daemon
        } else {
            DaemonOrCommandMode::Command
        },
        user_id: Some(*user_id),
        group_id: Some(*group_id),
        executable: argv.first().cloned().unwrap_or_default(),
        arguments: argv
            .iter()
            .skip(1)
            .map(|word| escape_variable_syntax(word))
            .collect(),
        ready: ready
            .as_ref()
            .and_then(|check| health_checks::ready(check, process, note)),
        health: health
            .as_ref()
            .and_then(|check| health_checks::health(check, process, note)),
        workdir: work_dir(process, note),
        environ: environ(input, process),
        volumes: volumes(input, process, note),
        interactive: command.kind == ConfiguredProcessKind::Command,
        kill_timeout: kill_timeout(process).map(|timeout| health_checks::whole_seconds(timeout) * 1000),
        stop_signal: stop_signal
            .clone()
            .map(StopSignal::Name)
            .or_else(|| default_stop_signal(process)),
        capabilities: capabilities
            .clone()
            .filter(|_| privileges.limits_production_capabilities()),
        sysctls: sysctls.clone(),
        umask: *umask,
        post_start: post_start
            .iter()
            .map(|hook| hook.map_text(escape_variable_syntax))
            .collect(),
        pre_stop: pre_stop
            .iter()
            .map(|hook| hook.map_text(escape_variable_syntax))
            .collect(),
        max_restarts: max_restarts.filter(|_| is_daemon),
        tcp_ports: passed_socket(common.pass_tcp_socket.as_deref(), note)
            .into_iter()
            .collect(),
        ..LithosContainerConfig::default()
    };
    // `warnings` reports the other settings for an export that is not a release.
    if process.release_mounts.is_none() {
        return file;
    }
    let resolver = network
        .as_ref()
        .map(ServiceNetworkConfig::resolver_overrides)
        .unwrap_or_default();
    LithosContainerConfig {
        writable_root: *write_mode != RootfsWriteMode::read_only,
        supplementary_group_ids: supplementary_gids
            .iter()
            .copied()
            .filter(|gid| gid != group_id)
            .collect(),
        host_name: hostname.as_deref().map(escape_variable_syntax),
        hosts_file: HostsFileOptions {
            aliases: host_aliases.clone(),
            extra: extra_hosts.clone(),
            ..HostsFileOptions::default()
        },
        resolv_conf: ResolvConfOptions {
            servers: resolver.servers,
            search: resolver.search,
            options: resolver.options,
            ..ResolvConfOptions::default()
        },
        pid1: *pid1mode == Pid1Mode::exec,
        restart_backoff: RestartBackoffConfig {
            max: if is_daemon { MAX_RESTART_DELAY_MS } else { 0 },
            ..RestartBackoffConfig::default()
        },
        timezone: (*has_host_time_zone && !file.environ.contains_key("TZ")).then(|| "host".into()),
        cpu_quota: *cpu_percent,
        pids_limit: *pids_limit,
        rlimits: ulimits.clone(),
        // A job must fail at a prompt instead of waiting for input.
        tty: is_daemon && *tty,
        stdin_open: is_daemon && *stdin_open,
        ..file
    }
}

fn default_stop_signal(process: &ResolvedProcess) -> Option<StopSignal> {
    let is_released_service =
        process.release_mounts.is_some() && process.command.kind == ConfiguredProcessKind::Daemon;
    if is_released_service && postgres::is_server(process.command.info) {
        return Some(StopSignal::Keyword {
            keyword: postgres::STOP_SIGNAL.into(),
        });
    }
    None
}

/// Translates `pass-tcp-socket` into an entry of `tcp-ports`.
fn passed_socket(address: Option<&str>, note: &mut impl FnMut(&str)) -> Option<(String, TcpPortConfig)> {
    let (host, port) = parse_address(address?)?;
    let host = host.parse::<IpAddr>().unwrap_or_else(|_| {
        note(&format!(
            "pass-tcp-socket: lithos does not resolve the hostname {host:?}; the socket listens on \
             127.0.0.1 unless you specify an IP address"
        ));
        Ipv4Addr::LOCALHOST.into()
    });
    Some((
        port.to_string(),
        TcpPortConfig {
            host,
            ..TcpPortConfig::new(3)
        },
    ))
}

/// Returns the time between the stop signal and SIGKILL, or `None` for lithos' default.
fn kill_timeout(process: &ResolvedProcess) -> Option<Duration> {
    let is_release = process.release_mounts.is_some();
    let applies = |group: &&ServiceGroupConfig| {
        process.info.stop.stop_timeout.is_some()
            || group.kill_unresponsive_after != DEFAULT_KILL_TIMEOUT_SECS
            || (group.keeps_running() && !is_release)
    };
    let timeout = process
        .command
        .group
        .filter(applies)
        .map(|group| group.stop_timeout(&process.info));
    timeout.or(is_release.then_some(RELEASE_STOP_TIMEOUT))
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

fn environ(input: &LithosExportContainer, process: &ResolvedProcess) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    let is_from_compose = DefaultMountConvention::of(process.command.info).hides_project();
    // As in Docker, `HOSTNAME` defaults to the container's hostname.
    if process.release_mounts.is_some() && is_from_compose && process.info.network.is_some() {
        let hostname = process
            .info
            .production
            .hostname
            .as_deref()
            .map(escape_variable_syntax);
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
    all
}

/// Returns the working directory of a process. Warns if it is in `/work`, because only a release has the
/// project's files there.
fn work_dir(process: &ResolvedProcess, note: &mut impl FnMut(&str)) -> PathBuf {
    match &process.info.work_dir {
        Some(dir) if process.release_mounts.is_some() || dir.is_absolute() && !dir.starts_with("/work") => {
            dir.clone()
        }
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

fn volumes(
    input: &LithosExportContainer,
    process: &ResolvedProcess,
    note: &mut impl FnMut(&str),
) -> BTreeMap<PathBuf, LithosVolumeConfig> {
    let mut translate = |point: &Path, volume: &VaggaVolumeConfig| {
        let note = &mut |reason: &str| note(&format!("volume {}: {reason}", point.display()));
        translate_volume(input, &process.info, volume, note)
    };
    let mut all = BTreeMap::new();
    if let Some(mounts) = process.release_mounts {
        for (point, mut mount) in mounts.clone() {
            if let ReleaseMount::Volume(volume) = &mut mount {
                volume.owner.uid = volume_owner_uid(input, &volume.path, volume.owner.uid);
            }
            let volume = mount.to_volume(&point, |volume| translate(&point, volume));
            all.insert(point, volume);
        }
    } else {
        for (point, mode) in [("/tmp", 0o1777), ("/run", 0o755)] {
            all.insert(
                point.into(),
                Some(LithosVolumeConfig::Tmpfs(empty_tmpfs(DEFAULT_TMPFS_BYTES, mode))),
            );
        }
        for (point, volume) in input.container.volumes.iter().chain(&process.info.volumes) {
            all.insert(point.clone(), translate(point, volume));
        }
    }
    let mut all = BTreeMap::from_iter(
        all.into_iter()
            .filter_map(|(point, volume)| Some((point, volume?))),
    );
    for (path, permissions) in &process.info.privileges.file_permissions {
        let (mode, user, group) = (permissions.mode, Some(permissions.uid), Some(permissions.gid));
        if let Some(LithosVolumeConfig::Tmpfs(tmpfs)) = all.get_mut(path) {
            (tmpfs.mode, tmpfs.user, tmpfs.group) = (Some(mode), user, group);
        } else if let Some(content) = take_file_content(input.container, &mut all, path) {
            let file = FileVolumeConfig {
                content,
                mode,
                user,
                group,
                writable: true,
            };
            all.insert(path.clone(), LithosVolumeConfig::File(file));
        } else {
            note(&format!(
                "file-permissions of {} is ignored: the export does not create that file",
                path.display()
            ));
        }
    }
    all
}

/// Returns the escaped text of the file at `path` in a tmpfs or in a `!Text` step. The file in a tmpfs becomes an empty
/// mount point.
fn take_file_content(
    container: &VaggaContainerConfig,
    volumes: &mut BTreeMap<PathBuf, LithosVolumeConfig>,
    path: &Path,
) -> Option<String> {
    let in_tmpfs = volumes.iter_mut().find_map(|(point, volume)| match volume {
        LithosVolumeConfig::Tmpfs(tmpfs) => tmpfs.files.get_mut(path.strip_prefix(point).ok()?),
        _ => None,
    });
    let in_image = container.setup.iter().rev().find_map(|step| match step {
        SetupStep::Text(files) => files.0.get(path),
        _ => None,
    });
    in_tmpfs
        .map(std::mem::take)
        .or(in_image.map(|text| escape_variable_syntax(text)))
}

fn empty_tmpfs(size: u64, mode: u32) -> TmpfsVolumeConfig {
    TmpfsVolumeConfig {
        size,
        mode: Some(mode),
        ..TmpfsVolumeConfig::default()
    }
}

/// Returns the UID that lithos should set as the owner of a new persistent volume.
///
/// This is normally the volume's configured owner. However, a vagga process that sets `external-user-id`
/// creates its files under that UID instead of its own, and lithos has no such mapping. If the configured
/// owner is the `external-user-id` of a process, that process's own UID is returned instead.
fn volume_owner_uid(input: &LithosExportContainer, name: &str, owner_uid: u32) -> u32 {
    let is_external_owner = |process: &&ResolvedProcess| {
        let mut volumes = volume_init::persistent_volumes(input.container, &process.info);
        process.info.external_user_id == Some(owner_uid) && volumes.any(|(_, other)| other.name == name)
    };
    let process = input.processes.iter().find(is_external_owner);
    process.map_or(owner_uid, |process| process.info.user_id)
}

fn translate_volume(
    input: &LithosExportContainer,
    info: &ServiceSpec,
    volume: &VaggaVolumeConfig,
    note: &mut impl FnMut(&str),
) -> Option<LithosVolumeConfig> {
    Some(match volume {
        VaggaVolumeConfig::Tmpfs(t) => {
            let mut tmpfs = empty_tmpfs(t.size.unwrap_or(DEFAULT_TMPFS_BYTES), t.mode);
            let is_writable = info.user_id == 0 || t.mode & 0o003 == 0o003;
            if !input.can_populate_tmpfs {
                tmpfs.subdirs.clone_from(&t.subdirs);
                for (path, text) in &t.files {
                    let text = escape_variable_syntax(text.as_deref().unwrap_or_default());
                    tmpfs.files.insert(path.clone(), text);
                }
            } else if !is_writable && (!t.files.is_empty() || !t.subdirs.is_empty()) {
                // The process creates the initial contents of the tmpfs itself, so it must own the tmpfs.
                tmpfs.user = Some(info.user_id);
            }
            LithosVolumeConfig::Tmpfs(tmpfs)
        }
        VaggaVolumeConfig::Empty => LithosVolumeConfig::Tmpfs(empty_tmpfs(MIN_TMPFS_BYTES, 0)),
        VaggaVolumeConfig::CacheDir(_) => LithosVolumeConfig::Statedir(StateDirVolumeConfig {
            mode: Some(0o777),
            ..StateDirVolumeConfig::default()
        }),
        VaggaVolumeConfig::Persistent(p) => {
            if p.read_only {
                note("exported as a writable volume, because `read-only` applies only in development");
            }
            let owner = FileOwner {
                uid: volume_owner_uid(input, &p.name, p.owner_uid),
                gid: p.owner_gid,
            };
            LithosVolumeConfig::Persistent(created_volume(&p.name, owner))
        }
        VaggaVolumeConfig::BindRO(path) => LithosVolumeConfig::Readonly(bind_source(path, note)?),
        VaggaVolumeConfig::BindRW(path) => LithosVolumeConfig::Persistent(PersistentVolumeConfig {
            path: bind_source(path, note)?,
            ..PersistentVolumeConfig::default()
        }),
        VaggaVolumeConfig::Snapshot(_) => {
            note(
                "not exported, because lithos does not support !Snapshot; the image's files at this path \
                 are read-only",
            );
            return None;
        }
        VaggaVolumeConfig::Container(_) => {
            note("not exported, because lithos cannot mount the image of another container");
            return None;
        }
        VaggaVolumeConfig::VaggaBin => {
            note("not exported, because vagga is not available in production");
            return None;
        }
    })
}

/// Returns the source of a bind mount as a path of the sandbox. Only `/volumes/NAME/…` is supported, because the
/// project directory does not exist in production.
fn bind_source(path: &Path, note: &mut impl FnMut(&str)) -> Option<PathBuf> {
    let Ok(rest) = path.strip_prefix("/volumes") else {
        note("not exported, because the project directory is not available in production");
        return None;
    };
    let name = rest.iter().next()?;
    note(&format!("set the host path of {name:?} in the sandbox file"));
    Some(Path::new("/").join(rest))
}
