//! What a container is to be, from the files that describe it. Nothing is made here.

pub mod account;
pub mod compose;
pub mod design;
pub mod hosts;
pub mod load;
pub mod profile;
pub mod sources;
pub mod timezone;
pub mod volumes;
