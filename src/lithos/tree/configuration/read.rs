//! Reads and validates the sandbox files, processes files and container files. The result is the desired
//! state for the state machine that starts and stops containers.
//!
//! Each error invalidates the smallest possible part of the configuration and produces one log message.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::application::job_schedule::JobSchedule;
use common::log_rotation::{LogRotationRule, RotationRulesBySandbox};
use serde_derive::{Deserialize, Serialize};
use sys::calendar::UtcDateTime;
use sys::fs::InodeAndBirthTime;
use sys::time::MonotonicTime;

use super::addresses;
use super::describe::describe_instance;
use super::resolvers::ResolverUpdates;
use super::volume_paths::VolumePathResolver;
use crate::boot_delay::BootDelayFiles;
use crate::config::sandbox::output_log_name;
use crate::config::{
    self, ConfiguredProcess, ConfiguredProcessKind, LithosContainerConfig, LithosMasterConfig,
    ProcessesFileConfig, SandboxConfig, sandboxes,
};
use crate::image::trust::ImageVerificationMode;
use crate::instance::origin::ContainerConfigFingerprints;
use crate::instance::{self, ContainerInstanceName};
use crate::knot::setup::layer::LayerRequest;
use crate::once::SingletonDaemonStateFiles;
use crate::policy::SandboxesByLogFile;
use crate::tree::lifecycle::{
    ConfigReadResult, DaemonConfigReadResults, DesiredContainerInstance, DesiredDaemonConfig,
    SandboxConfigReadResults, split_name,
};
use crate::{history, image, policy};

/// The error text for a configuration file whose read operation hangs. In a message, this text follows the
/// file's name.
pub const READ_STALLED_MESSAGE: &str =
    "cannot be read: its file system is not responding, or the process that reads it crashed";

/// The result of loading all sandboxes, processes files and container files of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct LoadedNodeConfig {
    /// The parsed configuration, or an error, for each sandbox and each entry of its processes file. This is
    /// the input for the state machine that starts and stops containers.
    pub readings: SandboxConfigReadResults,
    /// Error messages for the log.
    pub problems: Vec<String>,
    /// Log messages about settings that are accepted but may be unintended.
    #[serde(rename = "remarks")]
    pub warnings: Vec<String>,
    /// One pair for each sandbox whose processes file could be read: the sandbox name and the line to add to
    /// its deployment history.
    pub history: Vec<(String, String)>,
    /// The number of sandbox files.
    pub sandboxes: usize,
    /// For each valid processes file entry, the hashes of its container file and its sandbox file, used to
    /// detect edits. Keyed by `SANDBOX/PROCESS`.
    #[serde(skip)]
    origins: BTreeMap<String, (u64, u64)>,
    /// The log files of each sandbox with their rotation rules.
    #[serde(rename = "rotated")]
    pub rotation_rules: RotationRulesBySandbox,
    /// The earliest end of a sandbox's boot delay. The configuration must be read again at that time.
    pub boot_delay_end: Option<MonotonicTime>,
    #[serde(skip)]
    pub(super) resolvers: ResolverUpdates,
}

impl LoadedNodeConfig {
    /// Creates the result for a configuration that could not be read at all.
    pub fn broken(reason: String) -> LoadedNodeConfig {
        LoadedNodeConfig {
            readings: ConfigReadResult::Broken(reason.clone()),
            problems: vec![reason],
            warnings: Vec::new(),
            history: Vec::new(),
            sandboxes: 0,
            origins: BTreeMap::new(),
            rotation_rules: RotationRulesBySandbox::new(),
            resolvers: ResolverUpdates::default(),
            boot_delay_end: None,
        }
    }

    /// Returns the hashes of the configuration files that the container `name` (`SANDBOX/PROCESS.N`) would
    /// use if it started now. `master` is the hash of `master.yaml`. Returns `None` if the container's entry
    /// in the processes file could not be read.
    pub fn origin(&self, name: &str, master: u64) -> Option<ContainerConfigFingerprints> {
        let (container, sandbox) = *self.origins.get(split_name(name)?.0)?;
        Some(ContainerConfigFingerprints {
            container,
            sandbox,
            master,
            image: None,
        })
    }
}

/// Paths that override the processes files of some sandboxes, keyed by sandbox name.
pub type ProcessesFileOverrides = BTreeMap<String, PathBuf>;

/// Reads the configuration of all sandboxes that `master.yaml` refers to. If two processes file entries
/// request the same IP address, the entry that already has it in `active_entries` keeps it. With `only`, the
/// other sandboxes are not read, and keep their active entries as invalid ones do.
pub fn read(
    master: &LithosMasterConfig,
    master_path: &Path,
    active_entries: &BTreeMap<&str, &DesiredDaemonConfig>,
    alternates: &ProcessesFileOverrides,
    only: Option<&str>,
) -> LoadedNodeConfig {
    let selection = SandboxSelection {
        only: only.map(|name| [name.into()].into()),
        hung: BTreeSet::new(),
    };
    read_with_progress(
        master,
        master_path,
        active_entries,
        alternates,
        &selection,
        &mut |_| {},
    )
}

/// The sandboxes to read. By default, these are all.
#[derive(Debug, Default)]
pub struct SandboxSelection {
    pub only: Option<BTreeSet<String>>,
    /// Reading these sandboxes has blocked, which is reported as their problem.
    pub hung: BTreeSet<String>,
}

/// Reads the configuration like `read`, for a `selection` of the sandboxes. Calls `on_progress` with
/// the current sandbox's name before reading its sandbox file, and again before each entry of its processes
/// file.
pub fn read_with_progress(
    master: &LithosMasterConfig,
    master_path: &Path,
    active_entries: &BTreeMap<&str, &DesiredDaemonConfig>,
    alternates: &ProcessesFileOverrides,
    selection: &SandboxSelection,
    on_progress: &mut dyn FnMut(&str),
) -> LoadedNodeConfig {
    let mut reader = ConfigFilesReader {
        master,
        master_path,
        alternates,
        selection,
        on_progress,
        containers: BTreeMap::new(),
        origins: BTreeMap::new(),
        problems: Vec::new(),
        warnings: Vec::new(),
        history: Vec::new(),
        rotation_rules: BTreeMap::new(),
        logs: SandboxesByLogFile::default(),
        volume_paths: VolumePathResolver::default(),
        resolvers: ResolverUpdates::default(),
        boot_delay_end: None,
    };
    let dir = master.sandboxes_dir(master_path);
    let mut count = 0;
    let mut readings = match sandboxes::list(&dir) {
        Err(e) => ConfigReadResult::Broken(reader.record_problem(format!(
            "cannot list the sandboxes directory {}: {e}",
            dir.display()
        ))),
        Ok(files) => {
            count = files.len();
            let read = |file: &sandboxes::SandboxConfigFileRef| {
                (file.name.clone(), reader.read_sandbox(&file.name, &file.path))
            };
            ConfigReadResult::Good(files.iter().map(read).collect())
        }
    };
    reader.volume_paths.resolve_into(&mut readings);
    reader
        .problems
        .extend(addresses::resolve_conflicts(&mut readings, active_entries));
    LoadedNodeConfig {
        readings,
        problems: reader.problems,
        warnings: reader.warnings,
        history: reader.history,
        sandboxes: count,
        origins: reader.origins,
        rotation_rules: reader.rotation_rules,
        boot_delay_end: reader.boot_delay_end,
        resolvers: reader.resolvers,
    }
}

/// Returns the desired state of an entry that must not run now. A job stays a job, so that its result is kept.
fn without_instances(sandbox: &str, entry: &ConfiguredProcess) -> DesiredDaemonConfig {
    DesiredDaemonConfig {
        is_job: entry.kind == ConfiguredProcessKind::Job,
        after: entry
            .after
            .iter()
            .map(|process| format!("{sandbox}/{process}"))
            .collect(),
        ..DesiredDaemonConfig::default()
    }
}

/// A parsed container file, its fingerprint, and the identity of the image that contains it.
type LoadedContainerFile = (LithosContainerConfig, u64, Option<InodeAndBirthTime>);

/// The cache key for a container file: the image path, the file's path in the image, and the sandbox's
/// `image-keys` and `image-files` settings.
type ContainerFileCacheKey = (PathBuf, String, Vec<PathBuf>, bool);

struct ConfigFilesReader<'a> {
    master: &'a LithosMasterConfig,
    master_path: &'a Path,
    alternates: &'a ProcessesFileOverrides,
    selection: &'a SandboxSelection,
    on_progress: &'a mut dyn FnMut(&str),
    /// A cache of the container files read so far.
    containers: BTreeMap<ContainerFileCacheKey, Result<LoadedContainerFile, String>>,
    origins: BTreeMap<String, (u64, u64)>,
    problems: Vec<String>,
    warnings: Vec<String>,
    history: Vec<(String, String)>,
    rotation_rules: RotationRulesBySandbox,
    logs: SandboxesByLogFile,
    volume_paths: VolumePathResolver,
    resolvers: ResolverUpdates,
    boot_delay_end: Option<MonotonicTime>,
}

impl ConfigFilesReader<'_> {
    fn record_problem(&mut self, text: String) -> String {
        self.problems.push(text.clone());
        text
    }

    fn read_sandbox(&mut self, name: &str, path: &Path) -> ConfigReadResult<DaemonConfigReadResults> {
        if self
            .selection
            .only
            .as_ref()
            .is_some_and(|only| !only.contains(name))
        {
            return ConfigReadResult::Skipped;
        }
        match self.read_entries(name, path) {
            Ok(entries) => ConfigReadResult::Good(entries),
            Err(reason) => ConfigReadResult::Broken(self.record_problem(format!("sandbox {name}: {reason}"))),
        }
    }

    fn read_entries(&mut self, name: &str, path: &Path) -> Result<DaemonConfigReadResults, String> {
        if self.selection.hung.contains(name) {
            return Err(format!(
                "a configuration file {READ_STALLED_MESSAGE}; check the file systems that hold its sandbox file, \
                 processes file and images, then reload"
            ));
        }
        (self.on_progress)(name);
        let (sandbox, fingerprint): (SandboxConfig, u64) =
            config::read_with_fingerprint(path).map_err(|problems| problems.to_string())?;
        let file = match self.alternates.get(name) {
            Some(file) => file.clone(),
            None => self.master.processes_file(name, &sandbox, self.master_path),
        };
        // The delay is read first. Otherwise a concurrent switch could end it for the outdated processes file.
        let is_delayed = self.read_boot_delay(name, &file)?;
        let processes: ProcessesFileConfig = config::read(&file).map_err(|problems| problems.to_string())?;
        let held = SingletonDaemonStateFiles::new(name, &file, &self.master.runtime_dir).held_entries()?;
        let supervised = processes
            .iter()
            .filter(|(_, entry)| entry.kind != ConfiguredProcessKind::Command);
        let entries = supervised.map(|(process, entry)| {
            if held.contains(process) {
                self.warnings.push(format!(
                    "{name}/{process} is not started: it must run only once in the cluster, \
                     and waits for verwalter to confirm this node after the boot; if it does not start \
                     soon, check `verwalter status`"
                ));
            }
            if is_delayed || held.contains(process) {
                return (
                    process.clone(),
                    ConfigReadResult::Good(without_instances(name, entry)),
                );
            }
            if let Err(reason) = policy::ensure_no_violations(policy::check_dependencies(&processes, process))
            {
                let problem = self.record_problem(format!("{name}/{process}: {reason}"));
                return (process.clone(), ConfigReadResult::Broken(problem));
            }
            (
                process.clone(),
                self.read_entry(name, (&sandbox, fingerprint), process, entry),
            )
        });
        let entries = entries.collect();
        self.add_rotation_rules(name, &sandbox, &processes);
        self.warnings
            .extend(self.logs.register(name, &sandbox, &processes));
        self.history.push((
            name.to_string(),
            history::format_line(UtcDateTime::now(), &processes),
        ));
        Ok(entries)
    }

    /// Returns whether the sandbox `name` is waiting for the end of its boot delay.
    fn read_boot_delay(&mut self, name: &str, processes_file: &Path) -> Result<bool, String> {
        let Some(end) = BootDelayFiles::new(name, processes_file, &self.master.runtime_dir).held_until()?
        else {
            return Ok(false);
        };
        self.boot_delay_end = Some(self.boot_delay_end.map_or(end, |other| other.min(end)));
        self.warnings.push(format!(
            "sandbox {name} has a boot delay: it starts at the next lithos switch, or in {}",
            common::cli::units::duration(end.duration_since(MonotonicTime::now()))
        ));
        Ok(true)
    }

    fn add_rotation_rules(&mut self, name: &str, sandbox: &SandboxConfig, processes: &ProcessesFileConfig) {
        let rule = LogRotationRule::of_sandbox(sandbox).unwrap_or(LogRotationRule::NONE);
        let log = |process: &String| {
            let log = output_log_name(sandbox.output_log, name, process);
            (self.master.stdio_log_dir.join(log), rule)
        };
        let sandbox_log = (self.master.sandbox_log_file(name, sandbox), LogRotationRule::NONE);
        let files = [sandbox_log]
            .into_iter()
            .chain(processes.keys().map(log))
            .collect();
        self.rotation_rules.insert(name.to_string(), files);
    }

    fn read_entry(
        &mut self,
        sandbox_name: &str,
        sandbox: (&SandboxConfig, u64),
        process: &str,
        entry: &ConfiguredProcess,
    ) -> ConfigReadResult<DesiredDaemonConfig> {
        // A processes file entry with zero instances runs nothing, so its image does not have to exist.
        if entry.instances == 0 {
            return ConfigReadResult::Good(without_instances(sandbox_name, entry));
        }
        (self.on_progress)(sandbox_name);
        match self.build_instances(sandbox_name, sandbox, process, entry) {
            Ok(entry) => ConfigReadResult::Good(entry),
            Err(reason) => {
                ConfigReadResult::Broken(self.record_problem(format!("{sandbox_name}/{process}: {reason}")))
            }
        }
    }

    fn build_instances(
        &mut self,
        sandbox_name: &str,
        (sandbox, sandbox_fingerprint): (&SandboxConfig, u64),
        process: &str,
        entry: &ConfiguredProcess,
    ) -> Result<DesiredDaemonConfig, String> {
        policy::ensure_no_violations(policy::check_instance_count(entry).into_iter().collect())?;
        policy::ensure_no_violations(policy::check_image(
            sandbox,
            &instance::ContainerInstanceConfig::from_entry(entry, 0),
        ))?;
        let (container, container_fingerprint, image) = self.read_container_file(sandbox, entry)?;
        policy::ensure_no_violations(policy::check_entry(sandbox, entry, &container))?;
        if let Some(timer) = &entry.timer {
            JobSchedule::parse(&timer.schedule, timer.time_zone.as_deref())?;
            if entry.kind != ConfiguredProcessKind::Job {
                return Err("only a job can have a timer; add `kind: Job`".into());
            }
        }
        let build_instance = |index: u32| -> Result<DesiredContainerInstance, String> {
            let name = ContainerInstanceName::daemon(sandbox_name, process, index);
            let described = describe_instance(sandbox, &container, entry, index, name)?;
            let layer = (entry.keep_files && entry.kind == ConfiguredProcessKind::Daemon).then(|| {
                LayerRequest::new(instance::ContainerInstanceConfig::from_entry(entry, index), image)
            });
            Ok(DesiredContainerInstance {
                image,
                layer,
                ..described
            })
        };
        let instances: Vec<DesiredContainerInstance> = (0..entry.instances)
            .map(build_instance)
            .collect::<Result<_, String>>()?;
        let rolling = entry.max_surge > 0 || entry.max_unavailable > 0;
        let surge = entry.max_surge.min(policy::MAX_INSTANCES);
        let origin = (container_fingerprint, sandbox_fingerprint);
        let key = format!("{sandbox_name}/{process}");
        self.volume_paths.add_entry(&key, sandbox, &container);
        self.origins.insert(key, origin);
        let surge_instances: Vec<DesiredContainerInstance> = (entry.instances..entry.instances + surge)
            .map(build_instance)
            .collect::<Result<_, String>>()?;
        self.resolvers.add(
            (sandbox_name, sandbox),
            (process, entry),
            &container,
            entry.instances + surge,
        );
        Ok(DesiredDaemonConfig {
            surge_instances,
            keeps_surge: entry.keep_surge && surge > 0,
            restarts_unhealthy: entry.restart_unhealthy,
            timer: entry.timer.clone(),
            max_unavailable: rolling.then_some(entry.max_unavailable as usize),
            instances,
            ..without_instances(sandbox_name, entry)
        })
    }

    /// Reads the container file of `entry`. The result is cached for other entries that use the same file.
    fn read_container_file(
        &mut self,
        sandbox: &SandboxConfig,
        entry: &ConfiguredProcess,
    ) -> Result<LoadedContainerFile, String> {
        let image = sandbox.image_dir.join(&entry.image);
        let trust_settings = (sandbox.image_keys.clone(), sandbox.image_files);
        let key = (image, entry.config.clone(), trust_settings.0, trust_settings.1);
        let read = || {
            let image = image::open(
                self.master,
                sandbox,
                &entry.image,
                ImageVerificationMode::SignatureOnly,
            )?;
            let (container, fingerprint) =
                image::read_container_with_fingerprint(&image.root, &entry.config)?;
            Ok((container, fingerprint, image.identity))
        };
        self.containers.entry(key).or_insert_with(read).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    struct TestConfigDir(sys::testing::TestTempDir);

    impl TestConfigDir {
        fn new() -> TestConfigDir {
            let host = TestConfigDir(sys::testing::TestTempDir::new());
            for dir in ["sandboxes", "processes", "images/img.v1/config"] {
                fs::create_dir_all(host.0.0.join(dir)).unwrap();
            }
            let images = host.0.0.join("images");
            let sandbox = format!(
                "image-dir: {}\nallow-users: [0-100]\nallow-groups: [0-100]\nallow-tcp-ports: [17000-17010]\n\
                 uid-map: [{{inside: 0, outside: 10000, count: 100}}]\ngid-map: [{{inside: 0, outside: 10000, count: 100}}]\n",
                images.display()
            );
            host.write("sandboxes/app.yaml", &sandbox);
            host.write(
                "processes/app.yaml",
                "web: {image: img.v1, config: /config/web.yaml, instances: 2}\n",
            );
            host.write(
                "images/img.v1/config/web.yaml",
                "executable: /bin/x\nuser-id: 1\nrestart-timeout: 3\ntcp-ports: {17001: {fd: 5}}\n",
            );
            host
        }

        fn write(&self, path: &str, text: &str) {
            fs::write(self.0.0.join(path), text).unwrap();
        }

        fn read(&self) -> LoadedNodeConfig {
            let path = self.0.0.join("master.yaml");
            let master: LithosMasterConfig = config::parse("m", b"").unwrap();
            super::read(
                &master,
                &path,
                &BTreeMap::new(),
                &ProcessesFileOverrides::new(),
                None,
            )
        }

        fn web(&self) -> Option<ConfigReadResult<DesiredDaemonConfig>> {
            match self.read().readings {
                ConfigReadResult::Good(all) => match all.get("app") {
                    Some(ConfigReadResult::Good(entries)) => entries.get("web").cloned(),
                    _ => None,
                },
                _ => None,
            }
        }
    }

    #[test]
    fn builds_instances_from_configuration_files() {
        let host = TestConfigDir::new();
        let Some(ConfigReadResult::Good(entry)) = host.web() else {
            panic!("{:?}", host.read().problems)
        };
        assert_eq!(entry.instances.len(), 2);
        let web = &entry.instances[1];
        assert_eq!(
            (web.name.as_str(), web.restart_timeout),
            ("app/web.1", std::time::Duration::from_secs(3))
        );
        assert_eq!(
            web.json,
            r#"{"instances":1,"image":"img.v1","config":"/config/web.yaml","kind":"Daemon"}"#
        );
        assert_eq!(
            (web.ports[0].uid, web.ports[0].gid, web.ports[0].fd),
            (10001, 10000, 5)
        );
        assert_eq!(host.read().sandboxes, 1);
    }

    #[test]
    fn warns_about_output_log_shared_by_two_sandboxes() {
        let host = TestConfigDir::new();
        host.write("sandboxes/shop.yaml", "output-log: process");
        host.write("sandboxes/shop.eu.yaml", "");
        host.write("processes/shop.yaml", "eu: {image: a, config: /c, instances: 0}");
        host.write(
            "processes/shop.eu.yaml",
            "web: {image: a, config: /c, instances: 0}",
        );
        let read = host.read();
        assert_eq!((read.problems.len(), read.warnings.len()), (0, 1));
        assert!(read.warnings[0].contains("shop.eu.log"), "{:?}", read.warnings);
    }

    #[test]
    fn errors_invalidate_only_the_affected_part() {
        let host = TestConfigDir::new();
        host.write("images/img.v1/config/web.yaml", "executable: [");
        assert!(matches!(host.web(), Some(ConfigReadResult::Broken(_))));
        assert_eq!(host.read().problems.len(), 1);
        host.write(
            "images/img.v1/config/web.yaml",
            "executable: /bin/x\nuser-id: 1\ntcp-ports: {80: {fd: 3}}\n",
        );
        assert!(
            matches!(host.web(), Some(ConfigReadResult::Broken(reason)) if reason.contains("80")),
            "a rule is broken"
        );
        host.write("processes/app.yaml", "web: [");
        let ConfigReadResult::Good(all) = host.read().readings else {
            panic!()
        };
        assert!(matches!(all.get("app"), Some(ConfigReadResult::Broken(_))));
        host.write("processes/app.yaml", "");
        let ConfigReadResult::Good(all) = host.read().readings else {
            panic!()
        };
        assert_eq!(
            all.get("app"),
            Some(&ConfigReadResult::Good(DaemonConfigReadResults::new()))
        );
        fs::remove_dir_all(host.0.0.join("sandboxes")).unwrap();
        assert!(matches!(host.read().readings, ConfigReadResult::Broken(_)));
    }

    #[test]
    fn reports_progress_and_skips_hung_sandboxes() {
        let host = TestConfigDir::new();
        let path = host.0.0.join("master.yaml");
        let master: LithosMasterConfig = config::parse("m", b"").unwrap();
        let mut names = Vec::new();
        let (none, same) = (BTreeMap::new(), ProcessesFileOverrides::new());
        let read = read_with_progress(
            &master,
            &path,
            &none,
            &same,
            &SandboxSelection::default(),
            &mut |name| names.push(name.to_string()),
        );
        assert_eq!(names, ["app", "app"], "the sandbox and its entry");
        let text = serde_json::to_string(&read).unwrap();
        let deserialized: LoadedNodeConfig = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (deserialized.readings, deserialized.history.len()),
            (read.readings, 1)
        );
        let read = read_with_progress(
            &master,
            &path,
            &none,
            &same,
            &SandboxSelection {
                only: None,
                hung: ["app".to_string()].into(),
            },
            &mut |_| panic!("it is read"),
        );
        let ConfigReadResult::Good(all) = read.readings else {
            panic!()
        };
        assert!(
            matches!(all.get("app"), Some(ConfigReadResult::Broken(reason)) if reason.contains(READ_STALLED_MESSAGE))
        );
    }

    #[test]
    fn zero_instances_need_no_image_and_surge_instances_follow_regular_ones() {
        let host = TestConfigDir::new();
        host.write(
            "processes/app.yaml",
            "web: {image: gone, config: /c.yaml, instances: 0}\n",
        );
        assert_eq!(
            host.web(),
            Some(ConfigReadResult::Good(DesiredDaemonConfig::default()))
        );
        host.write(
            "processes/app.yaml",
            "web: {image: img.v1, config: /config/web.yaml, instances: 1, max-surge: 2}\n",
        );
        let Some(ConfigReadResult::Good(entry)) = host.web() else {
            panic!()
        };
        assert_eq!((entry.surge_instances.len(), entry.max_unavailable), (2, Some(0)));
        assert_eq!(entry.surge_instances[1].name, "app/web.2");
    }
}
