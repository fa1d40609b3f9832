//! Renders a parsed Trimmer template with a set of variables.

use super::cursor::{fault, Fault};
use super::expression::{Expression, Link, Step};
use super::header::Header;
use super::parser::{Block, Kind, Node};
use super::value::{Object, Value};
use super::writer::Writer;
use crate::config::suggest;

const MAX_TEXT: usize = 16 << 20;
/// Maximum number of nodes and loop iterations that one render may evaluate.
const MAX_NODES: u32 = 1_000_000;

/// Renders a parsed template. See [`super::Template::render`] for the possible errors.
pub fn render(header: &Header, nodes: &[Node], variables: &Object) -> Result<String, Fault> {
    let mut renderer = Renderer {
        header,
        variables,
        names: Vec::new(),
        writer: Writer::new(header.syntax),
        printed: 0,
    };
    renderer.nodes(nodes)?;
    Ok(renderer.writer.finish())
}

struct Renderer<'a> {
    header: &'a Header,
    variables: &'a Object,
    /// The variables bound by loops and `## let`, innermost last.
    names: Vec<(&'a str, Value)>,
    writer: Writer,
    printed: u32,
}

impl<'a> Renderer<'a> {
    /// Renders `nodes` in a new scope. Variables bound by these nodes are dropped afterwards.
    fn nodes(&mut self, nodes: &'a [Node]) -> Result<(), Fault> {
        let outer = self.names.len();
        nodes.iter().try_for_each(|node| self.node(node))?;
        self.names.truncate(outer);
        Ok(())
    }

    fn node(&mut self, node: &'a Node) -> Result<(), Fault> {
        self.printed += 1;
        match node {
            Node::Indent(text, _) | Node::Text(text) => self.writer.template(text),
            Node::Output {
                value,
                check,
                before,
                after,
                at,
            } => {
                let text = self.value(value)?.print().or_else(|e| fault(*at, e))?;
                match check.and_then(|check| self.header.checks.get(check)) {
                    Some((_, check)) => {
                        let text = check.apply(&text).or_else(|e| fault(*at, e))?;
                        self.writer.value(*before, &text, *after);
                    }
                    None => self.writer.value(*before, &text, *after),
                }
                self.limit(*at)?;
            }
            Node::Let(name, value) => {
                let value = self.value(value)?;
                self.names.push((name, value));
            }
            Node::Block(block) => self.block(block)?,
        }
        Ok(())
    }

    fn limit(&self, at: usize) -> Result<(), Fault> {
        match self.writer.len() > MAX_TEXT || self.printed > MAX_NODES {
            true => fault(
                at,
                "the output exceeds the limit of 16 MiB or one million fragments",
            ),
            false => Ok(()),
        }
    }

    fn block(&mut self, block: &'a Block) -> Result<(), Fault> {
        match &block.kind {
            Kind::If(branches) => {
                for (condition, body) in branches {
                    let holds = condition.as_ref().map_or(Ok(true), |c| self.holds(c))?;
                    if holds {
                        return self.nodes(body);
                    }
                }
                Ok(())
            }
            Kind::For {
                names,
                over,
                skips,
                body,
            } => {
                let over = self.value(over)?;
                self.turns(block.at, names, &over, |renderer| {
                    for skip in skips {
                        if renderer.holds(skip)? {
                            return Ok(());
                        }
                    }
                    renderer.nodes(body)
                })
            }
        }
    }

    /// Calls `render_body` for each element of `iterable`, with the element bound to the loop variables in
    /// `names`.
    fn turns(
        &mut self,
        at: usize,
        names: &'a [String],
        over: &Value,
        turn: impl Fn(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let outer = self.names.len();
        match (names, over) {
            (_, Value::Undefined | Value::Null) => {}
            // Lua cannot distinguish an empty list from an empty object, so either loop form accepts both.
            (_, empty @ (Value::List(..) | Value::Object(..))) if !empty.is_true() => {}
            ([item], Value::List(items, _)) => {
                for value in items.iter() {
                    self.names.push((item, value.clone()));
                    self.turn(at, outer, &turn)?;
                }
            }
            ([key, value], Value::Object(entries, _)) => {
                for (name, entry) in entries.iter() {
                    self.names.push((key, Value::Text(name.as_str().into())));
                    self.names.push((value, entry.clone()));
                    self.turn(at, outer, &turn)?;
                }
            }
            ([_], Value::Object(..)) => {
                return fault(
                    at,
                    "a loop over an object needs two names: ## for key, value in …",
                )
            }
            ([_, _], Value::List(..)) => {
                return fault(at, "a loop over a list needs one name: ## for item in …")
            }
            (_, other) => return fault(at, format!("cannot loop over {}", other.kind())),
        }
        Ok(())
    }

    fn turn(
        &mut self,
        at: usize,
        outer: usize,
        turn: &impl Fn(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.printed += 1;
        self.limit(at)?;
        turn(self)?;
        self.names.truncate(outer);
        Ok(())
    }

    fn holds(&self, condition: &Expression) -> Result<bool, Fault> {
        Ok(self.value(condition)?.is_true())
    }

    fn value(&self, expression: &Expression) -> Result<Value, Fault> {
        match expression {
            Expression::Constant(value) => Ok(value.clone()),
            Expression::Name(name, at) => self.variable(name, *at),
            Expression::Path(value, steps) => self.path(value, steps),
            Expression::Not(value) => Ok(Value::Bool(!self.holds(value)?)),
            Expression::Calculation(first, links) => {
                let mut value = self.value(first)?;
                for (operator, at, operand) in links {
                    let operand = self.value(operand)?;
                    value = value.calculate(*operator, &operand).or_else(|e| fault(*at, e))?;
                }
                Ok(value)
            }
            Expression::Comparison(first, links) => self.comparison(first, links),
            Expression::All(operands) => self.decisive(operands, false),
            Expression::Any(operands) => self.decisive(operands, true),
            Expression::List(items, at) => {
                let items = items
                    .iter()
                    .map(|item| self.value(item))
                    .collect::<Result<_, _>>()?;
                Value::list(items).or_else(|e| fault(*at, e))
            }
            Expression::Object(entries, at) => self.object(entries, *at),
        }
    }

    fn variable(&self, name: &str, at: usize) -> Result<Value, Fault> {
        let own = self
            .names
            .iter()
            .rev()
            .find(|(n, _)| *n == name)
            .map(|(_, value)| value);
        if let Some(value) = own.or_else(|| self.variables.get(name)) {
            return Ok(value.clone());
        }
        match name {
            "true" => return Ok(Value::Bool(true)),
            "false" => return Ok(Value::Bool(false)),
            _ => {}
        }
        let known = self.names.iter().map(|(name, _)| *name);
        let near = suggest::closest(name, known.chain(self.variables.keys().map(String::as_str)));
        let hint = near.map_or(String::new(), |near| format!("; did you mean {near:?}?"));
        fault(at, format!("undefined variable {name:?}{hint}"))
    }

    fn path(&self, value: &Expression, steps: &[(Step, usize)]) -> Result<Value, Fault> {
        let mut value = self.value(value)?;
        for (step, at) in steps {
            let part = match step {
                Step::Attribute(name) => value.attribute(name),
                Step::Item(key) => value.item(&self.value(key)?),
            };
            value = part.or_else(|e| fault(*at, e))?;
        }
        Ok(value)
    }

    /// Evaluates a chained comparison such as `a < b < c`, which is true if every adjacent pair compares
    /// true.
    fn comparison(&self, first: &Expression, links: &[Link]) -> Result<Value, Fault> {
        let mut left = self.value(first)?;
        for (operator, at, operand) in links {
            let right = self.value(operand)?;
            if !left.compare(*operator, &right).or_else(|e| fault(*at, e))? {
                return Ok(Value::Bool(false));
            }
            left = right;
        }
        Ok(Value::Bool(true))
    }

    /// Evaluates `and` or `or`. Returns the first operand whose truthiness equals `stop_on`, or else the last
    /// operand.
    fn decisive(&self, operands: &[Expression], truth: bool) -> Result<Value, Fault> {
        let mut last = Value::Undefined;
        for operand in operands {
            last = self.value(operand)?;
            if last.is_true() == truth {
                break;
            }
        }
        Ok(last)
    }

    fn object(&self, entries: &[(Expression, Expression)], at: usize) -> Result<Value, Fault> {
        let mut object = Object::new();
        for (key, value) in entries {
            let Value::Text(key) = self.value(key)? else {
                return fault(at, "object keys must be strings");
            };
            object.insert(key.to_string(), self.value(value)?);
        }
        Value::object(object).or_else(|e| fault(at, e))
    }
}
