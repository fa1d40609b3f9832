//! Determines which images are in use from the configuration, deployment histories, `used-images-list` files,
//! the container records of `lithos_tree`, and running processes.

use std::io;
use std::path::{Path, PathBuf};

use serde_derive::Deserialize;

use super::area::{normal, Area};
use super::held::Held;
use super::retention::{self, Rules};
use crate::cli::output::complain;
use crate::lithos::config::sandboxes::{self, SandboxFile};
use crate::lithos::config::{self, Master, Processes, Sandbox};
use crate::lithos::tree::configuration::last_good;
use crate::lithos::{history, running};
use crate::sys::calendar;

/// The `image` field of an instance's JSON configuration.
#[derive(Deserialize)]
struct Instance {
    image: String,
}

/// The `instance` field of a container record written by `lithos_tree`. It holds the instance configuration
/// as a JSON string.
#[derive(Deserialize)]
struct Record {
    instance: String,
}

/// Host-wide inputs for determining which images are in use.
struct Host<'a> {
    master: Master,
    path: &'a Path,
    rules: Option<&'a Rules>,
    containers: Vec<Container>,
}

/// The image of a container that is running or that `lithos_tree` is going to start.
struct Container {
    sandbox: String,
    /// The image name, or the reason why it cannot be determined.
    image: Result<String, String>,
}

/// Scans all image directories and returns their usage, together with the paths that are protected across
/// sandboxes.
///
/// `path` is the master configuration file. If `rules` is `None`, only current use counts and the deployment
/// history is ignored.
///
/// Fails if a configuration file is unusable. In that case no image may be deleted in any directory.
pub fn areas(path: &Path, rules: Option<&Rules>) -> Result<(Vec<Area>, Held), String> {
    let path = std::path::absolute(path).map_err(|e| format!("{path:?}: {e}"))?;
    let master: Master = config::read(&path).map_err(|e| e.to_string())?;
    let dir = master.sandboxes_dir(&path);
    let files = sandboxes::list(&dir).map_err(|e| format!("cannot list {dir:?}: {e}"))?;
    let mut held = Held::default();
    let containers = containers(&master.runtime_dir, &mut held)?;
    let host = Host {
        master,
        path: &path,
        rules,
        containers,
    };
    let mut areas: Vec<Area> = Vec::new();
    for file in &files {
        let sandbox: Sandbox = config::read(&file.path).map_err(|e| e.to_string())?;
        host.add(area_of(&mut areas, &sandbox), file, &sandbox)?;
        let volumes = sandbox
            .readonly_paths
            .values()
            .chain(sandbox.writable_paths.values());
        volumes.for_each(|volume| held.add_place(volume));
    }
    for area in &mut areas {
        let needed = area.dir.join(crate::image::NEEDED);
        if needed.try_exists().unwrap_or(true) {
            add_list(area, &needed);
        }
        held.add_place(&area.dir);
        area.used
            .iter()
            .for_each(|image| held.add_place(&area.dir.join(image)));
    }
    Ok((areas, held))
}

/// Finds containers from three sources: running processes, the records of `lithos_tree`, and its last good
/// configuration, which can differ from the files on disk.
fn containers(runtime: &Path, held: &mut Held) -> Result<Vec<Container>, String> {
    let snapshot = running::scan(Path::new("/proc")).map_err(|e| format!("cannot read /proc: {e}"))?;
    running::knots(&snapshot).for_each(|pid| held.add_root(pid));
    let of_process = |(sandbox, json): (String, String)| Container {
        image: image(&json).map_err(|e| {
            format!(
                "cannot determine the image of a running container in sandbox {sandbox}: {e}; its \
                 images are kept, so stop or restart that container and run lithos clean again"
            )
        }),
        sandbox,
    };
    let mut all: Vec<Container> = running::instances(&snapshot)
        .into_iter()
        .map(of_process)
        .collect();
    all.extend(records(&runtime.join("knots"))?);
    let known = last_good::read(runtime).map_err(|e| {
        format!(
            "cannot read the last good configuration in {runtime:?}: {e}; images in use cannot be \
             identified without it. If permission is denied, run lithos clean as the supervisor's user; \
             otherwise reload the supervisor to rewrite it"
        )
    })?;
    all.extend(known.iter().filter_map(|(key, entry)| {
        Some(Container {
            sandbox: key.split('/').next()?.to_string(),
            image: image(&entry.instances.first()?.json),
        })
    }));
    let names = all.iter().filter_map(|one| one.image.as_ref().ok());
    // An empty name would match every image.
    let names = names
        .map(|name| normal(Path::new(name)))
        .filter(|name| *name != PathBuf::new());
    held.names.extend(names);
    Ok(all)
}

/// Reads the records of running containers from `dir`, which is in the runtime directory of `lithos_tree`.
fn records(dir: &Path) -> Result<Vec<Container>, String> {
    let mut found = Vec::new();
    for sandbox in entries(dir)? {
        let is_record = |path: &PathBuf| path.extension().is_some_and(|end| end == "json");
        for path in entries(&sandbox)?.into_iter().filter(is_record) {
            let text = match std::fs::read_to_string(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                text => text.map_err(|e| e.to_string()),
            };
            let record = text.and_then(|t| serde_json::from_str::<Record>(&t).map_err(|e| e.to_string()));
            found.push(Container {
                sandbox: sandbox
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned(),
                image: record
                    .and_then(|record| image(&record.instance))
                    .map_err(|e| format!("{path:?}: {e}")),
            });
        }
    }
    Ok(found)
}

fn image(json: &str) -> Result<String, String> {
    let instance: Instance =
        serde_json::from_str(json).map_err(|e| format!("invalid instance configuration: {e}"))?;
    Ok(instance.image)
}

/// Lists the entries of `dir`. A missing directory counts as empty. Error messages include the path.
fn entries(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let listed = match std::fs::read_dir(dir) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Vec::new())
        }
        listed => listed.and_then(|all| all.map(|e| e.map(|e| e.path())).collect()),
    };
    listed.map_err(|e| format!("cannot list {dir:?}: {e}"))
}

/// Returns the entry for the sandbox's image directory, adding it if necessary. Different paths to the same
/// directory share one entry.
fn area_of<'a>(areas: &'a mut Vec<Area>, sandbox: &Sandbox) -> &'a mut Area {
    let dir = sandbox
        .image_dir
        .canonicalize()
        .unwrap_or(sandbox.image_dir.clone());
    let at = areas.iter().position(|a| a.dir == dir).unwrap_or_else(|| {
        areas.push(Area {
            dir,
            levels: sandbox.image_dir_levels,
            ..Area::default()
        });
        areas.len() - 1
    });
    &mut areas[at]
}

impl Host<'_> {
    /// Marks the images that `sandbox` uses in `image_dir`.
    fn add(&self, area: &mut Area, file: &SandboxFile, sandbox: &Sandbox) -> Result<(), String> {
        area.auto_clean.insert(sandbox.auto_clean);
        area.all_levels.insert(sandbox.image_dir_levels);
        area.image_files |= sandbox.image_files;
        let processes = sandbox.processes_file(&file.name, &self.master, self.path);
        match processes.try_exists() {
            Ok(false) => area.missing.push(format!("{processes:?} does not exist")),
            _ => {
                let processes: Processes = config::read(&processes).map_err(|e| e.to_string())?;
                processes.values().for_each(|entry| area.add(&entry.image));
            }
        }
        match (self.rules, &sandbox.used_images_list) {
            (None, _) => {}
            (Some(_), Some(list)) => add_list(area, list),
            (Some(rules), None) => self.add_history(area, &file.name, rules),
        }
        for container in self.containers.iter().filter(|one| one.sandbox == file.name) {
            match &container.image {
                Ok(image) => area.add(image),
                Err(why) => area.trouble.push(why.clone()),
            }
        }
        Ok(())
    }

    fn add_history(&self, area: &mut Area, name: &str, rules: &Rules) {
        let Some(dir) = &self.master.config_log_dir else {
            let why = format!("cannot determine which images sandbox {name} uses; set config-log-dir in the master file, or \
             used-images-list in the sandbox");
            return area.missing.push(why);
        };
        let history = match history::read(dir, name) {
            Ok(history) if history.files.is_empty() => {
                let why = format!("cannot determine which images sandbox {name} uses: it has no deployment history in {dir:?} \
                 and no used-images-list");
                return area.missing.push(why);
            }
            Ok(history) => history,
            Err(e) => {
                return area.trouble.push(format!(
                    "cannot read the deployment history in {dir:?}: {e}; no images are deleted \
                         without it, so check the files in that directory"
                ))
            }
        };
        match retention::select(&history, rules, calendar::now()) {
            Ok(kept) => {
                kept.images.iter().for_each(|image| area.add(image));
                let unneeded = history.files.iter().filter(|n| **n > kept.oldest_file);
                area.unneeded_logs
                    .extend(unneeded.map(|n| dir.join(format!("{name}.log.{n}"))));
            }
            Err((0, line)) => area.trouble.push(format!(
                "{:?}: line {line} is corrupt; fix or delete that line",
                dir.join(format!("{name}.log"))
            )),
            Err((n, line)) => {
                let file = dir.join(format!("{name}.log.{n}"));
                area.trouble.push(format!(
                    "{file:?}: line {line} is corrupt; fix or delete that line"
                ));
            }
        }
    }
}

/// Marks the images in the file `list`, one name per line, as used. Names with the wrong number of path
/// components are reported on stderr and ignored.
fn add_list(area: &mut Area, list: &Path) {
    let text = match std::fs::read_to_string(list) {
        Ok(text) => text,
        Err(e) => {
            return area
                .trouble
                .push(format!("cannot read used-images-list {list:?}: {e}"))
        }
    };
    for name in text.lines().map(str::trim).filter(|l| !l.is_empty()) {
        match normal(Path::new(name)).components().count() == area.levels {
            true => area.add(name),
            false => complain(&format!(
                "{list:?}: ignoring {name:?}: image-dir-levels is {}, so an image name must have that many \
                 path components; correct the name in this file\n",
                area.levels
            )),
        }
    }
}
