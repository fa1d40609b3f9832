//! Limits the size to which variables in Dockerfiles, `.env` files and Compose files can expand.

use std::cell::Cell;

/// Maximum total size to which variable substitution may expand one input file. A Compose file with 2,000
/// services needs about a fifth of this limit.
const MAX_EXPANDED_BYTES: usize = 32 << 20;
/// Maximum nesting depth of variable references such as `${A:-${B:-…}}`. The limit is needed because the
/// parsers are recursive.
const MAX_NESTING: u32 = 64;

/// Counts the bytes that variable substitution has produced for one input file.
#[derive(Debug, Default)]
pub struct InputExpansionByteBudget {
    spent: Cell<usize>,
}

impl InputExpansionByteBudget {
    /// Adds `bytes` to the total. Fails once the total exceeds the limit.
    pub fn spend(&self, bytes: usize) -> Result<(), String> {
        self.spent.set(self.spent.get().saturating_add(bytes));
        if self.spent.get() > MAX_EXPANDED_BYTES {
            Err(format!(
                "the file expands to more than {} MiB; check for definitions that include each other \
                 repeatedly",
                MAX_EXPANDED_BYTES >> 20
            ))
        } else {
            Ok(())
        }
    }
}

/// Returns `depth + 1` for entering a nested `${…}` expression. Fails if that exceeds the maximum nesting
/// depth.
pub fn nest(depth: u32) -> Result<u32, String> {
    if depth < MAX_NESTING {
        Ok(depth + 1)
    } else {
        Err(format!(
            "variables are nested more than {MAX_NESTING} levels deep; simplify the nested \
                 substitutions"
        ))
    }
}
