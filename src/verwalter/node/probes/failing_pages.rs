//! Finds the page that fails most, for verdicts and alerts.

use std::collections::BTreeMap;

/// Later pages are not counted, so a scanner cannot exhaust the memory.
const MAX_PAGES: usize = 200;
const MAX_SEGMENTS: usize = 6;
/// A longer segment is a token or a title.
const MAX_WORD_BYTES: usize = 24;
/// A shorter segment with letters and digits is a name, such as `v2` or `oauth2`.
const MIN_MIXED_ID_BYTES: usize = 7;

#[derive(Default)]
pub struct FailingPages {
    failures: BTreeMap<String, u64>,
    worst: Option<String>,
}

impl FailingPages {
    pub fn add(&mut self, method: &str, path: &str) {
        let page = describe_page(method, path);
        if self.failures.len() >= MAX_PAGES && !self.failures.contains_key(&page) {
            return;
        }
        let record = self.worst.as_ref().map_or(0, |worst| self.failures[worst]);
        let count = self.failures.entry(page.clone()).or_default();
        *count += 1;
        // Pages that fail equally often must not change the node's report in every round.
        if *count > record + record / 10 {
            self.worst = Some(page);
        }
    }

    /// Returns a text such as `POST /orders/:id/pay`.
    pub fn worst(&self) -> Option<&String> {
        self.worst.as_ref()
    }
}

/// Visitors choose both arguments, and alerts reach other services. Only plain words therefore stay.
pub fn describe_page(method: &str, path: &str) -> String {
    let segments = path.split('?').next().unwrap_or_default().split('/').skip(1);
    let segments = segments.map(|segment| if is_word(segment) { segment } else { ":id" });
    format!(
        "{} /{}",
        if is_word(method) { method } else { "?" },
        Vec::from_iter(segments.take(MAX_SEGMENTS)).join("/")
    )
}

fn is_word(text: &str) -> bool {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let is_id = text.contains(|c: char| c.is_ascii_digit())
        && (text.len() >= MIN_MIXED_ID_BYTES || !text.starts_with(|c: char| c.is_ascii_alphabetic()));
    is_plain && !is_id && text.len() <= MAX_WORD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_unusual_text_are_replaced() {
        for (path, page) in [
            ("/", "GET /"),
            ("/api/v2/orders/17/items/", "GET /api/v2/orders/:id/items/"),
            ("/oauth2/c56a4180-65aa-42ec?token=a", "GET /oauth2/:id"),
            ("/users/ann@example.com/<b>", "GET /users/:id/:id"),
            ("/reset/abcdefghijklmnopqrstuvwxyz", "GET /reset/:id"),
        ] {
            assert_eq!(describe_page("GET", path), page);
        }
    }

    #[test]
    fn pages_that_differ_only_in_their_ids_count_together() {
        let mut pages = FailingPages::default();
        for path in [
            "/about",
            "/about",
            "/orders/1",
            "/orders/2",
            "/orders/3",
            "/about",
        ] {
            pages.add("POST", path);
        }
        assert_eq!(pages.worst().unwrap(), "POST /orders/:id");
    }
}
