//! Queries about a single process by PID, for data that is not collected for all processes. If the process
//! has exited or access is denied, the functions return `None` or an empty result.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::{field, numbers, variable, Kept, Stat};

/// Reads `/proc/PID/NAME`.
fn read(pid: i32, name: &str) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    let length = open(pid, name)?.all(&mut text)?.len();
    text.truncate(length);
    Ok(text)
}

fn open(pid: i32, name: &str) -> io::Result<Kept> {
    Kept::open(Path::new(&format!("/proc/{pid}/{name}")))
}

/// Parses `/proc/PID/stat` and passes the result to `extract`.
fn stat<T>(pid: i32, read: impl FnOnce(&Stat<'_>) -> Option<T>) -> Option<T> {
    let mut line = Vec::new();
    read(&Stat::parse(open(pid, "stat").ok()?.record(&mut line).ok()?)?)
}

/// Returns the start time of the process in clock ticks since boot.
pub fn start_time(pid: i32) -> Option<u64> {
    stat(pid, |stat| Some(stat.start))
}

/// Returns the name (`comm`) of a running process, or `None` if the process does not exist or is a zombie.
pub fn running_name(pid: i32) -> Option<String> {
    let name = |stat: &Stat<'_>| String::from_utf8_lossy(stat.name).into_owned();
    stat(pid, |stat| stat.is_alive().then(|| name(stat)))
}

/// Returns `true` if the process exists and is not a zombie.
pub fn is_alive(pid: i32) -> bool {
    running_name(pid).is_some()
}

/// Returns `true` if the process no longer exists, or has crashed or exited and is still being torn down by
/// the kernel.
pub fn is_ending(pid: i32) -> bool {
    // A multithreaded process can keep running after its main thread has exited.
    let ends = |stat: &Stat<'_>| stat.threads <= 1 && (stat.is_ending || !stat.is_alive());
    stat(pid, |stat| Some(ends(stat))).unwrap_or(true)
}

/// Returns `true` if the process's cgroup path in any hierarchy has a component called `name`.
pub fn is_in_group(pid: i32, name: &str) -> bool {
    let text = read(pid, "cgroup").unwrap_or_default();
    let mut parts = text.split(|b| matches!(b, b'\n' | b'/'));
    parts.any(|part| part == name.as_bytes())
}

/// Returns an environment variable that the process was started with.
pub fn variable_of(pid: i32, name: &str) -> Option<String> {
    let environment = read(pid, "environ").ok()?;
    String::from_utf8(variable(&environment, name)?.to_vec()).ok()
}

/// Returns the command line as NUL-terminated arguments. The command line is briefly empty during execve(2).
pub fn command_line(pid: i32) -> Option<Vec<u8>> {
    read(pid, "cmdline").ok()
}

/// Returns the path of the process's executable, even if the file has since been deleted or replaced.
pub fn program(pid: i32) -> Option<PathBuf> {
    let path = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    Some(path.to_str()?.trim_end_matches(" (deleted)").into())
}

/// Returns the process's PID in each PID namespace, from the caller's namespace down to the process's own.
pub fn namespace_pids(pid: i32) -> Option<Vec<u64>> {
    let status = read(pid, "status").ok()?;
    Some(numbers(field(&status, "NSpid")?).collect())
}

/// Returns the PIDs of the process's direct children (see proc_pid_task_children(5)).
pub fn children(pid: i32) -> Vec<i32> {
    let text = read(pid, &format!("task/{pid}/children")).unwrap_or_default();
    numbers(&text).filter_map(|pid| pid.try_into().ok()).collect()
}

/// Returns the descriptor numbers of the sockets that the process has open.
pub fn sockets(pid: i32) -> Vec<i32> {
    let found = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let is_socket = |entry: &fs::DirEntry| {
        let link = fs::read_link(entry.path()).unwrap_or_default();
        link.to_string_lossy().starts_with("socket:")
    };
    let numbers = found.filter(is_socket);
    numbers
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Returns the number of open descriptors of the current process. Since Linux 6.2 this is the size of
/// `/proc/self/fd`, which avoids a slow directory listing.
pub fn open_files() -> u64 {
    let dir = "/proc/self/fd";
    match fs::metadata(dir).map_or(0, |about| about.len()) {
        0 => fs::read_dir(dir).map_or(0, Iterator::count) as u64,
        count => count,
    }
}

/// Returns the kernel's boot ID, or an empty string if it is unavailable.
pub fn boot_id() -> String {
    // Cached because every container start needs the boot ID.
    static KNOWN: OnceLock<String> = OnceLock::new();
    if let Some(id) = KNOWN.get() {
        return id.clone();
    }
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    match text.trim() {
        "" => String::new(),
        id => KNOWN.get_or_init(|| id.to_string()).clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_process_is_seen() {
        let me = std::process::id() as i32;
        assert!(start_time(me).unwrap() > 0 && is_alive(me));
        assert!(!boot_id().is_empty() && !is_in_group(me, "no-such-group"));
        assert_eq!((start_time(-1), is_alive(-1)), (None, false));
        assert!(variable_of(me, "PATH").is_some() && variable_of(me, "PAT").is_none());
        assert_eq!(program(me), std::env::current_exe().ok());
        assert_eq!(namespace_pids(me).unwrap().first(), Some(&(me as u64)));
        assert!(!command_line(me).unwrap().is_empty());
        let many: Vec<_> = (0..100).map(|_| fs::File::open("/").unwrap()).collect();
        assert!(open_files() > many.len() as u64);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(sockets(me).contains(&std::os::fd::AsRawFd::as_raw_fd(&listener)));
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let id = child.id() as i32;
        // Check the parent PID instead of `children`, which lists only the children of the main thread.
        let parent = stat(id, |stat| Some(stat.parent)).unwrap();
        assert_eq!(parent, std::process::id());
        child.kill().unwrap();
        assert!(children(id).is_empty());
        child.wait().unwrap();
        assert_eq!(running_name(id), None);
    }
}
