//! Implements the Dockerfile `RUN` instruction. The command sees only the image and the mounts from its
//! `--mount` flags.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use sys::fs::{DirTreeCopyOptions, FileKind, LockedTempDir};
use sys::mount::{self, MountFlags};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use super::copy::{absolute_path, copy_selection, hash_source};
use super::git_history::{self, GitLinks, MountedHistory};
use super::ssh_agent::{self, SshAgentRelay};
use super::{DockerVariableExpander, secret};
use crate::container::account::ImageUserAccount;
use crate::container::host_integration::SSH_AGENT_VARIABLE;
use crate::dockerfile::context::DockerBuildContext;
use crate::dockerfile::context_source::{ContextSource, SelectedFile};
use crate::dockerfile::flag_value::DockerfileFlagValue;
use crate::dockerfile::instruction::{DockerfileRunInstruction, HEREDOC_SCRIPT_PATH};
use crate::dockerfile::mount::{
    DockerfileCacheMount, DockerfileMountAccess, DockerfileMountKind, DockerfileRunMount,
};
use crate::dockerfile::sources::{DockerSourceFinder, ResolvedDockerCopySource};
use crate::images::build::builder::ImageBuilder;
use crate::images::build::command::InContainerBuildCommand;
use crate::images::build::{mounts, source_mtimes};
use crate::images::version::{VersionHashError, VersionHashInputEncoder};

/// The subdirectory of vagga's cache that holds the directories for `RUN --mount=type=cache`.
const MOUNT_CACHE_DIR: &str = "dockerfile";
const DEFAULT_CACHE_MODE: u32 = 0o755;
const DEFAULT_SECRET_MODE: u32 = 0o400;
const DEFAULT_SSH_MODE: u32 = 0o600;
/// Path of the mounted file or directory inside a temporary directory.
const SCRATCH_ENTRY: &str = "/source";

/// Adds the files that a `RUN` instruction bind-mounts to the container's version hash, which determines when
/// the image is rebuilt.
pub fn hash(
    e: &mut VersionHashInputEncoder,
    run: &DockerfileRunInstruction,
    context: &DockerBuildContext,
) -> Result<(), VersionHashError> {
    for mount in &run.mounts {
        if let Some(container) = mount.container() {
            e.container_steps(container)?;
        } else if let DockerfileMountKind::Bind { source, .. } = &mount.kind {
            let project = e.project_root()?;
            let finder = DockerSourceFinder::new(&project, Some(context));
            hash_source(e, &ContextSource::of_mount(context, source), &finder)?;
        } else if let DockerfileMountKind::Secret(secret) = &mount.kind {
            e.opt(
                "identity",
                &secret::production_file(secret, context).map(|file| &file.identity),
            );
        }
    }
    Ok(())
}

/// Runs the command `argv` of a `RUN` instruction, with the working directory and user that `WORKDIR` and
/// `USER` have set.
pub fn run(
    b: &mut ImageBuilder,
    run: &DockerfileRunInstruction,
    argv: Vec<String>,
    context: &DockerBuildContext,
    expand_word: DockerVariableExpander,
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
        without_terminal: true,
        omits_source_date_epoch: !b.state.image_environ.contains_key("SOURCE_DATE_EPOCH"),
        ..InContainerBuildCommand::new(argv)
    };
    if b.ids.is_single_id() {
        command.external_user_id = (account.uid != 0).then_some(0);
        (command.group_id, command.supplementary_gids) = (0, Vec::new());
    }
    command
        .environ
        .extend(mounts::certificate_environ_without_run(&b.environ));
    if !b.state.image_environ.contains_key("HOME") {
        let home = account.home.unwrap_or_else(|| "/".into());
        command.environ.insert("HOME".into(), home);
    }
    command
        .environ
        .extend(b.state.docker.iter().flat_map(|docker| docker.arguments.clone()));
    let mut mounted = ActiveDockerfileRunMounts::default();
    let mount_result = run
        .mounts
        .iter()
        .try_for_each(|mount| mounted.add(b, mount, context, expand_word, &mut command));
    let may_hold_build_output = |mount: &DockerfileRunMount| {
        matches!(mount.kind, DockerfileMountKind::Cache(_))
            && !source_mtimes::is_package_cache_dir(Path::new(&mount.target))
    };
    let run_result = mount_result.and_then(|()| {
        mounted.add_ssh_agents(b, run, context, expand_word, &mut command)?;
        if let Some(script) = &run.script {
            let access = ResolvedMountAccess {
                uid: 0,
                gid: 0,
                mode: 0o755,
            };
            mounted.bind_from_memory(b, script.as_bytes(), access, Path::new(HEREDOC_SCRIPT_PATH))?;
        }
        let mut execute = |b: &mut ImageBuilder| run_with_history(b, &mut command, context, &mounted);
        if run.mounts.iter().any(may_hold_build_output) {
            source_mtimes::with_fresh_source_mtimes(b, execute)
        } else {
            execute(b)
        }
    });
    run_result.and(mounted.remove(b))
}

/// Runs `command` with the git history in the places where Docker would have `.git`.
fn run_with_history(
    b: &mut ImageBuilder,
    command: &mut InContainerBuildCommand,
    context: &DockerBuildContext,
    mounted: &ActiveDockerfileRunMounts,
) -> Result<(), VaggaError> {
    let is_mounted = |path: &Path| mounted.targets.iter().any(|target| path.starts_with(target));
    let mut links = b.state.docker.get_or_insert_default().git_links.clone();
    links.retain(|path, _| !is_mounted(path));
    links.extend(mounted.git_links.clone());
    if links.is_empty() {
        return b.run(command);
    }
    let history = MountedHistory::attach(b, context, &links, command).with_action("mount the git history")?;
    let result = b.run(command);
    let has_read = history.check(b.project);
    let mut remaining = history.detach(b)?;
    remaining.retain(|path, _| !is_mounted(path) && !mounted.git_links.contains_key(path));
    let saved = &mut b.state.docker.get_or_insert_default().git_links;
    saved.retain(|path, _| is_mounted(path) || mounted.git_links.contains_key(path));
    saved.extend(remaining);
    b.has_read_history = has_read?;
    result
}

/// The mounts of one `RUN` instruction, tracked so that they can be removed afterwards.
#[derive(Default)]
struct ActiveDockerfileRunMounts {
    targets: Vec<PathBuf>,
    /// Mount points that had to be created, with parents before their children.
    created_mount_points: Vec<PathBuf>,
    /// Temporary copies of the sources of writable bind mounts.
    copies: Vec<LockedTempDir>,
    ssh_sockets: Vec<(PathBuf, SshAgentRelay)>,
    /// The places of `.git` in the bind mounts.
    git_links: GitLinks,
}

impl ActiveDockerfileRunMounts {
    fn add(
        &mut self,
        b: &mut ImageBuilder,
        mount: &DockerfileRunMount,
        context: &DockerBuildContext,
        expand_word: DockerVariableExpander,
        command: &mut InContainerBuildCommand,
    ) -> Result<(), VaggaError> {
        let target = &absolute_path(&b.state.startup.work_dir, &expand_word(b, &mount.target)?)?;
        let finish_expansion = |text: &str| {
            if mount.has_image_variables {
                expand_word(b, text)
            } else {
                Ok(text.to_string())
            }
        };
        match &mount.kind {
            DockerfileMountKind::Tmpfs => {
                self.make_dir(b, target)?;
                mount::tmpfs(&b.root, target, None, 0o1777, None, None)
                    .with_path("mount a tmpfs at", target)?;
                self.targets.push(target.clone());
            }
            DockerfileMountKind::Cache(cache) => {
                let dir = open_cache(b, cache, &finish_expansion(&cache.id)?, expand_word)?;
                self.bind(b, &dir, Path::new("/"), target, true)?;
            }
            DockerfileMountKind::Bind {
                from: Some(stage),
                source,
                writable,
            } => self.bind_stage(b, stage, &finish_expansion(source)?, target, *writable)?,
            DockerfileMountKind::Bind { source, .. } => {
                let pattern = finish_expansion(source)?;
                self.bind_context(b, &ContextSource::of_mount(context, &pattern), target)?
            }
            DockerfileMountKind::Secret(secret) => {
                let Some(value) = secret::read(b, secret, context)? else {
                    return Ok(());
                };
                if !mount.target.is_empty() {
                    let access =
                        ResolvedMountAccess::new(b, &secret.access, DEFAULT_SECRET_MODE, expand_word)?;
                    self.bind_from_memory(b, &value, access, target)?;
                }
                if let Some(name) = &secret.env {
                    command
                        .secret_environ
                        .insert(expand_word(b, name)?.into(), OsString::from_vec(value));
                }
            }
        }
        Ok(())
    }

    fn bind_stage(
        &mut self,
        b: &ImageBuilder,
        stage: &str,
        pattern: &str,
        target: &Path,
        is_writable: bool,
    ) -> Result<(), VaggaError> {
        let root = open_source_root(b, Some(stage))?;
        let source = find_source(&root, None, pattern)?;
        let links = git_history::links_below(&b.image(stage)?.dir, &source.resolved_path);
        if !is_writable && links.is_empty() {
            return self.bind(b, &root, &source.resolved_path, target, false);
        }
        let links = links.into_iter();
        self.git_links
            .extend(links.map(|(path, checkout)| (target.join(path), checkout)));
        let options = DirTreeCopyOptions {
            ignore_chown_errors: true,
            ..DirTreeCopyOptions::default()
        };
        let (scratch, copy) = create_scratch_dir(b)?;
        self.copies.push(scratch);
        copy_selection(&root, &source, &copy, Path::new(SCRATCH_ENTRY), &options)?;
        self.bind(b, &copy, Path::new(SCRATCH_ENTRY), target, true)
    }

    /// Mounts a copy, so that the command cannot modify the original or see files that are not in the context.
    fn bind_context(
        &mut self,
        b: &ImageBuilder,
        source: &ContextSource,
        target: &Path,
    ) -> Result<(), VaggaError> {
        let place = |top: &Path, file: &SelectedFile| match file.is_direct {
            true => top.to_path_buf(),
            false => top.join(&file.copied_name),
        };
        for (file, checkout) in source.git_dirs() {
            self.git_links.insert(place(target, &file), checkout.clone());
            if file.is_direct {
                return self.make_dir(b, target.parent().unwrap_or(target));
            }
        }
        let (scratch, copy) = create_scratch_dir(b)?;
        self.copies.push(scratch);
        let entry = Path::new(SCRATCH_ENTRY);
        if !source.is_generated() {
            let root = open_source_root(b, None)?;
            let options = DirTreeCopyOptions {
                uid: Some(0),
                gid: Some(0),
                ignore_chown_errors: true,
                skip_xattrs: true,
                ..DirTreeCopyOptions::default()
            };
            let files = find_source(&root, Some(source.context), source.pattern)?;
            copy_selection(&root, &files, &copy, entry, &options)?;
        }
        for (file, production) in source.env_files() {
            let (path, text) = (place(entry, &file), production.text_for(b.storage.is_private)?);
            copy.mkdir_all(path.parent().unwrap_or(&path), 0o755)
                .and_then(|()| copy.create(&path, 0o644)?.write_all(text))
                .with_path("write", place(target, &file))?;
        }
        self.bind(b, &copy, entry, target, true)
    }

    fn add_ssh_agents(
        &mut self,
        b: &mut ImageBuilder,
        run: &DockerfileRunInstruction,
        context: &DockerBuildContext,
        expand_word: DockerVariableExpander,
        command: &mut InContainerBuildCommand,
    ) -> Result<(), VaggaError> {
        for (number, mount) in run.ssh_mounts.iter().enumerate() {
            let id = expand_word(b, &mount.id)?;
            let Some(agent) = ssh_agent::find(b, mount, &id, context)? else {
                continue;
            };
            let target = match &mount.target {
                Some(target) => absolute_path(&b.state.startup.work_dir, &expand_word(b, target)?)?,
                None => format!("/run/buildkit/ssh_agent.{number}").into(),
            };
            let access = ResolvedMountAccess::new(b, &mount.access, DEFAULT_SSH_MODE, expand_word)?;
            self.make_dir(b, target.parent().unwrap_or(Path::new("/")))?;
            let relay =
                SshAgentRelay::start(&b.root, &target, &agent).with_path("create the socket", &target)?;
            self.ssh_sockets.push((target.clone(), relay));
            access
                .apply(b, &b.root, &target)
                .with_path("change the owner and mode of", &target)?;
            if !b.state.image_environ.contains_key(SSH_AGENT_VARIABLE) {
                let variable = command.environ.entry(SSH_AGENT_VARIABLE.into());
                variable.or_insert(target.to_string_lossy().into());
            }
        }
        Ok(())
    }

    /// Mounts a read-only file at `target`. The file is on a tmpfs, so even a killed build leaves no copy on disk.
    fn bind_from_memory(
        &mut self,
        b: &ImageBuilder,
        content: &[u8],
        access: ResolvedMountAccess,
        target: &Path,
    ) -> Result<(), VaggaError> {
        let (_scratch, dir) = create_scratch_dir(b)?;
        dir.mkdir(SCRATCH_ENTRY, 0o700)
            .and_then(|()| mount::tmpfs(&dir, SCRATCH_ENTRY, None, 0o700, None, None))
            .with_path("mount a tmpfs for", target)?;
        let path = Path::new(SCRATCH_ENTRY).join("file");
        let result = dir
            .create_new(&path, 0o600)
            .and_then(|mut file| file.write_all(content))
            .and_then(|()| access.apply(b, &dir, &path))
            .with_path("create", target)
            .and_then(|()| self.bind(b, &dir, &path, target, false));
        result.and(mount::umount(&dir, SCRATCH_ENTRY).with_path("unmount the tmpfs for", target))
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
        mount::bind(source.as_fd(), &b.root, target, true, flags).with_path("mount", target)?;
        self.targets.push(target.to_path_buf());
        Ok(())
    }

    fn make_dir(&mut self, b: &ImageBuilder, dir: &Path) -> Result<(), VaggaError> {
        let missing: Vec<PathBuf> = dir
            .ancestors()
            .filter(|dir| b.root.stat(dir).is_err())
            .map(Path::to_path_buf)
            .collect();
        self.created_mount_points.extend(missing.into_iter().rev());
        crate::images::build::finish::ensure_dir(&b.root, dir)
    }

    /// Unmounts the mounts of the `RUN` instruction and removes the mount points that were created for them.
    /// A created directory is kept if the command wrote other files into it.
    fn remove(mut self, b: &ImageBuilder) -> Result<(), VaggaError> {
        for (socket, _relay) in self.ssh_sockets.drain(..) {
            b.root.remove_all(&socket).with_path("remove", &socket)?;
        }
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

/// The `uid`, `gid` and `mode` options of a mount, with variables expanded.
#[derive(Clone, Copy)]
struct ResolvedMountAccess {
    uid: u32,
    gid: u32,
    mode: u32,
}

impl ResolvedMountAccess {
    fn new(
        b: &ImageBuilder,
        access: &DockerfileMountAccess,
        default_mode: u32,
        expand_word: DockerVariableExpander,
    ) -> Result<Self, VaggaError> {
        let number = |name: &str, value: &DockerfileFlagValue, radix| match value {
            DockerfileFlagValue::Number(number) => Ok(*number),
            DockerfileFlagValue::Text(text) => u32::from_str_radix(&expand_word(b, text)?, radix)
                .map_err(|_| VaggaError::new(format!("--mount: {name}={text} must be a number"))),
        };
        Ok(ResolvedMountAccess {
            uid: number("uid", &access.uid, 10)?,
            gid: number("gid", &access.gid, 10)?,
            mode: access
                .mode
                .as_ref()
                .map_or(Ok(default_mode), |mode| number("mode", mode, 8))?,
        })
    }

    fn apply(self, b: &ImageBuilder, root: &ConfinedRootDir, path: &Path) -> io::Result<()> {
        // With a single mapped ID, every user of the container already owns the file.
        if !b.ids.is_single_id() {
            root.chown(path, self.uid, self.gid)?;
        }
        root.chmod(path, self.mode)
    }
}

/// Opens the directory of a cache mount. As in Docker, mounts share it only if their owner, mode and initial
/// source are the same.
fn open_cache(
    b: &ImageBuilder,
    cache: &DockerfileCacheMount,
    id: &str,
    expand_word: DockerVariableExpander,
) -> Result<ConfinedRootDir, VaggaError> {
    let access = ResolvedMountAccess::new(b, &cache.access, DEFAULT_CACHE_MODE, expand_word)?;
    let name = match (&cache.from, access.uid, access.gid, access.mode) {
        (None, 0, 0, DEFAULT_CACHE_MODE) => id.to_string(),
        (None, uid, gid, mode) => format!("{id}@{uid}-{gid}-{mode:o}"),
        (Some(from), ..) => format!("{id}@{from}"),
    };
    let path = b.cache_dir(&Path::new(MOUNT_CACHE_DIR).join(cache_dir_name(&name)))?;
    let (dir, top) = (
        ConfinedRootDir::open(&path).with_path("open", &path)?,
        Path::new("/"),
    );
    if cache.from.is_none() {
        access
            .apply(b, &dir, top)
            .with_path("change the owner and mode of", &path)?;
    } else if dir.read_dir(top).with_path("read", &path)?.is_empty() {
        let root = open_source_root(b, cache.from.as_deref())?;
        let source = find_source(
            &root,
            None,
            &expand_word(b, cache.source.as_deref().unwrap_or("/"))?,
        )?;
        let options = DirTreeCopyOptions {
            ignore_chown_errors: true,
            overwrite_dir_attributes: true,
            ..DirTreeCopyOptions::default()
        };
        copy_selection(&root, &source, &dir, top, &options)?;
    }
    Ok(dir)
}

/// Opens the image of `container`, or the project if there is no container.
fn open_source_root(b: &ImageBuilder, container: Option<&str>) -> Result<ConfinedRootDir, VaggaError> {
    let path = container.map_or(Ok(b.project.root.clone()), |name| b.image_root(name))?;
    ConfinedRootDir::open(&path).with_path("open", &path)
}

fn find_source(
    root: &ConfinedRootDir,
    context: Option<&DockerBuildContext>,
    path: &str,
) -> Result<ResolvedDockerCopySource, VaggaError> {
    let finder = DockerSourceFinder::new(root, context);
    let found = finder.find(path).map_err(VaggaError::new)?.pop();
    found.ok_or_else(|| VaggaError::new(finder.not_found_message(path)))
}

fn create_scratch_dir(b: &ImageBuilder) -> Result<(LockedTempDir, ConfinedRootDir), VaggaError> {
    let dir = &b.image_dir;
    let scratch = LockedTempDir::new(dir, "context").with_path("create a temporary directory in", dir)?;
    let root = ConfinedRootDir::open(scratch.path()).with_path("open", scratch.path())?;
    Ok((scratch, root))
}

/// Converts the `id` of a `RUN --mount=type=cache` flag to a safe directory name.
fn cache_dir_name(id: &str) -> String {
    let sanitized = id.trim_matches('/').replace(['/', '\0'], "_");
    match sanitized.trim_start_matches('.') {
        "" => "cache".into(),
        name => name.into(),
    }
}
