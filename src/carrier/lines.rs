//! What verwalter and its carrier tell each other: JSON, a line each, over a pair of sockets. Neither waits for the other.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::Serialize;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::record::is_image_name;
use super::volumes::PersistentConfigs;

/// Bytes read at a time, and of a line.
const PIECE: usize = 64 << 10;
const LONGEST: usize = 64 << 20;

/// How a carrier is started: the one argument of the process, as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    /// Where `accept.yaml` is.
    pub config: PathBuf,
    /// What may be lost is in here.
    pub storage: PathBuf,
    /// The file of the schedule that is in force; backups are beside it.
    pub schedule: PathBuf,
    /// Where to listen.
    pub address: SocketAddr,
    /// Name of this machine in schedules.
    pub hostname: String,
    /// Its place; may be empty.
    pub zone: String,
    /// What verwalter calls the cluster, for machines that join; may be empty.
    pub cluster: String,
    /// File of the cluster's key, if it is not the usual one.
    pub key: Option<String>,
}

/// What verwalter knows and the carrier has to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Orders {
    /// Where the carriers of the other machines listen, by their names in schedules.
    pub machines: BTreeMap<String, SocketAddr>,
    /// Those that do not answer verwalter. A carrier finds that out only when it has something to ask.
    pub silent: BTreeSet<String>,
    /// Names of images among the variables that roles of this machine have, or are to get.
    pub needed: BTreeSet<String>,
    /// The roles that have some, by name.
    pub roles: BTreeMap<String, Role>,
    /// By role.
    pub upgrades: BTreeMap<String, Upgrade>,
    /// Hash of the schedule.
    pub schedule: String,
    /// Why no machine decides.
    pub lacks_leader: Option<String>,
    /// Changes when files have changed by which the carrier goes.
    pub files: u64,
    /// The effects of the configuration that was installed last.
    pub activation: Activation,
}

/// Whether a node's scheduler and roles work with a newly installed configuration.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activation {
    /// The version of the configuration. Empty if none was installed recently.
    pub version: String,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The hash of the schedule that the node applies.
    pub schedule: String,
    /// Whether the node is still loading files, running the scheduler or rendering roles.
    pub is_pending: bool,
    /// Why the scheduler cannot be loaded or run.
    pub scheduler_error: Option<String>,
    /// Roles that have failed since the installation, one line each.
    pub failures: Vec<String>,
    /// Problems of roles that do not count against this configuration, one line each.
    pub warnings: Vec<String>,
}

/// What a role has to do with images on a machine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Role {
    /// Names of images among its variables.
    pub images: BTreeSet<String>,
    /// Its variable `version`: two versions can have one image.
    pub version: Option<String>,
    /// How it fares.
    pub state: State,
    /// Whether some instance started too recently to have proved that it stays up.
    pub is_observed: bool,
}

impl Role {
    /// Of its variables; earlier ones go before later ones.
    pub fn of<'a>(sources: impl IntoIterator<Item = &'a Map<String, Value>>) -> Role {
        let mut role = Role::default();
        for variables in sources {
            variables
                .values()
                .for_each(|value| names_of_images(value, &mut role.images));
            let version = variables.get("version").and_then(Value::as_str);
            role.version = role.version.or(version.map(String::from));
        }
        role
    }
}

/// How a role fares on a machine; of several the greatest counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// It is applied, and its instances are ready.
    Runs,
    /// Not yet.
    #[default]
    Starts,
    /// What is wrong, and after that the last lines of its log.
    Fails(Vec<String>),
}

/// A summary of a role's rollout. `verwalter::schedule::rollout` defines the complete state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upgrade {
    /// The version that it comes from, and that it goes back to.
    pub from: String,
    /// The same between upgrades.
    pub to: String,
    /// A version that was given up.
    pub failed: Option<String>,
    /// What that did.
    pub why: Option<String>,
}

/// What the carrier knows of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Known {
    /// By the name of an image how much of it machines have, up to 1; without those that have nothing.
    pub images: BTreeMap<String, BTreeMap<String, f64>>,
    /// By the same names, for people.
    pub notes: BTreeMap<String, Note>,
    /// By application and name the variables of the versions whose image is complete on some machine.
    pub versions: BTreeMap<String, Map<String, Value>>,
    /// By machine, for those that have one.
    pub zones: BTreeMap<String, String>,
    /// What is wrong on this machine, one line each.
    pub errors: Vec<String>,
    /// Releases with variables that are withheld from the scheduler, one line each.
    pub restricted_releases: Vec<String>,
    /// The `image-dir` of each application that this node accepts.
    pub image_dirs: BTreeSet<PathBuf>,
    /// The version of the newest configuration, once it is installed here.
    pub configuration: Option<String>,
    /// The order, authority and volumes of the releases in `versions`.
    pub deployments: Deployments,
}

/// Facts about deployed releases that are not variables. The scheduler gets both fields as they are.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deployments {
    /// By application and version.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub releases: BTreeMap<String, BTreeMap<String, ReleaseInfo>>,
    /// The container files with a persistent volume, by image.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub persistent: PersistentConfigs,
}

/// One deployed release.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ReleaseInfo {
    /// The name of its image.
    pub image: String,
    /// Its position in the order of deployment. The oldest known release has 1.
    pub sequence: usize,
    /// Whether it replaces the earlier releases, whatever the order of their names.
    pub supersedes: bool,
    /// Whether an owner signed it rather than a deploy key.
    pub by_owner: bool,
}

/// Where an image comes from, and why it stays.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Note {
    /// The newest one that has it.
    pub version: String,
    /// Who has deployed that.
    pub by: String,
    /// Why this machine keeps it.
    pub kept: Option<Retention>,
}

/// The reason why a node retains an image. The serialized strings are released values of `/v1/images`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Retention {
    #[serde(rename = "it is among the newest")]
    Recent,
    #[serde(rename = "it ran well")]
    LastKnownGood,
    #[serde(rename = "a role needs it")]
    UsedByRole,
    #[serde(rename = "it is on its way")]
    InTransfer,
    #[serde(rename = "a schedule of the last day names it")]
    RecentlyScheduled,
    #[serde(rename = "lithos has use for it")]
    UsedByLithos,
}

impl Retention {
    /// Returns the text that `verwalter images` prints.
    pub fn label(self) -> &'static str {
        match self {
            Retention::Recent => "recent version",
            Retention::LastKnownGood => "last known good",
            Retention::UsedByRole => "used by a role",
            Retention::InTransfer => "being transferred",
            Retention::RecentlyScheduled => "scheduled in the last day",
            Retention::UsedByLithos => "used by lithos",
        }
    }
}

/// All texts of a value that can be names of deployed images.
pub fn names_of_images(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::String(text) if is_image_name(text) => drop(found.insert(text.clone())),
        Value::Array(values) => values.iter().for_each(|value| names_of_images(value, found)),
        Value::Object(values) => values.values().for_each(|value| names_of_images(value, found)),
        _ => {}
    }
}

/// One end.
#[derive(Debug)]
pub struct Lines {
    stream: UnixStream,
    reading: Vec<u8>,
    writing: Vec<u8>,
}

impl Lines {
    /// Errors: those of fcntl(2).
    pub fn new(stream: UnixStream) -> io::Result<Lines> {
        stream.set_nonblocking(true)?;
        Ok(Lines {
            stream,
            reading: Vec::new(),
            writing: Vec::new(),
        })
    }

    /// Sends a value, now or with the next [`Lines::flush`].
    pub fn send(&mut self, value: &impl Serialize) {
        if let Ok(text) = serde_json::to_vec(value) {
            self.writing.extend(text);
            self.writing.push(b'\n');
        }
        self.flush();
    }

    /// Sends what the other side had no room for. False: it still has none.
    pub fn flush(&mut self) -> bool {
        while !self.writing.is_empty() {
            match self.stream.write(&self.writing) {
                Ok(count) => drop(self.writing.drain(..count)),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => return false,
                // Its end is found when something is read.
                Err(_) => self.writing.clear(),
            }
        }
        true
    }

    /// The last value that has come, if one has. Errors: the other side has ended, or says something else.
    pub fn last<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let mut piece = vec![0; PIECE];
        loop {
            match self.stream.read(&mut piece) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.reading.extend(piece.iter().take(count)),
                Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
            if self.reading.len() > LONGEST {
                return Err(io::Error::other(
                    "a message between verwalter and its image distribution process is too long; \
                         this is a bug, please report it",
                ));
            }
        }
        let Some(end) = self.reading.iter().rposition(|byte| *byte == b'\n') else {
            return Ok(None);
        };
        let rest = self.reading.split_off(end + 1);
        let lines = std::mem::replace(&mut self.reading, rest);
        let last = lines.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
        serde_json::from_slice(last.unwrap_or_default())
            .map(Some)
            .map_err(io::Error::other)
    }
}

impl AsFd for Lines {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_counts_and_nobody_waits() {
        let (here, there) = UnixStream::pair().unwrap();
        let (mut here, mut there) = (Lines::new(here).unwrap(), Lines::new(there).unwrap());
        assert_eq!(there.last::<Orders>().unwrap(), None);
        let mut orders = Orders::default();
        for number in 0..3 {
            orders.files = number;
            here.send(&orders);
        }
        assert_eq!(there.last().unwrap(), Some(orders.clone()));
        orders.needed = (0..200_000).map(|n| n.to_string()).collect();
        here.send(&orders);
        assert!(!here.flush(), "more than a socket holds");
        let mut got = None;
        while got.is_none() {
            got = there.last().unwrap();
            here.flush();
        }
        assert_eq!(got, Some(orders));
        drop(here);
        assert!(there.last::<Orders>().is_err());
    }
}
