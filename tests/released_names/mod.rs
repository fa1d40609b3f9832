//! Checks that every externally visible name of an earlier release, such as a JSON field or a flag, still
//! exists. Renaming a Rust item therefore cannot break a client, a stored file or an older node.
//!
//! Each `VERSION.txt` in this directory lists the names of one release, as `KIND LABEL: NAME...`. The
//! label is only a hint for the reader: types and files may be renamed and moved, and names may be added.
//!
//! If a test fails after a rename, keep the old name with `#[serde(rename = "old")]` or restore the string.
//! Edit a `VERSION.txt` list in only three cases: the name was never visible outside its own process, a type
//! was split or merged without changing its serialized form, or the field was in a private cache whose old form a
//! test still reads. The commit message must say which case applies.
//!
//! `RECORD_RELEASE=1.2.0 cargo test --test integration released_names` records a new release.

mod extract;
mod serde_types;
use super::sources;
mod tokens;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{fmt, fs};

/// The entry kind for a single string literal in a release's list of externally visible names. Entries have
/// the form `KIND LABEL: NAME...`. For this kind, the label is the name of the tool that contains the
/// literal.
const LITERAL_KIND: &str = "literal";

/// Message texts that must not change, because another program or an older node parses them. Format arguments
/// are written as `{}`, and a trailing `*` matches any suffix.
const PARSED_PHRASES: [(&str, &str); 13] = [
    // verwalter finds the output of a crashed instance by these markers in lithos' logs.
    ("lithos", "{}: ----- {} -----\\n"),
    ("lithos", "Starting "),
    ("lithos", "Process "),
    ("lithos", "{}{} {}{}{}, uptime {}s"),
    ("lithos", "Cannot start "),
    // A follower node that runs verwalter 0.10 recognizes a report about an unreachable node by this text.
    ("verwalter", "does not answer"),
    // verwalter publishes the state of its schedule as a text metric. cantal treats every such text as a
    // failure, except this one.
    ("shared", "still at work"),
    // The instance states in lithos' metric files.
    ("shared", "not ready"),
    ("shared", "exit code {}"),
    ("shared", "cannot start"),
    ("shared", ", 1 restart"),
    ("shared", ", {} restarts"),
    ("shared", ", every {} s"),
];

static CURRENT_NAMES: LazyLock<extract::ExtractedNames> = LazyLock::new(extract::current);

/// A group of externally visible names that belong together, such as the fields of a struct or the spellings
/// of a flag.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExposedNameSet {
    kind: String,
    label: String,
    names: BTreeSet<String>,
}

impl ExposedNameSet {
    fn new(kind: &str, label: &str, names: impl IntoIterator<Item = String>) -> ExposedNameSet {
        ExposedNameSet {
            kind: kind.into(),
            label: label.into(),
            // Spaces separate the names in a list, so a name such as `rolled back` must be escaped.
            names: names.into_iter().map(|name| name.replace(' ', "%20")).collect(),
        }
    }

    fn parse(line: &str) -> ExposedNameSet {
        let (head, names) = line.split_once(": ").expect(line);
        let (kind, label) = head.split_once(' ').expect(line);
        ExposedNameSet::new(kind, label, names.split(' ').map(String::from))
    }

    fn covers(&self, released: &ExposedNameSet) -> bool {
        // An object that an earlier release built with the `json!` macro may now be a struct with the same
        // field names.
        let has_kind = self.kind == released.kind || (self.kind == "struct" && released.kind == "json");
        has_kind && self.names.is_superset(&released.names)
    }

    /// Returns `true` if each name set of this kind in an earlier release must match its own, separate name
    /// set in the current source. A name set is, for example, the fields of one struct.
    ///
    /// Without this rule, a renamed field would go unnoticed whenever another type has the same fields. The
    /// rule does not apply to `json!` objects, because repeated objects may be merged into one.
    fn needs_distinct_match(&self) -> bool {
        ["struct", "enum", "config", "flag", "graphql"].contains(&self.kind.as_str())
    }
}

impl fmt::Display for ExposedNameSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.names.iter().map(String::as_str));
        write!(f, "{} {}: {}", self.kind, self.label, names.join(" "))
    }
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released_names")
}

/// Returns `true` if `matches` accepts a string literal in the current source of `tool`. Literals in the
/// shared modules count too, because code may move between a tool and those modules.
fn has_literal(tool: &str, matches: impl Fn(&str) -> bool) -> bool {
    let mut literals = CURRENT_NAMES.literals.iter();
    literals.any(|(owner, text)| matches(text) && (*owner == tool || *owner == "shared" || tool == "shared"))
}

/// Pairs each group of names in an earlier release, such as the fields of one struct, with a separate group
/// in the current source. Uses maximum bipartite matching.
struct NameSetMatcher<'a> {
    current: &'a [ExposedNameSet],
    owners: Vec<Option<&'a ExposedNameSet>>,
}

impl<'a> NameSetMatcher<'a> {
    fn assign(&mut self, released: &'a ExposedNameSet, visited: &mut BTreeSet<usize>) -> bool {
        for index in 0..self.current.len() {
            if self.current[index].covers(released)
                && visited.insert(index)
                && self.owners[index].is_none_or(|owner| self.assign(owner, visited))
            {
                self.owners[index] = Some(released);
                return true;
            }
        }
        false
    }
}

/// Returns one message for each group of names in an earlier release, such as the fields of one struct, that
/// has no match in `current`.
fn missing_sets(released: &[ExposedNameSet], current: &[ExposedNameSet]) -> Vec<String> {
    let mut matching = NameSetMatcher {
        current,
        owners: vec![None; current.len()],
    };
    // Match the unchanged types first, so that the failure message names the type that has changed.
    let mut ordered = Vec::from_iter(released);
    ordered.sort_by_cached_key(|set| !current.contains(set));
    let mut missing = Vec::new();
    for set in ordered {
        let is_present = if set.needs_distinct_match() {
            matching.assign(set, &mut BTreeSet::new())
        } else {
            current.iter().any(|candidate| candidate.covers(set))
        };
        if is_present {
            continue;
        }
        let candidates = current
            .iter()
            .filter(|candidate| candidate.kind == set.kind && !candidate.covers(set));
        let closest = candidates.max_by_key(|candidate| {
            (
                candidate.names.intersection(&set.names).count(),
                candidate.label == set.label,
            )
        });
        let lost = set
            .names
            .iter()
            .filter(|name| closest.is_none_or(|closest| !closest.names.contains(*name)));
        missing.push(format!(
            "{} {} has lost {:?}",
            set.kind,
            set.label,
            Vec::from_iter(lost)
        ));
    }
    missing
}

fn record(version: &str) {
    let mut sets = CURRENT_NAMES.sets.clone();
    sets.sort();
    let mut seen = BTreeSet::new();
    sets.retain(|set| set.needs_distinct_match() || seen.insert((set.kind.clone(), set.names.clone())));
    let literals = CURRENT_NAMES.identifiers.iter();
    sets.extend(literals.map(|(tool, text)| ExposedNameSet::new(LITERAL_KIND, tool, [text.clone()])));
    let text: String = sets.iter().map(|set| format!("{set}\n")).collect();
    fs::write(directory().join(format!("{version}.txt")), text).unwrap();
}

#[test]
fn every_released_name_still_exists() {
    if let Ok(version) = std::env::var("RECORD_RELEASE") {
        record(&version);
    }
    let files = fs::read_dir(directory())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let lists: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    assert!(!lists.is_empty(), "no release is recorded");
    for list in lists {
        let text = fs::read_to_string(&list).unwrap();
        let (literals, sets): (Vec<_>, Vec<_>) = text
            .lines()
            .map(ExposedNameSet::parse)
            .partition(|set| set.kind == LITERAL_KIND);
        let mut missing = missing_sets(&sets, &CURRENT_NAMES.sets);
        let lost = literals.iter().filter(|set| {
            let name = set.names.first().unwrap();
            !has_literal(&set.label, |text| text == name)
        });
        missing.extend(lost.map(|set| format!("{set} is gone")));
        assert!(
            missing.is_empty(),
            "names in {} are missing from the source; see mod.rs in that directory:\n{}",
            list.display(),
            missing.join("\n")
        );
    }
}

#[test]
fn previous_release_is_recorded() {
    let changelog = include_str!("../../CHANGELOG.md");
    let mut versions = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    assert_eq!(
        versions.next(),
        Some(env!("CARGO_PKG_VERSION")),
        "CHANGELOG.md must start with a section for the version in Cargo.toml"
    );
    let previous = versions.next().unwrap();
    assert!(
        fs::metadata(directory().join(format!("{previous}.txt"))).is_ok_and(|list| list.len() > 0),
        "the names of {previous} are not recorded; run this test with RECORD_RELEASE={previous} on that release"
    );
}

#[test]
fn phrases_that_other_programs_parse_are_unchanged() {
    for (tool, phrase) in PARSED_PHRASES {
        let matches = |text: &str| match phrase.strip_suffix('*') {
            Some(prefix) => text.starts_with(prefix),
            None => text == phrase,
        };
        assert!(
            has_literal(tool, matches),
            "{tool} no longer has the phrase {phrase:?}"
        );
    }
}

#[test]
fn only_removed_names_are_reported() {
    let released = ["struct A: id", "struct B: id name"].map(ExposedNameSet::parse);
    let check = |current: [&str; 2]| missing_sets(&released, &current.map(ExposedNameSet::parse));
    assert_eq!(check(["struct Y: id name zone", "struct X: id"]), [""; 0]);
    assert_eq!(
        check(["struct A: id", "struct B: id title"]),
        ["struct B has lost [\"name\"]"]
    );
    assert_eq!(
        check(["struct A: key", "struct B: id name"]),
        ["struct A has lost [\"id\"]"]
    );
}
