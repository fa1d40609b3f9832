//! Keeps the processes with a volume on the node that has their data.
//!
//! The sandbox's `data` chooses the node only until a volume is first used. From then on, the cluster has a permanent
//! record, which also outlasts the removal of the application. An application without volumes has no data node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use verwalter_model::application::data::{
    ActiveData, DataAssignment, DataReport, DataStatus, RetirementReason, old_disk_error,
};

use super::{DataRecords, DataStep};
use crate::releases::input::{ObservedNode, StepInput};
use crate::releases::process::volume_names;
use crate::releases::{ApplicationView, Changes};

/// A node reports files that were copied to it within this time.
const REPORT_DELAY: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataNodeRecord {
    pub host: String,
    /// The machine ID, which changes when the node is reinstalled.
    pub id: String,
    pub active: ActiveData,
    /// The sandbox's `data` at the time of a move. No warning is given while the sandbox still names that node.
    pub overridden: Option<String>,
    /// The former data nodes that have not set their directory aside yet, by machine ID.
    pub retiring: BTreeMap<String, RetirementReason>,
    /// Whether generations and required volumes apply. They start with backups, so an upgrade alone changes nothing.
    pub is_fenced: bool,
}

impl DataNodeRecord {
    /// Returns the part that outlasts the removal of the application, as its volumes do. If the application is created
    /// again, its sandbox may name another node, and its backups must not fall behind those of an earlier generation.
    pub fn after_removal(self) -> DataNodeRecord {
        let active = ActiveData {
            generation: self.active.generation,
            checkpoint: self.active.checkpoint,
            ..ActiveData::default()
        };
        DataNodeRecord { active, ..self }
    }
}

impl DataRecords {
    /// Returns the installation that has the data, if it is reachable.
    pub(super) fn holder<'a>(&self, input: &'a StepInput) -> Option<&'a ObservedNode> {
        let data = self.node.as_ref()?;
        input.node_if_up(&data.host).filter(|node| node.id == data.id)
    }

    /// Returns the report of the data node, once it has the current generation.
    pub(super) fn report<'a>(&self, input: &'a StepInput) -> Option<&'a DataReport> {
        let generation = self.node.as_ref()?.active.generation;
        self.holder(input)?
            .data
            .as_ref()
            .filter(|report| report.generation == generation)
    }

    /// Returns whether the data node has an earlier state of the volumes than it has already reported.
    fn has_old_disk(&self, input: &StepInput) -> bool {
        let report = self.holder(input).and_then(|node| node.data.as_ref());
        report.zip(self.node.as_ref()).is_some_and(|(report, data)| {
            data.active.checkpoint.is_some()
                && !report.volumes.is_empty()
                && (report.generation, report.checkpoint) < (data.active.generation, data.active.checkpoint)
        })
    }

    /// Returns whether the services with volumes cannot start, whatever their release is.
    pub fn lacks_current_disk(&self, input: &StepInput) -> bool {
        let report = self.holder(input).and_then(|node| node.data.as_ref());
        let lacks_volume = report
            .zip(self.node.as_ref())
            .is_some_and(|(report, data)| !data.active.volumes.is_subset(&report.volumes));
        lacks_volume || self.has_old_disk(input)
    }

    pub fn is_fenced(&self) -> bool {
        self.node.as_ref().is_some_and(|data| data.is_fenced)
    }
}

impl<'a> ApplicationView<'a, '_> {
    /// Returns the node on which processes with a volume may run. It may be unreachable. The sandbox chooses the
    /// node only until the data has a record.
    pub fn data_node(&self) -> Result<&'a String, String> {
        let (name, record) = (&self.input.name, self.data.node.as_ref());
        let Some(host) = record.map(|data| &data.host).or(self.settings.data.as_ref()) else {
            return Err("it has a volume, but the sandbox names no node as `data`; add one and deploy the configuration".into());
        };
        match (record, self.input.nodes.get_key_value(host)) {
            (Some(data), Some((_, node))) if node.is_up && node.id != data.id => Err(format!(
                "{host} was reinstalled and may have lost the data; run `verwalter recover {name}`. {}",
                self.confirmation_hint(host)
            )),
            // A node that was excluded from the quorum rejoins when it boots.
            (Some(_), None) => Err(self.unreachable_error(host)),
            (None, None) => Err(format!(
                "its data node {host} is not in the cluster; add it, or change `data` in the sandbox"
            )),
            (None, Some((_, node))) if !node.is_up => Err(self.unreachable_error(host)),
            (_, Some((host, _))) => Ok(host),
        }
    }

    fn confirmation_hint(&self, host: &str) -> String {
        let missing = match self.volumes_missing_on(host) {
            Some(volumes) => format!(" (it lacks {volumes}; to start empty, add volumes=empty)"),
            None => ", or to start empty".into(),
        };
        format!(
            "After copying the data to {host} yourself{missing}, run: verwalter action {} data host={host}",
            self.input.name
        )
    }

    /// Returns the node that the sandbox names as `data`, if the data has yet to get there.
    pub fn requested_data_node(&self) -> Option<&'a String> {
        let data = self.data.node.as_ref()?;
        let requested = self.settings.data.as_ref();
        requested.filter(|host| **host != data.host && data.overridden.as_ref() != Some(*host))
    }

    fn unreachable_error(&self, host: &str) -> String {
        format!(
            "its data node {host} is unreachable; check its network and its verwalter. Only if its disk is lost, \
             restore a backup with `verwalter recover {}`",
            self.input.name
        )
    }

    /// Lists the volumes whose absence on `host` makes a plain confirmation look like a mistake: they still exist
    /// on the data node. In a cluster without backups, a completely empty directory counts as intended.
    fn volumes_missing_on(&self, host: &str) -> Option<String> {
        let (source, target) = (
            self.data.report(self.input)?,
            self.input.nodes.get(host)?.data.as_ref()?,
        );
        let used = &self.data.node.as_ref()?.active.volumes;
        let missing = &(used & &source.volumes) - &target.volumes;
        let is_suspicious = target.has_backups || !target.volumes.is_empty();
        (is_suspicious && !missing.is_empty()).then(|| Vec::from_iter(missing).join(", "))
    }

    pub fn data_assignment(&self, host: &str) -> Option<DataAssignment> {
        let (data, id) = (self.data.node.as_ref()?, self.network.machine_id(host)?);
        match data.retiring.get(id) {
            _ if !data.is_fenced => None,
            _ if *id == data.id => Some(DataAssignment::Active(data.active.clone())),
            // A moved directory expires, so it stays in place until the new data node has activated its copy.
            Some(RetirementReason::Moved) if self.data.report(self.input).is_none() => None,
            reason => reason.copied().map(DataAssignment::Retired),
        }
    }

    pub fn data_status(&self) -> Option<DataStatus> {
        let operation = self
            .data
            .operation
            .as_ref()
            .map(|pending| pending.operation.clone());
        let unclaimed = || DataNodeRecord {
            host: self.settings.data.clone().unwrap_or_default(),
            ..DataNodeRecord::default()
        };
        let data = self
            .data
            .node
            .clone()
            .or_else(|| operation.is_some().then(unclaimed))?;
        let (backups, release) = (&self.data.backups, self.data_release());
        Some(DataStatus {
            node: data.host,
            machine_id: data.id,
            generation: data.active.generation,
            checkpoint: data.active.checkpoint,
            volumes: data.active.volumes,
            is_lost: self.data.holder(self.input).is_none(),
            release: release.version,
            is_migrating: self.may_be_migrating(),
            is_backed_up: backups.enabled_since.is_some(),
            backup: self.settings.backup.clone().unwrap_or_default(),
            last_backup_at: backups.newest_time(),
            backup_copies: backups.newest_copies(),
            log: self.data.report(self.input).and_then(|report| report.log.clone()),
            forecasts: self
                .data
                .report(self.input)
                .map(|report| report.forecasts.clone())
                .unwrap_or_default(),
            snapshot_request: self.pending_snapshot().cloned(),
            operation,
            commit: release.commit,
            data_stores: release.data_stores,
            backup_releases: self.data.backup_releases.keys().cloned().collect(),
            off_site_release: backups.off_site_release.clone(),
            restores: self.data.restores.clone(),
            is_restored_after_failure: backups.failed_before_restore.as_ref() == Some(self.state.candidate()),
        })
    }
}

impl<'a> DataStep<'a> {
    fn report_requested_data_node(&mut self) {
        let Some((host, data)) = self.view().requested_data_node().zip(self.data.node.as_ref()) else {
            return;
        };
        let (name, current) = (&self.input.name, &data.host);
        let command = match self.data.holder(self.input) {
            _ if !self.settings.replica_nodes.is_empty() => String::new(),
            Some(_) => format!("run `verwalter move {name} {host}`, or "),
            None => format!("run `verwalter recover {name} {host}`, or "),
        };
        let text = format!(
            "the data stays on {current}, although the sandbox names {host}; {command}set `data: {current}`. {}",
            self.view().confirmation_hint(host)
        );
        self.effects.warn(None, text);
    }

    /// Returns a service that still writes to the volumes, so that a manual copy of them is incomplete.
    fn running_writer(&self) -> Option<&String> {
        let holder = self.data.holder(self.input)?;
        let mut processes = self.rollout.release(self.state.running()).iter();
        let (name, _) = processes.find(|(name, process)| {
            let counts = holder.services.get(*name);
            process.spec.has_volume
                && !process.spec.is_replicated
                && counts.is_some_and(|counts| *counts != Default::default())
        })?;
        Some(name)
    }

    /// Records the data node before `process` uses it, or reports why the process has to wait.
    pub(super) fn claim_data_node(&mut self, process: &str) -> Option<&'a String> {
        let host = self
            .view()
            .data_node()
            .map_err(|problem| self.effects.error(Some(process), problem))
            .ok()?;
        match self.input.node_if_up(host) {
            Some(node) => {
                let data = self.data.node.get_or_insert_default();
                (data.host, data.id) = (host.clone(), node.id.clone());
            }
            None => self
                .effects
                .error(Some(process), self.view().unreachable_error(host)),
        }
        Some(host)
    }

    /// The records of a single server are reset together with its disk, so only a backup shows that the disk is old.
    fn require_newer_checkpoint(&mut self) {
        let report = self
            .data
            .report(self.input)
            .filter(|report| report.newer_backup_generation.is_some());
        if let Some((report, data)) = report.zip(self.data.node.as_mut()) {
            let required = report.checkpoint.map(|time| time + Duration::from_millis(1));
            data.active.checkpoint = data.active.checkpoint.max(required);
        }
    }

    /// A node of an open cluster runs under its current host name, but its machine ID stays.
    fn follow_renamed_data_node(&mut self) {
        let input = self.input;
        let Some(data) = self.data.node.as_mut() else {
            return;
        };
        let mut nodes = input
            .nodes
            .iter()
            .filter(|(_, node)| node.is_up && node.id == data.id);
        let Some((host, _)) = nodes.next().filter(|_| input.node_if_up(&data.host).is_none()) else {
            return;
        };
        self.effects
            .changes
            .push(format!("the data node {} is now named {host}", data.host));
        if self.settings.data.as_ref() == Some(&data.host) {
            data.overridden = Some(data.host.clone());
        }
        data.host.clone_from(host);
    }

    /// Handles `verwalter action APP data host=NODE`.
    pub(super) fn confirm_data_node(&mut self, changes: &mut Changes) {
        let (input, pending) = (self.input, self.data.confirmation.take());
        let action = input.actions.iter().find(|action| action.action == "data");
        let Some((host, since)) = action.map(|action| (action.host.clone(), self.now)).or(pending) else {
            return;
        };
        let recorded = self.data.node.as_ref().map(|data| &data.host);
        let is_expected = self.settings.data.as_ref() == Some(&host) || recorded == Some(&host);
        let Some(node) = input
            .node_if_up(&host)
            .filter(|_| is_expected && self.data.operation.is_none())
        else {
            return;
        };
        let may_be_empty = action.is_some_and(|action| action.volumes.as_deref() == Some("empty"));
        if !may_be_empty && recorded != Some(&host) && self.data.report(self.input).is_some() {
            let since = since.min(self.now);
            if !self.clock.has_elapsed(since, REPORT_DELAY) || !node.has_reported {
                self.data.confirmation = Some((host, since));
                return;
            }
            if let Some(volumes) = self.view().volumes_missing_on(&host) {
                let refusal = format!("{host} was refused as the data node, because it lacks {volumes}");
                return self.effects.changes.push(refusal);
            }
            let has_copy = node.data.as_ref().is_some_and(|data| !data.volumes.is_empty());
            if let Some(service) = self.running_writer().filter(|_| has_copy) {
                let refusal = format!(
                    "{host} was refused as the data node, because {service} still writes to the original; run \
                     `vagga stop --on {}`, and copy the data again",
                    input.name
                );
                return self.effects.changes.push(refusal);
            }
        }
        let is_complete = self.data.report(self.input).zip(self.data.node.as_ref());
        let is_complete =
            is_complete.is_none_or(|(report, data)| data.active.volumes.is_subset(&report.volumes));
        let is_lost = self.data.is_fenced()
            && self.data.holder(self.input).is_none()
            && self.settings.replica_nodes.is_empty();
        let previous = self.data.node.clone().unwrap_or_default();
        let is_other_data = previous.id != node.id || self.data.has_old_disk(self.input);
        if is_other_data || !is_complete {
            self.require_jobs(changes);
        }
        // The accepted data must outrank the backups that were taken after the disk image.
        let newer = self
            .data
            .report(self.input)
            .and_then(|report| report.newer_backup_generation);
        let active = ActiveData {
            generation: previous.active.generation.max(newer.unwrap_or_default())
                + u64::from(previous.is_fenced && is_other_data),
            ..ActiveData::default()
        };
        self.set_data_node(
            &host,
            &node.id,
            active,
            is_lost.then_some(RetirementReason::Superseded),
        );
        self.effects
            .changes
            .push(format!("the operator confirmed {host} as the data node"));
    }

    /// `retirement` applies to the previous data node.
    pub(super) fn set_data_node(
        &mut self,
        host: &str,
        id: &str,
        active: ActiveData,
        retirement: Option<RetirementReason>,
    ) {
        let previous = self.data.node.take().unwrap_or_default();
        let mut retiring = previous.retiring;
        retiring.extend(retirement.map(|reason| (previous.id, reason)));
        retiring.retain(|other, reason| {
            // The target of a move was lost before the source had retired, so the source may have the only copy.
            if retirement == Some(RetirementReason::Superseded) {
                *reason = RetirementReason::Superseded;
            }
            !other.is_empty() && other != id
        });
        let overridden = self.settings.data.clone().filter(|configured| configured != host);
        self.data.node = Some(DataNodeRecord {
            host: host.into(),
            id: id.into(),
            is_fenced: previous.is_fenced || active.generation > 0,
            active,
            overridden,
            retiring,
        });
    }

    /// Records which volumes exist, and reports missing and superseded data.
    pub(super) fn observe_volumes(&mut self) {
        self.follow_renamed_data_node();
        self.report_requested_data_node();
        self.require_newer_checkpoint();
        if let Some(data) = self
            .data
            .node
            .as_ref()
            .filter(|_| self.data.has_old_disk(self.input))
        {
            self.effects
                .error(None, old_disk_error(&self.input.name, &data.host));
        }
        let (input, report, used) = (self.input, self.data.report(self.input), self.used_volumes());
        let has_backups = self
            .data
            .holder(self.input)
            .and_then(|node| node.data.as_ref())
            .is_some_and(|report| report.has_backups);
        let Some(data) = &mut self.data.node else {
            return;
        };
        data.is_fenced |= has_backups;
        // A replicated database catches up by itself.
        data.active.checkpoint = data
            .active
            .checkpoint
            .max(report.and_then(|report| report.checkpoint))
            .filter(|_| data.is_fenced && self.settings.replica_nodes.is_empty());
        let (name, volumes) = (&input.name, &mut data.active.volumes);
        if let Some(report) = report {
            volumes.retain(|_| data.is_fenced);
            volumes.extend(report.volumes.iter().cloned());
            volumes.retain(|name| used.as_ref().is_none_or(|used| used.contains(name)));
            for volume in volumes
                .difference(&report.volumes)
                .filter(|_| self.settings.copy_of.is_none())
            {
                let host = &data.host;
                self.effects.error(None, format!(
                    "the volume {volume} is missing on {host}; mount its disk, or run `vagga restore --on {name}`. \
                     To start with an empty volume, run: verwalter action {name} data host={host} volumes=empty"
                ));
            }
        }
        for (host, node) in &input.nodes {
            let Some(report) = &node.data else { continue };
            let assignment = input.previous.roles.get(host).and_then(|role| role.data.as_ref());
            if matches!(assignment, Some(DataAssignment::Retired(_)))
                && node.is_applied
                && report.volumes.is_empty()
            {
                data.retiring.remove(&node.id);
            }
            for path in &report.superseded {
                self.effects.warn(None, format!(
                    "{host} has superseded data in {path}, which may contain writes that the application lacks; \
                     save what you need, and then delete or move that directory"
                ));
            }
        }
    }

    fn used_volumes(&self) -> Option<BTreeSet<String>> {
        let releases =
            [self.state.running(), self.state.target()].map(|version| self.rollout.release(version));
        volume_names(releases.into_iter().flat_map(BTreeMap::values))
    }
}
