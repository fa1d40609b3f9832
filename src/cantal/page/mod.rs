//! The web UI of cantal. Each page is an HTML shell with a script that queries the agent and renders the
//! responses. The comment at the top of each script describes its page.

use std::sync::OnceLock;

use super::routes::ROUTES;
use crate::http::page::{asset, Frame};
use crate::http::{Method, Ready, Request, Response};

const FRAME: Frame<'_> = Frame {
    tool: "cantal",
    menu: &[
        ("/", "Overview"),
        ("/processes", "Processes"),
        ("/groups", "Cgroups"),
        ("/applications", "Applications"),
        ("/network", "Network"),
        ("/cluster", "Cluster"),
        ("/alerts", "Alerts"),
        ("/graph", "Graph"),
        ("/api", "API"),
    ],
};

/// The scripts of the web UI: URL path, path of the page that the script renders (if any), and source code.
const SCRIPTS: [(&str, Option<&str>, &str); 10] = [
    ("/machine.js", Some("/"), include_str!("machine.js")),
    ("/processes.js", Some("/processes"), include_str!("processes.js")),
    ("/groups.js", Some("/groups"), include_str!("groups.js")),
    (
        "/applications.js",
        Some("/applications"),
        include_str!("applications.js"),
    ),
    ("/network.js", Some("/network"), include_str!("network.js")),
    ("/cluster.js", Some("/cluster"), include_str!("cluster.js")),
    ("/alerts.js", Some("/alerts"), include_str!("alerts.js")),
    ("/graph.js", Some("/graph"), include_str!("graph.js")),
    ("/numbers.js", None, include_str!("numbers.js")),
    ("/verdict.js", None, include_str!("verdict.js")),
];

const WAITING: &str = "<p class=\"quiet\">Loading… If this page does not load behind a reverse proxy, add a trailing slash to the URL.</p><noscript>This page requires JavaScript. /api works without it.</noscript>";

/// Serves a page or static asset of the web UI. Returns `None` if the request is for anything else.
pub fn page(request: &Request) -> Option<Response> {
    static PAGES: [OnceLock<Ready>; SCRIPTS.len()] = [const { OnceLock::new() }; SCRIPTS.len()];
    static TEXTS: [OnceLock<Ready>; SCRIPTS.len()] = [const { OnceLock::new() }; SCRIPTS.len()];
    static API: OnceLock<Ready> = OnceLock::new();
    if !matches!(request.method, Method::Get | Method::Head) {
        return None;
    }
    let path = request.path.as_str();
    if path == "/api" {
        return Some(Response::ready(API.get_or_init(|| FRAME.api("/api", &ROUTES))));
    }
    for ((script, page, text), (ready, frame)) in SCRIPTS.iter().zip(TEXTS.iter().zip(&PAGES)) {
        if path == *script {
            let make = || Ready::new("text/javascript", text.as_bytes()).packed();
            return Some(Response::ready(ready.get_or_init(make)));
        }
        if Some(path) == *page {
            return Some(Response::ready(
                frame.get_or_init(|| FRAME.page(path, script, WAITING)),
            ));
        }
    }
    asset(path)
}
