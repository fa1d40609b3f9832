//! Records the versions of the configuration files and image that a container was started from.
//!
//! Editing the files does not restart the container. The change is only reported. Replacing the image under
//! the same name restarts it, as does a change to the instance configuration.

use serde_derive::{Deserialize, Serialize};

use crate::sys::fs::Identity;

/// Fingerprints of the configuration files and image that a container was started from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Fingerprint of the container file in the image.
    pub container: u64,
    /// Fingerprint of the sandbox file.
    pub sandbox: u64,
    /// Fingerprint of the master file.
    pub master: u64,
    /// Identity of the directory or file that the image name resolved to, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Identity>,
}

impl Origin {
    /// The name of the container file in messages.
    pub const CONTAINER: &'static str = "container file";

    /// Returns the labels of the files whose fingerprints differ in `current`.
    pub fn edited(&self, now: &Origin) -> Vec<&'static str> {
        let files = [
            (Origin::CONTAINER, self.container, now.container),
            ("sandbox file", self.sandbox, now.sandbox),
            ("master file", self.master, now.master),
        ];
        let edited = files.into_iter().filter(|(_, then, now)| then != now);
        edited.map(|(name, _, _)| name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edited_files_are_named() {
        let then = Origin {
            container: 1,
            sandbox: u64::MAX,
            master: 3,
            image: Some((4, -5)),
        };
        assert!(then.edited(&then).is_empty());
        let now = Origin {
            container: 2,
            master: 4,
            ..then
        };
        assert_eq!(then.edited(&now), ["container file", "master file"]);
        let text = serde_json::to_string(&then).unwrap();
        assert_eq!(serde_json::from_str::<Origin>(&text).unwrap(), then);
    }
}
