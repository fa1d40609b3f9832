//! Finds the files of an image that become hard links to another of its files, and are therefore stored once.
//!
//! An index does not record hard links, so busybox appears as 400 equal files. Equal files can also be independent, as
//! in a database directory, and `cp -a` would preserve a link between them. Only large files of root are therefore linked.

use std::collections::HashMap;

use common::image::layout::{ImageBlockLayout, ImageFileKind};

const MIN_LINKED_FILE_BYTES: u64 = 256 << 10;

/// Maps the entry number of each duplicate to that of its original. The original is the last of the equal files,
/// which the final check visits first.
pub fn find_duplicates(layout: &ImageBlockLayout) -> HashMap<usize, usize> {
    // An index has the IDs of the host, so the owner of the root directory identifies the image's root user.
    let root_uid = layout.entries.first().map(|root| root.attributes.uid);
    let (mut originals, mut duplicates) = (HashMap::new(), HashMap::new());
    for (number, entry) in layout.entries.iter().enumerate().rev() {
        let ImageFileKind::File { size, content, .. } = &entry.kind else {
            continue;
        };
        if *size >= MIN_LINKED_FILE_BYTES && Some(entry.attributes.uid) == root_uid {
            let original = *originals
                .entry((size, content, &entry.attributes))
                .or_insert(number);
            if original != number {
                duplicates.insert(number, original);
            }
        }
    }
    duplicates
}
