//! A temporary directory for unpacking archives, with a canary file next to it that detects writes outside
//! the directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use orchestration::sys::path::ConfinedRootDir;

pub struct Confined(PathBuf);

impl Confined {
    /// Creates an empty directory. The same path is reused for every input in this process.
    pub fn new() -> Confined {
        let dir = std::env::temp_dir().join(format!("fuzz-archive-{}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(dir.join("root")).unwrap();
        fs::write(dir.join("secret"), "secret").unwrap();
        Confined(dir)
    }

    /// Opens the directory to unpack into.
    pub fn root(&self) -> ConfinedRootDir {
        ConfinedRootDir::open(self.0.join("root")).unwrap()
    }

    /// Panics if anything was written outside the root, and then removes the directory.
    pub fn check(self) {
        let secret = self.0.join("secret");
        assert_eq!(fs::read(&secret).unwrap(), b"secret");
        assert_eq!(fs::metadata(&secret).unwrap().nlink(), 1);
        assert_eq!(fs::read_dir(&self.0).unwrap().count(), 2);
        fs::remove_dir_all(&self.0).unwrap();
    }
}
