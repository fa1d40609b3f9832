//! `lithos logs` prints and follows the output log of one service.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use common::cli::output::{print_raw, stdout_error};
use common::output_log::OutputLogLine;
use common::output_log::retained::{self, wait_for_rotation};
use sys::poll;

use super::SelectedService;
use super::flags::{LOGS, LogsOptions};
use crate::config::sandbox::{OutputLogFormat, OutputLogSharingMode, output_log_name};
use crate::instance::ContainerInstanceName;
use crate::log::lines::MAX_LINE_BYTES;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Only this many bytes at the end of a log are searched for old lines, which bounds memory use.
const MAX_TAIL_BYTES: u64 = 16 << 20;

/// Runs `lithos logs` and returns its exit code.
pub fn main() -> i32 {
    LOGS.main(run)
}

fn run(options: LogsOptions) -> Result<i32, String> {
    let service = SelectedService::from_options(&options.service)?;
    let sandbox = service.read_sandbox()?;
    let is_plain = sandbox.output_format == OutputLogFormat::Plain;
    let has_other_services = || {
        sandbox.output_log == OutputLogSharingMode::Sandbox
            && service
                .read_processes(&sandbox)
                .is_ok_and(|processes| processes.len() > 1)
    };
    if is_plain && (service.index.is_some() || has_other_services()) {
        common::report!(
            "note: printing the whole log, because its lines do not name their container; set \
             `output-format: prefix` in the sandbox file and restart the services"
        );
    }
    let name = output_log_name(sandbox.output_log, &service.sandbox, &service.process);
    let path = service.master.stdio_log_dir.join(name);
    let read_error = |e| format!("cannot read the log {}: {e}", path.display());
    let tail = wait_for_rotation(|| retained::read_end(&path, MAX_TAIL_BYTES)).map_err(read_error)?;
    let (mut pending, mut position) = (tail.bytes, tail.end);
    let mut max_lines = options.tail;
    loop {
        // An incomplete line is buffered until its newline arrives, except for overlong plain output.
        let mut end = pending
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |newline| newline + 1);
        if !options.follow || is_plain && pending.len() - end > MAX_LINE_BYTES {
            end = pending.len();
        }
        let lines = pending[..end].split_inclusive(|byte| *byte == b'\n');
        let lines = lines.rev().filter(|line| is_plain || is_selected(&service, line));
        let mut lines = Vec::from_iter(lines.take(max_lines));
        lines.reverse();
        print_raw(&lines.concat()).map_err(stdout_error)?;
        if !options.follow || poll::has_hung_up(io::stdout().as_fd()) {
            return Ok(0);
        }
        pending.drain(..end);
        max_lines = usize::MAX;
        let chunk = wait_for_rotation(|| retained::read_appended(&path, position)).map_err(read_error)?;
        if chunk.bytes.is_empty() {
            std::thread::sleep(POLL_INTERVAL);
        }
        position = chunk.end;
        pending.extend(chunk.bytes);
    }
}

/// A line without a name may belong to any service.
fn is_selected(service: &SelectedService, line: &[u8]) -> bool {
    let line = String::from_utf8_lossy(line);
    let line = OutputLogLine::parse(line.trim_end_matches('\n'), &service.sandbox);
    let name = ContainerInstanceName::parse(&format!("{}/{}", service.sandbox, line.instance));
    name.is_none_or(|name| {
        name.process == service.process && (service.index.is_none() || service.includes(&name.to_string()))
    })
}
