//! Asks for passwords, keys and secret files.

use std::path::Path;

use rustc_serialize::base64::{STANDARD, ToBase64, URL_SAFE};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::digest::hex;

use super::DeploymentInterview;
use super::prompt::{self, NoAnswer};
use crate::plan::question::{AnswerChoice, AnswerStep, DeploymentQuestion, SecretPolicy, SecretRequest};
use crate::plan::values::passwords::UrlLogin;
use crate::plan::values::production_values::ValuesByName;
use crate::secrets::{assignment, encryption as secret, input as secret_input};
use common::secrets::credential_names::{has_word, store_kind};

const UNENCRYPTED_NOTE: &str = ", stored unencrypted";

/// An answer of this run, which other credentials may have to share.
pub struct ChosenSecret {
    pub name: String,
    /// The variable's name, or the kind of data store whose password it holds.
    pub purpose: String,
    pub previous: String,
    pub value: String,
    /// Whether the value is already encrypted in an environment file, where a later answer cannot replace it.
    pub is_in_env_file: bool,
}

impl ChosenSecret {
    /// Takes the value that the user has saved in the environment file with `entries`.
    pub fn follow_edit(&mut self, entries: &ValuesByName) {
        if let Some(value) = entries.get(&self.name) {
            self.value = UrlLogin::parse(value).map_or(value.clone(), |login| login.password);
        }
    }
}

enum SecretSource {
    Random,
    Terminal,
    Value(String),
}

enum FileSource<'a> {
    Local(String),
    Random,
    Terminal,
    Other(&'a AnswerChoice),
}

impl DeploymentInterview<'_> {
    /// Asks once for all secrets among `questions` whose default answer is a random value.
    pub(super) fn offer_random_secrets(&mut self, questions: &[&DeploymentQuestion]) -> Result<(), NoAnswer> {
        let mut requests = Vec::new();
        for question in questions {
            if let AnswerStep::EnterSecret(request) = &question.step
                && matches!(request.policy, SecretPolicy::Random | SecretPolicy::Login)
                && self.known_password(request).is_none()
            {
                requests.push((&question.text, request));
            }
        }
        if requests.len() < 2 {
            return Ok(());
        }
        common::report!("");
        for (text, _) in &requests {
            common::report!("{text}");
        }
        let choices = vec![
            (
                "random",
                "generate a separate value for each, and show the login passwords once".into(),
                true,
            ),
            ("each", "decide for each secret".into(), false),
        ];
        if prompt::choose(choices, Some("random"))? {
            for (text, request) in requests {
                self.asked.insert(text.clone());
                self.store_secret(request, generate_for(request)?)?;
            }
        }
        Ok(())
    }

    /// Returns the password that an environment file already has for the data store of `request`.
    fn known_password(&self, request: &SecretRequest) -> Option<&ChosenSecret> {
        let is_root = request.policy != SecretPolicy::Existing
            && request.names.iter().all(|name| has_word(name, "ROOT"));
        let store = request.names.iter().find_map(|name| store_kind(name));
        let is_fixed = matches!(request.policy, SecretPolicy::Fixed | SecretPolicy::ClearText);
        let store = store.filter(|_| !is_root && !is_fixed);
        self.env_file_secret(store?, request.current.as_deref().unwrap_or_default())
    }

    pub(super) fn enter_secret(&mut self, request: &SecretRequest) -> Result<(), NoAnswer> {
        let value = match self.known_password(request) {
            Some(chosen) => {
                common::report!("Using the password that you have chosen for {}.", chosen.name);
                chosen.value.clone()
            }
            None => self.choose_secret(request)?,
        };
        self.store_secret(request, value)
    }

    fn store_secret(&mut self, request: &SecretRequest, value: String) -> Result<(), NoAnswer> {
        let previous = request.current.clone().unwrap_or_default();
        let values = request
            .names
            .iter()
            .map(|name| (name.clone(), value.clone()))
            .collect();
        // The value that can be kept comes from a tracked file.
        if value.is_empty() || value == previous || request.policy == SecretPolicy::ClearText {
            if !value.is_empty() {
                common::report!("The value of {} is stored unencrypted.", request.names.join(", "));
            }
            return self.store_variables(values, &ValuesByName::new());
        }
        let file = self.file()?;
        let mut updated =
            assignment::with_secret(self.project, self.verwalter, &file, &request.names, &value)?;
        updated.environ.retain(|name, _| !request.names.contains(name));
        self.edit(|config| *config = updated)?;
        let name = request.names.first().cloned().unwrap_or_default();
        self.secrets.push(ChosenSecret {
            purpose: name.clone(),
            name,
            previous,
            value,
            is_in_env_file: false,
        });
        Ok(())
    }

    /// Returns the replacement of the password `previous` in the environment files.
    pub(super) fn env_file_secret(&self, purpose: &str, previous: &str) -> Option<&ChosenSecret> {
        self.secrets
            .iter()
            .find(|chosen| chosen.is_in_env_file && chosen.purpose == purpose && chosen.previous == previous)
    }

    fn choose_secret(&self, request: &SecretRequest) -> Result<String, NoAnswer> {
        use SecretPolicy::{ClearText, Existing, Fixed, Login, Random, Unknown};
        let (label, policy) = (request.names.join(", "), request.policy);
        let current = request.current.as_deref().unwrap_or_default();
        let mut choices = Vec::new();
        match policy {
            Random => choices.push(("random", "generate a value".into(), SecretSource::Random)),
            Login | Unknown => choices.push((
                "random",
                "generate a value, and show it once".into(),
                SecretSource::Random,
            )),
            Existing | Fixed | ClearText => {}
        }
        let note = match policy {
            Fixed => ", and change its copy yourself",
            ClearText => UNENCRYPTED_NOTE,
            _ => "",
        };
        choices.push((
            "enter",
            format!("type or paste the value{note}"),
            SecretSource::Terminal,
        ));
        if !current.is_empty() {
            choices.push((
                "keep",
                format!("use the development value{UNENCRYPTED_NOTE}"),
                SecretSource::Value(current.into()),
            ));
        }
        if !request.is_required
            && (matches!(policy, Unknown | Existing) || request.current.as_deref() == Some(""))
        {
            choices.push((
                "empty",
                "the application does not need it".into(),
                SecretSource::Value(String::new()),
            ));
        }
        let equal = self
            .secrets
            .iter()
            .filter(|chosen| chosen.previous == current && chosen.value != current);
        for chosen in equal.filter(|chosen| {
            !matches!(policy, Fixed | ClearText) && !current.is_empty() && !chosen.value.is_empty()
        }) {
            choices.push((
                &chosen.name,
                "share its value, only if the two must match".into(),
                SecretSource::Value(chosen.value.clone()),
            ));
        }
        Ok(
            match prompt::choose(choices, matches!(policy, Random | Login).then_some("random"))? {
                SecretSource::Value(value) => value,
                SecretSource::Terminal => prompt::read_secret(&label, false)?,
                SecretSource::Random => generate_for(request)?,
            },
        )
    }

    pub(super) fn enter_secret_file(
        &mut self,
        path: &str,
        alternatives: &[AnswerChoice],
    ) -> Result<(), NoAnswer> {
        let mut choices = Vec::new();
        let local = self.project.read(Path::new(path)).ok();
        if let Some(Ok(text)) = local.as_ref().map(|bytes| secret_input::decode(path, bytes)) {
            choices.push((
                "local",
                format!("encrypt the current contents of {path}"),
                FileSource::Local(text),
            ));
        }
        if may_be_password(Path::new(path), &local.unwrap_or_default()) {
            choices.push((
                "random",
                "generate a password, and encrypt it".into(),
                FileSource::Random,
            ));
        }
        choices.push((
            "enter",
            "type or paste the contents, and encrypt them".into(),
            FileSource::Terminal,
        ));
        for choice in alternatives {
            choices.push((
                &choice.name,
                choice.description.clone(),
                FileSource::Other(choice),
            ));
        }
        common::report!("Which contents does {path} have in production?");
        let source = match choices.len() {
            1 => FileSource::Terminal,
            _ => prompt::choose(choices, None)?,
        };
        let content = match source {
            FileSource::Local(text) => text,
            FileSource::Terminal => prompt::read_secret(path, true)?,
            FileSource::Random => secret::generate()?,
            FileSource::Other(choice) => return self.perform_choice(choice),
        };
        let encrypted = self.encrypt(&[(path.into(), content)].into())?;
        self.edit(|config| config.add_secret_files(self.project, encrypted))
    }
}

/// Generates the value of `request`, and prints it if a person may need it.
fn generate_for(request: &SecretRequest) -> Result<String, VaggaError> {
    let example = request.current.as_deref().unwrap_or_default();
    let value = generate_like(example, request.policy == SecretPolicy::Login)?;
    if request.policy != SecretPolicy::Random {
        common::report!("Save this value of {}: {value}", request.names.join(", "));
    }
    Ok(value)
}

/// Returns whether a file can consist of only a password. `content` is empty if the checkout lacks the file.
fn may_be_password(path: &Path, content: &[u8]) -> bool {
    let content = common::text::decode_lossy(content);
    // Base64 ends with `=`.
    let word = content.trim().trim_end_matches('=');
    if word.is_empty() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        return name
            .rsplit_once('.')
            .is_none_or(|(_, extension)| has_word(extension, "TXT SECRET PASSWORD PASS PWD TOKEN"));
    }
    !word.contains(|c: char| c.is_whitespace() || "=:{<".contains(c))
}

/// Generates a value with the format of `example`, because many programs need base64 or exactly 32 characters.
pub(super) fn generate_like(example: &str, is_login: bool) -> Result<String, VaggaError> {
    let bytes = sys::random::bytes::<32>().with_action("generate a secret")?;
    Ok(if example.starts_with("base64:") {
        format!("base64:{}", bytes.to_base64(STANDARD))
    } else if example.len() == 44 && example.ends_with('=') {
        // Letters and digits are valid in both alphabets of base64.
        bytes.to_base64(URL_SAFE).replace(['-', '_'], "A") + "="
    } else if example.len() == 32 || is_login {
        hex(&bytes[..16])
    } else {
        hex(&bytes)
    })
}
