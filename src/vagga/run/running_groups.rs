//! Finds the service groups and commands of a project that are running in other terminals, and sends control
//! requests to them. Used by commands such as `vagga _ps` and `vagga _stop`.

use std::io;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::Duration;

use super::make::registry::{Found, Registry};
use super::watch::control::{self, Answer, Child, Request};
use crate::config::suggest;
use crate::vagga::config::Project;
use crate::vagga::failure::Failure;
use crate::vagga::storage::Storage;

/// Time that an exiting process is given to release its registry file.
const LOCK_RELEASE_DELAY: Duration = Duration::from_millis(100);

/// All running service groups and single commands of a project.
#[derive(Debug)]
pub struct Groups(Vec<Found>);

/// The service group or service that a control command applies to.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    pub group: &'a Found,
    /// Name of the service, or `None` if the whole group is the target.
    pub child: Option<&'a str>,
}

impl Groups {
    /// Lists the running groups of `project`. Groups of other checkouts that share its volumes are excluded.
    pub fn of(project: &Project) -> Result<Groups, Failure> {
        let registry = Registry::open(&Storage::open(project)?)?;
        let mut found = registry.running()?;
        found.retain(|group| group.running.project == project.root);
        found.sort_by(|a, b| {
            a.name()
                .cmp(b.name())
                .then(a.running.process.cmp(&b.running.process))
        });
        Ok(Groups(found))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Found> {
        self.0.iter()
    }

    /// Returns whether at least one service group is running. Single commands do not count.
    pub fn has_group(&self) -> bool {
        self.iter().any(|one| !one.running.single)
    }

    /// Resolves names of the form `COMMAND`, `SERVICE` or `GROUP/SERVICE`. Returns all groups if `names` is
    /// empty.
    ///
    /// Fails with exit code 121 if a name is ambiguous or matches nothing that is running.
    pub fn targets<'a>(&'a self, names: &'a [String]) -> Result<Vec<Target<'a>>, Failure> {
        if self.0.is_empty() || (names.is_empty() && !self.has_group()) {
            return Err(Failure::new("no service groups are running in this project")
                .with_hint("start one in another terminal; run `vagga` to list the commands"));
        }
        if names.is_empty() {
            let groups = self.iter().filter(|one| !one.running.single);
            return Ok(groups.map(|group| Target { group, child: None }).collect());
        }
        names.iter().map(|name| self.target(name)).collect()
    }

    fn target<'a>(&'a self, name: &'a str) -> Result<Target<'a>, Failure> {
        let of_group = |group: &'a Found| {
            let child = match name.split_once('/') {
                Some((of, child)) if of == group.name() => child,
                _ => name,
            };
            match group.running.children.contains_key(child) {
                true => Some(Target {
                    group,
                    child: Some(child),
                }),
                false => (name == group.name()).then_some(Target { group, child: None }),
            }
        };
        let found: Vec<Target<'a>> = self.iter().filter_map(of_group).collect();
        match found[..] {
            [one] => Ok(one),
            [] => Err(self.unknown(name)),
            [first, ..] => {
                let processes = found
                    .iter()
                    .map(|t| format!("{:?} (process {})", t.group.name(), t.group.running.process));
                let processes: Vec<String> = processes.collect();
                let failure = Failure::new(format!(
                    "{name:?} is ambiguous: it is running in {}",
                    processes.join(" and ")
                ));
                Err(failure.with_hint(format!(
                    "include the group name, for example {}/{name}",
                    first.group.name()
                )))
            }
        }
    }

    fn unknown(&self, name: &str) -> Failure {
        let children = self.iter().flat_map(|group| group.running.children.keys());
        let known: Vec<&str> = self
            .iter()
            .map(Found::name)
            .chain(children.map(String::as_str))
            .collect();
        let failure = Failure::new(format!("no running command or service is named {name:?}"));
        failure.with_hint(match suggest::closest(name, known.iter().copied()) {
            Some(near) => format!("Did you mean {near:?}?"),
            None => "run `vagga _ps` to list the running commands and services".into(),
        })
    }
}

impl Found {
    /// Returns the name of the command.
    pub fn name(&self) -> &str {
        &self.running.command
    }

    /// Sends `request` and waits for the response. Returns `None` if the group has exited.
    pub fn ask(&self, request: &Request) -> Result<Option<Answer>, Failure> {
        let answer = self.begin(request).and_then(control::receive);
        self.check(answer)
    }

    /// Sends `request` and returns the connection from which to read the response.
    pub fn begin(&self, request: &Request) -> io::Result<UnixStream> {
        let stream = self.connect()?;
        control::send(&stream, request)?;
        Ok(stream)
    }

    /// Interprets the result of a request. Returns `None` if the group has exited.
    ///
    /// Fails with exit code 121 if the group rejected the request or is unreachable.
    pub fn check(&self, answer: io::Result<Option<Answer>>) -> Result<Option<Answer>, Failure> {
        let (name, process) = (self.name(), self.running.process);
        match answer {
            Ok(Some(Answer {
                error: Some(error), ..
            })) => Err(Failure::new(format!("{name:?}: {error}"))),
            Ok(answer) => Ok(answer),
            // A missing socket proves nothing: each user and each container has a separate socket directory.
            Err(_) if self.has_exited() => Ok(None),
            Err(e) => Err(Failure::new(format!(
                "{name:?} is running as process {process}, but cannot be reached: {e}"
            ))
            .with_hint(
                "if it was started by another user or in another container, run this command as that user \
                 or in that container",
            )),
        }
    }

    /// Returns whether the group has exited. The lock is checked twice, because a killed process closes its
    /// socket shortly before it releases its lock.
    fn has_exited(&self) -> bool {
        let is_unlocked = || matches!(self.is_running(), Ok(false));
        is_unlocked() || {
            thread::sleep(LOCK_RELEASE_DELAY);
            is_unlocked()
        }
    }

    /// Returns the status of each service, or an empty list if the group has exited.
    pub fn children(&self) -> Result<Vec<Child>, Failure> {
        let answer = self.ask(&Request::Children)?;
        Ok(answer.map(|answer| answer.children).unwrap_or_default())
    }
}

impl Target<'_> {
    /// Returns the status of the targeted service or single command, or `None` if it has exited.
    pub fn state(&self) -> Result<Option<Child>, Failure> {
        let mut children = self.group.children()?.into_iter();
        Ok(children.find(|child| self.group.running.single || Some(child.name.as_str()) == self.child))
    }
}
