//! Command-line options that several lithos tools share.

use std::str::FromStr;

use common::cli::ShellCompletionKind::{Files, NamesIn, Words};
use common::cli::{CliOption, PositionalArg, ShellCompletionKind, flag, option, options, positional};

use crate::config::master::DEFAULT_PATH;

const fn master_file(names: &'static [&'static str]) -> CliOption {
    option(names, "FILE")
        .help("Master configuration file (default: /etc/lithos/master.yaml)")
        .default(DEFAULT_PATH)
        .complete(Files)
}

/// The path of `master.yaml` for `lithos_tree`, `lithos_check` and `lithos_clean`.
pub const CONFIG: CliOption = master_file(&["-C", "--config"]);
/// The path of `master.yaml` for the other tools.
pub const MASTER: CliOption = master_file(&["--master"]);

/// The names of the files in the default directory of sandbox files.
pub const SANDBOXES: ShellCompletionKind = NamesIn("/etc/lithos/sandboxes", ".yaml");
pub const SANDBOX: PositionalArg = positional("sandbox").complete(SANDBOXES);

/// The default of `--timeout`, which limits the wait for new containers.
pub const DEFAULT_WAIT_SECS: u64 = 600;

options! {
    #![to_args]

    #[derive(Default)]
    pub struct LogOptions {
        /// Also write the log to standard error
        stderr: bool = flag(&["--log-stderr"]),
        /// Override the configured log level
        level: Option<String> = option(&["--log-level"], "LEVEL")
            .complete(Words(&["error", "warn", "info", "debug", "trace"])),
    }
}

/// Parses the value of the option `name`.
pub fn seconds<N: FromStr>(name: &str, text: &str) -> Result<N, String> {
    text.parse()
        .map_err(|_| format!("{name} must be a number of seconds"))
}
