//! Builds the `ContainerSpec` from the four kinds of lithos configuration file: the master, sandbox,
//! processes and container files.
//!
//! This module performs no I/O. Information from the host and the image is passed in as `ProbedHostImageFiles`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use common::container::dev::METRICS_VARIABLE;
use common::container::program::DEFAULT_SEARCH_PATH;
use common::container::{BindMountSource, MountOperation, MountPlan, RootfsBaseFilesystem};
use sys::capability::CapabilitySet;
use sys::cgroup::{CPU_PERIOD_US, CgroupLimits};
use sys::mount::MountFlags;
use sys::netlink::CidrAddress;
use sys::process::signal_by_name;

use crate::config::{self, LithosContainerConfig, LithosMasterConfig, SandboxConfig};
use crate::instance::TcpListenerSpec;
use crate::instance::host_name::default_host_name;
use crate::knot::planning::checks;
use crate::knot::planning::hosts;
use crate::knot::planning::inputs::ContainerSpecInputs;
use crate::knot::planning::spec::*;
use crate::knot::planning::timezone::TimeZoneMechanism;
use crate::knot::planning::volumes::{VolumePlan, disk_io_limits, has_private_shm, shared_memory};
use crate::knot::setup::sysctl::ContainerHostnameAndSysctls;
use crate::network::BridgeAttachmentSettings;
use crate::policy;

/// The lowest weight that the kernel accepts. A copy gets only the CPU time that production leaves.
const MIN_CPU_SHARES: u64 = 2;

/// Paths in procfs and sysfs that are masked because they expose information about the host or its memory.
pub const MASKED_PATHS: [&str; 14] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/key-users",
    "/proc/kpageflags",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// The directory of an image that the container cannot see. It holds the files of all the image's services.
pub const PRIVATE_IMAGE_DIR: &str = "/.lithos";

/// The conventional ID of the `tty` group.
const TTY_GID: u32 = 5;

/// Builds the spec for a configuration that has passed `policy::check`. An error is a single line that names
/// the key and the problem.
pub fn compose(s: &ContainerSpecInputs<'_>) -> Result<ContainerSpec, String> {
    let ids = ids(s.sandbox, s.container)?;
    let bridged = s.sandbox.bridged_network.is_some();
    let network = network(s);
    let settings = kernel_settings(s, &network);
    let self_entry = hosts::container_hosts_entry(settings.host_name.as_ref(), &network);
    let dns = hosts::ContainerDnsSpec::new(s);
    let mut files = hosts::generate_files(s.sandbox, s.container, s.facts, self_entry, dns.is_some())?;
    files.extend(s.facts.account.passwd.clone());
    let mut ops = kernel_mounts(s.master, &ids, bridged);
    ops.extend(shared_memory(s, &ids));
    if s.facts.has_private_dir {
        ops.push(MountOperation::Empty {
            target: PRIVATE_IMAGE_DIR.into(),
            mode: 0o555,
        });
    }
    let volumes = VolumePlan::new(s, &ids)?;
    ops.extend(volumes.ops);
    let mut process = process(s, &ids, bridged);
    if let Some(zone) = &s.facts.zone {
        match zone.choose_mechanism(s.facts.has_localtime)? {
            TimeZoneMechanism::File(file) => files.push(file),
            TimeZoneMechanism::Variable(value) => process.set_environment(vec![("TZ".into(), value)]),
        }
    }
    for file in &mut files {
        // A volume takes precedence over a generated file.
        file.target
            .take_if(|target| s.container.volumes.contains_key(target));
    }
    Ok(ContainerSpec {
        name: s.name.to_string(),
        root: MountPlan {
            base: RootfsBaseFilesystem::Bind {
                source: BindMountSource::Beneath {
                    dir: s.sandbox.image_dir.clone(),
                    path: s.image.into(),
                },
                write: s.container.writable_root,
            },
            ops,
        },
        files,
        directories: volumes.directories,
        sockets: sockets(s, bridged),
        limits: cgroup_limits(s.sandbox, s.container),
        disks: disk_io_limits(s)?,
        network,
        dns,
        settings,
        private_volumes: volumes.private_volumes,
        supervision: supervision(s, &process, &ids)?,
        ids,
        process,
    })
}

/// Returns the hostname and sysctls. A container with its own IP address gets its own hostname by default.
fn kernel_settings(
    s: &ContainerSpecInputs<'_>,
    network: &ContainerNetworkMode,
) -> ContainerHostnameAndSysctls {
    let default_name =
        || matches!(network, ContainerNetworkMode::Bridged(..)).then(|| default_host_name(s.name));
    ContainerHostnameAndSysctls {
        host_name: s.values.host_name.clone().or_else(default_name),
        sysctls: s
            .container
            .sysctls
            .clone()
            .into_iter()
            .chain(s.sandbox.sysctls.clone())
            .collect(),
    }
}

/// Returns the capabilities of root in `container`. No process of the container has others.
pub(super) fn root_capabilities(container: &LithosContainerConfig) -> CapabilitySet {
    let all = CapabilitySet::CONTAINER_ROOT;
    container.capabilities.as_ref().map_or(all, |names| {
        all.intersection(CapabilitySet::from_names(names).unwrap_or_default())
    })
}

fn ids(
    sandbox: &SandboxConfig,
    container: &LithosContainerConfig,
) -> Result<ContainerUidGidSettings, String> {
    let (uid_map, gid_map) = policy::id_maps(sandbox, container);
    let ids = policy::effective_ids(sandbox, container)
        .ok_or("user-id: is not set; set it in the container file, or set `default-user` in the sandbox")?;
    Ok(ContainerUidGidSettings {
        uid: ids.uid,
        gid: ids.gid,
        groups: container.supplementary_group_ids.clone(),
        uid_map: policy::to_kernel_id_map(uid_map),
        gid_map: policy::to_kernel_id_map(gid_map),
    })
}

fn kernel_mounts(
    master: &LithosMasterConfig,
    ids: &ContainerUidGidSettings,
    own_network: bool,
) -> Vec<MountOperation> {
    let mut ops = vec![
        MountOperation::Volume {
            source: BindMountSource::Host(master.devfs_dir.clone()),
            target: "/dev".into(),
            flags: MountFlags::READ_ONLY | MountFlags::NOSUID | MountFlags::NOEXEC,
        },
        MountOperation::Devpts {
            target: "/dev/pts".into(),
            tty: ids.outside_gid(TTY_GID).is_some(),
        },
        MountOperation::Sysfs {
            target: "/sys".into(),
            own_network,
        },
        MountOperation::Proc {
            target: "/proc".into(),
            guard: true,
        },
    ];
    // Hide the sensitive paths in `/proc` and `/sys` before mounting any volume, so that the image's volumes
    // cannot redirect those paths first.
    ops.extend(MASKED_PATHS.map(|path| MountOperation::Mask { target: path.into() }));
    ops
}

fn process(
    s: &ContainerSpecInputs<'_>,
    ids: &ContainerUidGidSettings,
    bridged: bool,
) -> ContainerProcessSpec {
    let root = ids.uid == 0;
    let capabilities = match (root, bridged) {
        (true, _) => root_capabilities(s.container),
        (false, true) => root_capabilities(s.container).intersection(CapabilitySet::NET_BIND_SERVICE),
        (false, false) => CapabilitySet::empty(),
    };
    let (environment, pid_variables) = environment(s);
    let limits = policy::effective_limits(s.sandbox, s.container);
    ContainerProcessSpec {
        program: s.container.executable.clone(),
        arguments: s.values.arguments.clone(),
        loggable_arguments: s.loggable_values.arguments.clone(),
        is_pid1: s.container.pid1,
        covers_init_descriptors: s.sandbox.application.is_some()
            && !s.container.pid1
            && !s.container.restart_process_only,
        environment,
        pid_variables,
        workdir: s.container.workdir.clone(),
        open_files: limits.soft_fileno,
        open_files_hard_limit: limits.hard_fileno,
        core: limits.core,
        rlimits: policy::effective_rlimits(s.sandbox, s.container),
        umask: s.container.umask,
        capabilities,
        ambient: !root && bridged,
        seccomp: s.sandbox.seccomp == config::sandbox::SeccompMode::Default,
        interactive: s.container.interactive,
        has_tty: s.container.tty,
        keeps_stdin_open: s.container.stdin_open,
        output: s.container.stdout_stderr_file.clone(),
    }
}

/// Returns the environment variables of the container's process, and the names of the variables that must be
/// set to its PID. Variables from the container's configuration file override the defaults, but cannot
/// override `LITHOS_NAME` and `LITHOS_CONFIG`.
fn environment(s: &ContainerSpecInputs<'_>) -> (Vec<(String, String)>, Vec<String>) {
    let term = match s.container.tty {
        true => "xterm".into(),
        false => s.facts.term.clone().unwrap_or_else(|| "dumb".into()),
    };
    let home = s.facts.account.home.clone().unwrap_or_else(|| "/".into());
    let defaults = [
        ("TERM", term),
        ("HOME", home),
        ("PATH", DEFAULT_SEARCH_PATH.into()),
    ];
    let mut all: BTreeMap<String, String> = defaults.map(|(name, value)| (name.into(), value)).into();
    if has_private_shm(s) {
        let (name, path) = METRICS_VARIABLE;
        all.insert(name.into(), path.into());
    }
    all.extend(s.values.environ.clone());
    all.insert("LITHOS_NAME".into(), s.name.into());
    all.insert("LITHOS_CONFIG".into(), s.config.into());
    let pids = s.values.pid_variables.clone();
    all.retain(|name, _| !pids.contains(name));
    (all.into_iter().collect(), pids)
}

fn sockets(s: &ContainerSpecInputs<'_>, bridged: bool) -> Vec<ListenSocketSpec> {
    let socket = |listener @ TcpListenerSpec { port, socket }: &TcpListenerSpec| {
        let inside = bridged && !socket.external;
        // A container with an IPv6 address is unreachable on 0.0.0.0, so listen on `::` instead.
        let host = match s.address {
            Some(IpAddr::V6(_)) if inside && socket.host == Ipv4Addr::UNSPECIFIED => {
                Ipv6Addr::UNSPECIFIED.into()
            }
            _ => socket.host,
        };
        ListenSocketSpec {
            fd: i32::from(socket.fd),
            address: SocketAddr::new(host, *port),
            options: listener.options(),
            inside,
        }
    };
    s.values.listeners.iter().map(socket).collect()
}

/// Returns the cgroup limits that the container's configuration file requests, capped by the maximums in the
/// sandbox file.
fn cgroup_limits(sandbox: &SandboxConfig, container: &LithosContainerConfig) -> CgroupLimits {
    let capped = policy::effective_limits(sandbox, container);
    CgroupLimits {
        memory: capped.memory,
        memory_high: container.memory_high,
        // The memory limit covers memory and swap combined. The
        // container therefore gets no extra swap by default.
        memory_swap: container.memory_swap.or(capped.memory.map(|_| 0)),
        cpu_shares: Some(if sandbox.is_copy() {
            MIN_CPU_SHARES
        } else {
            container.cpu_shares
        }),
        cpu_quota: capped
            .cpu
            .map(|percent| percent.saturating_mul(CPU_PERIOD_US / 100)),
        pids: capped.pids,
        io_weight: container.io_weight,
        io_max: Vec::new(),
        oom_group: false,
    }
}

fn network(s: &ContainerSpecInputs<'_>) -> ContainerNetworkMode {
    let Some(bridged) = &s.sandbox.bridged_network else {
        return ContainerNetworkMode::Host;
    };
    let Some(ip) = s.address else {
        return ContainerNetworkMode::Loopback;
    };
    let attachment = BridgeAttachmentSettings {
        bridge: bridged.bridge.clone(),
        address: CidrAddress {
            ip,
            prefix: bridged.network.prefix,
        },
        gateway: bridged.default_gateway,
    };
    ContainerNetworkMode::Bridged(attachment, bridged.after_setup_command.clone())
}

fn supervision(
    s: &ContainerSpecInputs<'_>,
    process: &ContainerProcessSpec,
    ids: &ContainerUidGidSettings,
) -> Result<ProcessSupervisionSpec, String> {
    let container = s.container;
    Ok(ProcessSupervisionSpec {
        stop_signal: signal_by_name(container.stop_signal()).ok_or_else(|| {
            format!(
                "stop-signal: {:?} is not a signal name or number; use a name such as SIGTERM",
                container.stop_signal()
            )
        })?,
        kill_timeout: container.kill_timeout(),
        drain_timeout: Duration::ZERO,
        drains_requests: false,
        reports_health: container
            .health
            .as_ref()
            .is_some_and(|health| health.keep_running),
        restart_in_place: container.restart_process_only,
        restart_timeout: Duration::from_millis(container.restart_timeout),
        normal_exit_codes: container.normal_exit_codes.iter().copied().collect(),
        ready: checks::readiness_check(s, process, ids),
        health: checks::liveness_check(s, process, ids),
        post_start: Vec::new(),
        pre_stop: Vec::new(),
    })
}
