//! The rules for a release with the variable `processes`, which describes a whole application.

use common::application::origin::{AUTHOR_VARIABLE, DIRTY_VARIABLE};
use common::application::process::{
    self, PROCESSES_VARIABLE, ROLLBACK_ON_ERRORS_VARIABLE, ReleaseProcessKind, ReleaseProcesses,
};
use serde::Deserialize as _;
use serde_derive::{Deserialize, Serialize};
use serde_json::Value;

use crate::application::copies;
use crate::application::input::ApplicationSettings;
use crate::application::variable_sets::{self, VARIABLE_SETS_KEY};
use crate::distribution::manifest::{ReleaseManifest, SignedReleaseManifest, is_version_name};
use crate::distribution::release::{
    AWAITS_DATA_MARKER, CANCEL_JOB_MARKER, CANCEL_MARKER, DOWNGRADE_MARKER, REPLACED_SECRETS_VARIABLE,
    RESTART_MARKER, ROLLBACK_MARKER, SKIP_BACKUP_MARKER, SKIP_JOBS_MARKER, STOPPED_MARKER,
};

const MAX_AUTHOR_BYTES: usize = 256;

/// The variables that [`decode_processes`] validates by type. The built-in templates never pass them to a
/// shell, so they are exempt from the character limits of a deploy key.
pub const TYPED_VARIABLES: [&str; 15] = [
    AWAITS_DATA_MARKER,
    REPLACED_SECRETS_VARIABLE,
    ROLLBACK_ON_ERRORS_VARIABLE.name,
    SKIP_JOBS_MARKER,
    SKIP_BACKUP_MARKER,
    DOWNGRADE_MARKER,
    CANCEL_MARKER,
    CANCEL_JOB_MARKER,
    VARIABLE_SETS_KEY,
    STOPPED_MARKER,
    PROCESSES_VARIABLE,
    DIRTY_VARIABLE,
    AUTHOR_VARIABLE,
    ROLLBACK_MARKER,
    RESTART_MARKER,
];

/// Validates the [`TYPED_VARIABLES`] and returns the processes, if the release has any. In format 1,
/// `processes` is an ordinary variable.
pub fn decode_processes(manifest: &ReleaseManifest) -> Result<Option<ReleaseProcesses>, String> {
    let variables = &manifest.variables;
    if manifest.format < 2 || !variables.contains_key(PROCESSES_VARIABLE) {
        return Ok(None);
    }
    let processes = variable_sets::unpack(variables)?;
    process::validate(&processes)?;
    for (name, process) in &processes {
        let mut used = std::iter::once(&process.image).chain(&process.base_image);
        if let Some(unknown) = used.find(|used| manifest.images.iter().all(|image| image.name != **used)) {
            return Err(format!(
                "process {name:?}: {unknown:?} is not an image of this release; use one of its images"
            ));
        }
    }
    let is_service = |name: &Value| {
        name.as_str()
            .and_then(|name| processes.get(name))
            .is_some_and(|process| process.kind == ReleaseProcessKind::Service)
    };
    for (name, value) in variables {
        let text = value.as_str();
        let expected = match &**name {
            _ if [DIRTY_VARIABLE, ROLLBACK_ON_ERRORS_VARIABLE.name].contains(&&**name)
                && !value.is_boolean() =>
            {
                "true or false"
            }
            SKIP_JOBS_MARKER | SKIP_BACKUP_MARKER | DOWNGRADE_MARKER | CANCEL_MARKER | AWAITS_DATA_MARKER
                if *value != true =>
            {
                "true"
            }
            REPLACED_SECRETS_VARIABLE if Vec::<(String, String)>::deserialize(value).is_err() => {
                "a list of pairs of strings"
            }
            CANCEL_JOB_MARKER if !text.is_some_and(process::is_process_name) => "the name of a job",
            AUTHOR_VARIABLE if text.is_none_or(|text| text.len() > MAX_AUTHOR_BYTES) => "a short string",
            ROLLBACK_MARKER | RESTART_MARKER if !text.is_some_and(is_version_name) => "a version name",
            STOPPED_MARKER if !value.as_array().is_some_and(|names| names.iter().all(is_service)) => {
                "a list of services"
            }
            _ => continue,
        };
        return Err(format!("invalid variable `{name}`: expected {expected}"));
    }
    Ok(Some(processes))
}

/// The settings of a sandbox that limit the instances of a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InstanceLimit {
    max_instances: u32,
    replica_node_count: usize,
}

impl InstanceLimit {
    pub fn of(settings: &ApplicationSettings) -> Self {
        InstanceLimit {
            max_instances: settings.max_instances,
            replica_node_count: settings.replica_nodes.len(),
        }
    }

    pub fn check(&self, application: &str, processes: &ReleaseProcesses) -> Result<(), String> {
        let services = processes
            .values()
            .filter(|process| process.kind == ReleaseProcessKind::Service);
        let instances: u64 = services
            .map(|service| u64::from(service.total_instances(self.replica_node_count)))
            .sum();
        if instances > self.max_instances.into() {
            return Err(format!(
                "the release has {instances} instances, but {application} is limited to {}; reduce `instances`, or \
                 ask the cluster's owner to raise `max-instances` in the sandbox",
                self.max_instances
            ));
        }
        Ok(())
    }
}

/// Checks `release` against its sandbox. `settings` is `None` if the sandbox is not an application.
pub fn check_sandbox(
    release: &SignedReleaseManifest,
    settings: Option<&ApplicationSettings>,
    has_image_keys: bool,
    by_owner: bool,
) -> Result<(), String> {
    let application = &release.manifest.application;
    let parent = settings.and_then(|settings| settings.copy_of.as_ref());
    if release.manifest.copy_of.as_ref() != parent
        || parent.is_some() && !release.processes().is_some_and(copies::is_reduced)
    {
        return Err(match parent {
            Some(parent) => format!(
                "{application} is a copy of {parent}; deploy it with `vagga deploy --on {application}`"
            ),
            None => format!("{application} is not a copy, but the release was made for one; deploy again"),
        });
    }
    let (processes, settings) = match (release.processes(), settings) {
        (Some(processes), Some(settings)) => (processes, settings),
        (None, Some(_)) => {
            return Err(format!(
                "{application} is an application, so a release must describe its services; deploy it with \
                 `vagga deploy --on {application}`"
            ));
        }
        (Some(_), None) if !by_owner => {
            return Err(format!(
                "sandbox {application} has no key `application`, so a deploy key cannot set `processes`; \
                 ask the cluster's owner to add `application` to the sandbox file, or deploy without --on"
            ));
        }
        (_, None) => return Ok(()),
    };
    let replicated = processes.iter().find(|(_, process)| process.is_replicated);
    if let Some((name, _)) = replicated.filter(|_| settings.replica_nodes.is_empty()) {
        return Err(format!(
            "{name} is replicated, but sandbox {application} has no `replica-nodes`; ask the cluster's owner to \
             list the nodes under `application` in the sandbox"
        ));
    }
    InstanceLimit::of(settings).check(application, processes)?;
    let mut all = processes.values();
    // An environment variable such as LD_PRELOAD could change what a signed image runs.
    if has_image_keys && !by_owner && all.any(|one| one.variables().next().is_some()) {
        return Err(format!(
            "sandbox {application} runs only signed images (`image-keys`), so a deploy key cannot set \
             environment variables or secrets; deploy with an owner's key"
        ));
    }
    // A job or schedule would run one of the image's commands, which only an owner may run.
    let automatic = processes
        .iter()
        .find(|(_, one)| one.kind == ReleaseProcessKind::Job || one.schedule.is_some());
    if let Some((name, _)) = automatic.filter(|_| has_image_keys && !by_owner) {
        return Err(format!(
            "sandbox {application} runs only signed images (`image-keys`), so a deploy key cannot run {name:?} \
             as a job or on a schedule; deploy with an owner's key"
        ));
    }
    Ok(())
}

/// Refuses a rollback or restart that would undo a release which its sender has not seen. `known` lists the
/// versions from newest to oldest. A node that lacks the base is merely behind.
pub fn check_base<'a>(
    manifest: &ReleaseManifest,
    mut known: impl Iterator<Item = &'a str>,
) -> Result<(), String> {
    match known.next().zip(manifest.based_on.as_ref()) {
        Some((newest, base)) if known.any(|older| older == base) => Err(format!(
            "nothing was changed, because {} {newest} arrived in the meantime; review it, and run the command again",
            manifest.application
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::distribution::release::repeatable_variables;
    use crate::distribution::release_variables::violations;
    use crate::testing::WEB_IMAGE;
    use crate::testing::application_manifest;
    use crate::testing::{keys, sample_manifest};

    fn parse(manifest: ReleaseManifest) -> Result<SignedReleaseManifest, String> {
        SignedReleaseManifest::parse(&SignedReleaseManifest::new(manifest, &keys()[0]).unwrap().text)
    }

    #[test]
    fn a_request_that_is_based_on_a_replaced_release_is_refused() {
        for (base, is_accepted) in [
            (Some("v1"), false),
            (Some("v2"), true),
            (Some("v3"), true),
            (None, true),
        ] {
            let manifest = ReleaseManifest {
                based_on: base.map(String::from),
                ..sample_manifest("v4")
            };
            assert_eq!(
                check_base(&manifest, ["v2", "v1"].into_iter()).is_ok(),
                is_accepted,
                "{base:?}"
            );
        }
    }

    #[test]
    fn processes_are_validated_by_type() {
        for (processes, expected) in [
            (
                json!({"web": {"image": "bank.3f9a12c4d5e6"}}),
                "not an image of this release",
            ),
            (
                json!({"web": {"image": "shop.000000000000"}}),
                "not an image of this release",
            ),
            (
                json!({"web": {"image": WEB_IMAGE, "base_image": "bank.3f9a12c4d5e6"}}),
                "not an image of this release",
            ),
            (json!({"../web": {"image": WEB_IMAGE}}), "invalid name"),
            (
                json!({"web": {"image": WEB_IMAGE, "kept_from": "v0"}}),
                "is reserved",
            ),
            (
                json!({"web": {"image": WEB_IMAGE, "instances": -1}}),
                "invalid variable",
            ),
        ] {
            let error = parse(application_manifest("v1", processes)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn only_typed_variables_may_contain_shell_characters() {
        let with_value =
            |text| application_manifest("v1", json!({"web": {"image": WEB_IMAGE, "environ": {"A": text}}}));
        let mut manifest = with_value("$(id), a: \"\n");
        manifest.variables.insert("author".into(), "Zoë <z@a.com>".into());
        let release = parse(manifest.clone()).unwrap();
        assert_eq!(
            (release.check_shell_safe(), violations(&release).count()),
            (Ok(()), 0)
        );
        assert_eq!(
            violations(&parse(with_value("bank.3f9a12c4d5e6")).unwrap()).count(),
            1
        );

        let mut format_1 = manifest.clone();
        format_1.format = 1;
        assert!(parse(format_1.clone()).unwrap_err().contains("one image"));
        format_1.images.pop();
        let release = parse(format_1).unwrap();
        assert!(release.processes().is_none() && release.check_shell_safe().is_err());

        manifest.variables.insert("commit".into(), "$(id)".into());
        assert!(parse(manifest).unwrap().check_shell_safe().is_err());
    }

    #[test]
    fn image_keys_reserve_jobs_and_schedules_for_owners() {
        let settings = ApplicationSettings {
            max_instances: 3,
            ..ApplicationSettings::default()
        };
        for (process, is_reserved) in [
            (json!({"image": WEB_IMAGE, "kind": "job"}), true),
            (
                json!({"image": WEB_IMAGE, "kind": "command", "schedule": "03:30"}),
                true,
            ),
            (json!({"image": WEB_IMAGE, "kind": "command"}), false),
        ] {
            let release = parse(application_manifest("v1", json!({"reset": process}))).unwrap();
            let check =
                |has_image_keys, by_owner| check_sandbox(&release, Some(&settings), has_image_keys, by_owner);
            assert_eq!((check(true, true), check(false, false)), (Ok(()), Ok(())));
            let is_refused = check(true, false).map_err(|error| error.contains("cannot run \"reset\""));
            assert_eq!(is_refused, if is_reserved { Err(true) } else { Ok(()) });
        }
    }

    #[test]
    fn the_sandbox_limits_a_release() {
        let settings = ApplicationSettings {
            max_instances: 3,
            ..ApplicationSettings::default()
        };
        let release = |instances: u32| {
            let web = json!({"image": WEB_IMAGE, "instances": instances, "environ": {"A": "b"}});
            let job = json!({"image": WEB_IMAGE, "instances": 1, "kind": "job"});
            parse(application_manifest("v1", json!({"web": web, "migrate": job}))).unwrap()
        };
        let (limited, plain) = (Some(&settings), parse(sample_manifest("v1")).unwrap());
        assert_eq!(check_sandbox(&release(2), limited, false, false), Ok(()));
        assert_eq!(check_sandbox(&release(2), limited, true, true), Ok(()));
        assert_eq!(check_sandbox(&plain, None, true, false), Ok(()));
        for (result, expected) in [
            (check_sandbox(&release(3), limited, false, false), "limited to 3"),
            (
                check_sandbox(&release(u32::MAX), limited, false, false),
                "limited to 3",
            ),
            (check_sandbox(&release(2), limited, true, false), "image-keys"),
            (
                check_sandbox(&release(2), None, false, false),
                "no key `application`",
            ),
            (
                check_sandbox(&plain, limited, false, true),
                "vagga deploy --on shop",
            ),
        ] {
            assert!(result.unwrap_err().contains(expected), "{expected}");
        }
    }

    #[test]
    fn image_keys_reserve_secret_variables_for_owners() {
        let settings = ApplicationSettings {
            max_instances: 3,
            ..ApplicationSettings::default()
        };
        let web = json!({"image": WEB_IMAGE, "secret_variables": {"A": "v2:"}});
        let mut manifest = application_manifest("v1", json!({"web": web}));
        let packed = variable_sets::pack(decode_processes(&manifest).unwrap().unwrap());
        manifest.variables.extend(packed);
        assert_eq!(repeatable_variables(&manifest.variables), manifest.variables);
        let release = parse(manifest).unwrap();
        assert_eq!(
            (release.check_shell_safe(), violations(&release).count()),
            (Ok(()), 0)
        );
        assert_eq!(check_sandbox(&release, Some(&settings), true, true), Ok(()));
        assert!(
            check_sandbox(&release, Some(&settings), true, false)
                .unwrap_err()
                .contains("image-keys")
        );
    }
}
