//! Parses the package arguments of `apk add`, which consist of a name and an optional version constraint or
//! repository tag: `name`, `name=1.2-r0`, `name~1.2`, `name<2` and `name@tag`.

use std::collections::BTreeSet;
use std::io;

use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

/// Path of apk's world file, which lists the explicitly requested packages.
const WORLD_PATH: &str = "/etc/apk/world";

/// Returns the package name in `request`, without the version constraint and tag.
pub fn bare_name(request: &str) -> &str {
    let end = request.find(['<', '>', '=', '~', '@']).unwrap_or(request.len());
    request.get(..end).unwrap_or(request)
}

/// Returns whether apk would parse `text` as a single package name with an optional version constraint or
/// tag, and not as an option or as several words.
pub fn is_request(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_graphic()) && !bare_name(text).is_empty() && !text.starts_with('-')
}

/// Returns the names of the packages that were explicitly installed in `root`, excluding their dependencies.
pub fn world(root: &ConfinedRootDir) -> Result<BTreeSet<String>, VaggaError> {
    let text = match root.open_read(WORLD_PATH).and_then(io::read_to_string) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
        text => text.with_path("read", WORLD_PATH)?,
    };
    let names = text.split_whitespace().map(bare_name);
    Ok(names.map(str::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_validates_requests() {
        let requests = ["bc=1.06-r1", "tool@edge>2", "x~1", "so:libc.so.1", "gtk+3.0"];
        assert_eq!(
            requests.map(bare_name),
            ["bc", "tool", "x", "so:libc.so.1", "gtk+3.0"]
        );
        assert!(requests.into_iter().all(is_request));
        for bad in ["", "=1", "@x", "a b", "a\n", "--root=/", "-X", "ä"] {
            assert!(!is_request(bad), "{bad}");
        }
    }
}
