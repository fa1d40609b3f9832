//! Reads the command line of a process and the environment variables that locate its metric files.
//!
//! The command line and environment are stored in the memory of the monitored process. Reading them blocks
//! while that process holds its memory map lock, possibly forever if it is waiting for a failed disk. The
//! agent's helper process therefore performs the read.

use std::io;

use common::metrics::reader;
use sys::proc::{ProcfsReader, find_env_var, parse_number};

use super::response::ScanHelperResponse;

/// Maximum stored length of a command line or an environment variable value.
const MAX_VALUE_BYTES: usize = 4096;

/// A request to the helper process to read the command line and environment of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadProcessCmdlineRequest {
    pub pid: u32,
    /// Start time of the process, used to detect PID reuse.
    pub start_time: u64,
}

/// The command line and cantal environment variables of a process. A field is empty if it is unset or not
/// accessible.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProcessCmdlineAndEnv<'a> {
    /// The value of `CANTAL_PATH`.
    pub path: &'a [u8],
    /// The value of `CANTAL_APPNAME`.
    pub name: &'a [u8],
    /// Command line, with each argument terminated by a NUL.
    pub command_line: &'a [u8],
}

impl ReadProcessCmdlineRequest {
    /// Serializes the request for the helper process.
    pub fn to_message(self) -> Vec<u8> {
        self.pid.to_string().into_bytes()
    }

    /// Handles a serialized request in the helper process. Fails if the process has exited.
    pub fn handle_message(message: &[u8], proc: &mut ProcfsReader) -> io::Result<ScanHelperResponse> {
        let pid: u32 = parse_number(message).ok_or(io::ErrorKind::InvalidInput)?;
        let truncate = |text: &[u8]| text.get(..MAX_VALUE_BYTES).unwrap_or(text).to_vec();
        let command_line = truncate(proc.read(pid, "cmdline")?);
        let environment = proc.read(pid, "environ").unwrap_or_default();
        let get = |name| truncate(find_env_var(environment, name).unwrap_or_default());
        let (mut path, name) = (get("CANTAL_PATH"), get("CANTAL_APPNAME"));
        // Servers that set their process title overwrite their environment, so `CANTAL_PATH` is lost. In that
        // case, find the metric files among the process's memory mappings.
        if path.is_empty() && is_overwritten(environment) {
            let maps = proc.read_all(&format!("{pid}/maps")).unwrap_or_default();
            path = truncate(reader::mapped_prefixes(maps).next().unwrap_or_default());
        }
        Ok(ScanHelperResponse {
            text: [path, name, command_line].join(&0),
            files: Vec::new(),
        })
    }
}

/// Returns `true` if a process has overwritten its environment with a process title. The environment then
/// contains the end of the title, which may include `=`, followed by padding.
fn is_overwritten(environment: &[u8]) -> bool {
    let has_padding = || environment.windows(2).any(|pair| pair == [0, 0]);
    !environment.is_empty() && (!environment.contains(&b'=') || has_padding())
}

impl ProcessCmdlineAndEnv<'_> {
    /// Decodes a response from the helper process.
    pub fn new(response: &ScanHelperResponse) -> ProcessCmdlineAndEnv<'_> {
        let mut parts = response.text.splitn(3, |b| *b == 0);
        let mut part = || parts.next().unwrap_or_default();
        ProcessCmdlineAndEnv {
            path: part(),
            name: part(),
            command_line: part(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;
    use crate::scan::helper::{ScanHelperClient, ScanHelperRequest};

    #[test]
    fn detects_environment_overwritten_by_title() {
        let all = [
            &b"\0\0\0"[..],
            b"r --concurrency=3)\0\0\0A=b\0",
            b"worker   ",
            b"A=b\0C=\0",
            b"",
        ];
        assert_eq!(all.map(is_overwritten), [true, true, true, false, false]);
    }

    #[test]
    fn response_larger_than_one_message_is_delivered() {
        let (path, word) = ("/p".repeat(1900), "w".repeat(5000));
        let mut child = Command::new("sh")
            .args(["-c", "echo; read line", &word])
            .envs([("CANTAL_PATH", &*path), ("CANTAL_APPNAME", "shop")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let (mut helper, pid) = (ScanHelperClient::default(), child.id());
        let mut send_request = || {
            helper.enqueue(
                ScanHelperRequest::CommandLine(ReadProcessCmdlineRequest { pid, start_time: 0 }),
                false,
            );
            helper
                .next_response(Instant::now() + Duration::from_secs(60))
                .unwrap()
                .1
        };
        let response = send_request().unwrap();
        let line = format!("sh\0-c\0echo; read line\0{word}");
        let expected = ProcessCmdlineAndEnv {
            path: path.as_bytes(),
            name: b"shop",
            command_line: &line.as_bytes()[..MAX_VALUE_BYTES],
        };
        assert_eq!(ProcessCmdlineAndEnv::new(&response), expected);
        child.wait().unwrap();
        assert_eq!(send_request().unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
