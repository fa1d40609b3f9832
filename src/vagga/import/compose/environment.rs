//! Converts the `environment` and `env_file` keys of a Compose service.

use super::item::Item;
use super::volumes::inside;
use crate::sys::path::Root;
use crate::vagga::import::dotenv::{self, Assignment};
use crate::vagga::import::interpolate::Variables;
use crate::vagga::import::{read, Note};
use crate::vagga::run::decide::environ_file;

/// Additional names of template files that users copy to `.env`.
const EXAMPLES: [&str; 4] = ["env.example", "example.env", "sample.env", "env.sample"];

/// Environment variables in assignment order. A `None` value is taken from the caller's environment.
type Pairs = Vec<(String, Option<String>)>;

/// Returns the `environ-file` path, if any, and the environment variables of the service `item`.
///
/// A single `env_file` is referenced directly if vagga parses it the same way as Compose. Otherwise, its
/// values are copied into the configuration.
pub fn translate(
    project: &Root,
    variables: &dyn Variables,
    item: &Item,
    notes: &mut Vec<Note>,
) -> (Option<String>, Pairs) {
    let mut environ = Pairs::new();
    let files = item.get("env_file").map(Item::list).unwrap_or_default();
    let mut kept = None;
    for file in &files {
        let found = assignments(project, variables, file).unwrap_or_else(|why| {
            notes.push(Note::new(&file.at, format!("env_file: {why}")));
            None
        });
        let Some((path, text, all)) = found else {
            continue;
        };
        if files.len() == 1 && is_read_alike(&text, &all) {
            kept = Some(format!("/work/{path}"));
            continue;
        }
        let text = format!(
            "env_file: the values from {path} were copied here; if you change that file, update them too"
        );
        notes.push(Note::new(&file.at, text));
        for one in all {
            set(&mut environ, one.name, one.value);
        }
    }
    let mut missing = Vec::new();
    let own = item.get("environment");
    for (name, value, _) in own.map(Item::pairs).unwrap_or_default() {
        let value = value.or_else(|| variables.get(&name).map(str::to_string));
        if value.is_none() {
            missing.push(name.clone());
        }
        set(&mut environ, name, value);
    }
    if let (Some(own), Some(first)) = (own, missing.first()) {
        let names = missing.join(", ");
        let text = format!(
            "environment: no value is set for {names}; to pass one from your shell, run `vagga -e \
             {first} up`"
        );
        notes.push(Note::new(&own.at, text));
    }
    (kept, environ)
}

fn set(environ: &mut Pairs, name: String, value: Option<String>) {
    environ.retain(|(known, _)| *known != name);
    environ.push((name, value));
}

/// Reads an `env_file` entry and returns its path, contents and assignments. Returns `None` if an optional
/// file is missing.
fn assignments(
    project: &Root,
    variables: &dyn Variables,
    file: &Item,
) -> Result<Option<(String, String, Vec<Assignment>)>, String> {
    let path = file.text().or_else(|| file.text_of("path")).unwrap_or_default();
    let inner = inside(path).ok_or_else(|| {
        format!("{path} is outside the project; copy the file into the project and use that path")
    })?;
    let inner = inner.to_string_lossy().into_owned();
    let Some(text) = read(project, &inner)? else {
        let is_optional = file.text_of("required") == Some("false");
        return match is_optional {
            true => Ok(None),
            false => Err(format!("{inner} does not exist; {}", remedy(project, &inner))),
        };
    };
    let all = dotenv::parse(&text, variables).map_err(|(line, why)| format!("{inner}:{line}: {why}"))?;
    Ok(Some((inner, text, all)))
}

/// Returns a hint for the missing environment file `path`.
fn remedy(project: &Root, path: &str) -> String {
    match example(project, path) {
        Some(example) => format!("run `cp {example} {path}`, remove vagga.yaml, and import again"),
        None => format!("create it, then set `environ-file: /work/{path}` on the container"),
    }
}

/// Finds a template, such as `.env.example`, that the user can copy to the missing file `path`.
pub fn example(project: &Root, path: &str) -> Option<String> {
    let dir = path
        .rsplit_once('/')
        .map_or(String::new(), |(dir, _)| format!("{dir}/"));
    let own = ["example", "sample", "dist", "template"].map(|end| format!("{path}.{end}"));
    let is_usual = path.rsplit('/').next() == Some(".env");
    let usual = EXAMPLES.iter().filter(|_| is_usual);
    let usual = usual.map(|name| format!("{dir}{name}"));
    let is_there = |path: &String| read(project, path).is_ok_and(|text| text.is_some());
    own.into_iter().chain(usual).find(is_there)
}

/// Returns `true` if vagga's `environ-file` parser gets the same assignments from `text` as Compose does.
fn is_read_alike(text: &str, all: &[Assignment]) -> bool {
    let Ok(parsed) = environ_file::parse(text.as_bytes()) else {
        return false;
    };
    let mut ours: Vec<_> = all
        .iter()
        .filter_map(|a| Some((a.name.clone().into(), a.value.clone()?.into())))
        .collect();
    ours.sort();
    ours.dedup_by(|a, b| a.0 == b.0);
    ours == parsed.into_iter().collect::<Vec<_>>() && all.iter().all(|a| a.value.is_some())
}
