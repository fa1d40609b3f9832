//! Checks the layering of modules. No two top-level modules of a tool (the directories and files directly in
//! `src/TOOL`) may import each other. Code that both need belongs in a third, lower-level module. Test code
//! may import any module. Each subdirectory of verwalter's `applications` counts as a top-level module.

use super::sources;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The pairs of modules that may import each other. For these pairs, keeping related code in one file matters
/// more than avoiding an import cycle.
const ALLOWED_CYCLES: [&str; 8] = [
    // In cantal, `api` and `page` import each other, because the API's index page lists the routes and is
    // itself a route.
    "cantal: api and page",
    // In vagga, the `build` module has import cycles, because each build step keeps its configuration keys,
    // version hashing and build logic in one file.
    "vagga: build and storage",
    "vagga: build and version",
    // In verwalter, the code for applications has one home, although it extends three programs. They call it,
    // and it uses their state. The model and the state machine have no such cycle.
    "verwalter: admission and distribution",
    "verwalter: client and distribution",
    "verwalter: daemon and web",
    "verwalter: distribution and server",
    "verwalter: render and templates",
];

/// The only file of vagga's `config` module that may import from `build`. It names the step types as data, so
/// its imports do not count as a cycle. See `vagga_config_does_not_call_build_code`.
const VAGGA_STEP_TYPES_FILE: &str = "src/vagga/config/steps.rs";

/// The library modules that the tools (vagga, lithos, cantal and verwalter) share, from the lowest level to
/// the highest. Each module may import only the modules listed before it. Test code is exempt.
const SHARED_LAYERS: [&str; 13] = [
    "sys",
    "config",
    "lithos_config",
    "application",
    "cli",
    "metrics",
    "container",
    "secrets",
    "image",
    "daemon",
    "http",
    "graphql",
    "cluster",
];

/// Maps each `(importer, imported)` module pair to the source location of the first such import.
type ModuleImportMap = BTreeMap<(String, String), String>;

/// Returns the identifier after each occurrence of `prefix` in `line`. If a `{…}` import list follows the
/// prefix, returns every name in that list.
fn imported_names<'a>(line: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut found = Vec::new();
    for (at, _) in line.match_indices(prefix) {
        let (before, rest) = (&line[..at], &line[at + prefix.len()..]);
        // Skip this match if the path has more `super::` segments than the searched prefix, because it then
        // refers to another module.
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

fn module_imports(tool: &str) -> ModuleImportMap {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(tool);
    let files = sources::files(tool);
    let module = |file: &PathBuf| -> Vec<String> {
        let path = file.strip_prefix(&root).unwrap().with_extension("");
        let parts = path.iter().map(|part| part.to_str().unwrap().to_string());
        let mut parts = Vec::from_iter(parts.filter(|part| part != "mod"));
        if parts.len() > 1 && parts[0] == "applications" {
            parts.remove(0);
        }
        parts
    };
    let top_modules: BTreeSet<String> = files
        .iter()
        .filter_map(|f| module(f).into_iter().next())
        .collect();
    let mut found = ModuleImportMap::new();
    for file in &files {
        let module = module(file);
        let Some(top_module) = module.first() else {
            continue;
        };
        let (absolute, relative) = (format!("crate::{tool}::"), "super::".repeat(module.len()));
        for (number, line) in sources::code(file) {
            let line = line.replace("verwalter::applications::", "verwalter::");
            for name in [imported_names(&line, &absolute), imported_names(&line, &relative)].concat() {
                let is_step_type = name == "build" && file.ends_with(VAGGA_STEP_TYPES_FILE);
                if top_modules.contains(name) && name != top_module && !is_step_type {
                    let location = format!("{}:{}", file.strip_prefix(&root).unwrap().display(), number);
                    found
                        .entry((top_module.clone(), name.to_string()))
                        .or_insert(location);
                }
            }
        }
    }
    found
}

#[test]
fn no_two_modules_import_each_other() {
    let mut pairs = Vec::new();
    for tool in ["vagga", "lithos", "cantal", "verwalter"] {
        let all = module_imports(tool);
        assert!(all.len() > 10, "{tool}: {all:?}");
        for ((a, b), forward) in all.iter().filter(|((a, b), _)| a < b) {
            let pair = format!("{tool}: {a} and {b}");
            if let Some(backward) = all
                .get(&(b.clone(), a.clone()))
                .filter(|_| !ALLOWED_CYCLES.contains(&&*pair))
            {
                pairs.push(format!("{pair} ({forward}, {backward})"));
            }
        }
    }
    assert!(pairs.is_empty(), "{} pairs:\n{}", pairs.len(), pairs.join("\n"));
}

/// Returns the names of the methods that `build` defines for the step types in `types`, including the methods
/// of the `BuildStep` trait.
fn vagga_step_methods(types: &[String]) -> BTreeSet<String> {
    let starts_step_block = |line: &str| {
        line == "pub trait BuildStep {" || types.iter().any(|name| line == format!("impl {name} {{"))
    };
    let mut methods = BTreeSet::new();
    for file in sources::files("vagga/build") {
        let mut block_end = None;
        for (_, line) in sources::code(&file) {
            if starts_step_block(line.trim_start()) {
                let indent = line.len() - line.trim_start().len();
                block_end = Some(format!("{}}}", " ".repeat(indent)));
            } else if block_end.as_ref() == Some(&line) {
                block_end = None;
            } else if block_end.is_some() {
                methods.extend(imported_names(&line, "fn ").into_iter().map(String::from));
            }
        }
    }
    methods
}

/// Checks that vagga's `config` imports only step types from `build`, and calls none of their methods.
#[test]
fn vagga_config_does_not_call_build_code() {
    let code = sources::code(&Path::new(env!("CARGO_MANIFEST_DIR")).join(VAGGA_STEP_TYPES_FILE));
    let code: String = code.into_iter().map(|(_, line)| line).collect();
    let mut types = Vec::new();
    for import in code.split("::build::").skip(1) {
        let path = import.split(';').next().unwrap();
        assert!(path.starts_with("step::"), "config imports build::{path}");
        let items = path.split_once('{').map_or(path, |(_, group)| group);
        for item in items
            .split([',', '}'])
            .map(str::trim)
            .filter(|item| !item.is_empty())
        {
            let name = item.rsplit("::").next().unwrap();
            let is_data_type = name.starts_with(char::is_uppercase)
                && (name.ends_with("Step") || name == "SubConfigFileLocation")
                && name != "BuildStep";
            assert!(is_data_type, "config imports {name} from build");
            types.push(name.to_string());
        }
    }
    let methods = vagga_step_methods(&types);
    assert!(
        methods.contains("hash") && methods.contains("describe"),
        "{methods:?}"
    );
    let mut calls = Vec::new();
    for file in sources::files("vagga/config") {
        for (number, line) in sources::code(&file) {
            let is_called = |method: &&String| {
                line.contains(&format!(".{method}(")) || line.contains(&format!("Step::{method}"))
            };
            let called = methods.iter().filter(is_called);
            calls.extend(called.map(|method| format!("{}:{number} calls {method}", file.display())));
        }
    }
    assert!(calls.is_empty(), "{calls:#?}");
}

#[test]
fn shared_modules_do_not_import_higher_layers() {
    let tools = ["vagga", "lithos", "cantal", "verwalter"];
    let (mut violations, mut import_count) = (Vec::new(), 0);
    for (index, layer) in SHARED_LAYERS.iter().enumerate() {
        let above = [&SHARED_LAYERS[index + 1..], &tools[..]].concat();
        for file in sources::files(layer) {
            for (_, line) in sources::code(&file) {
                let used = imported_names(&line, "crate::");
                import_count += used.len();
                let bad = used.iter().filter(|name| above.contains(name));
                violations.extend(bad.map(|name| format!("{} uses {name}", file.display())));
            }
        }
    }
    assert!(
        import_count > 100 && violations.is_empty(),
        "{import_count}: {violations:#?}"
    );
}

/// Asserts that the repository paths in the code spans of `document` exist, and returns their number.
fn assert_quoted_paths_exist(document: &str) -> usize {
    let text = fs::read_to_string(document).unwrap();
    let quoted = text.split('`').skip(1).step_by(2);
    let is_path = |word: &&str| {
        let first = word.split('/').next().unwrap();
        word.contains('/') && !word.contains(char::is_whitespace) && Path::new(first).exists()
    };
    let mut paths = 0;
    for path in quoted.filter(is_path) {
        // In the paths that `CONTRIBUTING.md` mentions, `NAME` and `KIND` are placeholders for the names of
        // files that a contributor adds.
        let fixed_parts = path
            .split('/')
            .take_while(|part| !part.contains("NAME") && *part != "KIND");
        let fixed_prefix: PathBuf = fixed_parts.collect();
        assert!(fixed_prefix.exists(), "{document} names {path}");
        paths += 1;
    }
    paths
}

#[test]
fn architecture_guide_paths_exist() {
    let paths = assert_quoted_paths_exist("ARCHITECTURE.md");
    // A mention outside a code span, or after an unbalanced backtick, would escape the check.
    let text = fs::read_to_string("ARCHITECTURE.md").unwrap();
    let mentions = text.matches("src/").count() + text.matches("tests/").count();
    assert!(paths > 100, "{paths}");
    assert_eq!(paths, mentions, "ARCHITECTURE.md has a path outside a code span");
}

/// Checks that the paths and the bats test mentioned in `CONTRIBUTING.md` exist.
#[test]
fn contributing_guide_references_exist() {
    let paths = assert_quoted_paths_exist("CONTRIBUTING.md");
    assert!(paths > 20, "{paths}");
    let text = fs::read_to_string("CONTRIBUTING.md").unwrap();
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
