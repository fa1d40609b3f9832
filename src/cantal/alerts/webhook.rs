//! Posts a notification to the operator's webhook. `curl` sends the request, so the agent needs no TLS stack.
//!
//! The URL is a secret. curl reads it from standard input, because all users can read command lines. curl's
//! error messages can quote the URL, so they are discarded in favor of its exit code.
//!
//! The body has the message twice. Slack and Mattermost display `text`, in which `&`, `<` and `>` are escaped, and
//! Discord displays `content`. Google Chat and ntfy get only the message. The file with the URL is read for each
//! request, so a change needs no reload.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use cluster::monitoring::parse_webhook_url;
use serde_json::{Value as Json, json};
use sys::calendar::UtcDateTime;
use sys::{handover, host_program};

use super::config::AlertSeverity;
use super::notifier::AlertNotification;

const REQUEST_TIMEOUT_SECS: u32 = 15;
/// Discord rejects messages of more than 2,000 characters.
const MAX_MESSAGE_CHARS: usize = 1900;
const MAX_URL_FILE_BYTES: u64 = 8192;

/// Returns the request body. Slack and Mattermost display `text`, Discord displays `content`, and each of them
/// ignores the other fields.
fn payload(notification: &AlertNotification) -> Json {
    let AlertNotification {
        alert, node, time, ..
    } = notification;
    let truncate = |text: String| text.chars().take(MAX_MESSAGE_CHARS).collect::<String>();
    let label = if alert.is_firing {
        alert.severity.as_str()
    } else {
        "resolved"
    };
    let headline = match alert.failing_application() {
        _ if alert.is_firing => alert.headline(),
        Some(application) if alert.severity == AlertSeverity::Critical => {
            format!("the outage of {application} is over")
        }
        _ => format!("this problem is over: {}", alert.headline()),
    };
    let message = truncate(format!("[{}] {node}: {headline}", label.to_uppercase()));
    json!({
        // Alerts quote the labels of applications, which must not become links or mentions in a chat.
        "text": message.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"),
        "content": message,
        "allowed_mentions": {"parse": []},
        "status": if alert.is_firing { "firing" } else { "resolved" },
        "severity": alert.severity,
        "rule": alert.rule,
        "node": node,
        "labels": alert.key,
        "value": alert.value,
        "description": truncate(alert.text.clone()),
        "time": UtcDateTime::from_seconds(time.as_secs() as i64).to_string(),
    })
}

pub fn read_url(path: &Path) -> Result<String, String> {
    let name = path.display();
    let read_error = |e: io::Error| format!("cannot read {name}: {e}");
    let file = File::open(path).map_err(read_error)?;
    if file.metadata().map_err(read_error)?.mode() & 0o007 != 0 {
        return Err(format!("{name} is accessible to all users; run chmod o= {name}"));
    }
    let text = io::read_to_string(file.take(MAX_URL_FILE_BYTES)).map_err(read_error)?;
    let url = parse_webhook_url(&text).map_err(|reason| format!("{name}: {reason}"))?;
    Ok(url.into())
}

/// Quotes a value without line breaks for curl's configuration file.
fn quote(value: &str) -> String {
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Prepares the curl process that posts `notification` to the URL in `url_file`.
pub fn command(url_file: &Path, notification: &AlertNotification) -> Result<Command, String> {
    let url = read_url(url_file)?;
    request(&url, &body_for(&url, payload(notification)))
}

#[derive(Debug, PartialEq)]
pub enum RequestBody {
    Json(Json),
    Text(String),
    /// The request is a GET.
    Empty,
}

/// Google Chat rejects unknown fields. ntfy displays the body as it is, unless the URL selects a template.
fn body_for(url: &str, payload: Json) -> RequestBody {
    let url = url.to_ascii_lowercase();
    let (address, query) = url.split_once('?').unwrap_or((&url, ""));
    let authority = address.split('/').nth(2).unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    let has_template = query.contains("tpl=") || query.contains("template=");
    if host == "chat.googleapis.com" {
        RequestBody::Json(json!({ "text": payload["text"] }))
    } else if host.starts_with("ntfy.") && !has_template {
        RequestBody::Text(payload["content"].as_str().unwrap_or_default().into())
    } else {
        RequestBody::Json(payload)
    }
}

pub fn request(url: &str, body: &RequestBody) -> Result<Command, String> {
    let (content_type, data) = match body {
        RequestBody::Json(json) => ("application/json", Some(json.to_string())),
        RequestBody::Text(text) => (
            "text/plain; charset=utf-8",
            Some(text.replace(char::is_control, " ")),
        ),
        // curl omits a header without a value.
        RequestBody::Empty => ("", None),
    };
    let mut config = format!("url = {}\n", quote(url));
    config.extend(data.map(|data| format!("data-raw = {}\n", quote(&data))));
    let input = handover::data(c"webhook", config.as_bytes())
        .and_then(|mut file| file.rewind().map(|()| file))
        .map_err(|e| format!("cannot prepare the request: {e}"))?;
    let mut curl = host_program::command("curl");
    // `--disable` must come first. It stops curl from reading ~/.curlrc.
    curl.args(["--disable", "--silent", "--globoff", "--config", "-"])
        .args(["--header", &format!("Content-Type: {content_type}")])
        .args(["--max-time", &REQUEST_TIMEOUT_SECS.to_string()])
        .args(["--output", "/dev/null", "--write-out", "%{http_code}"])
        .stdin(input)
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    Ok(curl)
}

/// Returns the result of a `curl` process that has exited with `status`.
pub fn result(curl: &mut Child, status: ExitStatus) -> Result<(), String> {
    let output = curl.stdout.take().map(io::read_to_string);
    let http_status = output.and_then(Result::ok).unwrap_or_default();
    Err(match status.code() {
        Some(0) if http_status.starts_with('2') => return Ok(()),
        Some(0) => {
            format!("the server responded with HTTP status {http_status}; check the URL and the receiver")
        }
        Some(6) => "cannot resolve the server's host name; check the URL and DNS".into(),
        Some(7) => "cannot connect to the server; check the URL and the firewall".into(),
        Some(28) => format!("the server did not respond within {REQUEST_TIMEOUT_SECS} s; check the firewall"),
        Some(60 | 77) => {
            "cannot verify the server's TLS certificate; check it and the package ca-certificates".into()
        }
        _ => format!("curl failed ({status}); see EXIT CODES in man curl"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_google_chat_and_ntfy_get_another_body() {
        let payload = json!({"text": "a &lt; b", "content": "a < b", "rule": "full"});
        let body = |url| body_for(url, payload.clone());
        assert_eq!(
            body("https://chat.googleapis.com/v1/spaces/A/messages?key=k"),
            RequestBody::Json(json!({"text": "a &lt; b"}))
        );
        for url in [
            "https://ntfy.sh/topic",
            "https://user:password@NTFY.example.com/topic?priority=4",
        ] {
            assert_eq!(body(url), RequestBody::Text("a < b".into()));
        }
        for url in [
            "https://ntfy.sh/topic?tpl=yes&m={{.rule}}",
            "https://chat.example.com/ntfy.sh",
        ] {
            assert_eq!(body(url), RequestBody::Json(payload.clone()));
        }
    }
}
