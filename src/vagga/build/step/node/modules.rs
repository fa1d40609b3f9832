//! Manages npm's global package directory: moves packages into it, links their executables and makes it
//! reachable as `/usr/lib/node_modules`.

use std::io;
use std::path::{Path, PathBuf};

use crate::sys::fs::Kind;
use crate::vagga::build::builder::Builder;
use crate::vagga::build::finish;
use crate::vagga::failure::{Failure, IoContext};

/// Path at which projects expect global packages, regardless of npm's prefix.
const KNOWN: &str = "/usr/lib/node_modules";

/// The last directory that Node.js searches when it resolves an import.
pub const ABOVE_ALL: &str = "/node_modules";

/// Creates the global package directory `modules` and, if necessary, a symlink to it at
/// `/usr/lib/node_modules`.
pub fn make_known(b: &mut Builder, modules: &Path) -> Result<(), Failure> {
    finish::ensure_dir(&b.root, modules)?;
    if modules == Path::new(KNOWN) || b.root.lstat(KNOWN).is_ok() {
        return Ok(());
    }
    finish::ensure_dir(&b.root, Path::new("/usr/lib"))?;
    b.root.symlink(modules, KNOWN).at("create symlink", KNOWN)
}

/// Links `/node_modules` to the global packages so that any file, including project files, can import them.
/// `import` searches only the `node_modules` of a file's ancestor directories and ignores `NODE_PATH`.
pub fn make_importable(b: &mut Builder) -> Result<(), Failure> {
    match b.root.lstat(ABOVE_ALL) {
        Ok(_) => Ok(()),
        Err(_) => b.root.symlink(KNOWN, ABOVE_ALL).at("create symlink", ABOVE_ALL),
    }
}

/// Moves the packages in the `node_modules` directory `from` to the global directory, replacing older
/// versions. Links the executables in `.bin` into `prefix/bin`.
pub fn publish(b: &mut Builder, from: &Path, prefix: &Path) -> Result<(), Failure> {
    let to = prefix.join("lib/node_modules");
    if !b.root.exists(from) {
        return Ok(());
    }
    link_programs(b, &from.join(".bin"), &to, &prefix.join("bin"))?;
    for entry in b.root.read_dir(from).at("read", from)? {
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
fn move_scope(b: &mut Builder, from: &Path, to: &Path) -> Result<(), Failure> {
    finish::ensure_dir(&b.root, to)?;
    for entry in b.root.read_dir(from).at("read", from)? {
        replace(b, &from.join(&entry.name), &to.join(&entry.name))?;
    }
    Ok(())
}

fn replace(b: &mut Builder, from: &Path, to: &Path) -> Result<(), Failure> {
    b.root
        .remove_all(to)
        .and_then(|()| b.root.rename(from, to))
        .at("install package in", to)
}

fn link_programs(b: &mut Builder, from: &Path, modules: &Path, bin: &Path) -> Result<(), Failure> {
    if !b.root.exists(from) {
        return Ok(());
    }
    finish::ensure_dir(&b.root, bin)?;
    for entry in b.root.read_dir(from).at("read", from)? {
        let source = from.join(&entry.name);
        let Ok(target) = b.root.read_link(&source) else {
            continue;
        };
        // The target has the form `../PACKAGE/…`, relative to `.bin`.
        let Ok(inside) = target.strip_prefix("..") else {
            continue;
        };
        link(b, &modules.join(inside), &bin.join(&entry.name))?;
    }
    Ok(())
}

/// Creates a symlink to an executable. Replaces an existing symlink, but keeps any other file, such as a
/// program of the base system.
fn link(b: &mut Builder, target: &Path, at: &Path) -> Result<(), Failure> {
    match b.root.lstat(at) {
        Ok(stat) if stat.kind() != Kind::Symlink => {
            b.progress.warn(&format!(
                "not creating a symlink to {target:?} because {at:?} already exists; the existing program \
                 is kept, so run the npm package's program by its full path"
            ));
            return Ok(());
        }
        Ok(_) => b.root.unlink(at).at("remove", at)?,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        Err(e) => return Err(Failure::io("read", at, &e)),
    }
    b.root.symlink(target, at).at("create symlink", at)
}
