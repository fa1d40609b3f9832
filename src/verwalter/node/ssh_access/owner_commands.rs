//! The few node commands that an owner may run through the user `app`, because the HTTP API has no equivalent output.

use std::os::unix::process::CommandExt;
use std::process::Command;

use common::daemon::executable;
use common::secrets::base64;
use sys::time::UnixTime;
use verwalter_model::failure::{CommandFailure, CommandResult};

use super::relay;
use crate::host::daemon_dirs::VerwalterDaemonDirs;
use crate::mesh::LocalMesh;

pub const REQUEST_PREFIX: &str = "verwalter-owner-v1 ";
const COMMANDS: [[&str; 2]; 6] = [
    ["cantal", "alerts"],
    ["cantal", "silence"],
    ["cantal", "unsilence"],
    ["cantal", "test-alert"],
    ["cantal", "read-token"],
    ["verwalter", "check-ports"],
];

pub fn encode(command: &[&str]) -> String {
    format!(
        "{REQUEST_PREFIX}{}",
        base64::encode(serde_json::json!(command).to_string().as_bytes())
    )
}

/// Returns the command line if it is allowed. Other options could name a file or an address for root to use.
fn decode(request: &str) -> Option<Vec<String>> {
    let words: Vec<String> =
        serde_json::from_slice(&base64::decode(request.strip_prefix(REQUEST_PREFIX)?)?).ok()?;
    let (command, arguments) = words.split_at_checked(2)?;
    let is_allowed = |word: &String| {
        !word.starts_with('-')
            || word == "--json"
            || word.starts_with("--comment=")
            || word == "--cluster" && command[1] == "alerts"
    };
    let is_valid = COMMANDS.iter().any(|known| command == known) && arguments.iter().all(is_allowed);
    is_valid.then_some(words)
}

pub fn serve(fingerprint: &str, request: &str) -> CommandResult {
    let mut words = decode(request)
        .ok_or("this node does not offer that command; use the same verwalter version as the nodes")?;
    let dirs = VerwalterDaemonDirs::of_this_node()?;
    let rules = dirs.read_rules()?;
    let signer = rules.valid_signer(fingerprint, UnixTime::now())?;
    if words[1] == "alerts" {
        // The web UI shows the same alerts.
        signer.check_console_access()?;
    } else {
        let refusal = (!signer.is_owner()).then(|| {
            format!(
                "key {} is not an owner key, which this command needs",
                signer.name
            )
        });
        relay::audit(&dirs, &signer.name, &words[1..].join(" "), refusal.as_ref());
        refusal.map_or(Ok(()), Err)?;
    }
    // The node adds these arguments, so that one request works with clients and nodes of every version.
    if words[1] == "test-alert" {
        words.extend(["--cluster".into(), "--".into()]);
        if let Some(mesh) = LocalMesh::load(&dirs.storage)? {
            words.extend(mesh.list.members.into_iter().map(|member| member.name));
        }
    }
    let error = Command::new(executable::sibling(&words[0])?)
        .args(&words[1..])
        .exec();
    Err(CommandFailure::new(format!("cannot run {}: {error}", words[0])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_commands_and_options_are_accepted() {
        let is_accepted = |line: &str| decode(&encode(&Vec::from_iter(line.split(' ')))).is_some();
        assert!(is_accepted("cantal silence --comment=disk 2h node=beta"));
        for line in [
            "",
            "cantal",
            "cantal agent",
            "lithos alerts",
            "cantal read-token --cluster-key=/key",
        ] {
            assert!(!is_accepted(line), "{line}");
        }
    }
}
