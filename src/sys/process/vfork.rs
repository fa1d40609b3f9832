//! Runs a closure in a child process that shares the parent's memory while the parent waits. This is
//! vfork(2), implemented with clone(2).
//!
//! Copying the page tables and handling copy-on-write faults takes longer than the work that most children do
//! before exec. Only memory is shared. The child has its own descriptors, signal actions, IDs, seccomp
//! filters and resource limits.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr;
use std::sync::atomic::{AtomicU32, Ordering};

use super::dispositions::set_mask;
use super::fork::ensure_default_sigchld;
use super::parent::with_vfork_child_state;
use super::{check_errno, exit_now, pipe, wait, ChildProcess, ChildWaitOptions, NamespaceFlags};

/// Size of the child's stack mapping. Only the pages that the child touches use memory.
const CHILD_STACK_BYTES: usize = 256 << 10;

/// Runs `work` in a child process that shares this process's memory but has its own stack. Returns once the
/// child has called exec or exited. The result of `work` is `None` if the child called exec or was killed.
///
/// `work` starts with all signals blocked and may do anything that a child of [`super::fork()`] may do.
/// Memory that it has not freed before exec leaks in the parent, so store such allocations in a variable
/// owned by the caller. Must be called from a single-threaded process.
///
/// Fails with `EAGAIN` at the process limit, or with `ENOMEM`.
pub fn vfork<T>(work: impl FnOnce() -> T) -> io::Result<(ChildProcess, Option<T>)> {
    let mut job = VforkTask::new(work, None);
    // SAFETY: with `CLONE_VFORK`, the call returns only after the child has called exec or exited.
    let child =
        with_child_stack(|stack| unsafe { clone(stack, &raw mut job, libc::CLONE_VFORK, ptr::null_mut()) })?;
    Ok((child, job.result))
}

/// Runs `work` in a child that shares this process's memory, as [`vfork`] does, and creates new `namespaces`
/// for it.
///
/// The child waits until `prepare` has run in the parent, for example to write the child's ID maps. Parent
/// and child take turns: one is blocked in the kernel while the other runs.
///
/// If clone(2) or `prepare` fails, `work` is not run and no child is left behind.
pub fn vfork_into<T>(
    namespaces: NamespaceFlags,
    prepare: impl FnOnce(i32) -> io::Result<()>,
    work: impl FnOnce() -> T,
) -> io::Result<(ChildProcess, Option<T>)> {
    let (start_read, start_write) = pipe()?;
    let mut job = VforkTask::new(work, Some([start_read.as_raw_fd(), start_write.as_raw_fd()]));
    // The kernel clears this futex word and wakes the parent when the child calls exec or exits.
    let child_shares_memory = AtomicU32::new(1);
    let child = with_child_stack(|stack| {
        let flags = namespaces.bits() as libc::c_int | libc::CLONE_CHILD_CLEARTID;
        // SAFETY: the child only reads from the start pipe until a byte arrives. This closure does not return
        // before the child has stopped using the shared memory.
        let child = unsafe { clone(stack, &raw mut job, flags, child_shares_memory.as_ptr()) }?;
        let started = prepare(child.pid).and_then(|()| Ok(nix::unistd::write(&start_write, b"g")?));
        if started.is_err() {
            // This cannot fail, because the child has not been reaped yet.
            let _ = child.signal(libc::SIGKILL);
        }
        wait_until_cleared(&child_shares_memory);
        match started {
            Ok(_) => Ok(child),
            Err(e) => wait(Some(child.pid), ChildWaitOptions::default()).and(Err(e)),
        }
    })?;
    Ok((child, job.result))
}

/// Allocates a stack and calls `start` to create a child that shares this process's memory. The child must
/// have called exec or exited by the time `start` returns.
fn with_child_stack(start: impl FnOnce(&VforkStack) -> io::Result<ChildProcess>) -> io::Result<ChildProcess> {
    let stack = VforkStack::new(CHILD_STACK_BYTES)?;
    ensure_default_sigchld()?;
    // Block all signals so that none of the parent's handlers runs on the child's stack.
    let old = set_mask(u64::MAX)?;
    let child = with_vfork_child_state(|| start(&stack));
    set_mask(old)?;
    child
}

/// Waits until the futex `word` is zero, without modifying any memory that the running child shares.
///
/// That memory includes `errno`. All signals are blocked, so the futex call fails and sets `errno` only if
/// `word` is already zero.
fn wait_until_cleared(word: &AtomicU32) {
    while word.load(Ordering::Acquire) != 0 {
        let forever = ptr::null::<libc::timespec>();
        // SAFETY: `word` is valid and aligned.
        unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAIT, 1, forever) };
    }
}

/// The closure that a vfork child runs and its result, in memory shared with the parent.
struct VforkTask<F, T> {
    /// Read and write ends of a pipe. If set, the child waits for one byte before it runs `work`.
    start_pipe: Option<[libc::c_int; 2]>,
    work: Option<F>,
    result: Option<T>,
}

impl<F, T> VforkTask<F, T> {
    fn new(work: F, start_pipe: Option<[libc::c_int; 2]>) -> Self {
        VforkTask {
            start_pipe,
            work: Some(work),
            result: None,
        }
    }
}

/// Creates a child that shares this process's memory and runs `job` on `stack`.
///
/// SAFETY: the caller must keep `stack`, `job` and `cleared` valid until the child has called exec or exited,
/// and must not run while the child is working.
unsafe fn clone<F: FnOnce() -> T, T>(
    stack: &VforkStack,
    job: *mut VforkTask<F, T>,
    flags: libc::c_int,
    cleared: *mut u32,
) -> io::Result<ChildProcess> {
    let mut pidfd: libc::c_int = -1;
    let flags = flags | libc::CLONE_VM | libc::CLONE_PIDFD | libc::SIGCHLD;
    let no_tls = ptr::null_mut::<libc::c_void>();
    // SAFETY: the stack is aligned and grows down from its top. The kernel writes the new descriptor to
    // `pidfd`. The caller keeps `stack`, `job` and `cleared` valid, and does not run while the child is
    // working.
    let pid = unsafe {
        libc::clone(
            child_main::<F, T>,
            stack.top(),
            flags,
            job.cast(),
            &raw mut pidfd,
            no_tls,
            cleared,
        )
    };
    match pid {
        -1 => Err(io::Error::last_os_error()),
        pid => Ok(ChildProcess {
            pid,
            // SAFETY: kernels that support `CLONE_PIDFD` (Linux 5.2) have stored a new descriptor that has no
            // other owner.
            pidfd: (pidfd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(pidfd) }),
        }),
    }
}

/// Entry point of the child process.
extern "C" fn child_main<F: FnOnce() -> T, T>(job: *mut libc::c_void) -> libc::c_int {
    // SAFETY: `clone` passes a `VforkTask<F, T>` that outlives this function, and the parent does not access
    // it in the meantime.
    let job = unsafe { &mut *job.cast::<VforkTask<F, T>>() };
    if job.start_pipe.is_none_or(wait_for_start) {
        job.result = job.work.take().map(|work| work());
    }
    exit_now(127)
}

/// Blocks until the parent writes a byte to the start pipe. Returns `false` if the parent has died.
///
/// The parent runs concurrently and shares `errno` with the child, so none of these calls may fail.
fn wait_for_start([read_fd, write_fd]: [libc::c_int; 2]) -> bool {
    let mut byte = 0u8;
    // SAFETY: the descriptors are the child's own copies, and `byte` has space for one byte.
    unsafe {
        libc::syscall(libc::SYS_close, write_fd);
        let read = libc::syscall(libc::SYS_read, read_fd, &raw mut byte, 1usize);
        libc::syscall(libc::SYS_close, read_fd);
        read == 1
    }
}

/// Size of the inaccessible guard region at the low end of the stack. This is a multiple of every page size.
const STACK_GUARD_BYTES: usize = 64 << 10;

/// A memory-mapped stack for a vfork child, with a guard region at its low end.
struct VforkStack {
    start: *mut libc::c_void,
    size: usize,
}

impl VforkStack {
    /// Maps a stack of `size` bytes. Only the pages that are touched use memory.
    fn new(size: usize) -> io::Result<VforkStack> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_STACK;
        // SAFETY: this creates a new mapping at an address chosen by the kernel.
        let start = unsafe { libc::mmap(ptr::null_mut(), size, libc::PROT_NONE, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let stack = VforkStack { start, size };
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the range lies within the new mapping, which is not in use yet.
        check_errno(unsafe {
            libc::mprotect(
                start.byte_add(STACK_GUARD_BYTES),
                size - STACK_GUARD_BYTES,
                access,
            )
        })?;
        Ok(stack)
    }

    /// Returns the initial stack pointer. The stack grows down, so this is the end of the mapping, which is
    /// suitably aligned for every architecture.
    fn top(&self) -> *mut libc::c_void {
        // SAFETY: the offset points to the end of the mapping.
        unsafe { self.start.byte_add(self.size) }
    }
}

impl Drop for VforkStack {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping, and no process is running on it any more.
        unsafe { libc::munmap(self.start, self.size) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::process::{ChildWaitStatus, PreparedExecveArgs};
    use std::path::Path;

    fn status(child: &ChildProcess) -> ChildWaitStatus {
        wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap()
            .1
    }

    #[test]
    fn returns_child_result_and_does_not_share_descriptors() {
        let file = std::fs::File::open("/dev/null").unwrap();
        let (child, result) = vfork(|| {
            nix::unistd::close(std::os::fd::AsRawFd::as_raw_fd(&file)).unwrap();
            format!("{} was here", "child")
        })
        .unwrap();
        assert_eq!(result.as_deref(), Some("child was here"));
        assert!(file.metadata().is_ok() && child.pidfd.is_some());
        assert_eq!(status(&child), ChildWaitStatus::Exited(127));
    }

    #[test]
    fn child_runs_only_after_prepare_succeeds() {
        let prepared = std::cell::Cell::new(0);
        let prepare = |pid| {
            std::thread::sleep(std::time::Duration::from_millis(20));
            prepared.set(pid);
            Ok(())
        };
        let work = || {
            std::thread::sleep(std::time::Duration::from_millis(20));
            prepared.get()
        };
        let (child, seen) = vfork_into(NamespaceFlags::empty(), prepare, work).unwrap();
        assert_eq!(
            (seen, status(&child)),
            (Some(child.pid), ChildWaitStatus::Exited(127))
        );
        let failing_prepare = |pid| {
            prepared.set(pid);
            Err(io::Error::other("no"))
        };
        let e = vfork_into(NamespaceFlags::empty(), failing_prepare, || prepared.set(0)).unwrap_err();
        assert_eq!(e.to_string(), "no");
        assert!(prepared.get() > 0 && !Path::new(&format!("/proc/{}", prepared.get())).exists());
    }

    #[test]
    fn child_execs_with_arguments_owned_by_parent() {
        let mut prepared_exec = None;
        let (child, exec_error) = vfork(|| {
            let argv = ["sh", "-c", "exit $CODE"].map(Into::into);
            let env = [("CODE".into(), "5".into())];
            match PreparedExecveArgs::new(Path::new("/bin/sh"), &argv, &env) {
                Ok(program) => prepared_exec.insert(program).exec(),
                Err(e) => e,
            }
        })
        .unwrap();
        assert!(exec_error.is_none() && prepared_exec.is_some());
        assert_eq!(status(&child), ChildWaitStatus::Exited(5));
    }
}
