//! The `init` and `join` commands, which write the configuration that makes this host a cluster node.
//! Existing files are never overwritten, so both commands can safely be repeated.

mod network;
mod services;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use rustc_serialize::hex::ToHex;
use serde_json::Value;

use super::deploy::addresses;
use super::flags::{Opt, TOOL};
use crate::carrier::told::Welcome;
use crate::carrier::{accept, pass, PORT_AFTER};
use crate::cli::output::print;
use crate::cli::Parsed;
use crate::cluster::remote::{refusal, Remote};
use crate::cluster::subnet::{is_public, Subnet};
use crate::cluster::{Key, KEY_FILE};
use crate::sys::fs::replace;
use crate::sys::random;
use crate::verwalter::facts::LONGEST_ZONE;
use crate::verwalter::remote::{PATIENCE, PORT};

const ACCEPT: &str = "/etc/verwalter/accept.yaml";
const CANTAL: u16 = 22682;
/// The cluster name that `init` uses. Clusters are distinguished by their key, but cantal also requires a
/// name.
const CLUSTER: &str = "cluster";
/// Time allowed for the daemons to start and discover each other.
const START: Duration = Duration::from_secs(60);

/// The default rules in the `accept.yaml` of a cluster's first node.
const TAKES: &str = "applications: {\"*\": {keep: 3}}
configuration:
  keys: /etc/verwalter/keys
  sandboxes: /etc/lithos/sandboxes
  templates: /etc/verwalter/templates
  scheduler: /etc/verwalter/scheduler
";

/// A configuration file to create: its path, content and permission bits.
type File = (&'static str, String, u32);

/// Sets up this host as the first node of a new cluster.
pub fn init(parsed: &Parsed<Opt>) -> Result<i32, String> {
    if !parsed.has(Opt::Owner) {
        return Ok(TOOL.wrong(
            "--owner FILE is required; pass the .pub file of a key made with `ssh-keygen -t ed25519`",
        ));
    }
    let mut rules = String::from("# What this machine takes, and from whom.\nowners:\n");
    for path in parsed.values(Opt::Owner) {
        let line = fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
        accept::owner(line.trim()).map_err(|why| format!("{path}: {why}"))?;
        rules += &format!("- {}\n", Value::from(line.trim()));
    }
    let networks = Subnet::parse_options(&parsed.values(Opt::Network))?;
    let own = network::own_address(&networks)?;
    let mut files = options(
        parsed,
        &networks,
        own.is_some_and(|ip| ip.is_ipv6()),
        &format!("--cluster-name {CLUSTER}"),
        "",
    )?;
    files.push((ACCEPT, rules + TAKES, 0o644));
    if !Path::new(KEY_FILE).exists() {
        let secret = random::bytes::<32>().map_err(|e| {
            format!(
                "cannot generate random numbers: {e}; no cluster key was created, so check that no seccomp \
             filter blocks getrandom(2)"
            )
        })?;
        files.push((KEY_FILE, secret.to_hex() + "\n", 0o600));
    }
    if install(&files)? {
        let mut remote = Remote::new(None, PATIENCE)?;
        wait("verwalter is not responding", || {
            remote.get(local(), "/v1/status").ok()
        })?;
    }
    if let Some(warning) = own.and_then(network::public_address_warning) {
        say(&warning)?;
    }
    let own = own.map_or("ADDRESS".into(), |ip| ip.to_string());
    say(&format!(
        "To add a node, install the package on it, copy {KEY_FILE} to it, and run: verwalter join {own}"
    ))?;
    Ok(0)
}

/// Sets up this host as a node of the cluster that contains the node `other`.
pub fn join(parsed: &Parsed<Opt>, other: &str) -> Result<i32, String> {
    if !Path::new(KEY_FILE).exists() {
        return Err(format!(
            "{KEY_FILE} is missing; copy it from {other} and keep its mode 0600"
        ));
    }
    let key = Key::read(KEY_FILE.as_ref())?;
    let mut remote = Remote::new(Some(key.clone()), PATIENCE)?;
    let requested = Subnet::parse_options(&parsed.values(Opt::Network))?;
    let mut candidates = addresses(other)?;
    candidates.sort_by_key(|address| is_public(address.ip()));
    let mut found = Err(format!(
        "cannot resolve {other} to an address; check the name, or pass the IP address of the node"
    ));
    for address in candidates {
        found = found.or_else(|_| contact(&mut remote, &key, address, &requested));
    }
    let Member {
        carrier,
        welcome,
        cluster_name,
        networks: inherited,
    } = found?;
    // The cluster ignores a node outside its networks, regardless of that node's own options.
    network::own_address(&inherited)?;
    network::own_address(&requested)?;
    let networks = if requested.is_empty() {
        inherited
    } else {
        requested
    };
    let agent = SocketAddr::new(carrier.ip(), CANTAL);
    let cluster = word("the cluster name", &cluster_name)?;
    let named = match &*welcome.cluster {
        "" => String::new(),
        name => format!(" --cluster-name {}", word("the cluster name", name)?),
    };
    let mut files = options(
        parsed,
        &networks,
        carrier.is_ipv6(),
        &format!("--cluster-name {cluster} --join {agent}"),
        &named,
    )?;
    say(&format!("{} has the same cluster key", welcome.machine))?;
    if !networks.is_empty() {
        say(&format!("cluster network: {}", Subnet::list(&networks)))?;
    }
    if let Some(warning) = network::public_address_warning(carrier.ip()) {
        say(&warning)?;
    }
    if !parsed.has(Opt::NoAccept) {
        let lines = welcome.accept.lines().filter(|line| !line.starts_with('#'));
        say(&lines.fold(
            "Copying its accept.yaml, so this node will accept:".to_string(),
            |all, line| all + "\n  " + line,
        ))?;
        files.push((ACCEPT, welcome.accept, 0o644));
    }
    if install(&files)? {
        let there = SocketAddr::new(carrier.ip(), carrier.port().saturating_sub(PORT_AFTER));
        let names = wait(
            "the nodes cannot reach each other (check that TCP and UDP ports 22682 and 8379 are open)",
            || {
                let own = remote
                    .get(local(), "/v1/status")
                    .ok()
                    .filter(|own| own["peers"] != 0)?;
                let peers = remote.get(there, "/v1/peers").ok()?;
                let peers = peers
                    .as_array()
                    .filter(|peers| peers.iter().any(|peer| peer["id"] == own["id"]))?;
                let names = peers
                    .iter()
                    .filter_map(|peer| peer["hostname"].as_str())
                    .chain([&*welcome.machine]);
                Some(names.map(String::from).collect::<std::collections::BTreeSet<_>>())
            },
        )?;
        say(&format!(
            "{} nodes: {}",
            names.len(),
            Vec::from_iter(names).join(", ")
        ))?;
    }
    Ok(0)
}

/// The existing node that `join` has contacted, and the cluster settings that it reported.
struct Member {
    /// The address of the node's distribution process.
    carrier: SocketAddr,
    welcome: Welcome,
    cluster_name: String,
    networks: Vec<Subnet>,
}

/// Fetches the cluster's settings from the node at `distribution_address`. The address must be within the
/// `requested` networks and within the networks that the node reports.
fn contact(
    remote: &mut Remote,
    key: &Key,
    carrier: SocketAddr,
    requested: &[Subnet],
) -> Result<Member, String> {
    let ip = carrier.ip();
    let require_within = |networks: &[Subnet]| match Subnet::allow(networks, ip) {
        true => Ok(()),
        false => Err(format!(
            "cannot join {ip}: it is outside the cluster network {}; use that node's address in the network",
            Subnet::list(networks)
        )),
    };
    require_within(requested)?;
    let welcome = welcome(remote, key, carrier)?;
    let status = remote
        .get(SocketAddr::new(ip, CANTAL), "/status.json")
        .map_err(|reason| {
            format!(
                "cannot query cantal on {}: {reason}; check that cantal is running there and that its port \
             is reachable",
                welcome.machine
            )
        })?;
    // Version 0.10 does not report networks.
    let reported = status["networks"].as_array().into_iter().flatten();
    let networks: Vec<Subnet> = reported
        .map(|network| network.as_str().unwrap_or_default().parse())
        .collect::<Result<_, String>>()
        .map_err(|reason| {
            format!(
                "cantal on {} reports an invalid network {reason}; check --network of the cantal agent \
                 on that node",
                welcome.machine
            )
        })?;
    require_within(&networks)?;
    Ok(Member {
        carrier,
        welcome,
        cluster_name: status["cluster_name"].as_str().unwrap_or_default().into(),
        networks,
    })
}

/// Fetches the other node's welcome message and verifies its MAC. The message must be authentic, because it
/// determines who may deploy to this node.
fn welcome(remote: &mut Remote, key: &Key, carrier: SocketAddr) -> Result<Welcome, String> {
    let path = "/v1/welcome";
    let answer = remote
        .ask(vec![remote.question(carrier, path)])
        .pop()
        .ok_or("no response")?;
    let answer = answer.map_err(|why| {
        format!(
            "{why}; this port is open only on a running node that has an accept.yaml, which `verwalter init` creates"
        )
    })?;
    if answer.status != 200 {
        return Err(format!("{carrier}: {}", refusal(&answer)));
    }
    let body = pass::open(std::slice::from_ref(key), path, &answer.body);
    let body = body
        .ok_or_else(|| format!("{carrier} uses a different cluster key; copy {KEY_FILE} from that node"))?;
    serde_json::from_slice(body).map_err(|e| format!("{carrier}: {e}"))
}

/// Checks that `text` has no shell metacharacters, because init scripts read the option files with a shell.
fn word<'a>(what: &str, text: &'a str) -> Result<&'a str, String> {
    match !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    {
        true => Ok(text),
        false => Err(format!(
            "{what} {text:?} may contain only letters, digits and ._-"
        )),
    }
}

/// Returns the option files for cantal and verwalter. The strings `cantal` and `verwalter` are extra options
/// for each daemon.
fn options(
    parsed: &Parsed<Opt>,
    networks: &[Subnet],
    is_v6: bool,
    cantal: &str,
    verwalter: &str,
) -> Result<Vec<File>, String> {
    let zone = match parsed.last(Opt::Zone) {
        Some(zone) if zone.len() > LONGEST_ZONE => {
            return Err(format!("--zone is longer than {LONGEST_ZONE} bytes"))
        }
        Some(zone) => format!(" --zone {}", word("--zone", zone)?),
        None => String::new(),
    };
    let host = if is_v6 || networks.iter().any(Subnet::is_ipv6) {
        "::"
    } else {
        "0.0.0.0"
    };
    let networks: String = networks
        .iter()
        .map(|network| format!(" --network {network}"))
        .collect();
    Ok(vec![
        (
            "/etc/default/cantal",
            format!("CANTAL_OPTIONS=\"--host {host} {cantal}{networks}\"\n"),
            0o644,
        ),
        (
            "/etc/default/verwalter",
            format!("VERWALTER_OPTIONS=\"--host {host}{verwalter}{zone}\"\n"),
            0o644,
        ),
    ])
}

/// Writes the missing files and returns whether there were any. Fails without writing anything if an existing
/// file has different content.
fn write(files: &[File]) -> Result<bool, String> {
    let mut missing = Vec::new();
    for file @ (path, text, _) in files {
        match fs::read(path) {
            Ok(there) if there == text.as_bytes() => {}
            Ok(_) => {
                return Err(format!(
                "{path} already exists with different content, so nothing was changed; remove the file if \
                 you no longer need it, then repeat this command"
            ))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => missing.push(file),
            Err(e) => return Err(format!("{path}: {e}")),
        }
    }
    for (path, text, mode) in &missing {
        let made = Path::new(path).parent().map_or(Ok(()), fs::create_dir_all);
        let written = made.and_then(|()| replace(path.as_ref(), text.as_bytes(), *mode));
        written.map_err(|e| {
            format!(
                "cannot write {path}: {e}; run this command as root, and check that the file system is \
                 writable and not full"
            )
        })?;
        say(&format!("wrote {path}"))?;
    }
    Ok(!missing.is_empty())
}

/// Writes the configuration and starts the daemons. Returns false if the system has no systemd.
fn install(files: &[File]) -> Result<bool, String> {
    let options_changed = write(files)?;
    services::prepare_lithos()?;
    services::start(options_changed)
}

fn wait<T>(otherwise: &str, mut ask: impl FnMut() -> Option<T>) -> Result<T, String> {
    let end = Instant::now() + START;
    while Instant::now() < end {
        if let Some(found) = ask() {
            return Ok(found);
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Err(format!(
        "timed out after a minute: {otherwise}; see `journalctl -u cantal -u verwalter`"
    ))
}

fn local() -> SocketAddr {
    ([127, 0, 0, 1], PORT).into()
}

fn say(line: &str) -> Result<(), String> {
    print(&format!("{line}\n")).map_err(|e| e.to_string())
}
