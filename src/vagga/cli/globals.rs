//! Reads the global options, which precede the command name.

use std::time::Duration;

use vagga_base::failure::VaggaError;
use vagga_base::options::{ContainerRebuildPolicy, VaggaGlobalOptions};
use vagga_project::config::VaggaProject;
use vagga_run::ImagePullPolicy;

use super::dispatch::env_var;
use super::parser::ParsedVaggaArgs;
use super::table::{
    CONTAINERS_ONLY, ENV, ENV_FILE, FILE, IGNORE_OWNER_CHECK, ISOLATE_NETWORK, NO_BUILD, NO_IMAGE_DOWNLOAD,
    NO_PREREQUISITES, NO_VERSION_CHECK, OLD_VOLUMES, ON, PROFILE, PROJECT_DIRECTORY, PROJECT_NAME, PULL,
    USE_ENV, VERBOSE, VaggaCliOptionSpec,
};

/// Extracts the global options from a parsed command line.
pub fn read(parsed: &ParsedVaggaArgs) -> VaggaGlobalOptions {
    let pair = |text: String| match text.split_once('=') {
        Some((name, value)) => (name.to_string(), Some(value.to_string())),
        None => (text, None),
    };
    VaggaGlobalOptions {
        environ: parsed.values(ENV.key).into_iter().map(pair).collect(),
        use_env: parsed.values(USE_ENV.key),
        env_files: parsed.values(ENV_FILE.key),
        compose_files: parsed
            .values(FILE.key)
            .iter()
            .map(|text| short_option_value(text).into())
            .collect(),
        project_name: parsed
            .last(PROJECT_NAME.key)
            .filter(|name| !name.is_empty())
            .map(String::from),
        old_volumes: parsed.last(OLD_VOLUMES.key).map(String::from),
        project_dir: parsed.last(PROJECT_DIRECTORY.key).map(String::from),
        profiles: parsed.values(PROFILE.key),
        has_plain_name: false,
        ignore_owner_check: parsed.has(IGNORE_OWNER_CHECK.key),
        no_prerequisites: parsed.has(NO_PREREQUISITES.key),
        containers_only: parsed.has(CONTAINERS_ONLY.key),
        isolate_network: parsed.has(ISOLATE_NETWORK.key),
        verbose: parsed.has(VERBOSE.key),
        application: parsed.last(ON.key).map(String::from),
        build_mode: build_mode(parsed).unwrap_or_default(),
    }
}

/// Removes the equals sign that Compose allows after a short option, as in `-t=0`.
fn short_option_value(text: &str) -> &str {
    text.strip_prefix('=').unwrap_or(text)
}

/// Returns the value of an option such as `--timeout`.
pub fn seconds(parsed: &ParsedVaggaArgs, option: VaggaCliOptionSpec) -> Result<Option<Duration>, VaggaError> {
    let parse = |text| {
        let seconds: u32 = short_option_value(text).parse().map_err(|_| {
            VaggaError::usage(format!(
                "{} must be a whole number of seconds",
                option.names.join(", ")
            ))
        })?;
        Ok(Duration::from_secs(seconds.into()))
    };
    parsed.last(option.key).map(parse).transpose()
}

pub fn pull_policy(parsed: &ParsedVaggaArgs) -> Result<ImagePullPolicy, VaggaError> {
    match parsed.last(PULL.key) {
        None | Some("missing" | "policy") => Ok(ImagePullPolicy::Missing),
        Some("always") => Ok(ImagePullPolicy::Always),
        Some("never") => Ok(ImagePullPolicy::Never),
        Some(other) => Err(VaggaError::usage(format!(
            "--pull must be always, missing or never, not {other:?}"
        ))),
    }
}

/// Returns whether `--remove-orphans` is set, directly or through Compose's variable.
pub fn removes_orphans(project: &VaggaProject, is_requested: bool) -> bool {
    const NAME: &str = "COMPOSE_REMOVE_ORPHANS";
    let value = env_var(NAME).or_else(|| project.compose.dotenv_values.get(NAME).cloned());
    let is_true = |value: String| ["1", "t", "true", "y"].contains(&value.to_lowercase().as_str());
    is_requested || !project.compose.files.is_empty() && value.is_some_and(is_true)
}

/// Returns the build mode that the last flag such as `--no-build` or `--no-version-check` selects, if there
/// is such a flag.
pub fn build_mode(parsed: &ParsedVaggaArgs) -> Option<ContainerRebuildPolicy> {
    let modes = [
        (NO_IMAGE_DOWNLOAD, ContainerRebuildPolicy::NoImageDownload),
        (NO_BUILD, ContainerRebuildPolicy::NoBuild),
        (NO_VERSION_CHECK, ContainerRebuildPolicy::NoVersionCheck),
    ];
    let mode = |key| {
        modes
            .iter()
            .find(|(flag, _)| flag.key == key)
            .map(|(_, mode)| *mode)
    };
    parsed.options.iter().rev().find_map(|(key, _)| mode(*key))
}

/// Returns a copy of `globals` in which flags such as `--no-build` that follow a built-in command's name
/// override the global build mode.
pub fn with_build_mode(globals: &VaggaGlobalOptions, parsed: &ParsedVaggaArgs) -> VaggaGlobalOptions {
    VaggaGlobalOptions {
        build_mode: build_mode(parsed).unwrap_or(globals.build_mode),
        ..globals.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_build_mode_wins_and_variables_keep_their_order() {
        let parsed = ParsedVaggaArgs {
            options: vec![
                (NO_VERSION_CHECK.key, None),
                (ENV.key, Some("A=b=c".into())),
                (NO_BUILD.key, None),
                (ENV.key, Some("Z".into())),
            ],
            positionals: Vec::new(),
        };
        let g = read(&parsed);
        assert_eq!(g.build_mode, ContainerRebuildPolicy::NoBuild);
        assert_eq!(g.environ, [("A".into(), Some("b=c".into())), ("Z".into(), None)]);
        assert_eq!(read(&ParsedVaggaArgs::default()), VaggaGlobalOptions::default());
    }
}
