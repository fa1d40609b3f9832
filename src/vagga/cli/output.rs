//! Prints to stdout and stderr without panicking. A closed pipe is not treated as an error.

use common::cli::output;
use vagga_base::failure::{VaggaError, VaggaErrorFormat, exit};

/// Prints `text` to stdout and returns exit code 0.
///
/// Fails with exit code 121 if the write fails, for example on a full disk. A pipe that its reader has closed
/// is not an error.
pub fn out(text: &str) -> Result<u8, VaggaError> {
    let fail = |e| VaggaError::new(format!("cannot write to stdout: {e}"));
    output::print(text).map(|()| 0).map_err(fail)
}

/// Prints a message to stderr with a single write.
pub fn err(text: &str) {
    output::print_stderr(text);
}

/// Prints a failure to stderr. Configuration and usage errors are printed verbatim. All others are prefixed
/// with `vagga: `.
pub fn print_failure(print_failure: &VaggaError) {
    err(&failure_text(print_failure));
}

fn failure_text(failure: &VaggaError) -> String {
    let verbatim = failure.exit == exit::CONFIG || failure.format == VaggaErrorFormat::Usage;
    let prefix = if verbatim { "" } else { "vagga: " };
    format!("{prefix}{}\n", failure.report())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_failures_except_config_and_usage_errors() {
        let f = VaggaError::new("no").with_hint("yes");
        assert_eq!(failure_text(&f), "vagga: no\nhint: yes\n");
        let f = VaggaError::new("vagga.yaml:1:1: Parse Error: x\n").with_exit(exit::CONFIG);
        assert_eq!(failure_text(&f), "vagga.yaml:1:1: Parse Error: x\n\n");
        let f = VaggaError::usage("Usage:\n  vagga\nvagga: Unknown option --x");
        assert!(failure_text(&f).starts_with("Usage:"));
    }
}
