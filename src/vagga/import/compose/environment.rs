//! Converts the `environment` and `env_file` keys of a Compose service.

use super::tree::ComposeYamlNode;
use super::volumes::project_relative;
use crate::sys::path::ConfinedRootDir;
use crate::vagga::import::dotenv::{self, DotenvAssignment};
use crate::vagga::import::interpolate::InterpolationVariableLookup;
use crate::vagga::import::{read_project_file, ConfigImportWarning};
use crate::vagga::run::planning::environ_file;

/// Additional names of template files that users copy to `.env`.
const ENV_TEMPLATE_NAMES: [&str; 4] = ["env.example", "example.env", "sample.env", "env.sample"];

/// Environment variables in assignment order. A `None` value is taken from the caller's environment.
type EnvAssignmentList = Vec<(String, Option<String>)>;

/// Returns the path for the container's `environ-file` key, if any, and the environment variables of the
/// Compose service `item`.
///
/// If the service has a single `env_file` that vagga parses in the same way as Compose, the generated
/// configuration refers to that file. Otherwise the values are copied into the configuration.
pub fn translate(
    project: &ConfinedRootDir,
    variables: &dyn InterpolationVariableLookup,
    item: &ComposeYamlNode,
    notes: &mut Vec<ConfigImportWarning>,
) -> (Option<String>, EnvAssignmentList) {
    let mut environ = EnvAssignmentList::new();
    let files = item
        .get("env_file")
        .map(ComposeYamlNode::list)
        .unwrap_or_default();
    let mut referenced_file = None;
    for file in &files {
        let loaded = read_env_file(project, variables, file).unwrap_or_else(|reason| {
            notes.push(ConfigImportWarning::new(
                &file.location,
                format!("env_file: {reason}"),
            ));
            None
        });
        let Some((path, text, all)) = loaded else {
            continue;
        };
        if files.len() == 1 && parses_identically(&text, &all) {
            referenced_file = Some(format!("/work/{path}"));
            continue;
        }
        let text = format!(
            "env_file: the values from {path} were copied here; if you change that file, update them too"
        );
        notes.push(ConfigImportWarning::new(&file.location, text));
        for assignment in all {
            set(&mut environ, assignment.name, assignment.value);
        }
    }
    let mut missing = Vec::new();
    let environment = item.get("environment");
    for (name, value, _) in environment.map(ComposeYamlNode::pairs).unwrap_or_default() {
        let value = value.or_else(|| variables.get(&name).map(str::to_string));
        if value.is_none() {
            missing.push(name.clone());
        }
        set(&mut environ, name, value);
    }
    if let (Some(environment), Some(first)) = (environment, missing.first()) {
        let names = missing.join(", ");
        let text = format!(
            "environment: no value is set for {names}; to pass one from your shell, run `vagga -e \
             {first} up`"
        );
        notes.push(ConfigImportWarning::new(&environment.location, text));
    }
    (referenced_file, environ)
}

fn set(environ: &mut EnvAssignmentList, name: String, value: Option<String>) {
    environ.retain(|(existing, _)| *existing != name);
    environ.push((name, value));
}

/// Reads an `env_file` entry and returns its path, contents and assignments. Returns `None` if an optional
/// file is missing.
fn read_env_file(
    project: &ConfinedRootDir,
    variables: &dyn InterpolationVariableLookup,
    file: &ComposeYamlNode,
) -> Result<Option<(String, String, Vec<DotenvAssignment>)>, String> {
    let path = file.text().or_else(|| file.get_text("path")).unwrap_or_default();
    let relative = project_relative(path).ok_or_else(|| {
        format!("{path} is outside the project; copy the file into the project and use that path")
    })?;
    let relative = relative.to_string_lossy().into_owned();
    let Some(text) = read_project_file(project, &relative)? else {
        let is_optional = file.get_text("required") == Some("false");
        return if is_optional {
            Ok(None)
        } else {
            Err(format!(
                "{relative} does not exist; {}",
                missing_file_hint(project, &relative)
            ))
        };
    };
    let all =
        dotenv::parse(&text, variables).map_err(|(line, reason)| format!("{relative}:{line}: {reason}"))?;
    Ok(Some((relative, text, all)))
}

/// Returns a hint for the missing environment file `path`.
fn missing_file_hint(project: &ConfinedRootDir, path: &str) -> String {
    match find_template(project, path) {
        Some(example) => format!("run `cp {example} {path}`, remove vagga.yaml, and import again"),
        None => format!("create it, then set `environ-file: /work/{path}` on the container"),
    }
}

/// Finds a template, such as `.env.example`, that the user can copy to the missing file `path`.
pub fn find_template(project: &ConfinedRootDir, path: &str) -> Option<String> {
    let dir = path
        .rsplit_once('/')
        .map_or(String::new(), |(dir, _)| format!("{dir}/"));
    let suffixed = ["example", "sample", "dist", "template"].map(|suffix| format!("{path}.{suffix}"));
    let is_dotenv = path.rsplit('/').next() == Some(".env");
    let common_names = ENV_TEMPLATE_NAMES.iter().filter(|_| is_dotenv);
    let common_names = common_names.map(|name| format!("{dir}{name}"));
    let exists = |path: &String| read_project_file(project, path).is_ok_and(|text| text.is_some());
    suffixed.into_iter().chain(common_names).find(exists)
}

/// Returns `true` if vagga's `environ-file` parser gets the same assignments from `text` as Compose does.
fn parses_identically(text: &str, all: &[DotenvAssignment]) -> bool {
    let Ok(parsed) = environ_file::parse(text.as_bytes()) else {
        return false;
    };
    let mut expected: Vec<_> = all
        .iter()
        .filter_map(|a| Some((a.name.clone().into(), a.value.clone()?.into())))
        .collect();
    expected.sort();
    expected.dedup_by(|a, b| a.0 == b.0);
    expected == parsed.into_iter().collect::<Vec<_>>() && all.iter().all(|a| a.value.is_some())
}
