use serde_json::{Value, json};

use super::*;
use crate::distribution::manifest::{ReleaseManifestImageRef, SignedReleaseManifest, image_name};
use crate::distribution::release_variables::violations;
use crate::testing::{WEB_IMAGE, application_manifest, keys};

/// A release whose `db` has the content `image`. `source` has the reference and the day on which it was built.
fn release(version: &str, image: u8, source: Option<(&str, Option<u64>)>) -> ReleaseManifest {
    let mut manifest = application_manifest(version, json!({"web": {"image": WEB_IMAGE, "is_web": true}}));
    let id = format!("{image:02x}").repeat(32);
    let name = image_name("shop", &id);
    manifest.variables[PROCESSES_VARIABLE]["db"] =
        json!({"image": name, "base_image": name, "has_volume": true, "volumes": {"/data": "db"}});
    if let Some((reference, day)) = source {
        let record = json!({
            "digest": format!("sha256:{id}"), "created": day.map(|day| day * 86400), "pulled": 0,
            "used_by": ["db"], "base_of": ["db"],
        });
        manifest
            .variables
            .insert(PULLED_IMAGES_VARIABLE.name.into(), json!({reference: record}));
    }
    let signature = Some(format!("lithos-image-v1:{id}:x"));
    manifest
        .images
        .push(ReleaseManifestImageRef { name, id, signature });
    manifest
}

/// The first of `releases` is running.
fn history(releases: &[&ReleaseManifest], status: Value) -> ApplicationReleaseHistory {
    let rollout = json!({"from": releases[0].version, "to": releases[0].version});
    serde_json::from_value(json!({"releases": releases, "rollout": rollout, "status": status})).unwrap()
}

#[test]
fn versions_order_images_before_dates_do() {
    for (old, new, is_downgrade) in [
        (("pg:16", 5), ("pg:16", 4), true),
        (("pg:16", 5), ("pg:16", 6), false),
        (("pg:16", 5), ("pg:17", 4), false),
        (("pg:17-alpine", 5), ("pg:16", 6), true),
        (("pg:16.10", 5), ("pg:16.9", 6), true),
        (("pg:16", 5), ("pg:16.4", 4), true),
        (("pg:16", 5), ("pg:16-alpine", 4), false),
        (("host:5000/pg", 5), ("host:5000/pg:latest", 4), true),
        (("redis:8", 5), ("valkey:7", 4), false),
    ] {
        let history = history(&[&release("v1", 1, Some((old.0, Some(old.1))))], json!({}));
        let mut next = release("v2", 2, Some((new.0, Some(new.1))));
        assert_eq!(
            history.check_downgrade(&next).is_err(),
            is_downgrade,
            "{old:?} {new:?}"
        );
        next.variables.insert("downgrade_data_stores".into(), true.into());
        assert_eq!(history.check_downgrade(&next), Ok(()));
    }
}

#[test]
fn a_client_without_digests_cannot_return_to_an_earlier_image() {
    let (first, mut second) = (release("v1", 1, None), release("v2", 2, Some(("pg:16", None))));
    history(&[&first], json!({})).record_earlier_images(&mut second);
    // The order is still known when the node has dropped the first manifest.
    for history in [
        history(&[&second, &first], json!({})),
        history(&[&second], json!({})),
    ] {
        let error = history.check_downgrade(&release("v3", 1, None)).unwrap_err();
        assert!(
            error.contains("db back to an image that it had before v2"),
            "{error}"
        );
        assert_eq!(history.check_downgrade(&release("v3", 2, None)), Ok(()));
        assert_eq!(history.check_downgrade(&release("v3", 3, None)), Ok(()));
        let mut unchanged = release("v3", 2, Some(("pg:16", None)));
        history.record_earlier_images(&mut unchanged);
        assert_eq!(unchanged.variables, second.variables);
    }
    let signed = SignedReleaseManifest::new(second, &keys()[0]).unwrap();
    assert_eq!(
        (signed.check_shell_safe(), violations(&signed).count()),
        (Ok(()), 0)
    );
}

#[test]
fn an_image_that_has_failed_can_be_tried_again() {
    let [first, failed, third] = [1, 2, 3].map(|image| release(&format!("v{image}"), image, None));
    let history = history(
        &[&third, &failed, &first],
        json!({"results": {"v2": {"result": "rolled back"}}}),
    );
    assert_eq!(history.check_downgrade(&release("v4", 2, None)), Ok(()));
}

#[test]
fn the_digest_of_a_kept_service_survives_a_rollback_and_a_backup() {
    let (mut rollback, newer) = (
        release("v3", 1, Some(("pg:16", None))),
        release("v2", 2, Some(("pg:16", None))),
    );
    let first = release("v1", 1, Some(("pg:16", None)));
    let history = history(
        &[&rollback, &newer, &first],
        json!({"kept_services": {"db": "v2"}}),
    );
    assert_eq!(history.running_images(), recorded_images(&newer));
    assert!(history.check_downgrade(&release("v4", 1, None)).is_err());
    keep_records(&mut rollback, "db", &newer);
    assert_eq!(recorded_images(&rollback), recorded_images(&newer));
}

#[test]
fn a_release_without_digests_is_recognized_by_its_content() {
    let recorded = release("v1", 1, Some(("pg:16", None)));
    let same = history(&[&release("v2", 1, None), &recorded], json!({}));
    assert_eq!(same.running_images(), recorded_images(&recorded));

    let unknown = history(&[&release("v2", 2, None), &recorded], json!({}));
    assert_eq!(unknown.running_images(), PulledImages::new());
    let check = |image, unpulled: &[&str]| {
        let unpulled = unpulled.iter().map(ToString::to_string).collect();
        unknown.check_unrequested_change(&release("v3", image, Some(("pg:16", None))), &unpulled)
    };
    assert_eq!((check(2, &["db"]), check(3, &[])), (Ok(()), Ok(())));
    assert!(check(3, &["db"]).unwrap_err().contains("--pull db"));
}

#[test]
fn a_record_may_lack_its_digest() {
    let record = PulledImage {
        used_by: ["db".into()].into(),
        ..PulledImage::default()
    };
    assert_eq!(json!(record), json!({"used_by": ["db"], "base_of": []}));
    assert_eq!(
        serde_json::from_value::<PulledImage>(json!(record)).unwrap(),
        record
    );
}
