//! One server of `verwalter setup`: its state, the checks that it must pass, and the steps that change it.

use std::net::IpAddr;

use cluster::subnet::is_public;
use common::cli::output::print_stderr;
use common::escape::shell_quote;
use common::secrets::{Ed25519PrivateKey, openssh};
use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};
use verwalter_model::api::NodeStatus;
use verwalter_model::distribution::version;
use verwalter_node::port_check::{NODE_PORTS, NodePort};
use verwalter_node::proxy::listener::CaddyListener;
use zeroize::Zeroizing;

use super::node_programs::{LocalNodeProgram, NodePrograms, VERSION};
use super::operating_system::{SUPPORTED_SYSTEMS, is_supported};
use super::ssh::{SshConnection, with_arguments};
use crate::ctl::setup::network::is_host_only;
use crate::ctl::setup::ports::PortCheckResult;
use crate::inventory::InventoryNode;
use crate::on_node::prepare::{PreparationReport, REQUIRED_PROGRAMS};

/// The directory next to the installed programs that receives uploads. It is removed only after the daemons have
/// restarted, so it also marks an interrupted upgrade.
const STAGING_DIR: &str = ".verwalter-setup";
const PREPARE_UPGRADE: &str = include_str!("../../../../packaging/prepare-upgrade");
const RESTART: &str = include_str!("../../../../packaging/restart-daemons");

fn parse_preparation(output: &str) -> Result<PreparationReport, String> {
    // Warnings may come first.
    serde_json::from_str(output.lines().last().unwrap_or_default())
        .map_err(|e| format!("invalid output of `verwalter prepare`: {e}; run that command on the server"))
}

fn check_version(version: &str) -> Result<(), String> {
    if version == VERSION {
        return Ok(());
    }
    Err(format!(
        "it has version {version:?} instead of {VERSION}, so no program was replaced; use the programs of one release"
    ))
}

/// Fails if the programs of any server are too old for a direct upgrade, or could not start afterwards. Upgrading only the
/// other servers would leave nodes that cannot work together.
pub fn refuse_outdated(servers: &[SetupServer]) -> Result<(), String> {
    let is_outdated = |server: &&SetupServer| {
        server
            .value("version")
            .is_some_and(|found| !version::is_supported(found))
    };
    version::check_nodes(servers.iter().filter(is_outdated).map(|server| &server.name))
        .map_err(|reason| format!("nothing was changed, because {reason}"))?;
    for server in servers {
        if let Some(refusal) = server.value("upgrade-refusal") {
            return Err(format!("{}: {refusal}", server.name));
        }
    }
    Ok(())
}

/// Returns whether a `line` of `ss -Hlntup` describes a socket on `port`.
fn is_socket_on(line: &str, port: NodePort) -> bool {
    let mut words = line.split_whitespace();
    words.next() == Some(port.protocol.name())
        && words
            .nth(3)
            .is_some_and(|local| local.ends_with(&format!(":{}", port.number)))
}

/// A server that `setup` has reached.
pub struct SetupServer {
    pub ssh: SshConnection,
    pub name: String,
    /// `None` if the server keeps its listener.
    pub chosen_listener: Option<CaddyListener>,
    /// The output of `probe.sh`.
    state: String,
}

impl SetupServer {
    pub fn probe(destination: &str) -> Result<SetupServer, String> {
        let mut server = SetupServer {
            ssh: SshConnection::new(destination)?,
            name: String::new(),
            chosen_listener: None,
            state: String::new(),
        };
        server.refresh()?;
        Ok(server)
    }

    /// Returns those of `nodes` that still are cluster members under their name. Warns about unreachable ones.
    pub fn probe_members<'a>(nodes: impl IntoIterator<Item = &'a InventoryNode>) -> Vec<SetupServer> {
        let members = nodes.into_iter().filter_map(|node| {
            SetupServer::probe(&node.ssh)
                .inspect_err(|reason| print_stderr(&format!("Warning: {}: {reason}\n", node.name)))
                .ok()
                .filter(|server| server.is_member() && server.name == node.name)
        });
        members.collect()
    }

    pub fn is_verwalter_stopped(&self) -> bool {
        self.values("stopped").any(|unit| unit == "verwalter")
    }

    pub fn refresh(&mut self) -> Result<(), String> {
        let programs = REQUIRED_PROGRAMS.map(|program| program.name).join(" ");
        let script = format!(
            "programs='{programs}'\n{}\n({}) 2>&1 | sed 's/^/upgrade-refusal /'",
            include_str!("scripts/probe.sh"),
            with_arguments(PREPARE_UPGRADE, &["check"])
        );
        self.state = self.ssh.run(&script)?;
        self.name = self.value("name").unwrap_or_default().into();
        // A member keeps the name and the machine ID with which it has joined.
        if let Some(member) = self.own_entry() {
            self.set_value("machine-id", &member.machine_id.to_string());
            self.name = member.name;
        }
        Ok(())
    }

    pub fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        let lines = self.state.lines();
        lines.filter_map(move |line| line.strip_prefix(key)?.strip_prefix(' '))
    }

    pub fn value<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        self.values(key).next().filter(|value| !value.is_empty())
    }

    /// Records a change that this program has made, without probing the server again.
    pub fn set_value(&mut self, key: &str, value: &str) {
        self.state.insert_str(0, &format!("{key} {value}\n"));
    }

    /// `path` is the file of `key`.
    pub fn check_owner(&self, key: &Ed25519PrivateKey, path: &str) -> Result<(), String> {
        let line = openssh::public_key_line(key.public());
        if self.is_member() && !self.values("accept").any(|rule| rule.contains(&line)) {
            return Err(format!(
                "{path} is not an owner key in /etc/verwalter/accept.yaml on {}; pass an owner's private key with --key, \
                 or run `verwalter setup --replace-owner-key`",
                self.name
            ));
        }
        Ok(())
    }

    pub fn has(&self, key: &str) -> bool {
        self.values(key).next().is_some()
    }

    /// Fails if there is no key, because an empty list would lock every workstation out.
    pub fn host_keys(&self) -> Result<Vec<&str>, String> {
        if !self.has("host-key") {
            return Err(format!(
                "cannot read an SSH host key of {}; check the files that `sshd -T | grep -i hostkey` lists there",
                self.name
            ));
        }
        Ok(self.values("host-key").collect())
    }

    /// Returns the content of a key file. Fails if the file is empty, so that it never replaces a key elsewhere.
    pub fn read_key(&self, path: &str) -> Result<Zeroizing<String>, String> {
        let key = Zeroizing::new(self.ssh.run(&format!("cat {path}"))?);
        if key.trim().is_empty() {
            return Err(format!(
                "{path} on {} is empty; restore it from another node",
                self.name
            ));
        }
        Ok(key)
    }

    pub fn architecture(&self) -> &str {
        self.value("arch").unwrap_or_default()
    }

    /// Returns whether `init` or `join` has configured the server.
    pub fn is_member(&self) -> bool {
        self.has("cluster-key") && self.has("accept")
    }

    /// Checks the requirements that do not depend on other servers.
    pub fn check(&self) -> Result<(), String> {
        if !self.has("systemd") {
            return Err("it does not run systemd; install the programs and run `verwalter init` or `verwalter join` there".into());
        }
        if self.value("machine-id").is_none() {
            return Err("/etc/machine-id is empty; run systemd-machine-id-setup there".into());
        }
        let numbers =
            |version: &str| -> Vec<u32> { version.split('.').map_while(|n| n.parse().ok()).collect() };
        let (version, own_version) = (
            self.value("version").unwrap_or_default(),
            env!("CARGO_PKG_VERSION"),
        );
        if numbers(version) > numbers(own_version) {
            return Err(format!(
                "it runs version {version}, which is newer than {own_version}; upgrade this host first"
            ));
        }
        let packages = self.missing_packages();
        if !packages.is_empty() && self.values("missing").any(|name| name == "apt-get") {
            return Err(format!(
                "it has no apt-get; install these packages with its package manager: {}",
                packages.join(" ")
            ));
        }
        self.check_system(&packages)?;
        self.check_host_network()?;
        self.values("socket").try_for_each(|line| self.check_socket(line))
    }

    /// Refuses an unsupported system unless its owner has provided the packages, as existing clusters have.
    fn check_system(&self, missing_packages: &[&str]) -> Result<(), String> {
        let system = self.value("system").unwrap_or("an unknown system").trim();
        if self.is_member() || is_supported(system) {
            return Ok(());
        }
        let unavailable = self.ssh.run(&format!(
            "for name in {}; do apt-get install --simulate $name > /dev/null 2>&1 || printf ' %s' $name; done",
            missing_packages.join(" ")
        ))?;
        if !unavailable.is_empty() {
            return Err(format!(
                "it runs {system}, which is not supported, so nothing was changed; reinstall it with \
                 {SUPPORTED_SYSTEMS}, or install these packages yourself:{unavailable}"
            ));
        }
        print_stderr(&format!(
            "Warning: {} runs {system}, which is not supported; prefer {SUPPORTED_SYSTEMS}\n",
            self.name
        ));
        Ok(())
    }

    /// Fails if a `line` of `ss -Hlntup` shows another program on a port that the node needs.
    fn check_socket(&self, line: &str) -> Result<(), String> {
        let process = line.split('"').nth(1).unwrap_or("another program");
        for (port, owner) in NODE_PORTS {
            if port.is_public() && self.listener().is_behind_proxy() {
                continue;
            }
            let is_ours = match owner {
                // The kernel's WireGuard socket belongs to no process.
                "wireguard" => self.has("wireguard"),
                "verwalter" if self.is_member() => true,
                _ => process.starts_with(owner),
            };
            if is_socket_on(line, port) && !is_ours {
                let alternative = match port.is_public() {
                    true => {
                        ", or keep it in front of the applications with `verwalter setup --behind-proxy 127.0.0.1:8080`"
                    }
                    false => "",
                };
                return Err(format!(
                    "{process} uses {} port {}, which {owner} needs; stop it or move it to another port{alternative}",
                    port.protocol.name().to_uppercase(),
                    port.number
                ));
            }
        }
        Ok(())
    }

    pub fn is_listening(&self, port: NodePort) -> bool {
        self.values("socket").any(|line| is_socket_on(line, port))
    }

    /// Checks the ports between this server and the other nodes.
    pub fn check_ports(&self) -> Result<PortCheckResult, String> {
        let script = format!("{}/verwalter check-ports --json || [ $? = 10 ]", self.bin());
        serde_json::from_str(&self.ssh.run(&script)?)
            .map_err(|e| format!("invalid output of check-ports: {e}"))
    }

    /// Returns the server's own address of the SSH connection.
    pub fn connected_address(&self) -> Option<IpAddr> {
        self.value("connection")?.split(' ').nth(2)?.parse().ok()
    }

    pub fn ssh_port(&self) -> u16 {
        let port = self
            .value("connection")
            .and_then(|line| line.split(' ').nth(3)?.parse().ok());
        port.unwrap_or(22)
    }

    fn missing_packages(&self) -> Vec<&'static str> {
        let missing = REQUIRED_PROGRAMS
            .iter()
            .filter(|program| self.values("missing").any(|name| name == program.name));
        missing.map(|program| program.package).collect()
    }

    /// Returns the addresses at which other hosts may reach the server.
    pub fn ips(&self) -> Vec<IpAddr> {
        let parse = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let ip = words.get(3)?.split('/').next()?.parse().ok();
            // IPv6 privacy addresses change daily.
            ip.filter(|_| !is_host_only(words[1]) && !words.contains(&"temporary"))
        };
        self.values("address").filter_map(parse).collect()
    }

    /// Returns the addresses to try for joining this node. Private ones come first.
    pub fn join_addresses(&self) -> Vec<IpAddr> {
        let connected = self.connected_address();
        let mut ips = self.ips();
        ips.extend(connected.filter(|ip: &IpAddr| !ips.contains(ip) && !ip.is_loopback()));
        ips.sort_by_key(|ip| (is_public(*ip), Some(*ip) != connected, ip.is_ipv6()));
        ips
    }

    pub fn inventory_node(&self) -> InventoryNode {
        let free_kib: Option<u64> = self.value("free-kib").and_then(|text| text.parse().ok());
        InventoryNode {
            name: self.name.clone(),
            ssh: self.ssh.destination.clone(),
            address: self.ssh.host(),
            ips: self.ips().iter().map(IpAddr::to_string).collect(),
            free_gib: u32::try_from(free_kib.unwrap_or(0) >> 20).unwrap_or(u32::MAX),
        }
    }

    pub fn bin(&self) -> String {
        shell_quote(self.value("bin").unwrap_or_default())
    }

    /// Runs `verwalter` with `arguments`, which must be quoted. Its output is collected on the server, so that
    /// a lost connection cannot interrupt the command.
    pub fn verwalter(&self, arguments: &str, input: &str) -> Result<String, String> {
        let script = format!(
            r#"if out=$({}/verwalter {arguments} 2>&1); then printf %s "$out"; else printf %s "$out" >&2; exit 1; fi"#,
            self.bin()
        );
        self.ssh.run_with_input(&script, input)
    }

    /// Returns the daemon's status, or `None` if it does not respond.
    pub fn status(&self) -> Result<Option<NodeStatus>, String> {
        let text = self
            .ssh
            .run(&format!("{}/verwalter status --json || :", self.bin()))?;
        Ok(serde_json::from_str(&text).ok())
    }

    fn has_program(&self, program: &LocalNodeProgram) -> bool {
        self.value(&format!("digest-{}", program.name)) == Some(&program.digest)
    }

    fn needs_programs(&self, programs: &[LocalNodeProgram]) -> bool {
        self.has("unfinished-install") || !programs.iter().all(|program| self.has_program(program))
    }

    /// Describes what [`SetupServer::install`] would change.
    pub fn planned_changes(&self, programs: &NodePrograms) -> Result<Vec<String>, String> {
        let programs = programs.for_server(self)?;
        if !self.needs_programs(programs) {
            let script = format!(
                "{}/verwalter prepare --json --dry-run {} || [ $? = 10 ]",
                self.bin(),
                self.listener_option()
            );
            return Ok(parse_preparation(&self.ssh.run(&script)?)?.changes);
        }
        let (version, bin) = (env!("CARGO_PKG_VERSION"), self.value("bin").unwrap_or_default());
        let mut changes = vec![match self.value("version") {
            Some(old) if old == version => format!("replace the programs in {bin}; containers keep running"),
            Some(old) => {
                format!("upgrade the programs in {bin} from {old} to {version}; containers keep running")
            }
            None => format!("install verwalter, lithos and cantal {version} in {bin}"),
        }];
        let packages = self.missing_packages();
        if !packages.is_empty() {
            changes.push(format!("install the packages {}", packages.join(" ")));
        }
        changes
            .push("configure the systemd units, Caddy, and the user app with its sshd and sudo rules".into());
        changes.extend(self.listener_change());
        let ports = match self.listener() {
            CaddyListener::Https => "ports 80, 443 and 51820",
            CaddyListener::BehindProxy(_) => "port 51820",
        };
        changes.extend(self.values("firewall").map(|firewall| {
            format!("add the missing {firewall} rules for {ports}, the tunnel and the containers")
        }));
        if self
            .values("iptables")
            .any(|rule| rule.ends_with(" -j DOCKER-USER"))
        {
            changes.push("allow the traffic of applications in Docker's chain DOCKER-USER".into());
        }
        Ok(changes)
    }

    pub fn prepare(&self, options: &str) -> Result<(), String> {
        let output = self.verwalter(
            &format!("prepare --json {} {options}", self.listener_option()),
            "",
        )?;
        for warning in parse_preparation(&output)?.warnings {
            print_stderr(&format!("Warning: {}: {warning}\n", self.name));
        }
        Ok(())
    }

    /// Installs or upgrades the programs, and runs `verwalter prepare`.
    pub fn install(&self, programs: &NodePrograms) -> Result<(), String> {
        let programs = programs.for_server(self)?;
        if !self.needs_programs(programs) {
            return self.prepare("");
        }
        let staging = format!("{}/{STAGING_DIR}", self.value("bin").unwrap_or_default());
        let mut activation_arguments = vec![staging.as_str()];
        for program in programs.iter().filter(|program| !self.has_program(program)) {
            let LocalNodeProgram {
                name, path, digest, ..
            } = program;
            // Every copy must run before any is activated, because the server may lack the workstation's libraries.
            let script = with_arguments(
                include_str!("scripts/upload-program.sh"),
                &[&staging, name, digest],
            );
            let uploaded = self.ssh.run_with_file(&script, path);
            if let Err(reason) = uploaded.and_then(|version| check_version(version.trim())) {
                // The directory would make the next run restart the daemons, although nothing was replaced.
                if !self.has("unfinished-install") {
                    let _ = self.ssh.run(&format!("rm -r {}/{STAGING_DIR}", self.bin()));
                }
                return Err(format!("cannot install {name}: {reason}"));
            }
            activation_arguments.push(name);
        }
        self.ssh.run(&with_arguments(PREPARE_UPGRADE, &["upgrade"]))?;
        let activate = include_str!("scripts/activate-programs.sh");
        self.ssh.run(&with_arguments(activate, &activation_arguments))?;
        // The daemons restart even if `prepare` fails, because verwalter needs a renderer of its own version.
        let prepared = self.prepare("");
        let restarted = self
            .ssh
            .run(&format!("cd {}\n{RESTART}\nrm -r {STAGING_DIR}", self.bin()));
        prepared.and(restarted).map(drop)
    }

    /// Removes the unreachable node `name` from the cluster of this node.
    pub fn remove_peer(&self, name: &str) -> Result<String, String> {
        self.ssh.run(&format!(
            "{}/cantal remove-host -- {}",
            self.bin(),
            shell_quote(name)
        ))
    }

    /// Creates a file with `text`, unless the file exists.
    pub fn create_file(&self, path: &str, text: &str, mode: u32) -> Result<(), String> {
        let digest = Sha256::digest(text).to_hex();
        let script = with_arguments(
            include_str!("scripts/create-file.sh"),
            &[path, &format!("{mode:o}")],
        );
        self.ssh
            .run_with_input(&script, &format!("{digest}\n{text}"))
            .map(drop)
    }

    /// Replaces `path` atomically. `wrapper` is a command that runs the rename, or is empty.
    pub fn replace_file(&self, path: &str, text: &str, mode: u32, wrapper: &str) -> Result<(), String> {
        let draft = format!("{path}.replacement");
        self.ssh.run(&format!("rm -f {draft}"))?;
        self.create_file(&draft, text, mode)?;
        self.ssh
            .run(&format!("{wrapper} mv {draft} {path} && sync {path}"))
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_server_that_is_too_old_stops_the_upgrade_of_all() {
        let server = |(name, state): (&str, &str)| SetupServer {
            ssh: SshConnection::new(name).unwrap(),
            name: name.into(),
            chosen_listener: None,
            state: state.into(),
        };
        let current = format!("version {VERSION}");
        let servers = [("empty", ""), ("alpha", &*current), ("beta", "version 0.1.0")].map(server);
        assert_eq!(refuse_outdated(&servers[..2]), Ok(()));
        let error = refuse_outdated(&servers).unwrap_err();
        assert!(
            error.starts_with("nothing was changed, because verwalter on beta is older"),
            "{error}"
        );
    }
}
