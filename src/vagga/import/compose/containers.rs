//! Converts the `image` and `build` keys of Compose services into vagga containers. Services with identical
//! definitions share a container.

use std::path::PathBuf;

use super::item::{Item, Value};
use super::volumes::inside;
use crate::sys::path::Root;
use crate::vagga::import::interpolate::Variables;
use crate::vagga::import::yaml::{Entry, Yaml};
use crate::vagga::import::{read, Note};
use crate::vagga::oci::names_host;

/// A generated container definition, shared by one or more services.
#[derive(Debug, Clone, PartialEq)]
struct Container {
    name: String,
    keys: Vec<Entry>,
    /// An image reference of this container that has no registry host.
    short_name: Option<String>,
}

/// Collects the containers that are generated for Compose services.
pub struct Containers<'a> {
    project: &'a Root,
    variables: &'a dyn Variables,
    services: &'a Item,
    all: Vec<Container>,
    /// Services whose containers are being generated. Prevents infinite recursion when builds depend on each
    /// other.
    begun: Vec<String>,
}

impl<'a> Containers<'a> {
    /// Creates an empty set.
    pub fn new(project: &'a Root, variables: &'a dyn Variables, services: &'a Item) -> Containers<'a> {
        Containers {
            project,
            variables,
            services,
            all: Vec::new(),
            begun: Vec::new(),
        }
    }

    /// Returns the entries for the `containers` section.
    pub fn entries(&self) -> Vec<Entry> {
        let entry = |container: &Container| Entry::new(&container.name, Yaml::Map(container.keys.clone()));
        self.all.iter().map(entry).collect()
    }

    /// Returns the first image reference that has no registry host.
    pub fn short_name(&self) -> Option<String> {
        self.all.iter().find_map(|container| container.short_name.clone())
    }

    /// Adds a container for the service `item` and returns its name. Reuses an identical container if one
    /// exists.
    ///
    /// `file` is the container's `environ-file`, and `extra_steps` run after the base image step. Returns
    /// `None` if the service's image cannot be converted.
    pub fn add(
        &mut self,
        name: &str,
        item: &Item,
        (file, more): (Option<String>, Vec<Yaml>),
        notes: &mut Vec<Note>,
    ) -> Option<String> {
        let (step, short_name) = self.step(item, notes)?;
        let steps = std::iter::once(step).chain(more).collect();
        let mut keys = vec![Entry::new("setup", Yaml::List(steps))];
        keys.extend(file.map(|file| Entry::new("environ-file", Yaml::text(file))));
        if let Some(same) = self.all.iter().find(|container| container.keys == keys) {
            return Some(same.name.clone());
        }
        let name = name.to_string();
        self.all.push(Container {
            name: name.clone(),
            keys,
            short_name,
        });
        Some(name)
    }

    fn step(&mut self, item: &Item, notes: &mut Vec<Note>) -> Option<(Yaml, Option<String>)> {
        if let Some(build) = item.get("build").filter(|build| build.value != Value::Null) {
            return self.build(build, notes);
        }
        let Some(image) = item.text_of("image") else {
            let (at, text) = match item.get("extends") {
                Some(extends) => (
                    &extends.at,
                    "extends: the file or service does not exist in this project",
                ),
                None => (&item.at, "the service has neither `image` nor `build`"),
            };
            notes.push(Note::new(at, text));
            return None;
        };
        // If another service builds an image with this name, reuse that build.
        let built = self.services.entries().iter().find_map(|(_, other)| {
            let build = other.get("build").filter(|build| build.value != Value::Null)?;
            (other.text_of("image") == Some(image)).then_some(build)
        });
        if let Some(build) = built {
            return self.build(build, notes);
        }
        let step = match item.text_of("platform") {
            Some(platform) => Yaml::pairs([
                ("image".into(), image.into()),
                ("platform".into(), platform.into()),
            ]),
            None => Yaml::text(image),
        };
        let short_name = (!names_host(image)).then(|| image.to_string());
        Some((Yaml::tagged("FromImage", step), short_name))
    }

    fn build(&mut self, build: &Item, notes: &mut Vec<Note>) -> Option<(Yaml, Option<String>)> {
        let note = |notes: &mut Vec<Note>, at: &str, text: String| {
            notes.push(Note::new(at, format!("build: {text}")));
        };
        let (dir, path) = match self.dockerfile(build) {
            Ok(found) => found,
            Err(why) => {
                note(notes, &build.at, why);
                return None;
            }
        };
        let text = read(self.project, &path.to_string_lossy()).ok().flatten();
        if text.is_none() {
            note(notes, &build.at, format!("{} does not exist", path.display()));
        }
        for (key, item) in build.entries() {
            match key.as_str() {
                "context" | "dockerfile" | "target" | "args" | "additional_contexts" => {}
                // vagga manages caching and tagging itself.
                "cache_from" | "cache_to" | "no_cache" | "pull" | "tags" | "labels" | "network"
                | "platforms" => {}
                key => note(notes, &item.at, format!("{key} is not supported")),
            }
        }
        let mut keys = Vec::new();
        if path.parent() != Some(&dir) {
            let dir = dir.to_string_lossy();
            let dir = if dir.is_empty() { ".".into() } else { dir };
            keys.push(Entry::new("context", Yaml::text(dir)));
        }
        let target = build.text_of("target").filter(|target| !target.is_empty());
        keys.extend(target.map(|target| Entry::new("target", Yaml::text(target))));
        let args = self.args(build);
        if !args.is_empty() {
            keys.push(Entry::new("args", Yaml::pairs(args)));
        }
        let images = self.images(build, text.as_deref().unwrap_or_default(), notes);
        let is_ours = |name: &String| images.iter().any(|(image, _)| image == name);
        let short_name = text
            .and_then(|text| first_short_name(&text))
            .filter(|name| !is_ours(name));
        if !images.is_empty() {
            keys.push(Entry::new("images", Yaml::pairs(images)));
        }
        let path = Yaml::text(path.to_string_lossy());
        let value = match keys.is_empty() {
            true => path,
            false => {
                keys.insert(0, Entry::new("path", path));
                Yaml::Map(keys)
            }
        };
        Some((Yaml::tagged("Dockerfile", value), short_name))
    }

    /// Adds containers for the images that a Dockerfile uses from other services, and returns `(image,
    /// container)` pairs. A service is matched by its `image` name or through `additional_contexts`.
    fn images(&mut self, build: &Item, text: &str, notes: &mut Vec<Note>) -> Vec<(String, String)> {
        let mut wanted: Vec<(String, String)> = Vec::new();
        let contexts = build.get("additional_contexts").map(Item::pairs);
        for (name, value, item) in contexts.unwrap_or_default() {
            match value.as_deref().and_then(|value| value.strip_prefix("service:")) {
                Some(service) => wanted.push((name, service.into())),
                None => {
                    let text = format!(
                        "build: additional_contexts: {name} is not supported; copy its files into \
                             the build context"
                    );
                    notes.push(Note::new(&item.at, text));
                }
            }
        }
        for (service, item) in self.services.entries() {
            let image = item.text_of("image").unwrap_or_default();
            let is_other = item.get("build").is_some_and(|other| other.value != build.value);
            if is_other && names_of_images(text).any(|name| name == image) {
                wanted.push((image.into(), service.clone()));
            }
        }
        let mut found = Vec::new();
        for (image, service) in wanted {
            let item = self
                .services
                .get(&service)
                .filter(|_| !self.begun.contains(&service));
            let Some(item) = item.cloned() else { continue };
            self.begun.push(service.clone());
            let container = self.add(&format!("{service}-image"), &item, (None, Vec::new()), notes);
            self.begun.pop();
            found.extend(container.map(|container| (image, container)));
        }
        found
    }

    /// Returns the paths of the build context and the Dockerfile, or the reason why they cannot be used.
    fn dockerfile(&self, build: &Item) -> Result<(PathBuf, PathBuf), String> {
        let context = build.text().or_else(|| build.text_of("context")).unwrap_or(".");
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
        let dir = inside(context).ok_or_else(|| outside(context))?;
        if build.get("dockerfile_inline").is_some() {
            return Err("dockerfile_inline is not supported; move the Dockerfile to a separate file".into());
        }
        let name = build.text_of("dockerfile").unwrap_or("Dockerfile");
        let joined = dir.join(name).to_string_lossy().into_owned();
        let path = inside(&joined).ok_or_else(|| outside(&joined))?;
        Ok((dir, path))
    }

    /// Returns the build arguments. An argument without a value takes it from the environment, or is omitted
    /// if it is not set there.
    fn args(&self, build: &Item) -> Vec<(String, String)> {
        let args = build.get("args").map(Item::pairs).unwrap_or_default().into_iter();
        let pair = |(name, value, _): (String, Option<String>, &Item)| {
            let value = value.or_else(|| self.variables.get(&name).map(str::to_string))?;
            Some((name, value))
        };
        args.filter_map(pair).collect()
    }
}

/// Returns the names after `FROM` and `--from=` in a Dockerfile.
fn names_of_images(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        match words.clone().next()?.eq_ignore_ascii_case("from") {
            true => words.skip(1).find(|word| !word.starts_with("--")),
            false => words.find_map(|word| word.strip_prefix("--from=")),
        }
    })
}

/// Returns the first base image in a Dockerfile that has no registry host.
fn first_short_name(text: &str) -> Option<String> {
    let mut stages = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace().filter(|word| !word.starts_with("--"));
        let is_from = words.next().is_some_and(|word| word.eq_ignore_ascii_case("from"));
        let Some(image) = words.next().filter(|_| is_from) else {
            continue;
        };
        if !stages.contains(&image) && image != "scratch" && !image.contains('$') && !names_host(image) {
            return Some(image.to_string());
        }
        stages.extend(words.nth(1));
    }
    None
}
