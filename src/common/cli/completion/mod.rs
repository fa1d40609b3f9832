//! Generates bash, zsh and fish completion scripts for a [`CliProgramSpec`]. The scripts are self-contained and never
//! run the program.

mod bash;
mod fish;
mod zsh;

use super::CliProgramSpec;

/// Returns the completion script for `shell`, or `None` if the shell is not supported.
pub fn script(tool: &CliProgramSpec, shell: &str) -> Option<String> {
    match shell {
        "bash" => Some(bash::script(tool)),
        "zsh" => Some(zsh::script(tool)),
        "fish" => Some(fish::script(tool)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::super::samples::{SIMPLE_TOOL, TOOL_WITH_COMMANDS};
    use super::*;
    use crate::cli::ShellCompletionKind;
    use crate::escape::shell_quote;

    /// Returns the completions that bash generates for the last of `words`.
    fn bash_completions(tool: &CliProgramSpec, words: &[&str]) -> Vec<String> {
        let script = bash::script(tool);
        let line: Vec<String> = words.iter().map(|w| shell_quote(w)).collect();
        let command = format!(
            "{script}\nCOMP_WORDS=({})\nCOMP_CWORD={}\n_{}\nprintf '%s\\n' \"${{COMPREPLY[@]}}\"",
            line.join(" "),
            words.len() - 1,
            tool.name
        );
        let output = Command::new("bash").args(["-c", &command]).output().unwrap();
        assert!(
            output.stderr.is_empty(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().filter(|l| !l.is_empty()).map(String::from).collect()
    }

    #[test]
    fn bash_completes_options_values_and_commands() {
        assert_eq!(
            bash_completions(&SIMPLE_TOOL, &["sample_one", "--c"]),
            ["--config"]
        );
        assert_eq!(
            bash_completions(&SIMPLE_TOOL, &["sample_one", "--"]),
            ["--config", "--quiet", "--help", "--version"]
        );
        assert!(bash_completions(&SIMPLE_TOOL, &["sample_one", "-C", "/et"]).contains(&"/etc".to_string()));
        assert_eq!(bash_completions(&SIMPLE_TOOL, &["sample_one", ""]), [""; 0]);
        assert_eq!(
            bash_completions(&TOOL_WITH_COMMANDS, &["sample_many", "l"]),
            ["lock"]
        );
        assert_eq!(
            bash_completions(&TOOL_WITH_COMMANDS, &["sample_many", "unlock", "--"]),
            ["--quiet", "--help"]
        );
        assert_eq!(
            bash_completions(&TOOL_WITH_COMMANDS, &["sample_many", "--v"]),
            ["--version"]
        );
    }

    #[test]
    fn completes_file_names_without_their_suffix() {
        let dir = tempdir();
        for name in ["shop.yaml", "blog.yaml", "x.bak"] {
            std::fs::write(dir.join(name), "").unwrap();
        }
        let completion = ShellCompletionKind::NamesIn(
            Box::leak(dir.to_str().unwrap().to_string().into_boxed_str()),
            ".yaml",
        );
        let positionals = [super::super::PositionalArg {
            completion,
            ..SIMPLE_TOOL.positionals[0]
        }];
        let tool = CliProgramSpec {
            positionals: Box::leak(Box::new(positionals)),
            ..SIMPLE_TOOL
        };
        assert_eq!(bash_completions(&tool, &["sample_one", ""]), ["blog", "shop"]);
        assert_eq!(bash_completions(&tool, &["sample_one", "--quiet", "s"]), ["shop"]);
        assert_eq!(bash_completions(&tool, &["sample_one", "-C", "f", "s"]), ["shop"]);
        assert_eq!(bash_completions(&tool, &["sample_one", "a", "s"]), [""; 0]);
        std::fs::remove_dir_all(dir).unwrap();
    }

    fn tempdir() -> std::path::PathBuf {
        let dir = std::env::temp_dir().join(format!("cli-completion-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        dir
    }

    /// Runs the syntax check of each installed shell on the generated scripts.
    #[test]
    fn scripts_have_valid_syntax() {
        for shell in ["bash", "zsh", "fish"] {
            for text in [script(&SIMPLE_TOOL, shell), script(&TOOL_WITH_COMMANDS, shell)] {
                let text = text.unwrap();
                assert!(
                    text.contains("quiet") && text.contains("Say nothing") == (shell != "bash"),
                    "{text}"
                );
                let checked = Command::new(shell)
                    .args(["-n", "-c", &text])
                    .stderr(Stdio::inherit())
                    .status();
                assert!(checked.map_or(true, |s| s.success()), "{shell}: {text}");
            }
        }
        assert_eq!(script(&SIMPLE_TOOL, "tcsh"), None);
    }
}
