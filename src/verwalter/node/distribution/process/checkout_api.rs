//! Compares the checkouts on this node with releases.

use std::collections::BTreeSet;
use std::io;

use cluster::http::{HttpRequest, HttpResponse};
use common::lithos_config::checkout::{CheckoutSummary, CheckoutUpdate, ConflictQuery, ConflictsByVolume};
use common::lithos_config::master::LithosDirectories;
use common::lithos_config::sandbox::HOST_PATH_KEYS;
use sys::path::ConfinedRootDir;

use super::ImageDistributionProcess;
use super::routes::{DistributionApiResult, parse_body};

fn open_volume(application: &str, volume: &str) -> io::Result<ConfinedRootDir> {
    let sandbox = LithosDirectories::of_this_host()
        .read_sandbox(application, HOST_PATH_KEYS)
        .map_err(io::Error::other)?;
    ConfinedRootDir::open(sandbox.data_dir().ok_or(io::ErrorKind::NotFound)?)?.subroot(volume)
}

pub(super) fn find_conflicts(application: &str, request: &HttpRequest) -> DistributionApiResult {
    let query: ConflictQuery = parse_body(request)?;
    let update = match open_volume(application, &query.volume) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(CheckoutUpdate::default()),
        volume => volume.and_then(|volume| CheckoutUpdate::plan(&volume, &query.files, query.range)),
    };
    let update = update.map_err(|e| {
        (
            500,
            format!("cannot read the checkout {:?}: {e}; try again", query.volume),
        )
    })?;
    Ok(HttpResponse::json(&update.conflicts))
}

/// Returns the files that the last update of each checkout has left to the services.
pub(super) fn last_conflicts(process: &ImageDistributionProcess, application: &str) -> ConflictsByVolume {
    let releases = process.store.releases.for_application(application).into_iter();
    let processes = releases.filter_map(|release| release.processes()).flatten();
    let volumes = BTreeSet::from_iter(processes.flat_map(|(_, process)| process.checkouts.keys()));
    let conflicts = volumes.into_iter().filter_map(|volume| {
        let summary = CheckoutSummary::read(&open_volume(application, volume).ok()?).ok()?;
        (!summary.conflicts.is_empty()).then(|| (volume.clone(), summary.conflicts))
    });
    conflicts.collect()
}
