//! Records the versions of the configuration files and image that a container was started from.
//!
//! Editing a configuration file does not restart the container. The change is only reported. The container is
//! restarted if its image is replaced under the same name, or if its instance configuration changes.

use serde_derive::{Deserialize, Serialize};

use crate::sys::fs::InodeAndBirthTime;

/// Fingerprints of the configuration files and image that a container was started from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerConfigFingerprints {
    /// Fingerprint of the container file in the image.
    pub container: u64,
    /// Fingerprint of the sandbox file.
    pub sandbox: u64,
    /// Fingerprint of the master file.
    pub master: u64,
    /// Identity of the directory or file that the image name resolved to, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<InodeAndBirthTime>,
}

impl ContainerConfigFingerprints {
    /// The name of the container file in messages.
    pub const CONTAINER_FILE_LABEL: &'static str = "container file";

    /// Returns the labels of the files whose fingerprints differ in `current`.
    pub fn changed_files(&self, current: &ContainerConfigFingerprints) -> Vec<&'static str> {
        let files = [
            (
                ContainerConfigFingerprints::CONTAINER_FILE_LABEL,
                self.container,
                current.container,
            ),
            ("sandbox file", self.sandbox, current.sandbox),
            ("master file", self.master, current.master),
        ];
        let edited = files.into_iter().filter(|(_, original, now)| original != now);
        edited.map(|(name, _, _)| name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_changed_files() {
        let original = ContainerConfigFingerprints {
            container: 1,
            sandbox: u64::MAX,
            master: 3,
            image: Some((4, -5)),
        };
        assert!(original.changed_files(&original).is_empty());
        let now = ContainerConfigFingerprints {
            container: 2,
            master: 4,
            ..original
        };
        assert_eq!(original.changed_files(&now), ["container file", "master file"]);
        let text = serde_json::to_string(&original).unwrap();
        assert_eq!(
            serde_json::from_str::<ContainerConfigFingerprints>(&text).unwrap(),
            original
        );
    }
}
