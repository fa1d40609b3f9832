//! pip's requirements files, read as pip reads them: "Requirements File Format" of its documentation and,
//! where that is silent, its parser. What pip installs from must have a version, and what it looks at must
//! change the version.

use std::io::Read;
use std::path::{Component, Path, PathBuf};

use crate::config::schema::Kind;
use crate::sys::path::Root;
use crate::vagga::version::{below_work, Encoder, VersionError};

/// The file of the steps that read one.
pub const REQUIREMENTS: Kind = Kind::PathDefault("requirements.txt");

/// Every significant line as `F(line)`, with the lines of included files in place of the inclusion.
pub fn hash(e: &mut Encoder, file: &Path) -> Result<(), VersionError> {
    let all = Requirements::read(&e.work, file).map_err(VersionError::failed)?;
    all.written.iter().for_each(|line| e.field("line", line));
    Ok(())
}

/// What a requirements file says, the files it includes in their places.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Requirements {
    /// The lines that count, as they are written.
    pub written: Vec<String>,
    /// The same without comments, continued lines joined.
    pub lines: Vec<String>,
    /// `FILE, line N: …` for files that are named where pip does not look at them.
    pub ignored: Vec<String>,
    /// The files being read, from the outermost: only a file that includes itself is cyclic, one that is
    /// included twice is not.
    open: Vec<PathBuf>,
}

impl Requirements {
    /// Reads a file of the project.
    ///
    /// Errors: files that are missing or cannot be decoded, circles; the message names file and line.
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
            // An address, or a file of the container.
            _ => {
                self.written.extend(line.written.iter().map(ToString::to_string));
                self.lines.push(line.text.clone());
            }
        }
        // pip passes over these without a word. Who wrote them meant them, so they count as far as they can.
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

/// The file of the project that `name` in `file` means; `None` for addresses and for files elsewhere in the
/// container.
fn place(file: &Path, name: &str) -> Option<PathBuf> {
    let (scheme, rest) = name.split_once(':').unwrap_or(("", name));
    let name = match scheme.to_ascii_lowercase().as_str() {
        "http" | "https" => return None,
        "file" => rest.strip_prefix("//").unwrap_or(rest),
        _ => name,
    };
    // `${NAME}`: only the container knows.
    if name.contains("${") {
        return None;
    }
    let dir = Path::new("/work").join(file.parent().unwrap_or(Path::new("")));
    below_work(&normal(&dir.join(name))).map(Path::to_path_buf)
}

/// Removes `.` and `name/..`, so that a cycle is seen whatever the spelling.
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

/// A line, perhaps continued on others by `\` at their ends.
struct Line<'t> {
    /// Of the first one, from 1.
    number: usize,
    /// Its parts without blanks around them, empty ones and comments left out.
    written: Vec<&'t str>,
    /// Joined and without comment.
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
                // A comment behind a continued line is one in any case.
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

/// Lines as Python splits them. The byte-order mark of a file in UTF-8 is still there: version hashes contain
/// it.
fn split(text: &str) -> impl Iterator<Item = &str> {
    const ENDS: [char; 9] = [
        '\r', '\u{b}', '\u{c}', '\u{1c}', '\u{1d}', '\u{1e}', '\u{85}', '\u{2028}', '\u{2029}',
    ];
    text.split('\n')
        .map(|line| line.strip_suffix('\r').unwrap_or(line))
        .flat_map(|line| line.split(ENDS))
}

/// `#` begins a comment at the start and behind white space.
fn without_comment(line: &str) -> &str {
    let begins = |at: &usize| {
        line.get(..*at)
            .is_some_and(|b| b.is_empty() || b.ends_with(char::is_whitespace))
    };
    let comment = line.match_indices('#').map(|(at, _)| at).find(begins);
    comment.and_then(|at| line.get(..at)).unwrap_or(line)
}

/// Options with a value, by their long and short names.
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
    /// True when it names a package: then pip does not look at the files that it names as well.
    fn is_package(&self) -> bool {
        !self.text.starts_with('-') || self.options().iter().any(|(name, _)| *name == "editable")
    }

    /// Files to include. pip takes the first requirements file, else the first one of constraints.
    fn included(&self) -> Vec<String> {
        let options = self.options();
        let of = |wanted: &'static str| options.iter().filter(move |(name, _)| *name == wanted);
        let all = of("requirement").chain(of("constraint"));
        all.map(|(_, value)| value.clone()).collect()
    }

    /// Options with their values: everything from the first word that begins with `-`.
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
                    // As long as it is clear which one is meant.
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

/// Words as a shell makes them of quotes and backslashes (Python's `shlex`).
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

/// The text of a file: by its byte-order mark, else UTF-8, else as its first two lines say
/// (`# -*- coding: latin-1 -*-`).
fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let wide = |start: usize, big: bool| utf16(bytes.get(start..).unwrap_or_default(), big);
    match bytes {
        // Before UTF-16, which begins alike.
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
        // Right for Latin-1; of the others everything that matters here is in ASCII.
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

/// With its byte-order mark, which is left out.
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
