//! Selects the pages that a copy is tested with, from the requests that its parent has recently answered.

use std::collections::{BTreeMap, BTreeSet};

use common::daemon::page_request::PageUrl;
use common::output_log::retained::{read_end, wait_for_rotation};
use verwalter_model::application::request_log::{self, LoggedRequest};
use verwalter_model::application::sites::split_route;
use verwalter_model::failure::{CommandResult, print_text};
use verwalter_model::ssh::rehearsal::RecentPages;

use crate::probes::path_pattern::path_pattern;
use crate::probes::working_pages::is_success;

/// Patterns get further pages until this many pages are selected.
const USUAL_PAGES: usize = 200;
const MAX_PAGES: usize = 2000;
/// A node lists more pages than are selected, so that the verdict can name the remaining patterns.
const MAX_LISTED_PAGES: usize = 3000;
/// This much of the end of a log has about 50,000 requests.
const LOG_TAIL_BYTES: u64 = 16 << 20;
/// Caddy itself responds with this status to any request without TLS.
const HTTPS_REDIRECT_STATUS: u16 = 308;
const BUILD_EXTENSIONS: [&str; 6] = ["js", "mjs", "css", "map", "json", "wasm"];
const BUILD_DIRS: [&str; 3] = ["/static/", "/assets/", "/_next/static/"];
const MIN_DIGEST_BYTES: usize = 8;

/// Prints the [`RecentPages`] of this node's request log.
pub fn print_recent(application: &str) -> CommandResult {
    let mut bytes = Vec::new();
    if let Some(log) = request_log::path(application) {
        let tail = wait_for_rotation(|| read_end(&log, LOG_TAIL_BYTES));
        bytes = tail
            .map_err(|e| format!("cannot read {}: {e}", log.display()))?
            .bytes;
    }
    let pages = answered_pages(&String::from_utf8_lossy(&bytes));
    let listed = Vec::from_iter(
        rank(&pages)
            .into_iter()
            .take(MAX_LISTED_PAGES)
            .map(|page| page.url),
    );
    print_text(&format!("{}\n", serde_json::json!(listed)))
}

fn answered_pages(log: &str) -> RecentPages {
    let requests = log.lines().rev().filter_map(LoggedRequest::parse);
    requests
        .filter(|request| {
            request.method() == "GET" && is_success(request.status) && request.status != HTTPS_REDIRECT_STATUS
        })
        .map(|request| request.domain() + request.path())
        .filter(|url| PageUrl::parse(url).is_some())
        .collect()
}

pub fn url_pattern(url: &str) -> String {
    path_pattern(split_route(url).1)
}

/// An entry of `exceptions` is a path, a pattern, or a prefix of either that ends with `*`.
pub fn is_excepted(url: &str, exceptions: &[String]) -> bool {
    let names = [split_route(url).1, &url_pattern(url)];
    exceptions.iter().any(|entry| match entry.strip_suffix('*') {
        Some(prefix) => names.iter().any(|name| name.starts_with(prefix)),
        None => names.contains(&entry.as_str()),
    })
}

/// Returns whether `url` names a static file by its content, as in `/assets/index-B3x_kQ9a.js`. Any build may
/// replace such a file.
pub fn is_build_output(url: &str) -> bool {
    let is_digest = |text: &str| {
        let has = |class: fn(&u8) -> bool| text.bytes().skip(1).any(|byte| class(&byte));
        text.len() >= MIN_DIGEST_BYTES && (has(u8::is_ascii_digit) || has(u8::is_ascii_uppercase))
    };
    split_route(url)
        .1
        .rsplit_once('.')
        .is_some_and(|(stem, extension)| {
            let is_static =
                BUILD_EXTENSIONS.contains(&extension) || BUILD_DIRS.iter().any(|dir| stem.starts_with(dir));
            is_static && stem.split(['/', '.']).any(is_digest)
        })
}

/// Gives every pattern one page before any gets a second. Within a pattern, earlier `pages` come first.
pub fn select(pages: &[String]) -> RecentPages {
    let ranked = rank(pages).into_iter().take(MAX_PAGES).enumerate();
    ranked
        .filter(|(position, page)| *position < USUAL_PAGES || page.turn == 0)
        .map(|(_, page)| page.url.clone())
        .collect()
}

struct RankedPage<'a> {
    url: &'a String,
    /// The domain and the segments of the pattern.
    segments: Vec<String>,
    /// The number of earlier pages with the same domain and pattern.
    turn: usize,
}

fn rank(urls: &[String]) -> Vec<RankedPage<'_>> {
    let (mut seen, mut pattern_sizes, mut pages) = (BTreeSet::new(), BTreeMap::new(), Vec::new());
    for url in urls.iter().filter(|url| seen.insert(*url)) {
        let pattern = format!("{}{}", split_route(url).0, url_pattern(url));
        let segments = pattern.split('/').map(String::from).collect();
        let size = pattern_sizes.entry(pattern).or_insert(0);
        pages.push(RankedPage {
            url,
            segments,
            turn: *size,
        });
        *size += 1;
    }
    let mut ranked = interleave(pages, 0);
    ranked.sort_by_key(|page| page.turn);
    ranked
}

/// Takes turns among the directories at each level. A name such as `/products/blue-shirt` is a pattern of its own, and a
/// thousand of them must not displace `/orders/:id`.
fn interleave(pages: Vec<RankedPage<'_>>, depth: usize) -> Vec<RankedPage<'_>> {
    if pages.iter().all(|page| page.segments.len() <= depth) {
        return pages;
    }
    let mut directories = BTreeMap::new();
    for (position, page) in pages.into_iter().enumerate() {
        let name = page.segments.get(depth).cloned();
        directories
            .entry(name)
            .or_insert((position, Vec::new()))
            .1
            .push(page);
    }
    let mut ordered = BTreeMap::new();
    for (position, directory) in directories.into_values() {
        for (turn, page) in interleave(directory, depth + 1).into_iter().enumerate() {
            ordered.insert((turn, position), page);
        }
    }
    ordered.into_values().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_answered_get_requests_are_replayed() {
        let line = |method, path, status| {
            let request = json!({"remote_ip": "", "method": method, "host": "Shop.test:443", "uri": path});
            json!({"ts": 1.0, "duration": 0.1, "size": 0, "status": status, "request": request}).to_string()
        };
        let lines = [
            "of a truncated line}".into(),
            line("GET", "/old", 200),
            line("POST", "/orders", 200),
            line("GET", "/account", 302),
            line("GET", "/wp-admin", 308),
            line("GET", "/broken", 500),
            line("GET", "/two\r\nlines", 200),
            line("GET", "/new", 304),
        ];
        assert_eq!(
            answered_pages(&lines.join("\n")),
            ["shop.test/new", "shop.test/account", "shop.test/old"]
        );
    }

    #[test]
    fn every_pattern_gets_a_page_before_any_gets_a_second() {
        let mut pages = Vec::from_iter((0..2000).map(|number| format!("a.test/api/products/{}", number / 2)));
        pages.extend(["a.test/api/orders/7", "a.test/api/orders/3"].map(String::from));
        let selected = select(&pages);
        assert_eq!(selected.len(), USUAL_PAGES);
        assert_eq!(
            selected[..4],
            ["products/0", "orders/7", "products/1", "orders/3"].map(|path| format!("a.test/api/{path}"))
        );
    }

    #[test]
    fn pages_with_names_instead_of_ids_displace_no_other_directory() {
        let mut pages =
            Vec::from_iter((0..2000).map(|number| format!("a.test/api/products/p{number}/reviews")));
        pages.push("a.test/api/orders/7".into());
        let selected = select(&pages);
        assert_eq!(
            (selected.len(), &*selected[1]),
            (MAX_PAGES, "a.test/api/orders/7")
        );
    }

    #[test]
    fn an_exception_is_a_path_a_pattern_or_a_prefix() {
        let matches = |entry: &str| is_excepted("a.test/orders/7/items", &[entry.into()]);
        assert!(
            ["/orders/7/items", "/orders/:id/items", "/orders/*"]
                .into_iter()
                .all(matches)
        );
        assert!(
            !["/", "/orders", "/orders/8/items", "/orders/:id"]
                .into_iter()
                .any(matches)
        );
    }

    #[test]
    fn only_static_files_with_a_digest_are_build_outputs() {
        let matches = |path: &str| is_build_output(&format!("a.test{path}"));
        let outputs = [
            "/assets/index-BxkQ_a-c.js",
            "/app.3f9a1c0b77de.css",
            "/_next/data/x7Kp2mQ9/a.json",
            "/static/logo.3f2a9c1b7d4e.png",
        ];
        assert!(outputs.into_iter().all(matches));
        assert!(
            ![
                "/static/application.css",
                "/uploads/3f9a1c0b77de.jpg",
                "/orders/7.json"
            ]
            .into_iter()
            .any(matches)
        );
    }
}
