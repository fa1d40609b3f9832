//! Rules for the image path and for the path of the container file inside the image.

use std::path::{Component, Path};

use super::SandboxPolicyViolation;
use crate::config::SandboxConfig;
use crate::instance::ContainerInstanceConfig;

/// Checks that the image is exactly `image-dir-levels` levels below `image-dir` and that the container file
/// path stays inside the image.
pub fn check_image(
    sandbox: &SandboxConfig,
    instance: &ContainerInstanceConfig,
) -> Vec<SandboxPolicyViolation> {
    let mut violations = Vec::new();
    let image = Path::new(&instance.image);
    let plain = image.components().all(|c| matches!(c, Component::Normal(_)));
    let levels = sandbox.image_dir_levels;
    // Reject image names such as `a//b` and `a/.`, which would be second names for the directories `a/b` and
    // `a`.
    if !plain || image.components().count() != levels || instance.image.split('/').count() != levels {
        let text = format!(
            "{:?} must have exactly {levels} path component(s) below {} (image-dir-levels)",
            instance.image,
            sandbox.image_dir.display()
        );
        violations.push(SandboxPolicyViolation::new("image", text));
    }
    let config = Path::new(&instance.config);
    if !config.is_absolute() || config.components().any(|c| c == Component::ParentDir) {
        let text = format!(
            "{:?} must be an absolute path in the image, without `..`",
            instance.config
        );
        violations.push(SandboxPolicyViolation::new("config", text));
    }
    violations
}
