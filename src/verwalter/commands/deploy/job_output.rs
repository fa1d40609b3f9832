//! Prints the output of release jobs and slowly starting services. Only the node of a job has its output.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use cluster::api_client::DaemonApiClient;
use common::cli::output::{print_colored, print_stderr};
use common::secrets::Ed25519PrivateKey;
use verwalter_model::application::output_log::JobOutputPage;
use verwalter_model::application::status::{ApplicationJobState, ApplicationStatus};
use verwalter_model::remote::decode_response;

use super::DeployOptions;
use super::report::{REPORT_TIMEOUT, SLOW_NODE_TIMEOUT, fetch_report, signed_get};
use super::verdict::{SlowService, release_jobs};

/// A page covers up to 1 MiB of the log, which grows when it is encoded as JSON.
const MAX_PAGE_BYTES: usize = 8 << 20;
/// Limits the time between two requests for the rollout status while a service floods the log.
const MAX_PAGES_PER_POLL: usize = 16;
/// After this many consecutive failures, a node is not asked again, so that it cannot delay the result.
const MAX_FAILURES: u32 = 3;
const MAX_SERVICE_LINES: usize = 10;

#[derive(Debug, Default)]
struct JobStream {
    cursor: Option<String>,
    failures: u32,
    /// Whether the whole output of the run has been printed.
    is_complete: bool,
    /// Limits the output of a service, whose log also has the requests of the old instances.
    remaining_lines: Option<usize>,
}

pub struct JobOutputPrinter<'a> {
    options: &'a DeployOptions,
    key: &'a Ed25519PrivateKey,
    client: DaemonApiClient,
    /// The distribution port of each node, by name.
    pub addresses: BTreeMap<String, SocketAddr>,
    streams: BTreeMap<String, JobStream>,
}

impl<'a> JobOutputPrinter<'a> {
    pub fn new(options: &'a DeployOptions, key: &'a Ed25519PrivateKey) -> Result<Self, String> {
        Ok(JobOutputPrinter {
            options,
            key,
            client: options.connection.client(REPORT_TIMEOUT)?,
            addresses: BTreeMap::new(),
            streams: BTreeMap::new(),
        })
    }

    /// Prints the new output of the jobs of the release `version`.
    pub fn poll(&mut self, status: &ApplicationStatus, version: &str) {
        for (name, job) in release_jobs(status).filter(|(_, job)| job.version == version) {
            let has_ended = match job.state {
                ApplicationJobState::Done | ApplicationJobState::Failed => true,
                // Until the node has started the job, its log has only earlier runs.
                _ if !job.has_started => continue,
                ApplicationJobState::Running => false,
                ApplicationJobState::Interrupted => true,
                _ => continue,
            };
            let known = self.streams.remove(name);
            // The line that announces the job comes before its output.
            let is_due = known.is_some() || has_ended;
            let mut stream = known.unwrap_or_default();
            if is_due && !stream.is_complete && stream.failures < MAX_FAILURES {
                stream.is_complete = self.print_new_lines(name, &job.node, &mut stream) && has_ended;
            }
            self.streams.insert(name.clone(), stream);
        }
    }

    /// Prints the new output of a service. A restored release gets its own share of lines.
    pub fn poll_service(&mut self, service: &SlowService) {
        let key = format!("{}/{}/{}", service.name, service.node, service.is_restored);
        let mut stream = self.streams.remove(&key).unwrap_or(JobStream {
            remaining_lines: (!self.options.is_verbose).then_some(MAX_SERVICE_LINES),
            ..JobStream::default()
        });
        if stream.failures < MAX_FAILURES && stream.remaining_lines != Some(0) {
            self.print_new_lines(service.name, service.node, &mut stream);
        }
        self.streams.insert(key, stream);
    }

    /// Returns whether the end of the log was reached.
    fn print_new_lines(&mut self, job: &str, node: &str, stream: &mut JobStream) -> bool {
        for _ in 0..MAX_PAGES_PER_POLL {
            let Some(page) = self.fetch_page(job, node, stream) else {
                stream.failures += 1;
                return false;
            };
            // A long page must leave room for later lines.
            let remaining = stream.remaining_lines.unwrap_or(usize::MAX);
            let skipped = page.lines.len().saturating_sub(remaining / 2 + remaining % 2);
            for line in &page.lines[skipped..] {
                print_output_line(job, line);
            }
            stream.remaining_lines = stream
                .remaining_lines
                .map(|count| count - (page.lines.len() - skipped));
            (stream.cursor, stream.failures) = (page.cursor, 0);
            if !page.has_more {
                return stream.cursor.is_some();
            }
        }
        false
    }

    fn fetch_page(&mut self, job: &str, node: &str, stream: &JobStream) -> Option<JobOutputPage> {
        let cursor = stream.cursor.as_deref().unwrap_or(JobOutputPage::FIRST_CURSOR);
        let path = format!("/v1/job_output/{}/{job}/{cursor}", self.options.application);
        let request = signed_get(*self.addresses.get(node)?, self.key, &path)
            .idle_timeout(SLOW_NODE_TIMEOUT)
            .max_response_bytes(MAX_PAGE_BYTES);
        decode_response(self.client.send_and_wait(request)).ok()
    }

    /// Prints the last lines of a failed job, unless they have been streamed.
    pub fn print_missed_output(&self, job: &str, node: &str) {
        let (application, stream) = (&self.options.application, self.streams.get(job));
        if stream.is_some_and(|stream| stream.is_complete) {
            return;
        }
        let lines = match self.addresses.get(node) {
            _ if stream.is_some_and(|stream| stream.cursor.is_some()) => Err("its end may be missing".into()),
            Some(address) => fetch_report(&self.options.connection, *address, self.key, application)
                .map(|mut report| report.job_output.remove(job).unwrap_or_default()),
            None => Err(format!("{node} is unreachable")),
        };
        match lines {
            Ok(lines) => lines.iter().for_each(|line| print_output_line(job, line)),
            Err(reason) => {
                print_stderr(&format!(
                    "cannot fetch the output of job {job} ({reason}); run `vagga logs --on {application} {job}`\n"
                ));
            }
        }
    }
}

fn print_output_line(process: &str, line: &str) {
    // A closed stdout must not end the deployment.
    let _ = print_colored(&format!("  {process} | {line}\n"));
}
