//! Selects the files of a directory tree that a build step uses, by `ignore-regex` and `include-regex` or by
//! glob `rules`.
//!
//! A file filter looks only at relative paths and performs no I/O. The version hashes of containers depend on
//! which files are selected, so the result must never change for a given configuration.

mod dockerignore;
mod filter;
mod glob;
mod project_files;
mod walk;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use regex::Regex;
use sys::fs::{FileKind, FileStatMetadata};

pub use dockerignore::DockerignoreFile;
use dockerignore::DockerignoreMatcher;
pub use filter::BuildStepFileFilter;
use glob::GlobRuleList;
pub use glob::compile_path_glob;
pub use project_files::ProjectFileSelection;
pub use walk::{FilteredDirWalkError, walk};

/// The default value of `ignore-regex`.
const DEFAULT_IGNORE_REGEX: &str =
    r"(^|/)\.(git|hg|svn|vagga)($|/)|~$|\.bak$|\.orig$|^#.*#$|(^|/)(\.#[^/]*|\.[^/]*\.sw[a-p])$";

/// Matches `.vagga`, which links to the project's images. It is excluded even if the default rules are disabled.
const VAGGA_DIR_REGEX: &str = r"(^|/)\.vagga($|/)";

/// Rules that precede the user's rules unless `no-default-rules` is true.
const DEFAULT_RULES: [&str; 10] = [
    "!.git/",
    "!.hg/",
    "!.svn/",
    "!.vagga/",
    "!*.bak",
    "!*.orig",
    "!*~",
    "!#*#",
    "!.#*",
    "!.*.sw[a-p]",
];

/// Name of the empty file that Vim creates on every save to test whether a directory is writable.
const VIM_PROBE_FILE: &str = "4913";

/// Returns `true` for files that exist only while a program runs: sockets, named pipes and the temporary file
/// `4913` with which Vim tests write access. They are never copied, regardless of the filter rules.
pub fn is_transient(path: &Path, stat: &FileStatMetadata) -> bool {
    match stat.kind() {
        FileKind::Socket | FileKind::Fifo => true,
        FileKind::File => stat.size == 0 && path.file_name() == Some(VIM_PROBE_FILE.as_ref()),
        _ => false,
    }
}

/// The result of applying a file filter to one directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileFilterDecision {
    /// Whether the entry is selected. Selecting an entry also includes its parent directories.
    pub select: bool,
    /// Whether to visit the entries of this directory.
    pub descend: bool,
}

/// A compiled filter that selects files by their relative path.
#[derive(Debug)]
pub struct CompiledFileFilter(FileFilterMode);

#[derive(Debug)]
enum FileFilterMode {
    Everything,
    Regex {
        ignore: Regex,
        include: Option<Regex>,
    },
    Rules(GlobRuleList),
    Ignored(Vec<DockerignoreMatcher>),
    Within {
        filter: Box<CompiledFileFilter>,
        files: Arc<ProjectFileSelection>,
        top: PathBuf,
    },
}

impl CompiledFileFilter {
    /// Compiles the filter options of a build step. Globs are used if `rules` is not empty, and regular
    /// expressions otherwise.
    ///
    /// Fails if both kinds of options are set, or with a message that names an invalid regular expression or
    /// rule.
    pub fn new(filter: &BuildStepFileFilter) -> Result<CompiledFileFilter, String> {
        let has_regex = filter.ignore_regex.is_some() || filter.include_regex.is_some();
        let has_rules = !filter.rules.is_empty() || filter.no_default_rules.is_some();
        if has_regex && has_rules {
            return Err(
                "use either `rules` and `no-default-rules`, or `ignore-regex` and `include-regex`, not both"
                    .into(),
            );
        }
        if filter.rules.is_empty() {
            let default = match filter.no_default_rules {
                Some(true) => VAGGA_DIR_REGEX,
                _ => DEFAULT_IGNORE_REGEX,
            };
            let ignore = filter.ignore_regex.as_deref().unwrap_or(default);
            return Ok(CompiledFileFilter(FileFilterMode::Regex {
                ignore: compile("ignore-regex", ignore)?,
                include: match &filter.include_regex {
                    Some(text) => Some(compile("include-regex", text)?),
                    None => None,
                },
            }));
        }
        let mut rules = GlobRuleList::default();
        if filter.no_default_rules != Some(true) {
            for rule in DEFAULT_RULES {
                rules.add(rule)?;
            }
        }
        for rule in &filter.rules {
            rules.add(rule)?;
        }
        Ok(CompiledFileFilter(FileFilterMode::Rules(rules)))
    }

    /// Compiles glob rules without adding the default exclusions, as the `!Build` step requires. An empty
    /// list selects everything.
    pub fn from_rules(list: &[String]) -> Result<CompiledFileFilter, String> {
        if list.is_empty() {
            return Ok(CompiledFileFilter(FileFilterMode::Everything));
        }
        let mut rules = GlobRuleList::default();
        for rule in list {
            rules.add(rule)?;
        }
        Ok(CompiledFileFilter(FileFilterMode::Rules(rules)))
    }

    /// Creates a filter that selects everything that none of `files` excludes. Each file is paired with the
    /// path by which its rules refer to the top of the filtered tree.
    pub fn unless_ignored<'a>(
        files: impl IntoIterator<Item = (&'a DockerignoreFile, &'a PathBuf)>,
    ) -> Result<CompiledFileFilter, String> {
        let matchers = files
            .into_iter()
            .map(|(file, top)| DockerignoreMatcher::new(file, &top.to_string_lossy()));
        Ok(CompiledFileFilter(FileFilterMode::Ignored(
            matchers.collect::<Result<_, _>>()?,
        )))
    }

    /// Restricts the filter to `files` and to `.git`, which a fresh clone has too. `top` is the project path of the
    /// filtered tree.
    pub fn within(self, files: Arc<ProjectFileSelection>, top: &Path) -> CompiledFileFilter {
        CompiledFileFilter(FileFilterMode::Within {
            filter: Box::new(self),
            files,
            top: top.into(),
        })
    }

    /// Returns `true` if a filter from `unless_ignored` selects the top of the filtered tree. With
    /// `or_contents`, it is enough that a file below the top may be selected.
    pub fn may_select_source(&self, or_contents: bool) -> bool {
        let decision = self.decide("", or_contents);
        decision.select || decision.descend
    }

    /// Decides whether to select a file or directory. `path` is relative to the top of the filtered tree and
    /// has no leading slash.
    pub fn decide(&self, path: &str, is_dir: bool) -> FileFilterDecision {
        match &self.0 {
            FileFilterMode::Everything => FileFilterDecision {
                select: true,
                descend: is_dir,
            },
            FileFilterMode::Regex { ignore, .. } if ignore.is_match(path) => FileFilterDecision {
                select: false,
                descend: false,
            },
            FileFilterMode::Regex { include, .. } => FileFilterDecision {
                select: include.as_ref().is_none_or(|r| r.is_match(path)),
                descend: is_dir,
            },
            FileFilterMode::Rules(rules) => rules.decide(path, is_dir),
            FileFilterMode::Ignored(matchers) => {
                let (mut select, mut descend) = (true, is_dir);
                for decision in matchers.iter().map(|matcher| matcher.decide(path, is_dir)) {
                    select &= decision.select;
                    descend &= decision.descend;
                }
                FileFilterDecision { select, descend }
            }
            FileFilterMode::Within { filter, files, top } => {
                let project_path = top.join(path);
                let is_present = project_path.as_os_str().is_empty()
                    || files.reaches(&project_path)
                    || project_path.iter().any(|name| name == ".git");
                let decision = filter.decide(path, is_dir);
                FileFilterDecision {
                    select: is_present && decision.select,
                    descend: is_present && decision.descend,
                }
            }
        }
    }

    /// Returns a warning if the rules cannot select any file.
    pub fn warning(&self) -> Option<&'static str> {
        match &self.0 {
            FileFilterMode::Rules(rules) if !rules.has_include() => {
                Some("`rules` has no include rule, so no files are selected; add \"/\" to include everything")
            }
            FileFilterMode::Within { filter, .. } => filter.warning(),
            _ => None,
        }
    }
}

fn compile(option: &str, text: &str) -> Result<Regex, String> {
    Regex::new(text).map_err(|e| {
        let message = e.to_string();
        let message = message
            .lines()
            .last()
            .unwrap_or("syntax error")
            .trim_start_matches("error: ");
        format!("invalid {option} {text:?}: {message}")
    })
}

#[cfg(test)]
mod tests;
