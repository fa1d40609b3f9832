//! Chooses a value of `TERM` that the image supports.
//!
//! Most images lack terminfo entries for newer terminals (kitty, alacritty, foot), so full-screen programs
//! exit or lose features. All of these terminals are compatible with xterm.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use crate::sys::path::Root;

/// The terminfo(5) directories used by various distributions.
const PLACES: [&str; 4] = [
    "/etc/terminfo",
    "/lib/terminfo",
    "/usr/share/terminfo",
    "/usr/lib/terminfo",
];
/// Terminal names that every terminfo database contains, so they need no lookup.
const COMMON: [&str; 5] = ["dumb", "linux", "vt100", "xterm", "xterm-256color"];

/// Returns a replacement for the terminal `name` if the image has no terminfo entry for it. Must be called
/// after entering the container's root.
pub fn instead_of(name: &OsStr) -> Option<&'static str> {
    let root = Root::open("/").ok()?;
    if COMMON.iter().any(|common| name == *common) || knows(&root, name) {
        return None;
    }
    ["xterm-256color", "xterm"]
        .into_iter()
        .find(|other| knows(&root, other.as_ref()))
}

/// Returns whether `root` has a terminfo entry for `name`. Entries are grouped in directories named after
/// their first letter, or after its hex code on case-insensitive file systems.
fn knows(root: &Root, name: &OsStr) -> bool {
    let Some(&first) = name.as_bytes().first() else {
        return false;
    };
    let dirs = [char::from(first).to_string(), format!("{first:02x}")];
    let is_there = |place: &&str| {
        let mut paths = dirs
            .iter()
            .map(|dir| std::path::Path::new(place).join(dir).join(name));
        paths.any(|path| root.stat(path).is_ok())
    };
    !name.as_bytes().contains(&b'/') && PLACES.iter().any(is_there)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn descriptions_are_found_in_both_kinds_of_directories() {
        let temp = Temp::new();
        for file in ["usr/share/terminfo/x/xterm", "lib/terminfo/66/foot"] {
            let path = temp.0.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let root = Root::open(&temp.0).unwrap();
        for (name, known) in [
            ("xterm", true),
            ("foot", true),
            ("xterm-kitty", false),
            ("", false),
            ("../x", false),
        ] {
            assert_eq!(knows(&root, name.as_ref()), known, "{name}");
        }
    }
}
