//! Reads the project's files for the planner.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use common::application::time_zone;
use common::lithos_config::checkout::{FileTree, FileVersion, list_files};
use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::selection::ProjectFileSelection;
use vagga_compose::ComposeProject;
use vagga_compose::variables::ComposeHostInputs;
use vagga_project::config::VaggaProject;
use vagga_project::config::compose::ProjectVariableSource;
use vagga_project::config::load::load_compose;

use super::env_files;
use super::git::Repository;
use super::text_search::find_text;
use crate::plan::facts::{CheckoutFacts, GitFacts, LocalEntry, TextMatcher};
use crate::plan::project_files::is_placeholder;

pub struct Checkout<'a> {
    project: &'a VaggaProject,
    pub root: ConfinedRootDir,
    pub git: Box<dyn GitFacts + 'a>,
}

impl<'a> Checkout<'a> {
    pub fn open(project: &'a VaggaProject) -> Result<Self, VaggaError> {
        Ok(Checkout {
            project,
            root: ConfinedRootDir::open(&project.root).with_path("open", &project.root)?,
            git: Box::new(Repository(project)),
        })
    }
}

impl CheckoutFacts for Checkout<'_> {
    fn git(&self) -> &dyn GitFacts {
        &*self.git
    }

    fn compose_inputs(&self, deployed_paths: Vec<PathBuf>) -> ComposeHostInputs {
        let source = ProjectVariableSource {
            is_deployment: true,
            deployed_paths: Some(deployed_paths),
            default_dir: self.project.variable_source.default_dir.clone(),
            ..ProjectVariableSource::default()
        };
        source.host_inputs(&self.project.settings)
    }

    fn load_compose(&self, files: &[String], host: ComposeHostInputs) -> Result<ComposeProject, VaggaError> {
        load_compose(&self.project.root, files, host)
    }

    fn load_project_with(&self, compose: ComposeProject) -> Result<VaggaProject, VaggaError> {
        self.project.with_compose(compose)
    }

    fn override_file_name(&self) -> String {
        let dir = &self.project.variable_source.default_dir;
        let name = vagga_compose::override_file_name(&self.project.root.join(dir));
        dir.join(name).display().to_string()
    }

    fn find_template(&self, path: &str) -> Option<String> {
        vagga_compose::files::find_template(&self.root, path)
    }

    fn find_env_files(&self, tracked: &BTreeSet<PathBuf>) -> BTreeSet<String> {
        let paths = env_files::search(&self.project.root, tracked).into_iter();
        paths.filter_map(|path| Some(path.to_str()?.into())).collect()
    }

    fn exists(&self, path: &Path) -> bool {
        self.root.exists(path)
    }

    fn resolve(&self, path: &Path) -> Result<PathBuf, VaggaError> {
        let resolved = self.project.resolve_path(path)?;
        let root = self.project.resolve_path(Path::new("."))?;
        Ok(resolved.strip_prefix(root).unwrap_or(path).into())
    }

    fn entry(&self, path: &Path) -> Option<LocalEntry> {
        describe(&self.project.resolve_path(path).ok()?)
    }

    fn list_dir(&self, path: &Path) -> Option<Vec<OsString>> {
        let entries = self.project.resolve_path(path).ok()?.read_dir().ok()?;
        Some(entries.flatten().map(|entry| entry.file_name()).collect())
    }

    fn read(&self, path: &Path) -> Result<Vec<u8>, VaggaError> {
        self.project.read(path)
    }

    fn file_tree(&self, dir: &Path, selection: &ProjectFileSelection) -> io::Result<FileTree> {
        let mut paths = Vec::from_iter(selection.files.iter().chain(&selection.trees).cloned());
        for included in &selection.trees {
            if self.root.lstat(Path::new(".").join(included))?.kind() == sys::fs::FileKind::Dir {
                let files = list_files(&self.root.subroot(Path::new(".").join(included))?)?;
                paths.extend(files.iter().map(|file| included.join(file)));
            }
        }
        let mut tree = FileTree::new();
        // git also lists a file whose deletion is not staged.
        for path in paths
            .iter()
            .filter(|path| selection.contains(path) && self.root.exists(path))
        {
            if let Ok(relative) = path.strip_prefix(dir) {
                tree.extend(FileVersion::read(&self.root, path)?.map(|version| (relative.into(), version)));
            }
        }
        Ok(tree)
    }

    fn find_text(&self, paths: &[&Path], matches: TextMatcher) -> Option<PathBuf> {
        find_text(&self.root, paths, matches)
    }

    fn host_entry(&self, path: &Path) -> Option<LocalEntry> {
        match path.strip_prefix("~") {
            Ok(rest) => describe(&Path::new(&std::env::var_os("HOME")?).join(rest)),
            Err(_) => describe(&self.project.root.join(path)),
        }
    }

    fn shell_variable(&self, name: &str) -> Option<String> {
        let value = std::env::var_os(format!("VAGGAENV_{name}")).or_else(|| std::env::var_os(name))?;
        Some(value.to_string_lossy().into())
    }

    fn time_zone_rule(&self, name: &str) -> Result<String, String> {
        time_zone::read_rule(name)
    }
}

fn describe(path: &Path) -> Option<LocalEntry> {
    let metadata = path.metadata().ok()?;
    // A container has made an unreadable directory private, so it does not hold the developer's sources.
    let has_entries = || {
        path.read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| !is_placeholder(&entry.path()))
    };
    Some(LocalEntry {
        is_dir: metadata.is_dir(),
        size: metadata.len(),
        modified: metadata.modified().ok(),
        has_content: if metadata.is_dir() {
            has_entries()
        } else {
            metadata.len() > 0
        },
    })
}
