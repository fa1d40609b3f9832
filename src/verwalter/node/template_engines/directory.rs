//! Lists the files in a configuration directory, skipping hidden files and editor backups.

use std::path::Path;
use std::{fs, io};

use crate::scheduler::runtime::files::is_ignored;

/// Maximum nesting depth of subdirectories.
const MAX_DEPTH: usize = 50;

/// Lists the files under `dir` recursively, as sorted relative paths.
///
/// Skips hidden files (`.x`), editor backups (`x~`, `x.bak`, `#x#`) and names that are not UTF-8. Follows
/// symlinks to files, but not symlinks to directories.
///
/// Fails if a directory cannot be read or is nested more than 50 levels deep.
pub fn list_files(dir: &Path) -> io::Result<Vec<String>> {
    walk(dir).map(|(files, _)| files)
}

/// Lists the subdirectories that [`list_files`] visits, as sorted relative paths. Fails in the same cases as
/// `list_files`.
pub fn list_directories(dir: &Path) -> io::Result<Vec<String>> {
    walk(dir).map(|(_, directories)| directories)
}

fn walk(dir: &Path) -> io::Result<(Vec<String>, Vec<String>)> {
    let (mut file_paths, mut directories) = (Vec::new(), Vec::new());
    let mut pending = vec![(String::new(), 0)];
    while let Some((prefix, depth)) = pending.pop() {
        if depth > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "{prefix}: directories are nested deeper than {MAX_DEPTH} levels; move the templates \
                 closer to the top directory"
            )));
        }
        for entry in fs::read_dir(dir.join(&prefix))? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            if is_ignored(name.as_ref()) {
                continue;
            }
            let path = format!("{prefix}{name}");
            let kind = entry.file_type()?;
            if kind.is_dir() {
                pending.push((format!("{path}/"), depth + 1));
                directories.push(path);
            } else if kind.is_file() || fs::metadata(entry.path()).is_ok_and(|target| target.is_file()) {
                file_paths.push(path);
            }
        }
    }
    file_paths.sort();
    directories.sort();
    Ok((file_paths, directories))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn skips_hidden_files_backups_and_symlinked_directories() {
        let t = TestTempDir::new();
        fs::create_dir_all(t.0.join("b/c.d")).unwrap();
        for name in ["z", "b/y", "b/c.d/x", ".h", "e~", "e.bak", "#e#", "#e"] {
            fs::write(t.0.join(name), "").unwrap();
        }
        symlink("z", t.0.join("link")).unwrap();
        symlink("b", t.0.join("linked")).unwrap();
        symlink("nowhere", t.0.join("dangling")).unwrap();
        assert_eq!(list_files(&t.0).unwrap(), ["#e", "b/c.d/x", "b/y", "link", "z"]);
        assert_eq!(list_directories(&t.0).unwrap(), ["b", "b/c.d"]);
        assert!(list_files(&t.0.join("none")).is_err());
    }
}
