//! The step of `verwalter setup` that gives every node the URL of the alert webhook.
//!
//! The URL is a secret. It is therefore read from standard input and passed to the nodes over SSH, and is not
//! stored in the cluster directory.

use cluster::webhook::{parse_webhook_url, WEBHOOK_FILE_NAME};
use common::cli::output::{print, print_line};

use super::server::SetupServer;

const INSTALL_CURL: &str = include_str!("scripts/install-curl.sh");

fn webhook_path() -> String {
    format!("/etc/cantal/{WEBHOOK_FILE_NAME}")
}

pub fn prompt_for_url() -> Result<String, String> {
    let _ = print("Webhook URL: ");
    let mut line = String::new();
    let _ = std::io::stdin().read_line(&mut line);
    let url = parse_webhook_url(&line).map_err(|reason| format!("nothing was changed: {reason}"))?;
    Ok(url.into())
}

/// Returns the cluster's URL if only some of `servers` have it.
pub fn url_to_copy(servers: &[SetupServer]) -> Result<Option<String>, String> {
    let is_needed = servers.iter().any(|server| !server.has("webhook"));
    let source = servers.iter().find(|server| is_needed && server.has("webhook"));
    let url = source.map(|server| server.ssh.run(&format!("cat {}", webhook_path())));
    url.transpose()
        .map_err(|reason| format!("cannot copy the alert webhook to the other nodes: {reason}"))
}

/// Copies the cluster's `url` to a server that has none.
pub fn copy(server: &SetupServer, url: &str) -> Result<(), String> {
    if !server.has("webhook") {
        server.ssh.run(INSTALL_CURL)?;
        server.create_file(&webhook_path(), url, 0o600)?;
        print_line(&format!("{}: installed the alert webhook", server.name));
    }
    Ok(())
}

/// Replaces the URL on `server`, and verifies it with a test alert.
pub fn replace_and_test(server: &SetupServer, url: &str) -> Result<(), String> {
    let path = webhook_path();
    let staged = format!("{path}.next");
    // `create_file` keeps an existing file, so the URL is written under another name first.
    server.ssh.run(&format!("{INSTALL_CURL}\nrm -f {staged}"))?;
    server.create_file(&staged, &format!("{url}\n"), 0o600)?;
    server
        .ssh
        .run(&format!("mv {staged} {path}; {}/cantal test-alert", server.bin()))
        .map_err(|reason| format!("the alert webhook is installed, but its test failed: {reason}"))?;
    print_line(&format!(
        "{}: installed the alert webhook and delivered a test alert",
        server.name
    ));
    Ok(())
}
