//! Supplies the values that the backups of earlier releases lack, which needs the node's types.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use verwalter_model::distribution::manifest::ReleaseManifest;

use crate::backups::catalog::VolumeBackup;

/// Returns the space that a restore of `volumes` needs, or 0 if it is unknown. A backup of 0.13 records only the size
/// of all volumes.
pub fn restore_bytes(backup: &VolumeBackup, volumes: &BTreeSet<String>) -> u64 {
    if backup.layout.volumes.is_empty() && *volumes == backup.volumes {
        return backup.bytes;
    }
    backup.layout.total(|name| volumes.contains(name)).restore_bytes
}

/// A cluster backup before 0.16 records no order of the releases, but generated version names begin with their time.
pub fn precedes_by_name(version: &str, saved: &ReleaseManifest) -> bool {
    version < saved.release().kind.repeated_version().unwrap_or(&saved.version)
}
