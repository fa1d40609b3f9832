//! Walks a directory tree and applies a file filter. Entries are visited in the order in which they are added
//! to a container's version hash.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fmt, io, vec};

use nix::fcntl::OFlag;
use sys::at;
use sys::fs::{DirTraversalStack, FileKind, FileStatMetadata};
use sys::path::ConfinedRootDir;

use super::{CompiledFileFilter, is_transient};

/// Flags for opening a directory in order to list it.
const OPEN_DIR_FLAGS: OFlag = OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_NOFOLLOW);

/// An I/O error that stopped the walk of a directory tree.
#[derive(Debug)]
pub struct FilteredDirWalkError {
    /// Path of the entry that failed, relative to the `root` directory that was passed to `walk`.
    pub path: PathBuf,
    /// The cause. Its kind is `InvalidData` for a file name that is not UTF-8.
    pub error: io::Error,
}

impl fmt::Display for FilteredDirWalkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot read {:?}: {}", self.path, self.error)
    }
}

impl std::error::Error for FilteredDirWalkError {}

/// Visits `source` itself and then every selected entry, each after its parent directories. The entries of a
/// directory are sorted by byte order. Each entry is visited once, with its path relative to `source` (empty
/// for `source` itself). Symlinks are never followed.
///
/// Fails with `NotFound` and the path `source` if `source` does not exist.
pub fn walk<E: From<FilteredDirWalkError>>(
    root: &ConfinedRootDir,
    source: &Path,
    selection: &CompiledFileFilter,
    visit: &mut dyn FnMut(&Path, &FileStatMetadata) -> Result<(), E>,
) -> Result<(), E> {
    let stat = root.lstat(source).map_err(|error| FilteredDirWalkError {
        path: source.to_path_buf(),
        error,
    })?;
    visit(Path::new(""), &stat)?;
    if stat.kind() != FileKind::Dir {
        return Ok(());
    }
    let mut walk = FilteredDirWalker {
        source,
        selection,
        visit,
        dirs: DirTraversalStack::default(),
        frames: Vec::new(),
        relative: String::new(),
        pending: Vec::new(),
    };
    let top = root.open_with(source, OPEN_DIR_FLAGS, 0);
    top.and_then(|top| walk.dirs.enter(top))
        .map_err(|e| walk.fail(e))?;
    walk.run()
}

struct FilteredDirWalker<'a, E> {
    source: &'a Path,
    selection: &'a CompiledFileFilter,
    visit: &'a mut dyn FnMut(&Path, &FileStatMetadata) -> Result<(), E>,
    /// The open directories from `source` down to the current one. Using descriptors avoids limits on tree
    /// depth and path length.
    dirs: DirTraversalStack,
    /// For each open directory, the length of the directory's path and the entries that have not been
    /// processed yet.
    frames: Vec<(usize, vec::IntoIter<(String, bool)>)>,
    /// Path of the current entry, relative to `source`.
    relative: String,
    /// The parent directories that have been entered but not yet passed to the `visit` callback, because
    /// nothing in them has been selected so far. Each element holds the length of the directory's path and
    /// the directory's metadata.
    pending: Vec<(usize, FileStatMetadata)>,
}

impl<E: From<FilteredDirWalkError>> FilteredDirWalker<'_, E> {
    fn run(&mut self) -> Result<(), E> {
        self.list()?;
        while let Some((length, names)) = self.frames.last_mut() {
            self.relative.truncate(*length);
            match names.next() {
                Some((name, is_dir)) => self.entry(&name, is_dir)?,
                None => {
                    self.frames.pop();
                    self.discard_pending();
                    self.dirs.leave().map_err(|e| self.fail(e))?;
                }
            }
        }
        Ok(())
    }

    /// Lists the directory that was just entered and pushes its entries onto `frames`.
    fn list(&mut self) -> Result<(), E> {
        let entries = self.dirs.current().and_then(at::list).map_err(|e| self.fail(e))?;
        let mut names = Vec::with_capacity(entries.len());
        for entry in entries {
            let name = entry.name.into_string().map_err(|name| FilteredDirWalkError {
                path: self.current_path().join(name),
                error: io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the file name is not valid UTF-8; rename the file",
                ),
            })?;
            names.push((name, entry.kind == FileKind::Dir));
        }
        names.sort_unstable();
        self.frames.push((self.relative.len(), names.into_iter()));
        Ok(())
    }

    /// Processes one entry of the current directory.
    fn entry(&mut self, name: &str, is_dir: bool) -> Result<(), E> {
        if !self.relative.is_empty() {
            self.relative.push('/');
        }
        self.relative.push_str(name);
        let decision = self.selection.decide(&self.relative, is_dir);
        if !decision.select && !decision.descend {
            return Ok(());
        }
        let name = OsStr::new(name);
        let stat = match self.dirs.current().and_then(|dir| at::stat(dir, name)) {
            // Skip a file that has disappeared since the directory was listed. Editors and compilers remove
            // files at any time.
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            stat => stat.map_err(|e| self.fail(e))?,
        };
        if is_transient(Path::new(name), &stat) {
            return Ok(());
        }
        let descend = decision.descend && stat.kind() == FileKind::Dir;
        self.pending.push((self.relative.len(), stat));
        if decision.select {
            self.visit_pending()?;
        }
        if !descend {
            self.discard_pending();
            return Ok(());
        }
        let dir = self
            .dirs
            .current()
            .and_then(|dir| at::open(dir, name, OPEN_DIR_FLAGS, 0));
        dir.and_then(|dir| self.dirs.enter(dir))
            .map_err(|e| self.fail(e))?;
        self.list()
    }

    /// Calls the `visit` callback for each parent directory that has not been passed to it yet, and then for
    /// the current entry.
    fn visit_pending(&mut self) -> Result<(), E> {
        for (length, stat) in self.pending.drain(..) {
            let relative = self.relative.get(..length).unwrap_or_default();
            (self.visit)(Path::new(relative), &stat)?;
        }
        Ok(())
    }

    /// Removes the current entry from `pending` if it was never passed to the `visit` callback.
    fn discard_pending(&mut self) {
        let length = self.relative.len();
        if self.pending.last().is_some_and(|(last, _)| *last == length) {
            self.pending.pop();
        }
    }

    fn current_path(&self) -> PathBuf {
        match self.relative.as_str() {
            "" => self.source.to_path_buf(),
            relative => self.source.join(relative),
        }
    }

    fn fail(&self, error: io::Error) -> FilteredDirWalkError {
        FilteredDirWalkError {
            path: self.current_path(),
            error,
        }
    }
}
