//! Replaces the cluster key on all nodes over SSH, in the three steps that `cluster::keyring` describes.

use std::time::Duration;

use cluster::KEY_FILE;
use common::cli::output::print_line;
use rustc_serialize::hex::ToHex;
use sys::random;
use zeroize::Zeroizing;

use super::ssh::{SshConnection, with_arguments};

/// The daemons check the key files at least every 10 seconds.
const RELOAD_DELAY: Duration = Duration::from_secs(13);

/// Gives `nodes` a key that no other host has seen. Every other node loses its access to the cluster.
pub fn rotate(nodes: &[&SshConnection]) -> Result<(), String> {
    // Some nodes may already sign with the key of an interrupted rotation, so that rotation has to finish. Its
    // key cannot stay, because a node that is now excluded may have received it.
    let switched = run_on_all(nodes, "interrupted", "")?;
    if switched.iter().any(|output| !output.is_empty()) {
        print_line("finishing an interrupted rotation of the cluster key");
        switch_to_new_key(nodes)?;
    }
    let secret = random::bytes::<32>().map_err(|e| format!("cannot generate a key: {e}"))?;
    print_line("sending a new cluster key to all nodes");
    run_on_all(nodes, "install", &Zeroizing::new(secret.to_hex() + "\n"))?;
    std::thread::sleep(RELOAD_DELAY);
    switch_to_new_key(nodes)?;
    std::thread::sleep(RELOAD_DELAY);
    Ok(())
}

/// Gives the cluster's `key` to a node that has missed a rotation.
pub fn replace(node: &SshConnection, key: &str) -> Result<(), String> {
    let line = Zeroizing::new(format!("{}\n", key.trim()));
    run_step(node, "install", &line)?;
    run_step(node, "switch", "")?;
    run_step(node, "revoke", "").map(drop)
}

fn run_step(node: &SshConnection, step: &str, input: &str) -> Result<String, String> {
    node.run_with_input(
        &with_arguments(include_str!("scripts/rotate-key.sh"), &[KEY_FILE, step]),
        input,
    )
}

fn switch_to_new_key(nodes: &[&SshConnection]) -> Result<(), String> {
    let digests = run_on_all(nodes, "digest", "")?;
    if digests.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err(format!(
            "the nodes have different new keys, because another rotation has interfered; compare {KEY_FILE}* on the nodes"
        ));
    }
    print_line("switching to the new key");
    run_on_all(nodes, "switch", "")?;
    std::thread::sleep(RELOAD_DELAY);
    print_line("revoking the old key");
    run_on_all(nodes, "revoke", "").map(drop)
}

fn run_on_all(nodes: &[&SshConnection], step: &str, input: &str) -> Result<Vec<String>, String> {
    let run = |node: &&SshConnection| {
        run_step(node, step, input).map_err(|reason| {
            format!(
                "{}: {reason}\nThe old cluster key is still valid; run `verwalter rotate-key` to replace it",
                node.destination
            )
        })
    };
    nodes.iter().map(run).collect()
}
