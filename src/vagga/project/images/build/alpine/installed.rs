//! Reads the list of installed packages from apk's database in an image.

use std::io;

use sys::path::ConfinedRootDir;
use vagga_base::failure::{IoErrorContextExt, VaggaError};

/// Path of apk's database. It resolves to a file below `/usr` if `/lib` is a symlink.
pub const DATABASE_PATH: &str = "/lib/apk/db/installed";

/// A package recorded in apk's database of installed packages.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct InstalledApkPackage {
    pub name: String,
    pub version: String,
    /// One-line description of the package.
    description: String,
    /// Whether an install script failed or some of the package's files could not be written.
    pub broken: bool,
}

/// Returns the packages installed in `root`, or an empty list if there is no database.
pub fn packages(root: &ConfinedRootDir) -> Result<Vec<InstalledApkPackage>, VaggaError> {
    match root.open_read(DATABASE_PATH).and_then(io::read_to_string) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => Ok(parse(&text.with_path("read", DATABASE_PATH)?)),
    }
}

/// Parses apk's database, which has one paragraph of `K:value` lines per package.
fn parse(text: &str) -> Vec<InstalledApkPackage> {
    let paragraphs = text.split("\n\n").map(|paragraph| {
        let mut package = InstalledApkPackage::default();
        for (letter, value) in paragraph.lines().filter_map(|line| line.split_once(':')) {
            match letter {
                "P" => package.name = value.to_string(),
                "V" => package.version = value.to_string(),
                "T" => package.description = value.to_string(),
                "f" => package.broken = value.contains(['f', 's']),
                _ => {}
            }
        }
        package
    });
    paragraphs.filter(|package| !package.name.is_empty()).collect()
}

/// Formats the contents of `alpine-packages.txt`: sorted lines of the form `NAME-VERSION - DESCRIPTION`.
pub fn listing(packages: &[InstalledApkPackage]) -> String {
    let line = |p: &InstalledApkPackage| format!("{}-{} - {}\n", p.name, p.version, p.description);
    let mut lines: Vec<String> = packages.iter().map(line).collect();
    lines.sort();
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_installed_database() {
        let packages =
            parse("C:Q1x=\nP:b\nV:1-r0\nT:a: text\nF:etc\nR:f\nf:s\n\nP:a\nV:2\nf:x\nF:usr\nR:V\n\n\n");
        assert_eq!(listing(&packages), "a-2 - \nb-1-r0 - a: text\n");
        assert_eq!(
            packages.iter().map(|p| p.broken).collect::<Vec<_>>(),
            [true, false]
        );
    }
}
