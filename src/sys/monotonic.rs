//! Time that never goes back, as numbers that survive an exec and mean the same in every process
//! (clock_gettime(2)).

use std::sync::atomic::{AtomicI32, Ordering::Relaxed};

/// The clock of this process.
static CLOCK: AtomicI32 = AtomicI32::new(libc::CLOCK_MONOTONIC);

/// From now on the time in which the machine is suspended counts, too. That is for programs that tell how long ago something was,
/// or whose peers go on meanwhile; not for those that give a process some time, which sleeps with them. To be called before the
/// first moment is taken.
pub fn count_sleep() {
    CLOCK.store(libc::CLOCK_BOOTTIME, Relaxed);
}

/// Milliseconds of `CLOCK_MONOTONIC`, or see [`count_sleep`]; 0 when the kernel has none, which does not happen.
pub fn millis() -> u64 {
    micros() / 1000
}

/// Microseconds of the same clock.
pub fn micros() -> u64 {
    read(CLOCK.load(Relaxed))
}

/// Milliseconds since the machine was started, by which the kernel tells when processes were.
pub fn millis_with_sleep() -> u64 {
    read(libc::CLOCK_BOOTTIME) / 1000
}

/// Milliseconds of processor time that this thread has used.
pub fn processor_millis() -> u64 {
    read(libc::CLOCK_THREAD_CPUTIME_ID) / 1000
}

/// Microseconds.
fn read(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: a writable timespec.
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

    /// A time namespace moves the one clock without the other, as a night asleep does.
    #[test]
    fn sleep_counts_for_those_who_want_it() {
        use crate::sys::process::{exit_now, fork, wait, Fork, Namespaces, WaitOptions};
        use nix::sched::{setns, unshare, CloneFlags};
        let sleep = || {
            let time = CloneFlags::from_bits_retain(libc::CLONE_NEWTIME);
            unshare(time | CloneFlags::CLONE_NEWUSER).ok()?;
            std::fs::write("/proc/self/timens_offsets", "boottime 36000 0").ok()?;
            setns(std::fs::File::open("/proc/self/ns/time_for_children").ok()?, time).ok()
        };
        let (read, write) = crate::sys::process::pipe().unwrap();
        let Fork::Parent(child) = fork(Namespaces::empty()).unwrap() else {
            let before = (super::millis(), super::millis_with_sleep());
            if sleep().is_some() {
                let usual = super::millis() - before.0;
                super::count_sleep();
                let hours =
                    [usual, super::millis().saturating_sub(before.1)].map(|time| (time / 3_600_000) as u8);
                let _ = nix::unistd::write(&write, &hours);
            }
            exit_now(0)
        };
        drop(write);
        let mut hours = [0; 2];
        let length = nix::unistd::read(&read, &mut hours).unwrap();
        wait(Some(child.pid), WaitOptions::default()).unwrap();
        match length {
            0 => crate::skip::skip("needs root and time namespaces"),
            _ => assert_eq!(hours, [0, 10]),
        }
    }

    #[test]
    fn waiting_uses_no_processor() {
        let before = super::processor_millis();
        std::thread::sleep(std::time::Duration::from_millis(20));
        let start = super::millis();
        while super::processor_millis() < before + 10 {
            assert!(super::millis() < start + 60_000);
        }
        assert!(super::processor_millis() >= before + 10);
    }
}
