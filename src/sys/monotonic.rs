//! Monotonic time as plain integers, from clock_gettime(2). The values stay valid across exec and can be
//! compared between processes.

use std::sync::atomic::{AtomicI32, Ordering::Relaxed};

/// The clock that `millis` and `micros` read.
static CLOCK: AtomicI32 = AtomicI32::new(libc::CLOCK_MONOTONIC);

/// Switches this process to `CLOCK_BOOTTIME`, so that time spent in system suspend is counted. Call this
/// before taking the first timestamp.
///
/// Use this in programs that report the age of events, or that communicate with other hosts, which keep
/// running while this host is suspended. Do not use it for timeouts on local processes, because they are
/// suspended too.
pub fn include_suspend_time() {
    CLOCK.store(libc::CLOCK_BOOTTIME, Relaxed);
}

/// Returns the monotonic time in milliseconds, from `CLOCK_MONOTONIC` unless `include_suspend_time` was
/// called. Returns 0 if the clock cannot be read, which does not happen in practice.
pub fn millis() -> u64 {
    micros() / 1000
}

/// Returns the monotonic time in microseconds, from the same clock as [`millis`].
pub fn micros() -> u64 {
    read_micros(CLOCK.load(Relaxed))
}

/// Returns the milliseconds since boot, including suspend. The kernel uses this clock for process start
/// times.
pub fn boot_time_millis() -> u64 {
    read_micros(libc::CLOCK_BOOTTIME) / 1000
}

/// Returns the CPU time used by the current thread in milliseconds.
pub fn thread_cpu_millis() -> u64 {
    read_micros(libc::CLOCK_THREAD_CPUTIME_ID) / 1000
}

/// Returns the value of `clock` in microseconds, or 0 on failure.
fn read_micros(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is valid for writes.
    if unsafe { libc::clock_gettime(clock, &mut time) } != 0 {
        return 0;
    }
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

#[cfg(test)]
mod tests {
    #[test]
    fn clock_advances() {
        let before = super::millis();
        std::thread::sleep(std::time::Duration::from_millis(5));
        let after = super::millis();
        assert!(
            before > 0 && (before + 4..before + 5000).contains(&after),
            "{before} {after}"
        );
    }

    /// Simulates a suspend with a time namespace, which advances `CLOCK_BOOTTIME` but not `CLOCK_MONOTONIC`.
    #[test]
    fn suspend_time_counts_only_when_enabled() {
        use nix::sched::{CloneFlags, setns, unshare};

        use crate::process::{ChildWaitOptions, ForkParentOrChild, NamespaceFlags, exit_now, fork, wait};
        let simulate_suspend = || {
            let time = CloneFlags::from_bits_retain(libc::CLONE_NEWTIME);
            unshare(time | CloneFlags::CLONE_NEWUSER).ok()?;
            std::fs::write("/proc/self/timens_offsets", "boottime 36000 0").ok()?;
            setns(std::fs::File::open("/proc/self/ns/time_for_children").ok()?, time).ok()
        };
        let (read, write) = crate::process::pipe().unwrap();
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
            let before = (super::millis(), super::boot_time_millis());
            if simulate_suspend().is_some() {
                let without_suspend = super::millis() - before.0;
                super::include_suspend_time();
                let hours = [without_suspend, super::millis().saturating_sub(before.1)]
                    .map(|time| (time / 3_600_000) as u8);
                let _ = nix::unistd::write(&write, &hours);
            }
            exit_now(0)
        };
        drop(write);
        let mut hours = [0; 2];
        let length = nix::unistd::read(&read, &mut hours).unwrap();
        wait(Some(child.pid), ChildWaitOptions::default()).unwrap();
        match length {
            0 => crate::testing::skip("needs root and time namespaces"),
            _ => assert_eq!(hours, [0, 10]),
        }
    }

    #[test]
    fn thread_cpu_time_advances_while_busy() {
        let before = super::thread_cpu_millis();
        std::thread::sleep(std::time::Duration::from_millis(20));
        let start = super::millis();
        while super::thread_cpu_millis() < before + 10 {
            assert!(super::millis() < start + 60_000);
        }
        assert!(super::thread_cpu_millis() >= before + 10);
    }
}
