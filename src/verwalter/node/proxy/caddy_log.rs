//! Configures the one access log that the sites of all applications share.

use verwalter_model::application::request_log::PROXY_LOG;

use super::caddy_site::{block, indent};

/// Headers, user names and query strings can contain credentials.
const FIELD_FILTERS: &str = r#"request>uri regexp \?.* ""
request>headers delete
request>tls delete
resp_headers delete
user_id delete
"#;

/// Returns the number of `log` directives in a part of a Caddyfile.
pub(super) fn count_logs(directives: &str) -> usize {
    directives
        .lines()
        .filter(|line| line.split_whitespace().next() == Some("log"))
        .count()
}

/// Makes a site emit its requests, which only the shared log writes.
pub(super) fn site_directive() -> String {
    block("log", "output discard\n")
}

/// Returns the global option that collects the requests of `sites`, which must be the first sites of the Caddyfile.
///
/// Caddy numbers the logs of its sites. Including all access logs instead would take the requests of the operator's
/// own sites out of the journal.
pub(super) fn global_option(sites: &str) -> String {
    let names = Vec::from_iter((0..count_logs(sites)).map(|number| format!("http.log.access.log{number}")));
    if names.is_empty() {
        return String::new();
    }
    let encoder = block("wrap json", "level_key \"\"\nname_key \"\"\nmessage_key \"\"\n");
    let settings = format!("include {}\n", names.join(" "))
        + &block(
            &format!("output file {PROXY_LOG}"),
            "roll_size 20MiB\nroll_keep 1\nroll_uncompressed\n",
        )
        + &block("format filter", &(encoder + &block("fields", FIELD_FILTERS)));
    indent(&block("log verwalter", &settings))
}
