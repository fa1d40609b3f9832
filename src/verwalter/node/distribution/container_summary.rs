//! Summarizes the top image of a release, so that a plan can tell changed variables from changed files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::Path;

use common::image::layout::{ImageBlockLayout, block_digest};
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use sys::path::ConfinedRootDir;

const CONTAINER_FILES_DIR: &str = ".lithos/config";
const MAX_CONTAINER_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageSummary {
    /// The content digest without the container files. It covers the name of the base image.
    pub files: String,
    pub containers: BTreeMap<String, ContainerSummary>,
}

/// Has only digests, because a container file can contain passwords.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSummary {
    pub variables: BTreeMap<String, String>,
    /// Covers everything except the variables.
    pub settings: String,
}

impl ImageSummary {
    /// `layout` describes the image in the directory `dir`.
    pub fn read(dir: &Path, layout: &ImageBlockLayout) -> io::Result<ImageSummary> {
        let is_container_file = |path: &Path| path.parent() == Some(Path::new(CONTAINER_FILES_DIR));
        let (root, mut containers) = (ConfinedRootDir::open(dir)?, BTreeMap::new());
        for entry in layout
            .entries
            .iter()
            .filter(|entry| is_container_file(&entry.path))
        {
            let text = io::read_to_string(root.open_read(&entry.path)?.take(MAX_CONTAINER_FILE_BYTES))?;
            let name = entry.path.file_stem().unwrap_or_default().to_string_lossy();
            containers.insert(name.into_owned(), ContainerSummary::parse(&text));
        }
        let mut others = layout.clone();
        others.entries.retain(|entry| !is_container_file(&entry.path));
        Ok(ImageSummary {
            files: others.content_digest(),
            containers,
        })
    }
}

impl ContainerSummary {
    /// Reads the container file of `process` from the image in the directory `dir`.
    pub fn read(dir: &Path, process: &str) -> io::Result<ContainerSummary> {
        let file = ConfinedRootDir::open(dir)?.open_read(format!("{CONTAINER_FILES_DIR}/{process}.yaml"))?;
        Ok(Self::parse(&io::read_to_string(
            file.take(MAX_CONTAINER_FILE_BYTES),
        )?))
    }

    /// vagga writes one variable per line. In a file with another layout, the variables count as settings.
    pub fn parse(text: &str) -> ContainerSummary {
        let digest = |text: &str| block_digest(text.as_bytes())[..4].to_hex();
        let (mut variables, mut settings, mut is_environ) = (BTreeMap::new(), String::new(), false);
        for line in text.lines() {
            if !line.starts_with(' ') {
                is_environ = line == "environ:";
            }
            match line.split_once(": ") {
                Some((name, _)) if is_environ => {
                    variables.insert(name.trim_matches([' ', '"']).into(), digest(line));
                }
                _ if line == "environ:" => {}
                _ => settings.extend([line, "\n"]),
            }
        }
        ContainerSummary {
            variables,
            settings: digest(&settings),
        }
    }

    pub fn changed_variables<'a>(&'a self, other: &'a ContainerSummary) -> BTreeSet<&'a str> {
        let names = self.variables.keys().chain(other.variables.keys());
        let changed = names.filter(|name| self.variables.get(*name) != other.variables.get(*name));
        changed.map(String::as_str).collect()
    }
}
