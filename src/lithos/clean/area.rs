//! One image directory with what is known about it. Pure.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

/// An image directory; several sandboxes may share it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Area {
    /// The directory, without symbolic links.
    pub dir: PathBuf,
    /// Components of the name of an image.
    pub levels: usize,
    /// A sandbox permits files as images.
    pub image_files: bool,
    /// What its sandboxes say about cleaning.
    pub auto_clean: BTreeSet<bool>,
    /// Numbers of components that its sandboxes say.
    pub all_levels: BTreeSet<usize>,
    /// Images in use, by their name below the directory.
    pub used: BTreeSet<PathBuf>,
    /// Why one cannot be sure what is in use.
    pub trouble: Vec<String>,
    /// Files that would say it, and that a sandbox lacks in which nothing has run yet.
    pub missing: Vec<String>,
    /// Files of the history without a version that is kept.
    pub unneeded_logs: Vec<PathBuf>,
}

impl Area {
    /// True when it is to be examined, false when `auto-clean` is off. `is_named`: who names the images to delete knows their past.
    ///
    /// Errors: why it must be left alone.
    pub fn usable(&self, is_named: bool) -> Result<bool, String> {
        let doubts: Vec<&str> = self
            .missing
            .iter()
            .filter(|_| !is_named)
            .chain(&self.trouble)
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
        } else if !doubts.is_empty() {
            Err(doubts.join("; "))
        } else {
            Ok(true)
        }
    }

    /// Adds an image by the name that a file or a process has for it.
    pub fn add(&mut self, image: &str) {
        self.used.insert(normal(Path::new(image)));
    }

    /// True when the directory holds a used image, is one, or is part of one.
    pub fn uses(&self, dir: &Path) -> bool {
        self.used.iter().any(|used| overlaps(used, dir))
    }
}

/// True when one of two directories is in the other, or is it.
pub fn overlaps(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Only the components that are names.
pub fn normal(path: &Path) -> PathBuf {
    path.components()
        .filter(|c| matches!(c, Component::Normal(_)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_by_component() {
        let mut area = Area::default();
        area.add("./a//b/");
        area.add("img.v1");
        for (dir, used) in [
            ("a/b", true),
            ("a", true),
            ("a/b/c", true),
            ("img.v1", true),
            ("img.v10", false),
            ("b", false),
        ] {
            assert_eq!(area.uses(Path::new(dir)), used, "{dir}");
        }
    }

    #[test]
    fn disagreement_protects() {
        let area = |clean: &[bool], levels: &[usize]| Area {
            auto_clean: clean.iter().copied().collect(),
            all_levels: levels.iter().copied().collect(),
            ..Area::default()
        };
        assert_eq!(area(&[true], &[1]).usable(false), Ok(true));
        assert_eq!(area(&[false], &[1]).usable(false), Ok(false));
        assert!(area(&[true, false], &[1]).usable(false).is_err());
        assert!(area(&[true], &[1, 2]).usable(false).is_err());
        let doubt = Area {
            trouble: vec!["x".to_string()],
            ..area(&[true], &[1])
        };
        assert_eq!(doubt.usable(false), Err("x".to_string()));
    }
}
