//! The files of a scheduler: read once, so that all of a run sees the same ones and none needs the file
//! system.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use crate::sys::path::Root;
use crate::verwalter::runtime::files;

/// Most bytes of all files together.
pub const MAX_SIZE: usize = 16 << 20;

/// Modules that come with verwalter, by the name for `require`.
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
    // Names by which older schedulers know parts of the last one.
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
/// The scheduler in WebAssembly.
const MODULE: &str = "scheduler.wasm";
/// A folder that older schedulers have in these names.
const OLD_FOLDER: &str = "toolbox/modules/";

/// The text of a module.
#[derive(Debug, PartialEq, Eq)]
pub struct Source<'a> {
    /// Lua.
    pub text: &'a [u8],
    /// What messages call it.
    pub file: String,
    /// It is one of ours.
    pub shipped: bool,
}

/// All `.lua` files of a directory, by their path without the ending, or one module.
#[derive(Debug, Default)]
pub struct Code {
    files: BTreeMap<String, Vec<u8>>,
    module: Option<Vec<u8>>,
}

impl Code {
    /// Reads a directory with everything below it; links that lead out of it lead nowhere.
    ///
    /// Errors, one line: a file or directory cannot be read, or all together are larger than [`MAX_SIZE`].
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

    /// For tests and messages: from texts in memory.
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

    /// The contents of the operator's Lua files.
    pub fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.files.values().map(Vec::as_slice)
    }

    /// `scheduler.wasm`, which counts instead of `main.lua`.
    pub fn module(&self) -> Option<&[u8]> {
        self.module.as_deref()
    }

    /// The module of a name for `require`: a path without or with the ending `.lua`. The operators' files
    /// come first.
    ///
    /// Errors: there is none; what to do.
    pub fn find(&self, name: &str) -> Result<Source<'_>, String> {
        // As in Lua a dot may stand for a directory.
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

/// The directory as messages name it.
pub const NAME: &str = "scheduler/v1";

/// The ending after the last dot is replaced, as in the original. A path that tries to leave is not a key.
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

/// Without what Lua skips at the start of a file: a byte order mark, and a first line that begins with `#`.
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

/// Errors: it cannot be read, or has more than `limit` bytes.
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
