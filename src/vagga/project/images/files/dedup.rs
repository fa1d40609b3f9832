//! Selects the image files to deduplicate with hard links. After a build, the new image is compared with
//! earlier images. `vagga hardlink` compares all images with each other.
//!
//! Only files with the same path are compared. Each image's index (its list of files and digests) identifies
//! candidates. `ImageHardLinker` then verifies and links them.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use common::cli::units;
use sys::path::ConfinedRootDir;
use sys::process::ChildWaitStatus;
use vagga_base::failure::{VaggaError, exit};

use super::digest::{DIGEST_BYTES, blake2b};
use super::ids::ImageFileIdMaps;
use super::index::{ImageIndex, ImageIndexFileNode};
use super::linker::{FileBlockDigestList, HardLinkAttemptResult, HardLinkableImageDir, ImageHardLinker};
use super::verify::read_index;
use super::{INDEX_FILE, write_index};
use crate::config::VaggaProject;
use crate::images::version;
use crate::storage::{ProjectStorage, is_project_dir};

/// Maximum number of versions per container that a new image is compared with.
const MAX_CANDIDATE_VERSIONS: usize = 3;

/// A finished image that is considered for deduplication.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DedupCandidateImage {
    dir: PathBuf,
    /// Name of the image's container.
    container: OsString,
    /// Whether the image belongs to the current project.
    in_current_project: bool,
    modified: SystemTime,
}

/// Lists the finished images in the image directory `roots`. A missing directory counts as empty.
fn list_images(roots: &Path, in_current_project: bool) -> io::Result<Vec<DedupCandidateImage>> {
    let entries = match fs::read_dir(roots) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let bytes = name.as_bytes();
        let split = bytes.len().checked_sub(version::SHORT_HASH_LEN + 1);
        let Some((container, [b'.', hash @ ..])) = split.and_then(|at| bytes.split_at_checked(at)) else {
            continue;
        };
        let is_image_name =
            !container.is_empty() && !container.starts_with(b".") && hash.iter().all(u8::is_ascii_hexdigit);
        match entry.metadata() {
            Ok(meta) if is_image_name && meta.is_dir() => found.push(DedupCandidateImage {
                dir: entry.path(),
                container: std::ffi::OsStr::from_bytes(container).to_owned(),
                in_current_project,
                modified: meta.modified()?,
            }),
            _ => {}
        }
    }
    found.sort_by(|a, b| a.dir.cmp(&b.dir));
    Ok(found)
}

/// Lists the project's images. If `global` is set, also lists the images of the other projects in that shared
/// storage directory.
fn all_images(storage: &ProjectStorage, global: Option<&Path>) -> io::Result<Vec<DedupCandidateImage>> {
    let mut found = list_images(&storage.roots(), true)?;
    let Some(all) = global else {
        return Ok(found);
    };
    let current_project = storage.images.canonicalize()?;
    for entry in fs::read_dir(all)? {
        let dir = entry?.path();
        if is_project_dir(&dir) && dir.canonicalize().is_ok_and(|dir| dir != current_project) {
            found.extend(list_images(&dir.join(".roots"), false)?);
        }
    }
    Ok(found)
}

/// Returns the images to compare a new image with, best first. Images of the current project rank first, then
/// images of the same container, then newer ones.
fn candidates(
    mut found: Vec<DedupCandidateImage>,
    container: &str,
    replaced: &Path,
) -> Vec<DedupCandidateImage> {
    found.retain(|image| image.dir != replaced);
    found.sort_by_key(|image| std::cmp::Reverse(image.modified));
    let mut count: BTreeMap<(PathBuf, OsString), usize> = BTreeMap::new();
    found.retain(|image| {
        let project = image.dir.parent().unwrap_or(Path::new("")).to_path_buf();
        let versions = count.entry((project, image.container.clone())).or_default();
        *versions += 1;
        *versions <= MAX_CANDIDATE_VERSIONS
    });
    found.sort_by_key(|image| {
        (
            !image.in_current_project,
            image.container.as_os_str() != container,
        )
    });
    found
}

/// Replaces files of the newly built image in `dir` with hard links to identical files in other images, if
/// the settings enable this. `replaced` is the image that the new image replaces.
///
/// Deduplication only saves space, so errors are logged and do not fail the build.
pub fn after_build(
    project: &VaggaProject,
    storage: &ProjectStorage,
    container: &str,
    dir: &Path,
    replaced: &Path,
) {
    let settings = &project.settings;
    if !settings.index_all_images || !settings.hard_link_identical_files {
        return;
    }
    let found = match all_images(
        storage,
        storage
            .base
            .parent()
            .filter(|_| settings.hard_link_between_projects),
    ) {
        Ok(found) => candidates(found, container, replaced),
        Err(e) => {
            return log::warn!(
                "the new image works, but its files are not deduplicated: cannot list the other images: {e}; \
                 check that you can read {:?} and any shared `storage-dir`",
                storage.roots()
            );
        }
    };
    let link = || report_result(link_new(dir, &found), " from other containers");
    let linked = ImageFileIdMaps::with_all_ids().and_then(|namespace| namespace.run(link));
    if let Err(failure) = linked.and_then(check_status) {
        log::warn!("{}", failure.message);
    }
}

/// Runs `vagga hardlink [--global]`.
pub fn hardlink(storage: &ProjectStorage, global: bool) -> Result<u8, VaggaError> {
    let found = all_images(storage, storage.base.parent().filter(|_| global)).map_err(|e| {
        VaggaError::new(format!(
            "hardlink: cannot list the images: {e}; check that you can read {:?} and, with --global, the \
             projects under `storage-dir`",
            storage.roots()
        ))
        .with_exit(exit::SETUP)
    })?;
    for image in &found {
        ensure_index(&image.dir)?;
    }
    let status = ImageFileIdMaps::with_all_ids()?.run(|| report_result(link_all(&found), ""))?;
    check_status(status).map(|()| 0)
}

/// Prints how many files were hard-linked, or the error. Runs in the child process that did the linking, and
/// returns that process's exit code.
fn report_result(result: io::Result<ImageHardLinker>, from: &str) -> u8 {
    match result {
        Ok(linker) => {
            let size = units::size(linker.bytes);
            common::report!("Found and linked {} ({size}) identical files{from}", linker.files);
            0
        }
        Err(e) => {
            common::report!(
                "cannot hard-link identical files: {e}; the images still work, but use more disk space"
            );
            1
        }
    }
}

fn check_status(status: ChildWaitStatus) -> Result<(), VaggaError> {
    match status {
        ChildWaitStatus::Exited(0) => Ok(()),
        _ => Err(fail(
            "cannot hard-link identical files; see the error above".into(),
        )),
    }
}

fn fail(message: String) -> VaggaError {
    VaggaError::new(message)
}

/// Writes the index (list of files and digests) of the image in `dir`, unless the image already has a usable
/// index.
fn ensure_index(dir: &Path) -> Result<(), VaggaError> {
    let usable =
        read_index(&dir.join(INDEX_FILE)).is_ok_and(|index| index.is_some_and(|i| is_compatible(&i)));
    if usable {
        return Ok(());
    }
    common::report!("Indexing container {dir:?}...");
    let status = ImageFileIdMaps::for_image(dir)?.run(|| {
        let root = ConfinedRootDir::open(dir).and_then(|dir| dir.subroot("root"));
        match root.and_then(|root| write_index(&root, dir)) {
            Ok(()) => 0,
            // The image was deleted concurrently.
            Err(e) if e.kind() == io::ErrorKind::NotFound && !dir.exists() => 0,
            Err(e) => {
                common::report!("{}", VaggaError::io("index", dir, &e).report());
                1
            }
        }
    })?;
    match status {
        ChildWaitStatus::Exited(0) => Ok(()),
        _ => {
            Err(VaggaError::new(format!("cannot index {dir:?}; see the error above")).with_exit(exit::SETUP))
        }
    }
}

/// Returns `true` if `index` uses vagga's block size, so that its digests are comparable.
fn is_compatible(index: &ImageIndex) -> bool {
    index.block_size == super::index::BLOCK_SIZE_BYTES
}

/// Opens an image and its index (list of files and digests). Returns `None` if the image no longer exists or
/// has no usable index.
fn open_with_index(dir: &Path) -> Option<(HardLinkableImageDir, ImageIndex)> {
    let index = match read_index(&dir.join(INDEX_FILE)) {
        Ok(index) => index.filter(is_compatible)?,
        Err(reason) => {
            log::info!(
                "not deduplicating image {dir:?}: cannot read its index (list of file checksums): {reason}; \
                 run `vagga hardlink` in its project to recreate the index"
            );
            return None;
        }
    };
    Some((open_image(dir)?, index))
}

fn open_image(dir: &Path) -> Option<HardLinkableImageDir> {
    let roots = ConfinedRootDir::open(dir.parent()?).ok()?;
    HardLinkableImageDir::open(&roots, dir.file_name()?).ok()
}

fn content<'a>(index: &ImageIndex, node: &'a ImageIndexFileNode) -> Option<FileBlockDigestList<'a>> {
    match node {
        ImageIndexFileNode::File { size, digests, .. } => Some(FileBlockDigestList {
            block_size: index.block_size,
            size: *size,
            digests,
        }),
        _ => None,
    }
}

fn link_new(dir: &Path, candidates: &[DedupCandidateImage]) -> io::Result<ImageHardLinker> {
    let mut linker = ImageHardLinker::default();
    let Some((target, index)) = open_with_index(dir) else {
        return Err(io::Error::other(
            "the new image has no index (the list of file checksums); run `vagga hardlink` to \
             create it",
        ));
    };
    let mut remaining: BTreeMap<&PathBuf, &ImageIndexFileNode> = index.nodes.iter().collect();
    for candidate in candidates {
        let Some((source, source_index)) = open_with_index(&candidate.dir) else {
            continue;
        };
        let mut linked = Vec::new();
        for (path, node) in &remaining {
            let Some(content) =
                content(&index, node).filter(|_| source_index.nodes.get(*path) == Some(*node))
            else {
                continue;
            };
            if linker.link(path, content, &source, &target, false)? != HardLinkAttemptResult::Skipped {
                linked.push(*path);
            }
        }
        for path in linked {
            remaining.remove(path);
        }
    }
    Ok(linker)
}

/// Maps a digest of a file's path and content to the indices of the images that contain the file. Each listed
/// image has its own copy, which is not yet hard-linked to the other copies.
type ImagesByFileDigest = HashMap<[u8; DIGEST_BYTES], Vec<usize>>;

fn link_all(found: &[DedupCandidateImage]) -> io::Result<ImageHardLinker> {
    let mut linker = ImageHardLinker::default();
    let mut holders: ImagesByFileDigest = HashMap::new();
    for (n, image) in found.iter().enumerate() {
        let Some((target, index)) = open_with_index(&image.dir) else {
            continue;
        };
        // Keep only the most recently used source image open. Consecutive files are usually linked from the
        // same image, and file descriptors are limited.
        let mut opened: Option<(usize, HardLinkableImageDir)> = None;
        for (path, node) in &index.nodes {
            let Some(content) = content(&index, node) else {
                continue;
            };
            let sources = holders.entry(file_key(path, node)).or_default();
            let mut is_unique = true;
            for source_index in sources.iter() {
                if opened.as_ref().is_none_or(|(last, _)| last != source_index) {
                    opened = found
                        .get(*source_index)
                        .and_then(|image| Some((*source_index, open_image(&image.dir)?)));
                }
                let Some((_, source)) = &opened else { continue };
                if linker.link(path, content, source, &target, true)? != HardLinkAttemptResult::Skipped {
                    is_unique = false;
                    break;
                }
            }
            if is_unique {
                sources.push(n);
            }
        }
    }
    Ok(linker)
}

/// Hashes a file's path, executable bit, size and block digests into a compact map key.
fn file_key(path: &Path, node: &ImageIndexFileNode) -> [u8; DIGEST_BYTES] {
    let mut text = path.as_os_str().as_bytes().to_vec();
    if let ImageIndexFileNode::File { exec, size, digests } = node {
        text.extend([0, u8::from(*exec)]);
        text.extend(size.to_le_bytes());
        text.extend(digests);
    }
    blake2b(&text)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn candidates_are_ranked_and_limited() {
        let image = |dir: &str, container: &str, in_current_project: bool, age: u64| DedupCandidateImage {
            dir: dir.into(),
            container: container.into(),
            in_current_project,
            modified: SystemTime::UNIX_EPOCH + Duration::from_secs(100 - age),
        };
        let found = vec![
            image("/p/x.1", "x", true, 1),
            image("/p/x.2", "x", true, 2),
            image("/p/x.3", "x", true, 3),
            image("/p/x.4", "x", true, 4),
            image("/p/y.1", "y", true, 0),
            image("/q/x.1", "x", false, 0),
            image("/p/x.0", "x", true, 0),
        ];
        let ranked = candidates(found, "x", Path::new("/p/x.0"));
        let dirs: Vec<&str> = ranked.iter().map(|i| i.dir.to_str().unwrap()).collect();
        assert_eq!(dirs, ["/p/x.1", "/p/x.2", "/p/x.3", "/p/y.1", "/q/x.1"]);
    }
}
