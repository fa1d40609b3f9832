//! The command line of `verwalter`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::cli::{Flag, Manual, Parsed, Tool};
use crate::cluster::{Keys, MachineId, MACHINE_ID};
use crate::http::page::path_of_proxy;
use crate::sys::names;
use crate::verwalter::election::LONGEST_NAME;
use crate::verwalter::facts::LONGEST_ZONE;

/// What an option means.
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

/// The tool.
pub const TOOL: Tool<Opt> = Tool {
    flags: &[
        Flag::new(Opt::Config, &["--config-dir"], "Scheduler, templates and metadata (default /etc/verwalter)").takes("dir"),
        Flag::new(Opt::Storage, &["--storage-dir"], "What has to survive a restart (default /var/lib/verwalter)").takes("dir"),
        Flag::new(Opt::Logs, &["--log-dir"], "Logs of deployments (default /var/log/verwalter)").takes("dir"),
        Flag::new(Opt::Host, &["--host"], "Address to listen at (default 127.0.0.1)").takes("ip"),
        Flag::new(Opt::Port, &["--port"], "Port of HTTP (TCP) and of the election (UDP), the same on all machines (default 8379)")
            .takes("port"),
        Flag::new(Opt::Hostname, &["--hostname"], "Name of this machine in schedules (default its host name)").takes("name"),
        Flag::new(Opt::Name, &["--name"], "Name by which browsers reach this machine (default that of --hostname); may be given several times, the last one is shown").takes("name"),
        Flag::new(Opt::ProxyPath, &["--proxy-path"], "Path below which a proxy shows the pages, if its requests still have it")
            .takes("path"),
        Flag::new(Opt::Zone, &["--zone"], "Place of this machine, such as a room or a data centre: instances are spread over zones, then over machines")
            .takes("name"),
        Flag::new(Opt::Cantal, &["--cantal"], "Where cantal-agent of this machine answers (default 127.0.0.1:22682)")
            .takes("ip:port"),
        Flag::new(Opt::Lithos, &["--lithos"], "Metric files of lithos on this machine, which tell how services fare, without their ending (default /run/lithos/metrics)")
            .takes("path"),
        Flag::new(Opt::Limit, &["--time-limit"], "Longest time for all commands of a role together (default 180)").takes("seconds"),
        Flag::new(Opt::Cluster, &["--cluster-name"], "Ignore machines with another cluster name").takes("name"),
        Flag::new(Opt::Secret, &["--cluster-key"], "File with the secret of the cluster; packets without it are ignored, requests that change something refused (default /etc/orchestration.key, if it is there)")
            .takes("file"),
        Flag::new(Opt::MachineId, &["--override-machine-id"], "Identity instead of that in /etc/machine-id, for tests")
            .takes("hex"),
        Flag::new(Opt::Frontend, &["--default-frontend"], "Page of yours to show first: a directory below frontend/ of the configuration")
            .takes("name"),
        Flag::new(Opt::TryScheduler, &["--try-scheduler"], "Run the scheduler once with a saved state (what /v1/scheduler_input answers; - for standard input), print what it returns, and end")
            .takes("file"),
        Flag::new(Opt::DryRun, &["-n", "--dry-run"], "Print what would be rendered and executed, and change nothing"),
        Flag::new(Opt::Sudo, &["--use-sudo"], "Start verwalter_render through sudo"),
        Flag::new(Opt::ForceLeader, &["--debug-force-leader"], "Lead without being elected"),
        Flag::new(Opt::Minority, &["--allow-minority-cluster"], "Elect a leader also when most machines do not answer"),
    ],
    manual: Manual {
        section: 8,
        description: &[
            "Elects a leader among the machines that cantal-agent has found. The leader runs the scheduler, a function in Lua, \
             whenever something has changed; its result says what runs where. Every machine takes its part of it, renders \
             templates and runs the commands beside them.",
            "The page at http://HOST:8379/ shows machines, roles and what is wrong. Programs find the same below /v1/.",
        ],
        lists: &[
            (
                "EXIT STATUS",
                &[
                    ("0", "Ended by SIGTERM or SIGINT."),
                    ("1", "The system does not let it work."),
                    ("2", "Wrong usage."),
                    ("3", "No machine id, a missing directory, or the address for UDP is taken."),
                    ("81", "The address for HTTP is taken."),
                ],
            ),
            (
                "FILES",
                &[
                    ("/etc/orchestration.key", "The secret of the cluster, for all its daemons and tools."),
                    ("/etc/verwalter/scheduler/v1/main.lua", "The scheduler."),
                    ("/etc/verwalter/templates/", "What is rendered, and the commands that follow."),
                    ("/etc/verwalter/runtime/", "What build tools write about versions."),
                    ("/var/lib/verwalter/schedule/schedule.json", "The last schedule."),
                    ("/var/lib/verwalter/election.json", "The last vote."),
                ],
            ),
            ("ENVIRONMENT", &[("RUST_LOG", "error, warn (default), info or debug."), ("CANTAL_PATH", "Where metrics about the daemon are written for cantal: a path without its ending.")]),
        ],
        see_also: &["verwalter_render(1)", "cantal-agent(8)", "lithos_switch(8)"],
    },
    ..Tool::new("verwalter", "decides what runs where in a cluster")
};

/// What the command line asks for.
#[derive(Debug, Clone)]
pub struct Options {
    /// Configuration.
    pub config: PathBuf,
    /// State.
    pub storage: PathBuf,
    /// Deployment logs.
    pub logs: PathBuf,
    /// Where to listen, with both protocols.
    pub address: SocketAddr,
    /// Key of this machine in schedules.
    pub hostname: String,
    /// For browsers.
    pub name: String,
    /// Where this machine stands; empty: in the one place that all have.
    pub zone: String,
    /// All by which browsers may ask for it.
    pub all_names: Vec<String>,
    /// A proxy leaves it before the paths of its requests; may be empty.
    pub proxy_path: String,
    /// The agent that knows the others.
    pub cantal: SocketAddr,
    /// Metric files of lithos, without their ending.
    pub lithos: PathBuf,
    /// For all commands of a role, ms; `None`: as usual.
    pub limit: Option<u64>,
    /// May be empty.
    pub cluster: String,
    /// Its secrets; empty: every program is trusted.
    pub keys: Keys,
    /// The file that they are in, if the command line says it.
    pub key_file: Option<String>,
    /// Of this machine.
    pub id: MachineId,
    /// What `/` shows; `None`: our own page.
    pub frontend: Option<String>,
    /// Change nothing.
    pub dry_run: bool,
    /// Render through sudo.
    pub sudo: bool,
    /// Lead without an election.
    pub force_leader: bool,
    /// Lead a minority.
    pub minority: bool,
}

impl Options {
    /// Errors are for the user, with the exit code.
    pub fn new(parsed: &Parsed<Opt>) -> Result<Options, (i32, String)> {
        let last = |key| parsed.values(key).last().map(|value| value.to_string());
        let path = |key, default| path(parsed, key, default);
        let usage = |text: String| (TOOL.usage_exit, text);
        let host: IpAddr = last(Opt::Host)
            .map_or(Ok([127, 0, 0, 1].into()), |text| {
                let wrong = format!("--host {text}: an IP address is expected, such as 127.0.0.1 or 0.0.0.0");
                text.parse().map_err(|_| wrong)
            })
            .map_err(usage)?;
        let port = last(Opt::Port)
            .map_or(Ok(8379), |text| {
                let port: Option<u16> = text.parse().ok().filter(|port| *port > 0);
                port.ok_or(format!("--port {text}: a number from 1 to 65535 is expected"))
            })
            .map_err(usage)?;
        let cantal = last(Opt::Cantal)
            .map_or(Ok(([127, 0, 0, 1], 22682).into()), |text| {
                let wrong =
                    format!("--cantal {text}: address and port are expected, such as 127.0.0.1:22682");
                text.parse().map_err(|_| wrong)
            })
            .map_err(usage)?;
        let cluster = last(Opt::Cluster).unwrap_or_default();
        if cluster.len() > LONGEST_NAME {
            return Err(usage(format!(
                "--cluster-name has more than {LONGEST_NAME} bytes"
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
            "--zone: one line of at most {LONGEST_ZONE} bytes is expected"
        )),
        false => Ok(text),
    }
}

fn limit(text: String) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(seconds @ 1..=86_400) => Ok(seconds * 1000),
        _ => Err(format!(
            "--time-limit {text}: a number of seconds from 1 to 86400 is expected"
        )),
    }
}

/// The configuration directory.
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

    /// The options of a command line.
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
