//! Refuses credentials without a production value, with hints that keep clients and their databases consistent.
//!
//! Each credential gets its own value, even if several have the same placeholder. Credentials share a value only if
//! they have one name, come from one `${NAME}`, or belong to a data store and its client. A database's root password is
//! separate if the database has another user and no client logs in as `root`.

use std::collections::BTreeSet;

use common::application::process::DeployedApplication;
use common::escape::shell_quote_if_needed;
use vagga_project::config::VaggaProject;

use super::passwords::{PasswordLinks, UrlLogin};
use super::production_values::has_secret;
use super::variables::{DeployedVariable, ValueOrigin};
use crate::plan::problems::DeploymentProblems;
use crate::plan::question::{AnswerStep, QuestionStage, SecretPolicy, SecretRequest};
use crate::plan::readers;
use crate::plan::values::imported_urls::{self, ImportedUrl};
use common::secrets::credential_names::{
    accepts_random_value, engine, has_part, has_word, is_database_credential, is_login, is_root_user,
    is_third_party, store_kind, uses_self_hosted_api,
};

/// The way in which a group of variables gets its production value.
enum SecretRemedy {
    Generate,
    /// The user enters the value. The text is the instruction.
    Enter(String, SecretPolicy),
    /// The development value must stay. The text is the reason.
    Keep(String, SecretPolicy),
    /// No variable passes a database's password on, so either a person or a program's built-in default supplies it.
    AskAboutClient,
}

/// Refuses the credentials that would keep a development value or have none. Returns the names that the hints set.
pub fn check(
    links: &PasswordLinks,
    deployed: &DeployedApplication,
    problems: &mut DeploymentProblems,
) -> BTreeSet<String> {
    let mut remaining = Vec::from_iter(links.originals().filter(|variable| links.is_credential(variable)));
    let mut reported = BTreeSet::new();
    while let Some(position) = remaining
        .iter()
        .position(|variable| lacks_production_value(variable))
    {
        let mut group = vec![remaining.remove(position)];
        while let Some(position) = remaining
            .iter()
            .position(|other| group.iter().any(|member| must_be_equal(links, member, other)))
        {
            group.push(remaining.remove(position));
        }
        report(links, &group, choose_remedy(links, &group, deployed), problems);
        reported.extend(group.iter().map(|variable| variable.setting.clone()));
    }
    reported
}

/// Names a new database that gets a password that no client is known to have.
pub fn report_unshared_passwords(
    links: &PasswordLinks,
    project: &VaggaProject,
    deployed: &DeployedApplication,
) {
    for server in links
        .originals()
        .filter(|variable| links.is_server_password(variable))
    {
        let is_changed = server
            .development
            .as_ref()
            .zip(server.production.as_ref())
            .is_some_and(|(old, new)| !links.values.are_equal(old, new));
        let is_new = !deployed.processes.contains_key(&links.process(server).name);
        // A client may read the environment file itself.
        let path = server.location.split(':').next().unwrap_or_default();
        let is_in_shared_file = links.values.file.config.env_file_texts.contains_key(path)
            && !readers::find(links.values, project, links.processes, path).is_empty();
        if is_changed
            && is_new
            && !is_in_shared_file
            && server.origin != ValueOrigin::Project
            && !links.has_visible_client(server)
            && !is_spare_password(links, server)
            && !links
                .originals()
                .any(|client| has_host_of(links, client, server) && links.is_credential(client))
        {
            links.values.notes.info(format!("no variable passes {} to a client; a client with the development password built in cannot log in", links.describe(server)));
        }
    }
}

fn lacks_production_value(variable: &DeployedVariable) -> bool {
    let production = variable.production.as_deref().unwrap_or_default();
    match variable.missing.first() {
        Some(name) => *name == variable.setting,
        None => {
            variable.origin == ValueOrigin::Project
                && (variable.development.is_some() || !production.is_empty())
        }
    }
}

/// Returns whether two credentials come from one `${NAME}`, or belong to a server and its client. Equal values alone
/// do not connect them, because templates use one placeholder for all secrets.
fn must_be_equal(links: &PasswordLinks, first: &DeployedVariable, second: &DeployedVariable) -> bool {
    first.setting == second.setting
        || first.reference.is_some() && first.reference == second.reference
        || logs_in(links, first, second)
        || logs_in(links, second, first)
}

fn logs_in(links: &PasswordLinks, client: &DeployedVariable, server: &DeployedVariable) -> bool {
    let is_equal = client.development.is_some() && client.development == server.development;
    if is_equal
        && (uses_self_hosted_api(&client.name, &server.name) || has_host_of(links, client, server))
        && !is_unused_root(links, server)
    {
        return true;
    }
    let engines = engine(&client.name).zip(engine(&server.name));
    let has_main_database = || {
        links
            .servers_of(client)
            .iter()
            .any(|other| store_kind(&other.name) == store_kind(&client.name))
    };
    let is_same_store = engines.is_none_or(|(first, second)| first == second)
        && (store_kind(&client.name) == store_kind(&server.name)
            || !links.is_in_database(client) && !has_main_database());
    let is_same_user = if links.is_in_database(client) && client.process == server.process {
        has_word(&client.name, "ROOT") == has_word(&server.name, "ROOT")
    } else {
        has_word(&client.name, "ROOT") == has_word(&server.name, "ROOT")
            || !has_word(&client.name, "ROOT") && !is_unused_root(links, server)
    };
    let is_client = links.has_password_of(client, server)
        || links
            .servers_of(client)
            .iter()
            .any(|other| std::ptr::eq(*other, server));
    is_client && is_same_store && is_same_user
}

/// Returns whether a variable beside `client` names the database, as `ORM_HOST` does for `ORM_PASSWORD`.
fn has_host_of(links: &PasswordLinks, client: &DeployedVariable, server: &DeployedVariable) -> bool {
    let host = format!("{}HOST", client.name.trim_end_matches(|c| c != '_'));
    links.is_server_password(server)
        && links.originals().any(|other| {
            other.process == client.process
                && other.name.eq_ignore_ascii_case(&host)
                && other.development.as_ref() == Some(&links.process(server).name)
        })
}

/// Returns whether `server` is a root password that only shares its placeholder with the password of the clients.
fn is_unused_root(links: &PasswordLinks, server: &DeployedVariable) -> bool {
    let is_user_password = |other: &DeployedVariable| {
        other.process == server.process
            && links.is_server_password(other)
            && !has_word(&other.name, "ROOT")
            && other.development == server.development
    };
    let is_root_client = |other: &DeployedVariable| {
        !links.is_in_database(other)
            && is_root_user(&other.name, other.development.as_deref().unwrap_or_default())
    };
    has_word(&server.name, "ROOT")
        && links.originals().any(is_user_password)
        && !links.originals().any(is_root_client)
}

fn choose_remedy(
    links: &PasswordLinks,
    group: &[&DeployedVariable],
    deployed: &DeployedApplication,
) -> SecretRemedy {
    let values = links.values;
    let servers = Vec::from_iter(
        group
            .iter()
            .copied()
            .filter(|variable| links.is_server_password(variable)),
    );
    let is_deployed =
        |variable: &DeployedVariable| deployed.processes.contains_key(&links.process(variable).name);
    if let Some(variable) = group
        .iter()
        .find(|variable| values.production.needs_clear_text(&variable.setting))
    {
        return SecretRemedy::Keep(
            format!(
                "${{{}}} is also used where a secret cannot work",
                variable.setting
            ),
            SecretPolicy::ClearText,
        );
    }
    if let Some(variable) = group.iter().find(|variable| {
        values
            .file
            .config
            .environ
            .get(&variable.setting)
            .is_some_and(|value| !value.is_empty())
    }) {
        return SecretRemedy::Keep(format!("It must match {}", variable.setting), SecretPolicy::Fixed);
    }
    if let Some(server) = servers.iter().find(|server| is_deployed(server)) {
        return SecretRemedy::Enter(
            format!(
                "{} is already deployed, so enter the password that it has now",
                links.process(server).name
            ),
            SecretPolicy::Existing,
        );
    }
    for password in BTreeSet::from_iter(group.iter().filter_map(|variable| variable.development.as_ref())) {
        // The copy of a common placeholder belongs to the database, and must not keep a signing key or a login weak.
        let is_database_password = |other: &DeployedVariable| {
            links.is_server_password(other) && other.development.as_ref() == Some(password)
        };
        if servers.is_empty() && links.originals().any(is_database_password) {
            continue;
        }
        if let Some(place) = links
            .find_literal_copy(password)
            .or_else(|| links.find_mounted_copy(password))
        {
            return SecretRemedy::Keep(
                format!("A secret cannot replace the copy in {place}"),
                SecretPolicy::Fixed,
            );
        }
    }
    let imported_urls = imported_urls::find(values);
    for client in links.originals() {
        let (Some(development), Some(production)) = (&client.development, &client.production) else {
            continue;
        };
        let gets_new_password = |url: &ImportedUrl| {
            values.are_equal(&url.text, production)
                && group
                    .iter()
                    .any(|variable| url.password_names.contains(&variable.setting))
        };
        let is_fixed_url = UrlLogin::parse(development).is_some()
            && !imported_urls.iter().any(gets_new_password)
            && (client.origin == ValueOrigin::Replacement || values.whole_secret(production).is_some());
        if is_fixed_url
            && links
                .servers_of(client)
                .iter()
                .any(|server| servers.iter().any(|other| other.setting == server.setting))
        {
            return SecretRemedy::Enter(
                format!(
                    "Enter the password that {} contains in production",
                    links.describe(client)
                ),
                SecretPolicy::Existing,
            );
        }
    }
    // `--random` does not show its value.
    let generate = match group
        .iter()
        .any(|variable| is_login(&variable.name) && !links.is_in_database(variable))
    {
        true => SecretRemedy::Enter("Choose a password".into(), SecretPolicy::Login),
        false => SecretRemedy::Generate,
    };
    if let Some(server) = servers.first() {
        let has_client = group.iter().any(|variable| !links.is_in_database(variable));
        if has_client
            || server.development.is_none()
            || servers.iter().any(|server| links.has_visible_client(server))
            || servers.iter().all(|server| is_spare_password(links, server))
        {
            return generate;
        }
        let may_log_in = |client: &&DeployedVariable| {
            let is_production_only =
                client.development.is_none() && client.production.as_deref().is_some_and(has_secret);
            let has_password = links.is_credential(client) || has_word(&client.name, "URL URI DSN");
            is_production_only
                && has_password
                && is_database_credential(&client.name)
                && !links.is_in_database(client)
        };
        if let Some(client) = links.originals().find(may_log_in) {
            return SecretRemedy::Enter(
                format!(
                    "Enter the password that {} has in production",
                    links.describe(client)
                ),
                SecretPolicy::Existing,
            );
        }
        if servers.iter().all(|server| has_word(&server.name, "ROOT")) {
            return SecretRemedy::Enter("Choose the administrator's password, and also give it to any client that has the old one built in".into(), SecretPolicy::Login);
        }
        return SecretRemedy::AskAboutClient;
    }
    if group
        .iter()
        .any(|variable| is_deployed(variable) && has_word(&variable.name, "KEY ENCRYPTION SALT"))
    {
        return SecretRemedy::Enter(
            "Enter the key; stored data may depend on the one that is deployed".into(),
            SecretPolicy::Existing,
        );
    }
    let accepts_random = |variable: &&DeployedVariable| {
        let process = links.process(variable);
        let image = values
            .service(&values.production, process)
            .and_then(|service| service.image.as_deref())
            .unwrap_or_default();
        // Many programs need a key of exactly 32 characters, or in base64.
        let has_format = variable
            .development
            .as_ref()
            .is_some_and(|value| value.ends_with('=') || value.starts_with('$') || value.len() == 32);
        !has_format && accepts_random_value(&variable.name, &format!("{} {image}", process.name))
    };
    if group.iter().any(accepts_random) && !group.iter().any(|variable| is_third_party(&variable.name)) {
        generate
    } else {
        SecretRemedy::Enter("Enter the production value".into(), SecretPolicy::Unknown)
    }
}

/// Returns whether `server` is an administrator's password of a database whose clients use another one.
fn is_spare_password(links: &PasswordLinks, server: &DeployedVariable) -> bool {
    let mut others = links.originals().filter(|other| {
        other.process == server.process && other.name != server.name && links.is_server_password(other)
    });
    others.any(|other| {
        has_word(&server.name, "ROOT")
            || (has_part(&other.name, "NON_ROOT USER APP") && links.has_visible_client(other))
    })
}

fn report(
    links: &PasswordLinks,
    group: &[&DeployedVariable],
    remedy: SecretRemedy,
    problems: &mut DeploymentProblems,
) {
    let file = links.values.file;
    let open = Vec::from_iter(group.iter().filter(|variable| lacks_production_value(variable)));
    let open_names = Vec::from_iter(BTreeSet::from_iter(
        open.iter().map(|variable| variable.setting.as_str()),
    ));
    let committed = open.iter().find_map(|variable| variable.committed.as_ref());
    let outcome = if committed.is_some() {
        "would keep a development value"
    } else {
        "would have no value"
    };
    let mut problem = format!("{} {outcome}:", open_names.join(", "));
    let mut definitions = BTreeSet::new();
    for variable in group
        .iter()
        .filter(|variable| definitions.insert((&variable.location, &variable.name)))
    {
        let place = variable.part_of.as_ref().unwrap_or(&variable.name);
        problem += &format!(
            "\n  {}: {place} of {}",
            variable.location,
            links.process(variable).name
        );
    }
    let names = BTreeSet::from_iter(
        group
            .iter()
            .map(|variable| shell_quote_if_needed(&variable.setting)),
    );
    let command = file.secret_command(&Vec::from_iter(names.clone()).join(" "));
    let value = group
        .iter()
        .find_map(|variable| file.config.environ.get(&variable.setting))
        .or(committed);
    let differs = |first: &DeployedVariable| {
        open.iter()
            .any(|second| first.setting == second.setting && first.committed != second.committed)
    };
    let (remedy, value) = match remedy {
        // Keeping one of the values would replace the others.
        SecretRemedy::Keep(..) | SecretRemedy::AskAboutClient if open.iter().any(|first| differs(first)) => {
            let instruction = "These values differ, so give each its own `${NAME}` in the project, or enter one for all \
                               of them and their clients";
            (
                SecretRemedy::Enter(instruction.into(), SecretPolicy::Existing),
                None,
            )
        }
        remedy => (remedy, value),
    };
    let (advice, policy) = match &remedy {
        SecretRemedy::Generate => (String::new(), SecretPolicy::Random),
        SecretRemedy::Enter(instruction, policy) | SecretRemedy::Keep(instruction, policy) => {
            (format!("\n{instruction}."), *policy)
        }
        SecretRemedy::AskAboutClient => (
            "\nNo variable passes this password to a client. Keep it only if a client has it built in."
                .into(),
            SecretPolicy::Unknown,
        ),
    };
    let settings = BTreeSet::from_iter(group.iter().map(|variable| variable.setting.clone()));
    let request = SecretRequest {
        is_required: settings.iter().any(|name| links.values.is_required(name)),
        names: settings.into_iter().collect(),
        current: value.cloned(),
        policy,
    };
    problems.ask(
        QuestionStage::Details,
        format!("{problem}{advice}"),
        AnswerStep::EnterSecret(request),
    );
    let value = value.map_or("VALUE".into(), |value| serde_json::json!(value).to_string());
    let lines: String = open_names
        .iter()
        .map(|name| format!("\n  {name}: {value}"))
        .collect();
    let hint = match remedy {
        SecretRemedy::AskAboutClient => format!(
            "No variable passes this password to a client. If people type it, into a login form or an installer, you must \
             replace it: run `{command}`.\nOnly if a client has it built in, keep the value under `environ` in {}:{lines}",
            file.name
        ),
        SecretRemedy::Generate if names.len() > 1 => {
            format!("Generate one value for all of them:\n  {command} --random")
        }
        SecretRemedy::Generate => format!("Generate a value:\n  {command} --random"),
        SecretRemedy::Enter(instruction, _) => format!(
            "{instruction} (a value that is empty or not secret belongs under `environ` in {}):\n  {command}",
            file.name
        ),
        SecretRemedy::Keep(reason, _) => {
            format!(
                "{reason}. Keep the value, unencrypted, under `environ` in {}:{lines}",
                file.name
            )
        }
    };
    problems.add(problem, hint);
}
