//! The two commands that sshd runs on a node: `authorized-keys` decides who may log in as the user `app`, and
//! `enter` serves the request of such a login as root.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use common::container::overrides::{OVERRIDES_VARIABLE, ServiceSettingOverrides};
use common::daemon::executable;
use common::lithos_config::master::LithosDirectories;
use common::secrets::openssh;
use sys::poll;
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::application::output_log;
use verwalter_model::distribution::accept::DeployAcceptanceRules;
use verwalter_model::events::ClusterEventLog;
use verwalter_model::failure::{CommandResult, print_text};
use verwalter_model::ssh::relay::REQUEST_PREFIX as RELAY_PREFIX;
use verwalter_model::ssh::requests::{
    ApplicationLogMessage, ApplicationLogQuery, ApplicationSshAction, ApplicationSshRequest, DataCommand,
};

use super::supervisor::{self, SessionKind};
use super::{decryption, owner_commands, relay, service_port, set_aside, tools};
use crate::backups::settings::BackupSettings;
use crate::data_operations;
use crate::data_operations::receiver::{self, NODE_LOGIN};
use crate::data_operations::session::DataSession;
use crate::host::daemon_dirs::VerwalterDaemonDirs;
use crate::host::log_reader::ApplicationLogReader;
use crate::mesh::clones::{self, CLONE_LOGIN};
use crate::progress;
use crate::rehearsal;
use crate::ssh_access::pipe::pipe;

/// Interval at which a log is read and the connection is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a client that follows a log gets its cursor.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Prints the valid keys in the format of `authorized_keys`.
pub fn print_authorized_keys() -> CommandResult {
    let (dirs, program) = (VerwalterDaemonDirs::of_this_node()?, executable::current_path()?);
    let mut text = authorized_keys(&dirs.read_rules()?, &program, UnixTime::now());
    let nodes = BackupSettings::load().unwrap_or_default().nodes.into_values();
    let clone = clones::public_login_key(&dirs.storage).map(|key| (CLONE_LOGIN, key));
    for (login, key) in nodes.map(|node| (NODE_LOGIN, node.public_key)).chain(clone) {
        let program = program.display();
        text += &format!("restrict,command=\"exec sudo -n {program} app enter {login}\" {key}\n");
    }
    print_text(&text)
}

fn authorized_keys(rules: &DeployAcceptanceRules, program: &Path, now: UnixTime) -> String {
    // The command names the key by its fingerprint, because a key's name may contain shell syntax.
    let lines = rules
        .signers()
        .filter(|signer| !signer.is_expired(now))
        .map(|signer| {
            let (fingerprint, key) = (
                openssh::fingerprint(&signer.key),
                openssh::public_key_line(&signer.key),
            );
            format!(
                "restrict,pty,command=\"exec sudo -n {} app enter {fingerprint}\" {key}\n",
                program.display()
            )
        });
    lines.collect()
}

/// Returns `copy-of` of the sandbox `name`.
fn parent_of(sandboxes: &LithosDirectories, name: &str) -> Option<String> {
    sandboxes.read_sandbox(name, &[]).ok()?.application?.copy_of
}

/// Checks that the key with `fingerprint` may make `request`, and returns the key's name.
fn authorize(
    rules: &DeployAcceptanceRules,
    sandboxes: &LithosDirectories,
    fingerprint: &str,
    request: &ApplicationSshRequest,
    now: UnixTime,
) -> Result<String, String> {
    let application = &request.application;
    let signer = rules.valid_signer(fingerprint, now)?;
    match parent_of(sandboxes, application) {
        // A copy has its parent's data and secrets, so the key needs the same rights there.
        Some(parent) if parent_of(sandboxes, &parent).is_none() => {
            let request = ApplicationSshRequest {
                application: parent,
                ..request.clone()
            };
            authorize(rules, sandboxes, fingerprint, &request, now)?;
        }
        Some(parent) => {
            return Err(format!(
                "{application} cannot be a copy of the copy {parent}; remove it"
            ));
        }
        None => rules.authorize(signer, application)?,
    }
    let sandbox = |key| sandboxes.read_sandbox(application, &[key]);
    // The commands of another sandbox were written by the operator, who has not offered them to deploy keys.
    if sandbox("application")?.application.is_none() {
        return Err(format!(
            "sandbox {application} has no key `application` in its YAML file; log in to the node to use \
             lithos directly"
        ));
    }
    let is_command = !matches!(request.action, ApplicationSshAction::Logs(_));
    if is_command && !signer.is_owner() && !sandbox("image_keys")?.image_keys.is_empty() {
        return Err(format!(
            "key {} cannot run commands in {application}, because its sandbox has `image-keys`; use an owner's key",
            signer.name
        ));
    }
    if let ApplicationSshAction::Data { command, .. } = &request.action {
        let restore = command.restore_request();
        let changes_node =
            matches!(command, DataCommand::Move { .. }) || restore.is_some_and(|restore| restore.is_recovery);
        match restore {
            _ if changes_node && !signer.is_owner() => {
                return Err(format!(
                    "key {} cannot change the data node; use an owner's key",
                    signer.name
                ));
            }
            // The key gains access to the other application's data.
            Some(restore) if restore.source != *application => {
                let source = ApplicationSshRequest {
                    application: restore.source.clone(),
                    ..request.clone()
                };
                authorize(rules, sandboxes, fingerprint, &source, now)?;
            }
            _ => {}
        }
    }
    Ok(signer.name.clone())
}

/// Serves the request in `SSH_ORIGINAL_COMMAND` for the key with `fingerprint`.
pub fn serve(fingerprint: &str) -> CommandResult {
    let command = std::env::var("SSH_ORIGINAL_COMMAND").unwrap_or_default();
    if fingerprint == NODE_LOGIN {
        return receiver::serve(
            &command,
            VerwalterDaemonDirs::of_this_node()?.read_rules()?.disk_reserve,
        );
    }
    if fingerprint == CLONE_LOGIN {
        let connection = std::env::var("SSH_CONNECTION").unwrap_or_default();
        let client = connection
            .split(' ')
            .next()
            .and_then(|address| address.parse().ok());
        let token = clones::serve_login(&command, client, &VerwalterDaemonDirs::of_this_node()?.storage)?;
        return print_text(&format!("{token}\n"));
    }
    if command.starts_with(RELAY_PREFIX) {
        return relay::serve(fingerprint, &command);
    }
    if command.starts_with(owner_commands::REQUEST_PREFIX) {
        return owner_commands::serve(fingerprint, &command);
    }
    if command == tools::REQUEST {
        return tools::serve(fingerprint);
    }
    let request = ApplicationSshRequest::decode(&command)?;
    let dirs = VerwalterDaemonDirs::of_this_node()?;
    if supervisor::is_worker() {
        execute(&request, &dirs)
    } else {
        admit(fingerprint, &request, &dirs)
    }
}

/// Authorizes and records `request`, and supervises the worker that serves it.
fn admit(fingerprint: &str, request: &ApplicationSshRequest, dirs: &VerwalterDaemonDirs) -> CommandResult {
    let sandboxes = LithosDirectories::of_this_host();
    let check = || {
        authorize(
            &dirs.read_rules()?,
            &sandboxes,
            fingerprint,
            request,
            UnixTime::now(),
        )
    };
    let application = &request.application;
    let key = check();
    let name = || Some(dirs.read_rules().ok()?.find_signer(fingerprint)?.name.clone());
    let user = key
        .clone()
        .ok()
        .or_else(name)
        .unwrap_or_else(|| fingerprint.into());
    relay::audit(dirs, &user, &request.summary(), key.as_ref().err());
    let key =
        key.inspect_err(|reason| record(dirs, &format!("access to {application} was refused: {reason}")))?;
    let kind = match &request.action {
        ApplicationSshAction::Logs(_) => {
            record(dirs, &format!("key {key} read the logs of {application}"));
            SessionKind::Stream
        }
        ApplicationSshAction::Run { command, .. } => {
            // The arguments are left out, because they may contain passwords.
            record(
                dirs,
                &format!("key {key} ran the command {command} of {application}"),
            );
            SessionKind::Command
        }
        ApplicationSshAction::Exec { service, .. } => {
            record(
                dirs,
                &format!("key {key} ran a program in the service {service} of {application}"),
            );
            SessionKind::Exec
        }
        ApplicationSshAction::Decrypt => {
            record(dirs, &format!("key {key} decrypted secrets of {application}"));
            SessionKind::Stream
        }
        ApplicationSshAction::Forward { .. }
        | ApplicationSshAction::RecentPages
        | ApplicationSshAction::SetAside { .. } => SessionKind::Stream,
        ApplicationSshAction::Data { .. } | ApplicationSshAction::Rehearse { .. } => {
            SessionKind::DataOperation
        }
    };
    supervisor::run(kind, || check().map(drop))
}

fn execute(request: &ApplicationSshRequest, dirs: &VerwalterDaemonDirs) -> CommandResult {
    let application = &request.application;
    let open_session = || {
        DataSession::open(
            application,
            &dirs.storage,
            &dirs.cluster_key,
            dirs.read_rules()?.disk_reserve,
        )
    };
    match &request.action {
        ApplicationSshAction::Logs(query) => send_log(application, query),
        ApplicationSshAction::Run {
            command,
            arguments,
            overrides,
        } => run_lithos("cmd", overrides, &[application, command], arguments),
        ApplicationSshAction::Forward {
            service,
            port,
            is_check,
        } => {
            let stream =
                service_port::connect(&LithosDirectories::of_this_host(), application, service, *port)?;
            if *is_check {
                return Ok(());
            }
            pipe(stream)
        }
        ApplicationSshAction::SetAside { id, deletes } => set_aside::serve(application, id, *deletes),
        ApplicationSshAction::Decrypt => decryption::serve(application),
        ApplicationSshAction::Data {
            command,
            unreachable,
            wants_events,
        } => {
            progress::use_events(*wants_events);
            data_operations::serve(&open_session()?, command, unreachable)
        }
        ApplicationSshAction::Rehearse {
            keeps_data,
            exceptions,
            unreachable,
            wants_events,
        } => {
            progress::use_events(*wants_events);
            rehearsal::serve(&open_session()?, *keeps_data, exceptions, unreachable)
        }
        ApplicationSshAction::RecentPages => {
            let parent = parent_of(&LithosDirectories::of_this_host(), application);
            rehearsal::pages::print_recent(&parent.ok_or_else(|| format!("{application} is not a copy"))?)
        }
        ApplicationSshAction::Exec {
            service,
            instance,
            arguments,
            overrides,
        } => {
            let suffix = instance.map_or(String::new(), |number| format!(".{number}"));
            run_lithos(
                "exec",
                overrides,
                &[&format!("{application}/{service}{suffix}")],
                arguments,
            )
        }
    }
}

/// Adds `text` to this node's `verwalter events`. A failure is not fatal, so that a backup works on a full disk.
fn record(dirs: &VerwalterDaemonDirs, text: &str) {
    if let Err(error) = ClusterEventLog::new(&dirs.storage).add(UnixTime::now(), text) {
        common::report!("cannot record this login in {error}; check the free space on the node");
    }
}

fn send_log(application: &str, query: &ApplicationLogQuery) -> CommandResult {
    let path = output_log::path_for_process(application, query.process.as_deref());
    let mut reader = ApplicationLogReader::new(path.clone(), application, query.clone());
    let mut heartbeat_at = MonotonicTime::ZERO;
    loop {
        let was_caught_up = reader.is_caught_up();
        let (mut messages, has_more) = reader
            .read()
            .map_err(|e| format!("cannot read {}: {e}", path.display()))?;
        if MonotonicTime::now() >= heartbeat_at || reader.is_caught_up() != was_caught_up {
            messages.extend(reader.is_caught_up().then(|| ApplicationLogMessage {
                cursor: reader.cursor(),
                line: None,
                backlog_lines: None,
            }));
            heartbeat_at = MonotonicTime::now() + HEARTBEAT_INTERVAL;
        }
        print_text(&String::from_iter(
            messages
                .iter()
                .map(|message| format!("{}\n", serde_json::json!(message))),
        ))?;
        if reader.is_caught_up() && !query.follow || poll::has_hung_up(io::stdout().as_fd()) {
            return Ok(());
        }
        if !has_more {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// lithos checks the `overrides` against the sandbox.
fn run_lithos(
    subcommand: &str,
    overrides: &ServiceSettingOverrides,
    names: &[&str],
    arguments: &[String],
) -> CommandResult {
    let program = executable::sibling("lithos")?;
    let error = Command::new(&program)
        .arg(subcommand)
        .env(OVERRIDES_VARIABLE, serde_json::json!(overrides).to_string())
        .args(names)
        .args(arguments)
        .exec();
    Err(format!("cannot run {}: {error}", program.display()).into())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use common::secrets::samples::{OTHER_PRIVATE_KEY, PRIVATE_KEY, PUBLIC_KEY};
    use sys::fs::replace;
    use sys::testing::TestTempDir;

    use super::*;

    const BEFORE_EXPIRY: UnixTime = UnixTime::from_secs(1_000_000_000);
    const AFTER_EXPIRY: UnixTime = UnixTime::from_secs(2_000_000_000);

    /// Returns rules with an owner and the deploy key `ci`, followed by the fingerprints of both.
    fn rules(dir: &Path) -> (DeployAcceptanceRules, String, String) {
        let keys = openssh::parse_private_keys(&[PRIVATE_KEY, OTHER_PRIVATE_KEY].concat()).unwrap();
        let accept = format!("owners: [{:?}]", PUBLIC_KEY.trim());
        replace(&dir.join("accept.yaml"), accept.as_bytes(), 0o644).unwrap();
        let line = openssh::public_key_line(keys[1].public());
        fs::create_dir(dir.join("keys")).unwrap();
        let file = format!("key: {line}\napplications: [shop, signed, plain]\nuntil: 2031-04-05");
        replace(&dir.join("keys/ci.yaml"), file.as_bytes(), 0o644).unwrap();
        let fingerprint = |index: usize| openssh::fingerprint(keys[index].public());
        let dirs = VerwalterDaemonDirs {
            config: dir.into(),
            storage: dir.join("storage"),
            cluster_key: dir.join("key"),
        };
        (dirs.read_rules().unwrap(), fingerprint(0), fingerprint(1))
    }

    #[test]
    fn only_unexpired_keys_may_log_in_and_each_has_a_forced_command() {
        let dir = TestTempDir::new();
        let (rules, owner, _) = rules(&dir.0);
        let keys = |now| authorized_keys(&rules, "/usr/bin/verwalter".as_ref(), now);
        assert_eq!(
            (
                keys(BEFORE_EXPIRY).lines().count(),
                keys(AFTER_EXPIRY).lines().count()
            ),
            (2, 1)
        );
        let start = format!(
            "restrict,pty,command=\"exec sudo -n /usr/bin/verwalter app enter {owner}\" ssh-ed25519 "
        );
        assert!(keys(AFTER_EXPIRY).starts_with(&start));
    }

    #[test]
    fn a_deploy_key_enters_only_its_applications() {
        let dir = TestTempDir::new();
        let (rules, owner, ci) = rules(&dir.0);
        let lithos = LithosDirectories::read(&dir.0.join("master.yaml"));
        fs::create_dir(&lithos.sandboxes).unwrap();
        for (name, text) in [
            ("shop", "application: {}"),
            ("blog", "application: {}"),
            ("signed", "application: {}\nimage-keys: [/etc/release.pub]"),
            ("plain", "allow-users: [1]"),
        ] {
            fs::write(lithos.sandbox_file(name), text).unwrap();
        }
        let logs = ApplicationSshAction::Logs(ApplicationLogQuery::default());
        let run = ApplicationSshAction::Run {
            command: "manage".into(),
            arguments: Vec::new(),
            overrides: Default::default(),
        };
        let exec = ApplicationSshAction::Exec {
            service: "web".into(),
            instance: None,
            arguments: Vec::new(),
            overrides: Default::default(),
        };
        let restore = |source: &str, is_recovery| ApplicationSshAction::Data {
            command: DataCommand::Restore(verwalter_model::ssh::requests::RestoreRequest {
                source: source.into(),
                id: "1".into(),
                is_recovery,
                volumes: Default::default(),
                allows_empty_volumes: false,
                release: Default::default(),
            }),
            unreachable: Vec::new(),
            wants_events: false,
        };
        for (key, application, action, now, refusal) in [
            (&*ci, "shop", &restore("shop", false), BEFORE_EXPIRY, None),
            (&ci, "shop", &restore("shop", true), BEFORE_EXPIRY, Some("owner")),
            (
                &ci,
                "shop",
                &restore("blog", false),
                BEFORE_EXPIRY,
                Some("but not blog"),
            ),
            (&*ci, "shop", &run, BEFORE_EXPIRY, None),
            (&ci, "signed", &logs, BEFORE_EXPIRY, None),
            (&owner, "signed", &run, AFTER_EXPIRY, None),
            (&ci, "signed", &run, BEFORE_EXPIRY, Some("image-keys")),
            (&ci, "shop", &exec, BEFORE_EXPIRY, None),
            (&ci, "signed", &exec, BEFORE_EXPIRY, Some("image-keys")),
            (&ci, "blog", &exec, BEFORE_EXPIRY, Some("but not blog")),
            (&ci, "blog", &logs, BEFORE_EXPIRY, Some("but not blog")),
            (
                &ci,
                "plain",
                &run,
                BEFORE_EXPIRY,
                Some("has no key `application`"),
            ),
            (&ci, "shop", &logs, AFTER_EXPIRY, Some("expired")),
            ("SHA256:unknown", "shop", &logs, BEFORE_EXPIRY, Some("revoked")),
        ] {
            let request = ApplicationSshRequest {
                application: application.into(),
                action: action.clone(),
            };
            match (authorize(&rules, &lithos, key, &request, now), refusal) {
                (Ok(_), None) => {}
                (Err(error), Some(expected)) if error.contains(expected) => {}
                other => panic!("{request:?}: {other:?}"),
            }
        }
    }
}
