//! Checks that the generated tables in the manual's reference pages match the source.
//!
//! Each table follows a comment: `<!-- keys: … -->`, `<!-- commands: … -->` or `<!-- options: PROGRAM -->`.
//! `UPDATE_DOCS=1 cargo test --test reference_pages` regenerates the tables.

#![cfg(all(
    feature = "vagga",
    feature = "lithos",
    feature = "cantal",
    feature = "verwalter"
))]

use std::fs;
use std::path::Path;

use orchestration::config::reference::{key_rows, tag_rows, HEAD};
use orchestration::config::{Key, Kind, Variant};

const MARK: &str = "<!-- keys: ";

/// A prefix to print before each key name, and the keys of one reference table.
type Table = (&'static str, &'static [Key]);

struct Page {
    name: &'static str,
    /// The tagged types whose YAML tags the page documents.
    tagged: &'static [Kind],
    /// Looks up a table by the name that is used in a `<!-- keys: … -->` marker.
    keys: fn(&str) -> Option<Table>,
}

fn pages() -> impl Iterator<Item = &'static Page> {
    vagga::PAGES.iter().chain(lithos::PAGES)
}

mod vagga {
    use super::{Page, Table};
    use orchestration::config::keys::{split, Typed};
    use orchestration::vagga::config::command::{CapsuleInfo, Common};
    use orchestration::vagga::config::settings::{GROUPS, SITES};
    use orchestration::vagga::config::{CommandInfo, Config, Container, Step, SuperviseInfo, Volume};

    pub const PAGES: &[Page] = &[
        Page {
            name: "build-steps.md",
            tagged: &[Step::KIND],
            keys,
        },
        Page {
            name: "vagga-yaml.md",
            tagged: &[Volume::KIND],
            keys,
        },
        Page {
            name: "vagga-settings.md",
            tagged: &[],
            keys,
        },
    ];

    /// Returns the keys of the table called `name`.
    fn keys(name: &str) -> Option<Table> {
        let process = split(CommandInfo::KEYS, "after");
        let keys = match name {
            "file" => Config::KEYS,
            "container" => Container::KEYS,
            "every-command" => Common::KEYS,
            "command" => process.0,
            "child" => process.1,
            "supervise" => SuperviseInfo::KEYS,
            "capsule" => CapsuleInfo::KEYS,
            "settings" => GROUPS.0,
            "own" => GROUPS.1,
            "sites" => SITES,
            _ => return None,
        };
        Some(("", keys))
    }
}

mod lithos {
    use super::{Page, Table};
    use orchestration::config::keys::Typed;
    use orchestration::config::reference::dashed;
    use orchestration::lithos::config::{
        Container, IdMap, IoRates, Master, ProcessEntry, Sandbox, TcpPort, VariableType, Volume,
    };

    pub const PAGES: &[Page] = &[Page {
        name: "lithos-files.md",
        tagged: &[VariableType::KIND, Volume::KIND],
        keys,
    }];

    /// Returns the keys of the table called `name`. A name such as `sandbox:image-dir..auto-clean` selects an
    /// inclusive range of the keys.
    fn keys(name: &str) -> Option<Table> {
        let (name, part) = name.split_once(':').unwrap_or((name, ""));
        let (above, keys) = match name {
            "master" => ("", Master::KEYS),
            "sandbox" => ("", Sandbox::KEYS),
            "processes" => ("", ProcessEntry::KEYS),
            "container" => ("", Container::KEYS),
            "id-map" => ("uid-map: ", IdMap::KEYS),
            "io-rates" => ("max-io: PATH: ", IoRates::KEYS),
            "tcp-port" => ("tcp-ports: PORT: ", TcpPort::KEYS),
            _ => return None,
        };
        if part.is_empty() {
            return Some((above, keys));
        }
        let (first, last) = part.split_once("..").unwrap_or((part, part));
        let place = |name| keys.iter().position(|key| dashed(key.name) == name);
        Some((above, keys.get(place(first)?..=place(last)?)?))
    }
}

fn tags(page: &Page) -> impl Iterator<Item = &'static Variant> {
    page.tagged.iter().flat_map(|kind| match kind {
        Kind::Tagged { variants, .. } => *variants,
        _ => &[],
    })
}

/// Renders the table rows for one name in a marker, such as `!Tar` or `container`.
fn rows(name: &str, page: &Page) -> String {
    if let Some((above, keys)) = (page.keys)(name) {
        // An upper bound of `i64::MAX` means no limit, so it is omitted.
        return key_rows(above, keys.iter()).replace(&i64::MAX.to_string(), "");
    }
    let tag = tags(page).find(|v| name.strip_prefix('!') == Some(v.tag));
    tag_rows(tag.unwrap_or_else(|| panic!("the code has no keys of {name}")))
}

/// Returns the page with a regenerated table after each comment that starts with `marker`.
fn with_tables(written: &str, mark: &str, tables: &dyn Fn(&str) -> String) -> String {
    let mut text = String::new();
    let mut lines = written.lines().peekable();
    while let Some(line) = lines.next() {
        text += &format!("{line}\n");
        let Some(names) = line.strip_prefix(mark).and_then(|rest| rest.strip_suffix(" -->")) else {
            continue;
        };
        while lines
            .next_if(|line| line.is_empty() || line.starts_with('|'))
            .is_some()
        {}
        text += &format!("\n{}", tables(names));
        if lines.peek().is_some() {
            text.push('\n');
        }
    }
    text
}

/// Asserts that the tables on the page `name` are up to date, or rewrites them if `UPDATE_DOCS` is set.
fn check(name: &str, mark: &str, tables: &dyn Fn(&str) -> String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("docs/reference")
        .join(name);
    let written = fs::read_to_string(&path).unwrap();
    let expected = with_tables(&written, mark, tables);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return fs::write(&path, &expected).unwrap();
    }
    let differs = written
        .lines()
        .zip(expected.lines())
        .find(|(is, should)| is != should);
    assert!(
        written == expected,
        "{name} differs from the code, regenerate it with `UPDATE_DOCS=1 cargo test --test reference_pages`: {differs:?}",
    );
}

#[test]
fn tables_are_those_of_the_code() {
    for page in pages() {
        check(page.name, MARK, &|names| {
            let rows: String = names.split(' ').map(|name| rows(name, page)).collect();
            format!("{HEAD}{rows}")
        });
    }
}

#[test]
fn every_option_is_in_the_reference() {
    for (page, programs) in [
        ("cantal-cli.md", orchestration::cantal::reference()),
        ("verwalter-cli.md", orchestration::verwalter::reference()),
    ] {
        let shown = std::cell::Cell::new(0);
        check(page, "<!-- options: ", &|program| {
            shown.set(shown.get() + 1);
            let found = programs.iter().find(|(name, _)| *name == program);
            found.unwrap_or_else(|| panic!("there is no {program}")).1.clone()
        });
        assert_eq!(shown.get(), programs.len(), "a program is missing from {page}");
    }
}

#[test]
fn every_builtin_command_is_in_the_reference() {
    let shown = std::cell::RefCell::new(Vec::new());
    check("vagga-cli.md", "<!-- commands: ", &|names| {
        shown.borrow_mut().extend(names.split(' ').map(String::from));
        let rows = orchestration::vagga::cli::manual::reference(names);
        let head = "| command, option | meaning |\n|---|---|\n";
        format!("{head}{rows}")
    });
    for command in orchestration::vagga::cli::commands::ALL {
        assert!(
            shown.borrow().iter().any(|name| name == command.name),
            "{}",
            command.name
        );
    }
}

#[test]
fn every_tag_is_in_the_reference() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference");
    for page in pages() {
        let written = fs::read_to_string(docs.join(page.name)).unwrap();
        for variant in tags(page) {
            assert!(
                written.contains(&format!("| **`!{}`** |", variant.tag)),
                "{}: !{}",
                page.name,
                variant.tag
            );
        }
    }
}
