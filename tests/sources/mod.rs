//! Reads the workspace's source as text, for tests that enforce rules across the code base. Test-only code is
//! excluded.

use std::fs;
use std::path::{Path, PathBuf};

const CFG_TEST_MARKER: &str = "\n#[cfg(test)]\n";

/// Returns the non-test Rust files under `src/DIR`.
pub fn files(dir: &str) -> Vec<PathBuf> {
    let mut all = Vec::new();
    collect(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(dir),
        &mut all,
    );
    let tests: Vec<PathBuf> = all.iter().flat_map(|file| test_modules(file)).collect();
    all.retain(|file| !tests.contains(&file.with_extension("")));
    all.sort();
    all
}

fn collect(dir: &Path, all: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        match path.is_dir() {
            _ if name.ends_with("tests") || name == "testing" => {}
            true => collect(&path, all),
            false if path.extension().is_some_and(|e| e == "rs") => all.push(path),
            false => {}
        }
    }
}

/// Finds the test modules that `file` declares with `#[cfg(test)] mod name;`, and returns their paths without
/// the `.rs` extension.
fn test_modules(file: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(file).unwrap();
    let module_dir = match file.file_stem().unwrap().to_str() {
        Some("mod" | "lib") => file.parent().unwrap().to_path_buf(),
        _ => file.with_extension(""),
    };
    let after = text
        .split(CFG_TEST_MARKER)
        .skip(1)
        .filter_map(|rest| rest.lines().next());
    let names = after.filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';'));
    names.map(|name| module_dir.join(name)).collect()
}

/// Like [`lines`], but without comment lines.
pub fn code(file: &Path) -> Vec<(usize, String)> {
    let mut code = lines(file);
    code.retain(|(_, line)| !line.trim_start().starts_with("//"));
    code
}

/// Returns the numbered lines of `file`, without the inline test module at its end.
pub fn lines(file: &Path) -> Vec<(usize, String)> {
    let text = fs::read_to_string(file).unwrap();
    let starts_test_module = |(at, _): &(usize, &str)| {
        let next = text[at + CFG_TEST_MARKER.len()..]
            .lines()
            .next()
            .unwrap_or_default();
        next.contains("mod ") && next.ends_with('{')
    };
    let end = text
        .match_indices(CFG_TEST_MARKER)
        .find(starts_test_module)
        .map_or(text.len(), |(at, _)| at);
    let lines = text[..end].lines().enumerate();
    lines.map(|(index, line)| (index + 1, line.to_string())).collect()
}
