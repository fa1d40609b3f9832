//! Hints for users who type Docker Compose commands.

use crate::vagga::config::{ProjectCommandConfig, ProjectConfig};

/// The hint shown when `-d` follows the name of a service group.
pub const DETACH: &str =
    "vagga has no detached mode; append `> vagga.log 2>&1 &` to run the group in the background, \
                          then use `vagga _ps`, `vagga _logs` and `vagga _stop`";

/// Returns a hint that names vagga's equivalent of the Docker Compose command `command_name`. Used when the
/// project defines no command with that name.
pub fn for_command(command_name: &str, config: &ProjectConfig) -> Option<String> {
    let hint = match command_name {
        "up" | "start" => return Some(for_up(config)),
        "down" | "stop" => "to stop the running services, run `vagga _stop`",
        "logs" => "to show the output of the running services, run `vagga _logs`",
        "exec" => "to run a program in a running service, run `vagga _exec SERVICE PROGRAM`",
        "ps" => "to list the running services, run `vagga _ps`",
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
