//! Formats the output of `vagga _layers`: the cached layers, their sizes and the images that use them.

use std::time::Duration;

use super::inventory::Kept;
use crate::cli::columns::aligned_table;
use crate::cli::columns::Align::{Left, Right};
use crate::cli::units::{duration, size};

/// Number of key digits shown to the user.
const SHORT: usize = 12;

/// Formats a table with two lines per layer, most recently used first, followed by a total.
pub fn listing(all: &[Kept]) -> String {
    let mut rows = vec![["LAYER", "SIZE", "STEP"].map(String::from)];
    for kept in all {
        let why = why(&kept.images);
        let key = kept.key.get(..SHORT).unwrap_or(&kept.key);
        let used = ago(kept.idle());
        rows.push([
            key.into(),
            size(kept.bytes),
            format!("{}: {}", kept.container, kept.step),
        ]);
        rows.push([String::new(), String::new(), format!("last used {used}; {why}")]);
    }
    let mut text = match all.is_empty() {
        true => String::new(),
        false => aligned_table([Left, Right, Left], &rows),
    };
    let sum = all.iter().fold(0u64, |sum, kept| sum.saturating_add(kept.bytes));
    text.push_str(&format!("{} layers, {}\n", all.len(), size(sum)));
    text
}

/// Describes which images use a layer.
fn why(images: &[String]) -> String {
    const NAMED: usize = 3;
    let named = images.get(..NAMED).unwrap_or(images).join(", ");
    match images.len() {
        0 => "no image uses it".to_string(),
        n if n > NAMED => format!("part of {named} and {} more images", n - NAMED),
        _ => format!("part of {named}"),
    }
}

/// Formats the time since the last use of a layer.
fn ago(idle: Duration) -> String {
    if idle == Duration::from_secs(Duration::MAX.as_secs()) {
        return "never".to_string();
    }
    format!("{} ago", duration(idle))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_listed_with_their_reason() {
        let kept = Kept {
            key: "0123456789abcdef0123456789abcdef".into(),
            container: "app".into(),
            step: "!Sh make".into(),
            bytes: 1500,
            entries: 3,
            idle: 7300,
            images: vec!["app.01234567".into()],
        };
        assert_eq!(
            listing(&[kept]),
            concat!(
                "LAYER           SIZE  STEP\n",
                "0123456789ab  1.5KiB  app: !Sh make\n",
                "                      last used 2h1m ago; part of app.01234567\n",
                "1 layers, 1.5KiB\n",
            )
        );
        assert_eq!(ago(Duration::from_secs(100)), "1m40s ago");
        assert_eq!(ago(Duration::from_secs(u64::MAX)), "never");
    }
}
