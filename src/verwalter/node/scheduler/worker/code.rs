//! The source files of a scheduler. They are read once, so that every run sees a consistent snapshot and
//! needs no file system access.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use sys::path::ConfinedRootDir;

use crate::scheduler::runtime::files;

/// The maximum combined size of the scheduler's files.
pub const MAX_CODE_BYTES: usize = 16 << 20;

/// The Lua modules that are built into verwalter, indexed by the name that schedulers pass to `require`.
const TOOLBOX_MODULES: &[(&str, &str)] = &[
    ("toolbox/applications", include_str!("toolbox/applications.lua")),
    ("toolbox/cluster", include_str!("toolbox/cluster.lua")),
    ("toolbox/drivers/api", include_str!("toolbox/api.lua")),
    ("toolbox/func", include_str!("toolbox/func.lua")),
    ("toolbox/health", include_str!("toolbox/health.lua")),
    ("toolbox/json", include_str!("toolbox/json.lua")),
    ("toolbox/log", include_str!("toolbox/log.lua")),
    ("toolbox/operations", include_str!("toolbox/operations.lua")),
    ("toolbox/pins", include_str!("toolbox/pins.lua")),
    ("toolbox/releases", include_str!("toolbox/releases.lua")),
    ("toolbox/repr", include_str!("toolbox/repr.lua")),
    ("toolbox/role", include_str!("toolbox/role.lua")),
    ("toolbox/split", include_str!("toolbox/split.lua")),
    ("toolbox/time", include_str!("toolbox/time.lua")),
    ("toolbox/trafaret", include_str!("toolbox/trafaret.lua")),
    ("toolbox/update", include_str!("toolbox/update.lua")),
    ("toolbox/upgrade", include_str!("toolbox/upgrade.lua")),
    ("toolbox/version", include_str!("toolbox/version.lua")),
    ("toolbox/watch", include_str!("toolbox/watch.lua")),
    // Aliases under which older schedulers import parts of the built-in Lua module `toolbox/version`.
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
const WASM_SCHEDULER_FILE: &str = "scheduler.wasm";
/// A second prefix under which a scheduler can import the built-in Lua modules.
const TOOLBOX_ALIAS_PREFIX: &str = "toolbox/modules/";

/// The source code of a Lua module.
#[derive(Debug, PartialEq, Eq)]
pub struct LuaModuleSourceCode<'a> {
    /// The Lua source text.
    pub text: &'a [u8],
    /// The file name to show in error messages.
    pub file: String,
    /// True if the module is built into verwalter.
    pub is_builtin: bool,
}

/// The files of a scheduler: its Lua files, keyed by path without the extension, and its WebAssembly module
/// if there is one.
#[derive(Debug, Default)]
pub struct SchedulerSourceFiles {
    files: BTreeMap<String, Vec<u8>>,
    module: Option<Vec<u8>>,
}

impl SchedulerSourceFiles {
    /// Reads the scheduler directory recursively. Symlinks cannot escape the directory.
    ///
    /// Fails with a one-line message if a file or directory is unreadable, or if the files exceed
    /// `MAX_CODE_BYTES` in total.
    pub fn read(root: &ConfinedRootDir) -> Result<SchedulerSourceFiles, String> {
        let listing = files::list(root);
        if let Some((dir, reason)) = listing.problems.first() {
            return Err(format!("{SCHEDULER_DIR}/{}: {reason}", dir.display()));
        }
        let mut code = SchedulerSourceFiles::default();
        let mut remaining_bytes = MAX_CODE_BYTES;
        for path in listing.files {
            if path == Path::new(WASM_SCHEDULER_FILE) {
                let module = read_file(root, &path, MAX_CODE_BYTES)
                    .map_err(|e| format!("cannot read {SCHEDULER_DIR}/{WASM_SCHEDULER_FILE}: {e}"))?;
                code.module = Some(module);
                continue;
            }
            let Some(name) = path.to_str().and_then(|path| path.strip_suffix(".lua")) else {
                continue;
            };
            let text = read_file(root, &path, remaining_bytes)
                .map_err(|e| format!("cannot read {SCHEDULER_DIR}/{}: {e}", path.display()))?;
            remaining_bytes = remaining_bytes.saturating_sub(text.len());
            code.files.insert(name.to_string(), strip_bom_and_shebang(text));
        }
        Ok(code)
    }

    pub fn has_scheduler(&self) -> bool {
        self.module.is_some() || self.files.contains_key("main")
    }

    /// Creates scheduler code from pairs of module name and Lua source.
    #[cfg(test)]
    pub fn from_texts(texts: &[(&str, &str)]) -> SchedulerSourceFiles {
        let files = texts
            .iter()
            .map(|(name, text)| (name.to_string(), text.as_bytes().to_vec()));
        SchedulerSourceFiles {
            files: files.collect(),
            module: None,
        }
    }

    /// Returns the contents of the operator's Lua files.
    pub fn lua_sources(&self) -> impl Iterator<Item = &[u8]> {
        self.files.values().map(Vec::as_slice)
    }

    /// Returns the contents of `scheduler.wasm`, if the file exists. If it does, it is used as the scheduler
    /// instead of `main.lua`.
    pub fn wasm_module(&self) -> Option<&[u8]> {
        self.module.as_deref()
    }

    /// Resolves a `require` name, which is a path with or without the `.lua` extension. The operator's files
    /// take precedence over built-in modules.
    ///
    /// If there is no such module, the error lists the built-in modules.
    pub fn find(&self, name: &str) -> Result<LuaModuleSourceCode<'_>, String> {
        // As in standard Lua, a dot can act as a directory separator.
        let nested = name.strip_suffix(".lua").unwrap_or(name).replace('.', "/");
        let key = if self.files.contains_key(&nested) {
            nested
        } else {
            module_key(name)
        };
        if let Some(text) = self.files.get(&key) {
            let file = format!("{SCHEDULER_DIR}/{key}.lua");
            let is_builtin = false;
            return Ok(LuaModuleSourceCode {
                text,
                file,
                is_builtin,
            });
        }
        let toolbox_name = key.replacen(TOOLBOX_ALIAS_PREFIX, "toolbox/", 1);
        if let Some((_, text)) = TOOLBOX_MODULES
            .iter()
            .find(|(builtin_name, _)| *builtin_name == toolbox_name)
        {
            return Ok(LuaModuleSourceCode {
                text: text.as_bytes(),
                file: format!("{toolbox_name}.lua"),
                is_builtin: true,
            });
        }
        let builtin_names: Vec<&str> = TOOLBOX_MODULES.iter().map(|(name, _)| *name).collect();
        let builtin_names = builtin_names.join(", ");
        Err(format!(
            "module '{name}' not found: {SCHEDULER_DIR}/{key}.lua does not exist; the built-in modules are {builtin_names}"
        ))
    }
}

/// The scheduler's directory, relative to the configuration directory.
pub const SCHEDULER_DIR: &str = "scheduler/v1";

/// Converts a name that was passed to Lua's `require` into the key under which the module's file is stored.
/// As in the original verwalter, the text after the last dot is dropped. A path that leaves the scheduler's
/// directory matches no file.
fn module_key(name: &str) -> String {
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
fn strip_bom_and_shebang(mut text: Vec<u8>) -> Vec<u8> {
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
pub fn read_file(root: &ConfinedRootDir, path: &Path, limit: usize) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    let file = root.open_read(path).map_err(|e| e.to_string())?;
    let read = file.take(limit as u64 + 1).read_to_end(&mut text);
    read.map_err(|e| e.to_string())?;
    if text.len() > limit {
        Err(format!(
            "the scheduler files exceed the total size limit of {} MiB; remove unused files from \
             scheduler/v1",
            MAX_CODE_BYTES >> 20
        ))
    } else {
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn reads_lua_files_and_rejects_symlink_escape() {
        let t = TestTempDir::new();
        fs::create_dir_all(t.0.join("v1/lib")).unwrap();
        fs::write(t.0.join("secret.lua"), "return 'secret'").unwrap();
        fs::write(t.0.join("v1/main.lua"), "\u{feff}#!/usr/bin/lua\nreturn 1").unwrap();
        fs::write(t.0.join("v1/lib/a.lua"), "return 2").unwrap();
        fs::write(t.0.join("v1/lib/.a.lua"), "return 3").unwrap();
        let read = || SchedulerSourceFiles::read(&ConfinedRootDir::open(t.0.join("v1")).unwrap());
        let code = read().unwrap();
        let keys: Vec<&String> = code.files.keys().collect();
        assert_eq!(keys, ["lib/a", "main"]);
        assert_eq!(code.find("main").unwrap().text, b"\nreturn 1");
        assert_eq!(code.find("lib.a").unwrap().file, "scheduler/v1/lib/a.lua");
        assert_eq!(code.find("toolbox/json").unwrap().file, "toolbox/json.lua");
        std::os::unix::fs::symlink("../secret.lua", t.0.join("v1/leak.lua")).unwrap();
        let error = read().unwrap_err();
        assert!(
            error.starts_with("cannot read scheduler/v1/leak.lua: No such file"),
            "{error}"
        );
    }
}
