//! Prevents other users of a node from running the setuid files and the files with capabilities in deployed
//! images.
//!
//! Images are unpacked with their original owners and modes. A local user who can reach such a file would
//! gain its privileges.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use common::image::layout::{ImageBlockLayout, ImageFileKind, ImageLayoutFileNode};

/// Returns whether users other than the owner and root's group can enter `dir`.
///
/// A missing directory counts as inaccessible, because it will be created with mode 0700.
pub fn is_accessible_to_others(dir: &Path) -> bool {
    let others_can_enter = |dir: &Path| {
        dir.metadata()
            .is_ok_and(|stat| stat.mode() & 0o001 != 0 || stat.mode() & 0o010 != 0 && stat.gid() != 0)
    };
    dir.canonicalize()
        .is_ok_and(|dir| dir.ancestors().all(others_can_enter))
}

/// Rejects an image that contains setuid, setgid or capability files if other users can enter `dir`.
pub fn check_privileged_files(dir: &Path, image: &str, layout: &ImageBlockLayout) -> Result<(), String> {
    // Skip the check for a single-file (squashfs or erofs) image. Its contents are mounted only inside
    // containers, so other users of the host cannot reach them.
    if layout.is_single_file() || !is_accessible_to_others(dir) {
        return Ok(());
    }
    match layout
        .entries
        .iter()
        .find_map(|entry| Some((privilege_kind(entry)?, &entry.path)))
    {
        // The deployment client's progress output truncates this error message at the first colon, so the
        // suggested fix must come first.
        Some((kind, path)) => Err(format!(
            "run `chmod 700 {}` on this node; other users can enter that image directory and could gain \
             privileges, because {image} contains {kind} (/{})",
            dir.display(),
            path.display().to_string().escape_debug()
        )),
        None => Ok(()),
    }
}

fn privilege_kind(entry: &ImageLayoutFileNode) -> Option<&'static str> {
    let attributes = &entry.attributes;
    if !matches!(entry.kind, ImageFileKind::File { .. }) {
        None
    } else if attributes.mode & 0o6000 != 0 {
        Some("a setuid or setgid file")
    } else {
        let has_capabilities = attributes
            .xattrs
            .iter()
            .any(|(name, _)| name == b"security.capability");
        has_capabilities.then_some("a file with capabilities")
    }
}

#[cfg(test)]
mod tests {
    use common::image::description::ImageFileExtraAttributes;

    use super::*;

    #[test]
    fn only_regular_files_carry_privileges() {
        let file = ImageFileKind::File {
            size: 0,
            content: [0; 32],
            first_block: 0,
        };
        for (what, mode, attribute, is_privileged) in [
            (&file, 0o4755, "user.note", true),
            (&file, 0o2755, "user.note", true),
            (&file, 0o755, "security.capability", true),
            (&file, 0o1755, "user.note", false),
            (&ImageFileKind::Dir, 0o2775, "user.note", false),
        ] {
            let entry = ImageLayoutFileNode {
                path: "bin/tool".into(),
                kind: what.clone(),
                attributes: ImageFileExtraAttributes {
                    mode,
                    xattrs: vec![(attribute.into(), vec![1])],
                    ..ImageFileExtraAttributes::default()
                },
            };
            assert_eq!(privilege_kind(&entry).is_some(), is_privileged, "{entry:?}");
        }
    }
}
