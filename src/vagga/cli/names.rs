//! Resolves command names and aliases, and suggests corrections for mistyped names.

use common::config::suggest;
use vagga_base::failure::VaggaError;
use vagga_base::options::VaggaGlobalOptions;
use vagga_project::config::{ProjectCommandConfig, ProjectConfig};

use super::{commands, compose_hints};

/// Returns the aliases to list for a command. Omits hidden aliases and aliases that resolve to another
/// command.
pub fn visible_aliases<'a>(
    config: &'a ProjectConfig,
    name: &str,
    command: &'a ProjectCommandConfig,
) -> Vec<&'a str> {
    let mut visible: Vec<&str> = Vec::new();
    for alias in &command.common().aliases {
        let resolves_here = config.command(alias).is_some_and(|(n, _)| n == name) && alias != name;
        if resolves_here && !is_hidden(alias) && !visible.contains(&alias.as_str()) {
            visible.push(alias);
        }
    }
    visible
}

/// Returns true if `name` starts with an underscore, which hides it from listings.
pub fn is_hidden(name: &str) -> bool {
    name.starts_with('_')
}

/// Looks up a command by name or alias. If there is none, fails with exit code 121 and suggests the closest
/// name.
pub fn find<'a>(
    config: &'a ProjectConfig,
    name_or_alias: &str,
) -> Result<(&'a str, &'a ProjectCommandConfig), VaggaError> {
    config.command(name_or_alias).ok_or_else(|| {
        let failure = VaggaError::new(format!("unknown command {name_or_alias:?}"));
        with_suggestion(failure, name_or_alias, config)
    })
}

/// Adds a hint to `failure` that names the closest command, alias or built-in command.
pub fn with_suggestion(failure: VaggaError, unknown_name: &str, config: &ProjectConfig) -> VaggaError {
    if let Some(hint) = compose_hints::for_command(unknown_name, config) {
        return failure.with_hint(hint);
    }
    let aliases = config.commands.values().flat_map(|c| &c.common().aliases);
    let commands = config.commands.keys().chain(aliases).map(String::as_str);
    let candidates = commands.chain(commands::ALL.iter().map(|b| b.name));
    match suggest::closest(unknown_name, candidates) {
        Some(suggestion) => failure.with_hint(format!("Did you mean {suggestion:?}?")),
        None => {
            failure.with_hint("run `vagga` to list the project's commands, or `vagga --help` for the others")
        }
    }
}

/// Returns the group, the name and the container of each service.
pub fn services(config: &ProjectConfig) -> impl Iterator<Item = (&str, &str, &str)> {
    let groups = config
        .commands
        .iter()
        .filter_map(|(name, command)| match command {
            ProjectCommandConfig::Supervise(group) => Some((name.as_str(), &group.children)),
            _ => None,
        });
    groups.flat_map(|(group, services)| {
        services
            .iter()
            .map(move |(name, service)| (group, name.as_str(), service.info().container.as_str()))
    })
}

/// Returns whether the argument `name` of `run`, `build` or `pull` means a service and not a container.
pub fn means_service(config: &ProjectConfig, globals: &VaggaGlobalOptions, name: &str) -> bool {
    (globals.has_plain_name() || !config.containers.contains_key(name))
        && services(config)
            .any(|(group, service, _)| name == service || name.split_once('/') == Some((group, service)))
}

/// Checks that a container is defined. Otherwise, fails with exit code 121 and suggests the closest name.
pub fn check_container(config: &ProjectConfig, name: &str) -> Result<(), VaggaError> {
    if config.containers.contains_key(name) {
        return Ok(());
    }
    let failure = VaggaError::new(format!("container {name:?} not found"));
    let candidates = config.containers.keys().map(String::as_str);
    Err(match suggest::closest(name, candidates) {
        Some(suggestion) => failure.with_hint(format!("Did you mean {suggestion:?}?")),
        None => failure.with_hint("run `vagga list --containers` to list the containers"),
    })
}

#[cfg(test)]
mod tests {
    use vagga_project::testing::{command, config};

    use super::*;

    fn with_aliases(aliases: &[&str]) -> ProjectCommandConfig {
        let mut c = command();
        c.common.aliases = aliases.iter().map(ToString::to_string).collect();
        ProjectCommandConfig::Command(c)
    }

    #[test]
    fn names_override_aliases_and_first_command_wins_shared_alias() {
        let c = config([
            ("a", with_aliases(&["b", "x", "_h", "x"])),
            ("b", with_aliases(&["x", "y"])),
            ("_z", with_aliases(&["zed"])),
        ]);
        let name = |typed| c.command(typed).map(|(n, _)| n);
        assert_eq!(name("b"), Some("b"));
        assert_eq!(name("x"), Some("a"));
        assert_eq!(name("y"), Some("b"));
        assert_eq!(name("zed"), Some("_z"));
        assert_eq!(name("nosuch"), None);
        let visible = |name: &str| visible_aliases(&c, name, &c.commands[name]);
        assert_eq!(visible("a"), ["x"]);
        assert_eq!(visible("b"), ["y"]);
    }

    #[test]
    fn unknown_names_are_errors_with_suggestions() {
        let c = config([("build", with_aliases(&[]))]);
        let e = find(&c, "biuld").unwrap_err();
        assert_eq!(e.exit, 121);
        assert_eq!(e.message, "unknown command \"biuld\"");
        assert_eq!(e.hint.as_deref(), Some("Did you mean \"build\"?"));
        assert_eq!(
            find(&c, "_lits").unwrap_err().hint.as_deref(),
            Some("Did you mean \"list\"?")
        );
        assert!(check_container(&c, "c").is_ok());
        assert_eq!(
            check_container(&c, "qqqqq").unwrap_err().message,
            "container \"qqqqq\" not found"
        );
    }
}
