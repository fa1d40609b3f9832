//! A read-only client for an image registry (OCI distribution specification 1.1).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sys::fs::LockedTempDir;
use vagga_base::failure::VaggaError;
use vagga_base::fetch::{
    self, BatchFileDownloadRequest, DownloadClient, FallbackProxies, ProxySettingsSource,
};
use vagga_base::image_name::{OciDigest, OciPlatform, RegistryImageRef, is_loopback};

use super::image::{LocalOciImage, MANIFEST_ACCEPT_HEADER, OciImageConfig, OciManifest, OciManifestOrIndex};
use super::login::RegistryAuthenticator;
use super::{MAX_DOCUMENT_BYTES, OciDescriptor};

/// System directories that contain one subdirectory of TLS certificates per registry.
const CERTIFICATE_DIRS: [&str; 2] = ["/etc/containers/certs.d", "/etc/docker/certs.d"];

/// An image whose layers have not been downloaded.
pub struct RegistryImage {
    /// The digest of the document that the reference names, which is an index for a multi-platform image.
    pub digest: OciDigest,
    pub manifest: OciManifest,
    pub configuration: OciImageConfig,
}

/// A client for one repository of an image registry.
pub struct OciRegistryClient<'a> {
    /// The HTTP client. It answers authentication challenges, including during layer downloads.
    client: DownloadClient,
    name: &'a RegistryImageRef,
}

impl<'a> OciRegistryClient<'a> {
    /// Creates a client without sending a request. If `proxies` is set, the proxy environment variables are
    /// honoured.
    pub fn new(proxies: bool, name: &'a RegistryImageRef) -> OciRegistryClient<'a> {
        let client = client(proxies, name);
        let login = RegistryAuthenticator::new(client.clone(), name.clone());
        OciRegistryClient {
            client: client.with_authenticator(&name.base_url(), Arc::new(login)),
            name,
        }
    }

    /// Returns `true` if the registry's host name leads to an ordinary web server, which responds to HTTP
    /// requests but does not implement the registry API.
    pub fn is_plain_web_server(&self) -> bool {
        let response = self.client.get_buffered(
            &format!("{}/v2/", self.name.base_url()),
            "*/*",
            MAX_DOCUMENT_BYTES,
        );
        response.is_ok_and(|response| match response.status {
            200 => response.body.trim_ascii_start().starts_with(b"<"),
            status => status == 404 || status == 405,
        })
    }

    /// Returns `true` only if the registry reports that the image does not exist.
    pub fn lacks_image(&self) -> bool {
        let url = self.url("manifests", &self.name.reference());
        let response = self
            .client
            .get_buffered(&url, MANIFEST_ACCEPT_HEADER, MAX_DOCUMENT_BYTES);
        response.is_ok_and(|response| response.status == 404)
    }

    /// Fetches the manifest for `platform` and its configuration, verifying their digests.
    ///
    /// Fails if the image is missing or unavailable for the platform, if access is denied, or if a digest is
    /// wrong. The error is one line that names the image.
    pub fn resolve(&self, platform: &OciPlatform) -> Result<RegistryImage, VaggaError> {
        let mut bytes = self.manifest(&self.name.reference(), self.name.digest.as_ref())?;
        let digest = OciDigest::from_bytes(&bytes);
        // An index may refer to another index, but deeper nesting is very unlikely.
        for _ in 0..3 {
            match OciManifestOrIndex::parse(&bytes).map_err(|e| self.with_image_name(e))? {
                OciManifestOrIndex::Manifest(manifest) => {
                    let configuration = self.configuration(&manifest.config)?;
                    return Ok(RegistryImage {
                        digest,
                        manifest,
                        configuration,
                    });
                }
                OciManifestOrIndex::Index(index) => {
                    let chosen = index.choose(platform).map_err(|e| self.with_image_name(e))?;
                    let digest = chosen.digest().map_err(|e| self.with_image_name(e))?;
                    bytes = self.manifest(&digest.to_string(), Some(&digest))?;
                }
            }
        }
        Err(self.with_image_name(VaggaError::new(
            "the image has too many levels of multi-platform indexes; name the image for your platform by \
             its digest, as NAME@sha256:DIGEST",
        )))
    }

    /// Downloads the layers that are missing from `cache`. Layers that are already cached are verified too.
    pub fn fetch_layers(
        &self,
        manifest: &OciManifest,
        configuration: OciImageConfig,
        cache: &Path,
        progress: fetch::DownloadProgressCallback,
    ) -> Result<LocalOciImage, VaggaError> {
        let mut downloads = Vec::new();
        for layer in &manifest.layers {
            let digest = layer.digest().map_err(|e| self.with_image_name(e))?;
            let target = blob_path(cache, &digest);
            remove_if_corrupt(&target, &digest);
            downloads.push(BatchFileDownloadRequest {
                url: self.url("blobs", &digest.to_string()),
                sha256: Some(digest.hex().to_owned()),
                size: layer.size,
                target,
            });
        }
        let dir = cache.join("oci");
        let scratch = std::fs::create_dir_all(&dir)
            .and_then(|()| LockedTempDir::new(&dir, "fetch"))
            .map_err(|e| VaggaError::io("create a temporary directory in", &dir, &e))?;
        fetch::fetch_all(&|| self.client.clone(), &downloads, scratch.path(), progress)?;
        let files = downloads
            .into_iter()
            .zip(&manifest.layers)
            .map(|(w, l)| Ok((w.target, Some(l.digest()?))))
            .collect::<Result<_, VaggaError>>()
            .map_err(|e| self.with_image_name(e))?;
        LocalOciImage::new(configuration, files).map_err(|e| self.with_image_name(e))
    }

    fn manifest(&self, reference: &str, digest: Option<&OciDigest>) -> Result<Vec<u8>, VaggaError> {
        let url = self.url("manifests", reference);
        self.document(&url, MANIFEST_ACCEPT_HEADER, digest)
    }

    fn configuration(&self, descriptor: &OciDescriptor) -> Result<OciImageConfig, VaggaError> {
        let digest = descriptor.digest().map_err(|e| self.with_image_name(e))?;
        let url = self.url("blobs", &digest.to_string());
        let bytes = self.document(&url, "*/*", Some(&digest))?;
        OciImageConfig::parse(&bytes).map_err(|e| self.with_image_name(e))
    }

    /// Fetches a manifest, index or image configuration from `url`, and verifies it against `digest` if one
    /// is given.
    fn document(&self, url: &str, accept: &str, digest: Option<&OciDigest>) -> Result<Vec<u8>, VaggaError> {
        let response = self.client.get_buffered(url, accept, MAX_DOCUMENT_BYTES);
        let response = response.map_err(VaggaError::from)?;
        match response.status {
            200 => {}
            401 | 403 => return Err(self.access_denied_error()),
            404 => {
                return Err(VaggaError::new(format!(
                    "image {}{} was not found in the registry; check the image name and tag",
                    self.name,
                    self.name
                        .digest
                        .as_ref()
                        .map(|digest| format!("@{digest}"))
                        .unwrap_or_default()
                )));
            }
            429 => return Err(self.rate_limit_error()),
            status => {
                return Err(VaggaError::new(format!(
                    "cannot download the image manifest {url}: the server returned HTTP {status}; check \
                     the image name and the registry's status"
                )));
            }
        }
        if let Some(digest) = digest {
            digest.check(&OciDigest::from_bytes(&response.body), url)?;
        }
        Ok(response.body)
    }

    fn access_denied_error(&self) -> VaggaError {
        self.with_image_name(VaggaError::new("the registry denied access"))
            .with_hint(format!(
                "check the image name; if the image is private, log in with `skopeo login {0}` or `docker \
             login {0}` (vagga uses those credentials)",
                self.name.registry
            ))
    }

    fn rate_limit_error(&self) -> VaggaError {
        self.with_image_name(VaggaError::new(
            "the registry's rate limit was exceeded (HTTP 429)",
        ))
        .with_hint(format!(
            "try again later, or log in for a higher limit: `skopeo login {0}` or `docker login {0}`",
            self.name.registry
        ))
    }

    fn with_image_name(&self, e: VaggaError) -> VaggaError {
        e.with_context(self.name)
    }

    fn url(&self, kind: &str, reference: &str) -> String {
        format!(
            "{}/v2/{}/{kind}/{reference}",
            self.name.base_url(),
            self.name.repository
        )
    }
}

/// Builds an HTTP client that behaves like Docker and Podman. It bypasses the proxy for loopback registries
/// and uses the registry's certificates from containers-certs.d(5).
fn client(proxies: bool, name: &RegistryImageRef) -> DownloadClient {
    let local = is_loopback(&name.registry).then(|| name.registry.clone());
    let proxies = if proxies {
        ProxySettingsSource::EnvironmentWithFallback(FallbackProxies {
            direct: local.into_iter().collect(),
            ..FallbackProxies::default()
        })
    } else {
        ProxySettingsSource::None
    };
    let home = std::env::var_os("HOME").map(|home| Path::new(&home).join(".config/containers/certs.d"));
    let cert_roots = home.into_iter().chain(CERTIFICATE_DIRS.map(PathBuf::from));
    let directories: Vec<PathBuf> = cert_roots.map(|root| root.join(&name.registry)).collect();
    DownloadClient::with_extra_certificates(&proxies, &directories)
}

/// Returns the path of a blob in the cache.
fn blob_path(cache: &Path, digest: &OciDigest) -> PathBuf {
    cache.join("oci/sha256").join(digest.hex())
}

/// Removes a cached blob that does not match `digest`, so that other programs writing to the cache cannot
/// change an image's contents.
fn remove_if_corrupt(path: &Path, digest: &OciDigest) {
    if path.exists() && OciDigest::from_file(path).ok().as_ref() != Some(digest) {
        log::warn!(
            "{}: the cached file is corrupt; downloading it again (no action is needed)",
            path.display()
        );
        let _ = std::fs::remove_file(path);
    }
}
