//! Generates the Caddyfile and reloads Caddy.
//!
//! A reload delays new connections and closes WebSockets. Each domain therefore has one fixed upstream, the service's
//! address, and nftables selects the instance. The file changes only with the domains, their ports and the list of nodes.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::socket::{connect, socket, AddressFamily, SockFlag, SockType, UnixAddr};
use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};

use super::topology::NetworkTopology;
use super::{caddy_reload, BuiltinRenderSteps};
use crate::verwalter::applications::model::variables::NetworkMember;
use crate::verwalter::applications::node::programs::CADDY;

const CADDYFILE: &str = "/etc/caddy/Caddyfile";
const ADMIN_SOCKET: &str = "/var/lib/caddy/admin.sock";
/// The words of the Caddyfile in Debian's package, without its comments.
const PACKAGE_DEFAULT: &str = ":80 { root * /usr/share/caddy file_server }";
/// Marks an ACME challenge that another node has forwarded.
const FORWARDED_HEADER: &str = "X-Verwalter-Challenge";
/// The time for which a request waits for a ready instance.
const RETRY_SECS: u32 = 5;
/// Covers the exit of the old instance and the start of the new one.
const STOP_FIRST_RETRY_SECS: u32 = 60;
/// Matches no request, so that only failed connection attempts are repeated. A request that crashes the only
/// instance would otherwise crash it again for the whole retry period.
const RETRY_ONLY_CONNECTIONS: &str = "
\t\tlb_retry_match {
\t\t\tnot path *
\t\t}";
/// Caddy 2.6 closes a request's body when a connection is refused, so the retry fails. The placeholder replaces a
/// body below 1 MB with a copy in memory.
const BUFFER_SMALL_BODIES: &str = "
\t@small_body header_regexp Content-Length ^[0-9]{1,6}$
\tvars @small_body buffered_body {http.request.body}";

/// The author of an existing Caddyfile.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CaddyfileOrigin {
    Generated,
    /// The file is missing, empty or the package's default.
    Unused,
    Edited,
}

pub(super) fn has_domains(topology: &NetworkTopology) -> bool {
    topology
        .networks()
        .any(|(_, _, network)| !network.domains.is_empty())
}

pub(super) fn apply(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    topology: &NetworkTopology,
) -> Result<(), String> {
    let existing = read_caddyfile()?;
    let origin = origin(&existing);
    if !has_domains(topology) && (origin != CaddyfileOrigin::Generated || CADDY.find().is_err()) {
        return Ok(());
    }
    if origin == CaddyfileOrigin::Edited {
        return Err(format!(
            "{CADDYFILE} was edited by hand, so the domains were not updated; move your sites to \
             /etc/caddy/sites.d/NAME.caddy and your global options to /etc/caddy/global.d/NAME.caddy, and then \
             delete {CADDYFILE}"
        ));
    }
    let text = caddyfile(topology);
    if text != existing {
        steps.write(CADDYFILE.as_ref(), &text, 0o644)?;
    } else if !steps.session.input.previous_unfinished {
        return Ok(());
    }
    if connect_to_admin_socket().is_ok() {
        caddy_reload::reload(steps, CADDYFILE)
    } else {
        // Caddy is stopped, or still runs the package's default, which has another admin address.
        steps
            .run(Path::new("systemctl"), &["restart", "caddy"])
            .map_err(|e| format!("cannot start Caddy: {e}; see `journalctl -u caddy`"))
    }
}

/// Returns the domains in the Caddyfile, or an error if Caddy is not running with a generated file. It never blocks
/// on Caddy, because the daemon calls it.
pub fn served_domains() -> Result<BTreeSet<String>, String> {
    let text = read_caddyfile()?;
    let sites = text
        .lines()
        .filter_map(|line| line.strip_prefix("https://")?.strip_suffix(" {"));
    let domains: BTreeSet<String> = sites.map(String::from).collect();
    match connect_to_admin_socket() {
        Err(e) if !domains.is_empty() => Err(format!(
            "Caddy is not running ({ADMIN_SOCKET}: {}); see `journalctl -u caddy` and run `systemctl restart caddy` there",
            e.desc()
        )),
        _ => Ok(domains),
    }
}

fn read_caddyfile() -> Result<String, String> {
    match std::fs::read(CADDYFILE) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(e) => Err(format!("cannot read {CADDYFILE}: {e}; check its permissions")),
    }
}

/// A blocking socket would wait forever once the backlog of a hung Caddy is full.
fn connect_to_admin_socket() -> Result<(), Errno> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let client = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    connect(client.as_raw_fd(), &UnixAddr::new(ADMIN_SOCKET)?)
}

fn header(body: &str) -> String {
    format!(
        "# Generated by verwalter, which stops updating this file if you edit it. Checksum: {}",
        Sha1::digest(body).to_hex()
    )
}

pub(super) fn origin(text: &str) -> CaddyfileOrigin {
    if text
        .split_once('\n')
        .is_some_and(|(first, body)| first == header(body))
    {
        return CaddyfileOrigin::Generated;
    }
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words: Vec<&str> = lines.flat_map(str::split_whitespace).collect();
    if words.is_empty() || words.join(" ") == PACKAGE_DEFAULT {
        CaddyfileOrigin::Unused
    } else {
        CaddyfileOrigin::Edited
    }
}

pub(super) fn caddyfile(topology: &NetworkTopology) -> String {
    let mut body = format!("{{\n\tadmin unix/{ADMIN_SOCKET}\n\timport /etc/caddy/global.d/*.caddy\n}}\n");
    let mut plain_sites = Vec::new();
    let reload_directives = caddy_reload::site_directives();
    for (_, _, network) in topology.networks() {
        for (domain, service) in &network.domains {
            let service = network.services.get(service);
            let proxy = service.and_then(|service| {
                Some(proxy_to_service(
                    (service.address, service.port?).into(),
                    service.stops_first,
                ))
            });
            let handler = proxy.unwrap_or("respond \"No release is deployed.\" 503".into());
            body += &format!("\nhttps://{domain} {{\n\t{handler}\n{reload_directives}}}\n");
            plain_sites.push(format!("http://{domain}"));
        }
    }
    if !plain_sites.is_empty() {
        body += &plain_http_site(topology, &plain_sites.join(", "));
    }
    body += "\nimport /etc/caddy/sites.d/*.caddy\n";
    format!("{}\n{body}", header(&body))
}

/// Without keep-alive, each request is a new connection, which nftables sends to an instance that is ready now.
///
/// The size limit works around a race in Go's HTTP/1.1 proxying. After it has sent a request body, the proxy reads
/// the body once more. If a fast response has already closed the body, that read fails, and the client gets an empty
/// response. The reader that enforces the limit remembers the end of the body, so it never reads the closed body.
fn proxy_to_service(upstream: SocketAddr, stops_first: bool) -> String {
    let (retry_secs, retry_match, buffering) = if stops_first {
        (STOP_FIRST_RETRY_SECS, RETRY_ONLY_CONNECTIONS, BUFFER_SMALL_BODIES)
    } else {
        (RETRY_SECS, "", "")
    };
    format!(
        "reverse_proxy {upstream} {{
\t\tlb_try_duration {retry_secs}s
\t\tlb_try_interval 100ms{retry_match}
\t\tflush_interval 100ms
\t\ttransport http {{
\t\t\tdial_timeout 2s
\t\t\tkeepalive off
\t\t}}
\t}}
\trequest_body {{
\t\tmax_size 1TB
\t}}{buffering}"
    )
}

/// Returns the site that redirects to HTTPS and forwards the ACME challenges of other nodes.
///
/// Caddy answers its own challenges before it runs any handler. The node that the certificate authority has asked
/// forwards an unknown challenge to the lowest-numbered other node. From there the challenge moves only to higher
/// numbers, so it cannot loop.
fn plain_http_site(topology: &NetworkTopology, addresses: &str) -> String {
    let others = topology.other_members();
    let higher = others.partition_point(|member| member.number < topology.own_number());
    format!(
        "
{addresses} {{
\thandle /.well-known/acme-challenge/* {{
\t\t@forwarded header {FORWARDED_HEADER} *
\t\thandle @forwarded {{
\t\t\t{}
\t\t}}
\t\thandle {{
\t\t\t{}
\t\t}}
\t}}
\thandle {{
\t\tredir https://{{host}}{{uri}} 308
\t}}
{}}}
",
        proxy_to_first_reachable(&others[higher..]),
        proxy_to_first_reachable(&others),
        caddy_reload::site_directives()
    )
}

fn proxy_to_first_reachable(members: &[&NetworkMember]) -> String {
    let addresses = members.iter().filter_map(|member| member.address);
    let upstreams: Vec<String> = addresses
        .map(|address| SocketAddr::new(address, 80).to_string())
        .collect();
    if upstreams.is_empty() {
        return "respond 404".into();
    }
    format!(
        "reverse_proxy {} {{
\t\t\t\theader_up {FORWARDED_HEADER} 1
\t\t\t\tlb_policy first
\t\t\t\tlb_try_duration 5s
\t\t\t\tfail_duration 5s
\t\t\t\ttransport http {{
\t\t\t\t\tdial_timeout 1s
\t\t\t\t}}
\t\t\t}}",
        upstreams.join(" ")
    )
}
