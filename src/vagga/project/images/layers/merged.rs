//! Reads a list of layers as an overlay mount would show them, without mounting them.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;

use sys::fs::{FileKind, FileStatMetadata};
use sys::path::ConfinedRootDir;

use super::apply::{is_opaque, is_whiteout};

/// The same directory in each layer that contributes to it, lowest first.
pub type MergedDir = [ConfinedRootDir];

pub fn lookup(dir: &ConfinedRootDir, name: &OsStr) -> io::Result<Option<FileStatMetadata>> {
    match dir.lstat(name) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        stat => stat.map(Some),
    }
}

/// Returns the entry `name` that an overlay mount would show, and the directory that provides it.
pub fn visible_entry<'a>(
    dirs: &'a MergedDir,
    name: &OsStr,
) -> io::Result<Option<(&'a ConfinedRootDir, FileStatMetadata)>> {
    for dir in dirs.iter().rev() {
        if let Some(stat) = lookup(dir, name)? {
            return Ok((!is_whiteout(&stat)).then_some((dir, stat)));
        }
    }
    Ok(None)
}

/// Opens the subdirectories `name` that an overlay mount would merge, lowest first.
pub fn merged_subdir(dirs: &MergedDir, name: &OsStr) -> io::Result<Vec<ConfinedRootDir>> {
    let mut merged = Vec::new();
    for (index, dir) in dirs.iter().enumerate().rev() {
        match lookup(dir, name)?.map(|stat| stat.kind()) {
            None => continue,
            Some(FileKind::Dir) => merged.push(dir.subroot(name)?),
            Some(_) => break,
        }
        if index > 0 && is_opaque(dir, Path::new(name))? {
            break;
        }
    }
    merged.reverse();
    Ok(merged)
}

/// Returns all entries that an overlay mount would show.
pub fn merged_entries(dirs: &MergedDir) -> io::Result<BTreeMap<OsString, FileStatMetadata>> {
    let mut entries = BTreeMap::new();
    for dir in dirs {
        for entry in dir.read_dir("/")? {
            let stat = dir.lstat(&entry.name)?;
            entries.insert(entry.name, stat);
        }
    }
    entries.retain(|_, stat| !is_whiteout(stat));
    Ok(entries)
}
