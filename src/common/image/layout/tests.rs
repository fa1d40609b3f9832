use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use sys::path::ConfinedRootDir;
use sys::testing::TestTempDir;

use super::super::index::ImageIndex;
use super::super::{content_digest, scan};
use super::*;

fn sample() -> (TestTempDir, ConfinedRootDir) {
    let t = TestTempDir::new();
    for dir in ["a", "a b", "a/z"] {
        fs::create_dir(t.0.join(dir)).unwrap();
    }
    fs::write(t.0.join("a/big"), vec![7; 70_000]).unwrap();
    fs::write(t.0.join("a/z/empty"), "").unwrap();
    fs::write(t.0.join("a-"), "x").unwrap();
    fs::write(t.0.join("z"), "last of the files, before the directories").unwrap();
    fs::set_permissions(t.0.join("z"), fs::Permissions::from_mode(0o4755)).unwrap();
    symlink("../../etc", t.0.join("a/link")).unwrap();
    let root = ConfinedRootDir::open(&t.0).unwrap();
    (t, root)
}

fn description_text(root: &ConfinedRootDir) -> String {
    let description = scan::describe(root, &|uid, gid| (uid, gid)).unwrap();
    description.index + &description.attributes
}

#[test]
fn description_round_trips() {
    let (_t, root) = sample();
    let texts = description_text(&root);
    let layout = ImageBlockLayout::parse(&texts).unwrap();
    let description = layout.description();
    assert_eq!(
        (
            description.index.clone() + &description.attributes,
            description.id()
        ),
        (texts, layout.id.clone())
    );
    assert_eq!(
        (layout.block_count(), layout.file_count(), layout.entries.len()),
        (5, 4, 9)
    );
    assert_eq!(
        layout.content_digest(),
        content_digest::digest_tree(&root).unwrap()
    );
    let last = layout.block_location(4).unwrap();
    assert_eq!(
        (last.path, last.offset, last.length),
        (Path::new("a/big"), 65536, 4464)
    );
    assert_eq!(last.digest, block_digest(&[7; 4464]));
    assert!(layout.block_location(5).is_none());
    let big = layout.entries.iter().find(|e| e.path.ends_with("big")).unwrap();
    assert_eq!(layout.blocks_of(big), 2..5);
}

/// Replaces `from` with `to` in the index and in the attribute list, and recomputes the index footer.
fn with_replacement(texts: &str, from: &str, to: &str) -> String {
    let (index, attributes) = texts.split_at(texts.find(ATTRIBUTES_HEADER).unwrap());
    let without = index.trim_end().rsplit_once('\n').unwrap().0;
    assert!(without.contains(from) || attributes.contains(from), "{from}");
    ImageIndex::with_valid_footer(&(without.replacen(from, to, 1) + "\n")) + &attributes.replacen(from, to, 1)
}

#[test]
fn rejects_invalid_description_with_line_number() {
    let (_t, root) = sample();
    let texts = description_text(&root);
    assert!(ImageBlockLayout::parse(&with_replacement(&texts, "/a", "/a")).is_ok());
    for (from, to, part) in [
        ("  a- f", "  ../a f", "line 3: invalid file name"),
        ("  a- f", "  a\\x2fb f", "line 3: invalid file name"),
        (
            "  a- f",
            "  z f",
            "line 4: the path is a duplicate or out of order",
        ),
        ("  a- f", "  a f", "line 5: duplicate path"),
        ("\n/a\n", "\n/a/..\n", "line 5: not a normalized"),
        (
            "\n/a/z\n",
            "\n/b/z\n",
            "line 8: the entry is listed before its parent",
        ),
        (
            "\n/a/z\n",
            "\n/a/link/z\n",
            "line 8: the entry is listed before its parent",
        ),
        ("  z x 41", "  z x 99999", "line 4: the number of block digests"),
        ("  z x 41", "  z f 41", "line 4: not in canonical form"),
        ("  z x 41", "  z x 041", "line 4: not in canonical form"),
        (
            "block_size=32768",
            "block_size=65536",
            "line 6: the number of block digests",
        ),
        (
            "block_size=32768",
            "block_size=32768 more=1",
            "line 1: not in canonical form",
        ),
        (
            " -\n",
            " 00\n",
            "attributes: line 2: missing or invalid content digest",
        ),
        (
            " -\n",
            " - 757365722e78=00 757365722e78=00\n",
            "line 2: the file has more than 100 extended attributes",
        ),
        (
            " -\n",
            " - 74727573746564=00\n",
            "line 2: an image may only contain",
        ),
        (
            ATTRIBUTES_HEADER,
            "ATTRIBUTES.v2\n",
            "the attributes section is missing",
        ),
    ] {
        let error = ImageBlockLayout::parse(&with_replacement(&texts, from, to)).unwrap_err();
        assert!(error.contains(part), "{from:?} {to:?}: {error}");
    }
    let short = texts.trim_end().rsplit_once('\n').unwrap().0;
    assert!(
        ImageBlockLayout::parse(short)
            .unwrap_err()
            .contains("no line in the attributes")
    );
    assert!(
        ImageBlockLayout::parse(&(texts.clone() + "755 0 0 0 -\n"))
            .unwrap_err()
            .contains("line 11")
    );
    assert!(ImageBlockLayout::parse("").is_err() && ImageBlockLayout::parse(ATTRIBUTES_HEADER).is_err());
}

#[test]
fn single_file_image_has_small_blocks_and_matching_digest() {
    let (t, root) = sample();
    let file = fs::File::open(t.0.join("a/big")).unwrap();
    let description = scan::describe_file(&file).unwrap();
    let layout = ImageBlockLayout::parse(&(description.index + &description.attributes)).unwrap();
    assert!(layout.is_single_file());
    assert_eq!(
        (layout.block_count(), layout.block_location(17).unwrap().length),
        (18, 368)
    );
    let file = fs::File::open(t.0.join("a/big")).unwrap();
    assert_eq!(
        layout.content_digest(),
        content_digest::digest_file(&file).unwrap()
    );
    fs::remove_file(t.0.join("a/big")).unwrap();
    let error =
        ImageBlockLayout::parse(&with_replacement(&description_text(&root), "=32768", "=4096")).unwrap_err();
    assert!(error.contains("unsupported block size of 4096 bytes"), "{error}");
}

static SAMPLE_DESCRIPTION: std::sync::LazyLock<String> =
    std::sync::LazyLock::new(|| description_text(&sample().1));

proptest::proptest! {
    #[test]
    fn parser_never_panics(from in 0usize..900, text in "[/a.\\\\x20fs -1\n]{0,9}") {
        let mut texts = SAMPLE_DESCRIPTION.clone();
        let at = from.min(texts.len());
        texts.replace_range(at..(at + text.len()).min(texts.len()), &text);
        let _ = ImageBlockLayout::parse(&texts);
    }
}
