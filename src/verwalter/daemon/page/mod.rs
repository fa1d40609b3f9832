//! The web UI: page layouts from `http::page`, with scripts that render the API's responses.
//!
//! | Script | Renders |
//! |---|---|
//! | `cluster`, `role`, `logs`, `events` | the page with that name |
//! | `groups`, `charts`, `follow`, `images`, `instances` | page sections: service groups, charts, live logs, deployed images, instance health |
//! | `act` | the preview of an action, which it then submits |
//! | `placing` | the buttons that drain a node and rebalance instances |
//! | `schedule`, `view` | nothing: these are helpers for reading schedules and for shared page elements |

use std::sync::OnceLock;

use super::routes::ROUTES;
use crate::http::page::{self, Frame};
use crate::http::{Ready, Request, Response};

const FRAME: Frame<'_> = Frame {
    tool: "verwalter",
    menu: &[
        ("/", "Cluster"),
        ("/events", "History"),
        ("/logs", "Deployments"),
        ("/api", "API"),
    ],
};

/// The static assets of the web UI, as URL path, content type and content.
const FILES: [(&str, &str, &str); 14] = [
    ("/cluster.css", "text/css", include_str!("cluster.css")),
    ("/act.js", "text/javascript", include_str!("act.js")),
    ("/charts.js", "text/javascript", include_str!("charts.js")),
    ("/cluster.js", "text/javascript", include_str!("cluster.js")),
    ("/events.js", "text/javascript", include_str!("events.js")),
    ("/follow.js", "text/javascript", include_str!("follow.js")),
    ("/groups.js", "text/javascript", include_str!("groups.js")),
    ("/images.js", "text/javascript", include_str!("images.js")),
    ("/instances.js", "text/javascript", include_str!("instances.js")),
    ("/logs.js", "text/javascript", include_str!("logs.js")),
    ("/placing.js", "text/javascript", include_str!("placing.js")),
    ("/role.js", "text/javascript", include_str!("role.js")),
    ("/schedule.js", "text/javascript", include_str!("schedule.js")),
    ("/view.js", "text/javascript", include_str!("view.js")),
];

/// Returns the requested stylesheet or script, or `None` if the path is not an asset.
pub fn asset(request: &Request) -> Option<Response> {
    static READY: [OnceLock<Ready>; FILES.len()] = [const { OnceLock::new() }; FILES.len()];
    let mut all = FILES.iter().zip(&READY);
    let Some(((_, kind, text), ready)) = all.find(|((path, ..), _)| *path == request.path) else {
        return page::asset(&request.path);
    };
    let ready = ready.get_or_init(|| Ready::new(kind, text.as_bytes()).packed());
    Some(Response::ready(ready))
}

/// Returns the HTML page for the URL path `path`.
pub fn at(path: &str) -> Response {
    static READY: OnceLock<[Ready; 5]> = OnceLock::new();
    let [cluster, role, events, logs, api] = READY.get_or_init(|| {
        let waits =
            "<p class=\"quiet\">Loading… If this page does not load behind a proxy, add a trailing slash \
             to the URL.</p>";
        [
            FRAME.page("/", "/cluster.js", waits),
            FRAME.page("/role/", "/role.js", waits),
            FRAME.page("/events", "/events.js", waits),
            FRAME.page("/logs", "/logs.js", waits),
            FRAME.api("/api", &ROUTES),
        ]
    });
    Response::ready(match path {
        "/events" => events,
        "/logs" => logs,
        "/api" => api,
        path if path.starts_with("/role/") => role,
        _ => cluster,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn nothing_comes_from_elsewhere_and_texts_stay_texts() {
        for (path, _, text) in FILES {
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
    fn the_scripts_do_what_they_say() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/src/verwalter/daemon/page");
        match Command::new("node")
            .arg("page.test.mjs")
            .current_dir(dir)
            .output()
        {
            Ok(run) => assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout)),
            Err(_) => crate::skip::skip("node is not installed"),
        }
    }
}
