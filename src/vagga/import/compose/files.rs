//! Converts the `secrets` and `configs` keys of a Compose service, which place individual files in its
//! container.

use std::path::Path;

use super::item::Item;
use super::volumes::{inside, mounted};
use crate::vagga::import::interpolate::Variables;
use crate::vagga::import::yaml::{Entry, Yaml};
use crate::vagga::import::Note;

/// Default directory for secrets in a container.
const SECRETS: &str = "/run/secrets";

/// The volumes and build steps that provide a service's secrets and configs.
#[derive(Debug, Default)]
pub struct Files {
    /// Volumes that are mounted while the service runs.
    pub volumes: Vec<Entry>,
    /// Build steps that write files into the service's container.
    pub steps: Vec<Yaml>,
}

/// The source of the content of a Compose secret or config.
enum Content {
    /// The path of a file in the project.
    File(String),
    Text(String),
}

/// Converts the `secrets` and `configs` of the service `item`. `config` is the whole Compose file, which has
/// their top-level definitions.
pub fn translate(whole: &Item, variables: &dyn Variables, item: &Item, notes: &mut Vec<Note>) -> Files {
    let mut files = Files::default();
    // Secrets with inline values go in a tmpfs, so that they are not stored in an image.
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

/// Returns the content source of a top-level secret or config. The error describes the problem and its fix.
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
