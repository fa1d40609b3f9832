//! Uploads a release to one node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use cluster::api_client::{DaemonApiClient, DaemonApiError, DaemonResponseResult, parse_json_response};
use cluster::http::{HttpMethod, HttpRequestId, OutgoingHttpRequest};
use common::application::process::ReleaseProcessKind;
use common::cli::output::print_line;
use common::cli::progress::ProgressLine;
use common::cli::units::{seconds, size};
use common::image::layout::{ImageBlockLayout, block_digest};
use common::secrets::Ed25519PrivateKey;
use serde::de::DeserializeOwned;
use sys::time::{self, MonotonicTime};
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::distribution::messages::ImagePartsToUpload;
use verwalter_model::distribution::rate_limit::TransferRateLimiter;
use verwalter_model::distribution::reader::{self, ImageBlockReader};
use verwalter_model::distribution::{auth, block_ranges, compression, index_delta};
use verwalter_model::failure::CommandFailure;
use verwalter_model::remote::ENCRYPTED_CLUSTER_HINT;

use super::payload::ImageToUpload;
use super::poll_interval;
use super::progress::UploadProgressBar;
use crate::transport::ClusterConnection;

/// Time without data from the node after which a request fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Upper limit for the delay that a node can request between two batches.
const MAX_REQUESTED_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of concurrent block uploads.
const MAX_CONCURRENT_UPLOADS: usize = 3;
/// Size of the first batches of blocks in an upload. Each later batch is sized so that it takes half a second
/// to send, which prevents timeouts on a slow link.
const INITIAL_BATCH_BYTES: u64 = 64 << 10;
/// Maximum number of upload rounds. In each round, the node reports which data it still lacks and the client
/// sends that data. The upload fails when the limit is exceeded.
const MAX_UPLOAD_ROUNDS: usize = 5;
/// Maximum polling interval while the node searches for reusable blocks or verifies an image.
const SEARCH_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum size of a response. The largest one contains the file times of an image.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// The reason why a deployment through one node failed.
pub enum ReleaseUploadError {
    /// The node did not respond. A retry or another node may succeed.
    Unreachable(String),
    /// The contacted node cannot accept the release, but another node may.
    RejectedByNode(String),
    /// The deployment would fail on every node.
    Fatal(String),
}

impl From<String> for ReleaseUploadError {
    fn from(reason: String) -> ReleaseUploadError {
        ReleaseUploadError::Fatal(reason)
    }
}

impl From<ReleaseUploadError> for CommandFailure {
    fn from(error: ReleaseUploadError) -> CommandFailure {
        let (ReleaseUploadError::Unreachable(reason)
        | ReleaseUploadError::RejectedByNode(reason)
        | ReleaseUploadError::Fatal(reason)) = error;
        reason.into()
    }
}

/// A client that sends signed, rate-limited deployment requests to one node.
pub struct ReleaseUploader<'a> {
    pub address: SocketAddr,
    /// The node's name or address, for messages.
    label: String,
    key: &'a Ed25519PrivateKey,
    remote: DaemonApiClient,
    rate: Option<u64>,
    limiter: TransferRateLimiter,
    /// Time until which the node has asked the client to wait.
    paused_until: MonotonicTime,
    /// Start time and body size of each upload request in flight.
    in_flight: BTreeMap<HttpRequestId, (MonotonicTime, u64)>,
    /// Size of the next batch in bytes.
    batch_size: usize,
    /// Time of the node's last response.
    pub last_response_at: MonotonicTime,
    /// The size of the uploaded blocks before compression.
    pub uploaded_bytes: u64,
}

impl<'a> ReleaseUploader<'a> {
    /// Creates a client for the node at `address`. `rate` is the upload limit in bytes per second.
    pub fn new(
        connection: &ClusterConnection,
        address: SocketAddr,
        key: &'a Ed25519PrivateKey,
        rate: Option<u64>,
    ) -> Result<ReleaseUploader<'a>, String> {
        Ok(ReleaseUploader {
            address,
            key,
            label: connection.label(address),
            remote: connection.client(IDLE_TIMEOUT)?,
            rate,
            limiter: TransferRateLimiter::default(),
            batch_size: TransferRateLimiter::batch_size(rate).min(INITIAL_BATCH_BYTES as usize),
            paused_until: MonotonicTime::ZERO,
            in_flight: BTreeMap::new(),
            last_response_at: MonotonicTime::ZERO,
            uploaded_bytes: 0,
        })
    }

    /// Sends a GET request for `path` and decodes the JSON response.
    pub fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, ReleaseUploadError> {
        self.request(HttpMethod::Get, path, Vec::new())
    }

    /// Sends `body` as JSON and decodes the JSON response.
    pub fn post<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: &impl serde::Serialize,
    ) -> Result<T, ReleaseUploadError> {
        self.post_bytes(path, serde_json::to_vec(body).map_err(|e| e.to_string())?)
    }

    /// Sends `body` unchanged and decodes the JSON response.
    pub fn post_bytes<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T, ReleaseUploadError> {
        self.request(HttpMethod::Post, path, body)
    }

    fn request<T: DeserializeOwned>(
        &mut self,
        method: HttpMethod,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T, ReleaseUploadError> {
        let response = self.remote.send_and_wait(self.signed_call(method, path, body));
        self.decode_response(response)
    }

    fn signed_call(&self, method: HttpMethod, path: &str, body: Vec<u8>) -> OutgoingHttpRequest {
        let call = auth::signed_request(self.key, method, self.address, path, &body);
        call.body("application/octet-stream", body)
            .max_response_bytes(MAX_RESPONSE_BYTES)
            .idle_timeout(IDLE_TIMEOUT)
    }

    fn decode_response<T: DeserializeOwned>(
        &mut self,
        response: DaemonResponseResult,
    ) -> Result<T, ReleaseUploadError> {
        let response = response.map_err(|error| match error {
            DaemonApiError::ConnectionRefused(_) => ReleaseUploadError::Unreachable(format!(
                "{}: the deployment port is closed; check that verwalter is running on that node and has \
                 an accept.yaml. {ENCRYPTED_CLUSTER_HINT}",
                self.label
            )),
            other => ReleaseUploadError::Unreachable(other.to_string()),
        })?;
        self.last_response_at = MonotonicTime::now();
        let failure = if response.status == 507 {
            ReleaseUploadError::RejectedByNode
        } else {
            ReleaseUploadError::Fatal
        };
        let decoded = serde_json::from_value(parse_json_response(response).map_err(failure)?);
        decoded.map_err(|e| {
            ReleaseUploadError::Fatal(format!(
                "{}: unexpected response: {e}; check that this is the address of a verwalter node",
                self.label
            ))
        })
    }

    /// Waits until the rate limits of the client and of the receiving node allow more data, then starts a PUT
    /// request.
    fn put(&mut self, path: &str, body: Vec<u8>) {
        let now = MonotonicTime::now();
        let at = self.paused_until.max(now + self.limiter.delay(now));
        std::thread::sleep(at.duration_since(now));
        let bytes = body.len();
        self.limiter.record_transfer(bytes, self.rate, at);
        let body = compression::compress(body, compression::UPLOAD_LEVEL);
        self.in_flight.insert(
            self.remote.send(self.signed_call(HttpMethod::Put, path, body)),
            (at, bytes as u64),
        );
    }

    /// Waits until at most `max_in_flight` uploads are pending. Returns the number of bytes acknowledged in
    /// the meantime.
    fn drain(&mut self, max_in_flight: usize) -> Result<u64, ReleaseUploadError> {
        let mut acknowledged = 0;
        while self.in_flight.len() > max_in_flight {
            let (id, response) = self.remote.receive().map_err(ReleaseUploadError::Fatal)?;
            let (started_at, bytes) = self.in_flight.remove(&id).unwrap_or_default();
            let delay = Duration::from_millis(self.decode_response(response)?).min(MAX_REQUESTED_DELAY);
            self.paused_until = self.last_response_at + delay;
            let measured =
                bytes * 1000 / time::millis(self.last_response_at.duration_since(started_at)).max(1);
            let rate = self.rate.map_or(measured, |rate| rate.min(measured));
            self.batch_size = TransferRateLimiter::batch_size(Some(rate.max(INITIAL_BATCH_BYTES / 4)))
                .min(2 * self.batch_size);
            acknowledged += bytes;
        }
        Ok(acknowledged)
    }

    /// Returns the number of upload requests that may remain pending while the next batch is prepared, which
    /// keeps the link busy.
    ///
    /// The number is zero under a rate limit. The client then sleeps between batches, and pending requests
    /// make no progress while it sleeps.
    fn window(&self) -> usize {
        if self.rate.is_some() || self.paused_until > self.last_response_at {
            0
        } else {
            MAX_CONCURRENT_UPLOADS - 1
        }
    }

    /// Sends the manifest, and returns the data that the node lacks by image name.
    fn send_manifest(
        &mut self,
        release: &SignedReleaseManifest,
    ) -> Result<BTreeMap<String, ImagePartsToUpload>, ReleaseUploadError> {
        Ok(
            match self.post_bytes("/v1/version", release.text.clone().into_bytes())? {
                ImagePartsToUpload::Images(parts) => parts,
                parts => [(release.image().name.clone(), parts)].into(),
            },
        )
    }

    /// Uploads `release` and the parts of `images` that the node lacks. Returns `false` if nothing was
    /// missing. The node fetches the release's other images from its peers.
    ///
    /// If `node_name` is given, a summary of each image's upload is printed.
    pub fn send(
        &mut self,
        release: &SignedReleaseManifest,
        images: &[ImageToUpload],
        node_name: Option<&String>,
    ) -> Result<bool, ReleaseUploadError> {
        let mut rounds: BTreeMap<&String, usize> = BTreeMap::new();
        let (mut started_at, mut progress) = (MonotonicTime::now(), ProgressLine::start());
        let mut summarized = BTreeSet::new();
        while rounds.values().all(|count| *count < MAX_UPLOAD_ROUNDS) {
            let (mut has_sent, mut is_searching) = (false, false);
            for (name, parts) in self.send_manifest(release)? {
                let image = match (images.iter().find(|image| image.name == name), &parts) {
                    (Some(image), _) => image,
                    (None, ImagePartsToUpload::Description) => {
                        return Err(ReleaseUploadError::RejectedByNode(format!(
                            "{} does not have the image {name}; pass another node with --to",
                            self.label
                        )));
                    }
                    (None, _) => continue,
                };
                match parts {
                    ImagePartsToUpload::Description => {
                        progress.erase();
                        self.upload_index(&release.manifest.application, &name, image.layout()?)?
                    }
                    ImagePartsToUpload::Blocks(text) if text.is_empty() && release.manifest.format > 1 => {
                        continue;
                    }
                    ImagePartsToUpload::Blocks(text) => {
                        progress.erase();
                        let layout = image.layout()?;
                        let missing = self.decode_blocks(&text, layout.block_count())?;
                        if let Some(node) = node_name.filter(|_| summarized.insert(&image.name)) {
                            print_line(&upload_summary(release, &name, layout, &missing, node));
                        }
                        if missing.is_empty() {
                            continue;
                        }
                        let header = |batch: &[usize]| block_ranges::encode(batch.iter().copied());
                        self.upload_blocks(
                            &format!("/v1/blocks/{name}"),
                            &header,
                            layout,
                            &image.path,
                            &missing,
                        )?;
                    }
                    ImagePartsToUpload::Unknown | ImagePartsToUpload::Images(_) => {
                        is_searching = true;
                        continue;
                    }
                }
                has_sent = true;
                *rounds.entry(&image.name).or_default() += 1;
            }
            match (has_sent, is_searching) {
                (true, _) => (started_at, progress) = (MonotonicTime::now(), ProgressLine::start()),
                (false, true) => {
                    let elapsed = MonotonicTime::now().duration_since(started_at).as_secs();
                    progress.update(|| {
                        format!(
                            "{} is checking the image's files ({})",
                            self.label,
                            seconds(elapsed)
                        )
                    });
                    std::thread::sleep(poll_interval(started_at, SEARCH_POLL_INTERVAL));
                }
                (false, false) => return Ok(!rounds.is_empty()),
            }
        }
        Err(ReleaseUploadError::RejectedByNode(format!(
            "{} still reports missing image data after several uploads; check `verwalter status` and \
             `journalctl -u verwalter` on that node",
            self.label
        )))
    }

    pub fn decode_blocks(&self, text: &str, block_count: usize) -> Result<Vec<usize>, ReleaseUploadError> {
        let ranges = block_ranges::decode(text, block_count).ok_or_else(|| {
            ReleaseUploadError::Fatal(format!(
                "{}: invalid response to the upload; check that the node runs a compatible verwalter",
                self.label
            ))
        })?;
        Ok(ranges.into_iter().flatten().collect())
    }

    fn upload_index(
        &mut self,
        application: &str,
        name: &str,
        layout: &ImageBlockLayout,
    ) -> Result<(), ReleaseUploadError> {
        let index = layout.description();
        let mut index = index.index + &index.attributes;
        if index.len() as u64 > INITIAL_BATCH_BYTES {
            let known = self.get(&format!("/v1/index_chunks/{application}"))?;
            if !BTreeSet::is_empty(&known) {
                index = index_delta::abbreviate(&index, &known);
            }
        }
        let index = index.into_bytes();
        let (mut offset, progress) = (0, ProgressLine::start());
        while let Some(part) = index
            .get(offset..)
            .and_then(|rest| rest.chunks(self.batch_size).next())
        {
            self.put(&format!("/v1/index/{name}/{offset}/{}", index.len()), part.into());
            self.drain(0)?;
            offset += part.len();
            progress.update(|| format!("uploading the file index: {} %", offset * 100 / index.len()));
        }
        Ok(())
    }

    /// Sends the blocks `rest` to `route`. `header` returns the first line of a batch of block numbers.
    pub fn upload_blocks(
        &mut self,
        route: &str,
        header: &dyn Fn(&[usize]) -> String,
        layout: &ImageBlockLayout,
        path: &Path,
        mut rest: &[usize],
    ) -> Result<(), ReleaseUploadError> {
        let mut reader = ImageBlockReader::new(path, layout)
            .map_err(|e| ReleaseUploadError::Fatal(format!("cannot read {}: {e}", path.display())))?;
        let total = total_block_bytes(layout, rest);
        let mut progress = UploadProgressBar::new(total);
        self.uploaded_bytes += total;
        while !rest.is_empty() {
            let batch;
            (batch, rest) = rest.split_at(reader::batch_len(layout, rest, self.batch_size));
            let body = read_batch(&mut reader, layout, header(batch), batch);
            self.put(
                route,
                body.map_err(|reason| ReleaseUploadError::Fatal(format!("{}: {reason}", path.display())))?,
            );
            progress.add(self.drain(if rest.is_empty() { 0 } else { self.window() })?);
        }
        Ok(())
    }
}

fn upload_summary(
    release: &SignedReleaseManifest,
    image: &str,
    layout: &ImageBlockLayout,
    missing: &[usize],
    node: &str,
) -> String {
    let processes = release.processes().into_iter().flatten();
    let users: Vec<&str> = processes
        .filter(|(_, process)| process.image == image || process.base_image.as_deref() == Some(image))
        .filter(|(_, process)| process.kind != ReleaseProcessKind::Command)
        .map(|(name, _)| &**name)
        .collect();
    format!(
        "{}: {} in {} files, uploading {} to {node}",
        if users.is_empty() {
            image.into()
        } else if release.has_base_image(image) {
            format!("base image of {}", users.join(", "))
        } else {
            users.join(", ")
        },
        size(layout.size()),
        layout.file_count(),
        size(total_block_bytes(layout, missing))
    )
}

fn total_block_bytes(layout: &ImageBlockLayout, numbers: &[usize]) -> u64 {
    let locations = numbers.iter().filter_map(|number| layout.block_location(*number));
    locations.map(|location| location.length as u64).sum()
}

fn read_batch(
    reader: &mut ImageBlockReader,
    layout: &ImageBlockLayout,
    header: String,
    block_numbers: &[usize],
) -> Result<Vec<u8>, String> {
    let mut body = (header + "\n").into_bytes();
    for (number, location) in block_numbers
        .iter()
        .filter_map(|number| Some((*number, layout.block_location(*number)?)))
    {
        let begin = body.len();
        if reader.read(number, &mut body).is_err()
            || body.get(begin..).map(block_digest) != Some(location.digest)
        {
            return Err(format!(
                "{} changed during the upload; deploy again",
                location.path.display()
            ));
        }
    }
    Ok(body)
}
