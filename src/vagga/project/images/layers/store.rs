//! The on-disk layer cache. Verifies layers before they are used and commits new layers atomically.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use sys::fs::{FileKind, FileLock, FileStatMetadata, FileTimestamp, lock};
use sys::path::ConfinedRootDir;

use super::content::BuildLayerFingerprint;
use super::key::{BuildLayerCacheKey, replaced_key};
use super::marker::{BuildLayerId, BuildLayerMetadata};

/// Name of the metadata file in a layer's directory.
pub const MARKER_FILE: &str = "layer.json";
/// Name of the subdirectory that holds a layer's files.
pub const DIFF_DIR: &str = "diff";
/// Name of the empty file that `retain_layers` creates in a layer's directory.
const RETAINED_FILE: &str = "retained";
/// Maximum size of a layer's metadata file, `layer.json`.
const MAX_MARKER_BYTES: u64 = 8 << 20;
/// Name prefix of build directories and of replaced layers that await removal.
const TEMP_PREFIX: &str = ".tmp.";

/// An open layer cache. It holds a shared lock, so no process removes a layer while this value exists.
#[derive(Debug)]
pub struct BuildLayerCache {
    dir: PathBuf,
    root: ConfinedRootDir,
    /// Layers that failed verification. They are remembered so that they are not checked again.
    broken: RefCell<BTreeSet<BuildLayerId>>,
    /// Layers whose files were checked recently, and are assumed to be unmodified.
    pub recently_verified: Vec<BuildLayerId>,
    _lock: FileLock,
}

/// The temporary directory of one build, inside the layer cache.
#[derive(Debug)]
pub struct BuildLayerStagingDir {
    name: PathBuf,
    /// Handle to the temporary directory.
    pub root: ConfinedRootDir,
}

impl BuildLayerCache {
    /// Opens the layer cache in `dir`, which must exist. If no other build is running, removes the leftovers
    /// of killed builds.
    ///
    /// Fails with `PermissionDenied` if another user owns the directory, because its contents cannot be
    /// trusted.
    pub fn open(dir: &Path) -> io::Result<BuildLayerCache> {
        let root = ConfinedRootDir::open(dir)?;
        if !is_trusted(&root.stat("/")?) {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the directory belongs to another user; change its owner with chown, or remove it",
            ));
        }
        let file = dir.join(".lock");
        if let Some(_exclusive) = lock(&file, true, false)? {
            remove_leftovers(&root);
        }
        let held = lock(&file, false, true)?.ok_or(io::ErrorKind::WouldBlock)?;
        Ok(BuildLayerCache {
            dir: dir.to_path_buf(),
            root,
            broken: RefCell::default(),
            recently_verified: Vec::new(),
            _lock: held,
        })
    }

    /// Loads a layer's metadata file (`layer.json`) if the current user owns the layer and the metadata is
    /// valid. The layer's files are not verified.
    pub fn load(&self, key: &str) -> Option<BuildLayerMetadata> {
        load(&self.root, key)
    }

    /// Opens the `diff` directory, which holds a layer's files, if those files still match the fingerprint in
    /// `layer.json`.
    pub fn open_verified(&self, id: &BuildLayerId) -> Option<ConfinedRootDir> {
        if self.recently_verified.contains(id) {
            return self.open_existing(id);
        }
        if self.broken.borrow().contains(id) {
            return None;
        }
        let diff = self.root.subroot(Path::new(&id.key).join(DIFF_DIR)).ok()?;
        if self.matches_fingerprint(id, &diff) {
            return Some(diff);
        }
        self.broken.borrow_mut().insert(id.clone());
        None
    }

    /// Opens the `diff` directory of the layer `id` without checking its files.
    pub fn open_existing(&self, id: &BuildLayerId) -> Option<ConfinedRootDir> {
        self.open_unverified(&id.key)
            .ok()
            .filter(|_| has_layer(&self.root, id))
    }

    /// Like `open_verified`, but also finds a retained layer that has been replaced.
    pub fn open_retained(&self, id: &BuildLayerId) -> Option<ConfinedRootDir> {
        self.open_verified(id).or_else(|| {
            self.open_verified(&BuildLayerId {
                key: replaced_key(id).to_string(),
                build_id: id.build_id.clone(),
            })
        })
    }

    fn matches_fingerprint(&self, id: &BuildLayerId, diff: &ConfinedRootDir) -> bool {
        let marker = self.load(&id.key).filter(|marker| marker.build_id == id.build_id);
        let Some(expected) = marker.and_then(|marker| marker.content) else {
            return false;
        };
        let dir = self.dir.join(&id.key);
        match BuildLayerFingerprint::compute(diff) {
            Ok(actual) if actual == expected => true,
            Ok(_) => {
                log::warn!(
                    "discarding the cached layer {dir:?} because its files were modified; its build step \
                     will run again, so no action is needed"
                );
                false
            }
            Err(e) => {
                log::warn!(
                    "cannot read the layer {dir:?}: {e}; this cached build layer will not be reused, \
                     so its step runs again and no action is needed"
                );
                false
            }
        }
    }

    /// Opens the `diff` directory of a layer that this build has just created, without verifying it.
    pub fn open_unverified(&self, key: &str) -> io::Result<ConfinedRootDir> {
        self.root.subroot(Path::new(key).join(DIFF_DIR))
    }

    /// Opens a copy of the layer `id` that shares no files with images. Returns `None` if the layer needs no copy, or
    /// is larger than `max_bytes`.
    pub fn open_unshared(&self, id: &BuildLayerId, max_bytes: u64) -> io::Result<Option<ConfinedRootDir>> {
        let marker = self.load(&id.key).filter(|marker| marker.build_id == id.build_id);
        match marker.and_then(|marker| marker.content) {
            Some(content) if content.bytes <= max_bytes => {
                super::unshared::open(&self.root.subroot(&id.key)?, &content)
            }
            _ => Ok(None),
        }
    }

    /// Opens the highest of the layers `stack` that has an entry at `path`. Its files are not checked.
    pub fn open_provider(
        &self,
        stack: &[BuildLayerId],
        path: &Path,
    ) -> Option<(BuildLayerMetadata, ConfinedRootDir)> {
        for id in stack.iter().rev() {
            let diff = self.open_unverified(&id.key).ok()?;
            let marker = self.load(&id.key).filter(|marker| marker.id() == *id)?;
            if diff.lstat(path).is_ok() {
                return Some((marker, diff));
            }
        }
        None
    }

    /// Updates the layer's last-use time.
    pub fn touch(&self, key: &str) {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = FileTimestamp {
            sec: since.as_secs().try_into().unwrap_or(i64::MAX),
            nsec: since.subsec_nanos(),
        };
        let marker = Path::new(key).join(MARKER_FILE);
        if let Err(e) = self.root.set_times(&marker, now, now) {
            log::info!(
                "cannot update the last-use time of layer {:?}: {e}; the build is not affected",
                self.dir.join(key)
            );
        }
    }

    /// Creates an empty temporary directory for this build.
    pub fn create_staging_dir(&self) -> io::Result<BuildLayerStagingDir> {
        let name = self.claim_temp_name(|name| self.root.mkdir(name, 0o700))?;
        let root = self.root.subroot(&name)?;
        Ok(BuildLayerStagingDir { name, root })
    }

    /// Turns the subdirectory `part` of `draft` into a cached layer. Writes the layer's metadata `marker`
    /// into the subdirectory, and then renames the subdirectory atomically. Nothing is synced to disk,
    /// because a layer truncated by a power failure fails verification.
    ///
    /// If a layer with the same key exists, that layer is normally kept and its metadata is returned. It is
    /// replaced only if `replace` is set or if it fails verification. The layers below the new layer are not
    /// verified again.
    pub fn commit(
        &self,
        draft: &BuildLayerStagingDir,
        part: &str,
        marker: &BuildLayerMetadata,
        replace: bool,
    ) -> io::Result<BuildLayerMetadata> {
        let text = serde_json::to_vec(marker).map_err(io::Error::other)?;
        let from = draft.name.join(part);
        let mut file = draft.root.create(Path::new(part).join(MARKER_FILE), 0o644)?;
        io::Write::write_all(&mut file, &text)?;
        let to = Path::new(&marker.key);
        match self.root.rename(&from, to) {
            Err(e) if is_name_taken(&e) => {}
            result => return result.map(|()| marker.clone()),
        }
        let is_valid = |id: &BuildLayerId| marker.below.contains(id) || self.open_verified(id).is_some();
        let existing = self.load(&marker.key);
        let reusable = existing
            .as_ref()
            .filter(|existing| !replace && existing.stack().iter().all(is_valid));
        if let Some(reusable) = reusable {
            return Ok(reusable.clone());
        }
        // Another build may have the old layer mounted, so it is only renamed here. It is removed when no
        // build is running.
        let replaced = self.claim_temp_name(|name| self.root.rename_new(to, name))?;
        self.root.rename(&from, to)?;
        if let Some(existing) = existing.filter(|_| self.root.exists(replaced.join(RETAINED_FILE))) {
            self.keep_replaced(&replaced, existing)?;
        }
        Ok(marker.clone())
    }

    /// Stores the replaced layer in the directory `name` under a key that no build looks up.
    fn keep_replaced(&self, name: &Path, mut marker: BuildLayerMetadata) -> io::Result<()> {
        marker.key = replaced_key(&marker.id()).to_string();
        let text = serde_json::to_vec(&marker).map_err(io::Error::other)?;
        io::Write::write_all(&mut self.root.create(name.join(MARKER_FILE), 0o644)?, &text)?;
        match self.root.rename(name, Path::new(&marker.key)) {
            Err(e) if is_name_taken(&e) => Ok(()),
            result => result,
        }
    }

    /// Removes a build's temporary directory.
    pub fn discard(&self, draft: &BuildLayerStagingDir) -> io::Result<()> {
        self.root.remove_all(&draft.name)
    }

    fn claim_temp_name(&self, mut claim: impl FnMut(&Path) -> io::Result<()>) -> io::Result<PathBuf> {
        let mut n = 0u32;
        loop {
            let name = PathBuf::from(format!("{TEMP_PREFIX}{n}"));
            match claim(&name) {
                Err(e) if is_name_taken(&e) && n < u32::MAX => n += 1,
                result => return result.map(|()| name),
            }
        }
    }
}

/// Returns whether the cache directory `dir` still has all layers in `ids`. Their files are not checked.
pub fn has_layers(dir: &Path, ids: &[BuildLayerId]) -> bool {
    ConfinedRootDir::open(dir).is_ok_and(|root| {
        root.stat("/").is_ok_and(|stat| is_trusted(&stat)) && ids.iter().all(|id| has_layer(&root, id))
    })
}

/// Makes the layers `ids` in the cache directory `dir` survive their replacement, for example by `build --force`.
/// Returns whether all of them exist.
pub fn retain_layers(dir: &Path, ids: &[BuildLayerId]) -> bool {
    let mark = |root: ConfinedRootDir| {
        ids.iter()
            .all(|id| root.create(Path::new(&id.key).join(RETAINED_FILE), 0o644).is_ok())
    };
    // The second check detects a concurrent build that replaced a layer before it was marked.
    has_layers(dir, ids) && ConfinedRootDir::open(dir).is_ok_and(mark) && has_layers(dir, ids)
}

fn has_layer(root: &ConfinedRootDir, id: &BuildLayerId) -> bool {
    load(root, &id.key).is_some_and(|marker| marker.build_id == id.build_id)
}

/// Returns the cache keys of all layers in the cache directory `root`, sorted.
pub fn keys(root: &ConfinedRootDir) -> io::Result<Vec<BuildLayerCacheKey>> {
    let mut all: Vec<BuildLayerCacheKey> = root
        .read_dir("/")?
        .into_iter()
        .filter(|entry| entry.kind == FileKind::Dir)
        .filter_map(|entry| BuildLayerCacheKey::parse(entry.name.to_str()?))
        .collect();
    all.sort_unstable();
    Ok(all)
}

/// Loads the metadata file (`layer.json`) of the layer `key` in `root`, if the current user owns the layer
/// and the metadata is valid.
pub fn load(root: &ConfinedRootDir, key: &str) -> Option<BuildLayerMetadata> {
    let dir = root.lstat(key).ok()?;
    if dir.kind() != FileKind::Dir || !is_trusted(&dir) {
        return None;
    }
    let path = Path::new(key).join(MARKER_FILE);
    if !is_trusted(&root.lstat(&path).ok()?) {
        return None;
    }
    let mut text = Vec::new();
    let file = root.open_read(&path).ok()?;
    file.take(MAX_MARKER_BYTES).read_to_end(&mut text).ok()?;
    let marker: BuildLayerMetadata = serde_json::from_slice(&text).ok()?;
    (marker.key == key).then_some(marker)
}

/// Returns `true` if the current user owns the file and no other user can write to it.
pub(super) fn is_trusted(stat: &FileStatMetadata) -> bool {
    stat.uid == nix::unistd::geteuid().as_raw() && stat.mode & 0o022 == 0
}

fn is_name_taken(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EEXIST | libc::ENOTEMPTY))
}

/// Removes leftover temporary directories. Directories whose files belong to IDs that are not mapped in this
/// build's user namespace are left for `vagga clean`.
fn remove_leftovers(root: &ConfinedRootDir) {
    for entry in root.read_dir("/").unwrap_or_default() {
        if entry.name.to_string_lossy().starts_with(TEMP_PREFIX)
            && let Err(e) = root.remove_all(Path::new(&entry.name))
        {
            log::info!(
                "cannot remove the leftover {:?} from the layer cache (.layers): {e}; it uses disk \
                     space, but the build is not affected",
                entry.name
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    fn marker(dir: &Path) -> BuildLayerMetadata {
        BuildLayerMetadata {
            key: KEY.into(),
            build_id: BuildLayerMetadata::new_build_id(),
            container: "c".into(),
            step: "!Sh true".into(),
            below: Vec::new(),
            content: Some(
                BuildLayerFingerprint::compute(&ConfinedRootDir::open(dir.join(DIFF_DIR)).unwrap()).unwrap(),
            ),
            state: None,
            large_files: Default::default(),
        }
    }

    fn stage_layer(draft: &BuildLayerStagingDir, text: &str) -> BuildLayerMetadata {
        fs::create_dir_all(draft.root.path().join("1/diff")).unwrap();
        fs::write(draft.root.path().join("1/diff/f"), text).unwrap();
        marker(&draft.root.path().join("1"))
    }

    #[test]
    fn first_commit_wins_unless_its_files_were_modified() {
        let t = TestTempDir::new();
        let store = BuildLayerCache::open(&t.0).unwrap();
        let (one, two) = (
            store.create_staging_dir().unwrap(),
            store.create_staging_dir().unwrap(),
        );
        assert_ne!(one.root.path(), two.root.path());
        let first = store.commit(&one, "1", &stage_layer(&one, "one"), false).unwrap();
        assert_eq!(store.load(KEY), Some(first.clone()));
        let id = first.stack().remove(0);
        let other = stage_layer(&two, "other");
        assert_eq!(store.commit(&two, "1", &other, false).unwrap(), first);
        assert!(store.open_verified(&id).is_some());
        fs::write(t.0.join(KEY).join("diff/f"), "edited").unwrap();
        assert!(store.open_verified(&id).is_none());
        assert_eq!(store.commit(&two, "1", &other, false).unwrap(), other);
        assert_eq!(fs::read_to_string(t.0.join(KEY).join("diff/f")).unwrap(), "other");
        assert!(
            store.open_verified(&id).is_none(),
            "another layer of the same name"
        );
    }

    #[test]
    fn truncated_and_renamed_layers_are_ignored() {
        let t = TestTempDir::new();
        let store = BuildLayerCache::open(&t.0).unwrap();
        let draft = store.create_staging_dir().unwrap();
        let complete = stage_layer(&draft, "x");
        store.commit(&draft, "1", &complete, false).unwrap();
        let other = KEY.replace('0', "f");
        fs::rename(t.0.join(KEY), t.0.join(&other)).unwrap();
        assert_eq!(store.load(&other), None);
        fs::rename(t.0.join(&other), t.0.join(KEY)).unwrap();
        fs::write(t.0.join(KEY).join(MARKER_FILE), "{\"key\": \"0").unwrap();
        assert_eq!(store.load(KEY), None);
        for bad in ["..", "nosuch", ".lock"] {
            assert_eq!(store.load(bad), None);
        }
    }

    #[test]
    fn leftovers_are_removed_only_when_no_build_is_running() {
        let t = TestTempDir::new();
        fs::create_dir_all(t.0.join(".tmp.0/1")).unwrap();
        let store = BuildLayerCache::open(&t.0).unwrap();
        let draft = store.create_staging_dir().unwrap();
        assert_eq!(fs::read_dir(draft.root.path()).unwrap().count(), 0);
        let second = BuildLayerCache::open(&t.0).unwrap();
        assert!(draft.root.path().exists(), "a build is going on");
        drop((store, second));
        BuildLayerCache::open(&t.0).unwrap();
        assert!(!draft.root.path().exists());
    }
}
