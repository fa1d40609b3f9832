//! Presents a translation to vagga's schema validation, with the locations of the Compose file.

use std::collections::BTreeMap;

use common::config::YamlDocument;
use common::config::node::{LocatedYamlNode, YamlNodeContent};
use common::config::source::{ConfigSourceLocation, ConfigSourceMap, ConfigSourceText, FILE_START};
use vagga_base::yaml::{GeneratedYamlMappingEntry as Entry, GeneratedYamlValue as Value};

use super::ComposeTranslation;
use super::containers::IMAGE_SUFFIX;
use crate::ComposeProject;

/// The Compose key from which each part of a generated service comes, where the names differ.
const COMPOSE_KEYS: [(&str, &str); 12] = [
    ("after", "depends_on"),
    ("after-start", "depends_on"),
    ("environ", "environment"),
    ("hosts", "extra_hosts"),
    ("max-restarts", "restart"),
    ("public-ports", "ports"),
    ("restart-with", "depends_on"),
    ("size", "shm_size"),
    ("stop-signal", "stop_signal"),
    ("stop-timeout", "stop_grace_period"),
    ("watch", "develop"),
    ("work-dir", "working_dir"),
];

impl ComposeTranslation {
    /// Returns the translation of `project` as a parsed `vagga.yaml`.
    pub fn to_document(&self, project: &ComposeProject) -> YamlDocument {
        let mut builder = DocumentBuilder {
            project,
            sources: ConfigSourceMap::default(),
            indices: BTreeMap::new(),
        };
        builder.source_index(project.files.first().map_or("", String::as_str));
        let commands = Entry::new("commands", Value::Map(vec![self.stack.clone()]));
        let root = LocatedYamlNode {
            location: FILE_START,
            tag: None,
            content: builder.mapping(&[self.containers.clone(), commands], &[], FILE_START),
        };
        YamlDocument::from_node(root, builder.sources)
    }
}

struct DocumentBuilder<'a> {
    project: &'a ComposeProject,
    sources: ConfigSourceMap,
    /// The index of each file in `sources`.
    indices: BTreeMap<&'a str, usize>,
}

impl<'a> DocumentBuilder<'a> {
    fn node(&mut self, value: &Value, path: &[&str], location: ConfigSourceLocation) -> LocatedYamlNode {
        let content = match value {
            Value::Tagged(tag, inner) => {
                return LocatedYamlNode {
                    tag: Some(tag.to_string()),
                    ..self.node(inner, path, location)
                };
            }
            Value::Text(text) => YamlNodeContent::Text {
                text: text.clone(),
                quoted: true,
            },
            Value::Plain(text) => YamlNodeContent::Text {
                text: text.clone(),
                quoted: false,
            },
            Value::List(items) => {
                YamlNodeContent::List(items.iter().map(|item| self.node(item, path, location)).collect())
            }
            Value::Map(entries) => self.mapping(entries, path, location),
            // Only the exported groups have an alias.
            Value::Alias(_) => YamlNodeContent::Map(Vec::new()),
        };
        LocatedYamlNode {
            location,
            tag: None,
            content,
        }
    }

    fn mapping(
        &mut self,
        entries: &[Entry],
        parent: &[&str],
        parent_location: ConfigSourceLocation,
    ) -> YamlNodeContent {
        let mut nodes = Vec::new();
        for entry in entries {
            let path = [parent, &[&entry.key]].concat();
            let location = self.locate(&path).unwrap_or(parent_location);
            let node = self.node(&entry.value, &path, location);
            nodes.push((entry.key.clone(), node));
        }
        YamlNodeContent::Map(nodes)
    }

    /// Returns the line of the Compose file from which the value at `path` comes.
    fn locate(&mut self, path: &[&str]) -> Option<ConfigSourceLocation> {
        let services = &self.project.services;
        let location: &'a str = match path {
            ["containers", name] => {
                let service = services
                    .get(*name)
                    .or_else(|| services.get(name.strip_suffix(IMAGE_SUFFIX)?))?;
                service.key_location("build").or(service.key_location("image"))?
            }
            ["commands", _, "children", name] => &services.get(*name)?.location,
            ["commands", _, "children", name, key]
            | ["commands", _, "children", name, "network" | "run", key]
            | ["commands", _, "children", name, "volumes", _, key] => {
                let renamed = COMPOSE_KEYS.iter().find(|(generated, _)| generated == key);
                services
                    .get(*name)?
                    .key_location(renamed.map_or(key, |(_, original)| original))?
            }
            _ => return None,
        };
        let (file, line) = location.rsplit_once(':')?;
        Some(ConfigSourceLocation {
            source: self.source_index(file),
            line: line.parse().ok()?,
            column: 1,
        })
    }

    /// The sources have no text, because an excerpt would point at a column that the translation does not know.
    fn source_index(&mut self, file: &'a str) -> usize {
        let source = || ConfigSourceText {
            name: file.into(),
            base: None,
            text: String::new(),
            shifts: Vec::new(),
            checkpoints: Default::default(),
        };
        *self
            .indices
            .entry(file)
            .or_insert_with(|| self.sources.add(source()))
    }
}
