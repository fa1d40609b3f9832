//! The file `APP.deploy.yaml`, which lists how production differs from `vagga.yaml`.

mod copy_file;
pub mod edit;
mod migrate;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use common::application::process::{process_name, process_names};
use common::config::keys::{HasConfigSchema, keys};
use common::config::number;
use common::config::problem::ConfigErrorStage;
use common::config::schema::RELATIVE;
use common::config::{
    ConfigDiagnostic, ConfigDiagnosticList, ConfigKeyDefault, ConfigValueSchema, YamlDocument, suggest,
};
use common::escape::shell_quote_if_needed;
use common::secrets::SecretFingerprints;
use serde::{Deserialize, Deserializer};

pub use vagga_base::DEPLOY_FILE_SUFFIX as SUFFIX;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_project::config::load::problems_to_failure;
use vagga_project::config::{CommandScriptOrArgv, VaggaProject};

const RELATIVE_PATHS: ConfigValueSchema = ConfigValueSchema::List(&RELATIVE);
const SIZES: ConfigValueSchema = BTreeMap::<String, String>::KIND;
const PLAUSIBLE_MEMORY_BYTES: std::ops::RangeInclusive<u64> = 1_000_000..=16 << 40;

keys! {
    /// The differences between an application in production and its service group in `vagga.yaml`.
    #[derive(Default)]
    pub struct ApplicationDeployConfig {
        /// The `!Supervise` group or the `!Command` to deploy, together with the services of its `prerequisites`.
        /// Defaults to the project's only group.
        group: Option<String>,
        /// The Compose `files` and `profiles` to deploy. Defaults to those of development.
        compose: Option<DeployedComposeSelection>,
        /// Number of instances by service. Defaults to Compose's `deploy.replicas`, or 1. 0 leaves the service out.
        instances: BTreeMap<String, u32>,
        /// Production values of variables. Each value fills `${NAME}` in Compose files, and reaches the processes that define the variable.
        environ: BTreeMap<String, String>,
        /// Like `environ`, with values that `vagga secret --on APP` has encrypted.
        secrets: BTreeMap<String, String>,
        /// Names from `environ` or `secrets` by service. The service gets these variables although it does not define them.
        extra_variables: BTreeMap<String, Vec<String>>,
        /// Values that replace environment files such as `.env`, by path, from `vagga secret --on APP --edit` or `--env-file`.
        env_files: BTreeMap<String, BTreeMap<String, String>>,
        /// The whole text of each of those files, by path. The same commands write it.
        env_file_texts: BTreeMap<String, EncryptedEnvFile>,
        /// Production command lines by service, job or command, such as a replacement for a development server.
        run: BTreeMap<String, CommandScriptOrArgv>,
        /// Like `jobs`, but these run only before the application's first release, and before its jobs.
        setup: Vec<String>,
        /// Services or commands to run once before each rollout, in this order. Arguments may follow each name, and `--entrypoint PROGRAM` may precede a service.
        jobs: Vec<String>,
        /// Like `setup`, but these run after the jobs, for example to load initial data.
        setup_after_jobs: Vec<String>,
        /// Times by service or command, with optional arguments as in `jobs`: `03:30`, `sun 03:30`, `every 10m` or a cron expression.
        schedule: BTreeMap<String, String>,
        /// Time zone of `schedule`, such as `Europe/Berlin`. The default is UTC.
        time_zone: Option<String>,
        /// Time limit by job or scheduled command, such as `10m`. There is no limit by default. For a service, the time in which a new instance must respond, by default `10m`.
        timeout: BTreeMap<String, String>,
        /// The service that receives the requests for the application's domains. Defaults to the one that publishes a port.
        public: Option<String>,
        /// TCP port by service. Defaults to the port that the service publishes, checks or exposes.
        ports: BTreeMap<String, u16>,
        /// Services that must never run twice at the same time.
        once: Vec<String>,
        /// Services that run one instance, with its own volumes, on each of the sandbox's `replica-nodes`.
        replicated: Vec<String>,
        /// Services whose new instance starts before the old one stops, even if they have no port or write to a volume.
        start_first: Vec<String>,
        /// Whether a rollback keeps the image of a service with a volume, by service. The plan shows the default.
        data_stores: BTreeMap<String, bool>,
        /// `false` leaves an instance running when it fails its health check.
        restart_unhealthy: Option<bool>,
        /// `always` also rolls back a release that has worked and fails within three minutes, which requires that old code fits your data. `false` turns the checks of the home page and the requests off.
        rollback_on_errors: RollbackOnErrors,
        /// Memory limit of one instance by service, job or command, such as `512Mi` or `1.5G`.
        #[serde(deserialize_with = "deserialize_sizes")]
        memory: BTreeMap<String, u64> as SIZES,
        /// Project files and directories that builds and mounts get although git does not track them.
        include: Vec<PathBuf> as RELATIVE_PATHS,
        /// Project directories that are writable. Each instance gets an empty tmpfs there.
        writable: Vec<PathBuf> as RELATIVE_PATHS,
        /// Whether a mounted path is a `checkout`, `code` or `data`, or `omit` to leave the mount out. An anonymous volume is named by its mount point. A subdirectory of a mounted project directory, or a directory of an image, can be `data`.
        mounts: BTreeMap<String, MountPurpose>,
        /// The name under which the nodes store a volume, by its name in the project. A renamed volume keeps its data this way.
        volume_names: BTreeMap<String, String>,
        /// Encrypted contents of mounted project files by path, from `vagga secret --on APP --file`.
        secret_files: BTreeMap<String, String>,
        /// The `secret-files` that get mode 600 instead of 444. `secret --file` adds a path whose local file only you can read.
        private_files: Vec<String>,
        /// The accepted differences from the project, as `deploy` prints them. An entry such as `cap_add:web=NET_ADMIN` or `untracked-files:notes` covers only what it names.
        ignore: Vec<String>,
    }
}

impl ApplicationDeployConfig {
    /// Returns the entries that run before a rollout.
    pub fn job_entries(&self) -> impl Iterator<Item = &String> {
        self.setup.iter().chain(&self.jobs).chain(&self.setup_after_jobs)
    }

    /// Replaces the project's name of each service with its name in production.
    fn with_process_names(self) -> Self {
        fn rename<T>(values: BTreeMap<String, T>) -> BTreeMap<String, T> {
            values
                .into_iter()
                .map(|(name, value)| (process_name(&name), value))
                .collect()
        }
        ApplicationDeployConfig {
            instances: rename(self.instances),
            extra_variables: rename(self.extra_variables),
            run: rename(self.run),
            timeout: rename(self.timeout),
            ports: rename(self.ports),
            data_stores: rename(self.data_stores),
            memory: rename(self.memory),
            public: self.public.as_deref().map(process_name),
            once: process_names(&self.once),
            replicated: process_names(&self.replicated),
            start_first: process_names(&self.start_first),
            ..self
        }
    }

    /// Stores `encrypted` files. The file records their modes, because a checkout in CI lacks the local files.
    pub fn add_secret_files(&mut self, project: &VaggaProject, encrypted: BTreeMap<String, String>) {
        for path in encrypted.keys() {
            let local = fs::metadata(project.root.join(path));
            if local.is_ok_and(|local| local.mode() & 0o077 == 0) && !self.private_files.contains(path) {
                self.private_files.push(path.clone());
            }
        }
        self.secret_files.extend(encrypted);
    }

    /// Adds `entries` to `ignore`. They replace an entry that has only their kind, because that one accepts nothing.
    pub fn accept(&mut self, entries: &[String]) {
        for entry in entries {
            let kind = entry.split(':').next().unwrap_or_default();
            self.ignore.retain(|other| other != kind && other != entry);
            self.ignore.push(entry.clone());
        }
    }
}

keys! {
    /// The text of an environment file, for the programs that read the file themselves.
    #[derive(Default)]
    pub struct EncryptedEnvFile {
        /// Identifies the values in the text, so that a manual change to `env-files` is detected.
        digest: String,
        /// The encrypted text, divided into secrets.
        parts: Vec<String>,
    }
}

keys! {
    /// Each release replaces `code`, whereas `data` is kept in a volume. A `checkout` is a volume whose tracked files follow the releases.
    pub enum MountPurpose = checkout | code | data | omit;
}

#[derive(Debug, Clone, Copy, Default, PartialEq, serde_derive::Serialize, serde_derive::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RollbackOnErrors {
    #[default]
    True,
    False,
    Always,
}

impl HasConfigSchema for RollbackOnErrors {
    const KIND: ConfigValueSchema = ConfigValueSchema::Choice(&["true", "false", "always"]);
    const MISSING: ConfigKeyDefault = ConfigKeyDefault::Tag("true");
}

keys! {
    /// The part of a Compose project that runs in production.
    #[derive(Default)]
    pub struct DeployedComposeSelection {
        /// Paths relative to the project directory. Later files override earlier ones.
        files: Vec<String>,
        /// Profiles whose services are deployed too, as with `COMPOSE_PROFILES`.
        profiles: Vec<String>,
    }
}

/// Parses a size in bytes that may have a decimal fraction.
fn parse_size(text: &str) -> Option<u64> {
    let with_fraction = || {
        let (amount, unit) = text.split_at(text.find(char::is_alphabetic)?);
        let factor = number::parse(&format!("1{unit}")).ok()?;
        Some(number::parse_thousandths(amount).ok()?.checked_mul(factor)? / 1000)
    };
    number::parse(text).ok().or_else(with_fraction)?.try_into().ok()
}

/// An invalid size becomes 0, which [`ApplicationDeployFile::load`] refuses with its line.
fn deserialize_sizes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, u64>, D::Error> {
    let texts = BTreeMap::<String, String>::deserialize(deserializer)?.into_iter();
    Ok(texts
        .map(|(name, text)| (name, parse_size(&text).unwrap_or(0)))
        .collect())
}

/// Returns the name of a file that the user has probably meant as the deploy file of `application`.
fn find_misnamed(project: &VaggaProject, application: &str) -> Option<String> {
    let is_near_miss = |name: &String| {
        let name = name.to_lowercase();
        let suffix = name.strip_prefix(application).unwrap_or_default();
        [".deploy.yaml", ".deploy.yml", ".deploy"].contains(&suffix)
            || ["-deploy.yaml", "_deploy.yaml"].contains(&suffix.replace(".yml", ".yaml").as_str())
                && has_only_deploy_keys(project, &name)
    };
    let entries = fs::read_dir(&project.root).ok()?.flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| *name != format!("{application}{SUFFIX}"))
        .find(is_near_miss)
}

/// Distinguishes a deploy file from a file of another tool, such as a Kubernetes manifest.
fn has_only_deploy_keys(project: &VaggaProject, name: &str) -> bool {
    let decode = |bytes: Vec<u8>| {
        migrate::parse_deploy_file(name, &bytes)
            .decode::<ApplicationDeployConfig>(&ApplicationDeployConfig::KIND)
    };
    project
        .read(Path::new(name))
        .is_ok_and(|bytes| decode(bytes).is_ok())
}

/// An application's deploy file. A missing file has the default settings.
#[derive(Clone)]
pub struct ApplicationDeployFile {
    pub application: String,
    /// The file's name in the project directory.
    pub name: String,
    /// The file's contents, or `None` if the file does not exist.
    pub text: Option<String>,
    pub config: ApplicationDeployConfig,
    /// The origin of each value that is not from this file: `-E`, or the name of a copy's file with a colon.
    pub overridden: BTreeMap<String, String>,
    /// The entries under `ignore` in the file of a copy.
    pub rehearsal_exceptions: Vec<String>,
    /// Whether the file of a copy sets any variable.
    pub has_copy_values: bool,
    /// The entries of `--accept`, which count like those of `ignore` for one deployment.
    pub accepted_once: Vec<String>,
    /// Compares the encrypted values. It has no key unless the file comes from `secrets::encryption::load`.
    pub fingerprints: SecretFingerprints,
    /// The arguments of `-f`, if this file does not record them, as after a dry run.
    pub unsaved_compose_files: Vec<PathBuf>,
    path: PathBuf,
}

impl ApplicationDeployFile {
    pub fn load(project: &VaggaProject, application: &str) -> Result<ApplicationDeployFile, VaggaError> {
        let name = format!("{application}{SUFFIX}");
        let mut file = ApplicationDeployFile {
            application: application.into(),
            path: project.resolve_path(Path::new("."))?.join(&name),
            name,
            text: None,
            overridden: BTreeMap::new(),
            rehearsal_exceptions: Vec::new(),
            has_copy_values: false,
            accepted_once: Vec::new(),
            unsaved_compose_files: Vec::new(),
            fingerprints: SecretFingerprints::default(),
            config: ApplicationDeployConfig::default(),
        };
        if file.path.symlink_metadata().is_ok() {
            file.path = project.resolve_path(Path::new(&file.name))?;
            let bytes = project.read(Path::new(&file.name))?;
            file.config = file.parse(&bytes)?;
            file.text = Some(common::text::decode_lossy(&bytes));
        }
        if file.config.compose.is_none() {
            let cwd = std::env::current_dir().unwrap_or_default();
            let paths = project.variable_source.compose_files.iter();
            file.unsaved_compose_files = paths
                .map(|path| path.strip_prefix(&cwd).unwrap_or(path).into())
                .collect();
        }
        if let Some(other) = find_misnamed(project, application) {
            let message = format!(
                "{other} is not read, because the deploy file is named {}",
                file.name
            );
            let hint = match file.text {
                None => format!("run `mv {other} {}`", file.name),
                Some(_) => "merge the two files".into(),
            };
            return Err(VaggaError::new(message).with_exit(exit::CONFIG).with_hint(hint));
        }
        if let Some((name, _)) = file
            .config
            .memory
            .iter()
            .find(|(_, bytes)| !PLAUSIBLE_MEMORY_BYTES.contains(bytes))
        {
            let error = file.error(&["memory", name], &format!("invalid memory limit for {name}"));
            return Err(error.with_hint(
                "write a size from 1M to 16Ti with the unit M, Mi, G or Gi, such as 512Mi or 1.5G",
            ));
        }
        Ok(file)
    }

    /// Adds the values of `-E` to `environ` for one planning. The result must not be saved.
    pub fn with_overrides(mut self, values: &BTreeMap<String, String>) -> Result<Self, VaggaError> {
        if let Some(name) = values.keys().find(|name| self.config.secrets.contains_key(*name)) {
            let message = format!(
                "-E cannot replace the secret {name}, because a release stores such a value unencrypted"
            );
            let hint = format!("run `{}`", self.secret_command(name));
            return Err(VaggaError::new(message).with_exit(exit::USAGE).with_hint(hint));
        }
        self.config.environ.extend(values.clone());
        self.overridden
            .extend(values.keys().map(|name| (name.clone(), "-E".into())));
        Ok(self)
    }

    /// Returns whether `ignore` or `--accept` has `entry`.
    pub fn ignores(&self, entry: &str) -> bool {
        self.config
            .ignore
            .iter()
            .chain(&self.accepted_once)
            .any(|other| other == entry)
    }

    /// Returns the command `secret` with `arguments`, for a hint.
    pub fn secret_command(&self, arguments: &str) -> String {
        let option = |path: &PathBuf| format!(" -f {}", shell_quote_if_needed(&path.to_string_lossy()));
        let options = String::from_iter(self.unsaved_compose_files.iter().map(option));
        format!("vagga{options} secret --on {} {arguments}", self.application)
    }

    /// Validates `bytes` as the contents of this file.
    pub fn parse(&self, bytes: &[u8]) -> Result<ApplicationDeployConfig, VaggaError> {
        migrate::parse_deploy_file(&self.name, bytes)
            .decode(&ApplicationDeployConfig::KIND)
            .map(ApplicationDeployConfig::with_process_names)
            .map_err(|problems| problems_to_failure(&problems))
    }

    /// Replaces the file atomically and keeps its permissions.
    pub fn write(&self, text: &str) -> Result<(), VaggaError> {
        let mode = fs::metadata(&self.path).map_or(0o644, |meta| std::os::unix::fs::MetadataExt::mode(&meta));
        let text = migrate::without_deleted_keys(text);
        sys::fs::replace(&self.path, text.as_bytes(), mode & 0o777).with_path("write", &self.path)
    }

    /// Returns an error that shows the line of the value at `path`, which consists of keys and list indices.
    pub fn error(&self, path: &[&str], message: &str) -> VaggaError {
        let document = YamlDocument::parse(&self.name, self.text.as_deref().unwrap_or_default());
        let path: Vec<String> = path.iter().map(ToString::to_string).collect();
        let text = match document.location_of(&path).filter(|_| self.text.is_some()) {
            Some(location) => {
                let stage = ConfigErrorStage::Consistency { error: true };
                let problems = ConfigDiagnosticList {
                    sources: document.sources().clone(),
                    list: vec![ConfigDiagnostic::new(stage, location, message)],
                };
                problems.to_string()
            }
            None => format!("{}: {message}", self.name),
        };
        VaggaError::new(text).with_exit(exit::CONFIG)
    }

    /// Fails unless `name`, which is written at `path`, is one of the `known` names of a `noun`.
    pub fn check_name(
        &self,
        path: &[&str],
        noun: &str,
        name: &str,
        known: &[&str],
    ) -> Result<(), VaggaError> {
        if known.contains(&name) {
            return Ok(());
        }
        let hint = match suggest::closest(name, known.iter().copied()) {
            Some(suggestion) => format!("Did you mean {suggestion:?}?"),
            None if known.is_empty() => {
                format!("the application has no {noun}; add one, or remove this entry")
            }
            None => format!("choose from: {}", known.join(", ")),
        };
        Err(self
            .error(path, &format!("unknown {noun} {name:?}"))
            .with_hint(hint))
    }

    /// Returns a refusal about a decision that the user must make. If this file does not exist, the refusal has a
    /// draft that contains the lines `decision`.
    pub fn undecided(&self, message: &str, hint: &str, decision: &str) -> Refusal {
        let application = &self.application;
        let draft = self.text.is_none().then(|| {
            format!(
                "# The differences between production and development. Deploy with: vagga deploy --on {application}\n\n\
                 {decision}\n{DRAFT_EXAMPLES}"
            )
        });
        let error = VaggaError::new(format!("cannot deploy {application}: {message}"));
        Refusal {
            error: error.with_exit(exit::CONFIG).with_hint(hint),
            draft,
        }
    }

    /// Writes the draft of `refusal`, and returns the error to print.
    pub fn save_draft(&self, refusal: Refusal) -> VaggaError {
        let mut error = refusal.error;
        if let Some(draft) = refusal.draft {
            if let Err(failure) = self.write(&draft) {
                return failure;
            }
            error.message = format!("wrote a draft of {}\n{}", self.name, error.message);
        }
        error
    }
}

/// The reason why a project cannot be deployed.
pub struct Refusal {
    pub error: VaggaError,
    /// The text of a first deploy file that helps with the next step.
    pub draft: Option<String>,
}

impl From<VaggaError> for Refusal {
    fn from(error: VaggaError) -> Refusal {
        Refusal { error, draft: None }
    }
}

const DRAFT_EXAMPLES: &str = "\
# Examples of other keys:
# ports: {web: 3000}
# instances: {web: 3}
# environ: {DEBUG: 0}                       # replaces variables that the project defines
# run: {web: [gunicorn, shop.wsgi]}         # replaces a development server
# jobs: [web python manage.py migrate]      # a service and a command to run before each rollout
# schedule: {report: \"03:30\"}               # in UTC
# memory: {web: 512Mi}
# include: [dist]                           # files to copy although git ignores them
# writable: [tmp]                           # all other project directories are read-only
";

/// Returns the names of the applications that have a deploy file in the project, for shell completion.
pub fn application_names(project: &VaggaProject) -> Vec<String> {
    let entries = fs::read_dir(&project.root).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(SUFFIX)?.to_owned()))
        .collect();
    names.sort();
    names
}
