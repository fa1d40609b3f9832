//! Decrypts the environment files and secrets for the builds of a release, and chooses the storage of each build.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::secrets::credential_names::may_be_secret;
use common::secrets::fingerprint;
use vagga_base::failure::{VaggaError, exit};
use vagga_base::fetch::digest::hash_strings;
use vagga_project::config::{SetupStep, VaggaContainerConfig, VaggaProject};
use vagga_project::dockerfile::release_context::{ProductionFile, ReleaseContext};
use vagga_project::storage::ProjectStorage;

use super::private_storage::PrivateBuildStorage;
use crate::deploy_file::ApplicationDeployFile;
use crate::plan::ReleaseDraft;
use crate::plan::readers::build_reader;
use crate::plan::values::production_values::ValuesByName;
use crate::plan::values::{build_secrets, ciphertext, env_files, env_text};
use crate::secrets::encryption;
use crate::verwalter::VerwalterInvocation;
use vagga_project::config::build_graph::containers_of_build;

/// Ends the name of a container that has only the steps before the first secret.
const PUBLIC_STEPS_SUFFIX: &str = "@public";

/// The project as the builds of a release see it.
pub struct ReleaseBuildInputs {
    pub project: VaggaProject,
    public: ProjectStorage,
    private: Option<PrivateBuildStorage>,
    /// The containers that read a production file, directly or through another container.
    private_containers: BTreeSet<String>,
    /// The fingerprints of the secrets by their names, for each production file and each build secret.
    fingerprints: BTreeMap<String, ValuesByName>,
}

impl ReleaseBuildInputs {
    /// `target` is the application or the copy that gets the release.
    pub fn new(
        draft: &ReleaseDraft,
        verwalter: &VerwalterInvocation,
        target: &str,
    ) -> Result<Self, VaggaError> {
        let planned = &draft.build_context;
        let mut file = draft.values.file.clone();
        // A deploy key may be authorized only for the copy.
        file.application = target.into();
        let mut env_files = BTreeMap::new();
        let mut fingerprints = BTreeMap::new();
        for path in &planned.env_files {
            let (identity, text) = decrypt(verwalter, &file, path)?;
            let (plaintexts, _) =
                env_files::parse(&draft.values, path, text.trim_start_matches('\u{feff}'), path)?;
            let entries = plaintexts.iter().filter_map(|(name, plaintext)| {
                secret_record(
                    &file,
                    name,
                    file.config.env_files.get(path)?.get(name)?,
                    plaintext,
                )
            });
            fingerprints.insert(path.clone(), entries.collect());
            env_files.insert(PathBuf::from(path), ProductionFile::new(identity, text));
        }
        let mut secrets = BTreeMap::new();
        for secret in &planned.secrets {
            let identity = hash_strings::<sha2::Sha256>([secret.value.as_str()]);
            let text = encryption::plaintext(verwalter, &file, &secret.name, &secret.value)?;
            let record = secret_record(&file, &secret.name, &secret.value, &text);
            fingerprints.insert(secret.key.clone(), ValuesByName::from_iter(record));
            secrets.insert(secret.key.clone(), ProductionFile::new(identity, text));
        }
        let mut project = draft.project.clone();
        project.set_release_context(ReleaseContext::new(
            planned.files.clone(),
            env_files,
            secrets,
            &planned.omitted,
            &draft.missing_env_files,
        ));
        let mut private_containers = BTreeSet::from_iter(project.config.containers.keys().cloned());
        private_containers.retain(|name| {
            let containers = containers_of_build(&project, name);
            let mut steps = containers.iter().flat_map(|container| &container.setup);
            steps.any(|step| reads_secret(&project, step))
        });
        let public = ProjectStorage::open(&project)?;
        let private = (!private_containers.is_empty())
            .then(|| PrivateBuildStorage::open(&public, &project.root, target, &file.fingerprints));
        let mut inputs = ReleaseBuildInputs {
            project,
            private: private.transpose()?,
            public,
            private_containers,
            fingerprints,
        };
        inputs.split_private_containers();
        Ok(inputs)
    }

    /// Adds the public steps of each private container as another container.
    fn split_private_containers(&mut self) {
        for name in &self.private_containers {
            let mut public = self.project.config.containers[name].clone();
            // The layer key of a step with `--from` depends on all stages that the container uses.
            let ends_public_steps =
                |step: &SetupStep| step.container().is_some() || reads_secret(&self.project, step);
            public
                .setup
                .truncate(public.setup.iter().position(ends_public_steps).unwrap_or(0));
            let containers = &mut self.project.config.containers;
            if let Some(private) = containers.get_mut(name) {
                // The layers that the images use are kept for the next deployment.
                private.auto_clean = false;
                private.image_cache_url = None;
            }
            if !public.setup.is_empty() {
                let public = VaggaContainerConfig {
                    image_cache_url: None,
                    data_dirs: Vec::new(),
                    ..public
                };
                containers.insert(format!("{name}{PUBLIC_STEPS_SUFFIX}"), public);
            }
        }
    }

    /// Returns the containers to build in the project's storage before the container `name`. Development and a CI
    /// cache thus keep the layers that have seen no secret, which the private storage imports.
    pub fn public_parts(&self, name: &str) -> Vec<String> {
        if !self.private_containers.contains(name) || !self.project.settings.layers {
            return Vec::new();
        }
        let containers = &self.project.config.containers;
        let steps = containers_of_build(&self.project, name)
            .into_iter()
            .flat_map(|container| &container.setup);
        let names = BTreeSet::from_iter(steps.filter_map(SetupStep::container).chain([name]));
        let public_part = |name: &str| match self.private_containers.contains(name) {
            true => format!("{name}{PUBLIC_STEPS_SUFFIX}"),
            false => name.to_owned(),
        };
        names
            .into_iter()
            .map(public_part)
            .filter(|part| containers.contains_key(part))
            .collect()
    }

    /// Returns the fingerprints of the secrets that the build of `container` reads.
    pub fn built_secrets(&self, container: &str) -> ValuesByName {
        let containers = containers_of_build(&self.project, container);
        let steps = Vec::from_iter(containers.iter().flat_map(|container| &container.setup));
        let reads = |step: &SetupStep, source: &String| {
            build_reader(step, source.as_ref()).is_some()
                && self.project.release.env_files().contains_key(Path::new(source))
                || build_secrets::of_step(step).contains(source)
        };
        let read = self
            .fingerprints
            .iter()
            .filter(|(source, _)| steps.iter().any(|step| reads(step, source)));
        read.flat_map(|(_, secrets)| secrets.clone()).collect()
    }

    pub fn save_private_layers(&self, is_complete: bool) -> Result<(), VaggaError> {
        self.private
            .iter()
            .try_for_each(|private| private.save_layers(is_complete))
    }

    pub fn public_storage(&self) -> &ProjectStorage {
        &self.public
    }

    pub fn storages(&self) -> impl Iterator<Item = &ProjectStorage> {
        [&self.public]
            .into_iter()
            .chain(self.private.iter().map(|private| &private.storage))
    }

    pub fn storage_of(&self, container: &str) -> &ProjectStorage {
        let private = self.private.as_ref().map(|private| &private.storage);
        private
            .filter(|_| self.private_containers.contains(container))
            .unwrap_or(&self.public)
    }
}

fn reads_secret(project: &VaggaProject, step: &SetupStep) -> bool {
    let mut paths = project.release.env_files().keys();
    let mut secrets = build_secrets::of_step(step).into_iter();
    paths.any(|path| build_reader(step, path).is_some())
        || secrets.any(|key| project.release.build_secret(&key).is_some())
}

/// Returns `name` and the fingerprint of its `stored` value, unless that value is an ordinary setting.
fn secret_record(
    file: &ApplicationDeployFile,
    name: &str,
    stored: &str,
    plaintext: &str,
) -> Option<(String, String)> {
    let is_declared = file.config.secrets.contains_key(name) || file.config.secret_files.contains_key(name);
    let is_secret = ciphertext::is_encrypted(stored) && (is_declared || may_be_secret(name, plaintext));
    is_secret.then(|| {
        (
            name.into(),
            fingerprint::as_written(&file.fingerprints.protect(stored)),
        )
    })
}

/// Has a node decrypt the environment file `path`, and returns its identity and its text. A file without a stored text consists of its values.
fn decrypt(
    verwalter: &VerwalterInvocation,
    file: &ApplicationDeployFile,
    path: &str,
) -> Result<(String, String), VaggaError> {
    let stored_text = file.config.env_file_texts.get(path);
    let mut values: ValuesByName = match stored_text {
        Some(text) => {
            let parts = text.parts.iter().enumerate();
            parts
                .map(|(index, part)| (format!("{path} (part {:04})", index + 1), part.clone()))
                .collect()
        }
        None => file.config.env_files.get(path).cloned().unwrap_or_default(),
    };
    let identity =
        hash_strings::<sha2::Sha256>(values.iter().flat_map(|(name, value)| [name.as_str(), value]));
    let mut secrets = values.clone();
    secrets.retain(|_, value| ciphertext::is_encrypted(value));
    let hint = format!(
        "the build reads {path}, which a node decrypts over SSH; if it needs no such file, add it to .dockerignore"
    );
    values.extend(encryption::decrypt(verwalter, file, &secrets).map_err(|e| e.with_hint(hint))?);
    let text: String = match stored_text {
        Some(_) => values.into_values().collect(),
        None => env_text::with_values("", &values),
    };
    if let Some(name) = env_text::name_truncated_by_vite(&text) {
        let command = env_files::edit_command(file, path);
        return Err(VaggaError::new(format!(
            "{path}: Vite would cut off {name} at its `$`, even in single quotes"
        ))
        .with_exit(exit::CONFIG)
        .with_hint(format!(
            "run `{command}`, and write the value in double quotes with `\\$`"
        )));
    }
    Ok((identity, text))
}
