//! Configures the one access log that the sites of all applications share.

use verwalter_model::application::request_log::PROXY_LOG;

use super::caddy_site::{LAST_ADDRESS, block, indent};
use super::listener::CaddyListener;

/// A failed TLS handshake shows that visitors arrive for a domain without a certificate.
const HANDSHAKE_ERROR_LOG: &str = "http.stdlib";
/// Headers, user names and query strings can contain credentials.
const FIELD_FILTERS: &str = r#"request>uri regexp \?.* ""
request>headers delete
request>tls delete
resp_headers delete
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

/// Logs the last address in the `X-Forwarded-For` of a trusted proxy.
///
/// Caddy 2.6 can log neither a single header nor a custom field, so the address takes the place of the user name.
pub(super) fn visitor_directives(trusted_proxies: &[String]) -> String {
    format!("@trusted_proxy remote_ip {}\n", trusted_proxies.join(" "))
        + &block(
            "map @trusted_proxy {http.request.header.X-Forwarded-For} {http.auth.user.id}",
            &format!("\"~{LAST_ADDRESS}\" \"visitor:${{1}}\"\n"),
        )
}

/// Returns the global option that collects the requests of `sites`, which must be the first sites of the Caddyfile.
///
/// Caddy numbers the logs of its sites. Including all access logs instead would take the requests of the operator's
/// own sites out of the journal.
pub(super) fn global_option(sites: &str, listener: CaddyListener) -> String {
    if sites.is_empty() {
        return String::new();
    }
    let names =
        String::from_iter((0..count_logs(sites)).map(|number| format!(" http.log.access.log{number}")));
    let mut encoder = block("wrap json", "level_key \"\"\nname_key \"\"\n");
    let mut user_filter = "delete";
    if listener.is_behind_proxy() {
        // A real user name has no colon, so nothing of it remains. A field can have only one filter per encoder.
        user_filter = "regexp ^[^:]*:? \"\"";
        encoder = block(
            "wrap filter",
            &(encoder + &block("fields", "user_id rename visitor_ip\n")),
        );
    }
    let fields = block("fields", &format!("{FIELD_FILTERS}user_id {user_filter}\n"));
    let settings = format!("include {HANDSHAKE_ERROR_LOG}{names}\nlevel DEBUG\n")
        + &block(
            &format!("output file {PROXY_LOG}"),
            "roll_size 20MiB\nroll_keep 1\nroll_uncompressed\n",
        )
        + &block("format filter", &(encoder + &fields));
    indent(&block("log verwalter", &settings))
}
