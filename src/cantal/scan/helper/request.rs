//! The requests that the agent sends to the helper process, and their encoding.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::attributes::ReadSysfsAttributesRequest;
use super::command_line::ReadProcessCmdlineRequest;
use super::metric_files::OpenMetricFilesRequest;

/// A request from the agent to its helper process, which performs reads that may block.
#[derive(Debug)]
pub enum ScanHelperRequest {
    /// Open the metric files of an application.
    MetricFiles(OpenMetricFilesRequest),
    /// Read the command line and environment of a process.
    CommandLine(ReadProcessCmdlineRequest),
    /// Read the sysfs attribute files of a device.
    DeviceAttributes(ReadSysfsAttributesRequest),
    /// Get the usage of the file system at this mount point.
    FilesystemUsage(PathBuf),
    /// Read `/proc` files that a FUSE server such as lxcfs provides.
    FuseProcFiles(Vec<PathBuf>),
}

impl ScanHelperRequest {
    pub(super) fn to_message(&self) -> Vec<u8> {
        let (kind, text) = match self {
            ScanHelperRequest::MetricFiles(files_request) => (b"f", files_request.to_message()),
            ScanHelperRequest::CommandLine(program) => (b"p", program.to_message()),
            ScanHelperRequest::DeviceAttributes(device_request) => (b"d", device_request.to_message()),
            ScanHelperRequest::FilesystemUsage(mount_point) => {
                (b"s", mount_point.as_os_str().as_bytes().to_vec())
            }
            ScanHelperRequest::FuseProcFiles(paths) => {
                let paths: Vec<&[u8]> = paths.iter().map(|path| path.as_os_str().as_bytes()).collect();
                (b"m", paths.join(&0))
            }
        };
        [&kind[..], &text].concat()
    }

    /// Returns the directory of the metric files, if this request is for metric files.
    pub(super) fn metrics_directory(&self) -> Option<&Path> {
        match self {
            ScanHelperRequest::MetricFiles(files_request) => {
                Some(files_request.prefix.parent().unwrap_or(Path::new("")))
            }
            _ => None,
        }
    }
}
