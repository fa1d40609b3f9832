//! The output of `verwalter --help` and `verwalter help --all`.

use common::cli::{CliProgramSpec, help_section};

const INTRODUCTION: &str = "Usage:
  verwalter COMMAND [OPTIONS]

verwalter manages servers. To deploy and operate an application, use vagga:
`vagga deploy --on APP`, and likewise ps, logs, run, rollback and restore.
";
const FOOTER: &str = "
`verwalter COMMAND --help` has the options, and `verwalter help --all` lists
all commands. For the daemon on a node, see `verwalter daemon --help`.
";

const EVERYDAY_COMMANDS: [(&str, &str); 11] = [
    (
        "setup USER@HOST...",
        "Turn servers into a cluster over SSH, or upgrade it",
    ),
    ("new APP --domain NAME", "Create an application"),
    ("status", "Show the state of the cluster"),
    ("console", "Open the web UI"),
    ("alerts", "List, silence or test alerts"),
    ("apps", "List or remove applications"),
    ("domains", "List, add or remove domains and their routes"),
    ("keys", "List, add or revoke the keys of colleagues and CI"),
    ("nodes [add|remove]", "List, add or remove servers"),
    ("drain NODE", "Move all instances off a server"),
    ("recover APP", "Restore an application after losing its data node"),
];

/// The commands of `vagga --on` that verwalter does not have.
pub const VAGGA_COMMANDS: [&str; 11] = [
    "ps", "run", "exec", "stop", "start", "restart", "releases", "cancel", "secret", "backup", "backups",
];

/// A command that is missing here appears in a last group.
#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 5] = [
    ("Check the cluster", &["status", "alerts", "events", "console"]),
    ("Applications", &["new", "apps", "domains", "maintenance", "port-forward", "move", "recover", "apply", "app"]),
    ("Servers", &["setup", "nodes", "nodes add", "nodes remove", "nodes exclude", "drain", "balance", "check-ports", "clusters"]),
    ("Access", &["keys", "ci", "rotate-key", "read-token"]),
    ("On a node", &["init", "join", "prepare", "mesh", "cluster-backup", "login"]),
];

pub fn everyday() -> String {
    [
        INTRODUCTION,
        &help_section("Commands", EVERYDAY_COMMANDS.into_iter()),
        FOOTER,
    ]
    .concat()
}

pub fn all(overview: &CliProgramSpec) -> String {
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
    text + &help_section("Custom schedulers and debugging", others)
}
