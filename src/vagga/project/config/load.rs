//! Loads a project's configuration by merging the main file, the files local to this checkout and their
//! mixins (included files), in order of precedence.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::config::YamlDocument;
use common::config::document::{normalize_relative, read_inside, read_limited, symlink_escape_message};
use common::config::problem::{ConfigDiagnostic, ConfigDiagnosticList, ConfigErrorStage};
use common::config::source::FILE_START;
use sys::path::{ConfinedRootDir, is_escape_error};
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_compose::ComposeProject;
use vagga_compose::variables::ComposeHostInputs;

use super::compose::ProjectVariableSource;
use super::compose_definitions::{ComposeDefinitions, ComposeNotes};
use super::lookup::{self, ProjectConfigFiles};
use super::schema::CONFIG;
use super::{
    ProjectConfig, dockerfile_expansion, references, salvage, settings_files, shell_variables, version,
};
use crate::config::{VaggaProject, VaggaSettings};

/// Maximum number of configuration files that can be included through the `mixins` key.
const MAX_MIXINS: usize = 200;

/// The file in which each command and each container is defined.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefinitionFilesByName {
    /// The file that defines each command, keyed by command name.
    pub commands: BTreeMap<String, PathBuf>,
    /// The file that defines each container, keyed by container name.
    pub containers: BTreeMap<String, PathBuf>,
}

impl VaggaProject {
    /// Loads the Compose project that a command without options and shell variables would use, if there is one.
    pub(crate) fn default_compose(&self) -> Result<Option<ComposeProject>, VaggaError> {
        let source = &self.variable_source;
        let mut host = source.host_inputs(&self.settings);
        let is_in_root = std::mem::take(&mut host.default_dir).is_empty();
        let is_used =
            |name: &String| name.starts_with("COMPOSE_") || self.compose.copied_values.contains(name);
        if is_in_root
            && source.compose_files.is_empty()
            && source.env_files.is_empty()
            && !host.variables.keys().any(is_used)
            && source.work_dir.as_os_str().is_empty()
            && !self.compose.files.is_empty()
        {
            return Ok(Some(self.compose.clone()));
        }
        let files = lookup::locate(&self.root, &[]).filter(|files| files.root == self.root);
        let Some(config) = files.and_then(|files| read_files(&files, false).config.compose) else {
            return Ok(None);
        };
        let without_variables = ComposeHostInputs {
            dotenv_files: config.env_files.clone(),
            dotenv_dirs: ProjectVariableSource::default().dotenv_dirs(Some(&config)),
            ..ComposeHostInputs::default()
        };
        let loaded = load_compose(&self.root, &config.files, without_variables).or_else(|_| {
            // The files may require a variable that only the user's options provide.
            host.variables.retain(|name, _| !name.starts_with("COMPOSE_"));
            host.dotenv_files = source.dotenv_files(Some(&config));
            load_compose(&self.root, &config.files, host)
        });
        loaded.map(Some)
    }

    /// Reads the project's files again, and uses `compose` in place of the project's own Compose files.
    pub fn with_compose(&self, compose: ComposeProject) -> Result<VaggaProject, VaggaError> {
        let source = &self.variable_source;
        let start = PathBuf::from_iter(self.root.iter().chain(&source.default_dir));
        let mut loaded = read_all(&lookup::find(&start, &source.compose_files)?)?;
        loaded.add_compose_project(&self.root, compose)?;
        references::check(&loaded.config)?;
        dockerfile_expansion::expand_all(&mut loaded.config, &self.root);
        Ok(VaggaProject {
            config: loaded.config,
            origins: loaded.origins,
            compose: loaded.compose,
            compose_notes: loaded.compose_notes,
            ..self.clone()
        })
    }
}

/// Finds the project that contains the absolute path `cwd` and loads its configuration and settings. `env`
/// looks up environment variables. Warnings are logged.
///
/// If any file is invalid, the error has exit code 126 and lists all problems of the first invalid file.
pub fn load_project_with(
    cwd: &Path,
    env: &dyn Fn(&str) -> Option<String>,
    mut variable_source: ProjectVariableSource,
) -> Result<VaggaProject, VaggaError> {
    let files = lookup::find(cwd, &variable_source.compose_files)?;
    variable_source.default_dir.clone_from(&files.compose_dir);
    variable_source.work_dir = cwd.strip_prefix(&files.root).unwrap_or(Path::new("")).into();
    let mut loaded = read_all(&files)?;
    let mut settings = settings_files::read(&files.root, env)?;
    loaded.add_compose(&files.root, &variable_source, &mut settings)?;
    references::check(&loaded.config)?;
    if !variable_source.is_deployment {
        super::build_args::apply(&mut loaded.config, &files.root, &loaded.compose.name)?;
    }
    dockerfile_expansion::expand_all(&mut loaded.config, &files.root);
    Ok(VaggaProject {
        root: files.root,
        work_dir: variable_source.work_dir.clone(),
        config: loaded.config,
        origins: loaded.origins,
        settings,
        compose: loaded.compose,
        compose_notes: loaded.compose_notes,
        variable_source,
        image_pins: Default::default(),
        release: Default::default(),
    })
}

/// Loads the nearest project if its images still exist but its configuration has been deleted. The result
/// contains only the root directory and the settings.
pub fn load_orphaned_project(
    cwd: &Path,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<VaggaProject>, VaggaError> {
    lookup::find_orphaned_project(cwd)
        .map(|root| load_without_config(root, env))
        .transpose()
}

/// Returns the project in `root` with its settings, but without containers and commands.
pub fn load_without_config(
    root: PathBuf,
    env: &dyn Fn(&str) -> Option<String>,
) -> Result<VaggaProject, VaggaError> {
    Ok(VaggaProject {
        settings: settings_files::read(&root, env)?,
        root,
        ..VaggaProject::default()
    })
}

/// Decodes a single configuration file and checks that this vagga satisfies the file's `minimum-vagga`
/// version. Does not load the files listed under `mixins`.
pub fn load_file(mut document: YamlDocument) -> Result<ProjectConfig, ConfigDiagnosticList> {
    let minimum_version = document
        .scalar("minimum_vagga")
        .map(|(v, location)| (v.to_string(), location));
    if let Some((required, location)) = minimum_version
        && version::compare(&required, version::CURRENT_VERSION).is_gt()
    {
        let text = format!("this file requires vagga {required:?} or later; upgrade vagga");
        let mut problem = ConfigDiagnostic::new(ConfigErrorStage::Version, location, text);
        problem.excerpt = false;
        document.add_problem(problem);
    }
    document.decode(&CONFIG)
}

/// Converts the problems of a file into an error that lists them and ends with an empty line.
pub fn problems_to_failure(problems: &ConfigDiagnosticList) -> VaggaError {
    VaggaError::new(format!("{problems}\n")).with_exit(exit::CONFIG)
}

fn read_all(files: &ProjectConfigFiles) -> Result<LoadedProjectConfig, VaggaError> {
    let loaded = read_files(files, false);
    for InvalidConfigFile { path, problems } in &loaded.invalid_files {
        if files.main.as_ref() == Some(path) {
            return Err(problems_to_failure(problems));
        }
        log::warn!(
            "skipping mixin (its containers and commands are unavailable until this is fixed): \
             {problems}"
        );
    }
    for rejected in &loaded.rejected_mixins {
        log::warn!(
            "skipping mixin (its containers and commands are unavailable until this is fixed): {}",
            rejected.problems
        );
    }
    Ok(loaded)
}

/// A configuration file that could not be loaded.
#[derive(Debug)]
pub struct InvalidConfigFile {
    pub path: PathBuf,
    /// All problems in the file. If the file is a mixin (included file) that requires a newer vagga, only
    /// that problem is listed.
    pub problems: ConfigDiagnosticList,
}

/// The result of loading and merging all configuration files of a project.
#[derive(Debug, Default)]
pub struct LoadedProjectConfig {
    /// The merged configuration.
    pub config: ProjectConfig,
    /// The file that defines each command and container.
    pub origins: DefinitionFilesByName,
    /// Files that failed to load.
    pub invalid_files: Vec<InvalidConfigFile>,
    /// Errors for `mixins` entries that were rejected before the included file was read. Each error has the
    /// path of the file that contains the entry.
    pub rejected_mixins: Vec<InvalidConfigFile>,
    pub compose: ComposeProject,
    pub compose_notes: ComposeNotes,
}

impl LoadedProjectConfig {
    /// Adds the definitions of the file `path` whose names are still free.
    fn add_definitions(&mut self, path: &Path, config: ProjectConfig) {
        let LoadedProjectConfig {
            config: all, origins, ..
        } = self;
        for (name, command) in config.commands {
            if let Entry::Vacant(free) = all.commands.entry(name) {
                origins.commands.insert(free.key().clone(), path.to_path_buf());
                free.insert(command);
            }
        }
        for (name, container) in config.containers {
            if let Entry::Vacant(free) = all.containers.entry(name) {
                origins.containers.insert(free.key().clone(), path.to_path_buf());
                free.insert(container);
            }
        }
        all.compose = all.compose.take().or(config.compose);
    }

    /// Adds the services of the Compose files, if the configuration has the key `compose` or `-f` is given.
    /// `settings` receives the shell variables that the user's answers allow.
    pub fn add_compose(
        &mut self,
        root: &Path,
        variables: &ProjectVariableSource,
        settings: &mut VaggaSettings,
    ) -> Result<(), VaggaError> {
        if !variables.compose_files.is_empty() {
            let relative = |file: &PathBuf| match file.strip_prefix(root) {
                Ok(path) => Ok(path.display().to_string()),
                Err(_) => Err(VaggaError::new(format!(
                    "the Compose file {file:?} is outside the project {root:?}"
                ))
                .with_exit(exit::CONFIG)
                .with_hint("copy the file into the project")),
            };
            self.config.compose.get_or_insert_default().files = variables
                .compose_files
                .iter()
                .map(relative)
                .collect::<Result<_, _>>()?;
        }
        match self.config.compose.clone() {
            Some(source) => {
                let host = ComposeHostInputs {
                    dotenv_files: variables.dotenv_files(Some(&source)),
                    dotenv_dirs: variables.dotenv_dirs(Some(&source)),
                    project_dir: variables.relative_project_dir(root)?,
                    ignored_hooks: (!variables.is_deployment).then(|| variables.ignored_hooks(root, settings)),
                    is_in_memory: true,
                    ..variables.host_inputs(settings)
                };
                let dir = ConfinedRootDir::open(root).with_path("open", root)?;
                let decided = shell_variables::load(&dir, &source.files, host, variables.decide)?;
                settings.allow_environ.extend(decided.allowed.into_keys());
                self.add_compose_project(root, decided.project.map_err(compose_failure)?)
            }
            None if !variables.env_files.is_empty() => Err(VaggaError::new(
                "--env-file needs the key `compose` in vagga.yaml",
            )
            .with_exit(exit::CONFIG)
            .with_hint("to load variables into a container, set its `environ-file`")),
            None if variables.project_name.is_some() || !variables.profiles.is_empty() => Err(VaggaError::new(
                "-p and --profile need a Compose file; select one with -f, or add the key `compose` to vagga.yaml",
            )
            .with_exit(exit::USAGE)),
            None => Ok(()),
        }
    }

    fn add_compose_project(&mut self, root: &Path, compose: ComposeProject) -> Result<(), VaggaError> {
        let definitions = ComposeDefinitions::new(&compose).map_err(compose_failure)?;
        let (config, notes) = definitions.into_config(&compose);
        self.add_definitions(
            &root.join(compose.files.first().map_or("", String::as_str)),
            config,
        );
        self.compose = compose;
        self.compose_notes = notes;
        Ok(())
    }
}

/// Reads the Compose `files` of the project in `root`, or the default files if the list is empty.
pub fn load_compose(
    root: &Path,
    files: &[String],
    mut host: ComposeHostInputs,
) -> Result<ComposeProject, VaggaError> {
    let dir = ConfinedRootDir::open(root).with_path("open", root)?;
    host.is_in_memory = true;
    ComposeProject::load(&dir, files, host).map_err(compose_failure)
}

fn compose_failure(reason: String) -> VaggaError {
    VaggaError::new(reason).with_exit(exit::CONFIG)
}

/// Loads all configuration files in order of precedence, continuing past invalid files.
///
/// If `salvage` is set, the valid commands and containers of invalid files are included too. Invalid
/// definitions become empty placeholders, so that references to their names still resolve.
pub fn read_files(files: &ProjectConfigFiles, salvage: bool) -> LoadedProjectConfig {
    let mut merge = ConfigMerger {
        salvage,
        files,
        loaded: LoadedProjectConfig::default(),
        visited: BTreeSet::new(),
    };
    merge.loaded.config.compose = files.is_compose_only().then(Default::default);
    for path in &files.local {
        if merge.visited.insert(path.clone()) {
            merge.add_mixin(path, read_document(files, path));
        }
    }
    if let Some(path) = &files.main {
        merge.visited.insert(path.clone());
        match load_file(read_document(files, path)) {
            Ok(config) => {
                merge.log_overrides(&config, &files.local);
                let all = &mut merge.loaded.config;
                all.minimum_vagga.clone_from(&config.minimum_vagga);
                all.mixins.clone_from(&config.mixins);
                merge.add(path, config);
            }
            Err(problems) => merge.add_invalid_file(path, problems),
        }
    }
    merge.loaded
}

/// Reads the configuration file at `path`.
///
/// Files included through `mixins` must be inside the project. The main and local configuration files may be
/// symlinks to any location, because their names are fixed and are not taken from a project file.
pub fn read_document(files: &ProjectConfigFiles, path: &Path) -> YamlDocument {
    let is_top_level = files
        .main
        .iter()
        .chain(&files.local)
        .any(|is_top_level| is_top_level == path);
    let bytes = if is_top_level {
        read_limited(path)
    } else {
        read_inside(&files.boundary_dir, path)
    };
    YamlDocument::read_within(&files.boundary_dir, path, bytes)
}

/// Accumulates configuration files into one configuration. The first definition of a name wins.
struct ConfigMerger<'a> {
    files: &'a ProjectConfigFiles,
    loaded: LoadedProjectConfig,
    visited: BTreeSet<PathBuf>,
    salvage: bool,
}

impl ConfigMerger<'_> {
    /// Merges `config`, then recursively merges the files listed in its `mixins` key, in reverse order.
    fn add(&mut self, path: &Path, config: ProjectConfig) {
        let mixins = config.mixins.clone();
        self.loaded.add_definitions(path, config);
        let base = path.parent().unwrap_or(Path::new("/"));
        for (index, mixin) in mixins.iter().enumerate().rev() {
            let Some(relative) = normalize_relative(mixin) else {
                let reason = "the path must be relative and must not contain `..`";
                self.reject_mixin(path, index, format!("{mixin:?}: {reason}"));
                continue;
            };
            let file = base.join(relative);
            // Skip a file that was already read, because its definitions were merged earlier with higher
            // precedence. Skipping such files also breaks include cycles.
            if !self.visited.insert(file.clone()) {
                continue;
            }
            if self.visited.len() > MAX_MIXINS {
                self.reject_mixin(
                    path,
                    index,
                    format!("{mixin:?}: too many mixins; the limit is {MAX_MIXINS} files"),
                );
                continue;
            }
            let boundary = &self.files.boundary_dir;
            match read_inside(boundary, &file) {
                Err(e) if is_escape_error(&e) => {
                    self.reject_mixin(path, index, symlink_escape_message(mixin, boundary))
                }
                bytes => self.add_mixin(&file, YamlDocument::read_within(boundary, &file, bytes)),
            }
        }
    }

    /// Records that the entry at `index` in the `mixins` list of the file `path` was rejected.
    fn reject_mixin(&mut self, path: &Path, index: usize, text: String) {
        let document = read_document(self.files, path);
        let keys = ["mixins".to_string(), index.to_string()];
        let location = document.location_of(&keys).unwrap_or(FILE_START);
        self.loaded.rejected_mixins.push(InvalidConfigFile {
            path: path.to_path_buf(),
            problems: ConfigDiagnosticList {
                sources: document.sources().clone(),
                list: vec![ConfigDiagnostic::new(
                    ConfigErrorStage::Consistency { error: true },
                    location,
                    text,
                )],
            },
        });
    }

    fn add_mixin(&mut self, path: &Path, document: YamlDocument) {
        match load_file(document) {
            Ok(config) => self.add(path, config),
            Err(mut problems) => {
                if problems.list.iter().any(|p| p.stage == ConfigErrorStage::Version) {
                    problems.list.retain(|p| p.stage == ConfigErrorStage::Version);
                }
                self.add_invalid_file(path, problems);
            }
        }
    }

    fn add_invalid_file(&mut self, path: &Path, problems: ConfigDiagnosticList) {
        let path = path.to_path_buf();
        if self.salvage {
            let config = salvage::recover_config(&read_document(self.files, &path));
            self.add(&path, config);
        }
        self.loaded
            .invalid_files
            .push(InvalidConfigFile { path, problems });
    }

    fn log_overrides(&self, main: &ProjectConfig, local: &[PathBuf]) {
        let commands = main
            .commands
            .keys()
            .filter_map(|name| Some((name, self.loaded.origins.commands.get(name)?)));
        let containers = main.containers.keys();
        let containers =
            containers.filter_map(|name| Some((name, self.loaded.origins.containers.get(name)?)));
        for (name, file) in commands.chain(containers) {
            if !local.is_empty() {
                log::info!("{} overrides {name:?}", file.display());
            }
        }
    }
}
