//! Finds the project files that have changed under the `watch` rules of services.
//!
//! inotify only triggers a scan, which is compared with the previous one. A lost event therefore loses no change.

pub mod sync;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::service::ServiceWatchRule;
use sys::fs::{FileKind, FileStatMetadata, FileTimestamp};
use sys::inotify::InotifyWatcher;
use sys::path::ConfinedRootDir;

use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::selection::{CompiledFileFilter, DockerignoreFile, is_transient};
use vagga_project::config::{ServiceSpec, SetupStep, VaggaProject};
use vagga_project::dockerfile::sources::normalize;

/// Editors and git change several files in quick succession.
const SETTLE_TIME: Duration = Duration::from_millis(100);
const EDITOR_FILES: &str = "**/*~\n**/.*.sw[a-px]\n**/.#*\n**/*___jb_*___\n**/.idea";

/// The state of each watched entry by its path relative to the rule's `path`. Directories have no state.
type Snapshot = BTreeMap<PathBuf, Option<(u64, u64, FileTimestamp)>>;

/// The changes under one rule. The paths are relative to the rule's `path`, with parents before their entries.
pub struct WatchedChanges {
    pub service: String,
    pub rule: ServiceWatchRule,
    pub changed: Vec<PathBuf>,
    pub removed: Vec<PathBuf>,
}

pub struct SourceWatcher {
    project: ConfinedRootDir,
    inotify: InotifyWatcher,
    trees: Vec<WatchedTree>,
}

impl SourceWatcher {
    pub fn new(
        project: &VaggaProject,
        services: &[(&str, &ServiceSpec)],
    ) -> Result<SourceWatcher, VaggaError> {
        let mut trees = Vec::new();
        for (name, service) in services {
            for rule in &service.watch {
                let tree = WatchedTree::new(project, (name, service), rule);
                trees.push(tree.map_err(|reason| {
                    VaggaError::new(format!("watch rule of service {name:?}: {reason}"))
                })?);
            }
        }
        let inotify = InotifyWatcher::new().and_then(|inotify| inotify.as_fd().try_clone_to_owned());
        let mut watcher = SourceWatcher {
            project: ConfinedRootDir::open(&project.root).with_path("open", &project.root)?,
            inotify: inotify.with_action("watch the project's files")?.into(),
            trees,
        };
        watcher.changes()?;
        services
            .iter()
            .for_each(|(name, _)| watcher.repeat_initial_sync(name));
        Ok(watcher)
    }

    pub fn fd(&self) -> BorrowedFd<'_> {
        self.inotify.as_fd()
    }

    /// Makes the next scan report all files under the `initial-sync` rules of `service`.
    pub fn repeat_initial_sync(&mut self, service: &str) {
        for tree in &mut self.trees {
            if tree.service == service && tree.rule.initial_sync && !tree.rule.rebuild {
                tree.snapshot.clear();
            }
        }
    }

    /// Returns the changes since the previous call.
    pub fn changes(&mut self) -> Result<Vec<WatchedChanges>, VaggaError> {
        std::thread::sleep(SETTLE_TIME);
        self.inotify.drain().with_action("watch the project's files")?;
        let mut all = Vec::new();
        for tree in &mut self.trees {
            let new = tree.scan(&self.project, &self.inotify).map_err(|e| {
                VaggaError::io("watch", &tree.rule.path, &e)
                    .with_hint("add large directories to `ignore`, or raise fs.inotify.max_user_watches")
            })?;
            let changed = Vec::from_iter(
                new.keys()
                    .filter(|path| tree.snapshot.get(*path) != new.get(*path))
                    .cloned(),
            );
            let removed = Vec::from_iter(
                tree.snapshot
                    .keys()
                    .filter(|path| !new.contains_key(*path))
                    .cloned(),
            );
            tree.snapshot = new;
            if !changed.is_empty() || !removed.is_empty() {
                all.push(WatchedChanges {
                    service: tree.service.clone(),
                    rule: tree.rule.clone(),
                    changed,
                    removed,
                });
            }
        }
        Ok(all)
    }
}

struct WatchedTree {
    service: String,
    rule: ServiceWatchRule,
    filter: CompiledFileFilter,
    /// Selects the files that `include` does not match.
    not_included: CompiledFileFilter,
    snapshot: Snapshot,
}

impl WatchedTree {
    fn new(
        project: &VaggaProject,
        (name, service): (&str, &ServiceSpec),
        rule: &ServiceWatchRule,
    ) -> Result<WatchedTree, String> {
        let (path, top) = (normalize(&rule.path), PathBuf::new());
        let container = project.config.containers.get(&service.container);
        let dockerignore = container
            .into_iter()
            .flat_map(|container| &container.setup)
            .find_map(|step| match step {
                SetupStep::Instruction(step) => Some((
                    &step.context.ignored,
                    path.strip_prefix(normalize(&step.context.dir))
                        .ok()?
                        .to_path_buf(),
                )),
                _ => None,
            });
        let ignored = DockerignoreFile::new(&format!("{EDITOR_FILES}\n{}", rule.ignore.join("\n")));
        let included = DockerignoreFile::without_defaults(&rule.include.join("\n"));
        Ok(WatchedTree {
            service: name.into(),
            filter: CompiledFileFilter::unless_ignored(
                dockerignore
                    .iter()
                    .map(|(file, top)| (*file, top))
                    .chain([(&ignored, &top)]),
            )?,
            not_included: CompiledFileFilter::unless_ignored([(&included, &top)])?,
            rule: ServiceWatchRule { path, ..rule.clone() },
            snapshot: Snapshot::new(),
        })
    }

    fn scan(&self, project: &ConfinedRootDir, inotify: &InotifyWatcher) -> io::Result<Snapshot> {
        let watch = |dir: &Path| unless_unavailable(inotify.add(&project.path().join(dir)));
        // The path itself may be created or replaced.
        for dir in self.rule.path.ancestors().skip(1) {
            watch(dir)?;
        }
        let (mut snapshot, mut pending) = (Snapshot::new(), vec![PathBuf::new()]);
        while let Some(relative) = pending.pop() {
            let path = join(&self.rule.path, &relative);
            let Some(stat) = unless_unavailable(source_metadata(project, &path, &relative))? else {
                continue;
            };
            let (text, is_dir) = (relative.to_string_lossy(), stat.kind() == FileKind::Dir);
            let decision = self.filter.decide(&text, is_dir);
            if decision.descend {
                watch(&path)?;
                let entries = unless_unavailable(project.read_dir(&path))?;
                pending.extend(
                    entries
                        .into_iter()
                        .flatten()
                        .map(|entry| relative.join(entry.name)),
                );
            }
            let is_included = self.rule.include.is_empty() || !self.not_included.decide(&text, is_dir).select;
            if (decision.select || text.is_empty()) && is_included && !is_transient(&path, &stat) {
                snapshot.insert(relative, (!is_dir).then_some((stat.ino, stat.size, stat.ctime)));
            }
        }
        Ok(snapshot)
    }
}

/// Follows a symlink only if it is the rule's own path.
fn source_metadata(project: &ConfinedRootDir, path: &Path, relative: &Path) -> io::Result<FileStatMetadata> {
    if relative.as_os_str().is_empty() {
        project.stat(path)
    } else {
        project.lstat(path)
    }
}

/// Unlike `Path::join`, returns neither an empty path nor one with a trailing slash.
fn join(top: &Path, relative: &Path) -> PathBuf {
    Path::new(".").iter().chain(top).chain(relative).collect()
}

/// Files can disappear during a scan, and a database can make its directory unreadable.
fn unless_unavailable<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    match result {
        Err(e) if matches!(e.kind(), NotFound | NotADirectory | PermissionDenied) => Ok(None),
        result => result.map(Some),
    }
}
