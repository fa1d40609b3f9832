//! The gateway: a persistent network namespace between the host and the networks of all service groups.
//!
//! `vagga create_netns` creates the gateway once. This is the only operation that changes the host's network
//! and needs root (through `sudo`, unless vagga already runs as root). Without the gateway, services can
//! reach each other, but there is no route between them and the outside.
//!
//! The changes to the host are a list of `GatewaySetupStep` values, which is printed before it is applied.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use common::cli::output::print;
use common::cli::{flag, option, options};
use nix::sys::statfs::{FsType, fstatfs};
use sys::host_program;
use sys::netlink::nftables::{
    NetfilterHook, NftablesChain, NftablesFamily, NftablesMatchCondition, NftablesRule, NftablesTable,
    NftablesVerdict,
};
use sys::netlink::{CidrAddress, Ipv4DeviceSetting, NetlinkSocket, NetworkRoute};
use sys::process::{HelperProcess, NamespaceFlags};
use vagga_base::failure::{VaggaError, exit};
use vagga_base::ids;
use vagga_base::sandbox::namespaces_refused;

use super::steps::{
    FILTER_TABLE, GATEWAY_SUBNET, GUEST_ADDRESS, GUEST_DEVICE, GatewaySetupStep, HOST_ADDRESS, HOST_DEVICE,
    IP_FORWARD,
};
use super::{dns, format_rules, install_rules};

/// Magic number of the namespace file system (`linux/magic.h`).
const NSFS_MAGIC: FsType = FsType(0x6e73_6673);
/// Placeholder process ID for the output of `--dry-run`.
const PLACEHOLDER_PID: i32 = 123_456;

/// A user's gateway: the persistent network namespace that connects the networks of services to the host. It
/// is identified by the directory on whose files its namespaces are mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkGateway {
    dir: PathBuf,
}

/// Open file descriptors for the namespaces of the gateway, which connects the networks of services to the
/// host.
#[derive(Debug)]
pub struct GatewayNamespaces {
    /// The user namespace that owns the gateway network namespace. It maps all of the user's UIDs and GIDs.
    pub user: OwnedFd,
    /// The network namespace that routes between the host and the networks of services.
    pub net: OwnedFd,
}

options! {
    /// The options of `create_netns` and `destroy_netns`.
    #[derive(Default, PartialEq, Eq)]
    pub struct NetworkGatewayOptions {
        /// Print the commands without running them
        dry_run: bool = flag(&["-n", "--dry-run"]),
        /// Do not change the host's firewall rules
        no_iptables: bool = flag(&["--no-iptables"]),
        /// Internal: run only the privileged steps, for this process and directory
        host_part: Option<String> = option(&["--host-part"], "PID:DIR").once().suggest_first(0),
    }
}

impl NetworkGateway {
    /// Returns the current user's gateway network namespace, whose files are in `$XDG_RUNTIME_DIR/vagga` or
    /// else in `/tmp/vagga-EUID`.
    pub fn for_current_user() -> NetworkGateway {
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let dir = match runtime.filter(|d| d.is_absolute()) {
            Some(dir) => dir.join("vagga"),
            None => PathBuf::from(format!("/tmp/vagga-{}", nix::unistd::geteuid())),
        };
        NetworkGateway { dir }
    }

    /// Opens the gateway's user and network namespaces. Returns `None` if the gateway has not been created or
    /// the current user does not own its directory.
    pub fn open(&self) -> Option<GatewayNamespaces> {
        check_owner(&self.dir).ok()?;
        Some(GatewayNamespaces {
            user: open_namespace_file(&self.file("user"))?,
            net: open_namespace_file(&self.file("net"))?,
        })
    }

    fn file(&self, kind: &str) -> PathBuf {
        self.dir.join(format!("{kind}ns"))
    }

    /// Creates the directory and the two files on which the gateway's user and network namespaces are
    /// bind-mounted.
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

    /// Returns the changes to the host that create the gateway network namespace. `pid` is the helper process
    /// that is running in the new namespaces.
    fn creation_steps(&self, pid: i32, no_iptables: bool) -> Vec<GatewaySetupStep> {
        let mut steps = Vec::new();
        if fs::read_to_string(IP_FORWARD).is_ok_and(|text| text.trim() == "0") {
            steps.push(GatewaySetupStep::EnableForwarding);
        }
        steps.extend([
            GatewaySetupStep::CreateVeth(pid),
            GatewaySetupStep::AddHostAddress,
            GatewaySetupStep::SetHostLinkUp,
            GatewaySetupStep::RouteLocalnet,
        ]);
        steps
            .extend(["net", "user"].map(|kind| GatewaySetupStep::MountNamespace(pid, kind, self.file(kind))));
        if !no_iptables {
            steps.push(GatewaySetupStep::InstallRules(host_rules(dns::local_resolver())));
        }
        steps
    }

    /// Returns the changes to the host that destroy the gateway network namespace.
    fn destruction_steps(&self, no_iptables: bool) -> Vec<GatewaySetupStep> {
        // Remove the veth pair before unmounting the network namespace. Once the namespace is released, the
        // pair disappears by itself.
        let mut steps = vec![GatewaySetupStep::RemoveVeth];
        steps.extend(["net", "user"].map(|kind| GatewaySetupStep::UnmountNamespace(self.file(kind))));
        if !no_iptables {
            steps.push(GatewaySetupStep::RemoveRules);
        }
        steps
    }
}

/// Checks that only the current user can write to `dir`. Otherwise another user could plant namespace files
/// there and make vagga join their network.
pub fn check_owner(dir: &Path) -> io::Result<()> {
    let meta = fs::symlink_metadata(dir)?;
    let is_trusted =
        meta.is_dir() && meta.uid() == nix::unistd::geteuid().as_raw() && meta.mode() & 0o022 == 0;
    if is_trusted {
        Ok(())
    } else {
        Err(io::Error::other(
            "the directory must be owned by you and not writable by other users; fix it with chown and \
             `chmod 700`",
        ))
    }
}

/// Opens a namespace file. Returns `None` if the file is missing or no namespace is mounted on it.
fn open_namespace_file(path: &Path) -> Option<OwnedFd> {
    let file = File::open(path).ok()?;
    let kind = fstatfs(&file).ok()?.filesystem_type();
    (kind == NSFS_MAGIC).then(|| file.into())
}

/// Implements `vagga create_netns`. Failures exit with code 121.
pub fn create(options: &NetworkGatewayOptions) -> Result<u8, VaggaError> {
    if let Some(part) = &options.host_part {
        let (pid, gateway) = parse_host_part(part)?;
        return apply(&gateway.creation_steps(pid, options.no_iptables)).map(|()| 0);
    }
    let gateway = NetworkGateway::for_current_user();
    for kind in ["net", "user"] {
        if open_namespace_file(&gateway.file(kind)).is_some() {
            let text = format!("the gateway namespaces already exist: {:?}", gateway.file(kind));
            return Err(VaggaError::new(text).with_hint("run `vagga destroy_netns` to remove them"));
        }
    }
    if options.dry_run {
        print_plan(
            &gateway.creation_steps(PLACEHOLDER_PID, options.no_iptables),
            PLACEHOLDER_PID,
        );
        return Ok(0);
    }
    let in_dir = |e: io::Error| setup_failure(format!("directory {:?}: {e}", gateway.dir));
    gateway.prepare().map_err(in_dir)?;
    create_namespaces(|pid| {
        print_plan(&gateway.creation_steps(pid, options.no_iptables), pid);
        let result = as_root("create_netns", &gateway, pid, options, || {
            apply(&gateway.creation_steps(pid, options.no_iptables))
        });
        if result.is_err() {
            remove_files(&gateway);
        }
        result
    })
    .map(|()| 0)
}

/// Implements `vagga destroy_netns`. If one of the removal steps fails, the error is only logged. If `sudo`
/// fails, vagga exits with code 121.
pub fn destroy(options: &NetworkGatewayOptions) -> Result<u8, VaggaError> {
    let gateway = match &options.host_part {
        Some(part) => parse_host_part(part)?.1,
        None => NetworkGateway::for_current_user(),
    };
    let steps = gateway.destruction_steps(options.no_iptables);
    if options.host_part.is_some() {
        run_best_effort(&steps);
        return Ok(0);
    }
    print_best_effort(&format_steps(&steps));
    if !options.dry_run {
        as_root("destroy_netns", &gateway, 0, options, || {
            run_best_effort(&steps);
            Ok(())
        })?;
        remove_files(&gateway);
    }
    Ok(0)
}

fn run_best_effort(steps: &[GatewaySetupStep]) {
    for step in steps {
        if let Err(e) = step.run() {
            log::warn!(
                "{step}: {e}; skipping this cleanup step, which is harmless if its object is already gone"
            );
        }
    }
}

fn apply(steps: &[GatewaySetupStep]) -> Result<(), VaggaError> {
    for (number, step) in steps.iter().enumerate() {
        if let Err(e) = step.run() {
            // Undo the completed steps, because a partly configured gateway network namespace is unusable.
            roll_back(steps.get(..number).unwrap_or_default());
            return Err(setup_failure(format!("{step}: {e}")));
        }
    }
    Ok(())
}

/// Reverts the `completed` steps in reverse order.
fn roll_back(completed: &[GatewaySetupStep]) {
    for step in completed.iter().rev() {
        let inverse = match step {
            GatewaySetupStep::CreateVeth(_) => GatewaySetupStep::RemoveVeth,
            GatewaySetupStep::MountNamespace(_, _, path) => GatewaySetupStep::UnmountNamespace(path.clone()),
            GatewaySetupStep::InstallRules(_) => GatewaySetupStep::RemoveRules,
            _ => continue,
        };
        run_best_effort(&[inverse]);
    }
}

fn remove_files(gateway: &NetworkGateway) {
    for kind in ["net", "user"] {
        let _ = fs::remove_file(gateway.file(kind));
    }
    let _ = fs::remove_dir(&gateway.dir);
}

fn setup_failure(message: String) -> VaggaError {
    VaggaError::new(format!("cannot set up the network namespace: {message}"))
}

/// Makes the network changes that need root. Calls `direct` if vagga already runs as root. Otherwise makes
/// the same changes in a second vagga process that is started through `sudo`.
fn as_root(
    builtin: &str,
    gateway: &NetworkGateway,
    pid: i32,
    options: &NetworkGatewayOptions,
    direct: impl FnOnce() -> Result<(), VaggaError>,
) -> Result<(), VaggaError> {
    if nix::unistd::geteuid().is_root() {
        return direct();
    }
    let program = std::env::current_exe().map_err(|e| setup_failure(e.to_string()))?;
    let mut command = host_program::command("sudo");
    // With the underscore, no command of the project can run as root instead.
    command.arg(program).arg(format!("_{builtin}"));
    command
        .arg("--host-part")
        .arg(format!("{pid}:{}", gateway.dir.display()));
    if options.no_iptables {
        command.arg("--no-iptables");
    }
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(setup_failure(format!(
            "sudo: {status}; `vagga {builtin}` needs root to change the host's network, so check the error \
             above and that you may use sudo"
        ))),
        Err(e) => Err(setup_failure(format!("sudo: {e}")).with_hint(format!(
            "install sudo, which `vagga {builtin}` needs to change the host's network, and try again as the \
             same user"
        ))),
    }
}

fn parse_host_part(text: &str) -> Result<(i32, NetworkGateway), VaggaError> {
    let part = text.split_once(':').and_then(|(pid, dir)| {
        let dir = PathBuf::from(dir);
        (dir.is_absolute()).then_some((pid.parse().ok()?, NetworkGateway { dir }))
    });
    part.ok_or_else(|| VaggaError::new("--host-part: expected PID:DIRECTORY").with_exit(exit::USAGE))
}

/// Creates the gateway's user and network namespaces in a helper process. The helper waits while
/// `configure_host` runs, and then configures the network inside the namespaces.
fn create_namespaces(configure_host: impl FnOnce(i32) -> Result<(), VaggaError>) -> Result<(), VaggaError> {
    let maps = ids::maximal_maps()?;
    let helper = HelperProcess::start(NamespaceFlags::USER | NamespaceFlags::NET, |_| configure_guest())
        .map_err(|e| namespaces_refused("cannot create a user namespace", &e))?;
    maps.write(helper.pid())?;
    configure_host(helper.pid())?;
    helper.finish().map_err(|e| setup_failure(e.to_string()))
}

/// Configures the network inside the new gateway network namespace, which already has its veth pair to the host.
fn configure_guest() -> io::Result<()> {
    let mut netlink = NetlinkSocket::route()?;
    netlink.set_up("lo", true)?;
    netlink.add_address(GUEST_DEVICE, CidrAddress::v4(GUEST_ADDRESS, GATEWAY_SUBNET.1))?;
    netlink.set_ipv4_option(GUEST_DEVICE, Ipv4DeviceSetting::Forwarding, true)?;
    netlink.set_up(GUEST_DEVICE, true)?;
    netlink.add_route(&NetworkRoute::default_via(HOST_ADDRESS.into()))?;
    install_rules(&guest_rules())
}

fn rule(matches: Vec<NftablesMatchCondition>, verdict: NftablesVerdict) -> NftablesRule {
    NftablesRule { matches, verdict }
}

fn table(chains: Vec<NftablesChain>) -> NftablesTable {
    NftablesTable {
        family: NftablesFamily::Ip,
        name: FILTER_TABLE.into(),
        chains,
    }
}

/// Returns the packet filter rules for the gateway network namespace. They masquerade all traffic that leaves
/// for the host.
fn guest_rules() -> NftablesTable {
    table(vec![NftablesChain {
        hook: NetfilterHook::Postrouting,
        rules: vec![rule(
            vec![NftablesMatchCondition::OutputDevice(GUEST_DEVICE.into())],
            NftablesVerdict::Masquerade,
        )],
    }])
}

/// Returns the packet filter rules for the host, which masquerade traffic from the gateway network namespace.
/// If `resolver` is set, DNS queries are redirected to that loopback address.
fn host_rules(resolver: Option<Ipv4Addr>) -> NftablesTable {
    let source = NftablesMatchCondition::Source(GATEWAY_SUBNET.0, GATEWAY_SUBNET.1);
    let mut chains = vec![NftablesChain {
        hook: NetfilterHook::Postrouting,
        rules: vec![rule(vec![source], NftablesVerdict::Masquerade)],
    }];
    if let Some(resolver) = resolver {
        let from = || NftablesMatchCondition::InputDevice(HOST_DEVICE.into());
        let redirect_dns = |port| {
            let matches = vec![
                from(),
                NftablesMatchCondition::Destination(HOST_ADDRESS, 32),
                port,
            ];
            rule(matches, NftablesVerdict::Redirect(resolver, 53))
        };
        chains.push(NftablesChain {
            hook: NetfilterHook::Prerouting,
            rules: vec![
                redirect_dns(NftablesMatchCondition::TcpPort(53)),
                redirect_dns(NftablesMatchCondition::UdpPort(53)),
            ],
        });
        chains.push(NftablesChain {
            hook: NetfilterHook::Input,
            rules: vec![rule(
                vec![from(), NftablesMatchCondition::Destination(resolver, 32)],
                NftablesVerdict::Accept,
            )],
        });
    }
    table(chains)
}

/// Prints all setup steps, including those that run inside the gateway network namespace.
fn print_plan(steps: &[GatewaySetupStep], pid: i32) {
    print_best_effort(&format!(
        "# namespaces of process {pid}; on the host, as root:\n{}# in the new network namespace:\n\
         ip link set lo up\nip addr add {GUEST_ADDRESS}/{} dev {GUEST_DEVICE}\nip link set {GUEST_DEVICE} up\n\
         ip route add default via {HOST_ADDRESS}\n{}",
        format_steps(steps),
        GATEWAY_SUBNET.1,
        format_rules(&guest_rules())
    ));
}

fn format_steps(steps: &[GatewaySetupStep]) -> String {
    steps.iter().map(|step| format!("{step}\n")).collect()
}

/// Prints `text` and ignores write errors, because the network setup must continue even if nobody reads the
/// output.
fn print_best_effort(text: &str) {
    let _ = print(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(steps: &[GatewaySetupStep]) -> String {
        steps.iter().map(|s| format!("{s}\n")).collect()
    }

    #[test]
    fn steps_are_displayed_as_shell_commands() {
        let gateway = NetworkGateway {
            dir: "/run/x/vagga".into(),
        };
        let script = text(&gateway.creation_steps(PLACEHOLDER_PID, true));
        for line in [
            "ip link add vagga type veth peer name vagga_guest netns 123456",
            "ip addr add 172.23.255.1/30 dev vagga",
            "sysctl net.ipv4.conf.vagga.route_localnet=1",
            "mount --bind /proc/123456/ns/net /run/x/vagga/netns",
            "mount --bind /proc/123456/ns/user /run/x/vagga/userns",
        ] {
            assert!(script.contains(line), "{line}: {script}");
        }
        assert!(!script.contains("nft"), "{script}");
        let destroyed = text(&gateway.destruction_steps(false));
        assert!(
            destroyed.starts_with("ip link delete vagga\numount /run/x/vagga/netns\n")
                && destroyed.ends_with("nft delete table ip vagga\n"),
            "{destroyed}"
        );
    }

    #[test]
    fn a_local_resolver_needs_three_rules() {
        assert_eq!(host_rules(None).chains.len(), 1);
        let script = host_rules(Some(Ipv4Addr::new(127, 0, 0, 53))).to_string();
        for line in [
            "iifname \"vagga\" ip daddr 172.23.255.1/32 tcp dport 53 dnat to 127.0.0.53:53",
            "iifname \"vagga\" ip daddr 172.23.255.1/32 udp dport 53 dnat to 127.0.0.53:53",
            "iifname \"vagga\" ip daddr 127.0.0.53/32 accept",
        ] {
            assert!(script.contains(line), "{script}");
        }
    }

    #[test]
    fn host_part_requires_pid_and_absolute_directory() {
        assert!(parse_host_part("12:/run/x").is_ok());
        for bad in ["", "12", "x:/run", "12:run"] {
            assert_eq!(parse_host_part(bad).unwrap_err().exit, exit::USAGE, "{bad}");
        }
    }
}
