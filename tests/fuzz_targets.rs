//! Compiles every fuzz target, and runs it on its corpus.
//!
//! The fuzz package has its own workspace, so building it would compile all crates again. This test executable stands
//! in for `libfuzzer_sys` instead.
// Each target is written as the root of a crate, and some share a module.
#![allow(unused_attributes, clippy::duplicate_mod)]

use std::fs;
use std::path::Path;

#[path = "../fuzz/fuzz_targets/apk.rs"]
mod apk;
#[path = "../fuzz/fuzz_targets/archive_deb.rs"]
mod archive_deb;
#[path = "../fuzz/fuzz_targets/archive_tar.rs"]
mod archive_tar;
#[path = "../fuzz/fuzz_targets/archive_zip.rs"]
mod archive_zip;
#[path = "../fuzz/fuzz_targets/cantal_alerts.rs"]
mod cantal_alerts;
#[path = "../fuzz/fuzz_targets/cantal_metric_files.rs"]
mod cantal_metric_files;
#[path = "../fuzz/fuzz_targets/cantal_packet.rs"]
mod cantal_packet;
#[path = "../fuzz/fuzz_targets/cantal_query.rs"]
mod cantal_query;
#[path = "../fuzz/fuzz_targets/cantal_snapshot.rs"]
mod cantal_snapshot;
#[path = "../fuzz/fuzz_targets/config_load.rs"]
mod config_load;
#[path = "../fuzz/fuzz_targets/deploy.rs"]
mod deploy;
#[path = "../fuzz/fuzz_targets/election_packet.rs"]
mod election_packet;
#[path = "../fuzz/fuzz_targets/graphql.rs"]
mod graphql;
#[path = "../fuzz/fuzz_targets/http_client.rs"]
mod http_client;
#[path = "../fuzz/fuzz_targets/http_server.rs"]
mod http_server;
#[path = "../fuzz/fuzz_targets/http_websocket.rs"]
mod http_websocket;
#[path = "../fuzz/fuzz_targets/image_index.rs"]
mod image_index;
#[path = "../fuzz/fuzz_targets/runtime_yaml.rs"]
mod runtime_yaml;
#[path = "../fuzz/fuzz_targets/schedule.rs"]
mod schedule;
#[path = "../fuzz/fuzz_targets/template.rs"]
mod template;

// The macro comes after the targets, so that their imports of it are used.
#[macro_export]
macro_rules! fuzz_target {
    (|$input:ident: &[u8]| $body:expr) => {
        #[test]
        fn accepts_its_corpus() {
            $crate::fuzz_targets::run_corpus(file!(), |$input| $body);
        }
    };
    (|$input:ident: &str| $body:expr) => {
        $crate::fuzz_target!(|bytes: &[u8]| {
            let $input: &str = &String::from_utf8_lossy(bytes);
            $body
        });
    };
}

fn fuzz_dir() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz"))
}

fn run_corpus(source: &str, target: fn(&[u8])) {
    target(b"");
    let name = Path::new(source).file_stem().unwrap();
    let corpus = fuzz_dir().join("corpus").join(name);
    if corpus.exists() {
        for entry in fs::read_dir(corpus).unwrap() {
            target(&fs::read(entry.unwrap().path()).unwrap());
        }
    }
}

#[test]
fn every_target_is_listed_here_and_in_the_fuzz_package() {
    let manifest = include_str!("../fuzz/Cargo.toml");
    let mut count = 0;
    for entry in fs::read_dir(fuzz_dir().join("fuzz_targets")).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.ends_with(".rs") {
            let path = format!("fuzz_targets/{name}");
            assert!(include_str!("fuzz_targets.rs").contains(&path), "{path}");
            assert!(manifest.contains(&path), "{path}");
            count += 1;
        }
    }
    assert_eq!(manifest.matches("[[bin]]").count(), count);
}
