//! The options of a `keep-running` group that correspond to those of `docker compose up`.

use std::time::Duration;

use common::cli::{CliOption, PositionalArg, ShellCompletionKind, flag, option, options, positional};
use vagga_base::options::short_option_value;

/// Completes the name of a command, service group or service.
pub const RUNNING: ShellCompletionKind = ShellCompletionKind::Dynamic("group or child");
pub const BUILD: CliOption =
    flag(&["--build"]).help("Rebuild images even if only mounted files or log files have changed");
pub const WAIT_TIMEOUT: CliOption = option(&["--wait-timeout"], "SECONDS")
    .help("With --wait, fail if the services are not ready after this time");
pub const REMOVE_ORPHANS: CliOption = flag(&["--remove-orphans"])
    .help("Remove the services that have left the configuration, and exited one-off commands");
pub const PULL: CliOption = option(&["--pull"], "POLICY")
    .help("When to download registry images: `always`, `missing` (the default) or `never`");
pub const SERVICES_TO_START: PositionalArg =
    positional("service").help("Services to start with their dependencies (default: all)");

options! {
    #[derive(Default, PartialEq, Eq)]
    pub struct StopTimeout {
        /// Kill a service that has not stopped after this time, instead of its own stop timeout
        duration: Option<Duration> = option(&["-t", "--timeout"], "SECONDS")
            => |text| seconds("-t, --timeout", text),
    }

    /// The command line's checks complete three fields. `abort_on_exit` is also set with `aborts_only_on_failure` or
    /// `exit_code_from`. `hidden` gets the services that `attach` omits, and `named` gets the values of `--only`.
    #[derive(Default, PartialEq, Eq)]
    pub struct UpOptions {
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
        hidden: Vec<String> = option(&["--no-attach"], "SERVICE"),
        /// Stop the services when one of them fails, and return its exit code
        aborts_only_on_failure: bool = flag(&["--abort-on-container-failure"]),
        pull: Option<ImagePullPolicy> = PULL => pull_policy,
        stop_timeout: StopTimeout,
        wait_timeout: Option<Duration> = WAIT_TIMEOUT => wait_timeout,
        named: Vec<String> = SERVICES_TO_START.complete(RUNNING),
    }
}

impl UpOptions {
    /// As in Compose, `--no-attach` also hides the exit of a service, unless the command line names services.
    pub(crate) fn is_monitored(&self, service: &String) -> bool {
        !self.named.is_empty() || !self.hidden.contains(service)
    }
}

/// Determines when the image of a service is downloaded from its registry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ImagePullPolicy {
    Always,
    #[default]
    Missing,
    Never,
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
