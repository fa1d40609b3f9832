//! Replaces the development passwords in the text of an environment file, before the user edits it.

use vagga_base::failure::VaggaError;

use super::DeploymentInterview;
use super::secrets::{ChosenSecret, generate_like};
use crate::plan::question::EnvFileRequest;
use crate::plan::values::passwords::{UrlLogin, mentions_password};
use crate::plan::values::production_values::{ProductionValues, ValuesByName};
use crate::plan::values::{env_files, env_text};
use common::secrets::credential_names::{
    MAIN_DATABASE, accepts_random_value, guards_access, has_word, is_credential, is_login, is_root_user,
    is_third_party, store_kind, uses_self_hosted_api,
};

impl DeploymentInterview<'_> {
    /// Returns `text`, whose values are `original`, with new passwords. Adds `instructions` about the result.
    pub(super) fn with_new_passwords(
        &mut self,
        values: &ProductionValues,
        request: &EnvFileRequest,
        text: &str,
        original: &ValuesByName,
        instructions: &mut Vec<String>,
    ) -> Result<String, VaggaError> {
        let parse =
            |text: &str| Ok::<_, VaggaError>(env_files::parse(values, &request.path, text, &request.path)?.0);
        let (mut edits, mut kept) = (ValuesByName::new(), Vec::new());
        for (name, value) in original.iter().filter(|(name, _)| values.listed(name).is_none()) {
            if is_credential(name, value) && (!value.is_empty() || guards_access(name)) {
                match self.new_password(request, name, &purpose_of(name, value, original), value)? {
                    Some(password) => drop(edits.insert(name.clone(), password)),
                    None => kept.push(name.clone()),
                }
            }
        }
        // A URL with `${PASSWORD}` already has the new value.
        let current = parse(&env_text::with_values(text, &edits))?;
        for (name, url) in current
            .iter()
            .filter(|(name, url)| original.get(*name) == Some(url))
        {
            // The host may be the alias of a service. Other hosts have a dot.
            let login =
                UrlLogin::parse(url).filter(|login| !login.host.contains('.') && !login.password.is_empty());
            let Some(login) = login else { continue };
            let scheme = url.split("://").next().unwrap_or_default();
            let purpose = store_kind(scheme).or(store_kind(name)).unwrap_or(name);
            match self.new_password(request, name, purpose, &login.password)? {
                Some(password) => drop(edits.insert(name.clone(), login.with_password(url, &password))),
                None => kept.push(name.clone()),
            }
        }
        let text = env_text::with_values(text, &edits);
        instructions.extend(
            env_files::list(edits.keys()).map(|names| format!("These have new random values: {names}")),
        );
        if let Some(names) = env_files::list(&kept) {
            instructions.push(format!("Enter the production values of these secrets: {names}"));
            if !self.is_first_release {
                instructions
                    .push("If a deployed service or its data has a secret, enter its current value.".into());
            }
        }
        for (password, place) in &request.fixed_copies {
            let names = kept.iter().filter(|name| original.get(*name) == Some(password));
            let line = |names| format!("A new value of {names} would not replace the copy in {place}.");
            instructions.extend(env_files::list(names).map(line));
        }
        for (name, value) in parse(&text)?
            .iter()
            .filter(|(name, _)| !edits.contains_key(*name))
        {
            let mut replaced = self.secrets.iter().filter(|chosen| !chosen.previous.is_empty());
            if let Some(chosen) = replaced.find(|chosen| mentions_password(value, &chosen.previous)) {
                instructions.push(format!(
                    "{name} still contains the development value of {}.",
                    chosen.name
                ));
            }
        }
        Ok(text)
    }

    /// Returns the production value of the password `previous` in the variable `name`, if a random one works.
    fn new_password(
        &mut self,
        request: &EnvFileRequest,
        name: &str,
        purpose: &str,
        previous: &str,
    ) -> Result<Option<String>, VaggaError> {
        if let Some(chosen) = self.env_file_secret(purpose, previous) {
            return Ok(Some(chosen.value.clone()));
        }
        // A cache often runs without a password, and then refuses a client that sends one.
        let is_store = purpose == MAIN_DATABASE
            || store_kind(purpose).is_some() && (!previous.is_empty() || has_word(name, "ROOT"));
        let is_own = is_login(name) || accepts_random_value(name, "") || previous.starts_with("base64:");
        let may_change = self.is_first_release && !request.fixed_copies.contains_key(previous);
        if !may_change || !is_store && (!is_own || is_third_party(name)) {
            return Ok(None);
        }
        let value = generate_like(previous, !is_store && is_login(name))?;
        self.secrets.push(ChosenSecret {
            name: name.into(),
            purpose: purpose.into(),
            previous: previous.into(),
            value: value.clone(),
            is_in_env_file: true,
        });
        Ok(Some(value))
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
