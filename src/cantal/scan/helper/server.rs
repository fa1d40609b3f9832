//! The main loop of the helper process.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use sys::fd_passing::{FdPassingSocket, MAX_PAYLOAD_BYTES};
use sys::fs::space;
use sys::proc::{OpenProcFile, ProcfsReader};
use sys::{descriptors, handover, memory};

use super::attributes::ReadSysfsAttributesRequest;
use super::command_line::ReadProcessCmdlineRequest;
use super::metric_files::OpenMetricFilesRequest;
use super::response::ScanHelperResponse;

/// Process name of the helper, which runs the same executable as the agent.
pub const HELPER_PROCESS_NAME: &str = "cantal_files";
/// File descriptor of the helper's end of the socket pair.
pub const HELPER_SOCKET_FD: i32 = 3;

/// Entry point of the helper process. Returns its exit code.
pub fn main() -> i32 {
    let _ = nix::sys::prctl::set_name(c"cantal_files");
    // Release the memory pages of the startup code, which make up most of this process's memory. A failure is
    // harmless: the process just keeps using more memory.
    let _ = memory::release_unused();
    match descriptors::take_inherited(HELPER_SOCKET_FD) {
        Some(fd) => drop(serve(&FdPassingSocket::from(fd))),
        None => common::cli::output::print_stderr(
            "cantal_files: this is an internal helper of cantal agent and cannot be run directly\n",
        ),
    }
    0
}

/// Runs the helper process's request loop until the agent closes the socket. The first byte of each response
/// gives its type: `=` if the payload follows in the message, `>` if the payload is in a file whose
/// descriptor is attached, `?` for "not found", and `!` for an error message.
pub fn serve(socket: &FdPassingSocket) -> io::Result<()> {
    let mut proc = ProcfsReader::open(Path::new("/proc"))?;
    while let Some((text, _)) = socket.receive()? {
        let result = match text.split_first() {
            Some((b'f', text)) => OpenMetricFilesRequest::handle_message(text),
            Some((b'p', text)) => ReadProcessCmdlineRequest::handle_message(text, &mut proc),
            Some((b'd', text)) => Ok(ReadSysfsAttributesRequest::handle_message(text)),
            Some((b's', mount_point)) => handle_usage_request(mount_point),
            Some((b'm', paths)) => handle_read_request(paths),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        };
        let message = result.and_then(|ScanHelperResponse { text, files }| {
            if text.len() < MAX_PAYLOAD_BYTES {
                Ok(([b"=", &text[..]].concat(), files))
            } else {
                Ok((b">".to_vec(), vec![handover::data(c"answer", &text)?.into()]))
            }
        });
        let (text, files) = message.unwrap_or_else(|e| match e.kind() {
            io::ErrorKind::NotFound => (b"?".to_vec(), Vec::new()),
            _ => (format!("!{e}").into_bytes(), Vec::new()),
        });
        socket.send(&text, &files.iter().map(AsFd::as_fd).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Queries the disk usage of the file system at `mount_point`. Runs in the agent's helper process. The
/// response is the usage as JSON, or `null` if the file system returns an error.
fn handle_usage_request(mount_point: &[u8]) -> io::Result<ScanHelperResponse> {
    Ok(ScanHelperResponse {
        text: serde_json::to_vec(&space(Path::new(OsStr::from_bytes(mount_point))).ok())?,
        files: Vec::new(),
    })
}

/// Reads the files in `paths`, a NUL-separated list. Runs in the agent's helper process. An unreadable file
/// yields empty contents. Fails if no file can be read, for example after the FUSE server has exited.
fn handle_read_request(paths: &[u8]) -> io::Result<ScanHelperResponse> {
    let (mut response, mut buffer, mut failure) = (ScanHelperResponse::default(), Vec::new(), None);
    for path in paths.split(|b| *b == 0) {
        let file = OpenProcFile::open(Path::new(OsStr::from_bytes(path)));
        match file.and_then(|file| file.read_all(&mut buffer)) {
            Ok(text) => response.text.extend(text.iter().filter(|b| **b != 0)),
            Err(e) => failure = Some(e),
        }
        response.text.push(0);
    }
    let failure = failure.filter(|_| response.text.iter().all(|b| *b == 0));
    failure.map_or(Ok(response), Err)
}
