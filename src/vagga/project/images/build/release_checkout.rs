//! Gives the programs of `vagga.yaml` steps a temporary copy of the release's files at `/work`.
//!
//! The copy has no production environment file, so its layers may stay below `.vagga`. As in development, a step depends
//! on the contents of project files only through `!Depends`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use common::container::{BindMountSource, MountOperation};
use sys::fs::{CopyFilterDecision, DirTreeCopyOptions, FileKind, FileTimestamp, copy_selected};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::hash_strings;
use vagga_base::selection::{CompiledFileFilter, FilteredDirWalkError, is_transient, walk};

use super::dockerfile::git_snapshot::GitSnapshot;
use crate::config::{SetupStep, VaggaContainerConfig, VaggaProject};
use crate::images::version::{ContainerVersionHash, RecordFile, VersionHashInputEncoder};

/// Has a random value for each step that `build --force` has run, so that the next release runs the step again too.
const FORCED_STEPS: RecordFile = RecordFile {
    name: ".forced-steps",
    max_records: 1000,
};

pub(super) const MISSING_FILE_HINT: &str = "in a release, /work has only tracked files; if the step needs another \
    file, run `git add` or list the path under `include` in the deploy file";

pub(super) struct ReleaseCheckout {
    root: ConfinedRootDir,
    /// The repository's object directory on the host.
    git_objects: Option<PathBuf>,
    /// The fingerprint of the files before the current step.
    fingerprint: Option<u64>,
}

impl ReleaseCheckout {
    /// Creates the copy in `build_dir`, if this is a release and a step of `container` needs one.
    pub fn create(
        project: &VaggaProject,
        container: &VaggaContainerConfig,
        build_dir: &Path,
    ) -> Result<Option<Self>, VaggaError> {
        let is_needed = container.setup.iter().any(SetupStep::exposes_project);
        if !is_needed || !project.release.omits_untracked_files() {
            return Ok(None);
        }
        let path = build_dir.join("work");
        let filter = project.release.checkout_filter().map_err(VaggaError::new)?;
        let root =
            copy_files(project, &filter, &path).with_path("copy the files of the release to", &path)?;
        let git_objects = project
            .root
            .join(".git")
            .exists()
            .then(|| write_git_dir(project, &root));
        // A build that derives its version from git would otherwise fall back to a wrong one.
        let git_objects = git_objects.transpose().map_err(|e| {
            VaggaError::new(format!("cannot read the git history for the build steps: {e}")).with_hint(
                "check that git is installed and that `git log` works here, or deploy from a fresh clone",
            )
        })?;
        Ok(Some(ReleaseCheckout {
            root,
            git_objects,
            fingerprint: None,
        }))
    }

    pub fn path(&self) -> &Path {
        self.root.path()
    }

    /// Returns the mount that completes `/work/.git`.
    pub fn git_mount(&self) -> Option<MountOperation> {
        Some(MountOperation::Bind {
            source: BindMountSource::Host(self.git_objects.clone()?),
            target: "/work/.git/objects".into(),
            write: false,
        })
    }

    pub fn start_step(&mut self, step: &SetupStep) {
        self.fingerprint = may_leave_files(step).then(|| self.read_fingerprint());
    }

    /// Returns whether the current step has left files for later steps. Its layer cannot restore those files.
    pub fn has_step_output(&self) -> bool {
        self.fingerprint
            .is_some_and(|before| before != self.read_fingerprint())
    }

    fn read_fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let is_complete = CompiledFileFilter::from_rules(&[]).is_ok_and(|filter| {
            let walked = walk(&self.root, Path::new("."), &filter, &mut |path, stat| {
                // Git refreshes its index even in commands that only read.
                if !path.starts_with(".git") {
                    (path, stat.mode, stat.size, stat.mtime.sec, stat.mtime.nsec).hash(&mut hasher);
                }
                Ok::<(), FilteredDirWalkError>(())
            });
            walked.is_ok()
        });
        if !is_complete {
            SystemTime::now().hash(&mut hasher);
        }
        hasher.finish()
    }

    pub fn remove(self) -> Result<(), VaggaError> {
        sys::fs::remove_tree(self.path()).with_path("remove", self.path())
    }
}

fn may_leave_files(step: &SetupStep) -> bool {
    match step {
        SetupStep::Sh(_) | SetupStep::Cmd(_) | SetupStep::RunAs(_) | SetupStep::SubConfig(_) => true,
        // Package managers touch files such as `Gemfile.lock`, but install their results in the image.
        _ => !step.exposes_project() && !step.never_writes_to_project(),
    }
}

fn copy_files(
    project: &VaggaProject,
    filter: &CompiledFileFilter,
    path: &Path,
) -> io::Result<ConfinedRootDir> {
    std::fs::create_dir(path)?;
    let source = ConfinedRootDir::open(&project.root)?;
    let target = ConfinedRootDir::open(path)?;
    let options = DirTreeCopyOptions {
        ignore_chown_errors: true,
        overwrite_dir_attributes: true,
        ..DirTreeCopyOptions::default()
    };
    copy_selected(&source, "/", &target, "/", &options, &mut |path, stat| {
        let is_allowed = !path.ends_with(".git") && !is_transient(path, stat);
        let decision = filter.decide(&path.to_string_lossy(), stat.kind() == FileKind::Dir);
        Ok(CopyFilterDecision {
            select: is_allowed && decision.select,
            descend: is_allowed && decision.descend,
        })
    })?;
    Ok(target)
}

/// Writes `.git` without the configuration, which can contain credentials. Returns the host's object directory.
fn write_git_dir(project: &VaggaProject, root: &ConfinedRootDir) -> io::Result<PathBuf> {
    let snapshot = GitSnapshot::read(project, Path::new(""))?;
    let objects = snapshot.objects(0)?;
    root.mkdir(".git", 0o755)?;
    snapshot.write(&root.subroot(".git")?)?;
    Ok(objects)
}

/// Separates the result of `step` in a release from its result in development, where it can read other files.
pub fn hash(e: &mut VersionHashInputEncoder, step: &SetupStep) {
    let Some(identity) = e.project.release.checkout_identity() else {
        return;
    };
    e.field("release", identity);
    if let Some(value) = FORCED_STEPS.find(&e.project.root.join(".vagga"), &step_key(step)) {
        e.extra_inputs(|e| {
            e.field("forced", value);
            Ok(())
        });
    }
}

/// Records that a forced build for development has run `step`.
pub(super) fn record_forced_step(project: &VaggaProject, step: &SetupStep) -> Result<(), VaggaError> {
    let value = ContainerVersionHash::random().with_action("generate a random value")?;
    FORCED_STEPS.add(
        &project.root.join(".vagga"),
        &step_key(step),
        &value.short(),
        FileTimestamp { sec: 0, nsec: 0 },
        SystemTime::now(),
    );
    Ok(())
}

fn step_key(step: &SetupStep) -> String {
    hash_strings::<sha2::Sha256>([serde_json::to_string(step).unwrap_or_default().as_str()])
}
