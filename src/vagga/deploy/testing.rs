//! Runs the planner in tests, with stand-ins for git and for built images.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use common::application::process::DeployedApplication;
use serde_derive::Deserialize;
use sys::fs::FileKind;
use sys::namespace::{IdMapWriteMethod, UidGidMapRange, UserNamespaceIdMap};
use vagga_base::ids::ContainerIdMaps;
use vagga_project::config::SetupStep;
use vagga_project::container::account::ImageUserAccount;
use vagga_project::storage::ImageStartupConfig;
use vagga_project::testing::load_project;

use crate::deploy_file::ApplicationDeployFile;
use crate::facts::checkout::Checkout;
use crate::lithos::release_mounts::FileOwner;
use crate::plan::facts::{BuiltImages, GitFacts, ImageFacts, ImageFiles, TextMatcher};
use crate::plan::{self, AnswerSource, PlanInputs, Planning, ReleaseDraft, ReleasePlan};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CaseFacts {
    /// The images by their reference. Any other image is empty, and runs `server`.
    images: BTreeMap<String, CaseImage>,
    /// The files that git does not track. It tracks all others.
    untracked: Vec<PathBuf>,
    /// The files that differ from the running release's commit.
    modified: Vec<PathBuf>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct CaseImage {
    #[serde(deserialize_with = "startup_with_defaults")]
    startup: ImageStartupConfig,
    environ: BTreeMap<String, String>,
    files: Vec<PathBuf>,
}

/// A case names only the fields that matter to it.
fn startup_with_defaults<'de, D: serde::Deserializer<'de>>(input: D) -> Result<ImageStartupConfig, D::Error> {
    let given: BTreeMap<String, serde_json::Value> = serde::Deserialize::deserialize(input)?;
    let mut startup = serde_json::json!(ImageStartupConfig::default());
    for (name, value) in given {
        startup[name] = value;
    }
    serde_json::from_value(startup).map_err(serde::de::Error::custom)
}

struct CaseRepository {
    tracked: Vec<PathBuf>,
    untracked: Vec<PathBuf>,
    modified: Vec<PathBuf>,
}

/// Returns the files below `dir`, relative to it.
pub fn files_below(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            files.extend(files_below(&entry.path()).iter().map(|file| name.join(file)));
        } else {
            files.push(name);
        }
    }
    files
}

impl CaseFacts {
    /// Plans `application` of the project in `dir`. The result has the notes of both steps.
    pub fn plan(
        &self,
        dir: &Path,
        application: &str,
        deployed: &DeployedApplication,
        answers: AnswerSource,
    ) -> Planning<ReleasePlan> {
        let project = load_project(dir, &|_| None).unwrap();
        let file = ApplicationDeployFile::load(&project, application).unwrap();
        let mut checkout = Checkout::open(&project).unwrap();
        checkout.git = Box::new(self.repository(files_below(dir)));
        let Planning {
            notes,
            questions,
            result,
        } = plan::draft(PlanInputs {
            project: &project,
            file: &file,
            checkout: &checkout,
            is_first_release: deployed.version.is_none(),
            answers,
        });
        let mut planning = match result {
            Ok(draft) => {
                let built = self.built_images(&draft);
                let running = crate::migrate::running_release(deployed, &draft.processes);
                draft.complete(&built, &running)
            }
            Err(stop) => Planning {
                notes: Vec::new(),
                questions,
                result: Err(stop),
            },
        };
        planning.notes.splice(..0, notes);
        planning
    }

    fn repository(&self, mut files: Vec<PathBuf>) -> CaseRepository {
        files.retain(|file| !self.untracked.contains(file));
        CaseRepository {
            tracked: files,
            untracked: self.untracked.clone(),
            modified: self.modified.clone(),
        }
    }

    fn built_images(&self, draft: &ReleaseDraft) -> BuiltImages {
        let all_ids = UserNamespaceIdMap(vec![UidGidMapRange {
            inside: 0,
            outside: 0,
            count: 65536,
        }]);
        let mut built = BuiltImages::default();
        for name in draft.containers() {
            let described = match draft.project.config.containers[name].setup.first() {
                Some(SetupStep::FromImage(step)) => self.images.get(&step.image),
                _ => None,
            };
            let mut image = described.cloned().unwrap_or_default();
            if image.startup.command.is_empty() {
                image.startup.command.push("server".into());
            }
            let facts = ImageFacts {
                startup: image.startup.clone(),
                environ: image.environ.clone(),
                ids: ContainerIdMaps {
                    uid: all_ids.clone(),
                    gid: all_ids.clone(),
                    method: IdMapWriteMethod::Direct,
                },
                files: Box::new(image),
            };
            built.images.insert(name.clone(), facts);
        }
        built
    }
}

impl GitFacts for CaseRepository {
    fn tracked_files(&self) -> Option<Vec<PathBuf>> {
        Some(self.tracked.clone())
    }

    fn missing_submodules(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    fn forgotten_files(&self) -> Vec<PathBuf> {
        self.untracked.clone()
    }

    fn untracked_paths(&self) -> Vec<PathBuf> {
        self.untracked.clone()
    }

    fn lfs_pointers(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    fn is_ignored(&self, _: &Path) -> bool {
        false
    }

    fn modified_since(&self, _: &str, path: &Path) -> Vec<PathBuf> {
        self.modified
            .iter()
            .filter(|file| file.starts_with(path))
            .cloned()
            .collect()
    }
}

impl ImageFiles for CaseImage {
    fn kind(&self, path: &Path) -> Option<FileKind> {
        let file = self.files.iter().find(|file| file.starts_with(path))?;
        Some(if file == path {
            FileKind::File
        } else {
            FileKind::Dir
        })
    }

    fn owner(&self, path: &Path) -> Option<FileOwner> {
        self.kind(path).map(|_| FileOwner::ROOT)
    }

    fn has_files_in(&self, path: &Path) -> bool {
        self.kind(path) == Some(FileKind::Dir)
    }

    /// The files have no contents, so their names stand for the digest.
    fn content_digest(&self, path: &Path) -> Option<String> {
        let names = self
            .files
            .iter()
            .filter_map(|file| file.strip_prefix(path).ok()?.to_str());
        self.has_files_in(path).then(|| Vec::from_iter(names).join(" "))
    }

    fn is_same_entry(&self, first: &Path, second: &Path) -> bool {
        first == second && self.kind(first).is_some()
    }

    /// The image has no accounts, so only a numeric ID works.
    fn find_user(&self, user: &str) -> Result<ImageUserAccount, String> {
        let uid = user.parse().map_err(|_| format!("no user {user:?}"))?;
        Ok(ImageUserAccount {
            uid,
            gid: 0,
            groups: Vec::new(),
            home: None,
        })
    }

    fn find_text(&self, _: &[&Path], _: TextMatcher) -> Option<PathBuf> {
        None
    }
}
