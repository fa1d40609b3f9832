//! The table of vagga's options and built-in commands. The parser, help, listings, shell completion and man
//! page are generated from it.

use std::time::Duration;

pub use common::application::command_line::JSON;
use common::cli::{
    CliOption, CliOptions, CliProgramSpec, CliSubcommandSpec, CommandLineGrammar, GivenOptions,
    PositionalArg, ShellCompletionKind, flag, option, options, positional,
};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_run::ImagePullPolicy;

use super::commands::ALL;
use super::manual::MANUAL;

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

/// The tag of the options that `--on` refuses.
pub const LOCAL_ONLY: &str = "local only";
/// The tag of the options that `run --on` refuses.
pub const LOCAL_RUN_ONLY: &str = "local run only";

/// Declares an option of Docker Compose that does not change the outcome of its command.
pub const fn ignored(option: CliOption) -> CliOption {
    option
        .help("Accepted for Compose compatibility; has no effect")
        .suggest_first(0)
}

pub const BUILD: CliOption =
    flag(&["--build"]).help("Rebuild images even if only mounted files or log files have changed");
pub const WAIT: CliOption =
    flag(&["--wait"]).help("Like --detach, but wait until the services are ready or healthy");
pub const WAIT_TIMEOUT: CliOption = option(&["--wait-timeout"], "SECONDS")
    .help("With --wait, fail if the services are not ready after this time");
pub const REMOVE_ORPHANS: CliOption = flag(&["--remove-orphans"])
    .help("Remove the services that have left the configuration, and exited one-off commands");
pub const PULL: CliOption = option(&["--pull"], "POLICY")
    .help("When to download registry images: `always`, `missing` (the default) or `never`");
pub const FILE: CliOption = option(&["-f", "--file"], "FILE").suggest_first(0);
pub const PROJECT_DIRECTORY: CliOption = option(&["--project-directory"], "DIR").suggest_first(0);
pub const ON: CliOption = option(&["--on"], "APP")
    .help("Act on this deployed application instead of your workstation; may also follow a built-in command")
    .once()
    .suggest_first(0);
pub const ENV: CliOption = option(&["-E", "--env", "--environ"], "NAME=VALUE");
pub const SERVICES_TO_START: PositionalArg =
    positional("service").help("Services to start with their dependencies (default: all)");

options! {
    #[derive(Copy)]
    pub enum BuildMode {
        /// Build images locally instead of downloading them from image-cache-url
        WithoutDownload = flag(&["--no-image-download"]).tags(&[LOCAL_RUN_ONLY]),
        /// Do not build; exit with code 29 if a container is outdated or missing
        Never = flag(&["--no-build"]).tags(&[LOCAL_RUN_ONLY]),
        /// Use the latest build of each container even if it is outdated; implies --no-build
        Latest = flag(&["--no-version-check"]).tags(&[LOCAL_RUN_ONLY]),
    }
}

impl From<BuildMode> for ContainerRebuildPolicy {
    fn from(mode: BuildMode) -> ContainerRebuildPolicy {
        match mode {
            BuildMode::WithoutDownload => ContainerRebuildPolicy::NoImageDownload,
            BuildMode::Never => ContainerRebuildPolicy::NoBuild,
            BuildMode::Latest => ContainerRebuildPolicy::NoVersionCheck,
        }
    }
}

options! {
    pub struct StopTimeout {
        /// Kill a service that has not stopped after this time, instead of its own stop timeout
        duration: Option<Duration> = option(&["-t", "--timeout"], "SECONDS")
            => |text| seconds("-t, --timeout", text),
    }

    /// The options of a service group (`!Supervise` command) that does not define its own in the `options` key.
    pub struct GroupOptions {
        /// Run only the services with these names or tags
        only: Vec<String> = option(&["--only"], "PROCESS_NAME").many(),
        /// Skip the services with these names or tags
        exclude: Vec<String> = option(&["--exclude"], "PROCESS_NAME").many(),
        build_mode: Option<BuildMode>,
    }

    /// The options of a group with `mode: keep-running`.
    pub struct KeepRunningOptions {
        /// Start the services of a keep-running group in the background
        detach: bool = flag(&["-d", "--detach"]),
        wait: bool = WAIT,
        build: bool = BUILD,
        /// Recreate the services even if they have not changed
        force_recreate: bool = flag(&["--force-recreate"]),
        /// Do not apply changes to the services that have been started before
        no_recreate: bool = flag(&["--no-recreate"]),
        /// Do not start or wait for the dependencies of the named services
        no_deps: bool = flag(&["--no-deps"]),
        remove_orphans: bool = REMOVE_ORPHANS,
        /// Recreate the services, and delete the data in their anonymous volumes
        renew_anonymous_volumes: bool = flag(&["-V", "--renew-anon-volumes"]),
        /// Stop the services when one of them exits, and return its exit code
        abort_on_exit: bool = flag(&["--abort-on-container-exit"]),
        /// Stop the services when one exits that no other awaits; return the code of this one
        exit_code_from: Option<String> = option(&["--exit-code-from"], "SERVICE").once(),
        /// Apply the services' watch rules when project files change
        watch: bool = flag(&["-w", "--watch"]),
        /// Print only the output of this service; may be repeated
        attach: Vec<String> = option(&["--attach"], "SERVICE"),
        /// Do not print the output of this service; may be repeated
        no_attach: Vec<String> = option(&["--no-attach"], "SERVICE"),
        /// Stop the services when one of them fails, and return its exit code
        abort_on_failure: bool = flag(&["--abort-on-container-failure"]),
        pull: Option<ImagePullPolicy> = PULL => pull_policy,
        stop_timeout: StopTimeout,
        wait_timeout: Option<Duration> = WAIT_TIMEOUT => wait_timeout,
        _menu: Option<()> = ignored(option(&["--menu"], "false")) => no_menu,
        _attach_dependencies: bool = ignored(flag(&["--attach-dependencies"])),
        _log_format: bool = ignored(flag(&["--no-color", "--no-log-prefix", "--timestamps"])),
        _quiet: bool = ignored(flag(&["--quiet-pull", "--quiet-build"])),
        group: GroupOptions,
        services: Vec<String> = SERVICES_TO_START.complete(RUNNING),
    }

    /// The options that precede the command name, and the rest of the command line.
    pub struct GlobalOptions {
        /// Show the version and exit
        version: bool = flag(&["-V", "--version"]),
        application: Option<String> = ON,
        /// Use this Compose file instead of compose.yaml; may be repeated
        compose_files: Vec<String> = FILE => |text| Ok::<_, String>(short_option_value(text).into()),
        /// Set an environment variable for the command; NAME without a value cancels -e NAME and VAGGAENV_NAME
        environ: Vec<String> = ENV,
        /// Pass an environment variable from your shell to the command
        use_env: Vec<String> = option(&["-e", "--use-env"], "VAR").tags(&[LOCAL_ONLY]),
        /// Allow a project directory that belongs to another user
        ignore_owner_check: bool = flag(&["--ignore-owner-check"]),
        build_mode: Option<BuildMode>,
        /// Run the command without network access, except for loopback
        isolate_network: bool = flag(&["--no-net", "--no-network", "--isolate-network"]).tags(&[LOCAL_ONLY]),
        /// Run only the named commands, not their prerequisites
        no_prerequisites: bool = flag(&["--no-prerequisites"]).suggest_first(0),
        /// Build the containers that the commands need, without running the commands
        containers_only: bool = flag(&["--containers-only"]).suggest_first(0).tags(&[LOCAL_ONLY]),
        /// Show the full output of build steps, even if they succeed
        verbose: bool = flag(&["-v", "--verbose"]).suggest_first(0),
        /// Run several commands in sequence, without arguments
        run_multi: Vec<String> = option(&["-m", "--run-multi"], "CMD").many().suggest_first(0)
            .tags(&[LOCAL_ONLY]),
        /// Read the variables of the Compose file from this project file instead of .env; may be repeated
        env_files: Vec<String> = option(&["--env-file"], "FILE").suggest_first(0).tags(&[LOCAL_ONLY]),
        /// Use the separate services and volumes of this Compose project name
        project_name: Option<String> = option(&["-p", "--project-name"], "NAME").suggest_first(0),
        /// Look for the Compose file, its relative paths and .env in this directory
        project_dir: Option<String> = PROJECT_DIRECTORY,
        /// Enable the services of this Compose profile; may be repeated
        profiles: Vec<String> = option(&["--profile"], "NAME").suggest_first(0),
        /// Decide whether this project gets the volumes without a project name: `use` or `ignore`
        old_volumes: Option<String> = option(&["--old-volumes"], "CHOICE").suggest_first(0),
        /// Accepted for Compose compatibility, without effect
        _settings: Option<String> = option(&["--ansi", "--progress", "--parallel"], "VALUE").suggest_first(0),
        /// Accepted for Compose compatibility, without effect
        _flags: bool = flag(&["--no-ansi", "--compatibility"]).suggest_first(0),
        given: GivenOptions,
        /// A project command or a built-in command (default: list the project's commands)
        command: Option<String> = positional("command").complete(COMMANDS),
        /// Arguments for the command
        args: Vec<String> = positional("args"),
    }
}

/// Removes the equals sign that Compose allows after a short option, as in `-t=0`.
fn short_option_value(text: &str) -> &str {
    text.strip_prefix('=').unwrap_or(text)
}

fn seconds(names: &str, text: &str) -> Result<Duration, String> {
    match short_option_value(text).parse::<u32>() {
        Ok(seconds) => Ok(Duration::from_secs(seconds.into())),
        Err(_) => Err(format!("{names} must be a whole number of seconds")),
    }
}

pub fn wait_timeout(text: &str) -> Result<Duration, String> {
    seconds(WAIT_TIMEOUT.long_name(), text)
}

pub fn pull_policy(text: &str) -> Result<ImagePullPolicy, String> {
    match text {
        "missing" | "policy" => Ok(ImagePullPolicy::Missing),
        "always" => Ok(ImagePullPolicy::Always),
        "never" => Ok(ImagePullPolicy::Never),
        _ => Err(format!("--pull must be always, missing or never, not {text:?}")),
    }
}

fn no_menu(text: &str) -> Result<(), &'static str> {
    match text {
        "false" => Ok(()),
        _ => Err("vagga has no menu; write --menu=false"),
    }
}

pub const GLOBAL_GRAMMAR: CommandLineGrammar<'static> = CommandLineGrammar {
    has_subcommands: true,
    ..CommandLineGrammar::of::<GlobalOptions>("vagga")
};

/// The description of vagga from which the help and the man page are generated.
pub const TOOL: CliProgramSpec = CliProgramSpec {
    // The manual lists `--version` last.
    flags: GlobalOptions::FLAGS.split_at(1).1,
    commands: &BUILT_IN,
    version_names: GlobalOptions::FLAGS[0].names,
    manual: MANUAL,
    ..CliProgramSpec::of::<GlobalOptions>(
        "vagga",
        "runs a project's commands in rootless containers, which it builds on demand",
    )
};

const BUILT_IN: [CliSubcommandSpec; ALL.len()] = {
    let mut all = [ALL[0].spec(); ALL.len()];
    let mut n = 0;
    while n < all.len() {
        all[n] = ALL[n].spec();
        n += 1;
    }
    all
};

#[cfg(test)]
mod tests {
    use common::cli::PositionalArgArity;

    use super::*;

    #[test]
    fn names_are_unique_and_options_well_formed() {
        let mut names: Vec<&str> = ALL.iter().map(|b| b.name).collect();
        assert!(names.iter().all(|n| !n.starts_with('_')));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), ALL.len());
        let lists = ALL.iter().map(|b| b.flags);
        for flags in lists.chain([GlobalOptions::FLAGS, KeepRunningOptions::FLAGS]) {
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
