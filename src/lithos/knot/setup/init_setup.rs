//! Sets up a container from the inside. Its init process assembles the root file system and drops privileges
//! before it starts the service.
//!
//! The init process is a fork of the `lithos_knot` process on the host and never calls exec, so it needs no
//! host files inside the container. Its exit code counts as the exit code of `lithos_knot`.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::sys::stat::{fchmod, Mode};
use nix::sys::statfs::{fstatfs, TMPFS_MAGIC};

use crate::container::PreparedMountPlan;
use crate::lithos::knot::message::{self, exit};
use crate::lithos::knot::planning::spec::{ContainerNetworkMode, ListenSocketSpec};
use crate::lithos::knot::setup::sysctl::{randomize_next_pid, ContainerHostnameAndSysctls};
use crate::lithos::knot::supervision::init::ContainerInitProcess;
use crate::lithos::knot::supervision::oom::OomKillMonitor;
use crate::lithos::knot::supervision::relay::ServiceOutputRelay;
use crate::lithos::log::reopen::ReopenedLogFdReceiver;
use crate::sys::capability::{self, CapabilitySet};
use crate::sys::descriptors::{close_all_but, set_non_dumpable};
use crate::sys::namespace::unshare;
use crate::sys::path::ConfinedRootDir;
use crate::sys::poll::{self, SignalReceiver};
use crate::sys::process::{self, NamespaceFlags};
use crate::sys::{at, keyring, listen};

/// The settings that a container's init process applies before it starts the service.
#[derive(Debug)]
pub struct ContainerInitSetup {
    /// The hostname and sysctls.
    pub settings: ContainerHostnameAndSysctls,
    /// Directories to create in `!Tmpfs` volumes, with their modes.
    pub tmpfs_subdirs: BTreeMap<PathBuf, u32>,
    /// Sockets to open in the container's network namespace.
    pub container_sockets: Vec<ListenSocketSpec>,
    /// The container's network mode.
    pub network: ContainerNetworkMode,
    /// The state for the init process's event loop, which starts and supervises the service after setup.
    pub init: ContainerInitProcess,
}

impl ContainerInitSetup {
    /// Sets up and supervises the container, then exits with the exit code of `lithos_knot`. The ID mappings
    /// must already be written.
    pub fn run(mut self, root: PreparedMountPlan<'_>) -> ! {
        let result = self
            .set_up(root)
            .and_then(|signals| self.init.supervise(&signals));
        let code = result.unwrap_or_else(|e| {
            self.init.report_failure(&e.to_string());
            exit::SETUP
        });
        // Exit without running destructors, to save time: the supervising process is waiting for this exit,
        // and the kernel closes all descriptors at once.
        process::exit_now(code.into())
    }

    fn set_up(&mut self, root: PreparedMountPlan<'_>) -> io::Result<SignalReceiver> {
        // Leave the inherited kernel session keyring, because any process that has the keyring can read its
        // keys. The seccomp filter blocks keyring access too, but a sandbox file may disable the filter.
        // Errors are ignored, because some kernels have no keyrings.
        let _ = keyring::join_new_session_keyring();
        // This process is already in its cgroup, which becomes the root of the new cgroup namespace.
        unshare(NamespaceFlags::CGROUP)?;
        if self.network == ContainerNetworkMode::Loopback {
            crate::sys::loopback::up()?;
        }
        self.settings.apply()?;
        if self.init.daemon {
            randomize_next_pid();
        }
        self.init.report.leave_root();
        let host_devices = if self.tmpfs_subdirs.is_empty() {
            Vec::new()
        } else {
            root.source_devices()?
        };
        root.enter().map_err(|e| {
            let hint = e
                .hint
                .as_ref()
                .map(|hint| format!(" ({hint})"))
                .unwrap_or_default();
            io::Error::other(format!("{e}{hint}"))
        })?;
        for socket in std::mem::take(&mut self.container_sockets) {
            let fd = listen::tcp(socket.address, &socket.options)
                .map_err(|e| io::Error::new(e.kind(), format!("cannot listen on {}: {e}", socket.address)))?;
            self.init.sockets.push((fd, socket.fd));
        }
        self.close_unused_fds()?;
        self.drop_privileges(&host_devices)?;
        // Make the process non-dumpable only after changing its user and group IDs, because that change can
        // make it dumpable again. See `fs.suid_dumpable` in proc(5).
        set_non_dumpable()?;
        if std::env::var_os(message::DIE_WITH_TREE).is_some() {
            // Set the parent-death signal only after changing the user and group IDs, because that change
            // clears it. See `PR_SET_PDEATHSIG(2const)`.
            nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?;
            // The kernel sends no parent-death signal if the parent has already exited, so check for that
            // case explicitly.
            let tree = self.init.channel.as_ref().map(AsFd::as_fd);
            if tree.is_some_and(poll::has_hung_up) {
                return Err(io::Error::other(
                    "the container start was cancelled because the process that requested it (the \
                     supervisor or `lithos cmd`) exited; if this was unexpected, check the log of that \
                     process",
                ));
            }
        }
        SignalReceiver::new(&[libc::SIGTERM, libc::SIGINT, libc::SIGCHLD])
    }

    /// Closes all descriptors that the init process no longer needs, including detached mounts and host
    /// files.
    fn close_unused_fds(&self) -> io::Result<()> {
        let mut keep = self.init.report.fds();
        keep.extend(self.init.sockets.iter().map(|(fd, _)| fd.as_fd()));
        keep.extend(self.init.record.fd());
        keep.extend(self.init.channel.as_ref().map(AsFd::as_fd));
        keep.extend(self.init.oom_monitor.iter().flat_map(OomKillMonitor::fds));
        keep.extend(self.init.log_receiver.iter().flat_map(ReopenedLogFdReceiver::fds));
        close_all_but(3, &keep)
    }

    /// Creates the `subdirs` of `!Tmpfs` volumes. This is not part of the mount plan, because a process cannot
    /// create files in a tmpfs of a user namespace until it has switched to a mapped user.
    fn create_tmpfs_subdirs(&self, host_devices: &[u64]) -> io::Result<()> {
        for (path, mode) in &self.tmpfs_subdirs {
            let create = || {
                capability::raise_permitted()?;
                let root = ConfinedRootDir::open("/")?;
                let owner = (self.init.ids.uid, self.init.ids.gid);
                create_tmpfs_subdir(&root, path, *mode, owner, host_devices)
            };
            create().map_err(|e| {
                io::Error::new(
                    e.kind(),
                    format!("cannot create {} from `subdirs`: {e}", path.display()),
                )
            })?;
        }
        Ok(())
    }

    /// Drops the privileges of the container's init process. It keeps only the capabilities that the service
    /// gets, plus those needed to signal the service and to switch to the service's user on a restart.
    fn drop_privileges(&mut self, host_devices: &[u64]) -> io::Result<()> {
        let with_context = |context: &str, e: io::Error| io::Error::new(e.kind(), format!("{context}: {e}"));
        capability::limit_bounding_set(self.init.process.capabilities).map_err(|e| {
            with_context(
                "cannot limit the capability bounding set (lithos needs CAP_SETPCAP)",
                e,
            )
        })?;
        let uid = if self.init.ids.outside_uid(0).is_some() {
            0
        } else {
            self.init.ids.uid
        };
        let gid = if self.init.ids.outside_gid(0).is_some() {
            0
        } else {
            self.init.ids.gid
        };
        capability::keep_across_setuid()?;
        process::set_ids(uid, gid, Some(&[])).map_err(|e| {
            with_context(
                &format!(
                    "cannot switch the container's init process to user {uid} and group {gid} (`uid-map` \
                     and `gid-map` in the sandbox or container file must include these container IDs)"
                ),
                e,
            )
        })?;
        self.create_tmpfs_subdirs(host_devices)?;
        if self.init.process.output.is_none() && self.init.inherits_output != [true; 2] {
            let relay = ServiceOutputRelay::new(self.init.report.formats_lines());
            self.init.relay = Some(relay.map_err(|e| {
                with_context(
                    "cannot create the output pipes (check the limit on open files)",
                    e,
                )
            })?);
        }
        let init_capabilities = CapabilitySet::KILL
            .union(CapabilitySet::SETUID)
            .union(CapabilitySet::SETGID);
        capability::restrict_to(init_capabilities.union(self.init.process.capabilities), false).map_err(
            |e| {
                with_context(
                    "cannot drop the capabilities of the init process (check that lithos runs as root with \
                 all capabilities)",
                    e,
                )
            },
        )?;
        capability::no_new_privileges()
    }
}

/// Creates a directory in one of the container's own tmpfs mounts. A symlink in the image or a later mount can
/// redirect `path` to a host volume, so the parent is opened once and checked. A host volume can be on a tmpfs
/// too, so the parent must not be on one of `host_devices`.
fn create_tmpfs_subdir(
    root: &ConfinedRootDir,
    path: &Path,
    mode: u32,
    (uid, gid): (u32, u32),
    host_devices: &[u64],
) -> io::Result<()> {
    let entry = root.resolve_parent(path)?;
    let is_tmpfs = fstatfs(entry.dir())?.filesystem_type() == TMPFS_MAGIC;
    if !is_tmpfs || host_devices.contains(&at::fstat(entry.dir())?.dev) {
        return Err(io::Error::other(
            "the path leads out of the !Tmpfs volume; check for a symlink in the image or another volume \
             that covers it",
        ));
    }
    at::mkdir(entry.dir(), entry.name, 0o700)?;
    let dir = at::open_dir(entry.dir(), entry.name)?;
    std::os::unix::fs::fchown(&dir, Some(uid), Some(gid))?;
    Ok(fchmod(&dir, Mode::from_bits_truncate(mode))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::LockedTempDir;

    #[test]
    fn subdir_is_not_created_in_a_host_volume() {
        let temp = LockedTempDir::new(&std::env::temp_dir(), "subdirs").unwrap();
        let root = ConfinedRootDir::open(temp.path()).unwrap();
        root.mkdir("data", 0o755).unwrap();
        root.symlink("/data", "t").unwrap();
        let host_devices = [root.stat("data").unwrap().dev];
        let error = create_tmpfs_subdir(&root, Path::new("/t/a"), 0o755, (0, 0), &host_devices).unwrap_err();
        assert!(error.to_string().contains("!Tmpfs"), "{error}");
        assert!(!root.exists("data/a"));
    }
}
