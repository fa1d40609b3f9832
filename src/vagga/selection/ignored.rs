//! Selects the files of a directory according to a `.dockerignore` file.

use std::sync::{Arc, OnceLock};

use regex::Regex;

use super::{whole_path, Decision};

/// Version control directories that are excluded by default. A `.dockerignore` can include them again, for
/// example with `!.git`.
const USUAL: [&str; 3] = ["**/.git", "**/.hg", "**/.svn"];
/// The directory that holds the project's images. It is always excluded.
const IMAGES: &str = ".vagga";

/// A compiled `.dockerignore` line: whether it excludes, and the pattern that it matches.
type Rule = (bool, Regex);

/// A `.dockerignore` file. Its patterns are compiled on first use, and only once for all clones.
#[derive(Debug, Clone, Default)]
pub struct IgnoreFile {
    text: Arc<str>,
    rules: Arc<OnceLock<Result<Arc<[Rule]>, String>>>,
}

impl PartialEq for IgnoreFile {
    fn eq(&self, other: &IgnoreFile) -> bool {
        self.text == other.text
    }
}

impl Eq for IgnoreFile {}

impl IgnoreFile {
    /// Creates the file from its `text`. Invalid patterns are reported when the file is first used.
    pub fn new(text: &str) -> IgnoreFile {
        IgnoreFile {
            text: text.into(),
            rules: Arc::default(),
        }
    }

    fn rules(&self) -> Result<Arc<[Rule]>, String> {
        let all = || compile(USUAL.into_iter().chain(self.text.lines())).map(Arc::from);
        self.rules.get_or_init(all).clone()
    }
}

fn compile<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Vec<Rule>, String> {
    let mut rules = Vec::new();
    for line in lines.map(str::trim) {
        let (leaves_out, pattern) = match line.strip_prefix('!') {
            Some(pattern) => (false, pattern.trim()),
            None => (true, line),
        };
        let pattern = plain(pattern);
        if pattern.is_empty() || line.starts_with('#') {
            continue;
        }
        // Braces are literal characters in `.dockerignore`.
        let pattern = pattern.replace('{', "\\{").replace('}', "\\}");
        rules.push((leaves_out, whole_path(&pattern)?));
    }
    Ok(rules)
}

/// The `.dockerignore` rules for one source of a `COPY`. The last matching rule wins.
#[derive(Debug)]
pub(super) struct Ignored {
    file_rules: Arc<[Rule]>,
    extra_rules: Vec<Rule>,
    has_exceptions: bool,
    /// The source directory, relative to the build context. The paths passed to `decide` are relative to this
    /// directory.
    below: String,
}

impl Ignored {
    /// Combines the rules of `file` with the `extra` lines that follow them. `source_dir` is relative to the
    /// build context.
    pub(super) fn new(file: &IgnoreFile, extra: &[String], below: &str) -> Result<Ignored, String> {
        let file_rules = file.rules()?;
        let extra_rules = compile(extra.iter().map(String::as_str))?;
        Ok(Ignored {
            has_exceptions: file_rules
                .iter()
                .chain(&extra_rules)
                .any(|(leaves_out, _)| !leaves_out),
            file_rules,
            extra_rules,
            below: below.trim_matches('/').into(),
        })
    }

    /// Decides whether to select `path`. An empty path means the source directory itself.
    pub(super) fn decide(&self, path: &str, is_dir: bool) -> Decision {
        let whole = match (self.below.as_str(), path) {
            ("" | ".", path) => path.to_string(),
            (below, "") => below.to_string(),
            (below, path) => format!("{below}/{path}"),
        };
        let above = whole.match_indices('/').filter_map(|(at, _)| whole.get(..at));
        let all: Vec<&str> = above.chain([whole.as_str()]).collect();
        let last = self
            .file_rules
            .iter()
            .chain(&self.extra_rules)
            .rev()
            .find(|(_, rule)| all.iter().any(|path| rule.is_match(path)));
        let is_image = whole == IMAGES || whole.starts_with(".vagga/");
        let select = !is_image && !last.is_some_and(|(leaves_out, _)| *leaves_out);
        Decision {
            select,
            descend: is_dir && !is_image && (select || self.has_exceptions),
        }
    }
}

/// Normalizes a pattern by removing `./`, repeated slashes, and leading and trailing slashes.
fn plain(pattern: &str) -> String {
    let parts = pattern.split('/').filter(|part| !matches!(*part, "" | "."));
    parts.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_lines_win_and_what_is_below_goes_along() {
        let text = "# note\nnode_modules\n**/*.log\n/docs/\n!docs/README.md\na{b}\n!.vagga\n";
        let ignored = Ignored::new(&IgnoreFile::new(text), &[], "").unwrap();
        let taken = |path| ignored.decide(path, false).select;
        for path in ["src/x", "docs/README.md", "sub/node_modules/x", "a", "ab"] {
            assert!(taken(path), "{path}");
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
            assert!(!taken(path), "{path}");
        }
        // An excluded directory is still traversed, because an exception may select a file in it.
        assert!(ignored.decide("docs", true).descend);
        assert!(!ignored.decide(".vagga", true).descend);
        let below = Ignored::new(&IgnoreFile::new("docs\n!.git"), &[], "docs/").unwrap();
        assert!(!below.decide("x", false).select);
        let git = Ignored::new(&IgnoreFile::new("!.git"), &[], "").unwrap();
        assert!(git.decide(".git/config", false).select);
    }

    #[test]
    fn sources_share_the_compiled_file_and_keep_their_own_exclusions() {
        let file = IgnoreFile::new("*.log\n!keep.log");
        let first = Ignored::new(&file.clone(), &["keep.log".into()], "").unwrap();
        let second = Ignored::new(&file, &[], "").unwrap();
        assert!(Arc::ptr_eq(&first.file_rules, &second.file_rules));
        assert!(!first.decide("keep.log", false).select && second.decide("keep.log", false).select);
    }
}
