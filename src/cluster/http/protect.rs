//! Protection against cross-site request forgery (CSRF) and DNS rebinding. It prevents other sites from
//! reading or changing anything through the browser of an authorized user.

use std::net::IpAddr;

use super::{HttpRequest, HttpResponse};

/// Rejects cross-site requests with a 403 response. Call this before handling any request.
///
/// `names` lists the [host names](sys::hostnames::host_aliases) of this host. IP addresses and
/// `localhost` are always allowed.
///
/// * The `Host` header must name this host. Any other name that resolves to this host indicates DNS
///   rebinding. Clients other than browsers may send read-only requests with any `Host`. A browser is
///   recognized by its `Accept-Language` header, which a web page cannot remove.
/// * State-changing requests and WebSocket handshakes must come from a page with the same host and port. If
///   the page was loaded over HTTPS, the browser reports this in the `Sec-Fetch-Site` header. Otherwise,
///   `Origin` is compared with `Host` and with a proxy's `X-Forwarded-Host`.
///
/// Non-browser clients send neither `Sec-Fetch-Site` nor `Origin` and pass the second check. This function
/// does not authenticate clients.
pub fn protect(request: &HttpRequest, names: &[String]) -> Result<(), HttpResponse> {
    let headers = &request.headers;
    let only_reads = request.method.is_safe() && !request.wants_websocket();
    if only_reads && headers.get("accept-language").is_none() {
        return Ok(());
    }
    let forbid = |message: &str| Err(HttpResponse::error(403, message));
    let host = headers.get("host").unwrap_or_default();
    if !host.is_empty() && !is_allowed_host(host, names) {
        let host = host.split_once(':').map_or(host, |(name, _)| name);
        return forbid(&format!(
            "{host:?} is not an allowed host name for this server; use its IP address, or allow the name with --node-name (cantal agent) \
             or --name (verwalter)"
        ));
    }
    if only_reads {
        return Ok(());
    }
    match headers.get("sec-fetch-site") {
        // The browser sets `Sec-Fetch-Site` itself and a web page cannot forge it, so the header can be
        // trusted.
        Some("same-origin") => return Ok(()),
        None | Some("none") => {}
        Some(_) => {
            return forbid(
                "cross-site requests are not allowed; open the web UI of this server directly, or use a \
             client such as curl",
            );
        }
    }
    let origin = headers
        .get("origin")
        .map(|o| o.split_once("://").map_or("", |(_, host)| host));
    // `X-Forwarded-Host` can be trusted here. If a cross-site page tried to set that header, the browser
    // would first send a CORS preflight request.
    let hosts = [Some(host), headers.get("x-forwarded-host")];
    match origin {
        Some(origin)
            if origin.is_empty()
                || !hosts
                    .iter()
                    .flatten()
                    .any(|host| origin.eq_ignore_ascii_case(host)) =>
        {
            forbid(
                "cross-site requests are not allowed; a reverse proxy must forward the Host header or set X-Forwarded-Host",
            )
        }
        _ => Ok(()),
    }
}

/// Returns whether the `Host` header value `host` is an IP address, `localhost` or one of `names`. The
/// accepted forms are `name`, `name:port`, `1.2.3.4:port` and `[::1]:port`.
fn is_allowed_host(host: &str, names: &[String]) -> bool {
    if let Some((address, _)) = host.strip_prefix('[').and_then(|h| h.split_once(']')) {
        return address.parse::<IpAddr>().is_ok();
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    let same = |allowed: &str| allowed.eq_ignore_ascii_case(name.trim_end_matches('.'));
    name.parse::<IpAddr>().is_ok() || same("localhost") || names.iter().any(|allowed| same(allowed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::HttpMethod;
    use crate::http::headers;

    fn allows(method: HttpMethod, lines: &[(&str, &str)]) -> bool {
        let request = HttpRequest {
            method,
            path: "/".into(),
            query: String::new(),
            headers: headers(lines),
            body: Vec::new(),
        };
        let result = protect(&request, &["alpha".into(), "alpha.example.net".into()]);
        assert!(result.as_ref().err().is_none_or(|r| r.status() == 403));
        result.is_ok()
    }

    #[test]
    fn rejects_unknown_host_names() {
        for host in [
            "alpha",
            "Alpha:22682",
            "alpha.example.net.:1",
            "10.1.0.2:22682",
            "127.0.0.1",
            "[::1]:5",
            "localhost:1",
        ] {
            assert!(allows(HttpMethod::Post, &[("Host", host)]), "{host}");
        }
        for host in [
            "evil:22682",
            "alpha.evil",
            "[evil]:1",
            "10.1.0.2.evil",
            "evil:@alpha",
        ] {
            assert!(!allows(HttpMethod::Post, &[("Host", host)]), "{host}");
            assert!(
                allows(HttpMethod::Get, &[("Host", host)]),
                "a program reads {host}"
            );
            let browser = [("Host", host), ("Accept-Language", "")];
            assert!(!allows(HttpMethod::Get, &browser), "a browser reads {host}");
        }
        assert!(allows(HttpMethod::Post, &[]), "a program without Host");
        let link = [
            ("Host", "alpha"),
            ("Accept-Language", "de"),
            ("Sec-Fetch-Site", "cross-site"),
        ];
        assert!(allows(HttpMethod::Get, &link), "a link on another site");
    }

    #[test]
    fn rejects_cross_origin_writes() {
        let post = |name, value| allows(HttpMethod::Post, &[("Host", "alpha:1"), (name, value)]);
        assert!(post("Origin", "http://alpha:1") && post("Origin", "https://ALPHA:1"));
        for origin in [
            "http://evil",
            "http://alpha:2",
            "http://alpha",
            "null",
            "",
            "alpha:1",
        ] {
            assert!(!post("Origin", origin), "{origin}");
        }
        let proxied = |name, value| {
            let lines = [
                ("Host", "127.0.0.1:1"),
                ("Origin", "https://tools.example"),
                (name, value),
            ];
            allows(HttpMethod::Post, &lines)
        };
        assert!(proxied("Sec-Fetch-Site", "same-origin") && proxied("X-Forwarded-Host", "tools.example"));
        assert!(!proxied("Sec-Fetch-Site", "none") && !proxied("X-Forwarded-Host", "evil"));
        assert!(post("Sec-Fetch-Site", "same-origin") && post("Sec-Fetch-Site", "none"));
        assert!(!post("Sec-Fetch-Site", "same-site") && !post("Sec-Fetch-Site", "cross-site"));
        let socket = [
            ("Host", "alpha"),
            ("Upgrade", "websocket"),
            ("Origin", "http://evil"),
        ];
        assert!(!allows(HttpMethod::Get, &socket));
    }
}
