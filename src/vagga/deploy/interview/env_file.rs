//! Creates or changes the production version of an environment file in the user's editor.

use std::path::Path;

use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;

use super::DeploymentInterview;
use super::prompt::{self, NoAnswer};
use crate::facts::checkout::Checkout;
use crate::notes::warn_once;
use crate::plan::question::EnvFileRequest;
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::{env_files, env_text, missing_values};
use crate::secrets::editor::{self, EditorOutcome};
use crate::secrets::encryption;
use crate::secrets::env_file_import::{self, EnvFileTarget};
use crate::secrets::stored_env_file::{self, StoredEnvFile};
use crate::verwalter::VerwalterInvocation;

/// Starts the lines that explain the file in the editor. They are not saved.
const INSTRUCTION_PREFIX: &str = "# vagga: ";

enum EnvFileSource<'a> {
    Unchanged(&'a str),
    Editor,
    OtherFile,
    Empty,
}

/// Implements `vagga secret --on APP --edit`. `named` is the value of `--as`.
pub fn edit_env_file(
    project: &VaggaProject,
    application: &str,
    named: Option<&str>,
) -> Result<(), VaggaError> {
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let file = encryption::load(project, &verwalter, application)?;
    let checkout = Checkout::open(project)?;
    let mut values = ProductionValues::new(project, &file, &checkout)?;
    let target = EnvFileTarget::select(&mut values, None, named)?;
    let request = missing_values::request(&values, &target.processes, &target.path, []);
    let is_first_release = verwalter.describe(application)?.version.is_none();
    let mut interview = DeploymentInterview::new(project, application, &verwalter, is_first_release, true);
    let edited = interview.edit_text(&values, &request);
    let stored = match edited
        .and_then(|(text, entries)| interview.encrypt_text(&values, &request.path, &text, &entries))
    {
        Ok(stored) => stored,
        Err(NoAnswer::Failed(error)) => return Err(error),
        Err(NoAnswer::Stopped) => return Err(VaggaError::new("stopped; nothing was saved")),
    };
    let label = format!("the production version of {}", request.path);
    encryption::store(project, &file, &label, |config| stored.insert_into(config))
}

impl DeploymentInterview<'_> {
    pub(super) fn enter_env_file(&mut self, request: &EnvFileRequest) -> Result<(), NoAnswer> {
        let (file, path) = (self.file()?, &request.path);
        let checkout = Checkout::open(self.project)?;
        let values = ProductionValues::new(self.project, &file, &checkout)?;
        let mut choices = Vec::new();
        if let Some(original) = request.original.as_ref().filter(|_| request.is_for_production) {
            choices.push((
                "import",
                format!("use {original} as it is"),
                EnvFileSource::Unchanged(original),
            ));
        }
        let edit = match &request.original {
            _ if file.config.env_files.contains_key(path) => {
                "complete the stored values in your editor".into()
            }
            Some(original) => format!("start from {original} with new passwords, in your editor"),
            None => "enter the values in your editor".into(),
        };
        choices.extend([
            ("edit", edit, EnvFileSource::Editor),
            (
                "file",
                "use another file that has the production values".into(),
                EnvFileSource::OtherFile,
            ),
            (
                "empty",
                "production needs none of its values".into(),
                EnvFileSource::Empty,
            ),
        ]);
        let read = |source: &str| env_file_import::read_checked(&values, source, path);
        let (text, entries) = match prompt::choose(choices, (!request.is_for_production).then_some("edit"))? {
            EnvFileSource::Unchanged(original) => {
                read(&self.project.resolve_path(original.as_ref())?.to_string_lossy())?
            }
            EnvFileSource::Editor => self.edit_text(&values, request)?,
            EnvFileSource::OtherFile => {
                prompt::read("Path", None, |source| read(source).map_err(|error| error.message))?
            }
            EnvFileSource::Empty => Default::default(),
        };
        let stored = self.encrypt_text(&values, path, &text, &entries)?;
        self.edit(|config| stored.insert_into(config))
    }

    /// Returns the text that the user has saved, and its values.
    fn edit_text(
        &mut self,
        values: &ProductionValues,
        request: &EnvFileRequest,
    ) -> Result<(String, ValuesByName), NoAnswer> {
        let path = &request.path;
        let mut instructions = vec![
            format!("This is {path} in production. It is encrypted when you save it and close the editor."),
            "Set the site's URL and allowed hosts, and turn debugging off.".into(),
        ];
        let first_secret = self.secrets.len();
        let (mut text, previous, development) = match stored_env_file::decrypt(values, self.verwalter, path)?
        {
            Some((text, entries)) => {
                instructions.pop();
                (text, entries, ValuesByName::new())
            }
            None => {
                let original = request.original.as_deref().map(Path::new);
                let bytes = original.map(|original| self.project.read(original)).transpose()?;
                let text = common::text::decode_lossy(&bytes.unwrap_or_default());
                let (development, _) = env_files::parse(values, path, &text, path)?;
                let mut initial =
                    ValuesByName::from_iter(request.missing.iter().map(|name| (name.clone(), String::new())));
                let text = env_text::with_values(&text, &initial);
                instructions.extend(
                    env_files::list(&request.missing)
                        .map(|names| format!("The Compose files also need these, at the end: {names}")),
                );
                initial.extend(development.clone());
                let text = self.with_new_passwords(values, request, &text, &initial, &mut instructions)?;
                (text, development.clone(), development)
            }
        };
        let entries = loop {
            let header = String::from_iter(
                instructions
                    .iter()
                    .map(|line| format!("{INSTRUCTION_PREFIX}{line}\n")),
            );
            let saved = match editor::edit(Path::new(path), &(header + &text))? {
                EditorOutcome::Saved(saved) => saved,
                // `vagga secret --edit` asks no questions, and also serves to read the file.
                EditorOutcome::Unsaved(error) if self.asked.is_empty() => return Err(error.into()),
                EditorOutcome::Unsaved(error) => {
                    common::report!("{}", error.report());
                    prompt::read(
                        "Press Enter to open it again, or Ctrl-D to stop",
                        None,
                        |_| Ok(()),
                    )?;
                    continue;
                }
            };
            // An added variable that the user has skipped gets its own question, instead of an empty value.
            let saved = String::from_iter(saved.split_inclusive('\n').map(|line| {
                let name = line.trim().strip_suffix('=');
                match request.missing.iter().any(|missing| name == Some(missing)) {
                    true => format!("{INSTRUCTION_PREFIX}{line}"),
                    false => line.into(),
                }
            }));
            let lines = saved.split_inclusive('\n');
            text = lines
                .filter(|line| !line.starts_with(INSTRUCTION_PREFIX))
                .collect();
            // The error's line number refers to the text with its instructions.
            let entries = match env_file_import::parse_checked(values, path, &saved, path, &previous) {
                Ok(entries) => entries,
                Err(error) if self.is_active => {
                    common::report!("{}", error.report());
                    prompt::read(
                        "Press Enter to correct it, or Ctrl-D to discard your changes",
                        None,
                        |_| Ok(()),
                    )?;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            let mut unchanged = env_file_import::unchanged_secrets(&entries, &development);
            unchanged.retain(|name| values.listed(name).is_none());
            let Some(names) = env_files::list(unchanged).filter(|_| !request.is_for_production) else {
                break entries;
            };
            warn_once!("{names}: same value as in development; production should have its own secrets");
            let choices = vec![
                ("keep", "use these values in production".into(), true),
                ("edit", "open the file again".into(), false),
            ];
            if !self.is_active || prompt::choose(choices, None)? {
                break entries;
            }
        };
        for chosen in self.secrets.iter_mut().skip(first_secret) {
            chosen.follow_edit(&entries);
        }
        Ok((text, entries))
    }

    fn encrypt_text(
        &self,
        values: &ProductionValues,
        path: &str,
        text: &str,
        entries: &ValuesByName,
    ) -> Result<StoredEnvFile, NoAnswer> {
        let stored = values.file.config.env_files.get(path);
        let mut clear = Vec::new();
        for (name, value) in entries {
            let is_undecided = stored.is_none_or(|stored| !stored.contains_key(name))
                && values.production.needs_clear_text(name)
                && !env_files::stays_clear(values, name, value);
            if self.is_active && is_undecided && allows_clear_text(name)? {
                clear.push(name.clone());
            }
        }
        let stored = StoredEnvFile::encrypt(values, self.verwalter, path, (text, entries), &clear)?;
        env_file_import::report_stored(values, path, &stored);
        Ok(stored)
    }
}

fn allows_clear_text(name: &str) -> Result<bool, NoAnswer> {
    common::report!("\n{name} is needed to build the release, where an encrypted value cannot work.");
    let choices = vec![
        ("clear", "store it unencrypted in the deploy file".into(), true),
        (
            "encrypt",
            "encrypt it; the deployment then stops until you change that use".into(),
            false,
        ),
    ];
    prompt::choose(choices, None)
}
