//! The daemon's on-disk records about each role (application).
//!
//! The daemon stores the last applied template variables, because it needs them to clean up a role that is no
//! longer scheduled. The cleanup then works even if the role left the schedule while no daemon was running.
//! The daemon also stores earlier variables, so that the operator can roll a role back.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};
use sys::fs::replace;

use super::RoleTemplateVariables;

/// The last applied variables of each role, stored as `roles/ROLE.json` in the storage directory. Only the
/// daemon's user can read the files, because variables may contain secrets.
#[derive(Debug)]
pub struct AppliedRoleStore {
    dir: PathBuf,
}

impl AppliedRoleStore {
    /// Opens the store and creates its directory if necessary. Fails if `storage` is missing or not writable.
    pub fn open(storage: &Path) -> io::Result<AppliedRoleStore> {
        let dir = storage.join("roles");
        match DirBuilder::new().mode(0o700).create(&dir) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        Ok(AppliedRoleStore { dir })
    }

    /// Returns the path of the record for `role`.
    pub fn file(&self, role: &str) -> PathBuf {
        self.dir.join(format!("{role}.json"))
    }

    /// Returns the names of all roles that have a record.
    pub fn roles(&self) -> io::Result<Vec<String>> {
        let mut roles = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let name = entry?.file_name().into_string().unwrap_or_default();
            let role = name.strip_suffix(".json").unwrap_or_default();
            if crate::deployment_logs::is_role_name(role) {
                roles.push(role.to_string());
            }
        }
        Ok(roles)
    }

    /// Loads the variables of `role`. The error is a message for the operator.
    pub fn variables(&self, role: &str) -> Result<RoleTemplateVariables, String> {
        let file = self.file(role);
        let text = fs::read(&file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
        serde_json::from_slice(&text).map_err(|e| {
            format!(
                "cannot remove the role because {} is corrupt ({e}); stop its remaining processes on this \
                 node, then delete that file",
                file.display()
            )
        })
    }

    /// Returns whether `role` has a record.
    pub fn contains(&self, role: &str) -> bool {
        self.file(role).exists()
    }

    /// Writes the variables of `role` durably.
    pub fn save(&self, role: &str, variables: &RoleTemplateVariables) -> io::Result<()> {
        replace(&self.file(role), &serde_json::to_vec(variables)?, 0o600)
    }

    /// Deletes the record of a role that is no longer present on this node.
    pub fn remove(&self, role: &str) -> io::Result<()> {
        match fs::remove_file(self.file(role)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }
}

/// The data from which the templates of a role (application) are rendered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RoleTemplateValuesSnapshot {
    /// The role's template variables.
    pub variables: RoleTemplateVariables,
    /// The full schedule, if the templates use it.
    pub full_schedule: Option<RoleTemplateVariables>,
}

/// An earlier render input of a role (application) that the operator has restored. The restored input
/// overrides the schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RoleRollbackOverride {
    /// The digest of the role's scheduled variables and templates at the moment when the operator restored
    /// the earlier state. As soon as the scheduled variables or templates have a different digest, the
    /// restored state is dropped and the role (application) follows the schedule again.
    pub against: String,
    /// The render input of the restored state.
    pub source: RoleTemplateValuesSnapshot,
}

/// The last two inputs from which a role (application) was rendered, and the earlier input that the operator
/// has restored, if any.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct AppliedRoleHistory {
    /// The most recently applied state.
    pub last: Option<RoleTemplateValuesSnapshot>,
    /// The previously applied state, which differs from the most recent one. The operator's `restore` command
    /// returns to this state.
    pub before: Option<RoleTemplateValuesSnapshot>,
    /// An earlier state that the operator has restored, and that overrides the schedule.
    pub hold: Option<RoleRollbackOverride>,
}

impl AppliedRoleHistory {
    /// Records that `source` has been applied.
    pub fn record_applied(&mut self, source: RoleTemplateValuesSnapshot) {
        if self.last.as_ref() != Some(&source) {
            self.before = self.last.replace(source);
        }
    }

    /// Returns the most recent state that differs from `current`.
    pub fn previous(&self, current: &RoleTemplateValuesSnapshot) -> Option<&RoleTemplateValuesSnapshot> {
        [&self.last, &self.before]
            .into_iter()
            .flatten()
            .find(|state| *state != current)
    }
}

/// The state history of all roles, in the `states` subdirectory of the storage directory.
///
/// `ROLE.json` contains the role's `AppliedRoleHistory`. `ROLE.unfinished` exists from the start of a render
/// until a render succeeds. Only the daemon's user can read the files, because variables may contain secrets.
#[derive(Debug)]
pub struct RoleHistoryStore {
    dir: PathBuf,
}

impl RoleHistoryStore {
    /// Opens the store and creates its directory if necessary. Fails if `storage` is missing or not writable.
    pub fn open(storage: &Path) -> io::Result<RoleHistoryStore> {
        let dir = storage.join("states");
        match DirBuilder::new().mode(0o700).create(&dir) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
            _ => Ok(RoleHistoryStore { dir }),
        }
    }

    /// Loads the earlier render inputs of `role`. An unreadable file is treated as an empty history, because
    /// the only consequence is that those inputs cannot be restored.
    pub fn load(&self, role: &str) -> AppliedRoleHistory {
        let file = self.file(role, "json");
        let states = match fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text).map_err(|e| e.to_string()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(AppliedRoleHistory::default()),
            Err(e) => Err(e.to_string()),
        };
        states.unwrap_or_else(|e| {
            log::warn!(
                "cannot load the rollback history {}: {e}; this node cannot roll the role back to its \
                 earlier states, so deploy the earlier version again if you need it",
                file.display()
            );
            AppliedRoleHistory::default()
        })
    }

    /// Writes the history of `role` durably.
    pub fn save(&self, role: &str, states: &AppliedRoleHistory) -> io::Result<()> {
        replace(&self.file(role, "json"), &serde_json::to_vec(states)?, 0o600)
    }

    /// Marks a render of `role` as started. Returns `true` if the previous render did not finish.
    pub fn begin_render(&self, role: &str) -> bool {
        let file = self.file(role, "unfinished");
        let unfinished = file.exists();
        // Ignore a write error, such as a full disk. The marker file tells the next render that this one did
        // not finish. Without the marker, the only risk is that the next render skips its conditional
        // (`!Condition`) commands.
        let _ = fs::write(file, "");
        unfinished
    }

    /// Marks the render of `role` as successful.
    pub fn finish_render(&self, role: &str) {
        let _ = fs::remove_file(self.file(role, "unfinished"));
    }

    /// Deletes the history of a role that is no longer present on this node.
    pub fn remove(&self, role: &str) {
        self.finish_render(role);
        let _ = fs::remove_file(self.file(role, "json"));
    }

    fn file(&self, role: &str, extension: &str) -> PathBuf {
        self.dir.join(format!("{role}.{extension}"))
    }
}
