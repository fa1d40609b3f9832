//! Gives every node the secrets key, and keeps a copy of it in the cluster directory.
//!
//! The copy has the public key on one line, and then a line for each owner, with the private key encrypted for that owner.

use std::path::Path;
use std::{fs, io};

use common::cli::output::print_line;
use common::secrets::{self, Ed25519PublicKey, EncryptedSecret, openssh};
use verwalter_model::secrets_key::{self, PRIVATE_KEY_FILE, PUBLIC_KEY_FILE};
use verwalter_node::host::files::write_file;
use zeroize::Zeroizing;

use super::{ClusterSetup, owner_key};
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
            || secrets_key::public_line(&server.read_key(PRIVATE_KEY_FILE)?)? == self.public_line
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
    if let Some(stored) = StoredSecretsKey::read(directory)? {
        stored.check_key_of(node, directory)?;
        if stored.is_for(owners) {
            return Ok(false);
        }
    }
    let private_key = node.read_key(PRIVATE_KEY_FILE)?;
    let mut text = format!("{HEADER}{}\n", secrets_key::public_line(&private_key)?);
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

impl ClusterSetup {
    /// Fails before any change if the stored key cannot be used. Returns a line for the plan if a server gets that key.
    pub(super) fn plan_stored_secrets_key(&self) -> Result<Option<String>, String> {
        let Some(stored) = StoredSecretsKey::read(&self.directory)? else {
            return Ok(None);
        };
        let first = &self.servers[0];
        stored.check_key_of(first, &self.directory)?;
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

    fn stored_secrets_key(&self) -> Result<Option<Zeroizing<String>>, String> {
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

    /// Gives the secrets key to the nodes that were set up without one.
    pub(super) fn distribute_secrets_key(&mut self) -> Result<(), String> {
        let source = self.servers.iter().find(|server| server.has("secrets-key"));
        let mut expected = self.servers[0].value("secrets-public-key").map(String::from);
        let mut files = None;
        if !self.servers.iter().all(has_secrets_key) {
            let private_key = match source {
                Some(server) => server.read_key(PRIVATE_KEY_FILE)?,
                None => self
                    .stored_secrets_key()?
                    .map_or_else(secrets_key::generate, Ok)?,
            };
            let line = secrets_key::public_line(&private_key)?;
            expected = line.split(' ').nth(1).map(String::from);
            files = Some((private_key, line + "\n"));
        }
        let source = source.unwrap_or(&self.servers[0]).name.clone();
        self.for_each_server(|_, server| {
            if let Some((private_key, line)) = files.as_ref().filter(|_| !has_secrets_key(server)) {
                server.create_file(PRIVATE_KEY_FILE, private_key, 0o600)?;
                let installed = Zeroizing::new(server.ssh.run(&format!("cat {PRIVATE_KEY_FILE}"))?);
                if installed == *private_key {
                    server.ssh.run(&format!("rm -f {PUBLIC_KEY_FILE}"))?;
                    server.create_file(PUBLIC_KEY_FILE, line, 0o644)?;
                }
                server.refresh()?;
            }
            if server.value("secrets-public-key") == expected.as_deref() {
                return Ok(());
            }
            Err(format!(
                "its secrets key differs from the one on {source}; if no secret needs it, remove \
                 {PRIVATE_KEY_FILE} and {PUBLIC_KEY_FILE} there"
            ))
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
