//! The output of `verwalter --help`, which groups the commands by task.

use common::cli::output::{self, stdout_error};
use common::cli::{help_section, CliProgramSpec};

const INTRODUCTION: &str = "Usage:
  verwalter COMMAND [OPTIONS]

verwalter sets up a cluster and operates it from your workstation.
To deploy an application, use `vagga --on APP _deploy`.
";
const FOOTER: &str = "
Run `verwalter COMMAND --help` for a command's options and exit codes.
Without a command, verwalter runs the daemon; see `verwalter daemon --help`.
";

/// A command that is missing here appears in a last group.
#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 5] = [
    ("Check the cluster", &["status", "alerts", "events", "console"]),
    ("Applications", &["new", "apps", "domains", "maintenance", "port-forward", "move", "recover", "apply", "app"]),
    ("Servers", &["setup", "nodes", "nodes add", "nodes remove", "nodes exclude", "drain", "balance", "check-ports", "clusters"]),
    ("Access", &["keys", "rotate-key", "read-token"]),
    ("On a node", &["init", "join", "prepare", "mesh", "cluster-backup", "login"]),
];

pub fn print(overview: &CliProgramSpec<()>) -> i32 {
    let rows = || {
        overview
            .commands
            .iter()
            .map(|command| (command.name, command.about))
    };
    let mut text = String::from(INTRODUCTION);
    for (title, names) in GROUPS {
        text += &help_section(
            title,
            names.iter().filter_map(|name| rows().find(|row| row.0 == *name)),
        );
    }
    let others = rows().filter(|(name, _)| !GROUPS.iter().any(|(_, names)| names.contains(name)));
    text += &help_section("Custom schedulers and debugging", others);
    output::print(&(text + FOOTER)).map_or_else(|e| overview.fatal(&stdout_error(e)), |()| 0)
}
