//! Renders templates and validates render files and their commands, so that errors are found before any
//! command runs.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::path::Path;

use serde_json::{Map, Value};

use super::commands::{files, Step};
use super::recipe::{Names, Recipe};
use crate::verwalter::template::{folder, Templates};

/// The rendered templates and the commands of one render file.
#[derive(Debug)]
pub struct Job {
    /// The path of the render file, relative to the template directory.
    pub file: String,
    /// The rendered templates, sorted by name.
    pub texts: Vec<Text>,
    /// The commands to run, in order.
    pub steps: Vec<Step>,
    /// Files that external commands write, in addition to the destinations of `!Copy` and `!SplitText`.
    pub targets: Vec<String>,
    /// True if the role is rendered again when a target file is modified externally.
    pub corrects: bool,
}

/// The output of one template, with its source and destination paths.
#[derive(Debug)]
pub struct Text {
    /// The path of the template, relative to the template directory.
    pub source: String,
    /// The temporary path at which commands read the rendered output.
    pub path: String,
    /// The rendered output.
    pub text: String,
}

/// Renders all templates in `template_dir` without writing any files. `scratch` is the directory in which
/// commands will later read the output.
///
/// The error lists all problems in file order.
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
        // Writing to a `String` cannot fail.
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

/// Builds the job for one render file. Fails on the first template that cannot be rendered or the first
/// invalid command.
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

/// Splits rendered templates in advance, so that a `!SplitText` error is reported before anything is changed.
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

/// Renders the templates of a render file in name order. Fails on the first template that cannot be rendered.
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
        // Templates in different directories may have the same file name, so each gets its own subdirectory.
        let path = scratch.join(texts.len().to_string()).join(base);
        texts.push(Text {
            source,
            path: path.display().to_string(),
            text,
        });
    }
    Ok(texts)
}
