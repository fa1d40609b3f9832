//! Keeps the pages of other sites from changing or reading anything through the browser of an authorized
//! user.

use std::net::IpAddr;

use super::{Request, Response};

/// To be asked before every request. `names`: [all](crate::sys::names::of_this_machine) of this machine; addresses and
/// `localhost` are always right.
///
/// * The `Host` has to be this machine: a foreign name that leads here was made to (DNS rebinding). Programs
///   may read under any name; browsers are known by `Accept-Language`, which no page can take away.
/// * Before a request that changes something, and before every WebSocket: the page that asks has to be of the same host and
///   port. Browsers say so (`Sec-Fetch-Site`) where the page came encrypted. Else its `Origin` is compared with the `Host`, or
///   with what a proxy says that the browser has asked for.
///
/// Programs send neither line and are let through; this is no check of who they are. Errors: the answer, 403
/// with a sentence.
pub fn protect(request: &Request, names: &[String]) -> Result<(), Response> {
    let headers = &request.headers;
    let only_reads = request.method.is_safe() && !request.wants_websocket();
    if only_reads && headers.get("accept-language").is_none() {
        return Ok(());
    }
    let refuse = |why: &str| Err(Response::error(403, why));
    let host = headers.get("host").unwrap_or_default();
    if !host.is_empty() && !is_here(host, names) {
        let host = host.split_once(':').map_or(host, |(name, _)| name);
        return refuse(&format!(
            "{host:?} is not an allowed host name for this server; use its IP address, or allow the name with --node-name (cantal agent) \
             or --name (verwalter)"
        ));
    }
    if only_reads {
        return Ok(());
    }
    match headers.get("sec-fetch-site") {
        // No page can write this line.
        Some("same-origin") => return Ok(()),
        None | Some("none") => {}
        Some(_) => {
            return refuse(
                "cross-site requests are not allowed; open the web UI of this server directly, or use a \
             client such as curl",
            )
        }
    }
    let origin = headers
        .get("origin")
        .map(|o| o.split_once("://").map_or("", |(_, host)| host));
    // A page of another site cannot add it: browsers would ask first.
    let hosts = [Some(host), headers.get("x-forwarded-host")];
    match origin {
        Some(origin) if origin.is_empty() || !hosts.iter().flatten().any(|host| origin.eq_ignore_ascii_case(host)) => refuse(
            "cross-site requests are not allowed; a reverse proxy must forward the Host header or set X-Forwarded-Host",
        ),
        _ => Ok(()),
    }
}

/// A proxy has passed the request on: who asks is not the program at the other end of the connection.
pub fn is_forwarded(request: &Request) -> bool {
    let lines = [
        "forwarded",
        "via",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-prefix",
        "x-forwarded-proto",
        "x-real-ip",
    ];
    lines.iter().any(|name| request.headers.get(name).is_some())
}

/// `name`, `name:port`, `1.2.3.4:port`, `[::1]:port`.
fn is_here(host: &str, names: &[String]) -> bool {
    if let Some((address, _)) = host.strip_prefix('[').and_then(|h| h.split_once(']')) {
        return address.parse::<IpAddr>().is_ok();
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    let same = |known: &str| known.eq_ignore_ascii_case(name.trim_end_matches('.'));
    name.parse::<IpAddr>().is_ok() || same("localhost") || names.iter().any(|known| same(known))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::headers::tests::headers;
    use crate::http::Method;

    fn allows(method: Method, lines: &[(&str, &str)]) -> bool {
        let request = Request {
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
    fn only_this_machine_is_asked() {
        for host in [
            "alpha",
            "Alpha:22682",
            "alpha.example.net.:1",
            "10.1.0.2:22682",
            "127.0.0.1",
            "[::1]:5",
            "localhost:1",
        ] {
            assert!(allows(Method::Post, &[("Host", host)]), "{host}");
        }
        for host in [
            "evil:22682",
            "alpha.evil",
            "[evil]:1",
            "10.1.0.2.evil",
            "evil:@alpha",
        ] {
            assert!(!allows(Method::Post, &[("Host", host)]), "{host}");
            assert!(allows(Method::Get, &[("Host", host)]), "a program reads {host}");
            let browser = [("Host", host), ("Accept-Language", "")];
            assert!(!allows(Method::Get, &browser), "a browser reads {host}");
        }
        assert!(allows(Method::Post, &[]), "a program without Host");
        let link = [
            ("Host", "alpha"),
            ("Accept-Language", "de"),
            ("Sec-Fetch-Site", "cross-site"),
        ];
        assert!(allows(Method::Get, &link), "a link on another site");
    }

    #[test]
    fn only_our_own_pages_change_anything() {
        let post = |name, value| allows(Method::Post, &[("Host", "alpha:1"), (name, value)]);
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
            allows(Method::Post, &lines)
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
        assert!(!allows(Method::Get, &socket));
    }
}
