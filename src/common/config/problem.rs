//! Configuration errors and warnings, and their formatting for the user.

use std::fmt;

use super::redact::redact_url_credentials;
use super::source::{ConfigSourceLocation, ConfigSourceMap};

/// The processing stage that detected a configuration error. The stage is named in the error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigErrorStage {
    /// The file could not be read.
    Reading,
    /// The file has invalid characters or quoting.
    Tokenizer,
    /// The file has invalid YAML syntax.
    Parse,
    /// An include, a `<<` merge or a `!*Unpack` (list splicing) operation failed.
    Preprocess,
    /// The file requires a newer version of the tool.
    Version,
    /// A value does not match the schema.
    Validation,
    /// Parts of the configuration are inconsistent with each other.
    Consistency {
        /// `true` for an error, `false` for a warning.
        error: bool,
    },
    /// A value cannot be converted to its type. Contains the path of the value, such as `.commands.test.run`.
    Decode(String),
    /// The second line of a missing key's `Validation` error, which is not an error of its own. Contains the
    /// path of the mapping that lacks the key.
    MissingKeyDetail(String),
}

/// An error or warning about a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigDiagnostic {
    /// The processing stage that detected the problem.
    pub stage: ConfigErrorStage,
    /// Source location of the problem. For an unreadable file, the line and column may be meaningless.
    pub location: ConfigSourceLocation,
    /// The single-line message.
    pub text: String,
    /// Background information, such as the description of a key. It is shown on its own line at the end.
    pub note: Option<String>,
    /// Whether to show the source line and a caret below the message.
    pub excerpt: bool,
    /// The name of the file, if the problem is that the file could not be read. Other diagnostics get their
    /// file name from the list of loaded source texts, but an unreadable file is not in that list.
    pub unreadable_file: Option<String>,
}

impl ConfigDiagnostic {
    /// Creates a diagnostic at `location` that is shown with a source excerpt.
    pub fn new(
        stage: ConfigErrorStage,
        location: ConfigSourceLocation,
        text: impl Into<String>,
    ) -> ConfigDiagnostic {
        ConfigDiagnostic {
            stage,
            location,
            text: text.into(),
            note: None,
            excerpt: true,
            unreadable_file: None,
        }
    }

    /// Like [`Self::new`], but names an invisible space instead if one may have caused the error.
    pub fn syntax_error(
        stage: ConfigErrorStage,
        location: ConfigSourceLocation,
        text: &str,
        sources: &ConfigSourceMap,
    ) -> ConfigDiagnostic {
        match sources
            .find_unicode_space(location)
            .filter(|_| stage != ConfigErrorStage::Preprocess)
        {
            Some(location) => ConfigDiagnostic::new(
                stage,
                location,
                "found a non-standard space character, such as U+00A0; replace it with an ordinary space",
            ),
            None => ConfigDiagnostic::new(stage, location, text),
        }
    }

    /// Creates a diagnostic for a file that cannot be read.
    pub fn unreadable(
        name: impl Into<String>,
        location: ConfigSourceLocation,
        reason: impl fmt::Display,
    ) -> ConfigDiagnostic {
        ConfigDiagnostic {
            stage: ConfigErrorStage::Reading,
            location,
            text: format!("cannot read the file: {reason}"),
            note: None,
            excerpt: false,
            unreadable_file: Some(name.into()),
        }
    }

    /// Returns the sort key for display: version errors first, then read and syntax errors, then validation
    /// errors.
    fn rank(&self) -> u8 {
        match self.stage {
            ConfigErrorStage::Version => 0,
            ConfigErrorStage::Reading
            | ConfigErrorStage::Tokenizer
            | ConfigErrorStage::Parse
            | ConfigErrorStage::Preprocess => 1,
            ConfigErrorStage::Validation
            | ConfigErrorStage::Decode(_)
            | ConfigErrorStage::MissingKeyDetail(_)
            | ConfigErrorStage::Consistency { .. } => 2,
        }
    }
}

/// All errors and warnings from loading a configuration, with the source texts that they refer to.
///
/// Each diagnostic is displayed as `FILE:LINE:COLUMN: KIND: TEXT`, followed by the offending source line and
/// a caret. There are two exceptions. An error about a required newer version shows no source line. An error
/// about a missing key shows the path of the enclosing mapping instead.
#[derive(Debug, Clone, Default)]
pub struct ConfigDiagnosticList {
    /// The source texts that the diagnostics refer to.
    pub sources: ConfigSourceMap,
    pub list: Vec<ConfigDiagnostic>,
}

impl ConfigDiagnosticList {
    /// Sorts the diagnostics into display order and removes duplicates, which occur when an alias repeats an
    /// invalid node.
    pub fn sort(&mut self) {
        self.list.sort_by_key(|p| (p.rank(), p.location));
        let mut seen: Vec<ConfigDiagnostic> = Vec::with_capacity(self.list.len());
        for problem in self.list.drain(..) {
            if !seen.contains(&problem) {
                seen.push(problem);
            }
        }
        self.list = seen;
    }

    /// Returns the first line of the first diagnostic without a final period, for use inside a longer
    /// message.
    pub fn first_line(&self) -> String {
        let text = self.to_string();
        let line = text.lines().next().unwrap_or_default();
        line.trim_end_matches('.').to_string()
    }

    fn write_excerpt(&self, f: &mut fmt::Formatter<'_>, location: ConfigSourceLocation) -> fmt::Result {
        let Some(line) = self
            .sources
            .get(location.source)
            .and_then(|s| s.line(location.line))
        else {
            return Ok(());
        };
        if line.trim().is_empty() {
            return Ok(());
        }
        let column = location.column.saturating_sub(1);
        // For a long line, show only the part around the caret.
        let skip = if column < MAX_EXCERPT_PREFIX_CHARS {
            0
        } else {
            column - MAX_EXCERPT_PREFIX_CHARS / 2
        };
        let line = sanitize_for_terminal(line);
        let visible: String = line
            .chars()
            .skip(skip)
            .take(MAX_EXCERPT_PREFIX_CHARS + MAX_EXCERPT_PREFIX_CHARS / 4)
            .collect();
        let before = visible.chars().take(column - skip);
        let indent: String = before.map(|c| if c == '\t' { '\t' } else { ' ' }).collect();
        write!(f, "\n    {}\n    {indent}^", visible)
    }
}

/// Maximum number of characters of a source line to show before the caret.
const MAX_EXCERPT_PREFIX_CHARS: usize = 160;

/// Makes untrusted text safe to print. Redacts URL credentials and replaces all control characters except
/// newlines and tabs.
pub fn sanitize_for_terminal(text: &str) -> String {
    let is_unsafe = |c: char| c.is_control() && !matches!(c, '\t' | '\n');
    redact_url_credentials(text).replace(is_unsafe, "\u{fffd}")
}

impl fmt::Display for ConfigDiagnosticList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, p) in self.list.iter().enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            let label = self.sources.label(p.location);
            match &p.stage {
                ConfigErrorStage::Reading => match &p.unreadable_file {
                    Some(name) => write!(f, "{name}: {}", p.text)?,
                    None => write!(f, "{label}: {}", p.text)?,
                },
                ConfigErrorStage::Tokenizer => write!(f, "{label}: Tokenizer Error: {}", p.text)?,
                ConfigErrorStage::Parse => write!(f, "{label}: Parse Error: {}", p.text)?,
                ConfigErrorStage::Preprocess => write!(f, "{label}: Preprocess Error: {}", p.text)?,
                ConfigErrorStage::Version => write!(f, "{label}: Version Error: {}", p.text)?,
                ConfigErrorStage::Validation => write!(f, "{label}: Validation Error: {}", p.text)?,
                ConfigErrorStage::Consistency { error: true } => write!(f, "{label}: Error: {}", p.text)?,
                ConfigErrorStage::Consistency { error: false } => write!(f, "{label}: Warning: {}", p.text)?,
                ConfigErrorStage::Decode(path) | ConfigErrorStage::MissingKeyDetail(path) => {
                    write!(f, "{label}: Decode error at {path}: {}", p.text)?
                }
            }
            if p.excerpt {
                self.write_excerpt(f, p.location)?;
            }
            if let Some(note) = &p.note {
                write!(f, "\n    note: {note}")?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for ConfigDiagnosticList {}
