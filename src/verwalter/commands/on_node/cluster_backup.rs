//! `verwalter cluster-backup`, which runs on a node. Secrets arrive as JSON on standard input.

use std::path::PathBuf;

use common::cli::output::print_line;
use common::cli::{CliProgramSpec, options, positional};
use serde::de::DeserializeOwned;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::failure::{CommandFailure, CommandResult, run_command};
use verwalter_node::backups::evacuation::evacuate;
use verwalter_node::backups::repository::ResticRepository;
use verwalter_node::backups::settings::{BackupSettings, STORAGE_USER};
use verwalter_node::cluster_backup::node_files::ClusterBackupSetup;
use verwalter_node::cluster_backup::{restore, save, storage};

const MAX_ERROR_CHARS: usize = 1000;

options! {
    struct Options {
        storage_dir: PathBuf = super::STORAGE_DIR,
        /// Internal actions of `verwalter setup` and the daemon
        action: Vec<String> = positional("ACTION"),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec::of::<Options>(
    "verwalter cluster-backup",
    "saves the configuration, keys and running releases to the off-site storage now",
);

pub fn main() -> i32 {
    run_command(&TOOL, run)
}

fn run(options: Options) -> CommandResult {
    let storage_dir = &options.storage_dir;
    match Vec::from_iter(options.action.iter().map(String::as_str))[..] {
        [] if !BackupSettings::are_installed() || !nix::unistd::geteuid().is_root() => {
            return Err(CommandFailure::new(
                "run this command as root on a node, after `verwalter setup --backup-to URL`",
            ));
        }
        [] => {
            save::run(storage_dir, true)?;
            print_line("saved the configuration, keys and releases off-site");
        }
        ["refresh"] => {
            sys::inheritance::lower_priority();
            // The daemon reads the error only after this process has exited, so it must fit into the pipe.
            save::run(storage_dir, false)
                .map_err(|reason| String::from_iter(reason.chars().take(MAX_ERROR_CHARS)))?;
        }
        ["test-storage"] => storage::test(&read_input()?)?,
        ["test-unused-storage"] => storage::test_unused(&read_input()?)?,
        ["evacuate", application, leaving, this_node] if is_application_name(application) => evacuate(
            application,
            leaving,
            this_node,
            storage_dir,
            crate::app::backup_reserve(),
        )?,
        ["download"] => print_line(&restore::download(read_input()?)?),
        ["install-images", application] => restore::install_images(application, storage_dir)?,
        ["choose-secrets", application] => {
            print_line(&serde_json::json!(restore::choose_secrets(application, &read_input()?)?).to_string());
        }
        ["install"] => read_input::<ClusterBackupSetup>()?.install()?,
        ["test-nodes", ref names @ ..] => test_nodes(names)?,
        _ => return Err(CommandFailure::usage("expected no arguments")),
    }
    Ok(())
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
