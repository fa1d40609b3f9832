//! Locates the executables of the tools. Each tool finds the others in its own directory and never searches
//! `PATH`.

use std::path::PathBuf;

/// Returns the path of this process's executable. If the file was replaced since the process started, the
/// returned path refers to the new file.
///
/// Fails if `/proc` is not mounted or if the path is not valid UTF-8.
pub fn current_path() -> Result<PathBuf, String> {
    let link = "/proc/self/exe";
    let path = std::fs::read_link(link).map_err(|e| {
        format!("cannot find this program's executable: {link}: {e}; check that /proc is mounted")
    })?;
    let text = path.to_str().ok_or_else(|| {
        format!(
            "the path of this program's executable is not valid UTF-8: {path:?}; install it in \
             another directory"
        )
    })?;
    // The kernel appends " (deleted)" if the executable was replaced.
    Ok(text.strip_suffix(" (deleted)").unwrap_or(text).into())
}

/// Returns the path of the executable `name` in the directory of the running executable.
///
/// If the file is missing, the error suggests reinstalling the tool that it belongs to, such as `lithos` for
/// `lithos_knot`.
pub fn sibling(name: &str) -> Result<PathBuf, String> {
    let path = current_path()?.with_file_name(name);
    if path.is_file() {
        Ok(path)
    } else {
        Err(format!(
            "{} is missing; reinstall {}",
            path.display(),
            name.split('_').next().unwrap_or(name)
        ))
    }
}
