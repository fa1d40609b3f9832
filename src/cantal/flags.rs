//! The command line of `cantal-agent`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cluster::MachineId;
use cluster::http::page::parse_path_prefix;
use cluster::subnet::{IpSubnet, parse_mesh_option};
use common::cli::{CliOption, CliProgramSpec, ManPageContent, ParsedArgs};
use common::config::duration;

use crate::gossip::MAX_NAME_BYTES;

/// The command-line flags of `cantal-agent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CantalAgentFlag {
    /// `--host`
    Host,
    /// `--port`
    Port,
    /// `--bind-localhost`
    BindLocalhost,
    /// `--cluster-name`
    ClusterName,
    /// `--cluster-key`
    ClusterKey,
    /// `--join`
    Join,
    /// `--network`
    Network,
    /// `--mesh`
    Mesh,
    /// `--node-name`
    NodeName,
    /// `--proxy-path`
    ProxyPath,
    /// `--interval`
    Interval,
    /// `--keep-history`
    KeepHistory,
    /// `--storage-dir`
    Storage,
    /// `--config-dir`
    Config,
    /// `--override-machine-id`
    MachineId,
}

/// The command-line definition and manual page of `cantal-agent`.
pub const TOOL: CliProgramSpec<CantalAgentFlag> = CliProgramSpec {
    examples: &["cantal-agent --storage-dir /var/lib/cantal"],
    flags: &[
        CliOption::new(CantalAgentFlag::Host, &["--host"], "IP address to listen on (default 127.0.0.1). Any address beyond loopback needs a cluster key").takes("ip"),
        CliOption::new(CantalAgentFlag::Port, &["-p", "--port"], "Port for HTTP (TCP) and for gossip between agents (UDP) (default 22682)")
            .takes("port"),
        CliOption::new(CantalAgentFlag::BindLocalhost, &["--bind-localhost"], "Also serve HTTP on 127.0.0.1"),
        CliOption::new(CantalAgentFlag::ClusterName, &["-n", "--cluster-name"], "Name of the cluster to join; agents with the same name discover each other").takes("name"),
        CliOption::new(CantalAgentFlag::ClusterKey, &["--cluster-key"], "File with the cluster key, which authenticates gossip packets and all requests (default /etc/orchestration.key, if it exists)").takes("file"),
        CliOption::new(
            CantalAgentFlag::Join,
            &["--join"],
            "Address of another agent in the cluster, as IP:PORT; may be repeated",
        )
        .takes("addr"),
        CliOption::new(CantalAgentFlag::Network, &["--network"], "Communicate with other nodes only in this subnet, such as 10.1.0.0/16; may be repeated").takes("cidr"),
        CliOption::new(CantalAgentFlag::Mesh, &["--mesh"], "This node's address in an encrypted cluster. The agent listens only there and on 127.0.0.1, and ignores --host and --network").takes("ip"),
        CliOption::new(CantalAgentFlag::NodeName, &["--node-name"], "Host name under which browsers reach this node (default: the system's host name); may be repeated, and the last one is displayed")
            .takes("name"),
        CliOption::new(CantalAgentFlag::ProxyPath, &["--proxy-path"], "URL path prefix of the web UI, for a reverse proxy that does not strip the prefix")
            .takes("path"),
        CliOption::new(CantalAgentFlag::Interval, &["-i", "--interval"], "Interval between metric collections, in milliseconds (default 2000)").takes("ms"),
        CliOption::new(CantalAgentFlag::KeepHistory, &["--keep-history"], "How long to keep metrics in memory (default 1h)").takes("duration"),
        CliOption::new(CantalAgentFlag::Storage, &["-d", "--storage-dir"], "Directory in which to save the metric history across restarts").takes("dir"),
        CliOption::new(CantalAgentFlag::Config, &["-c", "--config-dir"], "Directory with alert rules and carbon export settings (default /etc/cantal)")
            .takes("dir"),
        CliOption::new(CantalAgentFlag::MachineId, &["--override-machine-id"], "Use this machine ID instead of the one in /etc/machine-id, for testing")
            .takes("hex"),
    ],
    manual: ManPageContent {
        section: 8,
        description: &[include_str!("manual.txt")],
        lists: &[
            (
                "EXIT STATUS",
                &[
                    ("0", "Stopped by SIGTERM or SIGINT."),
                    ("1", "A system call that the agent needs failed."),
                    ("2", "Invalid usage, a missing cluster key, or the listen address is already in use."),
                ],
            ),
            (
                "FILES",
                &[
                    ("/etc/machine-id", "The machine ID, which identifies this node in the cluster."),
                    ("/etc/orchestration.key", "The cluster key, shared by all daemons and tools of the cluster."),
                    ("/etc/cantal/alerts.yaml", "Alert rules. Read at startup and on SIGHUP."),
                    ("/etc/cantal/NAME.carbon.yaml", "Settings for exporting metrics to a carbon (Graphite) server. Read at startup and on SIGHUP."),
                ],
            ),
        ],
        see_also: &["verwalter(8)", "lithos_tree(8)"],
    },
    ..CliProgramSpec::new("cantal-agent", "collects metrics on this node and discovers the other nodes of its cluster")
};

/// The validated command-line options of `cantal-agent`.
#[derive(Debug, Clone)]
pub struct CantalAgentOptions {
    /// The address to listen on for both HTTP (TCP) and gossip (UDP).
    pub address: SocketAddr,
    /// True if HTTP is also served on 127.0.0.1.
    pub bind_localhost: bool,
    /// The cluster name. Peer discovery is disabled if there is none.
    pub cluster: Option<String>,
    /// Path of the cluster key file, if it differs from the default.
    pub key_file: Option<String>,
    /// Seed addresses for peer discovery. The list may include this node.
    pub join: Vec<SocketAddr>,
    /// The subnets that cluster traffic is restricted to; empty if it is not restricted.
    pub networks: Vec<IpSubnet>,
    /// Host names under which web browsers can reach this node. The last name in the list is the node's
    /// display name.
    pub names: Vec<String>,
    /// The URL path prefix under which a reverse proxy serves the agent, if the proxy does not strip the
    /// prefix from requests. May be empty.
    pub proxy_path: String,
    /// Interval between scans.
    pub interval: Duration,
    /// Retention time of the metric history.
    pub history: Duration,
    /// The directory in which the metric history is saved.
    pub storage: Option<PathBuf>,
    /// The directory that holds the alert rules and carbon configuration files.
    pub config: PathBuf,
    /// A machine ID that overrides `/etc/machine-id`.
    pub machine_id: Option<MachineId>,
}

impl CantalAgentOptions {
    /// Validates the parsed command line. The error is a message for the user.
    pub fn new(parsed: &ParsedArgs<CantalAgentFlag>) -> Result<CantalAgentOptions, String> {
        let last = |key| parsed.values(key).last().map(|value| value.to_string());
        let number = |key, name: &str, default: u64, min: u64, max: u64| match last(key) {
            None => Ok(default),
            Some(text) => (text.parse().ok())
                .filter(|n| (min..=max).contains(n))
                .ok_or_else(|| format!("{name} {text}: expected a number from {min} to {max}")),
        };
        let names = |key, name: &str| -> Result<Vec<String>, String> {
            let all = parsed.values(key).into_iter().map(|value| value.to_string());
            let is_invalid = |text: &String| {
                text.is_empty() || text.len() > MAX_NAME_BYTES || text.contains(char::is_control)
            };
            let invalid = |text| {
                format!("{name} {text:?}: expected 1 to {MAX_NAME_BYTES} bytes without control characters")
            };
            all.map(|text| {
                if is_invalid(&text) {
                    Err(invalid(text))
                } else {
                    Ok(text)
                }
            })
            .collect()
        };
        let host: IpAddr = match last(CantalAgentFlag::Host) {
            None => IpAddr::from([127, 0, 0, 1]),
            Some(text) => {
                let invalid =
                    |_| format!("--host {text}: expected an IP address, such as 127.0.0.1 or 0.0.0.0");
                text.parse().map_err(invalid)?
            }
        };
        let history = last(CantalAgentFlag::KeepHistory)
            .map(|text| duration::parse(&text))
            .transpose();
        let history = history.map_err(|e| format!("--keep-history: {e}"))?;
        let address = |text: String| {
            let invalid =
                |_| format!("--join {text}: expected an IP address and port, such as 10.1.0.2:22682");
            text.parse().map_err(invalid)
        };
        let join: Vec<SocketAddr> = parsed
            .values(CantalAgentFlag::Join)
            .into_iter()
            .map(address)
            .collect::<Result<_, _>>()?;
        let cluster = names(CantalAgentFlag::ClusterName, "--cluster-name")?.pop();
        let key_file = last(CantalAgentFlag::ClusterKey);
        let networks = IpSubnet::parse_options(&parsed.values(CantalAgentFlag::Network))?;
        if cluster.is_none() && (!join.is_empty() || !networks.is_empty()) {
            return Err(
                "--join and --network need a --cluster-name; add --cluster-name NAME, with \
                 the same name on all nodes"
                    .into(),
            );
        }
        let mesh = parsed
            .last(CantalAgentFlag::Mesh)
            .map(parse_mesh_option)
            .transpose()?;
        let (host, networks) = mesh.map_or((host, networks), |ip| (ip.into(), vec![IpSubnet::of_mesh(ip)]));
        check_networks(&networks, host, &join)?;
        let id = last(CantalAgentFlag::MachineId)
            .map(|text| text.parse())
            .transpose();
        Ok(CantalAgentOptions {
            address: SocketAddr::new(
                host,
                number(CantalAgentFlag::Port, "--port", 22682, 1, 65535)? as u16,
            ),
            bind_localhost: parsed.has(CantalAgentFlag::BindLocalhost) || mesh.is_some(),
            cluster,
            key_file,
            join,
            networks,
            names: names(CantalAgentFlag::NodeName, "--node-name")?,
            proxy_path: last(CantalAgentFlag::ProxyPath)
                .map_or(Ok(String::new()), |text| parse_path_prefix(&text))
                .map_err(|e| format!("--proxy-path {e}"))?,
            interval: Duration::from_millis(number(
                CantalAgentFlag::Interval,
                "--interval",
                2000,
                100,
                3_600_000,
            )?),
            history: history.unwrap_or(Duration::from_secs(3600)),
            storage: last(CantalAgentFlag::Storage).map(PathBuf::from),
            config: last(CantalAgentFlag::Config).map_or_else(|| "/etc/cantal".into(), PathBuf::from),
            machine_id: id.map_err(|e: String| format!("--override-machine-id: {e}"))?,
        })
    }
}

/// Returns an error if the `--network` subnets conflict with the listen address or the `--join` addresses, so
/// that the agent could never reach a peer.
fn check_networks(networks: &[IpSubnet], host: IpAddr, join: &[SocketAddr]) -> Result<(), String> {
    let list = IpSubnet::list(networks);
    if let Some(address) = join
        .iter()
        .find(|address| !IpSubnet::allow(networks, address.ip()))
    {
        return Err(format!(
            "--join {address} is outside --network {list}; use that node's address in the network"
        ));
    }
    if host.is_ipv4() && host.is_unspecified() && networks.iter().any(IpSubnet::is_ipv6) {
        return Err(format!(
            "--host {host} cannot reach the IPv6 subnet in --network {list}; use --host ::"
        ));
    }
    if !host.is_unspecified() && !IpSubnet::allow(networks, host) {
        return Err(format!(
            "--host {host} is outside --network {list}; use an address in the network, 0.0.0.0 or ::"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_options(line: &str) -> Result<CantalAgentOptions, String> {
        CantalAgentOptions::new(
            &TOOL
                .parse_args(line.split_whitespace().map(Into::into).collect())
                .unwrap(),
        )
    }

    #[test]
    fn options_have_defaults_and_limits() {
        let plain = parse_options("").unwrap();
        assert_eq!(
            (plain.address.to_string(), plain.interval),
            ("127.0.0.1:22682".into(), Duration::from_secs(2))
        );
        assert_eq!((plain.history, plain.cluster), (Duration::from_secs(3600), None));
        let all = "--host ::1 -p 80 -n c --node-name a.b -i 500 --keep-history 2h --bind-localhost --override-machine-id \
                   0f1e2d3c4b5a69788796a5b4c3d2e1f0";
        let all = parse_options(all).unwrap();
        assert_eq!(
            (all.address.to_string(), all.history),
            ("[::1]:80".into(), Duration::from_secs(7200))
        );
        assert!(all.bind_localhost && all.machine_id.is_some());
        for (line, part) in [
            ("--host alpha", "an IP address"),
            ("--port 0", "from 1 to 65535"),
            ("--proxy-path cantal", "a URL path, such as /cantal"),
            ("--join 10.1.0.2:1", "--cluster-name"),
            ("-n x --join alpha", "an IP address and port"),
            ("--network 10.1.0.0/16", "--cluster-name"),
            ("-n x --network 10.1.0.0", "CIDR notation"),
            ("-n x --network 10.1.0.0/16", "--host 127.0.0.1 is outside"),
            ("-n x --host 0.0.0.0 --network fd00::/8", "use --host ::"),
            (
                "-n x --host :: --network 10.1.0.0/16 --join 10.2.0.1:1",
                "--join 10.2.0.1:1 is outside",
            ),
            ("--mesh 0.0.0.0", "a private IPv4 address"),
            ("-i 5", "from 100"),
            ("--keep-history long", "--keep-history"),
            ("--override-machine-id 12", "32 hexadecimal"),
        ] {
            let error = parse_options(line).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
