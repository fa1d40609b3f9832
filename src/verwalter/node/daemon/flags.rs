//! Parses the command line of the `verwalter` daemon.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use cluster::http::page::parse_path_prefix;
use cluster::subnet::parse_mesh_option;
use cluster::{ClusterKeyring, MACHINE_ID, MachineId, NodeIdentity};
use common::cli::{CliProgramSpec, Expected, ManPageContent, flag, number_in, option, options};
use sys::hostnames;
use verwalter_decisions::election::MAX_NAME_BYTES;
use verwalter_model::facts::MAX_ZONE_BYTES;

use crate::host::instances::DEFAULT_METRICS_PREFIX;
use crate::mesh::LocalMesh;

options! {
    pub struct DaemonFlags {
        /// Directory with the scheduler, templates and runtime metadata (default /etc/verwalter)
        config: PathBuf = option(&["--config-dir"], "dir").default("/etc/verwalter") => absolute_path,
        /// Directory for persistent state (default /var/lib/verwalter)
        storage: PathBuf = option(&["--storage-dir"], "dir").default("/var/lib/verwalter") => absolute_path,
        /// Directory for deployment logs (default /var/log/verwalter)
        logs: PathBuf = option(&["--log-dir"], "dir").default("/var/log/verwalter") => absolute_path,
        /// Address to listen on (default 127.0.0.1). Any address beyond loopback needs a cluster key
        host: IpAddr = option(&["--host"], "ip").default("127.0.0.1"),
        /// This node's address in an encrypted cluster. The daemon listens only there and on 127.0.0.1, and ignores
        /// --host
        mesh: Option<Ipv4Addr> = option(&["--mesh"], "ip") => parse_mesh_option,
        /// Port for HTTP (TCP) and elections (UDP); must be the same on all nodes (default 8379)
        port: u16 = option(&["--port"], "port").default("8379") => |text| number_in(text, 1..=u16::MAX),
        /// Name of this node in schedules (default: its name in the member list, or else the host name)
        hostname: Option<String> = option(&["--hostname"], "name"),
        /// DNS name under which browsers reach this node (default: the value of --hostname); if repeated, the last
        /// one is used in links
        names: Vec<String> = option(&["--name"], "name"),
        /// URL path prefix of the web UI, if a reverse proxy does not strip it
        proxy_path: Option<String> = option(&["--proxy-path"], "path") => parse_path_prefix,
        /// Availability zone of this node, such as a rack or a data center. Instances are spread across zones, then
        /// across nodes
        zone: String = option(&["--zone"], "name").default("") => parse_zone,
        /// Address of the cantal agent on this node (default 127.0.0.1:22682)
        cantal: SocketAddr = option(&["--cantal"], "ip:port").default("127.0.0.1:22682") => parse_cantal,
        /// Path of the lithos metric files, without the extension; they provide the health of instances (default
        /// /run/lithos/metrics)
        lithos: PathBuf = option(&["--lithos"], "path").default(DEFAULT_METRICS_PREFIX) => absolute_path,
        /// Timeout for all commands of a role together (default 180)
        time_limit: Option<Duration> = option(&["--time-limit"], "seconds") => parse_time_limit,
        /// Ignore nodes with a different cluster name
        cluster: String = option(&["--cluster-name"], "name").default("") => parse_cluster_name,
        /// Cluster key file. With a key, all packets and requests need a credential (default /etc/orchestration.key,
        /// if it exists)
        key_file: Option<String> = option(&["--cluster-key"], "file"),
        /// Use this ID instead of /etc/machine-id, for tests
        machine_id: Option<MachineId> = option(&["--override-machine-id"], "hex")
            => |text| text.parse().map_err(|e| format!("--override-machine-id: {e}")),
        /// Custom web UI to show by default: a directory under frontend/ in the configuration
        frontend: Option<String> = option(&["--default-frontend"], "name"),
        /// Run the scheduler once on input saved from /v1/scheduler_input (- for standard input), print the result
        /// and exit
        try_scheduler: Option<PathBuf> = option(&["--try-scheduler"], "file"),
        /// Print what would be rendered and executed, without changing anything
        dry_run: bool = flag(&["-n", "--dry-run"]),
        /// Start verwalter_render through sudo
        sudo: bool = flag(&["--use-sudo"]),
        /// Act as the leader without an election
        force_leader: bool = flag(&["--debug-force-leader"]),
        /// Elect a leader even without a quorum
        allow_minority: bool = flag(&["--allow-minority-cluster"]),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "Elects a leader among the nodes that the cantal agent has discovered. Whenever something \
             changes, the leader runs the scheduler, a Lua function that returns which roles run on which \
             nodes. Each node then renders the templates of its roles and runs their commands.",
            "The web UI at http://HOST:8379/ shows nodes, roles and errors. The HTTP API under /v1/ \
             provides the same data.",
        ],
        lists: &[
            (
                "EXIT STATUS",
                &[
                    ("0", "Stopped by SIGTERM or SIGINT."),
                    ("1", "A system error occurred."),
                    ("2", "Invalid usage."),
                    (
                        "3",
                        "The machine ID or a directory is missing, or the UDP address is in use.",
                    ),
                    ("81", "The HTTP address is in use."),
                ],
            ),
            (
                "FILES",
                &[
                    (
                        "/etc/orchestration.key",
                        "The cluster key, shared by all daemons and tools.",
                    ),
                    ("/etc/verwalter/scheduler/v1/main.lua", "The scheduler."),
                    (
                        "/etc/verwalter/templates/",
                        "Templates, and the commands that apply them.",
                    ),
                    (
                        "/etc/verwalter/runtime/",
                        "Runtime metadata about the available versions.",
                    ),
                    (
                        "/var/lib/verwalter/schedule/schedule.json",
                        "The latest schedule.",
                    ),
                    (
                        "/var/lib/verwalter/election.json",
                        "The latest election vote of this node.",
                    ),
                ],
            ),
            (
                "ENVIRONMENT",
                &[
                    (
                        "RUST_LOG",
                        "Log level: error, warn, info or debug. The default is info under systemd, and warn otherwise.",
                    ),
                    (
                        "CANTAL_PATH",
                        "Path, without the extension, of the files in which the daemon writes its metrics for cantal.",
                    ),
                ],
            ),
        ],
        see_also: &[
            "verwalter_ctl(1)",
            "verwalter_render(8)",
            "cantal-agent(8)",
            "lithos_switch(8)",
        ],
    },
    ..CliProgramSpec::of::<DaemonFlags>("verwalter", "schedules services across the nodes of a cluster")
};

/// The daemon's command line, and the settings that also depend on the host.
#[derive(Debug, Clone)]
pub struct VerwalterDaemonOptions {
    pub flags: DaemonFlags,
    /// The listen address for both HTTP (TCP) and elections (UDP).
    pub address: SocketAddr,
    /// The name of this node in schedules.
    pub hostname: String,
    /// The DNS name of this node that is used in links for browsers.
    pub name: String,
    /// All hostnames that browsers may use to reach this node.
    pub all_names: Vec<String>,
    /// The cluster keys. If there are none, every client is trusted.
    pub keys: ClusterKeyring,
    pub id: MachineId,
}

impl VerwalterDaemonOptions {
    /// Fails if the cluster key or the machine ID cannot be read.
    pub fn new(flags: DaemonFlags) -> Result<VerwalterDaemonOptions, String> {
        // The daemon reports a damaged list once it runs.
        let identity = match LocalMesh::load(&flags.storage) {
            Ok(mesh) => mesh.map(|mesh| mesh.identity()),
            Err(_) => NodeIdentity::published(),
        };
        let hostname = flags
            .hostname
            .clone()
            .or(identity.as_ref().map(|identity| identity.name.clone()))
            .unwrap_or_else(hostnames::own_name);
        let mut all_names = hostnames::host_aliases(&hostnames::own_name());
        all_names.extend(flags.names.iter().chain([&hostname]).cloned());
        Ok(VerwalterDaemonOptions {
            address: SocketAddr::new(flags.mesh.map_or(flags.host, IpAddr::V4), flags.port),
            name: flags.names.last().unwrap_or(&hostname).clone(),
            hostname,
            all_names,
            keys: ClusterKeyring::load(flags.key_file.as_deref())?,
            id: match flags.machine_id.or(identity.map(|identity| identity.machine_id)) {
                Some(id) => id,
                None => MachineId::read(MACHINE_ID.as_ref())?,
            },
            flags,
        })
    }
}

impl Deref for VerwalterDaemonOptions {
    type Target = DaemonFlags;

    fn deref(&self) -> &DaemonFlags {
        &self.flags
    }
}

fn absolute_path(text: &str) -> Result<PathBuf, Expected> {
    Ok(std::path::absolute(text).unwrap_or_else(|_| text.into()))
}

fn parse_zone(text: &str) -> Result<String, String> {
    if text.len() > MAX_ZONE_BYTES || text.chars().any(char::is_control) {
        return Err(format!(
            "--zone: expected one line of at most {MAX_ZONE_BYTES} bytes"
        ));
    }
    Ok(text.into())
}

fn parse_cantal(text: &str) -> Result<SocketAddr, Expected> {
    text.parse()
        .map_err(|_| Expected("an address and port, such as 127.0.0.1:22682".into()))
}

fn parse_time_limit(text: &str) -> Result<Duration, Expected> {
    match text.parse() {
        Ok(seconds @ 1..=86_400) => Ok(Duration::from_secs(seconds)),
        _ => Err(Expected("a number of seconds from 1 to 86400".into())),
    }
}

fn parse_cluster_name(text: &str) -> Result<String, String> {
    if text.len() > MAX_NAME_BYTES {
        return Err(format!("--cluster-name is longer than {MAX_NAME_BYTES} bytes"));
    }
    Ok(text.into())
}

#[cfg(test)]
pub(super) mod tests {
    use common::cli::{CommandLineGrammar, EarlyExit};

    use super::*;

    const ID: &str = "--override-machine-id 0f1e2d3c4b5a69788796a5b4c3d2e1f0";

    /// Parses `line` as the daemon's command line, with a fixed machine ID.
    pub fn parse_options(line: &str) -> Result<VerwalterDaemonOptions, (i32, String)> {
        let words = format!("{ID} {line}");
        let words = Vec::from_iter(words.split_whitespace().map(String::from));
        match CommandLineGrammar::of::<DaemonFlags>("").read(&words) {
            Ok(flags) => VerwalterDaemonOptions::new(flags).map_err(|error| (3, error)),
            Err(EarlyExit::Help) => panic!("{line}"),
            Err(EarlyExit::UsageError(text)) => Err((TOOL.usage_exit, text)),
        }
    }

    #[test]
    fn options_have_defaults_and_limits() {
        let defaults = parse_options("").unwrap();
        assert_eq!(defaults.address.to_string(), "127.0.0.1:8379");
        assert_eq!(defaults.cantal.to_string(), "127.0.0.1:22682");
        assert_eq!(defaults.name, defaults.hostname);
        let custom = parse_options("--host 10.1.0.2 --port 80 --hostname a --storage-dir /s").unwrap();
        assert_eq!(
            (custom.address.to_string(), custom.name.as_str()),
            ("10.1.0.2:80".into(), "a")
        );
        assert_eq!(custom.storage, PathBuf::from("/s"));
        for (line, exit, expected) in [
            ("--host alpha", 2, "an IP address"),
            ("--port 0", 2, "from 1 to 65535"),
            ("--cantal 127.0.0.1", 2, "address and port"),
            (
                "--zone a-name-that-is-longer-than-a-packet-has-room",
                2,
                "32 bytes",
            ),
            ("--override-machine-id 12", 2, "32 hexadecimal"),
            ("--cluster-key /nowhere/key", 3, "/nowhere/key"),
        ] {
            let (code, error) = parse_options(line).unwrap_err();
            assert!(code == exit && error.contains(expected), "{code} {error}");
        }
    }
}
