//! Tests that verwalter can read the files that its earlier versions wrote. See `tests/fixtures/README.md`.

use std::fs;
use std::path::PathBuf;

use common::image::layout::ImageBlockLayout;
use common::secrets::openssh;
use serde_json::json;
use verwalter_decisions::election::PersistedElectionVote;
use verwalter_model::distribution::manifest::SignedReleaseManifest;
use verwalter_model::events::ClusterEventLog;
use verwalter_model::schedule::rollout::RoleRolloutProgress;

use crate::apply::records::{AppliedRoleStore, RoleHistoryStore};
use crate::backups::state::BackupState;
use crate::schedule_store::disk;

/// Returns the path of a test fixture: the storage directory of a node that ran verwalter 0.10.0.
fn storage_0_10() -> PathBuf {
    sys::testing::repository_root().join("tests/fixtures/0.10.0/verwalter")
}

fn read(name: &str) -> String {
    fs::read_to_string(storage_0_10().join(name)).unwrap()
}

#[test]
fn loads_release_0_10_schedule_with_hash_and_rollout() {
    let schedule = disk::load(&storage_0_10()).unwrap().unwrap();
    assert_eq!(schedule.stamp().hash, "d77ebf682da06412034927f42d3c7c409eb4051e");
    let rollout = RoleRolloutProgress::for_role(schedule.data(), "shop")
        .unwrap()
        .unwrap();
    assert_eq!((&*rollout.from, &*rollout.to), ("v1", "v2"));
    assert_eq!(json!(rollout.unknown_fields), json!({}));
    assert_eq!(json!(rollout), schedule.data()["upgrades"]["shop"]);
}

#[test]
fn loads_release_0_10_vote_and_events() {
    let vote: PersistedElectionVote = serde_json::from_str(&read("election.json")).unwrap();
    assert_eq!((vote.epoch, vote.known), (1, 1));
    assert_eq!(vote.vote.unwrap().to_string(), format!("{:032x}", 1));
    let events = ClusterEventLog::new(&storage_0_10()).all();
    let texts: Vec<&str> = events.iter().map(|event| &*event.text).collect();
    assert_eq!(texts, ["alpha leads", "shop: v2 on alpha"]);
}

#[test]
fn a_manifest_of_release_0_10_has_a_valid_signature_and_image_id() {
    let manifest = SignedReleaseManifest::parse(&read("release-manifest")).unwrap();
    assert!(manifest.is_signed_by(&openssh::parse_public_key(&read("release-signer.pub")).unwrap()));
    assert_eq!(manifest.name(), "_configuration/v20261226.092230");
    assert_eq!(
        ImageBlockLayout::parse(&read("image-description")).unwrap().id,
        manifest.image().id
    );
}

#[test]
fn the_record_of_0_13_keeps_its_checks() {
    let json = r#"{"failures": 0, "maintained_at": 5, "destinations": {"beta": {"identity": "key", "newest": 4,
            "upload_error": null, "checked_at": 5, "checks": 2, "check_error": "damaged"}}}"#;
    let state: BackupState = serde_json::from_str(json).unwrap();
    let beta = &state.destinations["beta"];
    assert_eq!((beta.checks, beta.check_error.as_deref()), (2, Some("damaged")));
    assert!(beta.listing.is_none());
}

#[test]
fn role_records_of_release_0_10_load() {
    let applied = AppliedRoleStore::open(&storage_0_10()).unwrap();
    assert_eq!(applied.roles().unwrap(), ["shop"]);
    let states = RoleHistoryStore::open(&storage_0_10()).unwrap().load("shop");
    assert_eq!(states.last.unwrap().variables, applied.variables("shop").unwrap());
    assert_eq!(states.before.unwrap().variables["version"], "v1");
}
