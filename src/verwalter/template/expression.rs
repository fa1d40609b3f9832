//! Parses Trimmer expressions into a syntax tree. Only brackets add nesting, which keeps the tree shallow
//! even for long operator chains.

use super::cursor::{fault, is_of_word, Cursor, Fault};
use super::value::Value;

/// The maximum nesting depth of brackets.
const MAX_DEPTH: usize = 40;
/// Keywords that cannot be used as names.
const RESERVED: [&str; 13] = [
    "for", "in", "endfor", "skip", "if", "elif", "else", "endif", "let", "syntax", "validate", "and", "or",
];
/// The `not` keyword. It is also reserved, but unlike the others it can start an operand.
const NOT: &str = "not";

/// A binary operator in a Trimmer expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    /// The `==` operator.
    Equal,
    /// The `!=` operator.
    Unequal,
    /// The `<=` operator.
    AtMost,
    /// The `>=` operator.
    AtLeast,
    /// The `<` operator.
    Less,
    /// The `>` operator.
    Greater,
    /// The `+` operator.
    Add,
    /// The `-` operator.
    Subtract,
    /// The `*` operator.
    Multiply,
    /// The `/` operator.
    Divide,
    /// The `%` operator.
    Remainder,
}

const COMPARISONS: [(&str, Operator); 6] = [
    ("==", Operator::Equal),
    ("!=", Operator::Unequal),
    ("<=", Operator::AtMost),
    (">=", Operator::AtLeast),
    ("<", Operator::Less),
    (">", Operator::Greater),
];
const SUMS: [(&str, Operator); 2] = [("+", Operator::Add), ("-", Operator::Subtract)];
const PRODUCTS: [(&str, Operator); 3] = [
    ("*", Operator::Multiply),
    ("/", Operator::Divide),
    ("%", Operator::Remainder),
];

/// One element of an operator chain: the operator, its byte offset and its right operand.
pub type Link = (Operator, usize, Expression);

/// A parsed Trimmer expression. The `usize` fields are byte offsets for error messages.
#[derive(Debug, Clone)]
pub enum Expression {
    /// A string or number literal.
    Constant(Value),
    /// A reference to a variable.
    Name(String, usize),
    /// A value followed by attribute and index accesses, such as `a.b[0]`.
    Path(Box<Expression>, Vec<(Step, usize)>),
    /// A logical negation, such as `not x`.
    Not(Box<Expression>),
    /// A chain of arithmetic operators, such as `a + b - c` or `a * b / c`.
    Calculation(Box<Expression>, Vec<Link>),
    /// A chain of comparisons, such as `a < b < c`.
    Comparison(Box<Expression>, Vec<Link>),
    /// A conjunction, such as `a and b and c`.
    All(Vec<Expression>),
    /// A disjunction, such as `a or b or c`.
    Any(Vec<Expression>),
    /// A list literal, such as `[a, b]`.
    List(Vec<Expression>, usize),
    /// An object literal, such as `{a: b}`.
    Object(Vec<(Expression, Expression)>, usize),
}

/// An attribute or index access in a Trimmer expression.
#[derive(Debug, Clone)]
pub enum Step {
    /// An attribute access, written as `.name`.
    Attribute(String),
    /// An index access, written as `[key]`.
    Item(Expression),
}

/// Parses an expression at the cursor.
pub fn expression(cursor: &mut Cursor<'_>) -> Result<Expression, Fault> {
    any(cursor, 0)
}

/// Parses a variable or attribute name. Fails on a reserved word.
pub fn name(cursor: &mut Cursor<'_>) -> Result<String, Fault> {
    cursor.skip_blanks();
    match cursor.word() {
        Some(word) if RESERVED.contains(&word) || word == NOT => {
            let hint = "it is a reserved word; to access an attribute with this name, write x[\"name\"]";
            fault(cursor.at, format!("{word:?} cannot be a name: {hint}"))
        }
        Some(word) => {
            cursor.skip(word.len());
            Ok(word.to_string())
        }
        None => fault(cursor.at, format!("expected a name, found {}", cursor.next())),
    }
}

fn any(cursor: &mut Cursor<'_>, depth: usize) -> Result<Expression, Fault> {
    if depth > MAX_DEPTH {
        return fault(
            cursor.at,
            format!("brackets are nested deeper than {MAX_DEPTH} levels"),
        );
    }
    words(cursor, "or", Expression::Any, |cursor| {
        words(cursor, "and", Expression::All, |cursor| comparison(cursor, depth))
    })
}

/// Parses operands that are separated by the keyword `word`. A single operand is returned unchanged.
fn words(
    cursor: &mut Cursor<'_>,
    word: &str,
    join: fn(Vec<Expression>) -> Expression,
    operand: impl Fn(&mut Cursor<'_>) -> Result<Expression, Fault>,
) -> Result<Expression, Fault> {
    let first = operand(cursor)?;
    if !cursor.take_word(word) {
        return Ok(first);
    }
    let mut operands = vec![first, operand(cursor)?];
    while cursor.take_word(word) {
        operands.push(operand(cursor)?);
    }
    Ok(join(operands))
}

fn comparison(cursor: &mut Cursor<'_>, depth: usize) -> Result<Expression, Fault> {
    signs(cursor, &COMPARISONS, Expression::Comparison, |cursor| {
        signs(cursor, &SUMS, Expression::Calculation, |cursor| {
            signs(cursor, &PRODUCTS, Expression::Calculation, |cursor| {
                unary(cursor, depth)
            })
        })
    })
}

/// Parses operands that are separated by any of `operators`. A single operand is returned unchanged.
fn signs(
    cursor: &mut Cursor<'_>,
    known: &[(&str, Operator)],
    join: fn(Box<Expression>, Vec<Link>) -> Expression,
    operand: impl Fn(&mut Cursor<'_>) -> Result<Expression, Fault>,
) -> Result<Expression, Fault> {
    let first = operand(cursor)?;
    let mut links = Vec::new();
    loop {
        cursor.skip_blanks();
        let at = cursor.at;
        // In `-}}` and `+}}`, the sign belongs to the closing delimiter and is not an operator.
        let ends = cursor.rest().starts_with("-}}") || cursor.rest().starts_with("+}}");
        let Some((_, operator)) = known.iter().find(|(sign, _)| !ends && cursor.take(sign)) else {
            break;
        };
        links.push((*operator, at, operand(cursor)?));
    }
    Ok(match links.is_empty() {
        true => first,
        false => join(Box::new(first), links),
    })
}

fn unary(cursor: &mut Cursor<'_>, depth: usize) -> Result<Expression, Fault> {
    match cursor.take_word(NOT) {
        true => Ok(Expression::Not(Box::new(postfix(cursor, depth)?))),
        false => postfix(cursor, depth),
    }
}

fn postfix(cursor: &mut Cursor<'_>, depth: usize) -> Result<Expression, Fault> {
    let value = atom(cursor, depth)?;
    let mut steps = Vec::new();
    loop {
        cursor.skip_blanks();
        let at = cursor.at;
        if cursor.take(".") {
            steps.push((Step::Attribute(name(cursor)?), at));
        } else if cursor.take("[") {
            steps.push((Step::Item(bracketed(cursor, "]", |c| any(c, depth + 1))?), at));
        } else {
            break;
        }
    }
    Ok(match steps.is_empty() {
        true => value,
        false => Expression::Path(Box::new(value), steps),
    })
}

fn atom(cursor: &mut Cursor<'_>, depth: usize) -> Result<Expression, Fault> {
    cursor.skip_blanks();
    let at = cursor.at;
    match cursor.rest().chars().next() {
        Some('"' | '\'') => text(cursor).map(|text| Expression::Constant(Value::Text(text.into()))),
        Some('0'..='9') => number(cursor).map(Expression::Constant),
        Some('(') => {
            cursor.skip(1);
            bracketed(cursor, ")", |c| any(c, depth + 1))
        }
        Some('[') => {
            cursor.skip(1);
            let items = bracketed(cursor, "]", |c| items(c, "]", |c| any(c, depth + 1)))?;
            Ok(Expression::List(items, at))
        }
        Some('{') => {
            cursor.skip(1);
            let entries = bracketed(cursor, "}", |c| items(c, "}", |c| entry(c, depth + 1)))?;
            Ok(Expression::Object(entries, at))
        }
        Some('-') => fault(at, "negative numbers are not supported; write 0-1 for -1"),
        Some(c) if is_of_word(c) => name(cursor).map(|name| Expression::Name(name, at)),
        _ => fault(at, format!("expected a value, found {}", cursor.next())),
    }
}

/// Parses `content` and the closing bracket `end`, after the opening bracket has been consumed. Newlines
/// count as whitespace inside brackets.
fn bracketed<T>(
    cursor: &mut Cursor<'_>,
    end: &str,
    content: impl FnOnce(&mut Cursor<'_>) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let spans_lines = std::mem::replace(&mut cursor.spans_lines, true);
    let content = content(cursor)?;
    if !cursor.take_sign(end) {
        return fault(cursor.at, format!("expected {end:?}, found {}", cursor.next()));
    }
    cursor.spans_lines = spans_lines;
    Ok(content)
}

/// Parses a comma-separated list of items, with an optional trailing comma.
fn items<T>(
    cursor: &mut Cursor<'_>,
    end: &str,
    item: impl Fn(&mut Cursor<'_>) -> Result<T, Fault>,
) -> Result<Vec<T>, Fault> {
    let mut items = Vec::new();
    loop {
        cursor.skip_blanks();
        if cursor.rest().starts_with(end) {
            return Ok(items);
        }
        items.push(item(cursor)?);
        if !cursor.take_sign(",") {
            return Ok(items);
        }
    }
}

fn entry(cursor: &mut Cursor<'_>, depth: usize) -> Result<(Expression, Expression), Fault> {
    let key = any(cursor, depth)?;
    if !cursor.take_sign(":") {
        return fault(cursor.at, format!("expected \":\", found {}", cursor.next()));
    }
    Ok((key, any(cursor, depth)?))
}

/// Parses a number literal, which consists of digits with at most one decimal point.
fn number(cursor: &mut Cursor<'_>) -> Result<Value, Fault> {
    let rest = cursor.rest();
    let end = rest.find(|c: char| !is_of_word(c)).unwrap_or(rest.len());
    let fraction = rest
        .get(end..)
        .and_then(|r| r.strip_prefix('.'))
        .unwrap_or_default();
    let more = fraction.find(|c: char| !is_of_word(c)).unwrap_or(fraction.len());
    let length = if more > 0 { end + 1 + more } else { end };
    let text = rest.get(..length).unwrap_or_default();
    let is_plain = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    let value = match text.contains('.') {
        true => text.parse().ok().map(Value::Float),
        false => text.parse().ok().map(Value::Integer),
    };
    match value.filter(|_| is_plain) {
        Some(value) => {
            cursor.skip(length);
            Ok(value)
        }
        None => fault(
            cursor.at,
            format!("invalid number {text:?}; use digits with at most one dot"),
        ),
    }
}

/// Parses a string literal in single or double quotes.
fn text(cursor: &mut Cursor<'_>) -> Result<String, Fault> {
    let start = cursor.at;
    let mut signs = cursor.rest().char_indices();
    let quote = signs.next().map(|(_, c)| c);
    let mut text = String::new();
    while let Some((offset, sign)) = signs.next() {
        if Some(sign) == quote {
            cursor.skip(offset + 1);
            return Ok(text);
        }
        if sign != '\\' {
            text.push(sign);
            continue;
        }
        text.push(match signs.next() {
            Some((_, 'n')) => '\n',
            Some((_, 'r')) => '\r',
            Some((_, 't')) => '\t',
            Some((_, '\\')) => '\\',
            Some((_, '"' | '\'')) => {
                return fault(
                    start + offset,
                    "quotes cannot be escaped; enclose the string in the other kind of quote",
                )
            }
            _ => {
                return fault(
                    start + offset,
                    "unknown escape sequence; use \\n, \\r, \\t or \\\\",
                )
            }
        });
    }
    fault(start, "the string has no closing quote")
}
