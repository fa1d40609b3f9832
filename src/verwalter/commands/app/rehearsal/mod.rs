//! Deploys to a copy. An SSH session on its data node fills it first, and requests its parent's pages before and after.

mod rollback;
mod verdict;

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::process::{Child, Stdio};
use std::time::Instant;

use common::cli::output::{Tone, print_line};
use common::cli::phases;
use serde_json::{Value, json};
use sys::time::UnixTime;
use sys::{poll, process};
use verwalter_model::application::copies::eviction_error;
use verwalter_model::failure::{CommandFailure, CommandResult, check_exit_code};
use verwalter_model::ssh::rehearsal::{RecentPages, RehearsalEvent};
use verwalter_model::ssh::requests::{ApplicationSshAction, DataCommand};
use verwalter_node::rehearsal::pages::is_excepted;

use self::verdict::RehearsalVerdict;
use super::data::DataClient;
use super::remote_phases::RemotePhases;
use super::target::ApplicationTarget;
use crate::deploy::{DeployOptions, EXIT_UNFINISHED};
use crate::transport::openssh::{failure_reason, spawn_error};

pub fn deploy(
    target: ApplicationTarget,
    parent: &str,
    options: &DeployOptions,
    keeps_data: bool,
) -> CommandResult {
    let exceptions = &options.release.rehearsal_exceptions;
    if options.wait.is_zero() {
        return Err(CommandFailure::usage(
            "--wait 0 cannot be used with a copy, whose verdict needs the running release",
        ));
    }
    let production = DataClient::connect(target.for_application(parent))?;
    let client = DataClient::connect(target)?;
    let node = client.data_node()?;
    phases::start_clock();
    if !keeps_data && production.view.overview.status.data.is_some() {
        let backup = DataCommand::Backup {
            with_check: false,
            only_if_outdated: true,
        };
        production.run(production.data_node()?, backup)?;
    }
    let mut pages = fetch_recent_pages(&client)?;
    pages.retain(|url| !is_excepted(url, exceptions));
    let mut session = RehearsalSession::start(&client, node, keeps_data, exceptions)?;
    session.exchange(&json!(pages))?;
    let (result, record) = options.run_recorded(None);
    let Some(last_line) = &record.verdict else {
        return result;
    };
    let report = match session.exchange(&result.is_ok().into()) {
        Ok(RehearsalEvent::Finished(report)) => *report,
        _ => {
            phases::verdict(
                Tone::Failure,
                &format!("{last_line}; its pages were not checked, so deploy again"),
            );
            return result.and(check_exit_code(EXIT_UNFINISHED));
        }
    };
    if report.is_evicted {
        phases::verdict(Tone::Failure, &eviction_error(&options.application, node));
        return check_exit_code(EXIT_UNFINISHED);
    }
    let verdict = RehearsalVerdict {
        report: &report,
        application: &options.application,
        parent,
        exceptions,
        has_own_values: options.release.has_copy_values,
        has_domain: !production.view.overview.domains.is_empty(),
        is_deployed: result.is_ok(),
    };
    for line in verdict.describe(&record, UnixTime::now()) {
        print_line(&line);
    }
    if let Some(failure) = verdict.failure() {
        phases::verdict(Tone::Failure, &failure);
        return check_exit_code(EXIT_UNFINISHED);
    }
    if let Some(production) = &report.production_release
        && let Err(failure) = rollback::rehearse(&mut session, options, production, &record.version)
    {
        phases::verdict(Tone::Failure, &failure);
        return check_exit_code(EXIT_UNFINISHED);
    }
    phases::verdict(
        if result.is_ok() {
            Tone::Success
        } else {
            Tone::Failure
        },
        last_line,
    );
    result
}

/// Each node logs only the requests that it has received.
fn fetch_recent_pages(client: &DataClient) -> Result<RecentPages, String> {
    let start = |node: &String| {
        let mut ssh = client.ssh(node, ApplicationSshAction::RecentPages)?;
        let child = ssh
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        child.map_err(spawn_error)
    };
    let nodes = client.view.reports.keys();
    let mut pages = RecentPages::new();
    for (child, node) in Vec::from_iter(nodes.clone().map(start)).into_iter().zip(nodes) {
        let output = child?.wait_with_output().map_err(spawn_error)?;
        let logged = serde_json::from_slice::<RecentPages>(&output.stdout);
        pages.extend(logged.map_err(|_| {
            format!(
                "cannot read the request log of {node}: {}",
                failure_reason(&output.stderr)
            )
        })?);
    }
    Ok(pages)
}

/// The client's end of [`verwalter_model::ssh::rehearsal`]. The session ends when this value closes its input.
struct RehearsalSession {
    ssh: Child,
    /// Has the events, and the node's progress and errors as plain lines.
    output: File,
    unread: Vec<u8>,
}

impl RehearsalSession {
    fn start(
        client: &DataClient,
        node: &String,
        keeps_data: bool,
        exceptions: &[String],
    ) -> Result<RehearsalSession, String> {
        let unreachable = client.view.unreachable_nodes().cloned().collect();
        let mut ssh = client.ssh(
            node,
            ApplicationSshAction::Rehearse {
                keeps_data,
                exceptions: exceptions.into(),
                unreachable,
                wants_events: phases::is_live(),
            },
        )?;
        let (output, writer) = process::pipe().map_err(spawn_error)?;
        ssh.stdin(Stdio::piped())
            .stdout(writer.try_clone().map_err(spawn_error)?)
            .stderr(writer);
        Ok(RehearsalSession {
            ssh: ssh.spawn().map_err(spawn_error)?,
            output: output.into(),
            unread: Vec::new(),
        })
    }

    /// Sends `message`, and shows the node's output until its next event.
    fn exchange(&mut self, message: &Value) -> Result<RehearsalEvent, CommandFailure> {
        if let Some(input) = &mut self.ssh.stdin {
            // If the session has ended, its output has the reason.
            let _ = writeln!(input, "{message}");
        }
        let mut progress = RemotePhases::default();
        while let Some(line) = self.read_line() {
            match serde_json::from_str(&line) {
                Ok(event) => {
                    progress.finish(true);
                    return Ok(event);
                }
                Err(_) => progress.show(&line),
            }
        }
        progress.finish(false);
        Err(CommandFailure::reported(1))
    }

    /// Returns `None` when the session has ended.
    fn read_line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                let line = Vec::from_iter(self.unread.drain(..=end));
                return Some(String::from_utf8_lossy(&line).trim_end().into());
            }
            phases::tick();
            if poll::wait(
                &[self.output.as_fd()],
                Some(Instant::now() + phases::TICK_INTERVAL),
            )
            .ok()?[0]
            {
                let mut buffer = [0; 4096];
                let count = self.output.read(&mut buffer).ok().filter(|count| *count > 0)?;
                self.unread.extend(&buffer[..count]);
            }
        }
    }
}
