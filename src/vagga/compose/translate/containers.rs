//! Generates the containers of a Compose project. Services with identical definitions share a container.

use std::collections::BTreeSet;

use vagga_base::yaml::{GeneratedYamlMappingEntry as Entry, GeneratedYamlValue as Value};

use super::{accept, auto_clean, image_references, non_empty, present_keys};
use crate::model::ComposeService;
use crate::model::build::{ComposeBuild, ImageSource, is_same_image};
use crate::model::secrets::{BuildSecret, BuildSecretSource};
use crate::{Checked, ComposeProject, ConfigImportWarning};

/// The end of the name of a container that only provides a service's image to the build of another service.
pub const IMAGE_SUFFIX: &str = "-image";

pub struct ContainerSet<'a> {
    project: &'a ComposeProject,
    containers: Vec<Entry>,
    /// The services whose containers are being generated. Builds may depend on each other in a cycle.
    in_progress: Vec<&'a str>,
}

impl<'a> ContainerSet<'a> {
    pub fn new(project: &'a ComposeProject) -> Self {
        ContainerSet {
            project,
            containers: Vec::new(),
            in_progress: Vec::new(),
        }
    }

    pub fn into_entries(self) -> Vec<Entry> {
        self.containers
    }

    /// Adds the container `name` for `service`, unless an identical container exists. Returns the name to use.
    /// `extra_steps` run after the base image is set up.
    pub fn add(
        &mut self,
        name: &str,
        service: &ComposeService,
        environ_file: Option<&str>,
        extra_steps: Vec<Value>,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Checked<String> {
        let steps = std::iter::once(self.base_step(service, notes)?).chain(extra_steps);
        let mut keys = present_keys([
            ("setup", Some(Value::List(steps.collect()))),
            ("environ-file", environ_file.map(Value::text)),
        ]);
        keys.push(auto_clean());
        let definition = Value::Map(keys);
        if let Some(existing) = self
            .containers
            .iter()
            .find(|container| container.value == definition)
        {
            return Ok(existing.key.clone());
        }
        self.containers.push(Entry::new(name, definition));
        Ok(name.into())
    }

    fn base_step(
        &mut self,
        service: &ComposeService,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Checked<Value> {
        match service.image_source.as_ref().map_err(Clone::clone)? {
            ImageSource::BuildOf(builder) => {
                let build = self.project.services[builder].build.as_ref();
                self.dockerfile_step(build.expect("the model names a service that has a build"), notes)
            }
            ImageSource::Registry(image) => {
                let step = match &service.platform {
                    Some(platform) => {
                        Value::map([("image", Value::text(image)), ("platform", Value::text(platform))])
                    }
                    None => Value::text(image),
                };
                Ok(Value::tagged("FromImage", step))
            }
        }
    }

    fn dockerfile_step(
        &mut self,
        build: &ComposeBuild,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Checked<Value> {
        let (dir, path) = build.paths.clone()?;
        notes.extend_from_slice(&build.notes);
        let context = match dir.to_string_lossy() {
            _ if path.parent() == Some(&dir) => None,
            dir if dir.is_empty() => Some(Value::text(".")),
            dir => Some(Value::text(dir)),
        };
        let secrets = Value::map(
            build
                .secrets
                .iter()
                .filter_map(|secret| accept(secret, notes))
                .map(build_secret),
        );
        let ssh_ids = Value::texts(build.ssh.iter().filter_map(|id| accept(id, notes)));
        let mut keys = present_keys([
            ("context", context),
            (
                "text",
                build
                    .dockerfile_text
                    .as_ref()
                    .filter(|_| build.is_inline)
                    .map(Value::text),
            ),
            ("target", build.target.as_ref().map(Value::text)),
            ("args", non_empty(Value::pairs(build.args.clone()))),
            ("secrets", non_empty(secrets)),
            ("ssh", non_empty(ssh_ids)),
            (
                "images",
                non_empty(Value::pairs(self.dependency_images(build, notes))),
            ),
        ]);
        let path = Value::text(path.to_string_lossy());
        if keys.is_empty() {
            return Ok(Value::tagged("Dockerfile", path));
        }
        keys.insert(0, Entry::new("path", path));
        Ok(Value::tagged("Dockerfile", Value::Map(keys)))
    }

    /// A service's Dockerfile can use images that other services build. Adds a container for each such image,
    /// and returns `(image, container)` pairs. The other service is found by its `image` name or through
    /// `additional_contexts`.
    fn dependency_images(
        &mut self,
        build: &ComposeBuild,
        notes: &mut Vec<ConfigImportWarning>,
    ) -> Vec<(String, String)> {
        let project = self.project;
        let references = image_references::find(build);
        let spellings = |image: &str| {
            let same = references.iter().filter(|name| is_same_image(name, image));
            BTreeSet::from_iter(same.map(String::as_str))
        };
        let mut dependencies: Vec<(&str, &String)> = Vec::new();
        for (name, service) in build
            .service_contexts
            .iter()
            .filter_map(|context| accept(context, notes))
        {
            let mut names = spellings(name);
            names.insert(name);
            dependencies.extend(names.into_iter().map(|name| (name, service)));
        }
        for service in project.services_in_order() {
            if service
                .build
                .as_ref()
                .is_some_and(|other| other.is_used && !other.is_same_as(build))
            {
                let names = spellings(service.image.as_deref().unwrap_or_default());
                dependencies.extend(names.into_iter().map(|name| (name, &service.name)));
            }
        }
        let mut pairs: Vec<(String, String)> = Vec::new();
        for (image, name) in dependencies {
            let Some(service) = project.services.get(name) else {
                continue;
            };
            if pairs.iter().any(|(other, _)| other == image) || self.in_progress.contains(&name.as_str()) {
                continue;
            }
            self.in_progress.push(&service.name);
            let added = self.add(&format!("{name}{IMAGE_SUFFIX}"), service, None, Vec::new(), notes);
            self.in_progress.pop();
            pairs.extend(accept(&added, notes).map(|container| (image.into(), container.clone())));
        }
        pairs
    }
}

fn build_secret(secret: &BuildSecret) -> (&str, Value) {
    let source = match &secret.source {
        BuildSecretSource::Variable(name) => Value::tagged("Env", Value::text(name)),
        BuildSecretSource::ProjectFile(path) => Value::tagged("File", Value::text(path)),
    };
    (&secret.id, source)
}
