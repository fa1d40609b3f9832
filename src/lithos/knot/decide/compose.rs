//! Builds the `ContainerSpec` from the master, sandbox, processes and container files.
//!
//! This module performs no I/O. Information from the host and the image is passed in as `HostAndImageFacts`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use crate::container::{Base, Op, Plan, Source};
use crate::lithos::config::{self, Container, Master, Sandbox};
use crate::lithos::instance::Listener;
use crate::lithos::knot::decide::design::*;
use crate::lithos::knot::decide::hosts;
use crate::lithos::knot::decide::sources::Sources;
use crate::lithos::knot::decide::timezone::Told;
use crate::lithos::knot::decide::volumes::{disks, has_own_memory, mount, shared_memory};
use crate::lithos::knot::make::sysctl::{default_host_name, Settings};
use crate::lithos::knot::watch::health::checks::Health;
use crate::lithos::network::Attachment;
use crate::lithos::policy;
use crate::sys::capability::Capabilities;
use crate::sys::cgroup::{Limits, CPU_PERIOD};
use crate::sys::listen;
use crate::sys::mount::Flags;
use crate::sys::netlink::Address;
use crate::sys::process::signal_by_name;

/// The capabilities of root in a container.
///
/// The set matches other container engines, except that it omits the capabilities for devices and raw
/// sockets, and `CAP_SETFCAP`, which could store capabilities in files for later use.
const ROOT: Capabilities = Capabilities::CHOWN
    .and(Capabilities::DAC_OVERRIDE)
    .and(Capabilities::FOWNER)
    .and(Capabilities::FSETID)
    .and(Capabilities::KILL)
    .and(Capabilities::SETGID)
    .and(Capabilities::SETUID)
    .and(Capabilities::SETPCAP)
    .and(Capabilities::NET_BIND_SERVICE)
    .and(Capabilities::SYS_CHROOT);

/// Paths in procfs and sysfs that are masked because they expose information about the host or its memory.
const MASKED: [&str; 14] = [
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

/// The environment variable and path through which a process publishes metrics for cantal. All containers can
/// use the same path, because each has a private `/dev/shm`.
const CANTAL_PATH: (&str, &str) = ("CANTAL_PATH", "/dev/shm/cantal");

/// The default `PATH`, which matches other container engines.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The conventional ID of the `tty` group.
const TTY: u32 = 5;

/// Builds the spec for a configuration that has passed `policy::check`. An error is a single line that names
/// the key and the problem.
pub fn compose(s: &Sources<'_>) -> Result<Design, String> {
    let ids = ids(s.sandbox, s.container)?;
    let bridged = s.sandbox.bridged_network.is_some();
    let network = network(s);
    let settings = settings(s, &network);
    let own = hosts::own_line(settings.host_name.as_ref(), &network);
    let mut files = hosts::files(s.sandbox, s.container, s.facts, own)?;
    files.extend(s.facts.account.passwd.clone());
    let mut ops = kernel_mounts(s.master, &ids, bridged);
    ops.extend(shared_memory(s, &ids));
    let mut directories = Vec::new();
    let mut points: Vec<_> = s.container.volumes.iter().collect();
    // Mount parent directories before their subdirectories.
    points.sort_by_key(|(point, _)| point.as_os_str().len());
    for (point, volume) in points {
        ops.push(mount(s, &ids, point, volume, &mut directories)?);
    }
    let mut process = process(s, &ids, bridged);
    if let Some(zone) = &s.facts.zone {
        match zone.told(s.facts.has_localtime)? {
            Told::File(file) => files.push(file),
            Told::Variable(value) => process.set(vec![("TZ".into(), value)]),
        }
    }
    Ok(Design {
        name: s.name.to_string(),
        root: Plan {
            base: Base::Bind {
                source: Source::Beneath {
                    dir: s.sandbox.image_dir.clone(),
                    path: s.image.into(),
                },
                write: false,
            },
            ops,
        },
        files,
        directories,
        sockets: sockets(s, bridged),
        limits: limits(s.sandbox, s.container),
        disks: disks(s)?,
        network,
        settings,
        supervision: supervision(s)?,
        ids,
        process,
    })
}

/// Returns the hostname and sysctls. A container with its own IP address gets its own hostname by default.
fn settings(s: &Sources<'_>, network: &Network) -> Settings {
    let own = || matches!(network, Network::Bridged(..)).then(|| default_host_name(s.name));
    Settings {
        host_name: s.values.host_name.clone().or_else(own),
        sysctls: s.sandbox.sysctls.clone(),
    }
}

fn ids(sandbox: &Sandbox, container: &Container) -> Result<Ids, String> {
    let (uid_map, gid_map) = policy::maps(sandbox, container);
    let ids = policy::effective_ids(sandbox, container)
        .ok_or("user-id: is not set; set it in the container file, or set `default-user` in the sandbox")?;
    Ok(Ids {
        uid: ids.uid,
        gid: ids.gid,
        uid_map: policy::kernel_map(uid_map),
        gid_map: policy::kernel_map(gid_map),
    })
}

fn kernel_mounts(master: &Master, ids: &Ids, own_network: bool) -> Vec<Op> {
    let mut ops = vec![
        Op::Volume {
            source: Source::Host(master.devfs_dir.clone()),
            target: "/dev".into(),
            flags: Flags::READ_ONLY | Flags::NOSUID | Flags::NOEXEC,
        },
        Op::Devpts {
            target: "/dev/pts".into(),
            tty: ids.outside_gid(TTY).is_some(),
        },
        Op::Sysfs {
            target: "/sys".into(),
            own_network,
        },
        Op::Proc {
            target: "/proc".into(),
            guard: true,
        },
    ];
    // Mask these paths before mounting any volume, so that an image cannot redirect them first.
    ops.extend(MASKED.map(|path| Op::Mask { target: path.into() }));
    ops
}

fn process(s: &Sources<'_>, ids: &Ids, bridged: bool) -> Process {
    let root = ids.uid == 0;
    let capabilities = match (root, bridged) {
        (true, _) => ROOT,
        (false, true) => Capabilities::NET_BIND_SERVICE,
        (false, false) => Capabilities::empty(),
    };
    let (environment, pid_variables) = environment(s);
    let ceilings = policy::ceilings(s.sandbox, s.container);
    Process {
        program: s.container.executable.clone(),
        arguments: s.values.arguments.clone(),
        environment,
        pid_variables,
        workdir: s.container.workdir.clone(),
        open_files: ceilings.fileno,
        most_open_files: ceilings.most_fileno,
        core: ceilings.core,
        capabilities,
        ambient: !root && bridged,
        seccomp: s.sandbox.seccomp == config::sandbox::Seccomp::Default,
        interactive: s.container.interactive,
        output: s.container.stdout_stderr_file.clone(),
    }
}

/// Returns the environment variables and the names of the variables that receive the PID. Later sources
/// override earlier ones.
fn environment(s: &Sources<'_>) -> (Vec<(String, String)>, Vec<String>) {
    let term = s.facts.term.clone().unwrap_or_else(|| "dumb".into());
    let home = s.facts.account.home.clone().unwrap_or_else(|| "/".into());
    let usual = [("TERM", term), ("HOME", home), ("PATH", PATH.into())];
    let mut all: BTreeMap<String, String> = usual.map(|(name, value)| (name.into(), value)).into();
    if has_own_memory(s) {
        let (name, path) = CANTAL_PATH;
        all.insert(name.into(), path.into());
    }
    all.extend(s.values.environ.clone());
    all.insert("LITHOS_NAME".into(), s.name.into());
    all.insert("LITHOS_CONFIG".into(), s.config.into());
    let pids = s.values.pid_variables.clone();
    all.retain(|name, _| !pids.contains(name));
    (all.into_iter().collect(), pids)
}

fn sockets(s: &Sources<'_>, bridged: bool) -> Vec<Socket> {
    let socket = |Listener { port, socket }: &Listener| {
        let inside = bridged && !socket.external;
        // A container with an IPv6 address is unreachable on 0.0.0.0, so listen on `::` instead.
        let host = match s.address {
            Some(IpAddr::V6(_)) if inside && socket.host == Ipv4Addr::UNSPECIFIED => {
                Ipv6Addr::UNSPECIFIED.into()
            }
            _ => socket.host,
        };
        Socket {
            fd: i32::from(socket.fd),
            address: SocketAddr::new(host, *port),
            options: listen::Options {
                reuse_addr: socket.reuse_addr,
                reuse_port: socket.reuse_port,
                non_block: socket.set_non_block,
                dual_stack: !socket.ipv6_only,
                backlog: i32::try_from(socket.listen_backlog).unwrap_or(i32::MAX),
            },
            inside,
        }
    };
    s.values.listeners.iter().map(socket).collect()
}

/// Returns the cgroup limits that the container file requests, capped by the sandbox.
fn limits(sandbox: &Sandbox, container: &Container) -> Limits {
    let ceilings = policy::ceilings(sandbox, container);
    Limits {
        memory: ceilings.memory,
        memory_high: container.memory_high,
        // As in the original lithos, the memory limit covers memory and swap combined.
        memory_swap: container.memory_swap.or(ceilings.memory.map(|_| 0)),
        cpu_shares: Some(container.cpu_shares),
        cpu_quota: ceilings
            .cpu
            .map(|percent| percent.saturating_mul(CPU_PERIOD / 100)),
        pids: ceilings.pids,
        io_weight: container.io_weight,
        io_max: Vec::new(),
        oom_group: false,
    }
}

fn network(s: &Sources<'_>) -> Network {
    let Some(bridged) = &s.sandbox.bridged_network else {
        return Network::Host;
    };
    let Some(ip) = s.address else {
        return Network::Loopback;
    };
    let attachment = Attachment {
        bridge: bridged.bridge.clone(),
        address: Address {
            ip,
            prefix: bridged.network.prefix,
        },
        gateway: bridged.default_gateway,
    };
    Network::Bridged(attachment, bridged.after_setup_command.clone())
}

fn supervision(s: &Sources<'_>) -> Result<Supervision, String> {
    let container = s.container;
    let port = s.values.health_port.map(|port| own_port(s, port));
    let ids = policy::effective_ids(s.sandbox, container)
        .ok_or("user-id: is not set; set it in the container file, or set `default-user` in the sandbox")?;
    let health = container
        .health
        .as_ref()
        .map(|keys| Health::of(keys, port, (ids.uid, ids.gid)));
    Ok(Supervision {
        stop_signal: signal_by_name(&container.stop_signal).ok_or_else(|| {
            format!(
                "stop-signal: {:?} is not a signal name or number; use a name such as SIGTERM",
                container.stop_signal
            )
        })?,
        kill_timeout: Duration::from_millis(container.kill_timeout),
        in_place: container.restart_process_only,
        restart_timeout: Duration::from_millis(container.restart_timeout),
        normal: container.normal_exit_codes.iter().copied().collect(),
        ready: ready(s)?,
        health: health.transpose()?,
    })
}

/// Returns the address at which the process listens on `port`: the container's IP address, or else localhost.
fn own_port(s: &Sources<'_>, port: u16) -> SocketAddr {
    SocketAddr::new(s.address.unwrap_or(Ipv4Addr::LOCALHOST.into()), port)
}

fn ready(s: &Sources<'_>) -> Result<Option<Ready>, String> {
    let Some(ready) = &s.container.ready else {
        return Ok(None);
    };
    let condition = match (s.values.ready_port, &ready.file, ready.notify) {
        (Some(port), None, false) => Condition::Tcp(own_port(s, port)),
        (None, Some(file), false) => Condition::File(file.clone()),
        (None, None, true) => Condition::Notify,
        _ => return Err("ready: needs exactly one of tcp, file and notify".into()),
    };
    if s.values
        .ready_port
        .is_some_and(|port| policy::proves_nothing(s.values, port))
    {
        return Ok(None);
    }
    let ids = policy::effective_ids(s.sandbox, s.container)
        .ok_or("user-id: is not set; set it in the container file, or set `default-user` in the sandbox")?;
    Ok(Some(Ready {
        condition,
        ids: (ids.uid, ids.gid),
        timeout: Duration::from_millis(ready.timeout),
    }))
}
