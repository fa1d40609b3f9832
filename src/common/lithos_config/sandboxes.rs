//! Discovers sandboxes by listing the `.yaml` files in the sandboxes directory.

use std::io;
use std::path::{Path, PathBuf};

/// The name and path of a sandbox configuration file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SandboxConfigFileRef {
    /// The sandbox name, which is the file name without `.yaml`.
    pub name: String,
    pub path: PathBuf,
}

/// Returns the sandboxes in `dir`, sorted by name. File names that are not UTF-8 are skipped, because they
/// cannot be sandbox names.
///
/// Fails if the directory cannot be read.
pub fn list(dir: &Path) -> io::Result<Vec<SandboxConfigFileRef>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let file = entry?.file_name();
        let name = file.to_str().filter(|n| !is_hidden_or_backup(n));
        if let Some(name) = name.and_then(|n| n.strip_suffix(".yaml")) {
            found.push(SandboxConfigFileRef {
                name: name.to_string(),
                path: dir.join(&file),
            });
        }
    }
    found.sort();
    Ok(found)
}

/// Returns the files in `dir` that are ignored because their extension is `.yml` instead of `.yaml`.
pub fn misnamed(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let yml_files = names.filter(|name| name.ends_with(".yml") && !is_hidden_or_backup(name));
    yml_files.map(|name| dir.join(name)).collect()
}

/// Returns `true` for hidden files and editor backups: `.x`, `x~`, `x.bak` and `#x#`.
pub fn is_hidden_or_backup(name: &str) -> bool {
    name.starts_with('.')
        || name.ends_with('~')
        || name.ends_with(".bak")
        || name.starts_with('#') && name.ends_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_hidden_and_backup_names() {
        for name in [".shop.yaml", "shop.yaml~", "shop.yaml.bak", "#shop.yaml#", "."] {
            assert!(is_hidden_or_backup(name), "{name}");
        }
        for name in ["shop.yaml", "#shop.yaml", "bak"] {
            assert!(!is_hidden_or_backup(name), "{name}");
        }
    }

    #[test]
    fn lists_yaml_files_sorted_by_name() {
        let dir = std::env::temp_dir().join(format!("lithos-sandboxes-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        for name in ["b.yaml", "a.yaml", ".c.yaml", "d.yml", "e.yaml~"] {
            std::fs::write(dir.join(name), "").unwrap();
        }
        let names: Vec<String> = list(&dir).unwrap().into_iter().map(|s| s.name).collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!(misnamed(&dir), [dir.join("d.yml")]);
        std::fs::remove_dir_all(&dir).unwrap();
        assert!(list(&dir).is_err());
    }
}
