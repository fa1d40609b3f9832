//! One service, job or command of a release while it is planned.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;

use common::application::process::{ReleaseProcess, ReleaseProcessKind, process_name};
use vagga_base::anonymous_volume::AnonymousVolumeOwner;
use vagga_compose::model::ComposeService;
use vagga_project::config::ServiceSpec;
use vagga_run::planning::service_mounts::DefaultMountConvention;

use super::record::{ServiceRecord, UpdateOrder};
use crate::known_programs::data_stores;
use crate::known_programs::traefik::ProxyLabels;
use crate::lithos::release_mounts::{CheckoutMount, ReleaseMounts};

#[derive(Clone)]
pub struct PlannedReleaseProcess {
    pub name: String,
    /// The process whose settings a job or a command behind `run` has, and otherwise `name`.
    pub original_name: String,
    /// The top-level command or service group that defines the process.
    pub command: String,
    /// The name under which a service group defines the process.
    pub child: Option<String>,
    /// The Compose service that the process comes from.
    pub compose: Option<Rc<ComposeService>>,
    /// The ports and routes that the Compose service declares for Traefik.
    pub proxy: ProxyLabels,
    /// Whether the project itself declares or awaits the `healthcheck`.
    pub requests_healthcheck: bool,
    /// The project's definition, which later steps adapt to production.
    pub info: ServiceSpec,
    pub record: ServiceRecord,
    /// The entry of the release's manifest. [`Self::apply_record`] sets the fields that the record determines.
    pub release: ReleaseProcess,
    /// These mounts replace the `volumes` of `info`.
    pub mounts: ReleaseMounts,
    /// Project directories that are copied over the files of the image, by their path in the image.
    pub merged_dirs: BTreeMap<PathBuf, PathBuf>,
}

impl PlannedReleaseProcess {
    pub(super) fn new(name: &str, command: &str, kind: ReleaseProcessKind, info: &ServiceSpec) -> Self {
        PlannedReleaseProcess {
            name: name.into(),
            original_name: name.into(),
            command: command.into(),
            child: None,
            compose: None,
            proxy: ProxyLabels::default(),
            requests_healthcheck: false,
            info: info.clone(),
            record: ServiceRecord::default(),
            release: ReleaseProcess {
                kind,
                image: info.container.clone(),
                instances: 1,
                ..ReleaseProcess::default()
            },
            mounts: ReleaseMounts::new(),
            merged_dirs: BTreeMap::new(),
        }
    }

    pub fn declared(&self) -> Option<&ComposeService> {
        self.compose.as_deref()
    }

    pub fn is_service(&self) -> bool {
        self.release.kind == ReleaseProcessKind::Service
    }

    /// Returns whether the process runs another command line with the settings of `original_name`.
    pub fn is_copy(&self) -> bool {
        self.name != self.original_name
    }

    pub fn is_compose_job(&self) -> bool {
        !self.is_copy()
            && self
                .declared()
                .is_some_and(|declared| declared.triggers.is_some())
    }

    /// Returns whether the process is an optional command, which runs only when a user requests it. A Compose job is not
    /// optional, so it gets all checks.
    pub fn is_on_demand(&self) -> bool {
        self.release.kind == ReleaseProcessKind::Command
            && self.release.schedule.is_none()
            && !self.is_compose_job()
    }

    /// Returns whether the process comes from a Compose file, directly or through a saved translation.
    pub fn is_from_compose(&self) -> bool {
        DefaultMountConvention::of(&self.info).hides_project()
    }

    /// Returns whether the process runs a known database, cache or queue, or has the default port of one.
    pub fn is_known_database(&self) -> bool {
        let mut ports = self.record.port_numbers();
        ports.extend(
            self.info
                .network
                .iter()
                .flat_map(|network| network.ports.values()),
        );
        data_stores::server_port(&self.info.run).is_some() || data_stores::find_port(&ports).is_some()
    }

    /// Returns the mounts of checkouts, with their mount points.
    pub fn checkouts(&self) -> impl Iterator<Item = (&PathBuf, &CheckoutMount)> {
        let mounts = self.mounts.iter();
        mounts.filter_map(|(point, mount)| Some((point, mount.checkout()?)))
    }

    /// Returns the place of the process's definition, for messages.
    pub fn location(&self) -> &str {
        self.declared()
            .map_or("vagga.yaml", |declared| &declared.location)
    }

    pub fn volume_owner(&self) -> AnonymousVolumeOwner<'_> {
        AnonymousVolumeOwner::new(&self.command, self.child.as_deref())
            .or_prepared(self.info.pre_start_of.as_deref())
    }

    /// Returns the name of the service that this `pre_start` step prepares.
    pub fn prepared_service(&self) -> Option<String> {
        self.info.pre_start_of.as_deref().map(process_name)
    }

    /// Returns the process whose entries in the deploy file also apply to this one.
    pub fn settings_name(&self) -> String {
        self.prepared_service().unwrap_or(self.original_name.clone())
    }

    /// Copies the decisions of the record to the places where the export and the nodes read them.
    pub(super) fn apply_record(&mut self) {
        let record = &self.record;
        if let Some(readiness) = &record.readiness {
            self.info.checks.ready = Some(readiness.value.clone());
        }
        let order = record.update_order.as_ref().map(|order| order.value);
        let volumes = record.volumes.iter();
        self.release.prepares = self.prepared_service().filter(|_| !self.is_copy());
        self.release.port = record.main_port();
        self.release.starts_first = order == Some(UpdateOrder::StartFirst);
        self.release.stops_first = order == Some(UpdateOrder::StopFirst);
        self.release.drains = record.drains;
        self.release.has_volume = !record.volumes.is_empty();
        self.release.volumes = volumes
            .map(|(point, volume)| (point.display().to_string(), volume.value.name.clone()))
            .collect();
    }
}
