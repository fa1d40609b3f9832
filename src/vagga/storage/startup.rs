//! How an image starts when a command says `run: !Image`: what an OCI image or a Dockerfile had to say about
//! it, in a small file beside the root.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

/// Name of the file.
const FILE: &str = "startup.json";
/// Largest such file, in bytes; an OCI configuration has 4 MiB at most.
const MAX: u64 = 8 << 20;

/// Program, directory and user of an image. What it does not say is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Startup {
    /// Program and first arguments.
    pub entrypoint: Vec<String>,
    /// Further arguments, or the program where there is no entry point.
    pub command: Vec<String>,
    /// Directory to start in.
    pub work_dir: String,
    /// `USER[:GROUP]`, by name or number.
    pub user: String,
    /// Absolute mount points declared with `VOLUME`.
    pub volumes: BTreeSet<PathBuf>,
    /// True for images and layers of vagga 0.10 and earlier, which have no such field and dropped `VOLUME`.
    #[serde(default = "true_if_absent")]
    pub predates_volumes: bool,
}

fn true_if_absent() -> bool {
    true
}

impl Startup {
    /// Records a `VOLUME`. As in Docker, a relative path starts at the root. The root itself is ignored.
    pub fn add_volume(&mut self, path: &str) {
        let mut normalized = PathBuf::from("/");
        for component in Path::new(path).components() {
            match component {
                Component::Normal(name) => normalized.push(name),
                Component::ParentDir => drop(normalized.pop()),
                _ => {}
            }
        }
        if normalized.parent().is_some() {
            self.volumes.insert(normalized);
        }
    }

    /// Whether the image may declare volumes that were not recorded when it was built.
    pub fn may_lack_volumes(&self) -> bool {
        self.predates_volumes && !self.is_empty()
    }

    /// True for containers that are not based on an OCI image or a Dockerfile.
    fn is_empty(&self) -> bool {
        let empty = Startup {
            predates_volumes: self.predates_volumes,
            ..Startup::default()
        };
        *self == empty
    }

    /// Writes it into the directory of an image, unless it says nothing.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        match self.is_empty() {
            true => Ok(()),
            false => fs::write(
                dir.join(FILE),
                serde_json::to_vec(self).map_err(io::Error::other)?,
            ),
        }
    }

    /// That of an image; nothing for most images.
    pub fn read(dir: &Path) -> io::Result<Startup> {
        let file = match fs::File::open(dir.join(FILE)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Startup::default()),
            file => file?,
        };
        let mut text = Vec::new();
        file.take(MAX).read_to_end(&mut text)?;
        serde_json::from_slice(&text).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_paths_are_normalized() {
        let mut startup = Startup::default();
        for path in ["/data/", "data", "/a/./b/../c", "../../x", "/", ""] {
            startup.add_volume(path);
        }
        assert_eq!(startup.volumes, ["/a/c", "/data", "/x"].map(PathBuf::from).into());
    }

    #[test]
    fn records_of_earlier_releases_may_lack_volumes() {
        let parse = |text: &str| serde_json::from_str::<Startup>(text).unwrap();
        let old = parse(r#"{"entrypoint":[],"command":["postgres"],"work_dir":"","user":""}"#);
        assert!(old.may_lack_volumes());
        // The flag survives in containers that are derived from the old image.
        assert!(parse(&serde_json::to_string(&old).unwrap()).may_lack_volumes());
        assert!(!parse(r#"{"entrypoint":[],"command":[],"work_dir":"","user":""}"#).may_lack_volumes());
    }
}
