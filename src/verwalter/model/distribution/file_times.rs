//! Chooses the modification times of a release's files, so that a changed file is newer than its earlier copies.
//!
//! `cp -u` and Django's `collectstatic` skip a file that is older than its copy, and exported images have only
//! times in the past. The client therefore compares each image with the image that it replaces. An unchanged file
//! keeps its time, and any other file gets the time of the deployment. The times are part of the image ID, so all
//! nodes agree on them, and an unchanged image keeps its ID.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;

use common::application::process::ReleaseProcess;
use common::image::is_python_module;
use common::image::layout::{ImageBlockLayout, ImageFileKind, ImageLayoutFileNode, block_digest};
use serde_derive::{Deserialize, Serialize};

/// One of the two images of a process.
#[derive(Debug, Clone, Copy)]
pub enum ImagePart {
    Top,
    Base,
}

impl ImagePart {
    pub fn parse(name: &str) -> Option<ImagePart> {
        [ImagePart::Top, ImagePart::Base]
            .into_iter()
            .find(|part| part.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            ImagePart::Top => "top",
            ImagePart::Base => "base",
        }
    }

    pub fn image_of(self, process: &ReleaseProcess) -> Option<&String> {
        match self {
            ImagePart::Top => Some(&process.image),
            ImagePart::Base => process.base_image.as_ref(),
        }
    }
}

/// The modification times of an image's files. A key is the first 8 bytes, in little-endian order, of the
/// BLAKE2b-256 digest of the file's SHA-256 and relative path.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FileTimeTable(BTreeMap<u64, i64>);

impl FileTimeTable {
    pub fn of_image(layout: &ImageBlockLayout) -> FileTimeTable {
        let row = |entry| Some((file_key(entry)?, entry.attributes.mtime));
        FileTimeTable(layout.entries.iter().filter_map(row).collect())
    }

    /// Keeps the files that both tables have, each with the later time.
    pub fn intersect(self, other: FileTimeTable) -> FileTimeTable {
        let row = |(key, time): (u64, i64)| Some((key, time.max(*other.0.get(&key)?)));
        FileTimeTable(self.0.into_iter().filter_map(row).collect())
    }

    /// Returns the times for `layout`, which replaces the image that this table describes. Files that are older
    /// than `generated_since` come from packages or archives, and keep their times.
    pub fn updates_for(&self, layout: &ImageBlockLayout, generated_since: i64, now: i64) -> FileTimeUpdates {
        let entries = layout.entries.iter().enumerate();
        let generated = entries.filter(|(_, entry)| entry.attributes.mtime >= generated_since);
        let updates = generated.filter_map(|(position, entry)| {
            let time = self.0.get(&file_key(entry)?).copied().unwrap_or(now);
            (time > entry.attributes.mtime).then_some((position, time))
        });
        FileTimeUpdates(updates.collect())
    }
}

/// New modification times, by the position of the file in its image.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FileTimeUpdates(Vec<(usize, i64)>);

impl FileTimeUpdates {
    /// The caller must recompute the image ID, with [`ImageBlockLayout::with_attributes`].
    pub fn apply(&self, layout: &mut ImageBlockLayout) {
        for &(position, time) in &self.0 {
            if let Some(entry) = layout.entries.get_mut(position) {
                entry.attributes.mtime = time;
            }
        }
    }
}

/// Returns `None` for an entry whose time is never changed.
fn file_key(entry: &ImageLayoutFileNode) -> Option<u64> {
    match &entry.kind {
        ImageFileKind::File { content, .. } if !is_python_module(&entry.path) => {
            let digest = block_digest(&[content, entry.path.as_os_str().as_bytes()].concat());
            digest.first_chunk().copied().map(u64::from_le_bytes)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use common::image::description::{ImageFileExtraAttributes, ImageMetadataWriter};

    use super::*;

    /// Builds an image from the name, content and time of each file.
    fn image(files: &[(&str, u8, i64)]) -> ImageBlockLayout {
        let mut writer = ImageMetadataWriter::default();
        writer.dir("".as_ref(), &ImageFileExtraAttributes::default());
        for &(name, content, mtime) in files {
            let attributes = ImageFileExtraAttributes {
                mtime,
                ..ImageFileExtraAttributes::default()
            };
            writer.file(name.as_ref(), 1, &[[content; 32]], &[content; 32], &attributes);
        }
        let description = writer.finish();
        ImageBlockLayout::parse(&(description.index + &description.attributes)).unwrap()
    }

    fn times_after(previous: &FileTimeTable, files: &[(&str, u8, i64)]) -> Vec<i64> {
        let mut layout = image(files);
        previous.updates_for(&layout, 10, 99).apply(&mut layout);
        layout.entries[1..]
            .iter()
            .map(|entry| entry.attributes.mtime)
            .collect()
    }

    #[test]
    fn only_new_and_changed_files_get_the_current_time() {
        let previous = FileTimeTable::of_image(&image(&[("edited", 1, 50), ("kept", 1, 50)]));
        let files = [
            ("a.py", 2, 10),
            ("edited", 2, 10),
            ("kept", 1, 10),
            ("new", 1, 10),
            ("packaged", 2, 9),
        ];
        assert_eq!(times_after(&previous, &files), [10, 99, 50, 99, 9]);
    }

    #[test]
    fn a_file_has_changed_if_it_differs_in_any_replaced_image() {
        let first = FileTimeTable::of_image(&image(&[("a", 1, 50), ("b", 1, 50)]));
        let second = FileTimeTable::of_image(&image(&[("a", 1, 60), ("b", 2, 50)]));
        assert_eq!(
            times_after(&first.intersect(second), &[("a", 1, 10), ("b", 1, 10)]),
            [60, 99]
        );
    }
}
