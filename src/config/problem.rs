//! Configuration errors and warnings, and their formatting for the user.

use std::fmt;

use super::logins::without_logins;
use super::source::{Place, Sources};

/// The processing stage that detected a configuration error. The stage is named in the error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// The file could not be read.
    Reading,
    /// The file has invalid characters or quoting.
    Tokenizer,
    /// The file has invalid YAML syntax.
    Parse,
    /// An include, merge or unpack operation failed.
    Preprocess,
    /// The file requires a newer version of the tool.
    Version,
    /// A value does not match the schema.
    Validation,
    /// Parts of the configuration are inconsistent with each other.
    Finding {
        /// `true` for an error, `false` for a warning.
        error: bool,
    },
    /// A value cannot be converted to its type. Contains the path of the value, such as `.commands.test.run`.
    Decode(String),
}

/// An error or warning about a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The processing stage that detected the problem.
    pub stage: Stage,
    /// Source location of the problem. For an unreadable file, the line and column may be meaningless.
    pub place: Place,
    /// The single-line message.
    pub text: String,
    /// Whether to show the source line and a caret below the message.
    pub excerpt: bool,
    /// Name of the file that could not be read. Such a file has no source entry to take the name from.
    pub subject: Option<String>,
}

impl Problem {
    /// Creates a diagnostic at `location` that is shown with a source excerpt.
    pub fn new(stage: Stage, place: Place, text: impl Into<String>) -> Problem {
        Problem {
            stage,
            place,
            text: text.into(),
            excerpt: true,
            subject: None,
        }
    }

    /// Creates a diagnostic for a file that cannot be read.
    pub fn unreadable(name: impl Into<String>, place: Place, reason: impl fmt::Display) -> Problem {
        Problem {
            stage: Stage::Reading,
            place,
            text: format!("cannot read the file: {reason}"),
            excerpt: false,
            subject: Some(name.into()),
        }
    }

    /// Returns the sort key for display: version errors first, then read and syntax errors, then validation
    /// errors.
    fn rank(&self) -> u8 {
        match self.stage {
            Stage::Version => 0,
            Stage::Reading | Stage::Tokenizer | Stage::Parse | Stage::Preprocess => 1,
            Stage::Validation | Stage::Decode(_) | Stage::Finding { .. } => 2,
        }
    }
}

/// All errors and warnings from loading a configuration, with the source texts that they refer to.
///
/// Each diagnostic is displayed as `FILE:LINE:COLUMN: KIND: TEXT`, followed by the source line and a caret. A
/// version error has no excerpt. A missing key has a second line with the path of its mapping instead of an
/// excerpt.
#[derive(Debug, Clone, Default)]
pub struct Problems {
    /// The source texts that the diagnostics refer to.
    pub sources: Sources,
    pub list: Vec<Problem>,
}

impl Problems {
    /// Sorts the diagnostics into display order and removes duplicates, which occur when an alias repeats an
    /// invalid node.
    pub fn sort(&mut self) {
        self.list.sort_by_key(|p| (p.rank(), p.place));
        let mut seen: Vec<Problem> = Vec::with_capacity(self.list.len());
        for problem in self.list.drain(..) {
            if !seen.contains(&problem) {
                seen.push(problem);
            }
        }
        self.list = seen;
    }

    /// Returns the first line of the first diagnostic without a final period, for use inside a longer
    /// message.
    pub fn in_short(&self) -> String {
        let text = self.to_string();
        let line = text.lines().next().unwrap_or_default();
        line.trim_end_matches('.').to_string()
    }

    fn write_excerpt(&self, f: &mut fmt::Formatter<'_>, place: Place) -> fmt::Result {
        let Some(line) = self.sources.get(place.source).and_then(|s| s.line(place.line)) else {
            return Ok(());
        };
        if line.trim().is_empty() {
            return Ok(());
        }
        let column = place.column.saturating_sub(1);
        // For a long line, show only the part around the caret.
        let skip = if column < WIDTH { 0 } else { column - WIDTH / 2 };
        let line = shown(line);
        let visible: String = line.chars().skip(skip).take(WIDTH + WIDTH / 4).collect();
        let before = visible.chars().take(column - skip);
        let indent: String = before.map(|c| if c == '\t' { '\t' } else { ' ' }).collect();
        write!(f, "\n    {}\n    {indent}^", visible)
    }
}

/// Maximum number of characters of a source line to show before the caret.
const WIDTH: usize = 160;

/// Makes untrusted text safe to print. Redacts URL credentials and replaces all control characters except
/// newlines and tabs.
pub fn shown(text: &str) -> String {
    let harmful = |c: char| c.is_control() && !matches!(c, '\t' | '\n');
    without_logins(text).replace(harmful, "\u{fffd}")
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, p) in self.list.iter().enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            let label = self.sources.label(p.place);
            match &p.stage {
                Stage::Reading => match &p.subject {
                    Some(name) => write!(f, "{name}: {}", p.text)?,
                    None => write!(f, "{label}: {}", p.text)?,
                },
                Stage::Tokenizer => write!(f, "{label}: Tokenizer Error: {}", p.text)?,
                Stage::Parse => write!(f, "{label}: Parse Error: {}", p.text)?,
                Stage::Preprocess => write!(f, "{label}: Preprocess Error: {}", p.text)?,
                Stage::Version => write!(f, "{label}: Version Error: {}", p.text)?,
                Stage::Validation => write!(f, "{label}: Validation Error: {}", p.text)?,
                Stage::Finding { error: true } => write!(f, "{label}: Error: {}", p.text)?,
                Stage::Finding { error: false } => write!(f, "{label}: Warning: {}", p.text)?,
                Stage::Decode(path) => write!(f, "{label}: Decode error at {path}: {}", p.text)?,
            }
            if p.excerpt {
                self.write_excerpt(f, p.place)?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for Problems {}
