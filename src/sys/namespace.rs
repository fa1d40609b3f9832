//! Creates and enters Linux namespaces, and manages the ID maps of user namespaces (user_namespaces(7)).

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::process::{self, ChildProcess, ChildWaitStatus, HelperProcess, NamespaceFlags};

/// Maximum amount of error output that is read from `newuidmap` and `newgidmap`.
const MAX_HELPER_OUTPUT_BYTES: u64 = 4096;

/// One line of a UID or GID map, which maps `count` consecutive IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct UidGidMapRange {
    /// First ID of the range inside the new namespace.
    pub inside: u32,
    /// First ID of the range in the namespace of the process that writes the map.
    pub outside: u32,
    /// Number of IDs in the range, at least 1.
    pub count: u32,
}

/// The UID or GID map of a user namespace. Its ranges do not overlap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct UserNamespaceIdMap(pub Vec<UidGidMapRange>);

impl UserNamespaceIdMap {
    /// Translates an ID from the parent namespace into this namespace. Returns `None` if it is unmapped.
    pub fn to_inside(&self, outside: u32) -> Option<u32> {
        self.0
            .iter()
            .find_map(|m| translate_id(outside, m.outside, m.inside, m.count))
    }

    /// Translates an ID in this namespace to the parent namespace. Returns `None` if it is unmapped.
    pub fn to_outside(&self, inside: u32) -> Option<u32> {
        self.0
            .iter()
            .find_map(|m| translate_id(inside, m.inside, m.outside, m.count))
    }

    /// Returns the map for a nested namespace in which every ID of this namespace maps to itself.
    pub fn identity(&self) -> UserNamespaceIdMap {
        let same = |m: &UidGidMapRange| UidGidMapRange {
            outside: m.inside,
            ..*m
        };
        UserNamespaceIdMap(self.0.iter().map(same).collect())
    }

    /// Returns whether the map is within the kernel's limits of 340 lines and less than one page of text
    /// (user_namespaces(7)).
    pub fn fits_kernel_limits(&self) -> bool {
        self.0.len() <= 340 && self.to_string().len() < crate::memory::page_size()
    }

    /// Splits this map's ranges at the range boundaries of `parent`, the map of the parent namespace. The
    /// kernel rejects a range with `EPERM` if it spans several of the parent's ranges. IDs that `parent` does
    /// not map are left unchanged.
    pub fn split_by(&self, parent: &UserNamespaceIdMap) -> UserNamespaceIdMap {
        let mut lines = Vec::new();
        for m in &self.0 {
            let mut rest = *m;
            while rest.count > 0 {
                let remaining = parent.0.iter().find_map(|p| {
                    let offset = rest.outside.checked_sub(p.inside)?;
                    p.count.checked_sub(offset).filter(|remaining| *remaining > 0)
                });
                let count = rest.count.min(remaining.unwrap_or(rest.count));
                lines.push(UidGidMapRange { count, ..rest });
                rest.inside = rest.inside.wrapping_add(count);
                rest.outside = rest.outside.wrapping_add(count);
                rest.count -= count;
            }
        }
        UserNamespaceIdMap(lines)
    }

    /// Reads the UID and GID maps of `process`, which is a PID or `self`.
    pub fn read_both(process: impl fmt::Display) -> io::Result<[UserNamespaceIdMap; 2]> {
        let read = |name| Self::parse(&std::fs::read_to_string(format!("/proc/{process}/{name}"))?);
        Ok([read("uid_map")?, read("gid_map")?])
    }

    /// Parses the format of `/proc/PID/uid_map`. Fails with `InvalidData` and the number of the invalid line.
    pub fn parse(text: &str) -> io::Result<UserNamespaceIdMap> {
        let mut map = Vec::new();
        for (n, line) in text.lines().enumerate() {
            let words: Vec<&str> = line.split_whitespace().collect();
            let numbers: Option<Vec<u32>> = words.iter().map(|w| w.parse().ok()).collect();
            match numbers.as_deref() {
                Some([]) => {}
                Some(&[inside, outside, count])
                    if is_valid_range(inside, count) && is_valid_range(outside, count) =>
                {
                    map.push(UidGidMapRange {
                        inside,
                        outside,
                        count,
                    });
                }
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!(
                            "line {}: invalid ID mapping: {line:?}; expected three numbers: inside ID, \
                             outside ID and count",
                            n + 1
                        ),
                    ));
                }
            }
        }
        Ok(UserNamespaceIdMap(map))
    }
}

/// Returns whether the ID range is non-empty and does not overflow `u32`.
fn is_valid_range(start: u32, count: u32) -> bool {
    count > 0 && start.checked_add(count - 1).is_some()
}

fn translate_id(id: u32, from: u32, to: u32, count: u32) -> Option<u32> {
    let offset = id.checked_sub(from)?;
    (offset < count).then(|| to.wrapping_add(offset))
}

/// Formats the map for the kernel, with one `INSIDE OUTSIDE COUNT` line per range.
impl fmt::Display for UserNamespaceIdMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for m in &self.0 {
            writeln!(f, "{} {} {}", m.inside, m.outside, m.count)?;
        }
        Ok(())
    }
}

/// The method used to write the ID maps of a user namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IdMapWriteMethod {
    /// This process writes the maps, which requires `CAP_SETUID` and `CAP_SETGID` in its namespace.
    Direct,
    /// The setuid programs from the `uidmap` package write the maps.
    Helpers {
        /// Path of newuidmap(1).
        newuidmap: PathBuf,
        /// Path of newgidmap(1).
        newgidmap: PathBuf,
    },
    /// Only the caller's own UID and GID are mapped. This needs no privileges, but setgroups(2) must be
    /// denied first.
    SingleId,
}

/// Opens the namespace `name`, such as `net`, of `process`, which is a PID or `self`.
pub fn open(process: impl fmt::Display, name: &str) -> io::Result<OwnedFd> {
    Ok(File::open(format!("/proc/{process}/ns/{name}"))?.into())
}

/// Returns whether `ns` is the namespace `name` of this process.
pub fn is_current(ns: BorrowedFd<'_>, name: &str) -> io::Result<bool> {
    Ok(crate::at::fstat(ns)?.ino == std::fs::metadata(format!("/proc/self/ns/{name}"))?.ino())
}

/// Forks a helper into `namespaces`, where it calls `configure`. [`HelperProcess::receive`] then returns the
/// helper's namespaces with the given `names`, which live as long as these descriptors.
pub fn create(
    namespaces: NamespaceFlags,
    names: &[&str],
    configure: impl FnOnce() -> io::Result<()>,
) -> io::Result<HelperProcess> {
    HelperProcess::start(namespaces, |parent| {
        configure()?;
        let opened: io::Result<Vec<_>> = names.iter().map(|name| open("self", name)).collect();
        parent.send(&Vec::from_iter(opened?.iter().map(AsFd::as_fd)))
    })
}

/// Moves this process into new namespaces (unshare(2)).
pub fn unshare(ns: NamespaceFlags) -> io::Result<()> {
    // SAFETY: the call takes only an integer argument, and the process is single-threaded.
    process::check_errno(unsafe { libc::unshare(ns.bits() as libc::c_int) })
}

/// Moves this process into the namespace `fd` (setns(2)). `ns` is the expected namespace type, or empty to
/// accept any type.
pub fn setns(fd: BorrowedFd<'_>, ns: NamespaceFlags) -> io::Result<()> {
    // SAFETY: the call takes only integer arguments, and the process is single-threaded.
    process::check_errno(unsafe { libc::setns(fd.as_raw_fd(), ns.bits() as libc::c_int) })
}

/// Returns the user namespace that owns the namespace `ns` (`NS_GET_USERNS` in ioctl_nsfs(2), Linux 4.9).
/// Fails with `EPERM` if the owner is outside the current user namespace.
pub fn owner(ns: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    /// `_IO(NSIO, 0x1)` from `linux/nsfs.h`.
    const NS_GET_USERNS: libc::c_ulong = 0xb701;
    // SAFETY: the request takes no argument and returns a new descriptor.
    let fd = unsafe { libc::ioctl(ns.as_raw_fd(), NS_GET_USERNS as _) };
    process::check_errno(fd)?;
    // SAFETY: the ioctl just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Writes the UID and GID maps of the user namespace of `pid`. Each map can only be written once. Errors name
/// the file or program that failed.
pub fn write_maps(
    pid: i32,
    uid: &UserNamespaceIdMap,
    gid: &UserNamespaceIdMap,
    method: &IdMapWriteMethod,
) -> io::Result<()> {
    match method {
        IdMapWriteMethod::Direct => write_both(pid, uid, gid),
        IdMapWriteMethod::SingleId => {
            match write_proc(pid, "setgroups", "deny") {
                // Kernels before 3.19 have no `setgroups` file and do not require this step.
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
            write_both(pid, uid, gid)
        }
        IdMapWriteMethod::Helpers { newuidmap, newgidmap } => {
            let (read, write) = process::pipe()?;
            // Run newuidmap and newgidmap in parallel, because each takes longer than all the rest of the
            // namespace setup.
            let first = start_helper(newuidmap, pid, uid, write.as_fd())?;
            let second = start_helper(newgidmap, pid, gid, write.as_fd());
            drop(write);
            let mut messages = String::new();
            let _ = File::from(read)
                .take(MAX_HELPER_OUTPUT_BYTES)
                .read_to_string(&mut messages);
            let first = finish_helper(newuidmap, &first, &messages);
            let second = second.and_then(|child| finish_helper(newgidmap, &child, &messages));
            first.and(second)
        }
    }
}

fn write_both(pid: i32, uid: &UserNamespaceIdMap, gid: &UserNamespaceIdMap) -> io::Result<()> {
    write_proc(pid, "gid_map", &gid.to_string())?;
    write_proc(pid, "uid_map", &uid.to_string())
}

/// Writes `content` to `/proc/PID/NAME`. The kernel only accepts an ID map in a single write.
fn write_proc(pid: i32, name: &str, content: &str) -> io::Result<()> {
    let path = format!("/proc/{pid}/{name}");
    OpenOptions::new()
        .write(true)
        .open(&path)
        .and_then(|mut file| file.write_all(content.as_bytes()))
        .map_err(|e| io::Error::new(e.kind(), format!("cannot write {path}: {e}")))
}

/// Starts newuidmap(1) or newgidmap(1) as `PROGRAM PID INSIDE OUTSIDE COUNT …`, with its standard error
/// redirected to `messages`.
fn start_helper(
    program: &Path,
    pid: i32,
    map: &UserNamespaceIdMap,
    messages: BorrowedFd<'_>,
) -> io::Result<ChildProcess> {
    let mut argv = vec![program.as_os_str().to_owned(), pid.to_string().into()];
    for m in &map.0 {
        argv.extend([m.inside, m.outside, m.count].map(|n| n.to_string().into()));
    }
    let start = process::ProcessSpawnOptions {
        program,
        argv: &argv,
        env: &[],
        descriptors: &[(messages, 2)],
        signals_to_reset: 0,
    };
    process::spawn(&start)
        .map_err(|e| io::Error::new(e.kind(), format!("cannot start {}: {e}", program.display())))
}

fn finish_helper(program: &Path, child: &ChildProcess, messages: &str) -> io::Result<()> {
    match child.wait()? {
        ChildWaitStatus::Exited(0) => Ok(()),
        status => {
            let messages: Vec<&str> = messages
                .lines()
                .map(str::trim)
                .filter(|line| !line.is_empty())
                .collect();
            let code = status.exit_code();
            Err(io::Error::other(format!(
                "{} failed (status {code}): {}",
                program.display(),
                messages.join("; ")
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn formats_and_parses_kernel_map_format() {
        let map =
            UserNamespaceIdMap::parse("         0       1000          1\n         1     100000      65535\n")
                .unwrap();
        assert_eq!(map.to_string(), "0 1000 1\n1 100000 65535\n");
        assert_eq!(map.to_outside(1), Some(100_000));
        assert_eq!(map.to_outside(65_536), None);
        assert_eq!(map.to_inside(1000), Some(0));
        assert_eq!(map.to_inside(165_534), Some(65_535));
        assert_eq!(map.to_inside(0), None);
        assert_eq!(
            UserNamespaceIdMap::parse("0 0 4294967295")
                .unwrap()
                .to_inside(4_294_967_294),
            Some(4_294_967_294)
        );
    }

    #[test]
    fn enforces_kernel_limit_of_340_lines() {
        let map = |lines: u32, first_id: u32| {
            let line = |n| UidGidMapRange {
                inside: first_id + n * 2,
                outside: first_id + n * 2,
                count: 1,
            };
            UserNamespaceIdMap((0..lines).map(line).collect())
        };
        assert!(map(340, 0).fits_kernel_limits() && !map(341, 0).fits_kernel_limits());
        assert!(map(100, 4_000_000_000).fits_kernel_limits());
    }

    #[test]
    fn rejects_invalid_map_with_line_number() {
        for bad in ["0 0", "0 0 0", "a b c", "0 4294967295 2", "0 0 1 1", "-1 0 1"] {
            let e = UserNamespaceIdMap::parse(&format!("0 0 1\n{bad}\n")).unwrap_err();
            assert!(e.to_string().contains("line 2"), "{bad}: {e}");
        }
    }

    #[test]
    fn splits_ranges_at_parent_boundaries() {
        let map = |text| UserNamespaceIdMap::parse(text).unwrap();
        let parent = map("0 1000 1\n1 200000 65535\n");
        assert_eq!(map("0 0 65536").split_by(&parent), map("0 0 1\n1 1 65535\n"));
        assert_eq!(map("5 10 3").split_by(&parent), map("5 10 3"));
        assert_eq!(
            map("0 65530 20").split_by(&parent),
            map("0 65530 6\n6 65536 14\n"),
            "what the parent lacks stays"
        );
        assert_eq!(
            map("0 0 4294967295").split_by(&map("0 0 4294967295")),
            map("0 0 4294967295")
        );
    }

    proptest! {
        #[test]
        fn inside_and_outside_are_inverse(start in 0u32..1000, out in 0u32..1000, n in 1u32..1000, id in 0u32..3000) {
            let map = UserNamespaceIdMap(vec![UidGidMapRange { inside: start, outside: out, count: n }]);
            if let Some(outside) = map.to_outside(id) {
                prop_assert_eq!(map.to_inside(outside), Some(id));
            } else {
                prop_assert!(id < start || id >= start + n);
            }
        }

        #[test]
        fn parse_never_panics(text in ".{0,200}") {
            let _ = UserNamespaceIdMap::parse(&text);
        }
    }
}
