//! Hints for users who type Docker Compose commands.

use vagga_project::config::{ProjectCommandConfig, ProjectConfig};

/// The hint shown when `-d` or a service follows the name of a service group that supports neither.
pub const NEEDS_KEEP_RUNNING: &str =
    "to start services in the background or by name, set `mode: keep-running` on the group in vagga.yaml";

pub const DEPLOY: &str = "to run the services in production, use `vagga deploy --on APP`";

/// Returns a hint that names vagga's equivalent of the Docker Compose command `command_name`. Used when the
/// project defines no command with that name.
pub fn for_command(command_name: &str, config: &ProjectConfig) -> Option<String> {
    (command_name == "up").then(|| for_up(config))
}

pub fn for_up(config: &ProjectConfig) -> String {
    let groups = config
        .commands
        .iter()
        .filter(|(_, command)| matches!(command, ProjectCommandConfig::Supervise(_)));
    let commands: Vec<String> = groups.map(|(name, _)| format!("`vagga {name}`")).collect();
    if commands.is_empty() {
        "add `compose: {}` to vagga.yaml to run a Compose file, or define a !Supervise command".into()
    } else {
        format!(
            "to start a service group, run it by name: {}",
            commands.join(", ")
        )
    }
}
