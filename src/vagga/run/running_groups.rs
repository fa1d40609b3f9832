//! Finds the service groups and commands of a project that are running in other terminals, and sends control
//! requests to them. Used by commands such as `vagga ps` and `vagga stop`.

use std::collections::BTreeSet;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{io, thread};

use common::config::suggest;
use common::escape::shell_quote_if_needed;
use vagga_base::failure::VaggaError;
use vagga_project::config::VaggaProject;
use vagga_project::storage::ProjectStorage;

use super::inode_of;
use super::planning::conflicts::ServiceGroupRecord;
use super::setup::registry::{RegisteredServiceGroup, ServiceGroupRegistry};
use super::supervision::control::{
    self, ServiceGroupControlRequest, ServiceGroupControlResponse, ServiceStatusResponse,
};

/// Time to wait for an exiting vagga process to release the lock on its file in the registry of running
/// service groups.
const LOCK_RELEASE_DELAY: Duration = Duration::from_millis(100);

/// All running service groups and single commands of a project.
#[derive(Debug)]
pub struct RunningServiceGroups {
    groups: Vec<RegisteredServiceGroup>,
    /// The groups of the checkout's other stacks.
    others: Vec<RegisteredServiceGroup>,
}

/// The service group or service that a control command applies to.
#[derive(Debug, Clone, Copy)]
pub struct SelectedServiceOrGroup<'a> {
    pub group: &'a RegisteredServiceGroup,
    /// Name of the service, or `None` if the whole service group is the target.
    pub child: Option<&'a str>,
}

impl RunningServiceGroups {
    /// Lists the running service groups of `project`. Groups that belong to other stacks or checkouts are
    /// excluded, even if they share this project's volumes.
    pub fn for_project(project: &VaggaProject) -> Result<RunningServiceGroups, VaggaError> {
        let storage = ProjectStorage::open(project)?;
        let registry = ServiceGroupRegistry::open(&storage)?;
        let mut groups = registry.list()?;
        let inode = inode_of(&project.root);
        // A vagga in a container also has another path for the project, but its socket is not visible.
        let has_moved = |group: &RegisteredServiceGroup| {
            inode.is_some() && group.record.project_inode == inode && group.has_socket()
        };
        groups.retain(|group| group.record.project == project.root || has_moved(group));
        groups.sort_by(|a, b| {
            a.name()
                .cmp(b.name())
                .then(a.record.process.cmp(&b.record.process))
        });
        let files = &project.variable_source.compose_files;
        let is_selected_by_files = storage.stack.name.is_none() && !files.is_empty();
        let (groups, others) = groups.into_iter().partition(|group| {
            let record = &group.record;
            storage.stack.includes(record.stack.as_ref())
                && (!is_selected_by_files || record.stack.is_none() || record.compose_files == *files)
        });
        Ok(RunningServiceGroups { groups, others })
    }

    /// Returns a hint that names the other running stacks of the checkout, for a command that has found nothing.
    pub fn other_stacks_hint(&self) -> Option<String> {
        let describe = |group: &RegisteredServiceGroup| {
            // A group that was started without Compose files belongs to the main stack.
            let Some(stack) = &group.record.stack else {
                return "the default project (select it without -f and -p)".into();
            };
            let files = group.record.relative_compose_files();
            let files = String::from_iter(files.map(|file| format!("-f {} ", shell_quote_if_needed(&file))));
            format!("{0} (select it with `vagga {files}-p {0}`)", stack.text)
        };
        let stacks = BTreeSet::from_iter(
            self.others
                .iter()
                .filter(|group| !group.record.single)
                .map(describe),
        );
        (!stacks.is_empty()).then(|| {
            format!(
                "other projects are running in this checkout: {}",
                Vec::from_iter(stacks).join(", ")
            )
        })
    }

    pub fn report_other_stacks(&self) {
        if let Some(hint) = self.other_stacks_hint() {
            common::report!("hint: {hint}");
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &RegisteredServiceGroup> {
        self.groups.iter()
    }

    pub fn one_offs_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a RegisteredServiceGroup> {
        self.iter()
            .filter(move |group| group.record.one_off_of.as_deref() == Some(service))
    }

    /// Returns the running instance of the `keep-running` group `requested`.
    pub fn into_instance_of(self, requested: &ServiceGroupRecord) -> Option<RegisteredServiceGroup> {
        self.groups.into_iter().find(|group| {
            let record = &group.record;
            record.keeps_running
                && record.command == requested.command
                && record.isolated == requested.isolated
        })
    }

    /// Returns whether at least one service group is running. Single commands do not count.
    pub fn has_group(&self) -> bool {
        self.iter().any(|entry| !entry.record.single)
    }

    /// Resolves names of the form `COMMAND`, `SERVICE` or `GROUP/SERVICE` to running commands, service groups
    /// and services. Returns all running service groups if `names` is empty.
    ///
    /// Fails with exit code 121 if a name is ambiguous or matches nothing that is running.
    pub fn targets<'a>(&'a self, names: &'a [String]) -> Result<Vec<SelectedServiceOrGroup<'a>>, VaggaError> {
        if self.groups.is_empty() || (names.is_empty() && !self.has_group()) {
            return Err(
                VaggaError::new("no service groups are running in this project").with_hint(
                    self.other_stacks_hint()
                        .unwrap_or("start one in another terminal; run `vagga` to list the commands".into()),
                ),
            );
        }
        if names.is_empty() {
            let groups = self.iter().filter(|entry| !entry.record.single);
            return Ok(groups
                .map(|group| SelectedServiceOrGroup { group, child: None })
                .collect());
        }
        names.iter().map(|name| self.target(name)).collect()
    }

    /// Returns whether `name` matches a command, a group, or a service of a group.
    pub fn has_name(&self, name: &str) -> bool {
        !self.candidates(name).is_empty()
    }

    fn candidates<'a>(&'a self, name: &'a str) -> Vec<SelectedServiceOrGroup<'a>> {
        let match_group = |group: &'a RegisteredServiceGroup| {
            let child = match name.split_once('/') {
                Some((group_name, child)) if group_name == group.name() => child,
                _ => name,
            };
            if group.record.children.contains_key(child) {
                Some(SelectedServiceOrGroup {
                    group,
                    child: Some(child),
                })
            } else {
                (name == group.name()).then_some(SelectedServiceOrGroup { group, child: None })
            }
        };
        self.iter().filter_map(match_group).collect()
    }

    fn target<'a>(&'a self, name: &'a str) -> Result<SelectedServiceOrGroup<'a>, VaggaError> {
        let candidates = self.candidates(name);
        match candidates[..] {
            [only] => Ok(only),
            [] => Err(self.unknown_name_error(name)),
            _ => {
                let processes = candidates
                    .iter()
                    .map(|t| format!("{:?} (process {})", t.group.name(), t.group.record.process));
                let processes: Vec<String> = processes.collect();
                let failure = VaggaError::new(format!(
                    "{name:?} is ambiguous: it is running in {}",
                    processes.join(" and ")
                ));
                let names: Vec<_> = candidates.iter().map(|t| (t.group.name(), t.child)).collect();
                Err(failure.with_hint(ambiguous_name_hint(&names)))
            }
        }
    }

    fn unknown_name_error(&self, name: &str) -> VaggaError {
        let children = self.iter().flat_map(|group| group.record.children.keys());
        let running_names: Vec<&str> = self
            .iter()
            .map(RegisteredServiceGroup::name)
            .chain(children.map(String::as_str))
            .collect();
        let failure = VaggaError::new(format!("no running command or service is named {name:?}"));
        failure.with_hint(match suggest::closest(name, running_names.iter().copied()) {
            Some(suggestion) => format!("Did you mean {suggestion:?}?"),
            None => "run `vagga ps` to list the running commands and services".into(),
        })
    }
}

/// Returns the hint for a name that matches all `candidates`, which are pairs of a group name and an optional
/// service name. An example is only given if it selects exactly one service.
fn ambiguous_name_hint(candidates: &[(&str, Option<&str>)]) -> String {
    let is_unique = |group: &str| candidates.iter().filter(|(other, _)| *other == group).count() == 1;
    let example = candidates
        .iter()
        .filter(|(group, _)| is_unique(group))
        .find_map(|(group, service)| service.map(|service| format!("{group}/{service}")));
    match example {
        Some(example) => format!("to select a service, include its group name, for example {example}"),
        None => "stop all but one of these processes, with Ctrl+C in their terminals or with `kill`".into(),
    }
}

impl RegisteredServiceGroup {
    /// Returns the name of the `vagga.yaml` command that defines this service group.
    pub fn name(&self) -> &str {
        &self.record.command
    }

    /// Sends `request` and waits for the response. Returns `None` if the service group has exited.
    pub fn call(
        &self,
        request: &ServiceGroupControlRequest,
    ) -> Result<Option<ServiceGroupControlResponse>, VaggaError> {
        let response = self.send_request(request).and_then(control::receive);
        self.check_response(response)
    }

    /// Sends `request` and returns the connection from which to read the response.
    pub fn send_request(&self, request: &ServiceGroupControlRequest) -> io::Result<UnixStream> {
        let stream = self.connect()?;
        control::send(&stream, request)?;
        Ok(stream)
    }

    /// Interprets the result of a control request to this service group. Returns `None` if the group has
    /// exited.
    ///
    /// Fails with exit code 121 if the group rejected the request or is unreachable.
    pub fn check_response(
        &self,
        response: io::Result<Option<ServiceGroupControlResponse>>,
    ) -> Result<Option<ServiceGroupControlResponse>, VaggaError> {
        let (name, process) = (self.name(), self.record.process);
        match response {
            Ok(Some(ServiceGroupControlResponse {
                error: Some(error), ..
            })) => Err(VaggaError::new(format!("{name:?}: {error}"))),
            Ok(response) => Ok(response),
            // A running service group holds a lock on its file in the registry of running groups, so check
            // that lock to see whether the group has exited. A missing control socket is no proof of an exit,
            // because each user and each container has a separate socket directory.
            Err(_) if self.has_exited() => Ok(None),
            Err(e) => Err(VaggaError::new(format!(
                "{name:?} is running as process {process}, but cannot be reached: {e}"
            ))
            .with_hint(
                "if it was started by another user or in another container, run this command as that user \
                 or in that container",
            )),
        }
    }

    /// Returns whether the service group has exited, which releases the lock on its registry file. The lock
    /// is checked twice, because a killed process closes its socket shortly before it releases its lock.
    fn has_exited(&self) -> bool {
        let is_unlocked = || matches!(self.is_running(), Ok(false));
        is_unlocked() || {
            thread::sleep(LOCK_RELEASE_DELAY);
            is_unlocked()
        }
    }

    /// Returns the status of each service, or an empty list if the service group has exited.
    pub fn service_statuses(&self) -> Result<Vec<ServiceStatusResponse>, VaggaError> {
        let response = self.call(&ServiceGroupControlRequest::Children)?;
        Ok(response.map(|response| response.children).unwrap_or_default())
    }
}

impl SelectedServiceOrGroup<'_> {
    /// Returns the status of the targeted service or single command, or `None` if it has exited.
    pub fn state(&self) -> Result<Option<ServiceStatusResponse>, VaggaError> {
        let mut children = self.group.service_statuses()?.into_iter();
        Ok(children.find(|child| self.group.record.single || Some(child.name.as_str()) == self.child))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_for_an_ambiguous_name_selects_one_service() {
        let hint = ambiguous_name_hint(&[("db", None), ("web", Some("db"))]);
        assert!(hint.ends_with("for example web/db"), "{hint}");
        let hint = ambiguous_name_hint(&[("web", Some("db")), ("web", Some("db"))]);
        assert!(hint.starts_with("stop all but one"), "{hint}");
    }
}
