//! The launcher's side of a service group's control socket, through which other commands use the group.
//!
//! Each dependent command keeps a connection open while it needs the services, so the kernel reports its exit
//! even if it is killed. The protocol is:
//!
//! | Sender | Message | Meaning |
//! |---|---|---|
//! | group | [`READY_MESSAGE`], with the namespace descriptors if the network is isolated | All services are ready. |
//! | client | write shutdown | The client no longer needs the services. |
//! | group | [`STILL_IN_USE_MESSAGE`] | Other clients need the services, so do not wait for them to exit. |
//! | group | connection closed | The group has exited. |
//!
//! A client that sends data is making a [control request](super::control) and does not count as a dependent
//! command.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use crate::sys::passing::Passage;
use crate::vagga::network::place::Place;
use crate::vagga::run::make::registry::Entry;

use super::control::Asker;

/// Sent to a dependent command when all services are ready.
pub const READY: u8 = b'r';
/// Sent to a disconnecting command when the group keeps running without it.
pub const STAYS: u8 = b's';

/// The control socket of a service group, with its client connections.
#[derive(Debug)]
pub struct Door {
    /// The group's registration. This field is dropped first, so that a client whose connection closes no
    /// longer finds the group in the registry.
    entry: Option<Entry>,
    users: Vec<User>,
    /// Control requests that have not been answered yet.
    pub askers: Vec<Asker>,
    /// The last clients to disconnect. Their connections stay open until the group exits, so that they can
    /// wait for it.
    last: Vec<User>,
    /// Whether the group keeps running when it has no clients.
    lasting: bool,
    /// The user and network namespaces of the services.
    network: Option<(OwnedFd, OwnedFd)>,
}

#[derive(Debug)]
struct User {
    line: Passage,
    told: bool,
}

impl Door {
    /// Creates the control socket of a group or command that the user started directly.
    pub fn of_typed(entry: Entry) -> Door {
        Door {
            entry: Some(entry),
            users: Vec::new(),
            askers: Vec::new(),
            last: Vec::new(),
            lasting: true,
            network: None,
        }
    }

    /// Creates the control socket of a prerequisite group, which stops when its last client disconnects.
    /// Without a `registration`, no other clients can connect.
    pub fn of_services(first: Passage, entry: Option<Entry>) -> Door {
        Door {
            entry,
            users: vec![User {
                line: first,
                told: false,
            }],
            askers: Vec::new(),
            last: Vec::new(),
            lasting: false,
            network: None,
        }
    }

    /// Returns whether the group runs only as a prerequisite of other commands.
    pub fn is_of_services(&self) -> bool {
        !self.lasting
    }

    /// Sets the network that dependent commands must join.
    pub fn set_network(&mut self, place: &Place) -> io::Result<()> {
        if let Some(user) = &place.user {
            self.network = Some((user.try_clone()?, place.net.try_clone()?));
        }
        Ok(())
    }

    /// Returns the file descriptors to poll for new connections and client messages.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let listener = self.entry.as_ref().and_then(|e| e.listener.as_ref());
        let users = self.users.iter().map(|u| u.line.as_fd());
        let askers = self.askers.iter().map(Asker::fd);
        listener.map(AsFd::as_fd).into_iter().chain(users).chain(askers)
    }

    /// Accepts new connections and processes client messages. `ready` indicates whether all services are
    /// ready.
    ///
    /// Returns `true` once a prerequisite group has no clients left.
    pub fn attend(&mut self, ready: bool) -> bool {
        while let Some(stream) = self.next_visitor() {
            // Ignore errors, because a client that has already disconnected needs no response.
            let line = Passage::inherited(stream.into());
            self.users
                .extend(line.ok().map(|line| User { line, told: false }));
        }
        if ready {
            self.tell_ready();
        }
        self.askers.retain(|asker| !asker.has_gone());
        let mut gone = Vec::new();
        for user in std::mem::take(&mut self.users) {
            match user.line.receive() {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => self.users.push(user),
                Ok(Some((text, _))) => self.askers.push(Asker::new(user.line, &text)),
                _ => gone.push(user),
            }
        }
        let abandoned = !self.lasting && self.users.is_empty();
        if abandoned {
            self.last.extend(gone);
        } else {
            gone.iter().for_each(|user| drop(user.line.send(&[STAYS], &[])));
        }
        abandoned
    }

    fn next_visitor(&self) -> Option<UnixStream> {
        let listener = self.entry.as_ref()?.listener.as_ref()?;
        listener.accept().ok().map(|(stream, _)| stream)
    }

    fn tell_ready(&mut self) {
        let network = self.network.as_ref();
        let fds: Vec<BorrowedFd<'_>> = network
            .into_iter()
            .flat_map(|(user, net)| [user.as_fd(), net.as_fd()])
            .collect();
        for user in self.users.iter_mut().filter(|user| !user.told) {
            // An error means that the client has disconnected.
            let _ = user.line.send(&[READY], &fds);
            user.told = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user() -> (Passage, Passage) {
        let (ours, theirs) = Passage::pair().unwrap();
        (ours, theirs.impatient().unwrap())
    }

    fn leave(line: &Passage) {
        use nix::sys::socket::{shutdown, Shutdown};
        shutdown(std::os::fd::AsRawFd::as_raw_fd(&line.as_fd()), Shutdown::Write).unwrap();
    }

    #[test]
    fn services_end_with_the_last_user_and_not_before() {
        let (first, theirs) = user();
        let mut door = Door::of_services(theirs, None);
        assert!(!door.attend(false));
        assert!(!door.attend(true) && !door.attend(true));
        assert_eq!(first.receive().unwrap().unwrap().0, [READY]);
        let (second, theirs) = user();
        door.users.push(User {
            line: theirs,
            told: true,
        });
        leave(&first);
        assert!(!door.attend(true));
        assert_eq!(first.receive().unwrap().unwrap().0, [STAYS]);
        assert!(first.receive().unwrap().is_none());
        // Simulate `kill -9`.
        drop(second);
        assert!(door.attend(true));
    }

    #[test]
    fn the_last_user_hears_nothing_until_the_end() {
        let (first, theirs) = user();
        let mut door = Door::of_services(theirs, None);
        leave(&first);
        assert!(door.attend(false) && door.attend(false));
        let first = first.impatient().unwrap();
        assert_eq!(first.receive().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(door);
        assert!(first.receive().unwrap().is_none());
    }
}
