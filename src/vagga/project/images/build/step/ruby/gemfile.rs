//! Reads a Gemfile and finds its lock file and the other files that it references.

use std::io::Read;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;

/// Returns the trimmed lines of `text` that are neither blank nor comments.
pub fn significant_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns the path and contents of the Gemfile, followed by each existing file that it references.
///
/// A Gemfile references other files through `eval_gemfile "…"`, through `gemspec`, and through gems with a
/// `path` option. `gemspec` and `path` refer to `*.gemspec` files, which declare further dependencies.
pub fn read_gemfiles(project: &ConfinedRootDir, gemfile: &Path) -> Result<Vec<(PathBuf, String)>, String> {
    let mut all = vec![(gemfile.to_path_buf(), read(project, gemfile)?)];
    let mut nth = 0;
    while let Some((path, text)) = all.get(nth) {
        let referenced = if path.extension().is_some_and(|e| e == "gemspec") {
            Vec::new()
        } else {
            referenced_files(project, path.parent().unwrap_or(Path::new("")), text)
        };
        for path in referenced {
            if !all.iter().any(|(seen, _)| *seen == path) {
                let text = read(project, &path)?;
                all.push((path, text));
            }
        }
        nth += 1;
    }
    Ok(all)
}

fn read(project: &ConfinedRootDir, path: &Path) -> Result<String, String> {
    let mut text = String::new();
    let read = project
        .open_read(path)
        .and_then(|mut file| file.read_to_string(&mut text));
    read.map(|_| text)
        .map_err(|e| format!("cannot read {path:?}: {e}"))
}

/// Returns the files that a Gemfile in `dir` references with string literals.
fn referenced_files(project: &ConfinedRootDir, dir: &Path, text: &str) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for line in significant_lines(text) {
        if let Some(rest) = line.strip_prefix("eval_gemfile") {
            let path = leading_string_literal(rest).map(|name| dir.join(name));
            paths.extend(path.filter(|path| project.open_read(path).is_ok()));
            continue;
        }
        let options = ["path:", ":path =>", ":path=>"];
        let gem_dir = options
            .iter()
            .find_map(|option| leading_string_literal(line.split_once(option)?.1));
        let is_spec = line.split(|c: char| !c.is_alphanumeric()).next() == Some("gemspec");
        if let Some(gem_dir) = gem_dir.or_else(|| is_spec.then_some("")) {
            let gem_dir = dir.join(gem_dir);
            let entries = project.read_dir(&gem_dir).unwrap_or_default();
            let mut specs: Vec<PathBuf> = entries.iter().map(|entry| gem_dir.join(&entry.name)).collect();
            specs.retain(|path| path.extension().is_some_and(|e| e == "gemspec"));
            specs.sort();
            paths.extend(specs);
        }
    }
    paths
}

/// Returns the string literal at the start of `text`, which may be in parentheses.
fn leading_string_literal(text: &str) -> Option<&str> {
    let text = text.trim_start_matches([' ', '(']);
    let quote = text.chars().next().filter(|c| ['"', '\''].contains(c))?;
    text.get(1..)?.split_once(quote).map(|(string, _)| string)
}

/// Returns the path of Bundler's lock file: `Gemfile.lock`, or `gems.locked` for a `gems.rb`.
pub fn lock_file(gemfile: &Path) -> PathBuf {
    if gemfile.file_name().is_some_and(|name| name == "gems.rb") {
        return gemfile.with_file_name("gems.locked");
    }
    gemfile.with_added_extension("lock")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_files_referenced_by_gemfile() {
        let dir = sys::testing::TestTempDir::new();
        for (name, text) in [
            (
                "Gemfile",
                "source 'https://h'\ngemspec\neval_gemfile('more.rb')\neval_gemfile \"no.rb\" if x\n# gemspec\n",
            ),
            ("more.rb", "gem 'b', path: 'b'\neval_gemfile 'Gemfile'\n"),
            ("a.gemspec", "gemspec"),
            ("b/b.gemspec", ""),
            ("c/c.gemspec", ""),
        ] {
            let path = dir.0.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let all = read_gemfiles(&ConfinedRootDir::open(&dir.0).unwrap(), Path::new("Gemfile")).unwrap();
        let names: Vec<&str> = all.iter().filter_map(|(path, _)| path.to_str()).collect();
        assert_eq!(names, ["Gemfile", "a.gemspec", "more.rb", "b/b.gemspec"]);
    }

    #[test]
    fn derives_lock_file_name_from_gemfile() {
        assert_eq!(lock_file(Path::new("a/Gemfile")), Path::new("a/Gemfile.lock"));
        assert_eq!(lock_file(Path::new("gems.rb")), Path::new("gems.locked"));
    }
}
