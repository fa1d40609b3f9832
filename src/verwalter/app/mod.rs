//! `verwalter app`, which operates a deployed application with only its deploy key.
//!
//! The state of an application comes from the distribution port of each node. Logs and commands use OpenSSH,
//! because that port is not encrypted.

mod cluster;
mod daemon_dirs;
mod enter;
mod flags;
pub mod log_reader;
mod logs;
pub mod protocol;
mod run;
mod ssh;
mod tables;

use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use zeroize::Zeroizing;

use self::cluster::ApplicationTarget;
use self::flags::VerwalterAppOption;
pub use self::flags::TOOL;
use self::protocol::ApplicationLogQuery;
use super::ctl::{resolve_addresses, rollout_timeout};
use super::distribution::client::redeploy;
use super::distribution::manifest::is_application_name;
use super::secrets_key::PUBLIC_KEY_FILE;
use crate::cli::output::{print, stdout_error};
use crate::cli::ParsedArgs;
use crate::secrets::{self, openssh};

/// A release, which holds all secrets of an application, is limited to 64 KiB.
const MAX_SECRET_BYTES: usize = 32 << 10;
const DEFAULT_TAIL_LINES: usize = 100;

/// Runs `verwalter app` and returns its exit code.
pub fn main() -> i32 {
    TOOL.run(|parsed| match parsed.positional(0) {
        "authorized-keys" => enter::print_authorized_keys(),
        "enter" => enter::serve(parsed.positional(1)),
        _ => run_on_workstation(&parsed),
    })
}

fn run_on_workstation(parsed: &ParsedArgs<VerwalterAppOption>) -> Result<i32, String> {
    let application = parsed.positional(1);
    if !is_application_name(application) {
        return Ok(TOOL.usage_error(&format!(
            "invalid application name {application:?}; use lowercase letters, digits, `_`, `.` and `-`"
        )));
    }
    let (Some(key), true) = (
        parsed.last(VerwalterAppOption::Key),
        parsed.has(VerwalterAppOption::To),
    ) else {
        return Ok(TOOL.usage_error("--to ADDRESS and --key FILE are required"));
    };
    let target = ApplicationTarget {
        application: application.into(),
        addresses: resolve_nodes(&parsed.values(VerwalterAppOption::To))?,
        key_file: key.into(),
    };
    let is_json = parsed.has(VerwalterAppOption::Json);
    match parsed.positional(0) {
        "ps" if is_json => print_text(&format!(
            "{:#}\n",
            tables::processes_json(application, &target.query()?)
        )),
        "ps" => print_text(&tables::processes_text(application, &target.query()?)),
        "releases" if is_json => print_text(&format!(
            "{:#}\n",
            tables::releases_json(&target.query()?.overview)
        )),
        "releases" => print_text(&tables::releases_text(application, &target.query()?.overview)),
        "logs" => print_logs(parsed, &target),
        "run" => run::run(&target, parsed.positional(2), parsed.positionals_from(3)),
        "encrypt" => encrypt(&target),
        _ => repeat_release(parsed, &target),
    }
}

/// Resolves the values of `--to`, and keeps the host name of each address. Fails only if none can be resolved.
fn resolve_nodes(nodes: &[String]) -> Result<Vec<(std::net::SocketAddr, String)>, String> {
    let (mut resolved, mut error) = (Vec::new(), None);
    for node in nodes {
        let addresses = resolve_addresses(node).map_err(|e| error = Some(e));
        for address in addresses.unwrap_or_default() {
            let host = node.strip_suffix(&format!(":{}", address.port())).unwrap_or(node);
            resolved.push((address, host.trim_matches(['[', ']']).into()));
        }
    }
    error.filter(|_| resolved.is_empty()).map_or(Ok(resolved), Err)
}

fn print_logs(parsed: &ParsedArgs<VerwalterAppOption>, target: &ApplicationTarget) -> Result<i32, String> {
    let Ok(tail) = parsed
        .last(VerwalterAppOption::Tail)
        .map_or(Ok(DEFAULT_TAIL_LINES), str::parse)
    else {
        return Ok(TOOL.usage_error("--tail: expected a number of lines, such as 500"));
    };
    let query = ApplicationLogQuery {
        process: parsed.positionals.get(2).cloned(),
        tail,
        follow: parsed.has(VerwalterAppOption::Follow),
        after: None,
    };
    logs::print(target, &query)
}

/// Runs `rollback` or `restart`.
fn repeat_release(
    parsed: &ParsedArgs<VerwalterAppOption>,
    target: &ApplicationTarget,
) -> Result<i32, String> {
    let wait = match rollout_timeout(parsed.last(VerwalterAppOption::Wait)) {
        Ok(wait) => wait,
        Err(reason) => return Ok(TOOL.usage_error(&reason)),
    };
    let deploy = match parsed.positional(0) {
        "rollback" => redeploy::rollback,
        _ => redeploy::restart,
    };
    let addresses = Vec::from_iter(target.addresses.iter().map(|(address, _)| *address));
    let version_or_service = parsed.positionals.get(2).map(String::as_str);
    deploy(
        &addresses,
        &target.key_file,
        &target.application,
        version_or_service,
        wait,
    )
}

fn encrypt(target: &ApplicationTarget) -> Result<i32, String> {
    let view = target.query()?;
    let key = view
        .reports
        .values()
        .find_map(|report| report.secrets_key.as_ref());
    let key = key.ok_or_else(|| {
        format!("no node has the secrets key {PUBLIC_KEY_FILE}; run `verwalter setup` to create it")
    })?;
    let key = openssh::parse_public_key(key)
        .map_err(|e| format!("cannot use {PUBLIC_KEY_FILE} of the nodes: {e}"))?;
    let mut input = Zeroizing::new(String::new());
    let read = io::stdin()
        .take(MAX_SECRET_BYTES as u64 + 1)
        .read_to_string(&mut input);
    if read.is_err() || input.len() > MAX_SECRET_BYTES || input.contains('\0') {
        return Err(
            "cannot read the secret from standard input: it must be UTF-8 text of at most 32 KiB \
                    without NUL bytes; encode binary data with base64"
                .into(),
        );
    }
    let secret = secrets::encrypt(
        &key,
        &target.application,
        input.strip_suffix('\n').unwrap_or(&input),
    );
    print_text(&(secret.map_err(|e| format!("cannot encrypt the secret: {e}"))? + "\n"))
}

fn print_text(text: &str) -> Result<i32, String> {
    print(text).map(|()| 0).map_err(stdout_error)
}

/// Converts `status` to an exit code. As in a shell, a fatal signal maps to 128 plus the signal number.
fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(128 + status.signal().unwrap_or_default())
}
