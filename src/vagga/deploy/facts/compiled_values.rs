//! Finds development values that a build has written into its output, as a bundler does with the site's URL.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;

use crate::known_programs::credential_names::{is_credential, is_third_party};
use crate::plan::values::build_substitutes::BuildSubstitute;
use crate::plan::values::passwords::UrlLogin;

/// Shorter values and single words, such as `localhost`, occur in any bundle.
const MIN_VALUE_BYTES: usize = 12;
const MAX_FILE_BYTES: u64 = 32 << 20;
/// Installed dependencies and bytecode have the defaults of the source code.
const SKIPPED_DIRS: [&str; 5] = [
    "__pycache__",
    "dist-packages",
    "node_modules",
    "site-packages",
    "vendor",
];

#[derive(Debug)]
pub struct DevelopmentValue {
    /// The environment file.
    pub path: String,
    pub name: String,
    text: String,
}

#[derive(Debug)]
pub struct CompiledValueSearch {
    pub values: Vec<DevelopmentValue>,
    /// The names of the tracked files, which a step such as `chown` puts into its layer again.
    source_names: BTreeSet<OsString>,
}

impl CompiledValueSearch {
    pub fn new<'a>(
        substitutes: impl Iterator<Item = &'a BuildSubstitute>,
        tracked: &BTreeSet<PathBuf>,
    ) -> Self {
        let mut values = Vec::new();
        for substitute in substitutes {
            for (name, text) in &substitute.development_values {
                let is_distinctive = text.len() >= MIN_VALUE_BYTES && !text.chars().all(char::is_alphabetic);
                // A build cannot get the application's own secrets, so such a match is a default in the source code.
                let is_secret =
                    is_credential(name, text) && !is_third_party(name) || UrlLogin::parse(text).is_some();
                values.extend((is_distinctive && !is_secret).then(|| DevelopmentValue {
                    path: substitute.path.clone(),
                    name: name.clone(),
                    text: text.clone(),
                }));
            }
        }
        CompiledValueSearch {
            values,
            source_names: tracked
                .iter()
                .filter_map(|path| Some(path.file_name()?.into()))
                .collect(),
        }
    }

    /// Returns the indices of the values that the file `path` contains.
    pub fn in_file(&self, root: &ConfinedRootDir, path: &Path, size: u64) -> io::Result<Vec<usize>> {
        let is_skipped = self.values.is_empty()
            || size > MAX_FILE_BYTES
            || path
                .iter()
                .any(|part| SKIPPED_DIRS.iter().any(|dir| part == *dir))
            || path
                .file_name()
                .is_some_and(|name| self.source_names.contains(name));
        if is_skipped {
            return Ok(Vec::new());
        }
        let mut content = Vec::new();
        root.open_read(path)?.read_to_end(&mut content)?;
        let text = String::from_utf8_lossy(&content);
        let indices = 0..self.values.len();
        Ok(indices
            .filter(|index| text.contains(&self.values[*index].text))
            .collect())
    }
}
