//! Generates the Caddyfile and reloads Caddy.
//!
//! A reload delays new connections and closes WebSockets. Each domain therefore has one fixed upstream, the service's
//! address, and nftables selects the instance. The file changes only with the domains, their settings and ports, and the
//! list of nodes.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, socket};
use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};
use verwalter_model::application::sites::whole_domains;
use verwalter_model::application::variables::NetworkMember;

use super::listener::{CaddyListener, unknown_domain_site};
use super::node_token::NodeToken;
use super::{caddy_files, caddy_log, caddy_reload, caddy_site, console_site};
use crate::host::programs::CADDY;
use crate::network::rollout_assets;
use crate::network::topology::NetworkTopology;
use crate::render::builtin_steps::BuiltinRenderSteps;

pub const CADDYFILE: &str = "/etc/caddy/Caddyfile";
pub const OPTIONS_DIR: &str = "/etc/caddy/global.d";
pub const SITES_DIR: &str = "/etc/caddy/sites.d";
const ADMIN_SOCKET: &str = "/var/lib/caddy/admin.sock";
/// The words of the Caddyfile in Debian's package, without its comments.
const PACKAGE_DEFAULT: &str = ":80 { root * /usr/share/caddy file_server }";
/// Marks an ACME challenge that another node has forwarded.
const FORWARDED_HEADER: &str = "X-Verwalter-Challenge";

/// The author of an existing Caddyfile.
#[derive(Debug, PartialEq, Eq)]
pub enum CaddyfileOrigin {
    Generated,
    /// The file is missing, empty or the package's default.
    Unused,
    Edited,
}

pub fn has_domains(topology: &NetworkTopology) -> bool {
    !topology.domains().is_empty() || console_site::domain(topology).is_some()
}

pub fn apply(steps: &mut BuiltinRenderSteps<'_, '_>, topology: &NetworkTopology) -> Result<(), String> {
    let existing = read_caddyfile()?;
    let origin = origin(&existing);
    // The package's default listens on port 80.
    let is_replaced =
        origin == CaddyfileOrigin::Generated || origin == CaddyfileOrigin::Unused && topology.has_own_proxy();
    if !has_domains(topology) && (!is_replaced || CADDY.find().is_err()) {
        return Ok(());
    }
    // An edited Caddyfile still has the request log.
    if !steps.is_dry_run() {
        caddy_files::prepare_log_directory()?;
    }
    if origin == CaddyfileOrigin::Edited {
        return Err(format!(
            "{CADDYFILE} was edited by hand, so the domains were not updated; move your sites to \
             /etc/caddy/sites.d/NAME.caddy and your global options to /etc/caddy/global.d/NAME.caddy, and then \
             delete {CADDYFILE}"
        ));
    }
    rollout_assets::update_markers(steps, topology)?;
    caddy_files::install(steps, topology)?;
    replace_caddyfile(steps, topology, &existing)?;
    caddy_files::remove_unused_certificates(steps, topology);
    Ok(())
}

fn replace_caddyfile(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    topology: &NetworkTopology,
    existing: &str,
) -> Result<(), String> {
    let listener = CaddyListener::load()?;
    let text = caddyfile(topology, listener);
    let is_forced = !steps.is_dry_run() && caddy_reload::take_forced_reload_request();
    if text == existing && !is_forced && !steps.session.input.previous_unfinished {
        return Ok(());
    }
    let draft = steps.write_input("Caddyfile", &text)?;
    if topology
        .networks()
        .any(|(_, _, network)| network.sites.values().any(|site| site.caddy.is_some()))
    {
        // A failed reload would delay visitors at each retry of this role.
        caddy_reload::run_caddy(steps, "adapt", &draft, None).map_err(|e| {
            format!("Caddy keeps its configuration: {e}; correct `caddy` under `sites` in the sandbox, or install a newer Caddy if the directive needs one")
        })?;
    }
    steps.write_unlogged(CADDYFILE.as_ref(), &text, 0o644)?;
    if connect_to(ADMIN_SOCKET.as_ref(), SockType::Stream).is_ok() {
        caddy_reload::reload(steps, CADDYFILE, listener, is_forced).inspect_err(|_| {
            // Caddy still runs the previous file, and must be able to start from it again.
            let _ = steps.write_unlogged(CADDYFILE.as_ref(), existing, 0o644);
        })
    } else {
        // Caddy is stopped, or still runs the package's default, which has another admin address.
        restart(steps).inspect_err(|_| {
            // The domains that worked before must not stay down because of a new setting.
            if origin(existing) == CaddyfileOrigin::Generated && text != existing {
                let _ = steps.write_unlogged(CADDYFILE.as_ref(), existing, 0o644);
                let _ = restart(steps);
            }
        })
    }
}

fn restart(steps: &mut BuiltinRenderSteps<'_, '_>) -> Result<(), String> {
    steps
        .run(Path::new("systemctl"), &["restart", "caddy"])
        .map_err(|e| format!("cannot start Caddy: {e}; see `journalctl -u caddy`"))
}

/// Returns the domains in the Caddyfile, or an error if Caddy is not running with a generated file. It never blocks
/// on Caddy, because the daemon calls it.
pub fn served_domains() -> Result<BTreeSet<String>, String> {
    let text = read_caddyfile()?;
    let prefix = format!("{}://", CaddyListener::load()?.scheme());
    let sites = text
        .lines()
        .filter_map(|line| line.strip_prefix(&prefix)?.strip_suffix(" {"))
        .filter(|domain| !domain.is_empty());
    let domains: BTreeSet<String> = sites.map(String::from).collect();
    match check_is_bound(ADMIN_SOCKET.as_ref()) {
        Err(e) if !domains.is_empty() => Err(format!(
            "Caddy is not running ({ADMIN_SOCKET}: {}); see `journalctl -u caddy` and run `systemctl restart caddy` there",
            e.desc()
        )),
        _ => Ok(domains),
    }
}

pub fn read_caddyfile() -> Result<String, String> {
    match std::fs::read(CADDYFILE) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(e) => Err(format!("cannot read {CADDYFILE}: {e}; check its permissions")),
    }
}

/// Checks a stream socket without waking its process. The kernel compares the socket types only after it has found
/// a bound socket, so a datagram connection fails differently for a file that a dead process has left.
pub fn check_is_bound(path: &Path) -> Result<(), Errno> {
    match connect_to(path, SockType::Datagram) {
        Err(Errno::EPROTOTYPE) => Ok(()),
        result => result,
    }
}

/// A blocking socket would wait forever once the backlog of a hung Caddy is full.
fn connect_to(path: &Path, socket_type: SockType) -> Result<(), Errno> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let client = socket(AddressFamily::Unix, socket_type, flags, None)?;
    connect(client.as_raw_fd(), &UnixAddr::new(path)?)
}

fn header(body: &str) -> String {
    format!(
        "# Generated by verwalter, which stops updating this file if you edit it. Checksum: {}",
        Sha1::digest(body).to_hex()
    )
}

pub fn origin(text: &str) -> CaddyfileOrigin {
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

/// Fails if a change of the listener would overwrite the operator's own Caddyfile.
pub fn check_is_replaceable(text: &str) -> Result<(), String> {
    if origin(text) != CaddyfileOrigin::Edited {
        return Ok(());
    }
    Err(format!(
        "{CADDYFILE} has your own configuration, which --behind-proxy would replace; to share this Caddy, omit the \
         option, move your sites to {SITES_DIR}/NAME.caddy, and delete {CADDYFILE}"
    ))
}

pub fn caddyfile(topology: &NetworkTopology, listener: CaddyListener) -> String {
    let scheme = listener.scheme();
    let mut body = String::new();
    let mut plain_sites = Vec::new();
    let reload_directives = caddy_reload::site_directives();
    for (_, _, network) in topology
        .networks()
        .filter(|(_, _, network)| !network.has_own_proxy)
    {
        for domain in whole_domains(&network.domains) {
            let directives = caddy_site::indent(&caddy_site::directives(network, domain, listener));
            body += &format!("\n{scheme}://{domain} {{\n{directives}{reload_directives}}}\n");
            plain_sites.push(format!("http://{domain}"));
        }
    }
    if let Some(domain) = console_site::domain(topology) {
        body += &format!(
            "{}\t}}\n{reload_directives}}}\n",
            console_site::site_start(&domain, listener)
        );
        plain_sites.push(format!("http://{domain}"));
    }
    let log = caddy_log::global_option(&body, listener);
    if listener.is_behind_proxy() {
        body += &unknown_domain_site();
    } else if !plain_sites.is_empty() {
        body += &plain_http_site(topology, &plain_sites.join(", "));
    }
    let address = listener.global_options();
    let options =
        format!("{{\n\tadmin unix/{ADMIN_SOCKET}\n{log}\timport {OPTIONS_DIR}/*.caddy\n{address}}}\n");
    body = format!("{options}{body}\nimport {SITES_DIR}/*.caddy\n");
    format!("{}\n{body}", header(&body))
}

/// Returns the site that redirects to HTTPS and forwards the ACME challenges of other nodes.
///
/// Caddy answers its own challenges before it runs any handler. The node that the certificate authority has asked
/// forwards an unknown challenge to the lowest-numbered other node. From there the challenge moves only to higher
/// numbers, so it cannot loop.
fn plain_http_site(topology: &NetworkTopology, addresses: &str) -> String {
    let NodeToken { path, body } = NodeToken::of_this_node();
    let others = topology.other_members();
    let higher = others.partition_point(|member| member.number < topology.own_number());
    format!(
        "
{addresses} {{
\thandle {path} {{
\t\trespond {body} 200
\t}}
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
