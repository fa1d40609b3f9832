//! Imports the project's layers into the private storage for builds with secrets, as hard links, reflinks or copies.
//!
//! The source is neither written to nor protected by a lock. If it disappears during an import, the incomplete
//! copy does not match the layer's fingerprint, and the build runs the step instead.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use sys::fs::{FileCopyMethod, try_lock_file};
use sys::path::ConfinedRootDir;

use super::apply::{copy_layer, copy_method};
use super::store::{self, is_trusted};
use super::unshared::has_outside_links;
use super::{
    BuildLayerCache, BuildLayerCacheKey, BuildLayerFingerprint, BuildLayerId, BuildLayerMetadata,
    BuildLayerStagingDir, DIFF_DIR,
};
use crate::storage::ProjectStorage;

/// The subdirectory of a build's staging directory that receives a layer.
const IMPORT_DIR: &str = "import";

/// The source of a build's imports. Only a private storage has one.
#[derive(Debug)]
pub struct LayerImporter(Option<SourceCache>);

#[derive(Debug)]
struct SourceCache {
    root: ConfinedRootDir,
    /// The layers whose import has failed.
    failed: BTreeSet<BuildLayerId>,
}

impl LayerImporter {
    pub fn new(storage: &ProjectStorage) -> LayerImporter {
        let open = |dir: &Path| {
            let root = ConfinedRootDir::open(dir).ok()?;
            is_trusted(&root.stat("/").ok()?).then(|| SourceCache {
                root,
                failed: BTreeSet::new(),
            })
        };
        LayerImporter(storage.public_layers.as_deref().and_then(open))
    }

    /// Adds the layer `key` and the layers below it to `own`, if `own` lacks any of them and the source has them.
    /// Returns whether it has added them. A failure is only logged.
    pub fn import(&mut self, key: &str, own: &mut BuildLayerCache, draft: &BuildLayerStagingDir) -> bool {
        self.0.as_mut().is_some_and(|cache| {
            let missing = cache.missing_layers(key, own).unwrap_or_default();
            !missing.is_empty() && missing.iter().all(|layer| cache.import(layer, own, draft))
        })
    }
}

impl SourceCache {
    /// Returns the layers up to `key` that `own` lacks, lowest first. Returns `None` if one of them is unavailable,
    /// or if `own` has another build of the same step.
    fn missing_layers(&self, key: &str, own: &BuildLayerCache) -> Option<Vec<BuildLayerMetadata>> {
        // A decrypted layer of an earlier deployment rests on layers of the source.
        let top = own.load(key).or_else(|| store::load(&self.root, key))?;
        let mut missing = Vec::new();
        for id in top.below.iter().chain([&top.id()]) {
            BuildLayerCacheKey::parse(&id.key).filter(|_| !self.failed.contains(id))?;
            match own.load(&id.key) {
                Some(layer) if layer.id() == *id => {}
                Some(_) => return None,
                None => missing.push(self.load(id)?),
            }
        }
        Some(missing)
    }

    fn load(&self, id: &BuildLayerId) -> Option<BuildLayerMetadata> {
        store::load(&self.root, &id.key).filter(|layer| layer.id() == *id)
    }

    fn import(
        &mut self,
        layer: &BuildLayerMetadata,
        own: &mut BuildLayerCache,
        draft: &BuildLayerStagingDir,
    ) -> bool {
        let stored = self
            .stage(layer, &draft.root)
            .and_then(|()| own.commit(draft, IMPORT_DIR, layer, false));
        // The next import reports a directory that is left over.
        let _ = draft.root.remove_all(IMPORT_DIR);
        match stored {
            Ok(stored) if stored == *layer => {
                own.recently_verified.push(layer.id());
                return true;
            }
            // A concurrent build has stored its own result.
            Ok(_) => {}
            Err(e) => log::info!(
                "cannot import the layer {:?}: {e}",
                self.root.path().join(&layer.key)
            ),
        }
        self.failed.insert(layer.id());
        false
    }

    fn stage(&self, layer: &BuildLayerMetadata, draft: &ConfinedRootDir) -> io::Result<()> {
        draft.mkdir(IMPORT_DIR, 0o755)?;
        let Some(expected) = &layer.content else {
            return Ok(());
        };
        let diff = self.root.subroot(Path::new(&layer.key).join(DIFF_DIR))?;
        // A running build may rely on the link counts of a layer that no image uses. See `unshared`.
        let method = match self.is_in_use() && !has_outside_links(&diff)? {
            true => FileCopyMethod::Copy,
            false => copy_method(draft),
        };
        let copy = copy_layer(&diff, &draft.subroot(IMPORT_DIR)?, DIFF_DIR, method)?;
        // Another build of the step can have the same fingerprint, so the ID is checked again.
        if BuildLayerFingerprint::compute(&copy)? != *expected || self.load(&layer.id()).is_none() {
            return Err(io::Error::other("its files were modified or removed"));
        }
        Ok(())
    }

    fn is_in_use(&self) -> bool {
        let lock = self.root.open_read(".lock");
        matches!(lock.and_then(|file| try_lock_file(file, true)), Ok(None))
    }
}
