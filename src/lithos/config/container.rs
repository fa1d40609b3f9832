//! A container file, written by developers and kept in the image: hostile as everything in it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error};
use serde_derive::Deserialize;

use super::ids::ID;
use super::{with_other_name, IdMap, IoCeilings, Level, CEILING, SIZE};
use crate::config::keys::{defaults, keys, Typed};
use crate::config::schema::{KeyRule, ABSOLUTE, MODE, RELATIVE};
use crate::config::{Default, Key, Kind, Structure};

const TEXT: Kind = Kind::Text;
const ANYTHING: Kind = Kind::Anything;
/// Name to a secret, or to several of which the first one that opens counts.
const SECRETS: Kind = Kind::Map(KeyRule::Any, &Kind::ShellOrCommand);
/// Seconds, at least one and at most a day.
const SOME_SECONDS: Kind = Kind::Integer { min: 1, max: 86_400 };
/// Seconds with fractions, at most a day, in milliseconds from here on.
const FRACTIONS: Kind = Kind::Seconds { max: 86_400 };
const CPU_SHARES: Kind = Kind::Integer { min: 2, max: 262_144 };
const IO_WEIGHT: Kind = Kind::Integer { min: 1, max: 10_000 };
const EXIT_CODES: Kind = Kind::List(&Kind::Integer { min: 0, max: 255 });
const DESCRIPTOR: Kind = Kind::Integer { min: 0, max: 65_535 };
const DIGITS: Kind = Kind::Digits;
const PERCENT: Kind = Kind::Integer { min: 0, max: 100 };
const FAILURES: Kind = Kind::Integer { min: 1, max: 1000 };
const ACTIVATION: Kind = Kind::Choice(&["systemd"]);

keys! {
    /// The checked file.
    pub struct Container {
        /// The program, an absolute path; it is also `argv[0]`.
        executable: String,
        /// Arguments of the program.
        arguments: Vec<String>,
        /// Environment of the program.
        environ: BTreeMap<String, String>,
        /// Working directory of the program, an absolute path.
        workdir: PathBuf = "/",
        /// User of the process, as it is inside; by default that of the sandbox.
        user_id: Option<u32> as ID,
        /// Group of the process, as it is inside; by default that of the sandbox.
        group_id: Option<u32> as ID,
        /// Whether the processes file may use it as a daemon, as a command, or as both.
        kind: Role,
        /// A command has the input and output of its caller.
        interactive: bool,
        /// File of the container that takes the output; by default it goes to the output log.
        stdout_stderr_file: Option<PathBuf> as ABSOLUTE,
        /// For other tools.
        #[serde(default)]
        metadata: () as ANYTHING = Default::Null,
        /// Names that `@{name}` may stand for, and what their values may be.
        variables: BTreeMap<String, VariableType>,
        /// Sockets that the process gets, by port.
        tcp_ports: BTreeMap<String, TcpPort>,
        /// What is mounted, by mount point.
        volumes: BTreeMap<PathBuf, Volume>,
        /// What becomes of `/etc/resolv.conf`.
        #[serde(deserialize_with = "or_defaults")]
        resolv_conf: ResolvConf = Default::Map,
        /// What becomes of `/etc/hosts`.
        #[serde(deserialize_with = "or_defaults")]
        hosts_file: HostsFile = Default::Map,
        /// Most memory, in bytes.
        memory_limit: u64 as SIZE = i64::MAX,
        /// Memory from which on the container is slowed down, in bytes.
        memory_high: Option<u64> as CEILING,
        /// Swap besides the memory, in bytes; by default none with `memory-limit`.
        memory_swap: Option<u64> as SIZE,
        /// Share when processors are short, 2 to 262144.
        cpu_shares: u64 as CPU_SHARES = 1024,
        /// Most processor time, also when there is more, in percent of one processor.
        cpu_quota: Option<u64> as CEILING,
        /// Most processes.
        pids_limit: Option<u64> as CEILING,
        /// Share when disks are busy, 1 to 10000.
        io_weight: Option<u64> as IO_WEIGHT,
        /// Most disk access, for the disk under `/` (the image) or under a volume, with the keys of `max-io`.
        io_limit: IoCeilings,
        /// Most open files of a process; by default 1024, which it can raise to 524288 by itself.
        fileno_limit: Option<u64> as SIZE,
        /// Host name; by default that of the machine, or with `bridged-network` `web-0` for the container
        /// `web.0`.
        host_name: Option<String>,
        /// File of `/usr/share/zoneinfo` of the machine, or `host` for the zone of the machine.
        timezone: Option<String> as RELATIVE,
        /// Largest core dump, in bytes; by default that of `lithos_tree`. With 0 there is none, also not for
        /// the program that the machine may have for them (core(5)).
        core_limit: Option<u64> as SIZE,
        /// Shortest time between two starts, in seconds.
        restart_timeout: u64 as FRACTIONS = 1000,
        /// Pauses that grow with each failure.
        #[serde(deserialize_with = "or_defaults")]
        restart_backoff: Backoff = Default::Map,
        /// Starts the process again in the same container.
        restart_process_only: bool,
        /// Exit codes that are no failures.
        normal_exit_codes: Vec<u8> as EXIT_CODES = Default::List,
        /// Signal that asks the process to stop: its name, with or without `SIG`, or its number.
        stop_signal: String = "TERM",
        /// Time between the request to stop and SIGKILL, in seconds.
        kill_timeout: u64 as FRACTIONS = 5000,
        /// How the process shows that it is ready.
        ready: Option<Ready>,
        /// How the process shows from then on that it is alive.
        health: Option<Health>,
        /// Secrets as variables of the environment.
        #[serde(deserialize_with = "alternatives")]
        secret_environ: BTreeMap<String, Vec<String>> as SECRETS,
        /// File of the image with such a mapping as `secret-environ`.
        secret_environ_file: Option<PathBuf>,
        /// Secrets as files, `/run/secrets/NAME`; the image must have this directory.
        #[serde(deserialize_with = "alternatives")]
        secret_files: BTreeMap<String, Vec<String>> as SECRETS,
        /// User ids in a user namespace of this container alone.
        uid_map: Vec<IdMap>,
        /// Group ids in a user namespace of this container alone.
        gid_map: Vec<IdMap>,
    }
}

keys! {
    /// How a container may be used: supervised, run by hand, or both.
    pub enum Role = Daemon | Command | CommandOrDaemon;
}

keys! {
    /// What the value of a variable may be.
    pub enum VariableType {
        /// A port that the sandbox allows.
        TcpPort(PortVariable),
        /// One of these texts.
        Choice(Vec<String>),
        /// Letters, digits, `-` and `_`.
        Name,
        /// Names with dots between them.
        DottedName,
    }
}

keys! {
    /// Details of a variable that is a port.
    pub struct PortVariable {
        /// Passes a listening socket, as systemd does it.
        activation: Option<String> as ACTIVATION,
    }
}

keys! {
    /// A listening socket of a process.
    #[derive(Eq)]
    pub struct TcpPort {
        /// Descriptor of the process; 0 is standard input, 1 and 2 are refused.
        fd: u16 as DESCRIPTOR,
        /// Address to listen on, of IPv4 or IPv6.
        host: IpAddr = "0.0.0.0",
        /// `false`: a socket at `::` takes connections of IPv4, too.
        ipv6_only: bool = true,
        /// Connections that may wait.
        listen_backlog: u32 as DIGITS = 128,
        /// Option SO_REUSEADDR of the socket.
        reuse_addr: bool = true,
        /// Gives each instance a socket of its own, with SO_REUSEPORT.
        reuse_port: bool,
        /// Makes the descriptor non-blocking.
        set_non_block: bool,
        /// In a sandbox with `bridged-network`: listens on the machine's address.
        external: bool,
    }
}

impl TcpPort {
    /// What a variable with socket activation asks for.
    pub fn activated(fd: u16) -> TcpPort {
        TcpPort {
            fd,
            host: Ipv4Addr::UNSPECIFIED.into(),
            ipv6_only: true,
            reuse_addr: true,
            reuse_port: false,
            set_non_block: false,
            listen_backlog: 128,
            external: false,
        }
    }
}

keys! {
    /// What is mounted.
    pub enum Volume {
        /// A directory of the machine, read-only, by its name in `readonly-paths`.
        Readonly(PathBuf as TEXT),
        /// A directory of the machine.
        Persistent(Persistent),
        /// A fresh file system in memory.
        Tmpfs(Tmpfs),
        /// A directory that lives as long as the container.
        Statedir(Statedir),
    }
}

keys! {
    /// A directory of the host that stays.
    #[scalar(path)]
    pub struct Persistent {
        /// Its name in `writable-paths`.
        path: PathBuf = "/",
        /// Makes the directory if it is missing, with this mode, user and group.
        mkdir: bool,
        /// Permissions.
        mode: u32 as MODE = 0o777,
        /// User, as it is inside.
        user: u32 as ID = 0,
        /// Group, as it is inside.
        group: u32 as ID = 0,
    }
}

keys! {
    /// A directory that goes with the container.
    #[scalar(path)]
    pub struct Statedir {
        /// Path in the state directory of the container.
        path: PathBuf = "/",
        /// Permissions, for the whole machine; by default `0o755`, or `0o777` where others than `user` may run.
        mode: Option<u32> as MODE,
        /// User, as it is inside; by default that of the process.
        user: Option<u32> as ID,
        /// Group, as it is inside; by default that of the process.
        group: Option<u32> as ID,
    }
}

keys! {
    /// A file system in memory.
    pub struct Tmpfs {
        /// Most bytes it can hold.
        size: u64 as SIZE = 100 << 20,
        /// Permissions; by default `0o777`, or `0o1777` at `/tmp`, `/var/tmp` and `/dev/shm` if the process is not root.
        mode: Option<u32> as MODE,
        /// User, as it is inside; by default root.
        user: Option<u32> as ID,
        /// Group, as it is inside; by default that of root.
        group: Option<u32> as ID,
    }
}

keys! {
    /// What becomes of `/etc/resolv.conf`.
    pub struct ResolvConf {
        /// Begins with the file that the sandbox names.
        copy_from_host: bool = true,
        /// `true` makes it an error if it cannot be mounted, `false` forbids it; by default it is mounted
        /// when possible.
        mount: Option<bool>,
    }
}

keys! {
    /// What becomes of `/etc/hosts`.
    pub struct HostsFile {
        /// Begins with the file that the sandbox names.
        copy_from_host: bool = true,
        /// Adds a line for `localhost`; by default if nothing is copied.
        localhost: Option<bool>,
        /// Adds the name of the machine with its first IPv4 address, or its first IPv6 address where it has
        /// no other; by default if nothing is copied.
        public_hostname: Option<bool>,
        /// `true` makes it an error if it cannot be mounted, `false` forbids it; by default it is mounted
        /// when possible.
        mount: Option<bool>,
    }
}

keys! {
    /// Pauses after failures.
    pub struct Backoff {
        /// Doubles `restart-timeout` after each failure, up to so many seconds; 0: it stays as it is.
        max: u64 as FRACTIONS = 0,
        /// Lengthens the pause at random, by up to so many percent.
        jitter: u32 as PERCENT = 10,
    }
}

keys! {
    /// How a process shows that it is ready.
    pub struct Ready {
        /// Port that accepts connections when the process is ready.
        tcp: Option<String>,
        /// File that is there when the process is ready.
        file: Option<PathBuf> as ABSOLUTE,
        /// The process sends `READY=1` to the socket in `NOTIFY_SOCKET`, see sd_notify(3).
        notify: bool,
        /// Time in which the process has to be ready, in seconds.
        timeout: u64 as FRACTIONS = 60_000,
    }
}

keys! {
    /// How a process shows that it is alive.
    pub struct Health {
        /// Port that accepts a connection.
        tcp: Option<String>,
        /// File whose time changes.
        file: Option<PathBuf> as ABSOLUTE,
        /// The process sends `WATCHDOG=1`, see sd_notify(3).
        watchdog: bool,
        /// Seconds between two checks, or in which `WATCHDOG=1` has to come.
        interval: u32 as SOME_SECONDS = 10,
        /// Seconds in which a connection has to be accepted.
        timeout: u32 as SOME_SECONDS = 5,
        /// Seconds in which the file has to change.
        max_age: u32 as SOME_SECONDS = 60,
        /// Failed checks in a row after which the process is stopped and started again.
        failures: u32 as FAILURES = 3,
    }
}

const KEYS: [Key; Container::KEYS.len()] = with_other_name(Container::KEYS, "workdir", "work_dir");

impl Level for Container {
    const KIND: Kind = Kind::Structure(&Structure {
        keys: &[&KEYS],
        scalar: None,
    });
    const APART: &'static [&'static str] = &["metadata"];
}

/// A structure of which nothing is given, in which every key has its default.
fn or_defaults<'de, D: Deserializer<'de>, T: Typed + DeserializeOwned>(d: D) -> Result<T, D::Error> {
    let given = serde_json::Value::deserialize(d)?;
    match given.as_object().is_some_and(serde_json::Map::is_empty) {
        true => defaults().map_err(D::Error::custom),
        false => serde_json::from_value(given).map_err(D::Error::custom),
    }
}

/// Encrypted variables in a file of their own.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secrets(#[serde(deserialize_with = "alternatives")] pub BTreeMap<String, Vec<String>>);

impl Level for Secrets {
    const KIND: Kind = SECRETS;
}

/// A text, or several; the loader tells them apart as it does for commands.
#[derive(Deserialize)]
enum OneOrMore {
    Shell(String),
    Command(Vec<String>),
}

fn alternatives<'de, D: Deserializer<'de>>(d: D) -> Result<BTreeMap<String, Vec<String>>, D::Error> {
    let read = BTreeMap::<String, OneOrMore>::deserialize(d)?;
    let list = |value| match value {
        OneOrMore::Shell(one) => vec![one],
        OneOrMore::Command(several) => several,
    };
    Ok(read.into_iter().map(|(k, v)| (k, list(v))).collect())
}
