//! `verwalter ci`, which creates a deploy key and prints a GitHub Actions workflow with its secret.

use std::os::fd::AsFd;

use common::cli::CliOption;
use common::cli::output::print_stderr;
use rustc_serialize::base64::{STANDARD, ToBase64};
use sys::host_program;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_model::failure::{CommandFailure, CommandResult, print_text, run_command};
use verwalter_model::secrets_key;
use verwalter_node::host::files::read_optional;

use super::apply::apply_files;
use super::flags::{
    APP, CLUSTER, WorkstationArgs, WorkstationOption, WorkstationProgram, configuring_program,
};
use super::{release_archive, select_cluster};
use crate::cluster_directory::apply::OwnedCluster;
use crate::cluster_directory::yaml_edit::yaml_list;
use crate::cluster_directory::{fetch_preflight, key_files};
use crate::provision::server::SetupServer;
use crate::transport::destination::{SshDestination, ssh_destination};
use crate::transport::openssh::{known_hosts_text, spawn_error};
use crate::transport::ssh_settings;

const TEMPLATE: &str = include_str!("github-workflow.yaml");
/// GitHub's runner for each CPU architecture. Building for another architecture would need an emulator.
const RUNNERS: [(&str, &str); 2] = [("x86_64", "ubuntu-24.04"), ("aarch64", "ubuntu-24.04-arm")];

pub const TOOL: WorkstationProgram = WorkstationProgram {
    examples: &["verwalter ci shop"],
    flags: &[
        CliOption::new(
            WorkstationOption::Archive,
            &["--archive-url"],
            "URL of the archive from `make dist`, for the nodes' CPU architecture (required unless this program is a published build)",
        )
        .takes("URL"),
        CliOption::new(
            WorkstationOption::Checksum,
            &["--sha256"],
            "SHA-256 checksum of that archive (required with --archive-url; default: the published checksum)",
        )
        .takes("HEX"),
        CliOption::new(
            WorkstationOption::Branch,
            &["--branch"],
            "The branch to deploy (default: main)",
        )
        .takes("NAME"),
        CliOption::new(
            WorkstationOption::Name,
            &["--name"],
            "Name of the new key (default: github-APP)",
        )
        .takes("NAME"),
        CliOption::new(
            WorkstationOption::To,
            &["--to"],
            "A node as the runner reaches it, such as ssh://HOST:PORT; may be repeated (default: all nodes)",
        )
        .takes("ADDRESS"),
        CLUSTER,
    ],
    positionals: &[APP],
    ..configuring_program(
        "verwalter ci",
        "creates a deploy key, and prints a GitHub Actions workflow to stdout and its secret to stderr",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |parsed| run(&parsed))
}

/// The values in the workflow. None has a character that YAML, a shell or GitHub would interpret there.
struct Workflow<'a> {
    application: &'a str,
    branch: &'a str,
    archive: ArchiveSource<'a>,
    sha256: Option<&'a str>,
}

#[derive(Clone, Copy)]
enum ArchiveSource<'a> {
    Url(&'a str),
    /// The URL of a directory that has an archive for each architecture.
    Published(&'a str),
}

impl<'a> ArchiveSource<'a> {
    fn select(
        archive_url: Option<&'a str>,
        has_sha256: bool,
        download_url: Option<&'a str>,
    ) -> Result<Self, String> {
        match (archive_url, download_url) {
            (Some(url), _) if has_sha256 => Ok(Self::Url(url)),
            (None, Some(url)) => Ok(Self::Published(url)),
            (Some(_), Some(_)) => Err("--archive-url needs --sha256; omit both to use the published archive".into()),
            (_, None) => Err("--archive-url and --sha256 are required; run `make dist`, and publish its archive where the runner can download it".into()),
        }
    }
}

impl<'a> Workflow<'a> {
    fn parse(parsed: &'a WorkstationArgs) -> Result<Workflow<'a>, String> {
        let sha256 = parsed.last(WorkstationOption::Checksum);
        let archive = ArchiveSource::select(
            parsed.last(WorkstationOption::Archive),
            sha256.is_some(),
            release_archive::download_url(),
        )?;
        let (ArchiveSource::Url(url) | ArchiveSource::Published(url)) = archive;
        let application = parsed.positional(0);
        let branch = parsed.last(WorkstationOption::Branch).unwrap_or("main");
        let is_plain = |text: &str, punctuation: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
            !text.is_empty() && text.chars().all(is_allowed)
        };
        let location = url.strip_prefix("https://").or(url.strip_prefix("http://"));
        if !is_application_name(application) {
            Err(format!(
                "invalid application name {application:?}; `verwalter apps` lists the applications"
            ))
        } else if !location.is_some_and(|rest| is_plain(rest, "-._~:/?&=%+,[]")) {
            Err("--archive-url: expected an http:// or https:// URL without credentials; percent-encode special characters".into())
        } else if !sha256.is_none_or(release_archive::is_sha256) {
            Err("--sha256: expected 64 hex digits, as in the archive's .sha256 file".into())
        } else if !is_plain(branch, "-._/") {
            Err(format!("--branch {branch:?}: expected letters, digits and -._/"))
        } else {
            Ok(Workflow {
                application,
                branch,
                archive,
                sha256,
            })
        }
    }

    fn secret_name(&self) -> String {
        format!(
            "DEPLOY_{}",
            self.application.to_uppercase().replace(['-', '.'], "_")
        )
    }

    /// `architecture` is that of the nodes.
    fn text(&self, architecture: &str) -> Result<String, String> {
        let Some((_, runner)) = RUNNERS.iter().find(|(name, _)| *name == architecture) else {
            return Err(format!(
                "GitHub has no runner for the nodes' architecture {architecture:?}; create a key with `verwalter keys add`"
            ));
        };
        let archive_url = match self.archive {
            ArchiveSource::Url(url) => url.to_string(),
            ArchiveSource::Published(url) => release_archive::url(url, architecture),
        };
        let is_archive_for = |name: &str| archive_url.contains(&format!("-{name}-linux"));
        if let Some((other, _)) = RUNNERS
            .iter()
            .find(|(name, _)| *name != architecture && is_archive_for(name))
        {
            return Err(format!(
                "the archive is for {other}, but the nodes and their runner need the one for {architecture}"
            ));
        }
        // The workflow pins the checksum, so that the runner refuses an archive that is replaced later.
        let sha256 = match self.sha256 {
            Some(sha256) => sha256.to_string(),
            None => release_archive::fetch_sha256(&archive_url)?,
        };
        Ok(TEMPLATE
            .replace("@APPLICATION@", self.application)
            .replace("@BRANCH@", self.branch)
            .replace("@RUNNER@", runner)
            .replace("@SECRET@", &self.secret_name())
            .replace("@SHA256@", &sha256)
            .replace("@URL@", &archive_url))
    }
}

fn run(parsed: &WorkstationArgs) -> CommandResult {
    let workflow = Workflow::parse(parsed).map_err(CommandFailure::usage)?;
    let application = workflow.application;
    let mut destinations = parsed.values(WorkstationOption::To);
    if let Some(text) = destinations.iter().find(|to| SshDestination::parse(to).is_none()) {
        return Err(CommandFailure::usage(format!(
            "--to {text}: expected ssh://HOST or ssh://HOST:PORT"
        )));
    }
    let cluster = select_cluster(parsed)?;
    cluster.require_nodes()?;
    cluster.sandbox(application)?;
    let name = parsed
        .last(WorkstationOption::Name)
        .map_or_else(|| format!("github-{application}"), String::from);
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
    let text = workflow.text(architecture.map_or("", String::as_str))?;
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
    let applied = with_stdout_on_stderr(|| apply_files(parsed, &cluster, vec![file]));
    // After a failed deployment, `verwalter apply` activates the key, and this is its only copy.
    if !key_path.exists() {
        return applied;
    }
    print_text(&text)?;
    let fields = [&yaml_list(&destinations), &*private_key, &host_keys];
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
    fn the_runner_and_the_archive_match_the_nodes() {
        let workflow = Workflow {
            application: "my-shop.eu",
            branch: "main",
            archive: ArchiveSource::Url("https://example.com/orchestration-1.0.0-aarch64-linux.tar.gz"),
            sha256: Some("00"),
        };
        let text = workflow.text("aarch64").unwrap();
        assert!(text.contains("runs-on: ubuntu-24.04-arm\n"));
        assert!(text.contains("${{ secrets.DEPLOY_MY_SHOP_EU }}"));
        assert!(workflow.text("x86_64").unwrap_err().contains("is for aarch64"));
        assert!(workflow.text("riscv64").unwrap_err().contains("no runner"));
    }

    #[test]
    fn only_a_published_build_has_a_default_archive() {
        let select = ArchiveSource::select;
        assert!(select(None, false, None).is_err());
        assert!(select(None, true, None).is_err());
        assert!(select(Some("own"), false, Some("published")).is_err());
        assert!(matches!(
            select(Some("own"), true, Some("published")),
            Ok(ArchiveSource::Url("own"))
        ));
    }

    #[test]
    fn a_published_build_pins_the_published_checksum() {
        let dir = std::env::temp_dir().join(format!("verwalter-ci-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let url = format!("file://{}", dir.display());
        let workflow = Workflow {
            application: "shop",
            branch: "main",
            archive: ArchiveSource::select(None, false, Some(&url)).unwrap(),
            sha256: None,
        };
        let name = format!("orchestration-{}-aarch64-linux.tar.gz", env!("CARGO_PKG_VERSION"));
        let sha256 = "5a".repeat(32);
        let missing = workflow.text("aarch64");
        let [valid, other_archive, invalid] = [
            format!("{sha256}  {name}\n"),
            format!("{sha256}  other.tar.gz\n"),
            format!("<html>  {name}\n"),
        ]
        .map(|content| {
            std::fs::write(dir.join(format!("{name}.sha256")), content).unwrap();
            workflow.text("aarch64")
        });
        std::fs::remove_dir_all(&dir).unwrap();

        let text = valid.unwrap();
        assert!(text.contains(&format!("ARCHIVE_URL: \"{url}/{name}\"\n")));
        assert!(text.contains(&format!("ARCHIVE_SHA256: \"{sha256}\"\n")));
        for result in [missing, other_archive, invalid] {
            assert!(result.unwrap_err().contains("cannot read the checksum"));
        }
    }
}
