//! Tracks `ARG` and `ENV` values while a stage is planned, to expand source paths before the build.

use std::collections::BTreeMap;

use vagga_base::expansion::InputExpansionByteBudget;

use super::instruction::DockerfileOperation;
use super::mount::DockerfileMountKind;
use super::words;

/// The variable values that can be determined from the Dockerfile alone. Variables defined by base images are
/// not known yet.
#[derive(Debug)]
pub struct StaticDockerVariables<'a> {
    /// The latest `ARG` or `ENV` value of each variable, or `None` if it depends on the base image.
    values: BTreeMap<String, Option<String>>,
    /// Whether `values` includes the base image's variables, so that any other variable is unset.
    is_complete: bool,
    budget: &'a InputExpansionByteBudget,
}

impl<'a> StaticDockerVariables<'a> {
    pub fn new(budget: &'a InputExpansionByteBudget) -> Self {
        StaticDockerVariables {
            values: BTreeMap::new(),
            is_complete: false,
            budget,
        }
    }

    /// Starts with all variables of the base image.
    pub fn with_values(budget: &'a InputExpansionByteBudget, values: BTreeMap<String, String>) -> Self {
        StaticDockerVariables {
            values: values
                .into_iter()
                .map(|(name, value)| (name, Some(value)))
                .collect(),
            is_complete: true,
            budget,
        }
    }

    pub fn apply(&mut self, op: &DockerfileOperation, escape: char) -> Result<(), String> {
        match op {
            DockerfileOperation::Arg {
                name,
                default,
                supplied: given,
            } => {
                let value = match (given, default) {
                    (Some(supplied), _) => Some(supplied.clone()),
                    (None, Some(default)) => self.try_value(default, escape)?,
                    (None, None) => self.values.get(name).cloned().unwrap_or(Some(String::new())),
                };
                self.values.insert(name.clone(), value);
            }
            DockerfileOperation::Env(pairs) => {
                let values = pairs
                    .iter()
                    .map(|(name, value)| Ok((name.clone(), self.try_value(value, escape)?)));
                let values: Vec<_> = values.collect::<Result<_, String>>()?;
                self.values.extend(values);
            }
            _ => {}
        }
        Ok(())
    }

    /// Expands the source paths and mount IDs of `op`. Values that need the base image's variables are left for
    /// the build, unless they name files of the build context.
    pub fn expand_sources(&self, op: &mut DockerfileOperation, escape: char) -> Result<(), String> {
        match op {
            DockerfileOperation::Copy(copy) => {
                let is_unknown = |word: &String| self.try_value(word, escape) == Ok(None);
                copy.has_image_variables = copy.from.is_some() && copy.sources.iter().any(is_unknown);
                let sources = copy.sources.iter_mut().filter(|_| !copy.has_image_variables);
                for word in sources.chain(&mut copy.exclude) {
                    *word = self.value(word, escape)?;
                }
            }
            DockerfileOperation::Run(run) => {
                for mount in &mut run.mounts {
                    let (word, can_wait) = match &mut mount.kind {
                        DockerfileMountKind::Bind { from, source, .. } => (source, from.is_some()),
                        DockerfileMountKind::Cache(cache) => (&mut cache.id, true),
                        DockerfileMountKind::Secret(secret) => (&mut secret.id, false),
                        DockerfileMountKind::Tmpfs => continue,
                    };
                    mount.has_image_variables = can_wait && self.try_value(word, escape)?.is_none();
                    if !mount.has_image_variables {
                        *word = self.value(word, escape)?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Expands `text`. Returns `None` if the result depends on a variable from the base image.
    fn try_value(&self, text: &str, escape: char) -> Result<Option<String>, String> {
        let mut unknown = None;
        let value = self.expand(text, escape, &mut unknown)?;
        Ok(unknown.is_none().then_some(value))
    }

    pub fn value(&self, text: &str, escape: char) -> Result<String, String> {
        let mut unknown = None;
        let value = self.expand(text, escape, &mut unknown)?;
        match unknown {
            None => Ok(value),
            Some(name) => Err(format!(
                "cannot resolve the path {text:?} before the build; set {name} with an earlier ARG or ENV"
            )),
        }
    }

    fn expand(&self, text: &str, escape: char, unknown: &mut Option<String>) -> Result<String, String> {
        let mut lookup = |name: &str| match self.values.get(name) {
            Some(Some(value)) => Some(value.clone()),
            _ if self.is_complete => None,
            _ => {
                unknown.get_or_insert(name.to_string());
                None
            }
        };
        words::expand(text, escape, self.budget, &mut lookup)
    }
}
