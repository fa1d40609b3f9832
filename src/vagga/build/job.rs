//! Runs one container build: prepares an empty root filesystem, runs the steps and finalizes the image. The
//! `run` method forks the builder process, which does the rest.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use nix::sys::stat::{umask, Mode};

use super::basis::Basis;
use super::builder::Builder;
use super::finish;
use super::timings::Timings;
use crate::sys::path::Root;
use crate::sys::process::{self, Status};
use crate::vagga::config::{Container, Project};
use crate::vagga::failure::{exit, Failure, IoContext};
use crate::vagga::ids::IdMaps;
use crate::vagga::image;
use crate::vagga::sandbox;
use crate::vagga::storage::{metadata, Image, Storage};
use crate::vagga::version::Digest;

/// Exit code of the builder process if a step fails.
const FAILED: u8 = 1;

/// The inputs and build directory of one container build. The caller holds the build lock.
pub(super) struct Job<'a> {
    pub project: &'a Project,
    pub storage: &'a Storage,
    pub ids: &'a IdMaps,
    pub name: &'a str,
    pub config: &'a Container,
    /// The build directory, `.roots/.tmp.NAME`.
    pub dir: &'a Path,
    /// Images of the containers that this container is built from, by container name.
    pub images: BTreeMap<String, Image>,
    /// The version digest before each step and after the last one. If the full version is not known yet, only
    /// the digests of the leading steps are present.
    pub boundaries: Vec<Digest>,
    /// Whether this is a forced rebuild, which must not reuse results of earlier builds.
    pub force: bool,
}

impl Job<'_> {
    /// Runs the build in a child process and returns the state of the inputs that it read. On failure, the
    /// build directory is left in place for inspection.
    pub(super) fn run(&self) -> Result<Basis, Failure> {
        let (told, tell) = process::pipe().map_err(|e| {
            Failure::new(format!(
                "cannot create a pipe: {e}; check the open file limit (`ulimit -n`)"
            ))
        })?;
        let ended = sandbox::run(self.ids, || self.work(&tell));
        drop(tell);
        let (code, how) = match ended {
            Ok(Status::Exited(0)) => return Ok(Basis::receive(told)),
            Ok(Status::Exited(code)) => (
                exit::LAUNCHER,
                format!("the build process exited with code {code}"),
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
        let failure = Failure::new(format!("cannot build container {:?}: {how}", self.name)).with_exit(code);
        match self.dir.join("root").exists() {
            true => Err(failure.with_hint(format!(
                "you can inspect the files of the unfinished build in {:?}",
                self.dir.join("root")
            ))),
            false => Err(failure),
        }
    }

    /// Runs in the builder process and returns its exit code.
    fn work(&self, tell: &OwnedFd) -> u8 {
        let built = self.build().and_then(|basis| {
            let told = tell.try_clone().and_then(|tell| basis.send(tell));
            told.map_err(|e| {
                Failure::new(format!(
                    "the build process cannot report the build result: {e}; run the build again"
                ))
            })
        });
        match built {
            Ok(()) => 0,
            Err(_) if sandbox::is_interrupted() => FAILED,
            Err(e) => {
                crate::tell!("{}", e.report());
                FAILED
            }
        }
    }

    fn build(&self) -> Result<Basis, Failure> {
        umask(Mode::from_bits_truncate(0o022));
        let at = |what: &str, e: Failure| e.about(format!("container {:?}: {what}", self.name));
        let mut timings = self
            .prepare()
            .map_err(|e| at("cannot prepare the build directory", e))?;
        let mut b = Builder::start(self).map_err(|e| at("cannot set up the root file system", e))?;
        timings.mark("Prepare");
        let built = self.steps(&mut b, &mut timings, &at);
        if built.is_err() {
            match sandbox::is_interrupted() {
                true => b.progress.clear(),
                false => b.progress.failed(),
            }
            b.salvage(self.dir);
        }
        built
    }

    /// Runs the steps that are not cached, then finalizes the image.
    fn steps(
        &self,
        b: &mut Builder,
        timings: &mut Timings,
        at: &dyn Fn(&str, Failure) -> Failure,
    ) -> Result<Basis, Failure> {
        let total = self.config.setup.len();
        b.progress.skip(b.steps_done());
        for (n, s) in self.config.setup.iter().enumerate() {
            let title = s.describe();
            if n < b.steps_done() {
                timings.mark(&format!("Kept: {title}"));
                continue;
            }
            b.progress.step(&title);
            b.foresee(n, s);
            b.programs_follow = self.config.setup.iter().skip(n + 1).any(|s| s.runs_programs());
            s.carry_out(b)
                .and_then(|()| match sandbox::is_interrupted() {
                    // The step's program may have exited successfully only because it received the interrupt
                    // signal.
                    true => Err(Failure::new("interrupted")),
                    false => b.keep_layer(n, s, &title),
                })
                .map_err(|e| at(&format!("step {} of {total} failed: {title}", n + 1), e))?;
            b.progress.done();
            timings.mark(&format!("Step: {title}"));
        }
        let basis = b.basis(self);
        finish::finish(b, self.config)
            .and_then(|()| b.materialise(self.dir))
            .map_err(|e| at("cannot finalize the image", e))?;
        metadata::write_environ(self.dir, &b.state.image_environ)
            .and_then(|()| b.state.startup.write(self.dir))
            .and_then(|()| metadata::write_preserved_time(self.dir, b.state.newest_preserved_time))
            .map_err(|e| at("cannot finalize the image", e.into()))?;
        self.index(timings).map_err(|e| at("cannot index the image", e))?;
        timings.mark("Finish");
        self.last_use().map_err(|e| at("cannot finalize the image", e))?;
        Ok(basis)
    }

    /// Writes the file index of the finished root filesystem if the `index-all-images` setting is enabled.
    pub(super) fn index(&self, timings: &mut Timings) -> Result<(), Failure> {
        if !self.project.settings.index_all_images {
            return Ok(());
        }
        crate::tell!("Indexing container...");
        let root = self.dir.join("root");
        let root = Root::open(&root).at("open", &root)?;
        image::write_index(&root, self.dir).at("index", root.path())?;
        timings.mark("Indexing");
        Ok(())
    }

    /// Removes the leftovers of a failed build and creates an empty root directory.
    pub(super) fn prepare(&self) -> Result<Timings, Failure> {
        match crate::sys::fs::remove_tree(self.dir) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(Failure::io("remove", self.dir, &e)),
            _ => {}
        }
        for dir in [self.dir.to_path_buf(), self.dir.join("root")] {
            fs::create_dir(&dir).at("create directory", &dir)?;
        }
        metadata::write_maps(self.dir, self.ids).at("write the ID maps in", self.dir)?;
        let log: PathBuf = self.dir.join("timings.log");
        Timings::start(&log).at("write", &log)
    }

    /// Returns whether this build can cache layers. This requires that layers are enabled in the settings and
    /// that at least the initial version digest is known.
    pub(super) fn keeps_layers(&self) -> bool {
        self.project.settings.layers && !self.boundaries.is_empty()
    }

    /// Creates the `last_use` file, whose modification time tracks when the image was last used. Also records
    /// whether the image has files with several owners.
    pub(super) fn last_use(&self) -> Result<(), Failure> {
        metadata::write_owner(self.dir, self.ids).at("record the file owner in", self.dir)?;
        let path = self.dir.join("last_use");
        fs::File::create(&path).map(drop).at("write", &path)
    }
}
