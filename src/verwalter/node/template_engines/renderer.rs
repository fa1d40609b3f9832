//! Renders a parsed Trimmer template with a set of variables.

use common::config::suggest;

use super::cursor::{TrimmerTemplateError, error_at};
use super::expression::{OperatorChainLink, TemplateValueAccessor, TrimmerExpression};
use super::header::TemplateHeader;
use super::parser::{TemplateBlockKind, TemplateControlBlock, TemplateSyntaxNode};
use super::value::{TemplateValue, TemplateValueMap};
use super::writer::TemplateOutputBuffer;

const MAX_OUTPUT_BYTES: usize = 16 << 20;
/// Maximum number of syntax tree nodes and loop iterations that may be evaluated while one template is
/// rendered.
const MAX_NODES: u32 = 1_000_000;

/// Renders a parsed template. See [`super::TrimmerTemplate::render`] for the possible errors.
pub fn render(
    header: &TemplateHeader,
    nodes: &[TemplateSyntaxNode],
    variables: &TemplateValueMap,
) -> Result<String, TrimmerTemplateError> {
    let mut renderer = TemplateRenderer {
        header,
        variables,
        bindings: Vec::new(),
        writer: TemplateOutputBuffer::new(header.syntax),
        node_count: 0,
    };
    renderer.render_nodes(nodes)?;
    Ok(renderer.writer.finish())
}

struct TemplateRenderer<'a> {
    header: &'a TemplateHeader,
    variables: &'a TemplateValueMap,
    /// The variables bound by loops and `## let`, innermost last.
    bindings: Vec<(&'a str, TemplateValue)>,
    writer: TemplateOutputBuffer,
    node_count: u32,
}

impl<'a> TemplateRenderer<'a> {
    /// Renders `nodes` in a new scope. Variables bound by these nodes are dropped afterwards.
    fn render_nodes(&mut self, render_nodes: &'a [TemplateSyntaxNode]) -> Result<(), TrimmerTemplateError> {
        let outer_scope_len = self.bindings.len();
        render_nodes.iter().try_for_each(|node| self.render_node(node))?;
        self.bindings.truncate(outer_scope_len);
        Ok(())
    }

    fn render_node(&mut self, render_node: &'a TemplateSyntaxNode) -> Result<(), TrimmerTemplateError> {
        self.node_count += 1;
        match render_node {
            TemplateSyntaxNode::Indent(text, _) | TemplateSyntaxNode::Text(text) => {
                self.writer.write_literal(text)
            }
            TemplateSyntaxNode::Output {
                value,
                filter_index: check,
                before,
                after,
                offset,
            } => {
                let text = self
                    .evaluate(value)?
                    .to_output()
                    .or_else(|e| error_at(*offset, e))?;
                match check.and_then(|check| self.header.filters.get(check)) {
                    Some((_, check)) => {
                        let text = check.apply(&text).or_else(|e| error_at(*offset, e))?;
                        self.writer.write_value(*before, &text, *after);
                    }
                    None => self.writer.write_value(*before, &text, *after),
                }
                self.check_limits(*offset)?;
            }
            TemplateSyntaxNode::Let(name, value) => {
                let value = self.evaluate(value)?;
                self.bindings.push((name, value));
            }
            TemplateSyntaxNode::Block(block) => self.render_block(block)?,
        }
        Ok(())
    }

    fn check_limits(&self, offset: usize) -> Result<(), TrimmerTemplateError> {
        if self.writer.len() > MAX_OUTPUT_BYTES || self.node_count > MAX_NODES {
            error_at(
                offset,
                "the output exceeds the limit of 16 MiB or one million fragments; check the template for \
                 loops that repeat too often",
            )
        } else {
            Ok(())
        }
    }

    fn render_block(&mut self, render_block: &'a TemplateControlBlock) -> Result<(), TrimmerTemplateError> {
        match &render_block.kind {
            TemplateBlockKind::If(branches) => {
                for (condition, body) in branches {
                    let is_selected = condition
                        .as_ref()
                        .map_or(Ok(true), |c| self.evaluate_condition(c))?;
                    if is_selected {
                        return self.render_nodes(body);
                    }
                }
                Ok(())
            }
            TemplateBlockKind::For {
                names,
                iterable,
                skip_conditions: skips,
                body,
            } => {
                let iterable = self.evaluate(iterable)?;
                self.render_loop(render_block.offset, names, &iterable, |renderer| {
                    for skip in skips {
                        if renderer.evaluate_condition(skip)? {
                            return Ok(());
                        }
                    }
                    renderer.render_nodes(body)
                })
            }
        }
    }

    /// Calls `render_body` for each element of `iterable`, with the element bound to the loop variables in
    /// `names`.
    fn render_loop(
        &mut self,
        offset: usize,
        names: &'a [String],
        iterable: &TemplateValue,
        render_body: impl Fn(&mut Self) -> Result<(), TrimmerTemplateError>,
    ) -> Result<(), TrimmerTemplateError> {
        let outer_scope_len = self.bindings.len();
        match (names, iterable) {
            (_, TemplateValue::Undefined | TemplateValue::Null) => {}
            // Template variables come from Lua, which cannot distinguish an empty list from an empty object.
            // A loop over a list and a loop over an object therefore both accept either empty value.
            (_, empty @ (TemplateValue::List(..) | TemplateValue::Object(..))) if !empty.is_truthy() => {}
            ([item], TemplateValue::List(items, _)) => {
                for value in items.iter() {
                    self.bindings.push((item, value.clone()));
                    self.render_iteration(offset, outer_scope_len, &render_body)?;
                }
            }
            ([key, value], TemplateValue::Object(entries, _)) => {
                for (name, entry) in entries.iter() {
                    self.bindings
                        .push((key, TemplateValue::Text(name.as_str().into())));
                    self.bindings.push((value, entry.clone()));
                    self.render_iteration(offset, outer_scope_len, &render_body)?;
                }
            }
            ([_], TemplateValue::Object(..)) => {
                return error_at(
                    offset,
                    "a loop over an object needs two names: ## for key, value in …",
                );
            }
            ([_, _], TemplateValue::List(..)) => {
                return error_at(offset, "a loop over a list needs one name: ## for item in …");
            }
            (_, other) => {
                return error_at(
                    offset,
                    format!(
                        "cannot loop over {}; `## for` needs a list or an object",
                        other.type_name()
                    ),
                );
            }
        }
        Ok(())
    }

    fn render_iteration(
        &mut self,
        offset: usize,
        outer_scope_len: usize,
        render_body: &impl Fn(&mut Self) -> Result<(), TrimmerTemplateError>,
    ) -> Result<(), TrimmerTemplateError> {
        self.node_count += 1;
        self.check_limits(offset)?;
        render_body(self)?;
        self.bindings.truncate(outer_scope_len);
        Ok(())
    }

    fn evaluate_condition(&self, condition: &TrimmerExpression) -> Result<bool, TrimmerTemplateError> {
        Ok(self.evaluate(condition)?.is_truthy())
    }

    fn evaluate(&self, expression: &TrimmerExpression) -> Result<TemplateValue, TrimmerTemplateError> {
        match expression {
            TrimmerExpression::Constant(value) => Ok(value.clone()),
            TrimmerExpression::Variable(name, offset) => self.lookup_variable(name, *offset),
            TrimmerExpression::Path(value, steps) => self.evaluate_path(value, steps),
            TrimmerExpression::Not(value) => Ok(TemplateValue::Bool(!self.evaluate_condition(value)?)),
            TrimmerExpression::Arithmetic(first, links) => {
                let mut value = self.evaluate(first)?;
                for (operator, offset, operand) in links {
                    let operand = self.evaluate(operand)?;
                    value = value
                        .calculate(*operator, &operand)
                        .or_else(|e| error_at(*offset, e))?;
                }
                Ok(value)
            }
            TrimmerExpression::Comparison(first, links) => self.evaluate_comparison(first, links),
            TrimmerExpression::And(operands) => self.short_circuit(operands, false),
            TrimmerExpression::Or(operands) => self.short_circuit(operands, true),
            TrimmerExpression::List(items, offset) => {
                let items = items
                    .iter()
                    .map(|item| self.evaluate(item))
                    .collect::<Result<_, _>>()?;
                TemplateValue::list(items).or_else(|e| error_at(*offset, e))
            }
            TrimmerExpression::Object(entries, offset) => self.evaluate_object(entries, *offset),
        }
    }

    fn lookup_variable(&self, name: &str, offset: usize) -> Result<TemplateValue, TrimmerTemplateError> {
        let local = self
            .bindings
            .iter()
            .rev()
            .find(|(n, _)| *n == name)
            .map(|(_, value)| value);
        if let Some(value) = local.or_else(|| self.variables.get(name)) {
            return Ok(value.clone());
        }
        match name {
            "true" => return Ok(TemplateValue::Bool(true)),
            "false" => return Ok(TemplateValue::Bool(false)),
            _ => {}
        }
        let known = self.bindings.iter().map(|(name, _)| *name);
        let suggestion = suggest::closest(name, known.chain(self.variables.keys().map(String::as_str)));
        let hint = suggestion.map_or(String::new(), |suggestion| {
            format!("; did you mean {suggestion:?}?")
        });
        error_at(offset, format!("undefined variable {name:?}{hint}"))
    }

    fn evaluate_path(
        &self,
        value: &TrimmerExpression,
        steps: &[(TemplateValueAccessor, usize)],
    ) -> Result<TemplateValue, TrimmerTemplateError> {
        let mut value = self.evaluate(value)?;
        for (step, offset) in steps {
            let part = match step {
                TemplateValueAccessor::Attribute(name) => value.attribute(name),
                TemplateValueAccessor::Item(key) => value.item(&self.evaluate(key)?),
            };
            value = part.or_else(|e| error_at(*offset, e))?;
        }
        Ok(value)
    }

    /// Evaluates a chained comparison such as `a < b < c`. The result is true if each single comparison, here
    /// `a < b` and `b < c`, is true.
    fn evaluate_comparison(
        &self,
        first: &TrimmerExpression,
        links: &[OperatorChainLink],
    ) -> Result<TemplateValue, TrimmerTemplateError> {
        let mut left = self.evaluate(first)?;
        for (operator, offset, operand) in links {
            let right = self.evaluate(operand)?;
            if !left
                .compare(*operator, &right)
                .or_else(|e| error_at(*offset, e))?
            {
                return Ok(TemplateValue::Bool(false));
            }
            left = right;
        }
        Ok(TemplateValue::Bool(true))
    }

    /// Evaluates `and` or `or` with short-circuiting. Returns the first operand whose boolean value equals
    /// `stop_on`, or the last operand if there is none.
    fn short_circuit(
        &self,
        operands: &[TrimmerExpression],
        stop_on: bool,
    ) -> Result<TemplateValue, TrimmerTemplateError> {
        let mut last = TemplateValue::Undefined;
        for operand in operands {
            last = self.evaluate(operand)?;
            if last.is_truthy() == stop_on {
                break;
            }
        }
        Ok(last)
    }

    fn evaluate_object(
        &self,
        entries: &[(TrimmerExpression, TrimmerExpression)],
        offset: usize,
    ) -> Result<TemplateValue, TrimmerTemplateError> {
        let mut object = TemplateValueMap::new();
        for (key, value) in entries {
            let TemplateValue::Text(key) = self.evaluate(key)? else {
                return error_at(offset, "object keys must be strings");
            };
            object.insert(key.to_string(), self.evaluate(value)?);
        }
        TemplateValue::object(object).or_else(|e| error_at(offset, e))
    }
}
