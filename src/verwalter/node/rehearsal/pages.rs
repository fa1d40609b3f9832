//! Selects the pages that a copy is tested with, from the requests that its parent has recently answered.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use common::daemon::page_request::PageUrl;
use verwalter_model::application::request_log::{self, LoggedRequest};
use verwalter_model::failure::{print_text, CommandResult};
use verwalter_model::ssh::rehearsal::RecentPages;

use crate::probes::working_pages::path_group;

const MAX_PAGES: usize = 200;
/// This much of the end of a log has several thousand requests.
const LOG_TAIL_BYTES: u64 = 4 << 20;

/// Prints the [`RecentPages`] of this node's request log.
pub fn print_recent(application: &str) -> CommandResult {
    let mut text = String::new();
    if let Some(log) = request_log::path(application) {
        // The current log is short after a rotation.
        for path in [log.with_extension("log.1"), log] {
            text += &match read_tail(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                tail => tail.map_err(|e| format!("cannot read {}: {e}", path.display()))?,
            };
        }
    }
    print_text(&format!("{}\n", serde_json::json!(select(answered_pages(&text)))))
}

fn read_tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES),
    ))?;
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

fn answered_pages(log: &str) -> RecentPages {
    let requests = log.lines().rev().filter_map(LoggedRequest::parse);
    requests
        .filter(|request| request.method() == "GET" && matches!(request.status, 200..=299 | 304))
        .map(|request| request.domain() + request.path())
        .filter(|url| PageUrl::parse(url).is_some())
        .collect()
}

/// Takes turns among the groups of similar pages, so that a thousand products do not displace the only cart.
pub fn select(pages: RecentPages) -> RecentPages {
    let (mut seen, mut group_sizes) = (BTreeSet::new(), BTreeMap::new());
    let mut ranked = Vec::new();
    for url in pages.iter().filter(|url| seen.insert(*url)) {
        let (domain, path) = url.split_at(url.find('/').unwrap_or(url.len()));
        let size = group_sizes.entry((domain, path_group(path))).or_insert(0);
        *size += 1;
        ranked.push((*size, url));
    }
    ranked.sort_by_key(|(turn, _)| *turn);
    ranked
        .into_iter()
        .take(MAX_PAGES)
        .map(|(_, url)| url.clone())
        .collect()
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
            line("GET", "/broken", 500),
            line("GET", "/two\r\nlines", 200),
            line("GET", "/new", 304),
        ];
        assert_eq!(
            answered_pages(&lines.join("\n")),
            ["shop.test/new", "shop.test/old"]
        );
    }

    #[test]
    fn a_rare_page_is_selected_beside_a_thousand_similar_ones() {
        let mut pages = Vec::from_iter((0..2000).map(|number| format!("shop.test/products/{}", number / 2)));
        pages.push("shop.test/cart".into());
        let selected = select(pages);
        assert_eq!(selected.len(), MAX_PAGES);
        assert_eq!(
            selected[..3],
            ["shop.test/products/0", "shop.test/cart", "shop.test/products/1"]
        );
    }
}
