//! The member list of a cluster, and the file `members.json`, which holds it with an owner's signature.
//!
//! The list has each node's addresses, WireGuard key and SSH host keys. An entry is the node's identity: it keeps the
//! host name and machine ID with which the node has joined. A node that was down during a change fetches the list
//! from its peers. Removing a node revokes its WireGuard key permanently.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use cluster::subnet::IpSubnet;
use cluster::{MACHINE_ID, MachineId, NodeIdentity};
use common::secrets::{Ed25519PrivateKey, base64, openssh};
use serde_derive::{Deserialize, Serialize};
use sys::fs::{lock_waiting, replace};

use crate::host::wireguard_key;

const SIGNATURE_CONTEXT: &str = "verwalter-members-v1\n";

/// The steps of a migration. Nodes at neighboring stages work together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MeshStage {
    /// There is no mesh. The list only keeps its serial number and the removed nodes.
    Open,
    /// The mesh exists, but verwalter sends to the addresses that cantal reports.
    Prepared,
    /// verwalter sends only to mesh addresses.
    Encrypted,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberList {
    pub cluster_id: String,
    /// Increases with every change.
    pub serial: u64,
    pub stage: MeshStage,
    /// The /24 network of the mesh addresses.
    pub network: IpSubnet,
    /// The networks of `setup --network`, which restrict the endpoints.
    pub endpoint_networks: Vec<IpSubnet>,
    /// The clients that may use the daemons' HTTP ports from outside the mesh.
    pub listen_also: Vec<IpSubnet>,
    /// The value of `setup --mtu`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u16>,
    /// Whether a migration or a removal has yet to replace the cluster key.
    pub needs_key_rotation: bool,
    pub members: Vec<MeshMember>,
    pub removed: BTreeSet<RemovedMember>,
}

/// The identity of a node. The name and the machine ID are those with which it has joined, and the WireGuard key on
/// its disk selects the entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MeshMember {
    pub name: String,
    pub machine_id: MachineId,
    pub address: Ipv4Addr,
    pub wireguard_key: String,
    /// The addresses at which the node may accept WireGuard packets, in the order in which they are tried.
    pub endpoints: Vec<SocketAddr>,
    /// The value of `setup --endpoint`. It is also the first of `endpoints`.
    pub configured_endpoint: Option<SocketAddr>,
    pub ssh_port: u16,
    /// Each key is its type and its base64 text, separated by a space.
    pub ssh_host_keys: Vec<String>,
}

/// An installation that can never be a member again. Only the key identifies it, because a cloud server may get the
/// same machine ID when it is reinstalled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RemovedMember {
    pub name: String,
    pub machine_id: MachineId,
    pub wireguard_key: String,
}

impl MemberList {
    /// Returns `None` if the cluster has never been encrypted.
    pub fn load(storage: &Path) -> Result<Option<MemberList>, String> {
        SignedMemberList::load(storage)?
            .map(|signed| signed.verify())
            .transpose()
    }

    pub fn is_encrypted(&self) -> bool {
        self.stage == MeshStage::Encrypted
    }

    pub fn tunnel_mtu(&self) -> u16 {
        self.mtu.unwrap_or(super::wireguard::DEFAULT_MTU)
    }

    pub fn member(&self, name: &str) -> Option<&MeshMember> {
        self.members.iter().find(|member| member.name == name)
    }

    pub fn member_by_id(&self, id: MachineId) -> Option<&MeshMember> {
        self.members.iter().find(|member| member.machine_id == id)
    }

    pub fn member_by_key(&self, wireguard_key: &str) -> Option<&MeshMember> {
        self.members
            .iter()
            .find(|member| member.wireguard_key == wireguard_key)
    }

    pub fn is_revoked(&self, wireguard_key: &str) -> bool {
        self.removed.iter().any(|old| old.wireguard_key == wireguard_key)
    }

    pub fn is_removed(&self, id: MachineId) -> bool {
        self.removed.iter().any(|old| old.machine_id == id) && self.member_by_id(id).is_none()
    }

    /// Removes the member `name` and revokes its key.
    pub fn revoke(&mut self, name: &str) {
        if let Some(member) = self.member(name).cloned() {
            self.members.retain(|other| other.name != name);
            self.removed.insert(RemovedMember {
                name: member.name,
                machine_id: member.machine_id,
                wireguard_key: member.wireguard_key,
            });
        }
    }

    pub fn unused_address(&self) -> Result<Ipv4Addr, String> {
        let is_unused = |address: &Ipv4Addr| self.members.iter().all(|member| member.address != *address);
        let address = self.network.mesh_addresses().find(is_unused);
        address.ok_or_else(|| {
            format!(
                "the mesh {} has no free address; remove a node first",
                self.network
            )
        })
    }

    /// Checks the values that become arguments of `ip`, `nft` and `wg`.
    fn validate(&self) -> Result<(), String> {
        let (mut names, mut addresses, mut keys) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for member in &self.members {
            let key = &member.wireguard_key;
            let problem = if !wireguard_key::is_valid(key) || self.is_revoked(key) {
                "has an invalid or revoked WireGuard key"
            } else if IpSubnet::of_mesh(member.address) != self.network {
                "has an address outside the mesh"
            } else if !(names.insert(&member.name) && addresses.insert(member.address) && keys.insert(key)) {
                "has the same name, address or WireGuard key as another node"
            } else {
                continue;
            };
            return Err(format!("invalid member list: {:?} {problem}", member.name));
        }
        Ok(())
    }

    fn check_replaces(&self, current: &MemberList) -> Result<(), String> {
        if self.cluster_id != current.cluster_id {
            Err("this node has the member list of another cluster; reinstall the server".into())
        } else if self.serial <= current.serial || !self.removed.is_superset(&current.removed) {
            Err(format!(
                "another command has changed the member list (serial number {}); repeat this command",
                current.serial
            ))
        } else {
            Ok(())
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SignedMemberList {
    /// JSON text, so that a node can verify and pass on fields from a later release.
    list: String,
    /// The public key, as in a `.pub` file without the comment.
    pub signer: String,
    signature: String,
}

impl SignedMemberList {
    pub fn sign(list: &MemberList, key: &Ed25519PrivateKey) -> Result<SignedMemberList, String> {
        list.validate()?;
        let list = serde_json::to_string(list).map_err(|e| e.to_string())?;
        let signature = key.sign(format!("{SIGNATURE_CONTEXT}{list}").as_bytes());
        Ok(SignedMemberList {
            signature: base64::encode(&signature.ok_or("cannot sign the member list with the owner key")?),
            signer: openssh::public_key_line(key.public()),
            list,
        })
    }

    /// Returns the list if `signer` has signed it. The caller decides whether to trust that key.
    pub fn verify(&self) -> Result<MemberList, String> {
        let signature = base64::decode(&self.signature).and_then(|bytes| bytes.as_slice().try_into().ok());
        let message = format!("{SIGNATURE_CONTEXT}{}", self.list);
        let pair = openssh::parse_public_key(&self.signer).ok().zip(signature);
        if !pair.is_some_and(|(key, signature)| key.verify_signature(message.as_bytes(), &signature)) {
            return Err(
                "the member list has an invalid signature; run `verwalter setup` to replace it".into(),
            );
        }
        let list: MemberList =
            serde_json::from_str(&self.list).map_err(|e| format!("invalid member list: {e}"))?;
        list.validate().map(|()| list)
    }

    pub fn path(storage: &Path) -> PathBuf {
        storage.join("members.json")
    }

    pub fn load(storage: &Path) -> Result<Option<SignedMemberList>, String> {
        let path = SignedMemberList::path(storage);
        let loaded = match std::fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            Err(e) => Err(e.to_string()),
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(|e| e.to_string()),
        };
        loaded.map_err(|e| {
            format!(
                "cannot read {}: {e}; run `verwalter setup` to replace it",
                path.display()
            )
        })
    }

    /// Replaces this node's list, unless that would undo a change. A damaged file is replaced too.
    pub fn save(&self, storage: &Path) -> Result<(), String> {
        let (list, path) = (self.verify()?, SignedMemberList::path(storage));
        let explain = |e| format!("cannot write {}: {e}; check the free space", path.display());
        let _lock = lock_waiting(&storage.join("members.lock"), || {}).map_err(explain)?;
        match MemberList::load(storage) {
            Ok(Some(current)) if current == list => return Ok(()),
            Ok(Some(current)) => list.check_replaces(&current)?,
            _ => {}
        }
        replace(&path, serde_json::json!(self).to_string().as_bytes(), 0o644).map_err(explain)
    }
}

/// The member list as seen from one of its members.
#[derive(Debug, Clone, PartialEq)]
pub struct LocalMesh {
    pub list: MemberList,
    pub own: MeshMember,
}

impl LocalMesh {
    /// Returns `None` if this node has no mesh.
    pub fn load(storage: &Path) -> Result<Option<LocalMesh>, String> {
        Ok(LocalMesh::load_at_any_stage(storage)?.filter(|mesh| mesh.list.stage != MeshStage::Open))
    }

    pub fn load_at_any_stage(storage: &Path) -> Result<Option<LocalMesh>, String> {
        let Some(list) = MemberList::load(storage)? else {
            return Ok(None);
        };
        let own = match wireguard_key::existing_public_key(storage).and_then(|key| list.member_by_key(&key)) {
            Some(member) => Some(member),
            // `verwalter setup` has yet to record the key that replaces a lost one.
            None => list.member_by_id(MachineId::read(MACHINE_ID.as_ref())?),
        };
        Ok(own.cloned().map(|own| LocalMesh { list, own }))
    }

    pub fn identity(&self) -> NodeIdentity {
        NodeIdentity {
            name: self.own.name.clone(),
            machine_id: self.own.machine_id,
        }
    }

    pub fn peers(&self) -> impl Iterator<Item = &MeshMember> {
        self.list
            .members
            .iter()
            .filter(|member| member.address != self.own.address)
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    fn list(serial: u64) -> MemberList {
        let member = |(name, number): (&str, u8)| MeshMember {
            name: name.into(),
            machine_id: MachineId::from_bytes(&[number; 16]).unwrap(),
            address: [10, 200, 0, number].into(),
            wireguard_key: base64::encode(&[number; 32]),
            endpoints: Vec::new(),
            configured_endpoint: None,
            ssh_port: 22,
            ssh_host_keys: Vec::new(),
        };
        MemberList {
            cluster_id: "one".into(),
            serial,
            stage: MeshStage::Encrypted,
            network: "10.200.0.0/24".parse().unwrap(),
            endpoint_networks: Vec::new(),
            listen_also: Vec::new(),
            mtu: None,
            needs_key_rotation: false,
            members: [("alpha", 1), ("beta", 2)].map(member).into(),
            removed: BTreeSet::new(),
        }
    }

    fn sign(list: &MemberList) -> Result<SignedMemberList, String> {
        SignedMemberList::sign(list, &Ed25519PrivateKey::from_seed(&[7; 32]).unwrap())
    }

    #[test]
    fn an_edited_list_does_not_verify() {
        let mut signed = sign(&list(1)).unwrap();
        assert_eq!(signed.verify(), Ok(list(1)));
        signed.list = signed.list.replace("beta", "zeta");
        assert!(signed.verify().unwrap_err().contains("invalid signature"));
    }

    #[test]
    fn an_older_or_concurrent_list_does_not_undo_a_removal() {
        let dir = TestTempDir::new();
        let save = |list: &MemberList| sign(list)?.save(&dir.0);
        let mut current = list(2);
        current.revoke("beta");
        for accepted in [&list(1), &current, &current] {
            save(accepted).unwrap();
        }
        for serial in 1..=3 {
            assert!(save(&list(serial)).unwrap_err().contains("another command"));
        }
        let mut other = list(3);
        other.removed.clone_from(&current.removed);
        assert!(save(&other).unwrap_err().contains("revoked"));
        other.members.pop();
        other.cluster_id = "two".into();
        assert!(save(&other).unwrap_err().contains("another cluster"));
        assert_eq!(MemberList::load(&dir.0), Ok(Some(current)));
    }

    #[test]
    fn the_key_on_the_disk_selects_the_entry_whatever_the_machine_id_is() {
        let (dir, mut list) = (TestTempDir::new(), list(1));
        list.members[1].wireguard_key = wireguard_key::public_key(&dir.0).unwrap();
        sign(&list).unwrap().save(&dir.0).unwrap();
        let identity = LocalMesh::load(&dir.0).unwrap().unwrap().identity();
        assert_eq!(
            (&*identity.name, identity.machine_id),
            ("beta", list.members[1].machine_id)
        );
    }

    #[test]
    fn a_damaged_file_is_reported_and_can_be_replaced() {
        let dir = TestTempDir::new();
        std::fs::write(SignedMemberList::path(&dir.0), "{").unwrap();
        assert!(MemberList::load(&dir.0).unwrap_err().contains("verwalter setup"));
        sign(&list(1)).unwrap().save(&dir.0).unwrap();
        assert_eq!(MemberList::load(&dir.0), Ok(Some(list(1))));
    }
}
