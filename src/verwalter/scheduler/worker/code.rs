//! The source files of a scheduler. They are read once, so that every run sees a consistent snapshot and
//! needs no file system access.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use crate::sys::path::Root;
use crate::verwalter::runtime::files;

/// The maximum combined size of the scheduler's files.
pub const MAX_SIZE: usize = 16 << 20;

/// The Lua modules that are built into verwalter, by `require` name.
const TOOLBOX: &[(&str, &str)] = &[
    ("toolbox/cluster", include_str!("toolbox/cluster.lua")),
    ("toolbox/drivers/api", include_str!("toolbox/api.lua")),
    ("toolbox/func", include_str!("toolbox/func.lua")),
    ("toolbox/health", include_str!("toolbox/health.lua")),
    ("toolbox/json", include_str!("toolbox/json.lua")),
    ("toolbox/log", include_str!("toolbox/log.lua")),
    ("toolbox/moves", include_str!("toolbox/moves.lua")),
    ("toolbox/once", include_str!("toolbox/once.lua")),
    ("toolbox/pins", include_str!("toolbox/pins.lua")),
    ("toolbox/place", include_str!("toolbox/place.lua")),
    ("toolbox/releases", include_str!("toolbox/releases.lua")),
    ("toolbox/repr", include_str!("toolbox/repr.lua")),
    ("toolbox/room", include_str!("toolbox/room.lua")),
    ("toolbox/role", include_str!("toolbox/role.lua")),
    ("toolbox/split", include_str!("toolbox/split.lua")),
    ("toolbox/time", include_str!("toolbox/time.lua")),
    ("toolbox/trafaret", include_str!("toolbox/trafaret.lua")),
    ("toolbox/update", include_str!("toolbox/update.lua")),
    ("toolbox/upgrade", include_str!("toolbox/upgrade.lua")),
    ("toolbox/version", include_str!("toolbox/version.lua")),
    ("toolbox/watch", include_str!("toolbox/watch.lua")),
    // Aliases under which older schedulers import parts of `toolbox/version`.
    ("toolbox/version_util", "return require 'toolbox/version'"),
    (
        "toolbox/manual_version",
        "return { select = require 'toolbox/version'.manual }",
    ),
    (
        "toolbox/auto_version",
        "return { select = require 'toolbox/version'.auto }",
    ),
];
/// The file name of a WebAssembly scheduler.
const MODULE: &str = "scheduler.wasm";
/// The prefix that older schedulers use in toolbox module names.
const OLD_FOLDER: &str = "toolbox/modules/";

/// The source code of a Lua module.
#[derive(Debug, PartialEq, Eq)]
pub struct Source<'a> {
    /// The Lua source text.
    pub text: &'a [u8],
    /// The file name to show in error messages.
    pub file: String,
    /// True if the module is built into verwalter.
    pub shipped: bool,
}

/// The files of a scheduler: its Lua files, keyed by path without the extension, and its WebAssembly module
/// if there is one.
#[derive(Debug, Default)]
pub struct Code {
    files: BTreeMap<String, Vec<u8>>,
    module: Option<Vec<u8>>,
}

impl Code {
    /// Reads the scheduler directory recursively. Symlinks cannot escape the directory.
    ///
    /// Fails with a one-line message if a file or directory is unreadable, or if the files exceed
    /// `MAX_CODE_BYTES` in total.
    pub fn read(root: &Root) -> Result<Code, String> {
        let found = files::list(root);
        if let Some((dir, why)) = found.problems.first() {
            return Err(format!("{NAME}/{}: {why}", dir.display()));
        }
        let mut code = Code::default();
        let mut rest = MAX_SIZE;
        for path in found.files {
            if path == Path::new(MODULE) {
                let module = read_file(root, &path, MAX_SIZE).map_err(|e| format!("{NAME}/{MODULE}: {e}"))?;
                code.module = Some(module);
                continue;
            }
            let Some(name) = path.to_str().and_then(|path| path.strip_suffix(".lua")) else {
                continue;
            };
            let text = read_file(root, &path, rest).map_err(|e| format!("{NAME}/{}: {e}", path.display()))?;
            rest = rest.saturating_sub(text.len());
            code.files.insert(name.to_string(), without_head(text));
        }
        Ok(code)
    }

    /// Creates scheduler code from pairs of module name and Lua source.
    #[cfg(test)]
    pub fn from_texts(texts: &[(&str, &str)]) -> Code {
        let files = texts
            .iter()
            .map(|(name, text)| (name.to_string(), text.as_bytes().to_vec()));
        Code {
            files: files.collect(),
            module: None,
        }
    }

    /// Returns the contents of the operator's Lua files.
    pub fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.files.values().map(Vec::as_slice)
    }

    /// Returns the contents of `scheduler.wasm`, which takes precedence over `main.lua`.
    pub fn module(&self) -> Option<&[u8]> {
        self.module.as_deref()
    }

    /// Resolves a `require` name, which is a path with or without the `.lua` extension. The operator's files
    /// take precedence over built-in modules.
    ///
    /// If there is no such module, the error lists the built-in modules.
    pub fn find(&self, name: &str) -> Result<Source<'_>, String> {
        // As in standard Lua, a dot can act as a directory separator.
        let nested = name.strip_suffix(".lua").unwrap_or(name).replace('.', "/");
        let key = if self.files.contains_key(&nested) {
            nested
        } else {
            key(name)
        };
        if let Some(text) = self.files.get(&key) {
            let file = format!("{NAME}/{key}.lua");
            let shipped = false;
            return Ok(Source { text, file, shipped });
        }
        let known = key.replacen(OLD_FOLDER, "toolbox/", 1);
        if let Some((_, text)) = TOOLBOX.iter().find(|(shipped, _)| *shipped == known) {
            return Ok(Source {
                text: text.as_bytes(),
                file: format!("{known}.lua"),
                shipped: true,
            });
        }
        let ours: Vec<&str> = TOOLBOX.iter().map(|(name, _)| *name).collect();
        let ours = ours.join(", ");
        Err(format!(
            "module '{name}' not found: {NAME}/{key}.lua does not exist; the built-in modules are {ours}"
        ))
    }
}

/// The scheduler's directory, relative to the configuration directory.
pub const NAME: &str = "scheduler/v1";

/// Converts a `require` name to a module key by dropping the text after the last dot, as the original
/// verwalter does. A path that escapes the directory matches no key.
fn key(name: &str) -> String {
    let (dir, file) = name
        .rsplit_once('/')
        .map_or(("", name), |(dir, file)| (dir, file));
    let stem = file.rsplit_once('.').map_or(file, |(stem, _)| stem);
    match dir {
        "" if !name.starts_with('/') => stem.to_string(),
        dir => format!("{dir}/{stem}"),
    }
}

/// Strips the parts that Lua skips at the start of a file: a byte order mark and a first line that begins
/// with `#`.
fn without_head(mut text: Vec<u8>) -> Vec<u8> {
    if text.starts_with(b"\xef\xbb\xbf") {
        text.drain(..3);
    }
    if text.starts_with(b"#") {
        let end = text.iter().position(|b| *b == b'\n').unwrap_or(text.len());
        text.drain(..end);
    }
    text
}

/// Reads a file. Fails if it is unreadable or larger than `limit` bytes.
pub fn read_file(root: &Root, path: &Path, limit: usize) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    let file = root.open_read(path).map_err(|e| e.to_string())?;
    let read = file.take(limit as u64 + 1).read_to_end(&mut text);
    read.map_err(|e| e.to_string())?;
    match text.len() > limit {
        true => Err(format!(
            "the scheduler files exceed the total size limit of {} MiB; remove unused files from \
             scheduler/v1",
            MAX_SIZE >> 20
        )),
        false => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;
    use std::fs;

    #[test]
    fn files_are_read_once_and_only_from_here() {
        let t = Temp::new();
        fs::create_dir_all(t.0.join("v1/lib")).unwrap();
        fs::write(t.0.join("secret.lua"), "return 'secret'").unwrap();
        fs::write(t.0.join("v1/main.lua"), "\u{feff}#!/usr/bin/lua\nreturn 1").unwrap();
        fs::write(t.0.join("v1/lib/a.lua"), "return 2").unwrap();
        fs::write(t.0.join("v1/lib/.a.lua"), "return 3").unwrap();
        let read = || Code::read(&Root::open(t.0.join("v1")).unwrap());
        let code = read().unwrap();
        let keys: Vec<&String> = code.files.keys().collect();
        assert_eq!(keys, ["lib/a", "main"]);
        assert_eq!(code.find("main").unwrap().text, b"\nreturn 1");
        assert_eq!(code.find("lib.a").unwrap().file, "scheduler/v1/lib/a.lua");
        assert_eq!(code.find("toolbox/json").unwrap().file, "toolbox/json.lua");
        std::os::unix::fs::symlink("../secret.lua", t.0.join("v1/leak.lua")).unwrap();
        let error = read().unwrap_err();
        assert!(
            error.starts_with("scheduler/v1/leak.lua: No such file"),
            "{error}"
        );
    }
}
