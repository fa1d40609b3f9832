//! Work done by a new process in our memory, while we wait: vfork(2) by clone(2).
//!
//! Copying the page tables of a process, and then each page that one of the two writes to, takes longer than
//! what most children do before they execute a program. Nothing but the memory is shared: descriptors, signal
//! actions, ids, filters and limits of the child are its own.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr;
use std::sync::atomic::{AtomicU32, Ordering};

use super::dispositions::set_mask;
use super::fork::keep_children;
use super::parent::lend_to_child;
use super::{check, exit_now, pipe, wait, Child, Namespaces, WaitOptions};

/// Address space for the stack of the child, bytes; only what it touches becomes memory.
const STACK: usize = 256 << 10;

/// Runs `work` in a new process on a stack of its own. Returns once that has executed a program, or has
/// ended: then with what `work` returned, unless it was killed.
///
/// `work` may do everything that a child made by [`super::fork()`] may. But what it allocates and does not
/// free before it executes a program is lost to us, so that it belongs into a place of the caller's. It
/// begins with all signals blocked. Must be called from a single-threaded process.
///
/// Errors: EAGAIN (process limit), ENOMEM.
pub fn vfork<T>(work: impl FnOnce() -> T) -> io::Result<(Child, Option<T>)> {
    let mut job = Job::new(work, None);
    // SAFETY: with CLONE_VFORK the call returns when the child has its own memory or is gone.
    let child = lend(|stack| unsafe { clone(stack, &raw mut job, libc::CLONE_VFORK, ptr::null_mut()) })?;
    Ok((child, job.result))
}

/// [`vfork`] into new namespaces, for a child that must wait until `prepare` has done something to it from outside, such as writing its
/// id maps. The two take turns: one waits in the kernel while the other runs.
///
/// Errors: those of clone(2) and of `prepare`; there is no child then, and `work` has not begun.
pub fn vfork_into<T>(
    namespaces: Namespaces,
    prepare: impl FnOnce(i32) -> io::Result<()>,
    work: impl FnOnce() -> T,
) -> io::Result<(Child, Option<T>)> {
    let (gate, opener) = pipe()?;
    let mut job = Job::new(work, Some([gate.as_raw_fd(), opener.as_raw_fd()]));
    // The kernel clears it and wakes us when the child leaves our memory, by exec or by its end.
    let is_here = AtomicU32::new(1);
    let child = lend(|stack| {
        let flags = namespaces.bits() as libc::c_int | libc::CLONE_CHILD_CLEARTID;
        // SAFETY: until a byte arrives the child only reads its gate, and nothing returns below before it has left.
        let child = unsafe { clone(stack, &raw mut job, flags, is_here.as_ptr()) }?;
        let begun = prepare(child.pid).and_then(|()| Ok(nix::unistd::write(&opener, b"g")?));
        if begun.is_err() {
            // It is our child and was not waited for, so that this cannot fail.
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

/// Lets `start` make a child that uses our memory; that must have left it when `start` returns.
fn lend(start: impl FnOnce(&Stack) -> io::Result<Child>) -> io::Result<Child> {
    let stack = Stack::new(STACK)?;
    keep_children()?;
    // No handler of ours may run on the child's stack.
    let old = set_mask(u64::MAX)?;
    let child = lend_to_child(|| start(&stack));
    set_mask(old)?;
    child
}

/// Touches nothing that the child uses: with all signals blocked the call sets `errno` only when the word is 0 already.
fn wait_until_cleared(word: &AtomicU32) {
    while word.load(Ordering::Acquire) != 0 {
        let forever = ptr::null::<libc::timespec>();
        // SAFETY: the word is alive and aligned.
        unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAIT, 1, forever) };
    }
}

/// What both sides see.
struct Job<F, T> {
    /// Both ends of a pipe: the work begins when a byte comes.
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

/// SAFETY: the caller keeps stack, job and `cleared` alive until the child has its own memory or is gone, and does nothing while it works.
unsafe fn clone<F: FnOnce() -> T, T>(
    stack: &Stack,
    job: *mut Job<F, T>,
    flags: libc::c_int,
    cleared: *mut u32,
) -> io::Result<Child> {
    let mut pidfd: libc::c_int = -1;
    let flags = flags | libc::CLONE_VM | libc::CLONE_PIDFD | libc::SIGCHLD;
    let no_tls = ptr::null_mut::<libc::c_void>();
    // SAFETY: the stack is aligned and grows down from its end; the rest is up to the caller. The kernel writes the number of the pidfd.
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
            // SAFETY: kernels that know CLONE_PIDFD (5.2) have stored a new descriptor that has no other
            // owner.
            pidfd: (pidfd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(pidfd) }),
        }),
    }
}

/// The child.
extern "C" fn child<F: FnOnce() -> T, T>(job: *mut libc::c_void) -> libc::c_int {
    // SAFETY: `clone` passes a job of these types that outlives this function, and does not touch it
    // meanwhile.
    let job = unsafe { &mut *job.cast::<Job<F, T>>() };
    if job.gate.is_none_or(pass) {
        job.result = job.work.take().map(|work| work());
    }
    exit_now(127)
}

/// Waits at the gate, while the parent runs: none of these calls fails, which would set the `errno` of both. False: the parent has died.
fn pass([gate, opener]: [libc::c_int; 2]) -> bool {
    let mut byte = 0u8;
    // SAFETY: the child's own copies of the descriptors, and room for one byte.
    unsafe {
        libc::syscall(libc::SYS_close, opener);
        let read = libc::syscall(libc::SYS_read, gate, &raw mut byte, 1usize);
        libc::syscall(libc::SYS_close, gate);
        read == 1
    }
}

/// At the lower end, never accessible, bytes: a multiple of every page size.
const GUARD: usize = 64 << 10;

/// A stack of its own, with a guard below.
struct Stack {
    start: *mut libc::c_void,
    size: usize,
}

impl Stack {
    /// Address space, bytes; only what is touched becomes memory.
    fn new(size: usize) -> io::Result<Stack> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_STACK;
        // SAFETY: a new mapping wherever the kernel likes.
        let start = unsafe { libc::mmap(ptr::null_mut(), size, libc::PROT_NONE, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let stack = Stack { start, size };
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: a part of the mapping just made, which is not used yet.
        check(unsafe { libc::mprotect(start.byte_add(GUARD), size - GUARD, access) })?;
        Ok(stack)
    }

    /// Where it begins, for it grows down; aligned as every architecture wants it.
    fn top(&self) -> *mut libc::c_void {
        // SAFETY: the end of the mapping.
        unsafe { self.start.byte_add(self.size) }
    }
}

impl Drop for Stack {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours, and no process runs on it any more.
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
