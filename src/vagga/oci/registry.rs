//! A read-only client for an image registry (OCI distribution specification 1.1).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::image::{Configuration, Document, Image, Manifest, Platform, ACCEPT};
use super::login::Login;
use super::name::{is_loopback, Name};
use super::{Descriptor, Digest, MAX_DOCUMENT};
use crate::sys::fs::Scratch;
use crate::vagga::failure::Failure;
use crate::vagga::fetch::{self, Client, Fallback, Proxies, Wanted};

/// System directories that contain one subdirectory of TLS certificates per registry.
const CERTIFICATES: [&str; 2] = ["/etc/containers/certs.d", "/etc/docker/certs.d"];

/// A client for one repository of an image registry.
pub struct Registry<'a> {
    /// The HTTP client. It answers authentication challenges, including during layer downloads.
    client: Client,
    name: &'a Name,
}

impl<'a> Registry<'a> {
    /// Creates a client without sending a request. If `proxies` is set, the proxy environment variables are
    /// honoured.
    pub fn new(proxies: bool, name: &'a Name) -> Registry<'a> {
        let client = client(proxies, name);
        let login = Login::new(client.clone(), name.clone());
        Registry {
            client: client.known_to(&name.base(), Arc::new(login)),
            name,
        }
    }

    /// Returns `true` if the host responds to HTTP requests but is not a registry.
    pub fn is_none(&self) -> bool {
        let answer = self
            .client
            .document(&format!("{}/v2/", self.name.base()), "*/*", MAX_DOCUMENT);
        answer.is_ok_and(|answer| match answer.status {
            200 => answer.body.trim_ascii_start().starts_with(b"<"),
            status => status == 404 || status == 405,
        })
    }

    /// Fetches the manifest for `platform` and its configuration, verifying their digests.
    ///
    /// The error is one line that names the image. It occurs if the image is missing or unavailable for the
    /// platform, if access is denied, or if a digest is wrong.
    pub fn resolve(&self, platform: &Platform) -> Result<(Manifest, Configuration), Failure> {
        let digest = self.name.digest.clone();
        let mut bytes = self.manifest(&self.name.reference(), digest.as_ref())?;
        // An index may refer to another index, but deeper nesting is very unlikely.
        for _ in 0..3 {
            match Document::parse(&bytes).map_err(|e| self.about(e))? {
                Document::Manifest(manifest) => {
                    let configuration = self.configuration(&manifest.config)?;
                    return Ok((manifest, configuration));
                }
                Document::Index(index) => {
                    let chosen = index.choose(platform).map_err(|e| self.about(e))?;
                    let digest = chosen.digest().map_err(|e| self.about(e))?;
                    bytes = self.manifest(&digest.to_string(), Some(&digest))?;
                }
            }
        }
        Err(self.about(Failure::new(
            "image indexes are nested too deeply; use the digest of the image for a single platform",
        )))
    }

    /// Downloads the layers that are missing from `cache`. Layers that are already cached are verified too.
    pub fn layers(
        &self,
        manifest: &Manifest,
        configuration: Configuration,
        cache: &Path,
        progress: fetch::OnProgress,
    ) -> Result<Image, Failure> {
        let mut wanted = Vec::new();
        for layer in &manifest.layers {
            let digest = layer.digest().map_err(|e| self.about(e))?;
            let target = blob_path(cache, &digest);
            drop_if_damaged(&target, &digest);
            wanted.push(Wanted {
                url: self.url("blobs", &digest.to_string()),
                sha256: Some(digest.hex().to_owned()),
                size: layer.size,
                target,
            });
        }
        let dir = cache.join("oci");
        let scratch = std::fs::create_dir_all(&dir)
            .and_then(|()| Scratch::new(&dir, "fetch"))
            .map_err(|e| Failure::new(format!("{}: {e}", dir.display())))?;
        fetch::fetch_all(&|| self.client.clone(), &wanted, scratch.path(), progress)
            .map_err(|e| Failure::new(e.0))?;
        let files = wanted
            .into_iter()
            .zip(&manifest.layers)
            .map(|(w, l)| Ok((w.target, Some(l.digest()?))))
            .collect::<Result<_, Failure>>()
            .map_err(|e| self.about(e))?;
        Image::new(configuration, files).map_err(|e| self.about(e))
    }

    fn manifest(&self, reference: &str, digest: Option<&Digest>) -> Result<Vec<u8>, Failure> {
        let url = self.url("manifests", reference);
        self.document(&url, ACCEPT, digest)
    }

    fn configuration(&self, descriptor: &Descriptor) -> Result<Configuration, Failure> {
        let digest = descriptor.digest().map_err(|e| self.about(e))?;
        let url = self.url("blobs", &digest.to_string());
        let bytes = self.document(&url, "*/*", Some(&digest))?;
        Configuration::parse(&bytes).map_err(|e| self.about(e))
    }

    /// Fetches a document and verifies it against `digest`, if one is given.
    fn document(&self, url: &str, accept: &str, digest: Option<&Digest>) -> Result<Vec<u8>, Failure> {
        let answer = self.client.document(url, accept, MAX_DOCUMENT);
        let answer = answer.map_err(|e| self.about(Failure::new(e.0)))?;
        match answer.status {
            200 => {}
            401 | 403 => return Err(self.refused()),
            404 => {
                return Err(Failure::new(format!(
                    "{}: not found in the registry ({url}); check the image name and tag",
                    self.name
                )))
            }
            429 => return Err(self.too_often()),
            status => {
                return Err(Failure::new(format!(
                    "cannot download the image manifest {url}: the server returned HTTP {status}; check \
                     the image name and the registry's status"
                )))
            }
        }
        if let Some(digest) = digest {
            digest.check(&Digest::of(&answer.body), url)?;
        }
        Ok(answer.body)
    }

    fn refused(&self) -> Failure {
        self.about(Failure::new("the registry denied access"))
            .with_hint(format!(
                "check the image name; if the image is private, log in with `skopeo login {0}` or `docker \
             login {0}` (vagga uses those credentials)",
                self.name.registry
            ))
    }

    fn too_often(&self) -> Failure {
        self.about(Failure::new("the registry's rate limit was exceeded (HTTP 429)"))
            .with_hint(format!(
                "try again later, or log in for a higher limit: `skopeo login {0}` or `docker login {0}`",
                self.name.registry
            ))
    }

    fn about(&self, e: Failure) -> Failure {
        e.about(self.name)
    }

    fn url(&self, kind: &str, reference: &str) -> String {
        format!(
            "{}/v2/{}/{kind}/{reference}",
            self.name.base(),
            self.name.repository
        )
    }
}

/// Builds an HTTP client that behaves like Docker and Podman. It bypasses the proxy for loopback registries
/// and uses the registry's certificates from containers-certs.d(5).
fn client(proxies: bool, name: &Name) -> Client {
    let local = is_loopback(&name.registry).then(|| name.registry.clone());
    let proxies = match proxies {
        true => Proxies::EnvironmentElse(Fallback {
            direct: local.into_iter().collect(),
            ..Fallback::default()
        }),
        false => Proxies::None,
    };
    let home = std::env::var_os("HOME").map(|home| Path::new(&home).join(".config/containers/certs.d"));
    let places = home.into_iter().chain(CERTIFICATES.map(PathBuf::from));
    let directories: Vec<PathBuf> = places.map(|place| place.join(&name.registry)).collect();
    Client::trusting(&proxies, &directories)
}

/// Returns the path of a blob in the cache.
fn blob_path(cache: &Path, digest: &Digest) -> PathBuf {
    cache.join("oci/sha256").join(digest.hex())
}

/// Removes a cached blob that does not match `digest`, so that other programs writing to the cache cannot
/// change an image's contents.
fn drop_if_damaged(path: &Path, digest: &Digest) {
    if path.exists() && Digest::of_file(path).ok().as_ref() != Some(digest) {
        log::warn!(
            "{}: the cached file is corrupt; downloading it again",
            path.display()
        );
        let _ = std::fs::remove_file(path);
    }
}
