//! The client of `verwalter_ctl deploy`. It uploads an image or a configuration to one node and follows the
//! rollout on all nodes.
//!
//! | module | purpose |
//! |---|---|
//! | `payload` | builds the image index and the manifest for the receiving node |
//! | `base_image` | describes an unchanged base image without reading it |
//! | `checkout` | refuses an outdated configuration directory |
//! | `architecture` | checks that the nodes' CPU architecture matches the images |
//! | `upload`, `progress` | the upload requests and their progress bar |
//! | `outcome` | turns the rollout status into output lines and an exit code |
//! | `record` | keeps the verdict and the durations of the jobs for a deployment to a copy |
//! | `failure_screen` | arranges the last lines of a failed release |
//! | `waiting`, `job_output` | describe what a release waits for, and stream the output of its jobs |
//! | `omitted`, `verification` | for configuration: handles omitted directories and verifies the result |

pub mod architecture;
mod base_image;
pub mod checkout;
pub mod configuration;
pub(crate) mod failure_screen;
mod job_output;
mod omitted;
pub mod outcome;
pub mod payload;
mod plan;
mod plan_images;
mod plan_services;
mod progress;
pub mod record;
pub mod redeploy;
mod replaced_images;
pub mod report;
pub mod upload;
mod verdict;
mod verification;
mod waiting;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use self::checkout::ConfigCheckout;
use self::job_output::JobOutputPrinter;
pub use self::outcome::EXIT_UNFINISHED;
use self::outcome::{PhaseEvent, RolloutMonitor};
use common::application::command_data::ReleaseFile;
use common::cli::output::{Tone, print_line, print_stderr};
use common::cli::{phases, units};
use common::config::duration;
use common::image::layout::ImageBlockLayout;
use common::secrets::{Ed25519PrivateKey, file};
use sys::poll::{self, SignalReceiver};
use sys::time::MonotonicTime;
use verwalter_model::distribution::listing;
use verwalter_model::distribution::manifest::{CONFIGURATION, SignedReleaseManifest};
use verwalter_model::distribution::messages::{
    ApplicationReleaseHistory, DeployPreflightResponse, ReleaseRolloutStatus,
};
use verwalter_model::distribution::release_variables::IGNORED_VARIABLE;
use verwalter_model::failure::{CommandFailure, CommandResult, check_exit_code};

use self::payload::{ImageToUpload, ScannedReleaseFiles};
use self::plan_images::ChangedImages;
use self::record::DeploymentRecord;
use self::upload::{ReleaseUploadError, ReleaseUploader};
use self::verification::DeployedConfigVerifier;

pub use crate::deploy::configuration::check_configuration;

use verwalter_model::application::status::ReleasePhase;

use crate::deploy::redeploy::{RedeployAction, RepeatedRelease};
use crate::transport::ClusterConnection;

const DEFAULT_ROLLOUT_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Interval between two requests for the rollout status.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval during the last phase of a release, whose end the user is waiting for.
const VERDICT_POLL_INTERVAL: Duration = Duration::from_millis(60);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time for which the client keeps retrying while no node responds, measured from the last response of any
/// node.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of one `deploy` command.
#[derive(Debug, Default)]
pub struct DeployOptions {
    /// The path of the image to deploy. For a configuration deployment, the path of the directory that
    /// contains the configuration directories.
    pub path: PathBuf,
    /// The variables for the scheduler, and the images of a release file. If there are images, `path` is not used.
    pub release: ReleaseFile,
    /// The application to deploy, or `CONFIGURATION` for a configuration deployment.
    pub application: String,
    /// The first node that responds receives the upload.
    pub connection: ClusterConnection,
    /// The private key file that signs the requests and the manifest.
    pub key: PathBuf,
    /// A separate private key file for signing the image.
    pub sign_key: Option<PathBuf>,
    /// The version name. If `None`, a name is generated.
    pub version: Option<String>,
    /// Maximum time to follow the rollout. Zero means waiting only until a second node has the image.
    pub wait: Duration,
    /// Upload limit in bytes per second.
    pub rate: Option<u64>,
    /// Whether to print the changes without uploading anything.
    pub is_dry_run: bool,
    /// Whether an application's release prints every step and its complete plan.
    pub is_verbose: bool,
    /// Whether to omit the plan and the progress, as in a step of a rehearsal.
    pub is_quiet: bool,
    /// Whether to print the plan of an application's release as JSON.
    pub is_json: bool,
    /// Whether the operator deploys only some of the configuration directories on purpose (`--partial`). If
    /// so, a missing `keys/` directory does not revoke any deploy keys.
    pub is_partial: bool,
    /// Whether a configuration may undo later changes (`--force`).
    pub is_forced: bool,
    /// The application that the caller restarts if the configuration changes its sandbox.
    pub restarted_application: Option<String>,
    /// The applications that the configuration may drop (`--remove`).
    pub removed_applications: BTreeSet<String>,
    /// The volumes that the release may detach (`--detach-volume`) or a rollback may attach (`--attach-volume`).
    pub detached_volumes: BTreeSet<String>,
    /// Whether a rollback returns to secrets that have been replaced (`--restore-secrets`).
    pub restores_secrets: bool,
    /// The deploy keys that the configuration may restore after a revocation (`--add-key`).
    pub added_keys: BTreeSet<String>,
}

/// The origin of the release that a deployment sends.
pub enum DeploySource {
    Files(Box<ScannedReleaseFiles>),
    Earlier(RepeatedRelease),
}

/// The client's state during one deployment.
struct DeploySession<'a> {
    deployment: &'a DeployOptions,
    key: &'a Ed25519PrivateKey,
    source: DeploySource,
    /// The addresses of the nodes that the client has not yet tried to upload to.
    candidates: VecDeque<SocketAddr>,
    /// All nodes that have ever been added to `candidates`.
    seen_addresses: Vec<SocketAddr>,
    /// Time of the last response from any node.
    last_response_at: Option<MonotonicTime>,
    /// An upload that is repeated after a lost connection does not print its plan again.
    needs_plan: bool,
    monitor: Option<RolloutMonitor>,
    job_output: JobOutputPrinter<'a>,
    /// Verifies that a deployed configuration works on all nodes. `None` when an image is deployed.
    verification: Option<DeployedConfigVerifier>,
    /// Whether the output has all details, instead of one line for each phase.
    is_detailed: bool,
    /// If set, it receives the verdict instead of the terminal.
    record: Option<&'a mut DeploymentRecord>,
}

impl DeployOptions {
    /// Uploads the release, and follows its rollout.
    pub fn run(&self) -> CommandResult {
        let key = read_key(&self.key)?;
        self.deploy(
            &key,
            DeploySource::Files(Box::new(ScannedReleaseFiles::new(self)?)),
        )
    }

    /// Like `run`, or performs `action` instead. The caller prints the verdict.
    pub fn run_recorded(&self, action: Option<RedeployAction>) -> (CommandResult, DeploymentRecord) {
        let mut record = DeploymentRecord::default();
        let run = || {
            let source = match action {
                Some(action) => DeploySource::Earlier(RepeatedRelease::Action(action)),
                None => DeploySource::Files(Box::new(ScannedReleaseFiles::new(self)?)),
            };
            self.deploy_with(&read_key(&self.key)?, source, Some(&mut record))
        };
        (run(), record)
    }

    pub fn deploy(&self, key: &Ed25519PrivateKey, source: DeploySource) -> CommandResult {
        self.deploy_with(key, source, None)
    }

    fn deploy_with<'a>(
        &'a self,
        key: &'a Ed25519PrivateKey,
        source: DeploySource,
        record: Option<&'a mut DeploymentRecord>,
    ) -> CommandResult {
        let mut session = DeploySession {
            deployment: self,
            source,
            key,
            candidates: self.connection.addresses().into(),
            seen_addresses: self.connection.addresses(),
            last_response_at: None,
            needs_plan: !self.is_quiet,
            monitor: None,
            job_output: JobOutputPrinter::new(self, key)?,
            verification: None,
            is_detailed: true,
            record,
        };
        let mut refusal = None;
        while let Some(address) = session.candidates.pop_front() {
            let reason = match session.deploy_via(address) {
                Ok(code) => return check_exit_code(code),
                Err(ReleaseUploadError::Fatal(reason)) => return Err(reason.into()),
                Err(ReleaseUploadError::RejectedByNode(reason)) => refusal.insert(reason).clone(),
                Err(ReleaseUploadError::Unreachable(reason)) => {
                    let should_retry = session
                        .last_response_at
                        .is_some_and(|at| MonotonicTime::now() < at + RECONNECT_TIMEOUT);
                    if should_retry {
                        session.candidates.push_back(address);
                        std::thread::sleep(STATUS_POLL_INTERVAL * 2);
                    }
                    reason
                }
            };
            match (session.candidates.front(), &session.monitor) {
                (Some(next), _) if *next == address => {}
                (Some(next), _) => {
                    print_stderr(&format!("{reason}; trying {}\n", self.connection.label(*next)))
                }
                (None, Some(monitor)) => {
                    print_stderr(&format!(
                        "{reason}\n{} was uploaded, but its rollout status is unknown; run `verwalter roles` to see it\n",
                        monitor.name()
                    ));
                    return Err(CommandFailure::reported(EXIT_UNFINISHED));
                }
                (None, None) if session.last_response_at.is_none() || refusal.is_some() => {
                    return Err(refusal.unwrap_or(reason).into());
                }
                (None, None) => {
                    return Err(CommandFailure::new(format!(
                        "{reason} (run the same command again to resume)"
                    )));
                }
            }
        }
        Err(CommandFailure::new("no node to deploy to").with_next_step("pass --to ADDRESS"))
    }
}

/// Parses the value of `--wait`.
pub fn rollout_timeout(text: Option<&str>) -> Result<Duration, String> {
    match text {
        None => Ok(DEFAULT_ROLLOUT_TIMEOUT),
        Some("0") => Ok(Duration::ZERO),
        Some(text) => duration::parse(text).map_err(|reason| format!("--wait: {reason}")),
    }
}

/// Reads the private key that signs requests.
pub fn read_key(path: &std::path::Path) -> Result<Ed25519PrivateKey, String> {
    if path.extension().is_some_and(|end| end == "pub") {
        return Err(format!(
            "{} is a public key; pass the private key, which is the file without .pub",
            path.display()
        ));
    }
    file::load_user_key(path).map_err(|e| format!("cannot use key file {}: {e}", path.display()))
}

/// Returns a polling interval that grows with the time since `started_at`, so that short work is noticed quickly.
fn poll_interval(started_at: MonotonicTime, max: Duration) -> Duration {
    (MonotonicTime::now().duration_since(started_at) / 8).clamp(MIN_POLL_INTERVAL, max)
}

fn prepare_files(
    files: &mut ScannedReleaseFiles,
    uploader: &mut ReleaseUploader,
    options: &DeployOptions,
    key: &Ed25519PrivateKey,
    preflight: &DeployPreflightResponse,
) -> Result<(SignedReleaseManifest, Vec<ImageToUpload>), ReleaseUploadError> {
    preflight.outdated.check_peers()?;
    if options.application == CONFIGURATION {
        check_configuration(options, preflight)?;
        let keep_keys = |ambiguity| {
            print_stderr(&format!("warning: {ambiguity}\n"));
            false
        };
        if !options.is_partial
            && omitted::revokes_all_keys(files.directories(), preflight).unwrap_or_else(keep_keys)
        {
            files.add_empty_directory(omitted::KEYS_DIR)?;
        }
        if let Some(active) = preflight.configuration.as_ref().filter(|_| !options.is_forced) {
            ConfigCheckout::open(&options.path)?.check(&files.listings(), &active.revisions)?;
        }
    }
    let (release, images) = files.prepare_for_node(uploader, options, key, preflight)?;
    if preflight.is_deploy_key && options.release.variables.contains_key(IGNORED_VARIABLE) {
        print_stderr(
            "warning: the variable \"version\" is ignored with a deploy key; name the release with --version\n",
        );
    }
    for warning in architecture::check_nodes(&release, preflight)? {
        print_stderr(&format!("{warning}\n"));
    }
    Ok((release, images))
}

/// Updates the revision of a deployed configuration directory.
fn record_revision(options: &DeployOptions, release: &SignedReleaseManifest) -> Result<(), String> {
    if let Some(revisions) = &release.manifest.revisions {
        ConfigCheckout::open(&options.path)?.advance(revisions);
    }
    Ok(())
}

impl DeploySession<'_> {
    /// Uploads the release to the node at `address`, and then polls that node for the status of the rollout.
    ///
    /// If the node fails, the caller can call this function again with another node. That call uploads only
    /// the data that the other node lacks, and continues to follow the same rollout.
    fn deploy_via(&mut self, address: SocketAddr) -> Result<i32, ReleaseUploadError> {
        let application = &self.deployment.application;
        let mut uploader = ReleaseUploader::new(
            &self.deployment.connection,
            address,
            self.key,
            self.deployment.rate,
        )
        .map_err(ReleaseUploadError::Fatal)?;
        let preflight: DeployPreflightResponse = uploader.get(&format!("/v1/terms/{application}"))?;
        self.last_response_at = Some(MonotonicTime::now());
        preflight
            .outdated
            .check_sender(&preflight.node)
            .map_err(ReleaseUploadError::RejectedByNode)?;
        self.is_detailed =
            self.deployment.is_verbose || self.deployment.is_dry_run || !preflight.is_application;
        self.job_output.addresses.extend(preflight.other_nodes.clone());
        self.job_output.addresses.insert(preflight.node.clone(), address);
        for other in preflight.other_nodes.values() {
            if !self.seen_addresses.contains(other) {
                self.seen_addresses.push(*other);
                self.candidates.push_back(*other);
            }
        }
        let subject = if application == CONFIGURATION {
            "configuration"
        } else {
            application
        };
        if let Some(reason) = &preflight.refusal {
            return Err(ReleaseUploadError::RejectedByNode(format!(
                "{} does not accept {subject}: {reason}",
                preflight.node
            )));
        }
        let (mut release, images) = match &mut self.source {
            DeploySource::Files(files) => {
                prepare_files(files, &mut uploader, self.deployment, self.key, &preflight)?
            }
            DeploySource::Earlier(earlier) => {
                match earlier.prepare(&mut uploader, self.deployment, self.key, &preflight)? {
                    Some(release) => (release, Vec::new()),
                    None => return Ok(0),
                }
            }
        };
        if release.is_configuration() && self.monitor.is_none() {
            self.compare_directories(&release, images[0].layout()?, &preflight);
        }
        if !release.is_configuration() && self.needs_plan {
            self.print_plan(&mut uploader, &release, &images, &preflight)?;
            self.needs_plan = false;
            let is_new_release = matches!(self.source, DeploySource::Files(_)) && !self.deployment.is_dry_run;
            if is_new_release
                && preflight.is_application
                && (self.is_detailed || preflight.newest.is_none())
                && let Some(notice) = preflight.monitoring_gaps.notice(&preflight.node)
            {
                print_stderr(&notice);
            }
        }
        if self.deployment.is_dry_run {
            return Ok(0);
        }
        let prints_summary = self.monitor.is_none() && !release.is_configuration();
        phases::start_clock();
        let sent = match &self.source {
            DeploySource::Files(_) => uploader.send(
                &release,
                &images,
                (prints_summary && self.is_detailed).then_some(&preflight.node),
            ),
            DeploySource::Earlier(earlier) => earlier.submit(&mut uploader, &mut release).map(|()| false),
        };
        let was_newest = preflight
            .newest
            .is_some_and(|newest| newest.version == release.manifest.version);
        phases::abandon();
        let result = sent.and_then(|has_sent| {
            record_revision(self.deployment, &release).map_err(ReleaseUploadError::Fatal)?;
            if has_sent && !self.is_detailed {
                phases::complete(&format!(
                    "uploaded {} to {}",
                    units::size(uploader.uploaded_bytes),
                    preflight.node
                ));
            }
            if prints_summary && was_newest && !has_sent {
                print_line(&format!(
                    "{application} {} is already uploaded",
                    release.manifest.version
                ));
            }
            if prints_summary && release.manifest.release().kind.amended_version().is_none() {
                let is_kept = |name: &&String| release.processes().is_some_and(|all| all.contains_key(*name));
                for name in preflight.stopped_services.iter().filter(is_kept) {
                    print_line(&format!("{name} is stopped; this release starts it again"));
                }
            }
            self.follow_rollout(&mut uploader, &release)
        });
        self.last_response_at = Some(uploader.last_response_at);
        result
    }

    fn print_plan(
        &self,
        uploader: &mut ReleaseUploader,
        release: &SignedReleaseManifest,
        images: &[ImageToUpload],
        preflight: &DeployPreflightResponse,
    ) -> Result<(), ReleaseUploadError> {
        let (manifest, application) = (&release.manifest, &self.deployment.application);
        if preflight.is_application && manifest.release().kind.amended_version().is_none() {
            let history: ApplicationReleaseHistory = uploader.get(&format!("/v1/history/{application}"))?;
            let findings = &self.deployment.release.findings;
            let plan = plan::ReleasePlan::new(&history, manifest, findings, |old, new| {
                ChangedImages::fetch(uploader, images, old, new)
            });
            print_line(&if self.deployment.is_json {
                format!("{:#}", serde_json::json!(plan))
            } else if self.is_detailed {
                plan.to_string()
            } else {
                plan.summary()
            });
            if self.deployment.is_dry_run
                && let (Some(limit), Some(processes)) = (&preflight.instance_limit, release.processes())
            {
                limit.check(application, processes)?;
            }
            // Nodes check for a downgrade too, but not in a dry run.
            history.check_downgrade(manifest)?;
            history.check_unrequested_change(manifest, &findings.unpulled_services)?;
        } else if self.deployment.is_dry_run {
            return Err(ReleaseUploadError::Fatal(format!(
                "{application} is not an application, so its releases have no plan; remove --dry-run"
            )));
        }
        Ok(())
    }

    /// Prints how the configuration that is being deployed differs from the node's current configuration.
    fn compare_directories(
        &self,
        release: &SignedReleaseManifest,
        layout: &ImageBlockLayout,
        preflight: &DeployPreflightResponse,
    ) {
        let sent = &release.manifest.directories;
        for (name, before) in preflight
            .directories
            .iter()
            .filter(|(name, _)| sent.contains(name))
        {
            let after = listing::from_layout(layout, name.as_ref());
            print_line(&format!(
                "{name}: {}",
                listing::describe_changes(before.as_ref(), &after)
            ));
        }
        omitted::notices(sent, preflight)
            .iter()
            .chain(&configuration::removal_notices(self.deployment, preflight))
            .for_each(|line| print_line(line));
    }

    fn follow_rollout(
        &mut self,
        uploader: &mut ReleaseUploader,
        release: &SignedReleaseManifest,
    ) -> Result<i32, ReleaseUploadError> {
        let DeployOptions { wait, is_quiet, .. } = *self.deployment;
        let monitor = self
            .monitor
            .get_or_insert_with(|| RolloutMonitor::new(&release.manifest, wait, MonotonicTime::now()));
        monitor.is_detailed = self.is_detailed;
        if release.is_configuration() && self.verification.is_none() {
            let deadline = (!wait.is_zero()).then(|| MonotonicTime::now() + wait);
            self.verification = Some(DeployedConfigVerifier::new(&release.manifest, deadline));
        }
        let fail = |e: std::io::Error| ReleaseUploadError::Fatal(format!("signals: {e}"));
        let signals = SignalReceiver::new(&[libc::SIGINT, libc::SIGTERM]).map_err(fail)?;
        let (started_at, is_live) = (MonotonicTime::now(), phases::is_live());
        let result = loop {
            let status: Result<ReleaseRolloutStatus, ReleaseUploadError> =
                uploader.get(&format!("/v1/follow/{}", release.name()));
            if let Some(signal) = signals.drain().map_err(fail)?.first() {
                let command = match release.processes() {
                    Some(_) => format!("vagga ps --on {}", release.manifest.application),
                    None => "verwalter roles".into(),
                };
                print_stderr(&format!(
                    "\nthe rollout of {} continues in the background; follow it with `{command}`\n",
                    monitor.name()
                ));
                break Ok(128 + signal);
            }
            let status = match status {
                Ok(status) => status,
                Err(failure) => break Err(failure),
            };
            let now = MonotonicTime::now();
            let (mut lines, code) = match (monitor.step(&status, now), &mut self.verification) {
                ((success, Some(0)), Some(verification)) => {
                    let success = verification::with_pending_restarts(
                        success,
                        &status,
                        self.deployment.restarted_application.as_ref(),
                    );
                    let (lines, code) = verification.step(&status, success, now).unzip();
                    (lines.unwrap_or_default(), code)
                }
                (progress, _) => progress,
            };
            if let Some(application) = status.application.as_ref().filter(|_| monitor.follows_jobs()) {
                self.job_output.poll(application, &monitor.version);
            }
            if let Some((job, node)) = monitor.failed_job.take() {
                self.job_output.print_missed_output(&job, &node);
            }
            for event in monitor.phase_events.drain(..).filter(|_| !is_quiet) {
                match event {
                    PhaseEvent::Begin(title) => phases::begin(&title),
                    PhaseEvent::Finish => phases::finish(),
                    PhaseEvent::Complete(result) => phases::complete(&result),
                }
            }
            let mut verdict = code.and_then(|_| lines.pop());
            if let Some((record, application)) = self.record.as_mut().zip(status.application.as_ref()) {
                record.observe_jobs(application, &monitor.version);
                record.version.clone_from(&monitor.version);
                record.verdict = verdict.take();
                let failure = failure_screen::verdict_of(&status, &monitor.version);
                record.cause = failure.map(|failure| failure.describe_cause(&self.deployment.application));
            }
            lines
                .iter()
                .filter(|_| !is_quiet)
                .for_each(|line| print_line(line));
            if let Some(code) = code {
                let tone = if code == 0 { Tone::Success } else { Tone::Failure };
                verdict.inspect(|line| phases::verdict(tone, line));
                break Ok(code);
            }
            for service in monitor.slow_services(&status, now) {
                self.job_output.poll_service(&service);
            }
            if is_live {
                match monitor
                    .waits
                    .live_line(now)
                    .or_else(|| monitor.transfer_progress(&status))
                {
                    Some(line) => phases::show_progress(&[line]),
                    None => phases::tick(),
                }
            } else if let Some(line) = monitor.waits.take_reminder(now) {
                print_line(&line);
            }
            let interval = if status.nodes.values().any(|node| node.image_fraction < 1.0) {
                poll_interval(started_at, STATUS_POLL_INTERVAL)
            } else if status
                .application
                .and_then(|application| application.newest)
                .is_some_and(|newest| newest.phase == ReleasePhase::Stabilizing)
            {
                VERDICT_POLL_INTERVAL
            } else {
                STATUS_POLL_INTERVAL
            };
            poll::wait(&[signals.fd()], Some(Instant::now() + interval)).map_err(fail)?;
        };
        phases::abandon();
        signals.release().map_err(fail)?;
        result
    }
}
