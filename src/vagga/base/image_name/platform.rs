//! The platform of an OCI image, such as `linux/arm64`.

use serde_derive::{Deserialize, Serialize};

use crate::failure::VaggaError;

/// The operating system and CPU architecture of an image.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct OciPlatform {
    /// The operating system, such as `linux`.
    pub os: String,
    /// The CPU architecture in Go's naming, such as `amd64` or `arm64`.
    pub architecture: String,
    /// The CPU variant, such as `v7` or `v8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

impl OciPlatform {
    /// Returns the platform that this program was compiled for.
    pub fn host() -> OciPlatform {
        OciPlatform::linux(std::env::consts::ARCH)
    }

    /// Returns the platform of new images.
    pub fn target() -> OciPlatform {
        OciPlatform::linux(crate::platform::target())
    }

    /// Returns the Linux platform for an `architecture` as `uname -m` prints it.
    pub fn linux(architecture: &str) -> OciPlatform {
        OciPlatform {
            os: "linux".into(),
            architecture: go_architecture(architecture).into(),
            variant: None,
        }
    }

    /// Parses a platform such as `linux/arm64` or `linux/arm64/v8`.
    pub fn parse(text: &str) -> Result<OciPlatform, VaggaError> {
        let mut parts = text.split('/').map(str::to_owned);
        match (parts.next(), parts.next(), parts.next(), parts.next()) {
            (Some(os), Some(architecture), variant, None) if os == "linux" && !architecture.is_empty() => {
                Ok(OciPlatform {
                    os,
                    architecture: self::go_architecture(&architecture).into(),
                    variant,
                })
            }
            _ => Err(VaggaError::new(format!(
                "invalid platform {text:?}; use linux/ARCHITECTURE, such as linux/arm64"
            ))),
        }
    }

    /// Returns `true` if an image built for `other` matches this requested platform.
    pub fn accepts(&self, other: &OciPlatform) -> bool {
        self.os == other.os
            && self.architecture == other.architecture
            && (self.variant.is_none() || self.variant == other.variant)
    }
}

/// Converts an architecture name from Rust or `uname -m` to Go's name (`GOARCH`).
fn go_architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "x86" | "i386" | "i686" => "386",
        "aarch64" => "arm64",
        "armv7l" => "arm",
        "loongarch64" => "loong64",
        "powerpc64" => "ppc64le",
        other => other,
    }
}

impl std::fmt::Display for OciPlatform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant.as_ref().map_or(Ok(()), |v| write!(f, "/{v}"))
    }
}
