//! Parses pip requirements files, so that their contents can be included in a container's version hash.
//!
//! The parser follows "Requirements File Format" in pip's documentation, and pip's own parser for
//! undocumented cases. Every file that pip accepts must be hashable, and every file that pip reads must
//! affect the container's version.

use std::path::{Path, PathBuf};

use common::config::schema::ConfigValueSchema;
use sys::path::{ConfinedRootDir, normalize};

use crate::images::version::{VersionHashError, VersionHashInputEncoder, strip_work_prefix};

/// Schema of a step's requirements file path, which defaults to `requirements.txt`.
pub const REQUIREMENTS: ConfigValueSchema = ConfigValueSchema::PathDefault("requirements.txt");

/// Adds the lines of a requirements file to the container's version hash, except blank lines and comment
/// lines. Include directives are replaced by the lines of the included file.
pub fn hash(e: &mut VersionHashInputEncoder, file: &Path) -> Result<(), VersionHashError> {
    let all = PipRequirementsFile::read(&e.work, file).map_err(VersionHashError::failed)?;
    all.raw_lines.iter().for_each(|line| e.field("line", line));
    Ok(())
}

/// A parsed pip requirements file, with its includes expanded.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PipRequirementsFile {
    /// The lines exactly as they appear in the file, except blank lines and comment lines.
    pub raw_lines: Vec<String>,
    /// The non-blank lines, with comments removed and continuation lines joined.
    pub lines: Vec<String>,
    /// Warnings about references to other files that pip ignores because of their position in a line. The
    /// format is `FILE, line N: …`.
    pub warnings: Vec<String>,
    /// The files that are currently being read, starting with the top-level file. Used to detect include
    /// cycles while still allowing a file to be included twice.
    include_stack: Vec<PathBuf>,
}

impl PipRequirementsFile {
    /// Reads a requirements file in the project.
    ///
    /// # Errors
    ///
    /// Fails if a file is missing or cannot be decoded, or if the includes form a cycle. The message names
    /// the file and line.
    pub fn read(project: &ConfinedRootDir, file: &Path) -> Result<PipRequirementsFile, String> {
        let mut all = PipRequirementsFile::default();
        all.include(project, file)?;
        Ok(all)
    }

    fn include(&mut self, project: &ConfinedRootDir, file: &Path) -> Result<(), String> {
        if self.include_stack.iter().any(|f| f == file) {
            return Err(format!(
                "requirements file {file:?} includes itself; remove the cyclic reference"
            ));
        }
        let text = project.open_read(file).and_then(common::text::read);
        let text = text.map_err(|e| format!("cannot read {file:?}: {e}"))?;
        self.include_stack.push(file.to_path_buf());
        for line in logical_lines(&text) {
            let location = format!("{}, line {}", file.display(), line.number);
            self.add_line(project, file, line)
                .map_err(|reason| format!("{location}: {reason}"))?;
        }
        self.include_stack.pop();
        Ok(())
    }

    fn add_line(
        &mut self,
        project: &ConfinedRootDir,
        file: &Path,
        add_line: PipRequirementLine,
    ) -> Result<(), String> {
        let mut names = add_line.referenced_files().into_iter();
        let first = names.next().filter(|_| !add_line.is_package());
        match first.as_deref().map(|name| resolve_include(file, name)) {
            Some(Some(path)) => self.include(project, &path)?,
            // This line does not include another file from the project, so keep the line unchanged. The line
            // may refer to a URL or to a file in the container.
            _ => {
                self.raw_lines
                    .extend(add_line.raw_lines.iter().map(ToString::to_string));
                self.lines.push(add_line.text.clone());
            }
        }
        // pip silently ignores `-r` and `-c` file references at some positions in a line, although the author
        // meant them to apply. Warn about these references, and hash the referenced files that exist.
        let ignored = add_line
            .referenced_files()
            .into_iter()
            .skip(usize::from(first.is_some()));
        for name in ignored {
            let location = format!("{}, line {}", file.display(), add_line.number);
            self.warnings.push(format!(
                "{location}: pip ignores {name:?} here; put it on its own line"
            ));
            let is_file =
                |path: &PathBuf| !self.include_stack.contains(path) && project.open_read(path).is_ok();
            if let Some(path) = resolve_include(file, &name).filter(is_file) {
                self.include(project, &path)?;
            }
        }
        Ok(())
    }
}

/// Resolves `name`, which the requirements file `file` includes, to a path in the project. Returns `None` for
/// URLs and for container paths outside the project.
fn resolve_include(file: &Path, name: &str) -> Option<PathBuf> {
    let (scheme, rest) = name.split_once(':').unwrap_or(("", name));
    let name = match scheme.to_ascii_lowercase().as_str() {
        "http" | "https" => return None,
        "file" => rest.strip_prefix("//").unwrap_or(rest),
        _ => name,
    };
    // `${NAME}` can be expanded only inside the container.
    if name.contains("${") {
        return None;
    }
    let dir = Path::new("/work").join(file.parent().unwrap_or(Path::new("")));
    // Normalizing detects include cycles regardless of how a path is written.
    strip_work_prefix(&normalize(&dir.join(name))).map(Path::to_path_buf)
}

/// A logical line of a requirements file, which may span several physical lines that end in `\`.
struct PipRequirementLine<'t> {
    /// Number of the first physical line, starting at 1.
    number: usize,
    /// The trimmed physical lines, without blank lines and comment lines.
    raw_lines: Vec<&'t str>,
    /// The text of the physical lines joined together, without any trailing comment.
    text: String,
}

fn logical_lines(text: &str) -> Vec<PipRequirementLine<'_>> {
    let mut all: Vec<PipRequirementLine> = Vec::new();
    let mut is_continued = false;
    for (nth, part) in split_lines(text).enumerate() {
        let trimmed = part.trim();
        let is_comment = trimmed.starts_with('#');
        if !is_continued {
            all.push(PipRequirementLine {
                number: nth + 1,
                raw_lines: Vec::new(),
                text: String::new(),
            });
        }
        is_continued = part.ends_with('\\') && !is_comment;
        if let Some(line) = all.last_mut() {
            line.raw_lines
                .extend(Some(trimmed).filter(|w| !w.is_empty() && !w.starts_with('#')));
            match is_continued {
                true => line.text.push_str(part.trim_matches('\\')),
                // A comment line that follows a line continuation is still a comment. Insert a space, because
                // `#` starts a comment only after whitespace.
                false if is_comment => line.text.extend([" ", part]),
                false => line.text.push_str(part),
            }
        }
    }
    for line in &mut all {
        line.text = without_comment(&line.text).trim().to_string();
    }
    all.retain(|line| !line.raw_lines.is_empty());
    all
}

/// Splits `text` into lines as Python does.
fn split_lines(text: &str) -> impl Iterator<Item = &str> {
    const LINE_BREAKS: [char; 9] = [
        '\r', '\u{b}', '\u{c}', '\u{1c}', '\u{1d}', '\u{1e}', '\u{85}', '\u{2028}', '\u{2029}',
    ];
    text.split('\n')
        .map(|line| line.strip_suffix('\r').unwrap_or(line))
        .flat_map(|line| line.split(LINE_BREAKS))
}

/// Strips the comment from a line. `#` starts a comment at the beginning of the line or after whitespace.
fn without_comment(line: &str) -> &str {
    let starts_comment = |at: &usize| {
        line.get(..*at)
            .is_some_and(|b| b.is_empty() || b.ends_with(char::is_whitespace))
    };
    let comment = line.match_indices('#').map(|(at, _)| at).find(starts_comment);
    comment.and_then(|at| line.get(..at)).unwrap_or(line)
}

/// The pip options that take a value, as pairs of long and short name.
const VALUE_OPTIONS: [(&str, &str); 17] = [
    ("requirement", "r"),
    ("constraint", "c"),
    ("editable", "e"),
    ("index-url", "i"),
    ("find-links", "f"),
    ("config-settings", "C"),
    ("pypi-url", ""),
    ("extra-index-url", ""),
    ("no-binary", ""),
    ("only-binary", ""),
    ("trusted-host", ""),
    ("use-feature", ""),
    ("hash", ""),
    ("global-option", ""),
    ("install-option", ""),
    ("all-releases", ""),
    ("only-final", ""),
];

impl PipRequirementLine<'_> {
    /// Returns true if the line names a package. pip ignores any `-r` or `-c` option on such a line.
    fn is_package(&self) -> bool {
        !self.text.starts_with('-') || self.options().iter().any(|(name, _)| *name == "editable")
    }

    /// Returns the files that the line references with `-r` and `-c`. Requirements files are listed before
    /// constraints files. pip reads only the first file in this list.
    fn referenced_files(&self) -> Vec<String> {
        let options = self.options();
        let options_named = |option: &'static str| options.iter().filter(move |(name, _)| *name == option);
        let all = options_named("requirement").chain(options_named("constraint"));
        all.map(|(_, value)| value.clone()).collect()
    }

    /// Returns the line's options with their values. Options start at the first word that begins with `-`.
    fn options(&self) -> Vec<(&'static str, String)> {
        let start = if self.text.starts_with('-') {
            Some(0)
        } else {
            self.text.find(" -")
        };
        let words = shell_split(start.and_then(|at| self.text.get(at..)).unwrap_or_default());
        let mut words = words.into_iter();
        let mut options = Vec::new();
        while let Some(word) = words.next() {
            let (option, value) = match word.strip_prefix("--") {
                Some(long) => {
                    let (name, value) = long.split_once('=').map_or((long, None), |(n, v)| (n, Some(v)));
                    // pip accepts unambiguous abbreviations of long options.
                    let matches_long = |(long, _): &&(&str, &str)| !name.is_empty() && long.starts_with(name);
                    (VALUE_OPTIONS.iter().find(matches_long), value)
                }
                None => {
                    let matches_short = |(_, short): &&(&str, &str)| {
                        !short.is_empty() && word.strip_prefix('-').is_some_and(|w| w.starts_with(short))
                    };
                    (
                        VALUE_OPTIONS.iter().find(matches_short),
                        word.get(2..).filter(|value| !value.is_empty()),
                    )
                }
            };
            if let Some((name, _)) = option {
                let value = value.map(str::to_string).or_else(|| words.next());
                options.push((*name, value.unwrap_or_default()));
            }
        }
        options
    }
}

/// Splits `text` into words using shell quoting rules, like Python's `shlex`.
fn shell_split(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            (c, Some(open)) if c == open => quote = None,
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            ('\\', None | Some('"')) => word.get_or_insert_default().extend(chars.next()),
            (c, None) if c.is_whitespace() => all.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    all.extend(word);
    all
}

#[cfg(test)]
#[path = "requirements_tests.rs"]
mod tests;
