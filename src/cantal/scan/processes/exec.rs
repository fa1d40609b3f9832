//! Processes in the middle of execve(2).
//!
//! There the kernel closes their files, which takes for ever on a dead network disk, and all but the newest kernels hold a lock
//! meanwhile that readers of `io` wait for, in some those of `stat`, too. `statm` and `status` need no lock.

use crate::sys::proc::{field, numbers, Kept, Proc};

/// The `statm` of a process, which stays open while that is awake.
#[derive(Debug, Default)]
pub struct Sizes(Option<Kept>);

impl Sizes {
    /// Whether it is in execve(2) now. `may_keep`: there are descriptors to spare.
    pub fn is_in_exec(&mut self, proc: &Proc, pid: u32, may_keep: bool, buffer: &mut Vec<u8>) -> bool {
        let file = self.0.take().or_else(|| proc.keep(&format!("{pid}/statm")).ok());
        let text = file.as_ref().and_then(|file| file.record(buffer).ok());
        self.0 = file.filter(|_| may_keep);
        text.is_some_and(has_only_stack)
    }
}

/// Its new memory is a stack with the arguments; the program comes after the lock is given back.
fn has_only_stack(statm: &[u8]) -> bool {
    let mut pages = numbers(statm);
    match (pages.next(), pages.nth(2), pages.nth(1)) {
        (Some(all), Some(code), Some(data)) => all > 0 && code == 0 && data == all,
        _ => false,
    }
}

/// The letter of its state, without `stat`.
pub fn state(proc: &mut Proc, pid: u32) -> Option<char> {
    let word = field(proc.read(pid, "status").ok()?, "State")?;
    word.trim_ascii().first().map(|letter| char::from(*letter))
}

#[cfg(test)]
mod tests;
