use std::os::unix::fs::PermissionsExt;

use common::secrets::samples::PUBLIC_KEY;
use sys::testing::TestTempDir;

use super::*;
use crate::testing::{load_rules, settings, write};

fn other_public_key() -> String {
    let keys = crate::testing::keys();
    openssh::public_key_line(keys[1].public())
}

#[test]
fn rules_require_accept_file_and_have_defaults() {
    let t = TestTempDir::new();
    assert_eq!(DeployAcceptanceRules::read(&settings(&t.0)), Ok(None));
    let none = load_rules(&t.0, "").unwrap().unwrap();
    assert!(!none.accepts("shop") && none.disk_reserve == DiskSpaceReserve::Percent(10));
    let all = load_rules(&t.0, "applications: {'*': {}, blog: {keys: [ci]}}\nfree: 5%")
        .unwrap()
        .unwrap();
    assert!(all.accepts("shop") && all.accepts("blog") && all.disk_reserve == DiskSpaceReserve::Percent(5));
}

#[test]
fn invalid_settings_are_reported_with_position() {
    let t = TestTempDir::new();
    for (extra_yaml, expected) in [
        ("applications: {a/b: {}}", "accept.yaml:2:"),
        ("free: 95%", "accept.yaml:2:7: "),
        ("free: much", "from 0% to 90%"),
        ("free: 10", "or a size"),
        ("rate: 5", "accept.yaml:2:7: "),
        ("applications: {a: {keep: 0}}", "accept.yaml:2:"),
        ("configuration: {a: /}", "would also replace"),
        (
            "configuration: {a: /etc}",
            "would also replace /etc/orchestration.key",
        ),
        (
            "configuration: {a: /var/lib/verwalter/x}",
            "would also replace /var/lib/verwalter",
        ),
        (
            "configuration: {a: /srv/a, b: /srv/a/b}",
            "would also replace /srv/a/b",
        ),
        ("configuration: {a: /srv/a/..}", "absolute path"),
        ("configuration: {a/b: /srv/a}", "the name may contain only"),
        (
            &format!("configuration: {{a: {}}}", t.0.display()),
            "accept.yaml; list only directories",
        ),
    ] {
        let error = load_rules(&t.0, extra_yaml).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains('\n'),
            "{extra_yaml}: {error}"
        );
    }
    for (text, expected) in [
        ("{}", "owners"),
        ("owners: []", "accept.yaml:1:"),
        ("owners:\n- ssh-rsa AAAA x", "accept.yaml:2:3: "),
    ] {
        write(&t.0.join(ACCEPT_FILE), text);
        let error = DeployAcceptanceRules::read(&settings(&t.0)).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
    load_rules(&t.0, "").unwrap();
    fs::set_permissions(t.0.join(ACCEPT_FILE), fs::Permissions::from_mode(0o664)).unwrap();
    assert!(
        DeployAcceptanceRules::read(&settings(&t.0))
            .unwrap_err()
            .contains("chmod go-w")
    );
}

#[test]
fn deploy_keys_are_limited_to_listed_applications() {
    let t = TestTempDir::new();
    fs::create_dir(t.0.join("keys")).unwrap();
    let file = |name: &str, text: &str| write(&t.0.join("keys").join(name), text);
    file(
        "ci.yaml",
        &format!("key: {}\napplications: [blog, news]", other_public_key()),
    );
    file(
        "all.yaml",
        &format!("key: {}\napplications: ['*']", other_public_key()),
    );
    file("owner.yaml", &format!("key: {PUBLIC_KEY}\napplications: [news]"));
    file("note.txt", "x");
    let loaded = load_rules(&t.0, "applications: {'*': {}, news: {keys: [release]}}")
        .unwrap()
        .unwrap();
    assert!(
        matches!(&loaded.problems[..], [one] if one.contains("keys/all.yaml:2:") && one.contains("only owners")),
        "{:?}",
        loaded.problems
    );
    let keys = crate::testing::keys();
    let signer = |number: usize| {
        loaded
            .find_signer(&openssh::fingerprint(keys[number].public()))
            .unwrap()
    };
    let (owner, ci) = (signer(0), signer(1));
    assert!(owner.is_owner() && !ci.is_owner());
    assert_eq!((&*owner.name, &*ci.name), ("test-key", "ci"));
    assert_eq!(loaded.authorize(owner, "shop"), Ok(()));
    assert_eq!(loaded.authorize(ci, "blog"), Ok(()));
    assert_eq!(
        loaded.authorize(ci, "shop"),
        Err("key ci may deploy blog, news, but not shop; use another key".into())
    );
    assert!(
        loaded
            .authorize(ci, "news")
            .unwrap_err()
            .contains("not listed under `keys`")
    );
    assert!(
        loaded
            .authorize(ci, CONFIGURATION)
            .unwrap_err()
            .contains("only an owner key")
    );
    assert!(loaded.find_signer("SHA256:x").is_none());
}
