//! Implements `vagga network`, which simulates network partitions between the services of a service group.
//! It is called from a `!BridgeCommand`, a service that runs in the namespace of the network bridge.
//!
//! Each call atomically replaces all rules on the bridge, which carries every packet between services. The
//! result does not depend on earlier calls, and the services need not cooperate. Packets on a cut link are
//! dropped silently, including ARP, IPv6 and broadcasts.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::Path;

use sys::namespace;
use sys::netlink::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};
use sys::process::NamespaceFlags;
use vagga_base::environ_file::EnvironmentVariableMap;
use vagga_base::failure::{VaggaError, exit};
use vagga_project::container::program::ProgramInvocation;

use super::{NAMESPACES_DIR, NETWORK_TABLE_FILE, install_rules};

/// Name of the packet filter tables that hold the partition rules.
const PARTITION_TABLE: &str = "vagga_partition";
/// Command-line argument that separates the sets of services that can reach each other.
const SEPARATOR: &str = "--";

/// A service attached to the network bridge, as listed in the file `/tmp/vagga/network`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct BridgeAttachedService {
    ip: Ipv4Addr,
    device: String,
    name: String,
}

/// The connectivity between services in a simulated network partition.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NetworkPartition {
    /// Index pairs of services that can reach each other. Each pair is present in both orders.
    connected: BTreeSet<(usize, usize)>,
    /// Indices of the services that are cut off from all other services and from outside networks. They can
    /// reach only the address of the network bridge.
    isolated: BTreeSet<usize>,
}

/// An error of the `vagga network` command.
#[derive(Debug, Clone, PartialEq, Eq)]
enum NetworkCommandError {
    /// The command line is invalid. Exits with code 2.
    Usage,
    /// The command failed with this message. Exits with code 1.
    Failed(String),
}

/// Runs `vagga network KIND …`.
///
/// Exits with code 1 on failure, 2 for an invalid command line (printing `usage`), and 126 outside a
/// container. The `run` subcommand exits with the code of its program.
pub fn command(args: &[String], usage: &str) -> Result<u8, VaggaError> {
    let nodes = load_nodes()?;
    let to_failure = |to_failure| match to_failure {
        NetworkCommandError::Usage => VaggaError::new(usage).with_exit(exit::NETWORK_USAGE),
        NetworkCommandError::Failed(text) => fail(text),
    };
    match args.split_first() {
        Some((kind, rest)) if kind == "run" => run(&nodes, rest).map_err(to_failure),
        Some((kind, rest)) => {
            let partition = parse_partition(kind, rest, &nodes).map_err(to_failure)?;
            apply(&tables(&partition, &nodes)).map_err(|e| fail(e.to_string()))?;
            Ok(0)
        }
        None => Err(to_failure(NetworkCommandError::Usage)),
    }
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(format!("_network: {message}")).with_exit(exit::NETWORK)
}

/// Reads the services of the current service group from the file `/tmp/vagga/network`.
fn load_nodes() -> Result<Vec<BridgeAttachedService>, VaggaError> {
    match fs::read_to_string(NETWORK_TABLE_FILE) {
        Ok(text) => Ok(text.lines().filter_map(parse_node).collect()),
        Err(_) if !Path::new("/work").is_dir() => Err(VaggaError::new(
            "_network: this command cannot run on the host; call it from a !BridgeCommand (a service with \
             access to the other services' network) of a !Supervise group in vagga.yaml",
        )
        .with_exit(exit::CONFIG)),
        Err(e) => Err(fail(format!(
            "not running inside a service group with a network: {NETWORK_TABLE_FILE}: {e}"
        ))
        .with_hint("run it from a !BridgeCommand in a !Supervise group whose services set `network`")),
    }
}

/// Parses a line of the form `IP DEVICE NAME`. The name is the rest of the line and may contain spaces.
fn parse_node(line: &str) -> Option<BridgeAttachedService> {
    let mut words = line.splitn(3, ' ');
    Some(BridgeAttachedService {
        ip: words.next()?.parse().ok()?,
        device: words.next()?.to_string(),
        name: words.next()?.to_string(),
    })
}

fn index_of(nodes: &[BridgeAttachedService], name: &str) -> Result<usize, NetworkCommandError> {
    let names: Vec<&str> = nodes.iter().map(|n| n.name.as_str()).collect();
    names.iter().position(|n| *n == name).ok_or_else(|| {
        NetworkCommandError::Failed(format!("unknown service {name:?}; expected one of {names:?}"))
    })
}

/// Parses the command line into the requested partition.
fn parse_partition(
    kind: &str,
    args: &[String],
    nodes: &[BridgeAttachedService],
) -> Result<NetworkPartition, NetworkCommandError> {
    let groups: Vec<Vec<usize>> = args
        .split(|word| word == SEPARATOR)
        .map(|names| names.iter().map(|name| index_of(nodes, name)).collect())
        .collect::<Result<_, _>>()?;
    let all_nodes: Vec<usize> = (0..nodes.len()).collect();
    match kind {
        "fullmesh" if args.is_empty() => Ok(connect_groups(nodes, &[all_nodes])),
        "isolate" if !args.is_empty() && groups.len() == 1 => {
            let isolated: Vec<usize> = groups.into_iter().flatten().collect();
            let others = all_nodes.into_iter().filter(|n| !isolated.contains(n)).collect();
            Ok(connect_groups(nodes, &[others]))
        }
        "disjoint" if !args.is_empty() => {
            check_listed_exactly_once(&groups, nodes)?;
            let mut partition = connect_groups(nodes, &groups);
            partition.isolated.clear();
            Ok(partition)
        }
        "split" if !args.is_empty() => Ok(connect_groups(nodes, &groups)),
        "fullmesh" | "isolate" | "disjoint" | "split" => Err(NetworkCommandError::Usage),
        _ => Err(NetworkCommandError::Failed(format!(
            "unknown kind {kind:?} of network operation: expected fullmesh, isolate, disjoint, split or run"
        ))),
    }
}

/// Builds a network partition from `groups`, which are sets of service indices. The services within each set
/// can reach each other. Services that are in no set are isolated.
fn connect_groups(nodes: &[BridgeAttachedService], groups: &[Vec<usize>]) -> NetworkPartition {
    let pairs = |cluster: &Vec<usize>| -> Vec<(usize, usize)> {
        let with_all = |a: &usize| cluster.iter().map(|b| (*a, *b)).collect::<Vec<_>>();
        cluster.iter().flat_map(with_all).collect()
    };
    let is_in_a_group = |n: &usize| groups.iter().any(|c| c.contains(n));
    NetworkPartition {
        connected: groups.iter().flat_map(pairs).filter(|(a, b)| a != b).collect(),
        isolated: (0..nodes.len()).filter(|n| !is_in_a_group(n)).collect(),
    }
}

fn check_listed_exactly_once(
    groups: &[Vec<usize>],
    nodes: &[BridgeAttachedService],
) -> Result<(), NetworkCommandError> {
    for (number, node) in nodes.iter().enumerate() {
        let name = &node.name;
        match groups.iter().flatten().filter(|n| **n == number).count() {
            0 => {
                return Err(NetworkCommandError::Failed(format!(
                    "service {name:?} is missing; list every service exactly once"
                )));
            }
            1 => {}
            _ => {
                return Err(NetworkCommandError::Failed(format!(
                    "service {name:?} is listed more than once"
                )));
            }
        }
    }
    Ok(())
}

/// Builds the two packet filter tables that enforce `partition`. One filters the traffic between bridge
/// ports. The other blocks the traffic between isolated services and outside networks.
fn tables(partition: &NetworkPartition, nodes: &[BridgeAttachedService]) -> [NftablesTable; 2] {
    let rule = |matches, verdict| NftablesRule { matches, verdict };
    let mut bridge_rules = Vec::new();
    let mut routing_rules = Vec::new();
    for (a, node) in nodes.iter().enumerate() {
        let from = || NftablesMatchCondition::InputDevice(node.device.clone());
        let to = |b: usize| {
            nodes
                .get(b)
                .map(|n| NftablesMatchCondition::OutputDevice(n.device.clone()))
        };
        let others = || (0..nodes.len()).filter(move |b| *b != a);
        let is_connected = |b: &usize| partition.connected.contains(&(a, *b));
        // Use an allow list or a deny list, whichever needs fewer rules.
        if others().filter(is_connected).count() * 2 < others().count() {
            let reached = others().filter(is_connected).filter_map(to);
            bridge_rules.extend(reached.map(|to| rule(vec![from(), to], NftablesVerdict::Accept)));
            bridge_rules.push(rule(vec![from()], NftablesVerdict::Drop));
        } else {
            let cut = others().filter(|b| !is_connected(b)).filter_map(to);
            bridge_rules.extend(cut.map(|to| rule(vec![from(), to], NftablesVerdict::Drop)));
        }
        if partition.isolated.contains(&a) {
            routing_rules.push(rule(
                vec![NftablesMatchCondition::Source(node.ip, 32)],
                NftablesVerdict::Drop,
            ));
            routing_rules.push(rule(
                vec![NftablesMatchCondition::Destination(node.ip, 32)],
                NftablesVerdict::Drop,
            ));
        }
    }
    [
        (NftablesFamily::Bridge, bridge_rules),
        (NftablesFamily::Ip, routing_rules),
    ]
    .map(|(family, rules)| NftablesTable {
        family,
        name: PARTITION_TABLE.into(),
        chains: vec![NftablesChain {
            hook: NetfilterHook::Forward,
            rules,
        }],
    })
}

fn apply(tables: &[NftablesTable]) -> io::Result<()> {
    tables.iter().try_for_each(install_rules)
}

/// Implements `vagga network run NODE CMD ARG…`. Executes the program in the network and UTS namespaces of
/// the service `NODE`, but with the caller's file system.
fn run(nodes: &[BridgeAttachedService], args: &[String]) -> Result<u8, NetworkCommandError> {
    let Some((name, words)) = args.split_first().filter(|(_, words)| !words.is_empty()) else {
        return Err(NetworkCommandError::Usage);
    };
    let node = nodes
        .get(index_of(nodes, name)?)
        .ok_or(NetworkCommandError::Usage)?;
    for (kind, namespace) in [("uts", NamespaceFlags::UTS), ("net", NamespaceFlags::NET)] {
        let path = format!("{NAMESPACES_DIR}/{kind}.{}", node.ip);
        File::open(&path)
            .and_then(|file| namespace::setns(file.as_fd(), namespace))
            .map_err(|e| {
                NetworkCommandError::Failed(format!(
                    "cannot enter the service's namespace {path}: {e}; run this command from a \
                     !BridgeCommand of the running service group"
                ))
            })?;
    }
    let program = ProgramInvocation {
        argv: words.iter().map(OsString::from).collect(),
        search: words.first().is_some_and(|w| !w.contains('/')),
        script_index: None,
    };
    let environ: EnvironmentVariableMap = std::env::vars_os().collect();
    Err(NetworkCommandError::Failed(program.exec(&environ).report()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_nodes() -> Vec<BridgeAttachedService> {
        let text = "172.23.0.1 child0 a\n172.23.0.2 child1 b\n172.23.0.3 child2 c c\n";
        text.lines().filter_map(parse_node).collect()
    }

    fn partition(line: &str) -> Result<NetworkPartition, NetworkCommandError> {
        let words: Vec<String> = line.split(' ').map(|w| w.replace('~', " ")).collect();
        parse_partition(&words[0], &words[1..], &three_nodes())
    }

    fn links_and_isolated(line: &str) -> (Vec<(usize, usize)>, Vec<usize>) {
        let p = partition(line).unwrap();
        let half = p
            .connected
            .iter()
            .filter(|(a, b)| a < b)
            .copied()
            .collect::<Vec<_>>();
        assert_eq!(half.len() * 2, p.connected.len(), "both ways");
        (half, p.isolated.into_iter().collect())
    }

    #[test]
    fn each_kind_yields_expected_connectivity() {
        assert_eq!(
            links_and_isolated("fullmesh"),
            (vec![(0, 1), (0, 2), (1, 2)], vec![])
        );
        assert_eq!(links_and_isolated("isolate a"), (vec![(1, 2)], vec![0]));
        assert_eq!(links_and_isolated("isolate a b c~c"), (vec![], vec![0, 1, 2]));
        assert_eq!(links_and_isolated("disjoint a -- b c~c"), (vec![(1, 2)], vec![]));
        assert_eq!(
            links_and_isolated("split a b -- b c~c"),
            (vec![(0, 1), (1, 2)], vec![])
        );
        assert_eq!(links_and_isolated("split a b"), (vec![(0, 1)], vec![2]));
    }

    #[test]
    fn invalid_command_lines_are_reported() {
        for (line, part) in [
            (
                "disjoint a",
                "service \"b\" is missing; list every service exactly once",
            ),
            ("disjoint a -- a b c~c", "service \"a\" is listed more than once"),
            ("isolate nosuch", "unknown service \"nosuch\""),
            ("melt a", "unknown kind \"melt\""),
        ] {
            match partition(line) {
                Err(NetworkCommandError::Failed(text)) => assert!(text.contains(part), "{text}"),
                other => panic!("{line}: {other:?}"),
            }
        }
        for line in ["isolate", "disjoint", "split", "fullmesh a", "isolate a -- b"] {
            assert_eq!(partition(line), Err(NetworkCommandError::Usage), "{line}");
        }
    }

    #[test]
    fn rules_are_minimal_and_block_both_directions() {
        let text = |line: &str| {
            let [bridge_rules, routing_rules] = tables(&partition(line).unwrap(), &three_nodes());
            let rules = |t: &NftablesTable| {
                t.chains[0]
                    .rules
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
            };
            (rules(&bridge_rules), rules(&routing_rules))
        };
        assert_eq!(text("fullmesh"), (vec![], vec![]));
        let (bridge_rules, routing_rules) = text("isolate a");
        assert_eq!(
            bridge_rules,
            [
                "iifname \"child0\" drop",
                "iifname \"child1\" oifname \"child0\" drop",
                "iifname \"child2\" oifname \"child0\" drop"
            ]
        );
        assert_eq!(
            routing_rules,
            ["ip saddr 172.23.0.1/32 drop", "ip daddr 172.23.0.1/32 drop"]
        );
    }
}
