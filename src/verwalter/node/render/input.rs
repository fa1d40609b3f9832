//! Reads and validates the variables and command line arguments of `verwalter_render`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use common::config::document::normalize_relative;
use serde_json::{Map, Value, json};
use verwalter_model::application::variables::{NETWORK_ROLE, NETWORK_TEMPLATE};
use verwalter_model::schedule::roles;

use super::flags::RenderOptions;
use super::{RoleRenderError, VERSION, exit, render_error};
use crate::deployment_logs::is_role_name;

/// The maximum size of a variables file, which may include the whole schedule.
const MAX_INPUT_BYTES: u64 = 256 << 20;

/// The validated variables and arguments for rendering the templates of one role (application).
#[derive(Debug)]
pub struct RoleRenderParams {
    /// The template variables.
    pub variables: Map<String, Value>,
    /// The name of the role to render.
    pub role: String,
    /// The ID that identifies this deployment in the logs.
    pub deployment_id: String,
    /// The directory that contains the templates and the render files (`*.render.yaml`), which list the
    /// commands to run.
    pub template_dir: PathBuf,
    /// The configuration directory, from `--config-dir`.
    pub config_dir: PathBuf,
    /// The log directory, from `--log-dir`.
    pub log_dir: PathBuf,
    /// The daemon's storage directory, from `--storage-dir`.
    pub storage_dir: PathBuf,
    /// The path of lithos's metric files without the extension, from `--lithos`.
    pub lithos_metrics: PathBuf,
    /// True if `--check-dir` was given. The program then reads only the template directory that this option
    /// names.
    pub is_check: bool,
    /// True if commands are printed instead of run.
    pub dry_run: bool,
    /// True if the role is being removed from this node.
    pub is_removal: bool,
    /// True if the previous render of the role did not finish.
    pub previous_unfinished: bool,
    /// The timeout for all commands of the role combined.
    pub timeout: Duration,
}

impl RoleRenderParams {
    /// Reads the input that the command line specifies. Errors have exit code 3, 4 or 5.
    pub fn read(options: &RenderOptions) -> Result<RoleRenderParams, RoleRenderError> {
        let mut variables = read_variables(options)?;
        let check_dir = options.check_dir.as_deref();
        if check_dir.is_some() {
            for (name, value) in [("deployment_id", "check"), ("verwalter_version", VERSION)] {
                variables.entry(name).or_insert_with(|| value.into());
            }
        }
        let role = string_variable(&variables, "role")?;
        if !is_role_name(&role) {
            return render_error(
                exit::INVALID_ARGUMENTS,
                format!(
                    "invalid role name {role:?}: use 1 to 200 bytes, no `/` or control characters, and do \
                 not start with a dot"
                ),
            );
        }
        let version = string_variable(&variables, "verwalter_version")?;
        if version != VERSION {
            let hint = "restart the verwalter daemon to finish the upgrade";
            return render_error(
                exit::VERSION_MISMATCH,
                format!("the variables are for verwalter {version}, but the renderer is {VERSION}; {hint}"),
            );
        }
        let is_removal = options.remove;
        let input = RoleRenderParams {
            deployment_id: string_variable(&variables, "deployment_id")?,
            template_dir: check_dir.map_or_else(
                || find_template_dir(&options.config_dir, &variables, is_removal),
                |folder| Ok(folder.into()),
            )?,
            config_dir: options.config_dir.clone(),
            log_dir: options.log_dir.clone(),
            storage_dir: options.storage_dir.clone(),
            lithos_metrics: options.lithos_metrics.clone(),
            is_check: check_dir.is_some(),
            dry_run: check_dir.is_some() || options.dry_run,
            timeout: parse_timeout(&options.time_limit)?,
            role,
            is_removal,
            previous_unfinished: options.unfinished,
            variables: finalize_variables(variables, is_removal),
        };
        Ok(input)
    }
}

fn read_variables(options: &RenderOptions) -> Result<Map<String, Value>, RoleRenderError> {
    let text = match (options.variables_file.as_deref(), options.variables.as_ref()) {
        _ if options.restore_network => json!({
            "role": NETWORK_ROLE,
            "template": NETWORK_TEMPLATE,
            "deployment_id": "restore",
            "verwalter_version": VERSION,
        })
        .to_string()
        .into_bytes(),
        (Some(file), _) => read_input_file(file)?,
        (None, Some(text)) => text.clone().into_bytes(),
        (None, None) => {
            return render_error(
                exit::INVALID_ARGUMENTS,
                "no variables given; pass --vars-file FILE or a JSON object",
            );
        }
    };
    let mut variables = match parse_json("variables", &text)? {
        Value::Object(variables) => variables,
        _ => return render_error(exit::INVALID_ARGUMENTS, "the variables must be a JSON object"),
    };
    let schedule = match (options.schedule_file.as_deref(), options.schedule.as_deref()) {
        (Some(file), _) => Some(parse_json(file, &read_input_file(file)?)?),
        (None, Some(text)) => Some(parse_json("schedule", text.as_bytes())?),
        (None, None) => None,
    };
    if let Some(schedule) = schedule {
        variables.insert("full_schedule".into(), schedule);
    }
    variables.entry("full_schedule").or_insert(Value::Null);
    Ok(variables)
}

/// Reads a file or a pipe. The name `-` means standard input.
fn read_input_file(name: &str) -> Result<Vec<u8>, RoleRenderError> {
    let mut text = Vec::new();
    let result = match name {
        "-" => io::stdin().lock().take(MAX_INPUT_BYTES).read_to_end(&mut text),
        name => File::open(name).and_then(|file| file.take(MAX_INPUT_BYTES).read_to_end(&mut text)),
    };
    match result {
        Ok(_) => Ok(text),
        Err(e) => render_error(exit::INVALID_ARGUMENTS, format!("cannot read {name}: {e}")),
    }
}

fn parse_json(name: &str, text: &[u8]) -> Result<Value, RoleRenderError> {
    serde_json::from_slice(text).or_else(|e| render_error(exit::INVALID_ARGUMENTS, format!("{name}: {e}")))
}

fn string_variable(variables: &Map<String, Value>, name: &str) -> Result<String, RoleRenderError> {
    match variables.get(name) {
        Some(Value::String(text)) => Ok(text.clone()),
        Some(_) => render_error(
            exit::INVALID_ARGUMENTS,
            format!("variable {name} must be a string"),
        ),
        None => render_error(
            exit::INVALID_ARGUMENTS,
            format!("variable {name} is missing; add it to the role's variables"),
        ),
    }
}

fn find_template_dir(
    config: &Path,
    variables: &Map<String, Value>,
    is_removal: bool,
) -> Result<PathBuf, RoleRenderError> {
    let template = roles::template(variables);
    match template.and_then(|template| normalize_relative(Path::new(template))) {
        Some(relative_dir) => {
            // Removing a role (application) from a node requires its templates, but the new configuration may
            // have deleted them. A configuration deployment therefore keeps the previous templates in
            // `.templates.former`. Look in both directories.
            let [current, former] =
                ["templates", ".templates.former"].map(|dir| config.join(dir).join(&relative_dir));
            let is_template_removed = is_removal && !current.exists() && former.is_dir();
            Ok(if is_template_removed { former } else { current })
        }
        None => {
            let hint =
                "the scheduler must set the variable `template` of the role to a directory under templates/";
            render_error(exit::NO_TEMPLATE, hint)
        }
    }
}

fn parse_timeout(text: &str) -> Result<Duration, RoleRenderError> {
    match text.parse() {
        Ok(seconds @ 1..=86_400) => Ok(Duration::from_secs(seconds)),
        _ => render_error(
            exit::INVALID_ARGUMENTS,
            "--time-limit must be a number of seconds from 1 to 86400",
        ),
    }
}

/// Sets the template variable `removed` to `is_removal`. If the role is being removed, also empties every
/// variable that is a list or an object, except `full_schedule`.
fn finalize_variables(mut variables: Map<String, Value>, is_removal: bool) -> Map<String, Value> {
    if is_removal {
        for (_, value) in variables.iter_mut().filter(|(name, _)| *name != "full_schedule") {
            match value {
                Value::Array(items) => items.clear(),
                Value::Object(entries) => entries.clear(),
                _ => {}
            }
        }
        variables.insert("removed".into(), true.into());
    }
    variables.entry("removed").or_insert(false.into());
    variables
}
