//! `verwalter_ctl logs`: the end of a log, and what is added to it.

use std::thread;
use std::time::Duration;

use super::Node;
use crate::cli::output;
use crate::cluster::remote;

/// Bytes of the end that are printed first.
const TAIL: u64 = 16 << 10;
/// Between two questions whether there is more.
const PAUSE: Duration = Duration::from_millis(500);

/// Prints the log of a role, or that of changes. Errors: there is none.
pub fn print(node: &mut Node, role: Option<&str>, follows: bool) -> Result<i32, String> {
    let path = match role {
        Some(role) => format!("/v1/log/role/{role}/latest"),
        None => "/v1/log/changes/latest".into(),
    };
    let (mut text, mut size) = part(node, &path, &format!("bytes=-{TAIL}"))?.unwrap_or_default();
    if size > TAIL {
        // The first line is cut.
        let end = text.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        text.drain(..end);
    }
    loop {
        output::print(&plain(&text)).map_err(|e| e.to_string())?;
        if !follows {
            return Ok(0);
        }
        thread::sleep(PAUSE);
        let more = part(node, &path, &format!("bytes={size}-"))?;
        // Shorter than before: a new file has begun.
        (text, size) = match more {
            Some((_, new)) if new < size => (Vec::new(), 0),
            Some(more) => more,
            None => (Vec::new(), size),
        };
    }
}

/// A part of a file, and the size of the file. `None`: there is no such part.
fn part(node: &mut Node, path: &str, range: &str) -> Result<Option<(Vec<u8>, u64)>, String> {
    let call = node.remote.question(node.address, path).header("Range", range);
    let answer = node
        .remote
        .ask(vec![call])
        .pop()
        .unwrap_or_else(|| Err("no response".into()))?;
    let whole = answer
        .headers
        .get("content-range")
        .and_then(|range| range.rsplit_once('/'));
    let size = whole.and_then(|(_, size)| size.parse().ok());
    match answer.status {
        200 => Ok(Some((answer.body.clone(), answer.body.len() as u64))),
        206 => Ok(size.map(|size| (answer.body, size))),
        416 => Ok(size.map(|size| (Vec::new(), size))),
        _ => remote::value(answer).map(|_| None),
    }
}

/// Programs print what they like, and a terminal obeys what is not text.
fn plain(text: &[u8]) -> String {
    let clean = |c: char| {
        if c.is_control() && !matches!(c, '\n' | '\t') {
            '?'
        } else {
            c
        }
    };
    String::from_utf8_lossy(text).chars().map(clean).collect()
}
