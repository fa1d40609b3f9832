//! The rules for a *copy*: an application whose sandbox has `copy-of`, and which runs on its parent's data and secrets.
//!
//! A copy has its parent's ID maps and image directory, so it runs the parent's images without a transfer.

use std::collections::BTreeMap;

use common::application::process::ReleaseProcesses;
use serde_json::{Map, Value};

use super::input::ApplicationSettings;
use super::sites::whole_domains;
use super::variable_sets::processes_mut;

/// Checks the settings of the application `name` that a copy must have or must not have.
pub fn validate(name: &str, settings: &ApplicationSettings) -> Result<(), String> {
    let Some(parent) = &settings.copy_of else {
        return Ok(());
    };
    if parent == name {
        return Err("`copy-of` names the application itself; name the one whose data it gets".into());
    }
    let forbidden = [
        ("ports", !settings.ports.is_empty()),
        ("own-proxy", settings.own_proxy),
        ("host-ports", !settings.host_ports.is_empty()),
        ("replica-nodes", !settings.replica_nodes.is_empty()),
        (
            "backup",
            settings.backup.as_ref().is_some_and(|backup| !backup.is_off()),
        ),
    ];
    if let Some((key, _)) = forbidden.iter().find(|(_, is_set)| *is_set) {
        return Err(format!("a copy cannot have `{key}`; remove that key"));
    }
    match domains_without_password(settings).next() {
        Some(domain) => Err(format!(
            "{domain} shows the data of {parent}, so it needs `passwords` under `sites`; remove the domain, and add it \
             with `verwalter domains add {name} {domain}`, which generates a password"
        )),
        None => Ok(()),
    }
}

fn domains_without_password(settings: &ApplicationSettings) -> impl Iterator<Item = &String> {
    let lacks_password = |domain: &&String| {
        settings
            .sites
            .get(*domain)
            .is_none_or(|site| site.passwords.is_empty())
    };
    whole_domains(&settings.domains).filter(lacks_password)
}

/// Fails unless an application with the settings `parent` can have the copy `name`.
pub fn check_parent(
    name: &str,
    parent_name: &str,
    parent: Option<&ApplicationSettings>,
) -> Result<(), String> {
    let problem = match parent {
        None => format!("{parent_name} is missing; correct that name, and remove a copy before its parent"),
        Some(parent) if parent.copy_of.is_some() => "that is a copy itself; name its parent".into(),
        Some(parent) if !parent.replica_nodes.is_empty() => {
            "it has `replica-nodes`, and only their own tools can copy replicated services".into()
        }
        Some(_) => return Ok(()),
    };
    Err(format!("{name} cannot be a copy of {parent_name}: {problem}"))
}

/// A new `copy-of` would make an application's data disposable, and a removed one would unseal its parent's data.
pub fn check_unchanged(
    name: &str,
    old: &ApplicationSettings,
    new: &ApplicationSettings,
) -> Result<(), String> {
    if old.copy_of == new.copy_of {
        return Ok(());
    }
    Err(format!(
        "cannot change `copy-of` of the existing application {name}; undo that edit, and create a new application"
    ))
}

/// Checks the copies among the `desired` applications, before those replace the `active` ones.
pub fn check_configuration(
    desired: &BTreeMap<String, ApplicationSettings>,
    active: Option<&BTreeMap<String, ApplicationSettings>>,
) -> Result<(), String> {
    for (name, settings) in desired {
        if let Some(old) = active.and_then(|active| active.get(name)) {
            check_unchanged(name, old, settings)?;
        }
        if let Some(parent) = &settings.copy_of {
            check_parent(name, parent, desired.get(parent))?;
        }
    }
    Ok(())
}

pub fn eviction_error(name: &str, node: &str) -> String {
    format!(
        "{name} was stopped and erased, because production needs the disk space of {node}; write less to the disk or \
         free some space, and run `vagga deploy --on {name}`"
    )
}

/// Leaves one instance of each service, and no schedule, in the variables of a release.
pub fn reduce(variables: &mut Map<String, Value>) {
    for process in processes_mut(variables) {
        for key in ["schedule", "time_zone"] {
            process.remove(key);
        }
        if let Some(count) = process
            .get_mut("instances")
            .filter(|count| count.as_u64() > Some(1))
        {
            *count = 1.into();
        }
    }
}

pub fn is_reduced(processes: &ReleaseProcesses) -> bool {
    processes
        .values()
        .all(|process| process.instances <= 1 && process.schedule.is_none())
}

#[cfg(test)]
mod tests {
    use common::lithos_config::sites::SiteConfig;

    use super::*;

    fn copy() -> ApplicationSettings {
        ApplicationSettings {
            copy_of: Some("shop".into()),
            ..ApplicationSettings::default()
        }
    }

    #[test]
    fn every_domain_of_a_copy_needs_a_password() {
        let mut settings = copy();
        assert_eq!(validate("preview", &settings), Ok(()));
        settings
            .domains
            .insert("preview.example.com".into(), String::new());
        assert!(
            validate("preview", &settings)
                .unwrap_err()
                .contains("`passwords`")
        );
        let site = SiteConfig {
            passwords: [("preview".into(), "hash".into())].into(),
            ..SiteConfig::default()
        };
        settings.sites.insert("preview.example.com".into(), site);
        assert_eq!(validate("preview", &settings), Ok(()));
        settings.own_proxy = true;
        assert!(
            validate("preview", &settings)
                .unwrap_err()
                .contains("`own-proxy`")
        );
    }

    #[test]
    fn a_parent_is_an_ordinary_application_that_never_changes() {
        let ordinary = ApplicationSettings::default();
        assert_eq!(check_parent("preview", "shop", Some(&ordinary)), Ok(()));
        assert!(check_parent("preview", "shop", None).is_err());
        assert!(check_parent("second", "preview", Some(&copy())).is_err());
        assert!(validate("shop", &copy()).is_err());
        assert_eq!(check_unchanged("preview", &copy(), &copy()), Ok(()));
        assert!(check_unchanged("preview", &copy(), &ordinary).is_err());
        assert!(check_unchanged("staging", &ordinary, &copy()).is_err());
    }
}
