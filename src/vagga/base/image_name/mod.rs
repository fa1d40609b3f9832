//! The reference, digest and platform that identify an OCI image.

mod digest;
mod platform;
mod reference;

pub use digest::OciDigest;
pub use platform::OciPlatform;
pub use reference::{
    DOCKER_HUB, OFFICIAL_IMAGE_PREFIX, RegistryImageRef, has_registry_host, is_file, is_loopback,
    matches_archive_name,
};
