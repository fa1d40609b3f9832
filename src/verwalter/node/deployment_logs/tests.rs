//! Tests for deployment logs on disk: file names, symlinks, index positions and retention.

use std::fs;
use std::io::Read;
use std::os::unix::fs::symlink;
use std::time::Duration;

use serde_json::Value;
use sys::testing::TestTempDir;

use super::reader::{RequestedLogStream, open};
use super::*;

fn read(t: &TestTempDir, source: RequestedLogStream<'_>, name: &str) -> io::Result<String> {
    let mut text = String::new();
    open(&t.0, source, name)?.read_to_string(&mut text)?;
    Ok(text)
}

#[test]
fn index_records_point_to_marker_lines() {
    let t = TestTempDir::new();
    let logs = DeploymentLogWriter::open(&t.0).unwrap();
    let mut text = logs
        .open_rotating(&DeploymentLogStream::Role("web".into()))
        .unwrap();
    logs.write_marker(&mut text, "D1", &DeploymentLogMarker::RoleStart)
        .unwrap();
    text.write("Template variables: {}\n").unwrap();
    let mut other = logs
        .open_latest(&DeploymentLogStream::Role("web".into()))
        .unwrap();
    logs.write_marker(
        &mut other,
        "D1",
        &DeploymentLogMarker::ActionStart("a.render.yaml".into()),
    )
    .unwrap();
    logs.write_changes("D1", "ec354c56c0", &["web: new", "db: gone"])
        .unwrap();

    let role = read(&t, RequestedLogStream::Role("web"), "latest").unwrap();
    let index = read(&t, RequestedLogStream::Index, "latest").unwrap();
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
    let changes = read(&t, RequestedLogStream::Changes, segment.as_str().unwrap()).unwrap();
    assert!(
        changes.ends_with(": ec354c56: db: gone\n") && changes.lines().count() == 2,
        "{changes}"
    );
}

#[test]
fn tail_returns_complete_lines_after_start_offset() {
    let t = TestTempDir::new();
    let mut text = DeploymentLogWriter::open(&t.0)
        .unwrap()
        .open_rotating(&DeploymentLogStream::Global)
        .unwrap();
    text.write("before\n").unwrap();
    let start = text.size();
    assert_eq!((start, text.tail(start)), (7, String::new()));
    text.write("one\ntwo\n").unwrap();
    assert_eq!(text.tail(start), "one\ntwo");
    text.write(&format!("{}\nlast\n", "x".repeat(2000))).unwrap();
    assert_eq!(text.tail(start), "last");
    text.write(&" WARN 2031-04-05T00:00:00Z: lithos_check: sandbox blog has no image\n".repeat(50))
        .unwrap();
    assert_eq!(text.tail(start), "last");
}

#[test]
fn full_segment_is_rotated_when_deployment_starts() {
    let t = TestTempDir::new();
    let logs = DeploymentLogWriter::open(&t.0).unwrap();
    let stream = DeploymentLogStream::Role("web".into());
    logs.open_rotating(&stream).unwrap();
    let old = t.0.join("web/log.20200101000000.txt");
    let first = fs::read_link(t.0.join("web/latest")).unwrap();
    fs::rename(t.0.join("web").join(first), &old).unwrap();
    fs::remove_file(t.0.join("web/latest")).unwrap();
    symlink("log.20200101000000.txt", t.0.join("web/latest")).unwrap();
    fs::File::options()
        .write(true)
        .open(&old)
        .unwrap()
        .set_len(segment::MAX_SEGMENT_BYTES)
        .unwrap();
    assert_eq!(logs.open_latest(&stream).unwrap().segment, "20200101000000");
    let new = logs.open_rotating(&stream).unwrap().segment;
    assert_ne!(new, "20200101000000");
    assert_eq!(logs.open_latest(&stream).unwrap().segment, new);
    assert!(read(&t, RequestedLogStream::Role("web"), "20200101000000").is_ok());
}

#[test]
fn rejects_path_traversal_and_symlinks() {
    let t = TestTempDir::new();
    let logs = DeploymentLogWriter::open(&t.0).unwrap();
    for name in ["", ".index", "a/b", "../x", "..", "a\nb", &"x".repeat(201)] {
        let error = logs
            .open_rotating(&DeploymentLogStream::Role(name.into()))
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{name:?}");
    }
    logs.open_rotating(&DeploymentLogStream::Role("web".into()))
        .unwrap();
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
        let error = open(&t.0, RequestedLogStream::Role(role), name).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound, "{role} {name}");
    }
    // If a log file is replaced by a symlink, writing to the log must not follow that symlink.
    fs::remove_file(t.0.join("web/latest")).unwrap();
    symlink("log.20200101000000.txt", t.0.join("web/latest")).unwrap();
    assert!(
        logs.open_latest(&DeploymentLogStream::Role("web".into()))
            .is_err()
    );
    assert_eq!(fs::read(t.0.join("secret")).unwrap(), b"x");
}

#[test]
fn expires_by_age_then_by_size_and_keeps_current_segment() {
    let t = TestTempDir::new();
    let logs = DeploymentLogWriter::open(&t.0).unwrap();
    let now = std::time::SystemTime::now();
    let file = |name: &str, size: u64, days: u64| {
        let path = t.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = fs::File::create(path).unwrap();
        file.set_len(size).unwrap();
        file.set_modified(now - Duration::from_secs(days * 86_400))
            .unwrap();
    };
    file("web/log.20200101000000.txt", 100, 5);
    file("web/log.20200102000000.txt", 100, 4);
    file("web/log.20200103000000.txt", 100, 3);
    file("web/notes.txt", 100, 300);
    symlink("log.20200103000000.txt", t.0.join("web/latest")).unwrap();
    file("gone/log.20190101000000.txt", 100, 200);
    symlink("log.20190101000000.txt", t.0.join("gone/latest")).unwrap();
    let limits = LogRetentionLimits {
        max_age: Duration::from_secs(100 * 86_400),
        max_total_bytes: 150,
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
fn serves_external_logs_from_configured_directories() {
    let t = TestTempDir::new();
    assert_eq!(
        external::ExternalLogDirs::load(&t.0),
        Ok(external::ExternalLogDirs::default())
    );
    fs::create_dir_all(t.0.join("sandbox/more")).unwrap();
    fs::create_dir(t.0.join("log")).unwrap();
    fs::write(t.0.join("log/web.log"), "hello").unwrap();
    let log_dir = t.0.join("log").display().to_string();
    fs::write(
        t.0.join("sandbox/a.yaml"),
        format!("_x: 1\nlog-dirs: {{shop: {log_dir}, nginx: /x}}\n"),
    )
    .unwrap();
    fs::write(
        t.0.join("sandbox/more/b.yaml"),
        "log_dirs: {nginx: /var/log/nginx}\n",
    )
    .unwrap();
    let folders = external::ExternalLogDirs::load(&t.0).unwrap();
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
    let error = external::ExternalLogDirs::load(&t.0).unwrap_err();
    assert!(error.contains("c.yaml:") && error.contains("other"), "{error}");
}
