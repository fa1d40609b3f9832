//! The output of `vagga --help`, which has the everyday commands, and of `vagga --help-all`.

use common::cli::help_screen::options_section;
use common::cli::help_section;

use super::table::{GLOBAL_GRAMMAR, TOOL};

const INTRODUCTION: &str = "Usage:
  vagga [-f COMPOSE_FILE] [OPTIONS] COMMAND [ARGS ...]

vagga runs and deploys applications. For servers and domains, use verwalter.
Example: `vagga up -d` runs the project, and `vagga deploy --on shop` ships it.
";
const FOOTER: &str = "
`vagga COMMAND --help` has examples, and `vagga --help-all` has the OPTIONS.
`vagga` lists the project's commands, and `vagga help --all` the built-in ones.
";

type HelpRow = (&'static [&'static str], &'static str);

const UP: HelpRow = (&["up"], "Start the services of compose.yaml (-d: in background)");
const DEVELOPMENT: &[HelpRow] = &[
    (&["ps", "logs"], "Show the state or the output of the services"),
    (&["run", "exec"], "Run a program in a new or a running container"),
    (
        &["stop", "restart", "down"],
        "Stop, restart or remove the services",
    ),
    (&["build", "pull"], "Build or download the images"),
    (&["check", "doctor"], "Check the project or this host"),
];
const PRODUCTION: &[HelpRow] = &[
    (&["deploy"], "Release the project with a rolling update"),
    (
        &["releases", "rollback"],
        "List the releases, or return to an earlier one",
    ),
    (&["top"], "Show requests, CPU, memory and what workers are doing"),
    (&["secret"], "Set an encrypted environment variable"),
    (
        &["backups", "restore"],
        "List the backups of the volumes, or restore one",
    ),
    (
        &["ps", "logs", "run", "exec"],
        "As above; also stop, start and restart",
    ),
];

/// Returns the names of the built-in commands on the first screen.
pub fn everyday_names() -> impl Iterator<Item = &'static str> {
    DEVELOPMENT
        .iter()
        .chain(PRODUCTION)
        .flat_map(|(names, _)| names.iter().copied())
}

fn section(title: &str, rows: &[HelpRow]) -> String {
    help_section(
        title,
        rows.iter().map(|(names, about)| (names.join(", "), *about)),
    )
}

fn sections(development: &[HelpRow]) -> String {
    section("On your workstation", development) + &section("In production, with --on APP", PRODUCTION)
}

/// Returns the sections that follow the project's own commands.
pub fn everyday_commands() -> String {
    sections(DEVELOPMENT)
}

pub fn first_screen() -> String {
    [INTRODUCTION, &sections(&[&[UP], DEVELOPMENT].concat()), FOOTER].concat()
}

pub fn with_options() -> String {
    first_screen()
        + "If a project's command hides a built-in NAME, write _NAME.\n"
        + &options_section("Options, which precede the command", GLOBAL_GRAMMAR.flags)
        + &TOOL.exit_help()
}
