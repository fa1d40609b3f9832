//! Replays the corpora of the HTTP fuzz targets, along with random mutations of them.

use std::path::Path;

use proptest::prelude::*;

#[path = "../fuzz/fuzz_targets/http/mod.rs"]
mod http;

/// Returns the name and contents of every file in the corpus of `target`, sorted by name.
fn corpus(target: &str) -> Vec<(String, Vec<u8>)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/corpus")
        .join(target);
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries
        .map(|path| {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            (name, std::fs::read(path).unwrap())
        })
        .collect();
    files.sort();
    assert!(!files.is_empty());
    files
}

#[test]
fn corpus_requests_get_expected_status_codes() {
    let mut statuses = Vec::new();
    for (name, bytes) in corpus("http_server") {
        http::server(&bytes);
        let (_, out, _) = http::serve(&bytes, bytes.len());
        let lines = out.split("HTTP/1.1 ").skip(1);
        let codes: Vec<&str> = lines.filter_map(|line| line.get(..3)).collect();
        statuses.push(format!("{name} {}", codes.join(" ")));
    }
    let expected = [
        "bad-chunk 400",
        "chunked 200 200",
        "climbing 400",
        "folded 400",
        "length 200 200",
        "length-and-chunked 400",
        "lone-lf 400",
        "long-body 413",
        "long-head 431",
        "pipelined 200 200",
        "plain 200",
        "tls 400",
        "two-lengths 400",
    ];
    assert_eq!(statuses, expected);
}

#[test]
fn replays_response_and_websocket_corpora() {
    corpus("http_client")
        .iter()
        .for_each(|(_, bytes)| http::client(bytes));
    corpus("http_websocket")
        .iter()
        .for_each(|(_, bytes)| http::websocket(bytes));
}

/// Returns a proptest strategy that concatenates two files from the corpus of `target` and changes up to
/// three bytes.
fn mutated_corpus_input(target: &'static str) -> impl Strategy<Value = Vec<u8>> {
    let files: Vec<Vec<u8>> = corpus(target).into_iter().map(|(_, bytes)| bytes).collect();
    let pair = (prop::sample::select(files.clone()), prop::sample::select(files));
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4);
    (pair, changes).prop_map(|((mut bytes, second), changes)| {
        bytes.extend(second);
        for (index, byte) in changes {
            let at = index.index(bytes.len());
            bytes[at] = byte;
        }
        bytes
    })
}

proptest! {
    #[test]
    fn request_parsing_is_independent_of_chunk_size(bytes in mutated_corpus_input("http_server")) {
        http::server(&bytes);
    }

    #[test]
    fn response_parsing_is_independent_of_chunk_size(bytes in mutated_corpus_input("http_client")) {
        http::client(&bytes);
    }

    #[test]
    fn websocket_parsing_is_independent_of_chunk_size(bytes in mutated_corpus_input("http_websocket")) {
        http::websocket(&bytes);
    }
}
