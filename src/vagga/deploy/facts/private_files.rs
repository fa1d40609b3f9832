//! Finds the developer's untracked environment files, and recognizes copies of them.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use crate::known_programs::credential_names::is_credential;
use crate::plan::project_files::{is_env_file, name_has_word, TEMPLATE_WORDS};
use crate::plan::values::production_values::ProductionValues;

pub const MAX_FILE_BYTES: u64 = 1 << 20;
/// Untracked directories can hold any amount of data, so only their top levels and first entries are searched.
const MAX_UNTRACKED_DEPTH: usize = 3;
const MAX_UNTRACKED_DIRS: usize = 200;
const MAX_UNTRACKED_ENTRIES: usize = 1000;
const SKIPPED_DIRS: [&str; 8] = [
    ".git",
    ".vagga",
    ".venv",
    "__pycache__",
    "node_modules",
    "target",
    "vendor",
    "venv",
];
/// An unrelated file can have a shorter content by chance.
const MIN_DISTINCTIVE_BYTES: usize = 10;

/// An environment file or Compose secret that must stay on the workstation.
#[derive(Debug)]
pub struct PrivateFile {
    pub path: PathBuf,
    pub content: Vec<u8>,
    /// The lines that no tracked file, such as `.env.example`, has.
    private_lines: BTreeSet<String>,
}

impl PrivateFile {
    pub fn shares_private_line(&self, content: &[u8]) -> bool {
        !content_lines(content).is_disjoint(&self.private_lines)
    }

    /// Returns whether the file `path` of an image, which has `content`, is a renamed, edited or exact copy.
    /// `is_build_input` states that a copy step reads the private file.
    pub fn matches(&self, path: &Path, content: &[u8], is_build_input: bool) -> bool {
        let has_same_name = path.file_name() == self.path.file_name();
        if content == self.content {
            return match self.private_lines.is_empty() {
                true => has_same_name && is_build_input,
                false => has_same_name || content.len() >= MIN_DISTINCTIVE_BYTES,
            };
        }
        let sets_credential = |line: &String| {
            line.split_once('=')
                .is_some_and(|(name, value)| !value.is_empty() && is_credential(name, value))
        };
        has_same_name
            && content_lines(content)
                .intersection(&self.private_lines)
                .any(|line| is_build_input || sets_credential(line))
    }
}

fn content_lines(content: &[u8]) -> BTreeSet<String> {
    let text = common::text::decode_lossy(content);
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(String::from)
        .collect()
}

/// Returns the environment files and Compose secrets that are neither tracked nor listed under `include`.
pub fn find(values: &ProductionValues) -> Vec<PrivateFile> {
    let selection = &values.files.selection;
    let mut paths = search(&values.project.root, &selection.files);
    for path in values.named_env_files() {
        paths.extend([format!("{path}.production").into(), path.into()]);
    }
    let secret_files = values
        .development
        .secret_files
        .iter()
        .chain(values.file.config.secret_files.keys());
    paths.extend(secret_files.map(PathBuf::from));
    // The Compose files of development may name other files than those of production.
    paths.extend(
        values
            .project
            .compose
            .copied_values
            .iter()
            .filter(|name| name.contains(['.', '/']))
            .map(PathBuf::from),
    );
    let read = |path: &Path| {
        values
            .project
            .read(path)
            .ok()
            .filter(|content| content.len() as u64 <= MAX_FILE_BYTES)
    };
    let private = paths
        .into_iter()
        .filter(|path| !selection.contains(path))
        .filter_map(|path| {
            let content = read(&path)?;
            Some(PrivateFile {
                path,
                private_lines: content_lines(&content),
                content,
            })
        });
    let mut files = Vec::from_iter(private.filter(|file| !file.private_lines.is_empty()));
    if !files.is_empty() {
        let public = selection
            .files
            .iter()
            .chain(&selection.trees)
            .filter(|path| name_has_word(path, &["env"]) || name_has_word(path, &TEMPLATE_WORDS));
        let public_lines = BTreeSet::from_iter(
            public
                .filter_map(|path| read(path))
                .flat_map(|content| content_lines(&content)),
        );
        for file in &mut files {
            file.private_lines.retain(|line| !public_lines.contains(line));
        }
    }
    files
}

/// Returns the paths below `root` that are named like environment files.
pub fn search(root: &Path, tracked: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let tracked_dirs = BTreeSet::from_iter(tracked.iter().flat_map(|path| path.ancestors().skip(1)));
    let mut found = BTreeSet::new();
    let mut untracked_dirs = 0;
    let mut pending = VecDeque::from([(PathBuf::new(), 0)]);
    while let Some((dir, untracked_depth)) = pending.pop_front() {
        let max_entries = if untracked_depth == 0 {
            usize::MAX
        } else {
            MAX_UNTRACKED_ENTRIES
        };
        for entry in fs::read_dir(root.join(&dir))
            .into_iter()
            .flatten()
            .flatten()
            .take(max_entries)
        {
            let path = dir.join(entry.file_name());
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                found.extend(is_env_file(&path).then_some(path));
            } else if tracked_dirs.contains(path.as_path()) {
                pending.push_back((path, 0));
            } else if untracked_depth < MAX_UNTRACKED_DEPTH
                && untracked_dirs < MAX_UNTRACKED_DIRS
                && !SKIPPED_DIRS.iter().any(|name| path.ends_with(name))
            {
                untracked_dirs += 1;
                pending.push_back((path, untracked_depth + 1));
            }
        }
    }
    found
}
