//! Suggests a fix for a failed container setup, based on the stage, the errno and the host's restrictions.
//!
//! Sources: user_namespaces(7); Debian's `kernel.unprivileged_userns_clone`; Ubuntu's "Restricted
//! unprivileged user namespaces" (23.10 and later); the documentation of Docker's seccomp and AppArmor
//! profiles.

use super::apparmor;
use super::restrictions::HostUserNamespaceRestrictions;

/// The value for the `user.max_*_namespaces` sysctls that hints suggest. It is enough for many containers,
/// and every kernel accepts it.
const RECOMMENDED_NAMESPACE_LIMIT: u32 = 15000;

/// A step of container setup that can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerSetupStage {
    /// clone(2) or unshare(2) with a new user namespace.
    Clone,
    /// Writing the UID and GID maps.
    Maps,
    /// Becoming UID 0 inside the user namespace.
    Ids,
    /// Changing mounts in the new namespace.
    Mount,
    /// Mounting a fresh `/proc`.
    Proc,
    /// Mounting an overlay.
    Overlay,
    /// clone(2) with a new network namespace.
    Network,
    /// Creating a bridge device.
    Bridge,
    /// Creating a veth pair.
    Veth,
    /// Filtering and translating IPv4 packets with nf_tables.
    Filter,
    /// Filtering bridged packets with nf_tables.
    BridgeFilter,
}

impl ContainerSetupStage {
    /// The setup stages that `vagga doctor` tests inside a new user namespace, in order.
    pub const IN_USER_NAMESPACE: [ContainerSetupStage; 4] = [
        ContainerSetupStage::Ids,
        ContainerSetupStage::Mount,
        ContainerSetupStage::Proc,
        ContainerSetupStage::Overlay,
    ];

    /// The setup stages that `vagga doctor` tests inside a new network namespace, in order.
    pub const IN_NETWORK_NAMESPACE: [ContainerSetupStage; 4] = [
        ContainerSetupStage::Bridge,
        ContainerSetupStage::Veth,
        ContainerSetupStage::Filter,
        ContainerSetupStage::BridgeFilter,
    ];

    /// Returns a description of the stage for use in messages.
    pub fn description(self) -> &'static str {
        match self {
            ContainerSetupStage::Clone => "creating a user namespace",
            ContainerSetupStage::Maps => "writing the ID maps",
            ContainerSetupStage::Ids => "becoming root in the namespace",
            ContainerSetupStage::Mount => "mounting a tmpfs",
            ContainerSetupStage::Proc => "mounting /proc",
            ContainerSetupStage::Overlay => "mounting an overlay",
            ContainerSetupStage::Network => "creating a network namespace",
            ContainerSetupStage::Bridge => "creating a bridge",
            ContainerSetupStage::Veth => "creating a veth pair",
            ContainerSetupStage::Filter => "creating an nf_tables table",
            ContainerSetupStage::BridgeFilter => "creating an nf_tables table for bridges",
        }
    }
}

/// Returns a suggested fix for `errno` at `stage`, if one is known.
pub fn suggest_fix(
    stage: ContainerSetupStage,
    errno: i32,
    s: &HostUserNamespaceRestrictions,
) -> Option<String> {
    match (stage, errno) {
        (ContainerSetupStage::Clone, libc::ENOSPC | libc::EUSERS) => Some(namespace_limit_hint(s)),
        (ContainerSetupStage::Clone, libc::EINVAL | libc::ENOSYS) => {
            Some("use a kernel with user namespaces (CONFIG_USER_NS=y)".to_string())
        }
        // Only a security module returns this error.
        (ContainerSetupStage::Clone, libc::EACCES) if s.has_apparmor && !s.container => {
            Some(apparmor::install_command(&s.program))
        }
        (ContainerSetupStage::Clone, libc::EPERM | libc::EACCES) => clone_denied_hint(s),
        (
            ContainerSetupStage::Maps | ContainerSetupStage::Ids | ContainerSetupStage::Mount,
            libc::EPERM | libc::EACCES,
        ) => missing_capabilities_hint(stage, s),
        (ContainerSetupStage::Proc, libc::EPERM) if s.container => Some(
            "parts of /proc are masked by an outer container; start it with \
             `--security-opt systempaths=unconfined` (docker, podman) or `--privileged`"
                .to_string(),
        ),
        (ContainerSetupStage::Overlay, libc::ENODEV) => Some("sudo modprobe overlay".to_string()),
        (ContainerSetupStage::Overlay, libc::EPERM) if !s.root => Some(
            "use Linux 5.11 or later, which allows rootless overlayfs; on older kernels, vagga copies \
             files instead"
                .to_string(),
        ),
        (ContainerSetupStage::Network, libc::ENOSPC | libc::EUSERS) => Some(sysctl_command(
            "user.max_net_namespaces",
            RECOMMENDED_NAMESPACE_LIMIT,
        )),
        (ContainerSetupStage::Network, libc::EINVAL) => Some("use a kernel with CONFIG_NET_NS=y".to_string()),
        (ContainerSetupStage::Network, _) => clone_denied_hint(s),
        (
            ContainerSetupStage::Bridge
            | ContainerSetupStage::Veth
            | ContainerSetupStage::Filter
            | ContainerSetupStage::BridgeFilter,
            _,
        ) => Some(kernel_module_hint(stage)),
        _ => None,
    }
}

/// Returns a hint to load the kernel modules for `stage`. The kernel normally loads them automatically if
/// they are installed.
fn kernel_module_hint(stage: ContainerSetupStage) -> String {
    let (modules, option) = match stage {
        ContainerSetupStage::Bridge => ("bridge", "CONFIG_BRIDGE"),
        ContainerSetupStage::Veth => ("veth", "CONFIG_VETH"),
        ContainerSetupStage::BridgeFilter => ("nf_tables", "CONFIG_NF_TABLES_BRIDGE"),
        _ => (
            "nf_tables nft_chain_nat nft_nat nft_masq",
            "CONFIG_NF_TABLES, CONFIG_NFT_NAT and CONFIG_NFT_MASQ",
        ),
    };
    format!(
        "sudo modprobe -a {modules} (if a module is missing: on Ubuntu, sudo apt install \
         linux-modules-extra-$(uname -r); elsewhere, use a kernel with {option})"
    )
}

/// Returns a shell command that sets a sysctl both immediately and persistently.
pub fn sysctl_command(name: &str, value: impl std::fmt::Display) -> String {
    format!("echo {name}={value} | sudo tee /etc/sysctl.d/80-vagga.conf && sudo sysctl {name}={value}")
}

fn namespace_limit_hint(s: &HostUserNamespaceRestrictions) -> String {
    match s.max_user_namespaces {
        Some(max) if max >= i64::from(RECOMMENDED_NAMESPACE_LIMIT) => format!(
            "all {max} user namespaces allowed for this user are in use, or they are nested more than 32 \
             levels deep; stop some containers"
        ),
        _ => sysctl_command("user.max_user_namespaces", RECOMMENDED_NAMESPACE_LIMIT),
    }
}

/// Returns a hint for a host that denies the clone(2) call that creates a user namespace.
fn clone_denied_hint(s: &HostUserNamespaceRestrictions) -> Option<String> {
    if s.unprivileged_userns_clone == Some(0) && !s.privileged {
        return Some(sysctl_command("kernel.unprivileged_userns_clone", 1));
    }
    if s.apparmor_restrict.is_some_and(|v| v != 0) && !s.privileged {
        return Some(apparmor::install_command(&s.program));
    }
    if s.chroot {
        return Some(
            "user namespaces cannot be created in a chroot; leave it, or enter it with a tool that uses \
             pivot_root (systemd-nspawn, bwrap, unshare)"
                .to_string(),
        );
    }
    (s.container || s.seccomp).then(|| {
        "an outer container or sandbox forbids user namespaces; start it with `--security-opt seccomp=unconfined \
         --security-opt apparmor=unconfined` (docker, podman) or `--privileged`"
            .to_string()
    })
}

/// Returns a hint for a user namespace that was created but grants no capabilities.
fn missing_capabilities_hint(
    stage: ContainerSetupStage,
    s: &HostUserNamespaceRestrictions,
) -> Option<String> {
    if s.apparmor_restrict.is_some_and(|v| v != 0) && !s.privileged {
        return Some(apparmor::install_command(&s.program));
    }
    if stage == ContainerSetupStage::Maps && s.no_new_privs {
        return Some(
            "newuidmap and newgidmap have no effect, because no_new_privs is set for this process by an outer sandbox \
             or service manager (NoNewPrivileges=, setpriv --no-new-privs); remove that restriction"
                .to_string(),
        );
    }
    if stage == ContainerSetupStage::Maps && !s.root {
        return Some("sudo chmod u+s /usr/bin/newuidmap /usr/bin/newgidmap".to_string());
    }
    s.container.then(|| {
        "an outer container forbids mounts; start it with `--security-opt seccomp=unconfined --security-opt \
         apparmor=unconfined` (docker, podman) or `--privileged`"
            .to_string()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn default_restrictions() -> HostUserNamespaceRestrictions {
        HostUserNamespaceRestrictions {
            max_user_namespaces: Some(100_000),
            program: "/usr/bin/vagga".into(),
            ..HostUserNamespaceRestrictions::default()
        }
    }

    fn hint_text(stage: ContainerSetupStage, errno: i32, s: &HostUserNamespaceRestrictions) -> String {
        suggest_fix(stage, errno, s).unwrap_or_default()
    }

    #[test]
    fn hints_name_distribution_sysctls() {
        let mut s = default_restrictions();
        s.unprivileged_userns_clone = Some(0);
        let text = hint_text(ContainerSetupStage::Clone, libc::EPERM, &s);
        assert!(
            text.contains("sudo sysctl kernel.unprivileged_userns_clone=1"),
            "{text}"
        );
        s.privileged = true;
        assert_eq!(hint_text(ContainerSetupStage::Clone, libc::EPERM, &s), "");
        s.max_user_namespaces = Some(0);
        for errno in [libc::ENOSPC, libc::EUSERS] {
            let text = hint_text(ContainerSetupStage::Clone, errno, &s);
            assert!(
                text.contains("sudo sysctl user.max_user_namespaces=15000"),
                "{text}"
            );
        }
        s.max_user_namespaces = Some(96_000);
        assert!(hint_text(ContainerSetupStage::Clone, libc::ENOSPC, &s).contains("96000"));
    }

    #[test]
    fn apparmor_hint_applies_to_clone_and_later_stages() {
        let mut s = default_restrictions();
        s.apparmor_restrict = Some(1);
        for stage in [
            ContainerSetupStage::Clone,
            ContainerSetupStage::Maps,
            ContainerSetupStage::Mount,
        ] {
            let text = hint_text(stage, libc::EACCES, &s);
            assert!(
                text.contains("--apparmor-profile | sudo tee /etc/apparmor.d/vagga.usr.bin.vagga "),
                "{stage:?}: {text}"
            );
        }
        s.apparmor_restrict = Some(0);
        assert_eq!(hint_text(ContainerSetupStage::Mount, libc::EACCES, &s), "");
    }

    #[test]
    fn outer_sandboxes_are_recognised() {
        let mut s = default_restrictions();
        assert_eq!(hint_text(ContainerSetupStage::Clone, libc::EPERM, &s), "");
        s.container = true;
        assert!(hint_text(ContainerSetupStage::Clone, libc::EPERM, &s).contains("seccomp=unconfined"));
        assert!(hint_text(ContainerSetupStage::Proc, libc::EPERM, &s).contains("systempaths=unconfined"));
        s.chroot = true;
        assert!(hint_text(ContainerSetupStage::Clone, libc::EPERM, &s).contains("chroot"));
        s.no_new_privs = true;
        assert!(hint_text(ContainerSetupStage::Maps, libc::EPERM, &s).contains("no_new_privs"));
    }
}
