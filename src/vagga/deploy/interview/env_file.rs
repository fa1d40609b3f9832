//! Asks for the production values of an untracked environment file.

use super::prompt::{self, NoAnswer};
use super::secrets::ChosenSecret;
use super::DeploymentInterview;
use crate::facts::checkout::Checkout;
use crate::known_programs::credential_names::{
    accepts_random_value, guards_access, has_word, is_login, is_root_user, is_third_party, store_kind,
    uses_self_hosted_api, MAIN_DATABASE,
};
use crate::plan::question::{EnvFileRequest, SecretPolicy, SecretRequest};
use crate::plan::values::env_files;
use crate::plan::values::passwords::{mentions_password, UrlLogin};
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::secrets::env_file_import;

enum EnvFileSource<'a> {
    Unchanged(&'a str),
    Review,
    OtherFile,
}

impl DeploymentInterview<'_> {
    pub(super) fn enter_env_file(&mut self, request: &EnvFileRequest) -> Result<(), NoAnswer> {
        let (file, path) = (self.file()?, &request.path);
        let checkout = Checkout::open(self.project)?;
        let values = ProductionValues::new(self.project, &file, &checkout, self.rules)?;
        let mut choices = Vec::new();
        if let Some(original) = request.original.as_ref().filter(|_| request.is_for_production) {
            choices.push((
                "import",
                format!("use {original} as it is"),
                EnvFileSource::Unchanged(original),
            ));
        }
        let review = match &request.original {
            Some(original) => format!("start from {original}, replace its passwords, and edit its settings"),
            None => "enter the values now".into(),
        };
        choices.push(("review", review, EnvFileSource::Review));
        choices.push((
            "file",
            "use another file that has the production values".into(),
            EnvFileSource::OtherFile,
        ));
        let read =
            |source: &str| env_file_import::read_checked(&values, source, path).map(|(entries, _)| entries);
        let entries = match prompt::choose(choices, (!request.is_for_production).then_some("review"))? {
            EnvFileSource::Unchanged(original) => {
                read(&self.project.resolve_path(original.as_ref())?.to_string_lossy())?
            }
            EnvFileSource::Review => self.review(&values, request)?,
            EnvFileSource::OtherFile => {
                prompt::read("Path", None, |source| read(source).map_err(|error| error.message))?
            }
        };
        let lines = entries
            .iter()
            .map(|(name, value)| match value.contains(['\'', '\n']) {
                true => format!("{name}={}\n", serde_json::json!(value)),
                false => format!("{name}='{value}'\n"),
            });
        self.env_file_texts.insert(path.clone(), lines.collect());
        let (mut stored, mut plaintexts) = (ValuesByName::new(), ValuesByName::new());
        for (name, value) in entries {
            let is_clear = env_files::stays_clear(&values, &name, &value)
                || values.production.needs_clear_text(&name) && allows_clear_text(&name)?;
            if is_clear { &mut stored } else { &mut plaintexts }.insert(name, value);
        }
        stored.extend(self.encrypt(&plaintexts)?);
        self.edit(|config| config.env_files.insert(path.clone(), stored))
    }

    fn review(
        &mut self,
        values: &ProductionValues,
        request: &EnvFileRequest,
    ) -> Result<ValuesByName, NoAnswer> {
        let expanded = |edits: &ValuesByName| match &request.original {
            Some(source) => env_file_import::parse_with_edits(values, source, &request.path, edits),
            None => Ok(edits.clone()),
        };
        let original = expanded(&ValuesByName::new())?;
        let is_used = |name: &str| env_files::is_used(values, &request.path, name);
        let mut changed = ValuesByName::new();
        // Variables that only other entries use, as in `URL=pg://app:${PASSWORD}@db`, are already substituted.
        let used = Vec::from_iter(original.iter().filter(|(name, _)| is_used(name)));
        for (name, value) in used
            .iter()
            .copied()
            .filter(|(name, _)| values.listed(name).is_none())
        {
            if values.is_credential(name, value) && (!value.is_empty() || guards_access(name)) {
                let purpose = purpose_of(name, value, &original);
                changed.insert(
                    name.clone(),
                    self.replace_password(request, name, &purpose, value)?,
                );
            }
        }
        let credentials = Vec::from_iter(changed.keys().cloned());
        for (name, url) in used.iter().copied() {
            // The host may be the alias of a service. Other hosts have a dot.
            if let Some(login) =
                UrlLogin::parse(url).filter(|login| !login.host.contains('.') && !login.password.is_empty())
            {
                let scheme = url.split("://").next().unwrap_or_default();
                let purpose = store_kind(scheme).or(store_kind(name)).unwrap_or(name);
                let password = self.replace_password(request, name, purpose, &login.password)?;
                changed.insert(name.clone(), login.with_password(url, &password));
            }
        }
        for (name, text) in expanded(&changed)?
            .iter()
            .filter(|(name, _)| !changed.contains_key(*name))
        {
            let mut replaced = self
                .secrets
                .iter()
                .filter(|chosen| !chosen.previous.is_empty() && chosen.value != chosen.previous);
            if let Some(chosen) = replaced.find(|chosen| mentions_password(text, &chosen.previous)) {
                log::warn!(
                    "{name} contains the development value of {}; enter it with the new one: {}",
                    chosen.name,
                    chosen.value
                );
            }
        }
        common::report!("\nSettings of {} in production:", request.path);
        for (name, value) in used
            .iter()
            .filter(|(name, _)| !credentials.contains(name) && values.listed(name).is_none())
        {
            common::report!("  {name}={value}");
        }
        let is_substituted = |name: &str| {
            let Some(value) = original.get(name) else {
                return false;
            };
            let edit = [(name.to_owned(), format!("{value}-edited"))].into();
            expanded(&edit)
                .is_ok_and(|edited| used.iter().any(|(other, old)| edited.get(*other) != Some(*old)))
        };
        changed.extend(self.read_settings(
            |name| is_used(name) || is_substituted(name),
            &used.iter().map(|(name, _)| name.to_string()).collect(),
            &values.service_names(),
        )?);
        let mut entries = expanded(&changed)?;
        entries.retain(|name, _| is_used(name));
        Ok(entries)
    }

    /// Returns the production value of the password `previous` in the variable `name`.
    fn replace_password(
        &mut self,
        request: &EnvFileRequest,
        name: &str,
        purpose: &str,
        previous: &str,
    ) -> Result<String, NoAnswer> {
        if let Some(chosen) = self.env_file_secret(purpose, previous) {
            common::report!("\n{name} gets the same password as {}.", chosen.name);
            return Ok(chosen.value.clone());
        }
        common::report!("\n{name} in {} needs a production secret.", request.path);
        // A cache often runs without a password, and then refuses a client that sends one.
        let is_store = purpose == MAIN_DATABASE
            || store_kind(purpose).is_some() && (!previous.is_empty() || has_word(name, "ROOT"));
        let policy = if let Some(place) = request.fixed_copies.get(previous) {
            common::report!("A new value would not replace the copy in {place}.");
            SecretPolicy::Unknown
        } else if !self.is_first_release {
            common::report!("If a deployed service or its data has this secret, enter the current value.");
            SecretPolicy::Unknown
        } else if is_store {
            SecretPolicy::Random
        } else if is_third_party(name) {
            SecretPolicy::Unknown
        } else if is_login(name) {
            SecretPolicy::Login
        } else if accepts_random_value(name, "") || previous.starts_with("base64:") {
            SecretPolicy::Random
        } else {
            SecretPolicy::Unknown
        };
        let value = self.choose_secret(
            &SecretRequest {
                names: vec![name.into()],
                current: Some(previous.into()),
                policy,
            },
            "",
        )?;
        self.secrets.push(ChosenSecret {
            name: name.into(),
            purpose: purpose.into(),
            previous: previous.into(),
            value: value.clone(),
            is_in_env_file: true,
        });
        Ok(value)
    }
}

/// Returns the data store that the credential `name` of a file with `entries` belongs to, or else `name`.
fn purpose_of(name: &str, value: &str, entries: &ValuesByName) -> String {
    let has_other_user = entries.keys().any(|other| {
        store_kind(other) == store_kind(name) && !has_word(other, "ROOT") && has_word(other, "USER USERNAME")
    }) || entries.contains_key(&name.replace("ROOT_", ""));
    if has_word(name, "ROOT")
        && has_other_user
        && !entries.iter().any(|(name, value)| is_root_user(name, value))
    {
        return name.into();
    }
    let api = entries
        .iter()
        .find(|(server, other)| *other == value && uses_self_hosted_api(name, server));
    store_kind(api.map_or(name, |(server, _)| server))
        .unwrap_or(name)
        .into()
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
