//! Implements the Dockerfile `RUN` instruction. The command sees only the image and the mounts from its
//! `--mount` flags.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use crate::sys::fs::{
    copy_selected, CopyFilterDecision, DirTreeCopyOptions, FileKind, FileStatMetadata, LockedTempDir,
};
use crate::sys::mount::{self, MountFlags};
use crate::sys::path::ConfinedRootDir;
use crate::vagga::account::ImageUserAccount;
use crate::vagga::build::builder::ImageBuilder;
use crate::vagga::build::command::InContainerBuildCommand;
use crate::vagga::build::{mounts, source_mtimes};
use crate::vagga::dockerfile::context::{find_in_image, DockerBuildContext, ResolvedDockerCopySource};
use crate::vagga::dockerfile::instruction::{
    DockerfileMountKind, DockerfileRunInstruction, DockerfileRunMount,
};
use crate::vagga::failure::{IoErrorContextExt, VaggaError};
use crate::vagga::version::{VersionHashError, VersionHashInputEncoder};

use super::copy::{absolute_path, hash_source};

/// The subdirectory of vagga's cache that holds the directories for `RUN --mount=type=cache`.
const MOUNT_CACHE_DIR: &str = "dockerfile";

/// Adds the files that a `RUN` instruction bind-mounts to the container's version hash, which determines when
/// the image is rebuilt.
pub fn hash(
    e: &mut VersionHashInputEncoder,
    run: &DockerfileRunInstruction,
    context: &DockerBuildContext,
) -> Result<(), VersionHashError> {
    for mount in &run.mounts {
        match &mount.kind {
            DockerfileMountKind::Bind {
                from: Some(container),
                ..
            } => e.container_steps(container)?,
            DockerfileMountKind::Bind { from: None, source } => hash_source(e, source, context, &[])?,
            _ => {}
        }
    }
    Ok(())
}

/// Runs the command `argv` of a `RUN` instruction, with the working directory and user that `WORKDIR` and
/// `USER` have set. `build_args` holds the values of the `ARG` variables.
pub fn run(
    b: &mut ImageBuilder,
    run: &DockerfileRunInstruction,
    argv: Vec<String>,
    context: &DockerBuildContext,
    build_args: Vec<(String, String)>,
    expand_word: &dyn Fn(&ImageBuilder, &str) -> Result<String, VaggaError>,
) -> Result<(), VaggaError> {
    let user = b.state.startup.user.clone();
    let account = ImageUserAccount::find(&b.root, &user).map_err(VaggaError::new)?;
    let mut command = InContainerBuildCommand {
        work_dir: absolute_path(&b.state.startup.work_dir, "")?,
        user_id: account.uid,
        group_id: account.gid,
        supplementary_gids: account.groups,
        isolate_network: run.isolated,
        without_project: true,
        ..InContainerBuildCommand::new(argv)
    };
    if b.ids.is_single_id() {
        command.external_user_id = (account.uid != 0).then_some(0);
        (command.group_id, command.supplementary_gids) = (0, Vec::new());
    }
    command.environ.extend(build_args);
    command
        .environ
        .extend(mounts::certificate_environ_without_run(&b.environ));
    if !b.state.image_environ.contains_key("HOME") {
        let home = account.home.unwrap_or_else(|| "/".into());
        command.environ.insert("HOME".into(), home);
    }
    let mut mounted = ActiveDockerfileRunMounts::default();
    let mount_result = run.mounts.iter().try_for_each(|mount| {
        let target = expand_word(b, &mount.target)?;
        let target = absolute_path(&b.state.startup.work_dir, &target)?;
        mounted.add(b, mount, context, &target)
    });
    let is_cache = |mount: &DockerfileRunMount| matches!(mount.kind, DockerfileMountKind::Cache(_));
    let run_result = mount_result.and_then(|()| {
        if run.mounts.iter().any(is_cache) {
            source_mtimes::with_fresh_source_mtimes(b, |b| b.run(&command))
        } else {
            b.run(&command)
        }
    });
    run_result.and(mounted.remove(b))
}

/// The mounts of one `RUN` instruction, tracked so that they can be removed afterwards.
#[derive(Default)]
struct ActiveDockerfileRunMounts {
    targets: Vec<PathBuf>,
    /// Mount points that had to be created, with parents before their children.
    created_mount_points: Vec<PathBuf>,
    /// Temporary copies of the bind-mounted parts of the build context.
    copies: Vec<LockedTempDir>,
}

impl ActiveDockerfileRunMounts {
    fn add(
        &mut self,
        b: &mut ImageBuilder,
        mount: &DockerfileRunMount,
        context: &DockerBuildContext,
        target: &Path,
    ) -> Result<(), VaggaError> {
        match &mount.kind {
            DockerfileMountKind::Tmpfs => {
                self.make_dir(b, target)?;
                mounts::hide(&b.root, target)?;
            }
            DockerfileMountKind::Cache(cache) => {
                let dir = b.cache_dir(&Path::new(MOUNT_CACHE_DIR).join(cache_dir_name(&cache.id)))?;
                let cache_root = ConfinedRootDir::open(&dir).with_path("open", &dir)?;
                // Set the owner of the cache directory on every mount, because commands may use the same
                // cache as different users.
                cache_root
                    .chown("/", cache.uid, cache.gid)
                    .with_path("change the owner of", &dir)?;
                self.make_dir(b, target)?;
                mounts::bind(&b.root, &dir, target, false)?;
            }
            DockerfileMountKind::Bind {
                from: Some(container),
                source,
            } => {
                let image = b.image_root(container)?;
                let root = ConfinedRootDir::open(&image).with_path("open", &image)?;
                for found in find_in_image(&root, source).map_err(VaggaError::new)? {
                    self.bind(b, &root, &found.resolved_path, target, false)?;
                }
            }
            DockerfileMountKind::Bind { from: None, source } => {
                let project = ConfinedRootDir::open(&b.project.root).with_path("open", &b.project.root)?;
                for found in context.find(&project, source).map_err(VaggaError::new)? {
                    let copy = copy_context_source(b, &project, context, &found)?;
                    let root = ConfinedRootDir::open(copy.path()).with_path("open", copy.path())?;
                    self.copies.push(copy);
                    self.bind(b, &root, Path::new("/it"), target, true)?;
                }
            }
        }
        self.targets.push(target.to_path_buf());
        Ok(())
    }

    /// Bind-mounts the file or directory `source` from the tree `from` at `target`.
    fn bind(
        &mut self,
        b: &ImageBuilder,
        from: &ConfinedRootDir,
        source: &Path,
        target: &Path,
        write: bool,
    ) -> Result<(), VaggaError> {
        let is_dir = from.stat(source).with_path("read", source)?.kind() == FileKind::Dir;
        let source = if is_dir {
            File::from(from.open_dir(source).with_path("open", source)?)
        } else {
            from.open_read(source).with_path("open", source)?
        };
        if is_dir {
            self.make_dir(b, target)?
        } else {
            self.make_dir(b, target.parent().unwrap_or(Path::new("/")))?;
            match b.root.create_new(target, 0o644) {
                Ok(_) => self.created_mount_points.push(target.to_path_buf()),
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(VaggaError::io("create", target, &e)),
            }
        }
        let flags = if write {
            MountFlags::empty()
        } else {
            MountFlags::READ_ONLY
        };
        mount::bind(source.as_fd(), &b.root, target, true, flags).with_path("mount", target)
    }

    fn make_dir(&mut self, b: &ImageBuilder, dir: &Path) -> Result<(), VaggaError> {
        let missing: Vec<PathBuf> = dir
            .ancestors()
            .filter(|dir| b.root.stat(dir).is_err())
            .map(Path::to_path_buf)
            .collect();
        self.created_mount_points.extend(missing.into_iter().rev());
        crate::vagga::build::finish::ensure_dir(&b.root, dir)
    }

    /// Unmounts the mounts of the `RUN` instruction and removes the mount points that were created for them.
    /// A created directory is kept if the command wrote other files into it.
    fn remove(mut self, b: &ImageBuilder) -> Result<(), VaggaError> {
        for target in self.targets.drain(..).rev() {
            mount::umount(&b.root, &target).with_path("unmount", &target)?;
        }
        for path in self.created_mount_points.iter().rev() {
            let _ = b.root.rmdir(path).or_else(|_| match b.root.lstat(path) {
                Ok(stat) if stat.kind() == FileKind::File && stat.size == 0 => b.root.unlink(path),
                _ => Ok(()),
            });
        }
        Ok(())
    }
}

/// Copies `source` from the build context into a temporary directory, where the copy has the fixed file name
/// `it`. A `RUN` instruction mounts this copy instead of the original, so that the command cannot modify the
/// project or see files that `.dockerignore` excludes.
fn copy_context_source(
    b: &ImageBuilder,
    project: &ConfinedRootDir,
    context: &DockerBuildContext,
    source: &ResolvedDockerCopySource,
) -> Result<LockedTempDir, VaggaError> {
    let dir = &b.image_dir;
    let scratch = LockedTempDir::new(dir, "context").with_path("create a temporary directory in", dir)?;
    let to = ConfinedRootDir::open(scratch.path()).with_path("open", scratch.path())?;
    let selection = context.selection(source, &[]).map_err(VaggaError::new)?;
    let mut select = |path: &Path, stat: &FileStatMetadata| {
        let decision = selection.decide(&path.to_string_lossy(), stat.kind() == FileKind::Dir);
        Ok(CopyFilterDecision {
            select: decision.select,
            descend: decision.descend,
        })
    };
    let options = DirTreeCopyOptions {
        uid: Some(0),
        gid: Some(0),
        ignore_chown_errors: true,
        skip_xattrs: true,
        ..DirTreeCopyOptions::default()
    };
    copy_selected(project, &source.resolved_path, &to, "/it", &options, &mut select)
        .map_err(|e| VaggaError::io("copy", &source.name, &e))?;
    Ok(scratch)
}

/// Converts the `id` of a `RUN --mount=type=cache` flag to a safe directory name.
fn cache_dir_name(id: &str) -> String {
    let sanitized = id.trim_matches('/').replace(['/', '\0'], "_");
    match sanitized.trim_start_matches('.') {
        "" => "cache".into(),
        name => name.into(),
    }
}
