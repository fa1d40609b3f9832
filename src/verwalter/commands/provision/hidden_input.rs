//! Reads passwords and keys from standard input.

use std::io::{IsTerminal, stdin};

use common::cli::output::print_stderr;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

/// Reads lines until their text `is_complete`. A terminal gets a prompt and no echo.
pub fn read_hidden(label: &str, is_complete: impl Fn(&str) -> bool) -> String {
    let original = stdin().is_terminal().then(|| tcgetattr(stdin()).ok()).flatten();
    if let Some(mut hidden) = original.clone() {
        hidden.local_flags.remove(LocalFlags::ECHO);
        let _ = tcsetattr(stdin(), SetArg::TCSANOW, &hidden);
        print_stderr(&format!("{label}: "));
    }
    let mut text = String::new();
    while stdin().read_line(&mut text).is_ok_and(|length| length > 0) && !is_complete(&text) {}
    if let Some(original) = original {
        let _ = tcsetattr(stdin(), SetArg::TCSANOW, &original);
        print_stderr("\n");
    }
    text
}
