//! The `verwalter_ctl rotate-key` command, which generates a new cluster key and prints the commands that
//! distribute it.
//!
//! The key is distributed over SSH, because someone who has stolen the current key may be listening on the
//! cluster's ports.

use std::fmt::Write;
use std::path::Path;

use cluster::{KEY_FILE, generate_next_key};
use verwalter_model::api::ClusterNode;
use verwalter_model::failure::{CommandFailure, CommandResult, print_text};

use super::flags::RotateKeyOptions;

/// A node's hostname and machine ID, validated for use in shell commands.
#[derive(Debug, Clone, PartialEq)]
struct ShellSafeNodeIdentity {
    host: String,
    id: String,
}

/// Generates a new cluster key and prints the commands that distribute it. The key is written next to the
/// current key file, with the suffix `.new`.
pub fn run(options: &RotateKeyOptions) -> CommandResult {
    let client = &mut options.credentials.connect(&options.node)?;
    let status = client.status()?;
    let local = shell_safe_node(&status.hostname, &status.id)?;
    let (lost, others) = partition_peers(&client.fetch::<Vec<ClusterNode>>()?, &options.lost)?;
    let file = options.credentials.cluster_key.clone().unwrap_or(KEY_FILE.into());
    let file = std::path::absolute(file).map_err(|e| {
        format!(
            "cannot resolve the path of the cluster key: {e}; pass an absolute path to \
            --cluster-key"
        )
    })?;
    let is_plain_path = file.to_str().is_some_and(|path| is_shell_safe(path, "/-_.+@"));
    if !is_plain_path {
        return Err(CommandFailure::new(format!(
            "{}: the path of the key file may contain only letters, digits and -_.+@, because it is used \
             in shell commands",
            file.display()
        )));
    }
    generate_next_key(&file)?;
    print_text(&rotation_script(&file, &local.host, &others, &lost))
}

/// Splits `peers` into two lists. The first has the lost (for example compromised) nodes given in `names`,
/// which must not receive the new cluster key. The second has the remaining nodes. Fails if a name matches no
/// peer.
fn partition_peers(
    peers: &[ClusterNode],
    names: &[String],
) -> Result<(Vec<ShellSafeNodeIdentity>, Vec<ShellSafeNodeIdentity>), String> {
    let has_name = |peer: &ClusterNode, name: &str| [&peer.hostname, &peer.name, peer.id()].contains(&name);
    if let Some(name) = names
        .iter()
        .find(|name| !peers.iter().any(|peer| has_name(peer, name)))
    {
        return Err(format!(
            "cannot exclude {name} from the new key: the name is unknown or is this node's own; `verwalter \
             nodes` lists the nodes"
        ));
    }
    let is_lost = |peer: &&ClusterNode| names.iter().any(|name| has_name(peer, name));
    let (lost, others): (Vec<_>, Vec<_>) = peers.iter().partition(is_lost);
    // For a node that is excluded from the new cluster key, the name appears only in a comment of the
    // generated shell script. Shell metacharacters in that name must therefore not block the key rotation.
    let by_name = |peer: &ClusterNode| shell_safe_node(&peer.hostname, peer.id());
    let by_id = |peer: &ClusterNode| by_name(peer).or_else(|_| shell_safe_node(peer.id(), peer.id()));
    let lost = lost.into_iter().map(by_id).collect::<Result<_, _>>()?;
    let others = others.into_iter().map(by_name).collect::<Result<_, _>>()?;
    Ok((lost, others))
}

/// Fails if a node's hostname or ID contains shell metacharacters, because a compromised
/// node can choose its own name.
fn shell_safe_node(host: &str, id: &str) -> Result<ShellSafeNodeIdentity, String> {
    let (host, id) = (host.to_string(), id.to_string());
    if is_shell_safe(&host, "-_.") && !host.starts_with('-') && is_shell_safe(&id, "") {
        Ok(ShellSafeNodeIdentity { host, id })
    } else {
        Err(format!(
            "node name {host:?} is not a valid host name for ssh; change it with verwalter's --hostname option"
        ))
    }
}

fn is_shell_safe(text: &str, extra_chars: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || extra_chars.contains(c))
}

/// Returns the shell script that rotates the cluster key. The `sleep` commands in the script give all daemons
/// time to reload the key files.
fn rotation_script(
    file: &Path,
    local: &str,
    others: &[ShellSafeNodeIdentity],
    lost: &[ShellSafeNodeIdentity],
) -> String {
    let file = file.display();
    let hosts = || std::iter::once(local).chain(others.iter().map(|node| &*node.host));
    let mut text = format!(
        "# The new key is {file}.new on {local}. Save this script on a host with root SSH access to all nodes, and run it with sh -ex.\n\
         # It keeps the secrets key. After `verwalter setup`, run `verwalter rotate-key` on the workstation instead, which retires both.\n\
         # Make every node accept the new key in addition to the current one.\n"
    );
    for ShellSafeNodeIdentity { host, .. } in others {
        let _ = writeln!(
            text,
            "ssh root@{local} cat {file}.new | ssh root@{host} 'cp -p {file} {file}.next && cat > {file}.next && test -s {file}.next && \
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
    let option = if file.to_string() == KEY_FILE {
        String::new()
    } else {
        format!(" --cluster-key {file}")
    };
    for ShellSafeNodeIdentity { host, id } in lost {
        let _ = writeln!(text, "ssh root@{local} cantal remove-host{option} {id} # {host}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excludes_lost_nodes_and_rejects_unsafe_names() {
        let peer = |host: &str| -> ClusterNode {
            serde_json::from_value(serde_json::json!({ "hostname": host, "name": "x.example", "id": "0f" }))
                .unwrap()
        };
        let peers = [peer("beta"), peer("gamma")];
        let (lost, others) = partition_peers(&peers, &["gamma".into()]).unwrap();
        assert_eq!(
            (&*lost[0].host, &*others[0].host, others.len()),
            ("gamma", "beta", 1)
        );
        let text = rotation_script(Path::new("/k"), "alpha", &others, &lost);
        assert!(!text.contains("root@gamma") && text.contains("remove-host --cluster-key /k 0f # gamma"));
        assert!(
            partition_peers(&peers, &["delta".into()])
                .unwrap_err()
                .contains("delta")
        );
        for name in ["$(reboot)", "-oProxyCommand=x", "a b", "a\n", "", "a'"] {
            assert!(partition_peers(&[peer(name)], &[]).is_err(), "{name}");
            let (lost, _) = partition_peers(&[peer(name)], &["0f".into()]).unwrap();
            assert_eq!(lost[0].host, "0f");
        }
    }
}
