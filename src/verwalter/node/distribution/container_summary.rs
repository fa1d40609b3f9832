//! Summarizes the top image of a release, so that a plan can tell changed variables from changed files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use common::config::write::to_yaml;
use common::image::layout::{ImageBlockLayout, block_digest};
use common::lithos_config::container::{LithosContainerConfig, PRIVATE_CONTAINER_FILES_DIR};
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use serde_json::Value;
use sys::path::ConfinedRootDir;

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
        let is_container_file =
            |path: &Path| Path::new("/").join(path).parent() == Some(PRIVATE_CONTAINER_FILES_DIR.as_ref());
        let root = ConfinedRootDir::open(dir)?;
        let mut containers = BTreeMap::new();
        for entry in layout
            .entries
            .iter()
            .filter(|entry| is_container_file(&entry.path))
        {
            let summary = ContainerSummary::new(LithosContainerConfig::read(&root, &entry.path)?);
            let name = entry.path.file_stem().unwrap_or_default().to_string_lossy();
            containers.insert(name.into_owned(), summary.map_err(io::Error::other)?);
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
    /// A client compares its own digests with those of a node, so their inputs must not change between versions.
    fn new(mut file: LithosContainerConfig) -> Result<ContainerSummary, String> {
        let digest = |text: &str| block_digest(text.as_bytes())[..4].to_hex();
        let variables = std::mem::take(&mut file.environ)
            .into_iter()
            .map(|(name, value)| {
                let digest = digest(&format!("  {name}: {}", Value::from(value)));
                (name, digest)
            });
        Ok(ContainerSummary {
            variables: variables.collect(),
            settings: digest(&to_yaml(&file)?),
        })
    }

    pub fn changed_variables<'a>(&'a self, other: &'a ContainerSummary) -> BTreeSet<&'a str> {
        let names = self.variables.keys().chain(other.variables.keys());
        let changed = names.filter(|name| self.variables.get(*name) != other.variables.get(*name));
        changed.map(String::as_str).collect()
    }
}
