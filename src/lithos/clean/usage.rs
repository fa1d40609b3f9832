//! Determines which images are in use. The sources are the configuration files, the deployment histories, the
//! files named by the `used-images-list` setting, the records that `lithos_tree` keeps of running containers,
//! and the running processes.

use std::io;
use std::path::{Path, PathBuf};

use common::cli::output::print_stderr;
use serde_derive::Deserialize;
use sys::calendar;
use sys::path::ConfinedRootDir;

use super::flags::ImageRetentionPolicy;
use super::image_dir::{ImageDirKeepList, normalize_name};
use super::protected::CleanupProtectedPaths;
use super::retention;
use crate::config::sandboxes::{self, SandboxConfigFileRef};
use crate::config::{self, LithosMasterConfig, ProcessesFileConfig, SandboxConfig};
use crate::image::base::base_image_name;
use crate::tree::configuration::last_good;
use crate::{history, running};

/// The `image` field of the JSON configuration of a container instance.
#[derive(Deserialize)]
struct InstanceJsonImageField {
    image: String,
}

/// The `instance` field of a container record written by `lithos_tree`. It holds the instance configuration
/// as a JSON string.
#[derive(Deserialize)]
struct ContainerRecordInstanceField {
    instance: String,
}

/// Host-wide inputs for determining which images are in use.
struct InUseImageFinder<'a> {
    master: LithosMasterConfig,
    path: &'a Path,
    rules: Option<&'a ImageRetentionPolicy>,
    containers: Vec<ContainerImageRef>,
}

/// The image of a container that is running or that `lithos_tree` is going to start.
struct ContainerImageRef {
    sandbox: String,
    /// The image name, or the reason why it cannot be determined.
    image: Result<String, String>,
}

/// Scans all image directories. Returns the images in use in each directory, and the paths that must not be
/// deleted from any directory.
///
/// `path` is the path of `master.yaml`. If `rules` is `None`, only images that are currently in use count,
/// and the deployment history is ignored.
///
/// Fails if a configuration file is unusable. In that case no image may be deleted in any directory.
pub fn scan_image_dirs(
    path: &Path,
    rules: Option<&ImageRetentionPolicy>,
) -> Result<(Vec<ImageDirKeepList>, CleanupProtectedPaths), String> {
    let path = std::path::absolute(path).map_err(|e| format!("cannot resolve the path {path:?}: {e}"))?;
    let master: LithosMasterConfig = config::read(&path).map_err(|e| e.to_string())?;
    let dir = master.sandboxes_dir(&path);
    let files = sandboxes::list(&dir).map_err(|e| format!("cannot list {dir:?}: {e}"))?;
    let mut protected = CleanupProtectedPaths::default();
    let containers = find_containers(&master.runtime_dir, &mut protected)?;
    let host = InUseImageFinder {
        master,
        path: &path,
        rules,
        containers,
    };
    let mut image_dirs: Vec<ImageDirKeepList> = Vec::new();
    for file in &files {
        let sandbox: SandboxConfig = config::read(&file.path).map_err(|e| e.to_string())?;
        host.add_sandbox(
            find_or_insert_image_dir(&mut image_dirs, &sandbox),
            file,
            &sandbox,
        )?;
        let volumes = sandbox
            .readonly_paths
            .values()
            .chain(sandbox.writable_paths.values());
        volumes.for_each(|volume| protected.add_path(volume));
    }
    for image_dir in &mut image_dirs {
        let needed = image_dir.dir.join(common::image::NEEDED_IMAGES_FILE);
        if needed.try_exists().unwrap_or(true) {
            add_list(image_dir, &needed);
        }
        let base_of = |image: &PathBuf| {
            base_image_name(&ConfinedRootDir::open(image_dir.dir.join(image)).ok()?, image).ok()?
        };
        let base_images: Vec<PathBuf> = image_dir.used.iter().filter_map(base_of).collect();
        image_dir.used.extend(base_images);
        protected.add_path(&image_dir.dir);
        image_dir
            .used
            .iter()
            .for_each(|image| protected.add_path(&image_dir.dir.join(image)));
    }
    Ok((image_dirs, protected))
}

/// Finds the containers that are running or about to start. The sources are the running processes, the
/// records that `lithos_tree` keeps of its containers, and the last valid configuration that `lithos_tree`
/// saved. That saved configuration can differ from the current configuration files.
fn find_containers(
    runtime: &Path,
    protected: &mut CleanupProtectedPaths,
) -> Result<Vec<ContainerImageRef>, String> {
    let snapshot = running::scan(Path::new("/proc"))
        .map_err(|e| format!("cannot read /proc: {e}; check that /proc is mounted"))?;
    running::knot_pids(&snapshot).for_each(|pid| protected.add_root(pid));
    let from_process = |(sandbox, json): (String, String)| ContainerImageRef {
        image: parse_image_name(&json).map_err(|e| {
            format!(
                "cannot determine the image of a running container in sandbox {sandbox}: {e}; to clean up \
                 the images of this sandbox, restart its containers and run `lithos clean` again"
            )
        }),
        sandbox,
    };
    let mut all: Vec<ContainerImageRef> = running::instances(&snapshot)
        .into_iter()
        .map(from_process)
        .collect();
    all.extend(read_records(&runtime.join("knots"))?);
    let last_good_entries = last_good::read(runtime).map_err(|e| {
        format!(
            "cannot read the list of images in use from {runtime:?}: {e}; run `lithos clean` as root, or \
             run `systemctl reload lithos` to save the list again"
        )
    })?;
    all.extend(last_good_entries.iter().filter_map(|(key, entry)| {
        Some(ContainerImageRef {
            sandbox: key.split('/').next()?.to_string(),
            image: parse_image_name(&entry.instances.first()?.json),
        })
    }));
    let names = all.iter().filter_map(|container| container.image.as_ref().ok());
    // Drop empty image names, because an empty path is a prefix of every image path and would protect all
    // images.
    let names = names
        .map(|name| normalize_name(Path::new(name)))
        .filter(|name| *name != PathBuf::new());
    protected.names.extend(names);
    Ok(all)
}

/// Reads the records of running containers from `dir`, which is in the runtime directory of `lithos_tree`.
fn read_records(dir: &Path) -> Result<Vec<ContainerImageRef>, String> {
    let mut found = Vec::new();
    for sandbox in list_dir(dir)? {
        let is_record = |path: &PathBuf| path.extension().is_some_and(|end| end == "json");
        for path in list_dir(&sandbox)?.into_iter().filter(is_record) {
            let text = match std::fs::read_to_string(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                text => text.map_err(|e| e.to_string()),
            };
            let record = text.and_then(|t| {
                serde_json::from_str::<ContainerRecordInstanceField>(&t).map_err(|e| e.to_string())
            });
            found.push(ContainerImageRef {
                sandbox: sandbox
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned(),
                image: record
                    .and_then(|record| parse_image_name(&record.instance))
                    .map_err(|e| format!("{path:?}: {e}")),
            });
        }
    }
    Ok(found)
}

fn parse_image_name(json: &str) -> Result<String, String> {
    let instance: InstanceJsonImageField =
        serde_json::from_str(json).map_err(|e| format!("invalid instance configuration: {e}"))?;
    Ok(instance.image)
}

/// Lists the entries of `dir`. A missing directory counts as empty. Error messages include the path.
fn list_dir(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let listed = match std::fs::read_dir(dir) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        listed => listed.and_then(|all| all.map(|e| e.map(|e| e.path())).collect()),
    };
    listed.map_err(|e| format!("cannot list {dir:?}: {e}"))
}

/// Returns the element of `image_dirs` for the image directory that `sandbox` uses, adding one if necessary.
/// Different paths to the same directory share one element.
fn find_or_insert_image_dir<'a>(
    image_dirs: &'a mut Vec<ImageDirKeepList>,
    sandbox: &SandboxConfig,
) -> &'a mut ImageDirKeepList {
    let dir = sandbox
        .image_dir
        .canonicalize()
        .unwrap_or(sandbox.image_dir.clone());
    let index = image_dirs.iter().position(|a| a.dir == dir).unwrap_or_else(|| {
        image_dirs.push(ImageDirKeepList {
            dir,
            levels: sandbox.image_dir_levels,
            ..ImageDirKeepList::default()
        });
        image_dirs.len() - 1
    });
    &mut image_dirs[index]
}

impl InUseImageFinder<'_> {
    /// Marks the images that `sandbox` uses in `image_dir`.
    fn add_sandbox(
        &self,
        image_dir: &mut ImageDirKeepList,
        file: &SandboxConfigFileRef,
        sandbox: &SandboxConfig,
    ) -> Result<(), String> {
        image_dir.auto_clean.insert(sandbox.auto_clean);
        image_dir.all_levels.insert(sandbox.image_dir_levels);
        image_dir.image_files |= sandbox.image_files;
        let processes = self.master.processes_file(&file.name, sandbox, self.path);
        match processes.try_exists() {
            Ok(false) => image_dir.missing.push(format!("{processes:?} does not exist")),
            _ => {
                let processes: ProcessesFileConfig = config::read(&processes).map_err(|e| e.to_string())?;
                processes
                    .values()
                    .for_each(|entry| image_dir.mark_used(&entry.image));
            }
        }
        match (self.rules, &sandbox.used_images_list) {
            (None, _) => {}
            (Some(_), Some(list)) => add_list(image_dir, list),
            (Some(rules), None) => self.add_history(image_dir, &file.name, rules),
        }
        for container in self
            .containers
            .iter()
            .filter(|candidate| candidate.sandbox == file.name)
        {
            match &container.image {
                Ok(image) => image_dir.mark_used(image),
                Err(reason) => image_dir.errors.push(reason.clone()),
            }
        }
        Ok(())
    }

    fn add_history(&self, image_dir: &mut ImageDirKeepList, name: &str, rules: &ImageRetentionPolicy) {
        let Some(dir) = &self.master.config_log_dir else {
            let reason = format!(
                "cannot determine which images sandbox {name} uses; set config-log-dir in the master file, or \
             used-images-list in the sandbox"
            );
            return image_dir.missing.push(reason);
        };
        let history =
            match history::read(dir, name) {
                Ok(history) if history.files.is_empty() => {
                    let reason = format!(
                        "cannot determine which images sandbox {name} uses: it has no deployment history in \
                     {dir:?} and no used-images-list; deploy the sandbox once, or set used-images-list in \
                     its sandbox file"
                    );
                    return image_dir.missing.push(reason);
                }
                Ok(history) => history,
                Err(e) => return image_dir.errors.push(format!(
                    "cannot read the deployment history in {dir:?}: {e}; no images are deleted until this \
                     user can read the files in that directory"
                )),
            };
        match retention::select(&history, rules, calendar::now()) {
            Ok(retained) => {
                retained
                    .images
                    .iter()
                    .for_each(|image| image_dir.mark_used(image));
                let unneeded = history.files.iter().filter(|n| **n > retained.oldest_file);
                image_dir
                    .unneeded_logs
                    .extend(unneeded.map(|n| dir.join(format!("{name}.log.{n}"))));
            }
            Err((0, line)) => image_dir.errors.push(format!(
                "{:?}: line {line} is corrupt; fix or delete that line",
                dir.join(format!("{name}.log"))
            )),
            Err((n, line)) => {
                let file = dir.join(format!("{name}.log.{n}"));
                image_dir.errors.push(format!(
                    "{file:?}: line {line} is corrupt; fix or delete that line"
                ));
            }
        }
    }
}

/// Marks the images in the file `list`, one name per line, as used. Names with the wrong number of path
/// components are reported on stderr and ignored.
fn add_list(image_dir: &mut ImageDirKeepList, list: &Path) {
    let text = match std::fs::read_to_string(list) {
        Ok(text) => text,
        Err(e) => {
            return image_dir.errors.push(format!(
                "cannot read used-images-list {list:?} (the list of images to keep): {e}; \
                    check that path in the sandbox file"
            ));
        }
    };
    for name in text.lines().map(str::trim).filter(|l| !l.is_empty()) {
        if normalize_name(Path::new(name)).components().count() == image_dir.levels {
            image_dir.mark_used(name)
        } else {
            print_stderr(&format!(
                "{list:?}: ignoring {name:?}: image-dir-levels is {}, so an image name must have that many \
                 path components (shop/web.v7 has 2); correct the name in this file\n",
                image_dir.levels
            ))
        }
    }
}
