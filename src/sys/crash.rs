//! Crash recovery for a process that must keep running. On a fatal signal, the process re-executes its
//! program.

use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};

use crate::process::check_errno;

/// Signals raised by CPU faults and by abort(3).
const FATAL_SIGNALS: [i32; 5] = [
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGILL,
    libc::SIGABRT,
    libc::SIGFPE,
];
/// Size of the signal handler's alternate stack. It is needed because the crash may be an overflow of the
/// main stack.
const SIGNAL_STACK_BYTES: usize = 64 << 10;
/// Delay before re-executing, so that a crash at startup does not become a busy loop.
const RESTART_DELAY_NS: libc::c_long = 200_000_000;

static HANDLER_PID: AtomicU32 = AtomicU32::new(0);
static PROGRAM: AtomicPtr<libc::c_char> = AtomicPtr::new(ptr::null_mut());
static ARGV: AtomicPtr<*const libc::c_char> = AtomicPtr::new(ptr::null_mut());
static ENV: AtomicPtr<*const libc::c_char> = AtomicPtr::new(ptr::null_mut());

/// Installs handlers that execute `program` with `argv` (including `argv[0]`) and `env` when this process
/// receives a fatal signal. Forked children still terminate as usual. Call this only once, because it leaks a
/// small amount of memory.
///
/// Fails if a string contains a NUL byte, or if sigaction(2) or sigaltstack(2) fails.
pub fn restart_on_fatal_signals(program: &Path, argv: &[OsString], env: &[OsString]) -> io::Result<()> {
    PROGRAM.store(leak_c_string(program.as_os_str())?, Ordering::Relaxed);
    ARGV.store(leak_c_string_array(argv)?, Ordering::Relaxed);
    ENV.store(leak_c_string_array(env)?, Ordering::Relaxed);
    HANDLER_PID.store(std::process::id(), Ordering::SeqCst);
    install_signal_stack()?;
    FATAL_SIGNALS
        .iter()
        .try_for_each(|signal| install_handler(*signal))?;
    // Unblock the fatal signals. If this process has just re-executed itself, it blocked them before calling
    // exec.
    set_fatal_signals_blocked(false)
}

/// Blocks or unblocks the fatal signals.
///
/// After execve(2), the new program has no signal handlers until it installs them. Blocking protects it
/// during that time: a fatal signal sent by another process stays pending until the handlers exist. A CPU
/// fault still terminates the process.
pub fn set_fatal_signals_blocked(blocked: bool) -> io::Result<()> {
    let how = if blocked {
        libc::SIG_BLOCK
    } else {
        libc::SIG_UNBLOCK
    };
    let set = fatal_set();
    // SAFETY: `set` is a valid signal set, and the pointer for the old set may be null.
    check_errno(unsafe { libc::sigprocmask(how, &set, ptr::null_mut()) })
}

fn fatal_set() -> libc::sigset_t {
    // SAFETY: `sigset_t` is plain data and is initialized by sigemptyset(3). All signal numbers are valid.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&mut set);
        for signal in FATAL_SIGNALS {
            libc::sigaddset(&mut set, signal);
        }
        set
    }
}

fn leak_c_string(text: &OsStr) -> io::Result<*mut libc::c_char> {
    Ok(CString::new(text.as_bytes()).map_err(io::Error::from)?.into_raw())
}

fn leak_c_string_array(strings: &[OsString]) -> io::Result<*mut *const libc::c_char> {
    let mut pointers: Vec<*const libc::c_char> = Vec::with_capacity(strings.len() + 1);
    for text in strings {
        pointers.push(leak_c_string(text)?);
    }
    pointers.push(ptr::null());
    Ok(Box::leak(pointers.into_boxed_slice()).as_mut_ptr())
}

fn install_signal_stack() -> io::Result<()> {
    let memory = Box::leak(vec![0u8; SIGNAL_STACK_BYTES].into_boxed_slice());
    let stack = libc::stack_t {
        ss_sp: memory.as_mut_ptr().cast(),
        ss_flags: 0,
        ss_size: SIGNAL_STACK_BYTES,
    };
    // SAFETY: the buffer is `ss_size` bytes long and is never freed.
    check_errno(unsafe { libc::sigaltstack(&stack, ptr::null_mut()) })
}

fn install_handler(signal: i32) -> io::Result<()> {
    let handler: extern "C" fn(libc::c_int) = restart;
    // SAFETY: all zeros is a valid `sigaction`. The handler only makes calls that signal-safety(7) allows.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = handler as libc::sighandler_t;
        // Block the fatal signals while the handler runs. The handler calls exec, and the signals then stay
        // blocked until the new program has installed its own handlers.
        action.sa_mask = fatal_set();
        action.sa_flags = libc::SA_ONSTACK | libc::SA_RESETHAND;
        check_errno(libc::sigaction(signal, &action, ptr::null_mut()))
    }
}

extern "C" fn restart(signal: libc::c_int) {
    let delay = libc::timespec {
        tv_sec: 0,
        tv_nsec: RESTART_DELAY_NS,
    };
    // SAFETY: all calls are async-signal-safe, and the strings and arrays are never freed.
    //
    // The handler returns if it runs in a forked child or if `execve` fails. `SA_RESETHAND` has restored the
    // signal's default action, which then runs.
    unsafe {
        if libc::getpid() as u32 == HANDLER_PID.load(Ordering::SeqCst) {
            libc::nanosleep(&delay, ptr::null_mut());
            libc::execve(
                PROGRAM.load(Ordering::Relaxed),
                ARGV.load(Ordering::Relaxed),
                ENV.load(Ordering::Relaxed),
            );
        }
        libc::raise(signal);
    }
}
