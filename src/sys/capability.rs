//! Drops Linux capabilities (see capabilities(7)) and prevents executed programs from regaining them.

use std::io;

use caps::{CapSet, Capability};

use crate::process::check_errno;

/// Version 3 of the capset(2) interface, which uses two 32-bit words per capability set.
const LINUX_CAPABILITY_VERSION_3: u32 = 0x2008_0522;
/// Number of capabilities that the capset(2) interface can represent.
const MAX_CAPABILITIES: u32 = 64;
/// The number and display name of each `CapabilitySet` constant.
const CAPABILITY_NAMES: [(u32, &str); 10] = [
    (0, "chown"),
    (1, "dac_override"),
    (3, "fowner"),
    (4, "fsetid"),
    (5, "kill"),
    (6, "setgid"),
    (7, "setuid"),
    (8, "setpcap"),
    (10, "net_bind_service"),
    (18, "sys_chroot"),
];

/// A set of Linux capabilities, stored as a bit mask.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CapabilitySet(u64);

impl CapabilitySet {
    /// Allows changing file ownership.
    pub const CHOWN: CapabilitySet = CapabilitySet(1);
    /// Allows bypassing file permission checks.
    pub const DAC_OVERRIDE: CapabilitySet = CapabilitySet(1 << 1);
    /// Allows operations that normally require owning the file.
    pub const FOWNER: CapabilitySet = CapabilitySet(1 << 3);
    /// Keeps the setgid bit when a file is modified.
    pub const FSETID: CapabilitySet = CapabilitySet(1 << 4);
    /// Allows sending signals to processes of other users.
    pub const KILL: CapabilitySet = CapabilitySet(1 << 5);
    /// Allows changing to any GID and setting supplementary groups.
    pub const SETGID: CapabilitySet = CapabilitySet(1 << 6);
    /// Allows changing to any UID.
    pub const SETUID: CapabilitySet = CapabilitySet(1 << 7);
    /// Allows dropping capabilities from the bounding set.
    pub const SETPCAP: CapabilitySet = CapabilitySet(1 << 8);
    /// Allows binding to ports below 1024.
    pub const NET_BIND_SERVICE: CapabilitySet = CapabilitySet(1 << 10);
    /// Allows calling chroot(2).
    pub const SYS_CHROOT: CapabilitySet = CapabilitySet(1 << 18);
    /// Allows creating namespaces and mounts, among much else.
    pub const SYS_ADMIN: CapabilitySet = CapabilitySet(1 << 21);

    /// The capabilities of root in a production container.
    ///
    /// The set matches that of other container engines, with some omissions. It lacks the capabilities for
    /// creating devices and raw sockets. It also lacks `CAP_SETFCAP`, with which a process could store
    /// capabilities in files for later use.
    pub const CONTAINER_ROOT: CapabilitySet = CapabilitySet::CHOWN
        .union(CapabilitySet::DAC_OVERRIDE)
        .union(CapabilitySet::FOWNER)
        .union(CapabilitySet::FSETID)
        .union(CapabilitySet::KILL)
        .union(CapabilitySet::SETGID)
        .union(CapabilitySet::SETUID)
        .union(CapabilitySet::SETPCAP)
        .union(CapabilitySet::NET_BIND_SERVICE)
        .union(CapabilitySet::SYS_CHROOT);

    /// Parses names such as `chown` or `CAP_CHOWN`.
    pub fn from_names(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<CapabilitySet, String> {
        names.into_iter().try_fold(CapabilitySet::empty(), |set, name| {
            let name = name.as_ref();
            match caps::to_canonical(name).parse::<Capability>() {
                Ok(capability) => Ok(set.union(CapabilitySet(capability.bitmask()))),
                Err(_) => Err(format!("unknown capability {name:?}; see capabilities(7)")),
            }
        })
    }

    /// Returns the empty set.
    pub const fn empty() -> CapabilitySet {
        CapabilitySet(0)
    }

    /// Returns the union of the two sets.
    pub const fn union(self, other: CapabilitySet) -> CapabilitySet {
        CapabilitySet(self.0 | other.0)
    }

    pub const fn intersection(self, other: CapabilitySet) -> CapabilitySet {
        CapabilitySet(self.0 & other.0)
    }

    pub const fn contains(self, other: CapabilitySet) -> bool {
        self.0 & other.0 == other.0
    }

    fn has(self, number: u32) -> bool {
        self.0 & (1 << number) != 0
    }
}

/// Formats the set as a comma-separated list such as `chown,kill`, or as `none` if it is empty.
impl std::fmt::Display for CapabilitySet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = CAPABILITY_NAMES
            .iter()
            .filter(|(n, _)| self.has(*n))
            .map(|(_, name)| *name);
        let names: Vec<&str> = names.collect();
        f.write_str(if names.is_empty() { "none" } else { "" })?;
        f.write_str(&names.join(","))
    }
}

/// Drops all capabilities except `keep` from the bounding set, so that no program executed by this process or
/// its descendants can gain them.
///
/// Fails with `EPERM` without `CAP_SETPCAP` in the current user namespace.
pub fn limit_bounding_set(keep: CapabilitySet) -> io::Result<()> {
    for number in (0..MAX_CAPABILITIES).filter(|n| !keep.has(*n)) {
        // SAFETY: the call takes only integer arguments.
        let result = unsafe { libc::prctl(libc::PR_CAPBSET_DROP, number as libc::c_ulong, 0, 0, 0) };
        match check_errno(result) {
            // `EINVAL` means that `number` is past the last capability that this kernel supports.
            Err(e) if e.raw_os_error() == Some(libc::EINVAL) => return Ok(()),
            result => result?,
        }
    }
    Ok(())
}

/// Sets the permitted and effective capabilities of this process to `set`. Fails with `EPERM` if `set`
/// contains a capability that the process lacks.
///
/// If `ambient` is true, `set` also becomes inheritable and ambient, so that a non-root user keeps it across
/// exec. Otherwise the inheritable set is emptied, so that inheritable file capabilities grant nothing
/// (CVE-2022-29162).
pub fn restrict_to(set: CapabilitySet, ambient: bool) -> io::Result<()> {
    let inheritable = if ambient { set.0 } else { 0 };
    let header: [u32; 2] = [LINUX_CAPABILITY_VERSION_3, 0];
    let low_high = |word: u32| [set.0, set.0, inheritable].map(|bits| (bits >> (32 * word)) as u32);
    let data: [[u32; 3]; 2] = [low_high(0), low_high(1)];
    // SAFETY: both arrays have the layout that version 3 of capset(2) requires. `data` holds the low 32-bit
    // words and then the high words, each in the order effective, permitted, inheritable.
    check_errno(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()) } as i32)?;
    for number in (0..MAX_CAPABILITIES).filter(|n| ambient && set.has(*n)) {
        let raise = libc::PR_CAP_AMBIENT_RAISE as libc::c_ulong;
        // SAFETY: the call takes only integer arguments.
        check_errno(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, raise, number as libc::c_ulong, 0, 0) })?;
    }
    Ok(())
}

/// Lets the programs that this process executes as a non-root user bypass file permissions and ownership
/// checks. Fails with `EPERM` unless the process has these capabilities and `CAP_SETPCAP`.
pub fn keep_file_access_across_exec() -> io::Result<()> {
    for capability in [
        Capability::CAP_CHOWN,
        Capability::CAP_DAC_OVERRIDE,
        Capability::CAP_FOWNER,
    ] {
        for set in [CapSet::Inheritable, CapSet::Ambient] {
            caps::raise(None, set, capability).map_err(io::Error::other)?;
        }
    }
    // Without this flag, access(2) ignores the capabilities of a non-root user.
    let flags = libc::SECBIT_NO_SETUID_FIXUP as libc::c_ulong;
    // SAFETY: the call takes only integer arguments.
    check_errno(unsafe { libc::prctl(libc::PR_SET_SECUREBITS, flags, 0, 0, 0) })
}

/// Keeps the permitted capabilities when the process next switches from root to another user
/// (`PR_SET_KEEPCAPS`).
pub fn keep_across_setuid() -> io::Result<()> {
    // SAFETY: the call takes only integer arguments.
    check_errno(unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) })
}

/// Copies the permitted capabilities to the effective set, which the kernel clears when the UID changes.
pub fn raise_permitted() -> io::Result<()> {
    let permitted = caps::read(None, CapSet::Permitted).map_err(io::Error::other)?;
    caps::set(None, CapSet::Effective, &permitted).map_err(io::Error::other)
}

/// Returns whether this process has `CAP_SETUID` and `CAP_SETGID`, and can therefore switch to any user and
/// group.
pub fn can_set_uid_and_gid() -> bool {
    let effective = caps::read(None, CapSet::Effective).unwrap_or_default();
    effective.contains(&Capability::CAP_SETUID) && effective.contains(&Capability::CAP_SETGID)
}

/// Sets `no_new_privs`, so that exec ignores setuid and setgid bits and file capabilities.
pub fn no_new_privileges() -> io::Result<()> {
    // SAFETY: the call takes only integer arguments.
    check_errno(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) })
}

/// Drops `CAP_SYS_ADMIN` from the bounding set. After the next exec, this process and its descendants cannot
/// mount, unmount or remount in the current user namespace, even as root. They can still create user
/// namespaces, but the kernel locks the mounts inherited there.
///
/// Fails with `EPERM` without `CAP_SETPCAP` in the current user namespace.
pub fn forbid_mounting() -> io::Result<()> {
    caps::drop(None, CapSet::Bounding, Capability::CAP_SYS_ADMIN)
        .map_err(|e| io::Error::new(io::ErrorKind::PermissionDenied, e.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{
        ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags, exit_now, fork, wait,
    };

    #[test]
    fn dropped_capabilities_cannot_be_regained() {
        let keep = CapabilitySet::KILL.union(CapabilitySet::NET_BIND_SERVICE);
        assert_eq!(keep.to_string(), "kill,net_bind_service");
        assert_eq!(CapabilitySet::empty().to_string(), "none");
        assert_eq!(
            CapabilitySet::from_names(["kill", "CAP_NET_BIND_SERVICE"]),
            Ok(keep)
        );
        assert!(CapabilitySet::from_names(["ALL"]).is_err());
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::USER).unwrap() else {
            let result = limit_bounding_set(keep).and_then(|()| restrict_to(keep, true));
            let sets = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
            let has_expected_mask = |name: &str| sets.contains(&format!("{name}:\t0000000000000420\n"));
            let all = ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"]
                .iter()
                .all(|name| has_expected_mask(name));
            let cannot_regain = restrict_to(CapabilitySet::CHOWN, false).is_err();
            exit_now(if result.is_ok() && all && cannot_regain {
                0
            } else {
                1
            });
        };
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
    }

    #[test]
    fn forbid_mounting_drops_sys_admin_from_bounding_set() {
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::USER).unwrap() else {
            let has = || caps::has_cap(None, CapSet::Bounding, Capability::CAP_SYS_ADMIN);
            let ok = matches!(has(), Ok(true)) && forbid_mounting().is_ok() && matches!(has(), Ok(false));
            exit_now(if ok { 0 } else { 1 });
        };
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
    }
}
