//! Implements `_to_lithos`, which exports a development container for lithos.
//!
//! The export consists of an image directory that includes the process configurations, and the files that a
//! node needs to run it:
//!
//! ```text
//! DIR/images/NAME.ID/       the image, owned according to the container's ID maps,
//!                           with /config/PROCESS.yaml for each process
//! DIR/sandboxes/NAME.yaml   the allowed IDs, ports and paths
//! DIR/processes/NAME.yaml   the processes to run
//! DIR/.gitignore …          ignore files for tools that scan the project
//! ```
//!
//! ID is a hash of the image's content (see [`crate::image::description`]). Changing an argument therefore
//! produces a new image, which lithos starts. The same content always gets the same name.
//!
//! An export never overwrites existing files and leaves nothing behind if it fails.

mod filling;
mod image_volumes;
mod processes;
#[cfg(test)]
mod schema_tests;
mod times;
mod tmpfs;
mod translate;
mod yaml;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use translate::{processes_file, translate, Input, Kind, Output, Process, CONFIG_DIR};

use super::build::{self, settle};
use super::config::command::CommandInfo;
use super::config::{Container, Project};
use super::failure::Failure;
use super::ids::{self, IdMaps};
use super::options::BuildMode;
use super::program::Program;
use super::run::decide::environ::DEFAULT_PATH;
use super::run::decide::environ_file;
use super::run::decide::of_image;
use super::sandbox;
use super::storage::{metadata, Image, Storage};
use crate::image::scan::describe;
use crate::sys::fs::{copy_tree, remove_tree, CopyOptions};
use crate::sys::namespace::IdMap;
use crate::sys::path::Root;
use crate::sys::process::{self, Status};

/// Maximum size of an `environ-file`.
const MAX_ENVIRON: u64 = 1 << 20;

/// Names and contents of the files that make git, search tools and pytest ignore the export directory.
///
/// An image contains thousands of files that are not part of the project, including Python tests.
const PASSED_BY: [(&str, &str); 3] = [
    (".gitignore", "*\n"),
    (".ignore", "*\n"),
    ("conftest.py", "collect_ignore_glob = [\"*\"]\n"),
];

/// The result of exporting a container for lithos.
pub struct Exported {
    /// Path of the exported image directory.
    pub image: PathBuf,
    /// The ID maps under which the whole export is readable and has the file owners that its containers see.
    pub ids: IdMaps,
    /// Path of each daemon's container configuration file inside the image, by process name.
    pub daemons: BTreeMap<String, String>,
    /// Names of the services that run to completion. Nothing starts them in production.
    pub jobs: Vec<String>,
    /// One-line warnings about behavior that differs in production.
    pub notes: Vec<String>,
}

/// Builds the container `name` if necessary and exports it into the new directory `dir`.
///
/// `selected` lists the processes to export. An empty list selects all of them. Errors have exit code 121 and
/// name the affected file or process.
pub fn export(
    project: &Project,
    storage: &Storage,
    name: &str,
    chosen: &[String],
    dir: &Path,
    mode: BuildMode,
) -> Result<Exported, Failure> {
    let container = project
        .config
        .containers
        .get(name)
        .ok_or_else(|| fail(format!("container {name:?} not found")))?;
    must_be_new(dir)?;
    let (found, mut notes) = processes::find(&project.config, name, chosen)?;
    let image = build::ensure(project, storage, name, mode, false)?;
    let _held = storage.use_image(&image);
    let ids = ids::maps_for(&container.uids, &container.gids)?;
    let root = Root::open(image.root()).map_err(|e| fail(format!("{:?}: {e}", image.root())))?;
    let environ = base_environ(&image, &root, container)?;
    let said = found.iter().map(|one| {
        let (mut info, _) = of_image::said(one.info, &image, &ids, &[]).map_err(|e| e.about(&one.name))?;
        let warnings = image_volumes::add_volumes(one, &mut info, container, &image, &ids)?;
        notes.extend(warnings.iter().map(|text| format!("{}: {text}", one.name)));
        Ok(info)
    });
    let said: Vec<CommandInfo> = said.collect::<Result<_, Failure>>()?;
    let line = |name: &str, info: &CommandInfo| argv(name, container, info, &environ, &root);
    let processes = with_fillings((project, container, &root), &found, &said, &line, &mut notes)?;
    let output = translate(&Input {
        name,
        container,
        environ,
        ids: &ids,
        can_populate_tmpfs: tmpfs::can_populate(&root),
        processes,
    });
    let epoch = project.settings.source_date_epoch;
    let export = Export {
        name,
        image: &image,
        output: &output,
        ids: &ids,
        epoch,
    };
    let image = dir.join("images").join(export.write(dir)?);
    notes.extend_from_slice(&output.notes);
    Ok(Exported {
        image,
        ids,
        daemons: daemons(&output),
        jobs: processes::jobs(&found),
        notes: joined(notes),
    })
}

/// Builds the processes to export. Each command line comes from `build_argv` and is prefixed with the init
/// commands of the process's volumes.
fn with_fillings<'a>(
    (project, container, root): (&Project, &Container, &Root),
    found: &[processes::Found<'a>],
    said: &'a [CommandInfo],
    line: &impl Fn(&str, &CommandInfo) -> Result<Vec<String>, Failure>,
    notes: &mut Vec<String>,
) -> Result<Vec<Process<'a>>, Failure> {
    let has_daemon = found.iter().any(|one| one.kind == Kind::Daemon);
    let mut processes = Vec::new();
    for (one, info) in found.iter().zip(said) {
        let line = |info: &CommandInfo| line(&one.name, info);
        let mut fillings = Vec::new();
        for filler in filling::fillers(&project.config, container, info, root) {
            match (one.kind, filler.info) {
                (Kind::Daemon, Some(what)) => fillings.push((filler.point, line(what)?)),
                (Kind::Command, _) if has_daemon || filler.command == one.name => {}
                _ => notes.push(format!(
                    "{}: volume {}: the init command {} is not run automatically; initialize the volume \
                     before the first start",
                    one.name,
                    filler.point.display(),
                    filler.command
                )),
            }
        }
        processes.push(Process {
            name: one.name.clone(),
            kind: one.kind,
            info,
            group: one.group,
            argv: filling::after(&fillings, line(info)?),
        });
    }
    Ok(processes)
}

fn daemons(output: &Output) -> BTreeMap<String, String> {
    let daemons = output.entries.iter().filter(|(_, kind)| *kind == Kind::Daemon);
    daemons
        .map(|(name, _)| (name.clone(), format!("{CONFIG_DIR}/{name}.yaml")))
        .collect()
}

fn must_be_new(dir: &Path) -> Result<(), Failure> {
    match fs::symlink_metadata(dir) {
        Ok(_) => {
            let why = format!("{} already exists", dir.display());
            Err(fail(why).with_hint("choose another directory with -o"))
        }
        Err(_) => Ok(()),
    }
}

/// Merges notes that have the same text into one line of the form `A, B: text`.
fn joined(notes: Vec<String>) -> Vec<String> {
    let mut all: Vec<(String, String)> = Vec::new();
    for note in notes {
        let (who, what) = note.split_once(": ").unwrap_or(("", &note));
        match all.iter_mut().find(|(_, known)| known == what) {
            Some((names, _)) => *names += &format!(", {who}"),
            None => all.push((who.to_owned(), what.to_owned())),
        }
    }
    all.into_iter()
        .map(|(who, what)| format!("{who}: {what}"))
        .collect()
}

/// Returns the base environment: the default `PATH`, the image's variables and the `environ-file`. The
/// `environ` settings override it.
fn base_environ(
    image: &Image,
    root: &Root,
    container: &Container,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut environ = BTreeMap::from([("PATH".to_owned(), DEFAULT_PATH.to_owned())]);
    let of_image = metadata::read_environ(&image.dir).map_err(|e| fail(format!("{:?}: {e}", image.dir)))?;
    environ.extend(of_image);
    if let Some(path) = &container.environ_file {
        let about = |why: &dyn std::fmt::Display| fail(format!("environ-file {}: {why}", path.display()));
        let mut text = Vec::new();
        root.open_read(path)
            .and_then(|file| io::Read::read_to_end(&mut io::Read::take(file, MAX_ENVIRON), &mut text))
            .map_err(|e| about(&e))?;
        let found =
            environ_file::parse(&text).map_err(|(line, why)| about(&format!("line {line}: {why}")))?;
        for (name, value) in found {
            environ.insert(utf8(name)?, utf8(value)?);
        }
    }
    Ok(environ)
}

fn utf8(text: OsString) -> Result<String, Failure> {
    text.into_string().map_err(|text| {
        fail(format!(
            "cannot export {text:?}: lithos configuration must be valid UTF-8"
        ))
    })
}

/// Returns the command line with the program resolved to an absolute path, because lithos does not search
/// `PATH`.
fn argv(
    process: &str,
    container: &Container,
    info: &CommandInfo,
    environ: &BTreeMap<String, String>,
    root: &Root,
) -> Result<Vec<String>, Failure> {
    let program = Program::new(&info.run, &container.default_shell, &[]);
    let mut argv: Vec<String> = program.argv.into_iter().map(utf8).collect::<Result<_, _>>()?;
    let variable = |name: &str| {
        let layers = [&info.environ, &container.environ, environ];
        layers.iter().find_map(|layer| layer.get(name).cloned())
    };
    if let Some(name) = argv.first_mut().filter(|_| program.search) {
        let path = variable("PATH").unwrap_or_default();
        let found = path
            .split(':')
            .filter(|dir| dir.starts_with('/'))
            .find_map(|dir| {
                let candidate = Path::new(dir).join(&*name);
                root.stat(&candidate)
                    .is_ok_and(|s| s.mode & 0o111 != 0)
                    .then_some(candidate)
            });
        *name = found
            .ok_or_else(|| {
                fail(format!(
                    "{process}: program {name:?} not found in the image's PATH ({path})"
                ))
            })?
            .display()
            .to_string();
    }
    Ok(argv)
}

/// Returns the temporary directory in which the export is written before it is renamed to `dir`.
fn unfinished(dir: &Path) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!(".tmp.{name}.{}", std::process::id()))
}

/// Writes the image and the configuration files of an export.
struct Export<'a> {
    /// Name of the container.
    name: &'a str,
    image: &'a Image,
    output: &'a Output,
    ids: &'a IdMaps,
    /// Upper limit for file modification times, so that the image content does not depend on the time of the
    /// export.
    epoch: i64,
}

impl Export<'_> {
    /// Writes the export to `dir` atomically and returns the name of the image.
    fn write(&self, dir: &Path) -> Result<String, Failure> {
        let unfinished = unfinished(dir);
        let result = self.write_into(&unfinished).and_then(|name| {
            fs::rename(&unfinished, dir)
                .map(|()| name)
                .map_err(|e| about(dir, &e))
        });
        if result.is_err() {
            let _ = super::clean::remove_trees(std::slice::from_ref(&unfinished));
            let _ = remove_tree(&unfinished);
        }
        result
    }

    fn write_into(&self, dir: &Path) -> Result<String, Failure> {
        let images = dir.join("images");
        let unnamed = images.join(self.name);
        for sub in [&unnamed, &dir.join("sandboxes"), &dir.join("processes")] {
            fs::create_dir_all(sub).map_err(|e| about(sub, &e))?;
        }
        for (file, text) in PASSED_BY {
            let path = dir.join(file);
            fs::write(&path, text).map_err(|e| about(&path, &e))?;
        }
        let name = format!("{}.{}", self.name, self.write_image(&unnamed)?);
        let named = images.join(&name);
        fs::rename(&unnamed, &named).map_err(|e| about(&named, &e))?;
        let processes = processes_file(&self.output.entries, &name);
        for (sub, text) in [("sandboxes", &self.output.sandbox), ("processes", &processes)] {
            let path = dir.join(sub).join(format!("{}.yaml", self.name));
            fs::write(&path, text).map_err(|e| about(&path, &e))?;
        }
        Ok(name)
    }

    /// Writes the image into `target` and returns its short content ID, which becomes the suffix of the image
    /// name.
    fn write_image(&self, target: &Path) -> Result<String, Failure> {
        let (read, write) = process::pipe().map_err(|e| {
            fail(format!(
                "cannot create a pipe: {e}; check the open file limit (`ulimit -n`)"
            ))
        })?;
        let mut write = fs::File::from(write);
        let status = sandbox::run(self.ids, || {
            match self.fill(target).and_then(|id| write.write_all(id.as_bytes())) {
                Ok(()) => 0,
                Err(e) => {
                    crate::tell!("{}: {e}", target.display());
                    1
                }
            }
        })?;
        drop(write);
        let mut id = String::new();
        match status {
            Status::Exited(0) if fs::File::from(read).read_to_string(&mut id).is_ok() => Ok(id),
            _ => Err(fail(format!(
                "cannot copy the image of container {:?}; see the error above",
                self.name
            ))),
        }
    }

    /// Copies the image to `target`, adds the process configurations and mount points, and returns the short
    /// content ID. Runs as the container's root user.
    fn fill(&self, target: &Path) -> io::Result<String> {
        let (from, to) = (Root::open(self.image.root())?, Root::open(target)?);
        let options = CopyOptions {
            take_over_directories: true,
            tolerate_owner: true,
            ..CopyOptions::default()
        };
        copy_tree(&from, "/", &to, "/", &options)?;
        to.mkdir_all(CONFIG_DIR, 0o755)?;
        for (process, text) in &self.output.configs {
            let path = Path::new(CONFIG_DIR).join(format!("{process}.yaml"));
            if to.exists(&path) {
                return Err(io::Error::other(format!(
                    "the image already contains the file {}, where vagga writes the lithos \
                         configuration; remove it from the image",
                    path.display()
                )));
            }
            to.create_new(&path, 0o644)?.write_all(text.as_bytes())?;
        }
        for path in &self.output.mount_points {
            to.mkdir_all(path, 0o755)?;
        }
        settle::clamp(&to, self.epoch)?;
        times::tell_versions_apart(&to, self.epoch)?;
        let outside = |map: &IdMap, id| map.to_outside(id).unwrap_or(id);
        let owner = |uid, gid| (outside(&self.ids.uid, uid), outside(&self.ids.gid, gid));
        Ok(describe(&to, &owner)?.short_id())
    }
}

fn about(path: &Path, e: &io::Error) -> Failure {
    fail(format!("{}: {e}", path.display()))
}

fn fail(message: String) -> Failure {
    Failure::new(message)
}
