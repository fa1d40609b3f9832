//! Contents of the apt and dpkg configuration files that vagga writes, either permanently into an image or
//! only for the duration of a build.

use blake2::Blake2b512;
use vagga_base::fetch::{FallbackProxies, digest};

use super::mirror::AptDistroFamily;

/// A `policy-rc.d` script that prevents services from starting during a build. `invoke-rc.d` and
/// `deb-systemd-invoke` run it and treat exit code 101 as a denial. See policy-rc.d(8).
pub const POLICY_RC_D: &str =
    "#!/bin/sh\n# made by vagga: no services start while a container is built\nexit 101\n";

/// Contents of `/etc/dpkg/dpkg.cfg.d/02apt-speedup`. Unsafe I/O is acceptable because an interrupted build is
/// discarded.
pub const DPKG_SPEEDUP: &str = "force-unsafe-io\n";

/// Contents of `/etc/apt/apt.conf.d/01norecommend`.
pub const NO_RECOMMENDS: &str = "APT::Install-Recommends \"0\";\nAPT::Install-Suggests \"0\";\n";

/// A shell command that stops the `makedev` package (Ubuntu 14.04 and 16.04) from creating device nodes,
/// which is not permitted in a container.
///
/// The command creates the marker node `/dev/.devfsd`, because `makedev` leaves `/dev` alone if that node
/// exists. The marker has the device number 0:0. Unprivileged users may create such a node since Linux 5.8.
pub const DISABLE_MAKEDEV_COMMAND: &str = "[ -e /dev/.devfsd ] || mknod /dev/.devfsd c 0 0 2>/dev/null || :";

/// Path of the build-time apt configuration, which is on an in-memory filesystem.
pub const BUILD_CONF_PATH: &str = "/run/vagga/apt.conf";

/// Path at which build commands can read the host's CA certificates.
const CA_BUNDLE: &str = "/run/vagga/ca-certificates.crt";

/// Generates the build-time apt configuration that `APT_CONFIG` points to.
///
/// `has_host_certificates` indicates that the host's CA bundle is available. `proxies` come from the host's
/// apt configuration, and exclude any proxy that an environment variable overrides.
pub fn build_conf(has_host_certificates: bool, skip_locking: bool, proxies: &FallbackProxies) -> String {
    let mut text = String::from(
        "APT::Sandbox::User \"root\";\n\
         APT::Get::Assume-Yes \"true\";\n\
         APT::Keep-Downloaded-Packages \"true\";\n\
         Binary::apt-get::APT::Keep-Downloaded-Packages \"true\";\n\
         Acquire::Retries \"3\";\n\
         Acquire::Languages \"none\";\n\
         Dir::Cache::pkgcache \"\";\n\
         Dir::Cache::srcpkgcache \"\";\n\
         Dpkg::Use-Pty \"0\";\n\
         Dpkg::Options { \"--force-confold\"; };\n",
    );
    text.push_str(&format!(
        "DPkg::Pre-Invoke {{ \"{DISABLE_MAKEDEV_COMMAND}\"; }};\n"
    ));
    if has_host_certificates {
        text.push_str(&format!("Acquire::https::CaInfo \"{CA_BUNDLE}\";\n"));
    }
    if skip_locking {
        text.push_str("Debug::NoLocking \"true\";\n");
    }
    for (scheme, proxy) in [("http", &proxies.http), ("https", &proxies.https)] {
        if let Some(proxy) = proxy {
            text.push_str(&format!("Acquire::{scheme}::Proxy \"{proxy}\";\n"));
        }
        for host in &proxies.direct {
            text.push_str(&format!("Acquire::{scheme}::Proxy::{host} \"DIRECT\";\n"));
        }
    }
    text
}

/// Returns the path of the distribution's archive keyring inside the image.
pub fn keyring_in_image(family: AptDistroFamily) -> &'static str {
    match family {
        AptDistroFamily::Debian => "/usr/share/keyrings/debian-archive-keyring.gpg",
        AptDistroFamily::Ubuntu => "/usr/share/keyrings/ubuntu-archive-keyring.gpg",
    }
}

/// Returns the name of the apt sources file that a `!UbuntuRepo` build step writes, in the form `<8 hex
/// digits>-<suite>.list`. The digits are a hash of `url`, `suite` and `components`.
pub fn repo_file_name(url: Option<&str>, suite: &str, components: &[String]) -> String {
    let mut fields = Vec::new();
    if let Some(url) = url {
        fields.extend(["url", url]);
    }
    fields.extend(["suite", suite, "components"]);
    fields.extend(components.iter().map(String::as_str));
    let hex = digest::hash_strings::<Blake2b512>(fields);
    let suite: String = suite.chars().map(|c| if c == '/' { '_' } else { c }).collect();
    format!("{}-{suite}.list", hex.get(..8).unwrap_or_default())
}

/// Returns the package name in a request such as `bc=1.06-1`, `libc6:i386` or `tool/backports`, without the
/// version and suite.
pub fn bare_name(request: &str) -> &str {
    let end = request.find(['=', '/', '<', '>', '~']).unwrap_or(request.len());
    request.get(..end).unwrap_or(request).trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(list: &[&str]) -> Vec<String> {
        list.iter().map(ToString::to_string).collect()
    }

    /// The expected file names are those that the original vagga implementation generates.
    #[test]
    fn repo_file_names_match_original_vagga() {
        let name = repo_file_name(
            Some("http://example.org/deb"),
            "noble",
            &strings(&["main", "extra"]),
        );
        assert_eq!(name, "4cdd20f7-noble.list");
        assert_eq!(
            repo_file_name(None, "noble", &strings(&["universe"])),
            "78123245-noble.list"
        );
    }

    #[test]
    fn bare_name_strips_version_and_suite() {
        assert_eq!(bare_name("bc=1.06-1"), "bc");
        assert_eq!(bare_name("bc/trixie-backports"), "bc");
        assert_eq!(bare_name("g++:amd64"), "g++:amd64");
    }
}
