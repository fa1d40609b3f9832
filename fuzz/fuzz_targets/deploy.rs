//! Fuzzes the parsers for the data that a deployment sends: an image's index and attributes, the release
//! manifest, block numbers and announcements. No parser may panic or hang.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::verwalter::distribution::exchange::{Exchange, Here};
use orchestration::verwalter::distribution::{numbers, record::Record, told::News};
use orchestration::image::index::Index;
use orchestration::image::layout::Layout;

/// A node that has no releases, indexes or blocks.
struct Empty;

impl Here for Empty {
    fn wants_version(&self, _: &str, _: &str) -> bool {
        true
    }
    fn wants_index(&self) -> Vec<String> {
        vec!["shop.1".into()]
    }
    fn wants_blocks(&self) -> Vec<String> {
        vec!["shop.2".into()]
    }
}

fuzz_target!(|bytes: &[u8]| {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = Record::read(text);
    let _ = numbers::read(text, 1000);
    let _ = Layout::read(text);
    if let Ok(news) = serde_json::from_str::<News>(text) {
        let mut exchange = Exchange::new(1);
        exchange.meet(&[(news.machine.clone(), ([127, 0, 0, 1], 1).into())].into());
        exchange.heard(news);
        exchange.next(&Empty, 1);
    }
    // Parse the input again with a valid checksum line appended to the index.
    if let Some((index, attributes)) = text.split_once("ATTRIBUTES.v1\n") {
        let _ = Layout::read(&(Index::sealed(index) + "ATTRIBUTES.v1\n" + attributes));
    }
});
