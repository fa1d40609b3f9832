//! The web UI of cantal. Each page is an HTML shell with a script that queries the agent and renders the
//! responses. The comment at the top of each script describes its page.

use std::sync::OnceLock;

use cluster::http::page::{WebPageLayout, asset};
use cluster::http::{CachedHttpBody, HttpMethod, HttpRequest, HttpResponse};

use crate::routes::ROUTES;

const FRAME: WebPageLayout<'_> = WebPageLayout {
    tool: "cantal",
    menu: &[
        ("/", "Overview"),
        ("/processes", "Processes"),
        ("/groups", "Containers"),
        ("/applications", "App metrics"),
        ("/network", "Network"),
        ("/cluster", "Cluster"),
        ("/alerts", "Alerts"),
        ("/graph", "Graph"),
        ("/api", "API"),
    ],
    subpages: &[],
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

const LOADING_HTML: &str = "<p class=\"quiet\">Loading… If this page does not load behind a reverse proxy, add a trailing slash to the URL.</p><noscript>This page requires JavaScript. /api works without it.</noscript>";

/// Serves a page or static asset of the web UI. Returns `None` if the request is for anything else.
pub fn serve_web_ui(request: &HttpRequest) -> Option<HttpResponse> {
    static PAGES: [OnceLock<CachedHttpBody>; SCRIPTS.len()] = [const { OnceLock::new() }; SCRIPTS.len()];
    static SCRIPT_RESPONSES: [OnceLock<CachedHttpBody>; SCRIPTS.len()] =
        [const { OnceLock::new() }; SCRIPTS.len()];
    static API: OnceLock<CachedHttpBody> = OnceLock::new();
    if !matches!(request.method, HttpMethod::Get | HttpMethod::Head) {
        return None;
    }
    let path = request.path.as_str();
    if path == "/api" {
        return Some(HttpResponse::from_cached(
            API.get_or_init(|| FRAME.api("/api", &ROUTES)),
        ));
    }
    for ((script, page, text), (ready, frame)) in SCRIPTS.iter().zip(SCRIPT_RESPONSES.iter().zip(&PAGES)) {
        if path == *script {
            let make = || CachedHttpBody::new("text/javascript", text.as_bytes()).with_gzip();
            return Some(HttpResponse::from_cached(ready.get_or_init(make)));
        }
        if Some(path) == *page {
            return Some(HttpResponse::from_cached(
                frame.get_or_init(|| FRAME.page(path, script, LOADING_HTML)),
            ));
        }
    }
    asset(path)
}
