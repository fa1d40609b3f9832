//! The conventions of Django projects. `servers` has the development server.

use std::collections::BTreeSet;
use std::path::PathBuf;

use vagga_project::config::CommandScriptOrArgv;

use super::command_line::words;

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
