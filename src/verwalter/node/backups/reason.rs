//! The occasion of a backup. Its text is stored in the backup's tags and records, and shown by `vagga backups`.

use std::fmt;

use serde_derive::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum BackupReason {
    #[default]
    Scheduled,
    Manual,
    /// The first backup after a restore.
    AfterRestore,
    /// The first backup after a move, a recovery or a rebuild.
    NewDataNode,
    /// The data that a restore on a small disk has replaced.
    BeforeRestore,
    /// Has the release's first job, or `WHOLE_RELEASE`.
    BeforeRelease(String),
    /// A reason from a newer node.
    Other(String),
}

impl BackupReason {
    pub fn precedes_release(&self) -> bool {
        matches!(self, Self::BeforeRelease(_))
    }

    /// Returns whether the data may have been migrated or replaced right after the backup.
    pub fn precedes_change(&self) -> bool {
        matches!(self, Self::BeforeRelease(_) | Self::BeforeRestore)
    }
}

impl fmt::Display for BackupReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scheduled => f.write_str("scheduled"),
            Self::Manual => f.write_str("manual"),
            Self::AfterRestore => f.write_str("after restore"),
            Self::NewDataNode => f.write_str("new data node"),
            Self::BeforeRestore => f.write_str("before restore"),
            // This differs from `BeforeRestore`, and from every other job, whose name has no space.
            Self::BeforeRelease(job) if job == "restore" => f.write_str("before job restore"),
            Self::BeforeRelease(job) => write!(f, "before {job}"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl From<String> for BackupReason {
    fn from(text: String) -> Self {
        match &*text {
            "scheduled" => Self::Scheduled,
            "manual" => Self::Manual,
            "after restore" => Self::AfterRestore,
            "new data node" => Self::NewDataNode,
            "before restore" => Self::BeforeRestore,
            "before job restore" => Self::BeforeRelease("restore".into()),
            other => match other.strip_prefix("before ") {
                Some(job) => Self::BeforeRelease(job.into()),
                None => Self::Other(text),
            },
        }
    }
}

impl From<BackupReason> for String {
    fn from(reason: BackupReason) -> String {
        reason.to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::BackupReason::{self, *};

    #[test]
    fn each_reason_has_its_own_stored_text() {
        for (reason, text) in [
            (Scheduled, "scheduled"),
            (Manual, "manual"),
            (AfterRestore, "after restore"),
            (NewDataNode, "new data node"),
            (BeforeRestore, "before restore"),
            (BeforeRelease("migrate".into()), "before migrate"),
            (BeforeRelease("release".into()), "before release"),
            (BeforeRelease("restore".into()), "before job restore"),
            (Other("weekly".into()), "weekly"),
        ] {
            assert_eq!(json!(reason), text);
            assert_eq!(BackupReason::from(text.to_owned()), reason);
        }
    }
}
