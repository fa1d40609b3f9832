//! Reads the sysfs attribute files of a device in the helper process, because a driver may block on hardware.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sys::monotonic;

use super::response::ScanHelperResponse;

/// Identifies a batch of sysfs attribute files that the helper process reads in one request. Holds the
/// device's directory and the index of the batch, because a device with many files needs several requests.
pub type SysfsDeviceId = (PathBuf, usize);

/// A request to the helper process to read the attribute files of one device.
#[derive(Debug)]
pub struct ReadSysfsAttributesRequest {
    pub device_id: SysfsDeviceId,
    pub files: Vec<Box<str>>,
}

impl ReadSysfsAttributesRequest {
    /// Serializes the request for the helper process.
    pub fn to_message(&self) -> Vec<u8> {
        let files = self.files.iter().map(|file| file.as_bytes());
        let parts: Vec<&[u8]> = [self.device_id.0.as_os_str().as_bytes()]
            .into_iter()
            .chain(files)
            .collect();
        parts.join(&0)
    }

    /// Handles a serialized request in the helper process. The response contains the elapsed milliseconds and
    /// the contents of each file, separated by NUL bytes.
    pub fn handle_message(message: &[u8]) -> ScanHelperResponse {
        let mut names = message.split(|b| *b == 0).map(OsStr::from_bytes);
        let dir = Path::new(names.next().unwrap_or_default());
        let (start, mut texts, mut buffer) = (monotonic::millis(), Vec::new(), [0; 64]);
        for name in names {
            let length = File::open(dir.join(name)).and_then(|mut file| file.read(&mut buffer));
            let text = buffer.get(..length.unwrap_or(0)).unwrap_or_default();
            texts.push(0);
            texts.extend(text.trim_ascii().iter().filter(|b| **b != 0));
        }
        let elapsed_ms = (monotonic::millis() - start).to_string();
        ScanHelperResponse {
            text: [elapsed_ms.as_bytes(), &texts].concat(),
            files: Vec::new(),
        }
    }
}
