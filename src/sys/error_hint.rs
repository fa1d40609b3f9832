//! Suggests a next step for messages that end with a bare operating system error.
//!
//! Most errors are already strings when they are printed, so the error number is read from the text. A message
//! with its own advice does not end with the error number, and therefore never gets a second hint.

/// Returns `message`, followed by a hint if it ends with an operating system error that has a usual fix.
pub fn with_os_error_hint(message: &str) -> String {
    match find_hint(message) {
        Some(hint) => format!("{message}; {hint}"),
        None => message.to_string(),
    }
}

/// Splits a message that ends with an operating system error into its text and the error number.
pub fn split_os_error(message: &str) -> Option<(&str, i32)> {
    let (text, number) = message.strip_suffix(')')?.rsplit_once(" (os error ")?;
    Some((text, number.parse().ok()?))
}

fn find_hint(message: &str) -> Option<&'static str> {
    let (text, errno) = split_os_error(message)?;
    // System calls that take no path use the same numbers with other meanings: clone(2) fails with `ENOSPC`.
    let operation = text.rsplit(": ").nth(1)?;
    let names_file = operation.contains(['/', '"']) || operation.ends_with(" file");
    Some(match errno {
        libc::EMFILE => "raise the open file limit (`ulimit -n`)",
        libc::ENOMEM => "check the free memory and any memory limit",
        libc::EADDRINUSE => {
            "stop the program that uses this port (`ss -tulpn` shows it), or choose another port"
        }
        libc::EADDRNOTAVAIL => "use an IP address of this host (`ip address` lists them)",
        libc::ENOEXEC => "use a program built for this CPU architecture, or a script with a `#!` line",
        libc::ENOSPC | libc::EDQUOT if operation.ends_with(" stdout") => {
            "free some space where the output is redirected, or redirect it elsewhere"
        }
        _ if !names_file => return None,
        libc::ENAMETOOLONG => "use a shorter path or file name",
        libc::EACCES => "check the owner and permissions of that path and its parent directories",
        libc::ENOENT => "check that the path is correct and exists",
        libc::ENOTDIR => "part of that path is a file, so correct the path or move the file away",
        libc::EISDIR => "a file is needed there, so correct the path or move the directory away",
        libc::ELOOP => "check the symbolic links in that path",
        libc::EROFS => "use a writable location, or mount that file system read-write",
        libc::ENOSPC | libc::EDQUOT => "free some space on that file system",
        libc::EIO => "check the kernel log (`dmesg`) for disk errors",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn hints_only_at_bare_errors_that_fit() {
        let message = |operation, errno| format!("{operation}: {}", io::Error::from_raw_os_error(errno));
        let denied = message("cannot read /etc/a", libc::EACCES);
        let hinted = with_os_error_hint(&denied);
        assert!(hinted.starts_with(&format!("{denied}; check the owner")));
        assert_eq!(with_os_error_hint(&hinted), hinted);
        let without_path = message("app/web.0: cannot create a namespace", libc::ENOSPC);
        assert_eq!(with_os_error_hint(&without_path), without_path);
    }
}
