//! Describes the volumes that `lithos_knot` creates on the host for a single container.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use zeroize::Zeroizing;

/// A user ID and a group ID on the host.
pub type HostOwner = (u32, u32);

/// A volume that exists only as long as its container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrivateVolume {
    Image {
        path: PathBuf,
        writable: bool,
    },
    Scratch {
        mode: u32,
        owner: HostOwner,
    },
    File {
        content: FileContent,
        mode: u32,
        owner: HostOwner,
    },
    Tmpfs(PopulatedTmpfs),
}

/// A `!Tmpfs` volume with `subdirs` or `files`. Paths are relative to the mount point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PopulatedTmpfs {
    pub size: u64,
    pub mode: u32,
    pub owner: HostOwner,
    /// The owner of `subdirs` and `files`.
    pub content_owner: HostOwner,
    /// All directories with their modes. A parent sorts before its children.
    pub subdirs: BTreeMap<PathBuf, u32>,
    pub files: BTreeMap<PathBuf, FileContent>,
}

/// The text of a file. It may contain secrets, so it is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct FileContent(pub Zeroizing<String>);

impl fmt::Debug for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl fmt::Display for PrivateVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PrivateVolume::Image { path, .. } => write!(f, "image path {}", path.display()),
            PrivateVolume::Scratch { mode, .. } => write!(f, "scratch directory mode={mode:o}"),
            PrivateVolume::File { mode, .. } => write!(f, "file in memory mode={mode:o}"),
            PrivateVolume::Tmpfs(tmpfs) => write!(f, "tmpfs size={}", tmpfs.size),
        }
    }
}
