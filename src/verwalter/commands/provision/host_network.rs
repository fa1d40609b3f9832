//! Finds the network settings of a server that would break containers, and that `setup` cannot repair.

use std::net::IpAddr;

use common::cli::output::print_stderr;

use super::server::SetupServer;

const SYSTEMD_STUB_RESOLVERS: [&str; 2] = ["127.0.0.53", "127.0.0.54"];

impl SetupServer {
    /// Refuses a new server. An existing node only gets warnings, because it must remain upgradable.
    pub(super) fn check_host_network(&self) -> Result<(), String> {
        let lines = |key: &'static str| Vec::from_iter(self.values(key).map(str::trim));
        let firewalls = lines("firewall");
        let mut problems = Vec::from_iter(iptables_problem("iptables", &lines("iptables"), &firewalls));
        if lines("iptables-legacy") != lines("iptables") {
            problems.extend(iptables_problem(
                "iptables-legacy",
                &lines("iptables-legacy"),
                &[],
            ));
        }
        problems.extend(nftables_problems(&lines("nft"), self.has("iptables")));

        let mut warnings = Vec::new();
        let mut servers = lines("nameserver");
        let is_stub = |server: &&str| SYSTEMD_STUB_RESOLVERS.contains(server);
        if self.has("upstream-nameserver") && servers.iter().all(is_stub) {
            servers = lines("upstream-nameserver");
        }
        // A sandbox can replace a local resolver, so such a server is usable as it is.
        if servers.iter().any(|server| server.starts_with("127.")) {
            warnings.extend(resolver_problem(&servers));
        } else {
            problems.extend(resolver_problem(&servers));
        }

        if !self.is_member() && !problems.is_empty() {
            return Err(format!(
                "nothing was changed, because {}",
                problems.join("\nAlso, ")
            ));
        }
        for warning in problems.iter().chain(&warnings) {
            print_stderr(&format!("Warning: {}: {warning}\n", self.name));
        }
        Ok(())
    }
}

/// A host without any name server is offline on purpose.
fn resolver_problem(servers: &[&str]) -> Option<String> {
    let is_usable = |server: &&str| matches!(server.parse(), Ok(IpAddr::V4(ip)) if !ip.is_loopback());
    (!servers.is_empty() && !servers.iter().any(is_usable)).then(|| {
        format!(
            "containers cannot reach the host's name servers ({}); add an IPv4 name server outside 127.0.0.0/8 to \
             /etc/resolv.conf or to systemd-resolved",
            servers.join(", ")
        )
    })
}

/// `rules` are lines of `iptables-save`. verwalter adds exceptions to the chains of the known `firewalls`.
fn iptables_problem(program: &str, rules: &[&str], firewalls: &[&str]) -> Option<String> {
    let mut drops = rules.iter().any(|rule| rule.starts_with(":FORWARD DROP"));
    for rule in rules {
        let target = rule
            .strip_prefix("-A FORWARD -j ")
            .and_then(|rest| rest.split(' ').next());
        match target {
            Some("DROP" | "REJECT") => {
                drops = true;
                break;
            }
            Some("ACCEPT") => return None,
            Some("DOCKER-USER") if program == "iptables" => return None,
            Some("ufw-before-forward") if firewalls.contains(&"ufw") => return None,
            Some(_) if firewalls.contains(&"firewalld") => return None,
            _ if rule.contains(" app-+ ") && !rule.starts_with("-A VERWALTER ") => return None,
            _ => {}
        }
    }
    drops.then(|| {
        format!(
            "an unknown firewall drops forwarded packets in the {program} chain FORWARD, so services cannot reach \
             each other; add these rules, and make them permanent:\n  \
             {program} -I FORWARD -i app-+ -j ACCEPT\n  {program} -I FORWARD -o app-+ -j ACCEPT"
        )
    })
}

/// `ruleset` has lines of `nft list ruleset`, which also shows the chains of iptables.
fn nftables_problems(ruleset: &[&str], has_iptables: bool) -> Vec<String> {
    let mut problems = Vec::new();
    for table in ruleset.chunk_by(|_, next| !next.starts_with("table ")) {
        let ["table", family @ ("ip" | "inet"), name, ..] = Vec::from_iter(table[0].split(' '))[..] else {
            continue;
        };
        if name == "firewalld" || table.iter().any(|line| line.contains("\"app-")) {
            continue;
        }
        for rules in table.chunk_by(|_, next| !next.starts_with("chain ")) {
            let chain = rules[0].split(' ').nth(1).unwrap_or_default();
            let is_of_iptables = has_iptables && (family, name, chain) == ("ip", "filter", "FORWARD");
            if !is_of_iptables && drops_forwarded_packets(rules) {
                let insert = format!("nft insert rule {family} {name} {chain}");
                problems.push(format!(
                    "an unknown firewall drops forwarded packets in the nftables table {family} {name}, so services \
                     cannot reach each other; add these rules, and make them permanent:\n  \
                     {insert} 'iifname \"app-*\" accept'\n  {insert} 'oifname \"app-*\" accept'"
                ));
            }
        }
    }
    problems
}

/// The first unconditional verdict of a chain decides, or else its policy.
fn drops_forwarded_packets(chain: &[&str]) -> bool {
    let Some(hook) = chain.iter().find(|line| line.contains(" hook forward ")) else {
        return false;
    };
    let verdict = chain
        .iter()
        .filter_map(|rule| rule.split(' ').find(|word| *word != "counter"))
        .find(|word| ["accept", "drop", "reject"].contains(word));
    verdict.map_or(hook.contains("policy drop"), |verdict| verdict != "accept")
}
