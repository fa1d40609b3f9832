//! The step of `verwalter setup` that gives all nodes the same files in `/etc/cantal`.
//!
//! The files hold secrets. They are therefore copied between the nodes over SSH, and are not stored in the cluster
//! directory.

mod agent;
mod files;

use cluster::monitoring::{CONFIG_DIR, HEARTBEAT_FILE_NAME, WEBHOOK_FILE_NAME, parse_webhook_url};
use common::cli::output::{print, print_line, print_stderr};

use self::files::{MonitoringFile, MonitoringFiles, REPLACED_DIR};
use super::server::SetupServer;

const INSTALL_CURL: &str = include_str!("../scripts/install-curl.sh");

pub enum HeartbeatChange {
    Install(String),
    Remove,
}

impl HeartbeatChange {
    pub fn parse(text: &str) -> Result<HeartbeatChange, &'static str> {
        match parse_webhook_url(text) {
            Ok(url) => Ok(HeartbeatChange::Install(url.into())),
            Err(_) if text == "none" => Ok(HeartbeatChange::Remove),
            Err(_) => Err("--heartbeat: expected a URL that starts with https:// or http://, or `none`"),
        }
    }
}

/// The default only gives each node the files that it lacks.
#[derive(Default)]
pub struct MonitoringChange {
    pub webhook_url: Option<String>,
    pub heartbeat: Option<HeartbeatChange>,
    /// The node whose files replace those of all others.
    pub source_node: Option<String>,
}

impl MonitoringChange {
    /// Returns the position of `source_node` in `servers`.
    pub fn find_source(&self, servers: &[SetupServer]) -> Result<Option<usize>, String> {
        let Some(name) = &self.source_node else {
            return Ok(None);
        };
        let names = Vec::from_iter(servers.iter().map(|server| server.name.as_str()));
        let position = names.iter().position(|other| other == name);
        position.map(Some).ok_or_else(|| {
            format!(
                "--monitoring-from: {name:?} is not a reachable node; choose one of {}",
                names.join(", ")
            )
        })
    }

    /// Returns whether anything was requested or copied.
    pub fn apply(&self, servers: &[SetupServer]) -> Result<bool, String> {
        let current = read_all(servers)?;
        let mut wanted = current.clone();
        if let Some(source) = self.find_source(servers)? {
            agent::reload(&servers[source])
                .map_err(|reason| format!("no file was copied from {}: {reason}", servers[source].name))?;
            wanted.fill(current[source].clone());
        } else {
            for own in &mut wanted {
                current.iter().for_each(|other| files::add_missing(own, other));
            }
        }
        wanted.iter_mut().for_each(|own| self.set_urls(own));
        let names = servers.iter().map(|server| server.name.as_str());
        for conflict in files::conflicts(&Vec::from_iter(names.zip(&wanted))) {
            print_stderr(&format!(
                "Warning: {conflict}. Each node keeps its file; to give all nodes the files of one, run \
                 `verwalter setup --monitoring-from NODE`\n"
            ));
        }
        self.update_all(servers, &current, &wanted)?;
        if let Some(name) = &self.source_node {
            print_line(&format!(
                "cantal has loaded the files of {name} on {} nodes",
                servers.len()
            ));
        }
        Ok(self.is_requested() || wanted != current)
    }

    fn is_requested(&self) -> bool {
        self.webhook_url.is_some() || self.heartbeat.is_some() || self.source_node.is_some()
    }

    fn set_urls(&self, files: &mut MonitoringFiles) {
        if let Some(url) = &self.webhook_url {
            files.insert(WEBHOOK_FILE_NAME.into(), MonitoringFile::with_url(url));
        }
        match &self.heartbeat {
            Some(HeartbeatChange::Install(url)) => {
                files.insert(HEARTBEAT_FILE_NAME.into(), MonitoringFile::with_url(url));
            }
            Some(HeartbeatChange::Remove) => {
                files.remove(HEARTBEAT_FILE_NAME);
            }
            None => {}
        }
    }

    /// A failure on one server does not keep the files from the others.
    fn update_all(
        &self,
        servers: &[SetupServer],
        current: &[MonitoringFiles],
        wanted: &[MonitoringFiles],
    ) -> Result<(), String> {
        let mut errors = String::new();
        for ((server, current), wanted) in servers.iter().zip(current).zip(wanted) {
            if self.is_requested() || current != wanted {
                if let Err(reason) = self.update(server, current, wanted) {
                    errors += &format!("\n  {}: {reason}", server.name);
                }
            } else if !current.is_empty() {
                // An interrupted run, or the operator, may have written the files without a reload.
                if let Err(reason) = agent::reload(server) {
                    print_stderr(&format!("Warning: {}: {reason}\n", server.name));
                }
            }
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(format!("monitoring is not set up on all nodes:{errors}"))
    }

    fn update(
        &self,
        server: &SetupServer,
        current: &MonitoringFiles,
        wanted: &MonitoringFiles,
    ) -> Result<(), String> {
        let report = |text: &str| print_line(&format!("{}: {text}", server.name));
        if wanted.contains_key(WEBHOOK_FILE_NAME) || wanted.contains_key(HEARTBEAT_FILE_NAME) {
            server.ssh.run(INSTALL_CURL)?;
        }
        for (name, file) in current {
            if self.source_node.is_some() && wanted.get(name) != Some(file) {
                files::keep_copy(server, name)?;
                report(&format!("saved the previous {name} in {REPLACED_DIR}"));
            }
            if !wanted.contains_key(name) {
                files::remove(server, name)?;
                report(&format!("removed {CONFIG_DIR}/{name}"));
            }
        }
        for (name, file) in wanted {
            if current.get(name) != Some(file) {
                file.write(server, name)?;
                report(&format!("wrote {CONFIG_DIR}/{name}"));
            }
        }
        agent::reload(server)?;
        if self.webhook_url.is_some() {
            agent::send_test_alert(server)?;
            report("installed the alert webhook and delivered a test alert");
        }
        if let Some(HeartbeatChange::Install(_)) = self.heartbeat {
            agent::check_heartbeat(server)?;
            report("delivered a heartbeat");
        }
        Ok(())
    }
}

fn read_all(servers: &[SetupServer]) -> Result<Vec<MonitoringFiles>, String> {
    servers
        .iter()
        .map(|server| files::read(server, CONFIG_DIR))
        .collect()
}

/// Gives `servers` the files that they lack from a backup, which is in `directory` on `source`.
pub fn restore(
    servers: &[SetupServer],
    source: &SetupServer,
    directory: &str,
    with_heartbeat: bool,
) -> Result<(), String> {
    let mut saved = files::read(source, directory)?;
    saved.retain(|name, _| with_heartbeat || name != HEARTBEAT_FILE_NAME);
    add_saved_files(servers, &saved)
}

pub fn restore_heartbeat(servers: &[SetupServer], url: &str) -> Result<(), String> {
    add_saved_files(
        servers,
        &[(HEARTBEAT_FILE_NAME.into(), MonitoringFile::with_url(url))].into(),
    )
}

fn add_saved_files(servers: &[SetupServer], saved: &MonitoringFiles) -> Result<(), String> {
    let current = read_all(servers)?;
    let mut wanted = current.clone();
    for (server, own) in servers.iter().zip(&mut wanted) {
        files::add_missing(own, saved);
        for conflict in files::conflicts(&[(&server.name, own), ("the old cluster", saved)]) {
            print_stderr(&format!(
                "Warning: {conflict}. The node keeps its file; the old one is in the off-site backup, which restic can read\n"
            ));
        }
    }
    MonitoringChange::default().update_all(servers, &current, &wanted)
}

fn read_answer(prompt: &str) -> String {
    let _ = print(prompt);
    let mut line = String::new();
    let _ = std::io::stdin().read_line(&mut line);
    line
}

pub fn prompt_for_url() -> Result<String, String> {
    let line = read_answer("Webhook URL: ");
    let url = parse_webhook_url(&line).map_err(|reason| format!("nothing was changed: {reason}"))?;
    Ok(url.into())
}

/// Asks for a webhook if no node has a receiver. Returns whether one was installed.
pub fn offer_webhook(servers: &[SetupServer]) -> Result<bool, String> {
    let lacks_receiver = |server| agent::status(server).is_ok_and(|status| status.gaps.lacks_receiver);
    if !servers.iter().all(lacks_receiver) {
        return Ok(false);
    }
    print_line(
        "\nWhere should alerts about outages and rollbacks go? Slack, Mattermost and Discord offer incoming webhooks.",
    );
    loop {
        let line = read_answer("Webhook URL (Enter for no alerts): ");
        if line.trim().is_empty() {
            print_line("No alerts are sent. To change that, run: verwalter setup --webhook");
            return Ok(false);
        }
        match parse_webhook_url(&line) {
            Ok(url) => {
                let change = MonitoringChange {
                    webhook_url: Some(url.into()),
                    ..MonitoringChange::default()
                };
                return change.apply(servers).map_err(|reason| {
                    format!("{reason}\nTo enter another URL, run: verwalter setup --webhook")
                });
            }
            Err(reason) => print_stderr(&format!("{reason}\n")),
        }
    }
}
