//! Asks the user to confirm a change.

use common::cli::output::print;

pub fn confirm() -> Result<(), String> {
    let _ = print("Continue? [y/N] ");
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed; answer yes, or pass --yes".into()),
    }
}
