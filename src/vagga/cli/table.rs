//! The table of vagga's options and built-in commands. The parser, help, listings, shell completion and man
//! page are generated from it.

use common::cli::{
    CliProgramSpec, CliSubcommandSpec, PositionalArg, PositionalArgArity, ShellCompletionKind,
};

use super::commands::ALL;
use super::manual::MANUAL;

/// Identifies a command-line option by its first name. Only [`flag`] creates these IDs, so code can look up
/// only options that exist.
pub type VaggaCliOptionId = &'static str;

/// Completes the name of any container.
pub const CONTAINERS: ShellCompletionKind = ShellCompletionKind::Dynamic("container");
/// Completes the name of a container that can run programs.
pub const RUNNABLE: ShellCompletionKind = ShellCompletionKind::Dynamic("container to run in");
/// Completes the name of a command, service group or service.
pub const RUNNING: ShellCompletionKind = ShellCompletionKind::Dynamic("group or child");
/// Completes the name of a service.
pub const SERVICES: ShellCompletionKind = common::application::command_line::SERVICE_NAMES;
/// Completes the name of a project command or built-in command.
pub const COMMANDS: ShellCompletionKind = ShellCompletionKind::Dynamic("command");

/// A command-line option of vagga.
pub type VaggaCliOptionSpec = common::cli::CliOption<VaggaCliOptionId>;

/// Creates an option that takes no value.
pub const fn flag(names: &'static [&'static str], help: &'static str) -> VaggaCliOptionSpec {
    VaggaCliOptionSpec::new(names[0], names, help)
}

/// Creates an option of Docker Compose that does not change the outcome of its command.
pub const fn ignored_flag(names: &'static [&'static str]) -> VaggaCliOptionSpec {
    flag(names, "Accepted for Compose compatibility; has no effect").suggest_first(0)
}

pub const NO_IMAGE_DOWNLOAD: VaggaCliOptionSpec = flag(
    &["--no-image-download"],
    "Build images locally instead of downloading them from image-cache-url",
);
pub const NO_BUILD: VaggaCliOptionSpec = flag(
    &["--no-build"],
    "Do not build; exit with code 29 if a container is outdated or missing",
);
pub const NO_VERSION_CHECK: VaggaCliOptionSpec = flag(
    &["--no-version-check"],
    "Use the latest build of each container even if it is outdated; implies --no-build",
);
/// The `--only` option of service groups.
pub const ONLY: VaggaCliOptionSpec =
    flag(&["--only"], "Run only the services with these names or tags").takes_many("PROCESS_NAME");
/// The `--exclude` option of service groups.
pub const EXCLUDE: VaggaCliOptionSpec =
    flag(&["--exclude"], "Skip the services with these names or tags").takes_many("PROCESS_NAME");

/// The command-line options of a service group (`!Supervise` command) that does not define its own in the
/// `options` key.
pub const SUPERVISE: &[VaggaCliOptionSpec] = &[ONLY, EXCLUDE, NO_IMAGE_DOWNLOAD, NO_BUILD, NO_VERSION_CHECK];

pub const DETACH: VaggaCliOptionSpec = flag(
    &["-d", "--detach"],
    "Start the services of a keep-running group in the background",
);
pub const WAIT: VaggaCliOptionSpec = flag(
    &["--wait"],
    "Like --detach, but wait until the services are ready or healthy",
);
pub const BUILD: VaggaCliOptionSpec = flag(
    &["--build"],
    "Rebuild images even if only mounted files or log files have changed",
);
pub const FORCE_RECREATE: VaggaCliOptionSpec = flag(
    &["--force-recreate"],
    "Recreate the services even if they have not changed",
);
pub const NO_RECREATE: VaggaCliOptionSpec = flag(
    &["--no-recreate"],
    "Do not apply changes to the services that have been started before",
);
pub const ATTACH: VaggaCliOptionSpec = flag(
    &["--attach"],
    "Print only the output of this service; may be repeated",
)
.takes("SERVICE");
pub const NO_ATTACH: VaggaCliOptionSpec = flag(
    &["--no-attach"],
    "Do not print the output of this service; may be repeated",
)
.takes("SERVICE");
pub const NO_DEPS: VaggaCliOptionSpec = flag(
    &["--no-deps"],
    "Do not start or wait for the dependencies of the named services",
);
pub const REMOVE_ORPHANS: VaggaCliOptionSpec = flag(
    &["--remove-orphans"],
    "Remove the services that have left the configuration, and exited one-off commands",
);
pub const RENEW_ANON_VOLUMES: VaggaCliOptionSpec = flag(
    &["-V", "--renew-anon-volumes"],
    "Recreate the services, and delete the data in their anonymous volumes",
);
pub const ABORT_ON_EXIT: VaggaCliOptionSpec = flag(
    &["--abort-on-container-exit"],
    "Stop the services when one of them exits, and return its exit code",
);
pub const ABORT_ON_FAILURE: VaggaCliOptionSpec = flag(
    &["--abort-on-container-failure"],
    "Stop the services when one of them fails, and return its exit code",
);
pub const PULL: VaggaCliOptionSpec = flag(
    &["--pull"],
    "When to download registry images: `always`, `missing` (the default) or `never`",
)
.takes("POLICY");
pub const TIMEOUT: VaggaCliOptionSpec = flag(
    &["-t", "--timeout"],
    "Kill a service that has not stopped after this time, instead of its own stop timeout",
)
.takes("SECONDS");
pub const WAIT_TIMEOUT: VaggaCliOptionSpec = flag(
    &["--wait-timeout"],
    "With --wait, fail if the services are not ready after this time",
)
.takes("SECONDS");
pub const MENU: VaggaCliOptionSpec = ignored_flag(&["--menu"]).takes("false");
pub const EXIT_CODE_FROM: VaggaCliOptionSpec = flag(
    &["--exit-code-from"],
    "Stop the services when one exits that no other awaits; return the code of this one",
)
.takes("SERVICE")
.once();
pub const WATCH: VaggaCliOptionSpec = flag(
    &["-w", "--watch"],
    "Apply the services' watch rules when project files change",
);

/// Replaces `SUPERVISE` for a group with `mode: keep-running`.
pub const KEEP_RUNNING: &[VaggaCliOptionSpec] = &[
    DETACH,
    WAIT,
    BUILD,
    FORCE_RECREATE,
    NO_RECREATE,
    NO_DEPS,
    REMOVE_ORPHANS,
    RENEW_ANON_VOLUMES,
    ABORT_ON_EXIT,
    EXIT_CODE_FROM,
    WATCH,
    ATTACH,
    NO_ATTACH,
    ABORT_ON_FAILURE,
    PULL,
    TIMEOUT,
    WAIT_TIMEOUT,
    MENU,
    ignored_flag(&["--attach-dependencies"]),
    ignored_flag(&["--no-color", "--no-log-prefix", "--timestamps"]),
    ignored_flag(&["--quiet-pull", "--quiet-build"]),
    ONLY,
    EXCLUDE,
    NO_IMAGE_DOWNLOAD,
    NO_BUILD,
    NO_VERSION_CHECK,
];

pub const VERSION: VaggaCliOptionSpec = flag(&["-V", "--version"], "Show the version and exit");
pub const ENV: VaggaCliOptionSpec = flag(
    &["-E", "--env", "--environ"],
    "Set an environment variable for the command; NAME without a value cancels -e NAME and VAGGAENV_NAME",
)
.takes("NAME=VALUE");
pub const USE_ENV: VaggaCliOptionSpec = flag(
    &["-e", "--use-env"],
    "Pass an environment variable from your shell to the command",
)
.takes("VAR");
pub const ENV_FILE: VaggaCliOptionSpec = flag(
    &["--env-file"],
    "Read the variables of the Compose file from this project file instead of .env; may be repeated",
)
.takes("FILE")
.suggest_first(0);
pub const FILE: VaggaCliOptionSpec = flag(
    &["-f", "--file"],
    "Use this Compose file instead of compose.yaml; may be repeated",
)
.takes("FILE")
.suggest_first(0);
pub const PROJECT_NAME: VaggaCliOptionSpec = flag(
    &["-p", "--project-name"],
    "Use the separate services and volumes of this Compose project name",
)
.takes("NAME")
.suggest_first(0);
pub const OLD_VOLUMES: VaggaCliOptionSpec = flag(
    &["--old-volumes"],
    "Decide whether this project gets the volumes without a project name: `use` or `ignore`",
)
.takes("CHOICE")
.suggest_first(0);
pub const PROJECT_DIRECTORY: VaggaCliOptionSpec = flag(
    &["--project-directory"],
    "Look for the Compose file, its relative paths and .env in this directory",
)
.takes("DIR")
.suggest_first(0);
pub const PROFILE: VaggaCliOptionSpec = flag(
    &["--profile"],
    "Enable the services of this Compose profile; may be repeated",
)
.takes("NAME")
.suggest_first(0);
const IGNORED_SETTINGS: VaggaCliOptionSpec = flag(
    &["--ansi", "--progress", "--parallel"],
    "Accepted for Compose compatibility, without effect",
)
.takes("VALUE")
.suggest_first(0);
const IGNORED_FLAGS: VaggaCliOptionSpec = flag(
    &["--no-ansi", "--compatibility"],
    "Accepted for Compose compatibility, without effect",
)
.suggest_first(0);
pub const IGNORE_OWNER_CHECK: VaggaCliOptionSpec = flag(
    &["--ignore-owner-check"],
    "Allow a project directory that belongs to another user",
);
pub const ISOLATE_NETWORK: VaggaCliOptionSpec = flag(
    &["--no-net", "--no-network", "--isolate-network"],
    "Run the command without network access, except for loopback",
);
pub const NO_PREREQUISITES: VaggaCliOptionSpec = flag(
    &["--no-prerequisites"],
    "Run only the named commands, not their prerequisites",
)
.suggest_first(0);
pub const CONTAINERS_ONLY: VaggaCliOptionSpec = flag(
    &["--containers-only"],
    "Build the containers that the commands need, without running the commands",
)
.suggest_first(0);
pub const VERBOSE: VaggaCliOptionSpec = flag(
    &["-v", "--verbose"],
    "Show the full output of build steps, even if they succeed",
)
.suggest_first(0);
pub const RUN_MULTI: VaggaCliOptionSpec = flag(
    &["-m", "--run-multi"],
    "Run several commands in sequence, without arguments",
)
.takes_many("CMD")
.suggest_first(0);
pub const ON: VaggaCliOptionSpec = flag(
    &["--on"],
    "Act on this deployed application instead of your workstation; may also follow a built-in command",
)
.takes("APP")
.once()
.suggest_first(0);

/// The global options, which precede the command name.
pub const GLOBAL: &[VaggaCliOptionSpec] = &[
    VERSION,
    ON,
    FILE,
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
    ENV_FILE,
    PROJECT_NAME,
    PROJECT_DIRECTORY,
    PROFILE,
    OLD_VOLUMES,
    IGNORED_SETTINGS,
    IGNORED_FLAGS,
];

/// The positional arguments that follow the global options.
pub const GLOBAL_POSITIONALS: &[PositionalArg] = &[
    PositionalArg {
        name: "command",
        arity: PositionalArgArity::Optional,
        help: "A project command or a built-in command (default: list the project's commands)",
        completion: COMMANDS,
    },
    PositionalArg {
        name: "args",
        arity: PositionalArgArity::Rest,
        help: "Arguments for the command",
        completion: ShellCompletionKind::Nothing,
    },
];

/// The description of vagga from which the help and the man page are generated.
pub const TOOL: CliProgramSpec<VaggaCliOptionId> = CliProgramSpec {
    flags: GLOBAL.split_at(1).1,
    positionals: GLOBAL_POSITIONALS,
    commands: &BUILT_IN,
    version_names: VERSION.names,
    manual: MANUAL,
    ..CliProgramSpec::new(
        "vagga",
        "runs a project's commands in rootless containers, which it builds on demand",
    )
};

const BUILT_IN: [CliSubcommandSpec<VaggaCliOptionId>; ALL.len()] = {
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
        assert!(names.iter().all(|n| !n.starts_with('_')));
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
                .filter(|p| p.arity == PositionalArgArity::Rest);
            assert_eq!(lists.count(), 0, "{}", b.name);
        }
    }
}
