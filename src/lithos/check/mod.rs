//! `lithos_check`: reports all problems in the lithos configuration of a node, or in a single container
//! configuration file. It modifies nothing except the cache of image digests, and it never prints secrets.

mod explain;
pub(super) mod flags;
mod host;
mod limits;
mod preflight;
mod simulated_root;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::cli::output::{print, print_stderr};
use common::config::document::read_limited;
use common::daemon::syslog;
use sys::calendar::UtcDateTime;
use sys::cgroup::CgroupManager;
use sys::error_hint::with_os_error_hint;
use sys::netlink::NetlinkSocket;

use self::flags::{AlternateOption, CheckOptions, TOOL};
use self::simulated_root::ContainerSetupProblem;
use crate::config::{
    self, ConfiguredProcess, ConfiguredProcessKind, LithosContainerConfig, LithosMasterConfig,
    ProcessesFileConfig, SandboxConfig, sandboxes,
};
use crate::image::OpenedImage;
use crate::image::trust::{self, ImageVerificationMode};
use crate::instance::origin::ContainerConfigFingerprints;
use crate::instance::{ContainerInstanceConfig, ContainerInstanceName};
use crate::knot::planning::load::LoadedContainerConfig;
use crate::knot::setup::{cgroup, decryption};
use crate::policy::{BridgeAddress, BridgeAddressRegistry, SandboxesByLogFile};
use crate::{image, policy, tree};

/// Entry point of `lithos_check`. Returns the exit code.
pub fn main() -> i32 {
    TOOL.main(|options| Ok::<i32, String>(run(&options)))
}

fn run(options: &CheckOptions) -> i32 {
    let mut report = ConfigCheckReport::default();
    if !options.explain.is_empty() {
        explain_containers(options, &mut report);
    } else if options.container_files.is_empty() {
        check_node_config(options, &mut report);
    }
    for file in &options.container_files {
        check_container_file(file, &mut report);
    }
    report.finish()
}

/// Prints the resolved setup of each container that `--explain` names.
fn explain_containers(options: &CheckOptions, report: &mut ConfigCheckReport) {
    let alternates = alternate_configs(options, report);
    for name in &options.explain {
        let sandbox = name.split('/').next().unwrap_or_default();
        match explain::explain(&options.master, name, alternates.get(sandbox)) {
            Ok(plan) => {
                let _ = print(&plan);
            }
            Err(reason) => report.error(reason),
        }
    }
}

/// The errors and warnings of one `lithos_check` run. Each message is printed as soon as it is reported.
#[derive(Debug, Default)]
struct ConfigCheckReport {
    seen_errors: BTreeSet<String>,
    seen_warnings: BTreeSet<String>,
    errors: usize,
    /// Whether errors are printed as warnings. This is the case while checking a sandbox (application) other
    /// than the one that the user selected.
    is_lenient: bool,
}

impl ConfigCheckReport {
    /// Reports an error. An identical message is printed only once, even if it applies to several container
    /// instances.
    fn error(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.seen_errors.insert(text.clone()) {
            return;
        }
        if self.is_lenient {
            return self.warning(&text);
        }
        self.errors += 1;
        let text = with_os_error_hint(&text);
        print_stderr(&format!("ERROR {}: lithos_check: {text}\n", UtcDateTime::now()));
    }

    /// Reports a warning only once, even if it applies to several instances.
    fn warn_once(&mut self, text: String) {
        if self.seen_warnings.insert(text.clone()) {
            self.warning(&text);
        }
    }

    /// Prints a warning. Warnings do not affect the exit code.
    fn warning(&self, text: &str) {
        let text = with_os_error_hint(text);
        print_stderr(&format!(" WARN {}: lithos_check: {text}\n", UtcDateTime::now()));
    }

    fn finish(self) -> i32 {
        if self.errors == 0 {
            return 0;
        }
        let (now, version) = (UtcDateTime::now(), env!("CARGO_PKG_VERSION"));
        print_stderr(&format!(
            " WARN {now}: lithos_check: the check failed with {} error(s), listed above (lithos {version})\n",
            self.errors
        ));
        1
    }
}

/// Checks a single container configuration file without any host configuration, for example on a developer's
/// computer.
fn check_container_file(file: &str, report: &mut ConfigCheckReport) {
    match config::read::<LithosContainerConfig>(Path::new(file)) {
        Err(problems) => report.error(problems.to_string()),
        Ok(container) => {
            for violation in policy::check_declarations(&container) {
                report.error(format!("{file}: {violation}"));
            }
            if let Some(advice) = policy::declared_readiness_warning(&container) {
                report.warning(&format!("{file}: {advice}"));
            }
        }
    }
}

/// Checks the host's `master.yaml`, and all sandbox files and processes files that it refers to.
fn check_node_config(options: &CheckOptions, report: &mut ConfigCheckReport) {
    let path = options.master.clone();
    let alternates = alternate_configs(options, report);
    host::check_required_programs(report);
    let master: LithosMasterConfig = match config::read(&path) {
        Ok(master) => master,
        Err(problems) => return report.error(problems.to_string()),
    };
    if let Some(name) = master.syslog_facility.as_ref()
        && syslog::facility(name).is_none()
    {
        report.warning(&format!(
            "unknown syslog-facility {name:?}; logging to files instead"
        ));
    }
    host::check_host(&master, report);
    if options.verbose {
        let _ = print(&host::describe_hostname());
    }
    let dir = master.sandboxes_dir(&path);
    let mut files = match sandboxes::list(&dir) {
        Ok(files) => files,
        Err(e) => {
            return report.error(format!(
                "cannot list the sandboxes directory {}: {e}; check that it exists and is readable, or \
                 correct sandboxes-dir in master.yaml",
                dir.display()
            ));
        }
    };
    for file in sandboxes::misnamed(&dir) {
        let file = file.display();
        report.warning(&format!(
            "{file} is ignored: the name of a sandbox file must end with .yaml"
        ));
    }
    let only = options.only.as_deref();
    let is_selected = |name: &str| only.is_none_or(|only| only == name);
    if let Some(selected) = files.iter().find(|file| only == Some(&file.name)) {
        // Sandboxes on one bridge compete for addresses, and `app` and `app.web` for the name of a log.
        let bridge_of = |path: &Path| Some(config::read::<SandboxConfig>(path).ok()?.bridged_network?.bridge);
        let bridge = bridge_of(&selected.path);
        let stem = only.and_then(|name| name.split('.').next());
        let shares_bridge = |path: &Path| {
            // Searching the text is much faster than parsing it.
            let is_named = |name: &String| {
                read_limited(path).is_ok_and(|text| String::from_utf8_lossy(&text).contains(name))
            };
            bridge.as_ref().is_some_and(is_named) && bridge_of(path) == bridge
        };
        files.retain(|file| file.name.split('.').next() == stem || shares_bridge(&file.path));
    }
    // Check the sandbox that the user selected last. A conflict between two sandboxes is reported for the one
    // that is checked second, so this order attributes conflicts to the selected sandbox.
    files.sort_by_key(|file| only.is_some() && is_selected(&file.name));
    let named = alternates.keys().map(String::as_str).chain(only);
    for name in named.filter(|name| !files.iter().any(|f| f.name == *name)) {
        report.error(format!(
            "sandbox {name:?} not found in {}; check the name, or add a sandbox file there",
            dir.display()
        ));
    }
    // If cgroups are disabled, the master file has accepted that no limit applies.
    let cgroups = cgroup::find_tree_cgroups(&master).unwrap_or_else(|e| {
        report.warning(&format!("resource limits cannot be checked: {e}"));
        None
    });
    let mut claims = SandboxAddressLogClaims::default();
    let mut is_release_step = false;
    for file in &files {
        report.is_lenient = !is_selected(&file.name);
        match config::read::<SandboxConfig>(&file.path) {
            Err(problems) => report.error(problems.to_string()),
            Ok(sandbox) => {
                let installed = master.processes_file(&file.name, &sandbox, &path);
                let alternate = alternates.get(&file.name);
                is_release_step = only.is_some() && alternate.is_some() && sandbox.application.is_some();
                let checker = SandboxChecker {
                    sandbox_name: &file.name,
                    master: &master,
                    sandbox: &sandbox,
                    cgroups: cgroups.as_ref(),
                    replaced: alternate
                        .and_then(|_| config::read(&installed).ok())
                        .unwrap_or_default(),
                    images: BTreeSet::new(),
                    containers: BTreeMap::new(),
                    addresses: &mut claims.addresses,
                };
                check_sandbox(checker, alternate.unwrap_or(&installed), &mut claims.logs, report);
            }
        }
    }
    // verwalter has planned the order of an application's starts, and the preview examines every container of the host.
    if report.errors == 0 && !is_release_step {
        warn_about_blocked_starts(&path, &alternates, only, report);
    }
}

/// Warns about containers that could start only after a currently running container has exited.
fn warn_about_blocked_starts(
    master: &Path,
    alternates: &BTreeMap<String, PathBuf>,
    only: Option<&str>,
    report: &ConfigCheckReport,
) {
    let master = std::path::absolute(master).unwrap_or_else(|_| master.to_path_buf());
    // If the caller lacks permission to see the running containers, report nothing about them.
    let preview = tree::preview_reload(&master, alternates, only).unwrap_or_default();
    for (name, blocker) in preview
        .blocked_by
        .iter()
        .filter(|(_, blocker)| !blocker.is_dependency)
    {
        report.warning(&format!(
            "{name} will start after {} {}; no action is needed if a short downtime is acceptable",
            blocker.name,
            blocker.awaited_event()
        ));
    }
}

/// Returns the processes files given with `--alternate-config`, by sandbox name. Each file belongs to the
/// sandbox that the preceding `--sandbox` option names.
fn alternate_configs(options: &CheckOptions, report: &mut ConfigCheckReport) -> BTreeMap<String, PathBuf> {
    let mut configs = BTreeMap::new();
    let mut sandbox = None;
    for option in &options.alternates {
        match (option, sandbox) {
            (AlternateOption::Sandbox(name), _) => sandbox = Some(name),
            (AlternateOption::File(file), Some(name)) => _ = configs.insert(name.clone(), file.clone()),
            (AlternateOption::File(_), None) => {
                report.error("--alternate-config needs --sandbox NAME before it")
            }
        }
    }
    configs
}

fn check_sandbox(
    mut checker: SandboxChecker<'_>,
    processes: &Path,
    logs: &mut SandboxesByLogFile,
    report: &mut ConfigCheckReport,
) {
    let name = checker.sandbox_name;
    let sandbox = checker.sandbox;
    for (key, empty) in [
        ("allow-users", sandbox.allow_users.is_empty()),
        ("allow-groups", sandbox.allow_groups.is_empty()),
    ] {
        if empty {
            report.error(format!("sandbox {name}: {key} is empty, so no container can run; list the allowed IDs in the sandbox file"));
        }
    }
    if let Some(bridged) = &sandbox.bridged_network {
        // It must be possible to stop all containers of a sandbox whose bridge has been deleted.
        let is_unused = || config::read::<ProcessesFileConfig>(processes).is_ok_and(|all| all.is_empty());
        match NetlinkSocket::route().and_then(|mut n| n.link(&bridged.bridge)) {
            Ok(_) => {}
            Err(e) if is_unused() => report.warning(&format!("sandbox {name}: bridged-network: {e}")),
            Err(e) => report.error(format!("sandbox {name}: bridged-network: {e}")),
        }
        let hook = bridged.after_setup_command.first().map(Path::new);
        if let Some(hook) = hook.filter(|hook| !hook.is_absolute() || !hook.exists()) {
            let text = format!(
                "after-setup-command: program {} not found; give the absolute path of an existing program",
                hook.display()
            );
            report.error(format!("sandbox {name}: {text}"));
        }
    }
    for key in &sandbox.image_keys {
        if let Err(e) = trust::read_public_key(key) {
            report.error(format!(
                "sandbox {name}: cannot use the public key {} listed in image-keys: {e}",
                key.display()
            ));
        }
    }
    let processes: ProcessesFileConfig = match config::read(processes) {
        Ok(processes) => processes,
        Err(problems) => return report.error(format!("sandbox {name}: {problems}")),
    };
    for shared in logs.register(name, sandbox, &processes) {
        report.warning(&shared);
    }
    for (process, entry) in &processes {
        for violation in policy::check_dependencies(&processes, process) {
            report.error(format!("{name}/{process}: {violation}"));
        }
        checker.check_entry(process, entry, report);
    }
}

/// Tracks the resources that only one sandbox (application) may use at a time: IP addresses on a bridge, and
/// output log files.
#[derive(Debug, Default)]
struct SandboxAddressLogClaims {
    addresses: BridgeAddressRegistry,
    logs: SandboxesByLogFile,
}

struct SandboxChecker<'a> {
    sandbox_name: &'a str,
    master: &'a LithosMasterConfig,
    sandbox: &'a SandboxConfig,
    cgroups: Option<&'a CgroupManager>,
    /// The installed entries, if the checked file is about to replace them.
    replaced: ProcessesFileConfig,
    /// Names of the images that were already opened.
    images: BTreeSet<String>,
    /// Cache of parsed container configuration files, by image name and path in the image.
    containers: BTreeMap<(String, String), Result<LithosContainerConfig, String>>,
    /// The IP addresses on network bridges that the node's sandboxes have reserved so far.
    addresses: &'a mut BridgeAddressRegistry,
}

impl SandboxChecker<'_> {
    /// Checks one entry (daemon or command) of a processes file. Uses the same validation functions as
    /// `lithos_tree` and `lithos_knot`, so that all three programs reject the same configurations.
    fn check_entry(
        &mut self,
        process: &str,
        check_entry: &ConfiguredProcess,
        report: &mut ConfigCheckReport,
    ) {
        let location = format!("{}/{process}", self.sandbox_name);
        if check_entry.kind != ConfiguredProcessKind::Command && check_entry.instances == 0 {
            // With zero instances nothing runs, so the image does not have to exist.
            return;
        }
        let mut violations =
            policy::check_image(self.sandbox, &ContainerInstanceConfig::from_entry(check_entry, 0));
        violations.extend(policy::check_instance_count(check_entry));
        if !violations.is_empty() {
            return violations
                .iter()
                .for_each(|v| report.error(format!("{location}: {v}")));
        }
        if check_entry.kind == ConfiguredProcessKind::Command && !is_command_name(process) {
            report.error(format!(
                "{location}: a command name may contain only letters, digits, - and _"
            ));
        }
        let container = match self.container(check_entry) {
            Ok(container) => container.clone(),
            Err(reason) => return report.error(format!("{location}: {reason}")),
        };
        if let Some(text) = policy::concurrent_writer_warning(check_entry, &container) {
            report.warning(&format!("{location}: {text}"));
        }
        let before = report.seen_errors.len();
        let count = match check_entry.kind {
            // A rolling update starts extra (surge) instances, which are numbered after the regular instances
            // and need IP addresses too.
            ConfiguredProcessKind::Daemon => check_entry
                .instances
                .saturating_add(check_entry.max_surge)
                .min(policy::MAX_INSTANCES),
            ConfiguredProcessKind::Job => 1,
            // A command may take any of its addresses.
            ConfiguredProcessKind::Command => check_entry
                .ip_addresses
                .len()
                .clamp(1, policy::MAX_INSTANCES as usize)
                as u32,
        };
        for index in 0..count {
            let name = ContainerInstanceName::daemon(self.sandbox_name, process, index);
            let instance = ContainerInstanceConfig::from_entry(check_entry, index);
            let violations = match policy::check(self.sandbox, &container, &instance, &name) {
                Err(violations) => violations,
                Ok(effective) => {
                    let advice = policy::readiness_warning(self.sandbox, check_entry, &effective);
                    advice
                        .iter()
                        .for_each(|v| report.warn_once(format!("{location}: {v}")));
                    Vec::new()
                }
            };
            violations
                .iter()
                .for_each(|v| report.error(format!("{location}: {v}")));
            let (address, name) = (
                BridgeAddress::for_instance(self.sandbox, &instance),
                name.to_string(),
            );
            let requested = address.iter().map(|address| (address, name.as_str()));
            if let Err(violations) = self.addresses.reserve(check_entry.kind, requested) {
                report.error(format!("{location}: {violations}"));
            }
        }
        for violations in policy::check_entry(self.sandbox, check_entry, &container) {
            report.error(format!("{location}: {violations}"));
        }
        // Each step of an application's release is a switch, which leaves most containers as they are.
        let first_instance = |entry| ContainerInstanceConfig::from_entry(entry, 0);
        let is_installed = self
            .replaced
            .get(process)
            .is_some_and(|old| old.instances > 0 && first_instance(old) == first_instance(check_entry));
        let is_unchanged = is_installed && self.sandbox.application.is_some();
        // The trial start is the slowest check, and cannot find a conflict with the selected sandbox.
        if report.seen_errors.len() == before && !report.is_lenient && !is_unchanged {
            let faults = self.dry_run_start(process, check_entry, container);
            faults.into_iter().for_each(|fault| match fault {
                ContainerSetupProblem::Error(reason) => report.error(format!("{location}: {reason}")),
                ContainerSetupProblem::Inaccessible(reason) => {
                    report.warning(&format!("{location}: cannot be checked: {reason}"))
                }
                ContainerSetupProblem::Warning(reason) => report.warning(&format!("{location}: {reason}")),
            });
        }
    }

    fn container(&mut self, entry: &ConfiguredProcess) -> &Result<LithosContainerConfig, String> {
        let key = (entry.image.clone(), entry.config.clone());
        if !self.containers.contains_key(&key) {
            let image = self.open_image(&entry.image);
            let container = image.and_then(|image| image::read_container(&image.root, &entry.config));
            self.containers.insert(key.clone(), container);
        }
        &self.containers[&key]
    }

    /// Opens an image. The first time that a signed image is opened, its contents are fully verified. Later
    /// calls check only its signature.
    fn open_image(&mut self, image: &str) -> Result<OpenedImage, String> {
        let verification = if self.images.insert(image.to_string()) {
            ImageVerificationMode::Full
        } else {
            ImageVerificationMode::SignatureOnly
        };
        image::open(self.master, self.sandbox, image, verification)
    }

    /// Plans the container's setup as `lithos_knot` would, without starting anything, and returns the
    /// problems that a real start would have. Only instance 0 is checked, because all instances have the same
    /// problems.
    fn dry_run_start(
        &mut self,
        process: &str,
        entry: &ConfiguredProcess,
        container: LithosContainerConfig,
    ) -> Vec<ContainerSetupProblem> {
        let error = |reason: String| vec![ContainerSetupProblem::Error(reason)];
        let image = match self.open_image(&entry.image) {
            Ok(image) => image,
            Err(reason) => return error(reason),
        };
        let loaded = LoadedContainerConfig {
            // A check creates no volumes.
            required_volumes_file: Default::default(),
            name: explain::container_name(self.sandbox_name, process, entry, 0),
            master: self.master.clone(),
            sandbox: self.sandbox.clone(),
            container,
            instance: ContainerInstanceConfig::from_entry(entry, 0),
            image,
            fingerprints: ContainerConfigFingerprints::default(),
        };
        let spec = match loaded.build_spec(&[], None) {
            Ok(spec) => spec,
            Err(reason) => return error(reason),
        };
        let has_files = !loaded.container.secret_files.is_empty();
        // Only root has access to the key that decrypts secrets.
        let secrets = if nix::unistd::geteuid().is_root() {
            decryption::decrypt_all(&loaded).err()
        } else {
            None
        };
        let root = loaded.image.root;
        let mut faults = preflight::check_container(&spec, root, &entry.image, has_files);
        faults.extend(secrets.map(ContainerSetupProblem::Error));
        let unenforceable = self
            .cgroups
            .iter()
            .flat_map(|cgroups| limits::unenforceable(&spec, cgroups));
        // A container that is already installed must not block its own restart, or a change to another one.
        let is_same = |old: &ConfiguredProcess| old.image == entry.image && old.config == entry.config;
        // A cluster's sandbox has default limits that nobody has asked for, and Compose runs without a limit too.
        let is_accepted = self.replaced.values().any(is_same) || self.sandbox.application.is_some();
        faults.extend(unenforceable.map(if is_accepted {
            ContainerSetupProblem::Warning
        } else {
            ContainerSetupProblem::Error
        }));
        faults
    }
}

/// Returns `true` if `lithos_cmd` accepts `name` as a command name.
fn is_command_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || matches!(c, '-' | '_'))
}
