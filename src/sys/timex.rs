//! Reads the kernel's clock synchronization status, which an NTP daemon maintains (see adjtimex(2)).

use std::io;
use std::mem;

/// The kernel's clock synchronization status, as returned by a read-only adjtimex(2) call.
#[derive(Debug, Clone, Copy)]
pub struct ClockSyncStatus {
    /// True if a daemon such as chrony keeps the clock synchronized.
    pub is_synchronized: bool,
    /// Units per second of the offset and jitter values: 10⁶ for microseconds or 10⁹ for nanoseconds.
    pub units_per_second: i64,
    /// The raw `timex` values, in the units described in adjtimex(2).
    pub raw: libc::timex,
}

/// Reads the clock synchronization status. Fails with `EPERM` in some containers.
pub fn read() -> io::Result<ClockSyncStatus> {
    // SAFETY: `timex` is plain data. With `modes` set to zero, the kernel only fills it in.
    let mut raw: libc::timex = unsafe { mem::zeroed() };
    // SAFETY: the pointer is valid during the call.
    let state = unsafe { libc::adjtimex(&mut raw) };
    if state < 0 {
        return Err(io::Error::last_os_error());
    }
    let is_nano = raw.status & libc::STA_NANO != 0;
    Ok(ClockSyncStatus {
        is_synchronized: state != libc::TIME_ERROR,
        units_per_second: if is_nano { 1_000_000_000 } else { 1_000_000 },
        raw,
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn tick_length_is_plausible() {
        // Some container runtimes block `adjtimex`, so a failure is accepted.
        if let Ok(clock) = super::read() {
            assert!((9000..=11_000).contains(&clock.raw.tick), "{clock:?}");
        }
    }
}
