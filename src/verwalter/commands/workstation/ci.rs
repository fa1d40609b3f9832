//! `verwalter ci`, which creates a deploy key and prints a GitHub Actions workflow with its secret.

use std::os::fd::AsFd;

use common::cli::output::print_stderr;
use common::cli::{CliProgramSpec, option, options};
use common::secrets::openssh;
use rustc_serialize::base64::{STANDARD, ToBase64};
use sys::host_program;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::failure::{CommandFailure, CommandResult, print_text, run_command};
use verwalter_model::secrets_key;
use verwalter_node::host::files::read_optional;

use super::apply::apply_files;
use super::flags::{APP, ChangeOptions, ClusterOption, configuring_program};
use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::{fetch_preflight, key_files};
use crate::provision::server::SetupServer;
use crate::transport::destination::{SshDestination, ssh_destination};
use crate::transport::openssh::{known_hosts_text, spawn_error};
use crate::transport::ssh_settings;

const TEMPLATE: &str = include_str!("github-workflow.yaml");
/// GitHub's runner for each CPU architecture. Building for another architecture would need an emulator.
const RUNNERS: [(&str, &str); 2] = [("x86_64", "ubuntu-24.04"), ("aarch64", "ubuntu-24.04-arm")];

options! {
    struct Options {
        /// The branch to deploy (default: main)
        branch: String = option(&["--branch"], "NAME").default("main"),
        /// Name of the new key (default: github-APP)
        name: Option<String> = option(&["--name"], "NAME"),
        /// A node as the runner reaches it, such as ssh://HOST:PORT; may be repeated (default: all nodes)
        destinations: Vec<String> = option(&["--to"], "ADDRESS"),
        cluster: ClusterOption,
        application: String = APP,
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["verwalter ci shop"],
    ..configuring_program::<Options>(
        "verwalter ci",
        "creates a deploy key, and prints a GitHub Actions workflow to stdout and its secret to stderr",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, run)
}

/// The values in the workflow. None has a character that YAML, a shell or GitHub would interpret there.
struct Workflow<'a> {
    application: &'a str,
    branch: &'a str,
}

impl<'a> Workflow<'a> {
    fn parse(options: &'a Options) -> Result<Workflow<'a>, String> {
        let application = &options.application;
        let branch = &options.branch;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._/".contains(c);
        if !is_application_name(application) {
            Err(format!(
                "invalid application name {application:?}; `verwalter apps` lists the applications"
            ))
        } else if branch.is_empty() || !branch.chars().all(is_plain) {
            Err(format!("--branch {branch:?}: expected letters, digits and -._/"))
        } else {
            Ok(Workflow { application, branch })
        }
    }

    fn secret_name(&self) -> String {
        format!(
            "DEPLOY_{}",
            self.application.to_uppercase().replace(['-', '.'], "_")
        )
    }

    /// `architecture` is that of the nodes. The runner accepts only tools that `owner_key` has signed.
    fn text(&self, architecture: &str, owner_key: &str) -> Result<String, String> {
        let Some((_, runner)) = RUNNERS.iter().find(|(name, _)| *name == architecture) else {
            return Err(format!(
                "GitHub has no runner for the nodes' architecture {architecture:?}; create a key with `verwalter keys add`"
            ));
        };
        Ok(TEMPLATE
            .replace("@APPLICATION@", self.application)
            .replace("@BRANCH@", self.branch)
            .replace("@RUNNER@", runner)
            .replace("@SECRET@", &self.secret_name())
            .replace("@OWNER_KEY@", owner_key))
    }
}

fn run(options: Options) -> CommandResult {
    let workflow = Workflow::parse(&options).map_err(CommandFailure::usage)?;
    let application = workflow.application;
    let mut destinations = options.destinations.clone();
    if let Some(text) = destinations.iter().find(|to| SshDestination::parse(to).is_none()) {
        return Err(CommandFailure::usage(format!(
            "--to {text}: expected ssh://HOST or ssh://HOST:PORT"
        )));
    }
    let cluster = options.cluster.select()?;
    cluster.require_nodes()?;
    cluster.sandbox(application)?;
    let name = options.name.clone().unwrap_or(format!("github-{application}"));
    let key_path = key_files::path(&cluster.directory, &name);
    if !is_application_name(&name) || key_path.exists() {
        return Err(
            CommandFailure::new(format!("the key name {name:?} is invalid or taken")).with_next_step(
                format!("pass --name, or first run `verwalter keys remove {name}`"),
            ),
        );
    }
    let owner_key = cluster.inventory.load_owner_key()?;
    let preflight = fetch_preflight(cluster.connection()?, &owner_key, application)?;
    let architecture = preflight.architectures.get(&preflight.node);
    let owner_line = openssh::public_key_line(owner_key.public());
    let text = workflow.text(architecture.map_or("", String::as_str), &owner_line)?;
    if destinations.is_empty() {
        let logins = cluster.inventory.nodes.iter().map(|node| &node.ssh);
        destinations = logins
            .map(|login| resolve_alias(login))
            .collect::<Result<_, _>>()?;
    }
    let host_keys = host_keys(&cluster)?;

    let private_key = secrets_key::generate()?;
    let public_key = secrets_key::public_line(&private_key)?;
    let file = key_files::grant_key(
        &cluster.directory,
        &public_key,
        Some(&name),
        "",
        &[application.into()],
    )?;
    let applied = with_stdout_on_stderr(|| apply_files(&ChangeOptions::default(), &cluster, vec![file]));
    // After a failed deployment, `verwalter apply` activates the key, and this is its only copy.
    if !key_path.exists() {
        return applied;
    }
    print_text(&text)?;
    let fields = [
        &common::config::write::flow(&serde_json::json!(destinations)),
        &*private_key,
        &host_keys,
    ];
    print_stderr(&format!(
        "\nCommit the workflow as .github/workflows/deploy-{application}.yml. The runner must reach one of: {}\n\
         Create the repository secret {} with the next line. It contains the private key, which is not saved.\n{}\n",
        destinations.join(" "),
        workflow.secret_name(),
        fields.map(|field| field.as_bytes().to_base64(STANDARD)).join(".")
    ));
    applied
}

/// Returns the host and port that `login` stands for, because the runner lacks this user's SSH configuration.
fn resolve_alias(login: &str) -> Result<String, String> {
    let output = host_program::command("ssh").args(["-G", "--", login]).output();
    let settings = String::from_utf8_lossy(&output.map_err(spawn_error)?.stdout).into_owned();
    let setting = |name: &str| ssh_settings::value(&settings, name);
    if setting("proxyjump").or(setting("proxycommand")).is_some() {
        print_stderr(&format!(
            "Warning: you reach {login} through a jump host; add a step to the workflow that configures it in ~/.ssh\n"
        ));
    }
    match (setting("hostname").map(ssh_destination), setting("port")) {
        (Some(host), Some("22")) => Ok(host),
        (Some(host), Some(port)) => Ok(format!("{host}:{port}")),
        _ => Err(format!(
            "`ssh -G {login}` prints no address; pass the nodes with --to"
        )),
    }
}

/// The directory of an open cluster has no host keys, so they are read from its nodes as root.
fn host_keys(cluster: &OwnedCluster) -> Result<String, String> {
    if let Some(path) = cluster.known_hosts() {
        return Ok(read_optional(&path)?.unwrap_or_default());
    }
    let mut text = String::new();
    for node in &cluster.inventory.nodes {
        let server = SetupServer::probe(&node.ssh)
            .map_err(|e| format!("cannot read the host keys of {}: {e}", node.name))?;
        text += &known_hosts_text(server.host_keys()?.into_iter().map(|key| (&*node.name, key)));
    }
    Ok(text)
}

/// Keeps the progress of `work` out of the workflow, which the user redirects to a file.
fn with_stdout_on_stderr(work: impl FnOnce() -> CommandResult) -> CommandResult {
    let explain = |e: &dyn std::fmt::Display| format!("cannot redirect stdout: {e}");
    let original = std::io::stdout().as_fd().try_clone_to_owned();
    let original = original.map_err(|e| explain(&e))?;
    nix::unistd::dup2_stdout(std::io::stderr().as_fd()).map_err(|e| explain(&e))?;
    let result = work();
    nix::unistd::dup2_stdout(original).map_err(|e| explain(&e))?;
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runner_matches_the_nodes() {
        let workflow = Workflow {
            application: "my-shop.eu",
            branch: "main",
        };
        let text = workflow.text("aarch64", "").unwrap();
        assert!(text.contains("runs-on: ubuntu-24.04-arm\n"));
        assert!(text.contains("${{ secrets.DEPLOY_MY_SHOP_EU }}"));
        assert!(workflow.text("riscv64", "").unwrap_err().contains("no runner"));
    }
}
