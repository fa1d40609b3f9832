//! Selects the files of a directory according to a `.dockerignore` file.

use std::sync::{Arc, OnceLock};

use regex::Regex;

use super::{FileFilterDecision, compile_path_glob};

/// Version control directories that are excluded by default. A `.dockerignore` can include them again, for
/// example with `!.git`.
const DEFAULT_EXCLUDES: [&str; 3] = ["**/.git", "**/.hg", "**/.svn"];
/// The directory that holds the project's images. It is always excluded.
const VAGGA_DIR: &str = ".vagga";

/// A compiled `.dockerignore` line. The boolean is `true` if the line excludes files, and the regular
/// expression is the line's pattern.
type DockerignoreRule = (bool, Regex);

/// A `.dockerignore` file. Its patterns are compiled on first use, and all clones of this value share the
/// compiled patterns.
#[derive(Debug, Clone, Default)]
pub struct DockerignoreFile {
    text: Arc<str>,
    /// Whether version control directories and `.vagga` are excluded too.
    has_defaults: bool,
    rules: Arc<OnceLock<Result<Arc<[DockerignoreRule]>, String>>>,
}

impl PartialEq for DockerignoreFile {
    fn eq(&self, other: &DockerignoreFile) -> bool {
        self.text == other.text && self.has_defaults == other.has_defaults
    }
}

impl Eq for DockerignoreFile {}

impl DockerignoreFile {
    /// Wraps `text`, the contents of a `.dockerignore` file. Invalid patterns are reported when the rules are
    /// first used.
    pub fn new(text: &str) -> DockerignoreFile {
        DockerignoreFile {
            has_defaults: true,
            ..DockerignoreFile::without_defaults(text)
        }
    }

    /// Wraps other rules in the same syntax, such as the patterns of `COPY --exclude`.
    pub fn without_defaults(text: &str) -> DockerignoreFile {
        DockerignoreFile {
            text: text.into(),
            has_defaults: false,
            rules: Arc::default(),
        }
    }

    /// Returns only the rules that the file itself has, which are those that Docker applies.
    pub fn explicit_rules(&self) -> DockerignoreFile {
        DockerignoreFile::without_defaults(&self.text)
    }

    fn rules(&self) -> Result<Arc<[DockerignoreRule]>, String> {
        let defaults = DEFAULT_EXCLUDES.into_iter().filter(|_| self.has_defaults);
        let compile_all = || compile(defaults.chain(self.text.split(['\n', '\r']))).map(Arc::from);
        self.rules.get_or_init(compile_all).clone()
    }
}

fn compile<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Vec<DockerignoreRule>, String> {
    let mut rules = Vec::new();
    for line in lines.map(str::trim) {
        let (excludes, pattern) = match line.strip_prefix('!') {
            Some(pattern) => (false, pattern.trim()),
            None => (true, line),
        };
        let pattern = normalize_pattern(pattern);
        if pattern.is_empty() || line.starts_with('#') {
            continue;
        }
        // Braces are literal characters in `.dockerignore`.
        let pattern = pattern.replace('{', "\\{").replace('}', "\\}");
        rules.push((excludes, compile_path_glob(&pattern)?));
    }
    Ok(rules)
}

/// The `.dockerignore` rules for one source path of a Dockerfile `COPY` instruction. The last matching rule
/// wins.
#[derive(Debug)]
pub(super) struct DockerignoreMatcher {
    file_rules: Arc<[DockerignoreRule]>,
    has_defaults: bool,
    has_exceptions: bool,
    /// The source directory, relative to the base of the rules. The paths passed to `decide` are relative to this
    /// directory.
    source_dir: String,
}

impl DockerignoreMatcher {
    pub(super) fn new(file: &DockerignoreFile, source_dir: &str) -> Result<DockerignoreMatcher, String> {
        let file_rules = file.rules()?;
        Ok(DockerignoreMatcher {
            has_exceptions: file_rules.iter().any(|(excludes, _)| !excludes),
            file_rules,
            has_defaults: file.has_defaults,
            source_dir: source_dir.trim_matches('/').into(),
        })
    }

    /// Decides whether to include `path` in the copy. An empty path means the copied directory itself.
    pub(super) fn decide(&self, path: &str, is_dir: bool) -> FileFilterDecision {
        let full_path = match (self.source_dir.as_str(), path) {
            ("" | ".", path) => path.to_string(),
            (source_dir, "") => source_dir.to_string(),
            (source_dir, path) => format!("{source_dir}/{path}"),
        };
        let parents = full_path
            .match_indices('/')
            .filter_map(|(at, _)| full_path.get(..at));
        let candidates: Vec<&str> = parents.chain([full_path.as_str()]).collect();
        let last = self
            .file_rules
            .iter()
            .rev()
            .find(|(_, rule)| candidates.iter().any(|path| rule.is_match(path)));
        let is_vagga_dir = self.has_defaults && full_path.split('/').next() == Some(VAGGA_DIR);
        let is_excluded = is_vagga_dir || last.is_some_and(|(excludes, _)| *excludes);
        let select = full_path.is_empty() || !is_excluded;
        FileFilterDecision {
            select,
            descend: is_dir && !is_vagga_dir && (select || self.has_exceptions),
        }
    }
}

/// Normalizes a pattern by removing `./`, repeated slashes, and leading and trailing slashes.
fn normalize_pattern(pattern: &str) -> String {
    let parts = pattern.split('/').filter(|part| !matches!(*part, "" | "."));
    parts.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_lines_win_and_rules_apply_to_descendants() {
        let text = "# note\rnode_modules\r\n**/*.log\n/docs/\n!docs/README.md\na{b}\n!.vagga\n";
        let ignored = DockerignoreMatcher::new(&DockerignoreFile::new(text), "").unwrap();
        let is_selected = |path| ignored.decide(path, false).select;
        for path in ["src/x", "docs/README.md", "sub/node_modules/x", "a", "ab"] {
            assert!(is_selected(path), "{path}");
        }
        for path in [
            "node_modules/a/b",
            "x.log",
            "a/b/c.log",
            "docs/other",
            ".git/config",
            "sub/.git",
            "a{b}",
            ".vagga/x",
        ] {
            assert!(!is_selected(path), "{path}");
        }
        // An excluded directory is still traversed, because a `!` exception may include a file in it.
        assert!(ignored.decide("docs", true).descend);
        assert!(!ignored.decide(".vagga", true).descend);
        let in_docs = DockerignoreMatcher::new(&DockerignoreFile::new("docs\n!.git"), "docs/").unwrap();
        assert!(!in_docs.decide("x", false).select);
        let git = DockerignoreMatcher::new(&DockerignoreFile::new("!.git"), "").unwrap();
        assert!(git.decide(".git/config", false).select);
    }

    #[test]
    fn sources_share_the_compiled_file() {
        let file = DockerignoreFile::new("*.log\n!keep.log");
        let first = DockerignoreMatcher::new(&file.clone(), "").unwrap();
        let second = DockerignoreMatcher::new(&file, "").unwrap();
        assert!(Arc::ptr_eq(&first.file_rules, &second.file_rules));
    }
}
