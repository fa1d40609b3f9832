//! The `ssh` that restic runs. It relays SFTP to the real `ssh`, and flushes every file that restic writes.
//!
//! restic never calls fsync over SFTP, so a power cut could empty files that it has reported as stored, or whose
//! predecessors it has pruned. The relay adds OpenSSH's request `fsync@openssh.com` before a written file is closed,
//! and for the directory after a rename. restic's later requests wait for the result.
//!
//! restic finds the relay in `PATH`, because its option `sftp.command` would apply to both repositories of a copy.
//! The packets are described in draft-ietf-secsh-filexfer-02 and in OpenSSH's file `PROTOCOL`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use common::daemon::executable;
use sys::fs::replace_symlink;
use sys::host_program;

use super::state::runtime_file;
use crate::host::data_directory::io_error;
use crate::host::programs::{SYSTEM_PATH, exit_code};

pub const PROCESS_NAME: &str = "ssh";
/// The options of the real `ssh` for each destination, as JSON.
pub(super) const OPTIONS_VARIABLE: &str = "VERWALTER_SSH_OPTIONS";

const VERSION: u8 = 2;
const OPEN: u8 = 3;
const CLOSE: u8 = 4;
const WRITE: u8 = 6;
const RENAME: u8 = 18;
const STATUS: u8 = 101;
const HANDLE: u8 = 102;
const EXTENDED: u8 = 200;
const FSYNC: &[u8] = b"fsync@openssh.com";
const POSIX_RENAME: &[u8] = b"posix-rename@openssh.com";
/// The flags of [`OPEN`], followed by an empty set of attributes.
const READ_ONLY: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 0];
/// restic numbers its own requests from 1.
const OWN_ID: [u8; 4] = [0xff; 4];
/// The length, the type and the ID.
const HEADER_BYTES: usize = 9;
const MAX_PACKET_BYTES: usize = 1 << 20;
/// restic 0.14 exits without printing the error of `ssh` if the connection closes at the same time.
const ERROR_DELAY: Duration = Duration::from_millis(500);

/// Returns a directory in which the relay has the name `ssh`.
pub(super) fn install() -> Result<PathBuf, String> {
    let (link, program) = (runtime_file(".bin", PROCESS_NAME)?, executable::current_path()?);
    if !std::fs::read_link(&link).is_ok_and(|target| target == program) {
        replace_symlink(&link, &program).map_err(io_error("create", &link))?;
    }
    Ok(link.with_file_name(""))
}

pub fn main() -> i32 {
    let code = run().unwrap_or_else(|e| {
        common::report!("cannot relay SFTP: {e}");
        1
    });
    if code != 0 {
        std::thread::sleep(ERROR_DELAY);
    }
    code
}

fn run() -> io::Result<i32> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let options: BTreeMap<String, Vec<String>> =
        serde_json::from_str(&std::env::var(OPTIONS_VARIABLE).unwrap_or_default())?;
    let options = arguments.iter().find_map(|name| options.get(name));
    let mut ssh = host_program::command("ssh")
        .env("PATH", SYSTEM_PATH)
        .args(options.ok_or_else(|| io::Error::other("unknown destination"))?)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let (server, responses) = ssh
        .stdin
        .take()
        .zip(ssh.stdout.take())
        .ok_or(ErrorKind::BrokenPipe)?;
    let (sender, receiver) = channel();
    // With one thread, both ends could wait for each other's full pipe.
    std::thread::Builder::new().spawn(move || {
        let mut relay = RequestRelay {
            server,
            responses: receiver,
        };
        match relay.run(io::stdin().lock()) {
            Err(e) if e.kind() != ErrorKind::BrokenPipe => common::report!("{e}"),
            _ => {}
        }
    })?;
    let client = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    relay_responses(responses, client, &sender)?;
    Ok(exit_code(ssh.wait()?))
}

/// Returns a packet with its length field, or `None` at the end of the stream.
fn read_packet(source: &mut impl Read) -> io::Result<Option<Vec<u8>>> {
    let mut field = [0; 4];
    match source.read_exact(&mut field) {
        Err(e) if e.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    let length = (u32::from_be_bytes(field) as usize).saturating_add(field.len());
    if !(HEADER_BYTES..=MAX_PACKET_BYTES).contains(&length) {
        return Err(io::Error::other(
            "invalid SFTP packet; check that the login scripts of the server print nothing",
        ));
    }
    let mut packet = vec![0; length];
    packet[..4].copy_from_slice(&field);
    source.read_exact(&mut packet[4..])?;
    Ok(Some(packet))
}

/// Returns the strings with which `fields` starts.
fn strings(mut fields: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = fields.split_first_chunk()?;
        let (string, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        fields = rest;
        Some(string)
    })
}

fn string(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat()
}

/// Sends the server's version and the responses to the relay's own requests to `own`.
fn relay_responses(mut server: impl Read, mut client: impl Write, own: &Sender<Vec<u8>>) -> io::Result<()> {
    while let Some(packet) = read_packet(&mut server)? {
        let is_own = packet[5..HEADER_BYTES] == OWN_ID;
        if !is_own {
            client.write_all(&packet)?;
        }
        if is_own || packet[4] == VERSION {
            let _ = own.send(packet);
        }
    }
    Ok(())
}

struct RequestRelay<W> {
    server: W,
    responses: Receiver<Vec<u8>>,
}

impl<W: Write> RequestRelay<W> {
    fn run(&mut self, mut client: impl Read) -> io::Result<()> {
        let Some(greeting) = read_packet(&mut client)? else {
            return Ok(());
        };
        let version = self.exchange(&greeting)?;
        if !strings(&version[HEADER_BYTES..]).any(|name| name == FSYNC) {
            return io::copy(&mut client, &mut self.server).map(drop);
        }
        let mut written = BTreeSet::new();
        while let Some(packet) = read_packet(&mut client)? {
            let mut fields = strings(&packet[HEADER_BYTES..]);
            let renamed = match (packet[4], fields.next().unwrap_or_default()) {
                (WRITE, handle) => {
                    written.insert(handle.to_vec());
                    None
                }
                (CLOSE, handle) => {
                    if written.remove(handle) && !self.flush(handle)? {
                        return Err(io::Error::other(
                            "the server cannot flush a file; check its disk and its free space",
                        ));
                    }
                    None
                }
                (RENAME, _) => fields.next(),
                (EXTENDED, POSIX_RENAME) => fields.nth(1),
                _ => None,
            };
            self.server.write_all(&packet)?;
            if let Some(path) = renamed {
                self.flush_parent(path)?;
            }
        }
        Ok(())
    }

    fn exchange(&mut self, packet: &[u8]) -> io::Result<Vec<u8>> {
        self.server.write_all(packet)?;
        self.responses.recv().map_err(|_| ErrorKind::BrokenPipe.into())
    }

    fn request(&mut self, kind: u8, fields: &[&[u8]]) -> io::Result<Vec<u8>> {
        self.exchange(&string(&[&[kind][..], &OWN_ID, &fields.concat()].concat()))
    }

    /// Returns whether the server reports success.
    fn flush(&mut self, handle: &[u8]) -> io::Result<bool> {
        let response = self.request(EXTENDED, &[&string(FSYNC), &string(handle)])?;
        Ok(response[4] == STATUS && response[HEADER_BYTES..].starts_with(&[0; 4]))
    }

    /// Not every server can open or flush a directory, so a refusal is no error.
    fn flush_parent(&mut self, path: &[u8]) -> io::Result<()> {
        let end = path.iter().rposition(|byte| *byte == b'/');
        let parent = end.map_or(&b"."[..], |end| &path[..=end]);
        let response = self.request(OPEN, &[&string(parent), &READ_ONLY])?;
        let handle = strings(&response[HEADER_BYTES..]).next();
        if let Some(handle) = handle.filter(|_| response[4] == HANDLE) {
            self.flush(handle)?;
            self.request(CLOSE, &[&string(handle)])?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: [u8; 4] = [0, 0, 0, 3];

    fn packet(kind: u8, id: [u8; 4], strings: &[&[u8]], rest: &[u8]) -> Vec<u8> {
        let strings = Vec::from_iter(strings.iter().flat_map(|bytes| string(bytes)));
        string(&[&[kind][..], &id, &strings, rest].concat())
    }

    /// Returns the result, and the bytes that the server and restic have received.
    fn relay(requests: &[Vec<u8>], responses: &[Vec<u8>]) -> (io::Result<()>, Vec<u8>, Vec<u8>) {
        let ((sender, receiver), mut client) = (channel(), Vec::new());
        relay_responses(&responses.concat()[..], &mut client, &sender).unwrap();
        drop(sender);
        let mut relay = RequestRelay {
            server: Vec::new(),
            responses: receiver,
        };
        (relay.run(&requests.concat()[..]), relay.server, client)
    }

    #[test]
    fn a_written_file_and_its_directory_are_flushed_before_restic_continues() {
        let requests = [
            packet(1, ID, &[], &[]),
            packet(WRITE, ID, &[b"file"], b"data"),
            packet(CLOSE, ID, &[b"unwritten"], &[]),
            packet(CLOSE, ID, &[b"file"], &[]),
            packet(EXTENDED, ID, &[POSIX_RENAME, b"/data/tmp", b"/data/pack"], &[]),
        ];
        let version = packet(VERSION, ID, &[FSYNC, b"1"], &[]);
        let status = |code| packet(STATUS, OWN_ID, &[], &[0, 0, 0, code]);
        let flush = |handle: &[u8]| packet(EXTENDED, OWN_ID, &[FSYNC, handle], &[]);
        let opened = packet(HANDLE, OWN_ID, &[b"dir"], &[]);
        let (result, server, client) = relay(
            &requests,
            &[version.clone(), status(0), opened, status(0), status(0)],
        );
        result.unwrap();
        let until_close = [requests[..3].concat(), flush(b"file")].concat();
        let expected = [
            until_close.clone(),
            requests[3..].concat(),
            packet(OPEN, OWN_ID, &[b"/data/"], &READ_ONLY),
            flush(b"dir"),
            packet(CLOSE, OWN_ID, &[b"dir"], &[]),
        ];
        assert_eq!((server, &client), (expected.concat(), &version));

        let (result, server, _) = relay(&requests, &[version, status(4)]);
        assert!(result.unwrap_err().to_string().contains("cannot flush"));
        assert_eq!(server, until_close);

        let (result, server, _) = relay(&requests, &[packet(VERSION, ID, &[], &[])]);
        result.unwrap();
        assert_eq!(server, requests.concat());
        assert!(read_packet(&mut &b"Welcome!\n"[..]).is_err());
    }
}
