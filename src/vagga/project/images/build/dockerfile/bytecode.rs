//! Removes Python bytecode that the fixed modification times would make look current.
//!
//! Python compares only the size and time of a source file with its bytecode. If an instruction patches a module
//! without changing its size, both versions get the same time, and Python would run the old one.

use std::collections::HashMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sys::fs::{FileKind, for_each_entry};
use sys::path::ConfinedRootDir;

use crate::images::build::builder::ImageBuilder;
use crate::images::build::reproducibility::{pyc_source_path, pyc_source_time};

/// Removes the old bytecode of the modules that the current instruction has written.
pub fn remove_outdated(b: &ImageBuilder) -> io::Result<()> {
    let Some(stack) = &b.stack else {
        return Ok(());
    };
    let (changes, epoch) = (stack.changes()?, b.project.settings.source_date_epoch);
    let mut sources_by_cache: HashMap<PathBuf, HashMap<PathBuf, i64>> = HashMap::new();
    for_each_entry(&changes, &mut |path, stat| {
        if stat.kind() == FileKind::File && path.extension().is_some_and(|end| end == "py") {
            let sources = sources_by_cache
                .entry(path.with_file_name("__pycache__"))
                .or_default();
            sources.insert(path.into(), stat.mtime.sec);
        }
        Ok(())
    })?;
    for (cache, sources) in sources_by_cache {
        for entry in b.root.read_dir(&cache).unwrap_or_default() {
            let path = cache.join(entry.name);
            let Some(&time) = pyc_source_path(&path).and_then(|source| sources.get(&source)) else {
                continue;
            };
            // `chown -R` and `COPY --from` write a module together with its bytecode, and keep its time.
            let is_rewritten = time > epoch || !changes.exists(&path);
            if is_rewritten && recorded_time(&b.root, &path) == Some(time.min(epoch) as u32) {
                b.root.unlink(&path)?;
            }
        }
    }
    Ok(())
}

fn recorded_time(root: &ConfinedRootDir, path: &Path) -> Option<u32> {
    let mut header = [0; 12];
    root.open_read(path).ok()?.read_exact(&mut header).ok()?;
    pyc_source_time(header)
}
