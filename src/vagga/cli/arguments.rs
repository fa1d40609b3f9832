//! Parses the arguments of project-defined commands and generates their help.

use common::cli::help_screen::HelpPage;
use common::cli::{CliOptions, CommandLineGrammar, EarlyExit};
use vagga_base::failure::VaggaError;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::config::{CommandScriptOrArgv, ProjectCommandConfig, ServiceGroupConfig};
use vagga_run::supervision::supervise::select_services;
use vagga_run::{UpOptions, UserCommandArguments};

use super::compose_hints;
use super::table::{GroupOptions, KeepRunningOptions};
use crate::docopt::{DocoptSpec, DocoptValuesOrHelp};

/// The action that the arguments of a project command request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "each command has only one")]
pub enum ProjectCommandCliAction {
    /// Print this help text and exit with code 0.
    Help(String),
    /// Run the command with these arguments. The second field is set if a service group's option, such as
    /// `--no-build`, overrides whether containers are built.
    Run(UserCommandArguments, Option<ContainerRebuildPolicy>),
}

/// Parses the arguments of the project command `name`.
///
/// Fails with exit code 121 if the arguments do not match the docopt text in the command's `options` key.
/// Other usage errors have exit code 122.
pub fn parse_arguments(
    name: &str,
    command: &ProjectCommandConfig,
    args: &[String],
) -> Result<ProjectCommandCliAction, VaggaError> {
    if let Some(document) = DocoptSpec::for_command(name, command)? {
        return parse_with_docopt(&document, name, args);
    }
    let forward_or_parse = |run: &CommandScriptOrArgv, accepts: Option<bool>| {
        if accepts.unwrap_or(!matches!(run, CommandScriptOrArgv::Shell(_))) {
            let words = args.to_vec();
            let arguments = UserCommandArguments {
                positional: words,
                ..UserCommandArguments::default()
            };
            Ok(ProjectCommandCliAction::Run(arguments, None))
        } else {
            parse_options(name, command, args, |(), _| {
                Ok(ProjectCommandCliAction::Run(
                    UserCommandArguments::default(),
                    None,
                ))
            })
        }
    };
    match command {
        ProjectCommandConfig::Command(c) => forward_or_parse(&c.run, c.accepts_arguments),
        ProjectCommandConfig::CapsuleCommand(c) => forward_or_parse(&c.run, c.accepts_arguments),
        ProjectCommandConfig::Supervise(group) if group.keeps_running() => {
            let mut action = parse_options(name, command, args, up_action).map_err(|failure| {
                if args.iter().any(|arg| arg == "--on") {
                    failure.with_hint(compose_hints::DEPLOY)
                } else {
                    failure
                }
            })?;
            if let ProjectCommandCliAction::Run(arguments, mode) = &mut action {
                complete_up_options(name, group, arguments, *mode)?;
            }
            Ok(action)
        }
        ProjectCommandConfig::Supervise(group) => parse_options(name, command, args, |options, _| {
            Ok(group_action(options, UserCommandArguments::default()))
        })
        .map_err(|failure| {
            if args
                .iter()
                .any(|arg| ["-d", "--detach", "--wait"].contains(&arg.as_str()))
                || args.first().is_some_and(|arg| group.children.contains_key(arg))
            {
                failure.with_hint(compose_hints::NEEDS_KEEP_RUNNING)
            } else {
                failure
            }
        }),
    }
}

/// Checks the options of the `keep-running` group `name`, and fills in the fields that depend on others.
pub fn complete_up_options(
    name: &str,
    group: &ServiceGroupConfig,
    arguments: &mut UserCommandArguments,
    mode: Option<ContainerRebuildPolicy>,
) -> Result<(), VaggaError> {
    let up = &mut arguments.up;
    up.abort_on_exit |= up.aborts_only_on_failure || up.exit_code_from.is_some();
    up.wait_timeout.take_if(|time| time.is_zero());
    hide_unattached_services(name, group, up)?;
    arguments.detach |= arguments.wait;
    select_with_dependencies(name, group, arguments)?;
    check_up_options(group, arguments, mode).map_err(|text| usage_error(format!("vagga {name}: {text}")))
}

fn check_up_options(
    group: &ServiceGroupConfig,
    arguments: &UserCommandArguments,
    mode: Option<ContainerRebuildPolicy>,
) -> Result<(), String> {
    let up = &arguments.up;
    if [arguments.detach, up.abort_on_exit, up.watch]
        .iter()
        .filter(|is_set| **is_set)
        .count()
        > 1
    {
        return Err(
            "use only one of --detach (or --wait), --exit-code-from (or --abort-on-container-…) and --watch"
                .into(),
        );
    }
    if up.no_recreate && (up.force_recreate || up.renew_anonymous_volumes) {
        return Err("--no-recreate cannot be combined with --force-recreate or --renew-anon-volumes".into());
    }
    if up.build && mode.is_some_and(|mode| mode != ContainerRebuildPolicy::NoImageDownload) {
        return Err("--build cannot be combined with --no-build or --no-version-check".into());
    }
    let selected = select_services(&group.children, &arguments.only, &arguments.exclude);
    let names = Vec::from_iter(selected.iter().map(|(name, _)| *name));
    match up.exit_code_from.as_deref() {
        Some(name) if !names.contains(&name) => Err(format!(
            "--exit-code-from: {name:?} is not among the services to start; choose from: {}",
            names.join(", ")
        )),
        _ => Ok(()),
    }
}

fn unknown_service(name: &str, group: &ServiceGroupConfig, service: &str) -> VaggaError {
    let known: Vec<&str> = group.children.keys().map(String::as_str).collect();
    usage_error(format!(
        "vagga {name}: unknown service {service:?}; choose from: {}",
        known.join(", ")
    ))
}

/// Hides the output of the services that `--attach` does not name.
fn hide_unattached_services(
    name: &str,
    group: &ServiceGroupConfig,
    up: &mut UpOptions,
) -> Result<(), VaggaError> {
    let mut given = up.attach.iter().chain(&up.hidden);
    if let Some(unknown) = given.find(|service| !group.children.contains_key(*service)) {
        return Err(unknown_service(name, group, unknown));
    }
    if !up.attach.is_empty() {
        let others = group
            .children
            .keys()
            .filter(|service| !up.attach.contains(service));
        up.hidden.extend(others.cloned());
    }
    Ok(())
}

/// Adds the named services to `only`, with their dependencies unless excluded.
fn select_with_dependencies(
    name: &str,
    group: &ServiceGroupConfig,
    arguments: &mut UserCommandArguments,
) -> Result<(), VaggaError> {
    let allowed = select_services(&group.children, &[], &arguments.exclude);
    let mut pending = std::mem::take(&mut arguments.up.named);
    arguments.up.named = [arguments.only.as_slice(), &pending].concat();
    while let Some(word) = pending.pop() {
        let services = select_services(&group.children, std::slice::from_ref(&word), &[]);
        if services.is_empty() {
            return Err(unknown_service(name, group, &word));
        }
        if !arguments.only.contains(&word) {
            let dependencies = services
                .iter()
                .flat_map(|(_, service)| service.info().dependencies.all());
            // The `pre_start` steps belong to their service, so `--no-deps` keeps them.
            let is_needed = |other: &&String| {
                allowed.iter().any(|(child, command)| {
                    child == other && (!arguments.up.no_deps || command.info().pre_start_of.is_some())
                })
            };
            pending.extend(dependencies.filter(is_needed).cloned());
            arguments.only.push(word);
        }
    }
    Ok(())
}

/// Returns the help text that `vagga help NAME` prints.
pub fn help(name: &str, command: &ProjectCommandConfig) -> Result<String, VaggaError> {
    if let Some(document) = DocoptSpec::for_command(name, command)? {
        return Ok(document.help().to_string());
    }
    let usage = format!("Usage:\n  vagga {name} <OPTIONS>\n");
    Ok(match command.common().description.as_deref().map(str::trim_end) {
        Some(text) if !text.is_empty() => format!("{text}\n\n{usage}"),
        _ => usage,
    })
}

fn parse_with_docopt(
    document: &DocoptSpec,
    name: &str,
    args: &[String],
) -> Result<ProjectCommandCliAction, VaggaError> {
    match document.parse_args(name, args) {
        Ok(DocoptValuesOrHelp::Help(text)) => Ok(ProjectCommandCliAction::Help(text)),
        Ok(DocoptValuesOrHelp::Values(values)) => {
            let arguments = UserCommandArguments {
                variables: values.variables,
                only: values.only,
                exclude: values.exclude,
                ..UserCommandArguments::default()
            };
            Ok(ProjectCommandCliAction::Run(arguments, None))
        }
        Err(message) => {
            let usage = document.usage();
            Err(VaggaError::new(format!("{message}\n\n{usage}")))
        }
    }
}

/// Parses the arguments of a command that does not pass them on, and converts them with `to_action`.
fn parse_options<T: CliOptions>(
    name: &str,
    command: &ProjectCommandConfig,
    args: &[String],
    to_action: impl FnOnce(T, &CommandLineGrammar<'_>) -> Result<ProjectCommandCliAction, VaggaError>,
) -> Result<ProjectCommandCliAction, VaggaError> {
    let program = format!("vagga {name}");
    let about = command.common().description.as_deref().unwrap_or_default();
    let grammar = CommandLineGrammar::of::<T>(&program);
    match grammar.read(args) {
        Ok(options) => to_action(options, &grammar),
        Err(EarlyExit::Help) => Ok(ProjectCommandCliAction::Help(
            HelpPage::new(grammar, about).full_text(),
        )),
        Err(EarlyExit::UsageError(text)) => Err(usage_error(text)),
    }
}

fn group_action(options: GroupOptions, mut arguments: UserCommandArguments) -> ProjectCommandCliAction {
    arguments.only = options.only;
    arguments.exclude = options.exclude;
    ProjectCommandCliAction::Run(arguments, options.build_mode)
}

fn up_action(
    options: KeepRunningOptions,
    grammar: &CommandLineGrammar<'_>,
) -> Result<ProjectCommandCliAction, VaggaError> {
    if options.up.aborts_only_on_failure && options.up.abort_on_exit {
        let text = "use only one of --abort-on-container-exit and --abort-on-container-failure";
        return Err(usage_error(grammar.usage_error(text)));
    }
    let arguments = UserCommandArguments {
        detach: options.detach,
        wait: options.wait,
        up: options.up,
        ..UserCommandArguments::default()
    };
    Ok(group_action(options.group, arguments))
}

/// Creates a usage error from `text`, a message that the argument parser has already formatted.
pub fn usage_error(text: String) -> VaggaError {
    VaggaError::usage(text.trim_end())
}

#[cfg(test)]
mod tests {
    use vagga_project::config::ServiceSpec;
    use vagga_project::testing::{command, group};

    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(String::from).collect()
    }

    fn shell() -> ServiceSpec {
        ServiceSpec {
            run: CommandScriptOrArgv::Shell("true".into()),
            ..command()
        }
    }

    fn run(c: &ProjectCommandConfig, line: &str) -> UserCommandArguments {
        match parse_arguments("cmd", c, &words(line)) {
            Ok(ProjectCommandCliAction::Run(arguments, _)) => arguments,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn argv_commands_receive_arguments_verbatim() {
        let c = ProjectCommandConfig::Command(command());
        assert_eq!(run(&c, "--help -x -- y").positional, ["--help", "-x", "--", "y"]);
        let mut without_arguments = command();
        without_arguments.accepts_arguments = Some(false);
        assert_eq!(
            parse_arguments(
                "cmd",
                &ProjectCommandConfig::Command(without_arguments),
                &words("x")
            )
            .unwrap_err()
            .exit,
            122
        );
    }

    #[test]
    fn shell_commands_accept_only_help_by_default() {
        let mut info = shell();
        info.common.description = Some("Does it".into());
        let c = ProjectCommandConfig::Command(info);
        let e = parse_arguments("cmd", &c, &words("x")).unwrap_err();
        assert_eq!(
            (e.exit, e.message.as_str()),
            (122, "Usage:\n  vagga cmd\nvagga cmd: Unexpected argument x")
        );
        let e = parse_arguments("cmd", &c, &words("--x")).unwrap_err();
        assert!(e.message.contains("Unknown option --x"), "{e}");
        let Ok(ProjectCommandCliAction::Help(text)) = parse_arguments("cmd", &c, &words("--help")) else {
            panic!()
        };
        assert!(text.starts_with("Usage:\n  vagga cmd\n\nDoes it\n"), "{text}");
        let mut with_arguments = shell();
        with_arguments.accepts_arguments = Some(true);
        assert_eq!(
            run(&ProjectCommandConfig::Command(with_arguments), "a b").positional,
            ["a", "b"]
        );
    }

    #[test]
    fn service_groups_accept_selections_and_build_modes() {
        let c = ProjectCommandConfig::Supervise(group([("a", command()), ("b", command())]));
        let Ok(ProjectCommandCliAction::Run(arguments, mode)) =
            parse_arguments("g", &c, &words("--only a b --no-build --exclude c"))
        else {
            panic!()
        };
        assert_eq!(arguments.only, ["a", "b"]);
        assert_eq!(arguments.exclude, ["c"]);
        assert_eq!(mode, Some(ContainerRebuildPolicy::NoBuild));
        assert_eq!(parse_arguments("g", &c, &words("x")).unwrap_err().exit, 122);
    }

    #[test]
    fn options_become_environment_variables() {
        let mut info = command();
        info.common.options = Some("Usage: vagga cmd [options] [<x>]".into());
        let c = ProjectCommandConfig::Command(info);
        let arguments = run(&c, "1");
        assert!(arguments.positional.is_empty());
        assert!(arguments.variables.contains(&("VAGGAOPT_X".into(), "1".into())));
        let e = parse_arguments("cmd", &c, &words("1 2")).unwrap_err();
        assert_eq!(
            (e.exit, e.message.as_str()),
            (121, "Invalid arguments.\n\nUsage: vagga cmd [options] [<x>]")
        );
        assert!(matches!(
            parse_arguments("cmd", &c, &words("-h")),
            Ok(ProjectCommandCliAction::Help(_))
        ));
    }

    #[test]
    fn invalid_options_text_fails_the_command() {
        let mut info = command();
        info.common.options = Some("Usage: vagga cmd [<x>".into());
        let e = parse_arguments("cmd", &ProjectCommandConfig::Command(info), &[]).unwrap_err();
        assert_eq!(e.exit, 121);
        assert!(
            e.message.starts_with("invalid `options` in command \"cmd\": "),
            "{e}"
        );
    }

    #[test]
    fn help_shows_description_and_usage() {
        let mut info = command();
        assert_eq!(
            help("cmd", &ProjectCommandConfig::Command(info.clone())).unwrap(),
            "Usage:\n  vagga cmd <OPTIONS>\n"
        );
        info.common.description = Some("One\nTwo\n".into());
        assert_eq!(
            help("cmd", &ProjectCommandConfig::Command(info)).unwrap(),
            "One\nTwo\n\nUsage:\n  vagga cmd <OPTIONS>\n"
        );
    }
}
