//! Produces the root directories of images from layers: by flattening, by updating a spare, or by mounting.

use std::os::fd::AsFd;
use std::path::Path;
use std::time::SystemTime;
use std::{fs, io, thread};

use sys::mount;
use sys::path::ConfinedRootDir;
use vagga_base::failure::IoErrorContextExt;

use super::{BuildOverlayLayerStack, copy_mode_and_owner};
use crate::config::{SetupStep, references};
use crate::dockerfile::instruction::DockerfileOperation;
use crate::images::build::incremental_copy::tolerates_hard_links;
use crate::images::build::job::ContainerBuildJob;
use crate::images::build::mounted_sources::project_mounts;
use crate::images::build::spare::{self, SpareImage};
use crate::images::layers::{self, BuildLayerId, image_layers};
use crate::storage::ContainerImage;
use crate::storage::metadata::{self, ImageFlag, ImageVerification};

/// A smaller image gets a new directory tree in a few milliseconds, so its old versions keep theirs.
const MIN_COMPACTABLE_ENTRIES: u64 = 1000;

impl BuildOverlayLayerStack {
    /// Flattens all layers into the empty directory `target`, including the uncommitted upper directory if
    /// there is one. `target` must be on the same filesystem as the layers. Returns whether an entry has an
    /// owner other than root.
    pub fn apply(&self, target: &ConfinedRootDir) -> io::Result<bool> {
        let upper = self.upper.map(|_| self.changes()).transpose()?;
        layers::flatten(
            self.lower_layers.iter().map(|(_, root)| root).chain(&upper),
            target,
        )
    }

    /// Writes the root directory and the layer list of the image that `job` builds. All layers must be
    /// committed. Returns whether an entry has an owner other than root.
    pub fn write_image(&self, job: &ContainerBuildJob) -> io::Result<bool> {
        let spare = job.spare.as_ref();
        let is_compactable =
            job.allows_compaction && !job.is_stage && self.count_entries() >= MIN_COMPACTABLE_ENTRIES;
        let has_non_root_owner = if job.is_stage {
            ImageFlag::LayersOnly.set(job.dir)?;
            spare.map(|spare| spare.move_into(job.dir)).transpose()?;
            // The owners are unknown, so a copy of the storage directory must not be trusted.
            true
        } else if is_compactable && needs_first_spare(job) {
            self.write_root_and_spare(job)?
        } else {
            self.write_root(job.dir, spare)?
        };
        if is_compactable {
            ImageFlag::Compactable.set(job.dir)?;
        }
        let inherited = spare.and_then(|spare| spare.verification);
        if inherited.is_some() {
            ImageFlag::Unchecked.set(job.dir)?;
        }
        inherited
            .unwrap_or(ImageVerification(SystemTime::now()))
            .write(job.dir)?;
        image_layers::write(job.dir, &self.ids(), &self.used_keys())?;
        Ok(has_non_root_owner)
    }

    fn count_entries(&self) -> u64 {
        let contents = self
            .lower_layers
            .iter()
            .filter_map(|(id, _)| self.store.load(&id.key)?.content);
        contents.fold(0, |sum, content| sum.saturating_add(content.entries))
    }

    /// Flattens the layers into the image, and on a second thread into a spare for the first rebuild.
    fn write_root_and_spare(&self, job: &ContainerBuildJob) -> io::Result<bool> {
        let dir = job.dir.join("spare");
        let (lower, ids, maps) = (&self.lower_layers, self.ids(), job.ids);
        let write_spare = || {
            fs::create_dir_all(dir.join("root"))?;
            let root = ConfinedRootDir::open(dir.join("root"))?;
            let has_non_root_owner = layers::flatten(lower.iter().map(|(_, root)| root), &root)?;
            metadata::write_owner_marker(&dir, maps, Some(has_non_root_owner))?;
            ConfinedRootDir::open(&dir)?.create("last_use", 0o644)?;
            ImageVerification(SystemTime::now()).write(&dir)?;
            ImageFlag::Compactable.set(&dir)?;
            image_layers::write(&dir, &ids, &[])
        };
        let (image, written) = thread::scope(|scope| {
            let writer = thread::Builder::new().spawn_scoped(scope, write_spare);
            let image = self.write_root(job.dir, None);
            (
                image,
                writer.and_then(|writer| writer.join().unwrap_or(Err(io::ErrorKind::Other.into()))),
            )
        });
        let has_non_root_owner = image?;
        if let Err(e) = self.unshare_for_rebuild(job) {
            log::info!("cannot copy the layers for the first rebuild: {e}");
        }
        let stored = written
            .and_then(|()| metadata::write_maps(&dir, maps))
            .with_path("write", &dir);
        if let Err(e) = stored.and_then(|()| spare::retire(job.storage, job.name, &dir)) {
            log::info!("cannot prepare a directory for the first rebuild: {e}");
            ConfinedRootDir::open(job.dir)?.remove_all("spare")?;
        }
        Ok(has_non_root_owner)
    }

    /// Makes the copies of layers that the rebuild after an edit will run programs on, so that it need not wait for them.
    fn unshare_for_rebuild(&self, job: &ContainerBuildJob) -> io::Result<()> {
        let setup = &job.config.setup;
        let runs_programs = |first: &usize| !setup.iter().skip(*first).all(tolerates_hard_links);
        let first_rebuilt = setup.iter().rposition(copies_files).filter(runs_programs);
        let last_cached = first_rebuilt.and_then(|done| self.store.load(self.key(done)?.as_str()));
        if let Some(layer) = last_cached.filter(|_| is_rebuilt_after_edits(job)) {
            for (index, id) in layer.stack().iter().enumerate() {
                self.open_unshared(index, id)?;
            }
        }
        Ok(())
    }

    /// Fills `dir/root` like `apply`, but starts from the files of `spare` if possible.
    fn write_root(&self, dir: &Path, spare: Option<&SpareImage>) -> io::Result<bool> {
        match spare.map_or(Ok(None), |spare| self.update_spare(dir, spare)) {
            Ok(Some(has_non_root_owner)) => return Ok(has_non_root_owner),
            Ok(None) => {}
            Err(e) => {
                log::info!("cannot reuse the files of an old image: {e}");
                let dir = ConfinedRootDir::open(dir)?;
                dir.remove_all("root")?;
                dir.mkdir("root", 0o755)?;
            }
        }
        self.apply(&ConfinedRootDir::open(dir.join("root"))?)
    }

    fn update_spare(&self, dir: &Path, spare: &SpareImage) -> io::Result<Option<bool>> {
        let Some(had_non_root_owner) = spare.move_into(dir)? else {
            return Ok(None);
        };
        let root = ConfinedRootDir::open(dir.join("root"))?;
        let old = spare.verified_layers().and_then(|ids| self.open_existing(ids));
        let new = self.lower_layers.iter().map(|(_, root)| root.try_clone());
        let new: Vec<_> = new.collect::<io::Result<_>>()?;
        let has_non_root_owner = layers::update(&root, old.as_deref(), &new, layers::copy_method(&root))?;
        Ok(Some(has_non_root_owner || had_non_root_owner && old.is_some()))
    }

    /// Mounts the layers of `image` on its empty root directory. Only the builder process sees the mount.
    pub fn mount_image(&self, image: &ContainerImage) -> io::Result<()> {
        let layers = image_layers::stack(&image.dir).and_then(|ids| self.open_existing(&ids));
        let layers = layers.ok_or(io::ErrorKind::NotFound)?;
        let scratch_dir = |name: &str| {
            let path = Path::new("images").join(&image.name).join(name);
            self.draft.root.mkdir_all(&path, 0o755)?;
            self.draft.root.subroot(&path)
        };
        let (upper, work) = (scratch_dir("upper")?, scratch_dir("work")?);
        if let Some(top) = layers.last() {
            copy_mode_and_owner(&upper, &top.stat("/")?)?;
        }
        let lower: Vec<_> = layers.iter().rev().map(AsFd::as_fd).collect();
        let dir = ConfinedRootDir::open(&image.dir)?;
        mount::overlay_volatile(&dir, "root", &lower, upper.as_fd(), work.as_fd())
    }

    fn open_existing(&self, ids: &[BuildLayerId]) -> Option<Vec<ConfinedRootDir>> {
        ids.iter().map(|id| self.store.open_existing(id)).collect()
    }
}

/// Returns whether `job` is the first build of a container that copies files, which an edit will soon rebuild.
fn needs_first_spare(job: &ContainerBuildJob) -> bool {
    job.spare.is_none()
        && crate::images::build::spare::image_dirs(job.storage, job.name).is_empty()
        && job.config.setup.iter().any(copies_files)
}

fn copies_files(step: &SetupStep) -> bool {
    match step {
        SetupStep::Instruction(step) => matches!(step.op, DockerfileOperation::Copy(_)),
        step => matches!(step, SetupStep::Copy(_)),
    }
}

/// A service that mounts its source keeps its image, and exports are often built in a temporary checkout.
fn is_rebuilt_after_edits(job: &ContainerBuildJob) -> bool {
    let mut users =
        references::processes(&job.project.config).filter(|process| process.container == job.name);
    !job.is_export && users.all(|process| project_mounts(process).next().is_none())
}
