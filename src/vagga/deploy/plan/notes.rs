//! The messages of a planning that do not stop the deployment. The planner collects them, and its caller prints them.

use std::cell::RefCell;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    Info(String),
    Warning(String),
}

#[derive(Default)]
pub struct PlanNotes(RefCell<Vec<Note>>);

impl PlanNotes {
    pub fn info(&self, text: impl Into<String>) {
        self.0.borrow_mut().push(Note::Info(text.into()));
    }

    pub fn warn(&self, text: impl Into<String>) {
        self.0.borrow_mut().push(Note::Warning(text.into()));
    }

    pub fn take(&self) -> Vec<Note> {
        self.0.take()
    }
}
