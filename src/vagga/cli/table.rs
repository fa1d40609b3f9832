//! The one table of options and built-in commands. Parser, help, listing, completion and manual page are made
//! of it.

use super::commands::ALL;
use super::manual::MANUAL;
use crate::cli::{Arity, Command, Offer, Positional, Tool};

/// What an option means: its first spelling. Only [`flag`] makes one, so that what is looked for in a command
/// line is an option that exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key(&'static str);

/// What completion offers for the name of a container.
pub const CONTAINERS: Offer = Offer::Known("container");
/// Only containers that programs can run in.
pub const RUNNABLE: Offer = Offer::Known("container to run in");
/// Groups with children, and these.
pub const RUNNING: Offer = Offer::Known("group or child");
/// Names of commands and built-ins.
pub const COMMANDS: Offer = Offer::Known("command");

/// An option of vagga.
pub type Flag = crate::cli::Flag<Key>;

/// An option without a value.
pub const fn flag(names: &'static [&'static str], help: &'static str) -> Flag {
    Flag::new(Key(names[0]), names, help)
}

/// `--no-image-download`
pub const NO_IMAGE_DOWNLOAD: Flag = flag(
    &["--no-image-download"],
    "Build images locally instead of downloading them from image-cache-url",
);
/// `--no-build`
pub const NO_BUILD: Flag = flag(
    &["--no-build"],
    "Do not build; exit with code 29 if a container is outdated or missing",
);
/// `--no-version-check`
pub const NO_VERSION_CHECK: Flag = flag(
    &["--no-version-check"],
    "Use the latest build of each container even if it is outdated; implies --no-build",
);
/// `--only` of supervised groups.
pub const ONLY: Flag =
    flag(&["--only"], "Run only the services with these names or tags").takes_many("PROCESS_NAME");
/// `--exclude` of supervised groups.
pub const EXCLUDE: Flag =
    flag(&["--exclude"], "Skip the services with these names or tags").takes_many("PROCESS_NAME");

/// Options of a supervised group without `options` text.
pub const SUPERVISE: &[Flag] = &[ONLY, EXCLUDE, NO_IMAGE_DOWNLOAD, NO_BUILD, NO_VERSION_CHECK];

/// `--version`
pub const VERSION: Flag = flag(&["-V", "--version"], "Show the version and exit");
/// `--env`
pub const ENV: Flag = flag(
    &["-E", "--env", "--environ"],
    "Set an environment variable for the command; NAME without a value cancels -e NAME and VAGGAENV_NAME",
)
.takes("NAME=VALUE");
/// `--use-env`
pub const USE_ENV: Flag = flag(
    &["-e", "--use-env"],
    "Pass an environment variable from your shell to the command",
)
.takes("VAR");
/// `--ignore-owner-check`
pub const IGNORE_OWNER_CHECK: Flag = flag(
    &["--ignore-owner-check"],
    "Allow a project directory that belongs to another user",
);
/// `--no-net`
pub const ISOLATE_NETWORK: Flag = flag(
    &["--no-net", "--no-network", "--isolate-network"],
    "Run the command without network access, except for loopback",
);
/// `--no-prerequisites`
pub const NO_PREREQUISITES: Flag = flag(
    &["--no-prerequisites"],
    "Run only the named commands, not their prerequisites",
)
.offered(0);
/// `--containers-only`
pub const CONTAINERS_ONLY: Flag = flag(
    &["--containers-only"],
    "Build the containers that the commands need, without running the commands",
)
.offered(0);
/// `--verbose`
pub const VERBOSE: Flag = flag(
    &["-v", "--verbose"],
    "Show the full output of build steps, even if they succeed",
)
.offered(0);
/// `--run-multi`
pub const RUN_MULTI: Flag = flag(
    &["-m", "--run-multi"],
    "Run several commands in sequence, without arguments",
)
.takes_many("CMD")
.offered(0);

/// Options that stand before the command.
pub const GLOBAL: &[Flag] = &[
    VERSION,
    ENV,
    USE_ENV,
    IGNORE_OWNER_CHECK,
    NO_IMAGE_DOWNLOAD,
    NO_BUILD,
    NO_VERSION_CHECK,
    ISOLATE_NETWORK,
    NO_PREREQUISITES,
    CONTAINERS_ONLY,
    VERBOSE,
    RUN_MULTI,
];

/// What stands behind the global options.
pub const GLOBAL_POSITIONALS: &[Positional] = &[
    Positional {
        name: "command",
        arity: Arity::Optional,
        help: "A project command or a built-in command (default: list the project's commands)",
        offer: COMMANDS,
    },
    Positional {
        name: "args",
        arity: Arity::Rest,
        help: "Arguments for the command",
        offer: Offer::Nothing,
    },
];

/// vagga as the manual page and the help describe it.
pub const TOOL: Tool<Key> = Tool {
    flags: GLOBAL.split_at(1).1,
    positionals: GLOBAL_POSITIONALS,
    commands: &BUILT_IN,
    version_names: VERSION.names,
    manual: MANUAL,
    ..Tool::new(
        "vagga",
        "runs a project's commands in rootless containers, which it builds on demand",
    )
};

const BUILT_IN: [Command<Key>; ALL.len()] = {
    let mut all = [ALL[0].command(); ALL.len()];
    let mut n = 0;
    while n < all.len() {
        all[n] = ALL[n].command();
        n += 1;
    }
    all
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_options_well_formed() {
        let mut names: Vec<&str> = ALL.iter().map(|b| b.name).collect();
        assert!(names.iter().all(|n| n.starts_with('_')));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ALL.len());
        let lists = ALL.iter().map(|b| b.flags);
        for flags in lists.chain([GLOBAL, SUPERVISE]) {
            let all: Vec<&str> = flags.iter().flat_map(|f| f.names).copied().collect();
            for name in &all {
                let long = name.starts_with("--") && name.len() > 3;
                let short = name.len() == 2 && name.starts_with('-') && *name != "--";
                assert!(long || short, "{name}");
                assert_eq!(all.iter().filter(|n| *n == name).count(), 1, "{name} twice");
                assert!(!["-h", "--help"].contains(name), "the parser adds --help");
            }
        }
    }

    #[test]
    fn only_the_last_positional_is_a_list() {
        for b in ALL {
            let lists = b
                .positionals
                .iter()
                .rev()
                .skip(1)
                .filter(|p| p.arity == Arity::Rest);
            assert_eq!(lists.count(), 0, "{}", b.name);
        }
    }
}
