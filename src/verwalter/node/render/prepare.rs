//! Renders templates, and validates the render files (`*.render.yaml`) and their commands. Errors are thereby
//! found before any command runs.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::path::Path;

use serde_json::{Map, Value};

use super::commands::{PreparedRenderCommand, files};
use super::render_file::{RenderCommandPlaceholders, RenderFileConfig};
use crate::template_engines::{TemplateDirRenderer, directory};

/// The rendered templates and the commands of one render file (`*.render.yaml`).
#[derive(Debug)]
pub struct RenderFileJob {
    /// The path of the render file, relative to the template directory.
    pub file: String,
    /// The rendered templates, sorted by name.
    pub rendered_templates: Vec<RenderedTemplate>,
    /// The commands to run, in order.
    pub steps: Vec<PreparedRenderCommand>,
    /// The files that the render file's external programs write. The destinations of `!Copy` and `!SplitText`
    /// commands are tracked separately.
    pub targets: Vec<String>,
    /// True if the templates are rendered and applied again when another program modifies one of the written
    /// files.
    pub correct_drift: bool,
}

/// The output of one template, with its source and destination paths.
#[derive(Debug)]
pub struct RenderedTemplate {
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
    template_dir: &Path,
    variables: &Map<String, Value>,
    role: &str,
    is_removal: bool,
    scratch: &Path,
) -> Result<Vec<RenderFileJob>, String> {
    let names = directory::list_files(template_dir)
        .map_err(|e| format!("cannot list the templates in {}: {e}", template_dir.display()))?;
    let mut errors = String::new();
    let mut add_error = |error: &dyn Display| {
        // Writing to a `String` cannot fail.
        let _ = writeln!(errors, "{error}");
    };
    let (templates, problems) = TemplateDirRenderer::read(template_dir, &names, variables);
    problems.iter().for_each(|problem| add_error(problem));
    let mut render_files = Vec::new();
    for file in names.iter().filter(|name| is_render_file(name)) {
        match RenderFileConfig::load(&template_dir.join(file)) {
            Ok(render_file) => render_files.push((file, Some(render_file))),
            Err(e) => {
                add_error(&e);
                render_files.push((file, None));
            }
        }
    }
    if render_files.is_empty() {
        let hint = "add a *.render.yaml file that lists the templates and commands; it may be empty";
        add_error(&format!("{}: nothing to do: {hint}", template_dir.display()));
    }
    let mut jobs = Vec::new();
    for (number, (file, render_file)) in render_files.iter().enumerate() {
        let scratch = scratch.join(number.to_string());
        match render_file
            .as_ref()
            .map(|render_file| build_job(file, render_file, &templates, role, is_removal, &scratch))
        {
            Some(Ok(job)) => jobs.push(job),
            Some(Err(e)) => add_error(&e),
            None => {}
        }
    }
    if errors.is_empty() {
        Ok(jobs)
    } else {
        Err(errors.trim_end().to_string())
    }
}

fn is_render_file(name: &str) -> bool {
    name.ends_with(".render.yaml") || name.ends_with(".render.yml")
}

/// Renders the templates and prepares the commands of one render file (`*.render.yaml`). Fails on the first
/// template that cannot be rendered or the first invalid command.
fn build_job(
    file: &str,
    render_file: &RenderFileConfig,
    templates: &TemplateDirRenderer,
    role: &str,
    is_removal: bool,
    scratch: &Path,
) -> Result<RenderFileJob, String> {
    let texts = render_templates(file, render_file, templates, scratch)?;
    let paths = render_file.templates.keys().zip(&texts);
    let files: BTreeMap<&str, &str> = paths
        .map(|(name, text)| (name.as_str(), text.path.as_str()))
        .collect();
    let names = RenderCommandPlaceholders { role, files: &files };
    let with_file_name = |e: String| format!("{file}: {e}");
    let steps = render_file
        .commands(is_removal)
        .iter()
        .map(|command| command.to_step(&names));
    let steps = steps.collect::<Result<Vec<_>, _>>().map_err(with_file_name)?;
    steps
        .iter()
        .try_for_each(|step| validate_split_steps(step, &texts))
        .map_err(with_file_name)?;
    let targets = render_file.targets.iter().map(|target| names.expand(target));
    Ok(RenderFileJob {
        file: file.to_string(),
        steps,
        targets: targets.collect::<Result<_, _>>().map_err(with_file_name)?,
        correct_drift: render_file.correct_drift,
        rendered_templates: texts,
    })
}

/// Performs a dry run of the `!SplitText` commands in `step`, using the rendered templates `texts`. An error
/// is thereby reported before anything on the node is changed.
fn validate_split_steps(step: &PreparedRenderCommand, texts: &[RenderedTemplate]) -> Result<(), String> {
    match step {
        PreparedRenderCommand::Split {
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
        PreparedRenderCommand::Condition { steps, .. } => steps
            .iter()
            .try_for_each(|step| validate_split_steps(step, texts)),
        _ => Ok(()),
    }
}

/// Renders the templates of a render file in name order. Fails on the first template that cannot be rendered.
fn render_templates(
    file: &str,
    render_file: &RenderFileConfig,
    templates: &TemplateDirRenderer,
    scratch: &Path,
) -> Result<Vec<RenderedTemplate>, String> {
    let dir_prefix = file
        .rsplit_once('/')
        .map_or(String::new(), |(dir, _)| format!("{dir}/"));
    let mut texts = Vec::new();
    for (name, path) in &render_file.templates {
        let source = format!("{dir_prefix}{}", path.trim_start_matches("./"));
        let text = templates.render(&source);
        let text = text.unwrap_or_else(|| {
            Err(format!(
                "{file}: template {name}: {}",
                TemplateDirRenderer::missing_template_message(&source)
            ))
        })?;
        let base = source.rsplit('/').next().unwrap_or_default();
        let base = base.rsplit_once('.').map_or(base, |(base, _)| base);
        // Templates in different directories may have the same file name, so each gets its own subdirectory.
        let path = scratch.join(texts.len().to_string()).join(base);
        texts.push(RenderedTemplate {
            source,
            path: path.display().to_string(),
            text,
        });
    }
    Ok(texts)
}
