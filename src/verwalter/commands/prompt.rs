//! Asks the user to confirm a change.

use common::cli::output::{print, print_stderr};

pub fn confirm() -> Result<(), String> {
    let _ = print("Continue? [y/N] ");
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed; answer yes, or pass --yes".into()),
    }
}

/// Asks a question whose answer selects between two changes. The end of the input is no answer.
pub fn ask(question: &str, default: bool) -> Result<bool, String> {
    print_stderr(&format!(
        "{question} {} ",
        if default { "[Y/n]" } else { "[y/N]" }
    ));
    let mut answer = String::new();
    let length = std::io::stdin().read_line(&mut answer).unwrap_or(0);
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(true),
        "n" | "no" => Ok(false),
        "" if length > 0 => Ok(default),
        _ => Err("nothing was changed; answer y or n".into()),
    }
}
