//! Everything that can be wrong before a command runs: templates, render files, and what commands will say.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::path::Path;

use serde_json::{Map, Value};

use super::commands::{files, Step};
use super::recipe::{Names, Recipe};
use crate::verwalter::template::{folder, Templates};

/// What one render file asks for.
#[derive(Debug)]
pub struct Job {
    /// The render file, relative to the template folder.
    pub file: String,
    /// Rendered templates.
    pub texts: Vec<Text>,
    /// What to do, in this order.
    pub steps: Vec<Step>,
    /// Files that the commands write, besides those that we do.
    pub targets: Vec<String>,
    /// Whether a changed target is set right.
    pub corrects: bool,
}

/// A rendered template.
#[derive(Debug)]
pub struct Text {
    /// The template, relative to the template folder.
    pub source: String,
    /// Where commands expect the text.
    pub path: String,
    /// The text.
    pub text: String,
}

/// Renders a template folder. `scratch` is the folder in which commands will find the texts; nothing is
/// written here.
///
/// Errors: all that is wrong, in the order of files.
pub fn prepare(
    folder: &Path,
    variables: &Map<String, Value>,
    role: &str,
    removes: bool,
    scratch: &Path,
) -> Result<Vec<Job>, String> {
    let names = folder::files(folder).map_err(|e| format!("{}: {e}", folder.display()))?;
    let mut errors = String::new();
    let mut note = |error: &dyn Display| {
        // Into memory: this cannot fail.
        let _ = writeln!(errors, "{error}");
    };
    let (templates, problems) = Templates::read(folder, &names, variables);
    problems.iter().for_each(|problem| note(problem));
    let mut recipes = Vec::new();
    for file in names.iter().filter(|name| is_recipe(name)) {
        match Recipe::load(&folder.join(file)) {
            Ok(recipe) => recipes.push((file, Some(recipe))),
            Err(e) => {
                note(&e);
                recipes.push((file, None));
            }
        }
    }
    if recipes.is_empty() {
        let hint = "add a *.render.yaml file that lists the templates and commands; it may be empty";
        note(&format!("{}: nothing to do: {hint}", folder.display()));
    }
    let mut jobs = Vec::new();
    for (number, (file, recipe)) in recipes.iter().enumerate() {
        let scratch = scratch.join(number.to_string());
        match recipe
            .as_ref()
            .map(|recipe| job(file, recipe, &templates, role, removes, &scratch))
        {
            Some(Ok(job)) => jobs.push(job),
            Some(Err(e)) => note(&e),
            None => {}
        }
    }
    match errors.is_empty() {
        true => Ok(jobs),
        false => Err(errors.trim_end().to_string()),
    }
}

fn is_recipe(name: &str) -> bool {
    name.ends_with(".render.yaml") || name.ends_with(".render.yml")
}

/// Errors: the first template that cannot be rendered, or a command that cannot work.
fn job(
    file: &str,
    recipe: &Recipe,
    templates: &Templates,
    role: &str,
    removes: bool,
    scratch: &Path,
) -> Result<Job, String> {
    let texts = texts(file, recipe, templates, scratch)?;
    let paths = recipe.templates.keys().zip(&texts);
    let files: BTreeMap<&str, &str> = paths
        .map(|(name, text)| (name.as_str(), text.path.as_str()))
        .collect();
    let names = Names { role, files: &files };
    let wrong = |e: String| format!("{file}: {e}");
    let steps = recipe
        .commands(removes)
        .iter()
        .map(|command| command.step(&names));
    let steps = steps.collect::<Result<Vec<_>, _>>().map_err(wrong)?;
    steps
        .iter()
        .try_for_each(|step| check(step, &texts))
        .map_err(wrong)?;
    let targets = recipe.targets.iter().map(|target| names.expand(target));
    Ok(Job {
        file: file.to_string(),
        steps,
        targets: targets.collect::<Result<_, _>>().map_err(wrong)?,
        corrects: recipe.correct_drift,
        texts,
    })
}

/// Texts that are to be split are known already, so that a mistake in them changes nothing.
fn check(step: &Step, texts: &[Text]) -> Result<(), String> {
    match step {
        Step::Split {
            src,
            section,
            validate,
            ..
        } => match texts.iter().find(|text| text.path == *src) {
            Some(text) => files::split(&text.text, section, validate)
                .map(drop)
                .map_err(|e| format!("{}: {e}", text.source)),
            None => Ok(()),
        },
        Step::Condition { steps, .. } => steps.iter().try_for_each(|step| check(step, texts)),
        _ => Ok(()),
    }
}

/// The texts of a render file, in the order of their names. Errors: the first one that cannot be rendered.
fn texts(file: &str, recipe: &Recipe, templates: &Templates, scratch: &Path) -> Result<Vec<Text>, String> {
    let beside = file
        .rsplit_once('/')
        .map_or(String::new(), |(folder, _)| format!("{folder}/"));
    let mut texts = Vec::new();
    for (name, path) in &recipe.templates {
        let source = format!("{beside}{}", path.trim_start_matches("./"));
        let text = templates.render(&source);
        let text = text.unwrap_or_else(|| {
            Err(format!(
                "{file}: template {name}: {}",
                Templates::missing(&source)
            ))
        })?;
        let base = source.rsplit('/').next().unwrap_or_default();
        let base = base.rsplit_once('.').map_or(base, |(base, _)| base);
        // Two names may stand for templates of one name in different folders.
        let path = scratch.join(texts.len().to_string()).join(base);
        texts.push(Text {
            source,
            path: path.display().to_string(),
            text,
        });
    }
    Ok(texts)
}
