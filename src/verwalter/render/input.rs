//! Reads and validates the variables and command line arguments of `verwalter_render`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Map, Value};

use super::flags::Opt;
use super::{exit, refuse, Refusal, VERSION};
use crate::cli::Parsed;
use crate::config::document::plain_relative;
use crate::verwalter::logs::is_role_name;

/// The maximum size of a variables file, which may include the whole schedule.
const LARGEST: u64 = 256 << 20;
/// The default timeout for all commands of a role combined.
const LIMIT: u64 = 180;

/// The validated variables and arguments for rendering one role.
#[derive(Debug)]
pub struct Input {
    /// The template variables.
    pub variables: Map<String, Value>,
    /// The name of the role to render.
    pub role: String,
    /// The ID that identifies this deployment in the logs.
    pub deployment: String,
    /// The directory that contains the templates and render files.
    pub folder: PathBuf,
    /// The configuration directory, from `--config-dir`.
    pub config: PathBuf,
    /// The log directory, from `--log-dir`.
    pub logs: PathBuf,
    /// True with `--check-dir`, which reads only the given template directory.
    pub is_check: bool,
    /// True if commands are printed instead of run.
    pub dry_run: bool,
    /// True if the role is being removed from this node.
    pub removes: bool,
    /// True if the previous render of the role did not finish.
    pub unfinished: bool,
    /// The timeout for all commands of the role combined.
    pub limit: Duration,
}

impl Input {
    /// Reads the input that the command line specifies. Errors have exit code 3, 4 or 5.
    pub fn read(parsed: &Parsed<Opt>) -> Result<Input, Refusal> {
        let mut variables = variables(parsed)?;
        let check = parsed.last(Opt::Check);
        if check.is_some() {
            for (name, value) in [("deployment_id", "check"), ("verwalter_version", VERSION)] {
                variables.entry(name).or_insert_with(|| value.into());
            }
        }
        let role = text(&variables, "role")?;
        if !is_role_name(&role) {
            return refuse(
                exit::ARGUMENTS,
                format!(
                    "invalid role name {role:?}: use 1 to 200 bytes, no `/` or control characters, and do \
                 not start with a dot"
                ),
            );
        }
        let version = text(&variables, "verwalter_version")?;
        if version != VERSION {
            let hint = "restart the verwalter daemon to finish the upgrade";
            return refuse(
                exit::VERSION,
                format!("the variables are for verwalter {version}, but the renderer is {VERSION}; {hint}"),
            );
        }
        let config = PathBuf::from(parsed.last(Opt::Config).unwrap_or("/etc/verwalter"));
        let removes = parsed.has(Opt::Remove);
        let input = Input {
            deployment: text(&variables, "deployment_id")?,
            folder: check.map_or_else(
                || folder(&config, &variables, removes),
                |folder| Ok(folder.into()),
            )?,
            config,
            logs: parsed.last(Opt::Logs).unwrap_or("/var/log/verwalter").into(),
            is_check: check.is_some(),
            dry_run: check.is_some() || parsed.has(Opt::DryRun),
            limit: limit(parsed)?,
            role,
            removes,
            unfinished: parsed.has(Opt::Unfinished),
            variables: complete(variables, removes),
        };
        Ok(input)
    }
}

fn variables(parsed: &Parsed<Opt>) -> Result<Map<String, Value>, Refusal> {
    let text = match (parsed.last(Opt::Variables), parsed.positionals.first()) {
        (Some(file), _) => read(file)?,
        (None, Some(text)) => text.clone().into_bytes(),
        (None, None) => {
            return refuse(
                exit::ARGUMENTS,
                "no variables given; pass --vars-file FILE or a JSON object",
            )
        }
    };
    let mut variables = match json("variables", &text)? {
        Value::Object(variables) => variables,
        _ => return refuse(exit::ARGUMENTS, "the variables must be a JSON object"),
    };
    let schedule = match (parsed.last(Opt::ScheduleFile), parsed.last(Opt::Schedule)) {
        (Some(file), _) => Some(json(file, &read(file)?)?),
        (None, Some(text)) => Some(json("schedule", text.as_bytes())?),
        (None, None) => None,
    };
    if let Some(schedule) = schedule {
        variables.insert("full_schedule".into(), schedule);
    }
    variables.entry("full_schedule").or_insert(Value::Null);
    Ok(variables)
}

/// Reads a file or a pipe. The name `-` means standard input.
fn read(name: &str) -> Result<Vec<u8>, Refusal> {
    let mut text = Vec::new();
    let read = match name {
        "-" => io::stdin().lock().take(LARGEST).read_to_end(&mut text),
        name => File::open(name).and_then(|file| file.take(LARGEST).read_to_end(&mut text)),
    };
    match read {
        Ok(_) => Ok(text),
        Err(e) => refuse(exit::ARGUMENTS, format!("{name}: {e}")),
    }
}

fn json(name: &str, text: &[u8]) -> Result<Value, Refusal> {
    serde_json::from_slice(text).or_else(|e| refuse(exit::ARGUMENTS, format!("{name}: {e}")))
}

fn text(variables: &Map<String, Value>, name: &str) -> Result<String, Refusal> {
    match variables.get(name) {
        Some(Value::String(text)) => Ok(text.clone()),
        Some(_) => refuse(exit::ARGUMENTS, format!("variable {name} must be a string")),
        None => refuse(exit::ARGUMENTS, format!("variable {name} is missing")),
    }
}

fn folder(config: &Path, variables: &Map<String, Value>, removes: bool) -> Result<PathBuf, Refusal> {
    let template = variables.get("template").and_then(Value::as_str);
    match template.and_then(|template| plain_relative(Path::new(template))) {
        Some(folder) => {
            // A configuration that removes a role may also remove its template. Deploying a configuration
            // keeps the replaced templates in `.templates.former`.
            let [current, former] =
                ["templates", ".templates.former"].map(|dir| config.join(dir).join(&folder));
            let is_template_removed = removes && !current.exists() && former.is_dir();
            Ok(if is_template_removed { former } else { current })
        }
        None => {
            let hint =
                "the scheduler must set the variable `template` of the role to a directory under templates/";
            refuse(exit::NO_TEMPLATE, hint)
        }
    }
}

fn limit(parsed: &Parsed<Opt>) -> Result<Duration, Refusal> {
    let text = parsed.last(Opt::Limit);
    match text.map_or(Ok(LIMIT), str::parse) {
        Ok(seconds @ 1..=86_400) => Ok(Duration::from_secs(seconds)),
        _ => refuse(
            exit::ARGUMENTS,
            "--time-limit must be a number of seconds from 1 to 86400",
        ),
    }
}

/// Adds the `removed` variable. For a removed role, also empties every list and object except
/// `full_schedule`.
fn complete(mut variables: Map<String, Value>, removes: bool) -> Map<String, Value> {
    if removes {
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
