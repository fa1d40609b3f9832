//! Checks the global options, which precede the command name.

use vagga_base::failure::{VaggaError, exit};
use vagga_base::options::{ContainerRebuildPolicy, ENV, LOCAL_ONLY, VaggaGlobalOptions};
use vagga_compose::normalize_project_name;
use vagga_project::config::VaggaProject;

use super::builtin::BuiltinCommand;
use super::commands::application::{DEPLOY, check_application_name, unsupported};
use super::dispatch::env_var;
use super::table::GlobalOptions;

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
    if !options.globals.environ.is_empty() && builtin.is_none_or(|builtin| builtin.name != DEPLOY.name) {
        return refuse(ENV.names[0], &use_deploy_file);
    }
    if let Some(option) = options.given.find::<GlobalOptions>(LOCAL_ONLY) {
        return refuse(option.names[0], &use_deploy_file);
    }
    if options.command.is_none() {
        return Err(unsupported(format!("--on {application} needs a command")));
    }
    if options.globals.project_name.is_some() {
        return refuse("-p", "--on already names the application");
    }
    if !options.globals.profiles.is_empty() {
        return refuse(
            "--profile",
            "set `compose: {profiles: [NAME]}` in the deploy file",
        );
    }
    if options.globals.project_dir.is_some() {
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
pub fn with_build_mode(
    globals: &VaggaGlobalOptions,
    mode: Option<ContainerRebuildPolicy>,
) -> VaggaGlobalOptions {
    VaggaGlobalOptions {
        build_mode: mode.unwrap_or(globals.build_mode),
        ..globals.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::GLOBAL_GRAMMAR;

    #[test]
    fn last_build_mode_wins_and_variables_keep_their_order() {
        let line = ["--no-version-check", "-E", "A=b=c", "--no-build", "-E", "Z"].map(String::from);
        let g = GLOBAL_GRAMMAR.read::<GlobalOptions>(&line).unwrap().globals;
        assert_eq!(g.build_mode, ContainerRebuildPolicy::NoBuild);
        assert_eq!(g.environ, [("A".into(), Some("b=c".into())), ("Z".into(), None)]);
        assert_eq!(
            GLOBAL_GRAMMAR.read::<GlobalOptions>(&[]).unwrap().globals,
            VaggaGlobalOptions::default()
        );
    }
}
