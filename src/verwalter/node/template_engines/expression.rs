//! Parses the expressions of the Trimmer template language into a syntax tree. A chain of operators such as
//! `a + b + c` becomes one node with a list of operands, and only brackets add nesting. The tree therefore
//! stays shallow even for a long expression.

use super::cursor::{TemplateCursor, TrimmerTemplateError, error_at, is_word_char};
use super::value::TemplateValue;

/// The maximum nesting depth of brackets.
const MAX_DEPTH: usize = 40;
/// Keywords that cannot be used as names.
const RESERVED: [&str; 13] = [
    "for", "in", "endfor", "skip", "if", "elif", "else", "endif", "let", "syntax", "validate", "and", "or",
];
/// The `not` keyword. It cannot be used as a name, but unlike the other reserved words it can appear at the
/// start of an operand.
const NOT: &str = "not";

/// A binary operator in a Trimmer expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrimmerOperator {
    /// The `==` operator.
    Equal,
    /// The `!=` operator.
    NotEqual,
    /// The `<=` operator.
    LessOrEqual,
    /// The `>=` operator.
    GreaterOrEqual,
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

const COMPARISONS: [(&str, TrimmerOperator); 6] = [
    ("==", TrimmerOperator::Equal),
    ("!=", TrimmerOperator::NotEqual),
    ("<=", TrimmerOperator::LessOrEqual),
    (">=", TrimmerOperator::GreaterOrEqual),
    ("<", TrimmerOperator::Less),
    (">", TrimmerOperator::Greater),
];
const ADDITIVE_OPERATORS: [(&str, TrimmerOperator); 2] =
    [("+", TrimmerOperator::Add), ("-", TrimmerOperator::Subtract)];
const MULTIPLICATIVE_OPERATORS: [(&str, TrimmerOperator); 3] = [
    ("*", TrimmerOperator::Multiply),
    ("/", TrimmerOperator::Divide),
    ("%", TrimmerOperator::Remainder),
];

/// One step in a chain of operators such as `a + b - c`. The fields are the operator, its byte offset in the
/// template source, and its right operand.
pub type OperatorChainLink = (TrimmerOperator, usize, TrimmerExpression);

/// A parsed Trimmer expression. The `usize` fields are byte offsets for error messages.
#[derive(Debug, Clone)]
pub enum TrimmerExpression {
    /// A string or number literal.
    Constant(TemplateValue),
    /// A reference to a variable.
    Variable(String, usize),
    /// A value followed by attribute and index accesses, such as `a.b[0]`.
    Path(Box<TrimmerExpression>, Vec<(TemplateValueAccessor, usize)>),
    /// A logical negation, such as `not x`.
    Not(Box<TrimmerExpression>),
    /// A chain of arithmetic operators, such as `a + b - c` or `a * b / c`.
    Arithmetic(Box<TrimmerExpression>, Vec<OperatorChainLink>),
    /// A chain of comparisons, such as `a < b < c`.
    Comparison(Box<TrimmerExpression>, Vec<OperatorChainLink>),
    /// A conjunction, such as `a and b and c`.
    And(Vec<TrimmerExpression>),
    /// A disjunction, such as `a or b or c`.
    Or(Vec<TrimmerExpression>),
    /// A list literal, such as `[a, b]`.
    List(Vec<TrimmerExpression>, usize),
    /// An object literal, such as `{a: b}`.
    Object(Vec<(TrimmerExpression, TrimmerExpression)>, usize),
}

/// An attribute or index access in a Trimmer expression.
#[derive(Debug, Clone)]
pub enum TemplateValueAccessor {
    /// An attribute access, written as `.name`.
    Attribute(String),
    /// An index access, written as `[key]`.
    Item(TrimmerExpression),
}

/// Parses an expression at the cursor.
pub fn parse_expression(cursor: &mut TemplateCursor<'_>) -> Result<TrimmerExpression, TrimmerTemplateError> {
    parse_or(cursor, 0)
}

/// Parses a variable or attribute name. Fails on a reserved word.
pub fn parse_name(cursor: &mut TemplateCursor<'_>) -> Result<String, TrimmerTemplateError> {
    cursor.skip_whitespace();
    match cursor.peek_word() {
        Some(word) if RESERVED.contains(&word) || word == NOT => {
            let hint = "it is a reserved word; to access an attribute with this name, write x[\"name\"]";
            error_at(cursor.offset, format!("{word:?} cannot be a name: {hint}"))
        }
        Some(word) => {
            cursor.skip(word.len());
            Ok(word.to_string())
        }
        None => error_at(
            cursor.offset,
            format!("expected a name, found {}", cursor.describe_next()),
        ),
    }
}

fn parse_or(
    cursor: &mut TemplateCursor<'_>,
    depth: usize,
) -> Result<TrimmerExpression, TrimmerTemplateError> {
    if depth > MAX_DEPTH {
        return error_at(
            cursor.offset,
            format!("brackets are nested deeper than {MAX_DEPTH} levels"),
        );
    }
    parse_keyword_chain(cursor, "or", TrimmerExpression::Or, |cursor| {
        parse_keyword_chain(cursor, "and", TrimmerExpression::And, |cursor| {
            parse_comparison(cursor, depth)
        })
    })
}

/// Parses operands that are separated by the keyword `word`. A single operand is returned unchanged.
fn parse_keyword_chain(
    cursor: &mut TemplateCursor<'_>,
    word: &str,
    join: fn(Vec<TrimmerExpression>) -> TrimmerExpression,
    operand: impl Fn(&mut TemplateCursor<'_>) -> Result<TrimmerExpression, TrimmerTemplateError>,
) -> Result<TrimmerExpression, TrimmerTemplateError> {
    let first = operand(cursor)?;
    if !cursor.consume_word(word) {
        return Ok(first);
    }
    let mut operands = vec![first, operand(cursor)?];
    while cursor.consume_word(word) {
        operands.push(operand(cursor)?);
    }
    Ok(join(operands))
}

fn parse_comparison(
    cursor: &mut TemplateCursor<'_>,
    depth: usize,
) -> Result<TrimmerExpression, TrimmerTemplateError> {
    parse_operator_chain(cursor, &COMPARISONS, TrimmerExpression::Comparison, |cursor| {
        parse_operator_chain(
            cursor,
            &ADDITIVE_OPERATORS,
            TrimmerExpression::Arithmetic,
            |cursor| {
                parse_operator_chain(
                    cursor,
                    &MULTIPLICATIVE_OPERATORS,
                    TrimmerExpression::Arithmetic,
                    |cursor| parse_unary(cursor, depth),
                )
            },
        )
    })
}

/// Parses operands that are separated by any of `operators`. A single operand is returned unchanged.
fn parse_operator_chain(
    cursor: &mut TemplateCursor<'_>,
    operators: &[(&str, TrimmerOperator)],
    join: fn(Box<TrimmerExpression>, Vec<OperatorChainLink>) -> TrimmerExpression,
    operand: impl Fn(&mut TemplateCursor<'_>) -> Result<TrimmerExpression, TrimmerTemplateError>,
) -> Result<TrimmerExpression, TrimmerTemplateError> {
    let first = operand(cursor)?;
    let mut links = Vec::new();
    loop {
        cursor.skip_whitespace();
        let offset = cursor.offset;
        // In `-}}` and `+}}`, the sign belongs to the closing delimiter and is not an operator.
        let is_closing_delimiter = cursor.rest().starts_with("-}}") || cursor.rest().starts_with("+}}");
        let Some((_, operator)) = operators
            .iter()
            .find(|(symbol, _)| !is_closing_delimiter && cursor.consume(symbol))
        else {
            break;
        };
        links.push((*operator, offset, operand(cursor)?));
    }
    Ok(if links.is_empty() {
        first
    } else {
        join(Box::new(first), links)
    })
}

fn parse_unary(
    cursor: &mut TemplateCursor<'_>,
    depth: usize,
) -> Result<TrimmerExpression, TrimmerTemplateError> {
    if cursor.consume_word(NOT) {
        Ok(TrimmerExpression::Not(Box::new(parse_postfix(cursor, depth)?)))
    } else {
        parse_postfix(cursor, depth)
    }
}

fn parse_postfix(
    cursor: &mut TemplateCursor<'_>,
    depth: usize,
) -> Result<TrimmerExpression, TrimmerTemplateError> {
    let value = parse_atom(cursor, depth)?;
    let mut steps = Vec::new();
    loop {
        cursor.skip_whitespace();
        let offset = cursor.offset;
        if cursor.consume(".") {
            steps.push((TemplateValueAccessor::Attribute(parse_name(cursor)?), offset));
        } else if cursor.consume("[") {
            steps.push((
                TemplateValueAccessor::Item(parse_bracketed(cursor, "]", |c| parse_or(c, depth + 1))?),
                offset,
            ));
        } else {
            break;
        }
    }
    Ok(if steps.is_empty() {
        value
    } else {
        TrimmerExpression::Path(Box::new(value), steps)
    })
}

fn parse_atom(
    cursor: &mut TemplateCursor<'_>,
    depth: usize,
) -> Result<TrimmerExpression, TrimmerTemplateError> {
    cursor.skip_whitespace();
    let offset = cursor.offset;
    match cursor.rest().chars().next() {
        Some('"' | '\'') => {
            parse_string(cursor).map(|text| TrimmerExpression::Constant(TemplateValue::Text(text.into())))
        }
        Some('0'..='9') => parse_number(cursor).map(TrimmerExpression::Constant),
        Some('(') => {
            cursor.skip(1);
            parse_bracketed(cursor, ")", |c| parse_or(c, depth + 1))
        }
        Some('[') => {
            cursor.skip(1);
            let items = parse_bracketed(cursor, "]", |c| parse_items(c, "]", |c| parse_or(c, depth + 1)))?;
            Ok(TrimmerExpression::List(items, offset))
        }
        Some('{') => {
            cursor.skip(1);
            let entries = parse_bracketed(cursor, "}", |c| {
                parse_items(c, "}", |c| parse_object_entry(c, depth + 1))
            })?;
            Ok(TrimmerExpression::Object(entries, offset))
        }
        Some('-') => error_at(offset, "negative numbers are not supported; write 0-1 for -1"),
        Some(c) if is_word_char(c) => {
            parse_name(cursor).map(|name| TrimmerExpression::Variable(name, offset))
        }
        _ => error_at(
            offset,
            format!("expected a value, found {}", cursor.describe_next()),
        ),
    }
}

/// Parses `content` and the closing bracket `end`, after the opening bracket has been consumed. Newlines
/// count as whitespace inside brackets.
fn parse_bracketed<T>(
    cursor: &mut TemplateCursor<'_>,
    end: &str,
    content: impl FnOnce(&mut TemplateCursor<'_>) -> Result<T, TrimmerTemplateError>,
) -> Result<T, TrimmerTemplateError> {
    let spans_lines = std::mem::replace(&mut cursor.spans_lines, true);
    let content = content(cursor)?;
    if !cursor.consume_symbol(end) {
        return error_at(
            cursor.offset,
            format!("expected {end:?}, found {}", cursor.describe_next()),
        );
    }
    cursor.spans_lines = spans_lines;
    Ok(content)
}

/// Parses a comma-separated list of items, with an optional trailing comma.
fn parse_items<T>(
    cursor: &mut TemplateCursor<'_>,
    end: &str,
    item: impl Fn(&mut TemplateCursor<'_>) -> Result<T, TrimmerTemplateError>,
) -> Result<Vec<T>, TrimmerTemplateError> {
    let mut items = Vec::new();
    loop {
        cursor.skip_whitespace();
        if cursor.rest().starts_with(end) {
            return Ok(items);
        }
        items.push(item(cursor)?);
        if !cursor.consume_symbol(",") {
            return Ok(items);
        }
    }
}

fn parse_object_entry(
    cursor: &mut TemplateCursor<'_>,
    depth: usize,
) -> Result<(TrimmerExpression, TrimmerExpression), TrimmerTemplateError> {
    let key = parse_or(cursor, depth)?;
    if !cursor.consume_symbol(":") {
        return error_at(
            cursor.offset,
            format!("expected \":\", found {}", cursor.describe_next()),
        );
    }
    Ok((key, parse_or(cursor, depth)?))
}

/// Parses a number literal, which consists of digits with at most one decimal point.
fn parse_number(cursor: &mut TemplateCursor<'_>) -> Result<TemplateValue, TrimmerTemplateError> {
    let rest = cursor.rest();
    let end = rest.find(|c: char| !is_word_char(c)).unwrap_or(rest.len());
    let fraction = rest
        .get(end..)
        .and_then(|r| r.strip_prefix('.'))
        .unwrap_or_default();
    let fraction_len = fraction
        .find(|c: char| !is_word_char(c))
        .unwrap_or(fraction.len());
    let length = if fraction_len > 0 {
        end + 1 + fraction_len
    } else {
        end
    };
    let text = rest.get(..length).unwrap_or_default();
    let is_plain = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    let value = if text.contains('.') {
        text.parse().ok().map(TemplateValue::Float)
    } else {
        text.parse().ok().map(TemplateValue::Integer)
    };
    match value.filter(|_| is_plain) {
        Some(value) => {
            cursor.skip(length);
            Ok(value)
        }
        None => error_at(
            cursor.offset,
            format!("invalid number {text:?}; use digits with at most one dot"),
        ),
    }
}

/// Parses a string literal in single or double quotes.
fn parse_string(cursor: &mut TemplateCursor<'_>) -> Result<String, TrimmerTemplateError> {
    let start = cursor.offset;
    let mut chars = cursor.rest().char_indices();
    let quote = chars.next().map(|(_, c)| c);
    let mut text = String::new();
    while let Some((char_offset, ch)) = chars.next() {
        if Some(ch) == quote {
            cursor.skip(char_offset + 1);
            return Ok(text);
        }
        if ch != '\\' {
            text.push(ch);
            continue;
        }
        text.push(match chars.next() {
            Some((_, 'n')) => '\n',
            Some((_, 'r')) => '\r',
            Some((_, 't')) => '\t',
            Some((_, '\\')) => '\\',
            Some((_, '"' | '\'')) => {
                return error_at(
                    start + char_offset,
                    "quotes cannot be escaped; enclose the string in the other kind of quote",
                );
            }
            _ => {
                return error_at(
                    start + char_offset,
                    "unknown escape sequence; use \\n, \\r, \\t or \\\\",
                );
            }
        });
    }
    error_at(start, "the string has no closing quote")
}
