//! Decides the life of a service. vagga and lithos both drive this crate, so a service behaves in production as it does in
//! development. The crate performs no I/O: its callers pass in the events and the time.
