//! Checks the layering of modules. No two top-level modules of a tool (the directories and files directly in
//! `src/TOOL`) may import each other. Code that both need belongs in a third, lower-level module. Test code
//! may import any module.

mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Module pairs that may import each other, because keeping related code in one file is worth the cycle.
const KNOWN: [&str; 4] = [
    // The API's index page lists the routes and is itself a route.
    "cantal: api and page",
    // Each build step keeps its configuration keys, version hashing and build logic in one file.
    "vagga: build and config",
    "vagga: build and storage",
    "vagga: build and version",
];

/// The shared modules below the tools, lowest layer first. Each may import only the modules listed before it.
/// Test code is exempt.
const GROUND: [&str; 12] = [
    "sys",
    "config",
    "cli",
    "metrics",
    "container",
    "secrets",
    "image",
    "daemon",
    "http",
    "graphql",
    "cluster",
    "carrier",
];

/// Maps each `(importer, imported)` module pair to the source location of the first such import.
type Imports = BTreeMap<(String, String), String>;

/// Returns the identifier after each occurrence of `prefix` in `line`, expanding `{…}` groups.
fn names<'a>(line: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut found = Vec::new();
    for (at, _) in line.match_indices(prefix) {
        let (before, rest) = (&line[..at], &line[at + prefix.len()..]);
        // A path with a different number of `super::` segments refers to another module.
        if before.ends_with("super::") || rest.starts_with("super::") {
            continue;
        }
        let group = rest
            .strip_prefix('{')
            .map(|rest| rest.split([',', '}']).collect());
        for name in group.unwrap_or_else(|| vec![rest]) {
            let end = name.trim_start().find(|c: char| !c.is_alphanumeric() && c != '_');
            found.push(&name.trim_start()[..end.unwrap_or(name.trim_start().len())]);
        }
    }
    found
}

fn imports(tool: &str) -> Imports {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(tool);
    let files = sources::files(tool);
    let module = |file: &PathBuf| -> Vec<String> {
        let path = file.strip_prefix(&root).unwrap().with_extension("");
        let parts = path.iter().map(|part| part.to_str().unwrap().to_string());
        parts.filter(|part| part != "mod").collect()
    };
    let rooms: BTreeSet<String> = files
        .iter()
        .filter_map(|f| module(f).into_iter().next())
        .collect();
    let mut found = Imports::new();
    for file in &files {
        let module = module(file);
        let Some(room) = module.first() else { continue };
        let (absolute, relative) = (format!("crate::{tool}::"), "super::".repeat(module.len()));
        for (number, line) in sources::code(file) {
            for name in [names(&line, &absolute), names(&line, &relative)].concat() {
                if rooms.contains(name) && name != room {
                    let place = format!("{}:{}", file.strip_prefix(&root).unwrap().display(), number);
                    found.entry((room.clone(), name.to_string())).or_insert(place);
                }
            }
        }
    }
    found
}

#[test]
fn no_two_rooms_import_each_other() {
    let mut pairs = Vec::new();
    for tool in ["vagga", "lithos", "cantal", "verwalter"] {
        let all = imports(tool);
        assert!(all.len() > 10, "{tool}: {all:?}");
        for ((a, b), there) in all.iter().filter(|((a, b), _)| a < b) {
            let pair = format!("{tool}: {a} and {b}");
            if let Some(back) = all
                .get(&(b.clone(), a.clone()))
                .filter(|_| !KNOWN.contains(&&*pair))
            {
                pairs.push(format!("{pair} ({there}, {back})"));
            }
        }
    }
    assert!(pairs.is_empty(), "{} pairs:\n{}", pairs.len(), pairs.join("\n"));
}

#[test]
fn no_room_uses_one_above_it() {
    let tools = ["vagga", "lithos", "cantal", "verwalter"];
    let (mut wrong, mut seen) = (Vec::new(), 0);
    for (index, room) in GROUND.iter().enumerate() {
        let above = [&GROUND[index + 1..], &tools[..]].concat();
        for file in sources::files(room) {
            for (_, line) in sources::code(&file) {
                let used = names(&line, "crate::");
                seen += used.len();
                let bad = used.iter().filter(|name| above.contains(name));
                wrong.extend(bad.map(|name| format!("{} uses {name}", file.display())));
            }
        }
    }
    assert!(seen > 100 && wrong.is_empty(), "{seen}: {wrong:#?}");
}

/// Checks that the paths and the bats test mentioned in `CONTRIBUTING.md` exist.
#[test]
fn the_how_tos_lead_somewhere() {
    let text = fs::read_to_string("CONTRIBUTING.md").unwrap();
    let quoted = text.split('`').skip(1).step_by(2);
    let is_path = |word: &&str| {
        let first = word.split('/').next().unwrap();
        word.contains('/') && !word.contains(char::is_whitespace) && Path::new(first).exists()
    };
    let mut paths = 0;
    for path in quoted.filter(is_path) {
        // `NAME` and `KIND` are placeholders for the files that the reader adds.
        let made = path
            .split('/')
            .take_while(|part| !part.contains("NAME") && *part != "KIND");
        let made: PathBuf = made.collect();
        assert!(made.exists(), "CONTRIBUTING.md names {path}");
        paths += 1;
    }
    assert!(paths > 20, "{paths}");
    let words = text.split("--only '").nth(1).unwrap().split('\'').next().unwrap();
    let tests = fs::read_dir("bats/vagga")
        .unwrap()
        .map(|file| file.unwrap().path());
    let mut tests = tests.filter(|path| path.extension().is_some_and(|e| e == "bats"));
    let named = |line: &str| line.starts_with("@test") && line.contains(words);
    assert!(
        tests.any(|path| fs::read_to_string(path).unwrap().lines().any(named)),
        "no test is called {words}"
    );
}
