//! Parses pip requirements files for version hashing.
//!
//! The parser follows "Requirements File Format" in pip's documentation, and pip's own parser for
//! undocumented cases. Every file that pip accepts must be hashable, and every file that pip reads must
//! affect the container's version.

use std::io::Read;
use std::path::{Component, Path, PathBuf};

use crate::config::schema::Kind;
use crate::sys::path::Root;
use crate::vagga::version::{below_work, Encoder, VersionError};

/// Schema of a step's requirements file path, which defaults to `requirements.txt`.
pub const REQUIREMENTS: Kind = Kind::PathDefault("requirements.txt");

/// Hashes every significant line of a requirements file. Include directives are replaced by the lines of the
/// included file.
pub fn hash(e: &mut Encoder, file: &Path) -> Result<(), VersionError> {
    let all = Requirements::read(&e.work, file).map_err(VersionError::failed)?;
    all.written.iter().for_each(|line| e.field("line", line));
    Ok(())
}

/// A parsed pip requirements file, with its includes expanded.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Requirements {
    /// The significant lines, exactly as they appear in the file.
    pub written: Vec<String>,
    /// The significant lines, with comments removed and continuation lines joined.
    pub lines: Vec<String>,
    /// Warnings (`FILE, line N: …`) about file references in positions where pip ignores them.
    pub ignored: Vec<String>,
    /// The files that are being read, outermost first. Used to detect cycles while still allowing a file to
    /// be included twice.
    open: Vec<PathBuf>,
}

impl Requirements {
    /// Reads a requirements file in the project.
    ///
    /// # Errors
    ///
    /// Fails if a file is missing or cannot be decoded, or if the includes form a cycle. The message names
    /// the file and line.
    pub fn read(project: &Root, file: &Path) -> Result<Requirements, String> {
        let mut all = Requirements::default();
        all.include(project, file)?;
        Ok(all)
    }

    fn include(&mut self, project: &Root, file: &Path) -> Result<(), String> {
        if self.open.iter().any(|f| f == file) {
            return Err(format!(
                "requirements file {file:?} includes itself; remove the cyclic reference"
            ));
        }
        let mut bytes = Vec::new();
        let read = project
            .open_read(file)
            .and_then(|mut f| f.read_to_end(&mut bytes));
        read.map_err(|e| format!("cannot read {file:?}: {e}"))?;
        let text = decode(&bytes).map_err(|why| format!("cannot read {file:?}: {why}"))?;
        self.open.push(file.to_path_buf());
        for line in lines(&text) {
            let at = format!("{}, line {}", file.display(), line.number);
            self.line(project, file, line)
                .map_err(|why| format!("{at}: {why}"))?;
        }
        self.open.pop();
        Ok(())
    }

    fn line(&mut self, project: &Root, file: &Path, line: Line) -> Result<(), String> {
        let mut names = line.included().into_iter();
        let first = names.next().filter(|_| !line.is_package());
        match first.as_deref().map(|name| place(file, name)) {
            Some(Some(path)) => self.include(project, &path)?,
            // Not an include of a project file: keep the line as is. It may refer to a URL or to a file in
            // the container.
            _ => {
                self.written.extend(line.written.iter().map(ToString::to_string));
                self.lines.push(line.text.clone());
            }
        }
        // pip silently ignores these references. The author intended them to apply, so warn and hash the
        // files that exist.
        let ignored = line.included().into_iter().skip(usize::from(first.is_some()));
        for name in ignored {
            let at = format!("{}, line {}", file.display(), line.number);
            self.ignored
                .push(format!("{at}: pip ignores {name:?} here; put it on its own line"));
            let is_file = |path: &PathBuf| !self.open.contains(path) && project.open_read(path).is_ok();
            if let Some(path) = place(file, &name).filter(is_file) {
                self.include(project, &path)?;
            }
        }
        Ok(())
    }
}

/// Resolves the include `name` in `file` to a path in the project. Returns `None` for URLs and for files
/// elsewhere in the container.
fn place(file: &Path, name: &str) -> Option<PathBuf> {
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
    below_work(&normal(&dir.join(name))).map(Path::to_path_buf)
}

/// Removes `.` and `name/..` components, so that cycles are detected however the path is written.
fn normal(path: &Path) -> PathBuf {
    let mut out = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                out.pop();
            }
            other => out.push(other),
        }
    }
    out
}

/// A logical line of a requirements file, which may span several physical lines that end in `\`.
struct Line<'t> {
    /// Number of the first physical line, starting at 1.
    number: usize,
    /// The trimmed physical lines, without blank lines and comment lines.
    written: Vec<&'t str>,
    /// The joined text, without the comment.
    text: String,
}

fn lines(text: &str) -> Vec<Line<'_>> {
    let mut all: Vec<Line> = Vec::new();
    let mut goes_on = false;
    for (nth, part) in split(text).enumerate() {
        let written = part.trim();
        let plain = part.trim_start_matches('\u{feff}');
        let is_comment = plain.trim_start().starts_with('#');
        if !goes_on {
            all.push(Line {
                number: nth + 1,
                written: Vec::new(),
                text: String::new(),
            });
        }
        goes_on = plain.ends_with('\\') && !is_comment;
        if let Some(line) = all.last_mut() {
            line.written
                .extend(Some(written).filter(|w| !w.is_empty() && !w.starts_with('#')));
            match goes_on {
                true => line.text.push_str(plain.trim_matches('\\')),
                // A comment line after a continuation is still a comment, so insert the space that `#`
                // requires.
                false if is_comment => line.text.extend([" ", plain]),
                false => line.text.push_str(plain),
            }
        }
    }
    for line in &mut all {
        line.text = without_comment(&line.text).trim().to_string();
    }
    all.retain(|line| !line.written.is_empty());
    all
}

/// Splits `text` into lines as Python does. A UTF-8 byte order mark is kept because version hashes include
/// it.
fn split(text: &str) -> impl Iterator<Item = &str> {
    const ENDS: [char; 9] = [
        '\r', '\u{b}', '\u{c}', '\u{1c}', '\u{1d}', '\u{1e}', '\u{85}', '\u{2028}', '\u{2029}',
    ];
    text.split('\n')
        .map(|line| line.strip_suffix('\r').unwrap_or(line))
        .flat_map(|line| line.split(ENDS))
}

/// Strips the comment from a line. `#` starts a comment at the beginning of the line or after whitespace.
fn without_comment(line: &str) -> &str {
    let begins = |at: &usize| {
        line.get(..*at)
            .is_some_and(|b| b.is_empty() || b.ends_with(char::is_whitespace))
    };
    let comment = line.match_indices('#').map(|(at, _)| at).find(begins);
    comment.and_then(|at| line.get(..at)).unwrap_or(line)
}

/// The pip options that take a value, as pairs of long and short name.
const OPTIONS: [(&str, &str); 17] = [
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

impl Line<'_> {
    /// Returns true if the line names a package. pip ignores any `-r` or `-c` option on such a line.
    fn is_package(&self) -> bool {
        !self.text.starts_with('-') || self.options().iter().any(|(name, _)| *name == "editable")
    }

    /// Returns the files that the line references, requirements files before constraints files. pip reads
    /// only the first of them.
    fn included(&self) -> Vec<String> {
        let options = self.options();
        let of = |wanted: &'static str| options.iter().filter(move |(name, _)| *name == wanted);
        let all = of("requirement").chain(of("constraint"));
        all.map(|(_, value)| value.clone()).collect()
    }

    /// Returns the line's options with their values. Options start at the first word that begins with `-`.
    fn options(&self) -> Vec<(&'static str, String)> {
        let start = match self.text.starts_with('-') {
            true => Some(0),
            false => self.text.find(" -"),
        };
        let words = words(start.and_then(|at| self.text.get(at..)).unwrap_or_default());
        let mut words = words.into_iter();
        let mut found = Vec::new();
        while let Some(word) = words.next() {
            let (option, value) = match word.strip_prefix("--") {
                Some(long) => {
                    let (name, value) = long.split_once('=').map_or((long, None), |(n, v)| (n, Some(v)));
                    // pip accepts unambiguous abbreviations of long options.
                    let is_meant = |(long, _): &&(&str, &str)| !name.is_empty() && long.starts_with(name);
                    (OPTIONS.iter().find(is_meant), value)
                }
                None => {
                    let is_meant = |(_, short): &&(&str, &str)| {
                        !short.is_empty() && word.strip_prefix('-').is_some_and(|w| w.starts_with(short))
                    };
                    (
                        OPTIONS.iter().find(is_meant),
                        word.get(2..).filter(|value| !value.is_empty()),
                    )
                }
            };
            if let Some((name, _)) = option {
                let value = value.map(str::to_string).or_else(|| words.next());
                found.push((*name, value.unwrap_or_default()));
            }
        }
        found
    }
}

/// Splits `text` into words using shell quoting rules, like Python's `shlex`.
fn words(text: &str) -> Vec<String> {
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

/// Decodes a requirements file. Uses the byte order mark if there is one, then tries UTF-8, and finally looks
/// for an encoding declaration (`# -*- coding: latin-1 -*-`) in the first two lines.
fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let wide = |start: usize, big: bool| utf16(bytes.get(start..).unwrap_or_default(), big);
    match bytes {
        // Check UTF-32 first, because its little-endian byte order mark starts with the UTF-16 mark.
        [0xff, 0xfe, 0, 0, ..] => return Ok(utf32(bytes, u32::from_le_bytes)),
        [0, 0, 0xfe, 0xff, ..] => return Ok(utf32(bytes, u32::from_be_bytes)),
        [0xff, 0xfe, ..] => return Ok(wide(2, false)),
        [0xfe, 0xff, ..] => return Ok(wide(2, true)),
        _ => {}
    }
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Ok(text.to_string());
    }
    let is_declaration = |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        line.starts_with('#') && (line.contains("coding:") || line.contains("coding="))
    };
    match bytes.split(|b| *b == b'\n').take(2).any(is_declaration) {
        // Decode as Latin-1. For other encodings this still preserves ASCII, which is all that the parser
        // needs.
        true => Ok(bytes.iter().map(|b| char::from(*b)).collect()),
        false => Err(
            "the file is not valid UTF-8; convert it, or declare its encoding in the first line: `# -*- \
             coding: latin-1 -*-`",
        ),
    }
}

fn utf16(bytes: &[u8], big: bool) -> String {
    let units = bytes
        .chunks_exact(2)
        .filter_map(|pair| <[u8; 2]>::try_from(pair).ok());
    let units = units.map(|pair| match big {
        true => u16::from_be_bytes(pair),
        false => u16::from_le_bytes(pair),
    });
    char::decode_utf16(units)
        .map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect()
}

/// Decodes UTF-32 and drops the leading byte order mark.
fn utf32(bytes: &[u8], number: fn([u8; 4]) -> u32) -> String {
    let units = bytes
        .chunks_exact(4)
        .filter_map(|unit| <[u8; 4]>::try_from(unit).ok());
    let chars = units.skip(1).map(|unit| char::from_u32(number(unit)));
    chars.map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

#[cfg(test)]
#[path = "requirements_tests.rs"]
mod tests;
