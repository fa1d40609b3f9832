//! The responses of the helper process, and their decoding in the agent.

use std::io;
use std::os::fd::OwnedFd;

use sys::handover;

/// Maximum size of the payload of a response.
const MAX_RESPONSE_BYTES: u64 = 1 << 24;

/// A response from the helper process that performs blocking reads for the agent. It consists of a payload
/// and any file descriptors.
#[derive(Debug, Default)]
pub struct ScanHelperResponse {
    pub text: Vec<u8>,
    pub files: Vec<OwnedFd>,
}

pub fn decode_response(message: Vec<u8>, mut files: Vec<OwnedFd>) -> io::Result<ScanHelperResponse> {
    let text = match message.split_first() {
        Some((b'=', text)) => text.to_vec(),
        Some((b'>', _)) => {
            handover::read_memfd(files.pop().ok_or(io::ErrorKind::InvalidData)?, MAX_RESPONSE_BYTES)?
        }
        Some((b'!', reason)) => return Err(io::Error::other(String::from_utf8_lossy(reason))),
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    Ok(ScanHelperResponse { text, files })
}
