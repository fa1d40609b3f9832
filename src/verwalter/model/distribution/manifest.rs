//! Signed release manifests. A manifest is immutable and consists of two lines: JSON, and its ed25519
//! signature in base64.
//!
//! The signature covers `verwalter-version-v1`, a newline and the exact bytes of the first line. A release's
//! variables end up in templates and in commands that root runs. A release that is signed with a deploy key
//! may therefore only contain strings without shell metacharacters.
//!
//! Format 1 has one image. Format 2 has any number of images and may have the typed variable `processes`.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use common::application::origin::ReleaseOrigin;
use common::application::process::ReleaseProcesses;
use common::image::description::SHORT_ID_LEN;
use common::image::layout::block_digest;
use common::secrets::{Ed25519PrivateKey, Ed25519PublicKey, base64};
use rustc_serialize::hex::ToHex;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

use super::json_text::JsonText;
use super::release::Release;
use super::revisions::ConfigRevisions;
use super::sandbox::SandboxIdMaps;
use crate::distribution::release_rules::{TYPED_VARIABLES, decode_processes};

/// The newest manifest format that this program supports.
pub const MANIFEST_FORMAT: u64 = 2;
const SIGNATURE_PREFIX: &str = "verwalter-version-v1\n";
/// Maximum size of a signed manifest.
pub const MAX_MANIFEST_BYTES: usize = 512 << 10;
const MAX_FORMAT_1_BYTES: usize = 64 << 10;
/// Each of 100 processes can have its own top image and base image.
const MAX_IMAGES: usize = 200;
/// Maximum length of an application name or version name.
const MAX_NAME_BYTES: usize = 64;
/// Maximum length of a string in the variables of a release that is signed with a deploy key.
const MAX_VARIABLE_BYTES: usize = 1024;

/// The pseudo application name in the manifest of a configuration deployment. It cannot collide with a real
/// application, because it is not a valid name for a lithos sandbox.
pub const CONFIGURATION: &str = "_configuration";

/// Describes one release: its application, version, images and variables.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseManifest {
    /// Version of the manifest format.
    pub format: u64,
    /// The name of the application, which is also the name of its sandbox file in lithos.
    pub application: String,
    /// The parent, if the application is a copy. The release may then also have the parent's images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    /// The version name, such as `v1.2.0`.
    pub version: String,
    /// The images of the release. A valid manifest has at least one.
    pub images: Vec<ReleaseManifestImageRef>,
    /// The CPU architecture of each image, by image name. An image is omitted if its architecture is unknown.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub architectures: BTreeMap<String, String>,
    /// Variables that are passed to the scheduler.
    pub variables: Map<String, Value>,
    /// For a configuration deployment, the top-level directories in the uploaded image. On each node, each of
    /// them replaces the configuration directory of the same name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
    /// For a configuration or a copy of an earlier release, the newest version that the client has seen. The
    /// receiving node refuses the deployment if it has received another one since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub based_on: Option<String>,
    /// For a configuration deployment, the changes up to and including this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revisions: Option<ConfigRevisions>,
    /// The UID and GID maps with which the client translated the file owners in the image from container IDs
    /// to host IDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ids: Option<SandboxIdMaps>,
    /// Fingerprint of the key that signed the manifest.
    pub key: String,
    /// Signing time in seconds since the Unix epoch.
    #[serde(rename = "signed")]
    pub signed_at_secs: u64,
    /// Whether this release replaces all earlier releases, regardless of how their version names sort.
    /// If false, the order of the names decides.
    #[serde(default)]
    pub supersedes: bool,
    /// The volumes of the running release that this release may detach. Only a release with processes has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detached_volumes: Option<BTreeSet<String>>,
    /// For a configuration deployment, the deploy keys that the owner has named. Only these end a revocation.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub added_keys: BTreeSet<String>,
}

impl ReleaseManifest {
    /// Returns the applications whose images this release may have.
    pub fn image_owners(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&*self.application).chain(self.copy_of.as_deref())
    }

    pub fn release(&self) -> Release {
        Release::decode(&self.variables)
    }

    pub fn origin(&self) -> ReleaseOrigin {
        ReleaseOrigin::decode(&self.variables)
    }

    pub fn signed_at(&self) -> UnixTime {
        UnixTime::from_secs(self.signed_at_secs)
    }

    /// Returns a digest of the image and the variables.
    pub fn content_digest(&self) -> String {
        let images: Vec<&str> = self.images.iter().map(|image| image.id.as_str()).collect();
        block_digest(serde_json::json!([images, self.variables]).to_string().as_bytes()).to_hex()
    }
}

/// The image that a release manifest refers to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseManifestImageRef {
    /// The image's directory name. It consists of the application name, a dot and the first hex digits of the
    /// content digest `id`.
    pub name: String,
    /// The hex digest that identifies the image's content.
    pub id: String,
    /// The content of the image's `.sig` file, if the image is signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

/// A well-formed release manifest with its signature. The signature has not necessarily been verified.
#[derive(Debug, Clone)]
pub struct SignedReleaseManifest {
    /// The serialized form: the JSON line and the signature line.
    pub text: String,
    /// The parsed JSON line.
    pub manifest: ReleaseManifest,
    /// The key that the signature has been verified with. Every status report checks the signers of all
    /// releases, and a verification is too slow to repeat that often.
    verified_key: OnceCell<Ed25519PublicKey>,
    /// The result of [`SignedReleaseManifest::restricted_variables`], which every status report also needs.
    restricted_variables: OnceCell<Vec<String>>,
    variables_text: OnceCell<JsonText>,
    processes: Option<ReleaseProcesses>,
}

impl PartialEq for SignedReleaseManifest {
    fn eq(&self, other: &SignedReleaseManifest) -> bool {
        self.text == other.text && self.manifest == other.manifest
    }
}

impl SignedReleaseManifest {
    /// Signs `manifest`. Returns `None` if the key is invalid.
    pub fn new(manifest: ReleaseManifest, key: &Ed25519PrivateKey) -> Option<SignedReleaseManifest> {
        let line = serde_json::to_string(&manifest).ok()?;
        let signature = key.sign(format!("{SIGNATURE_PREFIX}{line}").as_bytes())?;
        let text = format!("{line}\n{}\n", base64::encode(&signature));
        Some(SignedReleaseManifest {
            text,
            processes: decode_processes(&manifest).ok().flatten(),
            manifest,
            verified_key: OnceCell::new(),
            restricted_variables: OnceCell::new(),
            variables_text: OnceCell::new(),
        })
    }

    /// Parses and validates a serialized manifest. Does not verify the signature.
    pub fn parse(text: &str) -> Result<SignedReleaseManifest, String> {
        if text.len() > MAX_MANIFEST_BYTES {
            return Err(
                "the release manifest is larger than 512 KiB; use fewer or shorter variables and secrets"
                    .into(),
            );
        }
        let (line, rest) = text.split_once('\n').unwrap_or_default();
        if rest.trim_end_matches('\n').contains('\n') || rest.is_empty() {
            return Err(
                "invalid release manifest: expected two lines (the release and its signature); deploy \
                 the release again with `verwalter deploy`"
                    .into(),
            );
        }
        let value: Value = serde_json::from_str(line).map_err(|e| {
            format!("invalid release manifest: {e}; deploy the release again with `verwalter deploy`")
        })?;
        if value["format"]
            .as_u64()
            .is_some_and(|format| format > MANIFEST_FORMAT)
        {
            return Err(
                "this node runs an older verwalter than the deploying client; upgrade the nodes first".into(),
            );
        }
        let manifest: ReleaseManifest = serde_json::from_value(value).map_err(|e| {
            format!("invalid release manifest: {e}; deploy the release again with `verwalter deploy`")
        })?;
        if manifest.format < 2 && text.len() > MAX_FORMAT_1_BYTES {
            return Err(
                "the release manifest is larger than 64 KiB; pass fewer or shorter variables with --set"
                    .into(),
            );
        }
        validate(&manifest)?;
        Ok(SignedReleaseManifest {
            processes: decode_processes(&manifest)?,
            text: text.into(),
            manifest,
            verified_key: OnceCell::new(),
            restricted_variables: OnceCell::new(),
            variables_text: OnceCell::new(),
        })
    }

    /// Returns whether the manifest has a valid signature made with `key`.
    pub fn is_signed_by(&self, key: &Ed25519PublicKey) -> bool {
        if self.verified_key.get() == Some(key) {
            return true;
        }
        let (line, signature) = self.text.split_once('\n').unwrap_or_default();
        let signature =
            base64::decode(signature.trim_end()).and_then(|bytes| bytes.as_slice().try_into().ok());
        let is_valid = signature.is_some_and(|signature| {
            key.verify_signature(format!("{SIGNATURE_PREFIX}{line}").as_bytes(), &signature)
        });
        if is_valid {
            self.verified_key.get_or_init(|| *key);
        }
        is_valid
    }

    pub fn images(&self) -> &[ReleaseManifestImageRef] {
        &self.manifest.images
    }

    /// Returns whether a process of the release has the base image `name`.
    pub fn has_base_image(&self, name: &str) -> bool {
        let mut processes = self.processes().into_iter().flatten();
        processes.any(|(_, process)| process.base_image.as_deref() == Some(name))
    }

    pub fn image_names(&self) -> impl Iterator<Item = &String> {
        self.images().iter().map(|image| &image.name)
    }

    /// Returns the validated processes of a release that describes a whole application.
    pub fn processes(&self) -> Option<&ReleaseProcesses> {
        self.processes.as_ref()
    }

    /// Returns the names of the variables that a deploy key may not set.
    pub fn restricted_variables(&self) -> &[String] {
        let find = || {
            super::release_variables::violations(self)
                .map(|(name, _)| name.clone())
                .collect()
        };
        self.restricted_variables.get_or_init(find)
    }

    pub fn variables_text(&self) -> &JsonText {
        self.variables_text
            .get_or_init(|| JsonText::new(&self.manifest.variables))
    }

    /// Returns whether the variable `name` was validated by its type.
    pub fn is_typed_variable(&self, name: &str) -> bool {
        self.processes.is_some() && TYPED_VARIABLES.contains(&name)
    }

    /// Returns the release's first image, which the variable `image` names. A configuration has only one.
    pub fn image(&self) -> &ReleaseManifestImageRef {
        &self.manifest.images[0]
    }

    /// Returns the release name in the form `APPLICATION/VERSION`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.manifest.application, self.manifest.version)
    }

    /// Returns a sort key that is greater for newer releases: the signing time, then the version name.
    pub fn recency(&self) -> (u64, &str) {
        (self.manifest.signed_at_secs, &self.manifest.version)
    }

    /// Returns whether this release contains configuration directories rather than an application image.
    pub fn is_configuration(&self) -> bool {
        self.manifest.application == CONFIGURATION
    }

    /// Returns whether both releases have the same image and variables.
    pub fn has_same_content(&self, other: &SignedReleaseManifest) -> bool {
        self.manifest.content_digest() == other.manifest.content_digest()
    }

    /// Returns a sort key that decides between two different manifests with the same release name.
    ///
    /// The earlier manifest has the smaller key. Every node keeps the manifest with the smaller key,
    /// regardless of the order in which the manifests arrive.
    pub fn precedence_key(&self) -> String {
        let digest = block_digest(self.text.as_bytes()).to_hex();
        format!(
            "{:016x}{}",
            self.manifest.signed_at_secs,
            digest.get(..16).unwrap_or_default()
        )
    }

    /// Checks that all variable names and untyped values are short and free of shell metacharacters.
    pub fn check_shell_safe(&self) -> Result<(), String> {
        let variables = self.manifest.variables.iter();
        let mut variables = variables.filter(|(name, _)| !self.is_typed_variable(name));
        variables.try_for_each(|(name, value)| {
            check_shell_safe_value(name, &Value::from(&**name))
                .and_then(|()| check_shell_safe_value(name, value))
        })
    }
}

/// Returns whether a deploy key may use `c` in an untyped variable.
pub fn is_shell_safe(c: char) -> bool {
    c.is_ascii_alphanumeric() || " ._/:@+,=~-".contains(c)
}

fn check_shell_safe_value(variable: &str, value: &Value) -> Result<(), String> {
    match value {
        Value::String(text) => {
            let bad = text.chars().find(|c| !is_shell_safe(*c));
            match bad {
                Some(bad) => Err(format!(
                    "variable {variable:?}: {bad:?} is not allowed with a deploy key; use only letters, \
                     digits, spaces and ._/:@+,=~-"
                )),
                None if text.len() > MAX_VARIABLE_BYTES => Err(format!(
                    "variable {variable:?} is longer than {MAX_VARIABLE_BYTES} bytes; shorten it, or put the \
                     value in a file in the image"
                )),
                None => Ok(()),
            }
        }
        Value::Array(values) => values
            .iter()
            .try_for_each(|value| check_shell_safe_value(variable, value)),
        Value::Object(values) => values.iter().try_for_each(|(name, value)| {
            check_shell_safe_value(variable, &Value::from(&**name))
                .and_then(|()| check_shell_safe_value(variable, value))
        }),
        _ => Ok(()),
    }
}

fn validate(manifest: &ReleaseManifest) -> Result<(), String> {
    if !is_application_name(&manifest.application) && manifest.application != CONFIGURATION {
        return Err(format!(
            "invalid application name {:?}: use at most {MAX_NAME_BYTES} lowercase letters, digits and _.-",
            manifest.application
        ));
    }
    if !is_version_name(&manifest.version) {
        return Err(format!(
            "invalid version name {:?}: start with v and a digit, as in v1.2.0, and use at most \
             {MAX_NAME_BYTES} letters, digits and ._+-",
            manifest.version
        ));
    }
    if let Some(bad) = manifest
        .directories
        .iter()
        .find(|name| !is_application_name(name))
    {
        return Err(format!(
            "invalid configuration directory name {bad:?}: use lowercase letters, digits and _.-"
        ));
    }
    let has_one_image = manifest.format < 2 || manifest.application == CONFIGURATION;
    if manifest.images.is_empty() || has_one_image && manifest.images.len() > 1 {
        return Err(
            "invalid release manifest: expected exactly one image; deploy again with the same verwalter \
             version as the nodes"
                .into(),
        );
    }
    if manifest.images.len() > MAX_IMAGES {
        return Err(format!(
            "the release has more than {MAX_IMAGES} images; split the application"
        ));
    }
    let mut names = BTreeSet::new();
    for image in &manifest.images {
        let is_id = image.id.len() == 64 && image.id.bytes().all(is_hex);
        let has_name = |owner: &str| is_image_name(&image.name) && image.name == image_name(owner, &image.id);
        let is_own = image.name == image_name(&manifest.application, &image.id);
        if !is_id
            || !(is_own || manifest.copy_of.as_deref().is_some_and(has_name))
            || !names.insert(&image.name)
        {
            return Err(format!(
                "invalid image name {:?}: it must be unique and consist of the application name and the \
                 image ID; deploy again with `verwalter deploy`",
                image.name
            ));
        }
    }
    Ok(())
}

/// Returns the directory name of the image with the content ID `id`.
pub fn image_name(application: &str, id: &str) -> String {
    format!("{application}.{}", id.get(..SHORT_ID_LEN).unwrap_or(id))
}

/// Returns the application part of an image name.
pub fn application_of(image: &str) -> Option<&str> {
    image.rsplit_once('.').map(|(application, _)| application)
}

/// Returns whether `text` has the form that `image_name` produces.
pub fn is_image_name(text: &str) -> bool {
    let parts = text.rsplit_once('.');
    parts.is_some_and(|(application, id)| {
        id.len() == SHORT_ID_LEN && id.bytes().all(is_hex) && is_application_name(application)
    })
}

fn is_hex(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'f')
}

/// Returns whether `name` is a valid application name. Application names match `[a-z0-9][a-z0-9_.-]*`, like
/// the names of lithos sandboxes.
pub fn is_application_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.' | b'-');
    name.len() <= MAX_NAME_BYTES
        && name.bytes().all(is_allowed)
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
}

/// Returns whether `name` is a valid version name: `v`, a digit, then characters that are safe in a file
/// name.
pub fn is_version_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte);
    let digit = name.strip_prefix('v').and_then(|rest| rest.bytes().next());
    name.len() <= MAX_NAME_BYTES
        && name.bytes().all(is_allowed)
        && digit.is_some_and(|first| first.is_ascii_digit())
}

/// Returns a name such as `v20261224.103105.042`, which sorts by time. The milliseconds distinguish
/// two deployments that reach different nodes within one second.
pub fn generate_version_name(signed_at_secs: u64) -> String {
    let date = UtcDateTime::from_seconds(signed_at_secs as i64).to_string();
    let digits: String = date.chars().filter(char::is_ascii_digit).take(14).collect();
    let (day, time) = digits.split_at(digits.len().min(8));
    let millis = UnixTime::now().as_millis() % 1000;
    format!("v{day}.{time}.{millis:03}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::keys;
    use crate::testing::sample_manifest;

    #[test]
    fn signature_is_bound_to_key_and_content() {
        let keys = keys();
        let release = SignedReleaseManifest::new(sample_manifest("v7"), &keys[0]).unwrap();
        let parsed = SignedReleaseManifest::parse(&release.text).unwrap();
        assert_eq!(parsed, release);
        assert!(parsed.is_signed_by(keys[0].public()) && !parsed.is_signed_by(keys[1].public()));
        let changed = SignedReleaseManifest::parse(&release.text.replace("\"v7\"", "\"v8\"")).unwrap();
        assert!(!changed.is_signed_by(keys[0].public()));
        assert_eq!(release.check_shell_safe(), Ok(()));
    }

    #[test]
    fn rejects_invalid_names_and_malformed_manifests() {
        let error_after = |change: &dyn Fn(&mut ReleaseManifest)| {
            let mut manifest = sample_manifest("v7");
            change(&mut manifest);
            SignedReleaseManifest::parse(&SignedReleaseManifest::new(manifest, &keys()[0]).unwrap().text)
                .unwrap_err()
        };
        for name in ["", "..", "a/b", "Shop", "-a", &"a".repeat(65)] {
            assert!(
                error_after(&|manifest| manifest.application = name.into())
                    .contains("invalid application name"),
                "{name}"
            );
        }
        for name in ["7", "v", "v7/../x", "v7 ", "v$(id)", "v7\n"] {
            assert!(
                error_after(&|manifest| manifest.version = name.into()).contains("invalid version name"),
                "{name}"
            );
        }
        assert!(
            error_after(&|manifest| manifest.images[0].name = "../x".into()).contains("invalid image name")
        );
        assert!(
            error_after(&|manifest| manifest.images[0].id = "../x".into()).contains("invalid image name")
        );
        assert!(error_after(&|manifest| manifest.images.clear()).contains("one image"));
        assert!(
            error_after(&|manifest| manifest.directories.push("..".into()))
                .contains("invalid configuration directory name")
        );
        assert!(error_after(&|manifest| manifest.format = 3).contains("upgrade the nodes"));
        for text in ["", "{}", "{}\n", "{}\nx\ny\n", "[\nx\n"] {
            assert!(SignedReleaseManifest::parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn rejects_variables_with_shell_metacharacters() {
        for text in [
            "$(id)",
            "a;b",
            "it's",
            "a\"b",
            "a\nb",
            "é",
            "`id`",
            &"a".repeat(1025),
        ] {
            for value in [
                json!(text),
                json!([text]),
                json!({ "x": text }),
                json!({ text: 1 }),
            ] {
                let mut manifest = sample_manifest("v7");
                manifest.variables.insert("note".into(), value);
                let release = SignedReleaseManifest::new(manifest, &keys()[0]).unwrap();
                assert!(
                    release.check_shell_safe().unwrap_err().contains("note"),
                    "{text:?}"
                );
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_or_refused(text: String, at in 0usize..400, byte in 0u8..128) {
            let _ = SignedReleaseManifest::parse(&text);
            let mut bytes = SignedReleaseManifest::new(sample_manifest("v7"), &keys()[0]).unwrap().text.into_bytes();
            if let Some(place) = bytes.get_mut(at) { *place = byte; }
            let _ = SignedReleaseManifest::parse(std::str::from_utf8(&bytes).unwrap());
        }
    }
}
