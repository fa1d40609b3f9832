//! Implements the Dockerfile `RUN` instruction. The command sees only the image and the mounts from its
//! `--mount` flags.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use crate::sys::fs::{copy_selected, CopyOptions, Kind, Scratch, Stat, Verdict};
use crate::sys::mount::{self, Flags};
use crate::sys::path::Root;
use crate::vagga::account::Account;
use crate::vagga::build::builder::Builder;
use crate::vagga::build::command::GuestCommand;
use crate::vagga::build::{keeping, mounts};
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::version::{Encoder, VersionError};

use super::context::{in_image, Context, Source};
use super::copy::{absolute, hash_word};
use super::instruction::{Mount, MountKind, Run};

/// Subdirectory of the cache that holds the `--mount=type=cache` directories.
const CACHES: &str = "dockerfile";

/// Adds the files of the instruction's bind mounts to the version hash.
pub fn hash(e: &mut Encoder, run: &Run, context: &Context) -> Result<(), VersionError> {
    for mount in &run.mounts {
        match &mount.kind {
            MountKind::Bind {
                from: Some(container),
                ..
            } => e.steps_of(container)?,
            MountKind::Bind { from: None, source } => hash_word(e, source, context, &[])?,
            _ => {}
        }
    }
    Ok(())
}

/// Runs `argv` with the image's current working directory and user. `build_args` are the `ARG` variables.
pub fn run(
    b: &mut Builder,
    run: &Run,
    argv: Vec<String>,
    context: &Context,
    arguments: Vec<(String, String)>,
    word: &dyn Fn(&Builder, &str) -> Result<String, Failure>,
) -> Result<(), Failure> {
    let user = b.state.startup.user.clone();
    let account = Account::find(&b.root, &user).map_err(Failure::new)?;
    let mut command = GuestCommand {
        work_dir: absolute(&b.state.startup.work_dir, "")?,
        user_id: account.uid,
        group_id: account.gid,
        supplementary_gids: account.groups,
        isolate_network: run.isolated,
        alone: true,
        ..GuestCommand::new(argv)
    };
    if b.ids.is_single() {
        command.external_user_id = (account.uid != 0).then_some(0);
        (command.group_id, command.supplementary_gids) = (0, Vec::new());
    }
    command.environ.extend(arguments);
    command.environ.extend(mounts::certificates_alone(&b.environ));
    if !b.state.image_environ.contains_key("HOME") {
        let home = account.home.unwrap_or_else(|| "/".into());
        command.environ.insert("HOME".into(), home);
    }
    let mut mounted = Mounted::default();
    let done = run.mounts.iter().try_for_each(|mount| {
        let target = word(b, &mount.target)?;
        let target = absolute(&b.state.startup.work_dir, &target)?;
        mounted.add(b, mount, context, &target)
    });
    let keeps = |mount: &Mount| matches!(mount.kind, MountKind::Cache(_));
    let done = done.and_then(|()| match run.mounts.iter().any(keeps) {
        true => keeping::with_new_copies(b, |b| b.run(&command)),
        false => b.run(&command),
    });
    done.and(mounted.remove(b))
}

/// The mounts of one `RUN` instruction, tracked so that they can be removed afterwards.
#[derive(Default)]
struct Mounted {
    targets: Vec<PathBuf>,
    /// Mount points that had to be created, with parents before their children.
    made: Vec<PathBuf>,
    /// Temporary copies of the bind-mounted parts of the build context.
    copies: Vec<Scratch>,
}

impl Mounted {
    fn add(
        &mut self,
        b: &mut Builder,
        mount: &Mount,
        context: &Context,
        target: &Path,
    ) -> Result<(), Failure> {
        match &mount.kind {
            MountKind::Tmpfs => {
                self.make_dir(b, target)?;
                mounts::hide(&b.root, target)?;
            }
            MountKind::Cache(cache) => {
                let dir = b.cache_dir(&Path::new(CACHES).join(file_name(&cache.id)))?;
                let top = Root::open(&dir).at("open", &dir)?;
                // Set the owner every time, because commands may use the same cache as different users.
                top.chown("/", cache.uid, cache.gid)
                    .at("change the owner of", &dir)?;
                self.make_dir(b, target)?;
                mounts::bind(&b.root, &dir, target, false)?;
            }
            MountKind::Bind {
                from: Some(container),
                source,
            } => {
                let image = b.image_root(container)?;
                let root = Root::open(&image).at("open", &image)?;
                for found in in_image(&root, source).map_err(Failure::new)? {
                    self.bind(b, &root, &found.place, target, false)?;
                }
            }
            MountKind::Bind { from: None, source } => {
                let project = Root::open(&b.project.root).at("open", &b.project.root)?;
                for found in context.find(&project, source).map_err(Failure::new)? {
                    let copy = copied(b, &project, context, &found)?;
                    let root = Root::open(copy.path()).at("open", copy.path())?;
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
        b: &Builder,
        from: &Root,
        source: &Path,
        target: &Path,
        write: bool,
    ) -> Result<(), Failure> {
        let is_dir = from.stat(source).at("read", source)?.kind() == Kind::Dir;
        let source = match is_dir {
            true => File::from(from.open_dir(source).at("open", source)?),
            false => from.open_read(source).at("open", source)?,
        };
        match is_dir {
            true => self.make_dir(b, target)?,
            false => {
                self.make_dir(b, target.parent().unwrap_or(Path::new("/")))?;
                match b.root.create_new(target, 0o644) {
                    Ok(_) => self.made.push(target.to_path_buf()),
                    Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                    Err(e) => return Err(Failure::io("create", target, &e)),
                }
            }
        }
        let flags = if write { Flags::empty() } else { Flags::READ_ONLY };
        mount::bind(source.as_fd(), &b.root, target, true, flags).at("mount", target)
    }

    fn make_dir(&mut self, b: &Builder, dir: &Path) -> Result<(), Failure> {
        let missing: Vec<PathBuf> = dir
            .ancestors()
            .filter(|dir| b.root.stat(dir).is_err())
            .map(Path::to_path_buf)
            .collect();
        self.made.extend(missing.into_iter().rev());
        crate::vagga::build::finish::ensure_dir(&b.root, dir)
    }

    /// Unmounts everything and removes the created mount points. Files that the command wrote next to a mount
    /// are preserved.
    fn remove(mut self, b: &Builder) -> Result<(), Failure> {
        for target in self.targets.drain(..).rev() {
            mount::umount(&b.root, &target).at("unmount", &target)?;
        }
        for path in self.made.iter().rev() {
            let _ = b.root.rmdir(path).or_else(|_| match b.root.lstat(path) {
                Ok(stat) if stat.kind() == Kind::File && stat.size == 0 => b.root.unlink(path),
                _ => Ok(()),
            });
        }
        Ok(())
    }
}

/// Copies `source` from the build context into a temporary directory, under the name `it`. Mounting a copy
/// keeps the command from modifying the project or seeing files that `.dockerignore` excludes.
fn copied(b: &Builder, project: &Root, context: &Context, source: &Source) -> Result<Scratch, Failure> {
    let dir = &b.image_dir;
    let scratch = Scratch::new(dir, "context").at("create a temporary directory in", dir)?;
    let to = Root::open(scratch.path()).at("open", scratch.path())?;
    let selection = context.selection(source, &[]).map_err(Failure::new)?;
    let mut select = |path: &Path, stat: &Stat| {
        let decision = selection.decide(&path.to_string_lossy(), stat.kind() == Kind::Dir);
        Ok(Verdict {
            select: decision.select,
            descend: decision.descend,
        })
    };
    let options = CopyOptions {
        uid: Some(0),
        gid: Some(0),
        tolerate_owner: true,
        without_xattrs: true,
        ..CopyOptions::default()
    };
    copy_selected(project, &source.place, &to, "/it", &options, &mut select)
        .map_err(|e| Failure::io("copy", &source.name, &e))?;
    Ok(scratch)
}

/// Converts a cache ID to a safe directory name.
fn file_name(id: &str) -> String {
    let plain = id.trim_matches('/').replace(['/', '\0'], "_");
    match plain.trim_start_matches('.') {
        "" => "cache".into(),
        name => name.into(),
    }
}
