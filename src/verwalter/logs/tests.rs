//! Tests for deployment logs on disk: file names, symlinks, index positions and retention.

use std::fs;
use std::io::Read;
use std::os::unix::fs::symlink;

use serde_json::Value;

use super::reader::{open, Source};
use super::*;
use crate::sys::fs::tests::Temp;

fn read(t: &Temp, source: Source<'_>, name: &str) -> io::Result<String> {
    let mut text = String::new();
    open(&t.0, source, name)?.read_to_string(&mut text)?;
    Ok(text)
}

#[test]
fn records_point_at_the_lines_of_their_markers() {
    let t = Temp::new();
    let logs = Logs::open(&t.0).unwrap();
    let mut text = logs.begin(&Stream::Role("web".into())).unwrap();
    logs.mark(&mut text, "D1", &Marker::RoleStart).unwrap();
    text.write("Template variables: {}\n").unwrap();
    let mut other = logs.join(&Stream::Role("web".into())).unwrap();
    logs.mark(&mut other, "D1", &Marker::ActionStart("a.render.yaml".into()))
        .unwrap();
    logs.changes("D1", "ec354c56c0", &["web: new", "db: gone"])
        .unwrap();

    let role = read(&t, Source::Role("web"), "latest").unwrap();
    let index = read(&t, Source::Index, "latest").unwrap();
    let records: Vec<Value> = index.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    assert_eq!(records.len(), 3);
    for (record, marker) in records.iter().zip(["RoleStart", "ActionStart"]) {
        let offset = record[2]["fields"][2].as_u64().unwrap() as usize;
        let line = role[offset..].lines().next().unwrap();
        assert!(
            line.contains(&format!(" D1 ------------ web: {marker}")),
            "{line}"
        );
    }
    let (segment, offset) = (&records[2][2]["fields"][0], &records[2][2]["fields"][1]);
    assert_eq!(
        (offset.as_u64(), records[2][3].as_str()),
        (Some(0), Some("DeploymentChanges"))
    );
    let changes = read(&t, Source::Changes, segment.as_str().unwrap()).unwrap();
    assert!(
        changes.ends_with(": ec354c56: db: gone\n") && changes.lines().count() == 2,
        "{changes}"
    );
}

#[test]
fn the_last_lines_are_whole_and_no_older_than_asked_for() {
    let t = Temp::new();
    let mut text = Logs::open(&t.0).unwrap().begin(&Stream::Global).unwrap();
    text.write("before\n").unwrap();
    let start = text.size();
    assert_eq!((start, text.tail(start)), (7, String::new()));
    text.write("one\ntwo\n").unwrap();
    assert_eq!(text.tail(start), "one\ntwo");
    text.write(&format!("{}\nlast\n", "x".repeat(2000))).unwrap();
    assert_eq!(text.tail(start), "last");
}

#[test]
fn a_full_text_is_followed_by_another_when_a_deployment_begins() {
    let t = Temp::new();
    let logs = Logs::open(&t.0).unwrap();
    let stream = Stream::Role("web".into());
    logs.begin(&stream).unwrap();
    let old = t.0.join("web/log.20200101000000.txt");
    let first = fs::read_link(t.0.join("web/latest")).unwrap();
    fs::rename(t.0.join("web").join(first), &old).unwrap();
    fs::remove_file(t.0.join("web/latest")).unwrap();
    symlink("log.20200101000000.txt", t.0.join("web/latest")).unwrap();
    fs::File::options()
        .write(true)
        .open(&old)
        .unwrap()
        .set_len(segment::FULL)
        .unwrap();
    assert_eq!(logs.join(&stream).unwrap().segment, "20200101000000");
    let new = logs.begin(&stream).unwrap().segment;
    assert_ne!(new, "20200101000000");
    assert_eq!(logs.join(&stream).unwrap().segment, new);
    assert!(read(&t, Source::Role("web"), "20200101000000").is_ok());
}

#[test]
fn names_that_lead_elsewhere_are_refused() {
    let t = Temp::new();
    let logs = Logs::open(&t.0).unwrap();
    for name in ["", ".index", "a/b", "../x", "..", "a\nb", &"x".repeat(201)] {
        let error = logs.begin(&Stream::Role(name.into())).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{name:?}");
    }
    logs.begin(&Stream::Role("web".into())).unwrap();
    fs::write(t.0.join("secret"), "x").unwrap();
    symlink("../secret", t.0.join("web/log.20200101000000.txt")).unwrap();
    for (role, name) in [
        ("web", "log.20200101000000.txt"),
        ("web", "../secret"),
        ("web", ""),
        (".index", "latest"),
        ("..", "secret"),
        ("none", "latest"),
    ] {
        let error = open(&t.0, Source::Role(role), name).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound, "{role} {name}");
    }
    // Writers must not follow a symlink that replaces a segment either.
    fs::remove_file(t.0.join("web/latest")).unwrap();
    symlink("log.20200101000000.txt", t.0.join("web/latest")).unwrap();
    assert!(logs.join(&Stream::Role("web".into())).is_err());
    assert_eq!(fs::read(t.0.join("secret")).unwrap(), b"x");
}

#[test]
fn old_files_go_by_age_then_by_size_but_not_what_is_in_use() {
    let t = Temp::new();
    let logs = Logs::open(&t.0).unwrap();
    let now = std::time::SystemTime::now();
    let file = |name: &str, size: u64, days: u64| {
        let path = t.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = fs::File::create(path).unwrap();
        file.set_len(size).unwrap();
        file.set_modified(now - std::time::Duration::from_secs(days * 86_400))
            .unwrap();
    };
    file("web/log.20200101000000.txt", 100, 5);
    file("web/log.20200102000000.txt", 100, 4);
    file("web/log.20200103000000.txt", 100, 3);
    file("web/notes.txt", 100, 300);
    symlink("log.20200103000000.txt", t.0.join("web/latest")).unwrap();
    file("gone/log.20190101000000.txt", 100, 200);
    symlink("log.20190101000000.txt", t.0.join("gone/latest")).unwrap();
    let limits = Limits {
        age: 100 * 86_400,
        size: 150,
    };
    assert_eq!(logs.expire(&limits).unwrap(), 3);
    assert!(!t.0.join("gone").exists());
    let mut left: Vec<_> = fs::read_dir(t.0.join("web"))
        .unwrap()
        .map(|e| e.unwrap().file_name())
        .collect();
    left.sort();
    assert_eq!(left, ["latest", "log.20200103000000.txt", "notes.txt"]);
    assert_eq!(logs.expire(&limits).unwrap(), 0);
}

#[test]
fn logs_of_others_are_shown_by_the_names_in_the_sandbox_folder() {
    let t = Temp::new();
    assert_eq!(external::Folders::load(&t.0), Ok(external::Folders::default()));
    fs::create_dir_all(t.0.join("sandbox/more")).unwrap();
    fs::create_dir(t.0.join("log")).unwrap();
    fs::write(t.0.join("log/web.log"), "hello").unwrap();
    let own = t.0.join("log").display().to_string();
    fs::write(
        t.0.join("sandbox/a.yaml"),
        format!("_x: 1\nlog-dirs: {{shop: {own}, nginx: /x}}\n"),
    )
    .unwrap();
    fs::write(
        t.0.join("sandbox/more/b.yaml"),
        "log_dirs: {nginx: /var/log/nginx}\n",
    )
    .unwrap();
    let folders = external::Folders::load(&t.0).unwrap();
    assert_eq!(folders.0["nginx"], Path::new("/var/log/nginx"));
    let mut text = String::new();
    folders
        .open("shop/web.log")
        .unwrap()
        .read_to_string(&mut text)
        .unwrap();
    assert_eq!(text, "hello");
    let kind = |name| folders.open(name).unwrap_err().kind();
    assert_eq!(kind("none/web.log"), io::ErrorKind::PermissionDenied);
    for name in [
        "shop",
        "shop/",
        "shop/../sandbox/a.yaml",
        "shop/none",
        "shop//etc/passwd",
    ] {
        assert_eq!(kind(name), io::ErrorKind::NotFound, "{name}");
    }
    fs::write(t.0.join("sandbox/c.yaml"), "log-dirs: {x: relative}\nother: 1\n").unwrap();
    let error = external::Folders::load(&t.0).unwrap_err();
    assert!(error.contains("c.yaml:") && error.contains("other"), "{error}");
}
