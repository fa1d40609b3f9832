//! Manages npm's global package directory: moves packages into it, links their executables and makes it
//! reachable as `/usr/lib/node_modules`.

use std::io;
use std::path::{Path, PathBuf};

use sys::fs::FileKind;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

use crate::images::build::builder::ImageBuilder;
use crate::images::build::finish;

/// Path at which projects expect global packages, regardless of npm's prefix.
const WELL_KNOWN_MODULES_DIR: &str = "/usr/lib/node_modules";

/// The last directory that Node.js searches when it resolves an import.
pub const ROOT_MODULES_DIR: &str = "/node_modules";

/// Creates the global package directory `modules` and, if necessary, a symlink to it at
/// `/usr/lib/node_modules`.
pub fn ensure_global_dir(b: &mut ImageBuilder, modules: &Path) -> Result<(), VaggaError> {
    finish::ensure_dir(&b.root, modules)?;
    if modules == Path::new(WELL_KNOWN_MODULES_DIR) || b.root.lstat(WELL_KNOWN_MODULES_DIR).is_ok() {
        return Ok(());
    }
    finish::ensure_dir(&b.root, Path::new("/usr/lib"))?;
    b.root
        .symlink(modules, WELL_KNOWN_MODULES_DIR)
        .with_path("create symlink", WELL_KNOWN_MODULES_DIR)
}

/// Links `/node_modules` to the global packages so that any file, including project files, can import them.
/// `import` searches only the `node_modules` of a file's ancestor directories and ignores `NODE_PATH`.
pub fn make_importable(b: &mut ImageBuilder) -> Result<(), VaggaError> {
    match b.root.lstat(ROOT_MODULES_DIR) {
        Ok(_) => Ok(()),
        Err(_) => b
            .root
            .symlink(WELL_KNOWN_MODULES_DIR, ROOT_MODULES_DIR)
            .with_path("create symlink", ROOT_MODULES_DIR),
    }
}

/// Moves the packages in the `node_modules` directory `from` to the global directory, replacing older
/// versions. Links the executables in `.bin` into `prefix/bin`.
pub fn move_to_global_dir(b: &mut ImageBuilder, from: &Path, prefix: &Path) -> Result<(), VaggaError> {
    let to = prefix.join("lib/node_modules");
    if !b.root.exists(from) {
        return Ok(());
    }
    link_programs(b, &from.join(".bin"), &to, &prefix.join("bin"))?;
    for entry in b.root.read_dir(from).with_path("read", from)? {
        let (name, source) = (PathBuf::from(&entry.name), from.join(&entry.name));
        let first = name.as_os_str().as_encoded_bytes().first();
        match first {
            Some(b'.') => {}
            Some(b'@') => move_scope(b, &source, &to.join(&name))?,
            _ => replace(b, &source, &to.join(&name))?,
        }
    }
    Ok(())
}

/// Moves the packages of one `@scope` directory. Other installed packages of that scope are kept.
fn move_scope(b: &mut ImageBuilder, from: &Path, to: &Path) -> Result<(), VaggaError> {
    finish::ensure_dir(&b.root, to)?;
    for entry in b.root.read_dir(from).with_path("read", from)? {
        replace(b, &from.join(&entry.name), &to.join(&entry.name))?;
    }
    Ok(())
}

fn replace(b: &mut ImageBuilder, from: &Path, to: &Path) -> Result<(), VaggaError> {
    b.root
        .remove_all(to)
        .and_then(|()| b.root.rename(from, to))
        .with_path("install package in", to)
}

fn link_programs(b: &mut ImageBuilder, from: &Path, modules: &Path, bin: &Path) -> Result<(), VaggaError> {
    if !b.root.exists(from) {
        return Ok(());
    }
    finish::ensure_dir(&b.root, bin)?;
    for entry in b.root.read_dir(from).with_path("read", from)? {
        let source = from.join(&entry.name);
        let Ok(target) = b.root.read_link(&source) else {
            continue;
        };
        // The target of a symlink in `node_modules/.bin` has the form `../PACKAGE/…`.
        let Ok(inside) = target.strip_prefix("..") else {
            continue;
        };
        link_program(b, &modules.join(inside), &bin.join(&entry.name))?;
    }
    Ok(())
}

/// Creates a symlink to an executable. Replaces an existing symlink, but keeps any other file, such as a
/// program of the base system.
fn link_program(b: &mut ImageBuilder, target: &Path, link_path: &Path) -> Result<(), VaggaError> {
    match b.root.lstat(link_path) {
        Ok(stat) if stat.kind() != FileKind::Symlink => {
            b.progress.warn(&format!(
                "{link_path:?} already exists and is not replaced by the npm program of the same name; to \
                 run the npm program, use its full path {target:?}"
            ));
            return Ok(());
        }
        Ok(_) => b.root.unlink(link_path).with_path("remove", link_path)?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(VaggaError::io("read", link_path, &e)),
    }
    b.root
        .symlink(target, link_path)
        .with_path("create symlink", link_path)
}
