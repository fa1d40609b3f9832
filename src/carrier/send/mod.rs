//! The client of `verwalter_ctl deploy`. It uploads an image or a configuration to one node and follows the
//! rollout on all nodes.
//!
//! | module | purpose |
//! |---|---|
//! | `payload` | builds the image index and the manifest for the receiving node |
//! | `upload`, `progress` | the upload requests and their progress bar |
//! | `outcome` | turns the rollout status into output lines and an exit code |
//! | `omitted`, `verification` | for configuration: handles omitted directories and verifies the result |

mod omitted;
mod outcome;
mod parcel;
mod progress;
mod upload;
mod verification;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde_json::{Map, Value};

use self::outcome::{Follower, UNFINISHED};
use self::parcel::Parcel;
use self::upload::{Entry, Failure};
use self::verification::Verification;
use super::listing;
use super::record::{Record, CONFIGURATION};
use super::told::{Course, Terms};
use crate::cli::output::{complain, print};
use crate::image::layout::Layout;
use crate::secrets::{file, PrivateKey};
use crate::sys::monotonic;
use crate::sys::poll::{self, Signals};

/// Interval between two requests for the rollout status.
const PAUSE: Duration = Duration::from_millis(250);
/// Time since the last response from any node during which unreachable nodes are retried.
const PATIENCE: u64 = 60_000;

/// The options of one `deploy` command.
#[derive(Debug)]
pub struct Deployment {
    /// The image, or the directory that contains the configuration directories.
    pub path: PathBuf,
    /// The application to deploy, or `CONFIGURATION` for a configuration deployment.
    pub application: String,
    /// Addresses of the nodes to try, in order. The first node that responds receives the upload.
    pub to: Vec<SocketAddr>,
    /// The private key file that signs the requests and the manifest.
    pub key: PathBuf,
    /// A separate private key file for signing the image.
    pub sign_key: Option<PathBuf>,
    /// The version name. If `None`, a name is generated.
    pub version: Option<String>,
    /// Variables that are passed to the scheduler.
    pub variables: Map<String, Value>,
    /// Maximum time to follow the rollout. Zero means waiting only until a second node has the image.
    pub wait: Duration,
    /// Upload limit in bytes per second.
    pub rate: Option<u64>,
    /// Whether to print the changes without uploading anything.
    pub is_dry: bool,
    /// Whether configuration directories are omitted on purpose. If so, a missing `keys/` revokes no keys.
    pub is_partial: bool,
}

/// The client's state during one deployment.
struct Sender<'a> {
    deployment: &'a Deployment,
    key: &'a PrivateKey,
    parcel: Parcel,
    /// Nodes that have yet to be tried.
    next: VecDeque<SocketAddr>,
    /// All nodes that have ever been added to `candidates`.
    known: Vec<SocketAddr>,
    /// Time of the last response from any node.
    heard: Option<u64>,
    follower: Option<Follower>,
    /// Checks on the result of a configuration deployment. `None` for images.
    verification: Option<Verification>,
    /// Whether the deployment removes or changes a key file on the first node.
    changes_keys: bool,
}

impl Deployment {
    /// Runs the deployment and returns the exit code. Fails if the release is rejected or cannot be uploaded.
    pub fn run(&self) -> Result<i32, String> {
        let key = read_key(&self.key)?;
        let mut sender = Sender {
            deployment: self,
            parcel: Parcel::new(self)?,
            key: &key,
            next: self.to.iter().copied().collect(),
            known: self.to.clone(),
            heard: None,
            follower: None,
            verification: None,
            changes_keys: false,
        };
        let mut refusal = None;
        while let Some(address) = sender.next.pop_front() {
            let why = match sender.through(address) {
                Ok(code) => return Ok(code),
                Err(Failure::Refused(why)) => return Err(why),
                Err(Failure::NotHere(why)) => refusal.insert(why).clone(),
                Err(Failure::Silent(why)) => {
                    let may_return = sender.heard.is_some_and(|at| monotonic::millis() < at + PATIENCE);
                    if may_return {
                        sender.next.push_back(address);
                        std::thread::sleep(PAUSE * 2);
                    }
                    why
                }
            };
            match (sender.next.front(), &sender.follower) {
                (Some(next), _) if *next == address => {}
                (Some(next), _) => complain(&format!("{why}; trying {next}\n")),
                (None, Some(follower)) => {
                    complain(&format!(
                        "{why}\n{} was uploaded, but its rollout status is unknown; run `verwalter roles` to see it\n",
                        follower.name()
                    ));
                    return Ok(UNFINISHED);
                }
                (None, None) if sender.heard.is_none() || refusal.is_some() => {
                    return Err(refusal.unwrap_or(why))
                }
                (None, None) => return Err(format!("{why} (run the same command again to resume)")),
            }
        }
        Err("no node to deploy to; pass --to ADDRESS".into())
    }
}

fn read_key(path: &std::path::Path) -> Result<PrivateKey, String> {
    if path.extension().is_some_and(|end| end == "pub") {
        return Err(format!(
            "{} is a public key; pass the private key, which is the file without .pub",
            path.display()
        ));
    }
    file::own(path).map_err(|e| format!("{}: {e}", path.display()))
}

fn say(line: &str) {
    // Ignore write errors: a closed stdout must not abort a deployment.
    let _ = print(&format!("{line}\n"));
}

impl Sender<'_> {
    /// Uploads the release to the node at `address` and follows the rollout there.
    ///
    /// After a failure, a call for the next node uploads only the data that this node lacks and resumes
    /// following.
    fn through(&mut self, address: SocketAddr) -> Result<i32, Failure> {
        let application = &self.deployment.application;
        let mut entry = Entry::new(address, self.key, self.deployment.rate).map_err(Failure::Refused)?;
        let terms: Terms = entry.get(&format!("/v1/terms/{application}"))?;
        self.heard = Some(monotonic::millis());
        for other in terms.others.values() {
            if !self.known.contains(other) {
                self.known.push(*other);
                self.next.push_back(*other);
            }
        }
        let what = if application == CONFIGURATION {
            "configuration"
        } else {
            application
        };
        if let Some(why) = &terms.refusal {
            return Err(Failure::NotHere(format!(
                "{} does not accept {what}: {why}",
                terms.machine
            )));
        }
        if application == CONFIGURATION
            && !self.deployment.is_partial
            && omitted::revokes_all_keys(self.parcel.directories(), &terms).map_err(Failure::Refused)?
        {
            self.parcel
                .add_empty_directory(omitted::KEYS)
                .map_err(Failure::Refused)?;
        }
        let (record, layout) = self
            .parcel
            .address(self.deployment, self.key, &terms)
            .map_err(Failure::Refused)?;
        if record.is_configuration() && self.follower.is_none() {
            self.compare_directories(&record, &layout, &terms);
        }
        if self.deployment.is_dry {
            return Ok(0);
        }
        let is_told = self.follower.is_none() && !record.is_configuration();
        let sent = entry.send(
            &record,
            &layout,
            &self.deployment.path,
            is_told.then_some(&terms.machine),
        );
        let was_known = terms
            .newest
            .is_some_and(|newest| newest.version == record.said.version);
        let ended = sent.and_then(|has_sent| {
            if is_told && was_known && !has_sent {
                say(&format!(
                    "{application} {} is already uploaded",
                    record.said.version
                ));
            }
            self.follow(&mut entry, &record)
        });
        self.heard = Some(entry.heard);
        ended
    }

    /// Prints how the configuration differs from the node's current one, and records whether it changes
    /// existing keys.
    fn compare_directories(&mut self, record: &Record, layout: &Layout, terms: &Terms) {
        let sent = &record.said.directories;
        for (name, before) in terms.directories.iter().filter(|(name, _)| sent.contains(name)) {
            let after = listing::below(layout, name.as_ref());
            say(&format!(
                "{name}: {}",
                listing::difference(before.as_ref(), &after)
            ));
            let is_changed =
                |(path, entry): (&String, &String)| path.ends_with(".yaml") && after.get(path) != Some(entry);
            self.changes_keys |= name == omitted::KEYS && before.iter().flatten().any(is_changed);
        }
        omitted::notices(sent, terms).iter().for_each(|line| say(line));
    }

    fn follow(&mut self, entry: &mut Entry, record: &Record) -> Result<i32, Failure> {
        let wait = self.deployment.wait.as_millis() as u64;
        let follower = self
            .follower
            .get_or_insert_with(|| Follower::new(&record.said, wait, monotonic::millis()));
        if record.is_configuration() && self.verification.is_none() {
            let deadline = (wait > 0).then(|| monotonic::millis() + wait);
            self.verification = Some(Verification::new(&record.said, self.changes_keys, deadline));
        }
        let fail = |e: std::io::Error| Failure::Refused(format!("signals: {e}"));
        let signals = Signals::new(&[libc::SIGINT, libc::SIGTERM]).map_err(fail)?;
        let ended = loop {
            let course: Result<Course, Failure> = entry.get(&format!("/v1/follow/{}", record.name()));
            if let Some(signal) = signals.drain().map_err(fail)?.first() {
                complain(&format!(
                    "\nthe rollout of {} continues in the background; follow it with `verwalter roles`\n",
                    follower.name()
                ));
                break Ok(128 + signal);
            }
            let course = match course {
                Ok(course) => course,
                Err(failure) => break Err(failure),
            };
            let now = monotonic::millis();
            let (lines, code) = match (follower.step(&course, now), &mut self.verification) {
                ((success, Some(0)), Some(verification)) => {
                    let (lines, code) = verification.step(&course, success, now).unzip();
                    (lines.unwrap_or_default(), code)
                }
                (progress, _) => progress,
            };
            lines.iter().for_each(|line| say(line));
            if let Some(code) = code {
                break Ok(code);
            }
            poll::wait(&[signals.fd()], Some(Instant::now() + PAUSE)).map_err(fail)?;
        };
        signals.release().map_err(fail)?;
        ended
    }
}
