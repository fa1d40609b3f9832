//! The keys `image` and `build`, which determine where the image of a service comes from.

use std::collections::BTreeMap;
use std::path::PathBuf;

use vagga_base::build_secret::BuildSecretSource;
use vagga_base::image_name::{DOCKER_HUB, OciPlatform, RegistryImageRef};

use super::ModelSource;
use super::secrets::read_build_secret;
use crate::files::read_project_file;
use crate::load::paths::{DEFAULT_CONTEXT_KEY, project_relative};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue};
use crate::{Checked, ConfigImportWarning};

const INLINE_KEY: &str = "dockerfile_inline";

#[derive(Debug)]
pub enum ImageSource {
    /// The image is pulled.
    Registry(String),
    /// The image comes from the `build` of the named service.
    BuildOf(String),
}

#[derive(Debug)]
pub struct ComposeBuild {
    /// A path relative to the project, or the text of a context outside it.
    pub context: String,
    /// The path relative to the context.
    pub dockerfile: String,
    /// The project paths of the context and the Dockerfile.
    pub paths: Checked<(PathBuf, PathBuf)>,
    /// The contents of the Dockerfile, if it exists.
    pub dockerfile_text: Option<String>,
    /// Whether the text comes from `dockerfile_inline`. That key then stands for the file's name.
    pub is_inline: bool,
    /// `false` if the context does not exist and the service's `image` is pulled instead.
    pub is_used: bool,
    pub target: Option<String>,
    /// An argument without a value has the value of the variable with its name, or is omitted.
    pub args: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, BuildSecretSource>,
    /// The IDs that stand for the user's SSH agent.
    pub ssh: Vec<String>,
    /// The name and the service of each entry of `additional_contexts`.
    pub service_contexts: Vec<(String, String)>,
    /// The warning about a missing Dockerfile.
    pub notes: Vec<ConfigImportWarning>,
    /// The entries that `secrets`, `ssh` and `service_contexts` lack.
    pub dropped_inputs: Vec<ConfigImportWarning>,
    pub(crate) definition: ComposeYamlNode,
}

impl ComposeBuild {
    pub(super) fn read(source: &ModelSource, service: &ComposeYamlNode) -> Option<ComposeBuild> {
        let build = build_key(service)?;
        let paths = build_paths(build).map(|(dir, path)| (dir, existing_dockerfile(source, path)));
        let mut dockerfile_text = build.get_string(INLINE_KEY);
        let is_inline = dockerfile_text.is_some();
        let mut notes = Vec::new();
        if let (Ok((_, path)), false) = (&paths, is_inline) {
            dockerfile_text = read_project_file(source.root, &path.to_string_lossy())
                .ok()
                .flatten();
            if dockerfile_text.is_none() {
                let path = path.display();
                notes.push(build.warning(format!(
                    "build: {path} does not exist; create this Dockerfile, or correct its path"
                )));
            }
        }
        let args = build
            .get_pairs("args")
            .into_iter()
            .filter_map(|(name, value, node)| {
                let value = value.or_else(|| source.variables.get_at(&name, &node.location))?;
                Some((name, value))
            });
        let secrets = build.get_list("secrets").into_iter();
        let secrets = secrets.map(|entry| read_build_secret(source, entry));
        let mut dropped_inputs = Vec::new();
        Some(ComposeBuild {
            context: build_context(build).into(),
            dockerfile: dockerfile_name(build).into(),
            paths,
            dockerfile_text,
            is_inline,
            is_used: effective_build(source, service).is_some(),
            target: build.get_string("target").filter(|target| !target.is_empty()),
            args: args.collect(),
            secrets: valid_entries(secrets, &mut dropped_inputs).collect(),
            ssh: valid_entries(read_ssh_ids(build), &mut dropped_inputs).collect(),
            service_contexts: valid_entries(read_service_contexts(build), &mut dropped_inputs).collect(),
            notes,
            dropped_inputs,
            definition: build.clone(),
        })
    }

    /// Returns whether both builds have the same definition, as two services do that share a YAML anchor.
    pub fn is_same_as(&self, other: &ComposeBuild) -> bool {
        self.definition.value == other.definition.value
    }
}

fn valid_entries<T>(
    entries: impl IntoIterator<Item = Checked<T>>,
    dropped: &mut Vec<ConfigImportWarning>,
) -> impl Iterator<Item = T> {
    entries
        .into_iter()
        .filter_map(|entry| entry.map_err(|warning| dropped.push(warning)).ok())
}

/// Returns the value of `DOCKER_DEFAULT_PLATFORM`, if it gives the service `item` another platform than the host's.
/// A deployment always uses the platform of its nodes.
pub(super) fn default_platform(source: &ModelSource, item: &ComposeYamlNode) -> Option<String> {
    if item.get("platform").is_some() || source.variables.context.host.is_deployment {
        return None;
    }
    let platform = source.variables.get("DOCKER_DEFAULT_PLATFORM")?;
    (!platform.is_empty() && !platform.starts_with(&OciPlatform::host().to_string())).then(|| platform.into())
}

/// The loader removes every `extends` that it can resolve.
pub(crate) fn missing_base(extends: &ComposeYamlNode) -> ConfigImportWarning {
    extends.warning("extends: the file or service does not exist in this project; correct `extends`")
}

pub(super) fn image_source(source: &ModelSource, name: &str, item: &ComposeYamlNode) -> Checked<ImageSource> {
    let build_of = |name: &str, build| build_paths(build).map(|_| ImageSource::BuildOf(name.into()));
    if let Some(build) = effective_build(source, item) {
        return build_of(name, build);
    }
    let Some(image) = item.get_text("image") else {
        return Err(match item.get("extends") {
            Some(extends) => missing_base(extends),
            None => item.warning("the service has neither `image` nor `build`; add one of them"),
        });
    };
    for (other_name, other) in source.document.get_entries("services") {
        if build_key(other).is_some()
            && other
                .get_text("image")
                .is_some_and(|name| is_same_image(name, image))
            && let Some(build) = effective_build(source, other)
        {
            return build_of(other_name, build);
        }
    }
    if let Some(build) = build_key(item) {
        source.variables.context.warn(format!(
            "{}: {name} runs the registry's image {image}, because its build context {} is not on this computer",
            build.location,
            build_context(build)
        ));
    }
    Ok(ImageSource::Registry(image.into()))
}

/// Returns the `build` of a service, unless its context does not exist and its `image` may be pulled, as Compose does.
fn effective_build<'a>(source: &ModelSource, item: &'a ComposeYamlNode) -> Option<&'a ComposeYamlNode> {
    let may_pull =
        item.get_text("image").is_some() && !matches!(item.get_text("pull_policy"), Some("build" | "never"));
    build_key(item).filter(|build| !may_pull || source.root.path().join(build_context(build)).exists())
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

fn dockerfile_name(build: &ComposeYamlNode) -> &str {
    match build.get_text(INLINE_KEY) {
        Some(_) => INLINE_KEY,
        None => build.get_text("dockerfile").unwrap_or("Dockerfile"),
    }
}

/// BuildKit reads `dockerfile` in place of a missing `Dockerfile`.
fn existing_dockerfile(source: &ModelSource, path: PathBuf) -> PathBuf {
    let lowercase = path.with_file_name("dockerfile");
    match path.ends_with("Dockerfile") && !source.root.exists(&path) && source.root.exists(&lowercase) {
        true => lowercase,
        false => path,
    }
}

fn build_paths(build: &ComposeYamlNode) -> Checked<(PathBuf, PathBuf)> {
    let context = build_context(build);
    if context.contains("://") || context.starts_with("git@") {
        let text = format!("build: the remote context {context} is not supported; clone it into the project");
        return Err(build.warning(text).unsupported("build.context", None));
    }
    let in_project = |path: &str| {
        project_relative(path).ok_or_else(|| {
            let text = format!(
                "build: {path} is outside the project directory; run `vagga -f DIR/FILE` in a directory that contains \
                 it, and move `.vagga` and the deploy file there to keep their data"
            );
            build.warning(text).unsupported("build.context", None)
        })
    };
    let dir = in_project(context)?;
    let dockerfile = in_project(&dir.join(dockerfile_name(build)).to_string_lossy())?;
    Ok((dir, dockerfile))
}

fn read_ssh_ids(build: &ComposeYamlNode) -> Vec<Checked<String>> {
    let entries = build.get_pairs("ssh").into_iter();
    let ids = entries.map(|(id, path, item)| match path.as_deref() {
        None | Some("") => Ok(id),
        Some(_) => {
            let text = format!(
                "build: ssh: the path of {id} is not supported; remove it, and load the key with `ssh-add`"
            );
            Err(item.warning(text).unsupported("build.ssh", Some(&id)))
        }
    });
    ids.collect()
}

fn read_service_contexts(build: &ComposeYamlNode) -> Vec<Checked<(String, String)>> {
    let entries = build.get_pairs("additional_contexts").into_iter();
    let contexts =
        entries.map(
            |(name, value, item)| match value.unwrap_or_default().strip_prefix("service:") {
                Some(service) => Ok((name, service.into())),
                None => {
                    let text = format!("build: additional_contexts: {name} is not supported; copy its files into the build context");
                    Err(item.warning(text).unsupported("build.additional_contexts", Some(&name)))
                }
            },
        );
    contexts.collect()
}

/// Compares image names as Docker does, with the default registry and the tag `latest`.
pub fn is_same_image(a: &str, b: &str) -> bool {
    let parse = |name| RegistryImageRef::parse(name, Some(DOCKER_HUB)).ok();
    a == b || parse(a).is_some_and(|a| Some(a) == parse(b))
}

#[cfg(test)]
mod tests {
    use sys::path::ConfinedRootDir;
    use sys::testing::TestTempDir;

    use crate::ComposeProject;

    #[test]
    fn a_lowercase_dockerfile_replaces_only_a_missing_one() {
        let dir = TestTempDir::new();
        std::fs::write(dir.0.join("compose.yaml"), "services: {web: {build: .}}").unwrap();
        let root = ConfinedRootDir::open(&dir.0).unwrap();
        for name in ["dockerfile", "Dockerfile"] {
            std::fs::write(dir.0.join(name), "FROM scratch").unwrap();
            let project = ComposeProject::load(&root, &[], Default::default()).unwrap();
            let build = project.services["web"].build.as_ref().unwrap();
            assert!(build.paths.as_ref().unwrap().1.ends_with(name));
        }
    }
}
