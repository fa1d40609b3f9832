//! Resolves the `post-start` and `pre-stop` hooks of a container file.

use common::lithos_config::hook::ServiceHook;

use super::checks::CheckCommand;
use super::compose::root_capabilities;
use super::load::LoadedContainerConfig;
use super::overrides::AllowedOverrides;
use super::spec::ContainerSpec;

/// Returns the commands of `hooks`, whose template variables have been substituted.
pub fn resolve(
    key: &str,
    hooks: &[ServiceHook],
    loaded: &LoadedContainerConfig,
    spec: &ContainerSpec,
) -> Result<Vec<CheckCommand>, String> {
    let command = |hook: &ServiceHook| {
        let (program, arguments) = hook.command.split_first().ok_or("the command is empty")?;
        let mut process = spec.process.for_other_program(program, arguments);
        let mut ids = spec.ids.clone();
        let mut overrides = hook.overrides();
        // `allow-environ` limits the operator's commands. A container file can always set variables.
        let environ = std::mem::take(&mut overrides.environ);
        let id_maps = [&spec.ids.uid_map, &spec.ids.gid_map];
        AllowedOverrides::check(overrides, &loaded.sandbox, &loaded.image.root, id_maps)?
            .apply(&mut process, &mut ids);
        process.set_environment(environ);
        if ids.uid == 0 {
            process.capabilities = root_capabilities(&loaded.container);
            process.ambient = false;
        }
        Ok(CheckCommand { process, ids })
    };
    let commands: Result<_, String> = hooks.iter().map(command).collect();
    commands.map_err(|reason| format!("{key}: {reason}"))
}
