//! Converts between container names (`SANDBOX/PROCESS.N`) and the names of their cgroups
//! (`SANDBOX:PROCESS.N.scope`). The cgroup names are a public interface that monitoring tools rely on.

use std::io;

/// Maximum length of a file name in bytes.
const NAME_MAX: usize = 255;

/// Returns the name of the cgroup for `container`. Fails if that name is not a valid path component.
pub fn scope_name(container: &str) -> io::Result<String> {
    let name = format!("{}.scope", container.replacen('/', ":", 1));
    let is_invalid = container.is_empty() || name.contains(['/', '\0', '\n']) || name.len() > NAME_MAX;
    if is_invalid || name.starts_with('.') {
        let text = format!("{container:?} is not a valid cgroup name; use letters, digits, - and _");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(name)
}

/// Returns the name of the container that owns the cgroup named `scope`, or `None` if that is not the name of
/// a lithos container's cgroup.
pub fn container_name(scope: &str) -> Option<String> {
    let (sandbox, rest) = scope.strip_suffix(".scope")?.split_once(':')?;
    let (process, number) = rest.rsplit_once('.')?;
    let numbered = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    (numbered && !sandbox.is_empty() && !process.is_empty()).then(|| format!("{sandbox}/{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for (container, scope) in [
            ("app/web.0", "app:web.0.scope"),
            ("app/cmd.migrate.4321", "app:cmd.migrate.4321.scope"),
            ("a.b/c:d.7", "a.b:c:d.7.scope"),
        ] {
            assert_eq!(scope_name(container).unwrap(), scope);
            assert_eq!(container_name(scope).as_deref(), Some(container));
        }
    }

    #[test]
    fn rejects_invalid_container_names() {
        for container in [
            "",
            "a/b/c.0",
            "..",
            "../x.0",
            ".hidden/x.0",
            "a/b\0.0",
            &"x".repeat(256),
        ] {
            assert!(scope_name(container).is_err(), "{container:?}");
        }
    }

    #[test]
    fn ignores_unrelated_cgroups() {
        for scope in [
            "supervisor",
            "session-3.scope",
            "app:web.0",
            ":web.0.scope",
            "app:web.x.scope",
            "app:.0.scope",
        ] {
            assert_eq!(container_name(scope), None, "{scope}");
        }
    }
}
