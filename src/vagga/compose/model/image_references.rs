//! Finds the images that a Dockerfile refers to, so that the images of other services can replace them.

use std::collections::BTreeSet;

use super::build::{ComposeBuild, is_same_image};
use super::{ComposeProject, ComposeService};
use crate::variables::InterpolationContext;
use crate::variables::interpolate::interpolate_variables;
use crate::words;

impl ComposeProject {
    /// Returns the images that `build` takes from other services, each with its service. A service is found through
    /// `additional_contexts`, or by its `image` name.
    pub fn base_images(&self, build: &ComposeBuild) -> Vec<(String, &ComposeService)> {
        let references = find(build);
        let spellings = |image: &str| {
            BTreeSet::from_iter(
                references
                    .iter()
                    .filter(|name| is_same_image(name, image))
                    .cloned(),
            )
        };
        let mut images = Vec::new();
        for (name, service) in &build.service_contexts {
            if let Some(service) = self.services.get(service) {
                let mut names = spellings(name);
                names.insert(name.clone());
                images.extend(names.into_iter().map(|name| (name, service.as_ref())));
            }
        }
        for service in self.services_in_order() {
            if service
                .build
                .iter()
                .any(|other| other.is_used && !other.is_same_as(build))
            {
                let names = spellings(service.image.as_deref().unwrap_or_default());
                images.extend(names.into_iter().map(|name| (name, service)));
            }
        }
        images
    }
}

/// Returns the names after `FROM` and `--from=` with their arguments expanded, except for the Dockerfile's own stages.
fn find(build: &ComposeBuild) -> BTreeSet<String> {
    let text = build.dockerfile_text.as_deref().unwrap_or_default();
    let context = InterpolationContext::default();
    let mut arguments = context.scope();
    arguments.overrides.extend(build.args.clone());
    let (mut images, mut stages) = (BTreeSet::new(), BTreeSet::new());
    let mut has_seen_from = false;
    for line in text.replace("\r\n", "\n").replace("\\\n", "").lines() {
        let mut fields = line.split_whitespace();
        let keyword = fields.next().unwrap_or_default().to_ascii_uppercase();
        let name = match keyword.as_str() {
            "ARG" if !has_seen_from => {
                let declared = words::split(line).unwrap_or_default();
                for (name, default) in declared.iter().filter_map(|word| word.split_once('=')) {
                    let value = interpolate_variables(default, &arguments)
                        .unwrap_or_default()
                        .text;
                    arguments.defaults.insert(name.into(), value);
                }
                continue;
            }
            "FROM" => fields.find(|word| !word.starts_with("--")),
            _ => fields.find_map(|word| word.strip_prefix("--from=")),
        };
        let expanded = name.and_then(|name| interpolate_variables(name.trim_matches('"'), &arguments).ok());
        images.extend(
            expanded
                .map(|name| name.text)
                .filter(|name| !stages.contains(name)),
        );
        if keyword == "FROM" {
            has_seen_from = true;
            stages.extend(fields.nth(1).map(String::from));
        }
    }
    images
}
