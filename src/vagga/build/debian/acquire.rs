//! Downloads and verifies the release files and package indexes of a mirror, and selects the packages to
//! install.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use sha2::Sha256;

use super::choice::{self, Choice};
use super::keyrings;
use super::mirror::{Archive, Family};
use super::packages::{self, Index};
use super::release::{self, Release};
use super::resolve;
use super::store::{self, Fetch, Store, Wanted};
use super::variant::Variant;
use crate::vagga::failure::{Failure, IoContext};
use crate::vagga::fetch::{self, digest};
use crate::vagga::signature::{self, armor, Keyring, Refusal, Verifier};

/// Version of the dependency resolver. Change it whenever the resolution rules change, to invalidate cached
/// results.
const RULES: &str = "1";

/// Settings for verifying the signatures of Debian release files.
#[derive(Debug, Clone)]
pub struct Trust {
    /// Whether to skip signature verification.
    pub unverified: bool,
    /// Keyrings to try in order. The next keyring is tried only if the previous one lacks the signing key.
    pub keyrings: Vec<Keyring>,
    /// The verification program, or `None` if neither `gpgv` nor `sqv` is installed.
    pub verifier: Option<Verifier>,
}

impl Trust {
    /// Creates a policy that uses `keyring` if given. Otherwise it uses the host's keyring, then the keyring
    /// bundled with vagga.
    pub fn new(family: Family, keyring: Option<&Path>, unverified: bool) -> Trust {
        let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
        Trust {
            unverified,
            keyrings: match keyring {
                Some(path) => vec![Keyring::Files(vec![path.to_path_buf()])],
                None => keyrings::all(family),
            },
            verifier: Verifier::find(&path),
        }
    }
}

/// A Debian suite together with its verified release file.
#[derive(Debug, Clone)]
pub struct Suite {
    pub archive: Archive,
    pub release: Release,
}

/// Downloads and verifies the release files of `archives`. Skips missing optional suites, and returns `None`
/// if a required suite is missing.
pub fn suites(
    store: &mut Store<'_>,
    family: Family,
    archives: &[Archive],
    trust: &Trust,
) -> Result<Option<Vec<Suite>>, Failure> {
    let mut suites = Vec::new();
    for archive in archives {
        match suite(store, family, archive, trust)? {
            Some(release) => suites.push(Suite {
                archive: archive.clone(),
                release,
            }),
            None if archive.required => return Ok(None),
            None => log::warn!(
                "{} has no suite {:?}; continuing without its updates",
                archive.site.url,
                archive.suite
            ),
        }
    }
    Ok(Some(suites))
}

fn suite(
    store: &mut Store<'_>,
    family: Family,
    archive: &Archive,
    trust: &Trust,
) -> Result<Option<Release>, Failure> {
    let url = format!("{}/dists/{}", archive.site.url, archive.suite);
    let kept = store.release_path(&archive.site.url, &archive.suite);
    let seen = read(store, family, archive, trust, &kept).ok();
    let fresh = match fetch_release(store, &url) {
        Ok(path) => path,
        Err(Fetch::NotFound(_)) => return Ok(None),
        Err(Fetch::Failed(why)) => {
            let seen = seen.ok_or_else(|| {
                Failure::new(why.clone()).with_hint(format!(
                    "check that the mirror is reachable, or choose another with the `{}` setting",
                    family.setting()
                ))
            })?;
            let date = seen.date.map_or("unknown date".to_string(), release::show_date);
            log::warn!("{why}; using the cached Release file dated {date}");
            return Ok(Some(seen));
        }
    };
    let result = read(store, family, archive, trust, &fresh);
    let release = match result {
        Ok(release) => release,
        Err(e) => {
            store::remove(&fresh);
            return Err(e.about(format!("{url}/InRelease")));
        }
    };
    if let Some((seen, why)) = seen.and_then(|s| release.check_not_older(&s).err().map(|why| (s, why))) {
        log::warn!("{url}: {why}; using the newer cached file");
        store::remove(&fresh);
        return Ok(Some(seen));
    }
    fs::rename(&fresh, &kept).at("save the Release file to", &kept)?;
    Ok(Some(release))
}

/// Downloads `InRelease`. If it does not exist (Ubuntu 14.04, unsigned archives), downloads `Release` and
/// appends the signature from `Release.gpg`, if any.
fn fetch_release(store: &mut Store<'_>, url: &str) -> Result<PathBuf, Fetch> {
    match store.fresh(&format!("{url}/InRelease"), "InRelease") {
        Err(Fetch::NotFound(_)) => {}
        other => return other,
    }
    let text = store.fresh(&format!("{url}/Release"), "InRelease")?;
    let signature = match store.fresh(&format!("{url}/Release.gpg"), "signature") {
        Ok(path) => path,
        Err(Fetch::NotFound(_)) => return Ok(text),
        Err(failed) => return Err(failed),
    };
    let both = fs::read(&text).and_then(|t| Ok(armor::append(t, &fs::read(&signature)?)));
    store::remove(&signature);
    both.and_then(|both| fs::write(&text, both))
        .map_err(|e| Fetch::Failed(format!("cannot write {}: {e}", text.display())))?;
    Ok(text)
}

/// Reads a release file and validates its signature, suite name and dates.
fn read(
    store: &Store<'_>,
    family: Family,
    archive: &Archive,
    trust: &Trust,
    file: &Path,
) -> Result<Release, Failure> {
    let text = if trust.unverified {
        let bytes = fs::read(file).at("read", file)?;
        armor::unverified_text(&bytes)
    } else {
        verified(store, family, trust, file)?
    };
    let release = release::parse(&text).map_err(Failure::new)?;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| d.as_secs() as i64);
    // The expiry date of an unverified file cannot be trusted, so it is not checked.
    let may_be_old = archive.site.frozen || trust.unverified;
    release
        .check_suite(&archive.suite)
        .and_then(|()| release.check_time(now, may_be_old))
        .map_err(Failure::new)?;
    Ok(release)
}

fn verified(store: &Store<'_>, family: Family, trust: &Trust, file: &Path) -> Result<Vec<u8>, Failure> {
    let refuse = |refusal: &Refusal| {
        let hint = match refusal {
            Refusal::NoVerifier => {
                "install gpgv (package gpgv, gnupg2 or gnupg) or sqv on the host; to skip verification, \
                 set `trusted: true`"
                    .to_string()
            }
            Refusal::ExpiredKey => {
                "the release has reached end of life, or the system clock is wrong; to skip verification, \
                 set `trusted: true`"
                    .to_string()
            }
            Refusal::Unsigned => {
                "if you trust the network and the mirror, set `trusted: true` to skip verification"
                    .to_string()
            }
            Refusal::UnknownKey(_) => format!(
                "set `keyring` to a file with the repository's key; if {} has new keys, install its {} \
                 package on the host",
                family.name(),
                family.keyring_package()
            ),
            Refusal::Bad(_) => {
                "if the error reports a problem on this host, fix that problem; otherwise the download is \
                 corrupt or was tampered with, so try again or use another mirror"
                    .to_string()
            }
        };
        Failure::new(format!("cannot verify the repository signature: {refusal}")).with_hint(hint)
    };
    let Some(verifier) = &trust.verifier else {
        return Err(refuse(&Refusal::NoVerifier));
    };
    let mut last = Refusal::UnknownKey(Vec::new());
    for keyring in &trust.keyrings {
        match signature::verify_release(verifier, keyring, file, store.tmp()) {
            Ok(text) => return Ok(text),
            Err(unknown @ Refusal::UnknownKey(_)) => last = unknown,
            Err(other) => return Err(refuse(&other)),
        }
    }
    Err(refuse(&last))
}

/// Specifies which packages to select for a Debian or Ubuntu base system.
#[derive(Debug, Clone)]
pub struct Request<'a> {
    pub arch: &'a str,
    pub components: &'a [String],
    pub variant: Variant,
    /// Names of additional packages to install.
    pub also: &'a [String],
}

/// Resolves the packages to install. If the result for the same request and indexes is cached, the indexes
/// are not read.
pub fn choose(
    store: &mut Store<'_>,
    suites: &[Suite],
    request: &Request<'_>,
) -> Result<Vec<Choice>, Failure> {
    let indexes = list_indexes(suites, request)?;
    let kept = store.plan_path(&key(&indexes, request));
    if let Some(choices) = fs::read_to_string(&kept).ok().and_then(|t| choice::from_text(&t)) {
        return Ok(choices);
    }
    let mut index = Index::default();
    for (nth, path, listed) in &indexes {
        let suite = suites.get(usize::from(*nth)).ok_or_else(|| {
            Failure::new(
                "internal error: a package index refers to a suite that was not loaded; please \
                 report this bug",
            )
        })?;
        let file = fetch_index(store, suite, path, listed)?;
        packages::open(&file)
            .map_err(|e| e.to_string())
            .and_then(|input| index.read(input, *nth))
            .map_err(|e| {
                Failure::new(format!(
                    "{}/dists/{}/{path}: {e}; this package index cannot be read, so try again later or use \
                     another mirror",
                    suite.archive.site.url, suite.archive.suite
                ))
            })?;
    }
    let choices =
        resolve::resolve(&index, request.arch, request.variant, request.also).map_err(Failure::new)?;
    write_atomically(store.tmp(), &kept, choice::to_text(&choices).as_bytes())
        .at("save the package list to", &kept)?;
    Ok(choices)
}

/// A package index to download: the position of its suite, its path, and its entry in the release file.
type Listing = (u16, String, release::Listed);

/// Lists the `Packages` files of all suites and components, choosing the best available compression for each.
fn list_indexes(suites: &[Suite], request: &Request<'_>) -> Result<Vec<Listing>, Failure> {
    let mut all = Vec::new();
    for (nth, suite) in (0u16..).zip(suites) {
        for component in request.components {
            let base = format!("{component}/binary-{}/Packages", request.arch);
            let found = [".xz", ".zst", ".gz", ""].iter().find_map(|ending| {
                let path = format!("{base}{ending}");
                suite
                    .release
                    .files
                    .get(&path)
                    .map(|listed| (path, listed.clone()))
            });
            match found {
                Some((path, listed)) => all.push((nth, path, listed)),
                None if suite.archive.required => {
                    return Err(Failure::new(format!(
                        "{}/dists/{} has no packages in component {component:?} for {} (available \
                         components: {}; architectures: {}); choose a component and an architecture from \
                         these lists",
                        suite.archive.site.url,
                        suite.archive.suite,
                        request.arch,
                        suite.release.components.join(" "),
                        suite.release.architectures.join(" ")
                    )))
                }
                None => log::info!("suite {} has no component {component}", suite.archive.suite),
            }
        }
    }
    Ok(all)
}

/// Downloads one index. Uses the `by-hash` URL if the mirror supports it, so that a concurrent mirror update
/// cannot interfere.
fn fetch_index(
    store: &mut Store<'_>,
    suite: &Suite,
    path: &str,
    listed: &release::Listed,
) -> Result<PathBuf, Failure> {
    let wanted = Wanted {
        sha256: &listed.sha256,
        size: listed.size,
    };
    let base = format!("{}/dists/{}", suite.archive.site.url, suite.archive.suite);
    let plain = format!("{base}/{path}");
    if suite.release.by_hash {
        let dir = path.rsplit_once('/').map_or("", |(dir, _)| dir);
        let by_hash = format!("{base}/{dir}/by-hash/SHA256/{}", listed.sha256);
        match store.by_digest(&by_hash, wanted, path) {
            Err(Fetch::NotFound(_)) => {}
            other => return Ok(other?),
        }
    }
    store.by_digest(&plain, wanted, path).map_err(|e| {
        Failure::from(e).with_hint(
            "the mirror may be unreachable or in the middle of an update; to change mirrors, set \
             `debian-mirror` or `ubuntu-mirror` in your settings, or `mirror` of !DebianRelease",
        )
    })
}

fn key(indexes: &[Listing], request: &Request<'_>) -> String {
    let indexes: Vec<String> = indexes
        .iter()
        .map(|(nth, path, listed)| format!("{nth} {path} {}", listed.sha256))
        .collect();
    let fixed = [RULES, request.arch, request.variant.name()];
    let names = request.also.iter().map(String::as_str);
    let indexes = indexes.iter().map(String::as_str);
    digest::of_texts::<Sha256>(fixed.into_iter().chain(names).chain(indexes))
}

/// Downloads the packages and returns their paths in the order of `choices`. Reports progress in bytes.
pub fn fetch_packages(
    store: &mut Store<'_>,
    suites: &[Suite],
    choices: &[Choice],
    progress: fetch::OnProgress,
) -> Result<Vec<PathBuf>, Failure> {
    let mut files = Vec::with_capacity(choices.len());
    for choice in choices {
        let suite = suites.get(usize::from(choice.archive)).ok_or_else(|| {
            Failure::new(
                "internal error: a selected package refers to a suite that was not loaded; please \
                 report this bug",
            )
        })?;
        let url = format!("{}/{}", suite.archive.site.url, choice.filename);
        files.push((
            url,
            Wanted {
                sha256: &choice.sha256,
                size: choice.size,
            },
        ));
    }
    store.all_by_digest(&files, progress).map_err(|e| {
        Failure::from(e).with_hint(
            "the mirror may be unreachable or in the middle of an update; to change mirrors, set \
             `debian-mirror` or `ubuntu-mirror` in your settings, or `mirror` of !DebianRelease",
        )
    })?;
    Ok(choices.iter().map(|c| store.path_of(&c.sha256)).collect())
}

fn write_atomically(scratch: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = scratch.join("plan");
    fs::write(&temporary, bytes)?;
    fs::rename(&temporary, path)
}
