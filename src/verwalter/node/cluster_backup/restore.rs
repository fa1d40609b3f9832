//! Downloads the cluster's backup to the first server of a new cluster. Nothing here writes to the storage.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use sys::host_program;
use verwalter_model::application::data::RestoreDetails;
use verwalter_model::distribution::manifest::ReleaseManifest;
use verwalter_model::distribution::rollback_secrets::SecretDifferences;
use verwalter_model::distribution::sandbox::SandboxImageSettings;
use verwalter_model::secrets_key::{self, PRIVATE_KEY_FILE, PUBLIC_KEY_FILE};

use super::contents::{CONTENTS_FILE, CONTENTS_FORMAT, ClusterBackupContents, SavedRelease, index_dir};
use super::save::TRANSFER_TIMEOUT;
use super::storage::{RepositoryPassword, StagedStorage, StorageRequest, newest_snapshot};
use crate::backups::child::{self, time_limit};
use crate::backups::restic_error::ResticError;
use crate::backups::settings::PASSWORD_FILE;
use crate::host::files::create_dirs;
use crate::host::files::{read_optional, remove_path, write_file};
use crate::release_secrets::SecretsRule;

/// Has the downloaded `files`, their `contents.json`, and an empty file in `done` for each finished step.
pub const REBUILD_DIR: &str = "/var/lib/verwalter/rebuild";

/// Returns the location of the file that had the absolute `path` in the old cluster.
pub fn downloaded(path: impl AsRef<Path>) -> PathBuf {
    format!("{REBUILD_DIR}/files{}", path.as_ref().display()).into()
}

fn read_downloaded(path: impl AsRef<Path>) -> Result<String, String> {
    read_optional(&downloaded(&path))?.ok_or_else(|| {
        format!(
            "the backup lacks {}; remove its newest snapshot with `restic forget`",
            path.as_ref().display()
        )
    })
}

fn read_contents() -> Result<ClusterBackupContents, String> {
    let contents = serde_json::from_str::<ClusterBackupContents>(&read_downloaded(CONTENTS_FILE)?).ok();
    contents
        .filter(|contents| contents.format <= CONTENTS_FORMAT)
        .ok_or_else(|| {
            "the backup has an unknown format; use the version of verwalter that the old cluster ran".into()
        })
}

/// Images may have setuid files, so only root can enter the directory.
fn create_private_dir(path: &Path) -> Result<(), String> {
    let parent = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let created = parent.and_then(|()| create_dirs(path, 0o700));
    created.map_err(|e| format!("cannot create {}: {e}", path.display()))
}

fn run(command: &mut Command) -> Result<(), String> {
    child::run(command, &mut time_limit(TRANSFER_TIMEOUT)).map(drop)
}

/// Selects the newest generation that has a snapshot, and returns that snapshot.
fn find_newest_snapshot(storage: &mut StagedStorage) -> Result<Option<Value>, String> {
    let mut newest = Ok(None);
    for generation in 0.. {
        storage.generation = generation;
        match storage.query(RepositoryPassword::Owner, &["--no-lock", "snapshots", "--json"]) {
            Ok(listing) => {
                if let Some(snapshot) = newest_snapshot(&listing)? {
                    newest = Ok(Some((generation, snapshot)));
                }
            }
            Err(ResticError::MissingRepository(_)) => break,
            Err(ResticError::WrongPassword(_)) => {
                newest = Err(
                    "this owner key does not open the backup; pass the old cluster's owner key with --key",
                );
            }
            Err(reason) => return Err(format!("{reason}; check the URL and the credentials")),
        }
    }
    let (generation, snapshot) = newest?.unzip();
    storage.generation = generation.unwrap_or_default();
    Ok(snapshot)
}

/// Downloads the newest backup and installs its keys. Returns the time of the backup.
pub fn download(mut request: StorageRequest) -> Result<String, String> {
    let mut storage = StagedStorage::new(&request)?;
    let snapshot = find_newest_snapshot(&mut storage)?;
    let snapshot =
        snapshot.ok_or("it has no backup of a cluster; use the URL that was passed to --backup-to")?;
    let [id, time] = ["id", "time"].map(|key| snapshot[key].as_str().unwrap_or_default());
    remove_path(Path::new(REBUILD_DIR))?;
    create_private_dir(Path::new(REBUILD_DIR))?;
    run(storage
        .command(
            RepositoryPassword::Owner,
            &["--no-lock", "restore", id, "--target"],
        )
        .arg(downloaded("")))?;
    run(host_program::command("sync").args(["-f", REBUILD_DIR]))?;
    let architecture = read_contents()?.architecture;
    if architecture != std::env::consts::ARCH {
        return Err(format!(
            "its images and databases need {architecture} servers; use servers of that architecture"
        ));
    }
    let key = read_downloaded(PRIVATE_KEY_FILE)?;
    if secrets_key::differs_from(&key) {
        return Err(format!(
            "this server has another secrets key in {PRIVATE_KEY_FILE}; reinstall the server"
        ));
    }
    write_file(Path::new(PRIVATE_KEY_FILE), &key, 0o600)?;
    write_file(
        Path::new(PUBLIC_KEY_FILE),
        &(secrets_key::public_line(&key)? + "\n"),
        0o644,
    )?;
    request.setup.password = read_downloaded(PASSWORD_FILE)?.trim().into();
    request.setup.install()?;
    write_file(
        &Path::new(REBUILD_DIR).join("contents.json"),
        &read_downloaded(CONTENTS_FILE)?,
        0o600,
    )?;
    Ok(without_fraction(time))
}

fn without_fraction(time: &str) -> String {
    let (seconds, rest) = time.split_once('.').unwrap_or((time, ""));
    format!(
        "{seconds}{}",
        rest.trim_start_matches(|c: char| c.is_ascii_digit())
    )
}

/// Returns the release that starts on the restored `data`, with its secrets, and the secrets that differ.
pub fn choose_secrets(
    application: &str,
    data: &RestoreDetails,
) -> Result<(ReleaseManifest, SecretDifferences), String> {
    let saved = saved_release(&mut read_contents()?, application)?;
    let rule = SecretsRule {
        releases: &Vec::from_iter(saved.manifests().cloned()),
        current: &saved.manifest,
        image_dir: SandboxImageSettings::read(application)?.image_dir,
        restores_secrets: data.choice.restores_secrets,
    };
    let earlier = saved.of_backup.clone().filter(|_| data.choice.with_release);
    let mut code = earlier.unwrap_or(saved.manifest.clone());
    let differences = rule.apply(&mut code, Some(data))?;
    Ok((code, differences))
}

fn saved_release(contents: &mut ClusterBackupContents, application: &str) -> Result<SavedRelease, String> {
    let release = contents.releases.remove(application);
    release.ok_or_else(|| format!("the backup has no release of {application}"))
}

/// Puts the images of `application` into this node's image store, from which the other nodes fetch them.
pub fn install_images(application: &str, storage: &Path) -> Result<(), String> {
    let mut contents = read_contents()?;
    let release = saved_release(&mut contents, application)?;
    let image_dir = SandboxImageSettings::read(application)?.image_dir;
    create_private_dir(&image_dir)?;
    let images = release.manifests().flat_map(|manifest| &manifest.images);
    for name in images.map(|image| &image.name) {
        let (source, target) = (downloaded(release.image_dir.join(name)), image_dir.join(name));
        if !target.exists() {
            // A node treats every image under its final name as complete.
            let partial = image_dir.join(format!(".rebuild.{name}"));
            let copy = |options| {
                remove_path(&partial)?;
                run(host_program::command("cp").arg(options).args([&source, &partial]))
            };
            // Hard links need no space, but work only within one file system.
            copy("-al").or_else(|_| copy("-a"))?;
            run(host_program::command("sync").arg("-f").arg(&partial))?;
            std::fs::rename(&partial, &target)
                .map_err(|e| format!("cannot create {}: {e}", target.display()))?;
        }
        write_file(
            &index_dir(storage).join(name),
            &read_downloaded(contents.index_dir.join(name))?,
            0o600,
        )?;
    }
    Ok(())
}
