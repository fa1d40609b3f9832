//! `verwalter cluster-backup`, which runs on a node. Secrets arrive as JSON on standard input.

use serde::de::DeserializeOwned;

use super::node_files::ClusterBackupSetup;
use crate::cli::{CliProgramSpec, ParsedArgs, PositionalArg, PositionalArgArity, ShellCompletionKind};
use crate::verwalter::applications::backups::repository::ResticRepository;
use crate::verwalter::applications::backups::settings::{BackupSettings, STORAGE_USER};

pub const TOOL: CliProgramSpec<()> = CliProgramSpec {
    positionals: &[PositionalArg {
        name: "ACTION",
        arity: PositionalArgArity::Rest,
        help: "Internal actions of `verwalter setup` and the daemon",
        completion: ShellCompletionKind::Nothing,
    }],
    ..CliProgramSpec::new(
        "verwalter cluster-backup",
        "saves the configuration, keys and running releases to the off-site storage now",
    )
};

pub fn main() -> i32 {
    TOOL.run(|parsed| run(&parsed))
}

fn run(parsed: &ParsedArgs<()>) -> Result<i32, String> {
    match Vec::from_iter(parsed.positionals.iter().map(String::as_str))[..] {
        ["install"] => read_input::<ClusterBackupSetup>()?.install()?,
        ["test-nodes", ref names @ ..] => test_nodes(names)?,
        _ => return Ok(TOOL.usage_error("expected no arguments")),
    }
    Ok(0)
}

fn read_input<T: DeserializeOwned>() -> Result<T, String> {
    serde_json::from_reader(std::io::stdin().lock())
        .map_err(|e| format!("invalid request on standard input: {e}"))
}

/// Logs in to the backup storage of the nodes `names`.
fn test_nodes(names: &[&str]) -> Result<(), String> {
    let settings = BackupSettings::load()?;
    for repository in ResticRepository::all(&settings, "") {
        let name = repository.destination.as_str();
        if let Some(node) = settings.nodes.get(name).filter(|_| names.contains(&name)) {
            repository.space().map_err(|reason| {
                format!(
                    "cannot store backups on {name} ({reason}); its sshd must offer SFTP to the user {STORAGE_USER} \
                     on {} port {}, so check ListenAddress, Subsystem and the firewall, or pass --backups off",
                    node.address, node.ssh_port
                )
            })?;
        }
    }
    Ok(())
}
