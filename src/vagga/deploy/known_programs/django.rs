//! The conventions of Django projects. `servers` has the development server.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use regex::Regex;
use vagga_project::config::CommandScriptOrArgv;

use super::command_line::words;

/// Matches a read of an environment variable with a literal default, such as `os.getenv("NAME", "text")`.
const PYTHON_DEFAULT_PATTERN: &str = r#"(?-u)\b(?:getenv|environ\.get|env|env\.str|config)\(\s*["'](\w+)["']\s*,\s*(?:default\s*=\s*)?["'][ !#-&(-~]"#;

/// Returns the project's WSGI module, or a placeholder unless `files` have exactly one.
pub fn wsgi_module(files: &BTreeSet<PathBuf>) -> String {
    let modules = files.iter().filter(|path| path.ends_with("wsgi.py"));
    match Vec::from_iter(modules.filter_map(|path| path.parent()?.file_name()?.to_str()))[..] {
        [package] => format!("{package}.wsgi"),
        _ => "PROJECT.wsgi".into(),
    }
}

pub fn collects_static_files(run: &CommandScriptOrArgv) -> bool {
    words(run).contains(&"collectstatic")
}

pub fn is_settings_file(path: &Path) -> bool {
    path.extension() == Some("py".as_ref())
        && path
            .iter()
            .any(|part| part == "settings" || part == "settings.py")
}

/// Returns the environment variables for which the settings file `text` has a literal default.
pub fn variables_with_default(text: &str) -> Vec<String> {
    let pattern = Regex::new(PYTHON_DEFAULT_PATTERN).expect("the pattern is valid");
    pattern.captures_iter(text).map(|found| found[1].into()).collect()
}
