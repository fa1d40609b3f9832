//! Prepares the data of a deployment. The files are scanned only once. The file owners (UIDs and GIDs), the
//! image name and the signatures depend on the receiving node, and are computed for that node.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use common::application::origin::{COMMIT_AUTHOR_VARIABLE, COMMIT_SUBJECT_VARIABLE};
use common::application::process::{PROCESSES_VARIABLE, RULES_VARIABLE};
use common::cli::output::print_stderr;
use common::image::BASE_IMAGE_LINK;
use common::image::description::{ImageFileExtraAttributes, ImageIndexAndAttributes};
use common::image::digest_cache::FileDigestCache;
use common::image::layout::{ImageBlockLayout, ImageFileKind};
use common::image::scan::{describe_file, describe_filtered};
use common::image::signature::{self, ImageSignature};
use common::secrets::{Ed25519PrivateKey, openssh};
use serde_json::{Map, Value};
use sys::fs::{DirWalkEntry, FileKind};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;
use verwalter_model::application::{copies, variable_sets};
use verwalter_model::distribution::manifest::{
    CONFIGURATION, MANIFEST_FORMAT, ReleaseManifest, ReleaseManifestImageRef, SignedReleaseManifest,
    generate_version_name, is_shell_safe,
};
use verwalter_model::distribution::messages::{ApplicationReleaseHistory, DeployPreflightResponse};
use verwalter_model::distribution::release::Release;
use verwalter_model::distribution::revisions::ConfigListings;
use verwalter_model::distribution::{listing, version};

use super::base_image;
use super::replaced_images::{ReplacedImages, name_image};
use super::upload::{ReleaseUploadError, ReleaseUploader};
use super::{DeployOptions, architecture, read_key};

/// Maximum total size of a configuration deployment.
const MAX_CONFIGURATION_BYTES: u64 = 32 << 20;

/// A scanned image or configuration.
struct ScannedLocalImage {
    /// The name by which the processes in a release file refer to the image.
    key: String,
    path: PathBuf,
    /// The image's files and blocks. The files still have their local UIDs and GIDs, which have not been
    /// mapped to the IDs of the receiving node yet.
    layout: ImageBlockLayout,
    architecture: Option<&'static str>,
    /// The content of the `.sig` file next to the image, if there is one. The signature covers the image with
    /// its local UIDs and GIDs, before the ID maps of the lithos sandbox are applied.
    signature: Option<String>,
}

/// An image with the name and the file owners that it has on the receiving node.
pub struct ImageToUpload {
    pub name: String,
    pub path: PathBuf,
    layout: LazyImageLayout,
}

pub type LazyImageLayout = LazyCell<ImageScanResult, Box<dyn FnOnce() -> ImageScanResult>>;
type ImageScanResult = Result<ImageBlockLayout, String>;

impl ImageToUpload {
    /// Returns the image's files and blocks. For a base image, the first call may have to scan them.
    pub fn layout(&self) -> Result<&ImageBlockLayout, ReleaseUploadError> {
        self.layout
            .as_ref()
            .map_err(|reason| ReleaseUploadError::Fatal(reason.clone()))
    }
}

/// The distinct images of a release, in the forms that its manifest and its upload need.
#[derive(Default)]
struct ReleaseImageList {
    references: Vec<ReleaseManifestImageRef>,
    architectures: BTreeMap<String, String>,
    uploads: Vec<ImageToUpload>,
}

impl ReleaseImageList {
    fn add(
        &mut self,
        image: ReleaseManifestImageRef,
        architecture: Option<String>,
        path: &Path,
        layout: LazyImageLayout,
    ) {
        if self.references.iter().all(|other| other.id != image.id) {
            let (name, path) = (image.name.clone(), path.into());
            self.architectures
                .extend(architecture.map(|architecture| (name.clone(), architecture)));
            self.uploads.push(ImageToUpload { name, path, layout });
            self.references.push(image);
        }
    }
}

/// The scanned images or configuration of a release that is ready to be signed and uploaded.
pub struct ScannedReleaseFiles {
    images: Vec<ScannedLocalImage>,
    /// The top-level directories of a configuration. Empty for an image.
    directories: Vec<String>,
    sign_key: Option<Ed25519PrivateKey>,
    /// The version name of the release. Once chosen, the name stays the same even if the client has to retry
    /// the upload on another node.
    version: Option<String>,
    /// The modification time of changed files, in Unix seconds. It also stays the same on another node.
    change_time: Option<i64>,
}

impl ScannedLocalImage {
    fn scan(
        key: &str,
        path: &Path,
        options: &DeployOptions,
        directories: &mut Vec<String>,
    ) -> Result<ScannedLocalImage, String> {
        let fail = |reason: &dyn std::fmt::Display| format!("{}: {reason}", path.display());
        let is_configuration = options.application == CONFIGURATION;
        let described = if is_configuration {
            scan_configuration(path, directories)
        } else {
            scan_image(path, None)
        };
        let mut layout = parse_description(path, described)?;
        if is_configuration && layout.size() > MAX_CONFIGURATION_BYTES {
            return Err(fail(
                &"the configuration is larger than the limit of 32 MiB; move large files into an image",
            ));
        } else if is_configuration {
            // Normalize the file attributes. Deployed configuration files belong to root, and must not depend
            // on the user, time or umask with which the source tree was checked out.
            layout = layout.with_attributes(|file| {
                *file = ImageFileExtraAttributes {
                    mode: file.mode & 0o755,
                    ..ImageFileExtraAttributes::default()
                }
            });
        }
        Ok(ScannedLocalImage {
            key: key.into(),
            path: path.into(),
            architecture: architecture::of_image(path, &layout).filter(|_| !is_configuration),
            layout,
            signature: if is_configuration
                || options.sign_key.is_some()
                || options.release.base_images.contains_key(key)
            {
                None
            } else {
                read_signature_file(path)?
            },
        })
    }
}

impl ScannedReleaseFiles {
    /// Scans the files to deploy. Error messages include the path.
    pub fn new(options: &DeployOptions) -> Result<ScannedReleaseFiles, String> {
        let sign_key = options.sign_key.as_deref().map(read_key).transpose()?;
        let (mut images, mut directories) = (Vec::new(), Vec::new());
        for (key, path) in &options.release.images {
            images.push(ScannedLocalImage::scan(key, path, options, &mut directories)?);
        }
        if images.is_empty() {
            images.push(ScannedLocalImage::scan(
                "",
                &options.path,
                options,
                &mut directories,
            )?);
        }
        Ok(ScannedReleaseFiles {
            images,
            directories,
            sign_key,
            version: options.version.clone(),
            change_time: None,
        })
    }

    /// Returns the configuration directories that will be sent.
    pub fn directories(&self) -> &[String] {
        &self.directories
    }

    /// Returns the content of the configuration directories that will be sent.
    pub fn listings(&self) -> ConfigListings {
        let list = |name: &String| {
            (
                name.clone(),
                Some(listing::from_layout(&self.images[0].layout, name.as_ref())),
            )
        };
        self.directories.iter().map(list).collect()
    }

    /// Adds an empty configuration directory called `name` to the deployment. It replaces the directory of
    /// the same name on all nodes.
    pub fn add_empty_directory(&mut self, name: &str) -> Result<(), String> {
        let attributes = ImageFileExtraAttributes {
            mode: 0o755,
            ..ImageFileExtraAttributes::default()
        };
        let layout = &mut self.images[0].layout;
        *layout = layout.with_entry(name.as_ref(), ImageFileKind::Dir, attributes)?;
        self.directories.push(name.into());
        self.directories.sort();
        Ok(())
    }

    /// Builds the signed release manifest and the image layouts for one receiving node. `preflight` is the
    /// information that the node has sent before the upload, including its UID and GID maps and its newest
    /// release.
    ///
    /// Fails if the node would reject the manifest or the image.
    pub fn prepare_for_node(
        &mut self,
        uploader: &mut ReleaseUploader,
        options: &DeployOptions,
        key: &Ed25519PrivateKey,
        preflight: &DeployPreflightResponse,
    ) -> Result<(SignedReleaseManifest, Vec<ImageToUpload>), ReleaseUploadError> {
        if let Some(other) = self
            .directories
            .iter()
            .find(|name| !preflight.directories.contains_key(*name))
        {
            let names: Vec<&str> = preflight.directories.keys().map(String::as_str).collect();
            let dir = options.path.join(other);
            return Err(format!(
                "{}: {} accepts only {}; see `configuration` in its accept.yaml",
                dir.display(),
                preflight.node,
                names.join(", ")
            )
            .into());
        }
        let is_image = options.application != CONFIGURATION;
        let (mut ids, mut variables) = (None, options.release.variables.clone());
        let has_processes = !options.release.images.is_empty() && variables.contains_key(PROCESSES_VARIABLE);
        let sign = |digest: &str| {
            let signature = ImageSignature::sign(self.sign_key.as_ref().unwrap_or(key), digest);
            Some(signature.filter(|_| is_image)?.to_string().trim_end().to_owned())
        };
        let reference = |id: &str, signature| ReleaseManifestImageRef {
            name: name_image(&options.application, preflight.newest.as_ref(), id),
            id: id.into(),
            signature,
        };
        let (mut list, mut names) = (ReleaseImageList::default(), BTreeMap::new());
        // The time is rounded up, because a copy may have been made earlier in the same second.
        let change_time = *self
            .change_time
            .get_or_insert(signing_time_secs(preflight) as i64 + 1);
        let mut base_summaries = BTreeMap::new();
        for scanned in &self.images {
            let (mut layout, mut architecture) =
                (scanned.layout.clone(), scanned.architecture.map(String::from));
            let (mut fields, mut base) = (Map::new(), None);
            if let Some(local) = options.release.base_images.get(&scanned.key) {
                let [old_top, old_base] = ReplacedImages::find(options, preflight, &scanned.key, change_time);
                old_top.fetch_updates(uploader, &layout)?.apply(&mut layout);
                let (mut summary, base_layout) = match base_summaries.get(&local.path).cloned() {
                    Some(summary) => (summary, None),
                    None => {
                        let (summary, layout) =
                            base_image::describe(local, &preflight.ids, &old_base, uploader)?;
                        base_summaries.insert(&local.path, summary.clone());
                        (summary, Some(layout))
                    }
                };
                let image = reference(&summary.id, sign(&summary.content_digest));
                layout = with_base_link(&layout, &scanned.path, &image.name)?;
                if architecture::is_mixed(scanned.architecture, summary.architecture.as_deref(), &local.path)
                {
                    (architecture, summary.architecture) = (None, None);
                }
                fields.insert("base_image".into(), image.name.clone().into());
                base = base_layout.map(|layout| (image, summary.architecture, &local.path, layout));
            }
            if is_image && scanned.signature.is_none() && !layout.is_single_file() {
                layout = layout.with_attributes(|file| preflight.ids.apply(file));
                ids = Some(preflight.ids.clone());
            }
            let image = reference(
                &layout.id,
                scanned
                    .signature
                    .clone()
                    .or_else(|| sign(&layout.content_digest())),
            );
            fields.insert("image".into(), image.name.clone().into());
            names.insert(&*scanned.key, fields);
            list.add(
                image,
                architecture,
                &scanned.path,
                LazyCell::new(Box::new(|| Ok(layout))),
            );
            if let Some((image, architecture, path, layout)) = base {
                list.add(image, architecture, path, layout);
            }
        }
        if has_processes {
            replace_image_keys(&mut variables, &names);
            if options.release.copy_of.is_some() {
                copies::reduce(&mut variables);
            }
            let processes = variable_sets::unpack(&variables)?;
            variable_sets::check_known_fields(&variables, &processes)?;
            // A custom scheduler expects the variables in each process.
            if preflight.is_application {
                variables.extend(variable_sets::pack(processes));
            }
        }
        let ReleaseImageList {
            references: images,
            architectures,
            uploads,
        } = list;
        variables.extend(is_image.then(|| ("image".into(), images[0].name.clone().into())));
        // An application's release can fail for a temporary reason, such as a database that is down.
        let is_retry = has_processes && preflight.has_newest_failed;
        let newest = preflight.newest.as_ref().filter(|_| !is_retry);
        let signed_at_secs = signing_time_secs(preflight);
        let revisions = preflight.configuration.as_ref().map(|active| {
            let mut revisions = active.revisions.clone();
            revisions.record(&self.listings(), signed_at_secs);
            revisions
        });
        if has_processes && preflight.is_deploy_key {
            restrict_commit_description(&mut variables);
        }
        let mut manifest = ReleaseManifest {
            format: if has_processes || images.len() > 1 {
                MANIFEST_FORMAT
            } else {
                1
            },
            application: options.application.clone(),
            copy_of: options.release.copy_of.clone(),
            version: generate_version_name(signed_at_secs),
            images,
            architectures,
            variables,
            directories: self.directories.clone(),
            based_on: newest.filter(|_| !is_image).map(|newest| newest.version.clone()),
            revisions,
            ids,
            key: openssh::fingerprint(key.public()),
            signed_at_secs,
            supersedes: is_image,
            detached_volumes: has_processes.then(|| options.detached_volumes.clone()),
            added_keys: options.added_keys.clone(),
        };
        if has_processes && preflight.is_application {
            let history: ApplicationReleaseHistory =
                uploader.get(&format!("/v1/history/{}", options.application))?;
            history.record_earlier_images(&mut manifest);
        }
        // A node does not know a new application before the leader has scheduled it.
        if has_processes {
            let marker = manifest.variables.entry(RULES_VARIABLE.name);
            marker.or_insert(version::RELEASE_MARKER.into());
        }
        // If the image and the variables equal those of the newest release, reuse that release's version
        // name. A configuration deployment always gets a new version name, because the configuration files
        // may have been edited on the nodes since the last deployment.
        let confirmations = Release {
            skips_backup: true,
            downgrades_data_stores: true,
            ..Release::default()
        }
        .encode();
        let content = |variables: &Map<String, Value>| {
            let mut content = variables.clone();
            content.retain(|name, _| !has_processes || !confirmations.contains_key(name));
            content
        };
        let same = newest.filter(|newest| {
            is_image
                && newest.images == manifest.images
                && content(&newest.variables) == content(&manifest.variables)
        });
        let version = self
            .version
            .get_or_insert_with(|| same.unwrap_or(&manifest).version.clone());
        manifest.version.clone_from(version);
        // A confirmation alone is no change, and a node refuses other variables under an existing version name.
        if let Some(same) = same.filter(|same| same.version == *version) {
            manifest.variables.clone_from(&same.variables);
        }
        Ok((sign_manifest(manifest, key, &options.key)?, uploads))
    }
}

/// Replaces the characters that a deploy key may not use. A comma is replaced too, because a colon must not follow it.
fn restrict_commit_description(variables: &mut Map<String, Value>) {
    for name in [COMMIT_SUBJECT_VARIABLE, COMMIT_AUTHOR_VARIABLE] {
        if let Some(Value::String(text)) = variables.get_mut(name) {
            *text = text.replace(|c| !is_shell_safe(c) || c == ',', "_");
        }
    }
}

/// Adds the symlink that names the base image. The name depends on the node's ID maps, so the exported
/// directory at `path` cannot contain the symlink.
fn with_base_link(layout: &ImageBlockLayout, path: &Path, base_image: &str) -> ImageScanResult {
    let link = ImageFileKind::Link(base_image.into());
    layout
        .with_entry(
            BASE_IMAGE_LINK.as_ref(),
            link,
            ImageFileExtraAttributes::default(),
        )
        .map_err(|e| {
            format!(
                "{}: cannot add a base image ({e}); use a directory without {BASE_IMAGE_LINK}",
                path.display()
            )
        })
}

/// Replaces the `image` of each process, which is a key in the release file, with the fields that `names` has
/// for that key: the names of the image and of its base image.
fn replace_image_keys(variables: &mut Map<String, Value>, names: &BTreeMap<&str, Map<String, Value>>) {
    for process in variable_sets::processes_mut(variables) {
        if let Some(fields) = process
            .get("image")
            .and_then(|key| names.get(key.as_str()?))
            .cloned()
        {
            process.extend(fields);
        }
    }
}

/// Keeps signing times strictly increasing, so that two deployments within one second are ordered.
pub fn signing_time_secs(preflight: &DeployPreflightResponse) -> u64 {
    let earliest = preflight
        .newest
        .as_ref()
        .map_or(0, |newest| newest.signed_at_secs + 1);
    UnixTime::now().as_secs().max(earliest)
}

/// Signs `manifest` and validates it as a node would.
pub fn sign_manifest(
    manifest: ReleaseManifest,
    key: &Ed25519PrivateKey,
    key_file: &Path,
) -> Result<SignedReleaseManifest, String> {
    let release = SignedReleaseManifest::new(manifest, key).ok_or_else(|| {
        format!(
            "cannot sign the release with key {}; the key file may be damaged, so restore it or pass \
             another authorized key with --key",
            key_file.display()
        )
    })?;
    SignedReleaseManifest::parse(&release.text)
}

/// Validates the result of scanning the image at `path`. Error messages include the path.
pub(crate) fn parse_description(
    path: &Path,
    described: io::Result<ImageIndexAndAttributes>,
) -> ImageScanResult {
    let fail = |reason: String| format!("{}: {reason}", path.display());
    let described = described.map_err(|e| fail(e.to_string()))?;
    if let Some(reason) = described.exceeded_limit {
        return Err(fail(reason));
    }
    ImageBlockLayout::parse(&(described.index + &described.attributes))
        .map_err(|e| fail(format!("cannot be deployed: {e}; remove or change that file")))
}

pub(crate) fn scan_image(path: &Path, cache_file: Option<&Path>) -> io::Result<ImageIndexAndAttributes> {
    if path.is_file() {
        return describe_file(&File::open(path)?);
    }
    let root = ConfinedRootDir::open(path)?;
    let is_deployable = |entry: &DirWalkEntry<'_>| {
        let file_type = match entry.stat.kind() {
            FileKind::Dir | FileKind::File | FileKind::Symlink => return true,
            FileKind::CharDevice | FileKind::BlockDevice => "a device",
            FileKind::Fifo => "a named pipe",
            _ => "a socket",
        };
        print_stderr(&format!(
            "skipping {}: it is {file_type}; only regular files, directories and symbolic links are \
             deployed\n",
            entry.path.display()
        ));
        false
    };
    let mut cache = cache_file.map(FileDigestCache::load).unwrap_or_default();
    let description = describe_filtered(&root, &|uid, gid| (uid, gid), &is_deployable, &mut cache)?;
    if let Some((file, Err(e))) = cache_file.map(|file| (file, cache.save(file))) {
        print_stderr(&format!(
            "cannot write the digest cache {}: {e}; the next deployment reads the image again\n",
            file.display()
        ));
    }
    Ok(description)
}

/// Scans the subdirectories of `path` and adds their names to `names`. Other entries, such as a README or
/// `.git`, are not deployed.
fn scan_configuration(path: &Path, names: &mut Vec<String>) -> io::Result<ImageIndexAndAttributes> {
    let root = ConfinedRootDir::open(path)?;
    for entry in root.read_dir(".")? {
        let name = entry.name.to_string_lossy();
        match entry.kind {
            _ if name.starts_with('.') => {}
            FileKind::Dir => names.push(name.into()),
            FileKind::Symlink => {
                return Err(io::Error::other(format!(
                    "{name} is a symbolic link; replace it with a directory"
                )));
            }
            _ => {}
        }
    }
    if names.is_empty() {
        return Err(io::Error::other(
            "this is not a configuration directory; pass the directory that contains sandboxes/, templates/ \
             and scheduler/",
        ));
    }
    names.sort();
    let is_chosen = |entry: &DirWalkEntry<'_>| {
        entry
            .path
            .iter()
            .next()
            .is_none_or(|top| names.iter().any(|name| **name == *top))
    };
    describe_filtered(&root, &|_, _| (0, 0), &is_chosen, &mut FileDigestCache::default())
}

/// Reads the `.sig` file that `lithos_crypt sign` writes next to an image, if it exists.
fn read_signature_file(image: &Path) -> Result<Option<String>, String> {
    let path = std::path::absolute(image).unwrap_or(image.into());
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let path = path.with_file_name(format!("{name}.sig"));
    let mut text = String::new();
    match File::open(&path).and_then(|file| {
        file.take(signature::MAX_SIGNATURE_FILE_BYTES)
            .read_to_string(&mut text)
    }) {
        Ok(_) => Ok(Some(text.trim_end().into())),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(format!("cannot read {}: {e}", path.display())),
    }
}
