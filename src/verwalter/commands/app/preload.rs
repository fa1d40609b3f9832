//! `verwalter app preload`, which uploads the files of a registry image while vagga still builds the first release.

use std::collections::HashSet;
use std::path::Path;

use verwalter_model::distribution::preload::{self, MAX_QUERIED_BLOCKS};
use verwalter_model::failure::CommandResult;

use super::target::ApplicationTarget;
use crate::deploy::payload::{parse_description, scan_image};
use crate::deploy::read_key;
use crate::deploy::upload::ReleaseUploader;

/// `dir` has the files of the registry image `image_digest`. They go to the node that a deployment tries first.
pub fn run(target: &ApplicationTarget, image_digest: &str, dir: &Path) -> CommandResult {
    let key = read_key(&target.key_file)?;
    let address = target.connection.addresses().first().copied();
    let address = address.ok_or("no node to upload to; pass --to ADDRESS".to_string())?;
    let mut node = ReleaseUploader::new(&target.connection, address, &key, None)?;
    let route = format!("/v1/preload/{}", target.application);
    let find_missing = |node: &mut ReleaseUploader, digests: Vec<u8>| -> Result<Option<String>, _> {
        node.post_bytes(&format!("{route}/{image_digest}"), digests)
    };
    // The empty query saves the scan if the node needs nothing.
    if find_missing(&mut node, Vec::new())?.is_none() {
        return Ok(());
    }
    let layout = parse_description(dir, scan_image(dir, None))?;
    let mut seen = HashSet::new();
    let blocks =
        (0..layout.block_count()).filter_map(|number| Some((number, layout.block_location(number)?.digest)));
    let distinct = Vec::from_iter(blocks.filter(|(_, digest)| seen.insert(*digest)));
    let header = |batch: &[usize]| {
        let blocks = batch.iter().filter_map(|number| layout.block_location(*number));
        preload::batch_header(blocks.map(|block| block.length))
    };
    for queried in distinct.chunks(MAX_QUERIED_BLOCKS) {
        let digests = queried.iter().flat_map(|(_, digest)| *digest).collect();
        let positions = find_missing(&mut node, digests)?.unwrap_or_default();
        let positions = node.decode_blocks(&positions, queried.len())?;
        let missing = Vec::from_iter(positions.into_iter().map(|position| queried[position].0));
        node.upload_blocks(&route, &header, &layout, dir, &missing)?;
    }
    Ok(())
}
