//! Decides whether the source of a bind mount is code or data. One decision applies to all services, so a
//! service that only reads a directory sees what another service writes there.
//!
//! A source counts as writable if any service mounts it writable. Without an entry in `mounts`, the first matching row
//! applies:
//!
//! | Source | Default |
//! |---|---|
//! | A tracked directory inside a `checkout`, without a volume of its own | A part of that checkout |
//! | Stored in a volume by the running release | `data`, whatever is committed later |
//! | `code` or `omit` in the running release, if the rows below now differ | A question |
//! | An untracked directory inside a `data` directory or a `checkout` | A part of that volume |
//! | A read-only project path | `code` |
//! | A writable project file that is empty, named like a database, or changed by a running instance | A question |
//! | Any other project file | `code` |
//! | Any host path | A question |
//! | A writable directory that is missing or empty, or untracked and on a `VOLUME` | `data` |
//! | Any other writable directory | A question |
//!
//! A known database shares no checkout, because it would restart with each release, and a web server could serve its files.
//! The tracked directories of other likely data stores stay separate too.
//!
//! `./data` becomes the volume `work-data`, and `/srv/data` becomes `host-srv-data`. A named volume whose `driver_opts`
//! bind a project directory with files counts as that directory.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use common::application::process::MountKinds;
use common::escape::shell_quote_if_needed;
use common::lithos_config::checkout::revision;
use sys::fs::FileKind;
use vagga_project::config::{SetupStep, VaggaProject, VaggaVolumeConfig};
use vagga_run::planning::volumes::PROJECT_MOUNT_POINT;

use super::questions::{MountQuestions, NOT_A_CHECKOUT, answer, choice};
use super::running::{self, DIRECTORY};
use super::service::MountedService;
use crate::deploy_file::MountPurpose;
use crate::lithos::release_mounts::{
    CheckoutMount, FileOwner, ProjectCopy, ReleaseMount, ReleaseVolume, VolumeSeed,
};
use crate::plan::problems::DeploymentProblems;
use crate::plan::production::DeploymentContext;
use crate::plan::question::{AnswerChoice, AnswerStep, QuestionStage};
use vagga_project::config::build_graph::containers_of_build;

/// A service mounts these host directories for their existing contents, which a new volume would lack.
const SYSTEM_DIRS: [&str; 8] = [
    "/dev", "/etc", "/lib", "/proc", "/run", "/sys", "/usr", "/var/run",
];
const DATABASE_EXTENSIONS: [&str; 3] = ["db", "sqlite", "sqlite3"];
/// Starts the name of a volume that stores a project path.
pub const PROJECT_VOLUME_PREFIX: &str = "work-";

pub struct BindMount {
    pub point: PathBuf,
    pub source: BindSource,
    pub is_writable: bool,
    /// The entry of `mounts` that has added this mount inside another one.
    pub subdirectory_key: Option<String>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum BindSource {
    /// A path relative to the project directory.
    Project(PathBuf),
    /// A path outside the project, as the Compose file has it.
    Host(PathBuf),
}

impl fmt::Display for BindSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BindSource::Project(path) => join(Path::new("."), path).display().fmt(f),
            BindSource::Host(path) => path.display().fmt(f),
        }
    }
}

impl BindSource {
    /// Nodes store data under this name, so its format must not change.
    pub fn volume_name(&self) -> String {
        let name = match self {
            BindSource::Project(path) => format!("{PROJECT_VOLUME_PREFIX}{}", path.display()),
            BindSource::Host(path) => format!(
                "host-{}",
                path.to_string_lossy().trim_start_matches(['/', '~', '.'])
            ),
        };
        name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-")
    }

    pub fn project_path(&self) -> Option<&Path> {
        match self {
            BindSource::Project(path) => Some(path),
            BindSource::Host(_) => None,
        }
    }

    fn relative_to(&self, parent: &BindSource) -> Option<&Path> {
        match (self, parent) {
            (BindSource::Project(path), BindSource::Project(parent))
            | (BindSource::Host(path), BindSource::Host(parent)) => path.strip_prefix(parent).ok(),
            _ => None,
        }
    }
}

/// Returns the project path that `volume` mounts.
pub fn project_source(volume: &VaggaVolumeConfig) -> Option<&Path> {
    match volume {
        VaggaVolumeConfig::BindRO(source) | VaggaVolumeConfig::BindRW(source) => {
            source.strip_prefix(PROJECT_MOUNT_POINT).ok()
        }
        _ => None,
    }
}

/// Joins two paths, without a trailing slash if `relative` is empty.
pub fn join(base: &Path, relative: &Path) -> PathBuf {
    base.iter().chain(relative).collect()
}

type BindUse<'a> = (&'a MountedService<'a>, &'a BindMount);

fn has_database(uses: &[BindUse]) -> bool {
    uses.iter()
        .any(|(service, _)| service.process.is_known_database())
}

/// Returns whether `source` configures services that may be data stores, which must not restart with the project's code.
fn is_only_for_data_store(context: &DeploymentContext, source: &BindSource, uses: &[BindUse]) -> bool {
    let may_be_data_store = |(service, _): &BindUse| {
        let process = service.process;
        let others = Vec::from_iter(service.binds.iter().filter(|other| other.source != *source));
        let is_public = process.release.is_web || context.is_named_as_public(&process.name);
        let is_inferred = (service.has_volumes() || others.iter().any(|other| other.is_writable))
            && process.is_service()
            && !is_public
            && others
                .iter()
                .all(|other| source.relative_to(&other.source).is_none());
        let declared = context.file.config.data_stores.get(&process.name);
        declared.copied().unwrap_or(is_inferred)
    };
    has_database(uses)
        || uses
            .iter()
            .filter(|(service, _)| !service.process.is_copy())
            .all(may_be_data_store)
}

/// Returns the name of the volume for `source`. A named volume that is stored in the project keeps its name.
fn own_volume_name(source: &BindSource, uses: &[BindUse]) -> String {
    let named = |(service, bind): &BindUse| {
        let mount = service.process.declared()?.mount_at(&bind.point)?;
        mount.volume.device.is_some().then(|| mount.source.clone())
    };
    uses.iter()
        .find_map(named)
        .unwrap_or_else(|| source.volume_name())
}

/// The state of a bind mount's source in the checkout.
#[derive(Default)]
struct SourceFacts {
    /// The project path after resolving symlinks. For a host path, this is a name that the project lacks.
    path: PathBuf,
    is_file: bool,
    has_local_content: bool,
    /// Whether git tracks a file there, or `include` lists one.
    has_deployed_files: bool,
}

enum BindDecision {
    Code,
    Data {
        volume: String,
        owner: FileOwner,
        /// Whether the running release has the volume at a mount point of this source.
        is_mounted: bool,
        checkout: Option<Box<CheckoutMount>>,
    },
}

/// The decisions about all sources. An omitted or undecided source has no entry.
pub struct BindPlanner<'a> {
    context: &'a DeploymentContext<'a>,
    decisions: BTreeMap<&'a BindSource, (SourceFacts, BindDecision)>,
}

impl<'a> BindPlanner<'a> {
    pub fn new(
        project: &VaggaProject,
        context: &'a DeploymentContext<'a>,
        services: &'a [MountedService<'a>],
        questions: &mut MountQuestions,
        problems: &mut DeploymentProblems,
    ) -> Self {
        let mut by_source = BTreeMap::<_, Vec<BindUse>>::new();
        for service in services {
            for bind in &service.binds {
                by_source.entry(&bind.source).or_default().push((service, bind));
            }
        }
        let mut planner = BindPlanner {
            context,
            decisions: BTreeMap::new(),
        };
        // The order of the map decides a directory before the paths inside it.
        for (source, uses) in by_source {
            let Some((service, bind)) = uses.iter().find(|(_, bind)| bind.is_writable).or(uses.first())
            else {
                continue;
            };
            let subject = format!(
                "{}: {} mounts {source} at {}",
                service.location(&bind.point),
                service.process.name,
                bind.point.display()
            );
            let facts = inspect(context, source, &uses, &mut questions.kinds);
            let may_ask = uses.iter().any(|(service, _)| !service.process.is_on_demand());
            let key = source.to_string();
            let volume = own_volume_name(source, &uses);
            let is_project_dir = source.project_path().is_some() && !facts.is_file;
            let is_code_dir = is_project_dir && facts.has_deployed_files;
            let joins_checkout = is_code_dir
                && answer(context, &key).is_none()
                && planner.enclosing_checkout(source).is_some()
                && !is_only_for_data_store(context, source, &uses)
                && planner.deployed_volume(source, &uses).as_ref() != Some(&volume);
            let purpose = match joins_checkout {
                true => Ok(MountPurpose::checkout),
                false => questions.decide(context, (&key, &volume), || {
                    planner.default_purpose(source, &facts, &uses, may_ask)
                }),
            };
            let purpose = match purpose {
                Ok(MountPurpose::checkout) if !is_project_dir => Err(NOT_A_CHECKOUT.into()),
                purpose => purpose,
            };
            let is_subdirectory = uses.iter().any(|(_, bind)| bind.subdirectory_key.is_some());
            if is_subdirectory && matches!(purpose, Ok(MountPurpose::code | MountPurpose::omit)) {
                problems.add(
                    format!("{subject}, which has conflicting entries under `mounts`."),
                    format!("Set {key:?} to `data` in {}.", context.file.name),
                );
            }
            let decision = match purpose {
                Ok(MountPurpose::omit) => continue,
                Ok(purpose @ (MountPurpose::data | MountPurpose::checkout)) => {
                    planner.volume((source, &facts), purpose, &uses, &subject, problems)
                }
                Ok(MountPurpose::code) => match planner.missing_files(bind, &facts) {
                    None => BindDecision::Code,
                    Some((reason, hint)) => {
                        if may_ask {
                            problems.add(format!("{subject}, {reason}."), hint);
                            problems.ask(
                                QuestionStage::Details,
                                format!("{subject}, {reason}."),
                                missing_files_choices(source, &facts),
                            );
                        }
                        continue;
                    }
                },
                Err(reason) => {
                    let access = if bind.is_writable { "writable" } else { "read-only" };
                    questions.ask(&key, format!("{subject}, {access}, {reason}"));
                    if !provides_secret_file(context, services, source)
                        && uses
                            .iter()
                            .all(|bind_use| covers_copied_project(project, context, &facts, bind_use))
                    {
                        questions.recommend(&key, MountPurpose::omit);
                    } else if is_code_dir {
                        questions.recommend(&key, MountPurpose::checkout);
                    }
                    BindDecision::Code
                }
            };
            planner.decisions.insert(source, (facts, decision));
        }
        planner
    }

    /// Returns the purpose of a source that the deploy file does not mention, or the reason why the user must decide.
    fn default_purpose(
        &self,
        source: &BindSource,
        facts: &SourceFacts,
        uses: &[BindUse],
        may_ask: bool,
    ) -> Result<MountPurpose, &'static str> {
        let ask = |reason, default| if may_ask { Err(reason) } else { Ok(default) };
        let is_writable = uses.iter().any(|(_, bind)| bind.is_writable);
        let is_image_volume = |(service, bind): &BindUse| {
            service
                .image_volumes
                .keys()
                .any(|volume| bind.point.starts_with(volume))
        };
        let is_database = DATABASE_EXTENSIONS
            .iter()
            .any(|name| facts.path.extension() == Some(name.as_ref()));
        let is_in_volume =
            self.path_in_enclosing_volume(source).is_some() && !facts.has_deployed_files && !facts.is_file;
        match source {
            // The running release decides before git does, so that a commit cannot detach a volume.
            _ if self.deployed_volume(source, uses).is_some() || is_in_volume => Ok(MountPurpose::data),
            _ if uses.iter().any(|(_, bind)| bind.subdirectory_key.is_some()) => Ok(MountPurpose::data),
            _ if !is_writable => Ok(MountPurpose::code),
            BindSource::Host(path)
                if facts.is_file
                    || path.file_name().is_none()
                    || SYSTEM_DIRS.iter().any(|dir| path.starts_with(dir)) =>
            {
                Ok(MountPurpose::code)
            }
            BindSource::Host(path) if path.starts_with(".") || path.starts_with("..") => {
                ask("from outside the project", MountPurpose::code)
            }
            BindSource::Host(_) => ask(
                "but a release cannot use that directory of the server, so its volume would start empty",
                MountPurpose::data,
            ),
            _ if uses
                .iter()
                .any(|(service, bind)| service.has_changed_file(&bind.point)) =>
            {
                ask(
                    "and the running service has changed that file",
                    MountPurpose::code,
                )
            }
            _ if facts.is_file && (is_database || facts.has_deployed_files && !facts.has_local_content) => {
                ask("and the file is empty or a database", MountPurpose::code)
            }
            _ if facts.is_file => Ok(MountPurpose::code),
            _ if facts.has_deployed_files => ask("and git tracks files there", MountPurpose::code),
            _ if facts.path.file_name().is_none() => Ok(MountPurpose::code),
            _ if facts.has_local_content && !uses.iter().any(is_image_volume) => ask(
                "and its local files are not uploaded, because git does not track them",
                MountPurpose::data,
            ),
            _ => Ok(MountPurpose::data),
        }
    }

    /// Returns the reason and the next step if the release cannot provide the files of `bind`.
    fn missing_files(&self, bind: &BindMount, facts: &SourceFacts) -> Option<(&'static str, String)> {
        let file = self.context.file;
        let source = &bind.source;
        // An empty file is no substitute for a configuration file.
        let empty_volume = match facts.is_file && facts.has_local_content {
            true => String::new(),
            false => format!("`\"{source}\": data` (a new, empty volume) or "),
        };
        let alternatives = format!(
            "To deploy without its contents, add {empty_volume}`\"{source}\": omit` under `mounts` in {}.",
            file.name
        );
        let BindSource::Project(path) = source else {
            let hint = format!(
                "Copy it into the project, add `./COPY:{}:ro` to the service's `volumes` in {}, \
                 and `git add` both.\n{alternatives}",
                bind.point.display(),
                self.context.editable_compose_file
            );
            return Some(("but the cluster does not have that path", hint));
        };
        // A missing production version of an environment file is a problem of its own.
        let mut encrypted = file
            .config
            .secret_files
            .keys()
            .chain(file.config.env_file_texts.keys());
        let has_secret = encrypted.any(|secret| Path::new(secret.trim_start_matches("./")).starts_with(path))
            || self
                .context
                .missing_env_files
                .iter()
                .any(|missing| Path::new(missing) == path);
        if facts.has_deployed_files || has_secret || !facts.is_file && !facts.has_local_content {
            return None;
        }
        let mut hint = format!("Add it with `git add`, or list it under `include`.\n{alternatives}");
        if facts.is_file {
            hint = format!(
                "If it is secret, encrypt its production contents (for a new password, replace `< FILE` with --random):\n  \
                 {} {} < FILE\nIf it is not secret: {hint}",
                file.secret_command("--file"),
                shell_quote_if_needed(&path.to_string_lossy())
            );
        }
        Some(("but git does not track it", hint))
    }

    /// Returns the volume in which the running release stores `source`.
    fn deployed_volume(&self, source: &BindSource, uses: &[BindUse]) -> Option<String> {
        let names = [
            Some(own_volume_name(source, uses)),
            self.path_in_enclosing_volume(source),
        ];
        let mut deployed = self
            .context
            .deployed
            .processes
            .values()
            .flat_map(|process| process.volumes.values());
        let in_place = |(service, bind): &BindUse<'_>| match source {
            BindSource::Host(_) => running::volume_of_host_path(self.context.deployed, service, &bind.point),
            BindSource::Project(_) => None,
        };
        deployed
            .find(|volume| names.iter().flatten().any(|name| name == *volume))
            .cloned()
            .or_else(|| uses.iter().find_map(in_place))
    }

    fn path_in_enclosing_volume(&self, source: &BindSource) -> Option<String> {
        self.decisions
            .iter()
            .rev()
            .find_map(|(parent, (_, decision))| match decision {
                BindDecision::Data { volume, .. } => {
                    Some(format!("{volume}/{}", source.relative_to(parent)?.display()))
                }
                BindDecision::Code => None,
            })
    }

    /// Returns the checkout that is the nearest volume around `source`, as a mount of `source` has it.
    fn enclosing_checkout(&self, source: &BindSource) -> Option<Box<CheckoutMount>> {
        let mut decisions = self.decisions.iter().rev();
        let (checkout, relative) = decisions.find_map(|(parent, (_, decision))| match decision {
            BindDecision::Data { checkout, .. } => Some((checkout, source.relative_to(parent)?)),
            BindDecision::Code => None,
        })?;
        let mut checkout = checkout.clone()?;
        checkout.subdir.push(relative);
        Some(checkout)
    }

    fn new_checkout(&self, dir: &Path, volume: &str) -> std::io::Result<Box<CheckoutMount>> {
        let files = self
            .context
            .checkout
            .file_tree(dir, &self.context.files.selection)?;
        Ok(Box::new(CheckoutMount {
            volume: volume.into(),
            copy: ProjectCopy {
                source: dir.into(),
                owner: FileOwner::ROOT,
                is_file: false,
                is_checkout: true,
            },
            revision: revision(&files)?,
            files: files.into(),
            subdir: PathBuf::new(),
            is_pinned: false,
            mount_points: BTreeMap::new(),
            writers: BTreeMap::new(),
        }))
    }

    fn volume(
        &self,
        (source, facts): (&BindSource, &SourceFacts),
        purpose: MountPurpose,
        uses: &[BindUse],
        subject: &str,
        problems: &mut DeploymentProblems,
    ) -> BindDecision {
        let enclosing_path = self.path_in_enclosing_volume(source);
        let enclosing_checkout = self.enclosing_checkout(source);
        // A release would update the tracked files of a `data` directory inside a checkout.
        let is_separate = enclosing_checkout.is_some()
            && match facts.has_deployed_files {
                true => purpose == MountPurpose::data || is_only_for_data_store(self.context, source, uses),
                false => has_database(uses),
            };
        let volume = self
            .deployed_volume(source, uses)
            .or_else(|| enclosing_path.clone().filter(|_| !is_separate))
            .unwrap_or_else(|| own_volume_name(source, uses));
        let checkout = match enclosing_checkout.filter(|_| enclosing_path.as_ref() == Some(&volume)) {
            _ if purpose != MountPurpose::checkout => None,
            Some(checkout) => Some(checkout),
            None => {
                let report = |e: &std::io::Error| {
                    let problem = format!("{subject}, but its files cannot be read: {e}.");
                    problems.add(
                        problem,
                        "Check their permissions, and that their names are valid UTF-8.",
                    );
                };
                self.new_checkout(&facts.path, &volume).inspect_err(report).ok()
            }
        };
        let is_mounted = uses
            .iter()
            .any(|(service, bind)| service.deployed_volume(&bind.point) == Some(&volume));
        for (other, (_, decision)) in &self.decisions {
            // Directories that already share the volume have their files mixed, so a new name would lose some.
            if matches!(decision, BindDecision::Data { volume: taken, is_mounted: is_other_mounted, .. }
                if *taken == volume && !(is_mounted && *is_other_mounted))
            {
                problems.add(
                    format!("{subject}, which would share the volume {volume} with {other}."),
                    "Rename one of the two directories.",
                );
            }
        }
        // Any service may create the volume, so all agree on an owner that lets the writers write.
        let writers = uses.iter().filter(|(_, bind)| bind.is_writable);
        let users = writers.clone().map(|(service, _)| service.user);
        let image_owners = writers
            .clone()
            .filter_map(|(service, bind)| service.image_owner(&bind.point));
        let php_users = writers.filter_map(|(service, _)| service.php_user().filter(|_| checkout.is_some()));
        let mut owners = users.chain(image_owners).chain(php_users);
        let enclosing_owner = self
            .decisions
            .iter()
            .find_map(|(parent, (_, decision))| match decision {
                BindDecision::Data { owner, .. } => source.relative_to(parent).map(|_| *owner),
                BindDecision::Code => None,
            });
        let owner = owners.find(|owner| owner.uid != 0).or(enclosing_owner);
        BindDecision::Data {
            volume,
            is_mounted,
            owner: owner.unwrap_or(FileOwner::ROOT),
            checkout,
        }
    }

    /// Returns the production mount for `bind`, or `None` if nothing is mounted.
    pub fn plan(&self, service: &MountedService, bind: &BindMount) -> Option<ReleaseMount> {
        let (facts, decision) = self.decisions.get(&bind.source)?;
        let copy = |owner| ProjectCopy {
            source: facts.path.clone(),
            owner,
            is_file: facts.is_file,
            is_checkout: false,
        };
        Some(match decision {
            BindDecision::Code => ReleaseMount::ProjectFiles {
                copy: copy(if bind.is_writable {
                    service.user
                } else {
                    FileOwner::ROOT
                }),
                is_writable: bind.is_writable,
            },
            BindDecision::Data {
                volume,
                owner,
                checkout,
                ..
            } => ReleaseMount::Volume(ReleaseVolume {
                path: volume.clone(),
                owner: *owner,
                // The code around a subdirectory expects the directories that hold only placeholders.
                seed: (checkout.is_none()
                    && (facts.has_deployed_files || facts.is_file || bind.subdirectory_key.is_some()))
                .then(|| VolumeSeed::Project(copy(*owner))),
                is_read_only: !bind.is_writable,
                checkout: checkout.clone(),
            }),
        })
    }
}

/// Returns whether `source` contains an entry of `secret-files` that has no mount of its own.
fn provides_secret_file(
    context: &DeploymentContext,
    services: &[MountedService],
    source: &BindSource,
) -> bool {
    let binds = services.iter().flat_map(|service| &service.binds);
    context.file.config.secret_files.keys().any(|path| {
        let secret = BindSource::Project(path.trim_start_matches("./").into());
        secret.relative_to(source).is_some() && binds.clone().all(|bind| bind.source != secret)
    })
}

/// Returns whether a mount of the project or of a build context covers the image's copy of that directory.
///
/// Other directories do not count, because an image often has a copy of a directory that receives uploads.
fn covers_copied_project(
    project: &VaggaProject,
    context: &DeploymentContext,
    facts: &SourceFacts,
    (service, bind): &BindUse,
) -> bool {
    let is_build_context = |step: &SetupStep| {
        matches!(step, SetupStep::Instruction(instruction)
            if Path::new(".").join(&instruction.context.dir) == Path::new(".").join(&facts.path))
    };
    let containers = containers_of_build(project, &service.process.info.container);
    let mut steps = containers.iter().flat_map(|container| &container.setup);
    if facts.path.file_name().is_some() && !steps.any(is_build_context) {
        return false;
    }
    // The image shows the result of variables and build stages. `.dockerignore` may have excluded some files.
    let tracked = context.files.selection.files.iter();
    let (copied, missing): (Vec<_>, Vec<_>) = tracked
        .filter_map(|path| path.strip_prefix(&facts.path).ok())
        .partition(|path| service.image_entry(&bind.point.join(path)).is_some());
    copied.len() > missing.len()
}

fn missing_files_choices(source: &BindSource, facts: &SourceFacts) -> AnswerStep {
    let key = source.to_string();
    let mut choices = Vec::new();
    if let Some(path) = source.project_path().filter(|_| facts.has_local_content) {
        choices.push(AnswerChoice::new(
            "include",
            "upload the local copy unencrypted with each release",
            [AnswerStep::Include(vec![path.into()])],
        ));
    }
    if !(facts.is_file && facts.has_local_content) {
        choices.push(choice(&key, MountPurpose::data, "mount a new, empty volume"));
    }
    choices.extend([
        choice(&key, MountPurpose::omit, "mount nothing"),
        AnswerChoice::stop(),
    ]);
    match source.project_path().filter(|_| facts.is_file) {
        Some(path) => AnswerStep::EnterSecretFile {
            path: path.display().to_string(),
            alternatives: choices,
        },
        None => AnswerStep::Choose(choices),
    }
}

fn inspect(
    context: &DeploymentContext,
    source: &BindSource,
    uses: &[BindUse],
    kinds: &mut MountKinds,
) -> SourceFacts {
    // The source may not exist in this checkout, so the mount point has to reveal its kind.
    let expects_file = |(service, bind): &BindUse| {
        let is_secret_or_config = bind.subdirectory_key.is_none()
            && service
                .process
                .declared()
                .is_some_and(|declared| declared.mount_at(&bind.point).is_none());
        let has_same_extension = bind.point.extension().is_some_and(|extension| {
            extension != "d"
                && source
                    .to_string()
                    .ends_with(&format!(".{}", extension.to_string_lossy()))
        });
        service.image_entry(&bind.point).map_or(
            is_secret_or_config || has_same_extension || bind.point.ends_with(".env"),
            |kind| kind != FileKind::Dir,
        )
    };
    let mut facts = SourceFacts {
        path: Path::new(".vagga").join(source.volume_name()),
        ..SourceFacts::default()
    };
    let entry = match source {
        BindSource::Host(path) => context.checkout.host_entry(path),
        BindSource::Project(path) => {
            let resolved = context.checkout.resolve(path).ok();
            facts.has_deployed_files = resolved
                .as_ref()
                .is_some_and(|path| context.files.has_sources_at(path));
            facts.path = resolved.unwrap_or(path.clone());
            context.checkout.entry(path)
        }
    };
    if let Some(entry) = entry {
        facts.is_file = !entry.is_dir;
        facts.has_local_content = entry.has_content;
    } else {
        facts.is_file = uses
            .iter()
            .filter(|bind_use| expects_file(bind_use))
            .any(|(service, bind)| {
                service.deployed_volume(&bind.point).is_none_or(|volume| {
                    !running::keep_kind(
                        context.deployed,
                        &running::directory_key(volume),
                        DIRECTORY,
                        kinds,
                    )
                })
            });
    }
    facts
}
