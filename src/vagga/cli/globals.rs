//! Reads the global options, which precede the command name.

use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::VaggaGlobalOptions;
use vagga_compose::normalize_project_name;
use vagga_project::config::VaggaProject;

use super::builtin::BuiltinCommand;
use super::commands::application::{DEPLOY, check_application_name, unsupported};
use super::dispatch::env_var;
use super::table::{BuildMode, ENV, GlobalOptions, LOCAL_ONLY};

/// Returns the global options that the rest of vagga uses.
pub fn read(options: GlobalOptions) -> VaggaGlobalOptions {
    let pair = |text: String| match text.split_once('=') {
        Some((name, value)) => (name.to_string(), Some(value.to_string())),
        None => (text, None),
    };
    VaggaGlobalOptions {
        environ: options.environ.into_iter().map(pair).collect(),
        use_env: options.use_env,
        env_files: options.env_files,
        compose_files: options.compose_files,
        project_name: options.project_name.filter(|name| !name.is_empty()),
        old_volumes: options.old_volumes,
        project_dir: options.project_dir,
        profiles: options.profiles,
        has_plain_name: false,
        ignore_owner_check: options.ignore_owner_check,
        no_prerequisites: options.no_prerequisites,
        containers_only: options.containers_only,
        isolate_network: options.isolate_network,
        verbose: options.verbose,
        application: options.application,
        build_mode: options.build_mode.map(Into::into).unwrap_or_default(),
    }
}

/// Rejects an invalid project name, and options that a deployed application would ignore.
pub fn check(
    globals: &VaggaGlobalOptions,
    options: &GlobalOptions,
    builtin: Option<&BuiltinCommand>,
) -> Result<(), VaggaError> {
    if let Some(application) = &globals.application {
        check_for_application(application, options, builtin)?;
    }
    match &globals.project_name {
        Some(name) if normalize_project_name(name) != *name => Err(VaggaError::new(format!(
            "invalid project name {name:?}; use lowercase letters, digits, `-` and `_`"
        ))
        .with_exit(exit::USAGE)),
        _ => Ok(()),
    }
}

fn check_for_application(
    application: &str,
    options: &GlobalOptions,
    builtin: Option<&BuiltinCommand>,
) -> Result<(), VaggaError> {
    check_application_name(application, "vagga --on APP COMMAND")?;
    let refuse = |name: &str, hint: &str| {
        let error = VaggaError::new(format!("{name} cannot be used with --on"));
        Err(error.with_exit(exit::USAGE).with_hint(hint))
    };
    let use_deploy_file =
        format!("remove the option; production settings belong in {application}.deploy.yaml");
    if !options.environ.is_empty() && builtin.is_none_or(|builtin| builtin.name != DEPLOY.name) {
        return refuse(ENV.names[0], &use_deploy_file);
    }
    if let Some(option) = options.given.find::<GlobalOptions>(LOCAL_ONLY) {
        return refuse(option.names[0], &use_deploy_file);
    }
    if options.command.is_none() {
        return Err(unsupported(format!("--on {application} needs a command")));
    }
    if options.project_name.is_some() {
        return refuse("-p", "--on already names the application");
    }
    if !options.profiles.is_empty() {
        return refuse(
            "--profile",
            "set `compose: {profiles: [NAME]}` in the deploy file",
        );
    }
    if options.project_dir.is_some() {
        return refuse("--project-directory", "run vagga in that directory");
    }
    Ok(())
}

/// Returns whether `--remove-orphans` is set, directly or through Compose's variable.
pub fn removes_orphans(project: &VaggaProject, is_requested: bool) -> bool {
    const NAME: &str = "COMPOSE_REMOVE_ORPHANS";
    let value = env_var(NAME).or_else(|| project.compose.dotenv_values.get(NAME).cloned());
    let is_true = |value: String| ["1", "t", "true", "y"].contains(&value.to_lowercase().as_str());
    is_requested || !project.compose.files.is_empty() && value.is_some_and(is_true)
}

/// Returns a copy of `globals` in which flags such as `--no-build` that follow a built-in command's name
/// override the global build mode.
pub fn with_build_mode(globals: &VaggaGlobalOptions, mode: Option<BuildMode>) -> VaggaGlobalOptions {
    VaggaGlobalOptions {
        build_mode: mode.map_or(globals.build_mode, Into::into),
        ..globals.clone()
    }
}

#[cfg(test)]
mod tests {
    use vagga_base::options::ContainerRebuildPolicy;

    use super::*;
    use crate::table::GLOBAL_GRAMMAR;

    #[test]
    fn last_build_mode_wins_and_variables_keep_their_order() {
        let line = ["--no-version-check", "-E", "A=b=c", "--no-build", "-E", "Z"].map(String::from);
        let g = read(GLOBAL_GRAMMAR.read(&line).unwrap());
        assert_eq!(g.build_mode, ContainerRebuildPolicy::NoBuild);
        assert_eq!(g.environ, [("A".into(), Some("b=c".into())), ("Z".into(), None)]);
        assert_eq!(
            read(GLOBAL_GRAMMAR.read(&[]).unwrap()),
            VaggaGlobalOptions::default()
        );
    }
}
