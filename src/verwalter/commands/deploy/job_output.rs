//! Prints the output of release jobs and slowly starting services. Only the node of a job has its output.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use cluster::api_client::{parse_json_response, DaemonApiClient};
use common::cli::output::print_stderr;
use common::secrets::Ed25519PrivateKey;
use verwalter_model::application::output_log::JobOutputPage;
use verwalter_model::application::status::{ApplicationJobState, ApplicationStatus};

use super::progress::RolloutOutput;
use super::report::{fetch_report, is_unknown_route, signed_get, REPORT_TIMEOUT};
use super::verdict::release_jobs;
use super::DeployOptions;

/// A page covers up to 1 MiB of the log, which grows when it is encoded as JSON.
const MAX_PAGE_BYTES: usize = 8 << 20;
/// Limits the time between two requests for the rollout status while a service floods the log.
const MAX_PAGES_PER_POLL: usize = 16;
/// After this many consecutive failures, a node is not asked again, so that it cannot delay the result.
const MAX_FAILURES: u32 = 3;

#[derive(Debug, Default)]
struct JobStream {
    cursor: Option<String>,
    failures: u32,
    /// Whether the whole output of the run has been printed.
    is_complete: bool,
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
    pub fn poll(&mut self, status: &ApplicationStatus, version: &str, output: &mut RolloutOutput) {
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
                stream.is_complete = self.print_new_lines(name, &job.node, &mut stream, output) && has_ended;
            }
            self.streams.insert(name.clone(), stream);
        }
    }

    /// Prints the new output of a service that is starting on `node`.
    pub fn poll_service(&mut self, service: &str, node: &str, output: &mut RolloutOutput) {
        let key = format!("{service}/{node}");
        let mut stream = self.streams.remove(&key).unwrap_or_default();
        if stream.failures < MAX_FAILURES {
            self.print_new_lines(service, node, &mut stream, output);
        }
        self.streams.insert(key, stream);
    }

    /// Returns whether the end of the log was reached.
    fn print_new_lines(
        &mut self,
        job: &str,
        node: &str,
        stream: &mut JobStream,
        output: &mut RolloutOutput,
    ) -> bool {
        for _ in 0..MAX_PAGES_PER_POLL {
            let Some(page) = self.fetch_page(job, node, stream) else {
                stream.failures += 1;
                return false;
            };
            page.lines
                .iter()
                .for_each(|line| output.print_job_line(job, line));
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
        let request =
            signed_get(*self.addresses.get(node)?, self.key, &path).max_response_bytes(MAX_PAGE_BYTES);
        // A node before 0.14 lacks the route.
        let response = self
            .client
            .send_and_wait(request)
            .ok()
            .filter(|response| !is_unknown_route(response))?;
        serde_json::from_value(parse_json_response(response).ok()?).ok()
    }

    /// Prints the last lines of a failed job, unless they have been streamed.
    pub fn print_missed_output(&self, job: &str, node: &str, output: &mut RolloutOutput) {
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
            Ok(lines) => lines.iter().for_each(|line| output.print_job_line(job, line)),
            Err(reason) => {
                output.show_live_line(None);
                print_stderr(&format!(
                    "cannot fetch the output of job {job} ({reason}); run `vagga logs --on {application} {job}`\n"
                ));
            }
        }
    }
}
