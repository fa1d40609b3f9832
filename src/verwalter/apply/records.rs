//! What the daemon keeps on disk about each role: the variables it was last applied with, so that a role that
//! disappears from the schedule can be removed, also if that happens while no daemon runs; and earlier states, so
//! that one of them can be put back.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::Variables;
use crate::sys::fs::replace;

/// The folder `roles` of the storage folder, with a file `ROLE.json` for each role. Only the daemon's user
/// can read them: variables may be secret.
#[derive(Debug)]
pub struct Memory {
    folder: PathBuf,
}

impl Memory {
    /// Makes the folder if it is missing. Errors: `storage` is not there, or not ours.
    pub fn open(storage: &Path) -> io::Result<Memory> {
        let folder = storage.join("roles");
        match DirBuilder::new().mode(0o700).create(&folder) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        Ok(Memory { folder })
    }

    /// Where a role is remembered.
    pub fn file(&self, role: &str) -> PathBuf {
        self.folder.join(format!("{role}.json"))
    }

    /// Roles that are remembered.
    pub fn roles(&self) -> io::Result<Vec<String>> {
        let mut roles = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let name = entry?.file_name().into_string().unwrap_or_default();
            let role = name.strip_suffix(".json").unwrap_or_default();
            if crate::verwalter::logs::is_role_name(role) {
                roles.push(role.to_string());
            }
        }
        Ok(roles)
    }

    /// The variables of a role. Errors: what is wrong with the file, for the operator.
    pub fn variables(&self, role: &str) -> Result<Variables, String> {
        let file = self.file(role);
        let text = fs::read(&file).map_err(|e| format!("{}: {e}", file.display()))?;
        serde_json::from_slice(&text).map_err(|e| {
            format!(
                "cannot remove the role because {} is corrupt ({e}); stop its remaining processes on this \
                 node, then delete that file",
                file.display()
            )
        })
    }

    /// Whether something is known of a role.
    pub fn has(&self, role: &str) -> bool {
        self.file(role).exists()
    }

    /// Remembers a role, durably.
    pub fn keep(&self, role: &str, variables: &Variables) -> io::Result<()> {
        replace(&self.file(role), &serde_json::to_vec(variables)?, 0o600)
    }

    /// Nothing of the role is on this machine any more.
    pub fn forget(&self, role: &str) -> io::Result<()> {
        match fs::remove_file(self.file(role)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }
}

/// What a role is rendered from, beside the templates.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Source {
    /// Its variables.
    pub variables: Variables,
    /// The whole schedule, if the templates use it.
    pub full_schedule: Option<Variables>,
}

/// An earlier state that holds in place of what the schedule says.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hold {
    /// Fingerprint of what it holds against: something newer ends it.
    pub against: String,
    /// The earlier state.
    pub source: Source,
}

/// The states of a role.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct States {
    /// The one that was applied last.
    pub last: Option<Source>,
    /// Another one, applied before that.
    pub before: Option<Source>,
    /// What the operator has put back.
    pub hold: Option<Hold>,
}

impl States {
    /// A state was applied.
    pub fn applied(&mut self, source: Source) {
        if self.last.as_ref() != Some(&source) {
            self.before = self.last.replace(source);
        }
    }

    /// The newest state that is another one than `present`.
    pub fn earlier(&self, present: &Source) -> Option<&Source> {
        [&self.last, &self.before]
            .into_iter()
            .flatten()
            .find(|state| *state != present)
    }
}

/// The folder `states` of the storage folder: `ROLE.json` with its [`States`], and `ROLE.unfinished` from the
/// beginning of a rendering to its success. Only the daemon's user can read them: variables may be secret.
#[derive(Debug)]
pub struct History {
    folder: PathBuf,
}

impl History {
    /// Makes the folder if it is missing. Errors: `storage` is not there, or not ours.
    pub fn open(storage: &Path) -> io::Result<History> {
        let folder = storage.join("states");
        match DirBuilder::new().mode(0o700).create(&folder) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
            _ => Ok(History { folder }),
        }
    }

    /// What is known of a role. A file that cannot be read is as good as none: only an earlier state is lost.
    pub fn states(&self, role: &str) -> States {
        let file = self.file(role, "json");
        let states = match fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| e.to_string()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(States::default()),
            Err(e) => Err(e.to_string()),
        };
        states.unwrap_or_else(|e| {
            log::warn!(
                "cannot load the rollback history {}: {e}; this node cannot restore the role's earlier \
                 states",
                file.display()
            );
            States::default()
        })
    }

    /// Keeps the states of a role, durably.
    pub fn keep(&self, role: &str, states: &States) -> io::Result<()> {
        replace(&self.file(role, "json"), &serde_json::to_vec(states)?, 0o600)
    }

    /// A rendering begins. Returns whether the last one did not finish.
    pub fn begin(&self, role: &str) -> bool {
        let file = self.file(role, "unfinished");
        let unfinished = file.exists();
        // Without room on the disk conditions may be taken as unchanged after a failure, no more.
        let _ = fs::write(file, "");
        unfinished
    }

    /// It has succeeded.
    pub fn finish(&self, role: &str) {
        let _ = fs::remove_file(self.file(role, "unfinished"));
    }

    /// Nothing of the role is on this machine any more.
    pub fn forget(&self, role: &str) {
        self.finish(role);
        let _ = fs::remove_file(self.file(role, "json"));
    }

    fn file(&self, role: &str, end: &str) -> PathBuf {
        self.folder.join(format!("{role}.{end}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verwalter::stored_format_tests::storage_0_10;

    #[test]
    fn role_records_of_release_0_10_load() {
        let applied = Memory::open(&storage_0_10()).unwrap();
        assert_eq!(applied.roles().unwrap(), ["shop"]);
        let states = History::open(&storage_0_10()).unwrap().states("shop");
        assert_eq!(states.last.unwrap().variables, applied.variables("shop").unwrap());
        assert_eq!(states.before.unwrap().variables["version"], "v1");
    }
}
