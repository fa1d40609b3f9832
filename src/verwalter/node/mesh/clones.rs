//! Keeps a clone of a node's disk out of the cluster while the original runs.
//!
//! A clone has all keys of the original, so it would take over the tunnel. A node that boots without its previous
//! address therefore first logs in at that address with SSH. If the original responds, this server is a clone, and
//! stays one until `verwalter setup` accepts it. Otherwise the server has merely moved, and starts as usual.
//!
//! The login key is derived from the WireGuard key, so only a copy of the same disk has it. The check works without
//! the tunnel and without a leader, and also for a single server.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use common::secrets::openssh;
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sys::fs::LockedTempDir;
use sys::{deadline, host_program, interfaces, random};
use verwalter_model::remote::source_address;
use verwalter_model::secrets_key;
use zeroize::Zeroizing;

use super::{LocalMesh, MeshMember, wireguard};
use crate::backups::child::{WatchedChild, time_limit};
use crate::host::files::{read_optional, remove_path, write_file};
use crate::host::wireguard_key;

/// The argument of `verwalter app enter` for a login with the derived key.
pub const CLONE_LOGIN: &str = "clone";
/// A clone repeats its login at this interval, so that the original's status can name it.
pub const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(150);
/// Some systems report that the network is online before DHCP has finished.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(30);
const NETWORK_POLL_INTERVAL: Duration = Duration::from_millis(200);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);
const KEY_CONTEXT: &str = "verwalter-clone-login-v1\n";

/// Has the address of the original. The systemd units of the other daemons do not start while the file exists.
const CLONE_FILE: &str = "clone";
const LAST_BOOT_FILE: &str = "last-boot.json";
const RUNTIME_DIR: &str = "/run/verwalter-clones";
/// The kernel's boot ID would be the same for two containers on one host.
const BOOT_TOKEN_FILE: &str = "/run/verwalter-clones/boot-token";
/// Has an empty file for the address of each clone. Its modification time is that of the last login.
const ANNOUNCEMENTS_DIR: &str = "/run/verwalter-clones/announced";

/// The last boot in which this disk was a node.
#[derive(PartialEq, Serialize, Deserialize)]
struct LastBoot {
    token: String,
    address: IpAddr,
}

fn clone_file(storage: &Path) -> PathBuf {
    storage.join(CLONE_FILE)
}

/// Returns the reason why this server must not run as a node, if it is a clone.
pub fn refusal(storage: &Path) -> Option<String> {
    let original = fs::read_to_string(clone_file(storage)).ok()?;
    Some(format!(
        "this server is a clone of the node at {}, so it runs no services; to replace that node with this server, \
         shut the node down and run `verwalter setup root@ADDRESS` with the address of this server",
        original.trim()
    ))
}

/// Fails if this server is a clone. The first call in a boot may wait for the network and for the original.
pub fn require_original(mesh: &LocalMesh, storage: &Path) -> Result<(), String> {
    if let Some(reason) = refusal(storage) {
        return Err(reason);
    }
    let (token, last) = (boot_token()?, read_last_boot(storage));
    if let Some(last) = last.as_ref().filter(|last| last.token != token) {
        let has_route = || source_address((last.address, wireguard::PORT).into()).is_some();
        deadline::wait_until(NETWORK_TIMEOUT, NETWORK_POLL_INTERVAL, has_route);
        if !local_addresses().contains(&last.address)
            && let Some(original) = find_original(&mesh.own, last.address, storage)?
        {
            write_file(&clone_file(storage), &format!("{original}\n"), 0o644)?;
            return refusal(storage).map_or(Ok(()), Err);
        }
    }
    // A full disk must not prevent a boot.
    let _ = record_boot(&mesh.own, token, storage);
    Ok(())
}

/// Logs in at the original of this clone, which records the login. Returns whether the original has responded.
pub fn announce(mesh: &LocalMesh, storage: &Path) -> Result<bool, String> {
    let original = read_optional(&clone_file(storage))?.and_then(|text| text.trim().parse().ok());
    match original {
        Some(address) => Ok(find_original(&mesh.own, address, storage)?.is_some()),
        None => Ok(false),
    }
}

/// Makes this clone the node, unless the original is still running.
pub fn accept(mesh: &LocalMesh, storage: &Path) -> Result<(), String> {
    if announce(mesh, storage)? {
        return Err(format!(
            "it is a clone of {}, which is still running; shut one of them down",
            mesh.own.name
        ));
    }
    record_boot(&mesh.own, boot_token()?, storage)?;
    remove_path(&clone_file(storage))
}

fn read_last_boot(storage: &Path) -> Option<LastBoot> {
    serde_json::from_slice(&fs::read(storage.join(LAST_BOOT_FILE)).ok()?).ok()
}

fn record_boot(own: &MeshMember, token: String, storage: &Path) -> Result<(), String> {
    let last = read_last_boot(storage);
    let Some(address) = default_address(own).or(last.as_ref().map(|last| last.address)) else {
        return Ok(());
    };
    let current = LastBoot { token, address };
    if last.as_ref() == Some(&current) {
        return Ok(());
    }
    write_file(
        &storage.join(LAST_BOOT_FILE),
        &serde_json::json!(current).to_string(),
        0o644,
    )
}

fn boot_token() -> Result<String, String> {
    if let Some(token) = read_optional(BOOT_TOKEN_FILE.as_ref())? {
        return Ok(token);
    }
    let token = random::bytes::<16>()
        .map_err(|e| format!("cannot generate random numbers: {e}"))?
        .to_hex();
    write_file(BOOT_TOKEN_FILE.as_ref(), &token, 0o644).map(|()| token)
}

fn local_addresses() -> Vec<IpAddr> {
    interfaces::addresses().unwrap_or_default()
}

/// Returns the address that a clone would not have. A private address may be the same in another network, so the source
/// address of the default route is preferred. Selecting it sends no packet.
fn default_address(own: &MeshMember) -> Option<IpAddr> {
    let local = local_addresses();
    let mut recorded = own.endpoints.iter().map(|endpoint| endpoint.ip());
    source_address((Ipv4Addr::new(192, 0, 2, 1), wireguard::PORT).into())
        .or_else(|| recorded.find(|address| local.contains(address)))
        .or_else(|| source_address((Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1), wireguard::PORT).into()))
}

/// Returns the address at which another server runs with this node's disk. It tries `previous` and the node's endpoints.
fn find_original(own: &MeshMember, previous: IpAddr, storage: &Path) -> Result<Option<IpAddr>, String> {
    let (token, local) = (boot_token()?, local_addresses());
    let scratch = LockedTempDir::new(RUNTIME_DIR.as_ref(), "login")
        .map_err(|e| format!("cannot create a directory in {RUNTIME_DIR}: {e}; check the free space"))?;
    let (key_file, known_hosts) = (scratch.path().join("key"), scratch.path().join("known_hosts"));
    write_file(&key_file, &login_key(storage)?, 0o600)?;
    let host_keys = own.ssh_host_keys.iter().map(|key| format!("original {key}\n"));
    write_file(&known_hosts, &String::from_iter(host_keys), 0o644)?;

    let mut addresses = BTreeSet::from_iter(own.endpoints.iter().map(|endpoint| endpoint.ip()));
    addresses.insert(previous);
    let mut logins = Vec::new();
    for address in addresses.into_iter().filter(|address| !local.contains(address)) {
        let mut ssh = host_program::command("ssh");
        ssh.args(["-F", "/dev/null", "-T", "-l", "app", "-i"])
            .arg(&key_file)
            .arg(format!("-p{}", own.ssh_port))
            .arg(format!("-oUserKnownHostsFile={}", known_hosts.display()))
            .args([
                "-oHostKeyAlias=original",
                "-oStrictHostKeyChecking=yes",
                "-oGlobalKnownHostsFile=/dev/null",
            ])
            .args(["-oBatchMode=yes", "-oIdentitiesOnly=yes", "-oConnectTimeout=5"])
            .args([&address.to_string(), &token])
            .stdin(Stdio::null());
        // Without an SSH client, the node starts unchecked.
        logins.extend(WatchedChild::spawn(&mut ssh).ok().map(|login| (address, login)));
    }
    let mut check = time_limit(LOGIN_TIMEOUT);
    Ok(logins.into_iter().find_map(|(address, login)| {
        let output = login.finish(&mut check).ok()?.into_result().ok()?;
        // Behind NAT, a public address leads to this server itself.
        (output.lines().last()? != token).then_some(address)
    }))
}

fn login_key(storage: &Path) -> Result<Zeroizing<String>, String> {
    let secret = Zeroizing::new(wireguard_key::private_key(storage)?);
    let seed = Sha256::new()
        .chain_update(KEY_CONTEXT)
        .chain_update(&*secret)
        .finalize();
    openssh::encode_private_key(&seed.into()).map_err(|e| format!("cannot derive an SSH key: {e}"))
}

/// Returns the public key with which a clone of this node logs in, or `None` if this node has no WireGuard key.
pub fn public_login_key(storage: &Path) -> Option<String> {
    secrets_key::public_line(&login_key(storage).ok()?).ok()
}

/// Serves the login of a server with this node's disk, which has sent its boot token. Returns this server's token.
pub fn serve_login(token: &str, client: Option<IpAddr>, storage: &Path) -> Result<String, String> {
    if let Some(reason) = refusal(storage) {
        return Err(reason);
    }
    // A server whose units are disabled has no token.
    let own = read_optional(BOOT_TOKEN_FILE.as_ref())?.ok_or("this server does not run as a node")?;
    if let Some(address) = client.filter(|_| token != own) {
        // The response matters more than the entry in the status.
        let _ = write_file(&Path::new(ANNOUNCEMENTS_DIR).join(address.to_string()), "", 0o644);
    }
    Ok(own)
}

/// Returns the addresses of the running clones of this node.
pub fn announced() -> BTreeSet<IpAddr> {
    let address = |entry: fs::DirEntry| {
        let age = entry
            .metadata()
            .ok()?
            .modified()
            .ok()?
            .elapsed()
            .unwrap_or_default();
        entry
            .file_name()
            .to_str()?
            .parse()
            .ok()
            .filter(|_| age < ANNOUNCEMENT_LIFETIME)
    };
    let entries = fs::read_dir(ANNOUNCEMENTS_DIR).into_iter().flatten().flatten();
    entries.filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn only_a_copy_of_the_disk_has_the_login_key() {
        let [original, copy, other] = [(); 3].map(|()| TestTempDir::new());
        assert_eq!(public_login_key(&original.0), None);
        for dir in [&original, &other] {
            wireguard_key::public_key(&dir.0).unwrap();
        }
        fs::copy(wireguard_key::path(&original.0), wireguard_key::path(&copy.0)).unwrap();
        let [original, copy, other] = [original, copy, other].map(|dir| public_login_key(&dir.0).unwrap());
        assert!(original.starts_with("ssh-ed25519 ") && original == copy && original != other);
    }
}
