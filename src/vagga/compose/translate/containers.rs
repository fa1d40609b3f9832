//! Converts the `image` and `build` keys of Compose services into vagga containers. Services with identical
//! definitions share a container.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use sys::path::ConfinedRootDir;
use vagga_base::image_name::{RegistryImageRef, DOCKER_HUB};
use vagga_base::yaml::{GeneratedYamlMappingEntry, GeneratedYamlValue};

use super::secrets::build_secrets;
use super::volumes::project_relative;
use crate::load::paths::DEFAULT_CONTEXT_KEY;
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::variables::InterpolationScope;
use crate::{auto_clean, read_project_file, ConfigImportWarning};

/// A generated container definition, shared by one or more services.
#[derive(Debug, Clone, PartialEq)]
struct GeneratedComposeContainer {
    name: String,
    keys: Vec<GeneratedYamlMappingEntry>,
}

/// Collects the containers that are generated for Compose services.
pub struct ComposeContainerSet<'a> {
    project: &'a ConfinedRootDir,
    variables: &'a InterpolationScope<'a>,
    services: &'a ComposeYamlNode,
    secrets: Option<&'a ComposeYamlNode>,
    containers: Vec<GeneratedComposeContainer>,
    /// Services whose containers are being generated. Prevents infinite recursion when builds depend on each
    /// other.
    in_progress: Vec<String>,
}

impl<'a> ComposeContainerSet<'a> {
    /// Creates an empty set.
    pub fn new(
        project: &'a ConfinedRootDir,
        variables: &'a InterpolationScope<'a>,
        services: &'a ComposeYamlNode,
        secrets: Option<&'a ComposeYamlNode>,
    ) -> ComposeContainerSet<'a> {
        ComposeContainerSet {
            project,
            variables,
            services,
            secrets,
            containers: Vec::new(),
            in_progress: Vec::new(),
        }
    }

    /// Returns the entries for the `containers` section of the generated `vagga.yaml`.
    pub fn entries(&self) -> Vec<GeneratedYamlMappingEntry> {
        let entry = |container: &GeneratedComposeContainer| {
            GeneratedYamlMappingEntry::new(&container.name, GeneratedYamlValue::Map(container.keys.clone()))
        };
        self.containers.iter().map(entry).collect()
    }

    /// Adds a container for the service `item` and returns its name. Reuses an identical container if one
    /// exists.
    ///
    /// `file` is the value for the container's `environ-file` key. `extra_steps` are build steps that run
    /// after the base image is set up. Returns `None` if the service's image cannot be converted.
    pub fn add(
        &mut self,
        name: &str,
        item: &ComposeYamlNode,
        (file, extra_steps): (Option<String>, Vec<GeneratedYamlValue>),
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Option<String> {
        let step = self.base_step(item, notes)?;
        let steps = std::iter::once(step).chain(extra_steps).collect();
        let mut keys = vec![GeneratedYamlMappingEntry::new(
            "setup",
            GeneratedYamlValue::List(steps),
        )];
        keys.extend(
            file.map(|file| GeneratedYamlMappingEntry::new("environ-file", GeneratedYamlValue::text(file))),
        );
        keys.push(auto_clean());
        if let Some(existing) = self.containers.iter().find(|container| container.keys == keys) {
            return Some(existing.name.clone());
        }
        let name = name.to_string();
        self.containers.push(GeneratedComposeContainer {
            name: name.clone(),
            keys,
        });
        Some(name)
    }

    fn base_step(
        &mut self,
        item: &ComposeYamlNode,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Option<GeneratedYamlValue> {
        if let Some(build) = self.effective_build(item) {
            return self.dockerfile_step(build, notes);
        }
        let Some(image) = item.get_text("image") else {
            let (at, text) = match item.get("extends") {
                Some(extends) => (
                    &extends.location,
                    "extends: the file or service does not exist in this project; correct `extends`",
                ),
                None => (
                    &item.location,
                    "the service has neither `image` nor `build`; add one of them",
                ),
            };
            notes.push(ConfigImportWarning::new(at, text));
            return None;
        };
        // If another Compose service builds an image with the name that this service uses, reuse that
        // service's build.
        let built = self.services.entries().iter().find_map(|(_, other)| {
            other
                .get_text("image")
                .filter(|name| is_same_image(name, image))?;
            self.effective_build(other)
        });
        if let Some(build) = built {
            return self.dockerfile_step(build, notes);
        }
        if let Some(build) = build_key(item) {
            let text = format!(
                "build: the context {} is not in this project, so the image {image} is pulled instead; to build it, \
                 use a project directory that contains the context",
                build_context(build)
            );
            notes.push(ConfigImportWarning::new(&build.location, text));
        }
        let step = match item.get_text("platform") {
            Some(platform) => GeneratedYamlValue::pairs([
                ("image".into(), image.into()),
                ("platform".into(), platform.into()),
            ]),
            None => GeneratedYamlValue::text(image),
        };
        Some(GeneratedYamlValue::tagged("FromImage", step))
    }

    /// Returns the `build` of a service, unless its context is unavailable and its `image` may be pulled instead.
    fn effective_build<'b>(&self, item: &'b ComposeYamlNode) -> Option<&'b ComposeYamlNode> {
        let may_pull = item.get_text("image").is_some()
            && !matches!(item.get_text("pull_policy"), Some("build" | "never"));
        let exists = |dir: PathBuf| self.project.exists(Path::new(".").join(dir));
        build_key(item)
            .filter(|build| !may_pull || project_relative(build_context(build)).is_some_and(exists))
    }

    fn dockerfile_step(
        &mut self,
        dockerfile_step: &ComposeYamlNode,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Option<GeneratedYamlValue> {
        let note = |notes: &mut Vec<ConfigImportWarning>, location: &str, text: String| {
            notes.push(ConfigImportWarning::new(location, format!("build: {text}")));
        };
        let (dir, path) = match self.build_paths(dockerfile_step) {
            Ok(found) => found,
            Err(reason) => {
                note(notes, &dockerfile_step.location, reason);
                return None;
            }
        };
        let text = read_project_file(self.project, &path.to_string_lossy())
            .ok()
            .flatten();
        if text.is_none() {
            note(
                notes,
                &dockerfile_step.location,
                format!(
                    "{} does not exist; create this Dockerfile, or correct its path",
                    path.display()
                ),
            );
        }
        for (key, item) in dockerfile_step.entries() {
            match key.as_str() {
                "context" | "dockerfile" | "target" | "args" | "additional_contexts" | "secrets" | "ssh" => {}
                key if key.starts_with("x-") => {}
                // Ignore these Compose `build` keys, because vagga manages caching and tagging itself.
                "cache_from" | "cache_to" | "no_cache" | "pull" | "tags" | "labels" | "network"
                | "platforms" => {}
                key => note(
                    notes,
                    &item.location,
                    format!(
                        "{key} is not supported; this build option was ignored, so check that the image \
                     builds without it"
                    ),
                ),
            }
        }
        let mut keys = Vec::new();
        if path.parent() != Some(&dir) {
            let dir = dir.to_string_lossy();
            let dir = if dir.is_empty() { ".".into() } else { dir };
            keys.push(GeneratedYamlMappingEntry::new(
                "context",
                GeneratedYamlValue::text(dir),
            ));
        }
        let target = dockerfile_step
            .get_text("target")
            .filter(|target| !target.is_empty());
        keys.extend(
            target.map(|target| GeneratedYamlMappingEntry::new("target", GeneratedYamlValue::text(target))),
        );
        let args = self.args(dockerfile_step);
        if !args.is_empty() {
            keys.push(GeneratedYamlMappingEntry::new(
                "args",
                GeneratedYamlValue::pairs(args),
            ));
        }
        let secrets = build_secrets(self.secrets, dockerfile_step, notes);
        if !secrets.is_empty() {
            keys.push(GeneratedYamlMappingEntry::new(
                "secrets",
                GeneratedYamlValue::Map(secrets),
            ));
        }
        let ssh = ssh_ids(dockerfile_step, notes);
        if !ssh.is_empty() {
            keys.push(GeneratedYamlMappingEntry::new(
                "ssh",
                GeneratedYamlValue::texts(ssh),
            ));
        }
        let images = self.dependency_images(dockerfile_step, text.as_deref().unwrap_or_default(), notes);
        if !images.is_empty() {
            keys.push(GeneratedYamlMappingEntry::new(
                "images",
                GeneratedYamlValue::pairs(images),
            ));
        }
        let path = GeneratedYamlValue::text(path.to_string_lossy());
        let value = if keys.is_empty() {
            path
        } else {
            keys.insert(0, GeneratedYamlMappingEntry::new("path", path));
            GeneratedYamlValue::Map(keys)
        };
        Some(GeneratedYamlValue::tagged("Dockerfile", value))
    }

    /// A service's Dockerfile can use images that other services build. Adds a container for each such image,
    /// and returns `(image, container)` pairs. The other service is found by its `image` name or through
    /// `additional_contexts`.
    fn dependency_images(
        &mut self,
        build: &ComposeYamlNode,
        text: &str,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Vec<(String, String)> {
        let mut dependencies: Vec<(String, String)> = Vec::new();
        let contexts = build.get("additional_contexts").map(ComposeYamlNode::pairs);
        for (name, value, item) in contexts.unwrap_or_default() {
            match value.as_deref().and_then(|value| value.strip_prefix("service:")) {
                Some(service) => {
                    let mut names = spellings(text, &name);
                    names.insert(&name);
                    dependencies.extend(names.into_iter().map(|name| (name.into(), service.into())));
                }
                None => {
                    let text = format!(
                        "build: additional_contexts: {name} is not supported; copy its files into \
                             the build context"
                    );
                    notes.push(ConfigImportWarning::new(&item.location, text));
                }
            }
        }
        for (service, item) in self.services.entries() {
            let image = item.get_text("image").unwrap_or_default();
            let is_other = self
                .effective_build(item)
                .is_some_and(|other| other.value != build.value);
            if is_other {
                dependencies.extend(
                    spellings(text, image)
                        .into_iter()
                        .map(|name| (name.into(), service.clone())),
                );
            }
        }
        let mut pairs = Vec::new();
        for (image, service) in dependencies {
            if pairs.iter().any(|(other, _)| *other == image) {
                continue;
            }
            let item = self
                .services
                .get(&service)
                .filter(|_| !self.in_progress.contains(&service));
            let Some(item) = item.cloned() else { continue };
            self.in_progress.push(service.clone());
            let container = self.add(&format!("{service}-image"), &item, (None, Vec::new()), notes);
            self.in_progress.pop();
            pairs.extend(container.map(|container| (image, container)));
        }
        pairs
    }

    /// Returns the paths of the build context and the Dockerfile, or the reason why they cannot be used.
    fn build_paths(&self, build: &ComposeYamlNode) -> Result<(PathBuf, PathBuf), String> {
        let context = build_context(build);
        if context.contains("://") || context.starts_with("git@") {
            return Err(format!(
                "the remote context {context} is not supported; clone it into the project"
            ));
        }
        let outside = |path: &str| {
            format!(
                "{path} is outside this directory; run `vagga _import DIR/FILE` from a parent directory \
                 that contains it"
            )
        };
        let dir = project_relative(context).ok_or_else(|| outside(context))?;
        if build.get("dockerfile_inline").is_some() {
            return Err("dockerfile_inline is not supported; move the Dockerfile to a separate file".into());
        }
        let name = build.get_text("dockerfile").unwrap_or("Dockerfile");
        let joined = dir.join(name).to_string_lossy().into_owned();
        let path = project_relative(&joined).ok_or_else(|| outside(&joined))?;
        Ok((dir, path))
    }

    /// Returns the Dockerfile build arguments of a Compose service. An argument without a value gets its
    /// value from the environment. If the environment does not set it, the argument is omitted.
    fn args(&self, build: &ComposeYamlNode) -> Vec<(String, String)> {
        let args = build
            .get("args")
            .map(ComposeYamlNode::pairs)
            .unwrap_or_default()
            .into_iter();
        let pair = |(name, value, _): (String, Option<String>, &ComposeYamlNode)| {
            let value = value.or_else(|| self.variables.get(&name).map(str::to_string))?;
            Some((name, value))
        };
        args.filter_map(pair).collect()
    }
}

fn build_key(service: &ComposeYamlNode) -> Option<&ComposeYamlNode> {
    service
        .get("build")
        .filter(|build| build.value != ComposeYamlValue::Null)
}

fn build_context(build: &ComposeYamlNode) -> &str {
    build
        .text()
        .or(build.get_text("context"))
        .or(build.get_text(DEFAULT_CONTEXT_KEY))
        .unwrap_or(".")
}

/// Returns the IDs in `build.ssh` that stand for the user's agent.
fn ssh_ids(build: &ComposeYamlNode, notes: &mut Vec<ConfigImportWarning>) -> Vec<String> {
    let mut ids = Vec::new();
    for (id, path, item) in build.get("ssh").map(ComposeYamlNode::pairs).unwrap_or_default() {
        if path.is_none_or(|path| path.is_empty()) {
            ids.push(id);
        } else {
            let text = format!(
                "build: ssh: the path of {id} is not supported; remove it, and load the key with `ssh-add`"
            );
            notes.push(ConfigImportWarning::new(&item.location, text));
        }
    }
    ids
}

/// Compares image names as Docker does, with the default registry and the tag `latest`.
fn is_same_image(a: &str, b: &str) -> bool {
    let parse = |name| RegistryImageRef::parse(name, Some(DOCKER_HUB)).ok();
    a == b || parse(a).is_some_and(|a| Some(a) == parse(b))
}

/// Returns the names with which the Dockerfile `text` refers to `image`.
fn spellings<'a>(text: &'a str, image: &str) -> BTreeSet<&'a str> {
    let (mut names, mut stages) = (BTreeSet::new(), Vec::new());
    for line in text.lines() {
        let Some(name) = referenced_image(line) else {
            continue;
        };
        if name == image || is_same_image(name, image) && !stages.contains(&name) {
            names.insert(name);
        }
        stages.extend(
            line.split_whitespace()
                .skip_while(|word| !word.eq_ignore_ascii_case("as"))
                .nth(1),
        );
    }
    names
}

/// Returns the name after `FROM` or `--from=` in a line of a Dockerfile.
fn referenced_image(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    if words.clone().next()?.eq_ignore_ascii_case("from") {
        words.skip(1).find(|word| !word.starts_with("--"))
    } else {
        words.find_map(|word| word.strip_prefix("--from="))
    }
}
