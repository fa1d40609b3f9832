//! Which entries of a tree a step takes: `ignore-regex`/`include-regex`, or `rules` (globs).
//!
//! Pure: a selection decides about relative paths, the walk is done elsewhere. Version hashes depend on these
//! decisions, so they must never change for a given configuration.

mod filter;
mod glob;
mod ignored;
mod walk;

use std::path::Path;

use regex::Regex;

use crate::sys::fs::{Kind, Stat};

pub use filter::Filter;
pub use glob::whole_path;
use glob::Rules;
pub use ignored::IgnoreFile;
use ignored::Ignored;
pub use walk::{walk, WalkError};

/// What `ignore-regex` is when it is not given.
const DEFAULT_IGNORE: &str =
    r"(^|/)\.(git|hg|svn|vagga)($|/)|~$|\.bak$|\.orig$|^#.*#$|(^|/)(\.#[^/]*|\.[^/]*\.sw[a-p])$";

/// What is left out without any other rule: the images of the project themselves.
const IMAGES: &str = r"(^|/)\.vagga($|/)";

/// Rules that stand before the user's unless `no-default-rules` is true.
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

/// The empty file by which Vim finds out, whenever it saves, whether it can write to a directory.
const PROBE: &str = "4913";

/// Whether an entry is there only while some program runs, whatever the rules say: sockets, named pipes, the probe of
/// an editor. Nothing of it can be copied.
pub fn is_passing(path: &Path, stat: &Stat) -> bool {
    match stat.kind() {
        Kind::Socket | Kind::Fifo => true,
        Kind::File => stat.size == 0 && path.file_name() == Some(PROBE.as_ref()),
        _ => false,
    }
}

/// What happens to one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decision {
    /// The entry is taken (and with it the directories above it).
    pub select: bool,
    /// A directory's entries are looked at.
    pub descend: bool,
}

/// A compiled filter.
#[derive(Debug)]
pub struct Selection(Mode);

#[derive(Debug)]
enum Mode {
    Everything,
    Regex { ignore: Regex, include: Option<Regex> },
    Rules(Rules),
    Ignored(Ignored),
}

impl Selection {
    /// Compiles the filter options of a step. A non-empty `rules` selects glob mode, otherwise regexes
    /// decide.
    ///
    /// Errors: both kinds of options given; a bad regex or rule, which is named.
    pub fn new(filter: &Filter) -> Result<Selection, String> {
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
                Some(true) => IMAGES,
                _ => DEFAULT_IGNORE,
            };
            let ignore = filter.ignore_regex.as_deref().unwrap_or(default);
            return Ok(Selection(Mode::Regex {
                ignore: compile("ignore-regex", ignore)?,
                include: match &filter.include_regex {
                    Some(text) => Some(compile("include-regex", text)?),
                    None => None,
                },
            }));
        }
        let mut rules = Rules::default();
        if filter.no_default_rules != Some(true) {
            for rule in DEFAULT_RULES {
                rules.add(rule)?;
            }
        }
        for rule in &filter.rules {
            rules.add(rule)?;
        }
        Ok(Selection(Mode::Rules(rules)))
    }

    /// Rules without the built-in ones (`!Build`); no rules take everything.
    pub fn from_rules(list: &[String]) -> Result<Selection, String> {
        if list.is_empty() {
            return Ok(Selection(Mode::Everything));
        }
        let mut rules = Rules::default();
        for rule in list {
            rules.add(rule)?;
        }
        Ok(Selection(Mode::Rules(rules)))
    }

    /// Selects the entries that neither `file` nor the `extra` lines exclude. `below` is the path of the source,
    /// relative to the build context.
    pub fn unless_ignored(file: &IgnoreFile, extra: &[String], below: &str) -> Result<Selection, String> {
        Ignored::new(file, extra, below).map(|ignored| Selection(Mode::Ignored(ignored)))
    }

    /// Whether the source itself is taken.
    pub fn takes_source(&self) -> bool {
        match &self.0 {
            Mode::Ignored(ignored) => ignored.decide("", false).select,
            _ => true,
        }
    }

    /// Decides about an entry; `path` is relative to the source, without a leading slash, not empty.
    pub fn decide(&self, path: &str, is_dir: bool) -> Decision {
        match &self.0 {
            Mode::Everything => Decision {
                select: true,
                descend: is_dir,
            },
            Mode::Regex { ignore, .. } if ignore.is_match(path) => Decision {
                select: false,
                descend: false,
            },
            Mode::Regex { include, .. } => Decision {
                select: include.as_ref().is_none_or(|r| r.is_match(path)),
                descend: is_dir,
            },
            Mode::Rules(rules) => rules.decide(path, is_dir),
            Mode::Ignored(ignored) => ignored.decide(path, is_dir),
        }
    }

    /// A warning when the rules cannot select anything.
    pub fn warning(&self) -> Option<&'static str> {
        match &self.0 {
            Mode::Rules(rules) if !rules.has_include() => {
                Some("`rules` has no include rule, so no files are selected; add \"/\" to include everything")
            }
            _ => None,
        }
    }
}

fn compile(what: &str, text: &str) -> Result<Regex, String> {
    Regex::new(text).map_err(|e| {
        let why = e.to_string();
        let why = why
            .lines()
            .last()
            .unwrap_or("syntax error")
            .trim_start_matches("error: ");
        format!("invalid {what} {text:?}: {why}")
    })
}

#[cfg(test)]
mod tests;
