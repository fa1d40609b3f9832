//! Lists the submodules of a commit.

use std::collections::BTreeMap;
use std::path::PathBuf;

use vagga_base::failure::VaggaError;

use super::checkout::CachedGitCommit;
use super::git_command::GitCommandRunner;

/// A submodule entry in a commit's tree.
#[derive(Debug, PartialEq, Eq)]
pub struct GitSubmodule {
    /// Path of the submodule, relative to the repository root.
    pub path: PathBuf,
    /// ID of the commit that the submodule is pinned to.
    pub commit: String,
    /// URL from `.gitmodules`, if there is an entry for this path.
    pub url: Option<String>,
}

/// Returns the submodules of a commit, sorted by path.
pub fn list(program: &GitCommandRunner, commit: &CachedGitCommit) -> Result<Vec<GitSubmodule>, VaggaError> {
    let blob = format!("{}:.gitmodules", commit.id);
    let pattern = r"^submodule\..*\.(path|url)$";
    let arguments = ["config", "--blob", &blob, "-z", "--get-regexp", pattern];
    let Some(settings) = program.try_output(&commit.clone, &arguments)? else {
        // `.gitmodules` is missing or has no entries.
        return Ok(Vec::new());
    };
    let tree = program.output(&commit.clone, &["ls-tree", "-r", "-z", &commit.id])?;
    let urls = urls_by_path(&settings);
    let links = String::from_utf8_lossy(&tree);
    let links = links.split('\0').filter_map(parse_gitlink);
    Ok(links
        .map(|(commit, path)| GitSubmodule {
            path: path.into(),
            commit: commit.into(),
            url: urls.get(path).cloned(),
        })
        .collect())
}

/// Parses a `160000 commit ID\tPATH` entry from `git ls-tree` into the commit ID and the path.
fn parse_gitlink(line: &str) -> Option<(&str, &str)> {
    let (head, path) = line.split_once('\t')?;
    let id = head.strip_prefix("160000 commit ")?;
    Some((id, path))
}

/// Maps submodule paths to URLs. The input consists of `submodule.NAME.KEY\nVALUE\0` records.
fn urls_by_path(settings: &[u8]) -> BTreeMap<String, String> {
    let text = String::from_utf8_lossy(settings);
    let mut modules: BTreeMap<&str, (Option<&str>, Option<&str>)> = BTreeMap::new();
    for record in text.split('\0') {
        let Some((key, value)) = record.split_once('\n') else {
            continue;
        };
        if let Some((name, key)) = key.rsplit_once('.') {
            let module = modules.entry(name).or_default();
            match key {
                "path" => module.0 = Some(value.trim_end_matches('/')),
                _ => module.1 = Some(value),
            }
        }
    }
    let complete = modules
        .into_values()
        .filter_map(|(path, url)| Some((path?, url?)));
    complete
        .map(|(path, url)| (path.to_owned(), url.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_submodule_config_and_gitlinks() {
        let text = b"submodule.a.b.path\nlib/x/\0submodule.a.b.url\n../x.git\0submodule.c.path\ny\0";
        let urls = urls_by_path(text);
        assert_eq!(urls.get("lib/x").map(String::as_str), Some("../x.git"));
        assert_eq!(urls.len(), 1);
        assert_eq!(
            parse_gitlink("160000 commit abc\tlib/a b"),
            Some(("abc", "lib/a b"))
        );
        assert_eq!(parse_gitlink("100644 blob abc\tfile"), None);
    }
}
