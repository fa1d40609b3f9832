//! Installs the files that the Caddyfile refers to: the owner's certificates, and the directory of the request logs.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use common::lithos_config::sites::SiteConfig;
use rustc_serialize::hex::ToHex;
use sha1::{Digest, Sha1};
use verwalter_model::application::{own_certificate, request_log};
use zeroize::Zeroizing;

use crate::network::topology::NetworkTopology;
use crate::render::builtin_steps::BuiltinRenderSteps;

const CERTIFICATES_DIR: &str = "/etc/caddy/verwalter-certificates";
/// The owner of this directory is the user as which Caddy runs.
const CADDY_HOME: &str = "/var/lib/caddy";

/// The name changes with the certificate, so that a renewal changes the Caddyfile and reloads Caddy.
pub(super) fn certificate_path(site: &SiteConfig) -> Option<PathBuf> {
    let digest = Sha1::digest(site.certificate.as_ref()?).to_hex();
    Some(format!("{CERTIFICATES_DIR}/{digest}.pem").into())
}

fn sites(topology: &NetworkTopology) -> impl Iterator<Item = (&String, &SiteConfig)> {
    topology.networks().flat_map(|(_, _, network)| &network.sites)
}

/// Creates the directory of the request log, and closes it to other users. Caddy 2.6 has no setting for the mode of
/// a log, and Debian's build creates readable files.
pub(super) fn prepare_log_directory() -> Result<(), String> {
    let dir = Path::new(request_log::PROXY_LOG_DIR);
    // Caddy's package creates the directory, but /var/log may be a tmpfs.
    if fs::create_dir(dir).is_ok() {
        give_to_caddy(dir)?;
    }
    match fs::metadata(dir).map(|metadata| metadata.mode() & 0o7777) {
        Ok(mode) if mode & 0o007 != 0 => fs::set_permissions(dir, fs::Permissions::from_mode(mode & !0o007))
            .map_err(|e| {
                format!(
                    "cannot close {0} to other users: {e}; run `chmod o= {0}`",
                    dir.display()
                )
            }),
        // Caddy reports a missing directory.
        _ => Ok(()),
    }
}

pub(super) fn install(
    steps: &mut BuiltinRenderSteps<'_, '_>,
    topology: &NetworkTopology,
) -> Result<(), String> {
    if steps.is_dry_run() {
        return Ok(());
    }
    for (domain, site) in sites(topology) {
        let path = certificate_path(site).filter(|path| !path.exists());
        if let (Some(path), Some(chain), Some(key)) = (path, &site.certificate, &site.private_key) {
            let key = own_certificate::decrypt_key(domain, chain, key)
                .map_err(|problem| format!("Caddy keeps its configuration: sites: {domain}: {problem}"))?;
            fs::create_dir_all(CERTIFICATES_DIR).map_err(|e| {
                format!("cannot create {CERTIFICATES_DIR}: {e}; check free space and permissions")
            })?;
            steps.write_unlogged(&path, &Zeroizing::new(format!("{chain}\n{}\n", *key)), 0o600)?;
        }
        if let Some(path) = certificate_path(site) {
            give_to_caddy(&path)?;
        }
    }
    Ok(())
}

pub(super) fn remove_unused_certificates(steps: &mut BuiltinRenderSteps<'_, '_>, topology: &NetworkTopology) {
    let used = BTreeSet::from_iter(sites(topology).filter_map(|(_, site)| certificate_path(site)));
    steps.remove_other_files(CERTIFICATES_DIR, &used);
}

fn give_to_caddy(path: &Path) -> Result<(), String> {
    fs::metadata(CADDY_HOME)
        .and_then(|home| chown(path, Some(home.uid()), Some(home.gid())))
        .map_err(|e| {
            format!(
                "cannot give {} to the owner of {CADDY_HOME}: {e}; reinstall the package caddy",
                path.display()
            )
        })
}
