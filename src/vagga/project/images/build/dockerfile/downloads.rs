//! The URLs of `ADD` instructions without `--checksum`, whose files can change.
//!
//! The cached download is an input of the image, so a version check needs no network. Where Docker would build, [`refresh`]
//! downloads the files again, and a changed file rebuilds the image.

use std::collections::BTreeSet;
use std::fs::File;

use vagga_base::failure::VaggaError;
use vagga_base::fetch::{self, DownloadClient, FileFetchRequest, ProxySettingsSource};
use vagga_base::options::ContainerRebuildPolicy;

use crate::config::build_graph::containers_of_build;
use crate::config::{SetupStep, VaggaProject};
use crate::dockerfile::instruction::{DockerfileCopyInstruction, DockerfileOperation};
use crate::images::version::VersionHashInputEncoder;
use crate::storage::ProjectStorage;

fn unpinned_urls(copy: &DockerfileCopyInstruction) -> impl Iterator<Item = &String> {
    let is_file_url = |source: &&String| {
        let path = source.split(['?', '#']).next().unwrap_or_default();
        (path.starts_with("http://") || path.starts_with("https://")) && !path.ends_with(".git")
    };
    copy.sources
        .iter()
        .filter(is_file_url)
        .filter(|_| copy.sha256.is_none())
}

fn urls_of_build<'a>(project: &'a VaggaProject, container: &'a str) -> BTreeSet<&'a String> {
    let mut urls = BTreeSet::new();
    for step in containers_of_build(project, container)
        .into_iter()
        .flat_map(|container| &container.setup)
    {
        if let SetupStep::Instruction(instruction) = step
            && let DockerfileOperation::Copy(copy) = &instruction.op
        {
            urls.extend(unpinned_urls(copy));
        }
    }
    urls
}

fn request<'a>(
    project: &'a VaggaProject,
    storage: &'a ProjectStorage,
    url: &'a String,
) -> FileFetchRequest<'a> {
    FileFetchRequest {
        urls: std::slice::from_ref(url),
        sha256: None,
        cache: &storage.cache,
        project: &project.root,
        external_volumes: &project.settings.external_volumes,
    }
}

fn download(project: &VaggaProject, storage: &ProjectStorage, url: &String) -> Result<(), VaggaError> {
    if project.settings.cache_dir.is_none() {
        storage.create_dir(&storage.cache)?;
    }
    let proxies = ProxySettingsSource::from_setting(project.settings.proxy_env_vars);
    let client = || DownloadClient::new(&proxies);
    fetch::refresh(&mut None, &request(project, storage, url), client, &mut |_, _| {})?;
    Ok(())
}

pub(super) fn hash(e: &mut VersionHashInputEncoder, copy: &DockerfileCopyInstruction) {
    for url in unpinned_urls(copy) {
        // An image that was built without this field has no record of its download.
        e.field("download", url);
        let cached = fetch::cached_file(&request(e.project, e.storage, url));
        if let Some(file) = cached.and_then(|path| File::open(path).ok()) {
            e.extra_file(file);
        }
    }
}

/// Downloads the current files for the build of `container`, unless `mode` forbids that build.
pub fn refresh(
    project: &VaggaProject,
    storage: &ProjectStorage,
    container: &str,
    mode: ContainerRebuildPolicy,
) -> Result<(), VaggaError> {
    if matches!(
        mode,
        ContainerRebuildPolicy::NoBuild | ContainerRebuildPolicy::NoVersionCheck
    ) {
        return Ok(());
    }
    urls_of_build(project, container)
        .into_iter()
        .try_for_each(|url| download(project, storage, url))
}

/// Downloads the files that the cache lacks for the build of `container`. Returns whether there were any.
pub fn fetch_missing(
    project: &VaggaProject,
    storage: &ProjectStorage,
    container: &str,
) -> Result<bool, VaggaError> {
    let mut missing = urls_of_build(project, container);
    missing.retain(|url| fetch::cached_file(&request(project, storage, url)).is_none());
    missing
        .iter()
        .try_for_each(|url| download(project, storage, url))?;
    Ok(!missing.is_empty())
}
