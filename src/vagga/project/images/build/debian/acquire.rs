//! Downloads and verifies the release files and package indexes of a mirror, and selects the packages to
//! install.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use sha2::Sha256;
use vagga_base::failure::{IoErrorContextExt, VaggaError};
use vagga_base::fetch::{self, digest};
use vagga_base::host_packages::{self, HostPackage};
use vagga_base::signature::{self, OpenPgpKeyring, OpenPgpVerifier, SignatureVerifyError, armor};

use super::mirror::{AptDistroFamily, AptSuiteLocation};
use super::packages::{self, DebianPackageIndex};
use super::release::{self, DebianReleaseFile};
use super::selection::{self, SelectedDebianPackage};
use super::store::{self, DebianDownloadCache, ExpectedFileDigest, MirrorFetchError};
use super::variant::DebianBootstrapVariant;
use super::{keyrings, resolve};

/// Version of the dependency resolver. Change it whenever the resolution rules change, to invalidate cached
/// results.
const RESOLVER_VERSION: &str = "1";

/// Settings for verifying the signatures of Debian release files.
#[derive(Debug, Clone)]
pub struct AptReleaseSignaturePolicy {
    /// Whether to skip signature verification.
    pub unverified: bool,
    /// Keyrings to try in order. The next keyring is tried only if the previous one lacks the signing key.
    pub keyrings: Vec<OpenPgpKeyring>,
    /// The verification program, or `None` if neither `gpgv` nor `sqv` is installed.
    pub verifier: Option<OpenPgpVerifier>,
}

impl AptReleaseSignaturePolicy {
    /// Creates a policy that uses `keyring` if given. Otherwise it uses the host's keyring, then the keyring
    /// bundled with vagga.
    pub fn new(
        family: AptDistroFamily,
        keyring: Option<&Path>,
        unverified: bool,
    ) -> AptReleaseSignaturePolicy {
        let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
        AptReleaseSignaturePolicy {
            unverified,
            keyrings: match keyring {
                Some(path) => vec![OpenPgpKeyring::Files(vec![path.to_path_buf()])],
                None => keyrings::candidates(family),
            },
            verifier: OpenPgpVerifier::find(&path),
        }
    }
}

/// A Debian suite, such as `trixie-updates`, together with its verified `Release` file.
#[derive(Debug, Clone)]
pub struct VerifiedDebianSuite {
    pub archive: AptSuiteLocation,
    pub release: DebianReleaseFile,
}

/// Downloads and verifies the `Release` file of each suite in `archives`. Optional suites that the mirror
/// lacks are skipped. Returns `None` if the mirror lacks a required suite.
pub fn fetch_suites(
    store: &mut DebianDownloadCache<'_>,
    family: AptDistroFamily,
    archives: &[AptSuiteLocation],
    trust: &AptReleaseSignaturePolicy,
) -> Result<Option<Vec<VerifiedDebianSuite>>, VaggaError> {
    let mut suites = Vec::new();
    for archive in archives {
        match load_suite_release(store, family, archive, trust)? {
            Some(release) => suites.push(VerifiedDebianSuite {
                archive: archive.clone(),
                release,
            }),
            None if archive.required => return Ok(None),
            None => log::warn!(
                "mirror {} has no suite {:?}; continuing without the package updates from that suite; if \
                 you need those updates, use another mirror",
                archive.site.url,
                archive.suite
            ),
        }
    }
    Ok(Some(suites))
}

fn load_suite_release(
    store: &mut DebianDownloadCache<'_>,
    family: AptDistroFamily,
    archive: &AptSuiteLocation,
    trust: &AptReleaseSignaturePolicy,
) -> Result<Option<DebianReleaseFile>, VaggaError> {
    let url = format!("{}/dists/{}", archive.site.url, archive.suite);
    let cached_path = store.release_path(&archive.site.url, &archive.suite);
    let cached = read_release(store, family, archive, trust, &cached_path).ok();
    let fresh = match fetch_release(store, &url) {
        Ok(path) => path,
        Err(MirrorFetchError::NotFound(_)) => return Ok(None),
        Err(MirrorFetchError::Failed(reason)) => {
            let cached = cached.ok_or_else(|| {
                VaggaError::new(reason.clone()).with_hint(format!(
                    "check that the mirror is reachable, or choose another with the `{}` setting",
                    family.mirror_setting_name()
                ))
            })?;
            let date = cached
                .date
                .map_or("unknown date".to_string(), release::format_date);
            log::warn!(
                "{reason}; continuing with the cached repository metadata (Release file dated {date}), so \
                 the build may install older package versions"
            );
            return Ok(Some(cached));
        }
    };
    let result = read_release(store, family, archive, trust, &fresh);
    let release = match result {
        Ok(release) => release,
        Err(e) => {
            store::remove(&fresh);
            return Err(e.with_context(format!("{url}/InRelease")));
        }
    };
    if let Some((cached, reason)) =
        cached.and_then(|s| release.check_not_older(&s).err().map(|reason| (s, reason)))
    {
        log::warn!(
            "{url}: {reason}; using the newer cached file, so no action is needed unless this warning \
             persists (then use another mirror)"
        );
        store::remove(&fresh);
        return Ok(Some(cached));
    }
    fs::rename(&fresh, &cached_path).with_path("save the Release file to", &cached_path)?;
    Ok(Some(release))
}

/// Downloads a suite's `InRelease` file. If it does not exist (Ubuntu 14.04, unsigned archives), downloads
/// `Release` and appends the signature from `Release.gpg`, if any.
fn fetch_release(store: &mut DebianDownloadCache<'_>, url: &str) -> Result<PathBuf, MirrorFetchError> {
    match store.fetch_uncached(&format!("{url}/InRelease"), "InRelease") {
        Err(MirrorFetchError::NotFound(_)) => {}
        other => return other,
    }
    let text = store.fetch_uncached(&format!("{url}/Release"), "InRelease")?;
    let signature = match store.fetch_uncached(&format!("{url}/Release.gpg"), "signature") {
        Ok(path) => path,
        Err(MirrorFetchError::NotFound(_)) => return Ok(text),
        Err(error) => return Err(error),
    };
    let both = fs::read(&text).and_then(|t| Ok(armor::append(t, &fs::read(&signature)?)));
    store::remove(&signature);
    both.and_then(|both| fs::write(&text, both))
        .map_err(|e| MirrorFetchError::Failed(format!("cannot write {}: {e}", text.display())))?;
    Ok(text)
}

/// Reads a release file and validates its signature, suite name and dates.
fn read_release(
    store: &DebianDownloadCache<'_>,
    family: AptDistroFamily,
    archive: &AptSuiteLocation,
    trust: &AptReleaseSignaturePolicy,
    file: &Path,
) -> Result<DebianReleaseFile, VaggaError> {
    let text = if trust.unverified {
        let bytes = fs::read(file).with_path("read", file)?;
        armor::unverified_text(&bytes)
    } else {
        verify_signature(store, family, trust, file)?
    };
    let release = release::parse(&text).map_err(VaggaError::new)?;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| d.as_secs() as i64);
    // Skip the expiry check for a repository that is no longer updated. Also skip it if signatures are not
    // verified, because the expiry date cannot be trusted then.
    let allow_expired = archive.site.frozen || trust.unverified;
    release
        .check_suite(&archive.suite)
        .and_then(|()| release.check_time(now, allow_expired))
        .map_err(VaggaError::new)?;
    Ok(release)
}

fn verify_signature(
    store: &DebianDownloadCache<'_>,
    family: AptDistroFamily,
    trust: &AptReleaseSignaturePolicy,
    file: &Path,
) -> Result<Vec<u8>, VaggaError> {
    let to_failure = |error: &SignatureVerifyError| {
        let hint = match error {
            SignatureVerifyError::NoVerifier => {
                format!(
                    "{}; or, to skip the verification, set `trusted: true`",
                    host_packages::install_command(&[HostPackage::SignatureChecker])
                )
            }
            SignatureVerifyError::ExpiredKey => {
                "the release has reached end of life, or the system clock is wrong; to skip verification, \
                 set `trusted: true`"
                    .to_string()
            }
            SignatureVerifyError::Unsigned => {
                "if you trust the network and the mirror, set `trusted: true` to skip verification"
                    .to_string()
            }
            SignatureVerifyError::UnknownKey(_) => format!(
                "set `keyring` to a file with the repository's key; if {} has new keys, install its {} \
                 package on the host",
                family.name(),
                family.keyring_package()
            ),
            SignatureVerifyError::Bad(_) => {
                "if the error names a local file or program, check it and the free disk space. Otherwise \
                 the download is corrupt or was tampered with: build again, or choose another mirror with \
                 `debian-mirror` or `ubuntu-mirror` in ~/.vagga.yaml"
                    .to_string()
            }
        };
        VaggaError::new(format!("cannot verify the repository signature: {error}")).with_hint(hint)
    };
    let Some(verifier) = &trust.verifier else {
        return Err(to_failure(&SignatureVerifyError::NoVerifier));
    };
    let mut last_error = SignatureVerifyError::UnknownKey(Vec::new());
    for keyring in &trust.keyrings {
        match signature::verify_release(verifier, keyring, file, store.tmp()) {
            Ok(text) => return Ok(text),
            Err(unknown @ SignatureVerifyError::UnknownKey(_)) => last_error = unknown,
            Err(other) => return Err(to_failure(&other)),
        }
    }
    Err(to_failure(&last_error))
}

/// Specifies which packages to select for a Debian or Ubuntu base system.
#[derive(Debug, Clone)]
pub struct BasePackageSelectionRequest<'a> {
    pub arch: &'a str,
    pub components: &'a [String],
    pub variant: DebianBootstrapVariant,
    /// Names of additional packages to install.
    pub extra_packages: &'a [String],
}

/// Resolves the packages to install. If the result for the same request and indexes is cached, the indexes
/// are not read.
pub fn select_packages(
    store: &mut DebianDownloadCache<'_>,
    suites: &[VerifiedDebianSuite],
    request: &BasePackageSelectionRequest<'_>,
) -> Result<Vec<SelectedDebianPackage>, VaggaError> {
    let indexes = list_indexes(suites, request)?;
    let cached_path = store.plan_path(&selection_cache_key(&indexes, request));
    if let Some(choices) = fs::read_to_string(&cached_path)
        .ok()
        .and_then(|t| selection::from_text(&t))
    {
        return Ok(choices);
    }
    let mut index = DebianPackageIndex::default();
    for (suite_index, path, listed) in &indexes {
        let suite = suites.get(usize::from(*suite_index)).ok_or_else(|| {
            VaggaError::new(
                "internal error: a package index refers to a suite that was not loaded; please \
                 report this bug",
            )
        })?;
        let file = fetch_index(store, suite, path, listed)?;
        packages::open(&file)
            .map_err(|e| e.to_string())
            .and_then(|input| index.read(input, *suite_index))
            .map_err(|e| {
                VaggaError::new(format!(
                    "{}/dists/{}/{path}: {e}; this package index cannot be read, so try again later or use \
                     another mirror",
                    suite.archive.site.url, suite.archive.suite
                ))
            })?;
    }
    let choices = resolve::resolve(&index, request.arch, request.variant, request.extra_packages)
        .map_err(VaggaError::new)?;
    write_atomically(store.tmp(), &cached_path, selection::to_text(&choices).as_bytes())
        .with_path("save the package list to", &cached_path)?;
    Ok(choices)
}

/// A `Packages` index file to download: the position of its suite in the list of suites, its path, and its
/// checksum and size from the suite's `Release` file.
type PackageIndexLocation = (u16, String, release::AptIndexFileChecksum);

/// Lists the `Packages` files of all suites and components, choosing the best available compression for each.
fn list_indexes(
    suites: &[VerifiedDebianSuite],
    request: &BasePackageSelectionRequest<'_>,
) -> Result<Vec<PackageIndexLocation>, VaggaError> {
    let mut all = Vec::new();
    for (suite_index, suite) in (0u16..).zip(suites) {
        for component in request.components {
            let base = format!("{component}/binary-{}/Packages", request.arch);
            let found = [".xz", ".zst", ".gz", ""].iter().find_map(|extension| {
                let path = format!("{base}{extension}");
                suite
                    .release
                    .files
                    .get(&path)
                    .map(|listed| (path, listed.clone()))
            });
            match found {
                Some((path, listed)) => all.push((suite_index, path, listed)),
                None if suite.archive.required => {
                    return Err(VaggaError::new(format!(
                        "{}/dists/{} has no packages in component {component:?} for {} (available \
                         components: {}; architectures: {}); choose a component and an architecture from \
                         these lists",
                        suite.archive.site.url,
                        suite.archive.suite,
                        request.arch,
                        suite.release.components.join(" "),
                        suite.release.architectures.join(" ")
                    )));
                }
                None => log::info!("suite {} has no component {component}", suite.archive.suite),
            }
        }
    }
    Ok(all)
}

/// Downloads one `Packages` index file. Uses the `by-hash` URL if the mirror supports it, so that a
/// concurrent mirror update cannot cause a checksum mismatch.
fn fetch_index(
    store: &mut DebianDownloadCache<'_>,
    suite: &VerifiedDebianSuite,
    path: &str,
    listed: &release::AptIndexFileChecksum,
) -> Result<PathBuf, VaggaError> {
    let expected = ExpectedFileDigest {
        sha256: &listed.sha256,
        size: listed.size,
    };
    let base = format!("{}/dists/{}", suite.archive.site.url, suite.archive.suite);
    let plain_url = format!("{base}/{path}");
    if suite.release.by_hash {
        let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
        let by_hash = format!("{base}/{dir}/by-hash/SHA256/{}", listed.sha256);
        match store.fetch_by_digest(&by_hash, expected, path) {
            Err(MirrorFetchError::NotFound(_)) => {}
            other => return Ok(other?),
        }
    }
    store.fetch_by_digest(&plain_url, expected, path).map_err(|e| {
        VaggaError::from(e).with_hint(
            "the mirror may be unreachable or in the middle of an update; try again later, or choose \
             another mirror with `debian-mirror` or `ubuntu-mirror` in ~/.vagga.yaml",
        )
    })
}

fn selection_cache_key(
    indexes: &[PackageIndexLocation],
    request: &BasePackageSelectionRequest<'_>,
) -> String {
    let indexes: Vec<String> = indexes
        .iter()
        .map(|(suite_index, path, listed)| format!("{suite_index} {path} {}", listed.sha256))
        .collect();
    let fixed = [RESOLVER_VERSION, request.arch, request.variant.name()];
    let names = request.extra_packages.iter().map(String::as_str);
    let indexes = indexes.iter().map(String::as_str);
    digest::hash_strings::<Sha256>(fixed.into_iter().chain(names).chain(indexes))
}

/// Downloads the packages and returns their paths in the order of `choices`. Reports progress in bytes.
pub fn fetch_packages(
    store: &mut DebianDownloadCache<'_>,
    suites: &[VerifiedDebianSuite],
    choices: &[SelectedDebianPackage],
    progress: fetch::DownloadProgressCallback,
) -> Result<Vec<PathBuf>, VaggaError> {
    let mut files = Vec::with_capacity(choices.len());
    for choice in choices {
        let suite = suites.get(usize::from(choice.archive)).ok_or_else(|| {
            VaggaError::new(
                "internal error: a selected package refers to a suite that was not loaded; please \
                 report this bug",
            )
        })?;
        let url = format!("{}/{}", suite.archive.site.url, choice.filename);
        files.push((
            url,
            ExpectedFileDigest {
                sha256: &choice.sha256,
                size: choice.size,
            },
        ));
    }
    store.fetch_all_by_digest(&files, progress).map_err(|e| {
        VaggaError::from(e).with_hint(
            "the mirror may be unreachable or in the middle of an update; try again later, or choose \
             another mirror with `debian-mirror` or `ubuntu-mirror` in ~/.vagga.yaml",
        )
    })?;
    Ok(choices.iter().map(|c| store.blob_path(&c.sha256)).collect())
}

fn write_atomically(scratch: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = scratch.join("plan");
    fs::write(&temporary, bytes)?;
    fs::rename(&temporary, path)
}
