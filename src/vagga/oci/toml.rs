//! A parser for the subset of TOML that registries.conf(5) needs: tables, arrays of tables, strings, booleans
//! and arrays of strings.

/// A value in a TOML file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TomlValue {
    /// A string.
    Text(String),
    /// An array of strings.
    List(Vec<String>),
    /// Any other single-line value, such as a boolean or a number, kept unparsed.
    Other(String),
}

/// A TOML table, or one element of an array of tables. The root table has an empty name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TomlTable {
    /// The table's name, without brackets.
    pub name: String,
    /// The table's keys and values, in file order.
    pub entries: Vec<(String, TomlValue)>,
}

impl TomlTable {
    /// Returns the value of `key` if it is a string.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.entries.iter().find_map(|(name, value)| match value {
            TomlValue::Text(text) if name == key => Some(text.as_str()),
            _ => None,
        })
    }

    /// Returns the value of `key` if it is an array of strings.
    pub fn list(&self, key: &str) -> Option<&[String]> {
        self.entries.iter().find_map(|(name, value)| match value {
            TomlValue::List(list) if name == key => Some(list.as_slice()),
            _ => None,
        })
    }

    /// Returns `true` if `key` has the value `true`.
    pub fn is_set(&self, key: &str) -> bool {
        let is_true = |value: &TomlValue| matches!(value, TomlValue::Other(text) if text == "true");
        self.entries
            .iter()
            .any(|(name, value)| name == key && is_true(value))
    }
}

/// Parses a TOML file into its tables, starting with the root table. The error is the 1-based number of the
/// invalid line.
pub fn read(text: &str) -> Result<Vec<TomlTable>, usize> {
    let mut reader = TomlParser { rest: text };
    let mut tables = vec![TomlTable::default()];
    while reader.skip() {
        let parsed = reader.item(&mut tables);
        parsed.ok_or_else(|| {
            let consumed = text.len() - reader.rest.len();
            text.get(..consumed).unwrap_or_default().matches('\n').count() + 1
        })?;
    }
    Ok(tables)
}

struct TomlParser<'a> {
    rest: &'a str,
}

impl<'a> TomlParser<'a> {
    /// Skips whitespace and comments. Returns `false` at the end of the input.
    fn skip(&mut self) -> bool {
        loop {
            self.rest = self.rest.trim_start();
            match self.rest.strip_prefix('#') {
                Some(comment) => self.rest = comment.split_once('\n').map_or("", |(_, next)| next),
                None => return !self.rest.is_empty(),
            }
        }
    }

    fn consume(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Returns the text before the next `end` on the current line, and consumes both.
    fn take_until(&mut self, end: char) -> Option<&'a str> {
        let (text, rest) = self
            .rest
            .split_once(end)
            .filter(|(text, _)| !text.contains('\n'))?;
        self.rest = rest;
        Some(text)
    }

    fn item(&mut self, tables: &mut Vec<TomlTable>) -> Option<()> {
        if self.consume("[") {
            let is_array = self.consume("[");
            let name = self.take_until(']')?.trim().to_string();
            tables.push(TomlTable {
                name,
                entries: Vec::new(),
            });
            return (!is_array || self.consume("]")).then_some(());
        }
        let key = match self.rest.starts_with(['"', '\'']) {
            true => self.text()?,
            false => {
                let end = self.rest.find(['=', '\n'])?;
                let (key, rest) = self.rest.split_at(end);
                self.rest = rest;
                key.trim_end().to_string()
            }
        };
        self.rest = self.rest.trim_start_matches([' ', '\t']);
        if !self.consume("=") {
            return None;
        }
        self.rest = self.rest.trim_start_matches([' ', '\t']);
        let value = self.value()?;
        tables.last_mut()?.entries.push((key, value));
        Some(())
    }

    fn value(&mut self) -> Option<TomlValue> {
        if self.rest.starts_with(['"', '\'']) {
            return self.text().map(TomlValue::Text);
        }
        if !self.consume("[") {
            let line = self.rest.split('\n').next().unwrap_or_default();
            self.rest = self.rest.get(line.len()..)?;
            let plain = line.split('#').next().unwrap_or_default();
            return Some(TomlValue::Other(plain.trim().to_string()));
        }
        let mut items = Vec::new();
        while self.skip() {
            if self.consume("]") {
                return Some(TomlValue::List(items));
            }
            items.push(self.text()?);
            self.skip();
            if !self.consume(",") && !self.rest.starts_with(']') {
                break;
            }
        }
        None
    }

    /// Parses a basic string (`"…"`, with backslash escapes) or a literal string (`'…'`).
    fn text(&mut self) -> Option<String> {
        if self.consume("'") {
            return self.take_until('\'').map(str::to_string);
        }
        if !self.consume("\"") {
            return None;
        }
        let mut text = String::new();
        let mut chars = self.rest.char_indices();
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    self.rest = self.rest.get(at + 1..)?;
                    return Some(text);
                }
                '\\' => text.push(chars.next().map(|(_, c)| c).filter(|c| "\"\\".contains(*c))?),
                '\n' => return None,
                c => text.push(c),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_tables_strings_and_arrays() {
        let text = "# all\nsearch = [\"a.example\", # first\n  'b.example',\n]\nmode=\"x\\\"y\"\r\n[[registry]]\nblocked = true # no\n\
                    [[registry.mirror]]\nlocation = \"m\"\n\n[aliases]\n\"a/b\" = \"c\"\n";
        let tables = read(text).unwrap();
        let names: Vec<&str> = tables.iter().map(|table| table.name.as_str()).collect();
        assert_eq!(names, ["", "registry", "registry.mirror", "aliases"]);
        assert_eq!(tables[0].list("search").unwrap(), ["a.example", "b.example"]);
        assert_eq!(tables[0].text("mode"), Some("x\"y"));
        assert!(tables[1].is_set("blocked") && !tables[2].is_set("location"));
        assert_eq!(tables[3].text("a/b"), Some("c"));
    }

    #[test]
    fn syntax_errors_report_line_number() {
        for (text, line) in [
            ("a", 1),
            ("\na = [1]", 2),
            ("a = \"x\n", 1),
            ("[a", 1),
            ("a=[\"x\" \"y\"]", 1),
            ("[[a]", 1),
            ("a = [", 1),
        ] {
            assert_eq!(read(text), Err(line), "{text:?}");
        }
    }
}
