//! Hints for users who type Docker Compose commands.

use crate::config::{ProjectCommandConfig, ProjectConfig};

/// The hint shown when `-d` or a service follows the name of a service group that supports neither.
pub const NEEDS_KEEP_RUNNING: &str =
    "to start services in the background or by name, set `mode: keep-running` on the group in vagga.yaml";

/// Returns a hint that names vagga's equivalent of the Docker Compose command `command_name`. Used when the
/// project defines no command with that name.
pub fn for_command(command_name: &str, config: &ProjectConfig) -> Option<String> {
    let hint = match command_name {
        "up" | "start" => return Some(for_up(config)),
        "down" => {
            "to stop the services, run `vagga _stop`; `vagga _down` also removes their anonymous volumes"
        }
        "restart" => "to restart a service, run `vagga _restart SERVICE`",
        "stop" => "to stop the running services, run `vagga _stop`",
        "logs" => "to show the output of the running services, run `vagga _logs`",
        "exec" => "to run a program in a running service, run `vagga _exec SERVICE PROGRAM`",
        "run" => "to run a one-off command of a service, run `vagga _run --service SERVICE PROGRAM`",
        "ps" => "to list the running services, run `vagga _ps`",
        "watch" => "to apply the `develop.watch` rules, run `vagga up --watch`",
        _ => return None,
    };
    Some(hint.to_string())
}

fn for_up(config: &ProjectConfig) -> String {
    let groups = config
        .commands
        .iter()
        .filter(|(_, command)| matches!(command, ProjectCommandConfig::Supervise(_)));
    let commands: Vec<String> = groups.map(|(name, _)| format!("`vagga {name}`")).collect();
    if commands.is_empty() {
        "to start services together, define a !Supervise command in vagga.yaml; `vagga` lists the commands"
            .into()
    } else {
        format!(
            "to start a service group, run it by name: {}",
            commands.join(", ")
        )
    }
}
