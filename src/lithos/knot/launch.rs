//! The part of `lithos_knot` that runs on the host, outside the container. It loads the configuration,
//! creates the container's resources on the host, and clones the container's init process.
//!
//! The caller (`lithos_tree` or `lithos_cmd`) may pass a start channel, which is a socket on which
//! `lithos_knot` reports the container's status. In that case, the init process becomes a child of the caller
//! and `lithos_knot` exits. Otherwise, `lithos_knot` waits for the container to exit.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use common::cli::output::print_stderr;
use common::cli::process_args;
use common::container::overrides::OVERRIDES_VARIABLE;
use common::container::{BindMountSource, MountOperation, MountPlan, PreparedMountPlan};
use common::daemon::journal::DaemonLogger;
use common::daemon::syslog::SyslogClient;
use common::lithos_config::layers::LAYERS_DIR;
use log::Level;
use sys::cgroup::ContainerCgroup;
use sys::descriptors::{close_all_but, take_inherited};
use sys::fd_passing::FdPassingSocket;
use sys::fs::FileLock;
use sys::listen;
use sys::mount::MountFlags;
use sys::namespace::{IdMapWriteMethod, write_maps};
use sys::process::{
    self, ChildProcess, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags,
};

use crate::config::{ConfiguredProcessKind, LithosVolumeConfig};
use crate::freeze;
use crate::instance::InstanceNameSuffix;
use crate::knot::message::{self, KnotStartChannelMessage, START_FD, exit};
use crate::knot::options::{KnotOptions, TOOL};
use crate::knot::planning::hosts::{self, ContainerDnsSpec};
use crate::knot::planning::load::{LoadedContainerConfig, load};
use crate::knot::planning::overrides;
use crate::knot::planning::spec::{ContainerNetworkMode, ContainerSpec, ListenSocketSpec};
use crate::knot::setup::decryption::NamedPlaintextSecret;
use crate::knot::setup::init_fork::{fork, wait_for_release};
use crate::knot::setup::init_setup::ContainerInitSetup;
use crate::knot::setup::layer::{InstanceLayer, LayerRequest};
use crate::knot::setup::scratch::{self, ContainerScratch};
use crate::knot::setup::seed::VolumeSeeder;
use crate::knot::setup::{
    bridged, cgroup, checkout, inheritance, inherited, private_mounts, required_volumes, rlimits,
    secret_files, state, volume_owners,
};
use crate::knot::supervision::init::ContainerInitProcess;
use crate::knot::supervision::logger::ContainerLogger;
use crate::knot::supervision::oom::OomKillMonitor;
use crate::knot::supervision::record::ExitRecordWriter;
use crate::knot::supervision::{command_output, standalone};
use crate::log::lines::OutputLineFormatter;
use crate::log::reopen::ReopenedLogFdReceiver;
use crate::log::umask;
use crate::network::PendingIpAnnouncement;
use crate::network::dns::ContainerDnsZone;

/// Runs `lithos_knot` and returns its exit code.
pub fn main() -> i32 {
    if let Err(e) = sys::startup::init_process() {
        print_stderr(&format!("Fatal error: {e}\n"));
        return exit::SETUP.into();
    }
    let options = match TOOL.parse(process_args()) {
        Ok(options) => options,
        Err(code) => return code,
    };
    let channel = start_channel();
    if channel.is_none() {
        inherited::reset_attributes();
        inherited::reset_oom_score();
    }
    run(&options, channel)
}

/// Launches the container described by the command line and returns the exit code.
fn run(options: &KnotOptions, channel: Option<FdPassingSocket>) -> i32 {
    let (Some(name), Some(json)) = (options.name.as_deref(), options.instance_json.as_deref()) else {
        return TOOL.usage_error("--name and --config are required");
    };
    let full_json = std::env::var(message::INSTANCE)
        .ok()
        .filter(|_| channel.is_some());
    match ContainerLauncher::prepare(
        options,
        name,
        full_json.as_deref().unwrap_or(json),
        channel.as_ref(),
    ) {
        Ok(launch) => launch.run(channel).into(),
        Err(e) => {
            report_failure(channel.as_ref(), e);
            exit::SETUP.into()
        }
    }
}

fn start_channel() -> Option<FdPassingSocket> {
    let number = std::env::var(START_FD).ok()?.parse().ok()?;
    FdPassingSocket::inherited(take_inherited(number)?).ok()
}

/// Sends a container setup error over `channel` to the program that started `lithos_knot`, which reports it.
/// Prints the error to stderr if there is no channel or sending fails.
fn report_failure(channel: Option<&FdPassingSocket>, reason: String) {
    let was_sent = channel.is_some_and(|channel| {
        message::send(channel, &KnotStartChannelMessage::Failed(reason.clone()), None).is_ok()
    });
    if !was_sent {
        print_stderr(&format!("Fatal error: {reason}\n"));
    }
}

/// A fully planned container that is ready to be created.
struct ContainerLauncher {
    loaded: LoadedContainerConfig,
    spec: ContainerSpec,
    report: ContainerLogger,
    sockets: Vec<(OwnedFd, i32)>,
    /// Decrypted secrets to provide as files.
    secrets: Vec<NamedPlaintextSecret>,
    /// Two flags, for stdout and then stderr. Each is `true` if the container's process inherits that stream
    /// from the program that started `lithos_knot`.
    inherits_output: [bool; 2],
    /// Receives reopened log files from `lithos_tree`.
    log_receiver: Option<ReopenedLogFdReceiver>,
}

impl ContainerLauncher {
    fn prepare(
        options: &KnotOptions,
        name: &str,
        json: &str,
        channel: Option<&FdPassingSocket>,
    ) -> Result<ContainerLauncher, String> {
        let loaded = load(&options.master, name, json)?;
        let start_check = std::env::var(message::START_CHECK).ok();
        let start_check = start_check.and_then(|json| serde_json::from_str(&json).ok());
        let level = options
            .log
            .level
            .as_deref()
            .or(loaded.sandbox.log_level.as_deref());
        let level = level.unwrap_or(&loaded.master.log_level).to_string();
        let log = loaded
            .master
            .sandbox_log_file(&loaded.name.sandbox, &loaded.sandbox);
        let stderr = options.log.stderr;
        if channel.is_none() {
            umask::adopt(&loaded.master.runtime_dir);
            state::create_base_dirs(&loaded.master)?;
        }
        let formatter = OutputLineFormatter {
            format: loaded.sandbox.output_format,
            name: name.to_string(),
        };
        // Tag syslog messages with the sandbox (application) name. The PID in the tag cannot identify the
        // container, because every container's init process has PID 1.
        let syslog = crate::log::syslog(&loaded.master, &format!("-{}", loaded.name.sandbox));
        let syslog = syslog.map(|syslog| syslog.map(SyslogClient::connected));
        let journal = umask::with_log_file_umask(|| DaemonLogger::open_or_stderr(&log, &level, stderr))
            .with_syslog(syslog);
        let report = ContainerLogger::open(formatter, journal, &loaded.output_log())
            .with_release(std::env::var(message::RELEASE).ok());
        let log_error = |e: String| {
            report.log(Level::Error, &format!("{name}: {e}"));
            e
        };
        let term = std::env::var("TERM").ok();
        let mut spec = loaded
            .build_spec(&options.args, term.clone())
            .map_err(log_error)?;
        // Secrets are decrypted only for a configuration that has passed validation.
        let secrets = crate::knot::setup::decryption::decrypt_all(&loaded).map_err(log_error)?;
        if !secrets.variables.is_empty() {
            spec = loaded
                .build_spec_with_secrets(&options.args, term, &secrets.variables)
                .map_err(log_error)?;
        }
        if let Some(check) = start_check.filter(|_| loaded.instance.kind == ConfiguredProcessKind::Daemon) {
            spec.add_start_check(&check, loaded.instance.ip_address);
        }
        // The `interactive` setting applies only to one-off commands. For a daemon, ignore it, so that an
        // image cannot use it to get the stdout and stderr of `lithos_tree`.
        spec.process.interactive &= !loaded.is_supervised_by_tree(channel);
        // Secrets override the environment variables from the container's configuration file, but not the
        // reserved variables that lithos sets.
        spec.set_environment(secrets.environ);
        if let (ConfiguredProcessKind::Command, Ok(json)) =
            (loaded.instance.kind, std::env::var(OVERRIDES_VARIABLE))
        {
            overrides::apply_to_command(&json, &loaded, &mut spec).map_err(log_error)?;
        }
        let inherits_output = if channel.is_some() && !loaded.is_supervised_by_tree(channel) {
            command_output::inherited_streams(&spec.process, &loaded.output_log())
        } else {
            [spec.process.interactive; 2]
        };
        // Only containers that `lithos_tree` supervises can reopen their log files after rotation. Other
        // containers are too short-lived to need that.
        let log_receiver = loaded
            .is_supervised_by_tree(channel)
            .then(|| ReopenedLogFdReceiver::new(loaded.output_log(), log));
        let log_receiver = log_receiver.transpose().map_err(|e| log_error(e.to_string()))?;
        let mut keep = report.fds();
        keep.push(loaded.image.root.as_fd());
        keep.extend(loaded.image.layers.iter().map(AsFd::as_fd));
        keep.extend(log_receiver.iter().flat_map(ReopenedLogFdReceiver::fds));
        let sockets = Self::collect_sockets(&spec, &keep, channel).map_err(log_error)?;
        Ok(ContainerLauncher {
            loaded,
            spec,
            report,
            sockets,
            secrets: secrets.files,
            inherits_output,
            log_receiver,
        })
    }

    /// Returns the container's listening sockets in the host network, and closes all other inherited
    /// descriptors except `keep_open` and `channel`.
    ///
    /// `lithos_tree` passes sockets at their configured descriptor numbers. Missing sockets are opened here,
    /// which is necessary without `lithos_tree` and for `reuse-port` (one socket per process).
    ///
    /// The container file in the image chooses the descriptor numbers, and the image may have changed since
    /// `lithos_tree` read it. An inherited descriptor is therefore passed on only if it is the expected
    /// socket.
    fn collect_sockets(
        spec: &ContainerSpec,
        keep_open: &[BorrowedFd<'_>],
        channel: Option<&FdPassingSocket>,
    ) -> Result<Vec<(OwnedFd, i32)>, String> {
        let mut sockets = Vec::new();
        let is_on_host = |socket: &&ListenSocketSpec| !socket.inside;
        if channel.is_some() {
            for socket in spec.sockets.iter().filter(is_on_host) {
                let inherited_fd = listen::take_inherited(socket.fd, socket.address, &socket.options);
                sockets.extend(inherited_fd.map(|fd| (fd, socket.fd)));
            }
        }
        let mut keep = keep_open.to_vec();
        keep.extend(sockets.iter().map(|(fd, _)| fd.as_fd()));
        keep.extend(channel.map(AsFd::as_fd));
        close_all_but(3, &keep).map_err(|e| {
            format!(
                "cannot close inherited file descriptors: {e}; the container was not started; this is \
             probably a bug, please report it"
            )
        })?;
        for socket in spec.sockets.iter().filter(is_on_host) {
            if !sockets.iter().any(|(_, fd)| *fd == socket.fd) {
                let fd = listen::tcp(socket.address, &socket.options)
                    .map_err(|e| format!("cannot listen on {}: {e}", socket.address))?;
                sockets.push((fd, socket.fd));
            }
        }
        Ok(sockets)
    }

    fn fail(&self, channel: Option<&FdPassingSocket>, reason: String) -> u8 {
        self.report
            .log(Level::Error, &format!("{}: {reason}", self.spec.name));
        report_failure(channel, reason);
        exit::SETUP
    }

    /// Starts the container and returns the exit code for `lithos_knot`. If there is no `channel` to a
    /// supervising program, also waits for the container to exit and removes its state directory.
    fn run(self, channel: Option<FdPassingSocket>) -> u8 {
        let (name, base) = (self.spec.name.clone(), self.loaded.master.state_dir());
        if channel.is_some() {
            return self.start(channel).0;
        }
        let scratch_dir = self.loaded.master.scratch_dir.clone();
        let (code, is_host_process) = self.start(None);
        if is_host_process {
            let _ = state::remove(&base, &name);
            let _ = scratch::remove_unused(&scratch_dir);
        }
        code
    }

    /// Creates the container by forking its init process. Like `fork`, this can return in both processes.
    /// Returns the exit code, and a flag that is `true` in the original process on the host and `false` in
    /// the child.
    fn start(mut self, channel: Option<FdPassingSocket>) -> (u8, bool) {
        let start_lock = match self.lock_against_freeze() {
            Ok(lock) => lock,
            Err(e) => return (self.fail(channel.as_ref(), e), true),
        };
        let mut scratch = ContainerScratch::new(&self.loaded.master.scratch_dir, &self.spec.name);
        let prepared = self
            .create_host_resources(channel.is_some(), &mut scratch)
            .and_then(|resources| {
                let root = self.prepare_root(channel.as_ref(), &mut scratch)?;
                Ok((resources, root))
            });
        let (resources, root) = match prepared {
            Ok(prepared) => prepared,
            Err(e) => return (self.fail(channel.as_ref(), e), true),
        };
        let cloned = process::pipe().and_then(|(read, write)| {
            let side = fork(self.namespaces(), channel.is_some(), resources.scope.as_ref())?;
            Ok((side, read, write))
        });
        match cloned {
            Err(e) => (
                self.fail(
                    channel.as_ref(),
                    format!(
                        "cannot create namespaces: {e}; check that lithos runs as root, and check the \
                     limits in /proc/sys/user/max_*_namespaces"
                    ),
                ),
                true,
            ),
            Ok((ForkParentOrChild::Child, read, write)) => {
                drop(write);
                if !wait_for_release(read.as_fd()) {
                    return (exit::SETUP, false);
                }
                drop(read);
                // The init process closes this descriptor with all other unused ones, after mounting the volumes.
                std::mem::forget(start_lock);
                self.into_init_setup(channel, resources, scratch.into_locks())
                    .run(root)
            }
            Ok((ForkParentOrChild::Parent(child), _, write)) => {
                // Do not close the descriptors of `root` one by one. They are closed when this process or the
                // container exits.
                std::mem::forget(root);
                // This process can outlive the container, so it must not keep the locks.
                drop((scratch, start_lock));
                let code = self.finish_on_host(&child, write, channel.as_ref(), resources.scope.as_ref());
                if channel.is_some() {
                    // Exit immediately, so that the kernel closes all descriptors at once instead of one by
                    // one.
                    process::exit_now(code.into());
                }
                (code, true)
            }
        }
    }

    /// Keeps a container with persistent volumes from starting while a snapshot has frozen its sandbox.
    fn lock_against_freeze(&self) -> Result<Option<FileLock>, String> {
        let LoadedContainerConfig {
            master,
            container,
            name,
            ..
        } = &self.loaded;
        let is_persistent = |volume| matches!(volume, &LithosVolumeConfig::Persistent(_));
        if master.cgroup_name.is_none() || !container.volumes.values().any(is_persistent) {
            return Ok(None);
        }
        freeze::lock_for_container_start(&master.runtime_dir, &name.sandbox).map_err(|e| {
            format!("cannot check for a snapshot in progress: {e}; check free space and permissions in runtime-dir")
        })
    }

    /// Opens the host files and directories that will be mounted in the container's root file system. For a
    /// daemon that `lithos_tree` supervises, also opens `/dev/null` as its standard input.
    fn prepare_root(
        &mut self,
        channel: Option<&FdPassingSocket>,
        scratch: &mut ContainerScratch,
    ) -> Result<PreparedMountPlan<'static>, String> {
        // Leak the mount plan, because it must live as long as this process and its clones.
        let plan: &'static MountPlan = Box::leak(Box::new(MountPlan {
            base: self.spec.root.base.clone(),
            ops: std::mem::take(&mut self.spec.root.ops),
        }));
        let base =
            private_mounts::create_root(&self.loaded.image, self.loaded.container.writable_root, scratch)?;
        let root = plan.prepare(base).map_err(|e| e.to_string())?;
        if self.loaded.is_supervised_by_tree(channel) && self.sockets.iter().all(|(_, number)| *number != 0) {
            let null = root.null_device();
            self.sockets.push((
                null.map_err(|e| {
                    format!(
                        "cannot open /dev/null as standard input: {e}; check that devfs-dir was created \
                     with lithos mkdev"
                    )
                })?,
                0,
            ));
        }
        Ok(root)
    }

    fn namespaces(&self) -> NamespaceFlags {
        let mut set = NamespaceFlags::MOUNT | NamespaceFlags::PID | NamespaceFlags::IPC | NamespaceFlags::UTS;
        if self.spec.ids.is_mapped() {
            set = set | NamespaceFlags::USER;
        }
        if self.spec.network != ContainerNetworkMode::Host {
            set = set | NamespaceFlags::NET;
        }
        set
    }

    /// Creates the host resources that must exist before the root file system is prepared.
    fn create_host_resources(
        &mut self,
        has_tree: bool,
        scratch: &mut ContainerScratch,
    ) -> Result<ContainerCgroupAndFds, String> {
        let master = &self.loaded.master;
        let name = &self.spec.name;
        let state = state::create(&master.state_dir(), name).map_err(|e| {
            format!(
                "cannot create the state directory {}: {e}",
                master.state_dir().join(name).display()
            )
        })?;
        let mut warnings = self.create_volume_dirs(scratch)?;
        scratch.layer = self.open_layer().map_err(|e| {
            format!(
                "cannot prepare the instance's files: {e}; check free space in scratch-dir and in the volumes"
            )
        })?;
        let directories = self.spec.directories.iter();
        warnings.extend(directories.filter_map(|dir| volume_owners::warning(dir, &self.spec.ids)));
        self.report.warnings = warnings;
        let volumes = std::mem::take(&mut self.spec.private_volumes);
        let mut files =
            private_mounts::create_volumes(volumes, &mut self.spec.root.ops, &self.loaded.image, scratch)?;
        for file in &self.spec.files {
            let fd = state::write_file(&state, file).map_err(|e| format!("cannot write {file}: {e}"))?;
            if let Some(target) = &file.target {
                self.spec.root.ops.push(MountOperation::Volume {
                    source: BindMountSource::Host(format!("/proc/self/fd/{}", fd.as_raw_fd()).into()),
                    target: target.clone(),
                    flags: MountFlags::READ_ONLY
                        | MountFlags::NOSUID
                        | MountFlags::NODEV
                        | MountFlags::NOEXEC,
                });
                files.push(fd);
            }
        }
        let open_zone = |spec: &ContainerDnsSpec| -> io::Result<_> {
            Ok(ContainerDnsZone {
                hosts: state.open_read(hosts::HOSTS_FILE)?,
                upstream: state.open_read(hosts::UPSTREAM_FILE)?,
                servers: spec.servers.clone(),
                is_sealed: spec.is_sealed,
            })
        };
        let dns_zone = self.spec.dns.as_ref().map(open_zone).transpose();
        let dns_zone = dns_zone.map_err(|e| format!("cannot open the files of the DNS server: {e}"))?;
        // Drop and zeroize the decrypted secrets before forking. The container's init process is a copy of
        // this process and would otherwise keep them in its memory.
        let secrets = std::mem::take(&mut self.secrets);
        if !secrets.is_empty() {
            let result = secret_files::create(&secrets, &self.spec.ids);
            let (tree, op) = result.map_err(|e| format!("secret-files: {e}"))?;
            self.spec.root.ops.push(op);
            files.push(tree);
        }
        inherited::drop_oom_protection().map_err(|e| e.to_string())?;
        if self.loaded.sandbox.is_copy() {
            sys::inheritance::lower_priority();
        }
        rlimits::raise_hard_limits(&self.spec.process).map_err(|e| {
            format!("cannot raise the resource limit {e}; lower that value in the container file")
        })?;
        let scope = cgroup::create(&self.loaded, &self.spec, &self.report, has_tree)?;
        if let Some(scope) = &scope {
            // A failure to mount the cgroup inside the container is not fatal, because programs can run
            // without seeing their cgroup.
            match cgroup::prepare_mounts(scope) {
                Ok((trees, ops)) => {
                    self.spec.root.ops.extend(ops);
                    files.extend(trees);
                }
                Err(e) => self.report.log(
                    Level::Warn,
                    &format!(
                        "{name}: cannot mount the container's cgroup, so its program cannot read its \
                         own resource limits: {e}; the container still starts with its limits, so no \
                         action is needed unless the program reads them"
                    ),
                ),
            }
        }
        let runtime_state = message::RunningContainerStatusRecord {
            logs: self.log_receiver.as_ref().map(ReopenedLogFdReceiver::logs),
            applies_overrides: true,
            exec_uid: self.spec.ids.outside_uid(self.spec.ids.uid),
            ..self.spec.supervision.initial_runtime_state()
        };
        let record = ExitRecordWriter::new(
            if has_tree {
                Some(self.create_record_file()?)
            } else {
                None
            },
            runtime_state,
        );
        Ok(ContainerCgroupAndFds {
            files,
            dns_zone,
            scope,
            record,
        })
    }

    /// Returns the warnings about checkouts.
    fn create_volume_dirs(&self, scratch: &mut ContainerScratch) -> Result<Vec<String>, String> {
        let scratch_dir = &self.loaded.master.scratch_dir;
        let sandbox = &self.loaded.name.sandbox;
        let mut warnings = Vec::new();
        for volume in &self.spec.directories {
            let seeder = VolumeSeeder {
                volume,
                image: &self.loaded.image.root,
                ids: &self.spec.ids,
                runtime_dir: &self.loaded.master.runtime_dir,
            };
            let result = required_volumes::check(volume, &self.loaded.required_volumes_file).and_then(|()| {
                let mark_as_new = || inheritance::mark_as_new(scratch_dir, sandbox, volume);
                if let Some(config) = &volume.checkout {
                    let opened = checkout::open(&seeder, config, mark_as_new)?;
                    scratch.pins.extend(opened.pin);
                    warnings.extend(opened.warning);
                    let sandbox_dir = scratch_dir.join(LAYERS_DIR).join(sandbox);
                    return inheritance::fill_from_daemons(&sandbox_dir, &config.inherit_from, &seeder);
                }
                let is_new = inheritance::is_new(volume);
                match &volume.seed {
                    Some(seed) => seeder.run(seed)?,
                    None => state::create_volume_dir(volume)?,
                }
                if is_new {
                    mark_as_new()?;
                }
                Ok(())
            });
            result.map_err(|e| format!("cannot prepare a volume on the host ({volume}): {e}"))?;
        }
        Ok(warnings)
    }

    /// Opens the layer of a daemon with `keep-files`.
    fn open_layer(&self) -> io::Result<Option<InstanceLayer>> {
        let name = &self.loaded.name;
        let (Ok(json), InstanceNameSuffix::Index(index)) = (std::env::var(message::LAYER), name.id) else {
            return Ok(None);
        };
        let request: LayerRequest = serde_json::from_str(&json)?;
        let entry = format!("{}/{}", name.sandbox, name.process);
        let inherit = |layers: &[PathBuf]| {
            let (ops, volumes) = (&self.spec.root.ops, &self.spec.directories);
            inheritance::fill_new_volumes(layers, &self.loaded.image.root, ops, volumes)
        };
        let layer = InstanceLayer::open(
            &self.loaded.master.scratch_dir,
            (&entry, index),
            &request,
            inherit,
        )?;
        layer.record_mount_points(self.loaded.container.volumes.keys().collect())?;
        Ok(Some(layer))
    }

    /// Creates the file in which the container's state and exit status are stored for `lithos_tree`.
    fn create_record_file(&self) -> Result<File, String> {
        let dir = self.loaded.master.runtime_dir.join("knots");
        let path = dir.join(format!("{}.exit", self.spec.name));
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        std::os::unix::fs::OpenOptionsExt::custom_flags(&mut options, libc::O_NOFOLLOW);
        // The directory usually exists, because `lithos_tree` creates it.
        let result = match (options.open(&path), path.parent()) {
            (Err(e), Some(parent)) if e.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(parent).and_then(|()| options.open(&path))
            }
            (opened, _) => opened,
        };
        result.map_err(|e| {
            format!(
                "cannot open the exit status file {}: {e}; check free space and permissions in runtime-dir",
                path.display()
            )
        })
    }

    fn into_init_setup(
        self,
        channel: Option<FdPassingSocket>,
        resources: ContainerCgroupAndFds,
        scratch_locks: Vec<FileLock>,
    ) -> ContainerInitSetup {
        // Keep the descriptors of the detached mounts open until the container's root file system is
        // assembled. A detached mount disappears when its last descriptor is closed, and the parent process
        // on the host may have exited by then.
        std::mem::forget(resources.files);
        let counter = resources.scope.as_ref().and_then(ContainerCgroup::oom_counter);
        let ContainerSpec {
            name,
            settings,
            ids,
            process,
            sockets,
            network,
            supervision,
            ..
        } = self.spec;
        ContainerInitSetup {
            settings,
            scratch_locks,
            container_sockets: sockets.into_iter().filter(|socket| socket.inside).collect(),
            network,
            dns_zone: resources.dns_zone,
            init: ContainerInitProcess {
                name,
                ids,
                process,
                supervision,
                daemon: self.loaded.instance.kind == ConfiguredProcessKind::Daemon,
                report: self.report,
                relay: None,
                dns: None,
                inherits_output: self.inherits_output,
                log_receiver: self.log_receiver,
                sockets: self.sockets,
                record: resources.record,
                channel,
                oom_monitor: counter.map(OomKillMonitor::new),
                has_other_processes: false,
                orphans: None,
                exec_sessions: Vec::new(),
                hooks: Default::default(),
            },
        }
    }

    /// Sends the new container's PID over `channel` to the program that started `lithos_knot`.
    fn announce_start(&self, channel: &FdPassingSocket, pid: i32) {
        // Send the hashes of the configuration files before the `Started` message. When `lithos_tree`
        // receives `Started`, it writes an on-disk record of the container, which includes those hashes.
        let _ = message::send(
            channel,
            &KnotStartChannelMessage::Origin(self.loaded.fingerprints),
            None,
        );
        let _ = message::send(channel, &KnotStartChannelMessage::Started(pid), None);
    }

    /// Performs the setup steps that must be done from the host after the container's init process has been
    /// forked. Then writes to `release_pipe`, on which the init process is waiting, so that it continues.
    /// Returns the exit code.
    fn finish_on_host(
        &self,
        child: &ChildProcess,
        release_pipe: OwnedFd,
        channel: Option<&FdPassingSocket>,
        scope: Option<&ContainerCgroup>,
    ) -> u8 {
        if let Some(channel) = channel {
            self.announce_start(channel, child.pid);
        }
        // If `lithos_knot` was started manually, it keeps running on the host and must stay outside the
        // container's cgroup.
        let is_standalone = channel.is_none();
        let cgroup = scope.filter(|_| is_standalone);
        let oom_monitor = cgroup
            .and_then(ContainerCgroup::oom_counter)
            .map(OomKillMonitor::new);
        let result = self.configure_child(child.pid, cgroup).and_then(|claim| {
            let signals = is_standalone.then(standalone::receive_signals).transpose()?;
            let released = nix::unistd::write(&release_pipe, b"x").map_err(|e| {
                format!(
                    "cannot resume the container's init process after setup: {e}; it was probably \
                     killed, so check the kernel log for the OOM killer"
                )
            });
            released.map(|_| (claim, signals))
        });
        let (claim, signals) = match result {
            Ok(released) => released,
            Err(e) => {
                // Report the error before the container exits, because the supervising program stops reading
                // messages after that.
                let code = self.fail(channel, e);
                // Kill the container's init process only if `lithos_knot` was started manually. Otherwise
                // this process exits now, which closes the pipe on which init is waiting and makes init exit
                // too.
                if is_standalone {
                    let _ = child.signal(libc::SIGKILL);
                    let _ = process::wait(Some(child.pid), ChildWaitOptions::default());
                }
                return code;
            }
        };
        drop(release_pipe);
        let (name, report) = (&self.spec.name, &self.report);
        if let Some(signals) = signals {
            let status = standalone::wait_for(child, &signals, |signals| {
                bridged::announce_address(claim, Some(signals), name, report)
            });
            // The init process reports every OOM kill except its own.
            let was_killed = status == Some(ChildWaitStatus::Signaled(libc::SIGKILL));
            if was_killed && oom_monitor.is_some_and(|mut monitor| monitor.finish_run()) {
                report.log(
                    Level::Error,
                    &format!("{name}: {}", message::INIT_OOM_KILLED_MESSAGE),
                );
            }
            return match status {
                Some(ChildWaitStatus::Exited(code)) => code,
                Some(_) => exit::FAILURE,
                None => exit::SETUP,
            };
        }
        bridged::announce_address(claim, None, name, report);
        exit::NORMAL
    }

    /// Writes the user namespace ID mappings of the container's init process `pid`, adds the process to
    /// `cgroup`, and connects its network. Returns the announcement of the container's IP address, which the
    /// caller sends later.
    fn configure_child(
        &self,
        pid: i32,
        cgroup: Option<&ContainerCgroup>,
    ) -> Result<Option<PendingIpAnnouncement>, String> {
        let ids = &self.spec.ids;
        if ids.is_mapped() {
            write_maps(pid, &ids.uid_map, &ids.gid_map, &IdMapWriteMethod::Direct).map_err(|e| {
                format!(
                    "cannot set up the user namespace: {e}; check that `uid-map` and \
                    `gid-map` in the sandbox or container file have no overlapping ranges"
                )
            })?;
        }
        if let Some(cgroup) = cgroup {
            cgroup.add_process(pid).map_err(|e| {
                format!(
                    "cannot add the container to its cgroup: {e}; if lithos runs under systemd, \
                     check that its unit has Delegate=yes"
                )
            })?;
        }
        bridged::connect(
            &self.spec.network,
            bridged::is_sealed(&self.loaded.sandbox),
            pid,
            &self.report,
        )
    }
}

/// Host resources that are created for a container before its root file system is prepared.
struct ContainerCgroupAndFds {
    /// Descriptors of the generated files and detached file systems to mount.
    files: Vec<OwnedFd>,
    dns_zone: Option<ContainerDnsZone>,
    scope: Option<ContainerCgroup>,
    record: ExitRecordWriter,
}
