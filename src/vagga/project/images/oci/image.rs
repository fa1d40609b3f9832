//! Data types for manifests, indexes and configurations, as defined by the OCI image specification and
//! Docker's older formats.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};
use vagga_base::failure::VaggaError;
use vagga_base::image_name::{OciDigest, OciPlatform};

use super::MAX_LAYERS;
use crate::dockerfile::health_check::ImageHealthCheck;
use crate::storage::ImageStartupConfig;

/// The `Accept` header for manifest requests: the media types of image manifests and image indexes.
pub const MANIFEST_ACCEPT_HEADER: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json";

/// Annotation that holds the tag of an image in an OCI image layout.
pub const REF_NAME_ANNOTATION: &str = "org.opencontainers.image.ref.name";

/// Annotation that `docker save` adds with the image's full name.
pub const FULL_NAME_ANNOTATION: &str = "io.containerd.image.name";

/// A reference to a blob by digest, size and media type.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OciDescriptor {
    #[serde(default)]
    pub media_type: String,
    /// The blob's digest, as `sha256:HEX`.
    pub digest: String,
    /// The blob's size in bytes.
    pub size: u64,
    /// Arbitrary metadata, such as the image's name or tag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// The platform that the image runs on. Set only if this descriptor is an entry of an OCI image index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<OciPlatform>,
}

impl OciDescriptor {
    /// Parses the digest. It must be validated because it becomes part of a file path.
    pub fn digest(&self) -> Result<OciDigest, VaggaError> {
        OciDigest::parse(&self.digest)
    }
}

/// A list of image manifests, distinguished by platform or by tag.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OciImageIndex {
    /// The schema version, which is always 2.
    #[serde(default)]
    pub schema_version: u32,
    /// The manifests of the listed images.
    pub manifests: Vec<OciDescriptor>,
}

impl OciImageIndex {
    /// Returns the manifest for `platform`.
    pub fn choose(&self, platform: &OciPlatform) -> Result<&OciDescriptor, VaggaError> {
        choose(&self.manifests.iter().collect::<Vec<_>>(), platform)
    }
}

/// Returns the manifest for `platform`, or else a manifest that specifies no platform.
pub fn choose<'m>(
    manifests: &[&'m OciDescriptor],
    platform: &OciPlatform,
) -> Result<&'m OciDescriptor, VaggaError> {
    // Prefer the lowest x86-64 level, which every CPU can run.
    let level = |p: &OciPlatform| p.variant.clone().filter(|_| p.architecture == "amd64");
    let exact = manifests
        .iter()
        .filter(|m| m.platform.as_ref().is_some_and(|p| platform.accepts(p)))
        .min_by_key(|m| m.platform.as_ref().and_then(level));
    let without_platform = || manifests.iter().find(|m| m.platform.is_none());
    exact.or_else(without_platform).copied().ok_or_else(|| {
        let offered: Vec<String> = manifests
            .iter()
            .filter_map(|m| Some(m.platform.as_ref()?.to_string()))
            .filter(|p| !p.starts_with("unknown"))
            .collect();
        VaggaError::new(format!(
            "the image is not available for {platform}; available platforms: {}; choose one with \
             `!FromImage {{ image: NAME, platform: linux/ARCHITECTURE }}`, or use another image",
            offered.join(", ")
        ))
    })
}

/// The manifest of a single image.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OciManifest {
    /// The schema version, which is always 2.
    #[serde(default)]
    pub schema_version: u32,
    /// The media type, normally `application/vnd.oci.image.manifest.v1+json`.
    #[serde(default)]
    pub media_type: String,
    /// The image's configuration blob.
    pub config: OciDescriptor,
    /// The image's layers, lowest first.
    pub layers: Vec<OciDescriptor>,
}

/// A JSON document from a registry or an OCI image layout: an image manifest, or an index that refers to
/// manifests.
pub enum OciManifestOrIndex {
    Index(OciImageIndex),
    Manifest(OciManifest),
}

impl OciManifestOrIndex {
    /// Parses a manifest or an index. Fails for any other JSON, including the schema version 1 manifests from
    /// before 2016.
    pub fn parse(bytes: &[u8]) -> Result<OciManifestOrIndex, VaggaError> {
        #[derive(Deserialize)]
        struct OciManifestKindFields {
            manifests: Option<serde_json::Value>,
            config: Option<serde_json::Value>,
        }
        let invalid = |e: serde_json::Error| {
            VaggaError::new(format!(
                "cannot parse the image manifest: {e}; the image is corrupt or is not an OCI or Docker \
             image"
            ))
        };
        let probe: OciManifestKindFields = serde_json::from_slice(bytes).map_err(invalid)?;
        match (probe.manifests, probe.config) {
            (Some(_), _) => serde_json::from_slice(bytes)
                .map(OciManifestOrIndex::Index)
                .map_err(invalid),
            (None, Some(_)) => {
                let manifest: OciManifest = serde_json::from_slice(bytes).map_err(invalid)?;
                if manifest.layers.len() > MAX_LAYERS {
                    return Err(VaggaError::new(format!(
                        "the image has more than {MAX_LAYERS} layers, which is the limit; \
                             flatten it into fewer layers"
                    )));
                }
                Ok(OciManifestOrIndex::Manifest(manifest))
            }
            (None, None) => Err(VaggaError::new(
                "the image manifest has an unsupported format, probably Docker's obsolete schema version 1; \
                 use a newer tag, or push the image again with a current Docker",
            )),
        }
    }
}

/// An image's configuration blob: its platform, runtime settings and layer digests.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize)]
pub struct OciImageConfig {
    /// The CPU architecture, such as `amd64`.
    #[serde(default)]
    pub architecture: String,
    /// The operating system, such as `linux`.
    #[serde(default)]
    pub os: String,
    /// Default settings for running a container from the image.
    #[serde(default, deserialize_with = "or_empty")]
    pub config: OciRuntimeDefaults,
    /// The digests of the uncompressed layers.
    #[serde(default)]
    pub rootfs: OciRootFs,
    /// The time of the build, in the format of RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
}

/// An image's default settings for running a container. Docker also accepts their names in lower case.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct OciRuntimeDefaults {
    /// Environment variables, as `NAME=VALUE`.
    #[serde(alias = "env", deserialize_with = "or_empty")]
    pub env: Vec<String>,
    /// The program and its leading arguments.
    #[serde(
        alias = "entrypoint",
        deserialize_with = "or_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub entrypoint: Vec<String>,
    /// Default arguments, appended to `entrypoint`.
    #[serde(
        alias = "cmd",
        deserialize_with = "or_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub cmd: Vec<String>,
    /// The initial working directory.
    #[serde(
        alias = "workingDir",
        alias = "workingdir",
        deserialize_with = "or_empty",
        skip_serializing_if = "String::is_empty"
    )]
    pub working_dir: String,
    /// The user to run as.
    #[serde(
        alias = "user",
        deserialize_with = "or_empty",
        skip_serializing_if = "String::is_empty"
    )]
    pub user: String,
    /// `ONBUILD` instructions for Dockerfiles that use this image as their base.
    #[serde(
        alias = "onBuild",
        alias = "onbuild",
        deserialize_with = "or_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub on_build: Vec<String>,
    /// Mount points declared with `VOLUME`. The values are empty objects.
    #[serde(
        alias = "volumes",
        deserialize_with = "or_empty",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub volumes: BTreeMap<String, serde_json::Value>,
    /// Ports declared with `EXPOSE`, such as `80/tcp`. The values are empty objects.
    #[serde(
        alias = "exposedPorts",
        alias = "exposedports",
        deserialize_with = "or_empty",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub exposed_ports: BTreeMap<String, serde_json::Value>,
    #[serde(alias = "healthcheck", skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<ImageHealthCheck>,
    #[serde(
        alias = "stopSignal",
        alias = "stopsignal",
        skip_serializing_if = "Option::is_none"
    )]
    pub stop_signal: Option<String>,
    #[serde(
        alias = "shell",
        deserialize_with = "or_empty",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub shell: Vec<String>,
}

impl OciRuntimeDefaults {
    /// Converts the settings of a vagga image for export.
    pub fn new(startup: ImageStartupConfig, environ: &BTreeMap<String, String>) -> OciRuntimeDefaults {
        let volume = |path: &PathBuf| (path.display().to_string(), serde_json::json!({}));
        let port = |port: &u16| (format!("{port}/tcp"), serde_json::json!({}));
        OciRuntimeDefaults {
            env: environ.iter().map(|(k, v)| format!("{k}={v}")).collect(),
            entrypoint: startup.entrypoint,
            cmd: startup.command,
            working_dir: startup.work_dir,
            user: startup.user,
            on_build: Vec::new(),
            volumes: startup.volumes.iter().map(volume).collect(),
            exposed_ports: startup.exposed_ports.iter().map(port).collect(),
            healthcheck: startup.healthcheck,
            stop_signal: startup.stop_signal,
            shell: startup.shell,
        }
    }

    /// Returns the settings that vagga stores with an image.
    pub fn into_startup(self) -> ImageStartupConfig {
        let mut startup = ImageStartupConfig {
            entrypoint: self.entrypoint,
            command: self.cmd,
            work_dir: self.working_dir,
            user: self.user,
            healthcheck: self.healthcheck,
            stop_signal: self.stop_signal.filter(|signal| !signal.is_empty()),
            shell: self.shell,
            ..ImageStartupConfig::default()
        };
        self.volumes.keys().for_each(|path| startup.add_volume(path));
        self.exposed_ports
            .keys()
            .for_each(|ports| startup.add_exposed_ports(ports));
        startup
    }
}

/// Deserializes a value that some tools write as `null` when it is empty.
fn or_empty<'de, D: serde::Deserializer<'de>, T: serde::Deserialize<'de> + Default>(
    d: D,
) -> Result<T, D::Error> {
    serde::Deserialize::deserialize(d).map(Option::unwrap_or_default)
}

/// The layers of an image, identified by the digests of their uncompressed tar streams.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, Serialize)]
pub struct OciRootFs {
    /// The root file system type, which is always `layers`.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// Digests of the uncompressed layers, lowest first.
    #[serde(default)]
    pub diff_ids: Vec<String>,
}

impl OciImageConfig {
    /// Parses an image configuration from JSON.
    pub fn parse(bytes: &[u8]) -> Result<OciImageConfig, VaggaError> {
        serde_json::from_slice(bytes).map_err(|e| {
            VaggaError::new(format!(
                "cannot parse the image configuration: {e}; the image is corrupt or is not an OCI \
                 or Docker image"
            ))
        })
    }

    /// Returns the image's environment variables as a map. Entries without `=` are skipped.
    pub fn environ(&self) -> BTreeMap<String, String> {
        let pairs = self.config.env.iter().filter_map(|e| e.split_once('='));
        pairs.map(|(k, v)| (k.to_string(), v.to_string())).collect()
    }
}

/// An image layer that is stored in a local file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OciLayerFile {
    /// Path of the tar archive, which may be compressed.
    pub path: PathBuf,
    /// Digest of the file as stored. `None` for `docker save` archives, which refer to layers by file name.
    pub digest: Option<OciDigest>,
    /// Digest of the uncompressed tar stream.
    pub diff_id: OciDigest,
}

/// An OCI image whose layers are all available locally.
#[derive(Debug, Clone, PartialEq)]
pub struct LocalOciImage {
    pub configuration: OciImageConfig,
    /// The image's layers, lowest first.
    pub layers: Vec<OciLayerFile>,
}

impl LocalOciImage {
    /// Assembles an image from its configuration and from `layers`, the layer files with their digests. Fails
    /// if the configuration lists a different number of layers.
    pub fn new(
        configuration: OciImageConfig,
        layers: Vec<(PathBuf, Option<OciDigest>)>,
    ) -> Result<LocalOciImage, VaggaError> {
        let ids = &configuration.rootfs.diff_ids;
        if ids.len() != layers.len() {
            return Err(VaggaError::new(format!(
                "the image has {} layers, but its configuration lists {}; the image is corrupt, \
                     so rebuild it or use another tag",
                layers.len(),
                ids.len()
            )));
        }
        let layers = layers.into_iter().zip(ids).map(|((path, digest), id)| {
            Ok(OciLayerFile {
                path,
                digest,
                diff_id: OciDigest::parse(id)?,
            })
        });
        let layers = layers.collect::<Result<_, VaggaError>>()?;
        Ok(LocalOciImage {
            configuration,
            layers,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(text: &str) -> OciImageIndex {
        match OciManifestOrIndex::parse(text.as_bytes()).unwrap() {
            OciManifestOrIndex::Index(index) => index,
            OciManifestOrIndex::Manifest(_) => panic!("not an index"),
        }
    }

    #[test]
    fn index_selects_manifest_by_platform() {
        let entry = |os, arch| {
            format!(r#"{{"digest":"{arch}","size":1,"platform":{{"os":"{os}","architecture":"{arch}"}}}}"#)
        };
        let text = format!(
            r#"{{"manifests":[{},{},{}]}}"#,
            entry("windows", "amd64"),
            entry("linux", "arm64"),
            entry("unknown", "unknown")
        );
        let index = index(&text);
        let arm = OciPlatform::parse("linux/arm64").unwrap();
        assert_eq!(index.choose(&arm).unwrap().digest, "arm64");
        let error = index
            .choose(&OciPlatform::parse("linux/amd64").unwrap())
            .unwrap_err()
            .message;
        assert!(
            error.contains("available platforms: windows/amd64, linux/arm64; "),
            "{error}"
        );
        assert_eq!(OciPlatform::parse("linux/aarch64").unwrap(), arm);
        assert_eq!(OciPlatform::linux("loongarch64").architecture, "loong64");
        for bad in ["", "linux", "windows/amd64", "linux/", "linux/a/b/c"] {
            assert!(OciPlatform::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn runtime_defaults_accept_lowercase_keys() {
        let parse = |text| serde_json::from_str::<OciRuntimeDefaults>(text).unwrap();
        assert_eq!(
            parse(r#"{"user":"a","workingDir":"/b"}"#),
            parse(r#"{"User":"a","WorkingDir":"/b"}"#)
        );
    }

    #[test]
    fn index_prefers_the_baseline_cpu() {
        let index = index(
            r#"{"manifests":[
            {"digest":"v4","size":1,"platform":{"os":"linux","architecture":"amd64","variant":"v4"}},
            {"digest":"v1","size":1,"platform":{"os":"linux","architecture":"amd64"}}]}"#,
        );
        for (platform, digest) in [("linux/amd64", "v1"), ("linux/amd64/v4", "v4")] {
            assert_eq!(
                index
                    .choose(&OciPlatform::parse(platform).unwrap())
                    .unwrap()
                    .digest,
                digest
            );
        }
    }

    #[test]
    fn rejects_documents_that_are_neither_manifest_nor_index() {
        for bad in [
            "",
            "[]",
            "{}",
            r#"{"schemaVersion":1,"fsLayers":[]}"#,
            r#"{"config":{},"layers":[]}"#,
        ] {
            assert!(OciManifestOrIndex::parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    #[test]
    fn accepts_null_as_empty_list() {
        let text = r#"{"config":{"Env":["A=1=2","B"],"Cmd":null,"User":null},"rootfs":{"type":"layers","diff_ids":[]}}"#;
        OciImageConfig::parse(br#"{"config":null}"#).unwrap();
        let c = OciImageConfig::parse(text.as_bytes()).unwrap();
        assert_eq!(c.environ(), BTreeMap::from([("A".into(), "1=2".into())]));
        let error = LocalOciImage::new(c, vec![("x".into(), None)]).unwrap_err();
        assert!(error.message.contains("1 layers"));
    }
}
