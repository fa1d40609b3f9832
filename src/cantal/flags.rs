//! The command line of `cantal-agent`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cluster::MachineId;
use cluster::http::page::parse_path_prefix;
use cluster::subnet::{IpSubnet, parse_mesh_option};
use common::cli::{CliProgramSpec, ManPageContent, flag, number_in, option, options};
use common::config::duration;

use crate::gossip::MAX_NAME_BYTES;

options! {
    pub struct CantalAgentOptions {
        /// IP address to listen on (default 127.0.0.1). Any address beyond loopback needs a cluster key
        host: IpAddr = option(&["--host"], "ip").default("127.0.0.1"),
        /// Port for HTTP (TCP) and for gossip between agents (UDP) (default 22682)
        port: u16 = option(&["-p", "--port"], "port").default("22682")
            => |text| number_in(text, 1..=u16::MAX),
        /// Also serve HTTP on 127.0.0.1
        bind_localhost: bool = flag(&["--bind-localhost"]),
        /// Name of the cluster to join; agents with the same name discover each other
        cluster: Option<String> = option(&["-n", "--cluster-name"], "name")
            => |text| parse_name("--cluster-name", text),
        /// File with the cluster key, which authenticates gossip packets and all requests (default
        /// /etc/orchestration.key, if it exists)
        key_file: Option<String> = option(&["--cluster-key"], "file"),
        /// Address of another agent in the cluster, as IP:PORT; may be repeated
        join: Vec<SocketAddr> = option(&["--join"], "addr"),
        /// Communicate with other nodes only in this subnet, such as 10.1.0.0/16; may be repeated
        networks: Vec<IpSubnet> = option(&["--network"], "cidr") => IpSubnet::parse_option,
        /// This node's address in an encrypted cluster. The agent listens only there and on 127.0.0.1, and ignores
        /// --host and --network
        mesh: Option<Ipv4Addr> = option(&["--mesh"], "ip") => parse_mesh_option,
        /// Host name under which browsers reach this node (default: the system's host name); may be repeated, and the
        /// last one is displayed
        names: Vec<String> = option(&["--node-name"], "name") => |text| parse_name("--node-name", text),
        /// URL path prefix of the web UI, for a reverse proxy that does not strip the prefix
        proxy_path: Option<String> = option(&["--proxy-path"], "path") => parse_path_prefix,
        /// Interval between metric collections, in milliseconds (default 2000)
        interval: Duration = option(&["-i", "--interval"], "ms").default("2000")
            => |text| number_in(text, 100..=3_600_000).map(Duration::from_millis),
        /// How long to keep metrics in memory (default 1h)
        history: Duration = option(&["--keep-history"], "duration").default("1h")
            => |text| duration::parse(text).map_err(|e| format!("--keep-history: {e}")),
        /// Directory in which to save the metric history across restarts
        storage: Option<PathBuf> = option(&["-d", "--storage-dir"], "dir"),
        /// Directory with alert rules and carbon export settings (default /etc/cantal)
        config: PathBuf = option(&["-c", "--config-dir"], "dir").default("/etc/cantal"),
        /// Use this machine ID instead of the one in /etc/machine-id, for testing
        machine_id: Option<MachineId> = option(&["--override-machine-id"], "hex")
            => |text| text.parse().map_err(|e| format!("--override-machine-id: {e}")),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["cantal-agent --storage-dir /var/lib/cantal"],
    manual: ManPageContent {
        section: 8,
        description: &[include_str!("manual.txt")],
        lists: &[
            (
                "EXIT STATUS",
                &[
                    ("0", "Stopped by SIGTERM or SIGINT."),
                    ("1", "A system call that the agent needs failed."),
                    (
                        "2",
                        "Invalid usage, a missing cluster key, or the listen address is already in use.",
                    ),
                ],
            ),
            (
                "FILES",
                &[
                    (
                        "/etc/machine-id",
                        "The machine ID, which identifies this node in the cluster.",
                    ),
                    (
                        "/etc/orchestration.key",
                        "The cluster key, shared by all daemons and tools of the cluster.",
                    ),
                    (
                        "/etc/cantal/alerts.yaml",
                        "Alert rules. Read at startup and on SIGHUP.",
                    ),
                    (
                        "/etc/cantal/NAME.carbon.yaml",
                        "Settings for exporting metrics to a carbon (Graphite) server. Read at startup and on SIGHUP.",
                    ),
                ],
            ),
        ],
        see_also: &["verwalter(8)", "lithos_tree(8)"],
    },
    ..CliProgramSpec::of::<CantalAgentOptions>(
        "cantal-agent",
        "collects metrics on this node and discovers the other nodes of its cluster",
    )
};

fn parse_name(option: &str, text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > MAX_NAME_BYTES || text.contains(char::is_control) {
        return Err(format!(
            "{option} {text:?}: expected 1 to {MAX_NAME_BYTES} bytes without control characters"
        ));
    }
    Ok(text.into())
}

impl CantalAgentOptions {
    /// Applies `--mesh`, and rejects options that contradict each other. The error is a usage message.
    pub fn resolve(mut self) -> Result<CantalAgentOptions, String> {
        if self.cluster.is_none() && (!self.join.is_empty() || !self.networks.is_empty()) {
            return Err(
                "--join and --network need a --cluster-name; add --cluster-name NAME, with \
                 the same name on all nodes"
                    .into(),
            );
        }
        if let Some(ip) = self.mesh {
            self.host = ip.into();
            self.networks = vec![IpSubnet::of_mesh(ip)];
            self.bind_localhost = true;
        }
        check_networks(&self.networks, self.host, &self.join)?;
        Ok(self)
    }

    /// Returns the listen address for both HTTP (TCP) and gossip (UDP).
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port)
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
    use common::cli::{CommandLineGrammar, EarlyExit};

    use super::*;

    fn parse_options(line: &str) -> Result<CantalAgentOptions, String> {
        let words = Vec::from_iter(line.split_whitespace().map(String::from));
        match CommandLineGrammar::of::<CantalAgentOptions>("").read(&words) {
            Ok(options) => CantalAgentOptions::resolve(options),
            Err(EarlyExit::Help) => panic!("{line}"),
            Err(EarlyExit::UsageError(text)) => Err(text),
        }
    }

    #[test]
    fn options_have_defaults_and_limits() {
        let plain = parse_options("").unwrap();
        assert_eq!(
            (plain.address().to_string(), plain.interval),
            ("127.0.0.1:22682".into(), Duration::from_secs(2))
        );
        assert_eq!((plain.history, plain.cluster), (Duration::from_secs(3600), None));
        let all = "--host ::1 -p 80 -n c --node-name a.b -i 500 --keep-history 2h --bind-localhost --override-machine-id \
                   0f1e2d3c4b5a69788796a5b4c3d2e1f0";
        let all = parse_options(all).unwrap();
        assert_eq!(
            (all.address().to_string(), all.history),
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
