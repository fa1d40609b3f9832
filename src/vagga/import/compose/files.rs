//! `secrets` and `configs` of a service: single files at their places.

use std::path::Path;

use super::item::Item;
use super::volumes::{inside, mounted};
use crate::vagga::import::interpolate::Variables;
use crate::vagga::import::yaml::{Entry, Yaml};
use crate::vagga::import::Note;

/// Where secrets are unless they say otherwise.
const SECRETS: &str = "/run/secrets";

/// What the files become.
#[derive(Debug, Default)]
pub struct Files {
    /// Mounted while the service runs.
    pub volumes: Vec<Entry>,
    /// Written when its container is built.
    pub steps: Vec<Yaml>,
}

/// Where the content of a file comes from.
enum Content {
    /// A path of the project.
    File(String),
    Text(String),
}

/// Translates both keys; `whole` says what is behind the names.
pub fn translate(whole: &Item, variables: &dyn Variables, item: &Item, notes: &mut Vec<Note>) -> Files {
    let mut files = Files::default();
    // Secrets whose text is known are in memory, not in an image.
    let mut in_memory: Vec<(String, String)> = Vec::new();
    for (kind, dir) in [("secrets", SECRETS), ("configs", "/")] {
        for wanted in item.get(kind).map(Item::list).unwrap_or_default() {
            let name = wanted.text().or_else(|| wanted.text_of("source"));
            let name = name.unwrap_or_default();
            let known = whole.get(kind).and_then(|all| all.get(name));
            let content = match content(known, variables) {
                Ok(content) => content,
                Err(why) => {
                    notes.push(Note::new(&wanted.at, format!("{kind}: {name} {why}")));
                    continue;
                }
            };
            let target = Path::new(dir).join(wanted.text_of("target").unwrap_or(name));
            let below = target
                .strip_prefix(SECRETS)
                .map(|rest| rest.to_string_lossy().into_owned());
            let target = target.to_string_lossy().into_owned();
            match (content, below) {
                (Content::File(source), below) => {
                    in_memory.extend(below.ok().map(|name| (name, String::new())));
                    let value = Yaml::tagged("BindRO", Yaml::text(source));
                    files.volumes.push(Entry::new(target, value));
                }
                (Content::Text(text), Ok(name)) => in_memory.push((name, text)),
                (Content::Text(text), Err(_)) => {
                    files
                        .steps
                        .push(Yaml::tagged("Text", Yaml::pairs([(target, text)])));
                }
            }
        }
    }
    if in_memory.iter().any(|(_, text)| !text.is_empty()) {
        let content = Yaml::Map(vec![Entry::new("files", Yaml::pairs(in_memory))]);
        files
            .volumes
            .insert(0, Entry::new(SECRETS, Yaml::tagged("Tmpfs", content)));
    }
    files
}

/// Errors: what is wrong with it, and what to do.
fn content(known: Option<&Item>, variables: &dyn Variables) -> Result<Content, String> {
    let Some(known) = known else {
        return Err(
            "is not defined at the top level of the Compose file; define it there, or remove it from the \
             service"
                .into(),
        );
    };
    if let Some(name) = known.text_of("environment") {
        let value = variables.get(name).map(|value| Content::Text(value.into()));
        return value
            .ok_or_else(|| format!("comes from the environment variable {name}, which is not set in .env"));
    }
    if let Some(text) = known.text_of("content") {
        return Ok(Content::Text(text.into()));
    }
    let file = known.text_of("file").and_then(inside);
    let file = file.map(|file| Content::File(mounted(&file)));
    file.ok_or_else(|| "is not a file in the project; create one and mount it in `volumes`".into())
}
