//! Expansion of `{{ name }}` placeholders in the arguments of a command.

/// Replaces each `{{ NAME }}` in `text`. A name consists of letters, digits, dots and underscores. Other
/// braces are left unchanged.
///
/// The error is the first name that has no value.
pub fn expand(text: &str, lookup: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{") {
        expanded.push_str(before);
        let name = after.split_once("}}").map(|(name, rest)| (name.trim(), rest));
        rest = match name.filter(|(name, _)| is_name(name)) {
            Some((name, rest)) => {
                expanded.push_str(&lookup(name).ok_or_else(|| name.to_string())?);
                rest
            }
            None => {
                expanded.push_str("{{");
                after
            }
        };
    }
    expanded.push_str(rest);
    Ok(expanded)
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '.' || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_known_names_and_rejects_unknown_names() {
        let value = |name: &str| (name == "files.a").then(|| "/x {{ b }}".to_string());
        for (text, expected) in [
            ("", Ok("")),
            ("-f {{files.a}}{{  files.a }}.", Ok("-f /x {{ b }}/x {{ b }}.")),
            ("{{ a b }} {{ {{ files.a }}", Ok("{{ a b }} {{ /x {{ b }}")),
            ("{{}} {{ x", Ok("{{}} {{ x")),
            ("{{ files.b }}", Err("files.b")),
        ] {
            let expected = expected.map(str::to_string).map_err(str::to_string);
            assert_eq!(expand(text, value), expected, "{text}");
        }
    }
}
