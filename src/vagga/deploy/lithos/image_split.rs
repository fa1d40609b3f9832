//! Splits a built image into a large base image and a small top image, which lithos mounts as one overlay.
//!
//! A release that changes only source files changes only the top image. Images cannot contain whiteouts, so the
//! base image omits the files that the top layers delete. It also omits overwritten files, which can contain
//! private data such as the `/etc/hosts` of the build host.
//!
//! A container without cached layers, such as one from `image-cache-url`, has all build steps in its base image.
//! Switching between the two forms restarts its services.

use std::collections::BTreeSet;
use std::io;
use std::path::{Component, Path, PathBuf};

use common::image::limits;
use sys::fs::{CopyFilterDecision, FileCopyMethod, FileKind, copy_selected, for_each_entry};
use sys::path::ConfinedRootDir;
use vagga_project::images::build::reproducibility::pyc_source_path;
use vagga_project::images::layers::{
    self, BuildLayerCache, BuildLayerFingerprint, BuildLayerId, image_layers,
};
use vagga_project::storage::ContainerImage;

use super::export_sync::copy_options;

/// Every deployment copies and hashes the top layers, so their total size is limited.
const MAX_TOP_ENTRIES: u64 = 10_000;
const MAX_TOP_BYTES: u64 = 128 << 20;
/// The layer of any step other than a copy counts this many times towards the limits, because such a layer
/// usually contains installed dependencies if it is large.
const COMMAND_OUTPUT_WEIGHT: u64 = 5;
/// The kernel's limit for the symlinks in one path.
const MAX_SYMLINKS: usize = 40;

/// One layer of a built image.
pub struct ExportedLayer {
    pub id: String,
    pub root: ConfinedRootDir,
    /// `None` for a whole image whose layers are unavailable.
    content: Option<BuildLayerFingerprint>,
    is_copy: bool,
}

/// The layers of the base image and of the top image, both lowest first.
pub struct SplitImage {
    container: String,
    /// The root directories of all layers.
    roots: Vec<ConfinedRootDir>,
    pub base_layers: Vec<ExportedLayer>,
    top_layers: Vec<ExportedLayer>,
    /// Keeps other processes from removing the layers.
    _cache: Option<BuildLayerCache>,
}

impl SplitImage {
    pub fn open(image: &ContainerImage, layer_cache_dir: &Path) -> io::Result<SplitImage> {
        let cache = BuildLayerCache::open(layer_cache_dir).ok();
        let open_layer = |id: BuildLayerId| {
            let metadata = cache.as_ref()?.load(&id.key)?;
            Some(ExportedLayer {
                root: cache.as_ref()?.open_existing(&id)?,
                id: id.build_id,
                content: metadata.content,
                is_copy: is_copy_step(&metadata.step),
            })
        };
        let layers =
            image_layers::stack(&image.dir).and_then(|ids| ids.into_iter().map(open_layer).collect());
        let mut base_layers = layers.unwrap_or(vec![ExportedLayer {
            id: image_layers::build_identity(&image.dir),
            root: ConfinedRootDir::open(image.root())?,
            content: None,
            is_copy: false,
        }]);
        Ok(SplitImage {
            container: image.name.clone(),
            roots: roots(&base_layers)?,
            top_layers: base_layers.split_off(first_top_layer(&base_layers)),
            base_layers,
            _cache: cache,
        })
    }

    /// Returns whether the recorded sizes of the layers leave a doubt that the base image can be deployed.
    pub fn may_exceed_limits(&self) -> bool {
        let total = self
            .base_layers
            .iter()
            .try_fold((0, 0), |(entries, bytes), layer| {
                let content = layer.content.as_ref()?;
                Some((entries + content.entries, bytes + content.bytes))
            });
        total.is_none_or(|(entries, bytes)| limits::is_near_limits(entries, bytes))
    }

    /// Fails if the files of `layers` have changed since the build, for example through `.vagga/NAME`.
    pub fn verify(&self, layers: &[ExportedLayer]) -> io::Result<()> {
        for layer in layers.iter().filter(|layer| layer.content.is_some()) {
            if Some(BuildLayerFingerprint::compute(&layer.root)?) != layer.content {
                return Err(io::Error::other(format!(
                    "the files of container {0:?} were modified after its build; run `vagga build --force {0}`",
                    self.container
                )));
            }
        }
        Ok(())
    }

    /// Copies the top layers into the empty directory `top`. Returns the paths that the base image must omit.
    pub fn write_top_layers(&self, top: &ConfinedRootDir) -> io::Result<BTreeSet<PathBuf>> {
        self.verify(&self.top_layers)?;
        let root = Path::new("/");
        copy_entry(self.roots.last().ok_or(io::ErrorKind::NotFound)?, root, top, root)?;
        for layer in &self.top_layers {
            layers::apply(&layer.root, top, FileCopyMethod::Copy)?;
        }
        let hidden = hidden_paths(top, root, &roots(&self.base_layers)?, &self.roots)?;
        // Copy the source of each `.pyc` file into the top image, so that both timestamps are updated together.
        let mut sources = Vec::new();
        for_each_entry(top, &mut |path, _| {
            sources.extend(pyc_source_path(path));
            Ok(())
        })?;
        sources.iter().try_for_each(|source| self.copy_up(top, source))?;
        Ok(hidden)
    }

    /// Copies the directories, symlinks and the file along `path` into `top`. A write to `path` in `top` then
    /// has the same result as in the whole image.
    pub fn copy_up(&self, top: &ConfinedRootDir, path: &Path) -> io::Result<()> {
        let (mut resolved, mut rest) = (PathBuf::from("/"), path.to_path_buf());
        // The merged directory of each component of `resolved`.
        let mut parents: Vec<Vec<ConfinedRootDir>> = Vec::new();
        let mut symlink_count = 0;
        while let Some(component) = rest.components().next().filter(|_| symlink_count <= MAX_SYMLINKS) {
            let mut remaining: PathBuf = rest.components().skip(1).collect();
            match component {
                Component::RootDir => (resolved, parents) = ("/".into(), Vec::new()),
                Component::ParentDir => {
                    resolved.pop();
                    parents.pop();
                }
                Component::Normal(name) => {
                    let dirs = parents.last().unwrap_or(&self.roots);
                    let Some((source, stat)) = layers::visible_entry(dirs, name)? else {
                        break;
                    };
                    if !top.exists(resolved.join(name)) {
                        copy_entry(source, name.as_ref(), top, &resolved.join(name))?;
                    }
                    if stat.kind() == FileKind::Symlink {
                        remaining = source.read_link(name)?.join(remaining);
                        symlink_count += 1;
                    } else {
                        parents.push(layers::merged_subdir(dirs, name)?);
                        resolved.push(name);
                    }
                }
                _ => {}
            }
            rest = remaining;
        }
        Ok(())
    }
}

/// Copies a file, a symlink, or a directory without its entries.
fn copy_entry(from: &ConfinedRootDir, source: &Path, to: &ConfinedRootDir, target: &Path) -> io::Result<()> {
    let options = copy_options(FileCopyMethod::Copy);
    copy_selected(from, source, to, target, &options, &mut |_, _| {
        Ok(CopyFilterDecision::NONE)
    })
    .map(drop)
}

/// Returns the paths below `dir` that the top layers delete or overwrite. `base_dirs` is `dir` in the base
/// layers, and `all_dirs` is `dir` in all layers.
fn hidden_paths(
    top: &ConfinedRootDir,
    dir: &Path,
    base_dirs: &[ConfinedRootDir],
    all_dirs: &[ConfinedRootDir],
) -> io::Result<BTreeSet<PathBuf>> {
    let mut hidden = BTreeSet::new();
    let visible = layers::merged_entries(all_dirs)?;
    for (name, stat) in layers::merged_entries(base_dirs)? {
        let path = dir.join(&name);
        match top
            .lstat(&path)
            .map(|replacement| (replacement.kind(), stat.kind()))
        {
            Ok((FileKind::Dir, FileKind::Dir)) => {
                let subdirs = |dirs| layers::merged_subdir(dirs, &name);
                hidden.extend(hidden_paths(
                    top,
                    &path,
                    &subdirs(base_dirs)?,
                    &subdirs(all_dirs)?,
                )?);
            }
            Err(_) if visible.contains_key(&name) => {}
            _ => _ = hidden.insert(path),
        }
    }
    Ok(hidden)
}

pub fn roots(layers: &[ExportedLayer]) -> io::Result<Vec<ConfinedRootDir>> {
    layers.iter().map(|layer| layer.root.try_clone()).collect()
}

/// `description` is the result of `SetupStep::describe`.
fn is_copy_step(description: &str) -> bool {
    let first_word = description.split(' ').next().unwrap_or_default();
    ["!Copy", "!Build", "COPY", "ADD"]
        .iter()
        .any(|name| name.eq_ignore_ascii_case(first_word))
}

/// Returns the position of the earliest copy step from which the remaining layers fit into a top image.
fn first_top_layer(layers: &[ExportedLayer]) -> usize {
    let (mut first, mut entries, mut bytes) = (layers.len(), 0, 0);
    for (position, layer) in layers.iter().enumerate().skip(1).rev() {
        let Some(content) = &layer.content else { break };
        let weight = if layer.is_copy { 1 } else { COMMAND_OUTPUT_WEIGHT };
        entries += weight * content.entries;
        bytes += weight * content.bytes;
        if entries > MAX_TOP_ENTRIES || bytes > MAX_TOP_BYTES {
            break;
        } else if layer.is_copy {
            first = position;
        }
    }
    first
}
