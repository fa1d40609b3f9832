//! Fuzzes the parsers for the data that a deployment sends: an image's index and attributes, the release
//! manifest, block numbers and announcements. No parser may panic or hang.
#![no_main]

use libfuzzer_sys::fuzz_target;
use orchestration::common::image::index::ImageIndex;
use orchestration::common::image::layout::ImageBlockLayout;
use orchestration::sys::time::MonotonicTime;
use orchestration::verwalter_decisions::image_exchange::{
    ImageTransferStateMachine, MissingImagePartsLookup,
};
use orchestration::verwalter_model::distribution::{
    block_ranges, manifest::SignedReleaseManifest, messages::NodeReleaseAnnouncement,
};

/// A node that has no releases, indexes or blocks.
struct EmptyStore;

impl MissingImagePartsLookup for EmptyStore {
    fn needs_manifest(&self, _: &str, _: &str) -> bool {
        true
    }
    fn images_missing_index(&self) -> Vec<String> {
        vec!["shop.1".into()]
    }
    fn images_missing_blocks(&self) -> Vec<String> {
        vec!["shop.2".into()]
    }
}

fuzz_target!(|bytes: &[u8]| {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let _ = SignedReleaseManifest::parse(text);
    let _ = block_ranges::decode(text, 1000);
    let _ = ImageBlockLayout::parse(text);
    if let Ok(announcement) = serde_json::from_str::<NodeReleaseAnnouncement>(text) {
        let mut exchange = ImageTransferStateMachine::new(1);
        exchange.set_peers(&[(announcement.node.clone(), ([127, 0, 0, 1], 1).into())].into());
        exchange.receive_announcement(announcement);
        exchange.next_requests(&EmptyStore, MonotonicTime::from_millis(1));
    }
    // Parse the input again with a valid checksum line appended to the index.
    if let Some((index, attributes)) = text.split_once("ATTRIBUTES.v1\n") {
        let _ =
            ImageBlockLayout::parse(&(ImageIndex::with_valid_footer(index) + "ATTRIBUTES.v1\n" + attributes));
    }
});
