//! Installs the signing keys of third-party repositories into the image's `trusted.gpg.d`, without the
//! obsolete `apt-key`. Keys come from a key server, a PPA's metadata or a project file.

use std::fs;
use std::path::{Path, PathBuf};

use sys::fs::{LockedTempDir, replace};
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::{DownloadClient, ProxySettingsSource};
use vagga_base::signature::armor;

use super::system::AptPackageManager;
use super::{bootstrap, fingerprint};
use crate::images::build::builder::ImageBuilder;

/// The default OpenPGP key server. This value appears in the documentation.
const DEFAULT_KEY_SERVER: &str = "hkps://keyserver.ubuntu.com:443";
/// Base URL of the Launchpad API, which reports the signing key of each PPA.
const LAUNCHPAD_API_URL: &str = "https://api.launchpad.net/devel";
/// Base URL of the PPA repositories.
const PPA_BASE_URL: &str = "https://ppa.launchpadcontent.net";
/// Maximum size of a response from a key server or Launchpad.
const MAX_RESPONSE_BYTES: u64 = 4 << 20;

/// Implements the `!AptTrust` build step, which makes apt trust `keys`. Each key is a key ID, a fingerprint,
/// or the path of a project file. A value that contains `/` is treated as a path.
pub fn trust(
    b: &mut ImageBuilder,
    system: &AptPackageManager,
    server: Option<&str>,
    keys: &[String],
) -> Result<(), VaggaError> {
    for key in keys {
        if key.contains('/') {
            let bytes = b.project.read(Path::new(key))?;
            let name = Path::new(key)
                .file_stem()
                .map_or("key".into(), |n| n.to_string_lossy().into_owned());
            install(b, system, &name, &bytes)?;
            continue;
        }
        let id = check_id(b, key)?;
        let bytes = fetch_from_key_server(b, server.unwrap_or(DEFAULT_KEY_SERVER), &id)?;
        install(b, system, &id, &bytes)?;
    }
    Ok(())
}

/// Implements `!UbuntuPPA`, which adds the PPA's repository and the signing key that Launchpad reports for
/// it.
pub fn add_ppa(b: &mut ImageBuilder, system: &mut AptPackageManager, ppa: &str) -> Result<(), VaggaError> {
    let invalid_name =
        || VaggaError::new(format!("invalid PPA name {ppa:?}")).with_hint("use !UbuntuPPA owner/name");
    let (owner, name) = ppa.split_once('/').ok_or_else(invalid_name)?;
    let is_valid_name =
        |s: &str| !s.is_empty() && s.chars().all(|c| c.is_ascii_alphanumeric() || "-+.".contains(c));
    if !is_valid_name(owner) || !is_valid_name(name) {
        return Err(invalid_name());
    }
    let metadata_url = format!("{LAUNCHPAD_API_URL}/~{owner}/+archive/ubuntu/{name}");
    let response = download(b, &metadata_url)
        .map_err(|e| e.with_hint("check that the PPA exists and that Launchpad is reachable"))?;
    let key = signing_key(&response).ok_or_else(|| {
        VaggaError::new(format!(
            "{metadata_url} lists no signing key for PPA {ppa:?}, so its packages cannot be verified; check that \
             the PPA has published packages"
        ))
    })?;
    let bytes = fetch_from_key_server(b, DEFAULT_KEY_SERVER, &key)?;
    install(b, system, &key, &bytes)?;
    system.add_source(
        b,
        Some(&format!("{PPA_BASE_URL}/{owner}/{name}/ubuntu")),
        None,
        &["main".to_string()],
        false,
    )
}

fn signing_key(response: &[u8]) -> Option<String> {
    let value: serde_json::Value = serde_json::from_slice(response).ok()?;
    let key = value.get("signing_key_fingerprint")?.as_str()?;
    (key.len() >= 40 && key.bytes().all(|b| b.is_ascii_hexdigit())).then(|| key.to_string())
}

/// Validates a key ID or fingerprint and returns it in uppercase. Warns about short IDs, which are easy to
/// forge.
fn check_id(b: &mut ImageBuilder, key: &str) -> Result<String, VaggaError> {
    let id = fingerprint::normalize(key);
    let hex = id.bytes().all(|c| c.is_ascii_hexdigit());
    match id.len() {
        16 | 40 | 64 if hex => Ok(id),
        8 if hex => {
            b.progress.warn(&format!(
                "short key IDs such as {id} can be forged; use the full fingerprint"
            ));
            Ok(id)
        }
        _ => Err(VaggaError::new(format!("invalid key {key:?}")).with_hint(
            "use a fingerprint (40 hex digits), or a path to a key file that contains a slash, such as \
                 ./key.asc",
        )),
    }
}

/// Downloads a key from a key server and checks that its fingerprint matches `id`. Uses the cached key if the
/// download fails.
fn fetch_from_key_server(b: &mut ImageBuilder, server: &str, id: &str) -> Result<Vec<u8>, VaggaError> {
    let url = format!(
        "{}/pks/lookup?op=get&options=mr&search=0x{id}",
        server_url(server)
    );
    let cached_path = keys_dir(b)?.join(format!("{id}.asc"));
    let armored = match download(b, &url) {
        Ok(bytes) => bytes,
        Err(e) => match fs::read(&cached_path) {
            Ok(bytes) => {
                b.progress.warn(&format!(
                    "{e}; using the cached key, so no action is needed unless the key has changed"
                ));
                bytes
            }
            Err(_) => {
                return Err(e.with_hint(
                    "check that the key server is reachable, or put the key file in the project and use \
                     its path",
                ));
            }
        },
    };
    let received = armor::dearmor(&armored)
        .map(|binary| fingerprint::fingerprints(&binary))
        .unwrap_or_default();
    if !fingerprint::matches(&received, id) {
        return Err(VaggaError::new(format!(
            "key server {server} did not return key {id} (it returned {}); check the fingerprint, or put \
             the key file in the project and use its path",
            summary(&received)
        )));
    }
    replace(&cached_path, &armored, 0o644).with_path("write", &cached_path)?;
    Ok(armored)
}

fn summary(fingerprints: &[String]) -> String {
    match fingerprints {
        [] => "no key".to_string(),
        some => some.join(", "),
    }
}

fn keys_dir(b: &ImageBuilder) -> Result<PathBuf, VaggaError> {
    b.cache_dir(Path::new("debian/keys"))
}

/// Converts a key server address to an HTTP URL. `hkps:` is HTTPS, and `hkp:` is HTTP with the default port
/// 11371. See draft-gallagher-openpgp-hkp.
fn server_url(server: &str) -> String {
    let server = server.trim_end_matches('/');
    match server.split_once("://") {
        Some(("hkps", host)) => format!("https://{host}"),
        Some(("hkp", host)) if host.contains(':') => format!("http://{host}"),
        Some(("hkp", host)) => format!("http://{host}:11371"),
        Some(_) => server.to_string(),
        None => format!("https://{server}"),
    }
}

fn download(b: &ImageBuilder, url: &str) -> Result<Vec<u8>, VaggaError> {
    let proxies = ProxySettingsSource::from_setting(b.project.settings.proxy_env_vars);
    let dir = keys_dir(b)?;
    let scratch = LockedTempDir::new(&dir, "answer").with_path("create a temporary directory in", &dir)?;
    let part = scratch.path().join("key");
    DownloadClient::new(&proxies)
        .download(url, &part, false, Some(MAX_RESPONSE_BYTES), &mut |_, _| {})
        .map_err(|e| VaggaError::new(e.to_string()))
        .and_then(|_| fs::read(&part).with_path("read", &part))
}

/// Writes a key to `trusted.gpg.d`, which apt uses for sources without `signed-by`.
fn install(
    b: &mut ImageBuilder,
    system: &AptPackageManager,
    name: &str,
    bytes: &[u8],
) -> Result<(), VaggaError> {
    let name: String = name
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() || c == '-' {
                c
            } else {
                '_'
            }
        })
        .collect();
    let name = format!("vagga-{name}");
    bootstrap::write_key(b, &system.release, bootstrap::TRUSTED_KEYS_DIR, &name, bytes).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_key_server_addresses_to_urls() {
        assert_eq!(server_url(DEFAULT_KEY_SERVER), "https://keyserver.ubuntu.com:443");
        assert_eq!(server_url("hkp://k"), "http://k:11371");
        assert_eq!(server_url("hkp://k:80/"), "http://k:80");
        assert_eq!(server_url("http://127.0.0.1:8000"), "http://127.0.0.1:8000");
        assert_eq!(server_url("k.example.org"), "https://k.example.org");
    }

    #[test]
    fn parses_signing_key_from_launchpad_response() {
        let key = "A".repeat(40);
        assert_eq!(
            signing_key(format!("{{\"signing_key_fingerprint\": \"{key}\"}}").as_bytes()),
            Some(key)
        );
        assert_eq!(signing_key(b"{\"signing_key_fingerprint\": \"../x\"}"), None);
        assert_eq!(signing_key(b"[]"), None);
    }
}
