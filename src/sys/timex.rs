//! Reads the kernel's clock synchronization status, which an NTP daemon maintains (see adjtimex(2)).

use std::io;
use std::mem;

/// The kernel's clock synchronization status, as returned by a read-only adjtimex(2) call.
#[derive(Debug, Clone, Copy)]
pub struct Timex {
    /// True if a daemon such as chrony keeps the clock synchronized.
    pub is_synchronized: bool,
    /// Units per second of the offset and jitter values: 10⁶ for microseconds or 10⁹ for nanoseconds.
    pub precision: i64,
    /// The raw `timex` values, in the units described in adjtimex(2).
    pub numbers: libc::timex,
}

/// Reads the clock synchronization status. Fails with `EPERM` in some containers.
pub fn read() -> io::Result<Timex> {
    // SAFETY: `timex` is plain data. With `modes` set to zero, the kernel only fills it in.
    let mut numbers: libc::timex = unsafe { mem::zeroed() };
    // SAFETY: the pointer is valid during the call.
    let state = unsafe { libc::adjtimex(&mut numbers) };
    if state < 0 {
        return Err(io::Error::last_os_error());
    }
    let is_nano = numbers.status & libc::STA_NANO != 0;
    Ok(Timex {
        is_synchronized: state != libc::TIME_ERROR,
        precision: if is_nano { 1_000_000_000 } else { 1_000_000 },
        numbers,
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_tick_is_what_it_is() {
        // Some sandboxes block `adjtimex`.
        if let Ok(clock) = super::read() {
            assert!((9000..=11_000).contains(&clock.numbers.tick), "{clock:?}");
        }
    }
}
