//! Locates and merges Compose files, and converts them to vagga containers and a `!Supervise` group.

mod containers;
mod environment;
mod extends;
mod files;
mod healthcheck;
mod item;
mod keys;
mod load;
mod paths;
mod ports;
mod service;
mod volumes;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;

use crate::sys::path::Root;
use crate::vagga::import::interpolate::Variables;
use crate::vagga::import::yaml::{document, Entry, Yaml};
use crate::vagga::import::{Note, Written};

use containers::Containers;
use extends::ServiceFile;
use item::{Filler, Item};
use load::{Environment, Taken};
use service::{Scope, Service};

/// File names that Compose looks for, in order of preference.
pub const NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];

/// Name of the generated command that runs all services.
const UP: &str = "up";

/// Returns `name`, followed by its `.override` file if one exists. Compose merges that file automatically.
pub fn with_override(dir: &Path, name: &str) -> Vec<String> {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let others = ["yml", "yaml"].map(|end| format!("{stem}.override.{end}"));
    let other = others.into_iter().find(|name| dir.join(name).is_file());
    std::iter::once(name.to_string()).chain(other).collect()
}

/// Returns the files that Compose loads by default: the `COMPOSE_FILE` list from `.env`, or else `name` and
/// its override file.
pub fn usual(project: &Root, dir: &Path, name: &str) -> Result<Vec<String>, String> {
    let environment = Environment::open(project, "", &mut Vec::new())?;
    let separator = environment.get("COMPOSE_PATH_SEPARATOR").unwrap_or(":");
    let named = environment.list("COMPOSE_FILE", separator);
    Ok(match named.is_empty() {
        true => with_override(dir, name),
        false => named,
    })
}

/// Generates a `vagga.yaml` from Compose `files`. Later files override earlier ones.
///
/// Errors are one line and include the source location.
pub fn translate(project: &Root, files: &[String]) -> Result<Written, String> {
    let first = files
        .first()
        .map(String::as_str)
        .ok_or("no Compose file was specified; run `vagga _import FILE`")?;
    let dir = load::dir_of(first);
    let mut notes = Vec::new();
    let variables = Environment::open(project, dir, &mut notes)?;
    let mut filler = Filler {
        variables: &variables,
        used: Vec::new(),
        notes,
    };
    let mut whole = load::load(project, first, dir, &mut filler, 0)?;
    for file in files.iter().skip(1) {
        whole.lay("", load::load(project, file, dir, &mut filler, 0)?);
    }
    let services = whole.get("services").filter(|s| !s.entries().is_empty());
    let services = services.ok_or_else(|| {
        format!(
            "{first}: no `services` are defined; list the services under a top-level `services` key \
             (Compose file format version 1, which lacks that key, is not supported)"
        )
    })?;
    let taken = Taken {
        from: &variables,
        names: RefCell::new(filler.used),
    };
    let mut scope = Scope {
        project,
        whole: &whole,
        variables: &taken,
        active: variables.list("COMPOSE_PROFILES", ","),
        completed: service::completed(services),
        taken: BTreeSet::new(),
        containers: Containers::new(project, &taken, services),
    };
    let merged = Rc::new(ServiceFile {
        path: String::new(),
        dir: dir.into(),
        services: services.clone(),
    });
    let mut all = Vec::new();
    for (number, (name, item)) in services.entries().iter().enumerate() {
        let item = extends::resolve(&merged, item, &mut |_| Ok(None), variables.budget())?;
        all.push(scope.service(name, &item, number));
    }
    let gone: Vec<String> = all
        .iter()
        .filter(|s| s.left_out)
        .map(|s| s.name.clone())
        .collect();
    if let (true, Some(note)) = (gone.len() == all.len(), all.iter().find_map(|s| s.notes.last())) {
        return Err(format!("no service can be imported: {}", note.line()));
    }
    all.iter_mut().for_each(|service| service.forget(&gone));
    forget_repeated(&mut all);
    let mut notes = filler.notes;
    notes.extend(top_notes(&whole));
    let mut used = taken.names.take();
    used.retain(|name| name != load::DIRECTORY);
    let place = load::join(dir, ".env").unwrap_or_default();
    let example = environment::example(project, &place).filter(|_| variables.is_empty());
    let mut written = written(files, &scope, all, &used, &notes);
    written.notes.extend(example.map(|example| {
        format!(
            "{place} does not exist, but {example} does. To use it, run `cp {example} {place}`, remove \
             vagga.yaml, and import again."
        )
    }));
    Ok(written)
}

/// Removes duplicate warnings, which occur when several services share a source line.
fn forget_repeated(services: &mut [Service]) {
    let mut known = BTreeSet::new();
    for service in services.iter_mut().filter(|service| !service.left_out) {
        service.notes.retain(|note| known.insert(note.line()));
    }
}

fn written(
    files: &[String],
    scope: &Scope,
    services: Vec<Service>,
    used: &[String],
    notes: &[Note],
) -> Written {
    let names = files.join(" and ");
    let (left_out, services): (Vec<Service>, Vec<Service>) = services.into_iter().partition(|s| s.left_out);
    let count = notes.len() + services.iter().map(|s| s.notes.len()).sum::<usize>();
    let commands = commands(&names, services);
    let first = commands.first().map_or(UP, |command| command.key.as_str());
    let first = format!("vagga {first}");
    let mut header = vec![
        format!("Generated from {names} by `vagga _import`. You can edit this file freely."),
        format!("`{first}` runs all services. Changes to the source files take effect immediately."),
    ];
    let mut told = Vec::new();
    if !used.is_empty() {
        let text = format!("These values were copied from .env: {}.", used.join(", "));
        told.push(format!("{text} Do not publish vagga.yaml if they are secrets."));
        header.push(text);
    }
    header.extend(notes.iter().map(Note::line));
    for service in &left_out {
        header.push(format!("The service {} was not imported:", service.name));
        header.extend(service.notes.iter().map(|note| format!("  {}", note.line())));
    }
    if count > 0 {
        told.push(format!(
            "Found {count} {} from {names}; see the comments in vagga.yaml.",
            if count == 1 { "difference" } else { "differences" }
        ));
    }
    for service in &left_out {
        let why = service.notes.last().map(Note::line).unwrap_or_default();
        told.push(format!("The service {} was not imported: {why}", service.name));
    }
    let mut containers = Entry::new("containers", Yaml::Map(scope.containers.entries()));
    containers.comments = header;
    Written {
        text: document(&[containers, Entry::new("commands", Yaml::Map(commands))]),
        notes: told,
        first,
        short_name: scope.containers.short_name(),
    }
}

/// Returns a warning for each unknown top-level key.
fn top_notes(whole: &Item) -> Vec<Note> {
    let known = [
        "services", "volumes", "networks", "secrets", "configs", "version", "name", "include",
    ];
    let strange = whole
        .entries()
        .iter()
        .filter(|(key, _)| !known.contains(&key.as_str()) && !key.starts_with("x-"));
    strange
        .map(|(key, item)| Note::new(&item.at, format!("{key}: unknown top-level key, ignored")))
        .collect()
}

/// Generates the `up` command and one `up-PROFILE` command per profile. Each profile command also runs the
/// services of `up`.
fn commands(files: &str, services: Vec<Service>) -> Vec<Entry> {
    let profiles: BTreeSet<String> = services.iter().flat_map(|s| s.profiles.clone()).collect();
    let grace = services.iter().filter_map(|s| s.grace).max();
    let group = |name: &str, about: String, children: Entry| {
        let mut keys = vec![
            Entry::new("description", Yaml::text(about)),
            // As in Compose, the other services keep running when one exits successfully.
            Entry::new("mode", Yaml::text("wait-all-successful")),
        ];
        if let Some(grace) = grace {
            keys.push(Entry::new(
                "kill-unresponsive-after",
                Yaml::text(grace.to_string()),
            ));
        }
        keys.push(children);
        Entry::new(name, Yaml::tagged("Supervise", Yaml::Map(keys)))
    };
    let usual: Vec<Entry> = services
        .iter()
        .filter(|s| s.profiles.is_empty())
        .map(Service::entry)
        .collect();
    let mut all = Vec::new();
    let mut merged = None;
    if !usual.is_empty() {
        let mut children = Entry::new("children", Yaml::Map(usual));
        if !profiles.is_empty() {
            children.anchor = Some("services".into());
            merged = Some(Entry::new("<<", Yaml::Alias("services")));
        }
        all.push(group(UP, format!("Run the services of {files}"), children));
    }
    for profile in profiles {
        let own = services
            .iter()
            .filter(|s| s.profiles.contains(&profile))
            .map(Service::entry);
        let children = Yaml::Map(merged.iter().cloned().chain(own).collect());
        let about = match merged {
            Some(_) => format!("Also run the services of the profile {profile}"),
            None => format!("Run the profile {profile} of {files}"),
        };
        let children = Entry::new("children", children);
        all.push(group(&format!("{UP}-{profile}"), about, children));
    }
    all
}
