//! The gateway: a persistent network namespace between the host and the networks of all service groups.
//!
//! `vagga _create_netns` creates the gateway once. This is the only operation that changes the host's network
//! and needs root (through `sudo`, unless vagga already runs as root). Without the gateway, services can
//! reach each other, but there is no route between them and the outside.
//!
//! The changes to the host are a list of `Step` values, which is printed before it is applied.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::statfs::{fstatfs, FsType};

use crate::cli::output::print;
use crate::sys::netlink::nftables::{Chain, Family, Hook, Match, Rule, Table, Verdict};
use crate::sys::netlink::{Address, Ipv4Option, Netlink, Route};
use crate::sys::passing::Passage;
use crate::sys::process::{self, Fork, Namespaces, WaitOptions};
use crate::vagga::failure::{exit, Failure};
use crate::vagga::ids;
use crate::vagga::sandbox::namespaces_refused;

use super::steps::{Step, CABLE, GUEST, GUEST_DEVICE, HOST, HOST_DEVICE, IP_FORWARD, TABLE};
use super::{install, lookup, said};

/// Magic number of the namespace file system (`linux/magic.h`).
const NSFS: FsType = FsType(0x6e73_6673);
/// Placeholder process ID for the output of `--dry-run`.
const NO_PID: i32 = 123_456;

/// A user's network gateway, identified by the directory that holds its namespace files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    dir: PathBuf,
}

/// Open file descriptors for the gateway's namespaces.
#[derive(Debug)]
pub struct Opened {
    /// The gateway's user namespace, which maps all of the user's IDs.
    pub user: OwnedFd,
    /// The gateway's network namespace.
    pub net: OwnedFd,
}

/// Options of `_create_netns` and `_destroy_netns`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// Print the steps without applying them.
    pub dry_run: bool,
    /// Do not change the host's packet filter rules.
    pub no_iptables: bool,
    /// Run only the privileged steps on behalf of a user. The format is `PID:DIRECTORY`.
    pub host_part: Option<String>,
}

impl Gateway {
    /// Returns the current user's gateway, which is in `$XDG_RUNTIME_DIR/vagga` or else in `/tmp/vagga-EUID`.
    pub fn of_caller() -> Gateway {
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let dir = match runtime.filter(|d| d.is_absolute()) {
            Some(dir) => dir.join("vagga"),
            None => PathBuf::from(format!("/tmp/vagga-{}", nix::unistd::geteuid())),
        };
        Gateway { dir }
    }

    /// Opens the gateway's namespaces. Returns `None` if the gateway does not exist or the current user does
    /// not own its directory.
    pub fn open(&self) -> Option<Opened> {
        check_owner(&self.dir).ok()?;
        Some(Opened {
            user: namespace_file(&self.file("user"))?,
            net: namespace_file(&self.file("net"))?,
        })
    }

    fn file(&self, kind: &str) -> PathBuf {
        self.dir.join(format!("{kind}ns"))
    }

    /// Creates the gateway's directory and the two files on which its namespaces are mounted.
    fn prepare(&self) -> io::Result<()> {
        match fs::DirBuilder::new().mode(0o700).create(&self.dir) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            result => result?,
        }
        check_owner(&self.dir)?;
        for kind in ["user", "net"] {
            fs::OpenOptions::new()
                .create(true)
                .append(true)
                .open(self.file(kind))?;
        }
        Ok(())
    }

    /// Returns the host changes that create the gateway. `pid` is the process that holds the namespaces.
    fn creation(&self, pid: i32, no_iptables: bool) -> Vec<Step> {
        let mut steps = Vec::new();
        if fs::read_to_string(IP_FORWARD).is_ok_and(|text| text.trim() == "0") {
            steps.push(Step::Forward);
        }
        steps.extend([
            Step::Cable(pid),
            Step::HostAddress,
            Step::HostUp,
            Step::RouteLocalnet,
        ]);
        steps.extend(["net", "user"].map(|kind| Step::Keep(pid, kind, self.file(kind))));
        if !no_iptables {
            steps.push(Step::Rules(host_rules(lookup::local_resolver())));
        }
        steps
    }

    /// Returns the host changes that destroy the gateway.
    fn destruction(&self, no_iptables: bool) -> Vec<Step> {
        // Remove the veth pair first, because it disappears by itself once the namespace is released.
        let mut steps = vec![Step::RemoveCable];
        steps.extend(["net", "user"].map(|kind| Step::Release(self.file(kind))));
        if !no_iptables {
            steps.push(Step::RemoveRules);
        }
        steps
    }
}

/// Checks that only the current user can write to `dir`. Otherwise another user could plant namespace files
/// there and make vagga join their network.
pub fn check_owner(dir: &Path) -> io::Result<()> {
    let meta = fs::symlink_metadata(dir)?;
    let ours = meta.is_dir() && meta.uid() == nix::unistd::geteuid().as_raw() && meta.mode() & 0o022 == 0;
    match ours {
        true => Ok(()),
        false => Err(io::Error::other(
            "the directory must be owned by you and not writable by other users",
        )),
    }
}

/// Opens a namespace file. Returns `None` if the file is missing or no namespace is mounted on it.
fn namespace_file(path: &Path) -> Option<OwnedFd> {
    let file = File::open(path).ok()?;
    let kind = fstatfs(&file).ok()?.filesystem_type();
    (kind == NSFS).then(|| file.into())
}

/// Implements `vagga _create_netns`. Failures exit with code 121.
pub fn create(options: &Options) -> Result<u8, Failure> {
    if let Some(part) = &options.host_part {
        let (pid, gateway) = read_part(part)?;
        return apply(&gateway.creation(pid, options.no_iptables)).map(|()| 0);
    }
    let gateway = Gateway::of_caller();
    for kind in ["net", "user"] {
        if namespace_file(&gateway.file(kind)).is_some() {
            let text = format!("the gateway namespaces already exist: {:?}", gateway.file(kind));
            return Err(Failure::new(text).with_hint("run `vagga _destroy_netns` to remove them"));
        }
    }
    if options.dry_run {
        show(&gateway.creation(NO_PID, options.no_iptables), NO_PID);
        return Ok(0);
    }
    let in_dir = |e: io::Error| fail(format!("{:?}: {e}", gateway.dir));
    gateway.prepare().map_err(in_dir)?;
    hold(|pid| {
        show(&gateway.creation(pid, options.no_iptables), pid);
        let result = as_root("_create_netns", &gateway, pid, options, || {
            apply(&gateway.creation(pid, options.no_iptables))
        });
        if result.is_err() {
            remove_files(&gateway);
        }
        result
    })
    .map(|()| 0)
}

/// Implements `vagga _destroy_netns`. A step that fails is only logged. If `sudo` fails, vagga exits with
/// code 121.
pub fn destroy(options: &Options) -> Result<u8, Failure> {
    let gateway = match &options.host_part {
        Some(part) => read_part(part)?.1,
        None => Gateway::of_caller(),
    };
    let steps = gateway.destruction(options.no_iptables);
    if options.host_part.is_some() {
        undo(&steps);
        return Ok(0);
    }
    say(&lines(&steps));
    if !options.dry_run {
        as_root("_destroy_netns", &gateway, 0, options, || {
            undo(&steps);
            Ok(())
        })?;
        remove_files(&gateway);
    }
    Ok(0)
}

fn undo(steps: &[Step]) {
    for step in steps {
        if let Err(e) = step.run() {
            log::warn!("{step}: {e}");
        }
    }
}

fn apply(steps: &[Step]) -> Result<(), Failure> {
    for (number, step) in steps.iter().enumerate() {
        if let Err(e) = step.run() {
            // Roll back, because a partly created gateway is unusable.
            undo_some(steps.get(..number).unwrap_or_default());
            return Err(fail(format!("{step}: {e}")));
        }
    }
    Ok(())
}

/// Reverts the `completed` steps in reverse order.
fn undo_some(done: &[Step]) {
    for step in done.iter().rev() {
        let back = match step {
            Step::Cable(_) => Step::RemoveCable,
            Step::Keep(_, _, path) => Step::Release(path.clone()),
            Step::Rules(_) => Step::RemoveRules,
            _ => continue,
        };
        undo(&[back]);
    }
}

fn remove_files(gateway: &Gateway) {
    for kind in ["net", "user"] {
        let _ = fs::remove_file(gateway.file(kind));
    }
    let _ = fs::remove_dir(&gateway.dir);
}

fn fail(message: String) -> Failure {
    Failure::new(format!("cannot set up the network namespace: {message}"))
}

/// Calls `direct` if vagga runs as root. Otherwise runs the same privileged steps in a second vagga process
/// through `sudo`.
fn as_root(
    builtin: &str,
    gateway: &Gateway,
    pid: i32,
    options: &Options,
    direct: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() {
        return direct();
    }
    let program = std::env::current_exe().map_err(|e| fail(e.to_string()))?;
    let mut command = Command::new("sudo");
    command.arg(program).arg(builtin);
    command
        .arg("--host-part")
        .arg(format!("{pid}:{}", gateway.dir.display()));
    if options.no_iptables {
        command.arg("--no-iptables");
    }
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(fail(format!(
            "sudo: {status}; `vagga {builtin}` runs its privileged step with sudo, so see the error above \
             and check that you may use sudo"
        ))),
        Err(e) => Err(fail(format!("sudo: {e}")).with_hint(format!(
            "install sudo and try again; run `vagga {builtin}` as root only if you also run the services \
             as root, because each user has separate namespaces"
        ))),
    }
}

fn read_part(text: &str) -> Result<(i32, Gateway), Failure> {
    let part = text.split_once(':').and_then(|(pid, dir)| {
        let dir = PathBuf::from(dir);
        (dir.is_absolute()).then_some((pid.parse().ok()?, Gateway { dir }))
    });
    part.ok_or_else(|| Failure::new("--host-part: expected PID:DIRECTORY").with_exit(exit::USAGE))
}

/// Creates the gateway's namespaces in a helper process. The helper waits while `configure_host` runs, and
/// then configures the network inside the namespaces.
fn hold(outside: impl FnOnce(i32) -> Result<(), Failure>) -> Result<(), Failure> {
    let io_error = |e: io::Error| fail(e.to_string());
    let maps = ids::maximal()?;
    let (ours, theirs) = Passage::pair().map_err(io_error)?;
    let fork = process::fork(Namespaces::USER | Namespaces::NET)
        .map_err(|e| namespaces_refused("cannot create a user namespace", &e))?;
    let Fork::Parent(holder) = fork else {
        drop(ours);
        let result = guest(&theirs);
        if let Err(e) = &result {
            let _ = theirs.send(e.to_string().as_bytes(), &[]);
        }
        process::exit_now(i32::from(result.is_err()));
    };
    drop(theirs);
    let result = maps.write(holder.pid).and_then(|()| outside(holder.pid));
    let result = result.and_then(|()| {
        ours.send(b"go", &[]).map_err(io_error)?;
        match ours.receive().map_err(io_error)? {
            Some((text, _)) if text == b"done" => Ok(()),
            Some((text, _)) => Err(fail(String::from_utf8_lossy(&text).into_owned())),
            None => Err(fail(
                "the helper process in the namespace exited unexpectedly; run `vagga _doctor` \
                     to check this host's network support"
                    .into(),
            )),
        }
    });
    drop(ours);
    process::wait(Some(holder.pid), WaitOptions::default()).map_err(io_error)?;
    result
}

/// Runs in the gateway's namespaces. Waits until the parent has created the veth pair, then configures the
/// network.
fn guest(from: &Passage) -> io::Result<()> {
    process::set_parent_death_signal(libc::SIGKILL)?;
    if from.receive()?.is_none() {
        return Ok(());
    }
    let mut here = Netlink::route()?;
    here.set_up("lo", true)?;
    here.add_address(GUEST_DEVICE, Address::v4(GUEST, CABLE.1))?;
    here.set_ipv4_option(GUEST_DEVICE, Ipv4Option::Forwarding, true)?;
    here.set_up(GUEST_DEVICE, true)?;
    here.add_route(&Route::default_via(HOST.into()))?;
    install(&guest_rules())?;
    from.send(b"done", &[])
}

fn rule(matches: Vec<Match>, verdict: Verdict) -> Rule {
    Rule { matches, verdict }
}

fn table(chains: Vec<Chain>) -> Table {
    Table {
        family: Family::Ip,
        name: TABLE.into(),
        chains,
    }
}

/// Returns the rules inside the gateway, which masquerade all traffic that leaves for the host.
fn guest_rules() -> Table {
    table(vec![Chain {
        hook: Hook::Postrouting,
        rules: vec![rule(vec![Match::To(GUEST_DEVICE.into())], Verdict::Masquerade)],
    }])
}

/// Returns the rules on the host, which masquerade traffic from the gateway. If `resolver` is set, DNS
/// queries are redirected to that loopback address.
fn host_rules(resolver: Option<Ipv4Addr>) -> Table {
    let source = Match::Source(CABLE.0, CABLE.1);
    let mut chains = vec![Chain {
        hook: Hook::Postrouting,
        rules: vec![rule(vec![source], Verdict::Masquerade)],
    }];
    if let Some(resolver) = resolver {
        let from = || Match::From(HOST_DEVICE.into());
        let ask = |port| {
            let matches = vec![from(), Match::Destination(HOST, 32), port];
            rule(matches, Verdict::Redirect(resolver, 53))
        };
        chains.push(Chain {
            hook: Hook::Prerouting,
            rules: vec![ask(Match::TcpPort(53)), ask(Match::UdpPort(53))],
        });
        chains.push(Chain {
            hook: Hook::Input,
            rules: vec![rule(
                vec![from(), Match::Destination(resolver, 32)],
                Verdict::Accept,
            )],
        });
    }
    table(chains)
}

/// Prints all setup steps, including the ones inside the gateway.
fn show(steps: &[Step], pid: i32) {
    say(&format!(
        "# namespaces of process {pid}; on the host, as root:\n{}# in the new network namespace:\n\
         ip link set lo up\nip addr add {GUEST}/{} dev {GUEST_DEVICE}\nip link set {GUEST_DEVICE} up\n\
         ip route add default via {HOST}\n{}",
        lines(steps),
        CABLE.1,
        said(&guest_rules())
    ));
}

fn lines(steps: &[Step]) -> String {
    steps.iter().map(|step| format!("{step}\n")).collect()
}

/// Prints `text` and ignores write errors, because the steps do not depend on whether the output is read.
fn say(text: &str) {
    let _ = print(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(steps: &[Step]) -> String {
        steps.iter().map(|s| format!("{s}\n")).collect()
    }

    #[test]
    fn creation_reads_like_a_script() {
        let gateway = Gateway {
            dir: "/run/x/vagga".into(),
        };
        let shown = text(&gateway.creation(NO_PID, true));
        for line in [
            "ip link add vagga type veth peer name vagga_guest netns 123456",
            "ip addr add 172.23.255.1/30 dev vagga",
            "sysctl net.ipv4.conf.vagga.route_localnet=1",
            "mount --bind /proc/123456/ns/net /run/x/vagga/netns",
            "mount --bind /proc/123456/ns/user /run/x/vagga/userns",
        ] {
            assert!(shown.contains(line), "{line}: {shown}");
        }
        assert!(!shown.contains("nft"), "{shown}");
        let destroyed = text(&gateway.destruction(false));
        assert!(
            destroyed.starts_with("ip link delete vagga\numount /run/x/vagga/netns\n")
                && destroyed.ends_with("nft delete table ip vagga\n"),
            "{destroyed}"
        );
    }

    #[test]
    fn a_local_resolver_needs_three_rules() {
        assert_eq!(host_rules(None).chains.len(), 1);
        let shown = host_rules(Some(Ipv4Addr::new(127, 0, 0, 53))).to_string();
        for line in [
            "iifname \"vagga\" ip daddr 172.23.255.1/32 tcp dport 53 dnat to 127.0.0.53:53",
            "iifname \"vagga\" ip daddr 172.23.255.1/32 udp dport 53 dnat to 127.0.0.53:53",
            "iifname \"vagga\" ip daddr 127.0.0.53/32 accept",
        ] {
            assert!(shown.contains(line), "{shown}");
        }
    }

    #[test]
    fn parts_for_root_name_process_and_directory() {
        assert!(read_part("12:/run/x").is_ok());
        for bad in ["", "12", "x:/run", "12:run"] {
            assert_eq!(read_part(bad).unwrap_err().exit, exit::USAGE, "{bad}");
        }
    }
}
