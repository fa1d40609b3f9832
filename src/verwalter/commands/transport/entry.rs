//! Selects the entry node, and keeps one multiplexed SSH connection to it.
//!
//! The `ssh` master runs the relay's `hello` request with a socket from this process as its input. The connection
//! therefore closes when this process exits, even after SIGKILL.

use std::collections::VecDeque;
use std::io::Read;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_derive::{Deserialize, Serialize};
use sys::fs::LockedTempDir;
use sys::poll;
use verwalter_model::ssh::relay::{RelayGreeting, RelayRequest};

use super::destination::SshDestination;
use super::openssh::{LoginFailure, SshCredentials, SshRequest};
use super::streams::SshProcess;

/// Time after which the next destination is tried in addition to the earlier ones.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);
const GREETING_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_GREETING_BYTES: usize = 1 << 20;
/// Time for which a failure is reused, so that concurrent requests do not each wait for all destinations.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// An open connection to an entry node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EntryConnection {
    pub control_socket: PathBuf,
    pub credentials: SshCredentials,
    pub greeting: RelayGreeting,
}

/// The reason why no node can be reached. Each variant has the complete message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ConnectError {
    /// At least one node has refused the client's key, so that a retry is unlikely to succeed.
    KeyRefused(String),
    Other(String),
}

impl From<String> for ConnectError {
    fn from(message: String) -> ConnectError {
        ConnectError::Other(message)
    }
}

impl From<ConnectError> for String {
    fn from((ConnectError::KeyRefused(message) | ConnectError::Other(message)): ConnectError) -> String {
        message
    }
}

#[derive(Debug)]
struct SshMaster {
    destination: SshDestination,
    control_socket: PathBuf,
    process: SshProcess,
    received: Vec<u8>,
}

#[derive(Debug)]
pub struct EntrySelector {
    destinations: Vec<SshDestination>,
    credentials: SshCredentials,
    current: Option<(SshMaster, EntryConnection)>,
    /// Earlier connections, on which a command may still be running.
    retired: Vec<SshMaster>,
    last_failure: Option<(Instant, ConnectError)>,
    attempt_count: usize,
    pub compresses: bool,
    pub directory: LockedTempDir,
}

impl EntrySelector {
    pub fn new(
        destinations: Vec<SshDestination>,
        credentials: SshCredentials,
    ) -> Result<EntrySelector, String> {
        // TMPDIR can be too long for the path of a socket.
        let directory = LockedTempDir::new(Path::new("/tmp"), "verwalter-ssh")
            .map_err(|e| format!("cannot create a directory in /tmp: {e}"))?;
        Ok(EntrySelector {
            destinations,
            credentials,
            current: None,
            retired: Vec::new(),
            last_failure: None,
            attempt_count: 0,
            compresses: true,
            directory,
        })
    }

    /// Returns the current connection. Connects first if there is none, or if its node has failed.
    pub fn connection(&mut self) -> Result<EntryConnection, ConnectError> {
        if let Some((master, _)) = self.current.take_if(|(master, _)| master.has_ended()) {
            self.destinations
                .sort_by_key(|destination| *destination == master.destination);
            self.retired.retain_mut(|master| master.process.is_running());
            self.retired.push(master);
        }
        match (&self.current, &self.last_failure) {
            (Some((_, connection)), _) => return Ok(connection.clone()),
            (_, Some((at, reason))) if at.elapsed() < RETRY_INTERVAL => return Err(reason.clone()),
            _ => {}
        }
        let (master, greeting) = self
            .connect()
            .inspect_err(|reason| self.last_failure = Some((Instant::now(), reason.clone())))?;
        let connection = EntryConnection {
            control_socket: master.control_socket.clone(),
            credentials: self.credentials.clone(),
            greeting,
        };
        self.current = Some((master, connection.clone()));
        Ok(connection)
    }

    fn connect(&mut self) -> Result<(SshMaster, RelayGreeting), ConnectError> {
        let mut untried = VecDeque::from(self.destinations.clone());
        let (mut attempts, mut errors) = (Vec::<SshMaster>::new(), Vec::new());
        let mut deadline = Instant::now();
        let mut is_key_refused = false;
        loop {
            if attempts.is_empty() || Instant::now() >= deadline {
                let Some(destination) = untried.pop_front() else {
                    break;
                };
                attempts.push(self.start(destination)?);
                deadline = Instant::now()
                    + if untried.is_empty() {
                        GREETING_TIMEOUT
                    } else {
                        ATTEMPT_INTERVAL
                    };
            }
            let outputs = Vec::from_iter(attempts.iter().map(|master| master.process.stream.as_fd()));
            let ready =
                poll::wait(&outputs, Some(deadline)).map_err(|e| format!("cannot wait for ssh: {e}"))?;
            let Some(index) = ready.iter().position(|is_ready| *is_ready) else {
                continue;
            };
            let mut master = attempts.remove(index);
            match master.read_greeting() {
                Ok(Some(greeting)) => return Ok((master, greeting)),
                Ok(None) => attempts.push(master),
                Err(reason) => {
                    let failure = LoginFailure::classify(master.process.exit_code(), &reason);
                    is_key_refused |= failure == LoginFailure::KeyRefused;
                    errors.push(self.explain_failure(&master.destination, failure, &reason)?);
                }
            }
        }
        errors.extend(attempts.iter().map(|master| {
            format!(
                "{}: the login timed out; check the load of that node",
                master.destination
            )
        }));
        let message = format!("cannot connect to the cluster:\n  {}", errors.join("\n  "));
        Err(match is_key_refused {
            true => ConnectError::KeyRefused(message),
            false => ConnectError::Other(message),
        })
    }

    fn start(&mut self, destination: SshDestination) -> Result<SshMaster, String> {
        self.attempt_count += 1;
        let control_socket = self.directory.path().join(self.attempt_count.to_string());
        let mut ssh = self.credentials.command(&[
            &format!("ControlPath={}", control_socket.display()),
            "ControlMaster=yes",
            if self.compresses {
                "Compression=yes"
            } else {
                "Compression=no"
            },
            // This timeout includes the login to a jump host.
            "ConnectTimeout=15",
        ]);
        ssh.args(destination.port.map(|port| format!("-p{port}")));
        ssh.args(SshRequest::Public(&RelayRequest::Hello.to_string()).arguments(
            &destination.host,
            false,
            &[],
        )?);
        Ok(SshMaster {
            destination,
            control_socket,
            process: SshProcess::spawn(ssh)?,
            received: Vec::new(),
        })
    }

    /// Adds the next step to `reason`. Returns `Err` for a wrong host key, which another node must not hide.
    fn explain_failure(
        &self,
        destination: &SshDestination,
        failure: LoginFailure,
        reason: &str,
    ) -> Result<String, String> {
        let hint = match failure {
            LoginFailure::UnknownHostKey => {
                let hint = match &self.credentials.known_hosts {
                    Some(path) => format!("run `verwalter setup` for it and update {}", path.display()),
                    None => "remove its old key with `ssh-keygen -R`".into(),
                };
                let details = reason
                    .find("Offending")
                    .and_then(|at| reason.get(at..))
                    .unwrap_or(reason);
                return Err(format!(
                    "{destination}: the host key of the node or its jump host is unknown or has changed, so the \
                 connection may be intercepted. If the server is new or was reinstalled, {hint}. If somebody has done that \
                 already, update your checkout\n  ssh: {details}"
                ));
            }
            // The errors of the relay already have a hint.
            LoginFailure::RelayFailed => return Ok(format!("{destination}: {reason}")),
            LoginFailure::KeyRefused => {
                format!(
                    "the key {} is unknown there or has expired, or the node's accept.yaml is invalid; an owner can \
                 add a key with `verwalter keys add`",
                    self.credentials.key_file.display()
                )
            }
            LoginFailure::Unreachable => format!(
                "check that the node is up and that ssh reaches {}. After several logins with a wrong key, sshd \
                 and fail2ban refuse your address for some minutes",
                destination.host
            ),
        };
        Ok(format!("{destination}: {reason}; {hint}"))
    }
}

impl SshMaster {
    fn has_ended(&self) -> bool {
        poll::wait(&[self.process.stream.as_fd()], Some(Instant::now())).is_ok_and(|ready| ready == [true])
    }

    /// Reads the available output, and returns the greeting once it is complete.
    fn read_greeting(&mut self) -> Result<Option<RelayGreeting>, String> {
        let mut buffer = [0; 4096];
        let count = self.process.read(&mut buffer).map_err(|e| e.to_string())?;
        self.received.extend(&buffer[..count]);
        if self.received.len() > MAX_GREETING_BYTES {
            return Err("the server sent no valid greeting".into());
        }
        // A login script may print other lines first.
        let lines = self.received.split_inclusive(|byte| *byte == b'\n');
        Ok(lines
            .filter(|line| line.ends_with(b"\n"))
            .find_map(|line| serde_json::from_slice(line).ok()))
    }
}
