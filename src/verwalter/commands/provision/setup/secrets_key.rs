//! Gives every node the secrets key, and keeps a copy of it in the cluster directory.
//!
//! The copy has the newest public key on one line, and then a line for each owner, with the private keys encrypted for that owner.

use std::path::Path;
use std::{fs, io};

use common::cli::output::print_line;
use common::secrets::{self, Ed25519PrivateKey, Ed25519PublicKey, EncryptedSecret, openssh};
use verwalter_model::distribution::version;
use verwalter_model::secrets_key::{self, PRIVATE_KEY_FILE, PUBLIC_KEY_FILE};
use verwalter_node::cluster_backup;
use verwalter_node::host::files::write_file;
use zeroize::Zeroizing;

use super::{ClusterSetup, owner_key};
use crate::provision::backup_nodes;
use crate::provision::server::SetupServer;

const STORED_KEY_FILE: &str = "secrets-key.encrypted";
const NAMESPACE: &str = "stored-secrets-key";
const HEADER: &str = "# The key that decrypts the deploy files, encrypted for each owner key. `verwalter setup` writes this file.\n";

/// The copy of the secrets key in a cluster directory.
struct StoredSecretsKey {
    public_line: String,
    encrypted: Vec<String>,
}

impl StoredSecretsKey {
    fn read(directory: &Path) -> Result<Option<StoredSecretsKey>, String> {
        let path = directory.join(STORED_KEY_FILE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(format!("cannot read {}: {e}", path.display())),
        };
        let lines = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        let mut lines = lines.map(String::from);
        Ok(Some(StoredSecretsKey {
            public_line: lines.next().unwrap_or_default(),
            encrypted: lines.collect(),
        }))
    }

    /// The stored key may be the only one that decrypts some deploy files, so another key never replaces it.
    fn check_key_of(&self, server: &SetupServer, directory: &Path) -> Result<(), String> {
        if !server.has("secrets-key")
            || secrets_key::public_lines(&server.read_key(PRIVATE_KEY_FILE)?)?.contains(&self.public_line)
        {
            return Ok(());
        }
        Err(format!(
            "{} has another secrets key than {}; move that file away to keep the server's key, or remove \
             {PRIVATE_KEY_FILE} on all servers to install the stored one",
            server.name,
            directory.join(STORED_KEY_FILE).display()
        ))
    }

    fn is_for(&self, owners: &[Ed25519PublicKey]) -> bool {
        let is_for_owner = |(value, owner): (&String, _)| {
            EncryptedSecret::parse(value).is_ok_and(|secret| secret.matches_key(owner))
        };
        self.encrypted.len() == owners.len() && self.encrypted.iter().zip(owners).all(is_for_owner)
    }
}

/// Writes the secrets key of `node` to `directory` for `owners`. Returns whether the file has changed.
pub(super) fn store(
    directory: &Path,
    node: &SetupServer,
    owners: &[Ed25519PublicKey],
) -> Result<bool, String> {
    let private_key = node.read_key(PRIVATE_KEY_FILE)?;
    let public_line = secrets_key::public_line(&private_key)?;
    if let Some(stored) = StoredSecretsKey::read(directory)? {
        stored.check_key_of(node, directory)?;
        if stored.is_for(owners) && stored.public_line == public_line {
            return Ok(false);
        }
    }
    let mut text = format!("{HEADER}{public_line}\n");
    for owner in owners {
        text += &secrets::encrypt(owner, NAMESPACE, &private_key).map_err(|e| {
            format!(
                "cannot encrypt the secrets key for {}: {e}",
                openssh::fingerprint(owner)
            )
        })?;
        text.push('\n');
    }
    let path = directory.join(STORED_KEY_FILE);
    write_file(&path, &text, 0o644)?;
    print_line(&format!("wrote {}, which the owner key decrypts", path.display()));
    Ok(true)
}

pub(super) fn has_secrets_key(server: &SetupServer) -> bool {
    // The public key is stale if the private key was restored by hand.
    let is_current = |key| {
        server
            .value("derived-public-key")
            .is_none_or(|derived| derived == key)
    };
    server.has("secrets-key") && server.value("secrets-public-key").is_some_and(is_current)
}

/// Adds the `keys` that `server` lacks. Removing a key would make its secrets unreadable.
fn install_private_keys(server: &SetupServer, keys: &str) -> Result<(), String> {
    if !server.has("secrets-key") {
        server.create_file(PRIVATE_KEY_FILE, keys, 0o600)?;
    }
    let own = server.read_key(PRIVATE_KEY_FILE)?;
    if !secrets_key::continues(keys, &own) {
        return Err(format!(
            "its secrets key differs from the cluster's; if no secret needs it, remove {PRIVATE_KEY_FILE} and \
             {PUBLIC_KEY_FILE} there"
        ));
    }
    if secrets_key::continues(&own, keys) {
        return Ok(());
    }
    // A running backup of the cluster would store the new key under the retired password.
    server.replace_file(
        PRIVATE_KEY_FILE,
        keys,
        0o600,
        &format!("flock {}", cluster_backup::save::LOCK_FILE),
    )
}

fn activate_newest_key(server: &SetupServer, keys: &str) -> Result<(), String> {
    let line = secrets_key::public_line(keys)?;
    if server.value("secrets-public-key") == line.split(' ').nth(1) {
        return Ok(());
    }
    server.replace_file(PUBLIC_KEY_FILE, &(line + "\n"), 0o644, "")
}

/// Creates a key for new values on `servers`, which must be all nodes. The caller has replaced the cluster key or the
/// owner key before, so that the retired one never protects the new key.
pub fn retire(directory: &Path, servers: &[SetupServer], owner: &Ed25519PrivateKey) -> Result<(), String> {
    let retired = add_key(directory, servers, owner);
    retired.map_err(|e| {
        format!("cannot replace the secrets key: {e}\nRun `verwalter setup`, and then `verwalter rotate-key`")
    })
}

fn add_key(directory: &Path, servers: &[SetupServer], owner: &Ed25519PrivateKey) -> Result<(), String> {
    let first = servers.first().ok_or("no node is reachable")?;
    let mut keys = first.read_key(PRIVATE_KEY_FILE)?;
    for server in servers {
        // An older node would store the new key under the retired backup password.
        if !server
            .value("version")
            .is_some_and(version::protects_replaced_secrets)
        {
            return Err(format!("{} runs an older version", server.name));
        }
        let own = server.read_key(PRIVATE_KEY_FILE)?;
        if !secrets_key::continues(&keys, &own) {
            return Err(format!("{} has a key that {} lacks", server.name, first.name));
        }
    }
    if let Some(stored) = StoredSecretsKey::read(directory)? {
        stored.check_key_of(first, directory)?;
    }
    *keys = format!("{}\n{}", keys.trim_end(), *secrets_key::generate()?);
    for server in servers {
        install_private_keys(server, &keys).map_err(|e| format!("{}: {e}", server.name))?;
    }
    let owners = Vec::from_iter(owner_key::owners(first)?.into_iter().map(|owner| owner.key));
    store(directory, first, &owners)?;
    for server in servers {
        activate_newest_key(server, &keys).map_err(|e| format!("{}: {e}", server.name))?;
    }
    print_line(&format!("new secrets get a new key; commit {STORED_KEY_FILE}"));
    backup_nodes::start_cluster_repository(servers, owner)
}

impl ClusterSetup {
    /// Fails before any change if the stored key cannot be used. Returns a line for the plan if a server gets that key.
    pub(super) fn plan_stored_secrets_key(&self) -> Result<Option<String>, String> {
        let Some(stored) = StoredSecretsKey::read(&self.directory)? else {
            return Ok(None);
        };
        let first = &self.servers[0];
        // A server that was reset to a disk image may lack the newer keys.
        let keys = self.stored_secrets_key().ok().flatten();
        let own = first
            .has("secrets-key")
            .then(|| first.read_key(PRIVATE_KEY_FILE))
            .transpose()?;
        let is_behind = keys.zip(own).is_some_and(|(keys, own)| {
            !secrets_key::continues(&own, &keys) && secrets_key::continues(&keys, &own)
        });
        if !is_behind {
            stored.check_key_of(first, &self.directory)?;
        }
        if first.has("secrets-key") || first.is_member() && self.servers.iter().any(has_secrets_key) {
            return Ok(None);
        }
        self.stored_secrets_key()?;
        let path = self.directory.join(STORED_KEY_FILE);
        Ok(Some(format!(
            "decrypt the secrets key in {} for the nodes",
            path.display()
        )))
    }

    pub(super) fn stored_secrets_key(&self) -> Result<Option<Zeroizing<String>>, String> {
        let Some(stored) = StoredSecretsKey::read(&self.directory)? else {
            return Ok(None);
        };
        let keys = Vec::from_iter(self.inventory.load_owner_key());
        let values = Vec::from_iter(stored.encrypted.iter().map(String::as_str));
        let decrypted = secrets::decrypt_first_valid(&keys, &values, &[NAMESPACE]);
        decrypted.map(Some).map_err(|_| {
            format!(
                "cannot decrypt {} with the key {}; pass the cluster's owner key with --key, or move that file away. \
                 If no node has the secrets key either, all secrets must then be set again",
                self.directory.join(STORED_KEY_FILE).display(),
                self.inventory.owner_key
            )
        })
    }

    /// Gives the stored key to the first server of a new cluster. `init` keeps an existing key.
    pub(super) fn restore_secrets_key(&self, server: &SetupServer) -> Result<(), String> {
        if server.has("secrets-key") {
            return Ok(());
        }
        self.stored_secrets_key()?
            .map_or(Ok(()), |key| server.create_file(PRIVATE_KEY_FILE, &key, 0o600))
    }

    /// Gives every node the longest list of keys that a node or the cluster directory has.
    pub(super) fn distribute_secrets_key(&mut self) -> Result<(), String> {
        let holders = self.servers.iter().filter(|server| server.has("secrets-key"));
        let mut candidates: Vec<_> = holders
            .map(|server| server.read_key(PRIVATE_KEY_FILE))
            .collect::<Result<_, _>>()?;
        match self.stored_secrets_key() {
            Err(reason) if candidates.is_empty() => return Err(reason),
            stored => candidates.extend(stored.ok().flatten()),
        }
        let newest = candidates.into_iter().reduce(|newest, other| {
            if secrets_key::continues(&other, &newest) {
                other
            } else {
                newest
            }
        });
        let keys = newest.map_or_else(secrets_key::generate, Ok)?;
        self.for_each_server(|_, server| install_private_keys(server, &keys))?;
        let is_complete = self.check_all_nodes_present().is_ok();
        self.for_each_server(|_, server| match is_complete || !has_secrets_key(server) {
            true => activate_newest_key(server, &keys),
            false => Ok(()),
        })
    }

    /// Returns whether the file has changed.
    pub(super) fn store_secrets_key(&self) -> Result<bool, String> {
        let first = &self.servers[0];
        let owners = Vec::from_iter(owner_key::owners(first)?.into_iter().map(|owner| owner.key));
        let has_changed = store(&self.directory, first, &owners)?;
        // An unchanged file may have been damaged, for example by a merge.
        self.stored_secrets_key()?;
        Ok(has_changed)
    }
}
