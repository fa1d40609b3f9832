//! Compares a release with the running one, and lists what it will change. This module performs no I/O.
//!
//! With `--dry-run --json`, the output has `application`, the compared release as `based_on`, the target of a rollback
//! as `rollback_to`, `changes`, `services`, and `notes` if there are any. Each service has `name`, `check`,
//! `is_interrupted_by_update` and `is_kept_by_rollback`. Each change has a `kind`, an `action`, a `name` and a `detail`
//! for display:
//!
//! | `kind` | `action` |
//! |---|---|
//! | `service`, `command` (scheduled), `check`, `route` | `add`, `update`, `remove`; `keep` for a data store; `pause` for a service whose checkout a job updates |
//! | `job` | `run`, `skip`, `cancel` |
//! | `volume` | `attach`, `detach` |
//! | `release` (still in progress) | `replace`, `cancel` |
//! | `image` (from a registry) | `add`, `update` |
//! | `commit` | `revert`, if the running commit is not an ancestor of the new one |
//!
//! A command line is part of a service's image, so its change appears as `image`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use common::application::data_store::{is_data_store, is_image_change};
use common::application::process::{
    ROLLBACK_ON_ERRORS_VARIABLE, ReleaseProcess, ReleaseProcessKind, ReleaseProcesses,
};
use common::application::pulled_images::{CheckoutFindings, PulledImages};
use common::application::secret_file_id;
use serde_derive::Serialize;
use verwalter_model::application::status::{ApplicationJobState, ApplicationReleaseOutcome};
use verwalter_model::distribution::image_history::{NamedImage, recorded_images};
use verwalter_model::distribution::manifest::ReleaseManifest;
use verwalter_model::distribution::messages::ApplicationReleaseHistory;
use verwalter_model::distribution::release_rules::decode_processes;
use verwalter_node::distribution::volume_rules::detached;

use super::plan_images::{ChangedImages, ImageDifference, predecessor, refresh_note};
use super::plan_services::{self, PlannedService};

#[derive(Debug, Clone, Serialize)]
pub struct ReleasePlan {
    application: String,
    /// The release with which the new one was compared.
    based_on: Option<String>,
    /// The target of a rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollback_to: Option<String>,
    changes: Vec<PlannedChange>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    services: Vec<PlannedService>,
    /// The rows of `services` that differ from the running release. A first release has none.
    #[serde(skip)]
    changed_services: Vec<PlannedService>,
}

#[derive(Debug, Clone, Serialize)]
struct PlannedChange {
    action: ChangeAction,
    kind: ChangeKind,
    name: String,
    /// For display only. It never contains the value of a variable.
    detail: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum ChangeAction {
    Add,
    Update,
    Remove,
    Keep,
    Pause,
    Run,
    Skip,
    Cancel,
    Replace,
    Attach,
    Detach,
    Revert,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum ChangeKind {
    Release,
    Job,
    Service,
    Command,
    Check,
    Route,
    Volume,
    Image,
    Commit,
}

impl fmt::Display for ReleasePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = self
            .rollback_to
            .as_ref()
            .map(|version| format!(" (rollback to {version})"));
        write!(f, "plan for {}{}:", self.application, target.unwrap_or_default())?;
        if self.changes.is_empty() {
            write!(f, " no changes")?;
        }
        for PlannedChange {
            action,
            kind,
            name,
            detail,
        } in &self.changes
        {
            let separator = if detail.is_empty() { "" } else { ": " };
            write!(
                f,
                "\n  {} {name}{separator}{detail}",
                format!("{action:?} {kind:?}").to_lowercase()
            )?;
        }
        for note in &self.notes {
            write!(f, "\n  note: {note}")?;
        }
        let rows = plan_services::lines(&self.services);
        rows.iter().try_for_each(|row| write!(f, "\n{row}"))
    }
}

impl ReleasePlan {
    /// `compare_images` gets the running and the new processes.
    pub fn new(
        history: &ApplicationReleaseHistory,
        manifest: &ReleaseManifest,
        findings: &CheckoutFindings,
        compare_images: impl FnOnce(&ReleaseProcesses, &ReleaseProcesses) -> ChangedImages,
    ) -> ReleasePlan {
        let find = |version: &String| {
            history
                .releases
                .iter()
                .find(|release| release.version == *version)
        };
        let current = history.rollout.as_ref().and_then(|rollout| find(&rollout.to));
        let mut old = current.map(processes).unwrap_or_default();
        for (name, version) in &history.status.kept_services {
            if let Some((process, kept)) = old
                .get_mut(name)
                .zip(find(version).and_then(|release| processes(release).remove(name)))
            {
                *process = ReleaseProcess {
                    instances: process.instances,
                    networks: process.networks.clone(),
                    is_internal: process.is_internal,
                    ..kept
                };
            }
        }
        let new = processes(manifest);
        let request = manifest.release();
        let describe = |processes, manifest: &ReleaseManifest| {
            let checks_pages = ROLLBACK_ON_ERRORS_VARIABLE.get(&manifest.variables) != Some(false);
            plan_services::describe(processes, &history.domains, checks_pages)
        };
        let mut plan = ReleasePlan {
            application: manifest.application.clone(),
            based_on: current.map(|release| release.version.clone()),
            rollback_to: request.kind.restored_version().map(String::from),
            changes: Vec::new(),
            notes: findings.notes.clone(),
            services: describe(&new, manifest),
            changed_services: Vec::new(),
        };
        if let Some(running) = current.map(|current| describe(&old, current)) {
            plan.changed_services
                .extend(plan.services.iter().filter(|row| !running.contains(row)).cloned());
        }
        if let Some(commit) = &findings.reverted_commit {
            plan.add(
                ChangeAction::Revert,
                ChangeKind::Commit,
                &commit.id,
                &commit.description,
            );
        }
        plan.add_interruptions(history, manifest);
        plan.add_jobs(history, manifest, &old, &new);
        let keeps_data_stores = request.kind.repeated_version().is_some() && !request.downgrades_data_stores;
        let by_name = old.iter().map(|(name, process)| (&**name, process)).collect();
        let is_kept = |name: &String| keeps_data_stores && is_data_store(name, &by_name, &history.domains);
        let mut pulled = recorded_images(manifest);
        if request.kind.repeated_version().is_none() {
            let note = |(reference, image): (&String, _)| {
                refresh_note(
                    &manifest.application,
                    NamedImage(reference, image),
                    manifest.signed_at_secs,
                )
            };
            plan.notes.extend(pulled.iter().filter_map(note));
        }
        pulled.retain(|_, image| !image.base_of.iter().any(is_kept));
        plan.add_pulled_images(&history.running_images(), &pulled, &old);
        let images = compare_images(&old, &new);
        for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
            plan.add_process(name, old.get(name), new.get(name), is_kept(name), &images);
        }
        plan.add_dependent_restarts(&old, &new, is_kept);
        plan.add_routes(&history.domains, &old, &new);
        plan.add_volumes(&old, &new);
        plan
    }

    /// Returns the text without the facts that stay the same, and with one line for equal changes.
    pub fn summary(&self) -> String {
        let mut changes: Vec<PlannedChange> = Vec::new();
        for change in &self.changes {
            let is_equal = |other: &&mut PlannedChange| {
                (other.action, other.kind, &other.detail) == (change.action, change.kind, &change.detail)
            };
            match changes.iter_mut().find(is_equal) {
                Some(other) => other.name = format!("{}, {}", other.name, change.name),
                None => changes.push(change.clone()),
            }
        }
        let summary = ReleasePlan {
            changes,
            services: self.changed_services.clone(),
            ..self.clone()
        };
        summary.to_string()
    }

    fn add(&mut self, action: ChangeAction, kind: ChangeKind, name: &str, detail: &str) {
        self.changes.push(PlannedChange {
            action,
            kind,
            name: name.into(),
            detail: detail.into(),
        });
    }

    fn add_interruptions(&mut self, history: &ApplicationReleaseHistory, manifest: &ReleaseManifest) {
        let is_rollback = manifest.release().kind.restored_version().is_some();
        if let Some(version) = history
            .release_in_progress()
            .filter(|version| **version != manifest.version)
        {
            let action = if is_rollback {
                ChangeAction::Cancel
            } else {
                ChangeAction::Replace
            };
            self.add(action, ChangeKind::Release, version, "it is still in progress");
        }
        for (name, job) in &history.status.jobs {
            if is_rollback && job.is_active() && job.next_run_at.is_none() {
                self.add(
                    ChangeAction::Cancel,
                    ChangeKind::Job,
                    name,
                    "its work may stay incomplete",
                );
            }
        }
    }

    fn add_pulled_images(
        &mut self,
        running: &PulledImages,
        new: &PulledImages,
        old_processes: &ReleaseProcesses,
    ) {
        for (reference, record) in new {
            let image = NamedImage(reference, record);
            match predecessor(running, image) {
                Some(old) if old.0 == reference && old.1.digest() == record.digest() => {}
                Some(old) if old.0 != reference || old.1.resolved.is_some() => self.add(
                    ChangeAction::Update,
                    ChangeKind::Image,
                    reference,
                    &format!("{old} -> {image}"),
                ),
                _ if record.resolved.is_none() => {}
                _ if record.base_of.iter().any(|name| old_processes.contains_key(name)) => {
                    self.notes.push(format!(
                        "the running release records no digest for {reference}; this release pins {image}"
                    ))
                }
                _ => self.add(
                    ChangeAction::Add,
                    ChangeKind::Image,
                    reference,
                    &image.to_string(),
                ),
            }
        }
    }

    fn add_jobs(
        &mut self,
        history: &ApplicationReleaseHistory,
        manifest: &ReleaseManifest,
        old: &ReleaseProcesses,
        new: &ReleaseProcesses,
    ) {
        let mut jobs = Vec::from_iter(
            new.iter()
                .filter(|(_, process)| process.kind == ReleaseProcessKind::Job),
        );
        // A job has more dependencies than any job that it waits for.
        jobs.sort_by_cached_key(|(name, _)| dependencies(new, name).len());
        let mut paused = BTreeSet::new();
        for (name, job) in jobs {
            let gets_other_volume = |name: &str| {
                let definitions = new.get(name).zip(old.get(name));
                definitions.is_some_and(|(new, old)| new.replaces_volume_of(old))
            };
            let mut related = new.iter().filter(|(name, other)| job.repeats_with(name, other));
            let is_repeated = related.any(|(name, new)| {
                let is_same =
                    |old: &ReleaseProcess| old.image == new.image && old.variables().eq(new.variables());
                new.recreation.is_some() || !old.get(name).is_some_and(is_same)
            });
            if job.is_setup && is_set_up(history, name) {
                if !old.contains_key(name) {
                    self.add(
                        ChangeAction::Skip,
                        ChangeKind::Job,
                        name,
                        "a setup step runs only once, before the application has a release or data",
                    );
                }
            } else if last_success(history, name)
                .is_none_or(|last| last.image != job.image || !last.variables().eq(job.variables()))
                || is_repeated
                || dependencies(new, name).into_iter().any(gets_other_volume)
            {
                let action = if manifest.release().runs_jobs() {
                    ChangeAction::Run
                } else {
                    ChangeAction::Skip
                };
                for (service, running) in old.iter().filter(|_| action == ChangeAction::Run) {
                    let is_outdated = job.checkouts.iter().any(|(volume, revision)| {
                        let mut definitions = new.get(service).into_iter().chain([running]);
                        definitions.any(|process| process.checkouts.contains_key(volume))
                            && running.checkouts.get(volume) != Some(revision)
                    });
                    if is_outdated && running.kind == ReleaseProcessKind::Service && paused.insert(service) {
                        let detail = "until the jobs have finished, because they update the checkout";
                        self.add(ChangeAction::Pause, ChangeKind::Service, service, detail);
                    }
                }
                self.add(action, ChangeKind::Job, name, "");
            }
        }
    }

    fn add_process(
        &mut self,
        name: &str,
        old: Option<&ReleaseProcess>,
        new: Option<&ReleaseProcess>,
        is_kept: bool,
        images: &ChangedImages,
    ) {
        // Commands without a schedule change with every image, and have no effect until someone runs them.
        let kind_of = |process: &ReleaseProcess| match process.kind {
            ReleaseProcessKind::Service => Some(ChangeKind::Service),
            ReleaseProcessKind::Command if process.schedule.is_some() => Some(ChangeKind::Command),
            ReleaseProcessKind::Command | ReleaseProcessKind::Job => None,
        };
        let Some(kind) = new.and_then(kind_of).or(old.and_then(kind_of)) else {
            return;
        };
        match (old, new) {
            (Some(old), Some(new)) if is_kept && is_image_change(old, new) => self.add(
                ChangeAction::Keep,
                kind,
                name,
                "a data store keeps its image unless that has never worked",
            ),
            (Some(old), Some(new)) => {
                let differences = differences(old, new, images.difference(name, old, new));
                if !differences.is_empty() {
                    self.add(ChangeAction::Update, kind, name, &differences.join(", "));
                }
                self.add_checks(name, old, new);
            }
            (None, _) => self.add(ChangeAction::Add, kind, name, ""),
            (_, None) => self.add(ChangeAction::Remove, kind, name, ""),
        }
    }

    /// Lists the services that restart only because of `restart: true` in `depends_on`.
    fn add_dependent_restarts(
        &mut self,
        old: &ReleaseProcesses,
        new: &ReleaseProcesses,
        is_kept: impl Fn(&String) -> bool,
    ) {
        let restarts = |name: &String| match (old.get(name), new.get(name)) {
            (Some(old), Some(new)) if is_kept(name) && is_image_change(old, new) => false,
            (Some(old), Some(new)) => {
                old.image != new.image || old.memory != new.memory || !old.variables().eq(new.variables())
            }
            (_, new) => {
                new.is_some_and(|new| new.kind == ReleaseProcessKind::Service || new.prepares.is_some())
            }
        };
        for (name, service) in new.iter().filter(|(name, _)| !restarts(name)) {
            let steps = new
                .keys()
                .filter(|step| new[*step].prepares.as_ref() == Some(name));
            let mut triggers = service
                .traits
                .iter()
                .flat_map(|traits| &traits.restarts_with)
                .chain(steps);
            if let Some(other) = triggers.find(|other| restarts(other)) {
                self.add(
                    ChangeAction::Update,
                    ChangeKind::Service,
                    name,
                    &format!("restarts with {other}"),
                );
            }
        }
    }

    fn add_checks(&mut self, service: &str, old: &ReleaseProcess, new: &ReleaseProcess) {
        // Only vagga lists the checks, together with a private container file.
        if !old.has_private_config || !new.has_private_config {
            return;
        }
        for kind in BTreeSet::from_iter(old.checks.keys().chain(new.checks.keys())) {
            let action = match (old.checks.get(kind), new.checks.get(kind)) {
                (before, now) if before == now => continue,
                (None, _) => ChangeAction::Add,
                (_, None) => ChangeAction::Remove,
                _ => ChangeAction::Update,
            };
            self.add(action, ChangeKind::Check, service, kind);
        }
    }

    fn add_routes(
        &mut self,
        domains: &BTreeMap<String, String>,
        old: &ReleaseProcesses,
        new: &ReleaseProcesses,
    ) {
        for (domain, wanted) in domains {
            let backend = |release: &ReleaseProcesses| {
                let mut matching = release
                    .iter()
                    .filter(|(name, process)| *name == wanted || wanted.is_empty() && process.is_web);
                let (name, service) = matching.next().filter(|_| matching.next().is_none())?;
                Some(format!("{name}:{}", service.port?))
            };
            match (backend(old), backend(new)) {
                (None, Some(new)) => self.add(ChangeAction::Add, ChangeKind::Route, domain, &new),
                (Some(old), None) => self.add(ChangeAction::Remove, ChangeKind::Route, domain, &old),
                (Some(old), Some(new)) if old != new => self.add(
                    ChangeAction::Update,
                    ChangeKind::Route,
                    domain,
                    &format!("{old} -> {new}"),
                ),
                _ => {}
            }
        }
    }

    fn add_volumes(&mut self, old: &ReleaseProcesses, new: &ReleaseProcesses) {
        // Only the nodes can read unlisted volumes. They still refuse to detach one.
        if old
            .values()
            .chain(new.values())
            .any(ReleaseProcess::has_unlisted_volumes)
        {
            return;
        }
        for (volume, mount) in detached(new, old) {
            self.add(ChangeAction::Attach, ChangeKind::Volume, &volume, &mount);
        }
        for (volume, mount) in detached(old, new) {
            self.add(
                ChangeAction::Detach,
                ChangeKind::Volume,
                &volume,
                &format!("{mount} (needs --detach-volume {volume})"),
            );
        }
    }
}

fn processes(manifest: &ReleaseManifest) -> ReleaseProcesses {
    let mut processes = decode_processes(manifest).ok().flatten().unwrap_or_default();
    for name in manifest.release().stopped_services {
        processes.entry(name).and_modify(|service| service.instances = 0);
    }
    processes
}

fn is_set_up(history: &ApplicationReleaseHistory, job: &str) -> bool {
    history
        .rollout
        .as_ref()
        .is_some_and(|rollout| !rollout.from.is_empty())
        || last_success(history, job).is_some()
        || history
            .status
            .data
            .as_ref()
            .is_some_and(|data| data.generation > 0)
}

/// Returns the definition with which a job last succeeded on the current data.
fn last_success(history: &ApplicationReleaseHistory, name: &str) -> Option<ReleaseProcess> {
    let status = &history.status;
    let run = status.jobs.get(name).filter(|_| !status.needs_jobs)?;
    let release = history
        .releases
        .iter()
        .filter(|release| release.release().runs_jobs())
        .find(|release| {
            let outcome = status.results.get(&release.version).map(|result| result.result);
            // The running release has no result until it is stable.
            history
                .rollout
                .as_ref()
                .is_some_and(|rollout| rollout.from == release.version)
                || matches!(
                    outcome,
                    Some(
                        ApplicationReleaseOutcome::Deployed
                            | ApplicationReleaseOutcome::Unstable
                            | ApplicationReleaseOutcome::RolledBack
                    )
                )
                || run.version == release.version
                    && matches!(
                        run.state,
                        ApplicationJobState::Done | ApplicationJobState::Skipped
                    )
        });
    processes(release?).remove(name)
}

fn differences(old: &ReleaseProcess, new: &ReleaseProcess, in_image: ImageDifference) -> Vec<String> {
    // The struct is spelled out, so that a new setting does not compile until the plan shows it.
    let ReleaseProcess {
        // The plan shows the resulting change of the image.
        built_secrets: _,
        kind,
        image,
        instances,
        port,
        is_web,
        stops_first,
        starts_first,
        drains,
        on_unhealthy,
        once,
        is_replicated,
        after,
        schedule,
        time_zone,
        timeout_secs,
        memory,
        networks,
        is_internal,
        environ: _,
        secrets: _,
        secret_variables: _,
        restart: _,
        recreation,
        // These settings change only with the image.
        has_private_config: _,
        base_image: _,
        has_volume: _,
        volumes: _,
        checkouts: _,
        // Checks have entries of their own.
        checks: _,
        // Only jobs have these settings.
        is_setup: _,
        prepares: _,
        // The rows of the services show these decisions.
        traits: _,
    } = new;
    let [before, now] = [old, new].map(|process| BTreeSet::from_iter(process.variables()));
    let (mut variables, mut files) = (
        BTreeSet::from_iter(in_image.variables.iter().copied()),
        BTreeSet::new(),
    );
    for (name, _) in before.symmetric_difference(&now) {
        let is_referenced = [old, new]
            .iter()
            .any(|process| process.secret_variables.contains_key(*name));
        match secret_file_id::path(name).filter(|_| is_referenced) {
            Some(path) => files.insert(path),
            None => variables.insert(name.as_str()),
        };
    }
    let (variables, files) = (Vec::from_iter(variables), Vec::from_iter(files));
    let settings = [
        (recreation.is_some() && *recreation != old.recreation, "recreated"),
        (*kind != old.kind, "kind"),
        (in_image.has_new_content, "image"),
        (
            *image != old.image && !in_image.has_new_content && in_image.variables.is_empty(),
            "restarts with a changed job or command that shares its image",
        ),
        (
            *instances != old.instances,
            &format!("instances {} -> {instances}", old.instances),
        ),
        (*port != old.port, "port"),
        (*is_web != old.is_web, "public"),
        (
            *stops_first != old.stops_first || *starts_first != old.starts_first,
            "start-first",
        ),
        (
            *drains != old.drains && *starts_first == old.starts_first,
            "draining",
        ),
        (*on_unhealthy != old.on_unhealthy, "restart-unhealthy"),
        (*once != old.once, "once"),
        (*is_replicated != old.is_replicated, "replicated"),
        (*after != old.after, "dependencies"),
        (!new.aliases().eq(old.aliases()), "aliases (no restart)"),
        (*schedule != old.schedule, "schedule"),
        (*time_zone != old.time_zone, "time-zone"),
        (*timeout_secs != old.timeout_secs, "timeout"),
        (*memory != old.memory, "memory"),
        (
            *networks != old.networks || *is_internal != old.is_internal,
            "networks",
        ),
        (
            !variables.is_empty(),
            &format!("variables {}", variables.join(" ")),
        ),
        (!files.is_empty(), &format!("files {}", files.join(" "))),
    ];
    settings
        .iter()
        .filter(|(differs, _)| *differs)
        .map(|(_, name)| name.to_string())
        .collect()
}

/// Counts the processes that `name` waits for, directly or through other processes.
/// Returns the processes that `name` comes after, directly or through others.
fn dependencies<'a>(processes: &'a ReleaseProcesses, name: &'a str) -> BTreeSet<&'a str> {
    let (mut pending, mut reached) = (vec![name], BTreeSet::new());
    while let Some(name) = pending.pop() {
        let after = processes.get(name).into_iter().flat_map(|process| &process.after);
        pending.extend(after.map(String::as_str).filter(|name| reached.insert(*name)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use verwalter_model::testing::{WEB_IMAGE, application_manifest};

    use super::*;

    fn manifest(version: &str, value: &str, port: u16, volumes: Value) -> ReleaseManifest {
        let environ = json!({"TOKEN": value});
        let web =
            json!({"image": WEB_IMAGE, "is_web": true, "port": port, "environ": environ, "volumes": volumes});
        application_manifest(
            version,
            json!({"web": web, "migrate": {"image": WEB_IMAGE, "kind": "job", "environ": environ}}),
        )
    }

    fn plan(history: &ApplicationReleaseHistory, manifest: &ReleaseManifest) -> ReleasePlan {
        ReleasePlan::new(history, manifest, &CheckoutFindings::default(), |_, _| {
            ChangedImages::default()
        })
    }

    #[test]
    fn shows_the_dates_of_a_pulled_image_and_mentions_an_old_pull() {
        let release = |version, digest: &str, day: u64| {
            let mut release = manifest(version, "a", 80, json!({}));
            let image = json!({
                "digest": digest, "created": day * 86400, "pulled": day * 86400, "used_by": ["db"], "base_of": ["db"],
            });
            release
                .variables
                .insert("pulled_images".into(), json!({"pg:16": image}));
            release.signed_at_secs = 40 * 86400;
            release
        };
        let running = release("v1", "sha256:aa", 1);
        let history = serde_json::from_value(json!({
            "releases": [running], "rollout": {"from": "v1", "to": "v1"},
            "status": {"jobs": {"migrate": {"version": "v1", "state": "done"}}},
        }))
        .unwrap();
        assert_eq!(
            plan(&history, &running).to_string(),
            "plan for shop: no changes\n  note: pg:16 was last pulled on 1970-01-02, 39 days ago; get its security \
             updates with `vagga deploy --on shop --pull db`"
        );
        assert_eq!(
            plan(&history, &release("v2", "sha256:bb", 31)).to_string(),
            "plan for shop:\n  update image pg:16: pg:16@sha256:aa (1970-01-02) -> pg:16@sha256:bb (1970-02-01)"
        );
    }

    #[test]
    fn lists_a_service_that_restarts_with_its_dependency() {
        let release = |version, value: &str, instances: u32| {
            let web = json!({"image": WEB_IMAGE, "instances": instances, "environ": {"TOKEN": value}});
            let worker = json!({"image": WEB_IMAGE, "traits": {"restarts_with": ["web"]}});
            application_manifest(version, json!({"web": web, "worker": worker}))
        };
        let history = json!({"releases": [release("v1", "old", 1)], "rollout": {"from": "v1", "to": "v1"}});
        let history = serde_json::from_value(history).unwrap();
        for (value, is_listed) in [("new", true), ("old", false)] {
            let text = plan(&history, &release("v2", value, 2)).to_string();
            assert_eq!(
                text.contains("update service worker: restarts with web"),
                is_listed,
                "{text}"
            );
        }
    }

    #[test]
    fn lists_jobs_in_the_order_in_which_they_run() {
        let history = json!({"releases": [], "available": [], "domains": {}, "status": {}});
        let job = |after: &[&str]| json!({"image": WEB_IMAGE, "kind": "job", "after": after});
        let jobs = json!({"collect": job(&["migrate"]), "migrate": job(&["setup"]), "setup": job(&[])});
        let plan = plan(
            &serde_json::from_value(history).unwrap(),
            &application_manifest("v1", jobs),
        );
        let jobs = plan
            .changes
            .iter()
            .filter(|change| change.kind == ChangeKind::Job);
        let names = Vec::from_iter(jobs.map(|change| &change.name));
        assert_eq!(names, ["setup", "migrate", "collect"]);
    }

    #[test]
    fn lists_the_changes_without_the_values_of_variables() {
        let running = manifest("v1", "old", 80, json!({"/a": "uploads"}));
        let mut history: ApplicationReleaseHistory = serde_json::from_value(json!({
            "releases": [running], "available": [], "rollout": {"from": "v1", "to": "v1"}, "domains": {"shop.test": ""},
            "status": {"jobs": {"migrate": {"version": "v1", "state": "done"}}},
        }))
        .unwrap();
        assert_eq!(plan(&history, &running).to_string(), "plan for shop: no changes");
        let text = plan(&history, &manifest("v2", "new", 81, json!({"/a": "media"}))).to_string();
        for line in [
            "run job migrate\n",
            "update service web: port, variables TOKEN\n",
            "update route shop.test: web:80 -> web:81\n",
            "attach volume media",
            "(needs --detach-volume uploads)",
        ] {
            assert!(text.contains(line), "{text}");
        }
        history.status.needs_jobs = true;
        assert_eq!(
            json!(plan(&history, &running).changes),
            json!([{"action": "run", "kind": "job", "name": "migrate", "detail": ""}])
        );
    }
}
