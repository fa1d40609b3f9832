//! A small docopt implementation for the `options:` key of user commands.
//!
//! The usage text is parsed into a table of elements (options, positional arguments and literal words) and
//! one pattern per usage line. `getopts` splits the arguments into options and positional words. A
//! backtracking matcher with an explicit stack and a step limit then matches the arguments against the
//! patterns.
//!
//! This module does no I/O. No input may cause a panic, deep recursion or a long run time.

mod command;
mod descriptions;
mod element;
mod lexer;
mod matcher;
mod options;
mod pattern;
#[cfg(test)]
mod tests;
mod variables;

use self::element::DocoptElementTable;
use self::matcher::{CompiledDocoptUsage, ProvidedDocoptOptions};
use self::pattern::DocoptUsagePattern;

/// Maximum length of a docopt text.
const MAX_TEXT_BYTES: usize = 32 * 1024;

/// The set of built-in options that is appended to a command's docopt text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuiltinOptionSet {
    /// Options for `!Command` and `!CapsuleCommand`.
    Common,
    /// Options for `!Supervise`.
    Supervise,
}

impl BuiltinOptionSet {
    /// Returns the help text of the built-in options.
    fn text(self) -> &'static str {
        match self {
            BuiltinOptionSet::Common => "Common options:\n  -h, --help  Show this help and exit\n",
            BuiltinOptionSet::Supervise => concat!(
                "Supervise options:\n",
                "  -h, --help           Show this help and exit\n",
                "  --only <tag> ...     Run only the services with this name or tag (repeatable)\n",
                "  --exclude <tag> ...  Skip the services with this name or tag (repeatable)\n",
            ),
        }
    }
}

/// A parsed docopt text, which defines the valid arguments of one user command.
#[derive(Debug, Clone)]
pub struct DocoptSpec {
    /// The full help text: description, docopt text and built-in options.
    help: String,
    /// The usage section, printed when the arguments are invalid.
    usage: String,
    elements: DocoptElementTable,
    /// One compiled pattern for each usage line.
    programs: Vec<CompiledDocoptUsage>,
}

/// The result of successfully parsing a command's arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DocoptValuesOrHelp {
    /// `--help` was given. Contains the help text.
    Help(String),
    /// The parsed values to pass to the command.
    Values(DocoptValues),
}

/// The values extracted from a command's arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DocoptValues {
    /// Environment variables for the command. Each option, argument and literal word of the docopt text has
    /// one `VAGGAOPT_*` and one `VAGGACLI_*` variable.
    pub variables: Vec<(String, String)>,
    /// Values of the built-in `--only`.
    pub only: Vec<String>,
    /// Values of the built-in `--exclude`.
    pub exclude: Vec<String>,
}

impl DocoptSpec {
    /// Parses `text`, the docopt text in the `options` key of the command `name`. Returns an error message if
    /// the text is invalid.
    pub fn new(
        name: &str,
        description: Option<&str>,
        text: &str,
        section: BuiltinOptionSet,
    ) -> Result<DocoptSpec, String> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(format!(
                "the text is longer than {MAX_TEXT_BYTES} bytes; shorten it"
            ));
        }
        let parts = split_text(text)?;
        let mut elements = DocoptElementTable::default();
        descriptions::parse_descriptions(&mut elements, parts.before)?;
        descriptions::parse_descriptions(&mut elements, parts.after)?;
        descriptions::add_builtin(&mut elements, section.text())?;
        let patterns = pattern::usage_lines(parts.usage)?
            .iter()
            .map(|line| pattern::parse(line, &mut elements))
            .collect::<Result<Vec<DocoptUsagePattern>, String>>()?;
        pattern::mark_repeatable(&patterns, &mut elements);
        let title = match description {
            Some(text) => text.trim_end().to_string(),
            None => format!("vagga {name}"),
        };
        Ok(DocoptSpec {
            help: format!("{title}\n\n{}\n\n{}", text.trim_end(), section.text()),
            usage: format!("{}{}", parts.head, parts.usage),
            programs: patterns
                .iter()
                .map(|p| CompiledDocoptUsage::compile(p, &elements))
                .collect(),
            elements,
        })
    }

    /// Returns the full help text, which ends with a newline.
    pub fn help(&self) -> &str {
        &self.help
    }

    /// Returns the usage section without a trailing newline.
    pub fn usage(&self) -> &str {
        &self.usage
    }

    /// Returns the short and long forms of all accepted options, in the order of the docopt text.
    pub fn option_names(&self) -> Vec<String> {
        let reachable = |id: &usize| self.programs.iter().any(|p| p.accepts(*id));
        self.elements
            .options()
            .filter(|(id, _)| reachable(id))
            .flat_map(|(_, e)| e.spellings())
            .collect()
    }

    /// Parses the arguments that follow the command name. On error, returns the message to print before the
    /// usage section.
    pub fn parse_args(&self, name: &str, args: &[String]) -> Result<DocoptValuesOrHelp, String> {
        let split = options::split(&self.elements, args)?;
        if self.wants_help(&split.given) {
            return Ok(DocoptValuesOrHelp::Help(self.help.clone()));
        }
        let matched_words = self.match_usage(name, &split).ok_or("Invalid arguments.")?;
        let values = self.elements.values(&split.given, &matched_words);
        let builtin_values = |long: &str| match self.elements.find_builtin(long) {
            Some(id) => values.get(id).cloned().unwrap_or_default(),
            None => Vec::new(),
        };
        Ok(DocoptValuesOrHelp::Values(DocoptValues {
            variables: variables::variables(&self.elements, &values),
            only: builtin_values("only"),
            exclude: builtin_values("exclude"),
        }))
    }

    /// Returns `true` if `--help` was given and a usage line accepts it.
    fn wants_help(&self, given: &ProvidedDocoptOptions) -> bool {
        match self.elements.find_long("help") {
            Some(id) => {
                self.elements.is_flag(id)
                    && given.count(id) > 0
                    && self.programs.iter().any(|p| p.accepts(id))
            }
            None => false,
        }
    }

    /// Matches the positional words against the usage lines. Returns the first match as pairs of docopt
    /// element index and word.
    ///
    /// If the arguments contain `--`, the matcher first treats `--` as a positional word, because a usage
    /// line may require it. If no usage line matches, the matcher tries again without `--`.
    fn match_usage(
        &self,
        name: &str,
        split: &options::OptionsAndPositionalArgs,
    ) -> Option<Vec<(usize, String)>> {
        let mut words: Vec<Option<&str>> = vec![Some(name)];
        words.extend(split.words.iter().map(|w| Some(w.as_str())));
        let mut with_dashes = words.clone();
        if let Some(at) = split.dashes {
            with_dashes.insert((at + 1).min(words.len()), None);
            if let Some(found) = self.match_words(&with_dashes, &split.given) {
                return Some(found);
            }
        }
        self.match_words(&words, &split.given)
    }

    fn match_words(
        &self,
        words: &[Option<&str>],
        given: &ProvidedDocoptOptions,
    ) -> Option<Vec<(usize, String)>> {
        let captures = self
            .programs
            .iter()
            .find_map(|p| p.run(&self.elements, words, given))?;
        let text = |at: usize| words.get(at).copied().flatten().unwrap_or("--").to_string();
        Some(captures.into_iter().map(|(id, at)| (id, text(at))).collect())
    }
}

/// A docopt text split around its usage section.
struct DocoptSections<'a> {
    before: &'a str,
    /// The keyword `usage:` as the user wrote it, including the whitespace after it.
    head: &'a str,
    /// The usage lines.
    usage: &'a str,
    after: &'a str,
}

/// Splits the text at its usage section, which ends at the first blank line.
fn split_text(text: &str) -> Result<DocoptSections<'_>, String> {
    const USAGE_KEYWORD: &str = "usage:";
    let slice = |from: usize, to: usize| text.get(from..to).unwrap_or_default();
    let at = text
        .to_ascii_lowercase()
        .find(USAGE_KEYWORD)
        .ok_or("there is no `Usage:` section; add a line such as `Usage: vagga NAME [options]`")?;
    let rest = slice(at + USAGE_KEYWORD.len(), text.len());
    let start = text.len() - rest.trim_start().len();
    let mut end = start;
    for line in slice(start, text.len()).split_inclusive('\n') {
        if line.trim().is_empty() || is_header(line) {
            break;
        }
        end += line.len();
    }
    if end == start {
        return Err(
            "there is no usage line after `Usage:`; add one such as `vagga NAME [options]`".to_string(),
        );
    }
    Ok(DocoptSections {
        before: slice(0, at),
        head: slice(at, start),
        usage: slice(start, end).trim_end(),
        after: slice(end, text.len()),
    })
}

/// Returns `true` for a line such as `Options:`, which starts a new section even without a preceding blank
/// line.
fn is_header(line: &str) -> bool {
    line.trim().to_ascii_lowercase().starts_with("options:")
}
