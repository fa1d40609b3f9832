//! vagga 0.16 wrote all aliases into every container file, and nodes of 0.16 find them nowhere else.
//!
//! Such an alias stays in the container files for as long as the project has it, because removing it would restart
//! every service. Only the aliases that are added later are left to the nodes.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::{DeployedApplication, ReleaseProcessKind};

use crate::plan::problems::DeploymentProblems;
use crate::plan::process::PlannedReleaseProcess;

/// The services must have their traits.
pub fn adapt(
    processes: &mut [PlannedReleaseProcess],
    deployed: &DeployedApplication,
    problems: &mut DeploymentProblems,
) {
    let running = embedded_aliases(deployed).filter(|_| deployed.supports_dns);
    let mut all = BTreeMap::new();
    for service in processes.iter_mut() {
        let Some(traits) = &mut service.release.traits else {
            continue;
        };
        let is_embedded = |alias: &String| {
            running
                .as_ref()
                .is_none_or(|set| set.contains(&(alias, &service.name)))
        };
        let (embedded, others): (BTreeSet<_>, _) = std::mem::take(&mut traits.aliases)
            .into_iter()
            .partition(is_embedded);
        all.extend(embedded.iter().map(|alias| (alias.clone(), service.name.clone())));
        (traits.embedded_aliases, traits.aliases) = (Some(embedded), others);
    }
    for process in processes {
        process.settings.host_aliases.clone_from(&all);
        if !deployed.supports_dns && !process.is_copy() && process.settings.resolver != Default::default() {
            problems.add(
                format!(
                    "{}: `dns`, `dns_search` and `dns_opt` need verwalter 0.17 on all nodes.",
                    process.location()
                ),
                "Upgrade the nodes with `verwalter setup`.",
            );
        }
    }
}

/// Returns each alias in the running container files with its service, or `None` if the release does not list them.
fn embedded_aliases(deployed: &DeployedApplication) -> Option<BTreeSet<(&String, &String)>> {
    let mut pairs = BTreeSet::new();
    let processes = deployed.processes.iter();
    for (name, service) in processes.filter(|(_, process)| process.kind == ReleaseProcessKind::Service) {
        let aliases = service.traits.as_ref()?.embedded_aliases.as_ref()?;
        pairs.extend(aliases.iter().map(|alias| (alias, name)));
    }
    Some(pairs)
}
