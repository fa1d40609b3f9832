//! Detects whether vagga was invoked as `vagga` or through a symlink that stands for a project command.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use vagga_base::failure::{VaggaError, exit};

/// Returns the name of the symlink through which vagga was invoked, if any.
///
/// Returns `None` for `vagga`, for `/proc/self/exe` and for paths whose last component starts with `vagga_`.
pub fn link_name(program: &OsStr) -> Option<String> {
    if program == "/proc/self/exe" {
        return None;
    }
    let name = Path::new(program).file_name()?;
    let with_slash = program.as_bytes().contains(&b'/');
    let is_vagga = name == "vagga" || (with_slash && name.as_bytes().starts_with(b"vagga_"));
    (!is_vagga).then(|| name.to_string_lossy().into_owned())
}

/// Converts the arguments to strings. Fails with exit code 122, naming the first argument that is not valid
/// UTF-8.
pub fn utf8_args(args: impl Iterator<Item = std::ffi::OsString>) -> Result<Vec<String>, VaggaError> {
    let text = |(n, arg): (usize, std::ffi::OsString)| {
        arg.into_string().map_err(|arg| {
            let message = format!(
                "argument {} is not valid UTF-8: {arg:?}; vagga accepts only UTF-8 arguments, so \
                 convert the text or rename the file",
                n + 1
            );
            VaggaError::new(message).with_exit(exit::USAGE)
        })
    };
    args.enumerate().map(text).collect()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn distinguishes_vagga_from_command_symlinks() {
        for vagga_path in [
            "vagga",
            "/usr/bin/vagga",
            "./vagga_dev",
            "/proc/self/exe",
            "/",
            "",
        ] {
            assert_eq!(link_name(OsStr::new(vagga_path)), None, "{vagga_path}");
        }
        for (program, name) in [
            ("tool", "tool"),
            (".vagga/.cmd/tool", "tool"),
            ("vagga_dev", "vagga_dev"),
            ("vagga2", "vagga2"),
        ] {
            assert_eq!(link_name(OsStr::new(program)).as_deref(), Some(name));
        }
    }

    #[test]
    fn arguments_must_be_utf8() {
        let args = || ["a".into(), OsString::from_vec(vec![0xff])].into_iter();
        assert_eq!(utf8_args(args().take(1)), Ok(vec!["a".to_string()]));
        let e = utf8_args(args()).unwrap_err();
        assert_eq!(
            (e.exit, e.message.as_str()),
            (
                122,
                "argument 2 is not valid UTF-8: \"\\xFF\"; vagga accepts only UTF-8 arguments, so convert the text or rename the file"
            )
        );
    }
}
