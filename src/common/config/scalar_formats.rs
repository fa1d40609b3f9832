//! Validation and parsing of scalars with a special format: paths, file names, durations, networks and ID
//! ranges.

use std::net::IpAddr;

use quire::ast::Tag;

use super::duration;
use super::schema::{ConfigPathConstraint, YamlTagSchema};

/// Returns an error message if the path `text` violates `rule`.
pub fn path_error(text: &str, rule: ConfigPathConstraint) -> Option<String> {
    let absolute = text.starts_with('/');
    match rule {
        ConfigPathConstraint::Absolute if !absolute => {
            Some(format!("path must be absolute: {text:?}; start it with /"))
        }
        ConfigPathConstraint::Home if !absolute && text != "~" && !text.starts_with("~/") => {
            Some(format!("path must be absolute: {text:?}; start it with /"))
        }
        ConfigPathConstraint::Relative if absolute => {
            Some(format!("path must be relative: {text:?}; remove the leading /"))
        }
        ConfigPathConstraint::Relative if text.split('/').any(|part| part == "..") => {
            Some(format!("path must not contain `..`: {text:?}"))
        }
        _ => None,
    }
}

/// Returns an error message if `name` is not a valid file name or is in `reserved`. Spaces, dots and
/// non-ASCII letters are allowed.
pub fn file_name_error(name: &str, reserved: &[&str]) -> Option<String> {
    let reason = match name {
        "" => "it is empty",
        "." | ".." => "it is a special directory name",
        _ if name.contains('/') => "it contains a slash",
        _ if name.contains(char::is_control) => "it contains a newline or another control character",
        _ if reserved.contains(&name) => "vagga reserves it for one of its own files",
        _ => return None,
    };
    Some(format!(
        "{name:?} cannot be used as a directory name because {reason}; choose another name"
    ))
}

/// Parses a duration and returns it in milliseconds.
pub fn duration_millis(text: &str) -> Option<i64> {
    i64::try_from(duration::parse(text).ok()?.as_millis()).ok()
}

/// Returns whether `text` is an IP address with an optional CIDR prefix length.
pub fn is_network(text: &str) -> bool {
    let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, p)| (ip, Some(p)));
    let max_prefix_len = match ip.parse() {
        Ok(IpAddr::V4(_)) => 32,
        Ok(IpAddr::V6(_)) => 128,
        Err(_) => return false,
    };
    prefix.is_none_or(|p| {
        p.bytes().all(|b| b.is_ascii_digit()) && p.parse::<u8>().is_ok_and(|p| p <= max_prefix_len)
    })
}

/// Parses `N` or the inclusive range `N-M` into a half-open range.
pub fn id_range(text: &str) -> Result<(u32, u32), &'static str> {
    let number = |text: &str| {
        text.trim().parse::<u32>().map_err(|_| {
            "expected a numeric ID or port, such as 1000, or a range, such as 1000-1999; for \
             a user or group name, write the numeric ID that `id` prints"
        })
    };
    let (start, last) = match text.split_once('-') {
        Some((start, last)) => (number(start)?, number(last)?),
        None => (number(text)?, number(text)?),
    };
    if last < start {
        return Err("the range ends before it starts; write it as LOW-HIGH");
    }
    let end = last
        .checked_add(1)
        .ok_or("the ID is too large; the maximum is 4294967294")?;
    Ok((start, end))
}

/// Returns whether `tag` is the tag of one of `variants`.
pub fn has_tag(tag: &Tag, variants: &[YamlTagSchema]) -> bool {
    matches!(tag, Tag::LocalTag(tag) if variants.iter().any(|variant| variant.tag == tag))
}
