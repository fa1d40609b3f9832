//! Detects processes that are inside execve(2), so that a scan does not block on them.
//!
//! During execve(2), the kernel closes files, which can hang forever on a dead network file system.
//! Meanwhile, all but the newest kernels hold a lock that blocks readers of `/proc/PID/io`, and on some
//! kernels of `stat` too. `statm` and `status` do not need that lock.

use crate::sys::proc::{find_field, parse_numbers, OpenProcFile, ProcfsReader};

/// Detects whether a process is inside execve(2) by reading its `statm` file. The file stays open while the
/// process is active.
#[derive(Debug, Default)]
pub struct ProcessExecDetector(Option<OpenProcFile>);

impl ProcessExecDetector {
    /// Returns `true` if the process is currently inside execve(2). The file is kept open only if `may_keep`
    /// is `true`.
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

/// Returns `true` if the address space consists only of a stack. execve(2) first sets up a stack with the
/// arguments, and maps the program only after releasing the lock.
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
