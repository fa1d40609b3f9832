//! The result of Debian dependency resolution, and its text format in the cache.

/// A Debian package that the resolver selected for installation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelectedDebianPackage {
    pub name: String,
    pub version: String,
    pub arch: String,
    /// Position of the suite that provides the package, in the list of suites being installed from.
    /// `filename` is relative to the URL of that suite's repository.
    pub archive: u16,
    pub filename: String,
    /// Size of the package file in bytes.
    pub size: u64,
    /// SHA-256 digest of the package file in lowercase hex.
    pub sha256: String,
    /// Whether the package was selected only because another package depends on it.
    pub automatic: bool,
}

/// Serializes the selected packages for the cache, one per line.
pub fn to_text(packages: &[SelectedDebianPackage]) -> String {
    packages
        .iter()
        .map(|c| {
            let install_mode = if c.automatic { "auto" } else { "manual" };
            format!(
                "{} {} {} {} {} {} {} {install_mode}\n",
                c.name, c.version, c.arch, c.archive, c.filename, c.size, c.sha256
            )
        })
        .collect()
}

/// Parses the output of `to_text`. Returns `None` if the text is corrupt.
pub fn from_text(text: &str) -> Option<Vec<SelectedDebianPackage>> {
    text.lines()
        .map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let [name, version, arch, archive, filename, size, sha256, install_mode] = *words.as_slice()
            else {
                return None;
            };
            Some(SelectedDebianPackage {
                name: name.to_string(),
                version: version.to_string(),
                arch: arch.to_string(),
                archive: archive.parse().ok()?,
                filename: filename.to_string(),
                size: size.parse().ok()?,
                sha256: sha256.to_string(),
                automatic: match install_mode {
                    "auto" => true,
                    "manual" => false,
                    _ => return None,
                },
            })
        })
        .collect()
}
