//! Runs Docker credential helpers, which are programs that store registry passwords so that the passwords
//! need not be in a file. `docker-credential-NAME get` reads a registry address and writes JSON (see
//! "Development" in the docker-credential-helpers documentation).

use std::io::{self, Write};
use std::process::{Output, Stdio};

use serde_derive::Deserialize;

use super::credentials::RegistryCredentials;

/// The special user name with which a credential helper indicates that the returned secret is an identity
/// token and not a password.
const IDENTITY_TOKEN_USERNAME: &str = "<token>";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CredentialHelperResponse {
    username: String,
    secret: String,
}

/// Queries the credential helper `name` for `server`. A failure is only logged, because most images are
/// public.
pub fn query(name: &str, server: &str) -> Option<RegistryCredentials> {
    let program = format!("docker-credential-{name}");
    let error = match run(&program, server) {
        Ok(output) if output.status.success() => match parse_response(&output.stdout) {
            Ok(entry) => return Some(entry),
            Err(e) => e.to_string(),
        },
        Ok(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Err(e) => e.to_string(),
    };
    if !error.starts_with("credentials not found") {
        log::warn!(
            "{program} returned no credentials for {server}: {error}; continuing anonymously. For a private \
             image, install or repair this Docker credential helper"
        );
    }
    None
}

fn run(program: &str, server: &str) -> io::Result<Output> {
    let mut child = sys::host_program::command(program)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // Ignore write errors. A credential helper that closes its stdin early prints the reason itself.
        let _ = input.write_all(server.as_bytes());
    }
    child.wait_with_output()
}

fn parse_response(response: &[u8]) -> serde_json::Result<RegistryCredentials> {
    let CredentialHelperResponse { username, secret } = serde_json::from_slice(response)?;
    Ok(match username.as_str() {
        IDENTITY_TOKEN_USERNAME => RegistryCredentials::from_identity_token(secret),
        name => RegistryCredentials::from_password(name, &secret),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_helper_responses_and_tolerates_missing_helper() {
        let text = br#"{"ServerURL":"https://h.example","Username":"bob","Secret":"secret"}"#;
        assert_eq!(
            parse_response(text).unwrap(),
            RegistryCredentials::from_password("bob", "secret")
        );
        let text = br#"{"Username":"<token>","Secret":"long-lived"}"#;
        assert_eq!(
            parse_response(text).unwrap().identity.as_deref(),
            Some("long-lived")
        );
        assert!(parse_response(b"").is_err());
        assert_eq!(query("no-such-program", "h.example"), None);
    }
}
