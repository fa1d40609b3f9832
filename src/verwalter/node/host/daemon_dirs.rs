//! Finds the directories of this node's daemon, for the commands that sshd starts without the daemon's options.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

/// The values of the daemon's `--config-dir`, `--storage-dir` and `--cluster-key`.
pub struct VerwalterDaemonDirs {
    pub config: PathBuf,
    pub storage: PathBuf,
    pub cluster_key: PathBuf,
}

impl VerwalterDaemonDirs {
    pub fn of_this_node() -> Result<VerwalterDaemonDirs, String> {
        match fs::read(OPTIONS_FILE) {
            // The default directory might hold keys that have since been revoked, so it is no fallback.
            Err(e) if e.kind() != ErrorKind::NotFound => Err(format!(
                "cannot read {OPTIONS_FILE}: {e}; check the file's permissions"
            )),
            bytes => Ok(Self::parse(&String::from_utf8_lossy(&bytes.unwrap_or_default()))),
        }
    }

    fn parse(environment_file: &str) -> VerwalterDaemonDirs {
        let text = environment_file.replace("\\\n", "");
        let mut lines = text.lines().rev();
        let options = lines.find_map(|line| line.trim().strip_prefix("VERWALTER_OPTIONS="));
        let options = options.unwrap_or_default().replace(['"', '\''], "");
        let words = Vec::from_iter(options.split_whitespace().flat_map(|word| word.splitn(2, '=')));
        let dir = |option, default| {
            let last = words.windows(2).rfind(|pair| pair[0] == option);
            PathBuf::from(last.map_or(default, |pair| pair[1]))
        };
        VerwalterDaemonDirs {
            config: dir("--config-dir", "/etc/verwalter"),
            storage: dir("--storage-dir", "/var/lib/verwalter"),
            cluster_key: dir("--cluster-key", cluster::KEY_FILE),
        }
    }
}

pub const ACCEPT_FILE: &str = "/etc/verwalter/accept.yaml";

/// The environment file of `verwalter.service`.
pub const OPTIONS_FILE: &str = "/etc/default/verwalter";
