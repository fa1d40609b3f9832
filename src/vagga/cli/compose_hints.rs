//! Hints for users who type Docker Compose commands.

use vagga_project::config::{ProjectCommandConfig, ProjectConfig};

/// The hint shown when `-d` or a service follows the name of a service group that supports neither.
pub const NEEDS_KEEP_RUNNING: &str =
    "to start services in the background or by name, set `mode: keep-running` on the group in vagga.yaml";

pub const DEPLOY: &str = "to run the services in production, use `vagga deploy --on APP`";

/// Returns a hint that names vagga's equivalent of the Docker Compose command `command_name`. Used when the
/// project defines no command with that name.
pub fn for_command(command_name: &str, config: &ProjectConfig) -> Option<String> {
    let alternative = match command_name {
        "up" => return Some(for_up(config)),
        _ if config.compose.is_none() => return None,
        "attach" => "use `vagga logs -f` or `vagga exec`",
        "create" => "use `vagga build` or `vagga up -d`",
        "pause" | "unpause" => "use `vagga kill -s STOP` and `vagga kill -s CONT`",
        "events" | "wait" => "use `vagga ps --format json` or `vagga up --exit-code-from`",
        "images" => "use `vagga config --images` or `vagga layers`",
        "volumes" => "use `vagga config --volumes`",
        "scale" => "a service has one instance in development",
        "commit" | "export" | "push" | "publish" | "bridge" => "to export an image, use `vagga export_oci`",
        _ => return None,
    };
    Some(format!(
        "vagga does not support Compose's `{command_name}`; {alternative}"
    ))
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
