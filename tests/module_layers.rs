//! Checks the imports between the top-level modules of each crate. Cargo already prevents cycles between crates.
//! Code that two modules need belongs in a third, lower one. Test code may import any module.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::sources;

/// The only pair of modules that may import each other. cantal's API has an index page, which lists the routes and is
/// itself a route.
const ALLOWED_CYCLE: &str = "cantal: api and page";

/// The only file of vagga's `config` module that may import from `images`, where each build step keeps its keys, its
/// hash and its logic. The file names the step types as data, so its imports do not count as a cycle. See
/// `vagga_config_does_not_call_build_code`.
const VAGGA_STEP_TYPES_FILE: &str = "src/vagga/project/config/steps.rs";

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
        Vec::from_iter(parts.filter(|part| part != "mod" && part != "lib"))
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
        let (absolute, relative) = ("crate::", "super::".repeat(module.len()));
        for (number, line) in sources::code(file) {
            for name in [imported_names(&line, absolute), imported_names(&line, &relative)].concat() {
                let is_step_type = name == "images" && file.ends_with(VAGGA_STEP_TYPES_FILE);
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
    for tool in ["lithos", "cantal"] {
        let all = module_imports(tool);
        assert!(all.len() > 10, "{tool}: {all:?}");
        for ((a, b), forward) in all.iter().filter(|((a, b), _)| a < b) {
            let pair = format!("{tool}: {a} and {b}");
            if pair == ALLOWED_CYCLE {
                continue;
            }
            if let Some(backward) = all.get(&(b.clone(), a.clone())) {
                pairs.push(format!("{pair} ({forward}, {backward})"));
            }
        }
    }
    assert!(pairs.is_empty(), "{} pairs:\n{}", pairs.len(), pairs.join("\n"));
}

#[test]
fn vagga_verwalter_and_the_shared_crates_have_no_import_cycles() {
    for directory in [
        "common",
        "lifecycle",
        "cluster",
        "vagga/base",
        "vagga/compose",
        "vagga/project",
        "vagga/deploy",
        "verwalter/model",
        "verwalter/decisions",
        "verwalter/node",
        "verwalter/commands",
    ] {
        let mut imports = module_imports(directory);
        assert!(!imports.is_empty(), "{directory}");
        // Remove the imports at either end of a chain, until only cycles of any length remain.
        for _ in 0..imports.len() {
            let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = imports.keys().cloned().unzip();
            imports.retain(|(from, to), _| imported.contains(from) && importers.contains(to));
        }
        assert!(imports.is_empty(), "{directory} has an import cycle: {imports:?}");
    }
}

/// Returns the names of the methods that `build` defines for the step types in `types`, including the methods
/// of the `BuildStep` trait.
fn vagga_step_methods(types: &[String]) -> BTreeSet<String> {
    let starts_step_block = |line: &str| {
        line == "pub trait BuildStep {" || types.iter().any(|name| line == format!("impl {name} {{"))
    };
    let mut methods = BTreeSet::new();
    for file in sources::files("vagga/project/images/build") {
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
                && (name.ends_with("Step") || name.starts_with("SubConfig"))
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
    for file in sources::files("vagga/project/config") {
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
