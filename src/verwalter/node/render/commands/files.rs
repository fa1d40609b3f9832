//! File operations of the `!Copy`, `!SplitText` and `!CleanFiles` commands.
//!
//! A file with identical content is not touched. `!SplitText` writes all files before it renames the first one into
//! place. A template without any section changes nothing, unless the role is being removed.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use regex::Regex;
use sys::fs::replace_owned;

use super::pattern::CapturingGlobPattern;

/// The name and the text of each section of a file that `!SplitText` splits.
pub type SplitTextSections = Vec<(String, String)>;

/// Copies `src` to `dest` atomically. Returns `false` if `dest` already has the same contents and
/// permissions.
pub fn copy(src: &Path, dest: &Path, mode: Option<u32>) -> Result<bool, String> {
    let bytes = fs::read(src).map_err(|e| format!("cannot read {}: {e}", src.display()))?;
    let Some(mode) = mode_if_outdated(dest, &bytes, mode) else {
        return Ok(false);
    };
    write_replacement(dest, dest, &bytes, mode)?;
    Ok(true)
}

/// Writes a replacement for `dest` to `path`. The new file keeps the owner of `dest`, so that a service can
/// still read its private files.
fn write_replacement(path: &Path, dest: &Path, bytes: &[u8], mode: u32) -> Result<(), String> {
    let old = fs::symlink_metadata(dest).ok().filter(fs::Metadata::is_file);
    let owner = old.map(|old| (old.uid(), old.gid()));
    replace_owned(path, bytes, mode, owner).map_err(|e| {
        let hint = match e.raw_os_error() {
            Some(libc::ENOENT) => {
                "; the directory does not exist, so create it with an earlier entry under `commands`, such \
                 as `- !Cmd [mkdir, -p, /path/to/directory]`"
            }
            Some(libc::EBUSY) => {
                "; the file is a mount point and cannot be replaced, so mount its directory instead"
            }
            Some(libc::EACCES) => {
                "; the directory must be writable, because the file is replaced by renaming a new one"
            }
            _ => "",
        };
        format!("{}: {e}{hint}", dest.display())
    })
}

/// Returns the permissions for the new file, or `None` if `dest` is already up to date.
fn mode_if_outdated(dest: &Path, bytes: &[u8], mode: Option<u32>) -> Option<u32> {
    let old = fs::symlink_metadata(dest).ok().filter(fs::Metadata::is_file);
    let old_mode = old.map(|m| m.permissions().mode() & 0o7777);
    let mode = mode.or(old_mode).unwrap_or(0o644);
    let is_same = old_mode == Some(mode) && fs::read(dest).is_ok_and(|old| old == bytes);
    (!is_same).then_some(mode)
}

/// Splits `text` into sections. A line that matches `section` starts a new section. The first capture group
/// is the section name, which must match `validate`.
///
/// Fails if there is text before the first section, or if a name is invalid or duplicated.
pub fn split(text: &str, section: &Regex, validate: &Regex) -> Result<SplitTextSections, String> {
    let mut sections = SplitTextSections::new();
    for (index, line) in text.lines().enumerate() {
        let line_error = |reason: String| Err(format!("line {}: {reason}", index + 1));
        if let Some(header) = section.captures(line) {
            let name = header.get(1).map_or("", |name| name.as_str());
            if !validate.is_match(name) {
                return line_error(format!(
                    "section name {name:?} does not match {}; rename the section in the template, or \
                     change `validate`",
                    validate.as_str()
                ));
            }
            if sections.iter().any(|(existing, _)| existing == name) {
                return line_error(format!(
                    "duplicate section {name:?}; give each section of the template its own name"
                ));
            }
            sections.push((name.to_string(), String::new()));
        } else if let Some((_, text)) = sections.last_mut() {
            text.push_str(line);
            text.push('\n');
        } else if !line.trim().is_empty() {
            return line_error(format!(
                "unexpected text before the first line that matches {}; remove that text from the \
                 template, or start with a section header",
                section.as_str()
            ));
        }
    }
    Ok(sections)
}

/// Writes each text section to its own file, and returns the paths of those files. A file's path is the
/// pattern `dest` with its capture group replaced by the section name.
///
/// All files are first written under temporary names and then renamed. Finally, other files that match `dest`
/// are removed.
///
/// Fails if a section name does not match the pattern or a file cannot be written. In those cases nothing is
/// changed. Only a failed rename or removal can leave a partial update.
pub fn write_sections(
    sections: &SplitTextSections,
    dest: &CapturingGlobPattern,
    mode: Option<u32>,
) -> Result<Vec<PathBuf>, String> {
    let mut destinations = Vec::new();
    for (name, text) in sections {
        let path = dest.substitute(name);
        let path = path.ok_or_else(|| {
            format!(
                "section name {name:?} cannot be used as a file name; rename the section in the template: \
                 the name replaces the parenthesized part of `dest` and must match it; (*) matches any \
                 non-empty name without a slash or a leading dot"
            )
        })?;
        if path.is_dir() {
            return Err(format!(
                "cannot write {}: it is a directory; remove it, or change `dest` or the section name",
                path.display()
            ));
        }
        destinations.push((path, text));
    }
    let mut staged = Vec::new();
    let written = destinations.iter().try_for_each(|(path, text)| {
        let Some(mode) = mode_if_outdated(path, text.as_bytes(), mode) else {
            return Ok(());
        };
        let temporary = temporary_path(path);
        staged.push((temporary.clone(), path));
        write_replacement(&temporary, path, text.as_bytes(), mode)
    });
    let result = written.and_then(|()| {
        let rename = |(from, to): &(PathBuf, &PathBuf)| {
            fs::rename(from, to).map_err(|e| format!("cannot replace {}: {e}", to.display()))
        };
        staged.iter().try_for_each(rename)
    });
    if result.is_err() {
        for (temporary, _) in &staged {
            // Ignore a removal error, because the temporary file may never have been written, or may already
            // have been renamed.
            let _ = fs::remove_file(temporary);
        }
    }
    result?;
    clean(dest, &sections.iter().map(|(name, _)| name.clone()).collect())?;
    Ok(destinations.into_iter().map(|(path, _)| path).collect())
}

/// Returns a temporary path next to `path`. The name is hidden, so that programs that scan the directory
/// ignore it.
fn temporary_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".tmp.{name}"))
}

/// Removes the files that match `pattern`, except those for which the text of the pattern's capture group is
/// in `keep`. Returns the removed paths.
pub fn clean(pattern: &CapturingGlobPattern, keep: &BTreeSet<String>) -> Result<Vec<PathBuf>, String> {
    let files = pattern.find_files().map_err(|e| e.to_string())?;
    let mut removed = Vec::new();
    for (path, _) in files.into_iter().filter(|(_, part)| !keep.contains(part)) {
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                return Err(format!("cannot remove {}: {e}", path.display()));
            }
            _ => removed.push(path),
        }
    }
    Ok(removed)
}

/// Reads the names to keep from a file, one per line. Whitespace around a name is ignored.
pub fn read_keep_list(path: &Path) -> Result<BTreeSet<String>, String> {
    let text = fs::read_to_string(path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    Ok(text
        .lines()
        .flat_map(|line| [line, line.trim()])
        .map(String::from)
        .collect())
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    fn split_sections(text: &str) -> Result<SplitTextSections, String> {
        split(
            text,
            &Regex::new(r"^# FILE (\S+)$").unwrap(),
            &Regex::new("^[a-z./]+$").unwrap(),
        )
    }

    #[test]
    fn splits_text_into_named_sections() {
        let sections = split_sections("\n# FILE a\none\r\n\ntwo\n# FILE b").unwrap();
        assert_eq!(
            sections,
            [("a".into(), "one\n\ntwo\n".into()), ("b".into(), String::new())]
        );
        assert_eq!(split_sections(" \n").unwrap(), []);
        for (text, reason) in [
            ("x\n# FILE a", "line 1: unexpected text before"),
            ("# FILE a\n# FILE B", "line 2: section name \"B\" does not match"),
            ("# FILE a\n\n# FILE a", "line 3: duplicate section"),
        ] {
            let error = split_sections(text).unwrap_err();
            assert!(error.starts_with(reason), "{error}");
        }
    }

    #[test]
    fn updates_all_section_files_or_none() {
        let t = TestTempDir::new();
        for name in ["a.conf", "c.conf", ".h.conf", "d.txt"] {
            fs::write(t.0.join(name), "old").unwrap();
        }
        let dest = CapturingGlobPattern::parse(&format!("{}/(*).conf", t.0.display())).unwrap();
        let names = || {
            let names = fs::read_dir(&t.0)
                .unwrap()
                .map(|e| e.unwrap().file_name().into_string().unwrap());
            names
                .collect::<BTreeSet<String>>()
                .into_iter()
                .collect::<Vec<_>>()
        };
        fs::create_dir(t.0.join("b.conf")).unwrap();
        for text in ["# FILE a\nx\n# FILE ../e\n", "# FILE a\nx\n# FILE b"] {
            assert!(
                write_sections(&split_sections(text).unwrap(), &dest, None).is_err(),
                "{text}"
            );
            assert_eq!(names(), [".h.conf", "a.conf", "b.conf", "c.conf", "d.txt"]);
            assert_eq!(fs::read(t.0.join("a.conf")).unwrap(), b"old");
        }
        fs::remove_dir(t.0.join("b.conf")).unwrap();
        let written = write_sections(
            &split_sections("# FILE a\nnew\n# FILE b\n").unwrap(),
            &dest,
            Some(0o600),
        )
        .unwrap();
        assert_eq!(written, [t.0.join("a.conf"), t.0.join("b.conf")]);
        assert_eq!(names(), [".h.conf", "a.conf", "b.conf", "d.txt"]);
        assert_eq!(fs::read(t.0.join("a.conf")).unwrap(), b"new\n");
    }

    #[test]
    fn copy_keeps_owner_and_reports_missing_directory() {
        let t = TestTempDir::new();
        let (src, dest) = (t.0.join("src"), t.0.join("a.conf"));
        fs::write(&src, "new").unwrap();
        let reason = copy(&src, &t.0.join("no/a.conf"), None).unwrap_err();
        assert!(reason.contains("the directory does not exist"), "{reason}");
        fs::write(&dest, "old").unwrap();
        // Only root can change the owner of a file.
        let _ = std::os::unix::fs::chown(&dest, Some(33), Some(34));
        let owner = || fs::metadata(&dest).map(|m| (m.uid(), m.gid())).unwrap();
        let before = owner();
        assert_eq!(copy(&src, &dest, Some(0o600)), Ok(true));
        assert_eq!(owner(), before);
        let pattern = CapturingGlobPattern::parse(&format!("{}/(*).conf", t.0.display())).unwrap();
        write_sections(&split_sections("# FILE a\nnewer").unwrap(), &pattern, None).unwrap();
        assert_eq!(owner(), before);
    }

    #[test]
    fn clean_removes_files_missing_from_keep_list() {
        let t = TestTempDir::new();
        for name in ["a.conf", "b.conf", "x.txt", "list"] {
            fs::write(t.0.join(name), "  a\n\n").unwrap();
        }
        let pattern = CapturingGlobPattern::parse(&format!("{}/(*).conf", t.0.display())).unwrap();
        let keep = read_keep_list(&t.0.join("list")).unwrap();
        assert_eq!(clean(&pattern, &keep).unwrap(), [t.0.join("b.conf")]);
        assert!(t.0.join("a.conf").exists() && t.0.join("x.txt").exists());
    }
}
