//! Parses the command line of the `verwalter` daemon.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cluster::http::page::parse_path_prefix;
use cluster::subnet::parse_mesh_option;
use cluster::{ClusterKeyring, MACHINE_ID, MachineId, NodeIdentity};
use common::cli::{CliOption, CliProgramSpec, ManPageContent, ParsedArgs};
use sys::hostnames;
use verwalter_decisions::election::MAX_NAME_BYTES;
use verwalter_model::facts::MAX_ZONE_BYTES;

use crate::host::instances::DEFAULT_METRICS_PREFIX;
use crate::mesh::LocalMesh;

/// Identifies a command-line flag of the `verwalter` daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VerwalterDaemonFlag {
    /// `--config-dir`
    Config,
    /// `--storage-dir`
    Storage,
    /// `--log-dir`
    Logs,
    /// `--host`
    Host,
    /// `--mesh`
    Mesh,
    /// `--port`
    Port,
    /// `--proxy-path`
    ProxyPath,
    /// `--hostname`
    Hostname,
    /// `--name`
    Name,
    /// `--zone`
    Zone,
    /// `--cantal`
    Cantal,
    /// `--lithos`
    Lithos,
    /// `--time-limit`
    TimeLimit,
    /// `--cluster-name`
    Cluster,
    /// `--cluster-key`
    ClusterKey,
    /// `--override-machine-id`
    MachineId,
    /// `--default-frontend`
    Frontend,
    /// `--try-scheduler`
    TryScheduler,
    /// `--dry-run`
    DryRun,
    /// `--use-sudo`
    Sudo,
    /// `--debug-force-leader`
    ForceLeader,
    /// `--allow-minority-cluster`
    Minority,
}

/// The flags and the manual page of the `verwalter` daemon.
pub const TOOL: CliProgramSpec<VerwalterDaemonFlag> = CliProgramSpec {
    flags: &[
        CliOption::new(VerwalterDaemonFlag::Config, &["--config-dir"], "Directory with the scheduler, templates and runtime metadata (default /etc/verwalter)").takes("dir"),
        CliOption::new(VerwalterDaemonFlag::Storage, &["--storage-dir"], "Directory for persistent state (default /var/lib/verwalter)").takes("dir"),
        CliOption::new(VerwalterDaemonFlag::Logs, &["--log-dir"], "Directory for deployment logs (default /var/log/verwalter)").takes("dir"),
        CliOption::new(VerwalterDaemonFlag::Host, &["--host"], "Address to listen on (default 127.0.0.1). Any address beyond loopback needs a cluster key").takes("ip"),
        CliOption::new(VerwalterDaemonFlag::Mesh, &["--mesh"], "This node's address in an encrypted cluster. The daemon listens only there and on 127.0.0.1, and ignores --host").takes("ip"),
        CliOption::new(VerwalterDaemonFlag::Port, &["--port"], "Port for HTTP (TCP) and elections (UDP); must be the same on all nodes (default 8379)")
            .takes("port"),
        CliOption::new(VerwalterDaemonFlag::Hostname, &["--hostname"], "Name of this node in schedules (default: its name in the member list, or else the host name)").takes("name"),
        CliOption::new(VerwalterDaemonFlag::Name, &["--name"], "DNS name under which browsers reach this node (default: the value of --hostname); if repeated, \
            the last one is used in links").takes("name"),
        CliOption::new(VerwalterDaemonFlag::ProxyPath, &["--proxy-path"], "URL path prefix of the web UI, if a reverse proxy does not strip it")
            .takes("path"),
        CliOption::new(VerwalterDaemonFlag::Zone, &["--zone"], "Availability zone of this node, such as a rack or a data center. Instances are spread across \
            zones, then across nodes")
            .takes("name"),
        CliOption::new(VerwalterDaemonFlag::Cantal, &["--cantal"], "Address of the cantal agent on this node (default 127.0.0.1:22682)")
            .takes("ip:port"),
        CliOption::new(VerwalterDaemonFlag::Lithos, &["--lithos"], "Path of the lithos metric files, without the extension; they provide the health of instances \
            (default /run/lithos/metrics)")
            .takes("path"),
        CliOption::new(VerwalterDaemonFlag::TimeLimit, &["--time-limit"], "Timeout for all commands of a role together (default 180)").takes("seconds"),
        CliOption::new(VerwalterDaemonFlag::Cluster, &["--cluster-name"], "Ignore nodes with a different cluster name").takes("name"),
        CliOption::new(VerwalterDaemonFlag::ClusterKey, &["--cluster-key"], "Cluster key file. With a key, all packets and requests need a credential (default \
            /etc/orchestration.key, if it exists)")
            .takes("file"),
        CliOption::new(VerwalterDaemonFlag::MachineId, &["--override-machine-id"], "Use this ID instead of /etc/machine-id, for tests")
            .takes("hex"),
        CliOption::new(VerwalterDaemonFlag::Frontend, &["--default-frontend"], "Custom web UI to show by default: a directory under frontend/ in the configuration")
            .takes("name"),
        CliOption::new(VerwalterDaemonFlag::TryScheduler, &["--try-scheduler"], "Run the scheduler once on input saved from /v1/scheduler_input (- for standard input), print \
            the result and exit")
            .takes("file"),
        CliOption::new(VerwalterDaemonFlag::DryRun, &["-n", "--dry-run"], "Print what would be rendered and executed, without changing anything"),
        CliOption::new(VerwalterDaemonFlag::Sudo, &["--use-sudo"], "Start verwalter_render through sudo"),
        CliOption::new(VerwalterDaemonFlag::ForceLeader, &["--debug-force-leader"], "Act as the leader without an election"),
        CliOption::new(VerwalterDaemonFlag::Minority, &["--allow-minority-cluster"], "Elect a leader even without a quorum"),
    ],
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
                    ("3", "The machine ID or a directory is missing, or the UDP address is in use."),
                    ("81", "The HTTP address is in use."),
                ],
            ),
            (
                "FILES",
                &[
                    ("/etc/orchestration.key", "The cluster key, shared by all daemons and tools."),
                    ("/etc/verwalter/scheduler/v1/main.lua", "The scheduler."),
                    ("/etc/verwalter/templates/", "Templates, and the commands that apply them."),
                    ("/etc/verwalter/runtime/", "Runtime metadata about the available versions."),
                    ("/var/lib/verwalter/schedule/schedule.json", "The latest schedule."),
                    ("/var/lib/verwalter/election.json", "The latest election vote of this node."),
                ],
            ),
            ("ENVIRONMENT", &[("RUST_LOG", "Log level: error, warn, info or debug. The default is info under systemd, and warn otherwise."), ("CANTAL_PATH", "Path, without the extension, of the files in which the daemon writes its metrics for cantal.")]),
        ],
        see_also: &["verwalter_ctl(1)", "verwalter_render(8)", "cantal-agent(8)", "lithos_switch(8)"],
    },
    ..CliProgramSpec::new("verwalter", "schedules services across the nodes of a cluster")
};

/// The parsed command-line options of the `verwalter` daemon.
#[derive(Debug, Clone)]
pub struct VerwalterDaemonOptions {
    /// The configuration directory.
    pub config: PathBuf,
    /// The directory for persistent state.
    pub storage: PathBuf,
    /// The directory for deployment logs.
    pub logs: PathBuf,
    /// The listen address for both HTTP (TCP) and elections (UDP).
    pub address: SocketAddr,
    /// Whether `address` is a mesh address. HTTP is then also served on 127.0.0.1.
    pub is_in_mesh: bool,
    /// The name of this node in schedules.
    pub hostname: String,
    /// The DNS name of this node that is used in links for browsers.
    pub name: String,
    /// The availability zone of this node. Empty means the default zone.
    pub zone: String,
    /// All hostnames that browsers may use to reach this node.
    pub all_names: Vec<String>,
    /// The URL path prefix under which a reverse proxy serves this daemon. It is needed only if the proxy
    /// does not strip the prefix from requests, and may be empty.
    pub proxy_path: String,
    /// The address of the local monitoring agent (cantal), which provides the list of cluster nodes.
    pub cantal: SocketAddr,
    /// The path of lithos's metric files, without the extension.
    pub lithos: PathBuf,
    /// Timeout for all commands of a role together. `None` selects the default.
    pub time_limit: Option<Duration>,
    /// The cluster name. May be empty.
    pub cluster: String,
    /// The cluster keys. If there are none, every client is trusted.
    pub keys: ClusterKeyring,
    /// The cluster key file, if it was given on the command line.
    pub key_file: Option<String>,
    /// The machine ID of this node.
    pub id: MachineId,
    /// The custom web UI that is served at `/`. `None` selects the built-in one.
    pub frontend: Option<String>,
    /// Whether to print the commands that would apply a schedule instead of running them.
    pub dry_run: bool,
    /// Whether to start `verwalter_render` through sudo.
    pub sudo: bool,
    /// Whether to act as the leader without an election.
    pub force_leader: bool,
    /// Whether a leader may be elected without a quorum.
    pub allow_minority: bool,
}

impl VerwalterDaemonOptions {
    /// Validates the parsed flags. An error consists of the exit code and a message for the user.
    pub fn new(parsed: &ParsedArgs<VerwalterDaemonFlag>) -> Result<VerwalterDaemonOptions, (i32, String)> {
        let last = |key| parsed.values(key).last().map(|value| value.to_string());
        let path = |key, default| path(parsed, key, default);
        let usage = |text: String| (TOOL.usage_exit, text);
        let host: IpAddr = last(VerwalterDaemonFlag::Host)
            .map_or(Ok([127, 0, 0, 1].into()), |text| {
                let message = format!("--host {text}: expected an IP address, such as 127.0.0.1 or 0.0.0.0");
                text.parse().map_err(|_| message)
            })
            .map_err(usage)?;
        let mesh = parsed
            .last(VerwalterDaemonFlag::Mesh)
            .map(parse_mesh_option)
            .transpose()
            .map_err(usage)?;
        let port = last(VerwalterDaemonFlag::Port)
            .map_or(Ok(8379), |text| {
                let port: Option<u16> = text.parse().ok().filter(|port| *port > 0);
                port.ok_or(format!("--port {text}: expected a number from 1 to 65535"))
            })
            .map_err(usage)?;
        let cantal = last(VerwalterDaemonFlag::Cantal)
            .map_or(Ok(([127, 0, 0, 1], 22682).into()), |text| {
                let message =
                    format!("--cantal {text}: expected an address and port, such as 127.0.0.1:22682");
                text.parse().map_err(|_| message)
            })
            .map_err(usage)?;
        let cluster = last(VerwalterDaemonFlag::Cluster).unwrap_or_default();
        if cluster.len() > MAX_NAME_BYTES {
            return Err(usage(format!(
                "--cluster-name is longer than {MAX_NAME_BYTES} bytes"
            )));
        }
        let zone = validate_zone(last(VerwalterDaemonFlag::Zone).unwrap_or_default()).map_err(usage)?;
        let storage = path(VerwalterDaemonFlag::Storage, "/var/lib/verwalter");
        // The daemon reports a damaged list once it runs.
        let identity = match LocalMesh::load(&storage) {
            Ok(mesh) => mesh.map(|mesh| mesh.identity()),
            Err(_) => NodeIdentity::published(),
        };
        let hostname = last(VerwalterDaemonFlag::Hostname)
            .or(identity.as_ref().map(|identity| identity.name.clone()))
            .unwrap_or_else(hostnames::own_name);
        let mut all_names = hostnames::host_aliases(&hostnames::own_name());
        let configured_names = parsed
            .values(VerwalterDaemonFlag::Name)
            .into_iter()
            .map(|name| name.to_string());
        all_names.extend(configured_names.chain([hostname.clone()]));
        let proxy_path =
            last(VerwalterDaemonFlag::ProxyPath).map_or(Ok(String::new()), |text| parse_path_prefix(&text));
        let keys =
            ClusterKeyring::load(last(VerwalterDaemonFlag::ClusterKey).as_deref()).map_err(|e| (3, e))?;
        let id = match (last(VerwalterDaemonFlag::MachineId), identity) {
            (Some(text), _) => text
                .parse()
                .map_err(|e| usage(format!("--override-machine-id: {e}")))?,
            (None, Some(identity)) => identity.machine_id,
            (None, None) => MachineId::read(MACHINE_ID.as_ref()).map_err(|e| (3, e))?,
        };
        Ok(VerwalterDaemonOptions {
            config: config(parsed),
            storage,
            logs: path(VerwalterDaemonFlag::Logs, "/var/log/verwalter"),
            address: SocketAddr::new(mesh.map_or(host, IpAddr::V4), port),
            is_in_mesh: mesh.is_some(),
            name: last(VerwalterDaemonFlag::Name).unwrap_or_else(|| hostname.clone()),
            hostname,
            zone,
            all_names,
            proxy_path: proxy_path.map_err(|e| usage(format!("--proxy-path {e}")))?,
            cantal,
            lithos: path(VerwalterDaemonFlag::Lithos, DEFAULT_METRICS_PREFIX),
            time_limit: last(VerwalterDaemonFlag::TimeLimit)
                .map(parse_time_limit)
                .transpose()
                .map_err(usage)?,
            cluster,
            keys,
            key_file: last(VerwalterDaemonFlag::ClusterKey),
            id,
            frontend: last(VerwalterDaemonFlag::Frontend),
            dry_run: parsed.has(VerwalterDaemonFlag::DryRun),
            sudo: parsed.has(VerwalterDaemonFlag::Sudo),
            force_leader: parsed.has(VerwalterDaemonFlag::ForceLeader),
            allow_minority: parsed.has(VerwalterDaemonFlag::Minority),
        })
    }
}

fn validate_zone(text: String) -> Result<String, String> {
    if text.len() > MAX_ZONE_BYTES || text.chars().any(char::is_control) {
        Err(format!(
            "--zone: expected one line of at most {MAX_ZONE_BYTES} bytes"
        ))
    } else {
        Ok(text)
    }
}

fn parse_time_limit(text: String) -> Result<Duration, String> {
    match text.parse::<u64>() {
        Ok(seconds @ 1..=86_400) => Ok(Duration::from_secs(seconds)),
        _ => Err(format!(
            "--time-limit {text}: expected a number of seconds from 1 to 86400"
        )),
    }
}

/// Returns the absolute path of the configuration directory.
pub fn config(parsed: &ParsedArgs<VerwalterDaemonFlag>) -> PathBuf {
    path(parsed, VerwalterDaemonFlag::Config, "/etc/verwalter")
}

fn path(parsed: &ParsedArgs<VerwalterDaemonFlag>, key: VerwalterDaemonFlag, default: &str) -> PathBuf {
    let path = PathBuf::from(
        parsed
            .values(key)
            .last()
            .map_or(default.into(), |value| value.to_string()),
    );
    std::path::absolute(&path).unwrap_or(path)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const ID: &str = "--override-machine-id 0f1e2d3c4b5a69788796a5b4c3d2e1f0";

    /// Parses `line` as the daemon's command line, with a fixed machine ID.
    pub fn parse_options(line: &str) -> Result<VerwalterDaemonOptions, (i32, String)> {
        let words = format!("{ID} {line}");
        VerwalterDaemonOptions::new(
            &TOOL
                .parse_args(words.split_whitespace().map(Into::into).collect())
                .unwrap(),
        )
    }

    #[test]
    fn options_have_defaults_and_limits() {
        let defaults = parse_options("").unwrap();
        assert_eq!(defaults.address.to_string(), "127.0.0.1:8379");
        assert_eq!(defaults.cantal.to_string(), "127.0.0.1:22682");
        assert_eq!(defaults.name, defaults.hostname);
        let custom = parse_options("--host 10.1.0.2 --port 80 --hostname a --storage-dir /s").unwrap();
        assert_eq!(
            (custom.address.to_string(), custom.name),
            ("10.1.0.2:80".into(), "a".into())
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
