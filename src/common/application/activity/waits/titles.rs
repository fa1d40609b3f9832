//! Reads the state from the title of a PostgreSQL session. The rest of a title is never shown.

use super::WaitKind;

/// Returns the state, and the client's port unless the session uses a Unix socket.
pub fn session_state(command_line: &[u8]) -> Option<(WaitKind, Option<u16>)> {
    let title = str::from_utf8(command_line.strip_prefix(b"postgres: ")?).ok()?;
    let title = title.split('\0').next()?.trim_end();
    let title = title.strip_suffix(" (aborted)").unwrap_or(title);
    let kind = match title {
        _ if title.ends_with(" waiting") => WaitKind::Lock,
        _ if title.ends_with(" idle in transaction") => WaitKind::IdleTransaction,
        _ => return None,
    };
    let port = title.rsplit_once('(').and_then(|(_, rest)| rest.split_once(") "));
    Some((kind, port.and_then(|(port, _)| port.parse().ok())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_state_of_a_session_is_read() {
        for (title, expected) in [
            (
                "postgres: app shop 10.0.0.5(4711) SELECT waiting  \0\0",
                Some((WaitKind::Lock, Some(4711))),
            ),
            (
                "postgres: app shop [local] idle in transaction\0",
                Some((WaitKind::IdleTransaction, None)),
            ),
            (
                "postgres: a b ::1(80) idle in transaction (aborted)",
                Some((WaitKind::IdleTransaction, Some(80))),
            ),
            ("postgres: app waiting 10.0.0.5(4711) idle\0", None),
            ("echo\0postgres: waiting\0", None),
        ] {
            assert_eq!(session_state(title.as_bytes()), expected, "{title}");
        }
    }
}
