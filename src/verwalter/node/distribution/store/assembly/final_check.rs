//! Creates the links of an assembled image, applies its metadata, and compares every entry on disk with the index.
//!
//! The entries are visited in reverse order. A directory therefore gets its time after its last change, and other users
//! cannot enter the image before its files are verified.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;

use common::image::content_digest::{FILE_DIGEST_PREFIX, READ_BUFFER_BYTES};
use common::image::description::ImageFileExtraAttributes;
use common::image::digest::ContentHasher;
use common::image::layout::{ImageFileKind, ImageLayoutFileNode};
use sys::at;
use sys::fs::{FileKind, FileTimestamp, xattr};

use super::file_access::{ContentCheck, LastOpenedDir, open_for_reading};
use super::partial_image::PartialImage;

#[derive(Debug)]
pub struct FinalCheck {
    remaining_entries: usize,
    /// The number of names in the visited directories, which reveals a file that the index lacks.
    listed_names: usize,
    content: Option<ContentCheck>,
    buffer: Vec<u8>,
    parent: LastOpenedDir,
}

impl FinalCheck {
    pub fn new(partial: &PartialImage) -> FinalCheck {
        FinalCheck {
            remaining_entries: partial.layout.entries.len(),
            listed_names: 0,
            content: None,
            buffer: vec![0; READ_BUFFER_BYTES],
            parent: LastOpenedDir::default(),
        }
    }

    /// Does a small amount of work. Returns `true` when the whole image is verified.
    pub fn step(&mut self, partial: &PartialImage) -> Result<bool, String> {
        let entries = &partial.layout.entries;
        let Some(entry) = self
            .remaining_entries
            .checked_sub(1)
            .and_then(|number| entries.get(number))
        else {
            return require(self.listed_names + 1 == entries.len())
                .map(|()| true)
                .map_err(|e| e.to_string());
        };
        let content = match self.content.take() {
            None => self.start_entry(partial, entry),
            Some(mut check) => check.step(&mut self.buffer).and_then(|result| match result {
                None => Ok(Some(check)),
                Some(is_intact) => require(is_intact).map(|()| None),
            }),
        };
        self.content = content.map_err(|e| format!("/{}: {e}", entry.path.display()))?;
        self.remaining_entries -= usize::from(self.content.is_none());
        Ok(false)
    }

    fn start_entry(
        &mut self,
        partial: &PartialImage,
        entry: &ImageLayoutFileNode,
    ) -> io::Result<Option<ContentCheck>> {
        let (dir, name) = self.parent.resolve(&partial.dir, &entry.path)?;
        let wanted = &entry.attributes;
        if let ImageFileKind::Link(target) = &entry.kind {
            return create_symlink(dir, name, target, wanted).map(|()| None);
        }
        if let Some(original) = partial.original_of(self.remaining_entries - 1) {
            let original = partial.dir.resolve_parent(&original.path)?;
            let link = || at::hard_link(original.dir(), original.name, dir, name);
            return create_replacing(dir, name, link).map(|()| None);
        }
        let file = open_for_reading(dir, name)?;
        let mut stat = at::fstat(file.as_fd())?;
        let is_dir = entry.kind == ImageFileKind::Dir;
        require(stat.kind() == if is_dir { FileKind::Dir } else { FileKind::File })?;
        if is_dir {
            self.listed_names += at::list(file.as_fd())?.len();
        }
        let mut hasher = ContentHasher::default();
        if partial.layout.is_single_file() {
            hasher.update(FILE_DIGEST_PREFIX.as_bytes());
        } else {
            // A hard link from another image already has its attributes.
            if is_dir || stat.nlink == 1 {
                set_time(dir, name, wanted)?;
                set_access(&file, (stat.uid, stat.gid), wanted)?;
                stat = at::fstat(file.as_fd())?;
            }
            require((stat.permissions(), stat.uid, stat.gid) == (wanted.mode, wanted.uid, wanted.gid))?;
            require(xattr::portable(file.as_fd())? == wanted.xattrs)?;
        }
        Ok(match entry.kind {
            ImageFileKind::File { content, .. } if !partial.linked_files.contains(&stat, &content) => {
                Some(ContentCheck {
                    file,
                    hasher,
                    expected: content,
                })
            }
            _ => None,
        })
    }
}

fn require(is_equal: bool) -> io::Result<()> {
    if is_equal {
        return Ok(());
    }
    Err(io::Error::other(
        "the data on disk differs from what was written; fetching the image again, so no action is needed \
         unless this repeats (then check the disk)",
    ))
}

/// The owner is set first, because `chown` clears the setuid and setgid bits and file capabilities.
fn set_access(file: &File, owner: (u32, u32), wanted: &ImageFileExtraAttributes) -> io::Result<()> {
    if owner != (wanted.uid, wanted.gid) {
        std::os::unix::fs::fchown(file, Some(wanted.uid), Some(wanted.gid))?;
    }
    file.set_permissions(Permissions::from_mode(wanted.mode))?;
    wanted
        .xattrs
        .iter()
        .try_for_each(|(name, value)| xattr::set(file.as_fd(), OsStr::from_bytes(name), value))
}

fn set_time(dir: BorrowedFd<'_>, name: &OsStr, wanted: &ImageFileExtraAttributes) -> io::Result<()> {
    let time = FileTimestamp {
        sec: wanted.mtime,
        nsec: 0,
    };
    at::set_times(dir, name, time, time)
}

/// Calls `create`, and replaces the entry `name` if an interrupted attempt has left one.
fn create_replacing(
    dir: BorrowedFd<'_>,
    name: &OsStr,
    create: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    match create() {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => at::unlink(dir, name).and_then(|()| create()),
        created => created,
    }
}

fn create_symlink(
    dir: BorrowedFd<'_>,
    name: &OsStr,
    target: &OsStr,
    wanted: &ImageFileExtraAttributes,
) -> io::Result<()> {
    create_replacing(dir, name, || at::symlink(target, dir, name))?;
    let has_owner = || at::stat(dir, name).map(|stat| (stat.uid, stat.gid) == (wanted.uid, wanted.gid));
    if !has_owner()? {
        at::chown(dir, name, Some(wanted.uid), Some(wanted.gid))?;
    }
    set_time(dir, name, wanted)?;
    require(has_owner()? && at::read_link(dir, name)? == target && wanted.xattrs.is_empty())
}
