//! The `verwalter_ctl rotate-key` command, which generates a new cluster key and prints the commands that
//! distribute it.
//!
//! The key is distributed over SSH, because someone who has stolen the current key may be listening on the
//! cluster's ports.

use std::fmt::Write;
use std::path::Path;

use serde_json::{json, Value};

use super::flags::Opt;
use super::{key_file, Node};
use crate::cli::output::print;
use crate::cli::Parsed;
use crate::cluster::{next_key, KEY_FILE};

/// A node's hostname and machine ID, validated for use in shell commands.
#[derive(Debug, Clone, PartialEq)]
struct Machine {
    host: String,
    id: String,
}

/// Writes the new key to `FILE.new` and prints the commands. The nodes in `lost` do not receive the new key.
pub fn run(node: &mut Node, parsed: &Parsed<Opt>, lost: &[&str]) -> Result<i32, String> {
    let own = machine(&node.get("/v1/status")?)?;
    let peers = node.get("/v1/peers")?;
    let (lost, others) = divide(peers.as_array().map_or(&[], Vec::as_slice), lost)?;
    let file = std::path::absolute(key_file(parsed)).map_err(|e| e.to_string())?;
    let is_plain_path = file.to_str().is_some_and(|path| is_plain(path, "/-_.+@"));
    if !is_plain_path {
        return Err(format!(
            "{}: the path of the key file may contain only letters, digits and -_.+@, because it is used \
             in shell commands",
            file.display()
        ));
    }
    next_key(&file)?;
    print(&commands(&file, &own.host, &others, &lost)).map_err(|e| e.to_string())?;
    Ok(0)
}

/// Splits `peers` into the lost nodes, which `names` lists, and the remaining nodes. Fails if a name matches
/// no peer.
fn divide(peers: &[Value], names: &[&str]) -> Result<(Vec<Machine>, Vec<Machine>), String> {
    let is_called =
        |peer: &Value, name: &str| peer["hostname"] == name || peer["name"] == name || peer["id"] == name;
    if let Some(name) = names
        .iter()
        .find(|name| !peers.iter().any(|peer| is_called(peer, name)))
    {
        return Err(format!(
            "{name} is not another node of this cluster; `verwalter nodes` lists the nodes"
        ));
    }
    let is_lost = |peer: &&Value| names.iter().any(|name| is_called(peer, name));
    let (lost, others): (Vec<&Value>, Vec<&Value>) = peers.iter().partition(is_lost);
    // A lost node's name only appears in a shell comment, so an unsafe name must not block the key rotation.
    let by_id =
        |of: &Value| machine(of).or_else(|_| machine(&json!({ "hostname": of["id"], "id": of["id"] })));
    let lost = lost.into_iter().map(by_id).collect::<Result<_, _>>()?;
    let others = others.into_iter().map(machine).collect::<Result<_, _>>()?;
    Ok((lost, others))
}

/// Extracts a node's hostname and ID. Fails if either contains shell metacharacters, because a compromised
/// node can choose its own name.
fn machine(of: &Value) -> Result<Machine, String> {
    let text = |key: &str| of[key].as_str().unwrap_or_default().to_string();
    let (host, id) = (text("hostname"), text("id"));
    match is_plain(&host, "-_.") && !host.starts_with('-') && is_plain(&id, "") {
        true => Ok(Machine { host, id }),
        false => Err(format!(
            "node name {host:?} is not a valid host name for ssh; change it with verwalter's --hostname option"
        )),
    }
}

fn is_plain(text: &str, more: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || more.contains(c))
}

/// Returns the shell script that rotates the key. Its `sleep` commands give all daemons time to reload the
/// key files.
fn commands(file: &Path, own: &str, others: &[Machine], lost: &[Machine]) -> String {
    let file = file.display();
    let hosts = || std::iter::once(own).chain(others.iter().map(|machine| &*machine.host));
    let mut text = format!(
        "# The new key is {file}.new on {own}. Save this script on a host with root SSH access to all nodes, and run it with sh -ex.\n\
         # Make every node accept the new key in addition to the current one.\n"
    );
    for Machine { host, .. } in others {
        let _ = writeln!(
            text,
            "ssh root@{own} cat {file}.new | ssh root@{host} 'cp -p {file} {file}.next && cat > {file}.next && test -s {file}.next && \
             mv {file}.next {file}.new'"
        );
    }
    text.push_str("sleep 15\n# Switch the nodes to the new key, one at a time.\n");
    for host in hosts() {
        let _ = writeln!(
            text,
            "ssh root@{host} 'ln -f {file} {file}.old && mv {file}.new {file}'"
        );
    }
    text.push_str("sleep 15\n# Revoke the old key and the logins that were made with it.\n");
    for host in hosts() {
        let _ = writeln!(text, "ssh root@{host} rm {file}.old");
    }
    if !lost.is_empty() {
        text.push_str(
            "sleep 45\n# Remove the lost nodes, so that they no longer count towards the quorum.\n",
        );
    }
    let option = match file.to_string() == KEY_FILE {
        true => String::new(),
        false => format!(" --cluster-key {file}"),
    };
    for Machine { host, id } in lost {
        let _ = writeln!(text, "ssh root@{own} cantal remove-host{option} {id} # {host}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lost_get_nothing_and_names_are_no_commands() {
        let peer = |host: &str| json!({ "hostname": host, "name": "x.example", "id": "0f" });
        let peers = [peer("beta"), peer("gamma")];
        let (lost, others) = divide(&peers, &["gamma"]).unwrap();
        assert_eq!(
            (&*lost[0].host, &*others[0].host, others.len()),
            ("gamma", "beta", 1)
        );
        let text = commands(Path::new("/k"), "alpha", &others, &lost);
        assert!(!text.contains("root@gamma") && text.contains("remove-host --cluster-key /k 0f # gamma"));
        assert!(divide(&peers, &["delta"]).unwrap_err().contains("delta"));
        for name in ["$(reboot)", "-oProxyCommand=x", "a b", "a\n", "", "a'"] {
            assert!(divide(&[peer(name)], &[]).is_err(), "{name}");
            let (lost, _) = divide(&[peer(name)], &["0f"]).unwrap();
            assert_eq!(lost[0].host, "0f");
        }
    }
}
