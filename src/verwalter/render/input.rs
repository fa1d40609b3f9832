//! What is to be rendered: variables and arguments, checked.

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

/// Largest variables with the whole schedule, bytes.
const LARGEST: u64 = 256 << 20;
/// Seconds for all commands together.
const LIMIT: u64 = 180;

/// What is to be rendered.
#[derive(Debug)]
pub struct Input {
    /// Variables of the templates.
    pub variables: Map<String, Value>,
    /// The role.
    pub role: String,
    /// Of the pass, as in the logs.
    pub deployment: String,
    /// Folder with templates and render files.
    pub folder: PathBuf,
    /// `--config-dir`
    pub config: PathBuf,
    /// `--log-dir`
    pub logs: PathBuf,
    /// `--check-dir`: nothing but that folder is looked at.
    pub is_check: bool,
    /// Nothing is run.
    pub dry_run: bool,
    /// The role is gone from this machine.
    pub removes: bool,
    /// The last rendering of the role did not finish.
    pub unfinished: bool,
    /// For all commands together.
    pub limit: Duration,
}

impl Input {
    /// Reads what the command line names. Errors: exit codes 3, 4 and 5.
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

/// A file or a pipe; `-` is standard input.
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
            // The configuration that removes a role may also remove its template. Deployment keeps the replaced directory.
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

/// Adds what templates can rely on. Of a role that is gone everything that could be looped over is empty, but
/// for the schedule.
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
