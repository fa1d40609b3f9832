//! The `verwalter_ctl logs` command, which prints the end of a log and optionally follows it.

use std::thread;
use std::time::Duration;

use cluster::api_client;
use common::cli::output;
use verwalter_model::failure::CommandResult;
use verwalter_model::remote::explain_error;

use super::VerwalterClient;

/// Amount of existing log output that is printed first.
const TAIL_BYTES: u64 = 16 << 10;
/// Interval between requests for new output with `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints the deployment log of `role`, or the scheduler's change log if no role is given. Fails if the log
/// does not exist.
pub fn print(client: &mut VerwalterClient, role: Option<&str>, follow: bool) -> CommandResult {
    let path = match role {
        Some(role) => format!("/v1/log/role/{role}/latest"),
        None => "/v1/log/changes/latest".into(),
    };
    let (mut text, mut size) =
        fetch_range(client, &path, &format!("bytes=-{TAIL_BYTES}"))?.unwrap_or_default();
    if size > TAIL_BYTES {
        // Drop the first line, which is probably incomplete.
        let end = text.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        text.drain(..end);
    }
    let mut application = role.filter(|role| client.is_application(role));
    loop {
        output::print(&sanitize(&text)).map_err(output::stdout_error)?;
        if let Some(name) = application.take() {
            common::report!(
                "note: this log shows how a node applied {name}; for the output of its services, \
                 run `vagga logs --on {name}`"
            );
        }
        if !follow {
            return Ok(());
        }
        thread::sleep(POLL_INTERVAL);
        let more = fetch_range(client, &path, &format!("bytes={size}-"))?;
        // If the log has become smaller, it was rotated. Continue from the start of the new file.
        (text, size) = match more {
            Some((_, new)) if new < size => (Vec::new(), 0),
            Some(more) => more,
            None => (Vec::new(), size),
        };
    }
}

/// Fetches a byte range of a log file, together with the file's total size. Returns `None` if the response
/// has no usable range.
fn fetch_range(
    client: &mut VerwalterClient,
    path: &str,
    range: &str,
) -> Result<Option<(Vec<u8>, u64)>, String> {
    let call = client
        .remote
        .signed_get_request(client.address, path)
        .header("Range", range);
    let response = client.remote.send_and_wait(call).map_err(explain_error)?;
    let content_range = response
        .headers
        .get("content-range")
        .and_then(|range| range.rsplit_once('/'));
    let size = content_range.and_then(|(_, size)| size.parse().ok());
    match response.status {
        200 => Ok(Some((response.body.clone(), response.body.len() as u64))),
        206 => Ok(size.map(|size| (response.body, size))),
        416 => Ok(size.map(|size| (Vec::new(), size))),
        _ => api_client::parse_json_response(response).map(|_| None),
    }
}

/// Replaces control characters with `?`, because logged program output may contain terminal escape sequences.
fn sanitize(text: &[u8]) -> String {
    let is_unsafe = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    String::from_utf8_lossy(text).replace(is_unsafe, "?")
}
