//! Chooses a value of the `TERM` environment variable that the image supports.
//!
//! Most images lack terminfo entries for newer terminals (kitty, alacritty, foot), so full-screen programs
//! exit or lose features. All of these terminals are compatible with xterm.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use sys::path::ConfinedRootDir;

/// The terminfo(5) directories used by various distributions.
const TERMINFO_DIRS: [&str; 4] = [
    "/etc/terminfo",
    "/lib/terminfo",
    "/usr/share/terminfo",
    "/usr/lib/terminfo",
];
/// Terminal names that every terminfo database contains, so they need no lookup.
const COMMON_TERMINALS: [&str; 5] = ["dumb", "linux", "vt100", "xterm", "xterm-256color"];

/// Returns a replacement for the terminal `name` if the image has no terminfo entry for it. Must be called
/// after entering the container's root.
pub fn fallback_for(name: &OsStr) -> Option<&'static str> {
    let root = ConfinedRootDir::open("/").ok()?;
    if COMMON_TERMINALS.iter().any(|common| name == *common) || has_terminfo(&root, name) {
        return None;
    }
    ["xterm-256color", "xterm"]
        .into_iter()
        .find(|other| has_terminfo(&root, other.as_ref()))
}

/// Returns whether `root` has a terminfo entry for `name`. Entries are grouped in directories named after
/// their first letter, or after its hex code on case-insensitive file systems.
fn has_terminfo(root: &ConfinedRootDir, name: &OsStr) -> bool {
    let Some(&first) = name.as_bytes().first() else {
        return false;
    };
    let dirs = [char::from(first).to_string(), format!("{first:02x}")];
    let contains_entry = |terminfo_dir: &&str| {
        let mut paths = dirs
            .iter()
            .map(|dir| std::path::Path::new(terminfo_dir).join(dir).join(name));
        paths.any(|path| root.stat(path).is_ok())
    };
    !name.as_bytes().contains(&b'/') && TERMINFO_DIRS.iter().any(contains_entry)
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn finds_terminfo_in_letter_and_hex_directories() {
        let temp = TestTempDir::new();
        for file in ["usr/share/terminfo/x/xterm", "lib/terminfo/66/foot"] {
            let path = temp.0.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let root = ConfinedRootDir::open(&temp.0).unwrap();
        for (name, known) in [
            ("xterm", true),
            ("foot", true),
            ("xterm-kitty", false),
            ("", false),
            ("../x", false),
        ] {
            assert_eq!(has_terminfo(&root, name.as_ref()), known, "{name}");
        }
    }
}
