//! Detects processes that are inside execve(2), so that a scan does not block on them.
//!
//! During execve(2), the kernel closes the process's close-on-exec files, which can hang forever on a dead
//! network file system. All but the newest kernels hold a lock during that time. The lock blocks readers of
//! `/proc/PID/io` and, on some kernels, readers of `/proc/PID/stat`. Reading `statm` and `status` does not
//! need the lock.

use sys::proc::{OpenProcFile, ProcfsReader, find_field, parse_numbers};

/// Detects whether a process is inside execve(2) by reading its `/proc/PID/statm` file. The file is kept open
/// as long as the process is not sleeping.
#[derive(Debug, Default)]
pub struct ProcessExecDetector(Option<OpenProcFile>);

impl ProcessExecDetector {
    /// Returns `true` if the process is currently inside execve(2). Its `/proc/PID/statm` file is kept open
    /// for the next call only if `may_keep` is `true`.
    pub fn is_in_exec(
        &mut self,
        proc: &ProcfsReader,
        pid: u32,
        may_keep: bool,
        buffer: &mut Vec<u8>,
    ) -> bool {
        let file = self
            .0
            .take()
            .or_else(|| proc.open_file(&format!("{pid}/statm")).ok());
        let text = file.as_ref().and_then(|file| file.read_record(buffer).ok());
        self.0 = file.filter(|_| may_keep);
        text.is_some_and(has_only_stack)
    }
}

/// Returns `true` if `statm` shows an address space that consists only of a stack, which means that the
/// process is inside execve(2). The kernel first sets up a stack with the arguments. It maps the program only
/// after releasing the lock that blocks reads of `/proc/PID/io`.
fn has_only_stack(statm: &[u8]) -> bool {
    let mut pages = parse_numbers(statm);
    match (pages.next(), pages.nth(2), pages.nth(1)) {
        (Some(total), Some(code), Some(data)) => total > 0 && code == 0 && data == total,
        _ => false,
    }
}

/// Returns the state letter of a process from `status`, because reading `stat` may block.
pub fn state(proc: &mut ProcfsReader, pid: u32) -> Option<char> {
    let word = find_field(proc.read(pid, "status").ok()?, "State")?;
    word.trim_ascii().first().map(|letter| char::from(*letter))
}

#[cfg(test)]
mod tests;
