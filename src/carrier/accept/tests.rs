use super::*;
use crate::secrets::samples::PUBLIC;
use crate::sys::fs::tests::Temp;
use std::os::unix::fs::PermissionsExt;

fn write(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
}

pub fn settings(dir: &Path) -> Settings {
    Settings {
        config: dir.into(),
        storage: "/var/lib/verwalter".into(),
        schedule: dir.join("schedule.json"),
        address: ([127, 0, 0, 1], 8380).into(),
        hostname: "alpha".into(),
        zone: String::new(),
        cluster: String::new(),
        key: None,
    }
}

/// Writes and loads an `accept.yaml` that has the first sample key as its owner, followed by `extra_yaml`.
pub fn rules(dir: &Path, more: &str) -> Result<Option<Rules>, String> {
    write(
        &dir.join(FILE),
        &format!("owners: [\"{}\"]\n{more}", PUBLIC.trim()),
    );
    Rules::read(&settings(dir))
}

fn other() -> String {
    let keys = super::super::record::tests::keys();
    openssh::line(keys[1].public())
}

#[test]
fn without_the_file_there_are_no_rules() {
    let t = Temp::new();
    assert_eq!(Rules::read(&settings(&t.0)), Ok(None));
    let none = rules(&t.0, "").unwrap().unwrap();
    assert!(!none.takes("shop") && none.free == Reserve::Percent(10));
    let all = rules(&t.0, "applications: {'*': {}, blog: {keys: [ci]}}\nfree: 5%")
        .unwrap()
        .unwrap();
    assert!(all.takes("shop") && all.takes("blog") && all.free == Reserve::Percent(5));
}

#[test]
fn errors_have_a_place() {
    let t = Temp::new();
    for (more, part) in [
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
        let error = rules(&t.0, more).unwrap_err();
        assert!(error.contains(part) && !error.contains('\n'), "{more}: {error}");
    }
    for (text, part) in [
        ("{}", "owners"),
        ("owners: []", "accept.yaml:1:"),
        ("owners:\n- ssh-rsa AAAA x", "accept.yaml:2:3: "),
    ] {
        write(&t.0.join(FILE), text);
        let error = Rules::read(&settings(&t.0)).unwrap_err();
        assert!(error.contains(part), "{text}: {error}");
    }
    rules(&t.0, "").unwrap();
    fs::set_permissions(t.0.join(FILE), fs::Permissions::from_mode(0o664)).unwrap();
    assert!(Rules::read(&settings(&t.0)).unwrap_err().contains("chmod go-w"));
}

#[test]
fn deploy_keys_may_what_their_file_says() {
    let t = Temp::new();
    fs::create_dir(t.0.join("keys")).unwrap();
    let file = |name: &str, text: &str| write(&t.0.join("keys").join(name), text);
    file(
        "ci.yaml",
        &format!("key: {}\napplications: [blog, news]", other()),
    );
    file("all.yaml", &format!("key: {}\napplications: ['*']", other()));
    file("owner.yaml", &format!("key: {PUBLIC}\napplications: [news]"));
    file("note.txt", "x");
    let found = rules(&t.0, "applications: {'*': {}, news: {keys: [release]}}")
        .unwrap()
        .unwrap();
    assert!(
        matches!(&found.problems[..], [one] if one.contains("keys/all.yaml:2:") && one.contains("only owners")),
        "{:?}",
        found.problems
    );
    let keys = super::super::record::tests::keys();
    let who = |number: usize| found.who(&openssh::fingerprint(keys[number].public())).unwrap();
    let (owner, ci) = (who(0), who(1));
    assert!(owner.is_owner() && !ci.is_owner());
    assert_eq!((&*owner.name, &*ci.name), ("test-key", "ci"));
    assert_eq!(found.permit(owner, "shop"), Ok(()));
    assert_eq!(found.permit(ci, "blog"), Ok(()));
    assert_eq!(
        found.permit(ci, "shop"),
        Err("key ci may deploy blog, news, but not shop; use another key".into())
    );
    assert!(found
        .permit(ci, "news")
        .unwrap_err()
        .contains("not listed under `keys`"));
    assert!(found
        .permit(ci, CONFIGURATION)
        .unwrap_err()
        .contains("only an owner key"));
    assert!(found.who("SHA256:x").is_none());
}
