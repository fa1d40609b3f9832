//! Records the versions of the configuration files and image that a container was started from.
//!
//! If a configuration file is edited, lithos reports the change but does not restart the container. A
//! container is restarted only if its image is replaced under the same name, or if its settings in the
//! processes file change.

use serde_derive::{Deserialize, Serialize};
use sys::fs::InodeAndBirthTime;

/// Fingerprints of the configuration files and image that a container was started from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerConfigFingerprints {
    /// Hash of the container's configuration file in the image.
    pub container: u64,
    /// Hash of the sandbox file, which holds the host's settings for the application.
    pub sandbox: u64,
    /// Hash of `master.yaml`, which holds the host-wide settings.
    pub master: u64,
    /// Identity of the directory or file that the image name resolved to, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<InodeAndBirthTime>,
}

impl ContainerConfigFingerprints {
    /// The term that messages use for the container's configuration file in the image.
    pub const CONTAINER_FILE_LABEL: &'static str = "container file";

    /// Compares these fingerprints with `current`, and returns a display name, such as "container file", for
    /// each configuration file that has changed.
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
