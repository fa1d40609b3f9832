//! Tests that the metadata in the `runtime/` directory is read as in the original verwalter project: with the
//! same values, the same keys and the same ignored files.

use std::fs;

use serde_json::json;
use sys::testing::TestTempDir;

use super::*;

fn create_tree(files: &[(&str, &str)]) -> TestTempDir {
    let t = TestTempDir::new();
    for (path, content) in files {
        let path = t.0.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    t
}

fn read_tree(t: &TestTempDir) -> (Value, Vec<String>) {
    let runtime = read_with_cache(t, &RuntimeMetadataCache::default(), 0);
    (runtime.cache.tree.into(), runtime.problems)
}

fn read_with_cache(
    t: &TestTempDir,
    previous: &RuntimeMetadataCache,
    now_millis: u64,
) -> LoadedRuntimeMetadata {
    let root = if t.0.exists() {
        ConfinedRootDir::open(&t.0).map(Some)
    } else {
        Ok(None)
    };
    read(&root, previous, UnixTime::from_millis(now_millis))
}

#[test]
fn yaml_scalars_match_reference_values() {
    let mut case_count = 0;
    for line in include_str!("values.tsv").lines() {
        let (text, expected) = line.split_once('\t').unwrap();
        let text: String = serde_json::from_str(text).unwrap();
        let actual = yaml::read(&format!("v: {text}\n"));
        match expected {
            "file skipped" => assert!(actual.is_err(), "{text:?}: {actual:?}"),
            value => {
                let value: Value = serde_json::from_str(value).unwrap();
                assert_eq!(actual, Ok(json!({ "v": value })), "{text:?}");
            }
        }
        case_count += 1;
    }
    assert_eq!(case_count, 50);
}

#[test]
fn parses_yaml_syntax_used_by_build_tools() {
    let text = "\u{feff}# made by a tool\n? key\n: 'it''s'\nlong: >-\n  a\n  b\n\n  c\nlist:\n- &a {x: 1}\n- *a\nwrapped: one\n  two\n...\n";
    let expected =
        json!({"key": "it's", "long": "a b\nc", "list": [{"x": 1}, {"x": 1}], "wrapped": "one two"});
    assert_eq!(yaml::read(text), Ok(expected));
}

#[test]
fn duplicate_key_warns_and_last_value_wins() {
    let t = create_tree(&[("a.yaml", "x: {n: 1}\ny:\n  n: 1\n  n: 2\n"), ("b.yaml", "n: 1")]);
    let runtime = read_with_cache(&t, &RuntimeMetadataCache::default(), 0);
    let warning = "runtime/a.yaml:4:3: duplicate key \"n\"; the last value is used";
    assert_eq!(
        (runtime.warnings, runtime.problems),
        (vec![warning.into()], vec![])
    );
    assert_eq!(runtime.cache.tree["a"]["y"]["n"], 2);
    let all_kinds = r#"{"x": [null, true, -1, 1, 0.5, "a", {"n": 1}], "n": 1}"#;
    let t = create_tree(&[("a.json", "[{\"n\": 1,\n \"n\": 2}]"), ("b.json", all_kinds)]);
    let runtime = read_with_cache(&t, &RuntimeMetadataCache::default(), 0);
    let warning = "runtime/a.json:2:4: duplicate key \"n\"; the last value is used";
    assert_eq!(
        (runtime.warnings, runtime.problems),
        (vec![warning.into()], vec![])
    );
    assert_eq!(runtime.cache.tree["a"][0]["n"], 2);
}

#[test]
fn parses_keyword_values_and_preserves_keyword_keys() {
    assert_eq!(
        yaml::read("{TRUE: TRUE, False: FALSE, Null: Null, NULL: [NULL]}"),
        Ok(json!({"TRUE": true, "False": false, "Null": null, "NULL": [null]}))
    );
}

#[test]
fn ignores_byte_order_mark() {
    let t = create_tree(&[
        ("a.json", "\u{feff}{\"x\": 1}\r\n"),
        ("b.txt", "\u{feff}v1"),
        ("c.yaml", "\u{feff}x: 1\r\n"),
    ]);
    let expected = json!({"a": {"x": 1}, "b": "v1", "c": {"x": 1}});
    assert_eq!(read_tree(&t), (expected, vec![]));
}

#[test]
fn maps_file_paths_to_keys() {
    let t = create_tree(&[
        ("shop/v1.4.json", r#"{"daemons":{"web":{"image":"shop.v1.4"}}}"#),
        ("shop/v1.5/daemons.yaml", "web: {image: shop.v1.5}\n"),
        ("shop/v1.5/limits.d/mem.txt", "512M\n"),
        ("shop/project_name.txt", "Shop\n"),
        ("shop/#b.yaml#", "x: 1"),
        ("shop/a.yaml~", "x: 1"),
        ("shop/a.yaml.bak", "x: 1"),
        ("shop/c.YAML", "x: 1"),
        ("shop/d.yaml.txt", "both"),
        ("shop/.hidden.yaml", "x: 1"),
        (".git/config.yaml", "x: ["),
        ("shop/notes", "no extension"),
        ("shop/two.yaml", "a: 1\n---\nb: 2\n"),
        ("shop/list.yml", "- 1\n- x\n"),
        ("shop/empty.yaml", ""),
        ("shop/e.tar.json", "[1,2]"),
        ("conf.d/extra.txt", "x"),
        ("conf/x/y/z.d/deep.json", "1"),
        (
            "numbers/j.json",
            r#"{"big":9223372036854775807,"f":1.0,"e":1e3,"u":"\u00e9"}"#,
        ),
        ("both/v3.yaml", "{from: file}"),
        ("both/v3/extra.yaml", "1"),
    ]);
    let expected = json!({
        "both": {"v3": {"from": "file", "extra": 1}},
        "conf": {"extra": "x", "x": {"y": {"z": {"deep": 1}}}},
        "numbers": {"j": {"big": i64::MAX, "e": 1000.0, "f": 1.0, "u": "é"}},
        "shop": {
            "d.yaml": "both", "e.tar": [1, 2], "empty": null, "list": [1, "x"], "project_name": "Shop\n",
            "two": {"a": 1}, "v1.4": {"daemons": {"web": {"image": "shop.v1.4"}}},
            "v1.5": {"daemons": {"web": {"image": "shop.v1.5"}}, "limits": {"mem": "512M\n"}},
        },
    });
    assert_eq!(read_tree(&t), (expected, vec![]));
}

#[test]
fn reports_invalid_files_and_reads_the_rest() {
    let t = create_tree(&[
        ("shop/broken.json", "{\n\"a\" 1}"),
        ("shop/broken.yaml", "b: 1\na: [1\n"),
        ("shop/inf.yaml", "a: 1\nb: .inf\n"),
        ("shop/good.yaml", "1"),
        ("shop/latin.txt", ""),
        ("shop/big.txt", &"x".repeat(MAX_FILE_BYTES + 1)),
    ]);
    fs::write(t.0.join("shop/latin.txt"), b"a\n\xff").unwrap();
    std::os::unix::fs::symlink("/etc/hostname", t.0.join("shop/out.txt")).unwrap();
    std::os::unix::fs::symlink("good.yaml", t.0.join("shop/in.yaml")).unwrap();
    std::os::unix::fs::symlink("..", t.0.join("shop/loop.yaml")).unwrap();
    let (tree, problems) = read_tree(&t);
    assert_eq!(tree, json!({"shop": {"good": 1, "in": 1}}));
    let expected = [
        "runtime/shop/big.txt: the file is larger than 1024 KiB",
        "runtime/shop/broken.json:2:5: expected `:`",
        "runtime/shop/broken.yaml:2:4: unclosed bracket",
        "runtime/shop/inf.yaml:2:4: .inf cannot be represented in JSON; put it in quotes",
        "runtime/shop/latin.txt:2: the file is not valid UTF-8",
        "runtime/shop/out.txt: the symbolic link to /etc/hostname does not resolve to a file under runtime/",
    ];
    assert_eq!(problems.len(), expected.len(), "{problems:#?}");
    for (problem, expected) in problems.iter().zip(expected) {
        assert!(problem.starts_with(expected), "{problem}");
        assert!(!problem.contains('\n'), "{problem}");
    }
}

#[test]
fn unreadable_file_keeps_cached_value() {
    let t = create_tree(&[
        ("shop/v1.yaml", "image: 1"),
        ("shop/v1/more.json", "{\"x\": 1}"),
        ("site/v1/daemons.yaml", "web: {}"),
        ("top.txt", "1"),
    ]);
    let good = read_with_cache(&t, &RuntimeMetadataCache::default(), 0);
    assert_eq!((good.problems.len(), good.unread.len()), (0, 0));
    let link = |target: &str, path: &str| {
        let _ = fs::remove_file(t.0.join(path));
        std::os::unix::fs::symlink(target, t.0.join(path)).unwrap();
    };
    let corruptions: [&dyn Fn(); 5] = [
        &|| fs::write(t.0.join("shop/v1.yaml"), "image: 1\n  port: 2").unwrap(),
        &|| fs::write(t.0.join("shop/v1.yaml"), "").unwrap(),
        &|| fs::write(t.0.join("shop/v1.yaml"), "x".repeat(MAX_FILE_BYTES + 1)).unwrap(),
        &|| link("nowhere", "shop/v1.yaml"),
        &|| fs::write(t.0.join("shop/v1/more.json"), "").unwrap(),
    ];
    let mut previous = good.cache.clone();
    for (n, corrupt) in corruptions.iter().enumerate() {
        corrupt();
        let broken = read_with_cache(&t, &previous, 0);
        assert_eq!(broken.cache, good.cache, "{n}");
        assert!(
            broken.problems[0].ends_with("; the previous content stays active"),
            "{:?}",
            broken.problems
        );
        assert_eq!(broken.unread.len(), 0);
        previous = broken.cache;
    }
    // Add new files with syntax errors. They have never been parsed successfully, so they have no cached
    // value.
    fs::write(t.0.join("shop/notes.yaml"), "[").unwrap();
    fs::write(t.0.join("shop/v2.yaml"), "[").unwrap();
    let new = read_with_cache(&t, &previous, 0);
    assert_eq!(
        (new.cache, new.unread),
        (previous, vec![["shop", "v2"].map(String::from).to_vec()])
    );
    fs::remove_file(t.0.join("shop/notes.yaml")).unwrap();
    fs::remove_file(t.0.join("shop/v2.yaml")).unwrap();
    // Simulate a node with an empty cache, which has never read the metadata files that are now broken.
    let fresh = read_with_cache(&t, &RuntimeMetadataCache::default(), 0);
    assert_eq!(
        fresh.unread,
        [["shop", "v1"].to_vec(), ["shop", "v1", "more"].to_vec()]
    );
    // The `runtime` directory itself is unreadable.
    let denied = read(
        &Err(io::ErrorKind::PermissionDenied.into()),
        &good.cache,
        UnixTime::ZERO,
    );
    assert_eq!((denied.cache, denied.problems.len()), (good.cache, 1));
    let unknown = read(
        &Err(io::ErrorKind::PermissionDenied.into()),
        &RuntimeMetadataCache::default(),
        UnixTime::ZERO,
    );
    assert_eq!(unknown.unread, [Vec::<String>::new()]);
}

#[test]
fn missing_directory_counts_as_removed_after_delay() {
    let t = create_tree(&[
        ("shop/v1.yaml", "1"),
        ("shop/v2/a.yaml", "2"),
        ("shop/v2/b/c.yaml", "3"),
        ("site/v1.yaml", "1"),
    ]);
    let good = read_with_cache(&t, &RuntimeMetadataCache::default(), 0);
    fs::remove_dir_all(t.0.join("shop/v2")).unwrap();
    let first = read_with_cache(&t, &good.cache, 5_000);
    assert_eq!(first.cache.tree, good.cache.tree);
    assert!(
        first.problems[0].starts_with("runtime/shop/v2: all files have disappeared"),
        "{:?}",
        first.problems
    );
    assert_eq!(first.problems.len(), 1);
    let before_deadline = read_with_cache(&t, &first.cache, 34_999);
    assert_eq!(before_deadline.cache, first.cache);
    let removed = read_with_cache(&t, &before_deadline.cache, 35_000);
    assert_eq!(
        Value::from(removed.cache.tree.clone()),
        json!({"shop": {"v1": 1}, "site": {"v1": 1}})
    );
    assert_eq!(removed.problems.len(), 0);
    // The removal of a single metadata file takes effect immediately. The removal of the whole directory tree
    // takes effect only after a delay.
    fs::remove_file(t.0.join("shop/v1.yaml")).unwrap();
    fs::write(t.0.join("shop/v3.yaml"), "3").unwrap();
    let replaced = read_with_cache(&t, &removed.cache, 40_000);
    assert_eq!(
        Value::from(replaced.cache.tree.clone()),
        json!({"shop": {"v3": 3}, "site": {"v1": 1}})
    );
    fs::remove_dir_all(&t.0).unwrap();
    let missing = read_with_cache(&t, &replaced.cache, 50_000);
    assert_eq!(missing.cache.tree, replaced.cache.tree);
    assert_eq!(missing.problems.len(), 1, "{:?}", missing.problems);
    assert_eq!(
        read_with_cache(&t, &missing.cache, 80_000),
        LoadedRuntimeMetadata::default()
    );
    fs::create_dir(&t.0).unwrap();
}

#[test]
fn size_limit_skips_newest_files_of_largest_application() {
    let t = create_tree(&[("zoo/v1.yaml", "1")]);
    let text = format!("a: {}", "x".repeat(1 << 19));
    fs::create_dir(t.0.join("app")).unwrap();
    let write = |n: usize| fs::write(t.0.join(format!("app/v{n}.yaml")), &text).unwrap();
    (1..=63).for_each(write);
    let previous = read_with_cache(&t, &RuntimeMetadataCache::default(), 0);
    assert_eq!(previous.problems.len(), 0);
    (64..=66).for_each(write);
    let runtime = read_with_cache(&t, &previous.cache, 0);
    assert_eq!(runtime.cache, previous.cache);
    assert_eq!(runtime.unread, [["app", "v64"], ["app", "v65"], ["app", "v66"]]);
    let [problem] = &runtime.problems[..] else {
        panic!("{:?}", runtime.problems)
    };
    assert!(problem.starts_with("runtime/app is 34 MiB, "), "{problem}");
    assert!(
        problem.contains("skipping 3 new files, starting with app/v64.yaml"),
        "{problem}"
    );
}

#[test]
fn cache_survives_restart() {
    let t = create_tree(&[("shop/v1.yaml", "1")]);
    let file = cache::path(&t.0);
    assert_eq!(
        RuntimeMetadataCache::load(&file),
        Ok(RuntimeMetadataCache::default())
    );
    let cache = read_with_cache(&t, &RuntimeMetadataCache::default(), 0).cache;
    cache.store(&file).unwrap();
    assert_eq!(RuntimeMetadataCache::load(&file), Ok(cache));
    fs::write(&file, "{").unwrap();
    assert!(
        RuntimeMetadataCache::load(&file)
            .unwrap_err()
            .contains("discarding the cached runtime metadata")
    );
}

#[test]
fn yaml_bombs_fail_with_short_errors() {
    let mut laughs = String::from("a0: &a0 x\n");
    for n in 1..30 {
        laughs += &format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 9].join(","));
    }
    let long = format!(
        "a: &a {}\nb: [{}]\n",
        "x".repeat(500_000),
        vec!["*a"; 100_000].join(",")
    );
    let deep = "[".repeat(100_000);
    let blocks: String = (0..2000).map(|n| format!("{}a:\n", " ".repeat(n))).collect();
    for (text, reason) in [
        (laughs, "more than 300000 values"),
        (long, "more than 300000 values"),
        (deep, ""),
        (blocks, "nested deeper than 100 levels"),
        (
            "a: &a [*a]".into(),
            "the alias refers to a value that contains it",
        ),
    ] {
        let error = yaml::read(&text).unwrap_err();
        assert!(error.contains(reason) && error.len() < 200, "{error}");
    }
}

#[test]
fn fuzz_corpus_parses_or_reports_position() {
    let dir = sys::testing::repository_root().join("fuzz/corpus/runtime_yaml");
    let mut outcome_counts = [0, 0];
    for file in fs::read_dir(dir).unwrap() {
        let path = file.unwrap().path();
        match yaml::read(&fs::read_to_string(&path).unwrap()) {
            Ok(_) => outcome_counts[0] += 1,
            Err(problem) => {
                assert!(
                    problem.starts_with(|c: char| c.is_ascii_digit()),
                    "{path:?}: {problem}"
                );
                outcome_counts[1] += 1;
            }
        }
    }
    assert!(
        outcome_counts[0] > 1 && outcome_counts[1] > 3,
        "{outcome_counts:?}"
    );
}

proptest::proptest! {
    /// The YAML parser has code paths that it assumes to be unreachable. A panic here means that a metadata
    /// file could crash the scheduler process.
    #[test]
    fn arbitrary_yaml_does_not_panic(text in "[-a:?#&*!|>'\"%@`{}\\[\\], \n\t~.<=0x]{0,40}") {
        let _ = yaml::read(&text);
    }
}
