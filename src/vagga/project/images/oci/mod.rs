//! OCI images: the input of `!FromImage` and the output of `export_oci`.
//!
//! An image is a manifest that refers to a configuration and to layers by digest (OCI image specification
//! 1.1). It comes from a registry (OCI distribution specification 1.1), from a directory in OCI layout, or
//! from an archive that contains such a directory or was written by `docker save`. The manifest, the
//! compressed layers and the uncompressed layers are all verified against their digests. Layers are unpacked
//! by vagga's archive extraction code, which cannot write outside the target directory.

mod challenge;
mod credential_helper;
mod credentials;
pub mod export;
mod host_config;
mod image;
mod layout;
mod login;
mod lookup;
mod registry;
mod rootfs;

pub use host_config::HostRegistryConfig;
pub use image::{LocalOciImage, OciDescriptor, OciImageConfig, OciImageIndex, OciLayerFile};
pub use layout::OciLayoutDir;
pub use lookup::ImageLookup;
pub use registry::OciRegistryClient;
pub use rootfs::unpack;

/// Maximum size of an OCI image index, manifest or configuration. Registries accept up to 4 MiB.
pub const MAX_DOCUMENT_BYTES: u64 = 4 << 20;
/// Maximum number of layers in an image.
pub const MAX_LAYERS: usize = 1000;
