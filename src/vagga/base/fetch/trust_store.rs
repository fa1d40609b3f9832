//! Loads the CA certificates that the host trusts.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{env, fs};

use ureq::tls::{Certificate, PemItem, parse_pem};

/// Locations of the CA bundle on various distributions, most common first.
const CA_BUNDLE_PATHS: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/usr/share/ssl/certs/ca-bundle.crt",
];

/// Returns the path of the host's PEM CA bundle: `SSL_CERT_FILE`, or else the first standard location that
/// exists. As in OpenSSL's tools, an unusable `SSL_CERT_FILE` is ignored.
pub fn ca_bundle() -> Option<PathBuf> {
    ca_bundle_with_metadata().map(|(path, _)| path)
}

/// Returns the path and file metadata of the host's CA bundle.
pub fn ca_bundle_with_metadata() -> Option<(PathBuf, fs::Metadata)> {
    let from_env = env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut all = from_env
        .into_iter()
        .chain(CA_BUNDLE_PATHS.iter().map(PathBuf::from));
    all.find_map(|path| {
        let file = fs::metadata(&path)
            .ok()
            .filter(|file| file.is_file() && file.len() > 0)?;
        path.is_absolute().then_some((path, file))
    })
}

/// Loads the trusted certificates as OpenSSL does: from the CA bundle and from every file in the
/// `SSL_CERT_DIR` directories.
///
/// Unreadable files and PEM items other than certificates are skipped. If the result is empty, HTTPS cannot
/// work.
pub fn certificates() -> Vec<Certificate<'static>> {
    let listed = env::var_os("SSL_CERT_DIR").unwrap_or_default();
    let bundle = ca_bundle().map(|bundle| read(&bundle));
    bundle
        .into_iter()
        .flatten()
        .chain(load_directories(&listed))
        .collect()
}

/// Loads the certificates from the `*.crt` files in `dir`. Client certificates use a different extension and
/// are skipped.
pub fn load_crt_files(dir: &Path) -> Vec<Certificate<'static>> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .filter(|path| path.extension() == Some(OsStr::new("crt")))
        .flat_map(|path| read(&path))
        .collect()
}

/// Loads the certificates from all files in a colon-separated list of directories.
fn load_directories(list: &OsStr) -> impl Iterator<Item = Certificate<'static>> + '_ {
    let dirs = env::split_paths(list).filter_map(|dir| fs::read_dir(dir).ok());
    dirs.flatten().flatten().flat_map(|entry| read(&entry.path()))
}

fn read(path: &Path) -> Vec<Certificate<'static>> {
    let Ok(pem) = fs::read(path) else {
        return Vec::new();
    };
    parse_pem(&pem)
        .filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_certificates_from_multiple_directories() {
        let dir = env::temp_dir().join(format!("vagga-trust-{}", std::process::id()));
        let dirs = ["a", "b"].map(|name| dir.join(name));
        for dir in &dirs {
            fs::create_dir_all(dir).unwrap();
            let text = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
            fs::write(dir.join("one.pem"), text).unwrap();
            fs::write(dir.join("README"), "nothing").unwrap();
        }
        let list = env::join_paths(dirs.iter().chain([&dir.join("missing")])).unwrap();
        assert_eq!(load_directories(&list).count(), 2);
        assert_eq!(load_directories(OsStr::new("")).count(), 0);
        fs::copy(dir.join("a/one.pem"), dir.join("a/ca.crt")).unwrap();
        assert_eq!(load_crt_files(&dir.join("a")).len(), 1);
        fs::remove_dir_all(&dir).unwrap();
    }
}
