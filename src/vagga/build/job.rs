//! One build: prepares an empty root, runs the steps, finishes the image. Everything but [`Job::run`] happens
//! in the builder's process.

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

/// Exit code of the builder when a step failed.
const FAILED: u8 = 1;

/// What is built where, under whose lock we are.
pub(super) struct Job<'a> {
    pub project: &'a Project,
    pub storage: &'a Storage,
    pub ids: &'a IdMaps,
    pub name: &'a str,
    pub config: &'a Container,
    /// The build directory, `.roots/.tmp.NAME`.
    pub dir: &'a Path,
    /// Images of the containers this one is built from.
    pub images: BTreeMap<String, Image>,
    /// The version's digest before every step and after the last one; before the first steps only while the
    /// version is not known.
    pub boundaries: Vec<Digest>,
    /// Nothing of earlier builds may be used.
    pub force: bool,
}

impl Job<'_> {
    /// Builds in a process of its own; returns what the image is made of. On failure the directory stays as it
    /// is.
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

    /// The builder's process; returns its exit code.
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

    /// Runs the steps that are not done yet and finishes the image.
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
                    // Its program may have ended well because it was asked to end.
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

    /// Makes the index of the finished root, if the settings want one.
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

    /// Wipes what a failed build left and makes an empty directory for the root.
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

    /// True when layers may be kept: not when the configuration forbids it, nor when it is not known what
    /// even the first one would depend on.
    pub(super) fn keeps_layers(&self) -> bool {
        self.project.settings.layers && !self.boundaries.is_empty()
    }

    /// Notes when the image was made; its modification time is the last use. And whether it has files of several users.
    pub(super) fn last_use(&self) -> Result<(), Failure> {
        metadata::write_owner(self.dir, self.ids).at("record the file owner in", self.dir)?;
        let path = self.dir.join("last_use");
        fs::File::create(&path).map(drop).at("write", &path)
    }
}
