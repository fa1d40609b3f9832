//! Lints for configurations that load but are probably wrong, such as unused containers, missing files and
//! invalid `options` text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use vagga_project::config::references::{
    ConfigKeyPath, ConfigProblemSeverity, ConfigValidationProblem, build_references, processes,
    source_container, volumes,
};
use vagga_project::config::{
    CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig, ServiceSpec, SetupStep, VaggaContainerConfig,
    dockerfile_expansion,
};
use vagga_project::container::program::CMDLINE_PLACEHOLDER;

use super::{networks, paths};
use crate::docopt::DocoptSpec;

/// Runs all lints. `is_complete` means that `config` is the whole configuration, so unreferenced containers
/// can be reported as unused.
pub fn run_lints(config: &ProjectConfig, root: &Path, is_complete: bool) -> Vec<ConfigValidationProblem> {
    let mut findings = Vec::new();
    for (name, command) in &config.commands {
        lint_command(config, name, command, &mut findings);
    }
    for (name, container) in &config.containers {
        lint_unexpanded_variables(
            &ConfigKeyPath::new("containers", name),
            &container.environ,
            &mut findings,
        );
    }
    networks::lint_networks(config, &mut findings);
    lint_default_shell(config, &mut findings);
    paths::lint_paths(config, root, &mut findings);
    lint_dockerfiles(config, root, &mut findings);
    if is_complete {
        lint_unused_containers(config, &mut findings);
    }
    findings
}

fn lint_command(
    config: &ProjectConfig,
    name: &str,
    command: &ProjectCommandConfig,
    findings: &mut Vec<ConfigValidationProblem>,
) {
    let trail = ConfigKeyPath::new("commands", name);
    if let Err(failure) = DocoptSpec::for_command(name, command) {
        findings.push(
            trail
                .join("options")
                .finding(ConfigProblemSeverity::FailsOnUse, failure.message),
        );
    }
    for (n, alias) in command.common().aliases.iter().enumerate() {
        if config.commands.contains_key(alias) {
            let text =
                format!("alias {alias:?} of command {name:?} has no effect: another command has this name");
            findings.push(
                trail
                    .join("aliases")
                    .join(n)
                    .finding(ConfigProblemSeverity::Suspicious, text),
            );
        }
    }
    if let ProjectCommandConfig::Command(info) = command {
        lint_process(config, &trail, &format!("command {name:?}"), info, findings);
    }
    if let ProjectCommandConfig::CapsuleCommand(info) = command {
        lint_unexpanded_variables(&trail, &info.environ, findings);
    }
    if let ProjectCommandConfig::Supervise(group) = command {
        if group.children.is_empty() {
            let text = format!("command {name:?} has no services in `children`");
            findings.push(
                trail
                    .join("children")
                    .finding(ConfigProblemSeverity::FailsOnUse, text),
            );
        }
        for (child, info) in &group.children {
            let trail = trail.join("children").join(child);
            let subject = format!("service {child:?} of command {name:?}");
            lint_service_keys(&trail, &subject, info.info(), findings);
            lint_process(config, &trail, &subject, info.info(), findings);
        }
    }
}

/// Reports `!Dockerfile` build steps whose Dockerfile cannot be built.
fn lint_dockerfiles(config: &ProjectConfig, root: &Path, findings: &mut Vec<ConfigValidationProblem>) {
    for (name, container) in &config.containers {
        for (n, step) in container.setup.iter().enumerate() {
            let SetupStep::Dockerfile(step) = step else {
                continue;
            };
            let not_first_error = (n > 0).then(|| {
                "!Dockerfile must be the first step of a container; move it to the top of `setup`".to_string()
            });
            let expansion_error = || {
                dockerfile_expansion::find_error(step, root)
                    .filter(|_| step.text.is_some() || root.join(&step.path).exists())
            };
            if let Some(text) = not_first_error.or_else(expansion_error) {
                let trail = ConfigKeyPath::new("containers", name).join("setup").join(n);
                findings.push(trail.finding(ConfigProblemSeverity::FailsOnUse, text));
            }
        }
    }
}

/// Reports containers that run shell scripts but whose `default-shell` lacks the `$cmdline` placeholder.
fn lint_default_shell(config: &ProjectConfig, findings: &mut Vec<ConfigValidationProblem>) {
    let runs_shell_script = |info: &&ServiceSpec| matches!(info.run, CommandScriptOrArgv::Shell(_));
    let script_containers: BTreeSet<&str> = processes(config)
        .filter(runs_shell_script)
        .map(|i| i.container.as_str())
        .collect();
    for (name, container) in config
        .containers
        .iter()
        .filter(|(name, _)| script_containers.contains(name.as_str()))
    {
        let shell = &container.default_shell;
        if !shell.is_empty() && !shell.iter().any(|word| word == CMDLINE_PLACEHOLDER) {
            let text = format!(
                "`default-shell` of container {name:?} does not contain `{CMDLINE_PLACEHOLDER}`, so the \
                 script in `run` is ignored; add it as the shell's script argument"
            );
            let key_path = ConfigKeyPath::new("containers", name).join("default_shell");
            findings.push(key_path.finding(ConfigProblemSeverity::FailsOnUse, text));
        }
    }
}

/// Reports conflicting settings of a command or service. `subject` is the name under which the command or
/// service appears in messages.
fn lint_process(
    config: &ProjectConfig,
    trail: &ConfigKeyPath,
    subject: &str,
    info: &ServiceSpec,
    findings: &mut Vec<ConfigValidationProblem>,
) {
    lint_unexpanded_variables(trail, &info.environ, findings);
    let container = config.containers.get(&info.container);
    if container.is_some_and(VaggaContainerConfig::is_data_container) {
        let text = format!(
            "container {:?} of {subject} sets `data-dirs`, so it cannot run commands; use another \
             container",
            info.container
        );
        findings.push(
            trail
                .join("container")
                .finding(ConfigProblemSeverity::FailsOnUse, text),
        );
    }
    if info.common.options.is_some() && info.accepts_arguments == Some(true) {
        let text = format!("`accepts-arguments` of {subject} has no effect together with `options`");
        findings.push(
            trail
                .join("accepts_arguments")
                .finding(ConfigProblemSeverity::Suspicious, text),
        );
    }
    let port = |text: &str| text.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let ready_port = info
        .checks
        .ready
        .as_ref()
        .and_then(|ready| port(ready.tcp.as_deref()?));
    if ready_port.is_some() && ready_port == info.common.pass_tcp_socket.as_deref().and_then(port) {
        let text = format!(
            "the `ready` check of {subject} always passes, because `pass-tcp-socket` makes vagga itself \
             listen on the port"
        );
        findings.push(
            trail
                .join("ready")
                .finding(ConfigProblemSeverity::Suspicious, text),
        );
    }
}

/// Reports `environ` values that contain `${NAME}`. Shells and Docker Compose expand such references, but
/// vagga does not.
fn lint_unexpanded_variables(
    trail: &ConfigKeyPath,
    environ: &BTreeMap<String, String>,
    findings: &mut Vec<ConfigValidationProblem>,
) {
    let has_reference = |value: &str| {
        let mut after = value.split("${").skip(1);
        after
            .any(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') && rest.contains('}'))
    };
    for (name, value) in environ.iter().filter(|(_, value)| has_reference(value)) {
        let text = format!(
            "{name} is set to the literal string {value:?}, because variables are not expanded in \
             `environ`; write the full value, or set it in the `run` script"
        );
        findings.push(
            trail
                .join("environ")
                .join(name)
                .finding(ConfigProblemSeverity::Suspicious, text),
        );
    }
}

/// Reports keys that have no effect on a service because they apply only to the whole service group.
///
/// Only `vagga check` reports these keys. A warning on every run would be wrong, because a service may be a
/// YAML alias of a top-level command, for which the keys are valid.
fn lint_service_keys(
    trail: &ConfigKeyPath,
    subject: &str,
    info: &ServiceSpec,
    findings: &mut Vec<ConfigValidationProblem>,
) {
    let set = [
        ("epilog", info.common.epilog.is_some()),
        ("options", info.common.options.is_some()),
        ("isolate_network", info.common.isolate_network),
        ("accepts_arguments", info.accepts_arguments == Some(true)),
    ];
    for (key, _) in set.iter().filter(|(_, set)| *set) {
        let text = format!(
            "`{}` of {subject} has no effect; set it on the service group instead",
            key.replace('_', "-")
        );
        findings.push(trail.join(key).finding(ConfigProblemSeverity::Suspicious, text));
    }
}

fn lint_unused_containers(config: &ProjectConfig, findings: &mut Vec<ConfigValidationProblem>) {
    let is_capsule = |c: &ProjectCommandConfig| matches!(c, ProjectCommandConfig::CapsuleCommand(_));
    let mut used: BTreeSet<&str> = processes(config).map(|info| info.container.as_str()).collect();
    used.extend(volumes(config).filter_map(source_container).map(String::as_str));
    used.extend(config.containers.values().flat_map(build_references));
    // Do not report unused containers if the project has a `!CapsuleCommand`. Such a command can start any
    // container from its script, which cannot be analyzed.
    if !config.commands.values().any(is_capsule) {
        for name in config
            .containers
            .keys()
            .filter(|name| !used.contains(name.as_str()))
        {
            let text = format!(
                "container {name:?} is not used by any command, volume or container; remove it if you do \
                 not need it"
            );
            findings.push(
                ConfigKeyPath::new("containers", name).finding(ConfigProblemSeverity::Suspicious, text),
            );
        }
    }
}
