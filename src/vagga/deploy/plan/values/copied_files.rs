//! Refuses images that contain a copy of an untracked environment file. `crate::facts::copied_env_files` finds the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use common::escape::shell_quote_if_needed;

use crate::deploy_file::ApplicationDeployFile;
use crate::plan::problems::DeploymentProblems;
use crate::plan::question::{AnswerChoice, AnswerStep, QuestionStage};

/// A place where the user can exclude a file from a build.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyExclusion {
    Dockerignore { file: PathBuf, context: PathBuf },
    CopyRules { source: PathBuf },
}

#[derive(Default)]
pub struct CopiedFiles {
    /// A description of each copy.
    pub findings: BTreeSet<String>,
    /// The copied files by the place where they can be excluded.
    pub exclusions: BTreeMap<CopyExclusion, BTreeSet<PathBuf>>,
    /// Whether a step other than a copy has read a private file.
    pub has_other_step: bool,
}

impl CopiedFiles {
    pub fn report(&self, file: &ApplicationDeployFile, problems: &mut DeploymentProblems) {
        if self.findings.is_empty() {
            return;
        }
        let mut hint = String::new();
        for (place, paths) in &self.exclusions {
            let below = |dir: &Path| {
                Vec::from_iter(
                    paths
                        .iter()
                        .map(|path| path.strip_prefix(dir).unwrap_or(path).display().to_string()),
                )
            };
            hint += &match place {
                CopyExclusion::Dockerignore { file, context } => {
                    let choices = vec![
                        AnswerChoice::new(
                            "exclude",
                            format!("add them to {}", file.display()),
                            [AnswerStep::ExcludeFromBuild(file.clone(), below(context))],
                        ),
                        AnswerChoice::new(
                            "include",
                            "upload them unencrypted, with their development values",
                            [AnswerStep::Include(paths.iter().cloned().collect())],
                        ),
                        AnswerChoice::stop(),
                    ];
                    let text = format!(
                        "The build in ./{} copies your untracked environment files: {}",
                        context.display(),
                        below(context).join(", ")
                    );
                    problems.ask(QuestionStage::Details, text, AnswerStep::Choose(choices));
                    let lines = Vec::from_iter(below(context).iter().map(|path| shell_quote_if_needed(path)))
                        .join(" ");
                    // The empty line ends a last line that has no line ending.
                    format!(
                        "Exclude them from the build:\n  printf '%s\\n' '' {lines} >> {}\n",
                        shell_quote_if_needed(&file.to_string_lossy())
                    )
                }
                CopyExclusion::CopyRules { source } if paths.contains(source) => {
                    format!("Remove the !Copy step of {} from vagga.yaml.\n", source.display())
                }
                CopyExclusion::CopyRules { source } => {
                    let rules: String = below(source)
                        .iter()
                        .map(|path| format!(", \"!/{path}\""))
                        .collect();
                    format!("Exclude them at the end of the `rules` of the !Copy step in vagga.yaml:\n  rules: [\"/\"{rules}]\n")
                }
            };
        }
        if self.has_other_step {
            hint += "Change the build step that makes the copy.\n";
        }
        problems.add(
            format!("A build copies your untracked environment files, which would reach the servers unencrypted:\n  {}", Vec::from_iter(self.findings.clone()).join("\n  ")),
            format!("{hint}To deploy such a file on purpose, list it under `include` in {}.", file.name),
        );
    }
}
