//! Leaves the workstation's tools on a node, for CI runners and colleagues.
//!
//! The owner key signs their checksums, so a compromised node cannot make its clients run other programs.

use std::fs;
use std::path::Path;

use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};
use sys::fs::LockedTempDir;
use sys::host_program;
use verwalter_node::ssh_access::tools::TOOLS_DIR;

use super::node_programs::{LocalNodeProgram, NodePrograms};
use super::server::SetupServer;
use super::ssh::with_arguments;

/// The workflow and the manual repeat this namespace of the SSH signature.
const SIGNATURE_NAMESPACE: &str = "verwalter-tools";
const CHECKSUMS_FILE: &str = "SHA256SUMS";
const TEXT_FILES: [(&str, &str); 2] = [
    ("install.sh", include_str!("scripts/install-tools.sh")),
    (
        "vagga.apparmor",
        include_str!("../../../../packaging/vagga.apparmor"),
    ),
];

pub struct SignedTools<'a> {
    vagga: &'a LocalNodeProgram,
    /// The node already has these programs.
    installed: &'a [LocalNodeProgram],
}

impl<'a> SignedTools<'a> {
    /// Returns the tools for `server`, unless it has them with the signature of a current owner.
    pub fn missing_on(server: &SetupServer, programs: &'a NodePrograms) -> Option<SignedTools<'a>> {
        let tools = SignedTools {
            vagga: programs.vagga_for(server)?,
            installed: programs.for_server(server).ok()?,
        };
        let is_owner = |key: &str| server.values("accept").any(|line| line.contains(key));
        let is_current = server.value("tools") == Some(&Sha256::digest(tools.checksums()).to_hex())
            && server.value("tools-signer").is_some_and(is_owner);
        (!is_current).then_some(tools)
    }

    fn checksums(&self) -> String {
        let programs = self.installed.iter().chain([self.vagga]);
        let programs = programs.map(|program| (program.name, program.digest.clone()));
        let files = programs.chain(TEXT_FILES.map(|(name, text)| (name, Sha256::digest(text).to_hex())));
        files
            .map(|(name, digest)| format!("{digest}  {name}\n"))
            .collect()
    }

    /// `public_key` is the OpenSSH line of `owner_key`.
    pub fn store(&self, server: &SetupServer, owner_key: &Path, public_key: &str) -> Result<(), String> {
        let checksums = self.checksums();
        let signature = sign(&checksums, owner_key)?;
        let staging = format!("{TOOLS_DIR}.new");
        let script = format!("rm -rf {staging}; mkdir -p {staging}; cat > {staging}/vagga");
        server.ssh.run_with_file(&script, &self.vagga.path)?;
        let signed = [
            (CHECKSUMS_FILE, &*checksums),
            ("SHA256SUMS.sig", &signature),
            ("signer.pub", public_key),
        ];
        for (name, text) in TEXT_FILES.into_iter().chain(signed) {
            server.create_file(&format!("{staging}/{name}"), text, 0o644)?;
        }
        let mut arguments = vec![TOOLS_DIR, server.value("bin").unwrap_or_default()];
        arguments.extend(self.installed.iter().map(|program| program.name));
        server
            .ssh
            .run(&with_arguments(
                include_str!("scripts/store-tools.sh"),
                &arguments,
            ))
            .map(drop)
    }
}

fn sign(checksums: &str, key: &Path) -> Result<String, String> {
    let explain =
        |reason: &dyn std::fmt::Display| format!("cannot sign the tools with {}: {reason}", key.display());
    let dir = LockedTempDir::new(&std::env::temp_dir(), "verwalter-tools").map_err(|e| explain(&e))?;
    let file = dir.path().join(CHECKSUMS_FILE);
    sys::fs::replace(&file, checksums.as_bytes(), 0o600).map_err(|e| explain(&e))?;
    let mut ssh_keygen = host_program::command("ssh-keygen");
    ssh_keygen
        .args(["-q", "-Y", "sign", "-n", SIGNATURE_NAMESPACE, "-f"])
        .arg(key)
        .arg(&file);
    // An agent that has this key could ask for a confirmation.
    let output = ssh_keygen
        .env_remove("SSH_AUTH_SOCK")
        .output()
        .map_err(|e| explain(&e))?;
    fs::read_to_string(file.with_extension("sig"))
        .map_err(|_| explain(&String::from_utf8_lossy(&output.stderr).trim()))
}
