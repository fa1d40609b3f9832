//! The variables of a Compose project, which come from the caller's shell and from `.env` files.

pub mod dotenv;
pub(crate) mod interpolate;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use sys::path::ConfinedRootDir;
use vagga_base::expansion::InputExpansionByteBudget;

use crate::ConfigImportWarning;
use crate::files::read_project_file;

/// Decides whether the user has agreed to run without a hook. It gets an entry such as `post_start:web`, and the
/// hook's command, which may be empty.
#[derive(Clone)]
pub struct IgnoredHooks(pub Rc<IsIgnored>);

type IsIgnored = dyn Fn(&str, &str) -> bool;

impl fmt::Debug for IgnoredHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IgnoredHooks")
    }
}

/// Everything outside the project's files that affects the model of a Compose file.
#[derive(Debug, Clone, Default)]
pub struct ComposeHostInputs {
    /// The shell variables that the user has allowed, or the `environ` of a deploy file.
    pub variables: BTreeMap<String, String>,
    /// The setting `external-volumes`.
    pub external_volumes: BTreeMap<PathBuf, PathBuf>,
    pub home: Option<PathBuf>,
    /// The lowest port that any user can bind, if it is known.
    pub first_unprivileged_port: Option<u16>,
    /// The files that replace `.env`, either absolute or relative to the project.
    pub dotenv_files: Vec<PathBuf>,
    /// The directories whose `.env` takes precedence over the one beside the first Compose file, in order. Compose
    /// reads the `.env` of the current directory before it searches for its files.
    pub dotenv_dirs: Vec<String>,
    /// The path of `--project-directory` in the project.
    pub project_dir: Option<String>,
    /// The directory of the default Compose files in the project.
    pub default_dir: String,
    /// Whether the model stays in memory. It then contains the values of every `env_file`, so that an
    /// edit counts as a change of the service's settings.
    pub is_in_memory: bool,
    /// Whether variables without a value are recorded in [`VariableReference::missing`], instead of causing a warning
    /// or an error.
    pub is_deployment: bool,
    /// If set, variable files and override files outside these paths are private to the developer.
    pub deployed_paths: Option<Vec<PathBuf>>,
    /// The values that replace the contents of variable files, by path.
    pub env_files: BTreeMap<String, BTreeMap<String, String>>,
    /// The variables that a deployment may leave unset.
    pub optional_variables: BTreeSet<String>,
    pub ignored_hooks: Option<IgnoredHooks>,
}

/// The effect of a variable reference if the variable is unset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReferenceForm {
    /// `${NAME}` is empty.
    Plain,
    /// `${NAME:?}` is an error.
    Required,
    /// `${NAME:-default}`, `${NAME:+text}` and a name without a value are meant to work without the variable.
    Optional,
}

/// One expanded reference to a variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VariableReference {
    pub name: String,
    pub form: ReferenceForm,
    /// Whether the variable had a value, so that no default was used.
    pub is_set: bool,
    /// The text that replaced the reference.
    pub text: String,
    /// The unset variables whose values `text` lacks. Only a deployment records them, and it must stop for them.
    pub missing: BTreeSet<String>,
    /// Whether a colon follows somewhere, as it does after the host part of a port mapping.
    pub precedes_colon: bool,
}

/// A reference in a file that provides variables for interpolation, as in `IMAGE=app:${TAG}`.
#[derive(Debug, Clone)]
pub struct DotenvReference {
    /// The variable whose value contains the reference.
    pub variable: String,
    /// `FILE:LINE`.
    pub location: String,
    pub reference: VariableReference,
}

/// Returns the unset variables of a text with `references`.
pub fn missing_names(references: &[VariableReference]) -> BTreeSet<String> {
    references
        .iter()
        .flat_map(|reference| reference.missing.clone())
        .collect()
}

/// Returns the values of the variable file `path`, whose contents are `text`, and the names of the variables that
/// the file uses without defining them.
pub fn parse_env_file(
    path: &str,
    text: &str,
) -> Result<(BTreeMap<String, String>, BTreeSet<String>), String> {
    let mut context = InterpolationContext::default();
    context.host.variables.insert("PWD".into(), ".".into());
    let assignments =
        dotenv::parse(text, &context.scope()).map_err(|(line, reason)| format!("{path}:{line}: {reason}"))?;
    let references = assignments.iter().flat_map(|assignment| &assignment.references);
    let undefined =
        references.filter(|reference| !reference.is_set && reference.form == ReferenceForm::Plain);
    let undefined = undefined.map(|reference| reference.name.clone()).collect();
    let values = assignments
        .into_iter()
        .filter_map(|assignment| Some((assignment.name, assignment.value?)));
    Ok((values.collect(), undefined))
}

impl ComposeHostInputs {
    pub fn is_private(&self, file: &str) -> bool {
        let contains = |path: &PathBuf| Path::new(file).starts_with(path);
        self.deployed_paths
            .as_ref()
            .is_some_and(|paths| !paths.iter().any(contains))
    }
}

/// The state that all variable scopes of one project share.
#[derive(Debug, Default)]
pub struct InterpolationContext {
    pub host: ComposeHostInputs,
    /// Limits the total size of the substituted text.
    pub budget: InputExpansionByteBudget,
    /// The names of all variables that were looked up.
    pub referenced: RefCell<BTreeSet<String>>,
    /// The variables and `env_file`s whose values were copied into the model.
    pub copied: RefCell<BTreeSet<String>>,
    /// The files that provide variables for interpolation, whether or not they exist.
    pub dotenv_files: RefCell<BTreeSet<String>>,
    pub dotenv_references: RefCell<Vec<DotenvReference>>,
    /// The variables that `include` has provided for each included Compose file.
    pub included_variables: RefCell<BTreeMap<String, BTreeMap<String, String>>>,
    /// Problems that the user can fix. They are logged at each run.
    pub warnings: RefCell<BTreeSet<String>>,
}

impl InterpolationContext {
    /// Returns the outermost scope, which has only the host's variables.
    pub fn scope(&self) -> InterpolationScope<'_> {
        InterpolationScope {
            context: self,
            parent: None,
            overrides: BTreeMap::new(),
            defaults: BTreeMap::new(),
            missing_in_defaults: BTreeMap::new(),
        }
    }

    pub fn warn(&self, text: String) {
        self.warnings.borrow_mut().insert(text);
    }

    /// Records a warning for each value in `file` that refers to an unset variable. The warning omits the name of
    /// that variable, because in `pa$word` it is a part of the password.
    pub fn warn_about_unset(&self, file: &str, assignments: &[dotenv::DotenvAssignment]) {
        for dotenv::DotenvAssignment {
            line, name, unset, ..
        } in assignments
        {
            if !unset.is_empty() {
                self.warn(format!(
                    "{file}:{line}: a `$` in {name} refers to an unset variable, which was replaced with an \
                     empty string; to keep the `$` and the text after it, put the value in single quotes"
                ));
            }
        }
    }

    /// Returns `true`, and records a warning, if a deployment must not read `file`.
    pub fn skips_private_file(&self, file: &str) -> bool {
        let is_private = self.host.is_private(file);
        if is_private {
            self.warn(format!(
                "{file} is not used in production, because git does not track it; set production values in \
                 the deploy file"
            ));
        }
        is_private
    }
}

/// The variables that are visible in one Compose file or variable file.
pub struct InterpolationScope<'a> {
    pub context: &'a InterpolationContext,
    parent: Option<&'a InterpolationScope<'a>>,
    /// Values that take precedence over those of the enclosing scope.
    pub overrides: BTreeMap<String, String>,
    /// Values for the variables that the enclosing scope does not set.
    pub defaults: BTreeMap<String, String>,
    /// The unset variables that each entry of `defaults` lacks.
    missing_in_defaults: BTreeMap<String, BTreeSet<String>>,
}

impl InterpolationScope<'_> {
    pub fn child(&self) -> InterpolationScope<'_> {
        InterpolationScope {
            parent: Some(self),
            ..self.context.scope()
        }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        if let Some(value) = self.overrides.get(name) {
            return Some(value);
        }
        let inherited = match self.parent {
            Some(parent) => parent.get(name),
            None => {
                self.context.referenced.borrow_mut().insert(name.into());
                self.context.host.variables.get(name).map(String::as_str)
            }
        };
        let value = inherited.or_else(|| self.defaults.get(name).map(String::as_str))?;
        self.context.copied.borrow_mut().insert(name.into());
        Some(value)
    }

    /// Like [`Self::get`], for a name without the `${NAME}` syntax at `location`, which may be in an included file.
    pub fn get_at(&self, name: &str, location: &str) -> Option<String> {
        self.get(name).map(String::from).or_else(|| {
            let (file, _) = location.rsplit_once(':')?;
            let value = self
                .context
                .included_variables
                .borrow()
                .get(file)?
                .get(name)?
                .clone();
            self.context.copied.borrow_mut().insert(name.into());
            Some(value)
        })
    }

    /// Returns the unset variables that a deployment needs for `${name}`: that variable itself, or those in its value.
    pub fn missing_for(&self, name: &str) -> BTreeSet<String> {
        let host = &self.context.host;
        if self.get(name).is_none() {
            let is_needed = host.is_deployment && !host.optional_variables.contains(name);
            return BTreeSet::from_iter(is_needed.then(|| name.into()));
        }
        if self.overrides.contains_key(name) || host.variables.contains_key(name) {
            return BTreeSet::new();
        }
        match self.parent.filter(|parent| parent.get(name).is_some()) {
            Some(parent) => parent.missing_for(name),
            None => self.missing_in_defaults.get(name).cloned().unwrap_or_default(),
        }
    }

    /// Adds the value of `assignment`, if it has one, to the defaults.
    fn add_default(&mut self, assignment: &dotenv::DotenvAssignment) {
        if let Some(value) = &assignment.value {
            let name = &assignment.name;
            self.defaults.insert(name.clone(), value.clone());
            self.missing_in_defaults
                .insert(name.clone(), missing_names(&assignment.references));
        }
    }

    /// Describes a key that takes the value of the variable `name` without the `${NAME}` syntax.
    pub fn implicit_reference(&self, name: &str, form: ReferenceForm) -> VariableReference {
        let value = self.get(name).map(String::from);
        let missing = match (&value, form) {
            (None, ReferenceForm::Optional) => BTreeSet::new(),
            _ => self.missing_for(name),
        };
        VariableReference {
            name: name.into(),
            form,
            is_set: value.is_some(),
            text: value.unwrap_or_default(),
            missing,
            precedes_colon: false,
        }
    }

    pub fn budget(&self) -> &InputExpansionByteBudget {
        &self.context.budget
    }

    /// Splits the value of a variable such as `COMPOSE_PROFILES`.
    pub fn list(&self, name: &str, separator: &str) -> Vec<String> {
        let parts = self.get(name).unwrap_or_default().split(separator).map(str::trim);
        parts.filter(|part| !part.is_empty()).map(String::from).collect()
    }

    /// Adds the variables of `file` to the defaults. A missing file is ignored, and so is a directory, because
    /// `.env` is a common name for a Python virtual environment.
    pub fn add_file(
        &mut self,
        project: &ConfinedRootDir,
        file: &str,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Result<(), String> {
        self.context.dotenv_files.borrow_mut().insert(file.into());
        if let Some(values) = self.context.host.env_files.get(file) {
            self.defaults.extend(values.clone());
            self.missing_in_defaults
                .retain(|name, _| !values.contains_key(name));
            return Ok(());
        }
        if project.open_dir(file).is_ok() {
            return Ok(());
        }
        let text = read_project_file(project, file)?;
        let Some(text) = text.filter(|_| !self.context.skips_private_file(file)) else {
            return Ok(());
        };
        let assignments =
            dotenv::parse(&text, self).map_err(|(line, reason)| format!("{file}:{line}: {reason}"))?;
        self.context.warn_about_unset(file, &assignments);
        for assignment in assignments {
            if assignment.has_stray_dollar && assignment.unset.is_empty() {
                let text = format!(
                    "a single `$` in {} was kept as a literal character; Compose expects `$$` or single \
                     quotes",
                    assignment.name
                );
                notes.push(ConfigImportWarning::new(
                    &format!("{file}:{}", assignment.line),
                    text,
                ));
            }
            self.add_default(&assignment);
            for reference in assignment.references {
                self.context.dotenv_references.borrow_mut().push(DotenvReference {
                    variable: assignment.name.clone(),
                    location: format!("{file}:{}", assignment.line),
                    reference,
                });
            }
        }
        Ok(())
    }
}
