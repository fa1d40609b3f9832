//! Finds the copies of environment files in images.
//!
//! Any build step can make a copy, so the layers themselves are searched. The result is kept next to each layer, and
//! a later release searches only its new layers.
//!
//! The search finds exact copies at any path, and edited copies with the same name. A copy in an unused stage, or one
//! that a later step deletes, is not uploaded and is accepted. The originals are found up to three levels deep in
//! untracked directories, but not among dependencies such as `node_modules`.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;

use serde_derive::{Deserialize, Serialize};
use sys::fs::{for_each_entry, FileKind};
use sys::path::ConfinedRootDir;
use sys::process::{pipe, ChildWaitStatus};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::hash_strings;
use vagga_base::selection::CompiledFileFilter;
use vagga_base::{ids, sandbox};
use vagga_project::config::SetupStep;
use vagga_project::dockerfile::instruction::DockerfileOperation;
use vagga_project::dockerfile::substitutes::select_file;
use vagga_project::images::layers::{has_layers, image_layers, BuildLayerCache, DIFF_DIR};
use vagga_project::storage::{ContainerImage, ProjectStorage};

use super::compiled_values::CompiledValueSearch;
use super::private_files::{self, PrivateFile, MAX_FILE_BYTES};
use crate::build_graph::containers_of_build;
use crate::plan::project_files::is_env_file;
use crate::plan::values::build_substitutes::BuildSubstitute;
use crate::plan::values::copied_files::{CompiledValue, CopiedFiles, CopyOrigin};
use crate::plan::ReleaseDraft;

/// The file in a layer's or an image's directory that holds a digest of the search's inputs, and its result.
const RESULT_FILE: &str = "env-file-copies.json";
/// The result must fit into a pipe, because it is read after the search has exited.
const MAX_RESULT_BYTES: usize = 4000;

/// The subject of a finding. Each number is an index into the list of the search.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Subject {
    Private(usize),
    Substitute(usize),
    EditedSubstitute(usize),
    Value(usize),
}

/// Each subject with its path in the image.
type Findings = Vec<(Subject, String)>;

/// Searches the deployed images for environment files.
pub struct CopiedFileCheck<'a> {
    draft: &'a ReleaseDraft<'a>,
    files: Vec<PrivateFile>,
    pub copies: CopiedFiles,
}

impl<'a> CopiedFileCheck<'a> {
    pub fn new(draft: &'a ReleaseDraft) -> Self {
        CopiedFileCheck {
            draft,
            files: private_files::find(&draft.values),
            copies: CopiedFiles::default(),
        }
    }

    pub fn add_container(
        &mut self,
        storage: &ProjectStorage,
        name: &str,
        image: &ContainerImage,
    ) -> Result<(), VaggaError> {
        let containers = containers_of_build(&self.draft.project, name);
        let steps = Vec::from_iter(containers.iter().flat_map(|container| &container.setup));
        let substitutes = &self.draft.substitutes;
        let is_built = steps.iter().any(|step| !matches!(step, SetupStep::FromImage(_)));
        let has_subjects = !self.files.is_empty() || !substitutes.is_empty();
        let Some(container) = containers.first().filter(|_| is_built && has_subjects) else {
            return Ok(());
        };
        let draft = self.draft;
        let origins_of =
            |path: &Path| Vec::from_iter(steps.iter().filter_map(|step| Self::origin(draft, step, path)));
        let copied = substitutes
            .iter()
            .filter(|substitute| !origins_of(Path::new(&substitute.path)).is_empty());
        let search = ImageSearch {
            files: &self.files,
            is_input: Vec::from_iter(self.files.iter().map(|file| !origins_of(&file.path).is_empty())),
            substitutes,
            values: CompiledValueSearch::new(copied, &self.draft.values.files.selection.files),
        };
        let ids = ids::maps_for(&container.uids, &container.gids)?;
        for (subject, path) in as_image_owner(&ids, name, || search.in_image(storage, image))? {
            let place = format!("/{path} in the image of {name}");
            match subject {
                Subject::Private(index) => {
                    let file = &self.files[index].path;
                    let mut origins = origins_of(file);
                    origins.extend(origins.is_empty().then_some(CopyOrigin::OtherStep));
                    let finding = format!("{} is at {place}", file.display());
                    for origin in origins {
                        let findings = self.copies.private.entry((file.clone(), origin)).or_default();
                        findings.insert(finding.clone());
                    }
                }
                Subject::Substitute(index) => {
                    let copies = self.copies.substitutes.entry(name.into()).or_default();
                    copies.insert(Path::new("/").join(path), substitutes[index].path.clone());
                }
                Subject::EditedSubstitute(index) => {
                    self.copies.edited.insert(substitutes[index].path.clone(), place);
                }
                Subject::Value(index) => {
                    let value = &search.values.values[index];
                    // A file without a production version has already been refused.
                    if !self.draft.missing_env_files.contains(&value.path) {
                        self.copies.compiled.push(CompiledValue {
                            path: value.path.clone(),
                            name: value.name.clone(),
                            place,
                        });
                    }
                }
            }
        }
        Ok(())
    }

    /// Describes `step` if it copies the project file `path`.
    fn origin(draft: &ReleaseDraft, step: &SetupStep, path: &Path) -> Option<CopyOrigin> {
        match step {
            SetupStep::Copy(copy) => {
                let source = copy.source.strip_prefix("/work").ok()?;
                let rest = path
                    .strip_prefix(source.strip_prefix(".").unwrap_or(source))
                    .ok()?;
                let filter = CompiledFileFilter::new(&copy.filter).ok()?;
                (path == source || filter.decide(&rest.to_string_lossy(), false).select)
                    .then(|| CopyOrigin::CopyRules(source.into()))
            }
            SetupStep::Instruction(instruction) => {
                let DockerfileOperation::Copy(copy) = &instruction.op else {
                    return None;
                };
                let mut patterns = copy.sources.iter();
                patterns.find_map(|pattern| select_file(copy, &instruction.context, pattern, path))?;
                let named = draft.values.named_env_files();
                Some(
                    match is_env_file(path) || named.iter().any(|name| Path::new(name) == path) {
                        true => CopyOrigin::Dockerfile,
                        false => CopyOrigin::Dockerignore(instruction.context.ignore_file.clone()),
                    },
                )
            }
            _ => None,
        }
    }
}

/// Runs `search` as the root user of `container`, who can read every file of the image.
fn as_image_owner(
    ids: &ids::ContainerIdMaps,
    container: &str,
    search: impl FnOnce() -> io::Result<Findings>,
) -> Result<Findings, VaggaError> {
    let (input, output) = pipe().with_action("create a pipe")?;
    let mut output = File::from(output);
    let send = |findings: Findings| match serde_json::to_vec(&findings)? {
        bytes if bytes.len() > MAX_RESULT_BYTES => Err(io::Error::other(format!(
            "the image has {} copies of environment files and their values; exclude the files from the build",
            findings.len()
        ))),
        bytes => output.write_all(&bytes),
    };
    let status = sandbox::run(ids, || {
        u8::from(
            search()
                .and_then(send)
                .inspect_err(|e| common::report!("{e}"))
                .is_err(),
        )
    })?;
    drop(output);
    let findings = serde_json::from_reader(io::BufReader::new(File::from(input))).ok();
    findings
        .filter(|_| status == ChildWaitStatus::Exited(0))
        .ok_or_else(|| {
            VaggaError::new(format!(
                "cannot search the image of {container} for environment files; see the error above"
            ))
        })
}

#[derive(Debug)]
struct ImageSearch<'a> {
    files: &'a [PrivateFile],
    /// Whether a copy step reads each of `files`.
    is_input: Vec<bool>,
    substitutes: &'a [BuildSubstitute],
    values: CompiledValueSearch,
}

impl ImageSearch<'_> {
    /// Returns all copies of the substitutes, and one finding for each other subject.
    fn in_image(&self, storage: &ProjectStorage, image: &ContainerImage) -> io::Result<Findings> {
        let inputs = format!("{:?}", (self.files, &self.is_input, self.substitutes));
        let search_once = |dir: &Path, tree: &Path, build: &str, is_output: bool| -> io::Result<Findings> {
            let values = format!("{:?}", is_output.then_some(&self.values.values));
            let digest = hash_strings::<sha2::Sha256>([build, &inputs, &values]);
            let stored = serde_json::from_slice::<(String, Findings)>(
                &fs::read(dir.join(RESULT_FILE)).unwrap_or_default(),
            );
            if let Some((_, findings)) = stored.ok().filter(|(other, _)| *other == digest) {
                return Ok(findings);
            }
            let findings = self.in_tree(&ConfinedRootDir::open(tree)?, is_output)?;
            // A missing or truncated result only causes another search.
            let _ = ConfinedRootDir::open(dir).and_then(|dir| {
                dir.create(RESULT_FILE, 0o600)?
                    .write_all(&serde_json::to_vec(&(digest, &findings))?)
            });
            Ok(findings)
        };
        let mut findings = Findings::new();
        match image_layers::stack(&image.dir).filter(|layers| has_layers(&storage.layers(), layers)) {
            Some(layers) => {
                let cache = BuildLayerCache::open(&storage.layers())?;
                let mut has_substitute = false;
                for layer in layers {
                    let dir = storage.layers().join(&layer.key);
                    // Only a later step, or another stage, can have read a substitute.
                    let step = cache.load(&layer.key).map(|metadata| metadata.step);
                    let is_output = has_substitute || step.is_some_and(|step| step.contains("--from"));
                    findings.extend(search_once(
                        &dir,
                        &dir.join(DIFF_DIR),
                        &layer.build_id,
                        is_output,
                    )?);
                    has_substitute = findings
                        .iter()
                        .any(|(subject, _)| matches!(subject, Subject::Substitute(_)));
                }
            }
            None => {
                let build = image_layers::build_identity(&image.dir);
                findings = search_once(&image.dir, &image.root(), &build, true)?;
            }
        }
        // The export omits the files that a later step has deleted or replaced.
        let root = ConfinedRootDir::open(image.root())?;
        findings.retain(|(subject, path)| match read(&root, Path::new(path)) {
            Ok(content) => match *subject {
                Subject::Value(_) => true,
                Subject::Private(index) if self.files[index].shares_private_line(&content) => {
                    self.find_substitute(&content).is_none()
                }
                _ => self.classify(Path::new(path), &content).contains(subject),
            },
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        });
        findings.sort_by_key(|(subject, path)| {
            let has_other_name = matches!(subject, Subject::Private(index)
                if self.files[*index].path.file_name() != Path::new(path).file_name());
            (*subject, has_other_name, path.clone())
        });
        findings.dedup_by(|(subject, path), (other, other_path)| {
            subject == other && (path == other_path || !matches!(subject, Subject::Substitute(_)))
        });
        Ok(findings)
    }

    /// `is_output` states that the tree may have files that a build has derived from a substitute.
    fn in_tree(&self, root: &ConfinedRootDir, is_output: bool) -> io::Result<Findings> {
        let originals = self.files.iter().map(|file| (&*file.path, file.content.len()));
        let substitutes = self.substitutes.iter();
        let candidates =
            Vec::from_iter(originals.chain(substitutes.map(|file| (Path::new(&file.path), file.text.len()))));
        let mut findings = Findings::new();
        for_each_entry(root, &mut |path, stat| {
            if stat.kind() != FileKind::File {
                return Ok(());
            }
            let is_candidate = is_env_file(path)
                || candidates.iter().any(|(original, size)| {
                    stat.size == *size as u64 || path.file_name() == original.file_name()
                });
            let mut subjects = match is_candidate {
                true => self.classify(path, &read(root, path)?),
                false => Vec::new(),
            };
            if subjects.is_empty() && is_output {
                subjects.extend(
                    self.values
                        .in_file(root, path, stat.size)?
                        .into_iter()
                        .map(Subject::Value),
                );
            }
            findings.extend(
                subjects
                    .into_iter()
                    .map(|subject| (subject, path.to_string_lossy().into())),
            );
            Ok(())
        })?;
        Ok(findings)
    }

    fn classify(&self, path: &Path, content: &[u8]) -> Vec<Subject> {
        if let Some(subject) = self.find_substitute(content) {
            return vec![subject];
        }
        let files = self.files.iter().zip(&self.is_input).enumerate();
        files
            .filter(|(_, (file, is_input))| file.matches(path, content, **is_input))
            .map(|(index, _)| Subject::Private(index))
            .collect()
    }

    fn find_substitute(&self, content: &[u8]) -> Option<Subject> {
        let text = common::text::decode_lossy(content);
        let mut substitutes = self.substitutes.iter().enumerate();
        let (index, substitute) =
            substitutes.find(|(_, substitute)| text.contains(&BuildSubstitute::header(&substitute.path)))?;
        Some(match text == substitute.text {
            true => Subject::Substitute(index),
            false => Subject::EditedSubstitute(index),
        })
    }
}

fn read(root: &ConfinedRootDir, path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    root.open_read(path)?
        .take(MAX_FILE_BYTES)
        .read_to_end(&mut content)?;
    Ok(content)
}
