//! Finds the images that a Dockerfile refers to, so that the images of other services can replace them.

use std::collections::BTreeSet;

use crate::model::build::ComposeBuild;
use crate::variables::InterpolationContext;
use crate::variables::interpolate::interpolate_variables;
use crate::words;

/// Returns the names after `FROM` and `--from=` with their arguments expanded, except for the Dockerfile's own stages.
pub fn find(build: &ComposeBuild) -> BTreeSet<String> {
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
