//! vagga's logger. Writes lines such as `vagga: warning: …` to standard error, filtered by `RUST_LOG`.

use std::io;
use std::os::fd::AsFd;

use common::cli::output::{allows_color, print_stderr_colored};
use common::config::problem::sanitize_for_terminal;
use log::{Level, LevelFilter, Log, Metadata, Record};
use sys::error_hint::with_os_error_hint;
use sys::tty;

/// The name of the package. In `RUST_LOG`, it selects all of `OWN_CRATES`, and may precede a module path.
const PACKAGE: &str = "orchestration";
const OWN_CRATES: [&str; 3] = ["vagga", "common", "sys"];
/// The names of vagga's crates in `RUST_LOG`, so that `vagga` selects all of them. The first match applies.
const TARGET_ALIASES: [(&str, &str); 6] = [
    ("vagga_base", "vagga"),
    ("vagga_compose", "vagga::compose"),
    ("vagga_project::images", "vagga"),
    ("vagga_project", "vagga"),
    ("vagga_run", "vagga::run"),
    ("vagga_deploy", "vagga::deploy"),
];

/// A log filter parsed from `RUST_LOG`, which is a comma-separated list of `LEVEL`, `TARGET` or
/// `TARGET=LEVEL`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LogFilter {
    default: LevelFilter,
    /// Target prefixes with their levels, longest prefix first.
    targets: Vec<(String, LevelFilter)>,
}

impl LogFilter {
    fn parse(text: &str) -> LogFilter {
        let mut filter = LogFilter {
            default: LevelFilter::Warn,
            targets: Vec::new(),
        };
        // In other programs that read `RUST_LOG`, the text after a slash is a message filter. vagga ignores
        // that text.
        let directives = text.split('/').next().unwrap_or_default();
        for part in directives.split(',').map(str::trim).filter(|p| !p.is_empty()) {
            match (part.split_once('='), part.parse()) {
                (Some((target, level)), _) => {
                    if let Ok(level) = level.trim().parse() {
                        filter.targets.push((target.trim().to_string(), level));
                    }
                }
                (None, Ok(level)) => filter.default = level,
                (None, Err(_)) => filter.targets.push((part.to_string(), LevelFilter::Trace)),
            }
        }
        filter
            .targets
            .sort_by_key(|(target, _)| std::cmp::Reverse(target.len()));
        filter
    }

    fn level_for(&self, target: &str) -> LevelFilter {
        let aliased = TARGET_ALIASES
            .iter()
            .find_map(|(module, alias)| Some(format!("{alias}{}", target.strip_prefix(module)?)));
        let target = aliased.as_deref().unwrap_or(target);
        let is_own = OWN_CRATES.contains(&target.split("::").next().unwrap_or_default());
        let qualified = if is_own {
            &format!("{PACKAGE}::{target}")
        } else {
            target
        };
        let within = |prefix: &str| {
            [target, qualified].iter().any(|t| {
                t.strip_prefix(prefix)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
            })
        };
        self.targets
            .iter()
            .find(|(prefix, _)| within(prefix))
            .map_or(self.default, |(_, level)| *level)
    }

    fn max_level(&self) -> LevelFilter {
        self.targets
            .iter()
            .map(|(_, level)| *level)
            .fold(self.default, |a, b| a.max(b))
    }
}

struct StderrLogger {
    filter: LogFilter,
    style: LogColourMode,
}

/// Controls whether the level name in a log line is coloured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogColourMode {
    /// Use colour if standard error is a terminal. This is checked per line, so a run that logs nothing needs
    /// no system call.
    Auto,
    Always,
    Never,
}

impl LogColourMode {
    fn use_colour(self) -> bool {
        match self {
            LogColourMode::Auto => tty::is_terminal(io::stderr().as_fd()) && allows_color(),
            LogColourMode::Always => true,
            LogColourMode::Never => false,
        }
    }
}

impl Log for StderrLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= self.filter.level_for(metadata.target())
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            let line = format_line(
                record.level(),
                &with_os_error_hint(&record.args().to_string()),
                self.style.use_colour(),
            );
            print_stderr_colored(&line);
        }
    }

    fn flush(&self) {}
}

/// Formats a complete log line. Each record is written with one call, so that lines from several processes do
/// not interleave.
fn format_line(level: Level, message: &str, colour: bool) -> String {
    let message = sanitize_for_terminal(message);
    let (name, code) = match level {
        Level::Error => ("error", 31),
        Level::Warn => ("warning", 33),
        Level::Info => ("info", 32),
        Level::Debug => ("debug", 36),
        Level::Trace => ("trace", 35),
    };
    if colour {
        format!("vagga: \x1b[{code}m{name}\x1b[0m: {message}\n")
    } else {
        format!("vagga: {name}: {message}\n")
    }
}

/// Installs the logger. Later calls have no effect. `env` looks up `RUST_LOG` and `RUST_LOG_STYLE`.
pub fn start(env: &dyn Fn(&str) -> Option<String>) {
    let filter = LogFilter::parse(&env("RUST_LOG").unwrap_or_default());
    let highest = filter.max_level();
    let style = match env("RUST_LOG_STYLE").as_deref() {
        Some("always") => LogColourMode::Always,
        Some("never") => LogColourMode::Never,
        _ => LogColourMode::Auto,
    };
    if log::set_logger(Box::leak(Box::new(StderrLogger { filter, style }))).is_ok() {
        log::set_max_level(highest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_the_default() {
        for text in ["", "nonsense=x", ",,", "warn", "WARN"] {
            let f = LogFilter::parse(text);
            assert_eq!(f.level_for("vagga::build"), LevelFilter::Warn, "{text}");
        }
    }

    #[test]
    fn targets_may_leave_out_the_crate() {
        let package = LogFilter::parse("orchestration=debug");
        assert_eq!(package.level_for("common::container"), LevelFilter::Debug);
        assert_eq!(package.level_for("ureq::run"), LevelFilter::Warn);
        let f = LogFilter::parse("error,vagga::build=debug,orchestration::vagga::run=off,vagga=info");
        for (target, level) in [
            ("vagga::build::step", LevelFilter::Debug),
            ("vagga::run", LevelFilter::Off),
            ("vagga_project::images::build::step", LevelFilter::Debug),
            ("vagga_run::planning", LevelFilter::Off),
            ("vagga_base::fetch", LevelFilter::Info),
            ("vagga::builder", LevelFilter::Info),
            ("rustls::client", LevelFilter::Error),
        ] {
            assert_eq!(f.level_for(target), level, "{target}");
        }
        assert_eq!(f.max_level(), LevelFilter::Debug);
        assert_eq!(LogFilter::parse("vagga").level_for("vagga"), LevelFilter::Trace);
    }

    #[test]
    fn formats_lines_with_and_without_colour() {
        assert_eq!(format_line(Level::Warn, "x: y", false), "vagga: warning: x: y\n");
        assert_eq!(
            format_line(Level::Error, "x", true),
            "vagga: \x1b[31merror\x1b[0m: x\n"
        );
    }
}
