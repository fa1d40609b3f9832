//! Tests with requirements files in various styles and encodings. The expected results match pip's behavior.

use std::fs;

use sys::testing::TestTempDir;

use super::*;

fn project(files: &[(&str, &[u8])]) -> TestTempDir {
    let dir = TestTempDir::new();
    for (name, bytes) in files {
        let path = dir.0.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    dir
}

/// Parses `text` as `r.txt` in a project that also has `base.txt` (containing `six`) and `sub/more.txt`
/// (which includes `base.txt`).
fn read(text: impl AsRef<[u8]>) -> Result<PipRequirementsFile, String> {
    let dir = project(&[
        ("r.txt", text.as_ref()),
        ("base.txt", b"six\n"),
        ("sub/more.txt", b"-r ../base.txt\n"),
    ]);
    PipRequirementsFile::read(&ConfinedRootDir::open(&dir.0).unwrap(), Path::new("r.txt"))
}

fn lines_of(text: impl AsRef<[u8]>) -> Vec<String> {
    read(text).unwrap().lines
}

#[test]
fn expands_includes_in_every_syntax() {
    for line in [
        "-r base.txt",
        "-rbase.txt",
        "--requirement=base.txt",
        "--requirement base.txt",
        "--constraint ./base.txt",
        "  -c sub/../base.txt  # shared with production",
        "-r 'base.txt'",
        "-r \"base.txt\"",
        "-r \\\nbase.txt",
        "-r sub/more.txt",
        "-r /work/base.txt",
        "-r file:///work/base.txt",
        "--pre -r base.txt",
        "\u{feff}-r base.txt",
    ] {
        assert_eq!(lines_of(line), ["six"], "{line}");
    }
    assert!(
        read("-r missing.txt")
            .unwrap_err()
            .starts_with("r.txt, line 1: cannot read \"missing.txt\"")
    );
    assert!(
        read("\n-r r.txt")
            .unwrap_err()
            .contains("r.txt, line 2: requirements file \"r.txt\" includes itself")
    );
}

#[test]
fn keeps_includes_outside_the_project_verbatim() {
    for line in [
        "-c https://example.org/constraints-3.12.txt",
        "--requirement=HTTP://example.org/r.txt",
        "-r /usr/share/r.txt",
        "-r ../r.txt",
        "-r ${DIR}/r.txt",
    ] {
        assert_eq!(lines_of(line), [line]);
    }
}

#[test]
fn hashes_and_warns_about_includes_that_pip_ignores() {
    for line in [
        "-e . -c base.txt",
        "flask -r base.txt",
        "-r sub/more.txt -c base.txt",
    ] {
        let all = read(line).unwrap();
        assert_eq!(all.lines.last().map(String::as_str), Some("six"), "{line}");
        assert!(
            all.warnings[0].starts_with("r.txt, line 1: pip ignores \"base.txt\""),
            "{line}"
        );
    }
    assert_eq!(lines_of("-e . -c missing.txt"), ["-e . -c missing.txt"]);
}

#[test]
fn strips_comments_and_joins_continuation_lines() {
    let text = "flask==3 \\\n  --hash=sha256:1 \\\n  --hash=sha256:2\n# comment \\\njinja2 # why\nx @ https://h/x#egg=x\n";
    assert_eq!(
        lines_of(text),
        [
            "flask==3   --hash=sha256:1   --hash=sha256:2",
            "jinja2",
            "x @ https://h/x#egg=x"
        ]
    );
    // The container's version hash uses the lines exactly as they are written in the file.
    let written = [
        "flask==3 \\",
        "--hash=sha256:1 \\",
        "--hash=sha256:2",
        "jinja2 # why",
    ];
    assert_eq!(read(text).unwrap().raw_lines[..4], written);
}

#[test]
fn reads_files_from_windows() {
    let text = "flask==3.0.0\r\n-r base.txt\r\n";
    let to_utf16 = |to: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to).collect::<Vec<u8>>();
    for bytes in [
        text.as_bytes().to_vec(),
        text.replace("\r\n", "\r").into_bytes(),
        [&[0xff, 0xfe][..], &to_utf16(u16::to_le_bytes)].concat(),
        [&[0xfe, 0xff][..], &to_utf16(u16::to_be_bytes)].concat(),
        format!("\u{feff}{text}").into_bytes(),
    ] {
        let all = read(&bytes).unwrap();
        assert_eq!(all.raw_lines, ["flask==3.0.0", "six"], "{bytes:?}");
    }
    assert!(
        read(b"# caf\xe9\n")
            .unwrap_err()
            .contains("not valid UTF-8; convert it")
    );
}
