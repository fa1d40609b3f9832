//! Creates a child that shares the parent's memory until it calls exec. This is vfork(2), implemented with
//! clone(2). Copying the page tables for a fork takes longer than the work that precedes most execs.
//!
//! The child runs only [`PreparedExecPlan::run`] and never code supplied by a caller. It writes to nothing but
//! its own stack, `errno` and a few atomic integers, so the parent's memory is consistent wherever the child
//! is killed. Descriptors, signal actions and IDs are not shared.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr;
use std::sync::atomic::{AtomicU32, Ordering};

use super::dispositions::set_mask;
use super::exec_plan::PreparedExecPlan;
use super::fork::ensure_default_sigchld;
use super::{ChildProcess, ChildWaitOptions, check_errno, exit_now, pipe, wait};
use crate::descriptors::set_non_dumpable;
use crate::namespace::{IdMapWriteMethod, UserNamespaceIdMap, write_maps};

/// Size of the child's stack mapping. Only the pages that the child touches use memory.
const CHILD_STACK_BYTES: usize = 256 << 10;

/// Runs `plan` in a new child. Returns once the child has called exec or exited.
pub(super) fn vfork(plan: &PreparedExecPlan<'_>) -> io::Result<ChildProcess> {
    let task = VforkTask {
        start_pipe: None,
        plan,
    };
    // SAFETY: with `CLONE_VFORK`, the call returns only after the child has called exec or exited.
    with_child_stack(|stack| unsafe { clone(stack, &task, libc::CLONE_VFORK, ptr::null_mut()) })
}

/// Runs `plan` as [`vfork`] does, in new user and mount namespaces with the ID maps `uid` and `gid`. Makes
/// both processes non-dumpable.
///
/// After an error, the plan has not started and no child is left behind.
pub(super) fn vfork_into_namespaces(
    plan: &PreparedExecPlan<'_>,
    uid: &UserNamespaceIdMap,
    gid: &UserNamespaceIdMap,
) -> io::Result<ChildProcess> {
    let (start_read, start_write) = pipe()?;
    let task = VforkTask {
        start_pipe: Some([start_read.as_raw_fd(), start_write.as_raw_fd()]),
        plan,
    };
    // The kernel clears this futex word and wakes the parent when the child calls exec or exits.
    let child_shares_memory = AtomicU32::new(1);
    with_child_stack(|stack| {
        let flags = libc::CLONE_NEWUSER | libc::CLONE_NEWNS | libc::CLONE_CHILD_CLEARTID;
        // SAFETY: the child only reads from the start pipe until a byte arrives. Nothing below returns or
        // panics before `wait_until_cleared` has seen that the child no longer uses the shared memory.
        let child = unsafe { clone(stack, &task, flags, child_shares_memory.as_ptr()) }?;
        // The child shares the dumpable flag, and the `/proc` files of a non-dumpable process belong to the
        // host's root. The maps must therefore be written first.
        let started = write_maps(child.pid, uid, gid, &IdMapWriteMethod::Direct)
            .and_then(|()| set_non_dumpable())
            .and_then(|()| Ok(nix::unistd::write(&start_write, b"g")?));
        if started.is_err() {
            // This cannot fail, because the child has not been reaped yet.
            let _ = child.signal(libc::SIGKILL);
        }
        wait_until_cleared(&child_shares_memory);
        match started {
            Ok(_) => Ok(child),
            Err(e) => wait(Some(child.pid), ChildWaitOptions::default()).and(Err(e)),
        }
    })
}

/// Allocates a stack and calls `start` to create a child that shares this process's memory. The child must
/// have called exec or exited by the time `start` returns.
fn with_child_stack(start: impl FnOnce(&VforkStack) -> io::Result<ChildProcess>) -> io::Result<ChildProcess> {
    let stack = VforkStack::new(CHILD_STACK_BYTES)?;
    ensure_default_sigchld()?;
    // Block all signals so that none of the parent's handlers runs on the child's stack.
    let old = set_mask(u64::MAX)?;
    let child = start(&stack);
    set_mask(old)?;
    child
}

/// Waits until the futex `word` is zero. The running child shares this process's memory, so this function
/// must not modify any of it, not even `errno`.
///
/// All signals are blocked, so the futex call can fail and set `errno` only if `word` is already zero. The
/// child has then stopped using the memory.
fn wait_until_cleared(word: &AtomicU32) {
    while word.load(Ordering::Acquire) != 0 {
        let forever = ptr::null::<libc::timespec>();
        // SAFETY: `word` is valid and aligned.
        unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAIT, 1, forever) };
    }
}

/// The argument of `child_main`.
struct VforkTask<'a> {
    /// Read and write ends of a pipe. If set, the child waits for one byte before it runs `plan`.
    start_pipe: Option<[libc::c_int; 2]>,
    plan: &'a PreparedExecPlan<'a>,
}

/// Creates a child that shares this process's memory and runs `task` on `stack`.
///
/// SAFETY: the caller must keep `stack`, `task` and `cleared` valid until the child has called exec or exited.
/// The child shares the calling thread's `errno`, so that thread must be blocked while the plan runs.
unsafe fn clone(
    stack: &VforkStack,
    task: &VforkTask<'_>,
    flags: libc::c_int,
    cleared: *mut u32,
) -> io::Result<ChildProcess> {
    let mut pidfd: libc::c_int = -1;
    let flags = flags | libc::CLONE_VM | libc::CLONE_PIDFD | libc::SIGCHLD;
    let no_tls = ptr::null_mut::<libc::c_void>();
    // SAFETY: the stack is aligned and grows down from its top. The kernel writes the new descriptor to
    // `pidfd`. The caller keeps `stack`, `task` and `cleared` valid, and does not run while the child is
    // working.
    let pid = unsafe {
        libc::clone(
            child_main,
            stack.top(),
            flags,
            ptr::from_ref(task).cast_mut().cast(),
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
extern "C" fn child_main(task: *mut libc::c_void) -> libc::c_int {
    // SAFETY: `clone` passes a shared reference to a `VforkTask` that outlives this function.
    let task = unsafe { &*task.cast::<VforkTask<'_>>() };
    if task.start_pipe.is_none_or(wait_for_start) {
        task.plan.run();
    }
    exit_now(127)
}

/// Blocks the child until the parent writes a byte to the pipe. Returns `false` if the parent has died.
///
/// The parent runs concurrently and shares `errno` with the child. None of the system calls in this function
/// may fail, because that would overwrite the parent's `errno`.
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
