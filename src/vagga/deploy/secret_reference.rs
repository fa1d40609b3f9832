//! Markers that stand for secrets in the text of a deployed process.
//!
//! The planner never has the plaintext of a secret. The export turns each marker into a template variable, which lithos
//! replaces when the container starts. A marker has no quotes or spaces, so it survives the splitting of a command.

use vagga_project::dockerfile::release_context::SECRET_MARKER_START as PLAIN_START;

const URL_ENCODED_START: &str = "__vagga_url_secret__";
const END: &str = "__vagga_end__";
pub const PLACEHOLDER: &str = "<secret>";

/// Returns the marker for the entry `id` of a process's `secret_variables`.
pub fn marker(id: &str) -> String {
    format!("{PLAIN_START}{id}{END}")
}

/// Like [`marker`], for a percent-encoded value.
pub fn url_encoded_marker(id: &str) -> String {
    format!("{URL_ENCODED_START}{id}{END}")
}

/// Returns the IDs of the markers in `text`.
pub fn ids(text: &str) -> impl Iterator<Item = &str> {
    let starts = [PLAIN_START, URL_ENCODED_START].into_iter();
    let tails = starts.flat_map(|start| text.split(start).skip(1));
    tails.filter_map(|tail| Some(tail.split_once(END)?.0))
}

/// Returns the name of the variable, without the prefix that an entry of an environment file has in its `id`.
pub fn variable(id: &str) -> &str {
    let in_env_file = id.strip_prefix("env-").and_then(|rest| rest.split_once('.'));
    in_env_file.map_or(id, |(_, name)| name)
}

/// Replaces the markers in `text` with template variables of lithos.
pub fn to_template(text: &str) -> String {
    text.replace(PLAIN_START, "@{secret:")
        .replace(URL_ENCODED_START, "@{secret-urlencoded:")
        .replace(END, "}")
}

/// Replaces the markers in `text` with a placeholder for display.
pub fn redact(text: &str) -> String {
    ids(text).fold(text.into(), |text: String, id| {
        text.replace(&marker(id), PLACEHOLDER)
            .replace(&url_encoded_marker(id), PLACEHOLDER)
    })
}
