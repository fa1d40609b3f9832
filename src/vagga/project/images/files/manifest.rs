//! The manifest of an image that is packed as a tar archive. It records the container name, the version,
//! the archive's digest and the architecture of the build host.
//!
//! A downloaded archive is accepted if a trusted key has signed its manifest. Including the container name
//! and version prevents a server from substituting a different signed archive.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use common::image::architecture::HOST_ARCHITECTURE;
use vagga_base::platform;
use vagga_base::signature::{OpenPgpKeyring, OpenPgpVerifier, verify};

/// The first line of every manifest.
const HEADER: &str = "vagga image 1";
/// Size limit for a signed manifest.
pub const MAX_MANIFEST_BYTES: u64 = 64 << 10;
/// Suffix that turns an archive's URL into the URL of its signed manifest.
pub const SUFFIX: &str = ".asc";

/// The identity and digest of a packed image archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackedImageManifest {
    /// Name of the container.
    pub container: String,
    /// The container's version hash, shortened to 8 hex digits.
    pub short_hash: String,
    /// SHA-256 digest of the archive, as 64 lowercase hex digits.
    pub sha256: String,
    /// Archive size in bytes.
    pub size: u64,
    /// The CPU architecture of the build host. The line is optional.
    pub architecture: Option<String>,
}

impl PackedImageManifest {
    /// Serializes the manifest.
    pub fn to_text(&self) -> String {
        let mut text = format!(
            "{HEADER}\ncontainer: {}\nversion: {}\nsha256: {}\nsize: {}\n",
            self.container, self.short_hash, self.sha256, self.size
        );
        if let Some(architecture) = &self.architecture {
            text += &format!("architecture: {architecture}\n");
        }
        text
    }

    /// Parses a serialized manifest. Errors are one-line messages.
    pub fn parse(text: &[u8]) -> Result<PackedImageManifest, String> {
        let text = std::str::from_utf8(text).map_err(|_| {
            "the signed manifest is not valid UTF-8; ask the image's publisher to run `vagga push_image` \
             again with a push-image-script that signs the generated manifest without editing it"
        })?;
        let mut lines = text.lines().map(str::trim_end);
        if lines.next() != Some(HEADER) {
            return Err(format!(
                "the signed file is not a vagga image manifest (it does not begin with {HEADER:?}); ask \
                 the image's publisher to run `vagga push_image` again with a push-image-script that \
                 signs the generated manifest without editing it"
            ));
        }
        let mut field = |name: &str| {
            let value = lines
                .next()
                .and_then(|line| line.strip_prefix(name)?.strip_prefix(": "));
            value.map(String::from).ok_or_else(|| {
                format!(
                    "the signed manifest has no {name:?} field; ask the image's publisher to run `vagga \
                     push_image` again with a push-image-script that signs the generated manifest without \
                     editing it"
                )
            })
        };
        Ok(PackedImageManifest {
            container: field("container")?,
            short_hash: field("version")?,
            sha256: field("sha256")?,
            size: field("size")?.parse().map_err(|_| {
                "the signed manifest has an invalid size; ask the image's publisher to run `vagga \
                 push_image` again with a push-image-script that signs the generated manifest without \
                 editing it"
            })?,
            architecture: field("architecture").ok(),
        })
    }

    /// Verifies that a key in `keyring` signed `file`, and parses the manifest in that file. `path` is the
    /// value of `PATH` used to find `gpgv` or `sqv`. `scratch` is a directory for temporary files.
    pub fn read_signed(
        file: &Path,
        keyring: PathBuf,
        path: &OsStr,
        scratch: &Path,
    ) -> Result<PackedImageManifest, String> {
        let verifier =
            OpenPgpVerifier::find(path).ok_or("cannot verify signatures; install gpgv or sqv on the host")?;
        if !keyring.is_file() {
            return Err(format!(
                "the keyring {keyring:?} is missing; set `image-cache-keyring` to the file with the public \
                 key of the image's publisher"
            ));
        }
        let text = verify(&verifier, &OpenPgpKeyring::Files(vec![keyring]), file, scratch).map_err(|e| {
            format!(
                "cannot verify the signed manifest: {e}; the image must be signed with a valid key from \
                 `image-cache-keyring`"
            )
        })?;
        PackedImageManifest::parse(&text)
    }

    /// Checks that the manifest is for the requested container and version, and for this host's architecture.
    pub fn check(&self, container: &str, short_hash: &str) -> Result<(), String> {
        check_architecture(self.architecture.as_deref())?;
        if self.container == container && self.short_hash == short_hash {
            Ok(())
        } else {
            Err(format!(
                "the signed manifest is for {}.{}, not for {container}.{short_hash}; check \
                 `image-cache-url` and the files published there",
                self.container, self.short_hash
            ))
        }
    }
}

/// Fails if the `architecture` of a prebuilt image is known and differs from that of the build.
pub fn check_architecture(architecture: Option<&str>) -> Result<(), String> {
    let target = platform::target();
    let subject = if target == HOST_ARCHITECTURE {
        "this host is"
    } else {
        "the nodes are"
    };
    match architecture {
        Some(other) if other != target => Err(format!(
            "it is built for {other}, but {subject} {target}; use ${{short_hash}} in \
             `image-cache-url`, and push the image from a host of each architecture"
        )),
        _ => Ok(()),
    }
}

/// Returns the URL of the signed manifest for the archive at `url`. The suffix is inserted before any query
/// or fragment.
pub fn manifest_url(url: &str) -> String {
    let end = url.find(['?', '#']).unwrap_or(url.len());
    let (path, query) = url.split_at_checked(end).unwrap_or((url, ""));
    format!("{path}{SUFFIX}{query}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_round_trips_and_rejects_invalid_text() {
        let m = PackedImageManifest {
            container: "py 3".into(),
            short_hash: "0123abcd".into(),
            sha256: "ab".repeat(32),
            size: 17,
            architecture: Some(HOST_ARCHITECTURE.into()),
        };
        assert_eq!(PackedImageManifest::parse(m.to_text().as_bytes()), Ok(m.clone()));
        assert_eq!(
            PackedImageManifest::parse(m.to_text().replace('\n', "\r\n").as_bytes()),
            Ok(m.clone())
        );
        assert_eq!(m.check("py 3", "0123abcd"), Ok(()));
        assert!(
            m.check("py 3", "0123abce")
                .unwrap_err()
                .contains("is for py 3.0123abcd")
        );
        for (bad, part) in [
            ("", "does not begin"),
            ("vagga image 1\n", "has no \"container\""),
            (
                "vagga image 1\ncontainer: a\nversion: b\nsha256: c\nsize: x\n",
                "invalid size",
            ),
        ] {
            assert!(
                PackedImageManifest::parse(bad.as_bytes())
                    .unwrap_err()
                    .contains(part),
                "{bad}"
            );
        }
    }

    #[test]
    fn the_architecture_is_optional_but_must_match() {
        let check = |last_line: &str| {
            let text = format!("{HEADER}\ncontainer: a\nversion: b\nsha256: c\nsize: 1\n{last_line}");
            PackedImageManifest::parse(text.as_bytes())?.check("a", "b")
        };
        assert_eq!(check(""), Ok(()));
        assert!(
            check("architecture: riscv64\n")
                .unwrap_err()
                .contains("built for riscv64")
        );
    }

    #[test]
    fn suffix_goes_before_the_query() {
        for (url, expected) in [
            ("./a.tar", "./a.tar.asc"),
            ("https://h/a.tar?token=1", "https://h/a.tar.asc?token=1"),
        ] {
            assert_eq!(manifest_url(url), expected);
        }
    }
}
