//! Formats the output of `vagga layers`: the cached layers, their sizes and the images that use them.

use std::time::Duration;

use common::cli::columns::ColumnAlignment::{Left, Right};
use common::cli::columns::aligned_table;
use common::cli::units::{duration, size};

use super::inventory::CachedBuildLayerSummary;

/// Number of hex digits of a layer's cache key that are shown to the user.
const SHORT_KEY_LENGTH: usize = 12;

/// Formats a table with two lines per layer, most recently used first, followed by a total.
pub fn listing(layers: &[CachedBuildLayerSummary]) -> String {
    let mut rows = vec![["LAYER", "SIZE", "STEP"].map(String::from)];
    for layer in layers {
        let usage = describe_usage(&layer.images);
        let key = layer.key.get(..SHORT_KEY_LENGTH).unwrap_or(&layer.key);
        let used = format_last_use(layer.idle());
        rows.push([
            key.into(),
            size(layer.bytes),
            format!("{}: {}", layer.container, layer.step),
        ]);
        rows.push([String::new(), String::new(), format!("last used {used}; {usage}")]);
    }
    let mut text = if layers.is_empty() {
        String::new()
    } else {
        aligned_table([Left, Right, Left], &rows)
    };
    let sum = layers
        .iter()
        .fold(0u64, |sum, layer| sum.saturating_add(layer.bytes));
    text.push_str(&format!("{} layers, {}\n", layers.len(), size(sum)));
    text
}

/// Describes which images use a layer.
fn describe_usage(images: &[String]) -> String {
    const MAX_NAMED_IMAGES: usize = 3;
    let named = images.get(..MAX_NAMED_IMAGES).unwrap_or(images).join(", ");
    match images.len() {
        0 => "no image uses it".to_string(),
        n if n > MAX_NAMED_IMAGES => format!("part of {named} and {} more images", n - MAX_NAMED_IMAGES),
        _ => format!("part of {named}"),
    }
}

/// Formats the time since the last use of a layer.
fn format_last_use(idle: Duration) -> String {
    if idle == Duration::from_secs(Duration::MAX.as_secs()) {
        return "never".to_string();
    }
    format!("{} ago", duration(idle))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_layers_with_their_images() {
        let layer = CachedBuildLayerSummary {
            key: "0123456789abcdef0123456789abcdef".into(),
            container: "app".into(),
            step: "!Sh make".into(),
            bytes: 1500,
            entries: 3,
            idle: 7300,
            images: vec!["app.01234567".into()],
        };
        assert_eq!(
            listing(&[layer]),
            concat!(
                "LAYER           SIZE  STEP\n",
                "0123456789ab  1.5KiB  app: !Sh make\n",
                "                      last used 2h1m ago; part of app.01234567\n",
                "1 layers, 1.5KiB\n",
            )
        );
        assert_eq!(format_last_use(Duration::from_secs(100)), "1m40s ago");
        assert_eq!(format_last_use(Duration::from_secs(u64::MAX)), "never");
    }
}
