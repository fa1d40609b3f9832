//! One restic repository. Only the features of restic 0.14 are used.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use sys::host_program;

use super::child::{ChildOutput, ProgressCheck, WatchedChild, time_limit};
use super::restic_error::ResticError;
use super::settings::{
    BackupSettings, OFF_SITE, OFF_SITE_KEY_FILE, OffSiteLocation, PASSWORD_FILE, REPOSITORIES_DIR,
    STORAGE_DIR, STORAGE_USER, ssh_options,
};
use super::{generations, sftp_relay};
use crate::host::programs::SYSTEM_PATH;

/// The limit for a command that transfers no file contents. restic itself retries for up to 15 minutes.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// sftp lists the 256 data directories one after another.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct ResticRepository {
    /// The name of a node or [`OFF_SITE`], with a suffix in a retired generation.
    pub destination: String,
    url: String,
    environment: BTreeMap<String, String>,
    /// Empty for S3.
    ssh_options: Vec<String>,
    /// `None` in the first generation, whose password is in a file.
    password: Option<String>,
}

/// The disk of a node that stores backups, in bytes.
pub struct StorageSpace {
    pub size: u64,
    pub available: u64,
}

impl ResticRepository {
    /// Returns every place and generation that may have the repository `name`, with the off-site storage last.
    pub fn all(settings: &BackupSettings, name: &str) -> Vec<ResticRepository> {
        let passwords = std::iter::once(None).chain(settings.later_passwords.iter().map(Some));
        let mut all = Vec::new();
        for (generation, password) in passwords.enumerate() {
            for mut repository in Self::at_each_place(settings, &generations::path(generation, name)) {
                if generation < settings.later_passwords.len() {
                    repository.destination = generations::retired_name(&repository.destination, generation);
                }
                repository.password = password.cloned();
                all.push(repository);
            }
        }
        all.sort_by_key(|repository| {
            (
                repository.place() == OFF_SITE,
                repository.place() != repository.destination,
            )
        });
        all
    }

    /// Returns the node or the off-site storage that has this repository.
    pub fn place(&self) -> &str {
        generations::place(&self.destination)
    }

    /// A node writes with SFTP even to its own disk, because the other nodes could not read files that root has written.
    fn at_each_place(settings: &BackupSettings, name: &str) -> Vec<ResticRepository> {
        let on_nodes = settings.nodes.iter().map(|(node_name, node)| ResticRepository {
            destination: node_name.clone(),
            url: format!("sftp:{node_name}:/{REPOSITORIES_DIR}/{name}"),
            environment: BTreeMap::new(),
            ssh_options: node.ssh_options(node_name, STORAGE_USER),
            password: None,
        });
        let off_site = settings
            .off_site
            .iter()
            .map(|storage| Self::off_site(&storage.location, name));
        on_nodes.chain(off_site).collect()
    }

    pub fn off_site(location: &OffSiteLocation, name: &str) -> ResticRepository {
        let (url, environment, ssh_options) = match location {
            OffSiteLocation::S3 { url, environment } => {
                (format!("{url}/{name}"), environment.clone(), Vec::new())
            }
            OffSiteLocation::Sftp {
                user,
                host,
                port,
                path,
            } => (
                format!("sftp:{OFF_SITE}:{path}/{name}"),
                BTreeMap::new(),
                ssh_options(OFF_SITE, host, *port, user, OFF_SITE_KEY_FILE),
            ),
        };
        ResticRepository {
            destination: OFF_SITE.into(),
            url,
            environment,
            ssh_options,
            password: None,
        }
    }

    /// Returns this repository without SFTP if it is on `this_node`. The result is only for reading with `--no-lock`.
    pub fn for_reading_on(&self, this_node: &str) -> ResticRepository {
        let mut repository = self.clone();
        if let Some(path) = self.url.strip_prefix(&format!("sftp:{this_node}:")) {
            repository.url = format!("{STORAGE_DIR}{path}");
            repository.ssh_options.clear();
        }
        repository
    }

    /// Reads the SSH key and the host keys from `directory`, so that they can be tested before their installation.
    pub fn with_ssh_files_in(mut self, directory: &str) -> ResticRepository {
        for option in &mut self.ssh_options {
            *option = option.replace(super::settings::SETTINGS_DIR, directory);
        }
        self
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut restic = restic_command(&[self]);
        restic.env("RESTIC_REPOSITORY", &self.url).args(arguments);
        restic
    }

    /// Returns a command that also reads `source`, without locking it.
    pub fn command_from(&self, source: &ResticRepository, arguments: &[&str]) -> Command {
        let mut restic = restic_command(&[self, source]);
        restic.env("RESTIC_REPOSITORY", &self.url).args(arguments);
        restic.args(["--no-lock", "--from-repo", &source.url]);
        match &source.password {
            Some(password) => restic.env("RESTIC_FROM_PASSWORD", password),
            None => restic.args(["--from-password-file", PASSWORD_FILE]),
        };
        restic
    }

    /// Runs one of this repository's commands, and returns its output. A lock that a crash has left is removed.
    pub fn run(&self, command: &mut Command, check: ProgressCheck) -> Result<String, String> {
        self.output(command, check)?.into_result()
    }

    /// Like [`ResticRepository::run`], but leaves the exit code to the caller.
    pub fn output(&self, command: &mut Command, check: ProgressCheck) -> Result<ChildOutput, String> {
        let is_blocked = |output: &ChildOutput| {
            let error = ResticError::from_output(output.stderr.clone());
            output.exit_code != Some(0) && matches!(error, ResticError::Locked(_))
        };
        let mut output = WatchedChild::spawn(command)?.expendable().finish(check)?;
        if is_blocked(&output) {
            self.query_with(&["unlock"], check)?;
            output = WatchedChild::spawn(command)?.expendable().finish(check)?;
        }
        if is_blocked(&output) {
            return Err(
                "the repository is already locked; the lock of a node that has died expires after 30 minutes"
                    .into(),
            );
        }
        Ok(output)
    }

    pub fn query(&self, arguments: &[&str]) -> Result<String, ResticError> {
        self.query_with(arguments, &mut || Ok(()))
    }

    pub fn query_with(&self, arguments: &[&str], check: ProgressCheck) -> Result<String, ResticError> {
        WatchedChild::spawn(&mut self.command(arguments))
            .and_then(|child| finish_query(child.expendable(), check))
            .map_err(ResticError::from_output)
    }

    /// Fails if the storage does not respond.
    pub fn probe(&self, check: ProgressCheck) -> Result<(), String> {
        if self.place() == OFF_SITE {
            self.query_with(&["--no-lock", "cat", "config"], check)?;
            return Ok(());
        }
        self.space_with(check).map(drop)
    }

    fn spawn_sftp(&self, commands: &str) -> Result<WatchedChild, String> {
        let mut sftp = host_program::command("sftp");
        sftp.args(&self.ssh_options)
            .args(["-b", "-", self.place()])
            .stdin(Stdio::piped());
        let mut sftp = WatchedChild::spawn(&mut sftp)?;
        // If the write fails, the error output of sftp has the reason.
        let _ = sftp.take_stdin().map(|mut stdin| writeln!(stdin, "{commands}"));
        Ok(sftp)
    }

    /// Deletes the partial files that a failed or interrupted restic has left on SFTP storage. `restic prune` ignores
    /// them, and they can take the space for its lock. The caller must hold the destination's lock.
    pub(super) fn remove_partial_files(&self, check: ProgressCheck) -> Result<(), String> {
        let Some(path) = self.url.strip_prefix(&format!("sftp:{}:", self.place())) else {
            return Ok(());
        };
        // With the dash, a pattern without matches is no error.
        let commands = format!("cd \"{path}\"\n-rm data/*/*-restic-temp-*");
        let mut limit = time_limit(CLEANUP_TIMEOUT);
        let output = self
            .spawn_sftp(&commands)?
            .finish(&mut || limit().and_then(|()| check()))?;
        output.into_result().map(drop)
    }

    pub fn space(&self) -> Result<Option<StorageSpace>, String> {
        self.space_with(&mut || Ok(()))
    }

    /// Returns `None` for off-site storage, which no application shares.
    pub fn space_with(&self, check: ProgressCheck) -> Result<Option<StorageSpace>, String> {
        if self.place() == OFF_SITE {
            return Ok(None);
        }
        let table = finish_query(self.spawn_sftp(&format!("df /{REPOSITORIES_DIR}"))?, check)?;
        let cells = table.lines().last().unwrap_or_default().split_whitespace();
        match Vec::from_iter(cells.map_while(|kib| kib.parse::<u64>().ok()?.checked_mul(1024)))[..] {
            [size, _, available, ..] => Ok(Some(StorageSpace { size, available })),
            _ => Err(format!(
                "cannot read the free space from the output of sftp: {table:?}"
            )),
        }
    }
}

fn restic_command(repositories: &[&ResticRepository]) -> Command {
    let mut restic = host_program::command("restic");
    restic
        .env_clear()
        .envs(repositories.iter().flat_map(|repository| &repository.environment))
        .env("PATH", SYSTEM_PATH)
        .env("RESTIC_CACHE_DIR", format!("{STORAGE_DIR}/cache"))
        .stdin(Stdio::null());
    match repositories
        .first()
        .and_then(|repository| repository.password.as_ref())
    {
        Some(password) => restic.env("RESTIC_PASSWORD", password),
        None => restic.env("RESTIC_PASSWORD_FILE", PASSWORD_FILE),
    };
    let over_sftp = repositories
        .iter()
        .filter(|repository| !repository.ssh_options.is_empty());
    let options =
        BTreeMap::from_iter(over_sftp.map(|repository| (repository.place(), &repository.ssh_options)));
    if options.is_empty() {
        return restic;
    }
    match sftp_relay::install() {
        Ok(dir) => restic
            .env("PATH", format!("{}:{SYSTEM_PATH}", dir.display()))
            .env(
                sftp_relay::OPTIONS_VARIABLE,
                serde_json::json!(options).to_string(),
            ),
        // The real ssh must not connect without the options.
        Err(reason) => {
            common::report!("warning: {reason}");
            restic.arg("--option=sftp.command=false")
        }
    };
    restic
}

pub(super) fn finish_query(child: WatchedChild, check: ProgressCheck) -> Result<String, String> {
    let mut limit = time_limit(QUERY_TIMEOUT);
    child
        .finish(&mut || limit().and_then(|()| check()))?
        .into_result()
}
