//! Records which images in an image directory are in use. This module performs no I/O.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// A directory that stores container images, and the images in it that are in use. Several sandboxes
/// (applications) may share one such directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageDirKeepList {
    /// The canonical path of the directory.
    pub dir: PathBuf,
    /// Number of path components in an image name (`image-dir-levels`).
    pub levels: usize,
    /// Whether any sandbox that uses the directory allows images stored as single squashfs or erofs files
    /// (the `image-files` setting).
    pub image_files: bool,
    /// The distinct values of the `auto-clean` setting among the sandbox files that use this image directory.
    pub auto_clean: BTreeSet<bool>,
    /// The distinct values of the `image-dir-levels` setting among the sandbox files that use this image
    /// directory.
    pub all_levels: BTreeSet<usize>,
    /// Images in use, as paths relative to `dir`.
    pub used: BTreeSet<PathBuf>,
    /// Errors that make it impossible to determine which images are in use.
    pub errors: Vec<String>,
    /// One message for each missing processes file or deployment history. These files are missing, for
    /// example, for a sandbox that has never run anything.
    pub missing: Vec<String>,
    /// Rotated deployment history files that can be deleted, because the retention policy keeps none of the
    /// versions in them.
    pub unneeded_logs: Vec<PathBuf>,
}

impl ImageDirKeepList {
    /// Returns whether unused images may be deleted from this directory. Returns `false` if the `auto-clean`
    /// setting is off. Returns an error with the reason if the directory must be skipped.
    ///
    /// Set `has_explicit_names` if the user of `lithos_clean` has named the images to delete. That user keeps
    /// its own record of the images in use, so missing processes files and deployment histories do not
    /// prevent cleaning.
    pub fn should_clean(&self, has_explicit_names: bool) -> Result<bool, String> {
        let problems: Vec<&str> = self
            .missing
            .iter()
            .filter(|_| !has_explicit_names)
            .chain(&self.errors)
            .map(String::as_str)
            .collect();
        if self.auto_clean.len() > 1 {
            Err("the sandboxes that share this image-dir have different auto-clean values; set the same value in \
             all of them".to_string())
        } else if self.auto_clean.contains(&false) {
            Ok(false)
        } else if self.all_levels.len() > 1 {
            Err("the sandboxes that share this image-dir have different image-dir-levels values; set the same \
             value in all of them".to_string())
        } else if !problems.is_empty() {
            Err(problems.join("; "))
        } else {
            Ok(true)
        }
    }

    /// Marks `image` as in use. The name is normalized first.
    pub fn mark_used(&mut self, image: &str) {
        self.used.insert(normalize_name(Path::new(image)));
    }

    /// Returns `true` if `dir` is a used image, contains one, or is inside one.
    pub fn uses(&self, dir: &Path) -> bool {
        self.used.iter().any(|used| overlaps(used, dir))
    }
}

/// Returns `true` if the two paths are equal or one contains the other.
pub fn overlaps(first: &Path, other: &Path) -> bool {
    first.starts_with(other) || other.starts_with(first)
}

/// Removes the root, `.` and `..` components from `path`.
pub fn normalize_name(path: &Path) -> PathBuf {
    path.components()
        .filter(|c| matches!(c, Component::Normal(_)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_by_component() {
        let mut image_dir = ImageDirKeepList::default();
        image_dir.mark_used("./a//b/");
        image_dir.mark_used("img.v1");
        for (dir, used) in [
            ("a/b", true),
            ("a", true),
            ("a/b/c", true),
            ("img.v1", true),
            ("img.v10", false),
            ("b", false),
        ] {
            assert_eq!(image_dir.uses(Path::new(dir)), used, "{dir}");
        }
    }

    #[test]
    fn conflicting_settings_and_errors_prevent_cleaning() {
        let image_dir = |clean: &[bool], levels: &[usize]| ImageDirKeepList {
            auto_clean: clean.iter().copied().collect(),
            all_levels: levels.iter().copied().collect(),
            ..ImageDirKeepList::default()
        };
        assert_eq!(image_dir(&[true], &[1]).should_clean(false), Ok(true));
        assert_eq!(image_dir(&[false], &[1]).should_clean(false), Ok(false));
        assert!(image_dir(&[true, false], &[1]).should_clean(false).is_err());
        assert!(image_dir(&[true], &[1, 2]).should_clean(false).is_err());
        let with_error = ImageDirKeepList {
            errors: vec!["x".to_string()],
            ..image_dir(&[true], &[1])
        };
        assert_eq!(with_error.should_clean(false), Err("x".to_string()));
    }
}
