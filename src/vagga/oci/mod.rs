//! OCI images: the input of `!FromImage` and the output of `_export_oci`.
//!
//! An image is a manifest that refers to a configuration and to layers by digest (OCI image specification
//! 1.1). It comes from a registry (OCI distribution specification 1.1), from a directory in OCI layout, or
//! from an archive that contains such a directory or was written by `docker save`. The manifest, the
//! compressed layers and the uncompressed layers are all verified against their digests. Layers are unpacked
//! by the archive writer, which is confined to the target directory.

mod challenge;
mod credentials;
mod digest;
pub mod export;
mod helper;
mod image;
mod known;
mod layout;
mod login;
mod name;
mod registry;
mod rootfs;
mod toml;

pub use digest::Digest;
pub use image::{Configuration, Descriptor, Image, Index, Layer, Platform};
pub use known::Known;
pub use layout::Layout;
pub use name::{is_file, names_host, Name};
pub use registry::Registry;
pub use rootfs::unpack;

/// Maximum size of an index, manifest or configuration. Registries accept 4 MiB.
pub const MAX_DOCUMENT: u64 = 4 << 20;
/// Maximum number of layers in an image.
pub const MAX_LAYERS: usize = 1000;
