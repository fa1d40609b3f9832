//! Implements `vagga check`, which reports all problems in a configuration at once. Nothing is built, run or
//! changed.
//!
//! The configuration loader reports problems within a single file. This module and [`references`] check the
//! references between containers and commands. Each problem is reported in the file that defines the affected
//! container or command.

pub mod database_dirs;
mod lints;
mod networks;
mod paths;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};

use common::application::cluster_settings::find_project_root;
use common::config::problem::{ConfigDiagnostic, ConfigDiagnosticList, ConfigErrorStage};
use common::config::source::FILE_START;

use vagga_base::failure::VaggaError;
use vagga_project::config::compose::ProjectVariableSource;
use vagga_project::config::load::{self, InvalidConfigFile, LoadedProjectConfig};
use vagga_project::config::lookup::{self, ProjectConfigFiles};
use vagga_project::config::references::{self, ConfigProblemSeverity, ConfigValidationProblem};
use vagga_project::config::{
    DefinitionFilesByName, VaggaSettings, compose_definitions, dockerfile_expansion, settings_files,
};

/// The result of `vagga check`: the formatted problems and their counts.
#[derive(Debug, Default)]
pub struct ProjectCheckReport {
    /// The problems, formatted for display with one block each. Empty if there are none.
    pub text: String,
    pub errors: usize,
    pub warnings: usize,
}

impl ProjectCheckReport {
    fn add_failure(&mut self, failure: &VaggaError) {
        self.text.push_str(&format!("{}\n", failure.report().trim_end()));
        self.errors += 1;
    }

    fn add(&mut self, problems: &ConfigDiagnosticList) {
        for problem in &problems.list {
            match problem.stage {
                ConfigErrorStage::Consistency { error: false } => self.warnings += 1,
                ConfigErrorStage::MissingKeyDetail(_) => {}
                _ => self.errors += 1,
            }
        }
        if !problems.list.is_empty() {
            self.text.push_str(&format!("{problems}\n"));
        }
    }
}

/// Checks the configuration files, mixins (included configuration files) and settings of the project that
/// contains the absolute path `cwd`.
///
/// Fails with exit code 126 if there is no project.
pub fn check_project(
    cwd: &Path,
    env: &dyn Fn(&str) -> Option<String>,
    variables: &ProjectVariableSource,
) -> Result<ProjectCheckReport, VaggaError> {
    let project_files = lookup::find(cwd, &variables.compose_files)?;
    let settings = settings_files::read(&project_files.root, env);
    let variables = &ProjectVariableSource {
        default_dir: project_files.compose_dir.clone(),
        ..variables.clone()
    };
    let mut report = check_files(
        &project_files,
        &settings.clone().unwrap_or_default(),
        variables,
        true,
    );
    if let Err(failure) = settings {
        report.add_failure(&failure);
    }
    Ok(report)
}

/// Checks one configuration file and the mixin files that it includes. The file is treated as the only
/// configuration file of a project in its directory.
pub fn check_file(path: &Path) -> ProjectCheckReport {
    let root = match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    let dir = std::path::absolute(root).unwrap_or_else(|_| root.to_path_buf());
    let project_files = ProjectConfigFiles {
        boundary_dir: find_project_root(&dir).unwrap_or(&dir).to_path_buf(),
        root: root.to_path_buf(),
        main: Some(path.to_path_buf()),
        local: Vec::new(),
        compose_dir: PathBuf::new(),
    };
    let settings = settings_files::read(&project_files.boundary_dir, &|name| std::env::var(name).ok());
    check_files(
        &project_files,
        &settings.unwrap_or_default(),
        &ProjectVariableSource::default(),
        false,
    )
}

/// Checks a set of configuration files. `is_complete` means that they are the whole configuration, so
/// unreferenced containers can be reported as unused.
fn check_files(
    project_files: &ProjectConfigFiles,
    settings: &VaggaSettings,
    variables: &ProjectVariableSource,
    is_complete: bool,
) -> ProjectCheckReport {
    let mut report = ProjectCheckReport::default();
    let mut loaded = load::read_files(project_files, true);
    if let Err(failure) = loaded.add_compose(&project_files.boundary_dir, variables, &mut settings.clone()) {
        report.add_failure(&failure);
    }
    let mut expanded = loaded.config.clone();
    dockerfile_expansion::expand_all(&mut expanded, &project_files.root);
    let database_notes = database_dirs::notes(&expanded, &project_files.root);
    for note in compose_definitions::describe_differences(&loaded.compose, &loaded.compose_notes)
        .iter()
        .chain(&loaded.compose.warnings)
        .chain(&database_notes)
    {
        report.text.push_str(&format!("note: {note}\n"));
    }
    let mut findings = references::findings(&loaded.config);
    let all_files_loaded = loaded.invalid_files.is_empty();
    findings.extend(lints::run_lints(
        &loaded.config,
        &project_files.root,
        is_complete && all_files_loaded,
    ));
    let mut files = problems_by_file(loaded, findings, project_files);
    for problems in files.values_mut() {
        problems.sort();
    }
    files.values().for_each(|problems| report.add(problems));
    report
}

/// Groups configuration load errors and lint findings by the file in which they occur.
fn problems_by_file(
    loaded: LoadedProjectConfig,
    findings: Vec<ConfigValidationProblem>,
    project_files: &ProjectConfigFiles,
) -> BTreeMap<PathBuf, ConfigDiagnosticList> {
    let mut documents = BTreeMap::new();
    let LoadedProjectConfig {
        origins,
        invalid_files: unread,
        rejected_mixins: refused,
        compose,
        ..
    } = loaded;
    let main = project_files
        .main
        .clone()
        .unwrap_or_else(|| project_files.root.clone());
    let mut files: BTreeMap<PathBuf, ConfigDiagnosticList> = BTreeMap::new();
    for file in unread {
        files.insert(file.path, file.problems);
    }
    for InvalidConfigFile { path, problems } in refused {
        match files.entry(path) {
            Entry::Vacant(vacant) => drop(vacant.insert(problems)),
            Entry::Occupied(mut file) => file.get_mut().list.extend(problems.list),
        }
    }
    let compose_file = compose.files.first();
    for finding in findings {
        let path = defining_file(&finding, &origins).unwrap_or(&main);
        let stage = ConfigErrorStage::Consistency {
            error: finding.severity != ConfigProblemSeverity::Suspicious,
        };
        if let Some(first) = compose_file.filter(|file| *path == project_files.boundary_dir.join(file)) {
            let problems = files.entry(path.clone()).or_default();
            let location = compose_definitions::locate(&compose, &finding.path).unwrap_or(first);
            let position = problems.sources.add_location(location);
            problems
                .list
                .push(ConfigDiagnostic::new(stage, position, finding.text));
            continue;
        }
        let document = documents
            .entry(path.clone())
            .or_insert_with(|| load::read_document(project_files, path));
        let problems = files.entry(path.clone()).or_insert_with(|| ConfigDiagnosticList {
            sources: document.sources().clone(),
            list: Vec::new(),
        });
        let position = document.location_of(&finding.path).unwrap_or(FILE_START);
        problems
            .list
            .push(ConfigDiagnostic::new(stage, position, finding.text));
    }
    files
}

/// Returns the file that defines the command or container that `finding` refers to.
fn defining_file<'a>(
    finding: &ConfigValidationProblem,
    origins: &'a DefinitionFilesByName,
) -> Option<&'a PathBuf> {
    let name = finding.path.get(1)?;
    match finding.path.first().map(String::as_str) {
        Some("commands") => origins.commands.get(name),
        Some("containers") => origins.containers.get(name),
        _ => None,
    }
}

#[cfg(test)]
mod paths_tests;
#[cfg(test)]
mod tests;
