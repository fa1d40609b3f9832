//! Reads information about a single process from `/proc/PID`. If the process has exited or access is denied,
//! the functions return `None` or an empty result.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::{OpenProcFile, ProcPidStatFields, find_env_var, find_field, parse_numbers};

/// Reads `/proc/PID/NAME`.
fn read(pid: i32, name: &str) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    let length = open(pid, name)?.read_all(&mut text)?.len();
    text.truncate(length);
    Ok(text)
}

fn open(pid: i32, name: &str) -> io::Result<OpenProcFile> {
    OpenProcFile::open(Path::new(&format!("/proc/{pid}/{name}")))
}

/// Parses `/proc/PID/stat` and passes the result to `extract`.
fn with_stat<T>(pid: i32, extract: impl FnOnce(&ProcPidStatFields<'_>) -> Option<T>) -> Option<T> {
    let mut line = Vec::new();
    extract(&ProcPidStatFields::parse(
        open(pid, "stat").ok()?.read_record(&mut line).ok()?,
    )?)
}

/// Returns the start time of the process in clock ticks since boot.
pub fn start_time(pid: i32) -> Option<u64> {
    with_stat(pid, |stat| Some(stat.start_ticks))
}

/// Returns the PID of the process's parent.
pub fn parent_of(pid: i32) -> Option<u32> {
    with_stat(pid, |stat| Some(stat.parent_pid))
}

/// Returns the name (`comm`) of a running process, or `None` if the process does not exist or is a zombie.
pub fn running_name(pid: i32) -> Option<String> {
    let name = |stat: &ProcPidStatFields<'_>| String::from_utf8_lossy(stat.name).into_owned();
    with_stat(pid, |stat| stat.is_alive().then(|| name(stat)))
}

/// If a blocked or stopped process has not received its pending `signal`, returns its number of voluntary context
/// switches. The same number at a later time shows that the process has not run since.
pub fn switches_while_signal_pending(pid: i32, signal: i32) -> Option<u64> {
    let status = read(pid, "status").ok()?;
    let field = |name| std::str::from_utf8(find_field(&status, name)?).ok();
    let is_pending = u128::from_str_radix(field("ShdPnd")?, 16).ok()? & (1 << (signal - 1)) != 0;
    let is_runnable = field("State")?.starts_with('R');
    let switches = field("voluntary_ctxt_switches")?.parse().ok();
    switches.filter(|_| is_pending && !is_runnable)
}

/// Returns `true` if the process exists and is not a zombie.
pub fn is_alive(pid: i32) -> bool {
    running_name(pid).is_some()
}

/// Returns `true` if the process no longer exists, or has crashed or exited and is still being torn down by
/// the kernel.
pub fn is_exiting(pid: i32) -> bool {
    // A multithreaded process can keep running after its main thread has exited.
    let exiting = |stat: &ProcPidStatFields<'_>| stat.threads <= 1 && (stat.is_exiting || !stat.is_alive());
    with_stat(pid, |stat| Some(exiting(stat))).unwrap_or(true)
}

/// Returns `true` if the process's cgroup path in any hierarchy has a component called `name`.
pub fn is_in_cgroup(pid: i32, name: &str) -> bool {
    let text = read(pid, "cgroup").unwrap_or_default();
    let mut parts = text.split(|b| matches!(b, b'\n' | b'/'));
    parts.any(|part| part == name.as_bytes())
}

/// Returns an environment variable that the process was started with.
pub fn env_var(pid: i32, name: &str) -> Option<String> {
    let environment = read(pid, "environ").ok()?;
    String::from_utf8(find_env_var(&environment, name)?.to_vec()).ok()
}

/// Returns the command line as NUL-terminated arguments. The command line is briefly empty during execve(2).
pub fn command_line(pid: i32) -> Option<Vec<u8>> {
    read(pid, "cmdline").ok()
}

/// Returns the path of the process's executable, even if the file has since been deleted or replaced.
pub fn executable_path(pid: i32) -> Option<PathBuf> {
    let path = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    Some(path.to_str()?.trim_end_matches(" (deleted)").into())
}

/// Returns the process's PID in each PID namespace, from the caller's namespace down to the process's own.
pub fn namespace_pids(pid: i32) -> Option<Vec<u64>> {
    let status = read(pid, "status").ok()?;
    Some(parse_numbers(find_field(&status, "NSpid")?).collect())
}

/// Returns the PIDs of the process's direct children (see proc_pid_task_children(5)).
pub fn children(pid: i32) -> Vec<i32> {
    let text = read(pid, &format!("task/{pid}/children")).unwrap_or_default();
    parse_numbers(&text)
        .filter_map(|pid| pid.try_into().ok())
        .collect()
}

/// Returns the descriptor numbers of the sockets that the process has open.
pub fn socket_fds(pid: i32) -> Vec<i32> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let is_socket = |entry: &fs::DirEntry| {
        let link = fs::read_link(entry.path()).unwrap_or_default();
        link.to_string_lossy().starts_with("socket:")
    };
    let socket_entries = entries.filter(is_socket);
    socket_entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Returns the number of open descriptors of the current process. Since Linux 6.2, stat(2) reports this
/// number as the size of `/proc/self/fd`, which avoids a slow directory listing.
pub fn open_fd_count() -> u64 {
    let dir = "/proc/self/fd";
    match fs::metadata(dir).map_or(0, |metadata| metadata.len()) {
        0 => fs::read_dir(dir).map_or(0, Iterator::count) as u64,
        count => count,
    }
}

/// Returns the kernel's boot ID, or an empty string if it is unavailable.
pub fn boot_id() -> String {
    // Cached because every container start needs the boot ID.
    static BOOT_ID: OnceLock<String> = OnceLock::new();
    if let Some(id) = BOOT_ID.get() {
        return id.clone();
    }
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    match text.trim() {
        "" => String::new(),
        id => BOOT_ID.get_or_init(|| id.to_string()).clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_own_process() {
        let me = std::process::id() as i32;
        assert!(start_time(me).unwrap() > 0 && is_alive(me));
        assert!(!boot_id().is_empty() && !is_in_cgroup(me, "no-such-group"));
        assert_eq!((start_time(-1), is_alive(-1)), (None, false));
        assert!(env_var(me, "PATH").is_some() && env_var(me, "PAT").is_none());
        assert_eq!(executable_path(me), std::env::current_exe().ok());
        assert_eq!(namespace_pids(me).unwrap().first(), Some(&(me as u64)));
        assert!(!command_line(me).unwrap().is_empty());
        let many: Vec<_> = (0..100).map(|_| fs::File::open("/").unwrap()).collect();
        assert!(open_fd_count() > many.len() as u64);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(socket_fds(me).contains(&std::os::fd::AsRawFd::as_raw_fd(&listener)));
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let id = child.id() as i32;
        // Check the child's parent PID instead of calling `children`. That function lists only the children
        // of the main thread, and tests run on other threads.
        let parent = with_stat(id, |stat| Some(stat.parent_pid)).unwrap();
        assert_eq!(parent, std::process::id());
        child.kill().unwrap();
        assert!(children(id).is_empty());
        child.wait().unwrap();
        assert_eq!(running_name(id), None);
    }
}
