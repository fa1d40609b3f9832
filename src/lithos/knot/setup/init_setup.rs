//! Sets up a container from the inside. Its init process assembles the root file system and drops privileges
//! before it starts the service.
//!
//! The init process is a fork of the `lithos_knot` process on the host and never calls exec, so it needs no
//! host files inside the container. Its exit code counts as the exit code of `lithos_knot`.
//!
//! Mounts do not propagate between the host and the container. No volume can be mounted on `/dev` or `/dev/pts`, or
//! on or below `/proc` and `/sys`, even through a symlink. In `/proc`, the entries `sys`, `irq`, `bus`, `fs` and
//! `sysrq-trigger` are read-only. `/sys/firmware` is masked, as are `kcore`, `keys`, `timer_list`, `interrupts`,
//! `acpi` and `scsi` in `/proc`. `bats/lithos/known-escapes.md` lists the attacks that this setup prevents.

use std::io;
use std::os::fd::AsFd;

use common::container::PreparedMountPlan;
use sys::capability::{self, CapabilitySet};
use sys::descriptors::{close_all_but, set_non_dumpable};
use sys::fs::FileLock;
use sys::namespace::unshare;
use sys::poll::{self, SignalReceiver};
use sys::process::{self, NamespaceFlags};
use sys::{keyring, listen};

use crate::freeze::RESUME_SIGNAL;
use crate::knot::message::{self, exit};
use crate::knot::planning::spec::{ContainerNetworkMode, ListenSocketSpec};
use crate::knot::setup::sysctl::{ContainerHostnameAndSysctls, randomize_next_pid};
use crate::knot::supervision::init::ContainerInitProcess;
use crate::knot::supervision::oom::OomKillMonitor;
use crate::knot::supervision::relay::ServiceOutputRelay;
use crate::log::reopen::ReopenedLogFdReceiver;
use crate::network::dns::{self, ContainerDnsZone};

/// The settings that a container's init process applies before it starts the service.
#[derive(Debug)]
pub struct ContainerInitSetup {
    /// The hostname and sysctls.
    pub settings: ContainerHostnameAndSysctls,
    /// Protects the container's directories in `scratch-dir` from removal until this process exits.
    pub scratch_locks: Vec<FileLock>,
    /// Sockets to open in the container's network namespace.
    pub container_sockets: Vec<ListenSocketSpec>,
    /// The container's network mode.
    pub network: ContainerNetworkMode,
    /// Set if the container has a DNS server.
    pub dns_zone: Option<ContainerDnsZone>,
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
            sys::loopback::up()?;
        }
        self.settings.apply()?;
        if self.init.daemon {
            randomize_next_pid();
        }
        self.init.report.leave_root();
        root.enter(self.init.ids.root_or_process(), &self.init.process.workdir)
            .map_err(|e| {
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
        if let Some(zone) = self.dns_zone.take() {
            self.init.dns = Some((dns::listen()?, zone));
        }
        self.drop_privileges()?;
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
        SignalReceiver::new(&[
            libc::SIGTERM,
            libc::SIGINT,
            libc::SIGCHLD,
            RESUME_SIGNAL,
            message::RESTART_UNHEALTHY_SIGNAL,
            message::UNROUTED_SIGNAL,
        ])
    }

    /// Closes all descriptors that the init process no longer needs, including detached mounts and host
    /// files.
    fn close_unused_fds(&self) -> io::Result<()> {
        let mut keep = self.init.report.fds();
        keep.extend(self.init.sockets.iter().map(|(fd, _)| fd.as_fd()));
        keep.extend(self.init.record.fd());
        keep.extend(self.scratch_locks.iter().map(AsFd::as_fd));
        keep.extend(self.dns_zone.iter().flat_map(ContainerDnsZone::fds));
        keep.extend(self.init.channel.as_ref().map(AsFd::as_fd));
        keep.extend(self.init.oom_monitor.iter().flat_map(OomKillMonitor::fds));
        keep.extend(self.init.log_receiver.iter().flat_map(ReopenedLogFdReceiver::fds));
        close_all_but(3, &keep)
    }

    /// Creates the service's standard streams. They belong to the current user.
    fn create_streams(&mut self) -> io::Result<()> {
        let init = &mut self.init;
        let has_tty = init.daemon && init.process.has_tty;
        if init.process.output.is_none() && init.inherits_output != [true; 2] {
            init.relay = Some(match has_tty {
                true => ServiceOutputRelay::with_terminal()?,
                false => ServiceOutputRelay::new(init.report.formats_lines())?,
            });
        }
        let stdin = match &init.relay {
            Some(relay) if has_tty => relay.outputs()[0].try_clone_to_owned()?,
            _ if init.daemon && init.process.keeps_stdin_open => {
                let (reader, writer) = process::pipe()?;
                // The write end must stay open until this process exits.
                std::mem::forget(writer);
                reader
            }
            _ => return Ok(()),
        };
        init.sockets.retain(|(_, number)| *number != 0);
        init.sockets.push((stdin, 0));
        Ok(())
    }

    /// Drops the privileges of the container's init process.
    fn drop_privileges(&mut self) -> io::Result<()> {
        let with_context = |context: &str, e: io::Error| io::Error::new(e.kind(), format!("{context}: {e}"));
        capability::limit_bounding_set(self.init.bounding_set()).map_err(|e| {
            with_context(
                "cannot limit the capability bounding set (lithos needs CAP_SETPCAP)",
                e,
            )
        })?;
        let (uid, gid) = self.init.ids.root_or_process();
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
        self.create_streams().map_err(|e| {
            with_context(
                "cannot create the standard streams (check the limit on open files)",
                e,
            )
        })?;
        let mut capabilities = self.init.capabilities();
        if self.init.process.mounts_before_exec() {
            // Init drops this capability as soon as it has started the service.
            capabilities = capabilities.union(CapabilitySet::SYS_ADMIN);
        }
        capability::restrict_to(capabilities, false).map_err(|e| {
            with_context(
                "cannot drop the capabilities of the init process (check that lithos runs as root with \
                 all capabilities)",
                e,
            )
        })?;
        capability::no_new_privileges()
    }
}
