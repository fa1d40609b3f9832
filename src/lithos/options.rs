//! Command-line options shared by several lithos tools, with their spelling, help text and shell completions.
//!
//! Each tool passes its own value of the key type `K`, which identifies the option in that tool's parsed
//! arguments.

use common::cli::PositionalArgArity;
use common::cli::{CliOption, PositionalArg, ShellCompletionKind};

const MASTER_FILE_HELP: &str = "Master configuration file (default: /etc/lithos/master.yaml)";

/// Defines `-C`/`--config`, the option that gives the path of `master.yaml` to `lithos_tree`, `lithos_check`
/// and `lithos_clean`.
pub const fn config<K: Copy>(key: K) -> CliOption<K> {
    CliOption::new(key, &["-C", "--config"], MASTER_FILE_HELP).takes("FILE")
}

/// Defines `--master`, the option that gives the path of `master.yaml` to the tools that do not use
/// `--config` for that.
pub const fn master<K: Copy>(key: K) -> CliOption<K> {
    CliOption::new(key, &["--master"], MASTER_FILE_HELP).takes("FILE")
}

/// Defines `--log-stderr`, which copies the log to standard error.
pub const fn log_stderr<K: Copy>(key: K) -> CliOption<K> {
    CliOption::new(key, &["--log-stderr"], "Also write the log to standard error")
}

/// Defines `--log-level`, which overrides the configured log level.
pub const fn log_level<K: Copy>(key: K) -> CliOption<K> {
    CliOption::new(key, &["--log-level"], "Override the configured log level").takes("LEVEL")
}

/// Defines `-v`/`--verbose` with a tool-specific help text.
pub const fn verbose<K: Copy>(key: K, help: &'static str) -> CliOption<K> {
    CliOption::new(key, &["-v", "--verbose"], help)
}

/// Defines the sandbox name, which is the first positional argument.
pub const fn sandbox(help: &'static str) -> PositionalArg {
    PositionalArg {
        name: "sandbox",
        arity: PositionalArgArity::Required,
        help,
        completion: SANDBOX_COMPLETIONS,
    }
}

/// Shell completion for sandbox names. The names come from the file names in the default directory of sandbox
/// files.
pub const SANDBOX_COMPLETIONS: ShellCompletionKind =
    ShellCompletionKind::NamesIn("/etc/lithos/sandboxes", ".yaml");

/// Shell completions for option values, keyed by the value's placeholder.
pub const VALUE_COMPLETIONS: &[(&str, ShellCompletionKind)] = &[
    ("FILE", ShellCompletionKind::Files),
    (
        "LEVEL",
        ShellCompletionKind::Words(&["error", "warn", "info", "debug", "trace"]),
    ),
    ("NAME", SANDBOX_COMPLETIONS),
];
