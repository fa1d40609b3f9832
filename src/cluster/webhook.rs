//! The file with the URL of the alert webhook, which `verwalter setup` writes and cantal reads.

/// Name of the file in cantal's configuration directory.
pub const WEBHOOK_FILE_NAME: &str = "webhook";

/// Returns the URL in `text` without surrounding whitespace. The URL is a secret, so the error does not quote it.
pub fn parse_webhook_url(text: &str) -> Result<&str, &'static str> {
    let url = text.trim();
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    match rest {
        Some(rest) if !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(url),
        _ => Err("the webhook must be a single URL that starts with https:// or http://"),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_webhook_url;

    #[test]
    fn accepts_only_one_http_url() {
        assert_eq!(
            parse_webhook_url(" https://chat/x?a=b\n"),
            Ok("https://chat/x?a=b")
        );
        for text in [
            "",
            "https://",
            "chat/x",
            "file:///x",
            "https://a\noutput = x",
            "https://a b",
        ] {
            assert!(parse_webhook_url(text).is_err(), "{text}");
        }
    }
}
