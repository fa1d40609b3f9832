//! Runs Docker credential helpers, which store passwords in place of a file. `docker-credential-NAME get`
//! reads a registry address and writes JSON (docker-credential-helpers, "Development").

use std::io::{self, Write};
use std::process::{Command, Output, Stdio};

use serde_derive::Deserialize;

use super::credentials::Entry;

/// The user name that marks the secret as an identity token.
const TOKEN: &str = "<token>";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    username: String,
    secret: String,
}

/// Queries the credential helper `name` for `server`. A failure is only logged, because most images are
/// public.
pub fn ask(name: &str, server: &str) -> Option<Entry> {
    let program = format!("docker-credential-{name}");
    let trouble = match run(&program, server) {
        Ok(output) if output.status.success() => match entry(&output.stdout) {
            Ok(entry) => return Some(entry),
            Err(e) => e.to_string(),
        },
        Ok(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Err(e) => e.to_string(),
    };
    if !trouble.starts_with("credentials not found") {
        log::warn!(
            "{program} returned no credentials for {server}: {trouble}; continuing without \
             logging in; if the image is private, check that this program is installed and works"
        );
    }
    None
}

fn run(program: &str, server: &str) -> io::Result<Output> {
    let mut child = Command::new(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // Ignore write errors, because a helper that closes its input reports the reason itself.
        let _ = input.write_all(server.as_bytes());
    }
    child.wait_with_output()
}

fn entry(answer: &[u8]) -> serde_json::Result<Entry> {
    let Answer { username, secret } = serde_json::from_slice(answer)?;
    Ok(match username.as_str() {
        TOKEN => Entry::of_identity(secret),
        name => Entry::of_password(name, &secret),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers() {
        let text = br#"{"ServerURL":"https://h.example","Username":"bob","Secret":"secret"}"#;
        assert_eq!(entry(text).unwrap(), Entry::of_password("bob", "secret"));
        let text = br#"{"Username":"<token>","Secret":"long-lived"}"#;
        assert_eq!(entry(text).unwrap().identity.as_deref(), Some("long-lived"));
        assert!(entry(b"").is_err());
        assert_eq!(ask("no-such-program", "h.example"), None);
    }
}
