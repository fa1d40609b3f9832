//! Fetches the report on an application from a node.

use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{HttpMethod, OutgoingHttpRequest};
use common::secrets::Ed25519PrivateKey;
use verwalter_model::distribution::application_report::ApplicationReport;
use verwalter_model::distribution::auth;
use verwalter_model::remote::decode_response;

use crate::transport::ClusterConnection;

/// Time without data after which a node counts as unreachable. An overloaded server needs many seconds.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time for which a node that may be down can delay the output of the others.
pub const SLOW_NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Fetches the report on `application` from the distribution port at `address`.
pub fn fetch_report(
    connection: &ClusterConnection,
    address: SocketAddr,
    key: &Ed25519PrivateKey,
    application: &str,
) -> Result<ApplicationReport, String> {
    let mut client = connection.client(REPORT_TIMEOUT)?;
    decode_response(client.send_and_wait(report_request(address, key, application)))
}

/// Builds the signed request for a report.
pub fn report_request(
    address: SocketAddr,
    key: &Ed25519PrivateKey,
    application: &str,
) -> OutgoingHttpRequest {
    signed_get(address, key, &format!("/v1/application/{application}"))
}

pub fn signed_get(address: SocketAddr, key: &Ed25519PrivateKey, path: &str) -> OutgoingHttpRequest {
    auth::signed_request(key, HttpMethod::Get, address, path, &[]).idle_timeout(REPORT_TIMEOUT)
}
