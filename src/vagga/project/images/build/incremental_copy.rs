//! Copies project files into a build, and hard-links those that the container's previous image already has.
//!
//! A changed `COPY` or `!Copy` step then writes and stores only the changed files. Its layer is still
//! complete, so it does not depend on the previous image. That image is not trusted: a file is linked only if
//! its contents and attributes equal those of a new copy. A large file is not read. It is linked from a layer that
//! has recorded the same digest.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use sys::at;
use sys::fs::{
    CopyFilterCallback, CopyFilterDecision, DirTreeCopyOptions, DirTreeCopyStats, FileCopyMethod, FileKind,
    FileStatMetadata, copy_selected, read_xattrs,
};
use sys::path::ConfinedRootDir;

use super::builder::ImageBuilder;
use crate::config::SetupStep;
use crate::dockerfile::instruction::DockerfileOperation;
use crate::images::layers::{self, BuildLayerId, image_layers};
use crate::images::version::{VersionHashCache, is_large_file};

const COMPARE_BUFFER_BYTES: usize = 64 << 10;

/// Returns whether `step` may run after files were linked. Programs such as gzip refuse files with several
/// links. Also, not every step ends with a new layer, so a write to a file could reach the previous image.
pub fn tolerates_hard_links(step: &SetupStep) -> bool {
    match step {
        SetupStep::Instruction(step) => !matches!(step.op, DockerfileOperation::Run(_)),
        SetupStep::Copy(_) | SetupStep::Env(_) | SetupStep::Depends(_) | SetupStep::EnsureDir(_) => true,
        _ => false,
    }
}

/// Copies `source` to `target` in the build's root filesystem, like [`copy_selected`]. If `from` is `None`,
/// the source is in that filesystem too. The caller must not hold a descriptor of it, because it is remounted.
pub fn copy(
    b: &mut ImageBuilder,
    from: Option<&ConfinedRootDir>,
    source: &Path,
    target: &Path,
    options: &DirTreeCopyOptions,
    select: CopyFilterCallback<'_>,
) -> io::Result<DirTreeCopyStats> {
    let request = CopyRequest {
        from,
        source,
        target,
        options,
    };
    let mut large_files = BTreeMap::from_iter(request.single_large_file().map(|stat| (PathBuf::new(), stat)));
    let stats = request.copy_or_link(b, &mut |path, stat| {
        let decision = select(path, stat)?;
        if decision.select && is_large_file(stat) {
            large_files.insert(path.into(), *stat);
        }
        Ok(decision)
    })?;
    for (path, stat) in large_files {
        if let Some((digest, stack)) = request.digest(b, &path, &stat).zip(b.stack.as_mut()) {
            // Without a record, the next build compares the contents.
            let _ = stack.add_large_file(&join(target, &path), digest);
        }
    }
    Ok(stats)
}

/// Unlike `Path::join`, adds no slash for an empty `path`.
fn join(dir: &Path, path: &Path) -> PathBuf {
    dir.iter().chain(path).collect()
}

/// The arguments of [`copy`]. The paths of entries are relative to `source` and `target`.
#[derive(Clone, Copy)]
struct CopyRequest<'a> {
    from: Option<&'a ConfinedRootDir>,
    source: &'a Path,
    target: &'a Path,
    options: &'a DirTreeCopyOptions,
}

impl CopyRequest<'_> {
    fn copy_or_link(
        self,
        b: &mut ImageBuilder,
        select: CopyFilterCallback<'_>,
    ) -> io::Result<DirTreeCopyStats> {
        let CopyRequest {
            from,
            source,
            target,
            options,
        } = self;
        if let Some(mut unchanged) = UnchangedFileFinder::new(b, self) {
            let builder = &*b;
            let stats = match self.single_large_file() {
                Some(stat) if unchanged.try_add(builder, Path::new(""), &stat) => DirTreeCopyStats::default(),
                _ => copy_selected(
                    from.unwrap_or(&b.root),
                    source,
                    &b.root,
                    target,
                    options,
                    &mut |path, stat| {
                        let decision = select(path, stat)?;
                        let is_linked = decision.select && unchanged.try_add(builder, path, stat);
                        Ok(if is_linked {
                            CopyFilterDecision::NONE
                        } else {
                            decision
                        })
                    },
                )?,
            };
            if unchanged.files.is_empty() {
                return Ok(stats);
            }
            let linked = match unchanged.copy_up_parents(&b.root) {
                Ok(()) => b
                    .edit_upper_dir(|upper| unchanged.link_into(upper))
                    .map_err(|e| io::Error::other(e.message))?,
                failed => failed,
            };
            match linked {
                Ok(()) => return Ok(stats),
                // For example, the destination contains a symlink to a directory.
                Err(e) => {
                    log::info!("cannot link the unchanged files in {target:?}, so they are copied: {e}")
                }
            }
        }
        copy_selected(from.unwrap_or(&b.root), source, &b.root, target, options, select)
    }

    /// Returns the project directory if a Dockerfile copies from it. Only such files have cached digests.
    fn build_context(&self) -> Option<&ConfinedRootDir> {
        self.from.filter(|_| self.options.times.is_some())
    }

    fn single_large_file(&self) -> Option<FileStatMetadata> {
        self.build_context()?
            .lstat(self.source)
            .ok()
            .filter(is_large_file)
    }

    /// Returns the digest of the large file `path`, unless the file has changed since it had the metadata `stat`.
    fn digest(&self, b: &ImageBuilder, path: &Path, stat: &FileStatMetadata) -> Option<String> {
        let file = self.build_context()?.open_read(join(self.source, path)).ok()?;
        let digest = VersionHashCache::silent()
            .file_digest(&b.storage.vagga_dir, &file)
            .ok()?;
        let now = at::fstat(file.as_fd()).ok()?;
        (now.same_file(stat) && now.ctime == stat.ctime).then(|| digest.hex())
    }

    /// Returns the metadata of `old_file` if a new copy of a file with the metadata `stat` has the same attributes.
    fn match_attributes(&self, old_file: &File, stat: &FileStatMetadata) -> Option<FileStatMetadata> {
        let (old, options) = (at::fstat(old_file.as_fd()).ok()?, self.options);
        let is_match = old.size == stat.size
            && Some(old.mtime) == options.times
            && old.permissions() == options.mode.apply(stat)
            && (old.uid, old.gid) == (options.uid.unwrap_or(stat.uid), options.gid.unwrap_or(stat.gid))
            && read_xattrs(old_file.as_fd(), &DirTreeCopyOptions::default())
                .ok()?
                .is_empty();
        is_match.then_some(old)
    }
}

/// An existing file that equals a new copy.
struct UnchangedFile {
    /// The root of the image or layer that has the file.
    root: Rc<ConfinedRootDir>,
    /// The absolute path in `root` and in the build.
    path: PathBuf,
    stat: FileStatMetadata,
}

/// Collects the source files that the previous image already contains.
struct UnchangedFileFinder<'a> {
    request: CopyRequest<'a>,
    previous_root: Option<Rc<ConfinedRootDir>>,
    previous_layers: Vec<BuildLayerId>,
    /// The file system of the new layer.
    device: u64,
    files: Vec<UnchangedFile>,
    inodes: HashSet<u64>,
    /// The directories that the copy has created, relative to the target.
    copied_dirs: HashSet<PathBuf>,
    /// The names of the subdirectories of each destination directory.
    subdirs: HashMap<PathBuf, HashSet<OsString>>,
    buffers: [Vec<u8>; 2],
}

impl<'a> UnchangedFileFinder<'a> {
    fn new(b: &ImageBuilder, request: CopyRequest<'a>) -> Option<Self> {
        if !b.may_link_previous_files || request.options.times.is_none() || !request.options.skip_xattrs {
            return None;
        }
        let upper = b.stack.as_ref()?.changes().ok()?;
        // A copy is cheap on a file system with reflinks.
        if layers::copy_method(&upper) != FileCopyMethod::HardLink {
            return None;
        }
        // A new worktree has no image of its own yet.
        let latest = || {
            let dir = super::spare::image_dirs(b.storage, &b.name).into_iter().next()?;
            Some(crate::storage::ContainerImage {
                name: b.name.to_string(),
                dir,
            })
        };
        let previous = b.storage.current_image(&b.name).or_else(latest);
        let root = previous
            .as_ref()
            .and_then(|image| ConfinedRootDir::open(image.root()).ok());
        Some(UnchangedFileFinder {
            request,
            previous_root: root.map(Rc::new),
            previous_layers: previous
                .and_then(|image| image_layers::stack(&image.dir))
                .unwrap_or_default(),
            device: upper.stat("/").ok()?.dev,
            files: Vec::new(),
            inodes: HashSet::new(),
            copied_dirs: [PathBuf::new()].into(),
            subdirs: HashMap::new(),
            buffers: [vec![0; COMPARE_BUFFER_BYTES], vec![0; COMPARE_BUFFER_BYTES]],
        })
    }

    /// Records the entry `path` if it is unchanged. Returns `false` if it must be copied.
    fn try_add(&mut self, b: &ImageBuilder, path: &Path, stat: &FileStatMetadata) -> bool {
        // A directory that the filter does not select is copied together with its first selected entry.
        let dir = if stat.kind() == FileKind::Dir {
            Some(path)
        } else {
            path.parent()
        };
        if dir.is_some_and(|dir| self.copied_dirs.insert(dir.into())) {
            return false;
        }
        // The copy must have the same hard links between its files as the source.
        if stat.kind() != FileKind::File || stat.nlink > 1 {
            return false;
        }
        let Some(file) = self
            .find_by_digest(b, path, stat)
            .or_else(|| self.compare(b, path, stat))
        else {
            return false;
        };
        if self.is_existing_dir(&b.root, &file.path) || !self.inodes.insert(file.stat.ino) {
            return false;
        }
        self.files.push(file);
        true
    }

    /// Lists each parent directory once, because the lookup of a missing name searches every layer of the overlay.
    fn is_existing_dir(&mut self, root: &ConfinedRootDir, path: &Path) -> bool {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return true;
        };
        let subdirs = self.subdirs.entry(parent.into()).or_insert_with(|| {
            let entries = root.read_dir(parent).unwrap_or_default().into_iter();
            let dirs = entries.filter(|entry| entry.kind == FileKind::Dir);
            dirs.map(|entry| entry.name).collect()
        });
        subdirs.contains(name)
    }

    /// Finds a large file in a layer, without reading it.
    fn find_by_digest(
        &self,
        b: &ImageBuilder,
        path: &Path,
        stat: &FileStatMetadata,
    ) -> Option<UnchangedFile> {
        let digest = is_large_file(stat).then(|| self.request.digest(b, path, stat))??;
        let path = join(self.request.target, path);
        let layer = b
            .stack
            .as_ref()?
            .find_large_file(&self.previous_layers, &path, &digest)?;
        let stat = self
            .request
            .match_attributes(&layer.open_read(&path).ok()?, stat)?;
        let root = Rc::new(layer);
        (stat.dev == self.device).then_some(UnchangedFile { root, path, stat })
    }

    /// Returns the previous image's file if a new copy would be identical to it.
    fn compare(&mut self, b: &ImageBuilder, path: &Path, stat: &FileStatMetadata) -> Option<UnchangedFile> {
        let (request, root) = (self.request, self.previous_root.clone()?);
        let destination = join(request.target, path);
        let mut old_file = root.open_read(&destination).ok()?;
        let old = request.match_attributes(&old_file, stat)?;
        let from = request.from.unwrap_or(&b.root);
        let mut new_file = from.open_read(join(request.source, path)).ok()?;
        for offset in (0..stat.size).step_by(COMPARE_BUFFER_BYTES) {
            let length = (stat.size - offset).min(COMPARE_BUFFER_BYTES as u64) as usize;
            let [old_part, new_part] = self
                .buffers
                .each_mut()
                .map(|buffer| buffer.split_at_mut(length).0);
            old_file.read_exact(old_part).ok()?;
            new_file.read_exact(new_part).ok()?;
            if old_part != new_part {
                return None;
            }
        }
        Some(UnchangedFile {
            root,
            path: destination,
            stat: old,
        })
    }

    /// Makes overlayfs create the files' parent directories in the upper directory.
    fn copy_up_parents(&self, root: &ConfinedRootDir) -> io::Result<()> {
        let device = root.stat("/")?.dev;
        for parent in BTreeSet::from_iter(self.files.iter().filter_map(|file| file.path.parent())) {
            let dir = root.subroot(parent)?;
            let stat = dir.stat("/")?;
            if stat.dev != device {
                return Err(io::ErrorKind::CrossesDevices.into());
            }
            dir.set_times("/", stat.atime, stat.mtime)?;
        }
        Ok(())
    }

    fn link_into(&self, upper: &ConfinedRootDir) -> io::Result<()> {
        let are_siblings = |a: &UnchangedFile, b: &UnchangedFile| {
            Rc::ptr_eq(&a.root, &b.root) && a.path.parent() == b.path.parent()
        };
        for siblings in self.files.chunk_by(are_siblings) {
            let Some(first) = siblings.first() else { continue };
            let from = first.root.resolve_parent(&first.path)?;
            let to = upper.resolve_parent(&first.path)?;
            for UnchangedFile { path, stat, .. } in siblings {
                let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
                at::hard_link(from.dir(), name, to.dir(), name)?;
                if !at::stat(to.dir(), name)?.same_file(stat) {
                    return Err(io::Error::other(format!(
                        "{path:?} is not the file that was compared"
                    )));
                }
            }
        }
        Ok(())
    }
}
