//! Finds the shell variables that would change a Compose project, but that the settings do not allow it to read.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use sys::path::ConfinedRootDir;
use vagga_base::build_secret::BuildSecretSource;
use vagga_base::failure::VaggaError;
use vagga_compose::variables::ComposeHostInputs;
use vagga_compose::{ComposeProject, canonical};

use super::compose_definitions::ComposeDefinitions;

/// The shell variables that need a decision.
#[derive(Debug)]
pub struct WithheldVariables<'a> {
    pub root: &'a Path,
    pub names: BTreeSet<String>,
    /// Whether the variables may select another stack.
    pub may_change_name: bool,
    /// Whether a build needs the variables. It cannot ask a question.
    pub is_building: bool,
}

/// Returns the names that the project may read. The others count as unset. An error stops the command.
pub type VariableDecision = fn(&WithheldVariables) -> Result<BTreeSet<String>, VaggaError>;

/// A Compose project, with the shell variables that a [`VariableDecision`] has allowed.
pub struct DecidedProject {
    pub project: Result<ComposeProject, String>,
    pub allowed: BTreeMap<String, String>,
}

/// Loads the Compose `files`. Calls `decide` only if the shell's values give another result.
pub fn load(
    root: &ConfinedRootDir,
    files: &[String],
    mut host: ComposeHostInputs,
    decide: Option<VariableDecision>,
) -> Result<DecidedProject, VaggaError> {
    let mut allowed = BTreeMap::new();
    let mut decided = BTreeSet::from_iter(host.variables.keys().cloned());
    // An allowed value can select a file that refers to further variables.
    loop {
        let (project, referenced) = ComposeProject::load_with_references(root, files, host.clone());
        let secrets = project.as_ref().map(build_secret_variables).unwrap_or_default();
        let undecided = referenced.union(&secrets).filter(|name| !decided.contains(*name));
        let mut values =
            BTreeMap::from_iter(undecided.filter_map(|name| Some((name.clone(), shell_value(name)?))));
        let Some(decide) = decide.filter(|_| !host.is_deployment && !values.is_empty()) else {
            return Ok(DecidedProject { project, allowed });
        };
        let mut whole_shell = host.clone();
        whole_shell.variables.extend(values.clone());
        let under_compose = ComposeProject::load(root, files, whole_shell);
        let has_secret = secrets.iter().any(|name| values.contains_key(name));
        if !has_secret && outcome(&project, root) == outcome(&under_compose, root) {
            return Ok(DecidedProject { project, allowed });
        }
        let [name, compose_name] =
            [&project, &under_compose].map(|loaded| loaded.as_ref().map(|loaded| &loaded.name));
        let names = decide(&WithheldVariables {
            root: root.path(),
            names: values.keys().cloned().collect(),
            may_change_name: name != compose_name,
            is_building: false,
        })?;
        decided.extend(values.keys().cloned());
        values.retain(|name, _| names.contains(name));
        host.variables.extend(values.clone());
        allowed.extend(values);
    }
}

pub(super) fn shell_value(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into())
}

fn build_secret_variables(project: &ComposeProject) -> BTreeSet<String> {
    let builds = project
        .services
        .values()
        .filter_map(|service| service.build.as_ref());
    let secrets = builds.flat_map(|build| build.secrets.values());
    let variables = secrets.filter_map(|source| match source {
        BuildSecretSource::Env(name) => Some(name.clone()),
        BuildSecretSource::File(_) | BuildSecretSource::External(_) => None,
    });
    variables.collect()
}

/// Returns everything that a command can observe of `loaded`. Only the definitions cover inactive profiles.
fn outcome(loaded: &Result<ComposeProject, String>, root: &ConfinedRootDir) -> impl PartialEq + use<> {
    loaded.as_ref().map_err(String::clone).map(|project| {
        (
            project.name.clone(),
            project.volume_names.clone(),
            canonical::describe(project, root.path()),
            ComposeDefinitions::new(project),
            Vec::from_iter(
                project
                    .services
                    .values()
                    .map(|service| service.inactive_profiles().to_vec()),
            ),
            project.files.clone(),
            project.notes.clone(),
        )
    })
}
