//! Changes values in the text of an environment file, and keeps its comments and its order.

use vagga_compose::variables::{InterpolationContext, dotenv};

use super::production_values::ValuesByName;

/// Vite reads these variables, and expands an unescaped `$` in any kind of quotes.
const VITE_PREFIX: &str = "VITE_";

/// Returns the line that sets `name` to `value` for Compose and for the common dotenv libraries.
pub fn assignment(name: &str, value: &str) -> String {
    if is_plain(value) {
        format!("{name}={value}\n")
    } else if value.contains(['\'', '\r']) || name.starts_with(VITE_PREFIX) && value.contains('$') {
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
        format!(
            "{name}=\"{}\"\n",
            escaped.replace('$', "\\$").replace('\r', "\\r")
        )
    } else {
        format!("{name}='{value}'\n")
    }
}

fn is_plain(value: &str) -> bool {
    value
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_-.,:/@%+=".contains(c))
}

/// Returns a variable of `text` with a `$` that Compose keeps, but that Vite takes for a reference.
pub fn name_truncated_by_vite(text: &str) -> Option<String> {
    let assignments = dotenv::parse(text, &InterpolationContext::default().scope()).ok()?;
    let truncated = assignments.into_iter().find(|assignment| {
        let source = String::from_iter(text.lines().skip(assignment.line - 1).take(assignment.line_count));
        let mut tails = assignment.value.iter().flat_map(|value| value.split('$').skip(1));
        let has_reference =
            tails.any(|tail| tail.starts_with(|c: char| c.is_ascii_alphabetic() || "_{".contains(c)));
        assignment.name.starts_with(VITE_PREFIX) && has_reference && source.replace("\\$", "").contains('$')
    });
    Some(truncated?.name)
}

/// Returns `text` with the values `edits`. A variable that the text lacks is appended.
pub fn with_values(text: &str, edits: &ValuesByName) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut lines = Vec::from_iter(text.lines().map(|line| format!("{line}\n")));
    let assignments = dotenv::parse(&text, &InterpolationContext::default().scope()).unwrap_or_default();
    for old in assignments.iter().rev() {
        let range = old.line - 1..old.line - 1 + old.line_count;
        let (Some(value), Some(original)) = (edits.get(&old.name), lines.get(range.clone())) else {
            continue;
        };
        let original = original.concat();
        let (start, rest) = original.split_once(&old.name).unwrap_or_default();
        let literal = old.value.as_deref().unwrap_or_default();
        // Replacing only the value keeps its quotes and a comment behind it.
        let can_keep_line = is_plain(value) && !literal.is_empty() && old.references.is_empty();
        let line = match rest.split_once(literal).filter(|_| can_keep_line) {
            Some((before, after)) if before.contains(['=', ':']) => {
                format!("{start}{}{before}{value}{after}", old.name)
            }
            _ => format!("{start}{}", assignment(&old.name, value)),
        };
        lines.splice(range, [line]);
    }
    let added = edits
        .iter()
        .filter(|(name, _)| assignments.iter().all(|old| old.name != **name));
    lines.extend(added.map(|(name, value)| assignment(name, value)));
    lines.concat()
}

#[cfg(test)]
mod tests {
    use vagga_compose::variables::parse_env_file;

    use super::*;

    fn values(pairs: &[(&str, &str)]) -> ValuesByName {
        ValuesByName::from_iter(
            pairs
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string())),
        )
    }

    #[test]
    fn only_the_edited_values_change() {
        let text = "# Database\r\nexport PASS=\"PASS\" # why\r\nURL=pg://a:${PASS}@db\nKEY='two\nlines'\nEMPTY=\nLAST=1";
        let edits = values(&[("PASS", "new"), ("KEY", "a b"), ("EMPTY", "x"), ("ADDED", "y")]);
        assert_eq!(
            with_values(text, &edits),
            "# Database\nexport PASS=\"new\" # why\nURL=pg://a:${PASS}@db\nKEY='a b'\nEMPTY=x\nLAST=1\nADDED=y\n"
        );
    }

    #[test]
    fn any_value_is_read_back_unchanged() {
        for value in [
            "",
            "a b # c",
            "pa$word",
            "it's $A \\n \"x\"",
            "one\ntwo\r",
            "=",
            "é",
        ] {
            let edits = values(&[("A", value), ("B", value)]);
            let text = with_values("A==old\n", &edits);
            assert_eq!(parse_env_file(".env", &text).unwrap().0, edits, "{text}");
        }
    }
}
