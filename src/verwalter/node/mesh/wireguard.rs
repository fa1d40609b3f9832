//! Reads and changes the WireGuard interface with the program `wg`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use zeroize::Zeroizing;

use crate::host::programs::WG;

pub const INTERFACE: &str = "wg-apps";
pub const PORT: u16 = 51820;
/// Leaves space for WireGuard's headers in cloud networks with an MTU of 1450.
pub const DEFAULT_MTU: u16 = 1380;
/// Keeps the entries of NAT gateways alive, and makes a node that has booted contact its peers at once.
const KEEPALIVE_SECONDS: &str = "25";

#[derive(Debug, Default, PartialEq)]
pub struct TunnelPeer {
    pub endpoint: Option<SocketAddr>,
    pub allowed_ips: BTreeSet<String>,
}

/// Peers by their public keys.
pub type TunnelPeers = BTreeMap<String, TunnelPeer>;

/// Runs `wg` with `input` as `/dev/stdin`. It gets only pipes, because Ubuntu's AppArmor profile denies all files
/// outside /etc/wireguard.
pub fn run(arguments: &[&str], input: &str) -> Result<Zeroizing<String>, String> {
    let mut command = Command::new(WG.find()?);
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|e| format!("cannot run wg: {e}"))?;
    if let Some(mut stdin) = child.stdin.take() {
        // The write fails only if wg has exited, and its own error is more useful.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(|e| format!("wg: {e}"))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(format!("wg cannot configure {INTERFACE}: {}", reason.trim()));
    }
    Ok(String::from_utf8(output.stdout).unwrap_or_default().into())
}

fn dump() -> Result<Zeroizing<String>, String> {
    run(&["show", INTERFACE, "dump"], "")
}

pub fn peers() -> Result<TunnelPeers, String> {
    Ok(parse_peers(&dump()?))
}

fn parse_peers(dump: &str) -> TunnelPeers {
    let parse = |line: &str| {
        let [key, _, endpoint, allowed_ips, ..] = Vec::from_iter(line.split('\t'))[..] else {
            return None;
        };
        let peer = TunnelPeer {
            endpoint: endpoint.parse().ok(),
            allowed_ips: allowed_ips.split(',').map(String::from).collect(),
        };
        Some((key.into(), peer))
    };
    dump.lines().skip(1).filter_map(parse).collect()
}

pub fn set_endpoint(key: &str, endpoint: SocketAddr) -> Result<(), String> {
    run(
        &["set", INTERFACE, "peer", key, "endpoint", &endpoint.to_string()],
        "",
    )
    .map(drop)
}

/// Changes only the settings that differ, because wireguard-go loses packets whenever its port is set.
pub fn configure(private_key: &str, public_key: &str, wanted: &TunnelPeers) -> Result<(), String> {
    let (dump, port) = (dump()?, PORT.to_string());
    if !dump.split('\t').skip(1).take(2).eq([public_key, &port]) {
        run(
            &[
                "set",
                INTERFACE,
                "listen-port",
                &port,
                "private-key",
                "/dev/stdin",
            ],
            private_key,
        )?;
    }
    let changes = peer_changes(&parse_peers(&dump), wanted);
    if !changes.is_empty() {
        run(
            &Vec::from_iter(["set", INTERFACE].into_iter().chain(changes.split_whitespace())),
            "",
        )?;
    }
    Ok(())
}

/// Returns the arguments of `wg set`. An existing endpoint stays, because WireGuard may have learned it.
fn peer_changes(current: &TunnelPeers, wanted: &TunnelPeers) -> String {
    let mut changes = String::new();
    for key in current.keys().filter(|key| !wanted.contains_key(*key)) {
        changes += &format!(" peer {key} remove");
    }
    for (key, peer) in wanted {
        let old = current.get(key);
        let endpoint = peer
            .endpoint
            .filter(|_| old.is_none_or(|old| old.endpoint.is_none()));
        if endpoint.is_some() || old.is_none_or(|old| old.allowed_ips != peer.allowed_ips) {
            let allowed = Vec::from_iter(peer.allowed_ips.iter().map(String::as_str)).join(",");
            changes += &format!(" peer {key} persistent-keepalive {KEEPALIVE_SECONDS} allowed-ips {allowed}");
            changes.extend(endpoint.map(|endpoint| format!(" endpoint {endpoint}")));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_differences_are_applied_and_learned_endpoints_stay() {
        let current = parse_peers("own\nA\t-\t192.0.2.9:4000\t10.200.0.2/32\nB\t-\t(none)\t10.200.0.3/32\n");
        let wanted =
            parse_peers("own\nA\t-\t192.0.2.2:51820\t10.200.0.2/32\nC\t-\t[fd00::3]:1\t10.200.0.3/32\n");
        assert_eq!(peer_changes(&current, &current), "");
        assert_eq!(
            peer_changes(&current, &wanted),
            " peer B remove peer C persistent-keepalive 25 allowed-ips 10.200.0.3/32 endpoint [fd00::3]:1"
        );
    }
}
