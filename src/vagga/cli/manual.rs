//! Generates the vagga(1) man page from the definitions of vagga's options and built-in commands. View it
//! with `vagga _man | man -l -`.

use common::cli::manual::{self, flag};
use common::cli::ManPageContent;

use super::commands;
use super::table::{KEEP_RUNNING, TOOL};

/// The parts of the man page that are not generated from the definitions of options and built-in commands.
pub const MANUAL: ManPageContent = ManPageContent {
    section: 1,
    description: &[
        "A project is a directory with a Compose file or a vagga.yaml. The latter declares containers, which describe how to build a root file system, and commands, which run in those containers.",
        "vagga COMMAND builds any missing or outdated containers that the command needs, and then runs the command. Without a command, vagga lists the project's commands on standard error and exits with code 127.",
        "Options for vagga go before COMMAND. All arguments after COMMAND are passed to the command. The underscore of a built-in command may be omitted, unless the project defines a command of that name.",
        "vagga deploy --on APP deploys the project's service group to a cluster, with the production settings in APP.deploy.yaml. With --on APP, the commands ps, logs, run and restart and the project's own commands act on that application. The settings deploy-to and deploy-key select the cluster.",
    ],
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
        "Unknown command or container, failed build, too few subordinate IDs, or invalid options for a project command.",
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
        "vagga printed the list of commands, or no service of a group was selected.",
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
    KEEP_RUNNING.iter().for_each(|f| flag(&mut text, f));
    text.push_str(".SH EXAMPLES\n.nf\n");
    let builtins = commands::HELP_SECTIONS.iter().flat_map(|(_, builtins)| *builtins);
    for example in builtins.flat_map(|builtin| builtin.examples) {
        text += &(manual::escape(example) + "\n");
    }
    text + ".fi\n"
}

/// Returns Markdown table rows for the command-line reference in the manual. The rows describe built-in
/// commands and their options. `names` is a space-separated list of command names. The special value `before`
/// selects the global options, which precede the command name.
pub fn reference(names: &str) -> String {
    use common::cli::reference::{option, rows};

    use super::builtin::BuiltinCommand;
    use super::table::GLOBAL;
    let rows = |name| {
        let builtin = BuiltinCommand::find(name)?;
        // An option can have the names of a global option and another meaning, such as `_pack_image -f`.
        let is_shared = |global: &_| builtin.flags.contains(global);
        let shared = Vec::from_iter(GLOBAL.iter().copied().filter(is_shared));
        let mut command = builtin.command();
        // Only the spelling with the underscore deploys a container.
        if builtin.name != commands::deploy::COMMAND.name {
            command.name = builtin.plain_name();
        }
        Some(rows(&command, &shared))
    };
    match names {
        "before" => GLOBAL.iter().map(option).collect(),
        names => names.split(' ').filter_map(rows).collect(),
    }
}

#[cfg(test)]
mod tests {
    use common::cli::manual::escape;

    use super::super::table::GLOBAL;
    use super::*;

    #[test]
    fn reference_omits_only_the_options_that_equal_a_global_one() {
        assert!(reference("_pack_image").contains("`--file FILE`"));
        assert!(!reference("_run").contains("`--no-build`"));
    }

    #[test]
    fn man_page_lists_every_option_and_builtin() {
        let page = page();
        assert!(page.starts_with(".TH VAGGA 1 "));
        let builtin_flags = commands::ALL.iter().flat_map(|b| b.flags);
        for name in GLOBAL
            .iter()
            .chain(KEEP_RUNNING)
            .chain(builtin_flags)
            .flat_map(|f| f.names)
        {
            assert!(page.contains(&escape(name)), "{name}");
        }
        for b in commands::ALL {
            assert!(page.contains(&format!("\n.SS {}", escape(b.name))), "{}", b.name);
        }
        assert!(!page.contains("\n\n"));
    }
}
