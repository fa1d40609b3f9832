//! Turns a path into its pattern, such as `/orders/:id/items`, for verdicts, alerts and rehearsals.

const MAX_SEGMENTS: usize = 6;
/// A longer segment is a token or a title.
const MAX_WORD_BYTES: usize = 24;
/// A shorter segment with letters and digits is a name, such as `v2` or `oauth2`.
const MIN_MIXED_ID_BYTES: usize = 7;

/// Visitors choose the path, and alerts reach other services. Only plain words therefore stay.
pub fn path_pattern(path: &str) -> String {
    let segments = path.split('?').next().unwrap_or_default().split('/').skip(1);
    let words = segments.map(|segment| if is_word(segment) { segment } else { ":id" });
    format!("/{}", Vec::from_iter(words.take(MAX_SEGMENTS)).join("/"))
}

/// Returns a text such as `POST /orders/:id/pay`.
pub fn describe_page(method: &str, path: &str) -> String {
    format!(
        "{} {}",
        if is_word(method) { method } else { "?" },
        path_pattern(path)
    )
}

fn is_word(text: &str) -> bool {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let is_id = text.contains(|c: char| c.is_ascii_digit())
        && (text.len() >= MIN_MIXED_ID_BYTES || !text.starts_with(|c: char| c.is_ascii_alphabetic()));
    is_plain && !is_id && text.len() <= MAX_WORD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_unusual_text_are_replaced() {
        for (path, page) in [
            ("/", "GET /"),
            ("/api/v2/orders/17/items/", "GET /api/v2/orders/:id/items/"),
            ("/oauth2/c56a4180-65aa-42ec?token=a", "GET /oauth2/:id"),
            ("/users/ann@example.com/<b>", "GET /users/:id/:id"),
            ("/reset/abcdefghijklmnopqrstuvwxyz", "GET /reset/:id"),
        ] {
            assert_eq!(describe_page("GET", path), page);
        }
    }
}
