//! Records the digests of large project files in their layer, so that a later build can link an unchanged file
//! without comparing its contents.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use sys::path::ConfinedRootDir;

use super::BuildOverlayLayerStack;
use crate::images::layers::BuildLayerId;

impl BuildOverlayLayerStack {
    /// Records the digest of the file that the current step has written to `path`.
    pub fn add_large_file(&mut self, path: &Path, digest: String) -> io::Result<()> {
        let stat = self.changes()?.lstat(path)?;
        self.large_files
            .extend(path.to_str().map(|path| (path.into(), (digest, stat))));
        Ok(())
    }

    /// Returns the digests for the layer `diff`, except for the files that the step has replaced afterwards.
    pub(super) fn take_large_files(&mut self, diff: &ConfinedRootDir) -> BTreeMap<String, String> {
        let files = std::mem::take(&mut self.large_files).into_iter();
        let unchanged = files.filter(|(path, (_, then))| {
            diff.lstat(path)
                .is_ok_and(|now| now.same_file(then) && (now.size, now.ctime) == (then.size, then.ctime))
        });
        unchanged.map(|(path, (digest, _))| (path, digest)).collect()
    }

    /// Opens a layer of the image `previous` that has a file with `digest` at `path`.
    pub fn find_large_file(
        &self,
        previous: &[BuildLayerId],
        path: &Path,
        digest: &str,
    ) -> Option<ConfinedRootDir> {
        let (layer, diff) = self.store.open_provider(previous, path)?;
        (!self.replace_existing && layer.large_file_digest(path) == Some(digest)).then_some(diff)
    }
}
