//! A replaced secret that is in use without a person's consent is reported.

use verwalter_model::application::data::DataOperationKind::Restore;

use super::*;

fn with_key(code: u32, key: &str) -> TestRelease {
    let value = format!("v2:key:app:k.{key}:payload");
    without_new_job(code).with("web", json!({"secrets": {"KEY": value}}))
}

#[test]
fn a_failed_release_leaves_a_warning_until_its_secret_is_deployed() {
    let mut cluster = running(with_key(1, "leaked"));
    cluster.crash("web.2");
    assert_eq!(cluster.deploy(with_key(2, "new")), RolledBack);
    assert_contains(cluster.problems(), "v1 runs with the earlier value of KEY");
    cluster.deploy(with_key(1, "leaked").marked(json!({"restart_of": "v1"})));
    assert_contains(cluster.problems(), "v3 runs with the earlier value of KEY");
    assert_eq!(cluster.deploy(with_key(4, "new")), Deployed);
    assert_lacks(cluster.problems(), "KEY");
    // The nodes accept this rollback only with --restore-secrets.
    cluster.deploy(with_key(1, "leaked").marked(json!({"rollback_of": "v1"})));
    assert_lacks(cluster.problems(), "KEY");
}

#[test]
fn a_failed_release_warns_about_an_image_only_if_its_secrets_are_unknown() {
    let second = || without_new_job(2).with("web", json!({"built_secrets": {"KEY": "k.new"}}));
    for (first, warns) in [
        (without_new_job(1), true),
        (without_new_job(1).with_current_rules(), false),
    ] {
        let mut cluster = running(first);
        cluster.crash("web.2");
        assert_eq!(cluster.deploy(second().with_current_rules()), RolledBack);
        let warning = "v1 may run with an earlier value of KEY";
        assert_eq!(cluster.problems().contains(warning), warns);
        assert_eq!(cluster.deploy(without_new_job(3).with_current_rules()), Deployed);
        assert_lacks(cluster.problems(), "KEY");
    }
}

#[test]
fn a_replaced_value_that_moves_to_another_name_is_not_reported() {
    let mut cluster = running(with_key(1, "old"));
    let secrets = json!({"KEY": "v2:key:app:k.new:payload", "FALLBACK": "v2:key:app:k.old:payload"});
    assert_eq!(
        cluster.deploy(without_new_job(2).with("web", json!({"secrets": secrets}))),
        Deployed
    );
    assert_lacks(cluster.problems(), "earlier value");
}

#[test]
fn a_release_that_awaits_its_data_starts_only_in_the_restore_and_its_outdated_image_is_reported() {
    let image = || json!({"built_secrets": {"KEY": "k.leaked"}});
    let mut cluster = running(with_key(1, "leaked").with("web", image()));
    cluster.enable_backups();
    cluster.wait(3);
    assert_eq!(cluster.deploy(with_key(2, "new")), Deployed);
    cluster.take_starts();
    let markers =
        json!({"rollback_of": "v1", "awaits_data": true, "replaced_secrets": [["KEY", "k.leaked"]]});
    let substitute = cluster.upload(with_key(1, "new").with("web", image()).marked(markers));
    cluster.wait(20);
    assert_eq!(cluster.take_starts(), "");
    assert_eq!(cluster.status.awaiting_data.as_ref(), Some(&substitute));

    cluster.restore_with_release(Restore, "b", 0);
    let (_, operation) = cluster.data.driver.as_mut().unwrap();
    operation.restore.choice.substitute = Some(substitute.clone());
    cluster.wait_for_generation(1);
    cluster.wait_for_phase(ReleasePhase::Deployed);
    assert_eq!(cluster.running_version(), substitute);
    assert_contains(&cluster.entry("b", "web").secrets["KEY"], "k.new");
    assert_eq!(cluster.reason("v2"), "a restore has returned to v1");
    assert_contains(cluster.problems(), "v3 runs with the earlier value of KEY");
}
