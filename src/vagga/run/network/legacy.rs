//! Installs packet filter rules with the legacy ip_tables, for kernels built without nf_tables.
//!
//! The binary interface of ip_tables is tied to the kernel, so this module runs the host's
//! `iptables-restore`. The rules of each `NftablesTable` go into dedicated chains named after that table, and
//! other rules are left alone. Only IPv4 NAT is supported, because no legacy interface can both filter
//! traffic between bridge ports and replace its rules atomically. The rules stay installed after vagga exits.
//! The next run that uses the same veth pair replaces them.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use sys::netlink::nftables::{
    NetfilterHook, NftablesMatchCondition, NftablesRule, NftablesTable, NftablesVerdict,
};

/// Names of the program that loads iptables rules, in order of preference. `iptables-restore` comes second
/// because it may use nf_tables, which the kernel lacks when this fallback is needed.
const RESTORE_PROGRAMS: [&str; 2] = ["iptables-legacy-restore", "iptables-restore"];
/// Directories to search for `iptables-restore`, because they may be missing from an ordinary user's `PATH`.
const SBIN_DIRS: [&str; 2] = ["/usr/sbin", "/sbin"];
/// Environment variable and value that disable the xtables lock. Only root can open the lock file. The lock
/// is not needed, because it protects the host's network namespace and not vagga's.
const DISABLE_LOCK_ENV: (&str, &str) = ("XTABLES_LOCKFILE", "/dev/null");
const HOOKS: [NetfilterHook; 4] = [
    NetfilterHook::Input,
    NetfilterHook::Prerouting,
    NetfilterHook::Forward,
    NetfilterHook::Postrouting,
];

/// Installs the rules of `table` with `iptables-restore`, replacing the rules of any earlier table with the
/// same name. If every variant of that program fails, returns the error of the last one.
pub fn install(table: &NftablesTable) -> io::Result<()> {
    let hooks = HOOKS
        .into_iter()
        .filter(|hook| table.chains.iter().any(|c| c.hook == *hook));
    for hook in hooks {
        // `iptables-restore` cannot test whether the rule that jumps to vagga's chain exists. Delete that
        // rule, and ignore the error if it is missing.
        let _ = restore(&removal_script(&table.name, hook));
    }
    restore(&script(table))
}

/// Removes the rules that `install` created for the table `name`. Fails if there were none.
pub fn remove(name: &str) -> io::Result<()> {
    let removed = HOOKS.map(|hook| restore(&removal_script(name, hook)));
    let mut errors = Vec::new();
    for result in removed {
        match result {
            Ok(()) => return Ok(()),
            Err(e) => errors.push(e),
        }
    }
    errors.pop().map_or(Ok(()), Err)
}

/// Formats all chains and rules of `table` as input for iptables-restore(8).
pub fn script(table: &NftablesTable) -> String {
    let mut text = String::new();
    for kind in ["nat", "filter"] {
        let chains = table.chains.iter().filter(|c| chain_names(c.hook).0 == kind);
        let mut body = String::new();
        for chain in chains {
            let (_, hook, short) = chain_names(chain.hook);
            let name = format!("{}-{short}", table.name);
            body.push_str(&format!(":{name} - [0:0]\n-I {hook} -j {name}\n"));
            for rule in &chain.rules {
                body.push_str(&format!("-A {name}{}\n", rule_arguments(rule)));
            }
        }
        if !body.is_empty() {
            text.push_str(&format!("*{kind}\n{body}COMMIT\n"));
        }
    }
    text
}

fn removal_script(name: &str, hook: NetfilterHook) -> String {
    let (kind, hook, short) = chain_names(hook);
    format!("*{kind}\n-D {hook} -j {name}-{short}\n-F {name}-{short}\n-X {name}-{short}\nCOMMIT\n")
}

/// Returns three names for `hook`: the iptables table, the built-in chain, and the suffix of vagga's own
/// chain. The suffix must be short, because a chain name has at most 28 bytes and includes a device name of
/// up to 15 bytes.
fn chain_names(hook: NetfilterHook) -> (&'static str, &'static str, &'static str) {
    match hook {
        NetfilterHook::Input => ("filter", "INPUT", "in"),
        NetfilterHook::Forward => ("filter", "FORWARD", "forward"),
        NetfilterHook::Prerouting => ("nat", "PREROUTING", "pre"),
        NetfilterHook::OutputNat => ("nat", "OUTPUT", "out"),
        NetfilterHook::Postrouting => ("nat", "POSTROUTING", "post"),
    }
}

fn rule_arguments(rule: &NftablesRule) -> String {
    let conditions = rule.matches.iter().map(|condition| match condition {
        NftablesMatchCondition::InputDevice(device) => format!(" -i {device}"),
        NftablesMatchCondition::OutputDevice(device) => format!(" -o {device}"),
        NftablesMatchCondition::Source(ip, prefix) => format!(" -s {ip}/{prefix}"),
        NftablesMatchCondition::Destination(ip, prefix) => format!(" -d {ip}/{prefix}"),
        NftablesMatchCondition::TcpPort(port) => format!(" -p tcp --dport {port}"),
        NftablesMatchCondition::UdpPort(port) => format!(" -p udp --dport {port}"),
    });
    let verdict = match rule.verdict {
        NftablesVerdict::Accept => " -j ACCEPT".to_string(),
        NftablesVerdict::Drop => " -j DROP".to_string(),
        NftablesVerdict::Masquerade => " -j MASQUERADE".to_string(),
        NftablesVerdict::Redirect(ip, port) => format!(" -j DNAT --to-destination {ip}:{port}"),
    };
    conditions.chain([verdict]).collect()
}

/// Passes `script` to each of `RESTORE_PROGRAMS` (variants of `iptables-restore`) until one succeeds. Each
/// table in the script is applied atomically.
fn restore(script: &str) -> io::Result<()> {
    let mut last_error = io::Error::new(
        io::ErrorKind::NotFound,
        "iptables-restore is not installed; install the iptables package",
    );
    for name in RESTORE_PROGRAMS {
        let found = SBIN_DIRS
            .map(|dir| Path::new(dir).join(name))
            .into_iter()
            .find(|path| path.exists());
        match run(&found.unwrap_or_else(|| name.into()), script) {
            Ok(()) => return Ok(()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => last_error = io::Error::other(format!("{name}: {e}")),
        }
    }
    Err(last_error)
}

fn run(program: &Path, script: &str) -> io::Result<()> {
    let mut child = Command::new(program)
        .arg("--noflush")
        .env(DISABLE_LOCK_ENV.0, DISABLE_LOCK_ENV.1)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let written = match child.stdin.take() {
        Some(mut input) => input.write_all(script.as_bytes()),
        None => Ok(()),
    };
    let output = child.wait_with_output()?;
    if output.status.success() {
        written
    } else {
        Err(io::Error::other(one_line(&output.stderr)))
    }
}

fn one_line(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
    lines.join("; ")
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use sys::netlink::nftables::{NftablesChain, NftablesFamily};

    use super::*;

    fn table(chains: Vec<NftablesChain>) -> NftablesTable {
        NftablesTable {
            family: NftablesFamily::Ip,
            name: "vagga".into(),
            chains,
        }
    }

    #[test]
    fn formats_rules_for_iptables_restore() {
        let ip = Ipv4Addr::new(127, 0, 0, 53);
        let redirect_dns = NftablesRule {
            matches: vec![
                NftablesMatchCondition::InputDevice("vagga".into()),
                NftablesMatchCondition::Destination(ip, 32),
                NftablesMatchCondition::UdpPort(53),
            ],
            verdict: NftablesVerdict::Redirect(ip, 53),
        };
        let accept = NftablesRule {
            matches: vec![
                NftablesMatchCondition::OutputDevice("x".into()),
                NftablesMatchCondition::Source(Ipv4Addr::new(10, 0, 0, 0), 8),
            ],
            verdict: NftablesVerdict::Accept,
        };
        let text = script(&table(vec![
            NftablesChain {
                hook: NetfilterHook::Input,
                rules: vec![accept],
            },
            NftablesChain {
                hook: NetfilterHook::Prerouting,
                rules: vec![redirect_dns],
            },
        ]));
        assert_eq!(
            text,
            "*nat\n:vagga-pre - [0:0]\n-I PREROUTING -j vagga-pre\n\
             -A vagga-pre -i vagga -d 127.0.0.53/32 -p udp --dport 53 -j DNAT --to-destination 127.0.0.53:53\nCOMMIT\n\
             *filter\n:vagga-in - [0:0]\n-I INPUT -j vagga-in\n-A vagga-in -o x -s 10.0.0.0/8 -j ACCEPT\nCOMMIT\n"
        );
        assert_eq!(script(&table(Vec::new())), "");
    }

    #[test]
    fn joins_multiline_stderr_into_one_line() {
        assert_eq!(one_line(b" a\n\nb \n"), "a; b");
    }
}
