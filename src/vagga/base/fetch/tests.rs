//! Download tests against a small HTTP server on the loopback interface.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

use super::source::cache_name;
use super::*;

static NEXT_DIR_ID: AtomicUsize = AtomicUsize::new(0);

struct FetchTestDir(PathBuf);

impl FetchTestDir {
    fn new() -> FetchTestDir {
        let n = NEXT_DIR_ID.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("vagga-fetch-{}-{n}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        FetchTestDir(dir)
    }
}

impl Drop for FetchTestDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Starts a server that runs until the process exits, and returns its URL and a request counter. `handler`
/// maps the request number, path and `Range` header to the raw response.
fn serve(
    handler: impl Fn(usize, &str, Option<&str>) -> Vec<u8> + Send + 'static,
) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let count = Arc::new(AtomicUsize::new(0));
    let counter = count.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let n = counter.fetch_add(1, Ordering::Relaxed);
            respond(stream, |path, range| handler(n, path, range));
        }
    });
    (url, count)
}

fn respond(mut stream: TcpStream, handler: impl Fn(&str, Option<&str>) -> Vec<u8>) {
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
    let first = lines.next().unwrap().unwrap();
    let mut range = None;
    for line in lines
        .by_ref()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
    {
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("range: ") {
            range = Some(value.to_owned());
        }
    }
    let path = first.split(' ').nth(1).unwrap().to_owned();
    let _ = stream.write_all(&handler(&path, range.as_deref()));
}

fn ok(body: &[u8], content_length: usize, extra: &str) -> Vec<u8> {
    let mut response =
        format!("HTTP/1.1 200 OK\r\nContent-Length: {content_length}\r\nConnection: close\r\n{extra}\r\n")
            .into_bytes();
    response.extend_from_slice(body);
    response
}

fn get(url: &str, sha256: Option<&str>, cache: &Path) -> Result<Vec<u8>, FileFetchError> {
    let request = FileFetchRequest {
        urls: &[url.to_owned()],
        sha256,
        cache,
        project: Path::new("/nonexistent"),
        external_volumes: &BTreeMap::new(),
    };
    let mut client = None;
    let path = fetch(
        &mut client,
        &request,
        || DownloadClient::new(&ProxySettingsSource::None),
        &mut |_, _| (),
    )?;
    Ok(fs::read(path).unwrap())
}

/// SHA-256 digest of the string `payload`.
const PAYLOAD_DIGEST: &str = "239f59ed55e737c77147cf55ad0c1b030b6d7ee748a7426952f9b852d5a935e5";

fn count_partial_files(cache: &Path) -> usize {
    let entries = fs::read_dir(cache.join("downloads")).unwrap();
    entries
        .flatten()
        .filter(|e| e.file_name().to_string_lossy().ends_with(".part"))
        .count()
}

#[test]
fn a_file_is_fetched_once() {
    let temp = FetchTestDir::new();
    let (url, count) = serve(|_, _, _| ok(b"payload", 7, ""));
    let url = format!("{url}/x");
    assert_eq!(get(&url, None, &temp.0).unwrap(), b"payload");
    assert_eq!(get(&url, None, &temp.0).unwrap(), b"payload");
    assert_eq!(count.load(Ordering::Relaxed), 1);
    assert_eq!(count_partial_files(&temp.0), 0);
}

#[test]
fn verifies_digest_case_insensitively() {
    let temp = FetchTestDir::new();
    let (url, _) = serve(|_, _, _| ok(b"payload", 7, ""));
    let url = format!("{url}/x");
    assert_eq!(get(&url, Some(PAYLOAD_DIGEST), &temp.0).unwrap(), b"payload");
    assert_eq!(
        get(&url, Some(&PAYLOAD_DIGEST.to_uppercase()), &temp.0).unwrap(),
        b"payload"
    );
    let wrong_digest = "0".repeat(64);
    let error = get(&url, Some(&wrong_digest), &temp.0).unwrap_err().to_string();
    assert!(
        error.contains(&format!(
            "checksum mismatch: expected {wrong_digest} but got {PAYLOAD_DIGEST}"
        )),
        "{error}"
    );
    assert_eq!(count_partial_files(&temp.0), 0);
}

#[test]
fn corrupt_cached_file_is_downloaded_again() {
    let temp = FetchTestDir::new();
    let (url, count) = serve(|_, _, _| ok(b"payload", 7, ""));
    let url = format!("{url}/x");
    get(&url, Some(PAYLOAD_DIGEST), &temp.0).unwrap();
    let file = temp
        .0
        .join("downloads")
        .join(cache_name(&url, Some(PAYLOAD_DIGEST)));
    fs::write(&file, b"poison!").unwrap();
    assert_eq!(get(&url, Some(PAYLOAD_DIGEST), &temp.0).unwrap(), b"payload");
    assert_eq!(count.load(Ordering::Relaxed), 2);
}

#[test]
fn interrupted_download_is_resumed() {
    let temp = FetchTestDir::new();
    let (url, count) = serve(|n, _, range| match (n, range) {
        (0, None) => ok(b"pay", 7, "ETag: \"1\"\r\n"),
        (1, Some("bytes=3-")) => {
            let head = "HTTP/1.1 206 Partial Content\r\nContent-Length: 4\r\nContent-Range: bytes 3-6/7\r\n";
            format!("{head}ETag: \"1\"\r\nConnection: close\r\n\r\nload").into_bytes()
        }
        (n, range) => panic!("unexpected request {n} for {range:?}"),
    });
    assert_eq!(get(&format!("{url}/x"), None, &temp.0).unwrap(), b"payload");
    assert_eq!(count.load(Ordering::Relaxed), 2);
}

/// Returns a 206 response with the bytes `first..=last` of the string `payload`.
fn partial(first: usize, last: usize) -> Vec<u8> {
    let body = &"payload"[first..=last];
    let headers = format!(
        "Content-Length: {}\r\nContent-Range: bytes {first}-{last}/7",
        body.len()
    );
    format!("HTTP/1.1 206 Partial Content\r\n{headers}\r\nETag: \"1\"\r\nConnection: close\r\n\r\n{body}")
        .into_bytes()
}

#[test]
fn partial_response_at_another_offset_restarts_the_download() {
    let temp = FetchTestDir::new();
    let (url, count) = serve(|n, _, range| match (n, range) {
        (0, None) => ok(b"pay", 7, "ETag: \"1\"\r\n"),
        (_, Some(_)) => partial(5, 6),
        (_, None) => ok(b"payload", 7, ""),
    });
    assert_eq!(get(&format!("{url}/x"), None, &temp.0).unwrap(), b"payload");
    assert_eq!(count.load(Ordering::Relaxed), 3);
}

#[test]
fn partial_response_that_ends_early_is_continued() {
    let temp = FetchTestDir::new();
    let (url, _) = serve(|_, _, range| match range {
        None => partial(0, 4),
        Some("bytes=5-") => partial(5, 6),
        Some(range) => panic!("unexpected request for {range}"),
    });
    assert_eq!(get(&format!("{url}/x"), None, &temp.0).unwrap(), b"payload");
}

#[test]
fn repeated_truncation_reports_url_and_byte_count() {
    let temp = FetchTestDir::new();
    let (url, _) = serve(|_, _, _| ok(b"pay", 7, ""));
    let url = format!("{url}/x");
    let error = get(&url, None, &temp.0).unwrap_err().to_string();
    assert!(error.contains(&url) && error.contains("3 of 7 bytes"), "{error}");
    assert_eq!(count_partial_files(&temp.0), 0);
}

#[test]
fn partial_file_with_known_digest_is_resumed() {
    let temp = FetchTestDir::new();
    let (url, _) = serve(|_, _, range| {
        match range {
        Some("bytes=3-") => {
            b"HTTP/1.1 206 Partial Content\r\nContent-Length: 4\r\nContent-Range: bytes 3-6/7\r\nConnection: close\r\n\r\nload"
                .to_vec()
        }
        _ => ok(b"wrong", 5, ""),
    }
    });
    let url = format!("{url}/x");
    let dir = temp.0.join("downloads");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join(cache_name(&url, Some(PAYLOAD_DIGEST)) + ".part"), b"pay").unwrap();
    assert_eq!(get(&url, Some(PAYLOAD_DIGEST), &temp.0).unwrap(), b"payload");
}

#[test]
fn client_errors_are_final_and_redirects_are_followed() {
    let temp = FetchTestDir::new();
    let (url, count) = serve(|_, path, _| match path {
        "/old" => {
            b"HTTP/1.1 302 Found\r\nLocation: /new\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".to_vec()
        }
        "/new" => ok(b"payload", 7, ""),
        _ => b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".to_vec(),
    });
    assert_eq!(get(&format!("{url}/old"), None, &temp.0).unwrap(), b"payload");
    let before = count.load(Ordering::Relaxed);
    let error = get(&format!("{url}/none"), None, &temp.0).unwrap_err();
    assert!(matches!(&error, FileFetchError::Rejected { status, .. } if *status == 404));
    assert!(error.to_string().contains("404"), "{error}");
    assert_eq!(count.load(Ordering::Relaxed), before + 1);
    let error = get(&format!("{url}/none"), Some(PAYLOAD_DIGEST), &temp.0)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("404") && count_partial_files(&temp.0) == 0,
        "{error}"
    );
}

#[test]
fn url_credentials_are_not_sent_to_other_origins() {
    let temp = FetchTestDir::new();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let other_url = format!("http://{}/x", other.local_addr().unwrap());
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let server_addr = server.local_addr().unwrap();
    let listen = |listener: TcpListener, to: Vec<String>| {
        thread::spawn(move || {
            let responses = to.into_iter().map(|to| match to.as_str() {
                "" => ok(b"payload", 7, ""),
                to => format!(
                    "HTTP/1.1 302 Found\r\nLocation: {to}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                )
                .into_bytes(),
            });
            let seen = responses.map(|response| {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(stream.try_clone().unwrap()).lines();
                let head = lines.map_while(Result::ok).take_while(|line| !line.is_empty());
                let credentials = head
                    .filter_map(|line| Some(line.split_once("Basic ")?.1.to_owned()))
                    .next();
                stream.write_all(&response).unwrap();
                credentials
            });
            seen.collect::<Vec<_>>()
        })
    };
    let first = listen(server, vec![format!("http://{server_addr}/next"), other_url]);
    let second = listen(other, vec![String::new()]);
    assert_eq!(
        get(&format!("http://bob:p%40ss@{server_addr}/x"), None, &temp.0).unwrap(),
        b"payload"
    );
    let expected = Some("Ym9iOnBAc3M=".to_owned());
    assert_eq!(first.join().unwrap(), [expected.clone(), expected]);
    assert_eq!(second.join().unwrap(), [None]);
}

#[test]
fn redirects_are_limited_and_must_be_http() {
    let temp = FetchTestDir::new();
    let (url, count) = serve(|_, path, _| {
        let to = match path {
            "/file" => "file:///etc/passwd",
            _ => "round",
        };
        format!("HTTP/1.1 301 Moved\r\nLocation: {to}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            .into_bytes()
    });
    let error = get(&format!("{url}/file"), None, &temp.0)
        .unwrap_err()
        .to_string();
    assert!(error.contains("redirects to \"file:///etc/passwd\""), "{error}");
    let before = count.load(Ordering::Relaxed);
    let error = get(&format!("{url}/round"), None, &temp.0)
        .unwrap_err()
        .to_string();
    assert!(error.contains("too many redirects"), "{error}");
    assert_eq!(count.load(Ordering::Relaxed), before + 11);
    let error = get("file:///etc/passwd", None, &temp.0).unwrap_err().to_string();
    assert!(error.contains("expected an http:// or https:// URL"), "{error}");
}

#[test]
fn falls_back_to_next_url() {
    let temp = FetchTestDir::new();
    let (url, _) = serve(|_, path, _| match path {
        "/second" => ok(b"payload", 7, ""),
        _ => b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".to_vec(),
    });
    let request = FileFetchRequest {
        urls: &[format!("{url}/first"), format!("{url}/second")],
        sha256: None,
        cache: &temp.0,
        project: Path::new("/nonexistent"),
        external_volumes: &BTreeMap::new(),
    };
    let make_client = || DownloadClient::new(&ProxySettingsSource::None);
    let path = fetch(&mut None, &request, make_client, &mut |_, _| ()).unwrap();
    assert!(path.to_string_lossy().ends_with("-first"));
    assert_eq!(fs::read(path).unwrap(), b"payload");
}

#[test]
fn download_leaves_no_threads_that_prevent_fork() {
    let temp = FetchTestDir::new();
    let (url, _) = serve(|_, _, _| ok(b"payload", 7, ""));
    // Use a host name so that the resolver runs.
    let url = url.replace("127.0.0.1", "localhost");
    let client = DownloadClient::new(&ProxySettingsSource::None);
    let name = format!("fetch-{}", std::process::id());
    let (sender, receiver) = std::sync::mpsc::channel();
    let threads = thread::Builder::new().name(name);
    let worker = threads.spawn(move || {
        // New threads inherit their parent's name, so counting by name excludes the threads of other tests.
        let part = temp.0.join("x.part");
        client.download(&url, &part, false, None, &mut |_, _| ()).unwrap();
        sender.send(count_threads_with_same_name()).unwrap();
    });
    worker.unwrap().join().unwrap();
    assert_eq!(receiver.recv().unwrap(), 1);
}

/// Counts the threads in this process that have the same name as the calling thread.
fn count_threads_with_same_name() -> usize {
    let current_name = fs::read_to_string("/proc/thread-self/comm").unwrap();
    let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
    tasks
        .filter(|t| fs::read_to_string(t.path().join("comm")).is_ok_and(|name| name == current_name))
        .count()
}

#[test]
fn batch_download_verifies_digest_and_size() {
    let temp = FetchTestDir::new();
    let (url, _) = serve(|_, _, _| ok(b"payload", 7, ""));
    let download = |sha256: &str, n: usize| BatchFileDownloadRequest {
        url: format!("{url}/{n}"),
        sha256: Some(sha256.into()),
        size: 7,
        target: temp.0.join(format!("store/{n}")),
    };
    // Use only two files, which are downloaded without forking. A multithreaded test must not fork.
    let files = [download(PAYLOAD_DIGEST, 1), download(PAYLOAD_DIGEST, 2)];
    let mut seen = 0;
    fetch_all(
        &|| DownloadClient::new(&ProxySettingsSource::None),
        &files,
        &temp.0,
        &mut |done, _| seen = done,
    )
    .unwrap();
    assert_eq!(seen, 14);
    assert_eq!(fs::read(&files[1].target).unwrap(), b"payload");
    let wrong_digest = download(&"0".repeat(64), 3);
    let error = fetch_all(
        &|| DownloadClient::new(&ProxySettingsSource::None),
        &[wrong_digest],
        &temp.0,
        &mut |_, _| (),
    )
    .unwrap_err()
    .to_string();
    assert!(error.contains("checksum mismatch"), "{error}");
    assert!(!temp.0.join("store/3").exists());
    let large = BatchFileDownloadRequest {
        size: 3,
        ..download(PAYLOAD_DIGEST, 4)
    };
    assert!(
        fetch_all(
            &|| DownloadClient::new(&ProxySettingsSource::None),
            &[large],
            &temp.0,
            &mut |_, _| ()
        )
        .is_err()
    );
}
