//! Numeric values of Dockerfile flags: user IDs, and permissions in the octal and symbolic forms of chmod(1).

use serde_derive::{Deserialize, Serialize};

/// The value of a flag such as `--chmod` or `uid=`. Container versions include the serialized form, in which
/// a plain number must remain a JSON number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DockerfileFlagValue {
    Number(u32),
    /// Text that is expanded and parsed when the instruction runs.
    Text(String),
}

impl DockerfileFlagValue {
    pub fn parse(text: &str, radix: u32) -> DockerfileFlagValue {
        u32::from_str_radix(text, radix).map_or_else(|_| Self::Text(text.into()), Self::Number)
    }
}

/// Applies `change`, such as `755`, `+x` or `u=rwX,go=rX`, to the permission bits `mode`. Returns `None` if
/// `change` is invalid.
pub fn apply_chmod(change: &str, mut mode: u32, is_dir: bool) -> Option<u32> {
    const OPERATORS: [char; 3] = ['+', '-', '='];
    if let Ok(octal) = u32::from_str_radix(change, 8) {
        return (octal <= 0o7777).then_some(octal);
    }
    for clause in change.split(',') {
        let mut parts = clause.contains(OPERATORS).then(|| clause.split(OPERATORS))?;
        let classes = parts.next().filter(|classes| !classes.is_empty()).unwrap_or("a");
        let mask = combine_bits(classes, "ugoa", &[0o4700, 0o2070, 0o1007, 0o7777])?;
        for (operator, letters) in clause.matches(OPERATORS).zip(parts) {
            let search = if is_dir || mode & 0o111 != 0 { 0o111 } else { 0 };
            let [user, group, other] = [6, 3, 0].map(|shift| ((mode >> shift) & 7) * 0o111);
            let values = [0o444, 0o222, 0o111, search, 0o6000, 0o1000, user, group, other];
            let bits = mask & combine_bits(letters, "rwxXstugo", &values)?;
            mode = match operator {
                "+" => mode | bits,
                "-" => mode & !bits,
                _ => (mode & !mask) | bits,
            };
        }
    }
    Some(mode)
}

/// Returns the union of the bits that `letters` stand for. `values` has one entry per letter of `alphabet`.
fn combine_bits(letters: &str, alphabet: &str, values: &[u32]) -> Option<u32> {
    letters
        .chars()
        .try_fold(0, |bits, letter| Some(bits | values.get(alphabet.find(letter)?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_octal_and_symbolic_modes() {
        for (change, before, is_dir, after) in [
            ("0750", 0o644, false, 0o750),
            ("+x", 0o644, false, 0o755),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u=rwX,go=rX", 0o600, true, 0o755),
            ("g=u,o=", 0o755, false, 0o770),
            ("u+s-w", 0o755, false, 0o4555),
        ] {
            assert_eq!(apply_chmod(change, before, is_dir), Some(after), "{change}");
        }
        for change in ["", "u", "789", "17777", "z+x", "u+z", "+x,"] {
            assert_eq!(apply_chmod(change, 0, false), None, "{change}");
        }
    }
}
