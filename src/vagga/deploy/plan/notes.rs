//! The facts that a planning reports. The planner collects them, and its caller prints them.
//!
//! There are no warnings. A release that would differ from the project is one of the `problems`.

use std::cell::RefCell;

#[derive(Default)]
pub struct PlanNotes(RefCell<Vec<String>>);

impl PlanNotes {
    pub fn info(&self, text: impl Into<String>) {
        self.0.borrow_mut().push(text.into());
    }

    pub fn take(&self) -> Vec<String> {
        self.0.take()
    }
}
