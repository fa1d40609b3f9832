//! The daemon's logger. It writes lines such as `2031-04-05T06:07:08Z WARN:module: text` to standard error,
//! at the level that `RUST_LOG` selects.

use common::cli::output::print_stderr;
use common::daemon::journal::{is_stderr_journald, journald_prefix};
use log::{LevelFilter, Log, Metadata, Record};
use sys::calendar::UtcDateTime;
use sys::error_hint::with_os_error_hint;

struct VerwalterStderrLogger;

/// Installs the logger.
pub fn init() {
    let filter = std::env::var("RUST_LOG").unwrap_or_default();
    // Ignore the result. Setting the logger fails only if another logger is already installed, and there is
    // none.
    let _ = log::set_logger(&VerwalterStderrLogger);
    // The journal rotates itself, so it also receives the cluster's events.
    let default = if is_stderr_journald() {
        LevelFilter::Info
    } else {
        LevelFilter::Warn
    };
    log::set_max_level(level(&filter).unwrap_or(default));
}

/// Returns the first log level in a filter such as `info` or `verwalter=debug,warn`.
fn level(filter: &str) -> Option<LevelFilter> {
    let mut words = filter.split([',', '=']);
    words.find_map(|word| word.trim().parse().ok())
}

impl Log for VerwalterStderrLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // ureq-proto logs every byte of every request, including credentials and secrets.
        metadata.level() <= log::max_level() && !metadata.target().starts_with("ureq_proto")
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let module = record.target().rsplit("::").next().unwrap_or_default();
        // Untrusted text must not be able to forge log lines or send escape sequences to a terminal.
        let text = with_os_error_hint(record.args().to_string().trim_end());
        let text = text.replace(char::is_control, " ");
        let (level, now) = (record.level(), UtcDateTime::now());
        print_stderr(&format!(
            "{}{now} {level}:{module}: {text}\n",
            journald_prefix(level)
        ));
    }

    fn flush(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_logs_the_contents_of_requests() {
        sys::testing::isolated(module_path!(), "never_logs_the_contents_of_requests", || {
            log::set_max_level(LevelFilter::Trace);
            let is_enabled =
                |target| VerwalterStderrLogger.enabled(&Metadata::builder().target(target).build());
            assert!(is_enabled("verwalter_node::daemon") && !is_enabled("ureq_proto::util"));
        });
    }

    #[test]
    fn parses_level_from_rust_log_filter() {
        for (text, expected) in [
            ("", None),
            ("debug", Some(LevelFilter::Debug)),
            ("INFO", Some(LevelFilter::Info)),
            ("verwalter=debug,warn", Some(LevelFilter::Debug)),
            ("off", Some(LevelFilter::Off)),
            ("loud", None),
        ] {
            assert_eq!(level(text), expected, "{text}");
        }
    }
}
