//! `verwalter prepare`, which installs and configures the parts of a node that applications need.

mod backup_storage;
mod caddy_listener;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use common::cli::output::{print_line, print_stderr};
use common::cli::{CliProgramSpec, ManPageContent, flag, option, options};
use serde_derive::{Deserialize, Serialize};
use sys::time::MonotonicTime;
use verwalter_model::failure::{CommandFailure, run_command};
use verwalter_node::backups::settings::BackupSettings;
use verwalter_node::host::files::{read_optional, write_file};
use verwalter_node::host::programs::{
    CADDY, CONNTRACK, IP, NFT, PackagedProgram, SSHD, SUDO, SYSTEM_PATH, WG, WIREGUARD_GO,
};
use verwalter_node::proxy::caddy::OPTIONS_DIR as CADDY_OPTIONS_DIR;
use verwalter_node::proxy::listener::CaddyListener;

use self::backup_storage::BACKUP_PROGRAMS;
use super::host_firewall;
use crate::transport::ssh_settings;

pub const REQUIRED_PROGRAMS: [PackagedProgram; 6] = [CADDY, IP, NFT, SSHD, SUDO, WG];
const EXIT_WOULD_CHANGE: i32 = 10;
const APT_LOCK_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const APT_RETRY_INTERVAL: Duration = Duration::from_secs(2);
const SSHD_DROP_IN: &str = "/etc/ssh/sshd_config.d/verwalter.conf";
const SUDO_RULE: &str = "/etc/sudoers.d/verwalter";
const CADDY_DROP_IN: &str = "/etc/systemd/system/caddy.service.d/verwalter.conf";
/// Caddy's own unit leaves it stopped after a crash or an OOM kill. On a clone, it would renew the certificates.
const CADDY_UNIT_SETTINGS: &str = "[Unit]\nStartLimitIntervalSec=0\nConditionPathExists=!/var/lib/verwalter/clone\n\n[Service]\nRestart=always\nRestartSec=1\n";
const NEEDRESTART_RULE: &str = "/etc/needrestart/conf.d/lithos.conf";
const APPARMOR_PROFILE: &str = "/etc/apparmor.d/lithos";
const HEADER: &str = "# Written by `verwalter prepare`, which overwrites changes to this file.\n";
const UNITS: [(&str, &str); 4] = [
    ("cantal", include_str!("../../../../packaging/cantal.service")),
    ("lithos", include_str!("../../../../packaging/lithos.service")),
    (
        "verwalter",
        include_str!("../../../../packaging/verwalter.service"),
    ),
    (
        "verwalter-network",
        include_str!("../../../../packaging/verwalter-network.service"),
    ),
];

/// The output of `verwalter prepare --json`, which `verwalter setup` reads.
#[derive(Default, Serialize, Deserialize)]
pub struct PreparationReport {
    pub changes: Vec<String>,
    pub warnings: Vec<String>,
}

options! {
    struct Options {
        /// Print what would change without changing anything
        dry_run: bool = flag(&["--dry-run"]),
        /// Also install the packages and the SFTP user for backups (the default once backups are enabled)
        backups: bool = flag(&["--backups"]),
        /// Make Caddy serve plain HTTP on this address, or HTTPS on ports 80 and 443 with `none`. The node remembers
        /// this choice
        behind_proxy: Option<String> = option(&["--behind-proxy"], "ADDRESS:PORT"),
        /// Print a JSON object with the lists `changes` and `warnings`
        json: bool = flag(&["--json"]),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "verwalter setup runs this command as root on each server. With another provisioning tool, install the \
             package, run verwalter prepare, and then run init or join.",
            "The command installs missing packages and enables Caddy. It writes the systemd units cantal, lithos, \
             verwalter and verwalter-network, but keeps a unit that you wrote in /etc. It also creates the user app \
             with its sshd and sudo rules, through which deploy keys read logs and run commands. sshd_config must \
             include sshd_config.d/*.conf.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "The node is prepared."),
                ("1", "A step failed."),
                ("2", "Invalid usage."),
                ("10", "With --dry-run: something would change."),
            ],
        )],
        see_also: &["verwalter(8)"],
    },
    ..CliProgramSpec::of::<Options>(
        "verwalter prepare",
        "installs the packages, systemd units, firewall rules and SSH access that applications need on this node",
    )
};

pub fn main() -> i32 {
    run_command(&TOOL, |options: Options| {
        let listener =
            CaddyListener::from_option(options.behind_proxy.as_deref()).map_err(CommandFailure::usage)?;
        let mut node = NodePreparation::new(options.dry_run, options.json)?;
        let has_backups = options.backups || BackupSettings::are_installed();
        let result = node.run_steps(has_backups, listener.map_or_else(CaddyListener::load, Ok)?);
        // A repeated run skips the finished steps, so their warnings must also appear after a failure.
        if !node.is_json || result.is_err() {
            for warning in &node.report.warnings {
                print_stderr(&format!("Warning: {warning}\n"));
            }
        }
        result?;
        let has_changes = !node.report.changes.is_empty();
        if node.is_json {
            print_line(&serde_json::json!(node.report).to_string());
        } else if !has_changes {
            print_line("nothing to change");
        }
        if node.is_dry_run && has_changes {
            Err(CommandFailure::reported(EXIT_WOULD_CHANGE))
        } else {
            Ok(())
        }
    })
}

/// Runs `program` and returns its standard output.
pub fn run<'a>(program: &str, arguments: impl IntoIterator<Item = &'a str>) -> Result<String, String> {
    let arguments = Vec::from_iter(arguments);
    let path = std::env::var("PATH").map_or(SYSTEM_PATH.into(), |path| format!("{path}:{SYSTEM_PATH}"));
    let output = Command::new(program)
        .args(&arguments)
        .env("PATH", sys::host_program::without_relative_entries(path.as_ref()))
        .env("LC_ALL", "C")
        .env_remove("LANGUAGE")
        .env("DEBIAN_FRONTEND", "noninteractive")
        // needrestart would restart lithos, and with it all containers.
        .env("NEEDRESTART_SUSPEND", "1")
        .stdin(Stdio::null())
        .output()
        .map_err(|e| format!("cannot run {program}: {e}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into());
    }
    Err(format!(
        "`{program} {}` failed ({}): {}",
        arguments.join(" "),
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    ))
}

/// Runs apt-get, and waits while another program holds one of its locks, as the first upgrade of a new server does.
/// apt's own timeout covers neither the package lists nor the download cache.
fn run_apt_get(arguments: &str, deadline: MonotonicTime) -> Result<String, String> {
    loop {
        match run("apt-get", arguments.split(' ')) {
            // apt has no exit code for a lock.
            Err(reason) if reason.contains("Could not get lock") && MonotonicTime::now() < deadline => {
                std::thread::sleep(APT_RETRY_INTERVAL)
            }
            result => return result,
        }
    }
}

fn systemctl(arguments: &str) -> Result<String, String> {
    run("systemctl", arguments.split(' '))
}

/// Returns whether the user `app` exists. Fails if the account has another purpose, because its owner would
/// lose SSH access and gain the right to enter every application.
fn has_app_user() -> Result<bool, String> {
    let users = read_optional(Path::new("/etc/passwd"))?.unwrap_or_default();
    match users.lines().find(|line| line.starts_with("app:")) {
        Some(line) if line.split(':').nth(5) != Some("/") => Err(
            "the user app already exists, and verwalter needs the user name \"app\" for logs and commands; \
             rename the account with `usermod --login NAME app`"
                .into(),
        ),
        line => Ok(line.is_some()),
    }
}

struct NodePreparation {
    /// The directory of the running executable.
    bin: String,
    is_dry_run: bool,
    is_json: bool,
    report: PreparationReport,
}

impl NodePreparation {
    fn new(is_dry_run: bool, is_json: bool) -> Result<NodePreparation, String> {
        if !nix::unistd::geteuid().is_root() {
            return Err("only root can prepare a node; run this command with sudo".into());
        }
        if !Path::new("/run/systemd/system").is_dir() {
            return Err("this host does not run systemd, which `verwalter prepare` needs".into());
        }
        let program = std::env::current_exe().map_err(|e| format!("cannot locate this program: {e}"))?;
        let bin = program.parent().unwrap_or(&program).display().to_string();
        if !bin
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
        {
            return Err(format!(
                "cannot use the directory {bin:?} in sshd and sudo rules; install verwalter in /usr/local/bin"
            ));
        }
        Ok(NodePreparation {
            bin,
            is_dry_run,
            is_json,
            report: PreparationReport::default(),
        })
    }

    fn run_steps(&mut self, has_backups: bool, listener: CaddyListener) -> Result<(), String> {
        // All reasons to refuse are checked before the first change.
        let has_user = has_app_user()?;
        self.configure_listener(listener)?;
        self.install_packages(has_backups)?;
        self.install_units()?;
        self.install_apparmor_profile()?;
        if !has_user {
            // sshd rejects the default password field `!` as a locked account. `*` also matches no password.
            let options = "--system --no-create-home --home-dir / --shell /bin/sh --password * app";
            self.change("create the user app", || run("useradd", options.split(' ')))?;
        }
        self.configure_sudo()?;
        self.configure_sshd()?;
        if has_backups {
            self.prepare_backup_storage()?;
        }
        self.configure_firewall(listener)?;
        self.enable_services()
    }

    fn change<T>(
        &mut self,
        description: &str,
        apply: impl FnOnce() -> Result<T, String>,
    ) -> Result<(), String> {
        if !self.is_dry_run {
            apply().map_err(|reason| format!("cannot {description}: {reason}"))?;
        }
        if !self.is_json {
            let prefix = if self.is_dry_run { "would" } else { "done:" };
            print_line(&format!("{prefix} {description}"));
        }
        self.report.changes.push(description.into());
        Ok(())
    }

    /// Calls `install` unless the file at `path` already contains `text`.
    fn change_file<T>(
        &mut self,
        path: &Path,
        text: &str,
        install: impl FnOnce() -> Result<T, String>,
    ) -> Result<(), String> {
        if read_optional(path)?.as_deref() == Some(text) {
            return Ok(());
        }
        self.change(&format!("write {}", path.display()), install)
    }

    fn change_unit_file(&mut self, path: &Path, text: &str) -> Result<(), String> {
        self.change_file(path, text, || {
            write_file(path, text, 0o644)?;
            systemctl("daemon-reload")
        })
    }

    fn install_packages(&mut self, has_backups: bool) -> Result<(), String> {
        let has_kernel_wireguard = Path::new("/sys/module/wireguard").exists()
            || run("modprobe", ["--dry-run", "wireguard"]).is_ok();
        let programs = REQUIRED_PROGRAMS
            .into_iter()
            .chain(BACKUP_PROGRAMS.into_iter().filter(|_| has_backups))
            .chain((!has_kernel_wireguard).then_some(WIREGUARD_GO));
        let missing: Vec<PackagedProgram> = programs.filter(|program| program.find().is_err()).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let packages = Vec::from_iter(missing.iter().map(|program| program.package)).join(" ");
        let apt_get = PackagedProgram {
            name: "apt-get",
            package: "apt",
        };
        if apt_get.find().is_err() {
            return Err(format!(
                "this host has no apt-get, so nothing was changed; install these packages with its package \
                 manager: {packages}"
            ));
        }
        self.change(&format!("install the packages {packages}"), || {
            let deadline = MonotonicTime::now() + APT_LOCK_TIMEOUT;
            // One unreachable repository fails the update, although the packages may be in another.
            let updated = run_apt_get("update", deadline);
            // A provider's image may already have a package's configuration file, and dpkg would ask about it.
            let install =
                format!("install -y --no-install-recommends -oDPkg::Options::=--force-confold {packages}");
            run_apt_get(&install, deadline)
                .map_err(|e| updated.err().map_or(e.clone(), |first| format!("{first}\n{e}")))?;
            // Only published UDP ports need this program, so a node without it is still prepared.
            let _ = run_apt_get(
                &format!("install -y --no-install-recommends {}", CONNTRACK.package),
                deadline,
            );
            missing.iter().try_for_each(|program| program.find().map(drop))
        })
    }

    fn install_units(&mut self) -> Result<(), String> {
        for (name, template) in UNITS {
            let unit = template.replace("@BINDIR@", &self.bin);
            let local = PathBuf::from(format!("/etc/systemd/system/{name}.service"));
            let packaged = Path::new(&self.bin).with_file_name(format!("lib/systemd/system/{name}.service"));
            let (path, text) = match read_optional(&local)? {
                // The operator maintains this unit.
                Some(text) if !text.starts_with(HEADER) => continue,
                None if packaged.starts_with("/usr") && packaged.exists() => (packaged, unit),
                _ => (local, format!("{HEADER}{unit}")),
            };
            self.change_unit_file(&path, &text)?;
        }
        self.change_unit_file(
            Path::new(CADDY_DROP_IN),
            &format!("{HEADER}{CADDY_UNIT_SETTINGS}"),
        )?;
        let rule = Path::new(NEEDRESTART_RULE);
        if rule.parent().is_some_and(Path::is_dir) && !rule.exists() {
            let text = include_str!("../../../../packaging/lithos.needrestart");
            self.change_file(rule, text, || write_file(rule, text, 0o644))?;
        }
        Ok(())
    }

    fn install_apparmor_profile(&mut self) -> Result<(), String> {
        let (path, text) = (
            Path::new(APPARMOR_PROFILE),
            include_str!("../../../../packaging/lithos.apparmor"),
        );
        let is_foreign =
            read_optional(path)?.is_some_and(|existing| existing.lines().next() != text.lines().next());
        if is_foreign || run("aa-enabled", ["--quiet"]).is_err() {
            return Ok(());
        }
        self.change_file(path, text, || {
            write_file(path, text, 0o644)?;
            // One rejected file would make apparmor.service fail at boot.
            run("apparmor_parser", ["--replace", APPARMOR_PROFILE])
                .inspect_err(|_| drop(fs::remove_file(path)))
        })
    }

    fn configure_sudo(&mut self) -> Result<(), String> {
        // With `fqdn`, sudo resolves the host name, which a renamed server may lack in /etc/hosts.
        let text = format!(
            "{HEADER}Defaults:app !fqdn\nDefaults:app env_keep += \"SSH_ORIGINAL_COMMAND SSH_CONNECTION TERM\"\n\
             app ALL=(root) NOPASSWD: {}/verwalter app enter *\n",
            self.bin
        );
        self.change_file(Path::new(SUDO_RULE), &text, || {
            // sudo ignores files with a dot in their name, so an invalid draft cannot break it.
            let draft = format!("{SUDO_RULE}.new");
            write_file(Path::new(&draft), &text, 0o440)?;
            let installed = run("visudo", ["-cf", &draft])
                .and_then(|_| fs::rename(&draft, SUDO_RULE).map_err(|e| e.to_string()));
            let _ = fs::remove_file(&draft);
            installed
        })
    }

    fn configure_sshd(&mut self) -> Result<(), String> {
        let settings = [
            &format!("AuthorizedKeysCommand {}/verwalter app authorized-keys", self.bin),
            "AuthorizedKeysCommandUser root",
            "AuthorizedKeysFile none",
            "AuthenticationMethods publickey",
            "DisableForwarding yes",
            "ClientAliveInterval 10",
            "ClientAliveCountMax 3",
            "MaxSessions 200",
        ];
        self.configure_sshd_user(
            SSHD_DROP_IN,
            "app",
            &settings,
            "workstations cannot connect to this node",
        )
    }

    /// Writes a `Match` block for `user` to `file`. `consequence` describes the effect of denying that user.
    fn configure_sshd_user(
        &mut self,
        file: &str,
        user: &str,
        settings: &[&str],
        consequence: &str,
    ) -> Result<(), String> {
        let lists = match sshd_lists_without(user) {
            // An existing file must keep its exceptions. A new one is checked when it is activated.
            Err(reason) if Path::new(file).exists() => return Err(reason),
            lists => lists.unwrap_or_default(),
        };
        let mut text = format!("{HEADER}Match User {user}\n");
        text.extend(settings.iter().map(|setting| format!("    {setting}\n")));
        text.extend(lists.iter().map(|list| format!("    {list} {user}\n")));
        text += "# End the block, so that the settings after this file apply to all users.\nMatch all\n";
        let path = Path::new(file);
        let previous = read_optional(path)?;
        if previous.as_ref() == Some(&text) {
            return Ok(());
        }
        let mut description = format!("write {file}");
        if !lists.is_empty() {
            description += &format!(", which exempts the user {user} from {}", lists.join(" and "));
        }
        let mut warnings = Vec::new();
        self.change(&description, || {
            write_file(path, &text, 0o644)?;
            warnings = activate_sshd_rule(user, settings[0], consequence).map_err(|reason| {
                let restored = match &previous {
                    Some(text) => write_file(path, text, 0o644),
                    None => fs::remove_file(path).map_err(|e| {
                        format!("the new sshd configuration is still in place: cannot remove {file}: {e}")
                    }),
                };
                format!(
                    "{reason}; {}",
                    restored
                        .err()
                        .unwrap_or("the previous sshd configuration was restored".into())
                )
            })?;
            Ok(())
        })?;
        self.report.warnings.append(&mut warnings);
        Ok(())
    }

    fn configure_firewall(&mut self, listener: CaddyListener) -> Result<(), String> {
        for command in host_firewall::missing_rules(listener)? {
            let (program, arguments) = command.split_once(' ').unwrap_or_default();
            self.change(&format!("run `{command}`"), || run(program, arguments.split(' ')))?;
        }
        Ok(())
    }

    fn enable_services(&mut self) -> Result<(), String> {
        if !Path::new(CADDY_OPTIONS_DIR).is_dir() {
            self.change(&format!("create {CADDY_OPTIONS_DIR}"), || {
                fs::create_dir_all(CADDY_OPTIONS_DIR).map_err(|e| e.to_string())
            })?;
        }
        if systemctl("is-enabled --quiet caddy").is_err() || systemctl("is-active --quiet caddy").is_err() {
            self.change("start caddy", || systemctl("enable --now caddy"))?;
        }
        if systemctl("is-enabled --quiet verwalter-network").is_err() {
            self.change("enable verwalter-network", || {
                systemctl("enable verwalter-network")
            })?;
        }
        Ok(())
    }
}

/// Returns the allow lists of sshd that would refuse `user`. An entry such as `app@10.0.0.0/8` is the
/// owner's decision about this user, and stays in force.
fn sshd_lists_without(user: &str) -> Result<Vec<&'static str>, String> {
    // sshd needs this directory even for a check. With socket activation, it may not exist yet.
    let _ = fs::create_dir("/run/sshd");
    // The settings of another user do not include our own `Match` block.
    let settings = run("sshd", ["-T", "-C", "user=nobody,host=localhost,addr=127.0.0.1"])?;
    let groups = run("id", ["-Gn", user]).unwrap_or(user.into());
    let refuses = |(list, names): &(&str, &str)| {
        let entries = ssh_settings::values(&settings, list)
            .into_iter()
            .flat_map(str::split_whitespace);
        let patterns = Vec::from_iter(entries.filter_map(|entry| entry.split('@').next()));
        !patterns.is_empty()
            && !names
                .split_whitespace()
                .chain(["*"])
                .any(|name| patterns.contains(&name))
    };
    let lists = [("AllowUsers", user), ("AllowGroups", groups.as_str())];
    Ok(lists.into_iter().filter(refuses).map(|(list, _)| list).collect())
}

/// Checks that sshd accepts its configuration and applies `setting` to `user`, and then reloads sshd.
/// Returns a warning for each list that denies the user.
fn activate_sshd_rule(user: &str, setting: &str, consequence: &str) -> Result<Vec<String>, String> {
    run("sshd", ["-t"])?;
    let settings = run(
        "sshd",
        ["-T", "-C", &format!("user={user},host=localhost,addr=127.0.0.1")],
    )?;
    if !settings.lines().any(|line| line.eq_ignore_ascii_case(setting)) {
        return Err(
            "sshd does not use the file that verwalter added to /etc/ssh/sshd_config.d; add \
             `Include /etc/ssh/sshd_config.d/*.conf` at the top of /etc/ssh/sshd_config"
                .into(),
        );
    }
    let mut warnings = Vec::new();
    for list in ["DenyUsers", "DenyGroups"] {
        if ssh_settings::values(&settings, list)
            .into_iter()
            .flat_map(str::split_whitespace)
            .any(|name| name == user)
        {
            warnings.push(format!(
                "sshd's {list} lists {user}; remove that entry, or {consequence}"
            ));
        }
    }
    // A reloaded sshd cannot bind the port that systemd holds for it. Open sessions survive a restart.
    let action = match systemctl("is-active --quiet ssh.socket") {
        Ok(_) => "try-restart",
        Err(_) => "try-reload-or-restart",
    };
    // The unit is called ssh on Debian and sshd on most other distributions.
    systemctl(&format!("{action} ssh"))
        .or_else(|reason| systemctl(&format!("{action} sshd")).map_err(|_| reason))?;
    Ok(warnings)
}
