//! Generates the vagga(1) man page from the definitions of vagga's options and built-in commands. View it
//! with `vagga man | man -l -`.

use common::cli::manual::{self, flag};
use common::cli::{CliOptions, ManPageContent};

use super::commands;
use super::table::{KeepRunningOptions, TOOL};

/// The parts of the man page that are not generated from the definitions of options and built-in commands.
pub const MANUAL: ManPageContent = ManPageContent {
    section: 1,
    description: &[include_str!("manual.txt")],
    lists: &[("EXIT STATUS", EXIT_CODES), ("ENVIRONMENT", ENVIRONMENT)],
    see_also: &[],
};

const EXIT_CODES: &[(&str, &str)] = &[
    (
        "N",
        "The exit code of the command, or 128 + N if signal N killed it.",
    ),
    (
        "29",
        "A build is required, either to compute the version hash or because --no-build was given.",
    ),
    (
        "121",
        "Unknown command or container, failed build, too few subordinate IDs, invalid options for a project command, or a service that is not ready in time, already running or unreachable.",
    ),
    (
        "122",
        "Invalid command line, or root ran vagga in another user's project.",
    ),
    (
        "124",
        "The container could not start: a mount, volume, working directory or program is missing or invalid.",
    ),
    ("126", "The configuration is missing or invalid."),
    (
        "127",
        "vagga printed the list of commands, no service of a group was selected, or a service could not start.",
    ),
];

const ENVIRONMENT: &[(&str, &str)] = &[
    ("VAGGA_SETTINGS", "Additional settings, as YAML or JSON."),
    (
        "VAGGAENV_NAME",
        "Sets the environment variable NAME for commands.",
    ),
    (
        "VAGGA_DEBUG_CMDENV",
        "If not empty, errors from failed build commands include their environment variables.",
    ),
    (
        "RUST_LOG",
        "Log level: error, warn (the default), info or debug. TARGET=LEVEL sets the level of one module.",
    ),
    (
        "RUST_LOG_STYLE",
        "Colored log output: auto (the default), always or never.",
    ),
];

/// Returns the man page in roff format.
pub fn page() -> String {
    let mut text = manual::page(&TOOL);
    text.push_str(".SH OPTIONS OF SUPERVISED GROUPS\n");
    KeepRunningOptions::FLAGS.iter().for_each(|f| flag(&mut text, f));
    text.push_str(".SH COMMANDS WITH \\-\\-on\n");
    for builtin in commands::application::WITH_ON {
        manual::command(&mut text, builtin.name, &builtin.spec());
        if !builtin.details.is_empty() {
            manual::preformatted(&mut text, builtin.details);
        }
    }
    text.push_str(".SH EXAMPLES\n.nf\n");
    let builtins = commands::HELP_SECTIONS.iter().flat_map(|(_, builtins)| *builtins);
    for example in builtins.flat_map(|builtin| builtin.examples) {
        text += &(manual::escape(example) + "\n");
    }
    text + ".fi\n"
}

#[cfg(test)]
mod tests {
    use common::cli::manual::escape;

    use super::super::table::GlobalOptions;
    use super::*;

    #[test]
    fn man_page_lists_every_option_and_builtin() {
        let page = page();
        assert!(page.starts_with(".TH VAGGA 1 "));
        let builtin_flags = commands::ALL.iter().flat_map(|b| b.flags);
        for name in GlobalOptions::FLAGS
            .iter()
            .chain(KeepRunningOptions::FLAGS)
            .chain(builtin_flags)
            .flat_map(|f| f.names)
        {
            assert!(page.contains(&escape(name)), "{name}");
        }
        for b in commands::ALL {
            assert!(page.contains(&format!("\n.SS {}", escape(b.name))), "{}", b.name);
        }
        assert!(page.contains("\n.SS cancel "));
        assert!(!page.contains("\n\n"));
    }
}
