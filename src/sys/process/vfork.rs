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
use super::fork::keep_children;
use super::parent::lend_to_child;
use super::{check, exit_now, pipe, wait, Child, Namespaces, WaitOptions};

/// Size of the child's stack mapping. Only the pages that the child touches use memory.
const STACK: usize = 256 << 10;

/// Runs `work` in a child process that shares this process's memory but has its own stack. Returns once the
/// child has called exec or exited. The result of `work` is `None` if the child called exec or was killed.
///
/// `work` starts with all signals blocked and may do anything that a child of [`super::fork()`] may do.
/// Memory that it has not freed before exec leaks in the parent, so store such allocations in a variable
/// owned by the caller. Must be called from a single-threaded process.
///
/// Fails with `EAGAIN` at the process limit, or with `ENOMEM`.
pub fn vfork<T>(work: impl FnOnce() -> T) -> io::Result<(Child, Option<T>)> {
    let mut job = Job::new(work, None);
    // SAFETY: with `CLONE_VFORK`, the call returns only after the child has called exec or exited.
    let child = lend(|stack| unsafe { clone(stack, &raw mut job, libc::CLONE_VFORK, ptr::null_mut()) })?;
    Ok((child, job.result))
}

/// Like [`vfork`], but creates new namespaces and holds the child until `prepare` has run in the parent, for
/// example to write the child's ID maps. Parent and child take turns: one is blocked in the kernel while the
/// other runs.
///
/// If clone(2) or `prepare` fails, `work` is not run and no child is left behind.
pub fn vfork_into<T>(
    namespaces: Namespaces,
    prepare: impl FnOnce(i32) -> io::Result<()>,
    work: impl FnOnce() -> T,
) -> io::Result<(Child, Option<T>)> {
    let (gate, opener) = pipe()?;
    let mut job = Job::new(work, Some([gate.as_raw_fd(), opener.as_raw_fd()]));
    // The kernel clears this futex word and wakes the parent when the child calls exec or exits.
    let is_here = AtomicU32::new(1);
    let child = lend(|stack| {
        let flags = namespaces.bits() as libc::c_int | libc::CLONE_CHILD_CLEARTID;
        // SAFETY: the child only reads from the start pipe until a byte arrives. This closure does not return
        // before the child has stopped using the shared memory.
        let child = unsafe { clone(stack, &raw mut job, flags, is_here.as_ptr()) }?;
        let begun = prepare(child.pid).and_then(|()| Ok(nix::unistd::write(&opener, b"g")?));
        if begun.is_err() {
            // This cannot fail, because the child has not been reaped yet.
            let _ = child.signal(libc::SIGKILL);
        }
        wait_until_cleared(&is_here);
        match begun {
            Ok(_) => Ok(child),
            Err(e) => wait(Some(child.pid), WaitOptions::default()).and(Err(e)),
        }
    })?;
    Ok((child, job.result))
}

/// Allocates a stack and calls `start` to create a child that shares this process's memory. The child must
/// have called exec or exited by the time `start` returns.
fn lend(start: impl FnOnce(&Stack) -> io::Result<Child>) -> io::Result<Child> {
    let stack = Stack::new(STACK)?;
    keep_children()?;
    // Block all signals so that none of the parent's handlers runs on the child's stack.
    let old = set_mask(u64::MAX)?;
    let child = lend_to_child(|| start(&stack));
    set_mask(old)?;
    child
}

/// Waits until the futex `word` is zero, without touching any state shared with the child. With all signals
/// blocked, the call sets `errno` only if the word is already zero.
fn wait_until_cleared(word: &AtomicU32) {
    while word.load(Ordering::Acquire) != 0 {
        let forever = ptr::null::<libc::timespec>();
        // SAFETY: `word` is valid and aligned.
        unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAIT, 1, forever) };
    }
}

/// The closure that a vfork child runs and its result, in memory shared with the parent.
struct Job<F, T> {
    /// Read and write ends of a pipe. If set, the child waits for one byte before it runs `work`.
    gate: Option<[libc::c_int; 2]>,
    work: Option<F>,
    result: Option<T>,
}

impl<F, T> Job<F, T> {
    fn new(work: F, gate: Option<[libc::c_int; 2]>) -> Self {
        Job {
            gate,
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
    stack: &Stack,
    job: *mut Job<F, T>,
    flags: libc::c_int,
    cleared: *mut u32,
) -> io::Result<Child> {
    let mut pidfd: libc::c_int = -1;
    let flags = flags | libc::CLONE_VM | libc::CLONE_PIDFD | libc::SIGCHLD;
    let no_tls = ptr::null_mut::<libc::c_void>();
    // SAFETY: the stack is aligned and grows down from its top. The kernel writes the new descriptor to
    // `pidfd`. The caller guarantees the remaining requirements.
    let pid = unsafe {
        libc::clone(
            child::<F, T>,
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
        pid => Ok(Child {
            pid,
            // SAFETY: kernels that support `CLONE_PIDFD` (Linux 5.2) have stored a new descriptor that has no
            // other owner.
            pidfd: (pidfd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(pidfd) }),
        }),
    }
}

/// Entry point of the child process.
extern "C" fn child<F: FnOnce() -> T, T>(job: *mut libc::c_void) -> libc::c_int {
    // SAFETY: `clone` passes a `VforkTask<F, T>` that outlives this function, and the parent does not access
    // it in the meantime.
    let job = unsafe { &mut *job.cast::<Job<F, T>>() };
    if job.gate.is_none_or(pass) {
        job.result = job.work.take().map(|work| work());
    }
    exit_now(127)
}

/// Blocks until the parent writes a byte to the start pipe. Returns `false` if the parent has died.
///
/// The parent runs concurrently and shares `errno` with the child, so none of these calls may fail.
fn pass([gate, opener]: [libc::c_int; 2]) -> bool {
    let mut byte = 0u8;
    // SAFETY: the descriptors are the child's own copies, and `byte` has space for one byte.
    unsafe {
        libc::syscall(libc::SYS_close, opener);
        let read = libc::syscall(libc::SYS_read, gate, &raw mut byte, 1usize);
        libc::syscall(libc::SYS_close, gate);
        read == 1
    }
}

/// Size of the inaccessible guard region at the low end of the stack. This is a multiple of every page size.
const GUARD: usize = 64 << 10;

/// A memory-mapped stack for a vfork child, with a guard region at its low end.
struct Stack {
    start: *mut libc::c_void,
    size: usize,
}

impl Stack {
    /// Maps a stack of `size` bytes. Only the pages that are touched use memory.
    fn new(size: usize) -> io::Result<Stack> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_STACK;
        // SAFETY: this creates a new mapping at an address chosen by the kernel.
        let start = unsafe { libc::mmap(ptr::null_mut(), size, libc::PROT_NONE, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let stack = Stack { start, size };
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the range lies within the new mapping, which is not in use yet.
        check(unsafe { libc::mprotect(start.byte_add(GUARD), size - GUARD, access) })?;
        Ok(stack)
    }

    /// Returns the initial stack pointer. The stack grows down, so this is the end of the mapping, which is
    /// suitably aligned for every architecture.
    fn top(&self) -> *mut libc::c_void {
        // SAFETY: the offset points to the end of the mapping.
        unsafe { self.start.byte_add(self.size) }
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping, and no process is running on it any more.
        unsafe { libc::munmap(self.start, self.size) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::process::{Program, Status};
    use std::path::Path;

    fn status(child: &Child) -> Status {
        wait(Some(child.pid), WaitOptions::default()).unwrap().unwrap().1
    }

    #[test]
    fn what_the_child_says_arrives_and_its_descriptors_are_its_own() {
        let file = std::fs::File::open("/dev/null").unwrap();
        let (child, said) = vfork(|| {
            nix::unistd::close(std::os::fd::AsRawFd::as_raw_fd(&file)).unwrap();
            format!("{} was here", "child")
        })
        .unwrap();
        assert_eq!(said.as_deref(), Some("child was here"));
        assert!(file.metadata().is_ok() && child.pidfd.is_some());
        assert_eq!(status(&child), Status::Exited(127));
    }

    #[test]
    fn a_child_that_has_to_wait_begins_when_it_is_prepared_or_never() {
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
        let (child, seen) = vfork_into(Namespaces::empty(), prepare, work).unwrap();
        assert_eq!((seen, status(&child)), (Some(child.pid), Status::Exited(127)));
        let refuse = |pid| {
            prepared.set(pid);
            Err(io::Error::other("no"))
        };
        let e = vfork_into(Namespaces::empty(), refuse, || prepared.set(0)).unwrap_err();
        assert_eq!(e.to_string(), "no");
        assert!(prepared.get() > 0 && !Path::new(&format!("/proc/{}", prepared.get())).exists());
    }

    #[test]
    fn a_program_is_executed_and_its_words_are_freed_here() {
        let mut words = None;
        let (child, failed) = vfork(|| {
            let argv = ["sh", "-c", "exit $CODE"].map(Into::into);
            let env = [("CODE".into(), "5".into())];
            match Program::new(Path::new("/bin/sh"), &argv, &env) {
                Ok(program) => words.insert(program).exec(),
                Err(e) => e,
            }
        })
        .unwrap();
        assert!(failed.is_none() && words.is_some());
        assert_eq!(status(&child), Status::Exited(5));
    }
}
