//! The image defaults (entrypoint, user and so on) that commands with `run: !Image` are started with.
//!
//! The defaults come from an OCI image or a Dockerfile. They are stored in `startup.json`, next to the
//! image's root directory.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_derive::{Deserialize, Serialize};

use super::migrate::CompleteMetadata;
use crate::dockerfile::health_check::ImageHealthCheck;

const STARTUP_FILE: &str = "startup.json";
/// Maximum size of `startup.json`. An OCI image configuration is at most 4 MiB.
const MAX_STARTUP_FILE_BYTES: u64 = 8 << 20;

/// The default command, working directory, user and volumes of an image. Fields that the image does not set
/// are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageStartupConfig {
    /// The program and its leading arguments (`ENTRYPOINT`).
    pub entrypoint: Vec<String>,
    /// Additional arguments (`CMD`), or the whole command line if `entrypoint` is empty.
    pub command: Vec<String>,
    /// Working directory of the process (`WORKDIR`).
    pub work_dir: String,
    /// The user to run as, in the form `USER[:GROUP]` with names or numeric IDs.
    pub user: String,
    /// Absolute mount points declared with `VOLUME`.
    pub volumes: BTreeSet<PathBuf>,
    /// TCP ports declared with `EXPOSE`. `startup.json` has only those of the base OCI image.
    /// [`ImageStartupConfig::read_with_ports`] adds those of the project's Dockerfiles.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub exposed_ports: BTreeSet<u16>,
    pub healthcheck: Option<ImageHealthCheck>,
    /// The name or number of the signal that stops the process (`STOPSIGNAL`).
    pub stop_signal: Option<String>,
    /// The command that runs Dockerfile instructions in shell form (`SHELL`).
    pub shell: Vec<String>,
    #[serde(rename = "predates_metadata")]
    pub complete: CompleteMetadata,
}

impl ImageStartupConfig {
    /// Records the path of a Dockerfile `VOLUME` instruction. As in Docker, a relative path is resolved
    /// against `/`. A volume at `/` itself is ignored.
    pub fn add_volume(&mut self, path: &str) {
        let normalized = sys::path::normalize(&Path::new("/").join(path));
        if normalized.parent().is_some() {
            self.volumes.insert(normalized);
        }
    }

    /// Records `PORT[-PORT][/PROTOCOL]`. Other protocols than TCP and invalid ports are ignored. As in Docker,
    /// a `HOST_PORT:` prefix has no effect.
    pub fn add_exposed_ports(&mut self, text: &str) {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let ports = ports.rsplit(':').next().unwrap_or(ports);
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        if let (Ok(first @ 1..), Ok(last)) = (first.parse::<u16>(), last.parse())
            && protocol.eq_ignore_ascii_case("tcp")
        {
            self.exposed_ports.extend(first..=last);
        }
    }

    /// Writes `startup.json` into the image directory `dir`, unless the configuration is empty.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        if *self == ImageStartupConfig::default() {
            Ok(())
        } else {
            fs::write(
                dir.join(STARTUP_FILE),
                serde_json::to_vec(self).map_err(io::Error::other)?,
            )
        }
    }

    /// Reads `startup.json` from the image directory `dir`. Returns an empty configuration if the file does
    /// not exist.
    pub fn read(dir: &Path) -> io::Result<ImageStartupConfig> {
        let file = match fs::File::open(dir.join(STARTUP_FILE)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(ImageStartupConfig::default()),
            file => file?,
        };
        let mut text = Vec::new();
        file.take(MAX_STARTUP_FILE_BYTES).read_to_end(&mut text)?;
        serde_json::from_slice(&text).map_err(|e| {
            // A rebuild is not automatic, because the tag of the base image may name a database that cannot open the data.
            let container = dir.file_stem().unwrap_or_default().to_string_lossy();
            io::Error::other(format!(
                "{STARTUP_FILE} is outdated or damaged ({e}), so the image's VOLUMEs are unknown; rebuild it with \
                 `vagga build --force {container}`"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_paths_are_normalized() {
        let mut startup = ImageStartupConfig::default();
        for path in ["/data/", "data", "/a/./b/../c", "../../x", "/", ""] {
            startup.add_volume(path);
        }
        assert_eq!(startup.volumes, ["/a/c", "/data", "/x"].map(PathBuf::from).into());
    }
}
