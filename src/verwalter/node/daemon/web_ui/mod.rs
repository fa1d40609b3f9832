//! The web UI: page layouts from `http::page`, with scripts that render the API's responses.
//!
//! | Script | Renders |
//! |---|---|
//! | `home` (Applications), `servers`, `application`, `role`, `logs`, `events` | the page with that name |
//! | `groups`, `charts`, `follow`, `images`, `instances` | page sections: service groups, charts, live logs, deployed images, instance health |
//! | `cluster`, `alert-summary`, `applications`, `role-table`, `nodes` | the problems, alerts, application cards, custom roles and node table of `home` and `servers` |
//! | `tabs` | the tabs of an application's page |
//! | `instance-table`, `waits`, `page-list`, `time-range`, `application-charts`, `request-charts`, `published` | sections of the tab Overview |
//! | `application-logs`, `releases`, `backups`, `settings` | the other tabs |
//! | `act` | the preview of an action, which it then submits |
//! | `placing` | the buttons that drain a node and rebalance instances |
//! | `schedule`, `search`, `url-state`, `view`, `widgets` | nothing: these are helpers for schedules, filters, the URL's query and shared page elements |

use std::sync::OnceLock;

use cluster::api_client::percent_encode_path;
use cluster::http::page::{self, WebPageLayout};
use cluster::http::{CachedHttpBody, HttpRequest, HttpResponse};

use super::api::routes::{ROUTES, VerwalterEndpoint, endpoint_at};

/// The shared `menu.js` repeats this menu for the pages that verwalter forwards.
const FRAME: WebPageLayout<'_> = WebPageLayout {
    tool: "verwalter",
    menu: &[
        ("/", "Applications"),
        ("/servers", "Servers"),
        ("/v1/cantal/alerts", "Alerts"),
        ("/events", "History"),
    ],
    subpages: &[
        ("/application/", "/"),
        ("/role/", "/"),
        ("/logs", "/servers"),
        ("/v1/cantal/", "/servers"),
    ],
};

/// The static assets of the web UI, as URL path, content type and content.
#[rustfmt::skip]
const ASSETS: [(&str, &str, &str); 36] = [
    ("/cluster.css", "text/css", include_str!("cluster.css")),
    ("/act.js", "text/javascript", include_str!("act.js")),
    ("/alert-summary.js", "text/javascript", include_str!("alert-summary.js")),
    ("/application-charts.js", "text/javascript", include_str!("application-charts.js")),
    ("/application-logs.js", "text/javascript", include_str!("application-logs.js")),
    ("/application.js", "text/javascript", include_str!("application.js")),
    ("/applications.js", "text/javascript", include_str!("applications.js")),
    ("/backups.js", "text/javascript", include_str!("backups.js")),
    ("/charts.js", "text/javascript", include_str!("charts.js")),
    ("/cluster.js", "text/javascript", include_str!("cluster.js")),
    ("/events.js", "text/javascript", include_str!("events.js")),
    ("/page-list.js", "text/javascript", include_str!("page-list.js")),
    ("/time-range.js", "text/javascript", include_str!("time-range.js")),
    ("/waits.js", "text/javascript", include_str!("waits.js")),
    ("/follow.js", "text/javascript", include_str!("follow.js")),
    ("/groups.js", "text/javascript", include_str!("groups.js")),
    ("/home.js", "text/javascript", include_str!("home.js")),
    ("/images.js", "text/javascript", include_str!("images.js")),
    ("/instance-table.js", "text/javascript", include_str!("instance-table.js")),
    ("/instances.js", "text/javascript", include_str!("instances.js")),
    ("/logs.js", "text/javascript", include_str!("logs.js")),
    ("/nodes.js", "text/javascript", include_str!("nodes.js")),
    ("/placing.js", "text/javascript", include_str!("placing.js")),
    ("/published.js", "text/javascript", include_str!("published.js")),
    ("/releases.js", "text/javascript", include_str!("releases.js")),
    ("/request-charts.js", "text/javascript", include_str!("request-charts.js")),
    ("/role-table.js", "text/javascript", include_str!("role-table.js")),
    ("/role.js", "text/javascript", include_str!("role.js")),
    ("/schedule.js", "text/javascript", include_str!("schedule.js")),
    ("/search.js", "text/javascript", include_str!("search.js")),
    ("/servers.js", "text/javascript", include_str!("servers.js")),
    ("/settings.js", "text/javascript", include_str!("settings.js")),
    ("/tabs.js", "text/javascript", include_str!("tabs.js")),
    ("/url-state.js", "text/javascript", include_str!("url-state.js")),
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

/// Redirects `/application/shop/` to `/application/shop`. The page's relative links work only without the slash.
pub fn redirect_without_slash(request: &HttpRequest) -> Option<HttpResponse> {
    let path = request.path.strip_suffix('/')?;
    if !matches!(endpoint_at(request, path)?, VerwalterEndpoint::Page) {
        return None;
    }
    let name = percent_encode_path(path.rsplit('/').next()?);
    let separator = if request.query.is_empty() { "" } else { "?" };
    Some(HttpResponse::redirect(&format!(
        "../{name}{separator}{}",
        request.query
    )))
}

/// Returns the HTML page for the URL path `path`.
pub fn page_for_path(path: &str) -> HttpResponse {
    static READY: OnceLock<[CachedHttpBody; 7]> = OnceLock::new();
    let [home, servers, application, role, events, logs, api] = READY.get_or_init(|| {
        let placeholder =
            "<p class=\"quiet\">Loading… If this page does not load behind a proxy, add a trailing slash \
             to the URL.</p>";
        [
            FRAME.page("/", "/home.js", placeholder),
            FRAME.page("/servers", "/servers.js", placeholder),
            FRAME.page("/application/", "/application.js", placeholder),
            FRAME.page("/role/", "/role.js", placeholder),
            FRAME.page("/events", "/events.js", placeholder),
            FRAME.page("/logs", "/logs.js", placeholder),
            FRAME.api("/api", &ROUTES),
        ]
    });
    HttpResponse::from_cached(match path {
        "/servers" => servers,
        "/events" => events,
        "/logs" => logs,
        "/api" => api,
        path if path.starts_with("/application/") => application,
        path if path.starts_with("/role/") => role,
        _ => home,
    })
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn javascript_tests_pass() {
        let Some(mut node) = sys::testing::node_command() else {
            return;
        };
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/daemon/web_ui");
        let run = node.arg("page.test.mjs").current_dir(dir).output().unwrap();
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
    }
}
