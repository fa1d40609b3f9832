//! Finds the page that fails most, for verdicts and alerts.

use std::collections::BTreeMap;

use super::path_pattern::describe_page;

/// Later pages are not counted, so a scanner cannot exhaust the memory.
const MAX_PAGES: usize = 200;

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

#[cfg(test)]
mod tests {
    use super::*;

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
