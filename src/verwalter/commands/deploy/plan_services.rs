//! The rows of a plan that show how each service is checked, updated and rolled back.

use std::collections::BTreeMap;

use common::application::process::ReleaseProcesses;
use common::cli::columns::table;
use serde_derive::Serialize;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PlannedService {
    name: String,
    /// For display only.
    check: String,
    is_interrupted_by_update: bool,
    is_kept_by_rollback: bool,
}

/// Omits the services that have no `traits`, which record these decisions. `checks_pages` is `false` if
/// the release has turned the check of its routes off.
pub fn describe(
    processes: &ReleaseProcesses,
    domains: &BTreeMap<String, String>,
    checks_pages: bool,
) -> Vec<PlannedService> {
    let services = processes.iter().filter_map(|(name, service)| {
        let traits = service.traits.as_ref()?;
        let is_named = domains.values().any(|wanted| wanted == name);
        let has_route =
            service.port.is_some() && (is_named || service.is_web && domains.values().any(String::is_empty));
        let starts_first = service.starts_first || service.is_web || is_named && service.port.is_some();
        Some(PlannedService {
            name: name.clone(),
            check: match &*traits.check {
                check if !has_route || !checks_pages => check.into(),
                "none" => "home page".into(),
                check => format!("{check}, then home page"),
            },
            is_interrupted_by_update: !service.is_replicated
                && (!starts_first || service.stops_first || service.once),
            is_kept_by_rollback: traits.is_data_store,
        })
    });
    services.collect()
}

pub fn lines(services: &[PlannedService]) -> Vec<String> {
    if services.is_empty() {
        return Vec::new();
    }
    let mut rows = vec![["SERVICE", "CHECK", "AN UPDATE", "A ROLLBACK"].map(String::from)];
    rows.extend(services.iter().map(|service| {
        let update = if service.is_interrupted_by_update {
            "interrupts it"
        } else {
            "does not interrupt it"
        };
        let rollback = if service.is_kept_by_rollback {
            "keeps its image"
        } else {
            "restores it"
        };
        [&*service.name, &service.check, update, rollback].map(String::from)
    }));
    table(&rows).lines().map(String::from).collect()
}
