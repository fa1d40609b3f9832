//! Selects among the services of a Compose project. Its one service group has the services of all profiles.

use std::borrow::Cow;

use vagga_compose::{PROFILE_ALIAS_PREFIX, UP_COMMAND};

use super::{ProjectCommandConfig, VaggaProject};

impl VaggaProject {
    /// Returns whether `command` includes `service` without naming it. `command` is the name of a service group, or
    /// the alias `up-PROFILE`.
    pub fn includes_by_default(&self, command: &str, service: &str) -> bool {
        let Some(service) = self.compose.services.get(service) else {
            return true;
        };
        let profile = command.strip_prefix(PROFILE_ALIAS_PREFIX);
        service.is_active
            || service.triggers.is_none() && service.profiles.iter().any(|own| Some(own.as_str()) == profile)
            || !self
                .config
                .command(command)
                .is_some_and(|(group, _)| self.is_compose_group(group))
    }

    /// Returns the project without the services of inactive profiles, except for those that `is_needed` selects and
    /// their dependencies. The others must get no address, because alternative services often share a host name.
    pub fn without_inactive_services(&self, is_needed: &dyn Fn(&str) -> bool) -> Cow<'_, VaggaProject> {
        let mut project = Cow::Borrowed(self);
        if self.compose.services.values().all(|service| service.is_active)
            || !self.is_compose_group(UP_COMMAND)
        {
            return project;
        }
        if let Some(ProjectCommandConfig::Supervise(group)) =
            project.to_mut().config.commands.get_mut(UP_COMMAND)
        {
            let mut unused = std::mem::take(&mut group.children);
            let mut pending = Vec::from_iter(unused.keys().cloned());
            pending.retain(|name| self.includes_by_default(UP_COMMAND, name) || is_needed(name));
            while let Some(name) = pending.pop() {
                if let Some(service) = unused.remove(&name) {
                    pending.extend(service.info().dependencies.all().cloned());
                    group.children.insert(name, service);
                }
            }
        }
        project
    }
}
