//! Finds the directories of this node's daemon, for the commands that sshd starts without the daemon's options.
//!
//! | Path in the storage directory, `/var/lib/verwalter` | Content |
//! |---|---|
//! | `schedule/` | The schedule and its backups. Only root can read them, because they contain all variables. |
//! | `election.json`, `exclusion.json` | The node's last vote, and the time of the last `nodes exclude` |
//! | `logouts.json` | The logins that have ended before their expiry |
//! | `audit.json`, `events.json` | Histories, each at most 1 MiB together with its `.old.json` |
//! | `roles/`, `states/` | The current and the previous variables of each role |
//! | `carry/` | Deployed versions, configuration and pending key revocations |
//! | `network.json`, `hosts/APP` | The network variables to restore at boot, and the services' addresses |
//! | `members.json`, `endpoints.json` | The signed member list, and the last working endpoint of each peer |
//! | `wireguard.key` | The private key, which selects the node's entry in the member list |
//! | `last-boot.json`, `clone` | The address at the last boot, and the marker that keeps a clone's daemons stopped |
//! | `spare-space` | Disk space that is released when a full disk would prevent a stop or a removal |
//! | `cluster-backup/`, `rebuild/` | The last off-site backup of the cluster, and the progress of a rebuild |

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use cluster::ClusterSecretKey;
use cluster::api_client::DaemonApiClient;
use verwalter_model::distribution::accept::DeployAcceptanceRules;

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

    /// Returns the daemon's cluster key, or `None` if the file cannot be opened.
    pub fn load_key(&self) -> Result<Option<ClusterSecretKey>, String> {
        let is_readable = fs::File::open(&self.cluster_key).is_ok();
        is_readable
            .then(|| ClusterSecretKey::read(&self.cluster_key))
            .transpose()
    }

    pub fn read_rules(&self) -> Result<DeployAcceptanceRules, String> {
        let rules = DeployAcceptanceRules::read_from(&self.config, &self.storage, self.cluster_key.to_str())?;
        let config = self.config.display();
        rules.ok_or_else(|| format!("{config}/accept.yaml is missing; run `verwalter setup` for this node"))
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

/// Creates the client with which a command on this node calls the daemons. It signs requests with the node's cluster key.
pub fn node_client(post_timeout: Duration) -> Result<DaemonApiClient, String> {
    DaemonApiClient::new(VerwalterDaemonDirs::of_this_node()?.load_key()?, post_timeout)
}

pub const ACCEPT_FILE: &str = "/etc/verwalter/accept.yaml";

/// The environment file of `verwalter.service`.
pub const OPTIONS_FILE: &str = "/etc/default/verwalter";
