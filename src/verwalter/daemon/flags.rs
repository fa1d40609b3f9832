//! Parses the command line of the `verwalter` daemon.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::cli::{Flag, Manual, Parsed, Tool};
use crate::cluster::{Keys, MachineId, MACHINE_ID};
use crate::http::page::path_of_proxy;
use crate::sys::names;
use crate::verwalter::election::LONGEST_NAME;
use crate::verwalter::facts::LONGEST_ZONE;

/// Identifies a command-line flag of the `verwalter` daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opt {
    /// `--config-dir`
    Config,
    /// `--storage-dir`
    Storage,
    /// `--log-dir`
    Logs,
    /// `--host`
    Host,
    /// `--port`
    Port,
    /// `--proxy-path`
    ProxyPath,
    /// `--hostname`
    Hostname,
    /// `--name`
    Name,
    /// `--zone`
    Zone,
    /// `--cantal`
    Cantal,
    /// `--lithos`
    Lithos,
    /// `--time-limit`
    Limit,
    /// `--cluster-name`
    Cluster,
    /// `--cluster-key`
    Secret,
    /// `--override-machine-id`
    MachineId,
    /// `--default-frontend`
    Frontend,
    /// `--try-scheduler`
    TryScheduler,
    /// `--dry-run`
    DryRun,
    /// `--use-sudo`
    Sudo,
    /// `--debug-force-leader`
    ForceLeader,
    /// `--allow-minority-cluster`
    Minority,
}

/// The flags and the manual page of the `verwalter` daemon.
pub const TOOL: Tool<Opt> = Tool {
    flags: &[
        Flag::new(Opt::Config, &["--config-dir"], "Directory with the scheduler, templates and runtime metadata (default /etc/verwalter)").takes("dir"),
        Flag::new(Opt::Storage, &["--storage-dir"], "Directory for persistent state (default /var/lib/verwalter)").takes("dir"),
        Flag::new(Opt::Logs, &["--log-dir"], "Directory for deployment logs (default /var/log/verwalter)").takes("dir"),
        Flag::new(Opt::Host, &["--host"], "Address to listen on (default 127.0.0.1)").takes("ip"),
        Flag::new(Opt::Port, &["--port"], "Port for HTTP (TCP) and elections (UDP); must be the same on all nodes (default 8379)")
            .takes("port"),
        Flag::new(Opt::Hostname, &["--hostname"], "Name of this node in schedules (default: the host name)").takes("name"),
        Flag::new(Opt::Name, &["--name"], "DNS name under which browsers reach this node (default: the value of --hostname); if repeated, \
            the last one is used in links").takes("name"),
        Flag::new(Opt::ProxyPath, &["--proxy-path"], "URL path prefix of the web UI, if a reverse proxy does not strip it")
            .takes("path"),
        Flag::new(Opt::Zone, &["--zone"], "Availability zone of this node, such as a rack or a data center. Instances are spread across \
            zones, then across nodes")
            .takes("name"),
        Flag::new(Opt::Cantal, &["--cantal"], "Address of the cantal agent on this node (default 127.0.0.1:22682)")
            .takes("ip:port"),
        Flag::new(Opt::Lithos, &["--lithos"], "Path of the lithos metric files, without the extension; they provide the health of instances \
            (default /run/lithos/metrics)")
            .takes("path"),
        Flag::new(Opt::Limit, &["--time-limit"], "Timeout for all commands of a role together (default 180)").takes("seconds"),
        Flag::new(Opt::Cluster, &["--cluster-name"], "Ignore nodes with a different cluster name").takes("name"),
        Flag::new(Opt::Secret, &["--cluster-key"], "Cluster key file. Packets and modifying requests without this key are rejected (default \
            /etc/orchestration.key, if it exists)")
            .takes("file"),
        Flag::new(Opt::MachineId, &["--override-machine-id"], "Use this ID instead of /etc/machine-id, for tests")
            .takes("hex"),
        Flag::new(Opt::Frontend, &["--default-frontend"], "Custom web UI to show by default: a directory under frontend/ in the configuration")
            .takes("name"),
        Flag::new(Opt::TryScheduler, &["--try-scheduler"], "Run the scheduler once on input saved from /v1/scheduler_input (- for standard input), print \
            the result and exit")
            .takes("file"),
        Flag::new(Opt::DryRun, &["-n", "--dry-run"], "Print what would be rendered and executed, without changing anything"),
        Flag::new(Opt::Sudo, &["--use-sudo"], "Start verwalter_render through sudo"),
        Flag::new(Opt::ForceLeader, &["--debug-force-leader"], "Act as the leader without an election"),
        Flag::new(Opt::Minority, &["--allow-minority-cluster"], "Elect a leader even without a quorum"),
    ],
    manual: Manual {
        section: 8,
        description: &[
            "Elects a leader among the nodes that the cantal agent has discovered. Whenever something \
             changes, the leader runs the scheduler, a Lua function that returns which roles run on which \
             nodes. Each node then renders the templates of its roles and runs their commands.",
            "The web UI at http://HOST:8379/ shows nodes, roles and errors. The HTTP API under /v1/ \
             provides the same data.",
        ],
        lists: &[
            (
                "EXIT STATUS",
                &[
                    ("0", "Stopped by SIGTERM or SIGINT."),
                    ("1", "A system error occurred."),
                    ("2", "Invalid usage."),
                    ("3", "The machine ID or a directory is missing, or the UDP address is in use."),
                    ("81", "The HTTP address is in use."),
                ],
            ),
            (
                "FILES",
                &[
                    ("/etc/orchestration.key", "The cluster key, shared by all daemons and tools."),
                    ("/etc/verwalter/scheduler/v1/main.lua", "The scheduler."),
                    ("/etc/verwalter/templates/", "Templates, and the commands that apply them."),
                    ("/etc/verwalter/runtime/", "Runtime metadata about the available versions."),
                    ("/var/lib/verwalter/schedule/schedule.json", "The latest schedule."),
                    ("/var/lib/verwalter/election.json", "The latest election vote of this node."),
                ],
            ),
            ("ENVIRONMENT", &[("RUST_LOG", "Log level: error, warn (default), info or debug."), ("CANTAL_PATH", "Path, without the extension, of the files in which the daemon writes its metrics for cantal.")]),
        ],
        see_also: &["verwalter_render(1)", "cantal-agent(8)", "lithos_switch(8)"],
    },
    ..Tool::new("verwalter", "schedules services across the nodes of a cluster")
};

/// The parsed command-line options of the `verwalter` daemon.
#[derive(Debug, Clone)]
pub struct Options {
    /// The configuration directory.
    pub config: PathBuf,
    /// The directory for persistent state.
    pub storage: PathBuf,
    /// The directory for deployment logs.
    pub logs: PathBuf,
    /// The listen address for both HTTP (TCP) and elections (UDP).
    pub address: SocketAddr,
    /// The name of this node in schedules.
    pub hostname: String,
    /// The DNS name of this node that is used in links for browsers.
    pub name: String,
    /// The availability zone of this node. Empty means the default zone.
    pub zone: String,
    /// All host names that browsers may use to reach this node.
    pub all_names: Vec<String>,
    /// The URL path prefix that a reverse proxy leaves on requests. May be empty.
    pub proxy_path: String,
    /// The address of the local cantal agent, which provides the node list.
    pub cantal: SocketAddr,
    /// The path of lithos's metric files, without the extension.
    pub lithos: PathBuf,
    /// Timeout in milliseconds for all commands of a role together. `None` selects the default.
    pub limit: Option<u64>,
    /// The cluster name. May be empty.
    pub cluster: String,
    /// The cluster keys. If there are none, every client is trusted.
    pub keys: Keys,
    /// The cluster key file, if it was given on the command line.
    pub key_file: Option<String>,
    /// The machine ID of this node.
    pub id: MachineId,
    /// The custom web UI that is served at `/`. `None` selects the built-in one.
    pub frontend: Option<String>,
    /// Whether to print actions instead of performing them.
    pub dry_run: bool,
    /// Whether to start `verwalter_render` through sudo.
    pub sudo: bool,
    /// Whether to act as the leader without an election.
    pub force_leader: bool,
    /// Whether a leader may be elected without a quorum.
    pub minority: bool,
}

impl Options {
    /// Validates the parsed flags. An error consists of the exit code and a message for the user.
    pub fn new(parsed: &Parsed<Opt>) -> Result<Options, (i32, String)> {
        let last = |key| parsed.values(key).last().map(|value| value.to_string());
        let path = |key, default| path(parsed, key, default);
        let usage = |text: String| (TOOL.usage_exit, text);
        let host: IpAddr = last(Opt::Host)
            .map_or(Ok([127, 0, 0, 1].into()), |text| {
                let wrong = format!("--host {text}: expected an IP address, such as 127.0.0.1 or 0.0.0.0");
                text.parse().map_err(|_| wrong)
            })
            .map_err(usage)?;
        let port = last(Opt::Port)
            .map_or(Ok(8379), |text| {
                let port: Option<u16> = text.parse().ok().filter(|port| *port > 0);
                port.ok_or(format!("--port {text}: expected a number from 1 to 65535"))
            })
            .map_err(usage)?;
        let cantal = last(Opt::Cantal)
            .map_or(Ok(([127, 0, 0, 1], 22682).into()), |text| {
                let wrong = format!("--cantal {text}: expected an address and port, such as 127.0.0.1:22682");
                text.parse().map_err(|_| wrong)
            })
            .map_err(usage)?;
        let cluster = last(Opt::Cluster).unwrap_or_default();
        if cluster.len() > LONGEST_NAME {
            return Err(usage(format!(
                "--cluster-name is longer than {LONGEST_NAME} bytes"
            )));
        }
        let zone = zone(last(Opt::Zone).unwrap_or_default()).map_err(usage)?;
        let hostname = last(Opt::Hostname).unwrap_or_else(own_name);
        let mut all_names = names::of_this_machine(&own_name());
        let given = parsed.values(Opt::Name).into_iter().map(|name| name.to_string());
        all_names.extend(given.chain([hostname.clone()]));
        let proxy_path = last(Opt::ProxyPath).map_or(Ok(String::new()), |text| path_of_proxy(&text));
        let keys = Keys::find(last(Opt::Secret).as_deref()).map_err(|e| (3, e))?;
        let id = match last(Opt::MachineId) {
            Some(text) => text
                .parse()
                .map_err(|e| usage(format!("--override-machine-id: {e}")))?,
            None => MachineId::read(MACHINE_ID.as_ref()).map_err(|e| (3, e))?,
        };
        Ok(Options {
            config: config(parsed),
            storage: path(Opt::Storage, "/var/lib/verwalter"),
            logs: path(Opt::Logs, "/var/log/verwalter"),
            address: SocketAddr::new(host, port),
            name: last(Opt::Name).unwrap_or_else(|| hostname.clone()),
            hostname,
            zone,
            all_names,
            proxy_path: proxy_path.map_err(|e| usage(format!("--proxy-path {e}")))?,
            cantal,
            lithos: path(Opt::Lithos, "/run/lithos/metrics"),
            limit: last(Opt::Limit).map(limit).transpose().map_err(usage)?,
            cluster,
            keys,
            key_file: last(Opt::Secret),
            id,
            frontend: last(Opt::Frontend),
            dry_run: parsed.has(Opt::DryRun),
            sudo: parsed.has(Opt::Sudo),
            force_leader: parsed.has(Opt::ForceLeader),
            minority: parsed.has(Opt::Minority),
        })
    }
}

fn zone(text: String) -> Result<String, String> {
    match text.len() > LONGEST_ZONE || text.chars().any(char::is_control) {
        true => Err(format!(
            "--zone: expected one line of at most {LONGEST_ZONE} bytes"
        )),
        false => Ok(text),
    }
}

fn limit(text: String) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(seconds @ 1..=86_400) => Ok(seconds * 1000),
        _ => Err(format!(
            "--time-limit {text}: expected a number of seconds from 1 to 86400"
        )),
    }
}

/// Returns the absolute path of the configuration directory.
pub fn config(parsed: &Parsed<Opt>) -> PathBuf {
    path(parsed, Opt::Config, "/etc/verwalter")
}

fn path(parsed: &Parsed<Opt>, key: Opt, default: &str) -> PathBuf {
    let path = PathBuf::from(
        parsed
            .values(key)
            .last()
            .map_or(default.into(), |value| value.to_string()),
    );
    std::path::absolute(&path).unwrap_or(path)
}

fn own_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    match name.to_string_lossy() {
        name if name.is_empty() => "localhost".into(),
        name => name.into_owned(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const ID: &str = "--override-machine-id 0f1e2d3c4b5a69788796a5b4c3d2e1f0";

    /// Parses `line` as the daemon's command line, with a fixed machine ID.
    pub fn read(line: &str) -> Result<Options, (i32, String)> {
        let words = format!("{ID} {line}");
        Options::new(
            &TOOL
                .read(words.split_whitespace().map(Into::into).collect())
                .unwrap(),
        )
    }

    #[test]
    fn options_have_defaults_and_limits() {
        let plain = read("").unwrap();
        assert_eq!(plain.address.to_string(), "127.0.0.1:8379");
        assert_eq!(plain.cantal.to_string(), "127.0.0.1:22682");
        assert_eq!(plain.name, plain.hostname);
        let some = read("--host 10.1.0.2 --port 80 --hostname a --storage-dir /s").unwrap();
        assert_eq!(
            (some.address.to_string(), some.name),
            ("10.1.0.2:80".into(), "a".into())
        );
        assert_eq!(some.storage, PathBuf::from("/s"));
        for (line, exit, part) in [
            ("--host alpha", 2, "an IP address"),
            ("--port 0", 2, "from 1 to 65535"),
            ("--cantal 127.0.0.1", 2, "address and port"),
            (
                "--zone a-name-that-is-longer-than-a-packet-has-room",
                2,
                "32 bytes",
            ),
            ("--override-machine-id 12", 2, "32 hexadecimal"),
            ("--cluster-key /nowhere/key", 3, "/nowhere/key"),
        ] {
            let (code, error) = read(line).unwrap_err();
            assert!(code == exit && error.contains(part), "{code} {error}");
        }
    }
}
