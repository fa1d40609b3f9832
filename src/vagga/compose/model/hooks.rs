//! The keys `post_start` and `pre_stop` of a Compose service, and the hooks that the user has turned off.

use common::lithos_config::hook::ServiceHook;

use super::spec::{SpecReader, read_arguments};
use crate::load::tree::{ComposeYamlNode, ComposeYamlValue, string_list};
use crate::variables::{IgnoredHooks, InterpolationContext};

/// Removes the ignored hooks from the service `item`.
pub(super) fn remove_ignored(name: &str, item: &mut ComposeYamlNode, context: &InterpolationContext) {
    let Some(IgnoredHooks(is_ignored)) = &context.host.ignored_hooks else {
        return;
    };
    for key in ["pre_start", "post_start", "pre_stop"] {
        let Some(ComposeYamlValue::List(hooks)) = item.get_mut(key).map(|node| &mut node.value) else {
            continue;
        };
        let entry = format!("{key}:{name}");
        for hook in hooks.extract_if(.., |hook| {
            is_ignored(&entry, &string_list(hook.get("command")).join(" "))
        }) {
            let location = hook.location;
            context.warn(format!(
                "{location}: the entry {entry} turns this hook off; remove that entry to run the hook"
            ));
        }
    }
}

impl SpecReader<'_> {
    pub fn hooks(&mut self, key: &str) -> Vec<ServiceHook> {
        let scope = self.source.variables;
        let read = |hook: &ComposeYamlNode| {
            let command = read_arguments(hook, "command").transpose()?.unwrap_or_default();
            if command.is_empty() {
                return Err(hook.warning(format!("{key}: the hook has no `command`; add one")));
            }
            let variables = hook.get_pairs("environment").into_iter();
            let environ = variables.filter_map(|(name, value, node)| {
                let value = value.or_else(|| scope.get_at(&name, &node.location))?;
                Some((name, value))
            });
            Ok(ServiceHook {
                command,
                user: hook.get_string("user").filter(|user| !user.is_empty()),
                work_dir: hook
                    .get_text("working_dir")
                    .filter(|dir| !dir.is_empty())
                    .map(Into::into),
                environ: environ.collect(),
            })
        };
        let hooks = self.item.get_list(key).into_iter();
        hooks
            .filter_map(|hook| self.differences.input(read(hook)))
            .collect()
    }
}
