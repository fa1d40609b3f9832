//! Runs one container build: prepares an empty root filesystem, runs the steps and finalizes the image. The
//! `run` method forks the builder process, which does the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::sys::stat::{Mode, umask};
use sys::path::ConfinedRootDir;
use sys::process::{self, ChildWaitStatus};
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::ids::ContainerIdMaps;
use vagga_base::sandbox;

use super::builder::ImageBuilder;
use super::dockerfile::git_history;
use super::incremental_copy::tolerates_hard_links;
use super::input_tracking::BuildInputChangeTiming;
use super::release_checkout::MISSING_FILE_HINT;
use super::spare::SpareImage;
use super::timings::BuildTimingLog;
use super::{changed_files, finish};
use crate::config::{VaggaContainerConfig, VaggaProject};
use crate::images::files as image;
use crate::images::version::{ContainerVersionHasher, VersionHashCache};
use crate::storage::{ContainerImage, ProjectStorage, metadata, pulls};

/// Exit code of the builder process if a step fails.
const EXIT_BUILD_FAILED: u8 = 1;

/// The inputs and build directory of one container build. The caller must hold the lock that prevents
/// concurrent builds of the container.
pub(super) struct ContainerBuildJob<'a> {
    pub project: &'a VaggaProject,
    pub storage: &'a ProjectStorage,
    pub ids: &'a ContainerIdMaps,
    pub name: &'a str,
    pub config: &'a VaggaContainerConfig,
    /// The build directory, `.roots/.tmp.NAME`.
    pub dir: &'a Path,
    /// The images of the other containers that this build uses as a base or copies files from, by container
    /// name.
    pub images: BTreeMap<String, ContainerImage>,
    /// The container's version is a running hash of the inputs of its build steps. This list holds the
    /// hasher's state before each step and after the last one. If the inputs of a step are not known yet, the
    /// list ends before that step.
    pub step_digests: Vec<ContainerVersionHasher>,
    /// The cache with which `step_digests` were computed.
    pub version_cache: &'a VersionHashCache,
    /// Whether this is a forced rebuild, which must not reuse results of earlier builds.
    pub force: bool,
    /// Cache keys of the layers that this forced rebuild has already produced for other containers.
    pub rebuilt_layers: BTreeSet<String>,
    /// Whether the result leaves this host.
    pub is_export: bool,
    /// Whether only other builds read the result, so that its layers need not be flattened.
    pub is_stage: bool,
    /// An old image whose directory the build may reuse.
    pub spare: Option<SpareImage>,
    /// Whether the settings allow later builds to take the directory tree of the result.
    pub allows_compaction: bool,
}

impl ContainerBuildJob<'_> {
    /// Runs the build in a child process. The result reports whether the project files changed during the
    /// build, and which of their contents the build read. On failure, the build directory is left in place
    /// for inspection.
    pub(super) fn run(&self) -> Result<BuildInputChangeTiming, VaggaError> {
        let (result_reader, result_writer) = process::pipe().map_err(|e| {
            VaggaError::new(format!(
                "cannot create a pipe: {e}; check the open file limit (`ulimit -n`)"
            ))
        })?;
        let status = sandbox::run(self.ids, || self.builder_main(&result_writer));
        drop(result_writer);
        let (code, reason) = match status {
            Ok(ChildWaitStatus::Exited(0)) => return Ok(BuildInputChangeTiming::receive(result_reader)),
            Ok(ChildWaitStatus::Exited(code)) => (
                exit::LAUNCHER,
                format!("the build process exited with code {code}; see the error above"),
            ),
            Ok(status) => (
                exit::LAUNCHER,
                format!(
                    "the build process was killed by signal {}",
                    status.exit_code().saturating_sub(128)
                ),
            ),
            Err(interrupted) if interrupted.exit > 128 => (interrupted.exit, interrupted.message),
            Err(failure) => return Err(failure),
        };
        let failure =
            VaggaError::new(format!("cannot build container {:?}: {reason}", self.name)).with_exit(code);
        // A private storage is removed when the deployment ends.
        if self.dir.join("root").exists() && !self.storage.is_private {
            Err(failure.with_hint(format!(
                "you can inspect the files of the unfinished build in {:?}",
                self.dir.join("root")
            )))
        } else {
            Err(failure)
        }
    }

    /// Runs in the builder process and returns its exit code.
    fn builder_main(&self, result_writer: &OwnedFd) -> u8 {
        let built = self.build().and_then(|input_state| {
            let sent = result_writer
                .try_clone()
                .and_then(|writer| input_state.send(writer));
            sent.map_err(|e| {
                VaggaError::new(format!(
                    "internal error: the build process cannot send its result to vagga: {e}; please report \
                     this bug"
                ))
            })
        });
        match built {
            Ok(()) => 0,
            Err(_) if sandbox::is_interrupted() => EXIT_BUILD_FAILED,
            Err(e) => {
                common::report!("{}", e.report());
                EXIT_BUILD_FAILED
            }
        }
    }

    fn build(&self) -> Result<BuildInputChangeTiming, VaggaError> {
        umask(Mode::from_bits_truncate(0o022));
        let with_context =
            |context: &str, e: VaggaError| e.with_context(format!("container {:?}: {context}", self.name));
        let mut timings = self
            .prepare()
            .map_err(|e| with_context("cannot prepare the build directory", e))?;
        let mut b =
            ImageBuilder::start(self).map_err(|e| with_context("cannot set up the root file system", e))?;
        timings.mark("Prepare");
        let built = self.run_steps(&mut b, &mut timings, &with_context);
        if built.is_err() {
            if sandbox::is_interrupted() {
                b.progress.clear()
            } else {
                b.progress.fail_step()
            }
            b.save_failed_root(self.dir);
        }
        built
    }

    /// Runs the steps that are not cached, then finalizes the image.
    fn run_steps(
        &self,
        b: &mut ImageBuilder,
        timings: &mut BuildTimingLog,
        with_context: &dyn Fn(&str, VaggaError) -> VaggaError,
    ) -> Result<BuildInputChangeTiming, VaggaError> {
        let total = self.config.setup.len();
        b.progress.skip_cached_steps(b.steps_done());
        for (n, s) in self.config.setup.iter().enumerate() {
            let title = s.describe();
            if n < b.steps_done() {
                timings.mark(&format!("Kept: {title}"));
                continue;
            }
            b.progress.start_step(&title);
            b.update_step_digest(n, s);
            if let Some(copy) = &mut b.release_checkout {
                copy.start_step(s);
            }
            b.later_steps_run_programs = self.config.setup.iter().skip(n + 1).any(|s| s.runs_programs());
            b.may_link_previous_files =
                !self.force && self.config.setup.iter().skip(n).all(tolerates_hard_links);
            s.execute(b)
                .and_then(|()| {
                    if sandbox::is_interrupted() {
                        // Fail if the build was interrupted, even though the step succeeded. The step's program
                        // may have handled the signal and exited with code 0 before it finished its work.
                        Err(VaggaError::new("interrupted"))
                    } else {
                        b.record_history_use(n, s)?;
                        b.commit_step_layer(n, s, &title)
                    }
                })
                .map_err(|e| match b.release_checkout.is_some() && e.hint.is_none() {
                    true => e.with_hint(MISSING_FILE_HINT),
                    false => e,
                })
                .map_err(|e| {
                    let step = format!("step {} of {total}", n + 1);
                    if s.is_source_named_in(&e.message) {
                        with_context(&format!("{step} (!{}) failed", s.name()), e)
                    } else {
                        with_context(&format!("{step} failed: {title}"), e)
                    }
                })?;
            b.progress.finish_step();
            timings.mark(&format!("Step: {title}"));
        }
        let input_state = b.final_input_state(self);
        let has_non_root_owner = finish::finish(b, self.config)
            .and_then(|()| b.flatten_layers(self))
            .map_err(|e| with_context("cannot finalize the image", e))?;
        b.release_checkout.take().map_or(Ok(()), |copy| copy.remove())?;
        let inherited_pulls = self.images.values().map(|image| pulls::read(&image.dir));
        metadata::write_environ(self.dir, &b.state.image_environ)
            .and_then(|()| pulls::write(self.dir, inherited_pulls.chain([b.state.pulls.clone()])))
            .and_then(|()| b.state.startup.write(self.dir))
            .and_then(|()| git_history::save_links(b))
            .and_then(|()| metadata::write_preserved_time(self.dir, b.state.newest_preserved_time))
            .and_then(|()| self.update_file_times())
            .map_err(|e| with_context("cannot finalize the image", e.into()))?;
        self.index(timings)
            .map_err(|e| with_context("cannot index the image", e))?;
        timings.mark("Finish");
        self.write_usage_metadata(has_non_root_owner)
            .map_err(|e| with_context("cannot finalize the image", e))?;
        Ok(input_state)
    }

    fn update_file_times(&self) -> io::Result<()> {
        let epoch = self.project.settings.source_date_epoch;
        changed_files::previous_image(self.storage, self.name, self.config, self.dir)
            .map_or(Ok(()), |previous| {
                changed_files::update_times(self.storage, self.dir, &previous, epoch)
            })
    }

    /// Writes an index of all files in the finished root filesystem to the build directory, if the
    /// `index-all-images` setting is enabled.
    pub(super) fn index(&self, timings: &mut BuildTimingLog) -> Result<(), VaggaError> {
        if !self.project.settings.index_all_images {
            return Ok(());
        }
        common::report!("Indexing container...");
        let root = self.dir.join("root");
        let root = ConfinedRootDir::open(&root).with_path("open", &root)?;
        image::write_index(&root, self.dir).with_path("index", root.path())?;
        timings.mark("Indexing");
        Ok(())
    }

    /// Removes the leftovers of a failed build and creates an empty root directory.
    pub(super) fn prepare(&self) -> Result<BuildTimingLog, VaggaError> {
        match sys::fs::remove_tree(self.dir) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                return Err(VaggaError::io("remove", self.dir, &e));
            }
            _ => {}
        }
        for dir in [self.dir.to_path_buf(), self.dir.join("root")] {
            fs::create_dir(&dir).with_path("create directory", &dir)?;
        }
        metadata::write_maps(self.dir, self.ids).with_path("write the ID maps in", self.dir)?;
        let log: PathBuf = self.dir.join("timings.log");
        BuildTimingLog::start(&log).with_path("write", &log)
    }

    /// Returns whether this build can cache the result of each step as an image layer. Layers must be enabled
    /// in vagga's settings. `step_digests` must also have at least one entry, because the cache keys are
    /// derived from it.
    pub(super) fn uses_layer_cache(&self) -> bool {
        self.project.settings.layers && !self.step_digests.is_empty()
    }

    /// Creates the image's `last_use` file, whose modification time tracks when the image was last used. Also
    /// records whether the image's files belong to more than one user.
    pub(super) fn write_usage_metadata(&self, has_non_root_owner: Option<bool>) -> Result<(), VaggaError> {
        metadata::write_owner_marker(self.dir, self.ids, has_non_root_owner)
            .with_path("record the file owner in", self.dir)?;
        let path = self.dir.join("last_use");
        fs::File::create(&path).map(drop).with_path("write", &path)
    }
}
