//! The web UI: page layouts from `http::page`, with scripts that render the API's responses.
//!
//! | Script | Renders |
//! |---|---|
//! | `cluster` (the overview), `application`, `role`, `logs`, `events` | the page with that name |
//! | `groups`, `charts`, `follow`, `images`, `instances` | page sections: service groups, charts, live logs, deployed images, instance health |
//! | `applications`, `nodes` | the application cards and the node table of the overview |
//! | `application-charts`, `request-charts`, `published`, `application-logs`, `releases`, `backups` | sections of an application's page |
//! | `act` | the preview of an action, which it then submits |
//! | `placing` | the buttons that drain a node and rebalance instances |
//! | `schedule`, `view`, `widgets` | nothing: these are helpers for reading schedules and for shared page elements |

use std::sync::OnceLock;

use cluster::http::page::{self, WebPageLayout};
use cluster::http::{CachedHttpBody, HttpRequest, HttpResponse};

use super::api::routes::ROUTES;

const FRAME: WebPageLayout<'_> = WebPageLayout {
    tool: "verwalter",
    menu: &[
        ("/", "Overview"),
        ("/v1/cantal/alerts", "Alerts"),
        ("/v1/cantal/", "Metrics"),
        ("/events", "History"),
        ("/logs", "Apply log"),
        ("/api", "API"),
    ],
};

/// The static assets of the web UI, as URL path, content type and content.
#[rustfmt::skip]
const ASSETS: [(&str, &str, &str); 24] = [
    ("/cluster.css", "text/css", include_str!("cluster.css")),
    ("/act.js", "text/javascript", include_str!("act.js")),
    ("/application-charts.js", "text/javascript", include_str!("application-charts.js")),
    ("/application-logs.js", "text/javascript", include_str!("application-logs.js")),
    ("/request-charts.js", "text/javascript", include_str!("request-charts.js")),
    ("/application.js", "text/javascript", include_str!("application.js")),
    ("/applications.js", "text/javascript", include_str!("applications.js")),
    ("/backups.js", "text/javascript", include_str!("backups.js")),
    ("/charts.js", "text/javascript", include_str!("charts.js")),
    ("/cluster.js", "text/javascript", include_str!("cluster.js")),
    ("/events.js", "text/javascript", include_str!("events.js")),
    ("/follow.js", "text/javascript", include_str!("follow.js")),
    ("/groups.js", "text/javascript", include_str!("groups.js")),
    ("/images.js", "text/javascript", include_str!("images.js")),
    ("/instances.js", "text/javascript", include_str!("instances.js")),
    ("/logs.js", "text/javascript", include_str!("logs.js")),
    ("/nodes.js", "text/javascript", include_str!("nodes.js")),
    ("/placing.js", "text/javascript", include_str!("placing.js")),
    ("/published.js", "text/javascript", include_str!("published.js")),
    ("/releases.js", "text/javascript", include_str!("releases.js")),
    ("/role.js", "text/javascript", include_str!("role.js")),
    ("/schedule.js", "text/javascript", include_str!("schedule.js")),
    ("/view.js", "text/javascript", include_str!("view.js")),
    ("/widgets.js", "text/javascript", include_str!("widgets.js")),
];

/// Returns the requested stylesheet or script, or `None` if the path is not an asset.
pub fn asset(request: &HttpRequest) -> Option<HttpResponse> {
    static READY: [OnceLock<CachedHttpBody>; ASSETS.len()] = [const { OnceLock::new() }; ASSETS.len()];
    let mut all = ASSETS.iter().zip(&READY);
    let Some(((_, kind, text), ready)) = all.find(|((path, ..), _)| *path == request.path) else {
        return page::asset(&request.path);
    };
    let ready = ready.get_or_init(|| CachedHttpBody::new(kind, text.as_bytes()).with_gzip());
    Some(HttpResponse::from_cached(ready))
}

/// Returns the HTML page for the URL path `path`.
pub fn page_for_path(path: &str) -> HttpResponse {
    static READY: OnceLock<[CachedHttpBody; 6]> = OnceLock::new();
    let [cluster, application, role, events, logs, api] = READY.get_or_init(|| {
        let placeholder =
            "<p class=\"quiet\">Loading… If this page does not load behind a proxy, add a trailing slash \
             to the URL.</p>";
        [
            FRAME.page("/", "/cluster.js", placeholder),
            FRAME.page("/application/", "/application.js", placeholder),
            FRAME.page("/role/", "/role.js", placeholder),
            FRAME.page("/events", "/events.js", placeholder),
            FRAME.page("/logs", "/logs.js", placeholder),
            FRAME.api("/api", &ROUTES),
        ]
    });
    HttpResponse::from_cached(match path {
        "/events" => events,
        "/logs" => logs,
        "/api" => api,
        path if path.starts_with("/application/") => application,
        path if path.starts_with("/role/") => role,
        _ => cluster,
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn assets_load_nothing_external_and_inject_no_html() {
        for (path, _, text) in ASSETS {
            // A link to an application's domain loads nothing.
            let text = text.replace("href: `https://${domain}/`", "");
            for word in [
                "innerHTML",
                "outerHTML",
                "insertAdjacent",
                "document.write",
                "eval(",
                "https:",
                "url(",
            ] {
                assert!(!text.contains(word), "{path}: {word}");
            }
        }
    }

    /// Runs the JavaScript tests. Skipped if Node.js is not installed, because nothing else needs it.
    #[test]
    fn javascript_tests_pass() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/daemon/web_ui");
        match Command::new("node")
            .arg("page.test.mjs")
            .current_dir(dir)
            .output()
        {
            Ok(run) => assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout)),
            Err(_) => sys::testing::skip("node is not installed"),
        }
    }
}
