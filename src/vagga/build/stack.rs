//! Mounts a build's root filesystem as an overlay. The lower directories are the layers of the completed
//! steps, and the upper directory receives the changes of the next step. Committed layers must never be
//! written to.
//!
//! Each build has a private draft directory. It contains the mount point `root`, the `stage` directory with
//! the mounts that survive remounts, and a numbered directory for each upper directory, which later becomes
//! the layer.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::finish::STANDARD_DIRS;
use super::job::Job;
use super::settle;
use super::snapshot::{self, Snapshot};
use super::step::repositories::tracked::is_tracked;
use crate::sys::fs::Stat;
use crate::sys::mount;
use crate::sys::path::Root;
use crate::vagga::config::{Container, Settings, Step};
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::ids::IdMaps;
use crate::vagga::layers::{self, of_image, Chain, Content, Context, Draft, Id, Key, Marker, Store, DIFF};
use crate::vagga::storage::{metadata, Image};
use crate::vagga::version::Digest;

/// Maximum number of layers in one overlay, above which they are merged into one. The kernel allows 500, but
/// the mount options must fit in a page.
const MAX_LAYERS: usize = 64;

/// The stored and displayed title of the bottom layer, which contains the standard directories.
const SKELETON: &str = "empty root";

/// The open lower layers of an overlay, from bottom to top.
pub(super) type Below = Vec<(Id, Root)>;

/// The overlay layers that form the root filesystem of a build.
#[derive(Debug)]
pub(super) struct Stack {
    store: Store,
    draft: Draft,
    chain: Chain,
    /// The name and build identifier of each image that the steps refer to.
    images: Vec<(String, String)>,
    container: String,
    /// Whether existing layers are replaced instead of reused.
    anew: bool,
    /// The layers below the upper directory, from bottom to top.
    below: Vec<(Id, Root)>,
    /// Keys of the layers that the build used but that are not part of the image.
    left_out: Vec<String>,
    /// Sequence number of the current upper directory.
    part: u32,
    /// Metadata of the upper directory when it was created, or `None` if there is no uncommitted upper
    /// directory.
    upper: Option<Stat>,
    /// Number of completed steps. The lower layers correspond to the key after this many steps.
    pub done: usize,
    /// The time, in Unix seconds, to which file modification times are clamped.
    epoch: i64,
    /// Modification times up to this value, in Unix seconds, are not clamped.
    pub newest_preserved_time: i64,
    /// Whether layer keys are still reliable. No more layers are committed once the inputs of a step cannot
    /// be determined.
    pub keyed: bool,
}

impl Stack {
    /// Creates the stack from the last step that has a cached layer, or from an empty root filesystem. Does
    /// not mount anything.
    ///
    /// Fails if the layer cache cannot be used.
    pub fn begin(job: &Job) -> Result<(Stack, Option<Snapshot>), Failure> {
        let dir = job.storage.layers();
        job.storage
            .create_dir(&dir)
            .map_err(|e| Failure::new(e.message))?;
        let store = Store::open(&dir).at("open the layer cache in", &dir)?;
        let draft = store.draft().at("create a directory in", &dir)?;
        let images = builds(job);
        let context = Context {
            ids: job.ids,
            settings: &job.project.settings,
            images: &images,
        };
        // Do not trust layers that were checked out from a git repository.
        let anew = job.force || is_tracked(&dir);
        let mut stack = Stack {
            chain: Chain::new(context, job.name, job.config, &job.boundaries),
            images: images.clone(),
            store,
            draft,
            container: job.name.to_string(),
            anew,
            below: Vec::new(),
            left_out: Vec::new(),
            part: 0,
            upper: None,
            done: 0,
            newest_preserved_time: 0,
            epoch: job.project.settings.source_date_epoch,
            keyed: true,
        };
        let state = match anew {
            true => None,
            false => stack.find(steps_to_skip(job)),
        };
        if state.is_none() {
            stack.skeleton().at("create a layer in", &dir)?;
        }
        Ok((stack, state))
    }

    /// Loads the layers of the last step that a build can resume from, considering at most `max_steps` steps.
    /// Returns the state saved with them.
    fn find(&mut self, most: usize) -> Option<Snapshot> {
        for done in (0..self.chain.steps.len().min(most.saturating_add(1))).rev() {
            let key = self.chain.steps.get(done)?.as_str();
            let Some(marker) = self.store.load(key) else {
                continue;
            };
            let Some(state) = marker.state.as_ref().and_then(snapshot::parse) else {
                continue;
            };
            let Some(below) = self.open(&marker.stack()) else {
                continue;
            };
            self.below = below;
            self.done = done;
            for key in self.chain.steps.iter().take(done + 1).rev() {
                self.store.touch(key.as_str());
            }
            return Some(state);
        }
        None
    }

    /// Opens the layers `ids`. Returns `None` if any of them is missing or modified.
    fn open(&self, ids: &[Id]) -> Option<Vec<(Id, Root)>> {
        let opened = ids.iter().map(|id| Some((id.clone(), self.store.intact(id)?)));
        let all: Vec<_> = opened.collect::<Option<_>>()?;
        // Touch the bottom layer last, so that no layer expires before the layers that depend on it.
        ids.iter().rev().for_each(|id| self.store.touch(&id.key));
        Some(all)
    }

    /// Creates the bottom layer, which contains the standard directories.
    fn skeleton(&mut self) -> io::Result<()> {
        let part = self.new_part()?;
        let root = part.sub(DIFF)?;
        standard_directories(&root)?;
        super::surroundings::write_resolver(&root, &mut |_| ())?;
        let key = self.chain.steps.first().cloned();
        match key {
            Some(key) => self.keep(&key, SKELETON, None, false),
            None => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    /// Looks up the cached tools layer for `key`, and returns its saved state and all of its layers. Returns
    /// `None` if existing layers must be replaced.
    pub fn find_tools(&self, key: &Key) -> Option<(serde_json::Value, Below)> {
        let marker = self.store.load(key.as_str()).filter(|_| !self.anew)?;
        let below = self.open(&marker.stack())?;
        Some((marker.state?, below))
    }

    /// Drops the topmost of the `tools` layers. Stops at the first layer that changes the file `database` and
    /// is not in `tools`, or that also contains `persistent_file`. The overlay must be unmounted.
    pub fn leave_out(&mut self, tools: &BTreeSet<String>, database: &str, lasting: &str) {
        let mut out = Vec::new();
        for (nth, (id, root)) in self.below.iter().enumerate().rev() {
            if !root.exists(database) {
                continue;
            }
            if !tools.contains(&id.key) || root.exists(lasting) {
                break;
            }
            out.push(nth);
        }
        for nth in out {
            self.left_out.push(self.below.remove(nth).0.key);
        }
    }

    /// Replaces all lower layers. The overlay must be unmounted.
    pub fn lie_on(&mut self, below: Below) {
        self.below = below;
    }

    /// Mounts the overlay with a new, empty upper directory.
    pub fn mount(&mut self) -> io::Result<Root> {
        let part = self.new_part()?;
        let upper = part.sub(DIFF)?;
        if let Some((_, top)) = self.below.last() {
            resemble(&upper, &top.stat("/")?)?;
        }
        self.upper = Some(upper.stat("/")?);
        part.mkdir("work", 0o700)?;
        let work = part.sub("work")?;
        let lower: Vec<_> = self.below.iter().rev().map(|(_, root)| root.as_fd()).collect();
        let draft = &self.draft.root;
        match draft.mkdir("root", 0o755) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        mount::overlay_volatile(draft, "root", &lower, upper.as_fd(), work.as_fd())?;
        let root = draft.sub("root")?;
        missing_directories(&root)?;
        Ok(root)
    }

    /// Unmounts the overlay, which must have no submounts left.
    pub fn unmount(&self) -> io::Result<()> {
        mount::umount(&self.draft.root, "root")
    }

    /// Creates the staging directory and mounts `work` and `run` in it. Call this once per build.
    pub fn make_stage(&self, project: &Path) -> Result<(), Failure> {
        for dir in ["stage", "stage/work", "stage/run"] {
            let made = self.draft.root.mkdir(dir, 0o755);
            made.at("create directory", self.draft.root.path().join(dir))?;
        }
        super::mounts::stage(&self.stage()?, project)
    }

    /// Opens the staging directory, in which `work` and `run` stay mounted for the whole build.
    pub fn stage(&self) -> Result<Root, Failure> {
        self.draft.root.sub("stage").at("open", self.draft.root.path())
    }

    /// Opens the upper directory, which contains the changes since the last layer.
    pub fn changes(&self) -> io::Result<Root> {
        self.draft.root.sub(self.part().join(DIFF))
    }

    /// Returns whether the upper directory is unchanged since it was created.
    pub fn is_untouched(&self) -> io::Result<bool> {
        let upper = self.changes()?;
        let now = upper.stat("/")?;
        let same = |old: &Stat| (old.mode, old.uid, old.gid) == (now.mode, now.uid, now.gid);
        Ok(self.upper.as_ref().is_some_and(same) && upper.read_dir("/")?.is_empty())
    }

    /// Returns whether the root filesystem contains only the standard directories.
    pub fn is_bare(&self) -> io::Result<bool> {
        let only = self.below.len() == 1
            && self.below.first().map(|(id, _)| id.key.as_str()) == self.chain.steps.first().map(Key::as_str);
        Ok(only && self.is_untouched()?)
    }

    /// Replaces the lower layers with the layers of `image`. Returns `false` without changing anything if the
    /// image has no layers or uses different ID maps.
    pub fn rebase(&mut self, image: &Image, job_ids: &IdMaps) -> bool {
        if !metadata::same_maps(&image.dir, job_ids).unwrap_or(false) {
            return false;
        }
        let Some(below) = of_image::stack(&image.dir).and_then(|ids| self.open(&ids)) else {
            return false;
        };
        self.below = below;
        true
    }

    /// Recomputes the layer key of step `n` after its version digest has become known or has changed.
    pub fn extend(
        &mut self,
        (ids, settings): (&IdMaps, &Settings),
        container: &Container,
        (n, step): (usize, &Step),
        after: &Digest,
    ) {
        self.chain.steps.truncate(n + 1);
        let context = Context {
            ids,
            settings,
            images: &self.images,
        };
        self.chain
            .extend(context, &self.container, container, step, after);
    }

    /// Returns the key of the layer after `done` steps.
    pub fn key(&self, done: usize) -> Option<Key> {
        self.chain.steps.get(done).cloned()
    }

    /// Records in the layer cache that a step changed no files.
    pub fn record(&mut self, key: &Key, title: &str, state: Option<serde_json::Value>) -> io::Result<()> {
        let name = format!("record-{}", self.done);
        self.draft.root.mkdir(&name, 0o755)?;
        let marker = self.marker(key, title, None, state);
        self.store
            .commit(&self.draft, &name, &marker, self.anew)
            .map(drop)
    }

    /// Commits the upper directory as a new top layer. The overlay must be unmounted.
    pub fn commit(&mut self, key: &Key, title: &str, state: Option<serde_json::Value>) -> io::Result<()> {
        self.keep(key, title, state, self.anew)?;
        match self.below.len() > MAX_LAYERS {
            true => self.merge(),
            false => Ok(()),
        }
    }

    fn keep(
        &mut self,
        key: &Key,
        title: &str,
        state: Option<serde_json::Value>,
        anew: bool,
    ) -> io::Result<()> {
        let part = self.draft.root.sub(self.part())?;
        part.remove_all("work")?;
        settle::clamp_after(&part.sub(DIFF)?, self.epoch, self.newest_preserved_time)?;
        let content = Content::of(&part.sub(DIFF)?)?;
        let marker = self.marker(key, title, Some(content), state);
        let kept = self
            .store
            .commit(&self.draft, &self.part.to_string(), &marker, anew)?;
        self.upper = None;
        let ids = kept.stack();
        match kept == marker {
            true => {
                let root = self.store.open_own(&kept.key)?;
                self.below
                    .extend(ids.into_iter().next_back().map(|id| (id, root)));
            }
            // A concurrent build committed this key first. Use its layer, because later builds will find that
            // one.
            false => self.change_to(&ids)?,
        }
        Ok(())
    }

    /// Switches to the layers `ids`. Layers that are already open are reused without being verified again.
    fn change_to(&mut self, ids: &[Id]) -> io::Result<()> {
        let mut before = std::mem::take(&mut self.below);
        for id in ids {
            let root = match before.iter().position(|(known, _)| known == id) {
                Some(at) => before.swap_remove(at).1,
                None => self.store.intact(id).ok_or_else(|| {
                    io::Error::other(
                        "a layer was removed while it was in use; run the build again, and do not \
                         delete cached layers while it runs",
                    )
                })?,
            };
            self.below.push((id.clone(), root));
        }
        Ok(())
    }

    /// Merges all layers into a single layer.
    fn merge(&mut self) -> io::Result<()> {
        let ids = self.ids();
        let key = layers::merged(&ids);
        if let Some(found) = self
            .store
            .load(key.as_str())
            .and_then(|marker| self.open(&marker.stack()))
        {
            self.below = found;
            return Ok(());
        }
        let part = self.new_part()?;
        self.apply(&part.sub(DIFF)?)?;
        self.below = Vec::new();
        let title = format!("{} merged layers", ids.len());
        self.keep(&key, &title, None, false)
    }

    /// Applies all layers, and the uncommitted upper directory if there is one, to `target`. `target` must be
    /// on the same filesystem.
    pub fn apply(&self, target: &Root) -> io::Result<()> {
        let method = layers::method(target);
        for (n, (_, root)) in self.below.iter().enumerate() {
            layers::apply(root, target, n == 0, method)?;
        }
        match self.upper {
            Some(_) => {
                let upper = self.changes()?;
                layers::apply(&upper, target, false, method)
            }
            None => Ok(()),
        }
    }

    /// Returns the IDs of the layers, from bottom to top.
    pub fn ids(&self) -> Vec<Id> {
        self.below.iter().map(|(id, _)| id.clone()).collect()
    }

    /// Returns the keys of the completed steps and dropped layers. The image stores them so that cleanup can
    /// identify the cache entries that it uses.
    pub fn records(&self) -> Vec<String> {
        let done = self.chain.steps.iter().take(self.done + 1);
        let done = done.map(|key| key.to_string());
        done.chain(self.left_out.iter().cloned()).collect()
    }

    /// Returns the layer key of the finished image.
    pub fn finished(&self) -> Key {
        self.chain.finished.clone()
    }

    /// Removes the draft directory. If that fails, the next build removes it.
    pub fn end(self) {
        let remove = || {
            let draft = &self.draft.root;
            for name in ["stage/work", "stage/run"] {
                if draft.exists(name) {
                    mount::umount(draft, name)?;
                }
            }
            self.store.discard(&self.draft)
        };
        if let Err(e) = remove() {
            log::info!("cannot remove {:?}: {e}", self.draft.root.path());
        }
    }

    fn marker(
        &self,
        key: &Key,
        title: &str,
        content: Option<Content>,
        state: Option<serde_json::Value>,
    ) -> Marker {
        Marker {
            key: key.to_string(),
            made: Marker::new_made(),
            container: self.container.clone(),
            step: title.to_string(),
            below: self.ids(),
            content,
            state,
        }
    }

    fn part(&self) -> PathBuf {
        PathBuf::from(self.part.to_string())
    }

    fn new_part(&mut self) -> io::Result<Root> {
        self.part += 1;
        let (draft, name) = (&self.draft.root, self.part());
        draft.mkdir(&name, 0o755)?;
        draft.mkdir(name.join(DIFF), 0o755)?;
        draft.sub(&name)
    }
}

/// Returns the maximum number of steps that may be restored from the cache. This is normally all steps. If
/// project files that the version depends on are missing, it is the steps before the first one that could
/// create them.
fn steps_to_skip(job: &Job) -> usize {
    let setup = &job.config.setup;
    match job.boundaries.len() > setup.len() {
        true => setup.len(),
        false => setup.iter().take_while(|step| step.spares_project()).count(),
    }
}

/// Returns the name and build identifier of each image that the steps refer to.
fn builds(job: &Job) -> Vec<(String, String)> {
    let of = |image: &Image| of_image::build(&image.dir);
    let all = job.images.iter();
    all.map(|(name, image)| (name.clone(), of(image))).collect()
}

/// Creates the standard directories in the empty directory `root`.
pub(super) fn standard_directories(root: &Root) -> io::Result<()> {
    for dir in STANDARD_DIRS {
        root.mkdir(dir, 0o755)?;
    }
    root.chmod("/tmp", 0o1777)?;
    root.mkdir("/etc", 0o755)
}

/// Creates any standard directories that are missing from a base container's image.
fn missing_directories(root: &Root) -> io::Result<()> {
    for dir in STANDARD_DIRS.into_iter().chain(["/etc"]) {
        if root.exists(dir) {
            continue;
        }
        root.mkdir(dir, 0o755)?;
        if dir == "/tmp" {
            root.chmod(dir, 0o1777)?;
        }
    }
    Ok(())
}

/// Copies the mode and owner from `template` to `dir`, so that the root directory keeps the attributes of the
/// top layer.
fn resemble(dir: &Root, like: &Stat) -> io::Result<()> {
    let now = dir.stat("/")?;
    if (now.uid, now.gid) != (like.uid, like.gid) {
        dir.chown("/", like.uid, like.gid)?;
    }
    dir.chmod("/", like.permissions())
}
