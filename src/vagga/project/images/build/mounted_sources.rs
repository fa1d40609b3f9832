//! Lets a service keep its image while only log files, or files that its mounts hide, have changed.
//!
//! The version hash always covers all files, so builds and deployments are exact. This module computes a second
//! digest of the inputs that matter to one service. An image records the digests for which it was up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sys::fs::{FileKind, FileStatMetadata};
use sys::path::ConfinedRootDir;
use vagga_base::ids::{self, ContainerIdMaps};
use vagga_base::selection::{DockerignoreFile, FilteredDirWalkError, walk};

use super::step::DockerfileInstructionStep;
use crate::config::{ServiceGroupConfig, ServiceSpec, SetupStep, VaggaProject, VaggaVolumeConfig};
use crate::dockerfile::context::literal_rule;
use crate::dockerfile::instruction::{DockerfileCommandForm, DockerfileCopyInstruction, DockerfileOperation};
use crate::dockerfile::sources::normalize;
use crate::dockerfile::words;
use crate::images::version::{self, ContainerVersionHasher, VersionHashCache, VersionHashInputSink};
use crate::storage::{ProjectStorage, metadata};

/// The file in an image's directory that lists the digests. Each line also has the directory's inode number, so that
/// it does not apply to a copy of the image.
const DIGESTS_FILE: &str = "service_inputs";
/// Larger files are compared by their metadata.
const MAX_COMPARED_BYTES: u64 = 8 << 20;
/// Limits the work for Dockerfiles whose stages refer to each other many times.
const MAX_VISITED_STAGES: u32 = 64;

/// Package managers read these files without being given their names.
const DEPENDENCY_FILES: &[&str] = &[
    ".npmrc",
    ".yarnrc",
    ".yarnrc.yml",
    "Cargo.toml",
    "Gemfile",
    "Makefile",
    "Pipfile",
    "composer.json",
    "cpanfile",
    "deno.json",
    "deps.edn",
    "environment.yml",
    "go.mod",
    "go.sum",
    "mix.exs",
    "npm-shrinkwrap.json",
    "package.json",
    "pnpm-workspace.yaml",
    "pom.xml",
    "project.clj",
    "pubspec.yaml",
    "pyproject.toml",
    "setup.cfg",
    "setup.py",
];
const DEPENDENCY_SUFFIXES: &[&str] = &[
    "-lock.json",
    "-lock.yaml",
    ".cabal",
    ".csproj",
    ".gemspec",
    ".gradle",
    ".gradle.kts",
    ".lock",
    ".lockb",
    ".sbt",
];

/// The digest of the build inputs that matter to one service.
#[derive(Debug, Clone)]
pub struct ServiceInputs {
    container: String,
    digest: String,
    /// Covers the metadata of the copied files that `digest` omits.
    ignored_digest: String,
}

/// Ignored files, such as logs, may change during a build.
impl PartialEq for ServiceInputs {
    fn eq(&self, other: &ServiceInputs) -> bool {
        (&self.container, &self.digest) == (&other.container, &other.digest)
    }
}

/// Prints one line if the images of `services` lack changes in ignored files. `rebuilt` lists the up-to-date containers.
pub fn report_skipped_rebuilds<'a>(
    storage: &ProjectStorage,
    services: impl Iterator<Item = &'a ServiceInputs>,
    rebuilt: &[String],
) {
    let skipped = services.filter(|inputs| {
        let lacks_changes = |(_, text, line): (_, String, String)| {
            text.contains(&line) && !text.contains(&inputs.full_entry(&line))
        };
        !rebuilt.contains(&inputs.container) && inputs.open_record(storage).is_ok_and(lacks_changes)
    });
    let names = BTreeSet::from_iter(skipped.map(|inputs| inputs.container.as_str()));
    if !names.is_empty() {
        common::report!(
            "vagga: not rebuilding {} for changes in mounted files or logs; to rebuild, run `vagga up --build`",
            Vec::from_iter(names).join(", ")
        );
    }
}

/// Scans the build context once for all services that have the same image and mounts, such as a server and its workers.
#[derive(Default)]
pub struct ServiceInputsCache<'a>(BTreeMap<ScanKey<'a>, Option<ServiceInputs>>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ScanKey<'a> {
    container: &'a str,
    mount_points: Vec<&'a Path>,
    mounted_paths: BTreeSet<&'a Path>,
}

impl<'a> ServiceInputsCache<'a> {
    /// Returns `None` if the service's image does not come from a Dockerfile, or if an input is unreadable.
    pub fn read(
        &mut self,
        project: &VaggaProject,
        storage: &ProjectStorage,
        group: &'a ServiceGroupConfig,
        service: &'a ServiceSpec,
    ) -> Option<ServiceInputs> {
        let all_mounts = group
            .children
            .values()
            .flat_map(|child| project_mounts(child.info()));
        let key = ScanKey {
            container: &service.container,
            mount_points: project_mounts(service).map(|(point, _)| point).collect(),
            mounted_paths: all_mounts.map(|(_, source)| source).collect(),
        };
        let scan = |key: &ScanKey| ServiceInputs::read(project, storage, key.mounted_paths.clone(), service);
        self.0.entry(key).or_insert_with_key(scan).clone()
    }
}

impl ServiceInputs {
    fn read(
        project: &VaggaProject,
        storage: &ProjectStorage,
        mounted_paths: BTreeSet<&Path>,
        service: &ServiceSpec,
    ) -> Option<ServiceInputs> {
        let container = project.config.containers.get(&service.container)?;
        container
            .setup
            .iter()
            .find(|step| matches!(step, SetupStep::Instruction(_)))?;
        let root = ConfinedRootDir::open(&project.root).ok()?;
        let is_private = |path: &&&Path| {
            root.read_dir(path)
                .is_err_and(|e| e.kind() == io::ErrorKind::PermissionDenied)
        };
        let private_dirs: String = mounted_paths
            .iter()
            .filter(is_private)
            .map(|path| literal_rule(path))
            .collect();
        let mut scanner = InputScanner {
            project,
            storage,
            root: &root,
            ids: ids::maps_for(&container.uids, &container.gids).ok()?,
            service,
            mounted_paths,
            private_dirs: DockerignoreFile::without_defaults(&private_dirs),
            hasher: ContainerVersionHasher::new(),
            ignored_hasher: ContainerVersionHasher::new(),
            visited_stages: 0,
        };
        let ids = format!("{} {}", scanner.ids.uid, scanner.ids.gid);
        scanner.hasher.item(ids.as_bytes());
        for dir in &container.data_dirs {
            scanner.hasher.item(dir.as_os_str().as_bytes());
        }
        scanner.add_stage(&service.container, StageUse::Final)?;
        let (version, extra) = scanner.hasher.hashes();
        Some(ServiceInputs {
            container: service.container.clone(),
            digest: version.hex() + &extra.unwrap_or_default(),
            ignored_digest: scanner.ignored_hasher.hashes().0.hex(),
        })
    }

    pub fn match_current_image(&self, storage: &ProjectStorage) -> bool {
        self.open_record(storage)
            .is_ok_and(|(_, text, line)| text.contains(&line))
    }

    /// Records that the container's current image was built from these inputs.
    pub fn record(&self, storage: &ProjectStorage) -> io::Result<()> {
        let (dir, text, line) = self.open_record(storage)?;
        let entry = self.full_entry(&line);
        if text.contains(&entry) {
            return Ok(());
        }
        // A lost line only causes a normal version check.
        dir.create(DIGESTS_FILE, 0o644)?
            .write_all((text + &entry).as_bytes())
    }

    fn full_entry(&self, line: &str) -> String {
        format!("{line}ignored {}\n", self.ignored_digest)
    }

    /// Returns the directory of the current image, its recorded lines, and the line for these inputs.
    fn open_record(&self, storage: &ProjectStorage) -> io::Result<(ConfinedRootDir, String, String)> {
        let image = storage
            .current_image(&self.container)
            .filter(|image| !metadata::ImageFlag::LayersOnly.is_set(&image.dir));
        let dir = ConfinedRootDir::open(image.ok_or(io::ErrorKind::NotFound)?.dir)?;
        let text = dir
            .open_read(DIGESTS_FILE)
            .and_then(io::read_to_string)
            .unwrap_or_default();
        let line = format!("{} {}\n", dir.stat("/")?.ino, self.digest);
        Ok((dir, text, line))
    }
}

/// Returns the mount point and the project path of each bind mount of `service`.
pub fn project_mounts(service: &ServiceSpec) -> impl Iterator<Item = (&Path, &Path)> {
    service.volumes.iter().filter_map(|(point, volume)| match volume {
        VaggaVolumeConfig::BindRW(source) | VaggaVolumeConfig::BindRO(source) => {
            Some((point.as_path(), source.strip_prefix("/work").ok()?))
        }
        _ => None,
    })
}

/// The way in which the files of a Dockerfile stage reach the service.
#[derive(Clone, Copy)]
enum StageUse {
    Final,
    /// They are copied to a path that a mount hides.
    Hidden,
    Visible,
}

struct InputScanner<'a> {
    project: &'a VaggaProject,
    storage: &'a ProjectStorage,
    root: &'a ConfinedRootDir,
    ids: ContainerIdMaps,
    service: &'a ServiceSpec,
    /// The project paths that any service of the group mounts.
    mounted_paths: BTreeSet<&'a Path>,
    /// Mounted directories that a service has made unreadable, as databases do.
    private_dirs: DockerignoreFile,
    hasher: ContainerVersionHasher,
    ignored_hasher: ContainerVersionHasher,
    visited_stages: u32,
}

impl InputScanner<'_> {
    fn add_stage(&mut self, name: &str, usage: StageUse) -> Option<()> {
        self.visited_stages += 1;
        let container = self
            .project
            .config
            .containers
            .get(name)
            .filter(|_| self.visited_stages <= MAX_VISITED_STAGES)?;
        let mut paths = DestinationTracker::default();
        let mut steps = container.setup.iter();
        while let Some(step) = steps.next() {
            if let SetupStep::Instruction(instruction) = step {
                paths.apply(instruction);
                if let DockerfileOperation::Copy(copy) = &instruction.op {
                    self.hasher.item(&serde_json::to_vec(copy).ok()?);
                    let target = paths.resolve(&copy.target, instruction.escape);
                    match &copy.from {
                        Some(stage) if self.is_hidden(usage, target.as_deref()) => {
                            self.add_stage(stage, StageUse::Hidden)?
                        }
                        Some(stage) => self.add_stage(stage, StageUse::Visible)?,
                        None => self.add_copy(
                            instruction,
                            copy,
                            (usage, target),
                            &command_words(steps.as_slice()),
                        )?,
                    }
                    continue;
                }
            }
            let cache = VersionHashCache::silent();
            self.hasher =
                version::hash_next_step(&cache, self.project, self.storage, &self.ids, &self.hasher, step)
                    .ok()?;
        }
        Some(())
    }

    fn is_hidden(&self, usage: StageUse, destination: Option<&Path>) -> bool {
        match usage {
            StageUse::Final => destination
                .is_some_and(|path| project_mounts(self.service).any(|(point, _)| path.starts_with(point))),
            StageUse::Hidden => true,
            StageUse::Visible => false,
        }
    }

    /// `later_words` are the words of the `RUN` instructions that follow.
    fn add_copy(
        &mut self,
        step: &DockerfileInstructionStep,
        copy: &DockerfileCopyInstruction,
        (usage, target): (StageUse, Option<PathBuf>),
        later_words: &BTreeSet<&str>,
    ) -> Option<()> {
        let mut context = step.context.clone();
        context.secret_files = self.private_dirs.clone();
        let finder = super::dockerfile::source_finder(copy, self.root, Some(&context));
        for pattern in copy
            .sources
            .iter()
            .filter(|source| !super::dockerfile::is_url(source))
        {
            for source in finder.find(pattern).ok()? {
                let root = self.root;
                let mut visit = |relative: &Path, stat: &FileStatMetadata| {
                    let path: PathBuf = source.resolved_path.iter().chain(relative).collect();
                    let name = path.file_name().unwrap_or_default().to_string_lossy();
                    let destination = target
                        .as_ref()
                        .map(|dir| dir.join(&source.copied_name).join(relative));
                    let is_hidden = self.is_hidden(usage, destination.as_deref());
                    if stat.kind() == FileKind::Dir {
                        // The start of a service creates its missing mount sources.
                        if !is_hidden
                            && !self
                                .mounted_paths
                                .iter()
                                .any(|mounted| mounted.starts_with(&path))
                        {
                            self.hasher.item(path.as_os_str().as_bytes());
                        }
                        return Ok(());
                    }
                    let is_named = relative.as_os_str().is_empty();
                    let is_dependency = !later_words.is_empty()
                        && (is_named || later_words.contains(&*name) || is_dependency_file(&path));
                    if !is_named && is_log_file(&name) || is_hidden && !is_dependency {
                        let stamp = format!("{} {} {}", stat.size, stat.mtime.sec, stat.mtime.nsec);
                        self.ignored_hasher.item(path.as_os_str().as_bytes());
                        self.ignored_hasher.item(stamp.as_bytes());
                        return Ok(());
                    }
                    self.add_file(&path, stat, is_named || is_dependency)
                        .map_err(|error| FilteredDirWalkError { path, error })
                };
                walk(root, &source.resolved_path, &source.selection, &mut visit).ok()?;
            }
        }
        Some(())
    }

    fn add_file(&mut self, path: &Path, stat: &FileStatMetadata, by_content: bool) -> io::Result<()> {
        self.hasher.item(path.as_os_str().as_bytes());
        let mut bytes = format!("{} {} ", stat.mode, stat.size).into_bytes();
        if by_content && stat.kind() == FileKind::File && stat.size <= MAX_COMPARED_BYTES {
            self.root.open_read(path)?.read_to_end(&mut bytes)?;
        } else {
            write!(bytes, "{}", stat.ino)?;
            for time in [stat.mtime, stat.ctime] {
                write!(bytes, " {} {}", time.sec, time.nsec)?;
            }
        }
        self.hasher.item(&bytes);
        Ok(())
    }
}

/// Follows `WORKDIR`, `ARG` and `ENV`. A path that depends on the base image is unknown.
#[derive(Default)]
struct DestinationTracker {
    work_dir: Option<PathBuf>,
    variables: BTreeMap<String, Option<String>>,
}

impl DestinationTracker {
    fn apply(&mut self, step: &DockerfileInstructionStep) {
        match &step.op {
            DockerfileOperation::WorkDir(dir) => self.work_dir = self.resolve(dir, step.escape),
            DockerfileOperation::Arg {
                name,
                default,
                supplied,
            } => {
                let value = supplied
                    .clone()
                    .or_else(|| self.expand(default.as_ref()?, step.escape));
                self.variables.insert(name.clone(), value);
            }
            DockerfileOperation::Env(pairs) => {
                let values = Vec::from_iter(
                    pairs
                        .iter()
                        .map(|(name, value)| (name.clone(), self.expand(value, step.escape))),
                );
                self.variables.extend(values);
            }
            _ => {}
        }
    }

    fn expand(&self, text: &str, escape: char) -> Option<String> {
        let mut is_known = true;
        let expanded = words::expand(text, escape, &Default::default(), &mut |name| {
            let value = self.variables.get(name).cloned().flatten();
            is_known &= value.is_some();
            value
        });
        expanded.ok().filter(|_| is_known)
    }

    fn resolve(&self, text: &str, escape: char) -> Option<PathBuf> {
        let path = PathBuf::from(self.expand(text, escape)?);
        let path = if path.is_absolute() {
            path
        } else {
            self.work_dir.as_ref()?.join(path)
        };
        Some(Path::new("/").join(normalize(path)))
    }
}

/// Returns the words and path components in the `RUN` instructions among `steps`.
fn command_words(steps: &[SetupStep]) -> BTreeSet<&str> {
    let mut texts = Vec::new();
    for step in steps {
        if let SetupStep::Instruction(DockerfileInstructionStep {
            op: DockerfileOperation::Run(run),
            ..
        }) = step
        {
            texts.extend(&run.script);
            match &run.program {
                DockerfileCommandForm::Words(words) => texts.extend(words),
                DockerfileCommandForm::Text(text) => texts.push(text),
            }
        }
    }
    texts
        .into_iter()
        .flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && !"._-+@".contains(c)))
        .collect()
}

fn is_dependency_file(path: &Path) -> bool {
    let (text, name) = (
        path.to_string_lossy(),
        path.file_name().unwrap_or_default().to_string_lossy(),
    );
    let is_for_pip = (text.contains("requirements") || name.contains("constraints"))
        && (name.ends_with(".txt") || name.ends_with(".in"));
    // Services write such files into these directories while they run.
    let is_generated = path.iter().any(|part| {
        ["node_modules", ".next", ".venv", "tmp"]
            .iter()
            .any(|dir| part == *dir)
    });
    !is_generated
        && (is_for_pip
            || DEPENDENCY_FILES.contains(&&*name)
            || DEPENDENCY_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)))
}

/// Also matches rotated files, such as `app.log.1`.
fn is_log_file(name: &str) -> bool {
    name.trim_end_matches(|c: char| c.is_ascii_digit() || ".-".contains(c))
        .ends_with(".log")
}
